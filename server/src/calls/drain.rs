//! Draining makes the client of a connection connect again, possibly to another member. The
//! connection takes no new requests (`GOAWAY`), and completes those in flight. If this member or
//! the tenant has a fault, or the tenant moves, watches and keep-alives end with a status that
//! clients retry. Otherwise they continue on the old connection.

use holdfast_connections::metrics::ConnectionMetrics;
use holdfast_peer::health::{Cause, Verdict};
use holdfast_state::{RequestKind, Tenant};
use holdfast_storage::TenantId;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

/// While this member can still serve, a drain lets each stream reach this age. So a stream that was
/// opened for a single lease renewal gets its response.
const STREAM_AGE_MIN: Duration = Duration::from_secs(1);

/// Why a connection is drained, from the least to the most urgent reason.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DrainReason {
    /// The connection has reached `--max-connection-age`.
    Age,
    /// The client's certificate expires soon, and only a new connection shows whether it was
    /// renewed.
    Certificate,
    /// This member is much slower than the others.
    Degraded,
    /// This member is unavailable, because it has no leader.
    NoLeader,
    /// This member is unavailable for another cause.
    Unavailable,
    /// Its tenant is in quarantine on this member.
    Quarantine,
    /// Its tenant moves, or is served by another cluster.
    TenantAway,
}

impl DrainReason {
    pub(crate) fn of(verdict: Verdict) -> Option<DrainReason> {
        match verdict {
            Verdict::Healthy => None,
            Verdict::Degraded(_) => Some(DrainReason::Degraded),
            Verdict::Unavailable(Cause::NoLeader) => Some(DrainReason::NoLeader),
            Verdict::Unavailable(_) => Some(DrainReason::Unavailable),
        }
    }

    /// The reason to drain all connections of a tenant, if any. A quarantine does not drain
    /// `default`, whose connections also manage the platform.
    pub(crate) fn of_tenant(tenant: &Tenant) -> Option<DrainReason> {
        if !tenant.serving.permits(RequestKind::Connect) {
            return Some(DrainReason::TenantAway);
        }
        (tenant.quarantine.is_active() && tenant.id != TenantId::DEFAULT)
            .then_some(DrainReason::Quarantine)
    }

    fn label(self) -> &'static str {
        match self {
            DrainReason::Age => "age",
            DrainReason::Certificate => "certificate",
            DrainReason::Degraded => "degraded",
            DrainReason::NoLeader => "no_leader",
            DrainReason::Unavailable => "unavailable",
            DrainReason::Quarantine => "quarantine",
            DrainReason::TenantAway => "tenant_away",
        }
    }

    /// The status that ends a stream, or `None` if streams continue. Go's client resumes after
    /// every UNAVAILABLE except `no leader`.
    pub(crate) fn status(self) -> Option<Status> {
        let cause = match self {
            // Only new calls need a new connection. A quiet watch that ended here could resume at a
            // compacted revision.
            DrainReason::Age | DrainReason::Certificate => return None,
            DrainReason::Degraded => "this member is degraded",
            DrainReason::NoLeader => "this member cannot reach a leader",
            DrainReason::Unavailable => "this member is unavailable",
            DrainReason::Quarantine => "the tenant is in quarantine on this member",
            DrainReason::TenantAway => "the tenant moves to another cluster",
        };
        Some(Status::unavailable(format!(
            "etcdserver: {cause}: connect again"
        )))
    }
}

/// Whether a connection is drained, with the most urgent reason so far. A drain is never undone.
#[derive(Default)]
pub(crate) struct Drain(watch::Sender<Option<DrainReason>>);

impl Drain {
    pub(crate) fn begin(&self, reason: DrainReason, metrics: &ConnectionMetrics) {
        self.0.send_modify(|current| {
            if current.is_none() {
                metrics.count_drained(reason.label());
            }
            *current = Some(reason).max(*current);
        });
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.0.borrow().is_some()
    }

    pub(crate) fn is_for_move(&self) -> bool {
        *self.0.borrow() == Some(DrainReason::TenantAway)
    }

    /// Resolves when the connection is drained for `min_reason`, or for a more urgent reason.
    pub(crate) fn wait_for(
        &self,
        min_reason: DrainReason,
    ) -> impl Future<Output = DrainReason> + Send + use<> {
        let mut changes = self.0.subscribe();
        async move {
            let found = changes.wait_for(|reason| *reason >= Some(min_reason));
            let found = found.await.ok().and_then(|reason| *reason);
            match found {
                Some(reason) => reason,
                None => std::future::pending().await,
            }
        }
    }

    /// Like [`Drain::wait_for`], for a stream that opens now: see [`STREAM_AGE_MIN`]. Resolves to
    /// the [status](DrainReason::status) of the reason.
    pub(crate) fn wait_for_stream_end(
        &self,
        min_reason: DrainReason,
    ) -> impl Future<Output = Option<Status>> + Send + use<> {
        let (drained, opened_at) = (self.wait_for(min_reason), Instant::now());
        async move {
            let reason = drained.await;
            if reason <= DrainReason::Degraded {
                tokio::time::sleep_until(opened_at + STREAM_AGE_MIN).await;
            }
            reason.status()
        }
    }
}
