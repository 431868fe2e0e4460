//! The Tenants service: platform administrators create, change and remove tenants.

mod actions;
pub(crate) mod audit;
pub(crate) mod certificates;
mod moves;
mod optional_certificates;
mod reset;
mod settings;
mod usage;

use super::requirements::PolicyOnly;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::unexpected_result;
use crate::calls::writer::TenantWriter;
use crate::monitoring::health_report;
use crate::security::barred_cas;
use holdfast_api::grpc::status;
use holdfast_auth::{Caller, Policy};
use holdfast_config::Config;
use holdfast_login::tenant_identity::{
    Applicant, RegistrationCheck, RegistrationError, RegistrationRequest, challenge, uid_host_name,
};
use holdfast_login::unix_now;
use holdfast_node::bootstrap::Identity;
use holdfast_node::cluster::usage::{LISTED_TENANTS_MAX, local_usage};
use holdfast_node::state::State;
use holdfast_proto::admin as pb;
use holdfast_state::{
    Command, CommandResponse, DEFAULT_LIMITS, ServingState, Tenant, TenantChange, TenantError,
    TenantMode, TenantRecord, TenantUid,
};
use holdfast_storage::TenantId;
use prost::Message;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tonic::Status;

/// How long a list waits for the usage of tenants that are still loading after a start.
const USAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// gRPC clients accept 4 MiB by default. The rest is for the usage that other members report.
const PAGE_BYTES_MAX: usize = 3 << 20;
/// How long a deleted tenant can be restored by default: a day.
const DEFAULT_GRACE_SECS: u64 = 86_400;
/// The longest grace period: ten years. A longer one is probably a wrong unit.
const GRACE_SECS_MAX: u64 = 10 * 366 * 86_400;

/// The handlers of `holdfast.admin.v1.Tenants`.
pub(crate) struct TenantsService<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    state: &'a State,
    config: &'a Config,
    identity: &'a Identity,
    writer: TenantWriter<'a>,
}

