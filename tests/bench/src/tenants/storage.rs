//! The requests for one resource, as Kubernetes' storage layer sends them, with checks of every
//! response.

use super::{
    mix::{EVENT_TTL_SECONDS, LEASE_REUSE_SECONDS, PAGE_KEYS, PAGE_PAUSE, Resource},
    objects::Objects,
    tally::{Tally, Timed},
    values::{Keys, Listed, State, new_value},
};
use crate::{
    grpc::{CallError, Connection, Rpc},
    tls::Dialer,
};
use bytes::{BufMut, Bytes, BytesMut};
use holdfast_proto::etcdserverpb::{
    self as pb, compare::CompareTarget, compare::TargetUnion, request_op::Request,
    response_op::Response,
};
use parking_lot::Mutex;
use prost::Message;
use rand::{SeedableRng, rngs::StdRng};
use std::{
    fmt::Display,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};

/// The end of etcd's message for a read before the compacted revision. Spaces can be encoded.
pub(super) const COMPACTED: &str = "compacted";

const ALL_IN_USE: CallError = CallError::Wrong("none for so long that all objects are in use");

/// Timeout of a request, and of a whole list.
const PATIENCE: Duration = Duration::from_secs(15);

/// What the API server does with a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Update,
    Delete,
    Get,
    List,
}

/// What all resources of a tenant share.
pub(super) struct Shared {
    pub(super) tally: Arc<Tally>,
    /// The revision of the last compaction.
    pub(super) compacted: AtomicI64,
    /// Whether a requested progress notification comes after all events that it covers. In etcd
    /// before 3.4.25 and 3.5.8, it does not always (etcd-io/etcd#15220).
    pub(super) has_exact_progress: bool,
}

/// The storage of one resource of a tenant.
pub(super) struct Storage {
    pub(super) name: String,
    pub(super) resource: &'static Resource,
    pub(super) connection: Connection,
    pub(super) keys: Keys,
    pub(super) objects: Mutex<Objects>,
    pub(super) shared: Arc<Shared>,
    dice: Mutex<StdRng>,
    lease: tokio::sync::Mutex<Option<EventLease>>,
    range: Rpc,
    txn: Rpc,
    lease_grant: Rpc,
}

/// The lease of new events.
struct EventLease {
    id: i64,
    granted: Instant,
}

impl Storage {
    pub(super) async fn open(
        name: String,
        resource: &'static Resource,
        dialer: &Dialer,
        seed: u64,
        shared: Arc<Shared>,
    ) -> Result<Self, CallError> {
        let connection = Connection::open(dialer).await?;
        Ok(Self {
            range: connection.rpc("/etcdserverpb.KV/Range")?,
            txn: connection.rpc("/etcdserverpb.KV/Txn")?,
            lease_grant: connection.rpc("/etcdserverpb.Lease/LeaseGrant")?,
            keys: Keys::new(&name),
            objects: Mutex::default(),
            dice: Mutex::new(StdRng::seed_from_u64(seed)),
            lease: tokio::sync::Mutex::default(),
            name,
            resource,
            connection,
            shared,
        })
    }

    /// Counts an error of this resource.
    pub(super) fn fail(&self, error: &impl Display) {
        self.shared.tally.fail(&self.name, error);
    }

    /// Does one action, and records its latency or its error.
    pub(super) async fn perform(self: Arc<Self>, action: Action) {
        let begin = Instant::now();
        let tally = &self.shared.tally;
        let done = tokio::time::timeout(PATIENCE, self.act(action)).await;
        match done.unwrap_or(Err(CallError::Wrong("none in time"))) {
            // A list records its pages.
            Ok(()) if action == Action::List => {}
            Ok(()) if action == Action::Get => tally.record(Timed::Get, begin.elapsed()),
            Ok(()) => tally.record(Timed::Write, begin.elapsed()),
            Err(error) => {
                self.objects.lock().failed += 1;
                self.fail(&error);
            }
        }
    }

