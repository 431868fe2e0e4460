//! The revision of each tenant at each second. Followers record them, too, for when they lead.

use holdfast_backup::Mark;
use holdfast_storage::TenantId;
use holdfast_tenant::Tenant;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Marks of a tenant that wait for an upload. Beyond that, the older ones are thinned out.
const MARKS_MAX: usize = 1_024;

#[derive(Default)]
pub(super) struct Marks(Mutex<HashMap<TenantId, Vec<Mark>>>);

impl Marks {
    /// Records the revisions that have changed. `second` must not be before now.
    pub(super) fn record(&self, tenants: &[Arc<Tenant>], second: impl Fn() -> u64) {
        let revisions: Vec<_> = tenants
            .iter()
            .map(|tenant| (tenant.id, tenant.revision()))
            .collect();
        let (second, mut all) = (second(), self.0.lock());
        let mut before = std::mem::take(&mut *all);
        for (id, revision) in revisions {
            let mut marks = before.remove(&id).unwrap_or_default();
            if marks.last().is_none_or(|last| last.revision != revision) {
                // The clock may have been set back.
                marks.truncate(marks.partition_point(|mark| mark.second < second));
                marks.push(Mark { second, revision });
            }
            if marks.len() > MARKS_MAX {
                let mut at = 0;
                marks.retain(|_| {
                    at += 1;
                    at % 2 == 0 || at > MARKS_MAX / 2
                });
            }
            all.insert(id, marks);
        }
    }

    /// The marks of a tenant's revisions after `revision`.
    pub(super) fn after(&self, tenant: TenantId, revision: i64) -> Vec<Mark> {
        let all = self.0.lock();
        let marks = all.get(&tenant).into_iter().flatten();
        marks
            .filter(|mark| mark.revision > revision)
            .copied()
            .collect()
    }

    /// Forgets those up to an uploaded revision, except the newest.
    pub(super) fn uploaded(&self, tenant: TenantId, revision: i64) {
        if let Some(marks) = self.0.lock().get_mut(&tenant) {
            let old = marks.partition_point(|mark| mark.revision <= revision);
            marks.drain(..old.saturating_sub(1));
        }
    }
}
