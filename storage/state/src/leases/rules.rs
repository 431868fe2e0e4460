//! Who may use a lease. The required permission depends on the keys attached to it and, if leases
//! have owners, on its creator.
//!
//! etcd requires WRITE on all keys attached to a lease, so every user can revoke a lease without
//! keys. With [`MachineOptions::lease_ownership`](crate::MachineOptions) a lease belongs to its
//! creator. Others must be root, or need WRITE on its keys, of which there must be at least one.
//!
//! A lease that does not exist needs no protection. Its absence is no secret either: a caller who
//! may create leases can try any id.

use crate::leases::{LeaseLife, TenantLeases};
use holdfast_auth::{Access, AuthState, Caller, Denied, KeyRange, Verb};
use holdfast_storage::lease::{LeaseTable, Millis};
use parking_lot::MutexGuard;
use std::ops::Bound;

/// How a lease is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseUse {
    /// Attach a key to it.
    Attach,
    /// Revoke it, which deletes its keys.
    Revoke,
    /// Renew it.
    KeepAlive,
    /// Query its remaining time.
    TimeToLive {
        /// Whether its keys are requested, too.
        keys: bool,
    },
}

/// Leases that are checked each time their lock is taken, so that listing them does not delay the
/// application of entries.
const LEASES_AT_ONCE: usize = 256;
/// The memory of attached keys that are copied each time the lock is taken: some 100 µs.
const BYTES_COPIED_AT_ONCE: usize = 128 << 10;
/// Maximum separate permission ranges that are examined to cover the keys of one lease. A caller
/// who needs more is denied, because the lease table is locked during the check: some 5 ms at this
/// limit.
const COVERING_RANGES_MAX: u64 = 10_000;

impl TenantLeases {
    /// Whether a caller with this access may use a lease.
    ///
    /// # Errors
    /// [`Denied::NotPermitted`].
    pub fn permit(
        &self,
        access: &Access<'_>,
        caller: &Caller,
        id: i64,
        usage: LeaseUse,
    ) -> Result<(), Denied> {
        if access.is_admin() {
            return Ok(());
        }
        self.may_use(&self.lock(), access, caller, id, usage)
    }

    /// How many attached keys may be visited to decide whether a caller can renew or use leases.
    /// Stops after the lease with which they exceed `keys_max`. Returns the numbers of leases and
    /// of keys.
    pub fn checked_keys(
        &self,
        auth: &AuthState,
        caller: &Caller,
        ids: &[i64],
        keys_max: u64,
    ) -> (usize, u64) {
        let Some(access) = auth
            .stream_access(caller)
            .ok()
            .filter(|access| !access.is_admin())
        else {
            return (ids.len(), 0);
        };
        let owner = caller.owner().filter(|_| self.are_owned());
        let leases = self.lock();
        let mut checked = 0;
        for (count, &id) in (1..).zip(ids) {
            if !owns(&leases, owner.as_deref(), id) {
                // The cost of each request includes its first key.
                checked += check_keys(&access, Verb::Write, &leases, id)
                    .1
                    .saturating_sub(1);
            }
            if checked > keys_max {
                return (count, checked);
            }
        }
        (ids.len(), checked)
    }

    fn may_use(
        &self,
        leases: &LeaseTable,
        access: &Access<'_>,
        caller: &Caller,
        id: i64,
        usage: LeaseUse,
    ) -> Result<(), Denied> {
        if access.is_admin() || !leases.contains(id) {
            return Ok(());
        }
        let (verb, names_keys) = match usage {
            LeaseUse::Attach | LeaseUse::Revoke | LeaseUse::KeepAlive => (Verb::Write, false),
            LeaseUse::TimeToLive { keys } => (Verb::Read, keys),
        };
        let permitted = if self.are_owned() {
            if owns(leases, caller.owner().as_deref(), id) {
                // The owner needs a permission only to list the keys.
                !names_keys || covers(access, verb, leases, id)
            } else {
                // Other users need the permission on all keys, and there must be a key.
                leases.keys(id).next().is_some() && covers(access, verb, leases, id)
            }
        } else {
            // etcd's rule: only reading the remaining time needs no permission on the keys.
            (verb == Verb::Read && !names_keys) || covers(access, verb, leases, id)
        };
        if permitted {
            Ok(())
        } else {
            Err(Denied::NotPermitted)
        }
    }

