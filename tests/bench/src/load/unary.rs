//! Loads with one request and one response at a time.

use super::{
    closed_loop::{Seat, Work},
    keyspace::{Dice, Keyspace, Values},
};
use crate::{
    answer::{Answer, Pieces},
    grpc::{CallError, Connection, Inbound, Outbound, Rpc},
};
use holdfast_proto::etcdserverpb as pb;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// Keyspace shared by put, get, count and scan, so that one fill serves all of them.
const SHARED_ROOM: &str = "k";
/// Keyspace that the range load lists.
const LIST_ROOM: &str = "list";
const TXN_ROOM: &str = "txn";

/// Longer than every run, so that no lease expires during it.
const TTL_SECONDS: i64 = 3_600;

pub(super) fn shared_keys(settings: &super::Settings) -> Keyspace {
    Keyspace::new(settings, SHARED_ROOM, settings.keys)
}

fn scan(message: &mut Pieces) -> Result<Answer, crate::answer::Malformed> {
    Answer::scan(message)
}

fn number(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

/// The order in which keys are written.
enum Order {
    Random,
    /// All workers together write each key once.
    Sequential(Arc<AtomicU64>),
}

/// Writes keys of one keyspace.
struct Putter {
    connection: Connection,
    rpc: Rpc,
    keys: Keyspace,
    values: Values,
    dice: Dice,
    order: Order,
}

impl Putter {
    fn new(seat: Seat, room: &str) -> Result<Self, CallError> {
        let mut dice = Dice::new(&seat.settings, seat.worker);
        Ok(Self {
            rpc: seat.connection.rpc("/etcdserverpb.KV/Put")?,
            connection: seat.connection,
            keys: Keyspace::new(&seat.settings, room, seat.settings.keys),
            values: Values::new(&seat.settings, &mut dice),
            dice,
            order: if seat.settings.sequential {
                Order::Sequential(seat.sequence)
            } else {
                Order::Random
            },
        })
    }

    async fn step(&mut self) -> Result<(), CallError> {
        let key = match &self.order {
            Order::Random => self.dice.below(self.keys.keys),
            Order::Sequential(next) => next.fetch_add(1, Ordering::Relaxed) % self.keys.keys,
        };
        let request = pb::PutRequest {
            key: self.keys.key(key),
            value: self.values.pick(&mut self.dice),
            ..Default::default()
        };
        let answer = self.connection.call(&self.rpc, &request, scan).await?;
        if answer.revision == 0 {
            return Err(CallError::Wrong("a put returned no revision"));
        }
        Ok(())
    }
}

/// Puts to the shared keyspace.
pub(super) struct Put(Putter);

impl Work for Put {
    async fn prepare(seat: Seat) -> Result<Self, CallError> {
        Putter::new(seat, SHARED_ROOM).map(Self)
    }

    async fn step(&mut self) -> Result<(), CallError> {
        self.0.step().await
    }
}

/// Puts to the keyspace of the range load.
pub(super) struct ListPut(Putter);

impl Work for ListPut {
    async fn prepare(seat: Seat) -> Result<Self, CallError> {
        Putter::new(seat, LIST_ROOM).map(Self)
    }

    async fn step(&mut self) -> Result<(), CallError> {
        self.0.step().await
    }
}

/// Linearizable reads of single keys.
pub(super) struct Get {
    connection: Connection,
    rpc: Rpc,
    keys: Keyspace,
    dice: Dice,
}

impl Work for Get {
    async fn prepare(seat: Seat) -> Result<Self, CallError> {
        Ok(Self {
            rpc: seat.connection.rpc("/etcdserverpb.KV/Range")?,
            connection: seat.connection,
            keys: shared_keys(&seat.settings),
            dice: Dice::new(&seat.settings, seat.worker),
        })
    }

    async fn step(&mut self) -> Result<(), CallError> {
        let request = pb::RangeRequest {
            key: self.keys.key(self.dice.below(self.keys.keys)),
            ..Default::default()
        };
        let answer = self.connection.call(&self.rpc, &request, scan).await?;
        if answer.kvs != 1 {
            return Err(CallError::Wrong("a get did not find its key"));
        }
        Ok(())
    }
}

/// Reads ranges of the list keyspace.
pub(super) struct List {
    connection: Connection,
    rpc: Rpc,
    request: pb::RangeRequest,
    expected: u64,
}

impl Work for List {
    async fn prepare(seat: Seat) -> Result<Self, CallError> {
        let keys = Keyspace::new(&seat.settings, LIST_ROOM, seat.settings.keys);
        let limit = seat.settings.limit;
        Ok(Self {
            rpc: seat.connection.rpc("/etcdserverpb.KV/Range")?,
            connection: seat.connection,
            request: pb::RangeRequest {
                key: keys.prefix(),
                range_end: keys.end(),
                limit,
                ..Default::default()
            },
            expected: match u64::try_from(limit) {
                Ok(limit) if limit > 0 => limit.min(keys.keys),
                _ => keys.keys,
            },
        })
    }

    async fn step(&mut self) -> Result<(), CallError> {
        let answer = self.connection.call(&self.rpc, &self.request, scan).await?;
        if answer.kvs != self.expected {
            return Err(CallError::Wrong("a range did not return all keys"));
        }
        Ok(())
    }
}

/// Counts all shared keys (`count_only`).
pub(super) struct Count {
    connection: Connection,
    rpc: Rpc,
    request: pb::RangeRequest,
    expected: u64,
}

impl Work for Count {
    async fn prepare(seat: Seat) -> Result<Self, CallError> {
        let keys = shared_keys(&seat.settings);
        Ok(Self {
            rpc: seat.connection.rpc("/etcdserverpb.KV/Range")?,
            connection: seat.connection,
            request: pb::RangeRequest {
                key: keys.prefix(),
                range_end: keys.end(),
                count_only: true,
                ..Default::default()
            },
            expected: keys.keys,
        })
    }

    async fn step(&mut self) -> Result<(), CallError> {
        let answer = self.connection.call(&self.rpc, &self.request, scan).await?;
        if answer.fourth < self.expected {
            return Err(CallError::Wrong("a count is below the number of keys"));
        }
        Ok(())
    }
}

/// The write transaction of a Kubernetes API server: `If mod_revision(key) = seen Then put Else
/// range`. Each worker has separate keys, so that all comparisons succeed, as nearly all do in
/// production.
pub(super) struct CompareAndPut {
    connection: Connection,
    rpc: Rpc,
    keys: Keyspace,
    values: Values,
    dice: Dice,
    /// The index of this worker's first key.
    first: u64,
    /// The last known revision of each key; 0 if the key is unknown.
    revisions: Vec<i64>,
}

impl Work for CompareAndPut {
    async fn prepare(seat: Seat) -> Result<Self, CallError> {
        let mut dice = Dice::new(&seat.settings, seat.worker);
        let own = (seat.settings.keys / number(seat.workers)).max(1);
        let count = usize::try_from(own).unwrap_or(1);
        let mut worker = Self {
            rpc: seat.connection.rpc("/etcdserverpb.KV/Txn")?,
            connection: seat.connection,
            keys: Keyspace::new(&seat.settings, TXN_ROOM, seat.settings.keys),
            values: Values::new(&seat.settings, &mut dice),
            dice,
            first: number(seat.worker) * own,
            revisions: vec![0; count],
        };
        worker.learn().await?;
        Ok(worker)
    }

    async fn step(&mut self) -> Result<(), CallError> {
        let index = usize::try_from(self.dice.below(number(self.revisions.len()))).unwrap_or(0);
        let Some(seen) = self.revisions.get_mut(index) else {
            return Err(CallError::Wrong("a key belongs to another worker"));
        };
        let key = self.keys.key(self.first + number(index));
        let request = pb::TxnRequest {
            compare: vec![pb::Compare {
                result: pb::compare::CompareResult::Equal.into(),
                target: pb::compare::CompareTarget::Mod.into(),
                key: key.clone(),
                target_union: Some(pb::compare::TargetUnion::ModRevision(*seen)),
                ..Default::default()
            }],
            success: vec![pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
                    key: key.clone(),
                    value: self.values.pick(&mut self.dice),
                    ..Default::default()
                })),
            }],
            failure: vec![pb::RequestOp {
                request: Some(pb::request_op::Request::RequestRange(pb::RangeRequest {
                    key,
                    ..Default::default()
                })),
            }],
        };
        let answer = self.connection.call(&self.rpc, &request, scan).await?;
        if answer.second == 0 {
            return Err(CallError::Wrong("the comparison of a transaction failed"));
        }
        *seen = answer.revision;
        Ok(())
    }
}

