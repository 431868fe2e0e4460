//! The leases of a tenant.

pub(crate) mod owners;
pub(crate) mod reservation;
pub(crate) mod rules;
pub(crate) mod shares;

use crate::leases::shares::{LeaseShare, LeaseTotals};
use bytes::Bytes;
use holdfast_auth::{Caller, UserId};
use holdfast_storage::lease::{LeaseTable, Millis, NotPrimary, TimeToLive};
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Leases that are listed each time their lock is taken: some 50 µs for those of one owner.
const LEASES_LISTED_AT_ONCE: usize = 512;

/// The lifetime of a lease, and the keys attached to it, in order.
pub type LeaseLife = (TimeToLive, Vec<Vec<u8>>);

/// The leases of a tenant, and its part of the limits for them.
pub struct TenantLeases {
    table: Mutex<LeaseTable>,
    share: Mutex<LeaseShare>,
    /// Locked after `table`.
    reserved: Mutex<ReservedLeaseKeys>,
    are_owned: AtomicBool,
}

impl TenantLeases {
    pub(crate) fn new(table: LeaseTable, totals: Arc<Mutex<LeaseTotals>>) -> TenantLeases {
        TenantLeases {
            share: Mutex::new(LeaseShare::new(totals, table.len())),
            table: Mutex::new(table),
            reserved: Mutex::default(),
            are_owned: AtomicBool::new(false),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, LeaseTable> {
        self.table.lock()
    }

    pub(crate) fn table(&self) -> &Mutex<LeaseTable> {
        &self.table
    }

    pub(crate) fn share(&self) -> MutexGuard<'_, LeaseShare> {
        self.share.lock()
    }

    /// Turns on lease ownership: each lease belongs to the user who created it. This is never
    /// undone.
    pub(crate) fn enable_ownership(&self) {
        self.are_owned.store(true, Ordering::Release);
    }

    /// Whether leases belong to their creators.
    pub fn are_owned(&self) -> bool {
        self.are_owned.load(Ordering::Acquire)
    }

    /// Whether a lease exists.
    pub fn contains(&self, id: i64) -> bool {
        self.lock().contains(id)
    }

    /// The keys attached to a lease; `None` if there are more than `max_keys`.
    pub fn keys(&self, id: i64, max_keys: usize) -> Option<Vec<Vec<u8>>> {
        let leases = self.lock();
        let keys = leases.keys(id).take(max_keys + 1).map(<[u8]>::to_vec);
        Some(keys.collect()).filter(|keys: &Vec<_>| keys.len() <= max_keys)
    }

    /// How many leases there are.
    pub fn count(&self) -> usize {
        self.lock().len()
    }

    /// All leases, ordered by expiry. The table is locked for a part of them at a time, so that
    /// listing them does not delay the application of entries.
    pub fn ids(&self) -> Vec<i64> {
        self.ids_of(None)
    }

    /// Like [`TenantLeases::ids`]; with an owner, only its leases.
    pub(crate) fn ids_of(&self, owner: Option<&[u8]>) -> Vec<i64> {
        let mut all: Vec<(Millis, i64)> = Vec::new();
        loop {
            let before = all.len();
            let last = all.last().map(|(_, id)| *id);
            all.reserve(LEASES_LISTED_AT_ONCE);
            let leases = self.lock();
            match owner {
                Some(owner) => {
                    all.extend(leases.deadlines_of(owner, last).take(LEASES_LISTED_AT_ONCE))
                }
                None => all.extend(leases.deadlines_after(last).take(LEASES_LISTED_AT_ONCE)),
            }
            MutexGuard::unlock_fair(leases);
            if all.len() < before + LEASES_LISTED_AT_ONCE {
                break;
            }
        }
        all.sort_unstable();
        all.into_iter().map(|(_, id)| id).collect()
    }

    /// The lifetime of a lease, and its keys if requested. `None` if there is no such lease.
    pub fn time_to_live(&self, id: i64, keys: bool, now: Millis) -> Option<LeaseLife> {
        let leases = self.lock();
        let time = leases.time_to_live(id, now)?;
        let keys = if keys {
            leases.keys(id).map(<[u8]>::to_vec).collect()
        } else {
            Vec::new()
        };
        Some((time, keys))
    }

    /// Renews a lease. Returns its TTL in seconds, and whether a checkpoint must be cleared through
    /// the log ([`crate::Command::LeaseCheckpoint`] with 0) before the client gets its response.
    /// `None` if there is no such lease, or it has expired.
    ///
    /// # Errors
    /// [`NotPrimary`] unless this member is the leader. Only the leader knows whether the lease has
    /// expired, so the client must not be told that it has.
    pub fn renew(&self, id: i64, now: Millis) -> Result<Option<(i64, bool)>, NotPrimary> {
        let renewal = self.lock().renew(id, now)?;
        Ok(renewal.map(|renewal| (renewal.ttl_secs, renewal.clear_checkpoint)))
    }

    /// See [`LeaseTable::confirm_cleared`].
    pub fn confirm_cleared(&self, id: i64, renewed_at: Millis) {
        self.lock().confirm_cleared(id, renewed_at);
    }

    /// On the leader, restarts the countdown of all leases. Called after a period in which clients
    /// could not renew them.
    pub(crate) fn restart(&self, now: Millis) {
        let mut leases = self.lock();
        if leases.is_primary() {
            leases.promote(now, Millis(0));
        }
    }

    /// The total length of a lease's keys.
    pub fn key_bytes(&self, id: i64) -> u64 {
        self.lock().key_bytes(id) as u64
    }

    /// The number of keys of a lease, 0 if there is no such lease.
    pub fn key_count(&self, id: i64) -> usize {
        self.lock().key_count(id)
    }

    /// How many leases a caller has. Anonymous callers have those without an owner.
    pub fn count_of(&self, caller: &Caller) -> usize {
        let owner = caller.owner().unwrap_or_default();
        self.lock().len_of(&owner)
    }

    /// On the leader, lets the leases of a deleted user expire, if leases belong to their creators.
    pub(crate) fn expire_all_of(&self, id: UserId) {
        let user = Caller::User { id, token: None };
        if let Some(owner) = user.owner().filter(|_| self.are_owned()) {
            self.lock().expire_owner(&owner);
        }
    }
}

/// The keys that commands in flight from this member's clients may attach to leases
/// (`reservation.rs`). A reservation is released shortly after its command was applied, so a key
/// that is already in the lease table is not counted again.
///
/// Lock this after the lease table, and never hold it while waiting for the table: every finished
/// command needs it.
#[derive(Default)]
pub(crate) struct ReservedLeaseKeys {
    /// Keys to attach, by lease, each with the number of commands that attach it.
    keys: HashMap<i64, HashMap<Bytes, u32>>,
}
