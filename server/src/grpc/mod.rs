//! etcd's gRPC services: validation, authorization, execution and response.

mod admin;
mod auth;
mod cluster;
mod concurrency;
mod dispatch;
mod health;
mod import;
pub(crate) mod kv;
mod lease;
mod maintenance;
mod tenants;
mod watch;

pub(crate) use crate::calls::call::policy_of;
pub(crate) use crate::calls::payer::Payer;
pub(crate) use admin::correct_rotations;
pub(crate) use auth::is_good_for;

use crate::metrics::Metrics;
use crate::security::tenant_domain;
use crate::security::tls::ListenerTls;
use holdfast_auth::Denied;
use holdfast_certs::CertificateIdentity;
use holdfast_connections::connection_memory::ConnectionMemory;
use holdfast_connections::scheduler::Tasks;
use holdfast_consensus::Failure;
use holdfast_grpc_api::status;
use holdfast_login::{ConnectionIdentity, Identified};
use holdfast_node::Node;
use holdfast_node::admission::tenant_traffic::{OpenConnection, OpenStream, TenantTraffic};
use holdfast_node::audit::Plans;
use holdfast_node::raft::errors;
use holdfast_node::raft::propose::ProposeError;
use holdfast_node::raft::worker::Worker;
use holdfast_proto::{Rpc, etcdserverpb as pb};
use holdfast_shares::Charge;
use holdfast_state::{Refusal, Tenant};
use parking_lot::Mutex;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_stream::Stream;
use tonic::{Code, Status};

/// A client's connection with its identity and tenant, which are fixed when it is accepted.
pub(crate) struct Connection {
    pub(crate) worker: Arc<Worker>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) tenant: Arc<Tenant>,
    /// What all clients of the tenant do.
    pub(crate) traffic: Arc<TenantTraffic>,
    /// Whether the client's certificate is of the tenant. Otherwise the client counts for the tenant
    /// once a token has authenticated it.
    pub(crate) is_of_tenant: bool,
    /// Counts the connection for the tenant, as soon as it does.
    pub(crate) open: Mutex<Option<OpenConnection>>,
    /// The tenant's name. The connection ends when it changes.
    pub(crate) tenant_name: Arc<str>,
    pub(crate) identity: ConnectionIdentity,
    /// The client's certificate.
    pub(crate) certificate: Option<Arc<CertificateIdentity>>,
    /// The TLS settings of the listeners, also for a connection without TLS.
    pub(crate) tls: Option<Arc<ListenerTls>>,
    pub(crate) plans: Mutex<Plans>,
    pub(crate) client_address: Option<SocketAddr>,
    /// Memory accounting of the connection.
    pub(crate) memory: Arc<ConnectionMemory>,
    pub(crate) tasks: Tasks,
    pub(crate) payer: Mutex<Arc<Payer>>,
}

/// How much a gRPC message may exceed `max-request-bytes`. Longer watch responses are split for
/// clients that ask for fragments (docs/etcd-behaviour.md §3.9, §3.7).
pub(crate) const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

impl Connection {
    pub(crate) fn node(&self) -> &Node {
        &self.worker.node
    }

    /// Whether a request is for the host name of another tenant (`--tenant-domain`).
    pub(crate) fn is_misdirected(
        &self,
        authority: impl FnOnce() -> Option<http::uri::Authority>,
        headers: &http::HeaderMap,
    ) -> bool {
        let domain = self.node().config.tenant_domain.as_ref();
        domain.is_some_and(|domain| {
            let uri = authority().map(http::Uri::from).unwrap_or_default();
            tenant_domain::is_misdirected(&uri, headers, domain, &self.tenant_name)
        })
    }

    /// A response header with the tenant's current revision.
    pub(crate) fn header(&self) -> pb::ResponseHeader {
        self.header_at(self.tenant.revision())
    }

    pub(crate) fn header_at(&self, revision: i64) -> pb::ResponseHeader {
        let node = self.node();
        pb::ResponseHeader {
            cluster_id: node.identity.cluster,
            member_id: node.identity.member,
            revision,
            raft_term: node.raft.status.term(),
        }
    }

