//! Applies changes of tenants to connections: which CAs sign their client certificates, and which
//! connections must end.

use super::client_identity::ClientIdentity;
use holdfast_certs::{CaError, OwnedCas};
use holdfast_login::tenant_identity::owned_ca;
use holdfast_node::Node;
use holdfast_state::{ClientCa, ServingState, TenantRecord};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::sync::watch;

/// What the connections of all tenants share.
#[derive(Default)]
pub(crate) struct TenantConnections {
    /// The CAs of all tenants, by the tenant's number.
    pub(crate) cas: Arc<OwnedCas>,
    /// Notifies the connections of a tenant about its changes.
    changes: Mutex<HashMap<TenantId, watch::Sender<()>>>,
}

/// The records that are in effect.
type Known = BTreeMap<TenantId, Arc<TenantRecord>>;

impl TenantConnections {
    /// Begins with the current tenants. Must be called before clients are accepted.
    pub(crate) fn start(&self, node: &Node) -> Known {
        let known: Known = {
            let registry = node.state.tenants.registry();
            let all = registry.iter();
            all.map(|(id, record)| (id, record.clone())).collect()
        };
        let cas = known.iter();
        let refused = self
            .cas
            .replace_all(cas.map(|(id, record)| (id.0, certificates(&record.client_cas))));
        for (id, error) in refused {
            tracing::warn!(tenant = id, %error, "a client CA of a tenant cannot be used");
        }
        known
    }

    /// Follows the changes of the tenants until the node stops.
    pub(crate) async fn follow(&self, node: &Node, known: Known) {
        tokio::join!(
            self.follow_registry(node, known),
            self.follow_quarantines(node)
        );
    }

    async fn follow_quarantines(&self, node: &Node) {
        let mut changes = node.cluster.quarantined.subscribe();
        while changes.changed().await.is_ok() {
            for id in changes.borrow_and_update().iter() {
                self.notify(*id);
            }
        }
    }

    async fn follow_registry(&self, node: &Node, mut known: Known) {
        let mut changes = node.state.tenant_changes.clone();
        // The first value may be a change since `start`.
        changes.mark_changed();
        let mut seen = 0;
        while changes.changed().await.is_ok() {
            let (changed, now) = changed(&mut known, seen, node);
            seen = now;
            // First the CAs that tenants have given up: others may have them now.
            for change in &changed {
                let kept = change.kept_cas().collect::<Vec<_>>();
                self.report(change, self.cas.set(change.id.0, kept));
            }
            for change in &changed {
                if let Some(record) = &change.after {
                    let cas = certificates(&record.client_cas);
                    self.report(change, self.cas.set(change.id.0, cas));
                }
                self.notify(change.id);
                if change.after.is_none() {
                    node.admission.traffic.remove(change.id);
                }
            }
            node.state.tenants_known.send_replace(seen);
        }
    }

    fn report(&self, change: &Change, errors: Vec<CaError>) {
        let tenant = change.after.as_ref().map(|record| &record.name);
        for error in errors {
            tracing::warn!(tenant, %error, "a client CA of a tenant cannot be used");
        }
    }

    /// Notifies about changes of a tenant.
    pub(crate) fn subscribe(&self, tenant: TenantId) -> watch::Receiver<()> {
        self.changes.lock().entry(tenant).or_default().subscribe()
    }

    fn notify(&self, tenant: TenantId) {
        let mut changes = self.changes.lock();
        if let Some(sender) = changes.get(&tenant)
            && sender.send(()).is_err()
        {
            // It has no connection.
            changes.remove(&tenant);
        }
    }
}

fn certificates(cas: &[ClientCa]) -> impl Iterator<Item = (u64, &[u8])> {
    cas.iter().map(owned_ca)
}

/// A tenant that was created, changed or removed.
struct Change {
    id: TenantId,
    before: Option<Arc<TenantRecord>>,
    after: Option<Arc<TenantRecord>>,
}

impl Change {
    /// The CAs whose keys the tenant had before. A renewed CA must not be missing for a moment.
    fn kept_cas(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let cas = |record: &Option<Arc<TenantRecord>>| {
            let cas = record.as_ref().map(|record| record.client_cas.clone());
            cas.unwrap_or_default()
        };
        let before = cas(&self.before);
        let after = self.after.iter().flat_map(|record| &record.client_cas);
        after
            .filter(move |ca| before.iter().any(|old| old.key_sha256 == ca.key_sha256))
            .map(owned_ca)
    }
}

/// The tenants that differ from `known`, which is updated, and the number of changes by now. `known`
/// has the first `seen` of them.
fn changed(known: &mut Known, seen: u64, node: &Node) -> (Vec<Change>, u64) {
    let (changed, now) = {
        let registry = node.state.tenants.registry();
        let recent = registry.changed_since(seen);
        let ids = recent.unwrap_or_else(|| {
            let all = registry.iter().map(|(id, _)| id);
            all.chain(known.keys().copied()).collect()
        });
        let changed: Vec<_> = ids
            .into_iter()
            .map(|id| (id, registry.get(id).cloned()))
            .filter(|(id, after)| match (known.get(id), after) {
                (Some(before), Some(after)) => !Arc::ptr_eq(before, after),
                (before, after) => before.is_some() || after.is_some(),
            })
            .collect();
        (changed, registry.changes())
    };
    let changes = changed.into_iter().map(|(id, after)| Change {
        id,
        before: match &after {
            Some(record) => known.insert(id, record.clone()),
            None => known.remove(&id),
        },
        after,
    });
    (changes.collect(), now)
}

/// Why a connection must end; `None` if it can continue. Clients may connect to a suspended tenant,
/// to learn from their requests that it is: `was_frozen`.
pub(crate) fn end_of(
    node: &Node,
    client: &ClientIdentity,
    was_frozen: bool,
) -> Option<&'static str> {
    let tenant = &client.tenant;
    let accepts_platform_ca = || {
        let registry = node.state.tenants.registry();
        registry
            .get(tenant.id)
            .is_some_and(|record| record.accepts_platform_ca)
    };
    if node.state.tenants.get(tenant.id).is_none() {
        Some("its tenant was removed")
    } else if tenant.serving.is(ServingState::Suspended) && !was_frozen {
        Some("its tenant was suspended")
    } else if tenant.name() != client.tenant_name {
        Some("its tenant was renamed")
    } else if client.is_by_platform_ca && !accepts_platform_ca() {
        Some("its tenant no longer accepts the platform's CA")
    } else {
        None
    }
}
