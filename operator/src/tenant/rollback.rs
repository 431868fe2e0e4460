//! The controller of TenantRollbacks. A Job downloads the tenant's backup, and commits the rollback.
//!
//! A repeated rollback would discard writes, so an order runs at most once:
//!
//! 1. The Job is created. Its pod cannot start yet, because its credentials are missing.
//! 2. The binding remembers the order, in the tenant's record.
//! 3. The Job gets its credentials.
//!
//! So a remembered order without a Job has run before, whatever its status says.

use super::binding::{self, Binding, NAMESPACE_UID_LABEL, PastRollback, RestoreSource};
use super::fleet::{Fleet, now_unix};
use super::locks::NamedSemaphores;
use super::restore;
use crate::api::tenant_rollback::TenantRollback;
use crate::error::{Error, Result};
use crate::status::{self, COMPLETE, EventType};
use crate::{controller, objects};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Namespace, Pod, Secret};
use kube::api::{DeleteParams, ListParams};
use kube::runtime::{Controller, controller::Action, watcher};
use kube::{Api, ResourceExt};
use std::sync::Arc;
use std::time::Duration;

/// On a Job: the UID of the TenantRollback for which it was created.
const ORDER_LABEL: &str = "holdfast.io/order";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A second that is older is tried even if the backup is not known to have it.
const BACKUP_WAIT_SECONDS: i64 = 600;
/// The author's clock may be ahead of the operator's.
const CLOCK_SKEW_SECONDS: i64 = 60;

