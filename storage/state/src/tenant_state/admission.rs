//! Checks a client's requests against the limits of its tenant, before they enter the log.

use crate::command::Command;
use crate::kv::bounds::ROW_OVERHEAD_BYTES;
use crate::kv::read_cost::{CountedKeys, changed_keys, check_visits, keys};
use crate::leases::reservation::{LeaseReservation, attached_leases};
use crate::request::response::Refusal;
use crate::request::{Op, Put, Txn};
use crate::tenant_registry::TenantLimit;
use crate::tenant_state::Tenant;
use crate::transfer::import::ImportStep;
use bytes::Bytes;
use holdfast_auth::Caller;
use std::collections::HashSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Tenant {
    /// The logical size of the rows that a caller has put and that are not pruned yet.
    pub fn stored_bytes_of(&self, caller: &Caller) -> u64 {
        self.space.stored.lock().get(caller.writer())
    }

    /// The quota of a caller; `None` means no limit. `default` is this member's default of
    /// [`TenantLimit::UserQuotaBytes`].
    pub fn quota_bytes_of(&self, caller: &Caller, default: Option<u64>) -> Option<u64> {
        if matches!(caller.principal(), Caller::Server | Caller::Anonymous) {
            return None;
        }
        let auth = self.auth();
        auth.limits_of(caller).quota_bytes.or_else(|| {
            let default = self.limit(TenantLimit::UserQuotaBytes).or(default);
            default.filter(|_| !auth.access(caller).is_ok_and(|access| access.is_admin()))
        })
    }

    /// The size that counts for the quota. The tombstones that a compaction keeps do not count:
    /// only a compaction after a further write removes them, and they could prevent that write.
    pub fn quota_used_bytes(&self) -> u64 {
        let kept = self.index.read().summary().kept_tombstones;
        let kept_bytes = kept.keys as u64 * ROW_OVERHEAD_BYTES + kept.key_bytes as u64;
        self.size_bytes().saturating_sub(kept_bytes)
    }

    /// The free part of the quota.
    pub(super) fn free_bytes(&self) -> u64 {
        let quota = self.quota_bytes().unwrap_or(u64::MAX);
        quota.saturating_sub(self.quota_used_bytes())
    }

    /// Whether a request that needs `cost` more bytes fits into the quota.
    pub fn has_space(&self, cost: u64) -> bool {
        cost < self.free_bytes()
    }

    /// Maximum keys that a request may delete, and that a lease may have. `member_limit` is this
    /// member's setting, which bounds its memory.
    pub fn deleted_keys_max(&self, member_limit: Option<NonZeroU64>) -> Option<u64> {
        let limits = [
            self.limit(TenantLimit::DeletedKeys),
            member_limit.map(NonZeroU64::get),
        ];
        limits.into_iter().flatten().min()
    }

    /// Checks the work of a client's command in the current state.
    ///
    /// # Errors
    /// [`Refusal::TooManyDeletes`], [`Refusal::TooManyReads`].
    pub fn check_apply_limits(
        &self,
        command: &Command,
        max_deleted_keys: Option<NonZeroU64>,
    ) -> Result<(), Refusal> {
        let found = match command {
            Command::DeleteRange(delete) => keys(self.loaded_index()?.view(), &delete.keys),
            Command::Txn(txn) => {
                let index = self.loaded_index()?;
                check_visits(index.view(), txn, CountedKeys::Stored)?;
                changed_keys(index.view(), txn).1
            }
            _ => return Ok(()),
        };
        match self.deleted_keys_max(max_deleted_keys) {
            Some(limit) if found > limit => Err(Refusal::TooManyDeletes { limit, found }),
            _ => Ok(()),
        }
    }

    /// Reserves the keys that a command attaches to leases, if any. A lease may have `limit` keys,
    /// because its revocation deletes them all at once.
    ///
    /// # Errors
    /// [`Refusal::TooManyLeaseKeys`]
    pub fn reserve_lease_keys(
        self: &Arc<Self>,
        command: &Command,
        limit: u64,
    ) -> Result<Option<LeaseReservation>, Refusal> {
        if attached_leases(command).is_empty() {
            return Ok(None);
        }
        LeaseReservation::of_keys(self, command, limit).map(Some)
    }

    /// Checks the limits of keys, values and operations. Reserves new keys until the command is
    /// applied. Each member does this for its own clients, so with n members there can be n times
    /// as many keys. Imported history counts only for the number of keys.
    ///
    /// # Errors
    /// [`Refusal::NoSpace`], [`Refusal::KeyTooLong`], [`Refusal::RequestTooLarge`],
    /// [`Refusal::TooManyOps`]
    pub fn check_request_limits(
        self: &Arc<Self>,
        command: &Command,
    ) -> Result<Option<KeyReservation>, Refusal> {
        match command {
            Command::Put(put) => {
                self.check_put(put)?;
                self.reserve_keys(0, |new| {
                    new.insert(&put.key);
                })
            }
            Command::Txn(txn) => {
                self.check_operations(txn)?;
                visit_puts(txn, &mut |put| self.check_put(put))?;
                self.reserve_keys(0, |new| {
                    // The visitor returns no error.
                    let _ = visit_puts(txn, &mut |put| {
                        new.insert(&put.key);
                        Ok(())
                    });
                })
            }
            Command::Import(ImportStep::Rows { rows, through, .. }) => {
                // A step that completes a transaction also writes the puts that earlier steps have
                // held back, so those count as new keys. Deletions make no room, because they may
                // be skipped.
                let held = if *through == 0 {
                    0
                } else {
                    self.serving.transfers().held.puts
                };
                let puts = rows.iter().filter(|row| !row.tombstone);
                self.reserve_keys(held, |new| new.extend(puts.map(|row| &row.key)))
            }
            _ => Ok(None),
        }
    }

    /// Checks the number of operations of a transaction.
    ///
    /// # Errors
    /// [`Refusal::TooManyOps`]
    pub fn check_operations(&self, txn: &Txn) -> Result<(), Refusal> {
        match self.limit(TenantLimit::TxnOperations) {
            Some(limit) if txn.operations() > limit => Err(Refusal::TooManyOps),
            _ => Ok(()),
        }
    }

    /// Checks the length of a key that is written or watched.
    ///
    /// # Errors
    /// [`Refusal::KeyTooLong`]
    pub fn check_key_length(&self, length: usize) -> Result<(), Refusal> {
        match self.limit(TenantLimit::KeyBytes) {
            Some(limit) if length as u64 > limit => Err(Refusal::KeyTooLong {
                limit: limit as usize,
            }),
            _ => Ok(()),
        }
    }

    fn check_put(&self, put: &Put) -> Result<(), Refusal> {
        self.check_key_length(put.key.len())?;
        match self.limit(TenantLimit::ValueBytes) {
            Some(limit) if put.value.len() as u64 > limit => Err(Refusal::RequestTooLarge),
            _ => Ok(()),
        }
    }

    /// Reserves the keys of a command that do not exist yet, and `more`. `collect` adds its keys.
    fn reserve_keys<'a>(
        self: &Arc<Self>,
        more: u64,
        collect: impl FnOnce(&mut HashSet<&'a Bytes>),
    ) -> Result<Option<KeyReservation>, Refusal> {
        let Some(limit) = self.limit(TenantLimit::Keys) else {
            return Ok(None);
        };
        let mut written = HashSet::new();
        collect(&mut written);
        let mvcc = self.loaded_index()?;
        let new = written.iter().filter(|key| mvcc.view().get(key).is_none());
        let new = new.count() as u64 + more;
        let free = limit.saturating_sub(mvcc.keys() as u64);
        if new == 0 {
            return Ok(None);
        }
        let take = |reserved: u64| Some(reserved + new).filter(|reserved| *reserved <= free);
        self.space
            .reserved_keys
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .map_err(|_| Refusal::NoSpace)?;
        // The index stays locked until here. Otherwise keys that are applied meanwhile would count
        // neither as keys nor as reserved.
        drop(mvcc);
        Ok(Some(KeyReservation {
            tenant: self.clone(),
            keys: new,
        }))
    }
}

/// New keys that one command may add. Must be kept until the command is applied, or its result is
/// unknown.
pub struct KeyReservation {
    tenant: Arc<Tenant>,
    keys: u64,
}

impl Drop for KeyReservation {
    fn drop(&mut self) {
        let reserved = &self.tenant.space.reserved_keys;
        reserved.fetch_sub(self.keys, Ordering::Relaxed);
    }
}

pub(super) fn visit_puts<'a>(
    txn: &'a Txn,
    visit: &mut dyn FnMut(&'a Put) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    txn.arms().try_for_each(|op| match op {
        Op::Put(put) => visit(put),
        Op::Txn(inner) => visit_puts(inner, visit),
        Op::Range(_) | Op::DeleteRange(_) => Ok(()),
    })
}
