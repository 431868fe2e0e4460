//! What `holdfast backup restore-into` learns from the timelines after the state that it restores.

use holdfast_backup::continuous::{ArchiveError, Recovery};
use holdfast_state::{Registry, TenantRecord, TenantUid};
use std::fmt::Display;

/// A timeline, with its last list of tenants.
pub(super) struct Timeline {
    pub(super) recovery: Recovery,
    pub(super) registry: Result<Registry, ArchiveError>,
}

impl Timeline {
    pub(super) fn has_backup_of(&self, uid: TenantUid) -> bool {
        !self.recovery.name_of(uid).is_empty()
    }

    /// Gives `record` the tenant's last CAs in this timeline. A CA that was replaced after the
    /// restored time may be stolen, and the clients have left it.
    ///
    /// # Errors
    /// These CAs are unknown, or they may be older than those that `record` had.
    pub(super) fn apply_last_cas(&self, record: &mut TenantRecord) -> Result<(), String> {
        let id = &self.recovery.timeline;
        let unknown =
            |reason: &dyn Display| format!("it lacks later CAs of timeline {id}: {reason}");
        let registry = self.registry.as_ref().map_err(|error| unknown(error))?;
        let (_, last) = registry
            .with_uid(record.uid)
            .ok_or_else(|| unknown(&"it was removed there"))?;
        let differs = last.client_cas != record.client_cas
            || last.accepts_platform_ca != record.accepts_platform_ca;
        // Each registration raises the generation, so only a restore can have lowered it.
        let is_reverted = differs && last.generation <= record.generation;
        record.client_cas.clone_from(&last.client_cas);
        record.accepts_platform_ca = last.accepts_platform_ca;
        record.generation = record.generation.max(last.generation);
        match is_reverted {
            true => Err(format!(
                "it gets the CAs of timeline {id}, whose restore undid a replacement of them; --timeline can select the earlier timeline"
            )),
            false => Ok(()),
        }
    }
}

/// Names these timelines for a message. `None` if there are none.
pub(super) fn ids_text<'a>(timelines: impl IntoIterator<Item = &'a Timeline>) -> Option<String> {
    let ids = Vec::from_iter(
        timelines
            .into_iter()
            .map(|it| it.recovery.timeline.as_str()),
    );
    match ids[..] {
        [] => None,
        [only] => Some(format!("timeline {only}")),
        _ => Some(format!("timelines {}", ids.join(", "))),
    }
}
