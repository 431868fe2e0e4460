//! Limits the total length of a tenant's keys. Unlike values, all keys are in memory.
//!
//! A deleted key stays in the index until it is pruned, which each member does at its own pace. So
//! the limit is checked before a command enters the log, and never when it is applied.
//!
//! The tombstones that a compaction keeps do not count. Only a compaction after a further write
//! removes them, and a tenant that has deleted all its keys at the limit could not make that write.
//! They were live keys before, so the index has at most twice the limit.

use crate::command::Command;
use crate::request::response::Refusal;
use crate::tenant_registry::TenantLimit;
use crate::tenant_state::Tenant;
use crate::tenant_state::admission::visit_puts;
use crate::tenant_state::index::IndexSummary;
use crate::transfer::import::ImportStep;
use crate::transfer::rollback::{RollbackPart, RollbackStep};
use holdfast_storage::mvcc::KeySpan;
use std::collections::HashSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The bytes of keys that one command may add. Must be kept until the command is applied, or its
/// result is unknown.
pub struct KeyBytesReservation {
    tenant: Arc<Tenant>,
    bytes: u64,
}

impl Drop for KeyBytesReservation {
    fn drop(&mut self) {
        let reserved = &self.tenant.space.reserved_key_bytes;
        reserved.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Tenant {
    /// What counts for [`TenantLimit::TotalKeyBytes`] on this member.
    pub fn total_key_bytes(&self) -> u64 {
        self.index.read().summary().charged_key_bytes()
    }

    /// [`TenantLimit::TotalKeyBytes`], or else this member's default; `None` means no limit.
    pub fn total_key_bytes_max(&self, default: Option<NonZeroU64>) -> Option<u64> {
        self.limit(TenantLimit::TotalKeyBytes)
            .or(default.map(NonZeroU64::get))
    }

    /// Reserves the keys that a command adds to the index. Only growth is refused, so a tenant
    /// above `limit` can change and delete its keys, and roll back to as many bytes as it has.
    ///
    /// # Errors
    /// [`Refusal::NoSpace`], or the index cannot be loaded.
    pub fn reserve_key_bytes(
        self: &Arc<Self>,
        command: &Command,
        limit: u64,
    ) -> Result<Option<KeyBytesReservation>, Refusal> {
        // An import step with `through: 0` has only a part of a transaction, whose rows are held
        // back. The step that completes the transaction adds those keys, too.
        let held = match command {
            Command::Put(_)
            | Command::Txn(_)
            | Command::Import(ImportStep::Rows { through: 0, .. }) => 0,
            Command::Import(ImportStep::Rows { .. }) => self.serving.transfers().held.put_key_bytes,
            Command::Import(ImportStep::Rollback(RollbackStep::Stage(part))) => {
                let limit = limit.max(self.total_key_bytes());
                let free = limit.saturating_sub(self.key_bytes_before(part));
                return self.take_key_bytes(key_bytes_of(part), free);
            }
            _ => return Ok(None),
        };
        // Far from the limit, all keys count as new, which saves a search for each.
        let mut bytes = held;
        visit_written_keys(command, |key| bytes += key.len() as u64);
        let free = limit.saturating_sub(self.total_key_bytes());
        if let Ok(reservation) = self.take_key_bytes(bytes, free / 2) {
            return Ok(reservation);
        }
        // Locked to the end: keys that are applied meanwhile would be neither counted nor reserved.
        let index = self.loaded_index()?;
        let (mut bytes, mut new) = (held, HashSet::new());
        visit_written_keys(command, |key| {
            // A deleted key is counted already, unless it may be one of the kept tombstones.
            let is_counted = if index.kept_tombstones().key_bytes == 0 {
                index.view().stored_keys(KeySpan::point(key)) > 0
            } else {
                index.get(key).is_some()
            };
            if !is_counted && new.insert(key) {
                bytes += key.len() as u64;
            }
        });
        let charged = IndexSummary::of(&index).charged_key_bytes();
        self.take_key_bytes(bytes, limit.saturating_sub(charged))
    }

    /// Reserves `bytes`, unless all reservations together would exceed `free`.
    fn take_key_bytes(
        self: &Arc<Self>,
        bytes: u64,
        free: u64,
    ) -> Result<Option<KeyBytesReservation>, Refusal> {
        if bytes == 0 {
            return Ok(None);
        }
        let take = |reserved: u64| Some(reserved + bytes).filter(|reserved| *reserved <= free);
        self.space
            .reserved_key_bytes
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .map_err(|_| Refusal::NoSpace)?;
        let tenant = self.clone();
        Ok(Some(KeyBytesReservation { tenant, bytes }))
    }

    /// The bytes of staged keys to which a part adds its own. A repeated part adds nothing.
    fn key_bytes_before(&self, part: &RollbackPart) -> u64 {
        let staged = self.serving.transfers().rollback;
        match part.id == staged.id && part.number >= staged.end - staged.first {
            true => self.space.staged_key_bytes.load(Ordering::Relaxed),
            false => 0,
        }
    }

    /// Counts a part that was staged. The sum is not stored, so a restart forgets earlier parts.
    pub(crate) fn count_staged_keys(&self, part: &RollbackPart) {
        let staged = &self.space.staged_key_bytes;
        if part.number == 0 {
            staged.store(0, Ordering::Relaxed);
        }
        staged.fetch_add(key_bytes_of(part), Ordering::Relaxed);
    }
}

fn key_bytes_of(part: &RollbackPart) -> u64 {
    part.rows.iter().map(|row| row.key.len() as u64).sum()
}

fn visit_written_keys<'a>(command: &'a Command, mut visit: impl FnMut(&'a [u8])) {
    match command {
        Command::Put(put) => visit(&put.key),
        Command::Txn(txn) => {
            // The visitor returns no error.
            let _ = visit_puts(txn, &mut |put| {
                visit(&put.key);
                Ok(())
            });
        }
        // A compacted history can begin with a tombstone, whose key is then new, too.
        Command::Import(ImportStep::Rows { rows, .. }) => {
            rows.iter().for_each(|row| visit(&row.key))
        }
        _ => {}
    }
}
