//! Counts the connections, streams and requests of each tenant, and enforces the tenant's limits on
//! them. Each member counts only its own clients.

use super::client_certificates::ClientCertificates;
use super::metrics::TenantCounts;
use super::queues::AccountQueues;
use holdfast_auth::AuthChange;
use holdfast_connections::metered::ByteCounts;
use holdfast_proto::CODES;
use holdfast_runtime::diagnostics::LogLimiter;
use holdfast_runtime::shares::Account;
use holdfast_state::{Refusal, Tenant, TenantLimit};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Code;

/// Lines about slow requests that one tenant may cause in a second.
const SLOW_LINES_PER_SECOND: u32 = 10;
/// Traces that one tenant may cause in a second. Any client can ask for one.
const TRACES_PER_SECOND: u32 = 1_000;

/// After a pause, a tenant may send the requests of this much time at once.
const BURST: Duration = Duration::from_secs(1);

/// Limits one tenant's changes of users and roles in flight. The work of a change is the bytes of
/// auth state that it visits. This much takes a few milliseconds to apply, during which all tenants
/// wait. A larger change runs alone.
const AUTH_WORK_BYTES: u32 = 4 << 20;
/// The minimum work of a change, because earlier changes in flight may enlarge the state.
const AUTH_WORK_BYTES_MIN: u32 = 64 << 10;
/// A change that visits no other users only copies the maps. Its work is the size of the auth state
/// divided by this.
const AUTH_COPY_DIVISOR: u64 = 16;

/// The traffic of all tenants that had a connection.
#[derive(Default)]
pub struct TrafficByTenant {
    by_tenant: Mutex<HashMap<TenantId, Arc<TenantTraffic>>>,
}

impl TrafficByTenant {
    /// The traffic of a tenant.
    pub fn of(&self, tenant: TenantId) -> Arc<TenantTraffic> {
        let mut by_tenant = self.by_tenant.lock();
        by_tenant.entry(tenant).or_default().clone()
    }

    /// The traffic of a tenant, if it had a connection.
    pub fn find(&self, tenant: TenantId) -> Option<Arc<TenantTraffic>> {
        self.by_tenant.lock().get(&tenant).cloned()
    }

    /// Drops the counters of a removed tenant.
    pub fn remove(&self, tenant: TenantId) {
        self.by_tenant.lock().remove(&tenant);
    }

    /// All tenants that had a connection.
    pub fn all(&self) -> Vec<(TenantId, Arc<TenantTraffic>)> {
        let by_tenant = self.by_tenant.lock();
        let all = by_tenant.iter();
        all.map(|(id, traffic)| (*id, traffic.clone())).collect()
    }
}

/// The traffic of one tenant since the start of the process.
pub struct TenantTraffic {
    connections: AtomicU64,
    streams: AtomicU64,
    /// By status code.
    requests: [AtomicU64; CODES.len()],
    /// Bytes from and to its clients, without TLS.
    pub bytes: Arc<ByteCounts>,
    /// The certificates of its clients.
    pub certificates: Arc<ClientCertificates>,
    /// Held while a request collects the tenant's certificates from all members, which bounds
    /// memory and calls to peers.
    pub certificate_listing: Arc<tokio::sync::Mutex<()>>,
    /// The same for a request that collects the usage from all members.
    pub usage_collection: Arc<tokio::sync::Mutex<()>>,
    /// Held while a request loads the tenant's index, so that other requests wait without occupying
    /// a thread.
    pub index_load: Arc<tokio::sync::Mutex<()>>,
    /// Limits the log lines about its slow requests.
    pub slow_lines: LogLimiter,
    /// Limits its traces.
    pub traces: LogLimiter,
    /// See [`AUTH_WORK_BYTES`].
    auth_work: Arc<Semaphore>,
    /// The changes that wait for `auth_work`, by account.
    auth_queues: AccountQueues,
    started_at: Instant,
    /// When the next request would be due at the permitted rate, in nanoseconds after `started_at`.
    next_due_nanos: AtomicU64,
}

impl Default for TenantTraffic {
    fn default() -> TenantTraffic {
        TenantTraffic {
            connections: AtomicU64::new(0),
            streams: AtomicU64::new(0),
            requests: std::array::from_fn(|_| AtomicU64::new(0)),
            bytes: Arc::default(),
            certificates: Arc::default(),
            certificate_listing: Arc::default(),
            usage_collection: Arc::default(),
            index_load: Arc::default(),
            slow_lines: LogLimiter::per_second(SLOW_LINES_PER_SECOND),
            traces: LogLimiter::per_second(TRACES_PER_SECOND),
            auth_work: Arc::new(Semaphore::new(AUTH_WORK_BYTES as usize)),
            auth_queues: AccountQueues::default(),
            started_at: Instant::now(),
            next_due_nanos: AtomicU64::new(0),
        }
    }
}

