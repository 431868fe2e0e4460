//! Reserves a part of the limit of a lease's keys for commands in the log that are not applied yet.
//!
//! The limits are checked before a command enters the log, because members may have different
//! settings. Many commands that are sent at once would otherwise all see the same free part of a
//! limit. Each member reserves for its own clients only. So with n members, a lease can get up to n
//! times as many keys as the limit.

use crate::command::Command;
use crate::request::response::Refusal;
use crate::request::{Op, Put, Txn};
use crate::tenant_state::Tenant;
use bytes::Bytes;
use holdfast_storage::lease::LeaseTable;
use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::sync::Arc;

/// The part of the limits that one command may use. Must be kept until the command is applied, or
/// its result is unknown.
pub struct LeaseReservation {
    tenant: Arc<Tenant>,
    keys: NewKeys,
}

/// Keys that leases do not have yet, by lease.
type NewKeys = HashMap<i64, HashSet<Bytes>>;

impl LeaseReservation {
    /// Reserves the keys that a command adds to leases. Changes of keys that a lease already has do
    /// not count.
    ///
    /// # Errors
    /// [`Refusal::TooManyLeaseKeys`] if a lease may then have more than `limit`.
    pub(crate) fn of_keys(
        tenant: &Arc<Tenant>,
        command: &Command,
        limit: u64,
    ) -> Result<LeaseReservation, Refusal> {
        let mut keys = NewKeys::new();
        let leases = tenant.leases.lock();
        match command {
            Command::Put(put) => find_new(&leases, put, &mut keys),
            Command::Txn(txn) => find_all_new(&leases, txn, &mut keys),
            _ => {}
        }
        let mut reserved = tenant.leases.reserved.lock();
        // Check all leases before anything is reserved. `others` has the keys that other commands
        // in flight attach to the same lease.
        for (id, new) in &keys {
            let free = limit.saturating_sub(leases.key_count(*id) as u64) as usize;
            let Some(others) = reserved.keys.get(id) else {
                if new.len() > free {
                    return Err(Refusal::TooManyLeaseKeys { limit });
                }
                continue;
            };
            let is_other = |key: &&Bytes| !new.contains(*key) && !leases.has_key(*id, key);
            // The sum may count a key twice. The slower exact count is made only near the limit.
            if others.len() + new.len() > free
                && others.keys().filter(is_other).count() + new.len() > free
            {
                return Err(Refusal::TooManyLeaseKeys { limit });
            }
        }
        for (id, new) in &keys {
            let of_lease = reserved.keys.entry(*id).or_default();
            for key in new {
                *of_lease.entry(key.clone()).or_default() += 1;
            }
        }
        drop((reserved, leases));
        Ok(LeaseReservation {
            tenant: tenant.clone(),
            keys,
        })
    }
}

impl Drop for LeaseReservation {
    fn drop(&mut self) {
        let mut reserved = self.tenant.leases.reserved.lock();
        for (id, attached) in &self.keys {
            if let Some(of_lease) = reserved.keys.get_mut(id) {
                attached.iter().for_each(|key| release(of_lease, key));
                if of_lease.is_empty() {
                    reserved.keys.remove(id);
                }
            }
        }
    }
}

fn release<K: Eq + Hash>(commands: &mut HashMap<K, u32>, key: &K) {
    if let Some(count) = commands.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            commands.remove(key);
        }
    }
}

/// Adds the key of a put if its lease does not have it yet.
fn find_new(leases: &LeaseTable, put: &Put, keys: &mut NewKeys) {
    if put.lease != 0 && !leases.has_key(put.lease, &put.key) {
        keys.entry(put.lease).or_default().insert(put.key.clone());
    }
}

fn find_all_new(leases: &LeaseTable, txn: &Txn, keys: &mut NewKeys) {
    for op in txn.arms() {
        match op {
            Op::Put(put) => find_new(leases, put, keys),
            Op::Txn(inner) => find_all_new(leases, inner, keys),
            Op::Range(_) | Op::DeleteRange(_) => {}
        }
    }
}

/// The leases to which a command may attach keys.
pub(crate) fn attached_leases(command: &Command) -> Vec<i64> {
    match command {
        Command::Put(put) if put.lease != 0 => vec![put.lease],
        Command::Txn(txn) => {
            let mut leases = HashSet::new();
            collect_leases(txn, &mut leases);
            Vec::from_iter(leases)
        }
        _ => Vec::new(),
    }
}

pub(crate) fn collect_leases(txn: &Txn, leases: &mut HashSet<i64>) {
    for op in txn.arms() {
        match op {
            Op::Put(put) if put.lease != 0 => drop(leases.insert(put.lease)),
            Op::Txn(inner) => collect_leases(inner, leases),
            Op::Put(_) | Op::Range(_) | Op::DeleteRange(_) => {}
        }
    }
}
