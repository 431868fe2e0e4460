//! Fills a new tenant from the continuous backup of another, with a Job.
//!
//! Each attempt gets a new tenant, so that a failure leaves nothing behind. No client has had
//! credentials for the discarded one.

use super::binding::{Binding, Reservation, RestoreSource, TENANT_LABEL};
use super::fleet::{Fleet, now_unix};
use crate::api::tenant::{RestoreFrom, Tenant};
use crate::cluster::pod::{BackupAccess, backup_access};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::objects::{self, CLIENT_PORT};
use crate::pki;
use k8s_openapi::api::{batch::v1::Job, core::v1::Secret};
use k8s_openapi::jiff::Timestamp;
use kube::{Resource, ResourceExt, api::DeleteParams};
use serde_json::json;
use std::time::Duration;

/// Bounds the pods that one namespace starts in the operator's.
pub(super) const RESTORES_PER_NAMESPACE_MAX: usize = 4;
const JOB_DEADLINE: Duration = Duration::from_hours(6);
const RETRY_MIN_SECONDS: i64 = 20;
const RETRY_MAX_SECONDS: i64 = 3600;
const SNAPSHOT_FILE: &str = "/tmp/tenant.db";

pub(super) enum Progress {
    Complete,
    /// The caller deletes the tenant and its binding.
    StartAgain,
}

/// Finds the backup that `from` means, and its tenant's reservation. Only bindings of this
/// namespace can be reached.
pub(super) fn source(
    fleet: &Fleet,
    tenant: &Tenant,
    namespace_uid: &str,
    from: &RestoreFrom,
) -> Result<(RestoreSource, Reservation)> {
    let bindings = fleet.bindings.lock();
    let found = bindings
        .values()
        .find(|it| it.name == from.tenant && it.serves(namespace_uid) && it.is_provisioned());
    let Some(found @ Binding { uid: Some(uid), .. }) = found else {
        let message = format!(
            "This namespace has no present or retained Tenant {} to restore from.",
            from.tenant
        );
        return Err(Error::blocked("RestoreSourceNotFound", message));
    };
    let restoring = bindings
        .values()
        .map(|other| &other.ownership)
        .filter(|other| other.namespace_uid == namespace_uid && other.restore.is_some());
    if restoring.count() >= RESTORES_PER_NAMESPACE_MAX {
        return Err(Error::blocked(
            "Restoring",
            "The restore waits for others in this namespace.",
        ));
    }
    let cluster = found
        .cluster_at(parse_unix_time(from.at.as_deref())?)
        .to_owned();
    let source = RestoreSource {
        cluster,
        uid: uid.clone(),
        at: from.at.clone(),
        requester: tenant.uid(),
    };
    access(fleet, &source)?;
    Ok((source, found.reserved))
}

/// Parses `restoreFrom.at`. `None` selects the newest state.
pub(super) fn parse_unix_time(at: Option<&str>) -> Result<i64> {
    let parsed = at.map_or(Ok(Timestamp::MAX), str::parse);
    let invalid = |_| {
        Error::blocked(
            "Invalid",
            "restoreFrom.at must be a time such as 2026-01-31T23:59:59Z.",
        )
    };
    Ok(parsed.map_err(invalid)?.as_second())
}

fn created_at_unix(object: &impl Resource) -> i64 {
    object
        .creation_timestamp()
        .map_or(0, |time| time.0.as_second())
}

/// The access to the backup, with the flags that select `source` in it.
fn access(fleet: &Fleet, source: &RestoreSource) -> Result<BackupAccess> {
    let cluster = fleet.cluster(&source.cluster)?;
    let mut access = backup_access(&cluster, &fleet.context.settings).ok_or_else(|| {
        Error::blocked(
            "NoBackup",
            format!("The cluster {} has no backup. An earlier restoreFrom.at may be in that of an earlier cluster.", source.cluster),
        )
    })?;
    access.flags.push(format!("--tenant={}", source.uid));
    access
        .flags
        .extend(source.at.iter().map(|at| format!("--at={at}")));
    Ok(access)
}

/// Starts or checks the Job. Until that has succeeded, the error says how far it is.
pub(super) async fn advance(
    fleet: &Fleet,
    tenant: &Tenant,
    binding: &mut Binding,
) -> Result<Progress> {
    let context = &fleet.context;
    let Some(source) = &binding.ownership.restore else {
        return Ok(Progress::Complete);
    };
    // The unfinished restore is that of an earlier Tenant object of this name.
    if source.requester != tenant.uid() {
        return Ok(Progress::StartAgain);
    }
    let (jobs, name) = (context.api::<Job>(), &binding.tenant_name);
    let job = match jobs.get_opt(name).await? {
        Some(job) => job,
        None => {
            let job = new_job(fleet, binding, source, name, &["--with-users"])?;
            objects::create_once(&jobs, &job).await?
        }
    };
    if has_condition(&job, "Complete") {
        binding.ownership.restore = None;
        fleet.commit(binding).await?;
        delete_job(context, binding).await?;
        return Ok(Progress::Complete);
    }
    if has_condition(&job, "Failed") {
        // Waiting for as long as all earlier attempts took is an exponential back-off.
        let back_off = (created_at_unix(&job) - created_at_unix(tenant))
            .clamp(RETRY_MIN_SECONDS, RETRY_MAX_SECONDS);
        if now_unix() > created_at_unix(&job) + back_off {
            return Ok(Progress::StartAgain);
        }
        // The Job's log can name other tenants.
        let message = format!(
            "The restore failed and is retried. Check restoreFrom.at and the quota, or ask the platform's administrator for `kubectl -n {} logs job/{name} -c download`, or `-c import`.",
            context.settings.namespace
        );
        return Err(Error::blocked("RestoreFailed", message));
    }
    ensure_job_secret(context, binding, &job).await?;
    Err(Error::blocked(
        "Restoring",
        "The tenant is being restored. Its Secret appears afterwards.",
    ))
}

