//! The quotas of a tenant and of its users: who has stored how much, and what commands in flight
//! may add.
//!
//! Each member removes compacted rows at its own pace, so sizes differ between members and must not
//! decide at apply. A member checks the commands of its own clients before they enter the log.

use crate::command::Command;
use crate::kv::bounds::{KEPT_BYTES_MAX, row_bytes};
use crate::registry::TenantLimit;
use crate::tenant::Tenant;
use crate::tenants::Tenants;
use holdfast_auth::Caller;
use holdfast_storage::Row;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// A member does not see the commands in flight of the other members. Together, these may take one
/// part in this many of the free space.
const UNSEEN_PARTS: u64 = 8;

/// No value is longer with the default `--max-request-bytes`.
const VALUE_BYTES_ASSUMED: u64 = 2 << 20;

/// Bytes by [`Caller::writer`]. No entry is 0, so each stands for at least one row or command.
#[derive(Debug, Default)]
struct ByWriter(BTreeMap<u64, u64>);

impl ByWriter {
    fn get(&self, writer: u64) -> u64 {
        self.0.get(&writer).copied().unwrap_or(0)
    }

    fn add(&mut self, writer: u64, bytes: u64) {
        if bytes > 0 {
            *self.0.entry(writer).or_default() += bytes;
        }
    }

    fn remove(&mut self, writer: u64, bytes: u64) {
        match self.get(writer).saturating_sub(bytes) {
            0 => self.0.remove(&writer),
            rest => self.0.insert(writer, rest),
        };
    }
}

/// The logical size of rows, in total and by writer.
#[derive(Debug, Default)]
pub struct RowBytes {
    /// Bytes of all rows.
    pub total: u64,
    pub(crate) longest_key: usize,
    by_writer: ByWriter,
}

impl RowBytes {
    /// Counts a row of this size.
    pub fn add(&mut self, writer: u64, bytes: u64) {
        self.total += bytes;
        if writer != 0 {
            self.by_writer.add(writer, bytes);
        }
    }

    /// Counts a row.
    pub fn add_row(&mut self, row: &Row) {
        self.add(row.writer, row_bytes(row));
    }
}

impl<'a> FromIterator<&'a Row> for RowBytes {
    fn from_iter<I: IntoIterator<Item = &'a Row>>(rows: I) -> RowBytes {
        let mut bytes = RowBytes::default();
        rows.into_iter().for_each(|row| bytes.add_row(row));
        bytes
    }
}

/// The space that the writers of a tenant have used and reserved.
pub(crate) struct Space {
    /// Rows that are not pruned.
    stored: Mutex<ByWriter>,
    /// All commands in flight of this member.
    reserved: AtomicU64,
    /// No key of the tenant is longer.
    pub(crate) longest_key: AtomicUsize,
    /// Those of them that came near a quota, or from a user with one. Locked before `stored`.
    reserved_by_writer: Mutex<ByWriter>,
}

impl Space {
    pub(crate) fn new(stored: RowBytes) -> Space {
        Space {
            stored: Mutex::new(stored.by_writer),
            reserved: AtomicU64::new(0),
            longest_key: AtomicUsize::new(stored.longest_key),
            reserved_by_writer: Mutex::default(),
        }
    }

    pub(crate) fn swap(&self, stored: &mut RowBytes) {
        self.longest_key
            .store(stored.longest_key, Ordering::Relaxed);
        std::mem::swap(&mut *self.stored.lock(), &mut stored.by_writer);
    }

    pub(crate) fn add(&self, rows: &[Row]) {
        let longest = rows.iter().map(|row| row.key.len()).max();
        self.longest_key
            .fetch_max(longest.unwrap_or(0), Ordering::Relaxed);
        let mut stored = self.stored.lock();
        for row in rows.iter().filter(|row| row.writer != 0) {
            stored.add(row.writer, row_bytes(row));
        }
    }

    pub(crate) fn remove(&self, pruned: &RowBytes) {
        let mut stored = self.stored.lock();
        for (writer, bytes) in &pruned.by_writer.0 {
            stored.remove(*writer, *bytes);
        }
    }
}

