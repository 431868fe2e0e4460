//! Sends the requests of a job, and checks their responses.

use super::{
    record::Class,
    watchers::with_timestamp,
    workload::{Job, Operation, Watches, Workload},
};
use crate::client::{
    grpc::{Connection, Status, frame},
    operations::{KeepAlive, Page, commit, current_revision, grant_lease, read_pages},
    requests::*,
};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use holdfast_harness::wire::{self, CompareOperand, IntoOp};
use holdfast_proto::{
    etcdserverpb::{self as pb, compare::CompareResult},
    mvccpb::KeyValue,
};
use prost::Message;
use std::{
    cell::{Cell, RefCell},
    collections::{HashMap, VecDeque},
    sync::LazyLock,
    time::{Duration, Instant},
};
use tokio::sync::Mutex;

/// Values are random parts of these bytes, so that compression has no effect.
static RANDOM: LazyLock<Bytes> = LazyLock::new(|| random_value(8 << 20));

/// A prime. Steps of this length visit each key once, and not in the order of the keys.
const KEY_STRIDE: usize = 2_654_435_761;

/// The TTL of leases that outlast a measurement.
const LONG_TTL_SECONDS: i64 = 3_600;

/// Kubernetes keeps events for an hour, and uses a lease for a twentieth of that. Here they expire
/// sooner, so that it happens in a run of minutes.
const EXPIRING_TTL_SECONDS: i64 = 60;
const LEASE_REUSE: Duration = Duration::from_secs(3);

/// The keys whose revisions are read in one request.
const REVISIONS_PER_READ: usize = 2_000;

pub(super) struct Sender {
    workload: Workload,
    prefix: String,
    /// Part of the names of created keys, so that a job can run again.
    first_revision: i64,
    sequence: Cell<usize>,
    /// Successful puts. Each causes one event.
    pub(super) puts: Cell<usize>,
    /// The keys without an update in flight, with their revisions.
    idle_keys: RefCell<VecDeque<(String, i64)>>,
    /// The streams without a renewal in flight.
    idle_streams: RefCell<Vec<KeepAlive>>,
    /// The lease of expiring keys, and when it was granted.
    lease: Cell<Option<(i64, Instant)>>,
    /// The revision of the next compaction.
    next_compaction: Mutex<i64>,
}

impl Sender {
    pub(super) async fn new(job: &Job, connection: &mut Connection) -> Result<Self> {
        LazyLock::force(&RANDOM);
        let first_revision = with_timeout(current_revision(connection, &job.prefix)).await?;
        let sender = Self {
            workload: job.workload,
            prefix: job.prefix.clone(),
            first_revision,
            sequence: Cell::new(0),
            puts: Cell::new(0),
            idle_keys: RefCell::default(),
            idle_streams: RefCell::default(),
            lease: Cell::new(None),
            next_compaction: Mutex::new(first_revision),
        };
        if job.workload.operation == Operation::Update {
            sender.read_revisions(connection).await?;
        }
        Ok(sender)
    }

    async fn read_revisions(&self, connection: &mut Connection) -> Result<()> {
        let mut revisions = HashMap::new();
        for first in (0..self.workload.keys).step_by(REVISIONS_PER_READ) {
            let end = self.workload.keys.min(first + REVISIONS_PER_READ);
            let request = pb::RangeRequest {
                keys_only: true,
                ..wire::range(&numbered(&self.prefix, first), &numbered(&self.prefix, end))
            };
            for row in with_timeout(read_pages(connection, request)).await? {
                let row = KeyValue::decode(row)?;
                revisions.insert(row.key, row.mod_revision);
            }
        }
        for key in (0..self.workload.keys).map(|number| self.key(number)) {
            let revision = revisions.get(key.as_bytes()).copied().unwrap_or(0);
            self.idle_keys.borrow_mut().push_back((key, revision));
        }
        Ok(())
    }

    /// The class of this job's requests.
    pub(super) fn class(&self) -> Class {
        match self.workload.operation {
            Operation::Get => Class::Get,
            Operation::List(_) | Operation::Count => Class::List,
            _ => Class::Write,
        }
    }

