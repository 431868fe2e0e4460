//! Lease keep-alives: a stream of renewals, which the leader executes.

use super::leader::{ASK_AGAIN, LeaderCalls, leader_of};
use crate::calls::audit::CallAudit;
use crate::calls::connection::Connection;
use crate::calls::stream::{StreamEnd, StreamGuard, revoked};
use crate::calls::tasks::boxed;
use crate::grpc::requirements::LeaseOf;
use futures::{FutureExt, StreamExt};
use holdfast_auth::Caller;
use holdfast_connections::connection_memory::ConnectionMemory;
use holdfast_connections::request_body::Requests;
use holdfast_consensus::Failure;
use holdfast_grpc_api::status;
use holdfast_login::Identified;
use holdfast_node::Node;
use holdfast_node::raft::errors;
use holdfast_node::state::lease_renewal::renew_leases;
use holdfast_peer::KeepAlive;
use holdfast_proto::{Rpc, etcdserverpb as pb};
use holdfast_shares::{Resource, units};
use holdfast_state::{Tenant, caller_bytes};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_stream::Stream;
use tonic::{Code, Status};

/// Maximum number of leases renewed as a batch. Each batch needs two quorum round trips, regardless
/// of its size.
const RENEWED_TOGETHER: usize = 1_000;

/// Requests that are decoded before other tasks run.
const DECODED_AT_ONCE: usize = 250;

/// Attached keys whose permissions one batch may check without waiting: some 50 µs.
const CHECKED_KEYS_MAX: u64 = 512;

type Answer = Result<pb::LeaseKeepAliveResponse, Status>;

/// One keep-alive stream.
pub(crate) struct KeepAlives {
    requests: Requests<pb::LeaseKeepAliveRequest>,
    connection: Arc<Connection>,
    who: Arc<Identified>,
    end: StreamEnd,
    guard: StreamGuard,
    /// Responses in the order of the requests. An error ends the stream.
    ready: VecDeque<Answer>,
}

impl KeepAlives {
    pub(crate) fn new(
        requests: Requests<pb::LeaseKeepAliveRequest>,
        connection: Arc<Connection>,
        who: Arc<Identified>,
        end: StreamEnd,
        guard: StreamGuard,
    ) -> KeepAlives {
        KeepAlives {
            requests,
            connection,
            who,
            end,
            guard,
            ready: VecDeque::new(),
        }
    }

    pub(crate) fn answers(self) -> impl Stream<Item = Answer> + Send {
        futures::stream::unfold(Some(self), |state| {
            boxed(async move {
                let mut state = state?;
                if state.ready.is_empty() {
                    state.renew().await;
                }
                let Some(answer) = state.ready.pop_front() else {
                    // The client has closed its side of the stream.
                    state.guard.code = Code::Ok;
                    return None;
                };
                match &answer {
                    Ok(_) => Some((answer, Some(state))),
                    Err(status) => {
                        state.guard.code = status.code();
                        Some((answer, None))
                    }
                }
            })
        })
    }

