//! The busy and the quiet client. They never retry: each failure is an error.

use crate::{
    answer::Answer,
    client_thread::ClientThread,
    deployment::Identity,
    error::{BenchError, Result},
    grpc::{CallError, Connection, frame},
    requests::*,
};
use bytes::Bytes;
use holdfast_proto::etcdserverpb::{
    self as pb,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
};
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    ops::Range,
    rc::Rc,
    sync::mpsc,
    time::{Duration, Instant},
};
use tokio::{task::JoinSet, time::interval};

/// The prefix and the number of the keys that lists and guards read.
pub(super) const STORED: &str = "/busy/stored/";
pub(super) const STORED_KEYS: usize = 2_100;

/// In a cluster, this is one for each member.
const CONNECTIONS: usize = 3;

/// Number of keys that puts overwrite in turn.
const PUT_KEYS: usize = 10_000;

/// Values are consecutive parts of this many random bytes, so that compression has no effect.
const RANDOM_BYTES: usize = 4 << 20;

/// What a client sends.
#[derive(Clone, Copy)]
pub(super) struct Workload {
    pub(super) operation: Operation,
    pub(super) value_bytes: usize,
    pub(super) pace: Pace,
}

#[derive(Clone, Copy)]
pub(super) enum Operation {
    Put,
    /// Updates one of `keys` keys if its revision is the last one seen, as Kubernetes does.
    CompareAndPut {
        keys: usize,
    },
    List {
        keys: usize,
    },
    /// Puts a key after comparing the revisions of `keys` other keys.
    GuardedPut {
        keys: usize,
    },
}

#[derive(Clone, Copy)]
pub(super) enum Pace {
    /// A closed loop.
    InFlight(usize),
    /// An open loop: no request waits for an earlier one.
    PerSecond(u32),
}

/// What a client has observed.
#[derive(Default)]
pub(super) struct Record {
    /// The start and the end of each successful request.
    pub(super) requests: Vec<Range<Instant>>,
    pub(super) errors: u64,
    pub(super) first_error: Option<String>,
}

struct Client {
    workload: Workload,
    prefix: String,
    random: Bytes,
    sequence: Cell<usize>,
    /// The keys without an update in flight, with their revisions.
    revisions: RefCell<VecDeque<(String, i64)>>,
    is_stopped: Cell<bool>,
    record: RefCell<Record>,
}

/// Starts a client that writes below an unused `prefix`. Returns when it has connected.
pub(super) fn start(
    identity: &Identity,
    prefix: String,
    workload: Workload,
) -> Result<ClientThread<Record>> {
    let dialers = identity.dialers.clone();
    let (ready, readiness) = mpsc::channel();
    let thread = ClientThread::spawn("client", async move |stop| {
        let mut connections = Vec::new();
        for dialer in dialers.iter().cycle().take(CONNECTIONS) {
            connections.push(with_timeout(Connection::open(dialer)).await?);
        }
        let client = Rc::new(Client {
            workload,
            prefix,
            random: random_value(RANDOM_BYTES + workload.value_bytes),
            sequence: Cell::new(0),
            revisions: RefCell::default(),
            is_stopped: Cell::new(false),
            record: RefCell::default(),
        });
        let _ = ready.send(());
        tokio::join!(client.run(&connections), async {
            let _ = stop.await;
            client.is_stopped.set(true);
        });
        Ok(client.record.take())
    })?;
    match readiness.recv() {
        Ok(()) => Ok(thread),
        Err(_) => thread.stop().and(Err(BenchError::Panicked)),
    }
}

impl Client {
    /// Sends requests until the client is stopped, and waits for the last responses.
    async fn run(self: &Rc<Self>, connections: &[Connection]) {
        let connections = connections.iter().cloned().cycle();
        let mut tasks = JoinSet::new();
        match self.workload.pace {
            Pace::InFlight(count) => {
                for mut connection in connections.take(count) {
                    let client = self.clone();
                    tasks.spawn_local(async move {
                        while !client.is_stopped.get() {
                            client.measure(&mut connection).await;
                        }
                    });
                }
            }
            Pace::PerSecond(rate) => {
                let mut ticks = interval(Duration::from_secs(1) / rate);
                for mut connection in connections.take_while(|_| !self.is_stopped.get()) {
                    ticks.tick().await;
                    let client = self.clone();
                    tasks.spawn_local(async move { client.measure(&mut connection).await });
                }
            }
        }
        tasks.join_all().await;
    }

    async fn measure(&self, connection: &mut Connection) {
        let begin = Instant::now();
        let Err(error) = with_timeout(self.send(connection)).await else {
            self.record
                .borrow_mut()
                .requests
                .push(begin..Instant::now());
            return;
        };
        // A closed connection fails without waiting, so the stop signal would never be read.
        tokio::task::yield_now().await;
        let mut record = self.record.borrow_mut();
        record.errors += 1;
        record.first_error.get_or_insert_with(|| error.to_string());
    }

    async fn send(&self, connection: &mut Connection) -> Result<(), CallError> {
        let number = self.sequence.replace(self.sequence.get() + 1);
        let offset = number * self.workload.value_bytes % RANDOM_BYTES;
        let value = self
            .random
            .slice(offset..offset + self.workload.value_bytes);
        let write = || put(&numbered(&self.prefix, number % PUT_KEYS), &value);
        let stored = |keys| pb::RangeRequest {
            range_end: numbered(STORED, keys).into(),
            ..get(STORED)
        };
        match self.workload.operation {
            Operation::Put => connection.execute(PUT, frame(&write())).await?,
            Operation::CompareAndPut { keys } => {
                let known = (number >= keys).then(|| self.revisions.borrow_mut().pop_front());
                let new = || (numbered(&self.prefix, number), 0);
                let (key, seen) = known.flatten().unwrap_or_else(new);
                let is_unchanged = compare(get(&key), CompareResult::Equal, seen);
                let revision = put_if(connection, is_unchanged, put(&key, &value)).await?;
                self.revisions.borrow_mut().push_back((key, revision));
            }
            Operation::List { keys } => {
                let rpc = connection.rpc(RANGE)?;
                let answer = connection.call(&rpc, &stored(keys), Answer::scan).await?;
                if answer.kvs != keys as u64 {
                    return Err(CallError::Wrong("a list did not return all keys"));
                }
            }
            Operation::GuardedPut { keys } => {
                let all_exist = compare(stored(keys), CompareResult::Greater, 0);
                put_if(connection, all_exist, write()).await?;
            }
        }
        Ok(())
    }
}

/// Compares the `mod_revision` of each key in a range with `revision`.
fn compare(keys: pb::RangeRequest, result: CompareResult, revision: i64) -> pb::Compare {
    pb::Compare {
        result: result.into(),
        target: CompareTarget::Mod.into(),
        key: keys.key,
        range_end: keys.range_end,
        target_union: Some(TargetUnion::ModRevision(revision)),
    }
}

/// Returns the revision of the put. The condition must hold.
async fn put_if(
    connection: &mut Connection,
    condition: pb::Compare,
    write: pb::PutRequest,
) -> Result<i64, CallError> {
    let request = pb::TxnRequest {
        compare: vec![condition],
        ..txn([Request::RequestPut(write)])
    };
    let response: pb::TxnResponse = connection.unary(TXN, &request).await?;
    if !response.succeeded {
        return Err(CallError::Wrong("the comparison of a transaction failed"));
    }
    Ok(response.header.unwrap_or_default().revision)
}
