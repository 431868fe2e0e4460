//! The controller of Tenants.
//!
//! The author of a Tenant is not trusted. Only the UID of its namespace and its name lead to a
//! binding, and only the binding leads to data.

mod bind;
pub(crate) mod binding;
mod client_ca;
mod credentials;
mod encoding;
pub(crate) mod fleet;
mod kamaji;
mod limits;
mod locks;
pub(crate) mod placement;
mod provision;
mod reconcile;
mod records;
mod restore;
mod rollback;
mod scan;
pub(crate) mod service;
mod succession;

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
    let (reconcile_all, requests) = futures::channel::mpsc::channel(0);
    let tenants = Controller::new(Api::all(context.client.clone()), config.clone())
        .reconcile_all_on(requests)
        .watches(context.api(), config, |object: Checked<TenantMove>| {
            let tenant = &object.valid()?.spec.tenant;
            Some(ObjectRef::new(&tenant.name).within(&tenant.namespace))
        });
    let namespaces = Arc::new(NamedSemaphores::<RUNNING_PER_NAMESPACE_MAX>::default());
    let running = Arc::new(Semaphore::new(RUNNING_MAX));
    let reconciling = controller::run(tenants, context, READY, |tenant: Arc<Tenant>| {
        let (fleet, namespaces, running) = (fleet.clone(), namespaces.clone(), running.clone());
        async move {
            let _namespace = namespaces
                .acquire(&tenant.namespace().unwrap_or_default())
                .await;
            let _running = running.acquire().await;
            // Boxed here, so that a waiting reconciliation takes little memory.
            Box::pin(reconcile::reconcile(&fleet, &tenant)).await
        }
    });
    tokio::select! {
        () = reconciling => {}
        () = rollback::run(fleet.clone()) => {}
        () = scan::run(&fleet) => {}
        () = scan::watch_platform(&fleet, reconcile_all) => {}
    }
}
