//! The Election service. Candidates wait in a [queue of keys](super::key_queue), and the oldest key
//! is the leader's. This leader is a client, and unrelated to raft's.

use super::key_observer::{KeyObserver, KeyWatches};
use super::key_queue::{access, delete, enqueue, if_created_at, put, queue_of, with_etcd_code};
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::unexpected_result;
use crate::calls::reader::TenantReader;
use crate::calls::stream::{ResponseStream, StreamGuard, StreamSlot};
use crate::calls::tasks::boxed;
use crate::grpc::kv::KvService;
use crate::grpc::requirements::check_watched_key;
use bytes::Bytes;
use holdfast_auth::Verb;
use holdfast_connections::response_body::EncodedResponse;
use holdfast_proto::mvccpb::event::EventType;
use holdfast_proto::mvccpb::{Event, KeyValue};
use holdfast_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use holdfast_proto::{Rpc, etcdserverpb as pb};
use holdfast_state::RequestKind;
use prost::Message;
use std::collections::VecDeque;
use std::sync::Arc;
use tonic::Status;

/// The required field `leader` of a request. The policy is checked first, so that an unauthorized
/// caller learns nothing else.
async fn leader_key(call: &Call<'_>, leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    call.check_policy().await?;
    leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

/// The handlers of `v3electionpb.Election`.
pub(crate) struct ElectionService<'a> {
    connection: &'a Arc<Connection>,
    kv: KvService<'a>,
    reader: TenantReader<'a>,
}

impl<'a> ElectionService<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        ElectionService {
            connection,
            kv: KvService::new(connection),
            reader: TenantReader::new(connection),
        }
    }

    pub(crate) async fn campaign(
        &self,
        call: &Call<'_>,
        wire: CampaignRequest,
    ) -> Result<EncodedResponse<CampaignResponse>, Status> {
        let CampaignRequest { name, lease, value } = wire;
        let mut queue_entry =
            enqueue(self.connection, call, name.clone(), lease, Some(value)).await?;
        let leader = LeaderKey {
            name,
            key: queue_entry.key(),
            rev: queue_entry.revision,
            lease: queue_entry.lease,
        };
        queue_entry.wait("election: session is expired").await?;
        // As in etcd, a campaign that finds its key reports the revision before its new value.
        let mut header = queue_entry.header;
        header.revision -= i64::from(header.revision != leader.rev);
        Ok(EncodedResponse::new(CampaignResponse {
            header: Some(header),
            leader: Some(leader),
        }))
    }

    /// Puts a new value into a candidate's key, if the key still has the given create revision.
    async fn replace_value(
        &self,
        call: &Call<'_>,
        leader: &LeaderKey,
        value: Bytes,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        let txn = if_created_at(
            &leader.key,
            leader.rev,
            put(&leader.key, value, leader.lease),
        );
        let txn_response = self.kv.execute_txn(call, txn).await?.decode()?;
        match txn_response.succeeded {
            true => Ok(txn_response.header),
            false => Err(Status::unknown("election: not leader")),
        }
    }

    pub(crate) async fn proclaim(
        &self,
        call: &Call<'_>,
        wire: ProclaimRequest,
    ) -> Result<EncodedResponse<ProclaimResponse>, Status> {
        let leader = leader_key(call, wire.leader).await?;
        let header = self.replace_value(call, &leader, wire.value).await?;
        Ok(EncodedResponse::new(ProclaimResponse { header }))
    }

    pub(crate) async fn resign(
        &self,
        call: &Call<'_>,
        wire: ResignRequest,
    ) -> Result<EncodedResponse<ResignResponse>, Status> {
        let leader = leader_key(call, wire.leader).await?;
        let txn = if_created_at(&leader.key, leader.rev, delete(&leader.key));
        let header = self.kv.execute_txn(call, txn).await?.decode()?.header;
        Ok(EncodedResponse::new(ResignResponse { header }))
    }

    /// Authorizes a call that reads a queue, and waits until its reads are linearizable.
    async fn observer_of(
        &self,
        call: &Call<'_>,
        queue: &pb::RangeRequest,
    ) -> Result<KeyObserver, Status> {
        let needs = call.authorize(access(Verb::Read, queue)?).await?;
        self.connection.linearizable().await?;
        call.check_served(RequestKind::LinearizableRead)?;
        KeyObserver::new(self.connection, call, needs)
    }

    pub(crate) async fn leader(
        &self,
        call: &Call<'_>,
        wire: LeaderRequest,
    ) -> Result<EncodedResponse<LeaderResponse>, Status> {
        let queue = queue_of(&wire.name);
        let (header, [kv]) = self.observer_of(call, &queue).await?.read([queue]).await?;
        Ok(self.reader.respond(LeaderResponse {
            header: Some(header),
            kv: Some(kv.ok_or_else(|| Status::unknown("election: no leader"))?),
        }))
    }

    pub(crate) async fn observe(
        &self,
        call: &Call<'_>,
        wire: LeaderRequest,
    ) -> Result<ResponseStream<LeaderResponse>, Status> {
        let queue = queue_of(&wire.name);
        let opened = async {
            check_watched_key(self.connection, queue.key.len())?;
            self.observer_of(call, &queue).await
        };
        let (observer, guard) = call.open(opened).await.map_err(with_etcd_code)?;
        let leaders = LeaderStream {
            stream: guard.slot(),
            observer,
            queue,
            watches: None,
            leader: None,
            events: VecDeque::new(),
            sent_revision: 0,
            guard,
        };
        Ok(Box::pin(futures::stream::try_unfold(
            leaders,
            |mut leaders| {
                boxed(async move {
                    let next = leaders.next().await;
                    let next = next.inspect_err(|status| leaders.guard.code = status.code());
                    Ok(Some((next.map_err(with_etcd_code)?, leaders)))
                })
            },
        )))
    }
}