impl<'a> TenantsService<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        TenantsService {
            connection,
            tenant: &connection.tenant,
            state: &connection.node().state,
            config: &connection.node().config,
            identity: &connection.node().identity,
            writer: TenantWriter::new(connection),
        }
    }

    pub(crate) fn tenant_create(
        &self,
        call: &Call<'_>,
        wire: pb::TenantCreateRequest,
    ) -> impl Future<Output = Result<pb::TenantCreateResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
            call.check_policy().await?;
            check_not_uid(&wire.name)?;
            self.wait_for_due_purge(&wire.name).await?;
            self.connection.node().check_memory_for_new_tenant()?;
            self.check_host_names(wire.certificates_optional)?;
            let accepts_platform_ca = wire.client_ca_pem.is_empty();
            if !accepts_platform_ca {
                self.check_future_cas(&wire).await?;
            }
            // The caller never chooses the UID: reusing an old one would make old proofs and
            // certificate URIs valid again.
            let uid = TenantUid(rand::random());
            let limits = settings::limits(&wire.limits)?;
            let owner = settings::owner(&wire.owner.unwrap_or_default())?;
            let mut action =
                actions::describe_limits(&format!("create as {:?}", wire.name), &limits, &[]);
            if accepts_platform_ca {
                action.push_str(", +platform CA");
            }
            if wire.certificates_optional {
                action.extend([", ", actions::describe_certificates(true)]);
            }
            if owner.is_some() {
                action.push_str(", +owner");
            }
            call.audit().set_platform_action(Some(uid), action);
            let change = TenantChange::Create {
                name: wire.name,
                limits,
                uid,
                accepts_platform_ca,
                has_optional_certificates: wire.certificates_optional,
                now: unix_now(),
                owner,
            };
            let tenant = Some(self.change_tenant(call, Command::Tenant(change)).await?);
            let mut warning = String::new();
            if self.config.lacks_backup_key() {
                warning.push_str(super::maintenance::snapshot::NO_BACKUP_KEY);
                tracing::warn!("{warning}");
            }
            Ok(pb::TenantCreateResponse { tenant, warning })
        }
    }

    pub(crate) fn tenant_list(
        &self,
        call: &Call<'_>,
        wire: pb::TenantListRequest,
    ) -> impl Future<Output = Result<pb::TenantListResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
            self.connection.linearizable().await?;
            let authorized = call.authorize(PolicyOnly).await?;
            let mut found: Vec<(TenantId, Arc<TenantRecord>)> = Vec::new();
            let mut more = false;
            {
                let registry = self.state.tenants.registry();
                if wire.name.is_empty() {
                    let limit = usize::try_from(wire.limit).ok().filter(|limit| *limit > 0);
                    let limit =
                        limit.map_or(LISTED_TENANTS_MAX, |limit| limit.min(LISTED_TENANTS_MAX));
                    let mut rest = registry.after(&wire.after);
                    found.extend(
                        rest.by_ref()
                            .take(limit)
                            .map(|(id, record)| (id, record.clone())),
                    );
                    more = rest.next().is_some();
                } else if wire.name == DEFAULT_LIMITS {
                    found.push((TenantId(0), Arc::new(registry.default_limits_record())));
                } else {
                    let (id, record) = registry
                        .named(&wire.name)
                        .ok_or_else(|| status::refused(&TenantError::NotFound.into()))?;
                    found.push((id, record.clone()));
                }
            }
            let starting = found
                .iter()
                .filter_map(|(id, _)| self.state.tenants.get(*id))
                .filter(|tenant| self.state.is_starting(tenant) && !tenant.quarantine.is_active());
            let waits: Vec<_> = starting
                .filter_map(|tenant| self.state.backlogs.when_applied(&tenant))
                .collect();
            // A slow tenant is listed without its usage.
            let _ = tokio::time::timeout(USAGE_TIMEOUT, futures::future::join_all(waits)).await;
            let tenants = found
                .iter()
                .map(|(id, record)| self.tenant_to_wire(*id, record));
            let mut tenants = Vec::from_iter(tenants);
            if !self.is_platform_admin(authorized.caller()) {
                let owners = tenants.iter_mut().filter_map(|it| it.owner.as_mut());
                owners.for_each(|owner| owner.data.clear());
            }
            truncate_page(&mut tenants);
            more |= tenants.len() < found.len();
            if wire.all_members && wire.name != DEFAULT_LIMITS {
                usage::collect(self.connection, &mut tenants).await?;
            }
            Ok(pb::TenantListResponse { tenants, more })
        }
    }

    pub(crate) fn tenant_rename(
        &self,
        call: &Call<'_>,
        wire: pb::TenantRenameRequest,
    ) -> impl Future<Output = Result<pb::TenantRenameResponse, Status>> {
        call.audit()
            .set_object(&format!("{}, {}", wire.name, wire.new_name));
        async move {
            call.check_policy().await?;
            check_not_uid(&wire.new_name)?;
            let change = TenantChange::Rename {
                name: wire.name.clone(),
                new_name: wire.new_name,
            };
            // Name the new name only after the rename has succeeded. Until then, it may be that of
            // another tenant.
            let action = format!("rename from {:?}", wire.name);
            let tenant = self.change_named(call, &wire.name, change, &action).await?;
            if let Some(uid) = TenantUid::parse(&tenant.uid) {
                call.audit()
                    .set_platform_action(Some(uid), format!("{action} to {:?}", tenant.name));
            }
            Ok(pb::TenantRenameResponse {
                tenant: Some(tenant),
            })
        }
    }

    pub(crate) fn tenant_set_mode(
        &self,
        call: &Call<'_>,
        wire: pb::TenantSetModeRequest,
    ) -> impl Future<Output = Result<pb::TenantSetModeResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
            call.check_policy().await?;
            let (mode, action) = match pb::TenantMode::try_from(wire.mode) {
                Ok(pb::TenantMode::Active) => (TenantMode::Active, "resume"),
                Ok(pb::TenantMode::ReadOnly) => (TenantMode::ReadOnly, "suspend writes"),
                Ok(pb::TenantMode::Frozen) => (TenantMode::Frozen, "suspend"),
                Ok(pb::TenantMode::Unspecified) | Err(_) => {
                    return Err(Status::invalid_argument("etcdserver: unknown tenant mode"));
                }
            };
            let change = TenantChange::SetMode {
                name: wire.name.clone(),
                mode,
            };
            let tenant = Some(self.change_named(call, &wire.name, change, action).await?);
            Ok(pb::TenantSetModeResponse { tenant })
        }
    }

    pub(crate) fn tenant_delete(
        &self,
        call: &Call<'_>,
        wire: pb::TenantDeleteRequest,
    ) -> impl Future<Output = Result<pb::TenantDeleteResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
            call.check_policy().await?;
            let grace = match wire.grace_seconds {
                None => DEFAULT_GRACE_SECS,
                Some(seconds) => u64::try_from(seconds)
                    .ok()
                    .filter(|seconds| *seconds <= GRACE_SECS_MAX)
                    .ok_or_else(|| {
                        Status::invalid_argument(format!(
                            "etcdserver: the grace period must be between 0 and {GRACE_SECS_MAX} seconds"
                        ))
                    })?,
            };
            if !wire.force {
                self.check_empty(&wire.name).await?;
            }
            if let Ok((id, _)) = self.record_named(&wire.name) {
                self.check_cas_not_shared(id)?;
            }
            let action = format!("delete, with a grace period of {grace} seconds");
            let clocks = self.connection.node().cluster.net.clocks();
            let change = TenantChange::Delete {
                name: wire.name.clone(),
                purged_at: clocks.median_unix_seconds().saturating_add(grace),
            };
            let tenant = Some(self.change_named(call, &wire.name, change, &action).await?);
            Ok(pb::TenantDeleteResponse { tenant })
        }
    }

    pub(crate) fn tenant_undelete(
        &self,
        call: &Call<'_>,
        wire: pb::TenantUndeleteRequest,
    ) -> impl Future<Output = Result<pb::TenantUndeleteResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
            let change = TenantChange::Undelete {
                name: wire.name.clone(),
            };
            let tenant = Some(
                self.change_named(call, &wire.name, change, "undelete")
                    .await?,
            );
            Ok(pb::TenantUndeleteResponse { tenant })
        }
    }

    pub(crate) fn tenant_register_client_cas(
        &self,
        call: &Call<'_>,
        wire: pb::TenantRegisterClientCasRequest,
    ) -> impl Future<Output = Result<pb::TenantRegisterClientCasResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
            call.check_policy().await?;
            self.connection.linearizable().await?;
            let (id, record) = {
                let registry = self.state.tenants.registry();
                let (id, record) = registry
                    .named(&wire.name)
                    .ok_or_else(|| refused(TenantError::NotFound))?;
                (id, record.clone())
            };
            self.check_cas_not_shared(id)?;
            let request = RegistrationRequest {
                applicant: Applicant::Platform,
                client_ca_pem: &wire.client_ca_pem,
                accepts_platform_ca: wire.accepts_platform_ca,
                proof_pem: &wire.proof_pem,
                keeps_access: None,
            };
            let verified = self.registration_check().verify(id, &record, request);
            let registration = verified.map_err(refused)?;
            let action = actions::describe_registration(&record, &registration);
            call.audit().set_platform_action(Some(record.uid), action);
            let change = TenantChange::Register {
                uid: record.uid,
                registration,
            };
            let tenant = Some(self.change_tenant(call, Command::Tenant(change)).await?);
            Ok(pb::TenantRegisterClientCasResponse { tenant })
        }
    }

    pub(crate) async fn tenant_get_own(
        &self,
        call: &Call<'_>,
        wire: pb::TenantGetOwnRequest,
    ) -> Result<pb::TenantGetOwnResponse, Status> {
        self.connection.linearizable().await?;
        // A client can then rely on this member accepting the CAs in the response.
        self.state.wait_for_listeners().await;
        call.authorize(PolicyOnly).await?;
        let record = self.own_record()?;
        let mut tenant = Some(for_own_users(self.tenant_to_wire(self.tenant.id, &record)));
        if wire.all_members {
            usage::collect(self.connection, tenant.as_mut_slice()).await?;
        }
        Ok(pb::TenantGetOwnResponse { tenant })
    }

    pub(crate) async fn tenant_set_client_cas(
        &self,
        call: &Call<'_>,
        wire: pb::TenantSetClientCasRequest,
    ) -> Result<pb::TenantSetClientCasResponse, Status> {
        call.check_policy().await?;
        self.connection.linearizable().await?;
        // The command carries this log index, which says how recent the permissions were that
        // authorized it.
        let authorized_at = self.connection.node().raft.status.applied();
        self.wait_until_applied(self.tenant).await?;
        let record = self.own_record()?;
        // The command applies only to this record, so a removed CA cannot register itself.
        self.connection.check_ca_in(&record)?;
        self.check_cas_not_shared(self.tenant.id)?;
        let request = RegistrationRequest {
            applicant: Applicant::Tenant,
            client_ca_pem: &wire.client_ca_pem,
            accepts_platform_ca: wire.accepts_platform_ca,
            proof_pem: &wire.proof_pem,
            // Unless forced, the new CAs must still accept the caller's own certificate.
            keeps_access: self
                .connection
                .certificate
                .as_deref()
                .filter(|_| self.connection.is_of_tenant && !wire.force),
        };
        let verified = self
            .registration_check()
            .verify(self.tenant.id, &record, request);
        let registration = verified.map_err(refused)?;
        call.audit()
            .set_long_object(&actions::describe_registration(&record, &registration));
        let command = Command::SetClientCas(registration, authorized_at);
        let tenant = Some(for_own_users(self.change_tenant(call, command).await?));
        Ok(pb::TenantSetClientCasResponse { tenant })
    }

    /// Changes the tenant that has `name` when the command is applied, and adds `action` to the
    /// audit records that this tenant can read. The begin record goes to the tenant that has the
    /// name just before.
    async fn change_named(
        &self,
        call: &Call<'_>,
        name: &str,
        change: TenantChange,
        action: &str,
    ) -> Result<pb::Tenant, Status> {
        let audit_for = |target| call.audit().set_platform_action(target, action.to_owned());
        call.check_policy().await?;
        let current = self.connection.node().raft.linearizable().await;
        current.map_err(|error| self.connection.propose_error_status(error))?;
        if name == DEFAULT_LIMITS && matches!(change, TenantChange::Update(_)) {
            audit_for(None);
        } else if let Ok((_, record)) = self.record_named(name) {
            audit_for(Some(record.uid));
        }
        let tenant = self.change_tenant(call, Command::Tenant(change)).await?;
        if let Some(uid) = TenantUid::parse(&tenant.uid) {
            audit_for(Some(uid));
        }
        Ok(tenant)
    }

    async fn change_tenant(&self, call: &Call<'_>, command: Command) -> Result<pb::Tenant, Status> {
        let command = call.authorize_change(command).await?;
        match self.writer.commit(call, command).await? {
            CommandResponse::Tenant(id, record) => {
                self.state.wait_for_listeners().await;
                Ok(self.tenant_to_wire(id, &record))
            }
            _ => Err(unexpected_result()),
        }
    }

    async fn wait_until_applied(&self, tenant: &Tenant) -> Result<(), Status> {
        let applied = self.connection.node().wait_until_applied(tenant).await;
        applied.map_err(|error| self.connection.propose_error_status(error))
    }

    /// Waits while a deleted tenant whose grace period is over still has this name. Only the leader
    /// removes it, periodically, which is too late for a creation right after the deletion.
    async fn wait_for_due_purge(&self, name: &str) -> Result<(), Status> {
        const TIMEOUT: Duration = Duration::from_secs(10);
        const POLL_INTERVAL: Duration = Duration::from_millis(50);
        let current = self.connection.node().raft.linearizable().await;
        current.map_err(|error| self.connection.propose_error_status(error))?;
        let purged_at = || self.record_named(name).ok()?.1.purged_at;
        let started_at = tokio::time::Instant::now();
        let clocks = self.connection.node().cluster.net.clocks();
        let is_due = |at| at <= clocks.median_unix_seconds();
        while purged_at().is_some_and(is_due) && started_at.elapsed() < TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Refuses to delete a tenant with keys. This is checked before the proposal, because applying
    /// a command of the platform must not depend on a tenant's keys.
    async fn check_empty(&self, name: &str) -> Result<(), Status> {
        self.connection.linearizable().await?;
        let in_use = |(id, record): (TenantId, &Arc<TenantRecord>)| {
            (id != TenantId::DEFAULT && !record.is_deleted()).then_some(id)
        };
        let id = self.state.tenants.registry().named(name).and_then(in_use);
        let Some(tenant) = id.and_then(|id| self.state.tenants.get(id)) else {
            return Ok(());
        };
        check_keys_known(&tenant)?;
        self.wait_until_applied(&tenant).await?;
        check_keys_known(&tenant)?;
        match tenant.keys() {
            0 => Ok(()),
            _ => Err(refused(TenantError::NotEmpty)),
        }
    }

    fn is_platform_admin(&self, caller: &Caller) -> bool {
        let auth = self.tenant.auth();
        auth.authorize(caller, Policy::PlatformAdmin, PolicyOnly)
            .is_ok()
    }

    fn own_record(&self) -> Result<Arc<TenantRecord>, Status> {
        let record = self.state.tenants.registry().get(self.tenant.id).cloned();
        record.ok_or_else(|| refused(TenantError::NotFound))
    }

    fn registration_check(&self) -> RegistrationCheck<'_> {
        RegistrationCheck {
            cluster: self.identity.cluster,
            tls: self.connection.tls.as_ref().map(|tls| &tls.tls),
            now: SystemTime::now(),
        }
    }

    fn check_cas_not_shared(&self, id: TenantId) -> Result<(), Status> {
        let listener = self.connection.tls.as_ref();
        listener.map_or(Ok(()), |it| barred_cas::check_not_shared(&it.tls, id))
    }

    /// Avoids creating a tenant whose CAs cannot be registered afterwards.
    async fn check_future_cas(&self, wire: &pb::TenantCreateRequest) -> Result<(), Status> {
        self.connection.linearizable().await?;
        let cas = self
            .registration_check()
            .preview(&wire.client_ca_pem)
            .map_err(refused)?;
        let registry = self.state.tenants.registry();
        // A tenant without any CA is probably left from an interrupted `tenant create`.
        if let Some((_, record)) = registry.named(&wire.name)
            && record.client_cas.is_empty()
            && !record.accepts_platform_ca
            && !record.is_deleted()
        {
            return Err(Status::already_exists(
                "etcdserver: tenant already exists, but has no client CA yet: continue with `holdfastctl tenant register-client-ca`",
            ));
        }
        registry.check_name_is_free(&wire.name).map_err(refused)?;
        registry.check_cas(None, &cas).map_err(refused)
    }

    /// A tenant as administrators see it.
    fn tenant_to_wire(&self, id: TenantId, record: &TenantRecord) -> pb::Tenant {
        let seconds = |at: u64| i64::try_from(at).unwrap_or(i64::MAX);
        let mode = match record.mode {
            TenantMode::Active => pb::TenantMode::Active,
            TenantMode::ReadOnly => pb::TenantMode::ReadOnly,
            TenantMode::Frozen => pb::TenantMode::Frozen,
        };
        let limits = record.limits.iter();
        let tenant = self.state.tenants.get(id);
        let alarms = tenant.iter().flat_map(|tenant| tenant.alarms.list());
        let alarms: BTreeSet<_> = alarms.map(|alarm| alarm.kind.name()).collect();
        let problems = tenant
            .iter()
            .flat_map(|tenant| health_report::conditions(self.connection.node(), tenant));
        let conditions = problems.map(|problem| problem.kind).collect();
        let usage = tenant.and_then(|tenant| local_usage(self.connection.node(), &tenant));
        let pems = record.client_cas.iter();
        let (uid, challenge) = match record.uid {
            TenantUid(0) => Default::default(),
            uid => (
                uid.to_string(),
                challenge(self.identity.cluster, record).to_string(),
            ),
        };
        pb::Tenant {
            name: record.name.clone(),
            id: id.0,
            mode: mode as i32,
            created_at_unix: seconds(record.created_at),
            purged_at_unix: record.purged_at.map_or(0, seconds),
            limits: limits
                .map(|(limit, value)| {
                    let value = i64::try_from(*value).unwrap_or(i64::MAX);
                    (limit.name().to_owned(), value)
                })
                .collect(),
            client_ca_pem: pems
                .map(|ca| holdfast_certs::certificate_pem(&ca.certificate))
                .collect(),
            usage,
            cluster_usage: None,
            conditions,
            alarms: alarms.into_iter().map(str::to_owned).collect(),
            uid,
            challenge,
            accepts_platform_ca: record.accepts_platform_ca,
            client_ca_expires_at_unix: record.first_ca_expiry().map_or(0, seconds),
            certificates_optional_by_platform: record.optional_certificates.by_platform,
            certificates_optional_by_tenant: record.optional_certificates.by_tenant,
            client_url: record.client_url.clone(),
            host_name: uid_host_name(self.config, record.uid).unwrap_or_default(),
            last_move: record.last_move.as_deref().map(moves::move_to_wire),
            owner: record.owner.as_ref().map(|owner| pb::TenantOwner {
                name: owner.name().to_owned(),
                data: owner.data().clone(),
            }),
        }
    }
}