impl CompareAndPut {
    /// Reads the revisions of keys that an earlier run has written.
    async fn learn(&mut self) -> Result<(), CallError> {
        use prost::Message;

        let rpc = self.connection.rpc("/etcdserverpb.KV/Range")?;
        let request = pb::RangeRequest {
            key: self.keys.key(self.first),
            range_end: self.keys.key(self.first + number(self.revisions.len())),
            ..Default::default()
        };
        let answer = self
            .connection
            .call(&rpc, &request, |message| {
                Ok(pb::RangeResponse::decode(message)?)
            })
            .await?;
        for kv in answer.kvs {
            let position = (0..number(self.revisions.len()))
                .zip(&mut self.revisions)
                .find(|(number, _)| self.keys.key(self.first + number) == kv.key);
            if let Some((_, seen)) = position {
                *seen = kv.mod_revision;
            }
        }
        Ok(())
    }
}

/// Grants leases with ids chosen by the server.
pub(super) struct Grant {
    connection: Connection,
    rpc: Rpc,
}

impl Work for Grant {
    async fn prepare(seat: Seat) -> Result<Self, CallError> {
        Ok(Self {
            rpc: seat.connection.rpc("/etcdserverpb.Lease/LeaseGrant")?,
            connection: seat.connection,
        })
    }

