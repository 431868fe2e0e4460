//! The Admin service: functions that etcd's API does not have.

mod encryption;
pub(crate) mod top;
mod upgrade;
pub(crate) mod user_limits;

use super::auth::AuthService;
use super::requirements::PolicyOnly;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::tasks::off_runtime;
use crate::calls::writer::TenantWriter;
use crate::monitoring::health_report;
use crate::security::profile_upgrade;
use holdfast_auth::{Duty, Policy};
use holdfast_login::{TokensError, unix_now};
use holdfast_node::Node;
use holdfast_node::raft::errors::propose_error_status;
use holdfast_node::raft::worker::Worker;
use holdfast_proto::admin as pb;
use holdfast_state::{Command, Tenant};
use holdfast_storage::TenantId;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// Maximum overlap of token keys: one year, in seconds.
const OVERLAP_MAX_SECS: i64 = 31_536_000;
/// Client certificates in a health report.
const REPORTED_CERTIFICATES: usize = 10;
/// How often the time of the last rotation is compared with the clock.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The handlers of `holdfast.admin.v1.Admin`.
pub(crate) struct AdminService<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    worker: &'a Arc<Worker>,
    node: &'a Node,
    auth: AuthService<'a>,
    writer: TenantWriter<'a>,
}

impl<'a> AdminService<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        AdminService {
            connection,
            tenant: &connection.tenant,
            worker: &connection.worker,
            node: connection.node(),
            auth: AuthService::new(connection),
            writer: TenantWriter::new(connection),
        }
    }

    pub(crate) async fn rotate_token_key(
        &self,
        call: &Call<'_>,
        wire: pb::RotateTokenKeyRequest,
    ) -> Result<pb::RotateTokenKeyResponse, Status> {
        call.authorize(PolicyOnly).await?;
        let tokens = &self.node.security.tokens;
        let overlap = match wire.overlap_seconds {
            0 => tokens.ttl().as_secs(),
            secs @ 1..=OVERLAP_MAX_SECS => secs.unsigned_abs(),
            _ => {
                return Err(Status::invalid_argument(format!(
                    "etcdserver: the overlap must be between 0 and {OVERLAP_MAX_SECS} seconds"
                )));
            }
        };
        let retire_at = unix_now().saturating_add(overlap);
        let key_id = self.rotate(retire_at).await?;
        Ok(pb::RotateTokenKeyResponse {
            key_id,
            previous_retire_at_unix: i64::try_from(retire_at).unwrap_or(i64::MAX),
        })
    }

    pub(crate) async fn list_token_keys(
        &self,
        call: &Call<'_>,
        _: pb::ListTokenKeysRequest,
    ) -> Result<pb::ListTokenKeysResponse, Status> {
        self.connection.linearizable().await?;
        call.authorize(PolicyOnly).await?;
        let seconds = |at: u64| i64::try_from(at).unwrap_or(i64::MAX);
        let keys = self.node.state.tenants.token_keys();
        Ok(pb::ListTokenKeysResponse {
            keys: keys
                .iter()
                .map(|key| pb::TokenKey {
                    key_id: key.kid.to_string(),
                    member_id: key.member,
                    made_at_unix: seconds(key.made_at),
                    retires_at_unix: key.retires_at.map_or(0, seconds),
                })
                .collect(),
        })
    }

    pub(crate) async fn health_report(
        &self,
        call: &Call<'_>,
        _: pb::HealthRequest,
    ) -> Result<pb::HealthResponse, Status> {
        let authorized = call.authorize(PolicyOnly).await?;
        let auth = self.tenant.auth().clone();
        // The report depends on the caller's roles. Monitors of the platform also get the
        // platform's report, monitors of the tenant its client certificates, and administrators
        // the warnings about issuers.
        let may_monitor_platform = self.tenant.id == TenantId::DEFAULT
            && auth
                .authorize(authorized.caller(), Policy::PlatformMonitor, PolicyOnly)
                .is_ok();
        let may_monitor_tenant = auth
            .authorize(
                authorized.caller(),
                Policy::Duty(Duty::Monitoring),
                PolicyOnly,
            )
            .is_ok();
        let (node, metrics) = (self.worker.node.clone(), self.connection.metrics.clone());
        let mut problems = health_report::conditions(&node, &self.connection.tenant);
        problems.extend(health_report::sickness(&node));
        // The platform's report has these for all tenants.
        if !may_monitor_platform {
            let own = std::slice::from_ref(&self.connection.tenant);
            // etcd's status shows the quota, the disk's state and this expiry to every user, too.
            problems.extend(health_report::quotas(own, self.tenant.id));
            problems.push(health_report::disk_low(&node));
            let [server_certificate, ..] = health_report::urgent_expiries(&node);
            problems.push(server_certificate);
            if may_monitor_tenant {
                problems.push(health_report::expiring_cas(&node, own));
                problems.extend(health_report::near_limits(&node, own));
            }
        }
        problems.retain(|it| it.count > 0);
        Ok(pb::HealthResponse {
            member_id: node.identity.member,
            process_id: *health_report::PROCESS_ID,
            tenant: self.tenant.name().to_string(),
            problems,
            client_certificates: match may_monitor_tenant {
                true => self
                    .connection
                    .traffic
                    .certificates
                    .most_urgent(REPORTED_CERTIFICATES),
                false => Vec::new(),
            },
            platform: match may_monitor_platform {
                true => Some(
                    off_runtime(move || health_report::report(&node, &metrics.registry)).await?,
                ),
                false => None,
            },
        })
    }

    pub(crate) async fn upgrade_profile(
        &self,
        call: &Call<'_>,
        wire: pb::UpgradeProfileRequest,
    ) -> Result<pb::UpgradeProfileResponse, Status> {
        self.connection.linearizable().await?;
        let command = call.authorize(Command::EnableLeaseOwnership).await?;
        // The command would stop each member until all of its tenants are repaired.
        if !self.node.quarantines().is_empty() {
            return Err(Status::failed_precondition(
                "a tenant is in quarantine: see holdfastctl status",
            ));
        }
        let connection = self.connection.clone();
        let is_already_strict = self.tenant.leases.are_owned();
        // Off the runtime, because it reads files.
        let inspect = move || {
            let node = connection.node();
            (
                profile_upgrade::obstacles(node),
                profile_upgrade::changes(node),
            )
        };
        let (obstacles, changes) = off_runtime(inspect).await?;
        let is_needed = !is_already_strict && obstacles.is_empty() && !wire.check_only;
        if is_needed {
            self.writer.commit(call, command).await?;
        }
        Ok(pb::UpgradeProfileResponse {
            obstacles,
            changes,
            is_strict: is_already_strict || is_needed,
            member_id: self.node.identity.member,
        })
    }

    /// Creates a new token key, publishes it and signs with it. Earlier keys of this member are
    /// accepted until `retire_at`.
    ///
    /// Runs in its own task, so that a cancelled call cannot interrupt the rotation. Otherwise a
    /// retired key would continue to sign tokens.
    async fn rotate(&self, retire_at: u64) -> Result<String, Status> {
        let connection = self.connection.clone();
        tokio::spawn(async move { rotate_and_publish(&connection.worker, retire_at).await })
            .await
            .map_err(|_| Status::internal("etcdserver: token key rotation failed"))?
    }
}