    /// Performs the operation once.
    pub(super) async fn send(&self, connection: &mut Connection) -> Result<()> {
        let number = self.sequence.replace(self.sequence.get() + 1);
        let keys = self.workload.keys;
        let new_key = || format!("{}new-{}-{number:07}", self.prefix, self.first_revision);
        match self.workload.operation {
            Operation::Put => {
                let request = put(&self.key(number), &self.value());
                connection.execute(PUT, frame(&request)).await?;
                self.puts.update(|count| count + 1);
            }
            Operation::Update => {
                // After a failure, the key's revision is unknown, and it is not used again.
                let idle = self.idle_keys.borrow_mut().pop_front();
                let (key, seen) = idle.context("all keys have an update in flight")?;
                let revision = self.put_if_unchanged(connection, &key, seen, 0).await?;
                self.idle_keys.borrow_mut().push_back((key, revision));
            }
            Operation::CreateAndDelete => {
                let key = new_key();
                let revision = self.put_if_unchanged(connection, &key, 0, 0).await?;
                commit(connection, &if_unchanged(&key, revision, wire::del(&key))).await?;
            }
            Operation::CreateExpiring => {
                let lease = self.shared_lease(connection).await?;
                self.put_if_unchanged(connection, &new_key(), 0, lease)
                    .await?;
            }
            Operation::GuardedPut => self.put_if_all_exist(connection, &new_key()).await?,
            Operation::Get => {
                let page: Page = connection.unary(RANGE, &get(&self.key(number))).await?;
                ensure!(page.rows.len() == 1, "a get did not find its key");
            }
            Operation::List(limit) => {
                let request = pb::RangeRequest {
                    limit,
                    ..self.all_keys()
                };
                let found = read_pages(connection, request).await?.len();
                ensure!(found == keys, "a list returned {found} of {keys} keys");
            }
            Operation::Count => {
                let request = pb::RangeRequest {
                    count_only: true,
                    ..self.all_keys()
                };
                let Page { count, .. } = connection.unary(RANGE, &request).await?;
                ensure!(count == keys as u64, "a count found {count} of {keys} keys");
            }
            Operation::LeaseGrant => {
                grant_lease(connection, LONG_TTL_SECONDS).await?;
            }
            Operation::LeaseKeepAlive => self.renew_lease(connection).await?,
            Operation::Compact => self.compact(connection).await?,
        }
        Ok(())
    }

    fn key(&self, number: usize) -> String {
        numbered(
            &self.prefix,
            number.wrapping_mul(KEY_STRIDE) % self.workload.keys,
        )
    }

    fn all_keys(&self) -> pb::RangeRequest {
        wire::range(&self.prefix, &numbered(&self.prefix, self.workload.keys))
    }

    fn value(&self) -> Bytes {
        let length = self.workload.value_bytes;
        let value = match RANDOM.len().checked_sub(length) {
            Some(last_offset) => {
                let offset = rand::random_range(0..=last_offset);
                RANDOM.slice(offset..offset + length)
            }
            None => random_value(length),
        };
        match self.workload.watches {
            Watches::None => value,
            _ => with_timestamp(&value),
        }
    }

    /// Returns the new revision of the key.
    async fn put_if_unchanged(
        &self,
        connection: &mut Connection,
        key: &str,
        seen: i64,
        lease: i64,
    ) -> Result<i64> {
        let write = pb::PutRequest {
            lease,
            ..put(key, &self.value())
        };
        let revision = commit(connection, &if_unchanged(key, seen, write)).await?;
        ensure!(revision > seen, "a put did not increase the revision");
        self.puts.update(|count| count + 1);
        Ok(revision)
    }

    async fn put_if_all_exist(&self, connection: &mut Connection, key: &str) -> Result<()> {
        let all_exist = pb::Compare {
            range_end: self.all_keys().range_end,
            ..wire::cmp(&self.prefix, CompareResult::Greater, CompareOperand::Mod(0))
        };
        let write = put(key, &self.value()).op();
        commit(connection, &wire::txn(vec![all_exist], vec![write], vec![])).await?;
        self.puts.update(|count| count + 1);
        Ok(())
    }

    async fn shared_lease(&self, connection: &mut Connection) -> Result<i64> {
        if let Some((id, granted)) = self.lease.get()
            && granted.elapsed() < LEASE_REUSE
        {
            return Ok(id);
        }
        let id = grant_lease(connection, EXPIRING_TTL_SECONDS).await?;
        self.lease.set(Some((id, Instant::now())));
        Ok(id)
    }

    async fn renew_lease(&self, connection: &mut Connection) -> Result<()> {
        let idle = self.idle_streams.borrow_mut().pop();
        let stream = if let Some(mut stream) = idle {
            stream.renew().await?;
            stream
        } else {
            let id = grant_lease(connection, LONG_TTL_SECONDS).await?;
            KeepAlive::open(connection, id).await?
        };
        self.idle_streams.borrow_mut().push(stream);
        Ok(())
    }

    /// Like Kubernetes' compactor, writes a key to learn the revision of the next compaction.
    async fn compact(&self, connection: &mut Connection) -> Result<()> {
        let mut next = self.next_compaction.lock().await;
        let revision = *next;
        let marker = wire::put(&self.prefix, &revision.to_string());
        *next = commit(connection, &wire::always(vec![marker.op()])).await?;
        let request = pb::CompactionRequest {
            revision,
            physical: false,
        };
        connection.execute(COMPACT, frame(&request)).await?;
        let older = pb::RangeRequest {
            revision: revision - 1,
            ..get(&self.prefix)
        };
        let read = connection.execute(RANGE, frame(&older)).await;
        ensure!(
            Status::code_of(&read) == Some(Status::OUT_OF_RANGE),
            "a read of a compacted revision was not refused as such"
        );
        Ok(())
    }
}

/// Kubernetes' transaction. If the comparison fails, it reads the key, unless it was to be created.
fn if_unchanged(key: &str, revision: i64, write: impl IntoOp) -> pb::TxnRequest {
    let is_unchanged = wire::cmp(key, CompareResult::Equal, CompareOperand::Mod(revision));
    let read = (revision > 0).then(|| get(key).op());
    wire::txn(vec![is_unchanged], vec![write.op()], Vec::from_iter(read))
}
