//! Deletes compacted revisions, and the data of removed tenants, in small batches between writes.
//!
//! Each tenant has one job in a fair queue, which charges it the cost of its batches. So a large
//! compaction does not delay the small ones of other tenants. A response that is still being built
//! can *pin* rows, which delays their deletion for a limited time.

use holdfast_backup::continuous::Uploader;
use holdfast_node::Node;
use holdfast_replica::PRUNE_BATCH_BYTES;
use holdfast_runtime::shares::{FairQueue, Flow};
use holdfast_state::Tenant;
use holdfast_storage::TenantId;
use std::collections::HashSet;
use std::time::{Duration, Instant};

/// The cost of a batch that has reached its limit of rows or of bytes. The thread pauses after this
/// much work.
const BATCH_COST: u64 = 1_000_000;

/// How long a deletion waits for pinned rows. The wait needs a limit, because a client can delay
/// its own responses.
const PIN_TIMEOUT: Duration = Duration::from_secs(5);

/// What is to be deleted.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Garbage {
    /// The compacted revisions of a tenant.
    Compacted(TenantId),
    /// The data of all removed tenants.
    Purged,
}

/// A deletion in progress.
struct DeletionJob {
    garbage: Garbage,
    started_at: Instant,
    batches: usize,
    rows: usize,
    /// Since when the job waits for pinned rows, and the compacted revision at that time.
    pinned_since: Option<(Instant, i64)>,
}

impl DeletionJob {
    /// Releases the pins that the job has waited for longer than [`PIN_TIMEOUT`]. Pins of a later
    /// compaction get a new timeout.
    fn expire_pins(&mut self, tenant: &Tenant) {
        if !tenant.index.has_pinned_rows() {
            self.pinned_since = None;
            return;
        }
        let now = (Instant::now(), tenant.compacted());
        let (since, compacted) = *self.pinned_since.get_or_insert(now);
        if since.elapsed() >= PIN_TIMEOUT {
            tenant.index.unpin_rows(compacted);
            self.pinned_since = None;
        }
    }
}

/// The result of one batch of a job.
struct BatchOutcome {
    cost: u64,
    is_last: bool,
}

impl BatchOutcome {
    const NO_WORK: BatchOutcome = BatchOutcome {
        cost: 0,
        is_last: true,
    };
}

/// At most one job for each tenant, however often it is requested.
#[derive(Default)]
struct DeletionJobs {
    queue: FairQueue<DeletionJob>,
    queued: HashSet<Garbage>,
}

impl DeletionJobs {
    fn add(&mut self, garbage: Garbage) {
        if !self.queued.insert(garbage) {
            return;
        }
        let tenant = match garbage {
            Garbage::Compacted(tenant) => u64::from(tenant.0),
            Garbage::Purged => u64::MAX,
        };
        let job = DeletionJob {
            garbage,
            started_at: Instant::now(),
            batches: 0,
            rows: 0,
            pinned_since: None,
        };
        self.queue.push(Flow::new(tenant, 0), job);
    }

    fn add_requested(&mut self, node: &Node) {
        let Some(mut requests) = node.store.compaction.take_requests() else {
            return;
        };
        if requests.is_for_all {
            let all = node.state.tenants.all();
            requests.tenants.extend(all.iter().map(|tenant| tenant.id));
        }
        for tenant in requests.tenants {
            self.add(Garbage::Compacted(tenant));
        }
        self.add(Garbage::Purged);
    }
}

/// Deletes compacted revisions until the node stops. Runs on a dedicated thread.
pub(crate) fn remove_compacted(node: &Node, uploader: Option<&Uploader>) {
    while node.store.compaction.wait_for_request() && remove_requested(node, uploader) {}
}