    /// Does one action. If it fails, its object is not used again, because its state is unknown.
    pub(super) async fn act(&self, action: Action) -> Result<(), CallError> {
        match action {
            Action::Create => self.create().await,
            Action::List => self.list(PAGE_PAUSE).await.map(drop),
            Action::Update => {
                let taken = self.objects.lock().take_oldest();
                let (number, state) = taken.ok_or(ALL_IN_USE)?;
                self.update(number, state).await
            }
            Action::Delete | Action::Get => {
                let taken = self.objects.lock().take_any(&mut self.dice.lock());
                let (number, state) = taken.ok_or(ALL_IN_USE)?;
                if action == Action::Get {
                    self.get(number, state).await
                } else {
                    self.delete(number, state).await
                }
            }
        }
    }

    async fn create(&self) -> Result<(), CallError> {
        let lease = if self.resource.expires {
            self.event_lease().await?
        } else {
            0
        };
        let number = self.objects.lock().begin();
        let absent = State {
            revision: 0,
            version: 0,
        };
        let state = self.put(number, absent, lease).await?;
        if self.resource.expires {
            self.objects.lock().will_expire(number);
        } else {
            self.objects.lock().written(number, state);
        }
        Ok(())
    }

    async fn update(&self, number: u64, state: State) -> Result<(), CallError> {
        let state = self.put(number, state, 0).await?;
        self.objects.lock().written(number, state);
        Ok(())
    }

    async fn put(&self, number: u64, state: State, lease: i64) -> Result<State, CallError> {
        let key = self.keys.key(number);
        let put = Request::RequestPut(pb::PutRequest {
            value: new_value(&key, &self.resource.bytes, &mut self.dice.lock()),
            key: key.clone(),
            lease,
            ..Default::default()
        });
        let (revision, response) = self.if_unchanged(key, state, put).await?;
        match response {
            Response::ResponsePut(_) => Ok(State {
                revision,
                version: state.version + 1,
            }),
            _ => Err(CallError::Wrong("the response to a put is of another type")),
        }
    }