    /// Authenticates a request by its headers.
    ///
    /// # Errors
    /// See [`ConnectionIdentity::identify`].
    pub(crate) fn identify(&self, headers: &http::HeaderMap) -> Result<Arc<Identified>, Denied> {
        let auth = self.tenant.auth();
        self.identity
            .identify(&auth, &self.tenant, &self.node().security.tokens, headers)
    }

    pub(crate) fn is_outdated(&self, headers: &http::HeaderMap) -> bool {
        let tokens = &self.node().security.tokens;
        self.identity
            .is_outdated(&self.tenant.auth(), &self.tenant, tokens, headers)
    }

    /// Waits until a read of local state is linearizable.
    pub(crate) async fn linearizable(&self) -> Result<(), Status> {
        let readable = self.worker.linearizable().await;
        readable.map_err(|error| self.unanswered(error))
    }

    /// Counts an RPC that has ended, also for the tenant if it is one of its clients.
    pub(crate) fn handled(&self, rpc: Rpc, code: Code, took: Duration, is_of_tenant: bool) {
        self.metrics.calls.handled(rpc, code, took);
        if is_of_tenant {
            self.traffic.handled(code);
        }
    }

    /// Counts the connection of a client that a token has authenticated.
    ///
    /// # Errors
    /// The tenant has too many connections.
    pub(crate) fn count_for_tenant(&self) -> Result<(), Status> {
        let mut open = self.open.lock();
        if open.is_none() {
            let counted = self.traffic.connect(&self.tenant);
            *open = Some(counted.map_err(|_| status::refused(&Refusal::TooManyRequests))?);
        }
        Ok(())
    }

    /// Converts a proposal error to the status that the client gets.
    pub(crate) fn unanswered(&self, error: ProposeError) -> Status {
        errors::unanswered(self.node(), error)
    }
}

/// Resolves when a running stream must end.
pub(crate) type StreamEnd = Pin<Box<dyn Future<Output = Status> + Send>>;

impl Connection {
    /// Resolves when streams must end: at shutdown, when this member's certificate is revoked, or
    /// when there has been no leader for long and the client requires one. An explicit status is
    /// needed, because some clients report a broken connection as another error.
    pub(crate) fn stream_end(&self, wants_leader: bool) -> StreamEnd {
        let node = self.worker.node.clone();
        let mut without_leader = node.cluster.without_leader.subscribe();
        let mut stopping = node.lifecycle.shutdown.subscribe();
        Box::pin(async move {
            // An error means that the node was dropped, and its streams with it.
            let is_over = |without: &bool| *without && wants_leader || node.is_revoked();
            let no_leader = async {
                if without_leader.wait_for(is_over).await.is_err() {
                    std::future::pending().await
                }
            };
            let stops = async {
                if stopping.wait_for(|stopping| *stopping).await.is_err() {
                    std::future::pending().await
                }
            };
            tokio::select! {
                () = no_leader => match node.is_revoked() {
                    true => status::revoked(),
                    false => status::failed(Failure::NoLeader),
                },
                () = stops => status::failed(Failure::Stopped),
            }
        })
    }
}

/// Counts the end of a stream, regardless of its cause.
pub(crate) struct StreamGuard {
    /// `None` if the stream does not count for the tenant.
    pub(crate) open: Option<OpenStream>,
    /// `None` if the stream is refused.
    pub(crate) charge: Option<Arc<Charge>>,
    pub(crate) connection: Arc<Connection>,
    pub(crate) rpc: Rpc,
    pub(crate) begun: Instant,
    pub(crate) code: Code,
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let took = self.begun.elapsed();
        let is_of_tenant = self.open.is_some();
        self.connection
            .handled(self.rpc, self.code, took, is_of_tenant);
    }
}

/// Runs a long computation on a blocking thread, off the connections' runtime.
pub(crate) async fn off_runtime<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|_| background_failed())
}

/// The error for a task that has panicked, or has ended with the runtime.
pub(crate) fn background_failed() -> Status {
    Status::internal("etcdserver: a background computation failed")
}

/// The responses of a streaming call.
pub(crate) type AnswerStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Boxes a future, to keep the futures of the generated services small.
pub(crate) fn boxed<'a, T>(
    future: impl Future<Output = T> + Send + 'a,
) -> Pin<Box<dyn Future<Output = T> + Send + 'a>> {
    Box::pin(future)
}
