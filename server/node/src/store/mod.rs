//! This member's store: free disk space, rows that wait for the disk, and compaction.

pub mod compaction;
pub mod condition;
pub mod defragmentation;
pub mod disk_space;
pub mod metrics;
pub(crate) mod write_pace;

use compaction::Compaction;
use condition::{Backpressure, StoreCondition};
use defragmentation::Defragmentations;
use disk_space::Disks;
use holdfast_consensus::{Condition, Status};
use holdfast_replica::Checkpointer;
use holdfast_runtime::diagnostics::LogLimiter;
use holdfast_state::{Tenant, Tenants};
use holdfast_storage::datadir::DataDir;
use metrics::StoreMetrics;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use tokio::sync::Semaphore;
use write_pace::catch_up_rate;

/// Decides whether the store and the disks take more writes.
pub struct Store {
    /// The deletion of compacted rows.
    pub compaction: Arc<Compaction>,
    /// The calls of Defragment.
    pub defragmentations: Defragmentations,
    /// The state of the store.
    pub condition: StoreCondition,
    /// The free space on the disks.
    pub disks: Disks,
    /// The folder for snapshots that are being sent to clients.
    pub snap_dir: PathBuf,
    /// Limits concurrent hash computations for the members, each of which reads the whole store on
    /// a blocking thread.
    pub(crate) hashes: Semaphore,
    /// Measures writes and maintenance.
    pub metrics: Arc<StoreMetrics>,
    /// See [`holdfast_config::MemoryLimit::staged_bytes`].
    pub(crate) staged_bytes_max: usize,
    refusal_lines: LogLimiter,
    tenants: Arc<Tenants>,
    status: Arc<Status>,
}

impl Store {
    /// The store of `tenants` in `data_dir`, which `checkpointer` writes.
    pub fn new(
        data_dir: &DataDir,
        checkpointer: &Checkpointer,
        compaction: Arc<Compaction>,
        backpressure: &Backpressure,
        tenants: Arc<Tenants>,
        status: Arc<Status>,
        metrics: Arc<StoreMetrics>,
    ) -> Store {
        Store {
            compaction,
            staged_bytes_max: backpressure.staged_bytes_max,
            defragmentations: Defragmentations::default(),
            condition: StoreCondition::new(checkpointer, backpressure.is_full.clone()),
            disks: Disks::new(data_dir.log_dir(), &data_dir.store_dir()),
            snap_dir: data_dir.snap_dir(),
            hashes: Semaphore::new(1),
            metrics,
            refusal_lines: LogLimiter::per_second(1),
            tenants,
            status,
        }
    }

    /// Whether the store's disk is full and the limit of rows waiting in memory is reached.
    pub fn is_exhausted(&self) -> bool {
        self.condition.is_full.load(Ordering::Relaxed)
            && self.tenants.store().staged_bytes() > self.staged_bytes_max
    }

    /// Checks the free disk space. Cheap enough to be called for each batch of commands.
    pub fn measure_disks(&self) {
        self.disks.measure_if_due(self.tenants.store());
    }

    /// Reports this member's limits for tenant sizes and for the write rate to the leader.
    pub fn report_condition(&self) {
        self.status.set_condition(Condition {
            tenant_bytes_max: self.disks.tenant_bytes_max(),
            write_rate: catch_up_rate(&self.status, &self.condition),
        });
    }

    /// The size from which tenants may not add data, for lack of disk space. This depends on all
    /// members: each write uses space on all disks, and the group needs a quorum.
    fn tenant_bytes_max(&self) -> u64 {
        // A single member uses its own current state, not the one reported at the last tick.
        if self.status.leads_alone() {
            self.disks.tenant_bytes_max()
        } else {
            self.status.tenant_bytes_max()
        }
    }

    /// Whether the members' disks are so full that no tenant may add data.
    pub fn refuses_all_growth(&self) -> bool {
        self.tenant_bytes_max() == 0
    }

    /// Whether the members' disks have room for more data of this tenant.
    pub fn has_room_for(&self, tenant: &Tenant) -> bool {
        let bytes_max = self.tenant_bytes_max();
        // The parts of a rollback are on the disk before they count for the tenant's size.
        bytes_max == u64::MAX
            || tenant.size_bytes() + tenant.serving.transfers().staged_rollback_bytes() < bytes_max
    }

    /// Logs that a write was refused by [`Store::has_room_for`].
    pub fn log_refusal(&self, tenant: &Tenant) {
        if let Some(suppressed) = self.refusal_lines.admit(Instant::now()) {
            tracing::warn!(
                tenant = &*tenant.name(),
                size = tenant.size_bytes(),
                threshold = self.tenant_bytes_max(),
                suppressed,
                "disk space is short: rejecting puts and new leases of a tenant above the threshold; delete and compact, or enlarge the disks"
            );
        }
    }

    /// Whether the commands in the tenants' backlogs must wait for the store. On a full disk they
    /// continue, because one of them may be the compaction that frees space.
    pub fn must_pause_backlogs(&self) -> bool {
        self.tenants.store().staged_bytes() > self.staged_bytes_max
            && !self.condition.is_full.load(Ordering::Relaxed)
    }

    /// Whether the store lags too far behind the applied or logged entries. Writes then wait for
    /// it.
    pub fn is_behind(&self) -> bool {
        let is_log_too_long =
            self.status.log_bytes() > self.condition.log_bytes_max.load(Ordering::Relaxed);
        let has_too_much_staged = self.tenants.store().staged_entry_bytes()
            > self.disks.staged_bytes_max().min(self.staged_bytes_max);
        (is_log_too_long || has_too_much_staged) && !self.condition.is_full.load(Ordering::Relaxed)
    }
}
