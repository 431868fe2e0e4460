//! Lease keep-alives: a stream of renewals, which the leader executes.

use super::leader::{LEADER_RETRY_DELAY, LeaderCalls, current_leader};
use crate::calls::audit::CallAudit;
use crate::calls::connection::Connection;
use crate::calls::stream::{StreamEnd, StreamGuard, wait_for_lost_access};
use crate::calls::tasks::boxed;
use crate::grpc::requirements::LeaseAccess;
use futures::{FutureExt, StreamExt};
use holdfast_api::grpc::status;
use holdfast_auth::Caller;
use holdfast_connections::connection_memory::ConnectionMemory;
use holdfast_connections::request_body::RequestStream;
use holdfast_consensus::Failure;
use holdfast_login::Identified;
use holdfast_node::Node;
use holdfast_node::raft::errors;
use holdfast_node::state::lease_renewal::renew_leases;
use holdfast_peer::KeepAlive;
use holdfast_proto::{Rpc, etcdserverpb as pb};
use holdfast_runtime::shares::{Resource, units};
use holdfast_state::{Tenant, caller_bytes};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_stream::Stream;
use tonic::{Code, Status};

/// Maximum number of leases renewed as a batch. Each batch needs a quorum round trip, regardless of
/// its size.
const RENEWAL_BATCH_MAX: usize = 1_000;

/// Requests that are decoded before other tasks run.
const REQUESTS_PER_YIELD: usize = 250;

/// Attached keys whose permissions one batch may check without waiting: some 50 µs.
const CHECKED_KEYS_MAX: u64 = 512;

type KeepAliveResult = Result<pb::LeaseKeepAliveResponse, Status>;

/// One keep-alive stream.
pub(crate) struct KeepAliveStream {
    requests: RequestStream<pb::LeaseKeepAliveRequest>,
    connection: Arc<Connection>,
    identity: Arc<Identified>,
    end: StreamEnd,
    guard: StreamGuard,
    /// Whether the stream has renewed a lease. From then on it keeps its token alive.
    is_in_use: bool,
    /// Responses in the order of the requests. An error ends the stream.
    ready_responses: VecDeque<KeepAliveResult>,
}

impl KeepAliveStream {
    pub(crate) fn new(
        requests: RequestStream<pb::LeaseKeepAliveRequest>,
        connection: Arc<Connection>,
        identity: Arc<Identified>,
        end: StreamEnd,
        guard: StreamGuard,
    ) -> KeepAliveStream {
        KeepAliveStream {
            requests,
            connection,
            identity,
            end,
            guard,
            is_in_use: false,
            ready_responses: VecDeque::new(),
        }
    }

    pub(crate) fn into_responses(self) -> impl Stream<Item = KeepAliveResult> + Send {
        futures::stream::unfold(Some(self), |state| {
            boxed(async move {
                let mut state = state?;
                if state.ready_responses.is_empty() {
                    state.renew().await;
                }
                let Some(response) = state.ready_responses.pop_front() else {
                    // The client has closed its side of the stream.
                    state.guard.code = Code::Ok;
                    return None;
                };
                match &response {
                    Ok(_) => Some((response, Some(state))),
                    Err(status) => {
                        state.guard.code = status.code();
                        Some((response, None))
                    }
                }
            })
        })
    }

    /// Waits for requests and renews their leases. Leaves `ready_responses` empty when the client
    /// has no more requests.
    async fn renew(&mut self) {
        let next = tokio::select! {
            next = self.requests.next() => next,
            status = &mut self.end => return self.ready_responses.push_back(Err(status)),
            never = self.identity.keep_token_alive(), if self.is_in_use => match never {},
            // End the stream at once when its user loses access, without waiting for the next
            // request.
            denied = wait_for_lost_access(&self.connection, &self.identity, &LeaseAccess) => {
                let node = self.connection.node();
                // The removal of this member also invalidates the tokens that it signed. The user
                // has then lost no access, and should try another member.
                let is_removed = node.state.tenants.members().is_removed(node.identity.member);
                return self.refuse(match is_removed {
                    true => status::failed(Failure::Stopped),
                    false => status::denied(denied),
                });
            }
        };
        let first = match next {
            Some(Ok(wire)) => wire.id,
            Some(Err(status)) => return self.fail_receive(status),
            None => return,
        };
        // Add the requests that have already arrived to the batch, without waiting for more.
        let mut ids = vec![first];
        let mut receive_error = None;
        while ids.len() < RENEWAL_BATCH_MAX && receive_error.is_none() {
            if ids.len() % REQUESTS_PER_YIELD == 0 {
                tokio::task::yield_now().await;
            }
            match self.requests.next().now_or_never() {
                Some(Some(Ok(wire))) => ids.push(wire.id),
                Some(Some(Err(status))) => receive_error = Some(status),
                // The next poll reports the end of the stream again.
                Some(None) | None => break,
            }
        }
        self.connection
            .memory
            .spend(ids.len() as u64 * units::MESSAGE);
        let (traffic, tenant) = (&self.connection.traffic, &self.connection.tenant);
        if let Err(refusal) = ids.iter().try_for_each(|_| traffic.check_rate(tenant)) {
            return self.refuse(status::refused(&refusal));
        }
        let renewer = Renewer::new(&self.connection);
        let renewed = tokio::select! {
            renewed = renewer.keep_alive(&self.identity.caller, &ids) => renewed,
            status = &mut self.end => Err(status),
        };
        match renewed {
            Ok(responses) => self.ready_responses.extend(responses.into_iter().map(Ok)),
            // Renew one by one, so that a denied lease does not prevent the renewal of those
            // requested before it.
            Err(status) if ids.len() > 1 && status.code() == Code::PermissionDenied => {
                for id in ids {
                    match Renewer::new(&self.connection)
                        .keep_alive(&self.identity.caller, &[id])
                        .await
                    {
                        Ok(responses) => self.ready_responses.extend(responses.into_iter().map(Ok)),
                        Err(status) => return self.refuse(status),
                    }
                }
            }
            Err(status) => return self.refuse(status),
        }
        // Many clients open a stream for each renewal.
        self.identity.extend_token();
        self.is_in_use = true;
        if let Some(status) = receive_error {
            self.fail_receive(status);
        }
    }

