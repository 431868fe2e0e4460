//! Decides when the catalog is rewritten to remove queued commands that were applied.
//!
//! These records are large, and have clients' keys and values. Their tombstones are so small that
//! ordinary merges may never carry them to the level of the records.

use super::catalog::Catalog;
use crate::{RecordKind, types::TenantId};
use lsm_tree::{AbstractTree, SeqNo};
use std::collections::BTreeMap;

/// Removed commands may take this much, or half of the catalog. So a rewrite copies about one byte
/// for each that it frees.
const TOLERATED_BYTES: u64 = 4 << 20;

/// What the catalog's files may have of removed commands. Times are values of [`Catalog::now`].
#[derive(Default)]
pub(super) struct RemovedCommands {
    /// The commands that are not removed. A removal counts with their average size.
    queued_count: u64,
    queued_bytes: u64,
    removed_bytes: u64,
    /// The last removal of each tenant, and of any.
    removed_at: BTreeMap<TenantId, SeqNo>,
    last_removed_at: SeqNo,
    /// The start, if the files had tombstones then. They may be of any tenant.
    opened_at: SeqNo,
    /// The earliest removal that a defragmentation waits for.
    requested: Option<SeqNo>,
    /// While the tables from before a rewrite exist: the removals that it covered, and its end.
    rewrite: Option<(SeqNo, SeqNo)>,
    /// No file has the commands that were removed until then.
    purged_through: SeqNo,
}

impl RemovedCommands {
    pub(super) fn new(catalog: &Catalog) -> RemovedCommands {
        RemovedCommands {
            // The part that an earlier process has removed is unknown.
            removed_bytes: catalog.disk_bytes(),
            opened_at: match catalog.tree.tombstone_count() {
                0 => 0,
                _ => catalog.now(),
            },
            ..RemovedCommands::default()
        }
    }

    /// Follows each change of a state record.
    pub(super) fn count(&mut self, key: &[u8], value: Option<&[u8]>, now: SeqNo) {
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

    /// Asks for a rewrite, if files may have a command that was removed until `at`. Returns whether
    /// they may.
    pub(super) fn request_purge(&mut self, at: SeqNo) -> bool {
        if at > self.purged_through && self.rewrite.is_none() {
            self.requested = Some(self.requested.map_or(at, |other| other.min(at)));
        }
        at > self.purged_through
    }

    /// A rewrite keeps what the oldest view can see, so it waits for that view.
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

    /// Follows [`Catalog::remove_replaced`], before which `oldest_view` was read.
    pub(super) fn mark_unlinked(&mut self, oldest_view: SeqNo) {
        if let Some((through, _)) = self.rewrite.take_if(|(_, at)| *at <= oldest_view) {
            self.purged_through = through;
            self.removed_at.retain(|_, at| *at > through);
        }
    }
}
