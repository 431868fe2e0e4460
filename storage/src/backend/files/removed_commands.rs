//! Decides when the catalog is rewritten to remove queued commands that were applied.
//!
//! A command in a tenant's backlog is stored as a state record until it is applied. These records
//! are large, and contain clients' keys and values. Removing one only writes a tombstone, and
//! tombstones are so small that ordinary merges may never carry them to the level of the records.
//! The data would stay on disk indefinitely. So the whole catalog is rewritten when removed
//! commands take much space, or when a defragmentation requests it.

use super::{catalog::Catalog, database::SeqNo};
use crate::{RecordKind, types::TenantId};
use std::collections::BTreeMap;

/// A rewrite is due when removed commands take this much and also half of the catalog. So a rewrite
/// copies at most about one byte for each byte that it frees.
const TOLERATED_BYTES: u64 = 4 << 20;

/// Estimates which removed commands are still in the catalog's files. All points in time are values
/// of [`Catalog::next_seqno`].
#[derive(Default)]
pub(super) struct RemovedCommands {
    /// The number of commands that are still queued. A removal counts with their average size.
    queued_count: u64,
    queued_bytes: u64,
    removed_bytes: u64,
    /// When the last command of each tenant was removed.
    removed_at: BTreeMap<TenantId, SeqNo>,
    last_removed_at: SeqNo,
    /// When the catalog was opened, if it had tombstones then, and otherwise 0. Those tombstones
    /// may be of any tenant.
    opened_at: SeqNo,
    /// The earliest removal that a defragmentation waits for.
    requested: Option<SeqNo>,
    /// Set while the tables from before a rewrite still exist: up to when the rewrite has covered
    /// removals, and when it ended.
    rewrite: Option<(SeqNo, SeqNo)>,
    /// No file has the commands that were removed until then.
    purged_through: SeqNo,
}

impl RemovedCommands {
    pub(super) fn new(catalog: &Catalog) -> RemovedCommands {
        RemovedCommands {
            // The part that an earlier process has removed is unknown.
            removed_bytes: catalog.disk_bytes(),
            opened_at: if catalog.database.has_tombstones() {
                catalog.next_seqno()
            } else {
                0
            },
            ..RemovedCommands::default()
        }
    }

    /// Must be called for each change of a state record. Ignores all but queued commands.
    pub(super) fn record_change(&mut self, key: &[u8], value: Option<&[u8]>, now: SeqNo) {
        let Some((RecordKind::Queued, tenant)) = RecordKind::of_key(key) else {
            return;
        };
        if let Some(value) = value {
            self.queued_count += 1;
            self.queued_bytes += value.len() as u64;
            return;
        }
        if let Some(average) = self.queued_bytes.checked_div(self.queued_count) {
            self.queued_count -= 1;
            self.queued_bytes -= average;
            self.removed_bytes += average;
        }
        self.removed_at.insert(tenant, now);
        self.last_removed_at = now;
    }

    pub(super) fn last_removal(&self, tenant: TenantId) -> SeqNo {
        self.removed_at
            .get(&tenant.owner())
            .copied()
            .unwrap_or(self.opened_at)
    }

    /// Requests a rewrite if the files may still contain a command that was removed up to `at`.
    /// Returns whether they may contain one.
    pub(super) fn request_purge(&mut self, at: SeqNo) -> bool {
        if at > self.purged_through && self.rewrite.is_none() {
            self.requested = Some(self.requested.map_or(at, |other| other.min(at)));
        }
        at > self.purged_through
    }

    /// Whether to rewrite now. A rewrite keeps all records that the oldest view can see, so it
    /// waits until that view is newer than the removals.
    pub(super) fn is_rewrite_due(&self, oldest_view: SeqNo, catalog_bytes: u64) -> bool {
        let has_removals = self.last_removed_at.max(self.opened_at) > self.purged_through;
        let is_large =
            self.removed_bytes.min(catalog_bytes) >= TOLERATED_BYTES.max(catalog_bytes / 2);
        self.rewrite.is_none()
            && (self.requested.is_some_and(|at| at <= oldest_view)
                || (has_removals && is_large && self.last_removed_at <= oldest_view))
    }

    pub(super) fn mark_rewritten(&mut self, oldest_view: SeqNo, now: SeqNo) {
        (self.rewrite, self.requested) = (Some((oldest_view, now)), None);
        if self.last_removed_at <= oldest_view {
            self.removed_bytes = 0;
        }
    }

    /// Completes a rewrite whose old tables are deleted. Call it after
    /// [`Catalog::remove_replaced`], with the `oldest_view` from before that call.
    pub(super) fn mark_unlinked(&mut self, oldest_view: SeqNo) {
        if let Some((through, _)) = self.rewrite.take_if(|(_, at)| *at <= oldest_view) {
            self.purged_through = through;
            self.removed_at.retain(|_, at| *at > through);
        }
    }
}