    fn refuse(&mut self, status: Status) {
        let connection = &self.connection;
        CallAudit::new(connection).record_refusal(Rpc::LeaseKeepAlive, &self.identity, &status);
        self.ready_responses.push_back(Err(status));
    }

    fn fail_receive(&mut self, status: Status) {
        let metrics = &self.connection.metrics.calls;
        metrics.count_stream_failure("receive", "lease-keepalive");
        self.ready_responses.push_back(Err(status));
    }
}

/// Renews a tenant's leases at the leader.
pub(crate) struct Renewer<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    memory: &'a Arc<ConnectionMemory>,
    node: &'a Node,
    leader_calls: LeaderCalls<'a>,
}

impl<'a> Renewer<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        Renewer {
            connection,
            tenant: &connection.tenant,
            memory: &connection.memory,
            node: connection.node(),
            leader_calls: LeaderCalls::new(connection),
        }
    }

    async fn keep_alive(
        &self,
        caller: &Caller,
        ids: &[i64],
    ) -> Result<Vec<pb::LeaseKeepAliveResponse>, Status> {
        // Take the header first: a renewed lease existed at this revision, even if it is revoked
        // meanwhile.
        let before = self.connection.header();
        let ttls = self.renew_in_parts(caller, ids).await?;
        let after = self.connection.header();
        let metrics = &self.connection.metrics.calls;
        let responses = ids.iter().zip(ttls).map(|(id, ttl)| {
            self.node.state.metrics.count_lease_renewal();
            pb::LeaseKeepAliveResponse {
                header: Some(if ttl > 0 { before } else { after }),
                id: *id,
                // An unknown or expired lease gets TTL 0 instead of an error
                // (docs/internals/etcd-behaviour.md §3.8).
                ttl,
            }
        });
        let responses: Vec<_> = responses.collect();
        metrics.count_received(Rpc::LeaseKeepAlive, responses.len() as u64);
        metrics.count_sent(Rpc::LeaseKeepAlive, responses.len() as u64);
        Ok(responses)
    }

    /// Renews leases in one or more requests to the leader. The leader checks the permissions for
    /// their keys on a thread that raft needs. So a batch with many keys is split, and each account
    /// has only one expensive part in flight.
    async fn renew_in_parts(&self, caller: &Caller, mut ids: &[i64]) -> Result<Vec<i64>, Status> {
        let mut ttls = Vec::with_capacity(ids.len());
        while !ids.is_empty() {
            let (count, keys) = self.tenant.leases.checked_keys(
                &self.tenant.auth_copy(),
                caller,
                ids,
                CHECKED_KEYS_MAX,
            );
            let (part, rest) = ids.split_at(count);
            ids = rest;
            if keys <= CHECKED_KEYS_MAX {
                ttls.extend(self.renew(caller, part).await?);
                continue;
            }
            self.memory.spend(keys);
            let (connection, caller, part) =
                (self.connection.clone(), caller.clone(), part.to_vec());
            let deadline = Instant::now() + self.node.request_timeout();
            let renewed =
                Box::pin(async move { Renewer::new(&connection).renew(&caller, &part).await });
            ttls.extend(
                self.leader_calls
                    .run_with(Resource::LeaseChecks, deadline, renewed)
                    .await??,
            );
        }
        Ok(ttls)
    }

    /// Renews leases at the leader, within one request timeout.
    async fn renew(&self, caller: &Caller, ids: &[i64]) -> Result<Vec<i64>, Status> {
        let node = self.node;
        let deadline = Instant::now() + node.request_timeout();
        let remaining = || deadline.saturating_duration_since(Instant::now());
        loop {
            let leader = tokio::time::timeout(remaining(), current_leader(node)).await;
            let leader = leader.map_err(|_| errors::timed_out(node.timeout_cause()))??;
            let renewed = if leader == node.identity.member {
                let renewed = renew_leases(node, self.tenant, caller, ids);
                let renewed = tokio::time::timeout(remaining(), renewed).await;
                renewed.unwrap_or_else(|_| Err(errors::timed_out(node.timeout_cause())))
            } else {
                let request = KeepAlive {
                    tenant: self.tenant.id.0,
                    caller: caller_bytes(caller).into(),
                    leases: ids.to_vec(),
                };
                let call = move |node: Arc<Node>, remaining| async move {
                    node.cluster
                        .net
                        .keep_alive(leader, request, remaining)
                        .await
                };
                self.leader_calls.call_leader(leader, deadline, call).await
            };
            match renewed {
                // Renewals are idempotent, so retry with the next leader.
                Err(status) if status::is_not_leader(&status) && remaining() > Duration::ZERO => {
                    tokio::time::sleep(LEADER_RETRY_DELAY).await;
                }
                renewed => return renewed,
            }
        }
    }
}