    async fn delete(&self, number: u64, state: State) -> Result<(), CallError> {
        let key = self.keys.key(number);
        let delete = Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key.clone(),
            ..Default::default()
        });
        match self.if_unchanged(key, state, delete).await? {
            (revision, Response::ResponseDeleteRange(deleted)) if deleted.deleted == 1 => {
                self.objects.lock().deleted(number, revision);
                Ok(())
            }
            _ => Err(CallError::Wrong("a deletion did not delete one key")),
        }
    }

    /// Sends a transaction that does `request` if the object still has the expected revision.
    /// Returns the revision of the transaction and the response to `request`.
    async fn if_unchanged(
        &self,
        key: Bytes,
        state: State,
        request: Request,
    ) -> Result<(i64, Response), CallError> {
        let get = Request::RequestRange(pb::RangeRequest {
            key: key.clone(),
            ..Default::default()
        });
        let operation = |request| pb::RequestOp {
            request: Some(request),
        };
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                target: CompareTarget::Mod as i32,
                key,
                target_union: Some(TargetUnion::ModRevision(state.revision)),
                ..Default::default()
            }],
            success: vec![operation(request)],
            // Kubernetes sends no alternative if it creates an object.
            failure: (state.revision > 0)
                .then(|| operation(get))
                .into_iter()
                .collect(),
        };
        let mut connection = self.connection.clone();
        let answer = connection
            .call(&self.txn, &txn, |message| {
                Ok(pb::TxnResponse::decode(message)?)
            })
            .await?;
        let revision = answer.header.map_or(0, |header| header.revision);
        if !answer.succeeded {
            return Err(CallError::Wrong("an object was changed by someone else"));
        }
        if revision <= state.revision {
            return Err(CallError::Wrong("a write did not increase the revision"));
        }
        let response = answer.responses.into_iter().next();
        let response = response.and_then(|response| response.response);
        let missing = CallError::Wrong("a transaction has no response");
        Ok((revision, response.ok_or(missing)?))
    }

    async fn get(&self, number: u64, state: State) -> Result<(), CallError> {
        let key = self.keys.key(number);
        let request = pb::RangeRequest {
            key,
            ..Default::default()
        };
        let answer = self.range(&request).await?;
        let [kv] = answer.kvs.as_slice() else {
            return Err(CallError::Wrong("a get did not return one key"));
        };
        let listed = self.keys.read(kv)?;
        if (listed.number, listed.state) != (number, state) {
            return Err(CallError::Wrong("a get did not return the last write"));
        }
        self.objects.lock().put_back(number, state);
        Ok(())
    }

    /// Lists all objects in pages, with a pause between them. Returns the objects and the revision of
    /// the list.
    pub(super) async fn list(&self, pause: Duration) -> Result<(Vec<Listed>, i64), CallError> {
        let first_page = pb::RangeRequest {
            key: self.keys.prefix(),
            range_end: self.keys.end(),
            limit: PAGE_KEYS,
            ..Default::default()
        };
        let mut request = first_page.clone();
        let mut list = Vec::new();
        loop {
            let begin = Instant::now();
            let answer = match self.range(&request).await {
                Err(CallError::Status { message, .. }) if message.ends_with(COMPACTED) => {
                    if request.revision >= self.shared.compacted.load(Ordering::Acquire) {
                        return Err(CallError::Wrong(
                            "another tenant's compaction had an effect",
                        ));
                    }
                    // The list took longer than this tenant's own compaction interval. Clients of
                    // Kubernetes begin again then, too.
                    request = first_page.clone();
                    list.clear();
                    continue;
                }
                answer => answer?,
            };
            let latency = begin.elapsed();
            self.shared.tally.record(Timed::Page, latency);
            if request.revision == 0 {
                request.revision = answer.header.map_or(0, |header| header.revision);
            }
            for kv in &answer.kvs {
                list.push(self.keys.read(kv)?);
            }
            match answer.kvs.last() {
                Some(last) if answer.more => {
                    let mut next = BytesMut::from(last.key.as_ref());
                    next.put_u8(0);
                    request.key = next.freeze();
                }
                None if answer.more => return Err(CallError::Wrong("a page has no keys")),
                _ => break,
            }
            tokio::time::sleep(pause).await;
        }
        self.objects.lock().check(&list, request.revision)?;
        Ok((list, request.revision))
    }

    async fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, CallError> {
        let mut connection = self.connection.clone();
        let read = |message: &mut _| Ok(pb::RangeResponse::decode(message)?);
        connection.call(&self.range, request, read).await
    }

    /// The lease for a new event. Requests that arrive while it is granted wait for it.
    async fn event_lease(&self) -> Result<i64, CallError> {
        let mut lease = self.lease.lock().await;
        if let Some(EventLease { id, granted }) = &*lease
            && granted.elapsed() < Duration::from_secs(LEASE_REUSE_SECONDS.unsigned_abs())
        {
            return Ok(*id);
        }
        let request = pb::LeaseGrantRequest {
            ttl: EVENT_TTL_SECONDS + LEASE_REUSE_SECONDS,
            id: 0,
        };
        let mut connection = self.connection.clone();
        let answer = connection
            .call(&self.lease_grant, &request, |message| {
                Ok(pb::LeaseGrantResponse::decode(message)?)
            })
            .await?;
        if answer.id == 0 || answer.ttl != request.ttl {
            return Err(CallError::Wrong(
                "a lease was granted without id or with another TTL",
            ));
        }
        let id = answer.id;
        // If this were the time of the request, slow servers would have to grant a lease for each
        // event.
        let granted = Instant::now();
        *lease = Some(EventLease { id, granted });
        Ok(id)
    }
}
