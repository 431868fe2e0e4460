//! Decides when connections are drained. `docs/reference/clients.md` has the clients' view.
//!
//! grpc-go sends no call before the server's `SETTINGS`. If the connection closes before them, it
//! backs off exponentially. After them it reconnects at once, so the server must set the pace.

use crate::calls::connection::Connection;
use crate::calls::drain::DrainReason;
use holdfast_connections::http2::Peeked;
use holdfast_node::Node;
use holdfast_state::Tenant;
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::io::AsyncRead;
use tokio::time::{sleep, timeout};

/// A verdict drains the open connections within this time, so that they do not all return at once.
const VERDICT_SPREAD: Duration = Duration::from_millis(500);
/// How long a member that refuses clients waits for a request on a new connection.
const FIRST_REQUEST_WAIT: Duration = Duration::from_secs(1);
/// It keeps a connection with a request for half of its sickness so far, within these limits.
const REFUSAL_DELAY_MIN: Duration = Duration::from_secs(1);
const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(30);

/// A new connection waits for its tenant for a tenth of its client's attempts so far, within these
/// limits. If an address leads to both clusters, each wrong choice pauses writes for that long.
const AWAY_WAIT_MIN: Duration = Duration::from_millis(100);
const AWAY_WAIT_MAX: Duration = Duration::from_millis(500);
/// A tenant opens without a notification.
const AWAY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long responses may take once the tenant is away. The connection is closed then.
const AWAY_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A client that has not connected for this long has found its tenant. Above [`AWAY_WAIT_MAX`].
const ATTEMPTS_EXPIRY: Duration = Duration::from_secs(1);
/// How often a client that keeps connecting gets errors. Below etcdctl's dial timeout of 2 s.
const ERROR_INTERVAL: Duration = Duration::from_millis(1500);
/// How long that connection takes calls: more than a round trip.
const ERROR_DURATION: Duration = Duration::from_millis(200);
/// Limits the memory of [`AwayClients`]. Beyond it, all clients count as new.
const AWAY_CLIENTS_MAX: usize = 4096;

/// Drains the connection when it has reached `max_age`, with the jitter of gRPC's proposal A9.
pub(super) async fn at_age(connection: &Connection, max_age: Option<Duration>) {
    let Some(max_age) = max_age else {
        return std::future::pending().await;
    };
    // Before that, a drain would close the connection without `SETTINGS`.
    connection.node().lifecycle.ready().await;
    sleep(max_age.mul_f64(rand::random_range(0.9..1.1))).await;
    connection.begin_drain(DrainReason::Age);
}

/// Whether to close a new HTTP/2 connection without `SETTINGS`. gRPC's balancers wait for them, and
/// so skip this member. `holdfastctl` and the operator send their request first, and are served.
pub(super) async fn turns_away(node: &Node, stream: &mut Peeked<impl AsyncRead + Unpin>) -> bool {
    node.refuses_clients()
        && !matches!(
            timeout(FIRST_REQUEST_WAIT, stream.has_request()).await,
            Ok(Ok(true))
        )
        && node.refuses_clients()
}

/// Drains the connection whenever the verdict gets worse, and if it came in spite of a refusal.
async fn while_sick(connection: &Connection) {
    let node = connection.node();
    let mut changes = node.cluster.verdict.subscribe();
    let reason = || DrainReason::of(node.verdict_for_clients());
    let mut known = reason();
    if node.refuses_clients() {
        let sickness = node.cluster.verdict_since.lock().elapsed();
        let delay = (sickness / 2).clamp(REFUSAL_DELAY_MIN, REFUSAL_DELAY_MAX);
        let _ = timeout(
            delay.mul_f64(rand::random_range(0.5..1.0)),
            changes.changed(),
        )
        .await;
        known = known.filter(|_| !node.refuses_clients());
    }
    loop {
        let before = std::mem::replace(&mut known, reason());
        if let Some(worse) = known.filter(|_| known > before) {
            sleep(VERDICT_SPREAD.mul_f64(rand::random())).await;
            connection.begin_drain(worse);
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Drains the connection if this member is sick. Returns when the connection must be closed, which
/// only a move requires: a snapshot of a sick member may take any time.
pub(super) async fn supervise(connection: &Connection) {
    let overdue = async {
        connection.drain.begun(DrainReason::TenantAway).await;
        sleep(AWAY_DRAIN_TIMEOUT).await;
    };
    let health = async {
        while_sick(connection).await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = overdue => {}
        () = health => {}
    }
}

/// The consecutive connections from one address to a tenant that is away.
struct Attempts {
    first: Instant,
    last: Instant,
    next_error: Instant,
}

/// The clients that connect to tenants which are away.
#[derive(Default)]
pub(crate) struct AwayClients(Mutex<HashMap<(TenantId, Option<IpAddr>), Attempts>>);

impl AwayClients {
    /// Lets a new connection wait briefly if its tenant is away. Returns how long it takes calls
    /// if the tenant stays away. That is usually zero, so that grpc-go's calls keep waiting. But
    /// only a failed call shows the reason, so a client that finds no other cluster gets some.
    pub(super) async fn wait(
        &self,
        node: &Node,
        tenant: &Tenant,
        address: Option<SocketAddr>,
    ) -> Duration {
        let Some(reason) = DrainReason::of_tenant(tenant) else {
            return Duration::ZERO;
        };
        let begun = Instant::now();
        let (wait, grace) = self.attempt(tenant.id, address.map(|it| it.ip()), begun);
        while DrainReason::of_tenant(tenant).is_some() && begun.elapsed() < wait {
            sleep(AWAY_POLL_INTERVAL).await;
        }
        match reason {
            // A balancer keeps connecting, although other members serve its calls.
            DrainReason::Quarantine if !node.peers_with_copy(tenant.id).is_empty() => {
                Duration::ZERO
            }
            DrainReason::Quarantine => ERROR_DURATION,
            _ => grace,
        }
    }

    /// Counts a connection. Returns how long it waits, and how long it then takes calls.
    fn attempt(&self, tenant: TenantId, ip: Option<IpAddr>, now: Instant) -> (Duration, Duration) {
        let mut clients = self.0.lock();
        if clients.len() >= AWAY_CLIENTS_MAX {
            clients.clear();
        }
        let fresh = || Attempts {
            first: now,
            last: now,
            next_error: now + ERROR_INTERVAL,
        };
        let attempts = clients.entry((tenant, ip)).or_insert_with(fresh);
        if now.duration_since(attempts.last) > ATTEMPTS_EXPIRY {
            *attempts = fresh();
        }
        attempts.last = now;
        let wait = (now.duration_since(attempts.first) / 10).clamp(AWAY_WAIT_MIN, AWAY_WAIT_MAX);
        if now < attempts.next_error {
            return (wait, Duration::ZERO);
        }
        attempts.next_error = now + ERROR_INTERVAL;
        (wait, ERROR_DURATION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_keeps_connecting_waits_longer_and_gets_errors() {
        let (clients, begun) = (AwayClients::default(), Instant::now());
        let at = |tenant, step: u32| {
            clients.attempt(TenantId(tenant), None, begun + AWAY_WAIT_MIN * step)
        };
        let errors: Vec<_> = (0..50).filter(|step| !at(1, *step).1.is_zero()).collect();
        assert_eq!(errors, [15, 30, 45]);
        assert_eq!(at(1, 55), (AWAY_WAIT_MAX, Duration::ZERO));
        assert_eq!(at(2, 60), (AWAY_WAIT_MIN, Duration::ZERO));
        assert_eq!(at(1, 70), (AWAY_WAIT_MIN, Duration::ZERO));
    }
}