pub(super) fn has_ended(job: &Job) -> bool {
    has_condition(job, "Complete") || has_condition(job, "Failed")
}

pub(super) fn has_condition(job: &Job, type_: &str) -> bool {
    let mut conditions = job
        .status
        .iter()
        .flat_map(|status| &status.conditions)
        .flatten();
    conditions.any(|condition| condition.type_ == type_ && condition.status == "True")
}

/// The credentials of the tenant's root. Kubernetes deletes them with the Job.
pub(super) async fn ensure_job_secret(
    context: &Context,
    binding: &Binding,
    job: &Job,
) -> Result<()> {
    let (api, name) = (context.api::<Secret>(), job.name_any());
    if api.get_opt(&name).await?.is_none() {
        let root = binding
            .ownership
            .ca
            .parse()?
            .issue(&pki::root_request(JOB_DEADLINE))?;
        let mut metadata = objects::metadata(&name, &[(TENANT_LABEL, &binding.tenant_name)]);
        metadata.owner_references = job.owner_ref(&()).map(|owner| vec![owner]);
        let cas = context.cas();
        let texts = [
            ("ca.crt", cas.server_bundle.as_str()),
            ("tls.crt", &root.cert_pem),
            ("tls.key", &root.key_pem),
        ];
        objects::create_once(&api, &objects::secret(metadata, &texts)).await?;
    }
    Ok(())
}

/// A Job that downloads a snapshot in an init container, and then runs `restore tenant` with
/// `restore_flags`. Its pod waits for [`ensure_job_secret`].
pub(super) fn new_job(
    fleet: &Fleet,
    binding: &Binding,
    source: &RestoreSource,
    name: &str,
    restore_flags: &[&str],
) -> Result<Job> {
    let BackupAccess {
        mut pod,
        container,
        flags,
    } = access(fleet, source)?;
    let (mut download, mut import) = (container.clone(), container);
    download["name"] = "download".into();
    download["command"] = json!([
        "/usr/local/bin/holdfastctl",
        "backup",
        "export",
        "--output",
        SNAPSHOT_FILE
    ]);
    download["args"] = flags.into();
    let host = objects::service_host(&binding.cluster, &fleet.context.settings.namespace);
    import["name"] = "import".into();
    import["command"] = json!([
        "/usr/local/bin/holdfastctl",
        "restore",
        "tenant",
        binding.tenant_name,
        SNAPSHOT_FILE
    ]);
    let endpoints = format!("--endpoints=https://{host}:{CLIENT_PORT}");
    let connection = [
        &endpoints,
        "--cacert=/etc/tenant/ca.crt",
        "--cert=/etc/tenant/tls.crt",
        "--key=/etc/tenant/tls.key",
    ];
    import["args"] = [restore_flags, &connection].concat().into();
    import["terminationMessagePolicy"] = "FallbackToLogsOnError".into();
    // The import needs nothing that opens the backups of other tenants.
    import["envFrom"] = json!([]);
    import["volumeMounts"] = json!([
        {"name": "tmp", "mountPath": "/tmp"},
        {"name": "tenant", "mountPath": "/etc/tenant", "readOnly": true},
    ]);
    if let Some(volumes) = pod["volumes"].as_array_mut() {
        volumes
            .push(json!({"name": "tenant", "secret": {"secretName": name, "defaultMode": 0o440}}));
    }
    pod["restartPolicy"] = "Never".into();
    pod["initContainers"] = json!([download]);
    pod["containers"] = json!([import]);
    let metadata = objects::metadata(name, &[(TENANT_LABEL, &binding.tenant_name)]);
    Ok(serde_json::from_value(json!({
        "metadata": metadata,
        "spec": {
            "backoffLimit": 0,
            "activeDeadlineSeconds": JOB_DEADLINE.as_secs(),
            "ttlSecondsAfterFinished": 2 * RETRY_MAX_SECONDS,
            "template": {"metadata": {"labels": metadata.labels}, "spec": pod},
        },
    }))?)
}

pub(super) async fn delete_job(context: &Context, binding: &Binding) -> Result<()> {
    // By default, deleting a Job leaves its pods.
    match context
        .api::<Job>()
        .delete(&binding.tenant_name, &DeleteParams::background())
        .await
    {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        result => Ok(result.map(drop)?),
    }
}
