//! Traffic with all other members, and its thread.

use super::bounds::OUTGOING_SNAPSHOTS_MAX;
use super::call_error::CallError;
use super::clocks::MemberClocks;
use super::connection_limits::Connections;
use super::describe::{ask_for_members, describe_one};
use super::dial::KeepAlive as Pings;
use super::handler::{
    ChangeMembers, Description, HashAt, Hashes, KeepAlive, LeaseTimes, PeerHandler, SnapshotPieces,
    TimeToLive, VerifiedTenants,
};
use super::handshakes::Handshakes;
use super::hello::{LocalMember, Refusal};
use super::inbound_streams::Streams;
use super::keys::LearnedKeys;
use super::link::Link;
use super::notices::Notices;
use super::outbox::WakeSignal;
use super::security::Security;
use super::serve::{self, PeerListener};
use super::shared::Shared;
use super::{bounds, key_proof, snapshot};
use crate::metrics::PeerMetrics;
use bytes::Bytes;
use holdfast_certs::{MemberPublicKey, Target};
use holdfast_proto::peer as pb;
use holdfast_runtime::threads::lower_thread_priority;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use std::io;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{Notify, Semaphore};

/// Threads for blocking work: outgoing snapshots, the incoming one, a hash, and a page of audit
/// records. One more is needed because the reader of an aborted snapshot ends a little later. DNS
/// lookups have separate threads (`resolve.rs`).
const BLOCKING_THREADS: usize = OUTGOING_SNAPSHOTS_MAX + 4;

/// Configuration of the peer protocol.
pub struct PeerOptions {
    /// Identity of this member.
    pub me: LocalMember,
    /// TLS settings and name resolution.
    pub security: Security,
    /// Timeout for a connection without any data, including pings (`--raft-read-timeout`).
    pub read_timeout: Duration,
    /// Timeout for a peer that does not read queued messages (`--raft-write-timeout`).
    pub write_timeout: Duration,
    /// Delay after which the sender of a forwarded proposal may have given up.
    pub late_after: Duration,
    /// Maximum duration of a request.
    pub request_timeout: Duration,
    /// Metrics for the traffic.
    pub metrics: PeerMetrics,
}

/// The addresses of another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// ID of the member.
    pub id: u64,
    /// Peer URLs, which are tried in turn.
    pub urls: Vec<String>,
}

/// Traffic with all other members. Clones share their state.
#[derive(Clone)]
pub struct PeerNet {
    pub(super) shared: Arc<Shared>,
    thread: Arc<Mutex<Thread>>,
    pub(super) runtime: Handle,
}

/// State of the thread `hf-peer`.
enum Thread {
    Prepared(Box<Runtime>),
    Running(JoinHandle<()>),
    Stopped,
}