impl TenantTraffic {
    /// The current values of the counters.
    pub fn counts(&self) -> TenantCounts {
        TenantCounts {
            requests: std::array::from_fn(|code| self.requests[code].load(Ordering::Relaxed)),
            received_bytes: self.bytes.received(),
            sent_bytes: self.bytes.sent(),
        }
    }

    /// Waits until a change of users or roles may enter the log. The permit must be kept until the
    /// change is applied. Accounts take turns, so that root can still lock out a user who sends
    /// thousands of changes.
    pub async fn admit_auth_change(
        &self,
        tenant: &Tenant,
        account: &Account,
        change: &AuthChange,
    ) -> Option<OwnedSemaphorePermit> {
        let _turn = self.auth_queues.wait_for_turn(account).await;
        let size = tenant.auth().size_bytes();
        let work = match change {
            AuthChange::RoleDelete { .. }
            | AuthChange::RoleGrantPermission { .. }
            | AuthChange::RoleRevokePermission { .. }
            | AuthChange::RoleSetLimits { .. } => size,
            AuthChange::Batch(_) | AuthChange::Revoke(_) | AuthChange::Unrevoke(_) => u64::MAX,
            _ => size / AUTH_COPY_DIVISOR,
        };
        let work = u32::try_from(work)
            .unwrap_or(u32::MAX)
            .clamp(AUTH_WORK_BYTES_MIN, AUTH_WORK_BYTES);
        // The semaphore is never closed.
        self.auth_work.clone().acquire_many_owned(work).await.ok()
    }

    /// Open connections.
    pub fn connections(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    /// Counts a request that was answered.
    pub fn count_request(&self, code: Code) {
        self.requests[code as usize % CODES.len()].fetch_add(1, Ordering::Relaxed);
    }

    /// Checks the limit of requests per second for a request that has just arrived.
    ///
    /// # Errors
    /// [`Refusal::TooManyRequests`]
    pub fn check_rate(&self, tenant: &Tenant) -> Result<(), Refusal> {
        match tenant.limit(TenantLimit::RequestsPerSecond) {
            Some(limit) => self.check_rate_at(limit, self.started_at.elapsed()),
            None => Ok(()),
        }
    }

    /// The generic cell rate algorithm: each request moves the due time of the next one by `1 s /
    /// limit`. A request is refused if that time would be more than [`BURST`] ahead. With a limit
    /// of 100, an idle tenant may send 100 requests at once, and then one every 10 ms.
    fn check_rate_at(&self, limit: u64, now: Duration) -> Result<(), Refusal> {
        let Some(interval) = 1_000_000_000_u64.checked_div(limit) else {
            return Err(Refusal::TooManyRequests);
        };
        let now = now.as_nanos() as u64;
        let latest = now + BURST.as_nanos() as u64;
        let admitted =
            self.next_due_nanos
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |next| {
                    let next = next.max(now) + interval;
                    (next <= latest).then_some(next)
                });
        admitted.map(drop).map_err(|_| Refusal::TooManyRequests)
    }

    /// Counts a connection until the result is dropped.
    ///
    /// # Errors
    /// The tenant is at its limit of connections, which is returned.
    pub fn connect(self: &Arc<Self>, tenant: &Tenant) -> Result<OpenConnection, u64> {
        let open = OpenConnection(self.clone());
        let count = self.connections.fetch_add(1, Ordering::Relaxed) + 1;
        match tenant.limit(TenantLimit::Connections) {
            Some(limit) if count > limit => Err(limit),
            _ => Ok(open),
        }
    }

    /// Counts a stream until the result is dropped.
    pub fn open_stream(self: &Arc<Self>) -> OpenStream {
        self.streams.fetch_add(1, Ordering::Relaxed);
        OpenStream(self.clone())
    }

    /// Checks the limit of open streams, for one that is already counted.
    ///
    /// # Errors
    /// [`Refusal::TooManyRequests`]
    pub fn check_streams(&self, tenant: &Tenant) -> Result<(), Refusal> {
        let open = self.streams.load(Ordering::Relaxed);
        match tenant.limit(TenantLimit::Streams) {
            Some(limit) if open > limit => Err(Refusal::TooManyRequests),
            _ => Ok(()),
        }
    }
}

/// A connection that counts for its tenant.
pub struct OpenConnection(Arc<TenantTraffic>);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A stream that counts for its tenant.
pub struct OpenStream(Arc<TenantTraffic>);

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.streams.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_permits_bursts_of_a_second() {
        let traffic = TenantTraffic::default();
        let admitted = |now: u64, tries: u32| {
            let now = Duration::from_millis(now);
            let passed = (0..tries).filter(|_| traffic.check_rate_at(100, now).is_ok());
            passed.count()
        };
        assert_eq!(admitted(0, 1_000), 100);
        assert_eq!(admitted(500, 1_000), 50);
        assert_eq!(admitted(60_000, 1_000), 100);
        assert!(traffic.check_rate_at(0, Duration::from_secs(90)).is_err());
    }
}