/// Rotates the token key again, without an overlap, if its last rotation lies in the future. The
/// clock was ahead then, so older keys would retire too late. Never returns.
pub(crate) async fn repeat_future_rotations(worker: Arc<Worker>) {
    let node = &worker.node;
    let is_needed =
        || node.lifecycle.is_ready() && node.security.tokens.was_rotated_after(unix_now());
    loop {
        tokio::time::sleep(CLOCK_CHECK_INTERVAL).await;
        // An earlier attempt may have reached the log after its timeout.
        if is_needed() && node.raft.linearizable().await.is_ok() && is_needed() {
            tracing::warn!(
                "the clock was set back behind the last rotation of the token key: rotating it again"
            );
            // A failure is tried again.
            let _ = rotate_and_publish(&worker, unix_now()).await;
        }
    }
}

/// Creates a token key, publishes it through the log, and only then signs with it. Returns its ID.
async fn rotate_and_publish(worker: &Arc<Worker>, retire_at: u64) -> Result<String, Status> {
    fn failed(error: TokensError) -> Status {
        tracing::error!(%error, "cannot rotate the token key");
        Status::internal("etcdserver: cannot create a new token key, see the server's log")
    }
    let _exclusive = worker.node.security.tokens.lock_rotation().await;
    let node = worker.node.clone();
    // Off the runtime, because it writes files.
    let created = off_runtime(move || node.security.tokens.prepare_next_key(unix_now())).await?;
    let Some(key) = created.map_err(failed)? else {
        return Err(Status::failed_precondition(
            "etcdserver: cannot rotate the token key, because --auth-token sets it",
        ));
    };
    let kid = key.kid.clone();
    let publish = Command::PublishTokenKey {
        key,
        retire_older_at: Some(retire_at),
    };
    worker
        .propose_internal(&worker.node.state.default_tenant, &publish)
        .await
        .map_err(|error| propose_error_status(&worker.node, error))?;
    let node = worker.node.clone();
    off_runtime(move || node.security.tokens.activate_next_key())
        .await?
        .map_err(failed)?;
    tracing::info!(key = kid, retire_at, "rotated the token key");
    Ok(kid)
}
