//! The replicated state of all tenants, its leases, and notifications about its changes.

mod apply_metrics;
pub mod clock;
pub mod lease_expiry;
pub mod lease_renewal;
pub mod metrics;
pub mod observer;

use clock::Clock;
use holdfast_state::{Backlogs, Machine, Tenant, Tenants};
use holdfast_storage::TenantId;
use lease_expiry::LeaseExpiry;
use metrics::StateMetrics;
use observer::StateObserver;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;

/// The replicated state, as request handlers read and follow it.
pub struct State {
    /// All tenants, and the membership.
    pub tenants: Arc<Tenants>,
    /// The commands that wait for the apply threads.
    pub backlogs: Arc<Backlogs>,
    /// The observer for the apply threads, each of which clones it.
    pub observer: StateObserver,
    /// The applied index when this member had caught up after its start.
    pub replayed_index: AtomicU64,
    /// The tenant of callers that belong to no other.
    pub default_tenant: Arc<Tenant>,
    /// The clock for leases.
    pub clock: Clock,
    /// Notifications between requests that wait for lease expiry and the task that revokes leases.
    pub lease_expiry: LeaseExpiry,
    /// Notifies streams about changed users and roles.
    pub auth_changes: watch::Receiver<u64>,
    /// Notifies about changed tenants: [`holdfast_state::Registry::changes`].
    pub tenant_changes: watch::Receiver<u64>,
    /// The number of tenant changes that this member's listeners have adopted. They refuse the
    /// certificates of a new CA until they adopt its change.
    pub adopted_tenant_changes: watch::Sender<u64>,
    /// Counts commands, reads, events and leases.
    pub metrics: Arc<StateMetrics>,
}

impl State {
    /// The state whose changes `observer` reports. `None` if the tenant `default` is missing.
    pub fn new(machine: &Machine, observer: &StateObserver) -> Option<State> {
        let tenants = machine.tenants().clone();
        Some(State {
            backlogs: machine.backlogs().clone(),
            observer: observer.clone(),
            replayed_index: AtomicU64::new(0),
            default_tenant: tenants.get(TenantId::DEFAULT)?,
            tenants,
            clock: observer.clock,
            lease_expiry: LeaseExpiry::default(),
            auth_changes: observer.auth_changes.subscribe(),
            tenant_changes: observer.tenant_changes.subscribe(),
            adopted_tenant_changes: watch::Sender::new(0),
            metrics: observer.metrics.clone(),
        })
    }

    /// Whether a tenant still loads its index, or replays commands from before this member's start.
    /// A read could then return older data than before the restart.
    pub fn is_starting(&self, tenant: &Tenant) -> bool {
        tenant.lag.has_backlog()
            && (tenant.index.is_loading()
                || tenant
                    .lag
                    .is_before(self.replayed_index.load(Ordering::Relaxed)))
    }

    /// Waits until this member's listeners accept the clients of all tenants that it has applied.
    pub async fn wait_for_listeners(&self) {
        let changes = self.tenants.registry().changes();
        let mut known = self.adopted_tenant_changes.subscribe();
        // `self` has the sender, so this cannot fail.
        let _ = known.wait_for(|known| *known >= changes).await;
    }
}
