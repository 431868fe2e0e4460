//! Admission control by quota, free disk space and memory. The first rejection raises the quota
//! alarm, so this runs after authorization.

use super::connection::Connection;
use holdfast_api::grpc::status;
use holdfast_auth::{AuthChange, Authorized};
use holdfast_node::Node;
use holdfast_node::raft::errors;
use holdfast_node::raft::worker::Worker;
use holdfast_proto::LIMIT_HEADER;
use holdfast_runtime::shares::Account;
use holdfast_state::{
    Alarm, AlarmKind, Command, KeyBytesReservation, Refusal, SpaceRefusal, SpaceReservation,
    Tenant, TenantLimit,
};
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// The first delay of a command that depends on commands in flight. It doubles with each attempt.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(1);
/// The longest delay, so that thousands of waiting commands take little CPU time.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(128);
/// After these attempts, about five seconds, the command is refused.
const ATTEMPTS_MAX: usize = 45;
/// During the first attempts, about 2.5 s, a command may wait for the removal of compacted rows.
const REMOVAL_ATTEMPTS: usize = 25;

/// Checks the quotas of a tenant and its users.
pub(crate) struct QuotaCheck<'a> {
    connection: &'a Connection,
    tenant: &'a Arc<Tenant>,
    worker: &'a Arc<Worker>,
    node: &'a Node,
}

impl<'a> QuotaCheck<'a> {
    pub(crate) fn new(connection: &'a Connection) -> Self {
        QuotaCheck {
            connection,
            tenant: &connection.tenant,
            worker: &connection.worker,
            node: connection.node(),
        }
    }

    /// Reserves `bytes` in the quotas of the caller and of the tenant, plus the stored values that
    /// the command keeps (`ignore_value`).
    ///
    /// Near a quota, this retries while space may still become free. Commands in flight may store
    /// less than they have reserved. Compacted rows count until they are removed, which is repeated
    /// after a crash.
    pub(crate) async fn reserve_space(
        &self,
        account: &Account,
        command: &Authorized<Command>,
        bytes: u64,
    ) -> Result<SpaceReservation, Status> {
        let node = self.node;
        let tenant = self.tenant;
        let (caller, command) = (command.caller(), command.request());
        node.check_memory(tenant, bytes)?;
        let quota = tenant.quota_bytes_of(caller, node.config.user_quota_bytes);
        // A quota of `i64::MAX` only lifts the default quota, so the user's bytes need not be
        // counted.
        let quota = quota.filter(|bytes| *bytes < i64::MAX.cast_unsigned());
        if quota.is_some() && !tenant.auth().records_writers() {
            Box::pin(self.record_writers()).await?;
        }
        let reserve = |bytes| {
            node.state
                .tenants
                .reserve_space(tenant, caller, command, bytes, quota)
        };
        let mut delay = RETRY_DELAY_MIN;
        let mut may_shrink = true;
        for attempt in 0..ATTEMPTS_MAX {
            self.check_growth()?;
            // Measure the kept values only after the first reservation succeeds, because they may
            // change during a wait.
            let reserved = reserve(bytes).and_then(|reserved| {
                match node.state.tenants.kept_bytes(tenant, command) {
                    0 => Ok(reserved),
                    kept => {
                        drop(reserved);
                        reserve(bytes + kept)
                    }
                }
            });
            // The rare futures are boxed, so that they do not enlarge that of each put.
            match reserved {
                Ok(reserved) => return Ok(reserved),
                Err(SpaceRefusal::User { stored, quota }) => {
                    return Err(user_quota_exceeded(account.name(), stored, quota));
                }
                Err(SpaceRefusal::Tenant) if may_shrink && tenant.compacted() > 0 => {
                    // One more attempt follows: the removal may have ended since this one.
                    may_shrink =
                        attempt < REMOVAL_ATTEMPTS && !node.store.compaction.is_done(tenant);
                    Box::pin(tokio::time::sleep(delay)).await;
                }
                Err(SpaceRefusal::Tenant) => return Err(Box::pin(self.raise_no_space()).await),
                Err(SpaceRefusal::InFlight) => Box::pin(tokio::time::sleep(delay)).await,
            }
            delay = RETRY_DELAY_MAX.min(delay * 2);
        }
        Err(status::refused(&Refusal::TooManyRequests))
    }