    async fn step(&mut self) -> Result<(), CallError> {
        grant(&mut self.connection, &self.rpc).await.map(drop)
    }
}

async fn grant(connection: &mut Connection, rpc: &Rpc) -> Result<i64, CallError> {
    let request = pb::LeaseGrantRequest {
        ttl: TTL_SECONDS,
        id: 0,
    };
    let answer = connection.call(rpc, &request, scan).await?;
    if answer.second == 0 {
        return Err(CallError::Wrong("a granted lease has no id"));
    }
    Ok(answer.second.cast_signed())
}

/// Renews one lease on one stream, one request at a time.
pub(super) struct KeepAlive {
    outbound: Outbound,
    inbound: Inbound,
    lease: i64,
}

impl Work for KeepAlive {
    async fn prepare(mut seat: Seat) -> Result<Self, CallError> {
        let rpc = seat.connection.rpc("/etcdserverpb.Lease/LeaseGrant")?;
        let lease = grant(&mut seat.connection, &rpc).await?;
        let rpc = seat.connection.rpc("/etcdserverpb.Lease/LeaseKeepAlive")?;
        let mut stream = seat.connection.open_stream(&rpc).await?;
        // Send the first request before waiting for the response headers, because some servers send
        // these only with the first message.
        stream.send(&pb::LeaseKeepAliveRequest { id: lease })?;
        let (outbound, mut inbound) = stream.begin().await?;
        inbound.next(scan).await?.ok_or(CallError::Closed)?;
        Ok(Self {
            outbound,
            inbound,
            lease,
        })
    }

    async fn step(&mut self) -> Result<(), CallError> {
        self.outbound
            .send(&pb::LeaseKeepAliveRequest { id: self.lease })?;
        let answer = self.inbound.next(scan).await?.ok_or(CallError::Closed)?;
        if answer.third == 0 {
            return Err(CallError::Wrong("a lease has expired"));
        }
        Ok(())
    }
}
