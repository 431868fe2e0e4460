//! Admission control by quota and by free disk space. The first rejection raises the quota alarm,
//! so this runs after authorization.

use super::connection::Connection;
use holdfast_auth::{AuthChange, Authorized};
use holdfast_grpc_api::status;
use holdfast_node::Node;
use holdfast_node::raft::errors;
use holdfast_node::raft::worker::Worker;
use holdfast_proto::LIMIT_HEADER;
use holdfast_shares::Account;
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
/// For these attempts, about 2.5 s, it may wait for the removal of compacted rows.
const REMOVAL_ATTEMPTS: usize = 25;

/// Checks the quotas of a tenant and its users.
pub(crate) struct Quota<'a> {
    connection: &'a Connection,
    tenant: &'a Arc<Tenant>,
    worker: &'a Arc<Worker>,
    node: &'a Node,
}

impl<'a> Quota<'a> {
    pub(crate) fn new(connection: &'a Connection) -> Self {
        Quota {
            connection,
            tenant: &connection.tenant,
            worker: &connection.worker,
            node: connection.node(),
        }
    }

    /// Reserves `bytes` in the quotas of the caller and of the tenant, and the values that the
    /// command keeps. Commands in flight may store nothing, so near a quota this waits for them.
    /// Compacted rows count until they are removed, again after a crash, so it waits for that, too.
    pub(crate) async fn reserve_space(
        &self,
        account: &Account,
        command: &Authorized<Command>,
        bytes: u64,
    ) -> Result<SpaceReservation, Status> {
        let node = self.node;
        let tenant = self.tenant;
        let (caller, command) = (command.caller(), command.request());
        let quota = tenant.quota_bytes_of(caller, node.config.user_quota_bytes);
        // The largest quota only overrides the default, so it is not worth counting bytes for.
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
            // Kept values are read only when the command need not wait: they may change until then.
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

    /// Reserves the new keys of a command within [`TenantLimit::TotalKeyBytes`].
    pub(crate) fn reserve_key_bytes(
        &self,
        command: &Command,
    ) -> Result<Option<KeyBytesReservation>, Status> {
        let tenant = self.tenant;
        let Some(limit) = tenant.total_key_bytes_max(self.node.settings().total_key_bytes) else {
            return Ok(None);
        };
        tenant
            .reserve_key_bytes(command, limit)
            .map_err(|refusal| match refusal {
                Refusal::NoSpace => key_bytes_exceeded(tenant, limit),
                refusal => status::refused(&refusal),
            })
    }

    /// Rejects a request that adds data while the tenant is too large for the free disk space.
    pub(crate) fn check_disk_space(&self) -> Result<(), Status> {
        if self.node.store.has_room_for(self.tenant) {
            return Ok(());
        }
        self.node.store.log_refusal(self.tenant);
        Err(errors::disk_low(self.node))
    }

    /// Like [`Quota::check_disk_space`], and also while NOSPACE is raised.
    pub(crate) fn check_growth(&self) -> Result<(), Status> {
        self.check_disk_space()?;
        if self.tenant.alarms.has(AlarmKind::NoSpace) {
            return Err(alarm_raised(self.tenant));
        }
        Ok(())
    }

    /// Begins to count the bytes of each user.
    pub(crate) async fn record_writers(&self) -> Result<(), Status> {
        let command = Command::Auth(AuthChange::RecordWriters);
        let proposed = self.worker.propose_internal(self.tenant, &command).await;
        proposed.map_err(|error| self.connection.unanswered(error))?;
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
            Ok(_) => alarm_raised(self.tenant),
            Err(error) => self.connection.unanswered(error),
        }
    }
}

fn user_quota_exceeded(name: &str, stored: u64, quota: u64) -> Status {
    let text = format!("user {name} holds {stored} of {quota} bytes");
    with_limit(status::refused(&Refusal::NoSpace), &text)
}

fn key_bytes_exceeded(tenant: &Tenant, limit: u64) -> Status {
    let (name, used) = (tenant.name(), tenant.total_key_bytes());
    let text = format!(
        "tenant {name} has the limit total-key-bytes={limit}, and holds {used}: \
         delete keys and compact, or raise the limit"
    );
    with_limit(status::refused(&Refusal::NoSpace), &text)
}

fn alarm_raised(tenant: &Tenant) -> Status {
    let (name, size) = (tenant.name(), tenant.size_bytes());
    let quota = tenant
        .quota_bytes()
        .map(|quota| format!(" of {quota}"))
        .unwrap_or_default();
    let text = format!("tenant {name} has the alarm NOSPACE, and holds {size}{quota} bytes");
    with_limit(status::refused(&Refusal::NoSpace), &text)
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
    with_limit(
        status,
        &format!("tenant {name} has the limit {limit}={value}"),
    )
}

fn with_limit(mut status: Status, text: &str) -> Status {
    if let Ok(text) = text.as_bytes().escape_ascii().to_string().parse() {
        status.metadata_mut().insert(LIMIT_HEADER, text);
    }
    status
}