    /// Reserves the new keys of a command within [`TenantLimit::TotalKeyBytes`]. At the limit, it
    /// waits for the removal of compacted keys, like [`QuotaCheck::reserve_space`].
    pub(crate) async fn reserve_key_bytes(
        &self,
        command: &Command,
    ) -> Result<Option<KeyBytesReservation>, Status> {
        let (node, tenant) = (self.node, self.tenant);
        let Some(limit) = tenant.total_key_bytes_max(node.settings().total_key_bytes) else {
            return Ok(None);
        };
        let mut delay = RETRY_DELAY_MIN;
        let mut may_shrink = true;
        for attempt in 0..ATTEMPTS_MAX {
            match tenant.reserve_key_bytes(command, limit) {
                Err(Refusal::NoSpace) if may_shrink && tenant.compacted() > 0 => {}
                Err(Refusal::NoSpace) => break,
                result => return result.map_err(|refusal| status::refused(&refusal)),
            }
            // One more attempt follows: the removal may have ended since this one.
            may_shrink = attempt < REMOVAL_ATTEMPTS && !node.store.compaction.is_done(tenant);
            Box::pin(tokio::time::sleep(delay)).await;
            delay = RETRY_DELAY_MAX.min(delay * 2);
        }
        Err(key_bytes_exceeded(tenant, limit))
    }

    /// Rejects a request that adds data while the tenant is too large for the free disk space.
    pub(crate) fn check_disk_space(&self) -> Result<(), Status> {
        if self.node.store.has_room_for(self.tenant) {
            return Ok(());
        }
        self.node.store.log_refusal(self.tenant);
        Err(errors::disk_low(self.node))
    }

    /// Like [`QuotaCheck::check_disk_space`], and also while NOSPACE is raised.
    pub(crate) fn check_growth(&self) -> Result<(), Status> {
        self.check_disk_space()?;
        if self.tenant.alarms.has(AlarmKind::NoSpace) {
            return Err(no_space_status(self.tenant));
        }
        Ok(())
    }

    /// Begins to count the bytes of each user.
    pub(crate) async fn record_writers(&self) -> Result<(), Status> {
        let command = Command::Auth(AuthChange::RecordWriters);
        let proposed = self.worker.propose_internal(self.tenant, &command).await;
        proposed.map_err(|error| self.connection.propose_error_status(error))?;
        Ok(())
    }

    /// Raises NOSPACE, and returns the error for the request that did not fit.
    async fn raise_no_space(&self) -> Status {
        tracing::warn!(
            tenant = &*self.tenant.name(),
            size = self.tenant.size_bytes(),
            quota = self.tenant.quota_bytes(),
            "quota exceeded, raising the NOSPACE alarm"
        );
        let raise = Command::RaiseAlarm(Alarm {
            member: self.node.identity.member,
            kind: AlarmKind::NoSpace,
        });
        match self.worker.propose_internal(self.tenant, &raise).await {
            Ok(_) => no_space_status(self.tenant),
            Err(error) => self.connection.propose_error_status(error),
        }
    }
}

fn user_quota_exceeded(name: &str, stored: u64, quota: u64) -> Status {
    let text = format!("user {name} holds {stored} of {quota} bytes");
    with_limit_header(status::refused(&Refusal::NoSpace), &text)
}

fn key_bytes_exceeded(tenant: &Tenant, limit: u64) -> Status {
    let (name, used) = (tenant.name(), tenant.total_key_bytes());
    let text = format!(
        "tenant {name} has the limit total-key-bytes={limit}, and holds {used}: \
         delete keys and compact, or raise the limit"
    );
    with_limit_header(status::refused(&Refusal::NoSpace), &text)
}

fn no_space_status(tenant: &Tenant) -> Status {
    let (name, size) = (tenant.name(), tenant.size_bytes());
    let quota = tenant
        .quota_bytes()
        .map(|quota| format!(" of {quota}"))
        .unwrap_or_default();
    let text = format!("tenant {name} has the alarm NOSPACE, and holds {size}{quota} bytes");
    with_limit_header(status::refused(&Refusal::NoSpace), &text)
}

/// The error for a refusal of [`Tenant::check_request_limits`] or [`Tenant::reserve_lease`].
pub(super) fn limit_exceeded(tenant: &Tenant, refusal: &Refusal) -> Status {
    let status = status::refused(refusal);
    let limit = match refusal {
        Refusal::NoSpace => TenantLimit::Keys,
        Refusal::KeyTooLong { .. } => TenantLimit::KeyBytes,
        Refusal::RequestTooLarge => TenantLimit::ValueBytes,
        Refusal::TooManyOps => TenantLimit::TxnOperations,
        Refusal::TooManyLeases => TenantLimit::Leases,
        _ => return status,
    };
    let Some(value) = tenant.limit(limit) else {
        return status;
    };
    let (name, limit) = (tenant.name(), limit.name());
    with_limit_header(
        status,
        &format!("tenant {name} has the limit {limit}={value}"),
    )
}

/// Names the exceeded limit in a header, so that the message can stay that of etcd.
fn with_limit_header(mut status: Status, text: &str) -> Status {
    if let Ok(text) = text.as_bytes().escape_ascii().to_string().parse() {
        status.metadata_mut().insert(LIMIT_HEADER, text);
    }
    status
}