/// Why a command gets no space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceRefusal {
    /// It does not fit into the caller's quota.
    User {
        /// Bytes that the caller has stored.
        stored: u64,
        /// The caller's quota in bytes.
        quota: u64,
    },
    /// It does not fit into the tenant's quota.
    Tenant,
    /// It depends on commands in flight. Try again when some of them are applied.
    InFlight,
}

/// The bytes that one command may add. Must be kept until the command is applied, or its result is
/// unknown.
pub struct SpaceReservation {
    tenant: Arc<Tenant>,
    bytes: u64,
    /// Set if the bytes are counted by writer, too.
    writer: Option<u64>,
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        let space = &self.tenant.space;
        space.reserved.fetch_sub(self.bytes, Ordering::AcqRel);
        if let Some(writer) = self.writer {
            space.reserved_by_writer.lock().remove(writer, self.bytes);
        }
    }
}

impl Tenant {
    /// The logical size of the rows that a caller has put and that are not pruned yet.
    pub fn stored_bytes_of(&self, caller: &Caller) -> u64 {
        self.space.stored.lock().get(caller.writer())
    }

    /// The quota of a caller; `None` means no limit. `default` is this member's default of
    /// [`TenantLimit::UserQuotaBytes`].
    pub fn quota_bytes_of(&self, caller: &Caller, default: Option<u64>) -> Option<u64> {
        if matches!(caller, Caller::Server | Caller::Anonymous) {
            return None;
        }
        let auth = self.auth();
        auth.limits_of(caller).quota_bytes.or_else(|| {
            let default = self.limit(TenantLimit::UserQuotaBytes).or(default);
            default.filter(|_| !auth.access(caller).is_ok_and(|access| access.is_admin()))
        })
    }

    fn free_bytes(&self) -> u64 {
        let quota = self.quota_bytes().unwrap_or(u64::MAX);
        quota.saturating_sub(self.size_bytes())
    }
}

impl Tenants {
    /// Reserves `cost` bytes for a command of a caller with the quota `user_quota`.
    ///
    /// Commands in flight may take only a part of the free space, the window, which their writers
    /// share. So one user's commands leave room for those of other users and other members.
    ///
    /// # Errors
    /// [`SpaceRefusal`]. The user's quota comes first, because it raises no alarm.
    pub fn reserve_space(
        &self,
        tenant: &Arc<Tenant>,
        caller: &Caller,
        command: &Command,
        cost: u64,
        user_quota: Option<u64>,
    ) -> Result<SpaceReservation, SpaceRefusal> {
        let others = self.members.read().len().saturating_sub(1) as u64;
        let window = |free: u64| free / (UNSEEN_PARTS * others).max(2);
        // A command in flight may replace a value that this one keeps by a much longer one.
        let growth = match command.kept_keys().len() as u64 {
            0 => 0,
            keys => (keys * VALUE_BYTES_ASSUMED)
                .min(KEPT_BYTES_MAX)
                .min(window(tenant.free_bytes())),
        };
        let space = &tenant.space;
        let bytes = cost + growth;
        // Reservations are read before sizes, so a command applied meanwhile is in one of them.
        let reserved = space.reserved.fetch_add(bytes, Ordering::AcqRel);
        let mut reservation = SpaceReservation {
            tenant: tenant.clone(),
            bytes,
            writer: None,
        };
        let free = tenant.free_bytes();
        if user_quota.is_none() && reserved + bytes < window(free) / 2 {
            return Ok(reservation);
        }
        let writer = caller.writer();
        let mut by_writer = space.reserved_by_writer.lock();
        let own = by_writer.get(writer);
        if let Some(quota) = user_quota {
            let stored = space.stored.lock().get(writer);
            let free = quota.saturating_sub(stored);
            if cost > free {
                return Err(SpaceRefusal::User { stored, quota });
            }
            if own + cost > free || own > window(free) {
                return Err(SpaceRefusal::InFlight);
            }
        }
        if cost >= free {
            return Err(SpaceRefusal::Tenant);
        }
        let writers = by_writer.0.len().max(1) as u64;
        if reserved + cost >= free || own > window(free) / 2 / writers {
            return Err(SpaceRefusal::InFlight);
        }
        by_writer.add(writer, bytes);
        reservation.writer = Some(writer);
        Ok(reservation)
    }
}
