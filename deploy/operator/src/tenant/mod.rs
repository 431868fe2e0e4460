//! The controller of Tenants.
//!
//! The author of a Tenant is not trusted. Only the UID of its namespace and its name lead to a
//! binding, and only the binding leads to data.

pub(crate) mod binding;
mod credentials;
pub(crate) mod fleet;
mod limits;
mod locks;
pub(crate) mod placement;
mod provision;
mod rebind;
mod reconcile;
mod restore;
pub(crate) mod service;

use crate::api::{tenant::Tenant, tenant_move::TenantMove};
use crate::{checked::Checked, controller, status::READY};
use fleet::{Fleet, PAGE_OBJECTS};
use kube::runtime::{Controller, reflector::ObjectRef, watcher};
use kube::{Api, ResourceExt};
use locks::NamedSemaphores;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Concurrent reconciliations. Each needs a connection to the API server.
const RUNNING_MAX: usize = 32;
/// Concurrent reconciliations of one namespace, so that it cannot delay other namespaces.
const RUNNING_PER_NAMESPACE_MAX: usize = 8;

pub(crate) async fn run(fleet: Arc<Fleet>) {
    let context = fleet.context.clone();
    let config = watcher::Config::default().page_size(PAGE_OBJECTS);
    // Changes of clusters trigger nothing: a Tenant that waits for one retries with a back-off.
    let tenants = Controller::new(Api::all(context.client.clone()), config.clone()).watches(
        context.api(),
        config,
        |object: Checked<TenantMove>| {
            let tenant = &object.valid()?.spec.tenant;
            Some(ObjectRef::new(&tenant.name).within(&tenant.namespace))
        },
    );
    let namespaces = Arc::new(NamedSemaphores::<RUNNING_PER_NAMESPACE_MAX>::default());
    let running = Arc::new(Semaphore::new(RUNNING_MAX));
    controller::run(tenants, context, READY, move |tenant: Arc<Tenant>| {
        let (fleet, namespaces, running) = (fleet.clone(), namespaces.clone(), running.clone());
        async move {
            let _namespace = namespaces
                .acquire(&tenant.namespace().unwrap_or_default())
                .await;
            let _running = running.acquire().await;
            // Boxed here, so that a waiting reconciliation takes little memory.
            Box::pin(reconcile::reconcile(&fleet, &tenant)).await
        }
    })
    .await;
}