    /// The lifetime of a lease, and its keys if requested, for a caller with the permission. `None`
    /// if there is no such lease. The permission is checked for each returned key.
    ///
    /// Of a lease with many keys, the lock is taken for a part of them at a time. A key that is
    /// attached or detached meanwhile may be missing or not.
    ///
    /// # Errors
    /// [`Denied::NotPermitted`].
    pub fn time_to_live_for(
        &self,
        access: &Access<'_>,
        caller: &Caller,
        id: i64,
        keys: bool,
        now: Millis,
    ) -> Result<Option<LeaseLife>, Denied> {
        let leases = self.lock();
        let usage = LeaseUse::TimeToLive { keys };
        self.may_use(&leases, access, caller, id, usage)?;
        let Some(time) = leases.time_to_live(id, now) else {
            return Ok(None);
        };
        if !keys {
            return Ok(Some((time, Vec::new())));
        }
        drop(leases);
        let mut found: Vec<Vec<u8>> = Vec::new();
        loop {
            let leases = self.lock();
            if !leases.contains(id) {
                return Ok(None);
            }
            let (mut next, mut bytes) = (Vec::new(), 0);
            for key in leases.keys_after(id, found.last().map(Vec::as_slice)) {
                next.push(key.to_vec());
                bytes += size_of::<Vec<u8>>() + key.len();
                if bytes >= BYTES_COPIED_AT_ONCE {
                    break;
                }
            }
            MutexGuard::unlock_fair(leases);
            // Keys may have been attached since the permission was checked.
            if next
                .iter()
                .any(|key| access.granted_until(Verb::Read, key).is_none())
            {
                return Err(Denied::NotPermitted);
            }
            found.extend(next);
            if bytes < BYTES_COPIED_AT_ONCE {
                return Ok(Some((time, found)));
            }
        }
    }

    /// How many leases [`TenantLeases::visible`] visits.
    pub fn visible_count(&self, access: &Access<'_>, caller: &Caller) -> usize {
        match self.lists_own_leases(access) {
            true => self.count_of(caller),
            false => self.count(),
        }
    }

    fn lists_own_leases(&self, access: &Access<'_>) -> bool {
        self.are_owned() && !access.is_admin()
    }

    /// The leases that a caller may see, ordered by expiry. If leases have owners, all callers but
    /// root see only their own, so that the work does not depend on the leases of others.
    ///
    /// # Errors
    /// [`Denied::NotPermitted`] if leases have no owners and one of them has a key that the caller
    /// may not read, as in etcd.
    pub fn visible(&self, access: &Access<'_>, caller: &Caller) -> Result<Vec<i64>, Denied> {
        if self.lists_own_leases(access) {
            let own = caller.owner().map(|owner| self.ids_of(Some(&owner)));
            return Ok(own.unwrap_or_default());
        }
        let all = self.ids();
        if access.is_admin() || access.allows(Verb::Read, &KeyRange::All) {
            return Ok(all);
        }
        for some in all.chunks(LEASES_AT_ONCE) {
            let leases = self.lock();
            let is_readable = |id: &i64| covers(access, Verb::Read, &leases, *id);
            if !some.iter().all(is_readable) {
                return Err(Denied::NotPermitted);
            }
        }
        Ok(all)
    }
}

/// Whether `owner`, the [`Caller::owner`] of a caller, has created a lease.
fn owns(leases: &LeaseTable, owner: Option<&[u8]>, id: i64) -> bool {
    owner.is_some() && owner == leases.owner(id)
}

/// Whether `verb` is granted on each key of a lease.
fn covers(access: &Access<'_>, verb: Verb, leases: &LeaseTable, id: i64) -> bool {
    check_keys(access, verb, leases, id).0
}

/// Like [`covers`]. Also returns the number of keys that were examined: one for each granted range.
fn check_keys(access: &Access<'_>, verb: Verb, leases: &LeaseTable, id: i64) -> (bool, u64) {
    let mut from: &[u8] = &[];
    for checked in 0..=COVERING_RANGES_MAX {
        let Some(key) = leases.keys_from(id, Bound::Included(from)).next() else {
            return (true, checked);
        };
        match access.granted_until(verb, key) {
            // All keys below `end` are granted, so the search skips them.
            Some(Bound::Excluded(end)) => from = end,
            end => return (end.is_some(), checked + 1),
        }
    }
    (false, COVERING_RANGES_MAX)
}
