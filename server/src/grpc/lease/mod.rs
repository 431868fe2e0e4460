//! The Lease service.

pub(crate) mod keep_alive;
mod leader;

use super::requirements::LeaseAccess;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::drain::DrainReason;
use crate::calls::errors::{refuse, unexpected_result};
use crate::calls::reader::{ReadFailure, TenantReader};
use crate::calls::stream::{ResponseStream, stream_end_or_drain};
use crate::calls::tasks::boxed;
use crate::calls::work::{LONG_RANGE_BYTES, ReadCost};
use crate::calls::writer::TenantWriter;
use holdfast_api::grpc::status;
use holdfast_auth::{Access, Caller, Denied, KeyRange, Verb};
use holdfast_connections::request_body::RequestStream;
use holdfast_connections::response_body::EncodedResponse;
use holdfast_node::Node;
use holdfast_node::state::lease_renewal;
use holdfast_peer::{LeaseTimes, TimeToLive};
use holdfast_proto::etcdserverpb as pb;
use holdfast_runtime::shares::Resource;
use holdfast_state::{
    Command, CommandResponse, LeaseLife, Refusal, RequestKind, Tenant, caller_bytes,
};
use keep_alive::KeepAliveStream;
use leader::{LEADER_RETRY_DELAY, LeaderCalls, current_leader, not_leader};
use std::sync::Arc;
use std::time::Instant;
use tonic::Status;

/// Maximum number of a lease's keys that the audit log lists individually.
const AUDITED_KEYS_MAX: usize = 1_000;

/// Maximum length of a lease's id in a list of all leases: a field with a message that has one
/// number.
const LEASE_STATUS_BYTES: u64 = 13;

/// The handlers of `etcdserverpb.Lease`.
pub(crate) struct LeaseService<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    node: &'a Node,
    leader_calls: LeaderCalls<'a>,
    reader: TenantReader<'a>,
    writer: TenantWriter<'a>,
}

