//! Paces the steps in which the persister thread frees the store's space, and reports erasures.
//!
//! *Reclaiming* copies the live rows out of segments with many dropped ones. A *defragmentation*
//! does so for all dropped rows of one tenant, at its request. Both share the thread with the
//! writing of new rows, so each gets a bounded part of its time.

use holdfast_node::Node;
use holdfast_node::store::defragmentation::DefragmentResponder;
use holdfast_storage::TenantId;
use holdfast_storage::backend::{Defragmentation, PersistError, Reclaimed, Store};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Freeing one byte may require copying three. So reclaiming keeps up if it may run three times as
/// long as the writing of new rows took.
const RECLAIM_FACTOR: u32 = 3;
/// Work that a tenant can cause at will is followed by a pause of this multiple of its time. So it
/// takes at most a quarter of the thread's time.
const PAUSE_FACTOR: u32 = 3;
/// Minimum time between two early checkpoints.
const CHECKPOINT_PAUSE_MIN: Duration = Duration::from_millis(100);

pub(super) struct Reclaimer {
    /// Requests whose dropped rows may still be staged.
    accepted: Vec<(TenantId, DefragmentResponder)>,
    /// The defragmentations in progress, which get one step each in turn.
    running: VecDeque<(Defragmentation, DefragmentResponder)>,
    /// The earliest time for the next step of a defragmentation.
    defragment_at: Instant,
    /// The earliest time for the next early checkpoint.
    checkpoint_at: Instant,
    /// Whether a defragmentation has had to wait since the last early checkpoint. It may need
    /// another one.
    has_waited: bool,
    /// The number of consecutive steps that could only wait. When it reaches the number of jobs,
    /// all of them wait.
    waiting_steps: usize,
    /// Whether the last attempt to reclaim found work, so that there may be more.
    has_reclaimed: bool,
}

impl Reclaimer {
    pub(super) fn new() -> Reclaimer {
        Reclaimer {
            accepted: Vec::new(),
            running: VecDeque::new(),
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
        self.accepted.extend(node.store.defragmentations.take());
    }

    /// Reclaims space, and runs one step of a defragmentation. `persisted_in` is how long the
    /// staged changes took to write; `None` if the disk was full.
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
            let new_jobs = self
                .accepted
                .drain(..)
                .map(|(id, responder)| (Defragmentation::new(id), responder));
            if new_jobs.len() > 0 {
                self.waiting_steps = 0;
            }
            self.running.extend(new_jobs);
        }
        self.defragment(store)
    }

    fn defragment(&mut self, store: &Store) -> Result<(), PersistError> {
        let started_at = Instant::now();
        if started_at >= self.defragment_at
            && let Some((mut job, responder)) = self.running.pop_front()
        {
            match store.defragment(&mut job)? {
                ended @ (Reclaimed::Done | Reclaimed::Unreadable) => {
                    self.waiting_steps = 0;
                    responder.send_replace(Some(ended == Reclaimed::Done));
                }
                step => {
                    self.has_waited |= step == Reclaimed::Waiting;
                    self.waiting_steps = match step {
                        Reclaimed::Waiting => self.waiting_steps + 1,
                        _ => 0,
                    };
                    self.running.push_back((job, responder));
                }
            }
            self.defragment_at = Instant::now() + started_at.elapsed() * PAUSE_FACTOR;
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
