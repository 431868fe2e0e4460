//! Applies changes of tenants to connections: which CAs sign their client certificates, and which
//! connections must end.

use super::client_identity::{ClientIdentity, has_optional_certificates};
use holdfast_certs::{CaError, OwnedCas};
use holdfast_login::tenant_identity::owned_ca;
use holdfast_node::Node;
use holdfast_state::{ClientCa, ServingState, TenantRecord};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The pause between two scans for revocations. A scan visits all connected tenants, and any tenant
/// can cause one.
const REVOCATION_SCAN_PAUSE: Duration = Duration::from_secs(1);

/// What the connections of all tenants share.
#[derive(Default)]
pub(crate) struct TenantConnections {
    /// The CAs of all tenants, by the tenant's number.
    pub(crate) cas: Arc<OwnedCas>,
    /// Notifies the connections of a tenant about its changes.
    changes: Mutex<HashMap<TenantId, watch::Sender<()>>>,
}

/// The tenant records that the listeners have adopted.
type AdoptedRecords = BTreeMap<TenantId, Arc<TenantRecord>>;

impl TenantConnections {
    /// Begins with the current tenants. Must be called before clients are accepted.
    pub(crate) fn start(&self, node: &Node) -> AdoptedRecords {
        let known: AdoptedRecords = {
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
    pub(crate) async fn follow(&self, node: &Node, known: AdoptedRecords) {
        tokio::join!(
            self.follow_registry(node, known),
            self.follow_quarantines(node),
            self.follow_revocations(node)
        );
    }

    /// Makes connections check whether their certificate is revoked, and close. This only frees
    /// resources: their calls and streams are refused as soon as the revocation is applied.
    async fn follow_revocations(&self, node: &Node) {
        let mut changes = node.state.auth_changes.clone();
        let mut seen_revisions = HashMap::new();
        while changes.changed().await.is_ok() {
            let earlier = std::mem::take(&mut seen_revisions);
            let connected = Vec::from_iter(self.changes.lock().keys().copied());
            for tenant in connected
                .into_iter()
                .filter_map(|id| node.state.tenants.get(id))
            {
                let auth = tenant.auth().clone();
                seen_revisions.insert(tenant.id, auth.revision());
                if auth.revocations().len() > 0 && earlier.get(&tenant.id) != Some(&auth.revision())
                {
                    self.notify(tenant.id);
                }
            }
            tokio::time::sleep(REVOCATION_SCAN_PAUSE).await;
        }
    }

    async fn follow_quarantines(&self, node: &Node) {
        let mut changes = node.cluster.quarantined.subscribe();
        while changes.changed().await.is_ok() {
            for id in changes.borrow_and_update().iter() {
                self.notify(*id);
            }
        }
    }

    async fn follow_registry(&self, node: &Node, mut known: AdoptedRecords) {
        let mut changes = node.state.tenant_changes.clone();
        // The first value may be a change since `start`.
        changes.mark_changed();
        let mut seen = 0;
        while changes.changed().await.is_ok() {
            let (changed, change_count) = take_changes(&mut known, seen, node);
            seen = change_count;
            // First remove the CAs that tenants have given up, because other tenants may have
            // registered them since.
            for change in &changed {
                let kept = change.kept_cas().collect::<Vec<_>>();
                self.log_ca_errors(change, self.cas.set(change.id.0, kept));
            }
            for change in &changed {
                if let Some(record) = &change.after {
                    let cas = certificates(&record.client_cas);
                    self.log_ca_errors(change, self.cas.set(change.id.0, cas));
                }
                self.notify(change.id);
                if change.after.is_none() {
                    node.admission.traffic.remove(change.id);
                }
            }
            node.state.adopted_tenant_changes.send_replace(seen);
        }
    }

    fn log_ca_errors(&self, change: &RecordChange, errors: Vec<CaError>) {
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
            // The tenant has no connection any more.
            changes.remove(&tenant);
        }
    }
}

fn certificates(cas: &[ClientCa]) -> impl Iterator<Item = (u64, &[u8])> {
    cas.iter().map(owned_ca)
}

/// A tenant that was created, changed or removed.
struct RecordChange {
    id: TenantId,
    before: Option<Arc<TenantRecord>>,
    after: Option<Arc<TenantRecord>>,
}

impl RecordChange {
    /// The tenant's new CAs whose keys it had before. These stay trusted throughout, so that a
    /// renewed CA is not missing for a moment.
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

/// Updates `known`, which reflects the first `seen` changes of the registry. Returns the tenants
/// that differed, and the registry's current number of changes.
fn take_changes(known: &mut AdoptedRecords, seen: u64, node: &Node) -> (Vec<RecordChange>, u64) {
    let (changed, change_count) = {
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
    let changes = changed.into_iter().map(|(id, after)| RecordChange {
        id,
        before: match &after {
            Some(record) => known.insert(id, record.clone()),
            None => known.remove(&id),
        },
        after,
    });
    (changes.collect(), change_count)
}

/// Why a connection must be closed; `None` if it can continue. A suspension closes only older
/// connections. With `was_suspended`, the client has connected during it, and learns of it from its
/// requests.
pub(crate) fn close_reason(
    node: &Node,
    client: &ClientIdentity,
    was_suspended: bool,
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
    } else if tenant.serving.is(ServingState::Suspended) && !was_suspended {
        Some("its tenant was suspended")
    } else if tenant.name() != client.tenant_name {
        Some("its tenant was renamed")
    } else if client.is_by_platform_ca && !accepts_platform_ca() {
        Some("its tenant no longer accepts the platform's CA")
    } else if client.omits_certificate && !has_optional_certificates(node, tenant.id) {
        Some("its tenant now requires a certificate")
    } else {
        None
    }
}