impl PeerNet {
    /// Prepares the network without members. Messages are queued until [`Self::run`].
    ///
    /// # Errors
    /// The runtime cannot be created.
    pub fn new(options: PeerOptions) -> io::Result<PeerNet> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(BLOCKING_THREADS)
            .on_thread_start(lower_thread_priority)
            .thread_name("hf-peer-blocking")
            .build()?;
        options.metrics.set_local(options.me.member);
        let shared = Arc::new(Shared {
            me: options.me,
            security: options.security,
            keep_alive: Pings::within(options.read_timeout),
            write_timeout: options.write_timeout,
            late_after: options.late_after,
            request_timeout: options.request_timeout,
            connections: Connections::new(options.metrics.clone()),
            metrics: options.metrics,
            streams: Streams::default(),
            notices: Notices::default(),
            learned_keys: LearnedKeys::default(),
            clocks: MemberClocks::default(),
            hosts: RwLock::new(Arc::from([])),
            sending: Arc::new(Semaphore::new(OUTGOING_SNAPSHOTS_MAX)),
            receiving: Arc::new(Semaphore::new(1)),
            snapshot_offered: Notify::new(),
            report: Mutex::default(),
            scheduling: crate::health::Stopwatch::default(),
            handler: OnceLock::new(),
            links: RwLock::default(),
            wake_signal: WakeSignal::default(),
            stop: Notify::new(),
        });
        Ok(PeerNet {
            shared,
            runtime: runtime.handle().clone(),
            thread: Arc::new(Mutex::new(Thread::Prepared(Box::new(runtime)))),
        })
    }

    /// Starts to accept and open connections, on the thread `hf-peer`.
    ///
    /// # Errors
    /// It is already running, was stopped, or the thread cannot be started.
    pub fn run(
        &self,
        listeners: Vec<PeerListener>,
        handler: Arc<dyn PeerHandler>,
    ) -> io::Result<()> {
        let mut thread = self.thread.lock();
        let runtime = match std::mem::replace(&mut *thread, Thread::Stopped) {
            Thread::Prepared(runtime) => runtime,
            other => {
                *thread = other;
                return Err(io::Error::other(
                    "the peer network was already started or stopped",
                ));
            }
        };
        let shared = self.shared.clone();
        // Hold the lock, so that each link is started exactly once: here, or where it is created.
        let links = shared.links.write();
        // This cannot fail: the runtime can be taken only once.
        let _ = shared.handler.set(handler.clone());
        for link in links.iter() {
            self.start(link, &handler);
        }
        drop(links);
        let (handshakes, handshake_thread) = Handshakes::start(runtime.handle().clone())?;
        let run = std::thread::Builder::new().name("hf-peer".to_owned());
        let run = run.spawn(move || {
            runtime.block_on(async {
                for listener in listeners {
                    let accepting = serve::accept(shared.clone(), listener, handshakes.clone());
                    tokio::spawn(async {
                        if let Err(error) = accepting.await {
                            tracing::error!(%error, "cannot accept connections from members");
                        }
                    });
                }
                tokio::spawn(shared.clone().probe_links());
                tokio::select! {
                    () = shared.clone().handle_wakeups(handler) => {}
                    () = shared.stop.notified() => {}
                }
            });
            handshake_thread.stop();
            // Do not wait for snapshots that are still read or written.
            runtime.shutdown_background();
        })?;
        *thread = Thread::Running(run);
        Ok(())
    }

    fn start(&self, link: &Arc<Link>, handler: &Arc<dyn PeerHandler>) {
        let run = link.clone().run(self.shared.clone(), handler.clone());
        let task = self.runtime.spawn(run);
        *link.task.lock() = Some(task.abort_handle());
    }

    /// Stops the thread and closes all connections. Must not be called on the thread itself.
    pub fn stop(&self) {
        let thread = std::mem::replace(&mut *self.thread.lock(), Thread::Stopped);
        self.shared.stop.notify_one();
        match thread {
            Thread::Prepared(runtime) => runtime.shutdown_background(),
            Thread::Running(thread) => {
                if thread.join().is_err() {
                    tracing::error!("the thread for peer connections panicked");
                }
            }
            Thread::Stopped => {}
        }
    }

    /// Sets the other members. Connects to new ones, and closes all connections of removed ones.
    pub fn set_members(&self, others: &[PeerAddress]) {
        let mut others: Vec<_> = others
            .iter()
            .filter(|other| other.id != self.shared.me.member)
            .collect();
        others.sort_by_key(|other| other.id);
        others.dedup_by_key(|other| other.id);
        let hosts =
            others
                .iter()
                .flat_map(|other| &other.urls)
                .filter_map(|url| match Target::parse(url, false) {
                    Ok(Target::Tcp { host, .. }) => Some(host),
                    _ => None,
                });
        *self.shared.hosts.write() = hosts.collect();
        let mut links = self.shared.links.write();
        let handler = self.shared.handler.get();
        let mut before = std::mem::take(&mut *links);
        for other in others {
            let known = before.binary_search_by_key(&other.id, |link| link.id);
            let link = match known {
                Ok(position) => {
                    let link = before.remove(position);
                    link.set_urls(other.urls.clone());
                    link
                }
                Err(_) => {
                    let series = self.shared.metrics.to(other.id);
                    let link = Arc::new(Link::new(other.id, other.urls.clone(), series));
                    if let Some(handler) = handler {
                        self.start(&link, handler);
                    }
                    link
                }
            };
            links.push(link);
        }
        drop(links);
        for gone in before {
            gone.remove();
            self.shared.connections.disconnect_member(gone.id);
            self.shared.learned_keys.forget(gone.id);
            self.shared.clocks.forget(gone.id);
            self.shared.metrics.forget(gone.id);
        }
    }

    /// Clock offsets of the other members.
    pub fn clocks(&self) -> MemberClocks {
        self.shared.clocks.clone()
    }

    /// The public key of this member.
    pub fn public_key(&self) -> MemberPublicKey {
        self.shared.me.key.public()
    }

    /// Members to which the message stream is up.
    pub fn connected(&self) -> Vec<u64> {
        let links = self.shared.links.read();
        let up = links.iter().filter(|link| link.is_up());
        up.map(|link| link.id).collect()
    }

    /// Queues messages. Never blocks; messages that cannot be queued are dropped and counted. Pass
    /// several messages in one call, so that the thread is woken only once.
    pub fn send(&self, messages: impl IntoIterator<Item = (u64, Bytes)>) {
        let mut should_wake = false;
        let links = self.shared.links.read();
        for (to, message) in messages {
            if let Ok(found) = links.binary_search_by_key(&to, |link| link.id)
                && let Some(link) = links.get(found)
            {
                should_wake |= link.outbox.push(message);
            }
        }
        drop(links);
        if should_wake {
            self.shared.wake_signal.wake();
        }
    }

    /// Sends a snapshot. `pieces` is read only as fast as the receiver accepts data.
    /// [`PeerHandler::on_snapshot_sent`] is called with the result. Two snapshots are sent at a
    /// time, and others wait. A second one for the same member is dropped, and has no result of its
    /// own.
    pub fn send_snapshot(&self, to: u64, message: Bytes, pieces: SnapshotPieces) {
        let Some(handler) = self.shared.handler.get() else {
            return;
        };
        let link = self.shared.link(to);
        let shared = self.shared.clone();
        self.runtime.spawn(snapshot::send(
            shared,
            handler.clone(),
            link,
            to,
            message,
            pieces,
        ));
    }

    /// Asks a member to renew leases. Returns their remaining seconds.
    ///
    /// # Errors
    /// No response within `deadline`, or an error response.
    pub async fn keep_alive(
        &self,
        to: u64,
        request: KeepAlive,
        deadline: Duration,
    ) -> Result<Vec<i64>, CallError> {
        let wanted = request.leases.len();
        let message = pb::KeepAliveRequest {
            hello: Some(self.shared.me.hello(to)),
            tenant: request.tenant,
            caller: request.caller,
            lease_ids: request.leases,
        };
        let response: pb::KeepAliveResponse =
            self.call(to, "KeepAlive", &message, deadline).await?;
        if response.ttl_seconds.len() != wanted {
            return Err(CallError::Malformed(
                "the number of leases differs from the request".to_owned(),
            ));
        }
        Ok(response.ttl_seconds)
    }

    /// Asks a member for the remaining time of a lease; `None` if the lease does not exist.
    ///
    /// # Errors
    /// No response within `deadline`, or an error response.
    pub async fn time_to_live(
        &self,
        to: u64,
        request: TimeToLive,
        deadline: Duration,
    ) -> Result<Option<LeaseTimes>, CallError> {
        let message = pb::TimeToLiveRequest {
            hello: Some(self.shared.me.hello(to)),
            tenant: request.tenant,
            caller: request.caller,
            lease_id: request.lease,
        };
        let response: pb::TimeToLiveResponse =
            self.call(to, "TimeToLive", &message, deadline).await?;
        Ok(response.found.then_some(LeaseTimes {
            granted_secs: response.granted_seconds,
            remaining_secs: response.remaining_seconds,
        }))
    }

    /// Why there is no stream to a member, if known.
    pub fn last_error_of(&self, member: u64) -> Option<String> {
        self.shared.link(member)?.last_error()
    }

    /// Requests a membership change from the leader. Returns the log index at which it was applied.
    ///
    /// # Errors
    /// No response within `deadline`, or an error response. After a timeout, the change may still
    /// be applied.
    pub async fn change_members(
        &self,
        to: u64,
        request: ChangeMembers,
        deadline: Duration,
        moved: impl Future<Output = ()>,
    ) -> Result<u64, CallError> {
        let message = pb::ChangeMembersRequest {
            hello: Some(self.shared.me.hello(to)),
            change: request.wire_change(),
            member: request.member,
            command: request.command,
        };
        let response: pb::ChangeMembersResponse = self
            .call_unless(moved, to, "ChangeMembers", &message, deadline)
            .await?;
        Ok(response.index)
    }

    /// Asks a member for hashes of its state.
    ///
    /// # Errors
    /// No stream to it within `stream_wait`, no response within `deadline`, or an error response.
    pub async fn hash(
        &self,
        to: u64,
        at: HashAt,
        stream_wait: Duration,
        deadline: Duration,
    ) -> Result<Hashes, CallError> {
        let message = pb::HashRequest {
            hello: Some(self.shared.me.hello(to)),
            tenant: at.tenant,
            revision: at.revision,
        };
        let waited = tokio::time::sleep(stream_wait);
        let response: pb::HashResponse = self
            .call_unless(waited, to, "Hash", &message, deadline)
            .await?;
        Ok(Hashes {
            hash: response.hash,
            hash_revision: response.hash_revision,
            compact_revision: response.compact_revision,
            auth_hash: response.auth_hash,
            applied_index: response.applied_index,
        })
    }

    /// Asks a member for a step of a verification: see [`PeerHandler::verify`].
    ///
    /// # Errors
    /// As for [`Self::hash`].
    pub async fn verify(
        &self,
        to: u64,
        index: u64,
        stream_wait: Duration,
        deadline: Duration,
    ) -> Result<Option<VerifiedTenants>, CallError> {
        let hello = Some(self.shared.me.hello(to));
        let message = pb::VerifyRequest { hello, index };
        let waited = tokio::time::sleep(stream_wait);
        let response: pb::VerifyResponse = self
            .call_unless(waited, to, "Verify", &message, deadline)
            .await?;
        let hashes = response
            .tenants
            .iter()
            .map(|tenant| (tenant.id, tenant.hash));
        Ok(response.is_done.then(|| hashes.collect()))
    }

    /// Asks a member for a page of audit records. Adds the Hello to the request.
    ///
    /// # Errors
    /// As for [`Self::hash`].
    pub async fn audit(
        &self,
        to: u64,
        mut request: pb::AuditRequest,
        stream_wait: Duration,
        deadline: Duration,
    ) -> Result<pb::AuditResponse, CallError> {
        request.hello = Some(self.shared.me.hello(to));
        let waited = tokio::time::sleep(stream_wait);
        self.call_unless(waited, to, "Audit", &request, deadline)
            .await
    }

    /// Asks a member for a tenant's client certificates in use. Adds the Hello to the request.
    ///
    /// # Errors
    /// As for [`Self::hash`].
    pub async fn certificates(
        &self,
        to: u64,
        mut request: pb::CertificatesRequest,
        deadline: Duration,
    ) -> Result<pb::CertificatesResponse, CallError> {
        request.hello = Some(self.shared.me.hello(to));
        let never = std::future::pending();
        self.call_unless(never, to, "Certificates", &request, deadline)
            .await
    }

    /// Asks a member for the member list.
    ///
    /// # Errors
    /// No response within `deadline`, or a response of another member.
    pub async fn describe(&self, to: u64, deadline: Duration) -> Result<Description, CallError> {
        let link = self.shared.link(to);
        let link = link.ok_or_else(|| {
            CallError::Unreachable("it is not a member of the cluster".to_owned())
        })?;
        let asking = async { ask_for_members(&mut link.requests().await?, 0).await };
        let response = tokio::time::timeout(deadline, Box::pin(asking)).await;
        let response = response.unwrap_or(Err(CallError::Deadline))?;
        self.of_this_cluster(response)
            .filter(|response| response.member == to)
            .ok_or_else(|| {
                CallError::Malformed("it comes from another member or cluster".to_owned())
            })
    }

    /// Asks the member at a URL for the member list, and whether member `about` was removed (0 for
    /// none). Also returns the key that it has proven.
    ///
    /// # Errors
    /// No response, another cluster, or an identity that is not proven.
    pub async fn describe_at(
        &self,
        url: String,
        about: u64,
    ) -> Result<(Description, MemberPublicKey), CallError> {
        let shared = self.shared.clone();
        let own_cluster = shared.me.cluster;
        // Connections must run on this runtime.
        let asking = self.runtime.spawn(async move {
            let (described, mut connection) = describe_one(&url, &shared.security, about).await?;
            if described.cluster != own_cluster {
                return Err(CallError::Refused(Refusal::OtherCluster));
            }
            let proving = key_proof::verify_described(&shared, &mut connection, &described);
            let proven = tokio::time::timeout(bounds::HELLO_DEADLINE, Box::pin(proving)).await;
            let key = proven.unwrap_or(Err(CallError::Deadline))?;
            Ok((described, key))
        });
        let stopped = |error: tokio::task::JoinError| CallError::Unreachable(error.to_string());
        asking.await.map_err(stopped)?
    }

    fn of_this_cluster(&self, response: Description) -> Option<Description> {
        (response.cluster == self.shared.me.cluster).then_some(response)
    }

    /// Makes a call on the connection of the message stream. Waits until the stream is up.
    pub(super) async fn call<T: Message + Default>(
        &self,
        to: u64,
        method: &'static str,
        message: &impl Message,
        deadline: Duration,
    ) -> Result<T, CallError> {
        let never = std::future::pending();
        self.call_unless(never, to, method, message, deadline).await
    }

    /// Like `call`, but stops waiting for the stream when `moved` completes. Nothing was sent then,
    /// and the error is [`CallError::ConnectionRefused`].
    pub(super) async fn call_unless<T: Message + Default>(
        &self,
        moved: impl Future<Output = ()>,
        to: u64,
        method: &'static str,
        message: &impl Message,
        deadline: Duration,
    ) -> Result<T, CallError> {
        let link = self.shared.link(to);
        let link = link.ok_or_else(|| {
            CallError::Unreachable("it is not a member of the cluster".to_owned())
        })?;
        let calling = async {
            let mut requests = tokio::select! {
                biased;
                requests = link.requests() => requests?,
                () = moved => return Err(CallError::ConnectionRefused(format!("member {to:x}"))),
            };
            requests.call(method, message, |_| Ok(())).await
        };
        let response = tokio::time::timeout(deadline, Box::pin(calling)).await;
        response.unwrap_or(Err(CallError::Deadline))
    }
}