enum Outcome {
    Running,
    RolledBack(String),
    /// The order has ended without success, with this reason and message.
    Ended(&'static str, String),
}

pub(super) async fn run(fleet: Arc<Fleet>) {
    let context = fleet.context.clone();
    let orders = Controller::new(Api::all(context.client.clone()), watcher::Config::default());
    // One order of a namespace at a time counts that namespace's Jobs.
    let namespaces = Arc::new(NamedSemaphores::<1>::default());
    controller::run(orders, context, COMPLETE, |order: Arc<TenantRollback>| {
        let (fleet, namespaces) = (fleet.clone(), namespaces.clone());
        async move {
            let namespace = order.namespace().unwrap_or_default();
            let _permit = namespaces.acquire(&namespace).await;
            Box::pin(reconcile(&fleet, &order)).await
        }
    })
    .await;
}

fn is_open(order: &TenantRollback) -> bool {
    order.status.iter().all(|it| !it.is_final)
}

async fn reconcile(fleet: &Fleet, cached: &TenantRollback) -> Result<Action> {
    if !is_open(cached) {
        return Ok(Action::await_change());
    }
    let (client, name) = (
        &fleet.context.client,
        cached.namespace().unwrap_or_default(),
    );
    let namespace = Api::<Namespace>::all(client.clone()).get(&name).await?;
    let (_lock, mut bindings) = fleet.lock(&name, &cached.spec.tenant).await;
    // Read the order again. If its UID is unchanged, the namespace was not replaced in between.
    let api = Api::<TenantRollback>::namespaced(client.clone(), &name);
    let live = api.get_opt(&cached.name_any()).await?;
    let Some(order) = live.filter(|live| live.uid() == cached.uid() && is_open(live)) else {
        return Ok(Action::await_change());
    };
    let uid = namespace.uid().unwrap_or_default();
    bindings.retain(|it| it.serves(&uid) && it.is_provisioned() && !it.is_released);
    let result = match &mut bindings[..] {
        [binding] => Box::pin(advance(fleet, &order, binding)).await,
        _ => Err(Error::blocked(
            "TenantNotFound",
            "This namespace has no such Tenant, or that has no data yet.",
        )),
    };
    report(fleet, &order, &result).await?;
    Ok(match result? {
        Outcome::Running => Action::requeue(POLL_INTERVAL),
        Outcome::RolledBack(_) | Outcome::Ended(..) => Action::await_change(),
    })
}

async fn advance(fleet: &Fleet, order: &TenantRollback, binding: &mut Binding) -> Result<Outcome> {
    let (context, at) = (&fleet.context, &order.spec.at);
    let Ok(at_unix) = restore::parse_unix_time(Some(at)) else {
        return Ok(Outcome::Ended("Refused", format!("{at} is no valid time.")));
    };
    let Some(record) = fleet.confirm(binding).await? else {
        let message = "The tenant is not in its cluster. See the condition of the Tenant.";
        return Err(Error::blocked("TenantMissing", message));
    };
    // It identifies an order that returns from Git or from an export, with another UID.
    let digest = binding::digest(&format!(
        "{}/{}/{at}",
        binding.tenant_name,
        order.name_any()
    ));
    let this = PastRollback {
        order: format!("{digest:.16}"),
        at_unix: at_unix.min(now_unix()),
        is_complete: false,
    };
    let job_name = format!("rollback-{digest}");
    if let Some(past) = binding.ownership.past_rollback(&this.order) {
        return match context.api::<Job>().get_opt(&job_name).await? {
            Some(job) if is_of(&job, order) => follow(fleet, binding, &job, this).await,
            Some(job) if is_running(fleet, &job).await? => Ok(Outcome::Running),
            Some(job) if restore::has_condition(&job, "Complete") => Ok(repeated(true)),
            _ => Ok(repeated(past.is_complete)),
        };
    }
    if binding.ownership.may_have_forgotten(&this) {
        let message = "The tenant no longer remembers the orders for so early a time. Create a Tenant with restoreFrom instead.";
        return Ok(Outcome::Ended("Refused", message.to_owned()));
    }
    let source = RestoreSource {
        cluster: binding.cluster_at(at_unix).to_owned(),
        uid: record.uid,
        at: Some(at.clone()),
        requester: order.uid(),
    };
    let refusal = if at_unix > now_unix() + CLOCK_SKEW_SECONDS {
        Some(format!("{at} is in the future. The time is in UTC."))
    } else if !record
        .client_ca_pem
        .contains(&binding.ownership.ca.cert_pem)
    {
        Some("The tenant has its own CA, so its root must run `holdfastctl restore tenant`.".into())
    } else if fleet.cluster(&source.cluster)?.spec.backup.is_none() {
        Some(format!("The cluster {} has no backup.", source.cluster))
    } else {
        None
    };
    if let Some(why) = refusal {
        // Otherwise the order could run when it returns much later.
        binding.ownership.remember_rollback(this);
        fleet.commit(binding).await?;
        return Ok(Outcome::Ended("Refused", why));
    }
    require_no_earlier_order(fleet, order).await?;
    require_turn(fleet, binding, &source, at_unix).await?;
    let mut job = restore::new_job(fleet, binding, &source, &job_name, &[])?;
    job.labels_mut().extend(objects::labels(&[
        (NAMESPACE_UID_LABEL, &binding.ownership.namespace_uid),
        (ORDER_LABEL, &order.uid().unwrap_or_default()),
    ]));
    let job = objects::create_once(&context.api(), &job).await?;
    binding.ownership.remember_rollback(this.clone());
    fleet.commit(binding).await?;
    follow(fleet, binding, &job, this).await
}

/// Whether another order's Job still runs. One without credentials was interrupted, or is from an
/// export. Its pod would wait for hours, so it is deleted.
async fn is_running(fleet: &Fleet, job: &Job) -> Result<bool> {
    if restore::has_ended(job) {
        return Ok(false);
    }
    let (context, name) = (&fleet.context, job.name_any());
    let has_credentials = context.api::<Secret>().get_opt(&name).await?.is_some();
    if !has_credentials {
        let jobs = context.api::<Job>();
        jobs.delete(&name, &DeleteParams::background()).await?;
    }
    Ok(has_credentials)
}

fn is_of(job: &Job, order: &TenantRollback) -> bool {
    job.labels().get(ORDER_LABEL) == order.metadata.uid.as_ref()
}

fn repeated(was_complete: bool) -> Outcome {
    let start = "This TenantRollback has run before, and is not repeated.";
    if was_complete {
        Outcome::RolledBack(format!("{start} For a new rollback, choose another name."))
    } else {
        let message =
            format!("{start} No success is recorded: check the keys before you order another.");
        Outcome::Ended("Failed", message)
    }
}

/// The last order decides which keys the tenant has, so orders run as they were created.
async fn require_no_earlier_order(fleet: &Fleet, order: &TenantRollback) -> Result<()> {
    let namespace = order.namespace().unwrap_or_default();
    let api = Api::<TenantRollback>::namespaced(fleet.context.client.clone(), &namespace);
    let position = |it: &TenantRollback| (it.creation_timestamp(), it.name_any());
    let all = api.list(&ListParams::default()).await?;
    let earlier = all.iter().find(|it| {
        it.spec.tenant == order.spec.tenant && is_open(it) && position(it) < position(order)
    });
    earlier.map_or(Ok(()), |earlier| {
        let message = format!("The TenantRollback {} must end first.", earlier.name_any());
        Err(Error::blocked("Pending", message))
    })
}

/// Fails while the order must wait for a move, for the backup, or for other orders.
async fn require_turn(
    fleet: &Fleet,
    binding: &Binding,
    source: &RestoreSource,
    at_unix: i64,
) -> Result<()> {
    let wait = |message| Err(Error::blocked("Pending", message));
    if binding.active_move.is_some() {
        return wait("The tenant's move must end first.");
    }
    if fleet.context.backed_up_until_unix(&source.cluster) <= at_unix
        && now_unix() - at_unix < BACKUP_WAIT_SECONDS
    {
        return wait("The backup does not have this second yet.");
    }
    let selector = format!("{NAMESPACE_UID_LABEL}={}", binding.ownership.namespace_uid);
    let params = ListParams::default().labels(&selector);
    let mut running = Vec::new();
    for job in fleet.context.api::<Job>().list(&params).await? {
        // An interrupted attempt at this order may have left its Job.
        if job.labels().get(ORDER_LABEL) != source.requester.as_ref()
            && is_running(fleet, &job).await?
        {
            running.push(job);
        }
    }
    let is_own = |job: &Job| job.labels().get(binding::TENANT_LABEL) == Some(&binding.tenant_name);
    if running.len() >= restore::RESTORES_PER_NAMESPACE_MAX || running.iter().any(is_own) {
        return wait("Other rollbacks in this namespace must end first.");
    }
    Ok(())
}

/// Gives the Job its credentials, or takes its result.
async fn follow(
    fleet: &Fleet,
    binding: &mut Binding,
    job: &Job,
    mut this: PastRollback,
) -> Result<Outcome> {
    if !restore::has_ended(job) {
        restore::ensure_job_secret(&fleet.context, binding, job).await?;
        return Ok(Outcome::Running);
    }
    if !restore::has_condition(job, "Complete") {
        return Ok(Outcome::Ended("Failed", failure(fleet, job).await?));
    }
    this.is_complete = true;
    binding.ownership.remember_rollback(this);
    fleet.commit(binding).await?;
    let message = "The tenant serves the earlier keys, at higher revisions.";
    Ok(Outcome::RolledBack(message.to_owned()))
}

/// Why the Job has failed. The log of the download can name other tenants, so it is not quoted.
async fn failure(fleet: &Fleet, job: &Job) -> Result<String> {
    let (name, uid) = (job.name_any(), job.uid().unwrap_or_default());
    let own = ListParams::default().labels(&format!("batch.kubernetes.io/controller-uid={uid}"));
    let pod = fleet.context.api::<Pod>().list(&own).await?.items.pop();
    let status = pod.and_then(|pod| pod.status).unwrap_or_default();
    let [download, import] = [status.init_container_statuses, status.container_statuses]
        .map(|containers| containers?.pop()?.state?.terminated);
    if download.is_some_and(|end| end.exit_code != 0) {
        return Ok(format!(
            "The backup cannot give this second, and the tenant is unchanged. Choose another time, \
             or ask the platform's administrator for `kubectl -n {} logs job/{name} -c download`.",
            fleet.context.settings.namespace
        ));
    }
    let log = import.and_then(|end| end.message).unwrap_or_default();
    let cause = log.lines().last().unwrap_or("The Job was interrupted");
    Ok(format!(
        "The tenant has either all present or all earlier keys. To try again, choose another name. {cause}"
    ))
}

async fn report(fleet: &Fleet, order: &TenantRollback, result: &Result<Outcome>) -> Result<()> {
    let (reason, message) = match result {
        Ok(Outcome::Running) => ("Running", "A Job rolls the tenant back.".to_owned()),
        Ok(Outcome::RolledBack(message)) => ("RolledBack", message.clone()),
        Ok(Outcome::Ended(reason, message)) => (*reason, message.clone()),
        Err(error) => (error.reason(), error.public_message()),
    };
    let (mut new, generation) = (
        order.status.clone().unwrap_or_default(),
        order.metadata.generation,
    );
    new.observed_generation = generation;
    new.is_final = matches!(result, Ok(Outcome::RolledBack(_) | Outcome::Ended(..)));
    let holds = matches!(result, Ok(Outcome::RolledBack(_)));
    let conditions = &mut new.conditions;
    let changed = status::set_condition(conditions, generation, COMPLETE, holds, reason, &message);
    status::write(&fleet.context.client, order, &new).await?;
    if changed {
        let kind = match result {
            Ok(Outcome::Ended(..)) => EventType::Warning,
            _ => EventType::Normal,
        };
        status::event(&fleet.context, order, kind, reason, &message).await;
    }
    Ok(())
}
