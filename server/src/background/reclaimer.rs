//! Paces the steps in which the persister thread frees the store's space, and reports erasures.

use holdfast_node::Node;
use holdfast_node::store::defragmentation::Callers;
use holdfast_storage::TenantId;
use holdfast_storage::backend::{Defragmentation, PersistError, Reclaimed, Store};
use std::collections::{HashSet, VecDeque};
use std::time::{Duration, Instant};

/// Freeing a byte may need three to be copied. So reclaiming keeps up if it gets this multiple of
/// the time that new rows take.
const RECLAIM_FACTOR: u32 = 3;
/// Work that a tenant can cause at will is followed by a pause of this multiple of its time.
const PAUSE_FACTOR: u32 = 3;
/// Minimum time between two early checkpoints.
const CHECKPOINT_PAUSE_MIN: Duration = Duration::from_millis(100);

pub(super) struct Reclaimer {
    /// Requests whose dropped rows may still be staged.
    accepted: Vec<(TenantId, Callers)>,
    /// Tenants take turns.
    running: VecDeque<(Defragmentation, Callers)>,
    /// The tenants in either.
    tenants: HashSet<TenantId>,
    defragment_at: Instant,
    checkpoint_at: Instant,
    /// Whether a step has had to wait since the last early checkpoint.
    has_waited: bool,
    /// The steps in a row that have had to wait since then.
    waiting_steps: usize,
    has_reclaimed: bool,
}

impl Reclaimer {
    pub(super) fn new() -> Reclaimer {
        Reclaimer {
            accepted: Vec::new(),
            running: VecDeque::new(),
            tenants: HashSet::new(),
            defragment_at: Instant::now(),
            checkpoint_at: Instant::now(),
            has_waited: false,
            waiting_steps: 0,
            has_reclaimed: false,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.has_reclaimed || self.waiting_steps < self.running.len()
    }

    /// Takes new requests, before the staged changes are persisted.
    pub(super) fn accept(&mut self, node: &Node) {
        let new = node
            .store
            .defragmentations
            .take(|id| !self.tenants.contains(&id));
        self.tenants.extend(new.iter().map(|(id, _)| id));
        self.accepted.extend(new);
    }

    /// `persisted_in` is the time that the staged changes took; `None` if the disk was full.
    pub(super) fn step(
        &mut self,
        store: &Store,
        persisted_in: Option<Duration>,
    ) -> Result<(), PersistError> {
        let until = Instant::now() + persisted_in.unwrap_or_default() * RECLAIM_FACTOR;
        loop {
            self.has_reclaimed = store.reclaim()? == Reclaimed::Step;
            if !self.has_reclaimed || Instant::now() >= until {
                break;
            }
        }
        if persisted_in.is_some() {
            let begun = self
                .accepted
                .drain(..)
                .map(|(id, callers)| (Defragmentation::new(id), callers));
            if begun.len() > 0 {
                self.waiting_steps = 0;
            }
            self.running.extend(begun);
        }
        self.defragment(store)
    }

    fn defragment(&mut self, store: &Store) -> Result<(), PersistError> {
        let begun = Instant::now();
        if begun >= self.defragment_at
            && let Some((mut job, callers)) = self.running.pop_front()
        {
            match store.defragment(&mut job)? {
                ended @ (Reclaimed::Done | Reclaimed::Unreadable) => {
                    self.waiting_steps = 0;
                    self.tenants.remove(&job.tenant);
                    callers.send_replace(Some(ended == Reclaimed::Done));
                }
                step => {
                    self.has_waited |= step == Reclaimed::Waiting;
                    self.waiting_steps = match step {
                        Reclaimed::Waiting => self.waiting_steps + 1,
                        _ => 0,
                    };
                    self.running.push_back((job, callers));
                }
            }
            self.defragment_at = Instant::now() + begun.elapsed() * PAUSE_FACTOR;
        }
        Ok(())
    }

    /// Whether to make a checkpoint before it is due. [`Reclaimer::checkpointed`] must follow.
    /// A defragmentation gets one only if `may_request`.
    pub(super) fn wants_checkpoint(&self, store: &Store, may_request: bool) -> bool {
        Instant::now() >= self.checkpoint_at
            && ((self.has_waited && may_request) || store.wants_checkpoint())
    }

    pub(super) fn checkpointed(&mut self, took: Duration) {
        self.checkpoint_at = Instant::now() + (took * PAUSE_FACTOR).max(CHECKPOINT_PAUSE_MIN);
        (self.has_waited, self.waiting_steps) = (false, 0);
    }
}

/// Logs the erasures that are finished. Returns whether there are any.
pub(super) fn report_erasures(node: &Node) -> bool {
    let erased = node.state.tenants.store().take_erased();
    for tenant in &erased {
        tracing::info!(%tenant, "erased a removed tenant from the store's files");
    }
    !erased.is_empty()
}
