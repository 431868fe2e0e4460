//! Notifies the rest of the server about changes of the replicated state.

use super::clock::Clock;
use super::metrics::StateMetrics;
use crate::store::compaction::Compaction;
use crate::store::condition::Backpressure;
use bytes::Bytes;
use holdfast_replica::Observer;
use holdfast_runtime::traces::MemberActivity;
use holdfast_state::{Applied, Dispatched, Machine, Membership, Tenants};
use holdfast_storage::LogPosition;
use holdfast_storage::lease::Millis;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Called for each applied entry and each installed snapshot.
#[derive(Clone)]
pub struct StateObserver {
    /// The clock for leases.
    pub clock: Clock,
    /// Counts entries and their duration.
    pub metrics: Arc<StateMetrics>,
    /// Adds up the time of applying.
    pub activity: Arc<MemberActivity>,
    /// Entries that take longer to apply are logged.
    pub slow_apply: Duration,
    /// Notified when users or roles of any tenant have changed:
    /// [`holdfast_state::Tenants::auth_changes`].
    pub auth_changes: watch::Sender<u64>,
    /// Notified when a tenant was created, changed or removed:
    /// [`holdfast_state::Registry::changes`].
    pub tenant_changes: watch::Sender<u64>,
    /// Notified when the membership has changed.
    pub member_changes: watch::Sender<Arc<Membership>>,
    /// Notified when a compaction was applied.
    pub compaction: Arc<Compaction>,
    /// Lets entries wait for the store.
    pub backpressure: Backpressure,
    /// The last known value of [`holdfast_state::Tenants::compactions`].
    pub compactions: u64,
    /// When the current entry or snapshot was started.
    pub started_at: Instant,
}

impl StateObserver {
    /// Counts a queued command that was applied. Returns whether it was slow.
    pub fn record_queued_command(&self, applied: &Applied, took: Duration) -> bool {
        self.metrics.record_applied(took, std::iter::once(applied));
        if took > self.slow_apply {
            self.metrics.count_slow_apply();
        }
        took > self.slow_apply
    }

    /// Sends notifications about what has changed.
    pub fn notify_changes(&mut self, tenants: &Tenants) {
        let tenant_changes = tenants.registry().changes();
        let have_tenants_changed = publish_if_higher(&self.tenant_changes, tenant_changes);
        publish_if_higher(&self.auth_changes, tenants.auth_changes());
        if have_tenants_changed {
            // A tenant may have been removed. Any request makes the compaction thread erase its
            // data.
            self.compaction.request_for([]);
        }
        self.member_changes.send_if_modified(|known| {
            let members = tenants.members();
            let is_new = !Arc::ptr_eq(known, &members);
            *known = members;
            is_new
        });
        let compactions = tenants.compactions();
        if std::mem::replace(&mut self.compactions, compactions) != compactions {
            self.compaction.request_for(tenants.take_compacted());
        }
    }
}

/// Publishes a counter, unless another thread has published a later value.
fn publish_if_higher(counter: &watch::Sender<u64>, value: u64) -> bool {
    counter.send_if_modified(|known| std::mem::replace(known, value.max(*known)) < value)
}

impl Observer for StateObserver {
    fn now(&self) -> Millis {
        self.clock.now()
    }

    fn holds_entries(&self, machine: &Machine) -> bool {
        self.backpressure.holds_entries(machine.tenants().store())
    }

    fn before_apply(&mut self, _: &Machine, _: LogPosition) {
        self.started_at = Instant::now();
        self.activity.apply.start(self.started_at);
    }

    fn after_apply(
        &mut self,
        machine: &Machine,
        position: LogPosition,
        _: &Bytes,
        outcomes: &[Dispatched],
    ) {
        let took = self.started_at.elapsed();
        self.activity.apply.stop(self.started_at + took);
        self.metrics
            .record_applied(took, outcomes.iter().filter_map(Dispatched::applied));
        self.notify_changes(machine.tenants());
        if took > self.slow_apply {
            self.metrics.count_slow_apply();
            tracing::warn!(
                index = position.index,
                commands = outcomes.len(),
                took_ms = took.as_millis() as u64,
                "applying an entry took long"
            );
        }
    }

    fn before_install(&mut self, _: &Machine) {
        self.started_at = Instant::now();
        self.metrics.set_installing(true);
    }

    fn after_install(&mut self, machine: &Machine, position: LogPosition, is_done: bool) {
        self.metrics.set_installing(false);
        if !is_done {
            return;
        }
        self.notify_changes(machine.tenants());
        // The snapshot may contain compacted rows that its sender had not deleted yet.
        self.compaction.request_all();
        tracing::info!(
            index = position.index,
            took_ms = self.started_at.elapsed().as_millis() as u64,
            "installed a snapshot"
        );
    }
}