/// Runs jobs until none is left. Returns `false` at shutdown.
fn remove_requested(node: &Node, uploader: Option<&Uploader>) -> bool {
    let mut jobs = DeletionJobs::default();
    let mut cost_since_pause = 0;
    jobs.add_requested(node);
    while let Some((flow, mut job)) = jobs.queue.pop() {
        let batch = match job.garbage {
            Garbage::Compacted(tenant) => remove_revisions(node, uploader, tenant, &mut job),
            Garbage::Purged => remove_purged(node, uploader),
        };
        job.batches += 1;
        if batch.is_last {
            jobs.queued.remove(&job.garbage);
        } else {
            jobs.queue.push(flow, job);
        }
        cost_since_pause += batch.cost;
        if cost_since_pause >= BATCH_COST {
            cost_since_pause = 0;
            // Pause to let writes proceed, as long as etcd does.
            if !node
                .store
                .compaction
                .pause(node.config.compaction_sleep_interval)
            {
                return false;
            }
        }
        jobs.add_requested(node);
        // An empty batch has a cost, too. Otherwise a tenant that repeats its requests would always
        // be first in the queue.
        jobs.queue.charge(flow, batch.cost.max(BATCH_COST / 100));
    }
    true
}

/// Deletes a batch of one tenant's compacted revisions.
fn remove_revisions(
    node: &Node,
    uploader: Option<&Uploader>,
    id: TenantId,
    job: &mut DeletionJob,
) -> BatchOutcome {
    let Some(tenant) = node.state.tenants.get(id) else {
        // The tenant was removed. Its requests must not wait forever.
        node.store.compaction.mark_removed(id, i64::MAX);
        return BatchOutcome::NO_WORK;
    };
    // Skip a tenant that is being loaded or repaired. The end of either requests a new deletion.
    if tenant.quarantine.is_active()
        || tenant.index.is_loading()
        || (job.batches == 0 && node.store.compaction.is_done(&tenant))
    {
        return BatchOutcome::NO_WORK;
    }
    job.expire_pins(&tenant);
    let installed_snapshots = node.raft.status.installed();
    let compacted = tenant.compacted();
    let max_rows = node.config.compaction_batch_limit.max(1);
    let (metrics, started_at) = (&node.store.metrics, Instant::now());
    let pruned = holdfast_replica::prune(&node.state.tenants, &tenant, max_rows, |rows, bytes| {
        if let Some(uploader) = uploader {
            uploader.before_drop(tenant.id, &rows);
        }
        node.raft
            .group
            .with_machine(|applier| applier.machine().drop_rows(&tenant, rows, bytes));
    });
    job.rows += pruned.rows;
    if pruned.rows > 0 {
        metrics.record_compaction_batch(pruned.rows, started_at.elapsed());
    }
    if let Err(error) = pruned.unsized_rows {
        tracing::warn!(%error, "cannot read the size of compacted rows");
    }
    // Waits for a snapshot installation in progress, since a snapshot may restore deleted rows.
    let is_last = pruned.is_done
        && node
            .raft
            .group
            .with_machine(|_| node.raft.status.installed())
            == installed_snapshots;
    if is_last {
        if job.rows > 0 {
            metrics.record_compaction(job.started_at.elapsed());
            tracing::info!(
                tenant = &*tenant.name(),
                compact_revision = compacted,
                rows = job.rows,
                batches = job.batches + 1,
                took_ms = job.started_at.elapsed().as_millis() as u64,
                "finished scheduled compaction"
            );
        }
        node.store.compaction.mark_removed(id, compacted);
    }
    // The cost is the larger of the fractions that the batch has used of its row and byte limits.
    let by_rows = BATCH_COST * pruned.rows as u64 / max_rows as u64;
    let cost = match pruned.rows == 0 && !pruned.is_done {
        // Rows are pinned, or a long command runs. This cost makes the thread pause.
        true => BATCH_COST,
        false => by_rows.max(BATCH_COST * pruned.bytes / PRUNE_BATCH_BYTES),
    };
    BatchOutcome { cost, is_last }
}

/// Begins the erasure of one removed tenant.
fn remove_purged(node: &Node, uploader: Option<&Uploader>) -> BatchOutcome {
    match node.state.tenants.find_purged() {
        Ok(Some(found)) => {
            if let Some(uploader) = uploader {
                uploader.before_erasure(found.tenant);
            }
            node.raft
                .group
                .with_machine(|applier| applier.machine().drop_purged(found));
            return BatchOutcome {
                cost: BATCH_COST,
                is_last: false,
            };
        }
        Ok(None) => {}
        // Tried again with the next compaction.
        Err(error) => tracing::warn!(%error, "cannot read the data of a removed tenant"),
    }
    BatchOutcome::NO_WORK
}
