//! The Admin service: functions that etcd's API does not have.

mod encryption;
pub(crate) mod top;
mod upgrade;
pub(crate) mod user_limits;

use super::auth::AuthService;
use super::requirements::Whole;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::tasks::off_runtime;
use crate::calls::writer::Writer;
use crate::monitoring::health_report;
use crate::security::profile_upgrade;
use holdfast_auth::Policy;
use holdfast_connections::answer_body::Reply;
use holdfast_login::{TokensError, unix_now};
use holdfast_node::Node;
use holdfast_node::raft::errors::unanswered;
use holdfast_node::raft::worker::Worker;
use holdfast_proto::{Rpc, admin as pb};
use holdfast_state::{Command, Tenant};
use holdfast_storage::TenantId;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Status};

/// Maximum overlap of token keys: one year, in seconds.
const OVERLAP_MAX_SECS: i64 = 31_536_000;
/// How often the time of the last rotation is compared with the clock.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The handlers of `holdfast.admin.v1.Admin`.
pub(crate) struct AdminService<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    worker: &'a Arc<Worker>,
    node: &'a Node,
    auth: AuthService<'a>,
    writer: Writer<'a>,
}

impl<'a> AdminService<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        AdminService {
            connection,
            tenant: &connection.tenant,
            worker: &connection.worker,
            node: connection.node(),
            auth: AuthService::new(connection),
            writer: Writer::new(connection),
        }
    }

    pub(crate) async fn rotate_token_key(
        &self,
        request: Request<pb::RotateTokenKeyRequest>,
    ) -> Result<Reply<pb::RotateTokenKeyResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::RotateTokenKey, request).await;
        call.run(async {
            call.authorize(Whole).await?;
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
        })
        .await
        .map(Reply::new)
    }

    pub(crate) async fn list_token_keys(
        &self,
        request: Request<pb::ListTokenKeysRequest>,
    ) -> Result<Reply<pb::ListTokenKeysResponse>, Status> {
        let (call, _) = Call::begin(self.connection, Rpc::ListTokenKeys, request).await;
        call.run(async {
            self.connection.linearizable().await?;
            call.authorize(Whole).await?;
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
        })
        .await
        .map(Reply::new)
    }

    pub(crate) async fn health_report(
        &self,
        request: Request<pb::HealthRequest>,
    ) -> Result<Reply<pb::HealthResponse>, Status> {
        let (mut call, _) = Call::begin(self.connection, Rpc::Health, request).await;
        // It must work when the cluster does not.
        call.reads_locally();
        call.run(async {
            let authorized = call.authorize(Whole).await?;
            let auth = self.tenant.auth().clone();
            let sees_all = self.tenant.id == TenantId::DEFAULT
                && auth
                    .authorize(authorized.caller(), Some(Policy::PlatformMonitor), Whole)
                    .is_ok();
            let (node, metrics) = (self.worker.node.clone(), self.connection.metrics.clone());
            let mut problems = health_report::conditions(&node, &self.connection.tenant);
            problems.extend(
                health_report::sickness(&node)
                    .into_iter()
                    .filter(|it| it.count > 0),
            );
            Ok(pb::HealthResponse {
                tenant: self.tenant.name().to_string(),
                problems,
                platform: match sees_all {
                    true => Some(
                        off_runtime(move || health_report::report(&node, &metrics.registry))
                            .await?,
                    ),
                    false => None,
                },
            })
        })
        .await
        .map(Reply::new)
    }

    pub(crate) async fn upgrade_profile(
        &self,
        request: Request<pb::UpgradeProfileRequest>,
    ) -> Result<Reply<pb::UpgradeProfileResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::UpgradeProfile, request).await;
        call.run(async {
            self.connection.linearizable().await?;
            let command = call.authorize(Command::EnableLeaseOwnership).await?;
            // The command would stop each member until all of its tenants are repaired.
            if !self.node.quarantines().is_empty() {
                return Err(Status::failed_precondition(
                    "a tenant is in quarantine: see holdfastctl status",
                ));
            }
            let connection = self.connection.clone();
            let has_owners = self.tenant.leases.are_owned();
            // Off the runtime, because it reads files.
            let look = move || {
                let node = connection.node();
                (
                    profile_upgrade::obstacles(node),
                    profile_upgrade::changes(node),
                )
            };
            let (obstacles, changes) = off_runtime(look).await?;
            let is_due = !has_owners && obstacles.is_empty() && !wire.check_only;
            if is_due {
                self.writer.commit(&call, command).await?;
            }
            Ok(pb::UpgradeProfileResponse {
                obstacles,
                changes,
                is_strict: has_owners || is_due,
                member_id: self.node.identity.member,
            })
        })
        .await
        .map(Reply::new)
    }

    /// Creates a new key, publishes it and signs with it. Earlier keys of this member are accepted
    /// until `retire_at`.
    ///
    /// Runs in its own task, so that a cancelled call cannot interrupt the rotation. Otherwise a
    /// retired key would continue to sign tokens.
    async fn rotate(&self, retire_at: u64) -> Result<String, Status> {
        let connection = self.connection.clone();
        tokio::spawn(async move { rotate_whole(&connection.worker, retire_at).await })
            .await
            .map_err(|_| Status::internal("etcdserver: token key rotation failed"))?
    }
}

/// Repeats a rotation, without an overlap, if the clock was ahead at that time. Never returns.
pub(crate) async fn correct_rotations(worker: Arc<Worker>) {
    let node = &worker.node;
    let is_due = || node.lifecycle.is_ready() && node.security.tokens.was_rotated_after(unix_now());
    loop {
        tokio::time::sleep(CLOCK_CHECK_INTERVAL).await;
        // An earlier attempt may have reached the log after its timeout.
        if is_due() && node.raft.linearizable().await.is_ok() && is_due() {
            tracing::warn!(
                "the clock was set back behind the last rotation of the token key: rotating it again"
            );
            // A failure is tried again.
            let _ = rotate_whole(&worker, unix_now()).await;
        }
    }
}

async fn rotate_whole(worker: &Arc<Worker>, retire_at: u64) -> Result<String, Status> {
    fn failed(error: TokensError) -> Status {
        tracing::error!(%error, "cannot rotate the token key");
        Status::internal("etcdserver: cannot create a new token key, see the server's log")
    }
    let _turn = worker.node.security.tokens.rotation().await;
    let node = worker.node.clone();
    // Off the runtime, because it writes files.
    let made = off_runtime(move || node.security.tokens.make_next(unix_now())).await?;
    let Some(key) = made.map_err(failed)? else {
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
        .map_err(|error| unanswered(&worker.node, error))?;
    let node = worker.node.clone();
    off_runtime(move || node.security.tokens.take_next())
        .await?
        .map_err(failed)?;
    tracing::info!(key = kid, retire_at, "rotated the token key");
    Ok(kid)
}