/// Keeps the first tenants that fit in [`PAGE_BYTES_MAX`]. A single tenant is far smaller.
fn truncate_page(tenants: &mut Vec<pb::Tenant>) {
    let mut bytes = 0;
    tenants.retain(|tenant| {
        bytes += tenant.encoded_len();
        bytes <= PAGE_BYTES_MAX
    });
}

/// Refuses a name that has the form of a UID. In a host name it would mean a UID, and never reach
/// this tenant.
fn check_not_uid(name: &str) -> Result<(), Status> {
    match TenantUid::parse(name) {
        Some(_) => Err(Status::invalid_argument(
            "etcdserver: a tenant's name must not be 32 hexadecimal digits, which mean a UID in host names",
        )),
        None => Ok(()),
    }
}

/// Refuses a damaged tenant, which may look empty although it has keys.
fn check_keys_known(tenant: &Tenant) -> Result<(), Status> {
    if tenant.quarantine.is_active() || tenant.serving.is(ServingState::AwaitingRollback) {
        return Err(Status::failed_precondition(
            "etcdserver: the tenant is damaged, so its keys are unknown: delete it with --force",
        ));
    }
    Ok(())
}

/// Hides the owner and the last move from the tenant's own users. A move names the platform's
/// addresses, and its messages may concern other tenants.
fn for_own_users(tenant: pb::Tenant) -> pb::Tenant {
    pb::Tenant {
        last_move: None,
        owner: None,
        ..tenant
    }
}

fn refused(error: impl Into<RegistrationError>) -> Status {
    match error.into() {
        RegistrationError::Tenant(error) => status::refused(&error.into()),
        error @ RegistrationError::Ca(_) => Status::invalid_argument(error.to_string()),
        error => Status::failed_precondition(error.to_string()),
    }
}

/// The present time for [`holdfast_state::raised_revision`].
fn unix_ms() -> u64 {
    let elapsed = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}
