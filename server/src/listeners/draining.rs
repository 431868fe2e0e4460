//! Decides when connections are drained. `docs/reference/clients.md` has the clients' view.
//!
//! A drained connection gets `GOAWAY`, and its client connects again. That happens at its maximum
//! age, before its certificate expires, while this member is *sick* (degraded or unavailable), and
//! while its tenant is *away* (moving, moved, or in quarantine here).
//!
//! grpc-go sends no call before the server's `SETTINGS`. If the connection closes before them, the
//! client backs off exponentially. After them it reconnects at once, so the delays in this module
//! keep it from reconnecting in a busy loop.

use crate::calls::connection::Connection;
use crate::calls::drain::DrainReason;
use holdfast_certs::expiry_notice;
use holdfast_connections::http2::PeekedStream;
use holdfast_node::Node;
use holdfast_state::Tenant;
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant, SystemTime};
use tokio::io::AsyncRead;
use tokio::time::{sleep, timeout};

/// When this member becomes sick, its connections are drained at random times within this period,
/// so that their clients do not all reconnect at once.
const SICK_DRAIN_SPREAD: Duration = Duration::from_millis(500);
/// How long a member that refuses clients waits for a request on a new connection.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection that a refusing member has accepted is drained after up to half the time for which
/// the member has been sick, within these limits.
const REFUSAL_DELAY_MIN: Duration = Duration::from_secs(1);
const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(30);

/// A new connection waits for a tenant that is away for a tenth of the time that its client has
/// been trying, within these limits: 300 ms after 3 s. The wait is short, because if an address
/// leads to both clusters of a move, each wrong choice pauses writes for that long.
const AWAY_WAIT_MIN: Duration = Duration::from_millis(100);
const AWAY_WAIT_MAX: Duration = Duration::from_millis(500);
/// How often a waiting connection checks whether its tenant is back, for which there is no
/// notification.
const AWAY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long responses may take once the tenant is away. The connection is closed then.
const AWAY_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// After this long without a connection, a client's attempts count from zero. Must exceed
/// [`AWAY_WAIT_MAX`].
const ATTEMPTS_EXPIRY: Duration = Duration::from_secs(1);
/// How often a client that keeps connecting gets errors. Below etcdctl's dial timeout of 2 s.
const ERROR_INTERVAL: Duration = Duration::from_millis(1500);
/// How long a connection accepts calls in order to fail them with the reason: more than a round
/// trip.
const ERROR_DURATION: Duration = Duration::from_millis(200);
/// Limits the memory of [`AwayClients`]. Beyond it, all clients count as new.
const AWAY_CLIENTS_MAX: usize = 4096;
/// Drains for one certificate are spread over this part of its notice period.
const NOTICE_SPREAD: f64 = 0.01;
/// The longest sleep until a time of the system clock: timers have a maximum length, and the clock
/// may be changed.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// Drains the connection when it has reached `max_age`, with the jitter of gRPC's proposal A9.
pub(super) async fn drain_at_max_age(connection: &Connection, max_age: Option<Duration>) {
    let Some(max_age) = max_age else {
        return std::future::pending().await;
    };
    // Before the member is ready, a drain would close the connection without `SETTINGS`.
    connection.node().lifecycle.ready().await;
    sleep(max_age.mul_f64(rand::random_range(0.9..1.1))).await;
    connection.begin_drain(DrainReason::Age);
}

/// Drains the connection when the notice period of its certificate begins, unless it was opened
/// within that period. Never returns.
pub(super) async fn drain_before_expiry(connection: &Connection, opened_at: SystemTime) {
    if let Some(certificate) = &connection.certificate
        && let notice = expiry_notice(certificate.issued_at, certificate.not_after)
        && opened_at + notice < certificate.not_after
    {
        connection.node().lifecycle.ready().await;
        while let Ok(remaining) = certificate
            .not_after
            .duration_since(SystemTime::now() + notice)
        {
            sleep(remaining.min(CLOCK_CHECK_INTERVAL)).await;
        }
        sleep(notice.mul_f64(rand::random_range(0.0..NOTICE_SPREAD))).await;
        connection.begin_drain(DrainReason::Certificate);
    }
    std::future::pending().await
}

/// Whether to close a new HTTP/2 connection without `SETTINGS`. gRPC's balancers wait for them, and
/// so skip this member. `holdfastctl` and the operator send their request first, and are served.
pub(super) async fn should_refuse(
    node: &Node,
    stream: &mut PeekedStream<impl AsyncRead + Unpin>,
) -> bool {
    node.refuses_clients()
        && !matches!(
            timeout(FIRST_REQUEST_TIMEOUT, stream.has_request()).await,
            Ok(Ok(true))
        )
        && node.refuses_clients()
}