    /// Waits for requests and renews their leases. Leaves `ready` empty when the client has no more
    /// requests.
    async fn renew(&mut self) {
        let next = tokio::select! {
            next = self.requests.next() => next,
            status = &mut self.end => return self.ready.push_back(Err(status)),
            // End the stream at once when its user loses access, without waiting for the next
            // request.
            denied = revoked(&self.connection, &self.who, &LeaseOf) => {
                let node = self.connection.node();
                // With a member, its token keys are removed. Clients should try another member.
                let is_removed = node.state.tenants.members().is_removed(node.identity.member);
                return self.refuse(match is_removed {
                    true => status::failed(Failure::Stopped),
                    false => status::denied(denied),
                });
            }
        };
        let first = match next {
            Some(Ok(wire)) => wire.id,
            Some(Err(status)) => return self.broken(status),
            None => return,
        };
        let mut ids = vec![first];
        let mut broken = None;
        while ids.len() < RENEWED_TOGETHER && broken.is_none() {
            if ids.len() % DECODED_AT_ONCE == 0 {
                tokio::task::yield_now().await;
            }
            match self.requests.next().now_or_never() {
                Some(Some(Ok(wire))) => ids.push(wire.id),
                Some(Some(Err(status))) => broken = Some(status),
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
            renewed = renewer.keep_alive(&self.who.caller, &ids) => renewed,
            status = &mut self.end => Err(status),
        };
        match renewed {
            Ok(answers) => self.ready.extend(answers.into_iter().map(Ok)),
            // Renew one by one, so that a denied lease does not prevent the renewal of those
            // requested before it.
            Err(status) if ids.len() > 1 && status.code() == Code::PermissionDenied => {
                for id in ids {
                    match Renewer::new(&self.connection)
                        .keep_alive(&self.who.caller, &[id])
                        .await
                    {
                        Ok(answers) => self.ready.extend(answers.into_iter().map(Ok)),
                        Err(status) => return self.refuse(status),
                    }
                }
            }
            Err(status) => return self.refuse(status),
        }
        if let Some(status) = broken {
            self.broken(status);
        }
    }

    fn refuse(&mut self, status: Status) {
        let connection = &self.connection;
        CallAudit::new(connection).record_refusal(Rpc::LeaseKeepAlive, &self.who, &status);
        self.ready.push_back(Err(status));
    }

    fn broken(&mut self, status: Status) {
        let metrics = &self.connection.metrics.calls;
        metrics.stream_failed("receive", "lease-keepalive");
        self.ready.push_back(Err(status));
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
        // A renewed lease existed at this revision, even if it is revoked meanwhile.
        let before = self.connection.header();
        let ttls = self.renew_in_parts(caller, ids).await?;
        let after = self.connection.header();
        let metrics = &self.connection.metrics.calls;
        let answers = ids.iter().zip(ttls).map(|(id, ttl)| {
            self.node.state.metrics.lease_renewed();
            pb::LeaseKeepAliveResponse {
                header: Some(if ttl > 0 { before } else { after }),
                id: *id,
                // An unknown or expired lease gets TTL 0 instead of an error
                // (docs/internals/etcd-behaviour.md §3.8).
                ttl,
            }
        });
        let answers: Vec<_> = answers.collect();
        metrics.messages_received(Rpc::LeaseKeepAlive, answers.len() as u64);
        metrics.messages_sent(Rpc::LeaseKeepAlive, answers.len() as u64);
        Ok(answers)
    }

    /// The leader checks permissions on a thread that raft needs. So renewals that check many keys
    /// are split, and each account has one in flight.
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
            let end = Instant::now() + self.node.request_timeout();
            let renewed =
                Box::pin(async move { Renewer::new(&connection).renew(&caller, &part).await });
            ttls.extend(
                self.leader_calls
                    .run_with(Resource::LeaseChecks, end, renewed)
                    .await??,
            );
        }
        Ok(ttls)
    }

    /// Renews leases at the leader, within one request timeout.
    async fn renew(&self, caller: &Caller, ids: &[i64]) -> Result<Vec<i64>, Status> {
        let node = self.node;
        let end = Instant::now() + node.request_timeout();
        let left = || end.saturating_duration_since(Instant::now());
        loop {
            let leader = tokio::time::timeout(left(), leader_of(node)).await;
            let leader = leader.map_err(|_| errors::timed_out(node.timeout_cause()))??;
            let renewed = if leader == node.identity.member {
                let renewed = renew_leases(node, self.tenant, caller, ids);
                let renewed = tokio::time::timeout(left(), renewed).await;
                renewed.unwrap_or_else(|_| Err(errors::timed_out(node.timeout_cause())))
            } else {
                let request = KeepAlive {
                    tenant: self.tenant.id.0,
                    caller: caller_bytes(caller).into(),
                    leases: ids.to_vec(),
                };
                let call = move |node: Arc<Node>, left| async move {
                    node.cluster.net.keep_alive(leader, request, left).await
                };
                self.leader_calls.ask_leader(leader, end, call).await
            };
            match renewed {
                // Renewals are idempotent, so retry with the next leader.
                Err(status) if status::is_not_leader(&status) && left() > Duration::ZERO => {
                    tokio::time::sleep(ASK_AGAIN).await;
                }
                renewed => return renewed,
            }
        }
    }
}
