//! Reserves a part of the quotas for commands in flight.
//!
//! Each member removes compacted rows at its own pace, so sizes differ between members and must not
//! decide at apply. A member checks the commands of its own clients before they enter the log.
//!
//! Concurrent commands would all see the same free space, so each reserves its bytes until it is
//! applied. A member cannot see the reservations of its peers. It therefore lets its own commands
//! use only a *window* of `free / max(8 × other members, 2)`. With three members and 160 MB free,
//! that is 10 MB on each.

use crate::command::Command;
use crate::group_state::Tenants;
use crate::kv::bounds::KEPT_BYTES_MAX;
use crate::request::{Op, Put, Txn};
use crate::tenant_state::Tenant;
use holdfast_auth::Caller;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The commands in flight on all other members, which this member cannot see, may together take
/// `free space / UNSEEN_PARTS`.
const UNSEEN_PARTS: u64 = 8;

/// No value is longer with the default `--max-request-bytes`.
const VALUE_BYTES_ASSUMED: u64 = 2 << 20;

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
    /// Whether the command fits depends on commands in flight. Try again when some of those are
    /// applied.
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
        let other_members = self.members.read().len().saturating_sub(1) as u64;
        let window = |free: u64| free / (UNSEEN_PARTS * other_members).max(2);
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
        // Fast path: far from the tenant's quota, nothing needs to be counted by user.
        if user_quota.is_none() && reserved + bytes < window(free) / 2 {
            return Ok(reservation);
        }
        let writer = caller.writer();
        let mut by_writer = space.reserved_by_writer.lock();
        let writer_reserved = by_writer.get(writer);
        // The user's quota: the command must fit by itself, and with the user's commands in flight.
        if let Some(quota) = user_quota {
            let stored = space.stored.lock().get(writer);
            let free = quota.saturating_sub(stored);
            if cost > free {
                return Err(SpaceRefusal::User { stored, quota });
            }
            if writer_reserved + cost > free || writer_reserved > window(free) {
                return Err(SpaceRefusal::InFlight);
            }
        }
        // The same for the tenant's quota. The users share half of the window equally.
        if cost >= free {
            return Err(SpaceRefusal::Tenant);
        }
        let writers = by_writer.0.len().max(1) as u64;
        if reserved + cost >= free || writer_reserved > window(free) / 2 / writers {
            return Err(SpaceRefusal::InFlight);
        }
        by_writer.add(writer, bytes);
        reservation.writer = Some(writer);
        Ok(reservation)
    }
}

/// The size of a put for the quota, in bytes (etcd's estimate).
pub fn put_quota_bytes(put: &Put) -> u64 {
    256 + put.key.len() as u64 + put.value.len() as u64
}

/// The size of a lease for the quota, in bytes (etcd's estimate).
pub const LEASE_QUOTA_BYTES: u64 = 64;

/// The size of a transaction for the quota, in bytes: that of its larger arm.
pub fn txn_quota_bytes(txn: &Txn) -> u64 {
    let arm = |ops: &[Op]| {
        ops.iter()
            .map(|op| match op {
                Op::Put(put) => put_quota_bytes(put),
                Op::Txn(txn) => txn_quota_bytes(txn),
                Op::Range(_) | Op::DeleteRange(_) => 0,
            })
            .sum::<u64>()
    };
    arm(&txn.success).max(arm(&txn.failure))
}