/// Drains the connection whenever this member's health gets worse. If the member already refuses
/// clients, drains it after a delay.
async fn drain_while_sick(connection: &Connection) {
    let node = connection.node();
    let mut changes = node.cluster.verdict.subscribe();
    let reason = || DrainReason::of(node.verdict_for_clients());
    let mut current = reason();
    if node.refuses_clients() {
        let sick_for = node.cluster.verdict_since.lock().elapsed();
        let delay = (sick_for / 2).clamp(REFUSAL_DELAY_MIN, REFUSAL_DELAY_MAX);
        let _ = timeout(
            delay.mul_f64(rand::random_range(0.5..1.0)),
            changes.changed(),
        )
        .await;
        // If the member still refuses clients, forget the reason, so that the loop drains for it.
        current = current.filter(|_| !node.refuses_clients());
    }
    loop {
        let before = std::mem::replace(&mut current, reason());
        if let Some(worse) = current.filter(|_| current > before) {
            sleep(SICK_DRAIN_SPREAD.mul_f64(rand::random())).await;
            connection.begin_drain(worse);
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Drains the connection if this member is sick. Returns when the connection must be closed, which
/// is only after its tenant has left. A sick member sets no deadline, because a snapshot from it
/// may take any time.
pub(super) async fn supervise(connection: &Connection) {
    let overdue = async {
        connection.drain.wait_for(DrainReason::TenantAway).await;
        sleep(AWAY_DRAIN_TIMEOUT).await;
    };
    let health = async {
        drain_while_sick(connection).await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = overdue => {}
        () = health => {}
    }
}

/// The consecutive connections from one address to a tenant that is away.
struct ConnectAttempts {
    first_at: Instant,
    last_at: Instant,
    next_error_at: Instant,
}

/// The clients that connect to tenants which are away.
#[derive(Default)]
pub(crate) struct AwayClients(Mutex<HashMap<(TenantId, Option<IpAddr>), ConnectAttempts>>);

impl AwayClients {
    /// Lets a new connection wait briefly if its tenant is away. Returns for how long the
    /// connection then accepts calls before it is drained.
    ///
    /// That is usually zero, so that grpc-go's calls keep waiting for a better connection. But only
    /// a failed call shows the reason, so a client that finds no other cluster gets errors from
    /// time to time.
    pub(super) async fn wait(
        &self,
        node: &Node,
        tenant: &Tenant,
        address: Option<SocketAddr>,
    ) -> Duration {
        let Some(reason) = DrainReason::of_tenant(tenant) else {
            return Duration::ZERO;
        };
        let started_at = Instant::now();
        let (wait, grace) = self.record_attempt(tenant.id, address.map(|it| it.ip()), started_at);
        while DrainReason::of_tenant(tenant).is_some() && started_at.elapsed() < wait {
            sleep(AWAY_POLL_INTERVAL).await;
        }
        match reason {
            // No errors if another member has a good copy: a balancer keeps connecting here,
            // although other members serve its calls.
            DrainReason::Quarantine if !node.peers_with_copy(tenant.id).is_empty() => {
                Duration::ZERO
            }
            DrainReason::Quarantine => ERROR_DURATION,
            _ => grace,
        }
    }

    /// Counts a connection. Returns how long it waits, and for how long it then accepts calls.
    fn record_attempt(
        &self,
        tenant: TenantId,
        ip: Option<IpAddr>,
        now: Instant,
    ) -> (Duration, Duration) {
        let mut clients = self.0.lock();
        if clients.len() >= AWAY_CLIENTS_MAX {
            clients.clear();
        }
        let fresh = || ConnectAttempts {
            first_at: now,
            last_at: now,
            next_error_at: now + ERROR_INTERVAL,
        };
        let attempts = clients.entry((tenant, ip)).or_insert_with(fresh);
        if now.duration_since(attempts.last_at) > ATTEMPTS_EXPIRY {
            *attempts = fresh();
        }
        attempts.last_at = now;
        let wait = (now.duration_since(attempts.first_at) / 10).clamp(AWAY_WAIT_MIN, AWAY_WAIT_MAX);
        if now < attempts.next_error_at {
            return (wait, Duration::ZERO);
        }
        attempts.next_error_at = now + ERROR_INTERVAL;
        (wait, ERROR_DURATION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_keeps_connecting_waits_longer_and_gets_errors() {
        let (clients, started_at) = (AwayClients::default(), Instant::now());
        let at = |tenant, step: u32| {
            clients.record_attempt(TenantId(tenant), None, started_at + AWAY_WAIT_MIN * step)
        };
        // One attempt every 100 ms gets errors every 1.5 s, and finally the longest wait.
        let errors: Vec<_> = (0..50).filter(|step| !at(1, *step).1.is_zero()).collect();
        assert_eq!(errors, [15, 30, 45]);
        assert_eq!(at(1, 55), (AWAY_WAIT_MAX, Duration::ZERO));
        // The attempts for another tenant, and those after a pause, count from zero.
        assert_eq!(at(2, 60), (AWAY_WAIT_MIN, Duration::ZERO));
        assert_eq!(at(1, 70), (AWAY_WAIT_MIN, Duration::ZERO));
    }
}