/// The state of an `Observe` stream, which sends each new value of the election's leader.
struct LeaderStream {
    observer: KeyObserver,
    queue: pb::RangeRequest,
    /// Watches the leader's key, or the queue while it is empty. `None` if it must be read again.
    watches: Option<KeyWatches>,
    /// The key that is watched.
    leader: Option<Bytes>,
    /// Encoded events of the watch that are not handled yet.
    events: VecDeque<Bytes>,
    /// The modification revision of the last value that was sent.
    sent_revision: i64,
    stream: StreamSlot,
    guard: StreamGuard,
}

impl LeaderStream {
    async fn next(&mut self) -> Result<LeaderResponse, Status> {
        loop {
            if let Some((header, kv)) = self.step().await? {
                self.observer.connection.check_ca()?;
                self.sent_revision = kv.mod_revision;
                let metrics = &self.observer.connection.metrics.calls;
                metrics.count_sent(Rpc::Observe, 1);
                return Ok(LeaderResponse {
                    header: Some(header),
                    kv: Some(kv),
                });
            }
        }
    }

    /// Reads the queue, waits for events, or handles one. Returns a value to send, if any.
    async fn step(&mut self) -> Result<Option<(pb::ResponseHeader, KeyValue)>, Status> {
        // Without a watch, read the current leader, and watch from that revision on.
        let Some(watches) = &mut self.watches else {
            let (header, [kv]) = boxed(self.observer.read([self.queue.clone()])).await?;
            let is_new = |kv: &KeyValue| {
                kv.mod_revision != self.sent_revision || Some(&kv.key) != self.leader.as_ref()
            };
            let unsent = kv.clone().filter(is_new);
            self.watch(kv.map(|kv| kv.key), header.revision);
            return Ok(unsent.map(|kv| (header, kv)));
        };
        let Some(event) = self.events.pop_front() else {
            match watches.next().await? {
                Some(events) => self.events = events.into(),
                None => self.watches = None,
            }
            return Ok(None);
        };
        let event = Event::decode(event).map_err(|_| unexpected_result())?;
        // The leader has left, so the next step reads the queue again.
        if event.r#type() == EventType::Delete {
            self.watches = None;
            return Ok(None);
        }
        let kv = event.kv.ok_or_else(unexpected_result)?;
        // The first key in an empty queue is the new leader's.
        if self.leader.is_none() {
            self.watch(Some(kv.key.clone()), kv.mod_revision);
        }
        Ok(Some((
            self.observer.connection.header_at(kv.mod_revision),
            kv,
        )))
    }

    /// Watches the leader's key after a revision, or the whole queue if there is no leader.
    fn watch(&mut self, leader: Option<Bytes>, after: i64) {
        // A copy, so that the leader's value does not stay in memory.
        self.leader = leader.map(|key| Bytes::copy_from_slice(&key));
        let (key, range_end) = match self.leader.clone() {
            Some(key) => (key, Bytes::new()),
            None => (self.queue.key.clone(), self.queue.range_end.clone()),
        };
        let request = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: after + 1,
            ..pb::WatchCreateRequest::default()
        };
        self.events.clear();
        // Close the old watch before the new one is opened.
        self.watches = None;
        self.watches = Some(self.observer.watch(&self.stream, [request]));
    }
}
