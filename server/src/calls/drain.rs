//! Draining sends the client of a connection elsewhere. The connection takes no new requests
//! (`GOAWAY`), and answers those in flight. Endless streams end with a status that clients retry.

use holdfast_connections::metrics::ConnectionMetrics;
use holdfast_health::{Cause, Verdict};
use holdfast_state::{RequestKind, Tenant};
use holdfast_storage::TenantId;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

/// A member that still serves ends no younger stream, so that a single lease renewal is answered.
const STREAM_AGE_MIN: Duration = Duration::from_secs(1);

/// Why a connection is drained, in the order of urgency.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DrainReason {
    /// It has reached `--max-connection-age`.
    Age,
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

    /// Why this member keeps no connection of a tenant. Those of `default` also manage the platform.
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
            DrainReason::Degraded => "degraded",
            DrainReason::NoLeader => "no_leader",
            DrainReason::Unavailable => "unavailable",
            DrainReason::Quarantine => "quarantine",
            DrainReason::TenantAway => "tenant_away",
        }
    }

    /// The end of a stream. Go's client resumes after every UNAVAILABLE but `no leader`.
    pub(crate) fn status(self) -> Status {
        let cause = match self {
            DrainReason::Age => "the connection has reached its maximum age",
            DrainReason::Degraded => "this member is degraded",
            DrainReason::NoLeader => "this member cannot reach a leader",
            DrainReason::Unavailable => "this member is unavailable",
            DrainReason::Quarantine => "the tenant is in quarantine on this member",
            DrainReason::TenantAway => "the tenant moves to another cluster",
        };
        Status::unavailable(format!("etcdserver: {cause}: connect again"))
    }
}

/// Whether a connection is drained, with the most urgent reason so far. A drain is never undone.
#[derive(Default)]
pub(crate) struct Drain(watch::Sender<Option<DrainReason>>);

impl Drain {
    pub(crate) fn begin(&self, reason: DrainReason, metrics: &ConnectionMetrics) {
        self.0.send_modify(|current| {
            if current.is_none() {
                metrics.connection_drained(reason.label());
            }
            *current = Some(reason).max(*current);
        });
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Resolves when the connection is drained for `least`, or for a more urgent reason.
    pub(crate) fn begun(
        &self,
        least: DrainReason,
    ) -> impl Future<Output = DrainReason> + Send + use<> {
        let mut changes = self.0.subscribe();
        async move {
            let found = changes.wait_for(|reason| *reason >= Some(least));
            let found = found.await.ok().and_then(|reason| *reason);
            match found {
                Some(reason) => reason,
                None => std::future::pending().await,
            }
        }
    }

    /// Like [`Drain::begun`], for a stream that opens now.
    pub(crate) fn ends_stream(
        &self,
        least: DrainReason,
    ) -> impl Future<Output = DrainReason> + Send + use<> {
        let (begun, opened) = (self.begun(least), Instant::now());
        async move {
            let reason = begun.await;
            if reason <= DrainReason::Degraded {
                tokio::time::sleep_until(opened + STREAM_AGE_MIN).await;
            }
            reason
        }
    }
}