impl<'a> LeaseService<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        LeaseService {
            connection,
            tenant: &connection.tenant,
            node: connection.node(),
            leader_calls: LeaderCalls::new(connection),
            reader: TenantReader::new(connection),
            writer: TenantWriter::new(connection),
        }
    }

    /// Authorizes and grants a lease.
    pub(crate) async fn grant(
        &self,
        call: &Call<'_>,
        wire: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, Status> {
        let id = match wire.id {
            0 => self.fresh_lease_id(),
            id => id,
        };
        call.audit().set_object(&format!("{id:x}"));
        let command = Command::LeaseGrant {
            id,
            ttl: wire.ttl.max(self.minimum_ttl_secs()),
        };
        let command = call.authorize(command).await?;
        if wire.id != 0 {
            boxed(self.check_id_is_free(command.caller(), id)).await?;
        }
        match self.writer.commit(call, command).await? {
            CommandResponse::LeaseGranted { id, ttl, revision } => Ok(pb::LeaseGrantResponse {
                header: Some(self.connection.header_at(revision)),
                id,
                ttl,
                error: String::new(),
            }),
            _ => Err(unexpected_result()),
        }
    }

    /// Refuses an id that a client has chosen while the previous lease with that id can still be
    /// revoked by the leader: see [`lease_renewal::time_to_live`].
    async fn check_id_is_free(&self, caller: &Caller, id: i64) -> Result<(), Status> {
        if self.ttl_at_leader(caller, id).await?.is_none() {
            return Ok(());
        }
        // The leader may not have applied a revocation that a follower has acknowledged.
        self.connection.linearizable().await?;
        match self.ttl_at_leader(caller, id).await? {
            Some(_) => Err(refuse(Refusal::LeaseExists)),
            None => Ok(()),
        }
    }

    pub(crate) fn lease_revoke(
        &self,
        call: &Call<'_>,
        wire: pb::LeaseRevokeRequest,
    ) -> impl Future<Output = Result<pb::LeaseRevokeResponse, Status>> {
        call.audit().set_object(&format!("{:x}", wire.id));
        async move {
            // Audit the lease's keys as this member knows them now.
            call.audit()
                .set_affected_keys(Verb::Write, || self.keys_of(wire.id));
            let command = Command::LeaseRevoke { id: wire.id };
            let command = call.authorize(command).await?;
            match self.writer.commit(call, command).await? {
                CommandResponse::LeaseRevoked { revision } => Ok(pb::LeaseRevokeResponse {
                    header: Some(self.connection.header_at(revision)),
                }),
                _ => Err(unexpected_result()),
            }
        }
    }

    pub(crate) async fn lease_keep_alive(
        &self,
        call: &Call<'_>,
        requests: RequestStream<pb::LeaseKeepAliveRequest>,
    ) -> Result<ResponseStream<pb::LeaseKeepAliveResponse>, Status> {
        let opened = async {
            call.check_login()?;
            call.authorize(LeaseAccess).await?;
            call.identity().cloned()
        };
        let (identity, guard) = call.open(opened).await?;
        let end = stream_end_or_drain(self.connection, call.wants_leader(), DrainReason::Degraded);
        let responses =
            KeepAliveStream::new(requests, self.connection.clone(), identity, end, guard);
        Ok(Box::pin(responses.into_responses()))
    }

    pub(crate) fn lease_time_to_live(
        &self,
        call: &Call<'_>,
        wire: pb::LeaseTimeToLiveRequest,
    ) -> impl Future<Output = Result<EncodedResponse<pb::LeaseTimeToLiveResponse>, Status>> {
        call.audit().set_object(&format!("{:x}", wire.id));
        async move {
            if wire.keys {
                call.audit().set_related_keys(|| self.keys_of(wire.id));
            }
            let authorized = call.authorize(LeaseAccess).await?;
            self.connection.linearizable().await?;
            let caller = authorized.caller();
            let (id, keys) = (wire.id, wire.keys);
            let cost = match keys {
                true => ReadCost {
                    keys: self.tenant.leases.key_count(id) as u64,
                    bytes: self.tenant.leases.key_bytes(id),
                },
                false => ReadCost::default(),
            };
            // A lease with many or long keys is read on a blocking thread, with memory reserved.
            let (local, reservation) = if cost.is_long() || cost.bytes > LONG_RANGE_BYTES {
                let read = |connection: Arc<Connection>, max_bytes| {
                    let caller = caller.clone();
                    move || match connection.tenant.leases.key_bytes(id) {
                        bytes if bytes > max_bytes => Err(ReadFailure::TooLong(bytes)),
                        _ => Ok(LeaseService::new(&connection).local_lease(&caller, id, keys)?),
                    }
                };
                let (local, reservation) = self.reader.read_long(cost, read).await?;
                (local, Some(reservation))
            } else {
                (self.local_lease(caller, id, keys)?, None)
            };
            // Keys and permissions are replicated; only the leader knows the remaining TTL.
            let time = match local {
                Some((_, keys)) => self
                    .ttl_at_leader(caller, id)
                    .await?
                    .map(|time| (time, keys)),
                None => None,
            };
            let header = Some(self.connection.header());
            let encode = move || {
                EncodedResponse::new(match time {
                    Some((time, keys)) => pb::LeaseTimeToLiveResponse {
                        header,
                        id,
                        ttl: time.remaining_secs,
                        granted_ttl: time.granted_secs,
                        keys: keys.into_iter().map(Into::into).collect(),
                    },
                    // An unknown lease gets a response, not an error
                    // (docs/internals/etcd-behaviour.md §3.8).
                    None => pb::LeaseTimeToLiveResponse {
                        header,
                        id,
                        ttl: -1,
                        granted_ttl: 0,
                        keys: Vec::new(),
                    },
                })
            };
            Ok(match reservation {
                Some(reservation) => self
                    .connection
                    .run_blocking(Resource::ReadThreads, encode)
                    .await?
                    .with_reservation(reservation),
                None => encode(),
            })
        }
    }

    pub(crate) async fn lease_leases(
        &self,
        call: &Call<'_>,
        _: pb::LeaseLeasesRequest,
    ) -> Result<EncodedResponse<pb::LeaseLeasesResponse>, Status> {
        // Refuse while the tenant's keys are incomplete, as in an import: its leases are then
        // incomplete, too.
        call.check_served(RequestKind::Read)?;
        let authorized = call.authorize(LeaseAccess).await?;
        let caller = authorized.caller().clone();
        let leases = self.read_authorized(&caller, |access| {
            Ok(self.tenant.leases.visible_count(access, &caller) as u64)
        })?;
        let cost = ReadCost {
            keys: leases,
            bytes: leases * LEASE_STATUS_BYTES,
        };
        self.reader
            .read_list(cost, move |connection| {
                let tenant = &connection.tenant;
                let leases = LeaseService::new(connection)
                    .read_authorized(&caller, |access| tenant.leases.visible(access, &caller))?;
                Ok(pb::LeaseLeasesResponse {
                    header: Some(connection.header()),
                    leases: leases
                        .into_iter()
                        .map(|id| pb::LeaseStatus { id })
                        .collect(),
                })
            })
            .await
    }

    /// Minimum TTL of a lease: one and a half election timeouts, in whole seconds
    /// (docs/internals/etcd-behaviour.md §3.8).
    fn minimum_ttl_secs(&self) -> i64 {
        let millis = self.node.config.election_timeout.as_millis() * 3 / 2;
        i64::try_from(millis.div_ceil(1000)).unwrap_or(i64::MAX)
    }

    /// Reads leases with permissions that are as recent as the data. Repeats the read if the
    /// permissions have changed meanwhile.
    fn read_authorized<T>(
        &self,
        caller: &Caller,
        read: impl Fn(&Access<'_>) -> Result<T, Denied>,
    ) -> Result<T, Status> {
        loop {
            let auth = self.tenant.auth().clone();
            let result = auth.access(caller).and_then(|access| read(&access));
            // A change replaces this `Arc`, so an equal pointer means that nothing has changed.
            if Arc::ptr_eq(&auth, &self.tenant.auth()) {
                return result.map_err(status::denied);
            }
        }
    }

    /// The lifetime of a lease as this member knows it, and its keys if requested.
    fn local_lease(
        &self,
        caller: &Caller,
        id: i64,
        keys: bool,
    ) -> Result<Option<LeaseLife>, Status> {
        let now = self.node.state.clock.now();
        self.read_authorized(caller, |access| {
            self.tenant
                .leases
                .time_to_live_for(access, caller, id, keys, now)
        })
    }

    /// The keys attached to a lease, for the audit log. Too many are logged as all keys: the caller
    /// is not authorized yet and must not make the server collect a million keys.
    fn keys_of(&self, lease: i64) -> Vec<KeyRange> {
        if self.tenant.leases.key_bytes(lease) > LONG_RANGE_BYTES {
            return vec![KeyRange::All];
        }
        match self.tenant.leases.keys(lease, AUDITED_KEYS_MAX) {
            Some(keys) => {
                let keys = keys.into_iter();
                keys.map(|key| KeyRange::Point(key.into())).collect()
            }
            None => vec![KeyRange::All],
        }
    }

    pub(crate) fn fresh_lease_id(&self) -> i64 {
        loop {
            let id = (rand::random::<u64>() >> 1) as i64;
            if id != 0 && !self.tenant.leases.contains(id) {
                return id;
            }
        }
    }

    /// The remaining TTL of a lease, according to the leader.
    async fn ttl_at_leader(&self, caller: &Caller, id: i64) -> Result<Option<LeaseTimes>, Status> {
        let node = self.node;
        let started_at = Instant::now();
        loop {
            let leader = current_leader(node).await?;
            let response = if leader == node.identity.member {
                let times = lease_renewal::time_to_live(node, self.tenant, id).await;
                if node.raft.status.leads() {
                    Ok(times)
                } else {
                    Err(not_leader())
                }
            } else {
                let request = TimeToLive {
                    tenant: self.tenant.id.0,
                    caller: caller_bytes(caller).into(),
                    lease: id,
                };
                let end = Instant::now() + node.request_timeout();
                let call = move |node: Arc<Node>, remaining| async move {
                    node.cluster
                        .net
                        .time_to_live(leader, request, remaining)
                        .await
                };
                self.leader_calls.call_leader(leader, end, call).await
            };
            match response {
                Err(status)
                    if status::is_not_leader(&status)
                        && started_at.elapsed() < node.request_timeout() =>
                {
                    tokio::time::sleep(LEADER_RETRY_DELAY).await;
                }
                response => return response,
            }
        }
    }
}
