//! A simple model of one etcd, with which tests compare the product.
//!
//! It applies commands one after the other, and keeps every row ever written. It uses the product's
//! types of requests and responses, but none of the code that executes or authorizes them.

mod auth;
mod permission;

pub use auth::{AuthModel, ModelCaller, UserModel};

use auth::contains;
use bytes::Bytes;
use holdfast_auth::{Caller, KeyRange};
use holdfast_state::request::{
    Compare, DeleteRange, Op, Operand, Order, Put, Range, Relation, SortTarget, Txn,
};
use holdfast_state::{
    Alarm, AlarmKind, Command, CommandResponse, DeleteResponse, Outcome, PutResponse,
    RangeResponse, Refusal, StepResponse, TxnResponse,
};
use holdfast_storage::{Revision, Row};
use std::collections::{BTreeMap, BTreeSet};

/// The contents of one tenant.
#[derive(Clone)]
pub struct Model {
    /// The current revision.
    pub revision: i64,
    /// The revision of the last compaction, or -1.
    pub compacted: i64,
    /// All rows ever written, in order.
    pub rows: Vec<Row>,
    /// For each key, the positions of its rows in `rows`.
    positions: BTreeMap<Bytes, Vec<usize>>,
    /// Every revision that was compacted.
    pub marks: BTreeSet<i64>,
    /// The TTL of each lease, by its id.
    pub leases: BTreeMap<i64, i64>,
    /// The owners of the leases that have one.
    owners: BTreeMap<i64, Bytes>,
    /// The active alarms.
    pub alarms: BTreeSet<Alarm>,
    /// The users and roles.
    pub auth: AuthModel,
    /// Whether leases belong to their creators.
    pub lease_ownership: bool,
}

impl Default for Model {
    fn default() -> Model {
        Model {
            revision: 1,
            compacted: -1,
            rows: Vec::new(),
            positions: BTreeMap::new(),
            marks: BTreeSet::new(),
            leases: BTreeMap::new(),
            owners: BTreeMap::new(),
            alarms: BTreeSet::new(),
            auth: AuthModel::default(),
            lease_ownership: false,
        }
    }
}

impl Model {
    /// The row of a key, if the key exists at revision `at`.
    pub fn get(&self, key: &[u8], at: i64) -> Option<&Row> {
        let positions = self.positions.get(key)?;
        let written = positions.partition_point(|row| self.rows[*row].revision.main <= at);
        Some(&self.rows[*positions[..written].last()?]).filter(|row| !row.tombstone)
    }

    /// The rows of the keys in a range that exist at revision `at`, in key order.
    pub fn select(&self, keys: &KeyRange, at: i64) -> Vec<&Row> {
        let inside = self.positions.keys().filter(|key| contains(keys, key));
        inside.filter_map(|key| self.get(key, at)).collect()
    }

    /// The previous value in the event of a row: the key as it was before the transaction. The
    /// creation of a key replaces nothing.
    pub fn replaced_by(&self, row: &Row) -> Option<&Row> {
        let is_created = !row.tombstone && row.create_revision == row.revision.main;
        self.get(&row.key, row.revision.main - 1)
            .filter(|_| !is_created)
    }

    /// The keys of a lease, in order.
    pub fn attached(&self, lease: i64) -> Vec<Vec<u8>> {
        let all = self.select(&KeyRange::All, self.revision);
        let with_lease = all.into_iter().filter(|row| row.lease == lease);
        with_lease.map(|row| row.key.to_vec()).collect()
    }

    /// The rows that must be kept after the compaction (docs/internals/etcd-behaviour.md §3.6), in
    /// the order of their revisions.
    pub fn kept(&self) -> Vec<&Row> {
        let is_kept = |row: &&Row| {
            let replaced = self.rows.iter().any(|other| {
                other.key == row.key
                    && other.revision > row.revision
                    && other.revision.main <= self.compacted
            });
            let main = row.revision.main;
            main > self.compacted || !replaced && (!row.tombstone || main == self.compacted)
        };
        self.rows.iter().filter(is_kept).collect()
    }

    /// Applies a command of the server itself.
    pub fn apply(&mut self, command: &Command) -> Outcome {
        self.apply_by(&Caller::Server, command)
    }

    /// Applies a command, and returns the expected outcome.
    #[expect(clippy::too_many_lines, reason = "one case after the other")]
    pub fn apply_by(&mut self, caller: &Caller, command: &Command) -> Outcome {
        self.permit(caller, command)?;
        let raised = |kind| self.alarms.iter().any(|alarm| alarm.kind == kind);
        let about_alarms = matches!(
            command,
            Command::RaiseAlarm(_)
                | Command::ClearAlarm(_)
                | Command::Auth(_)
                | Command::PublishTokenKey { .. }
        );
        let checkpoint = matches!(command, Command::LeaseCheckpoint(_));
        if raised(AlarmKind::Corrupt) && !about_alarms && !checkpoint {
            return Err(Refusal::Corrupt);
        }
        let grows = match command {
            Command::Put(_) | Command::LeaseGrant { .. } => true,
            Command::Txn(txn) => has_put(txn),
            _ => false,
        };
        if raised(AlarmKind::NoSpace) && grows {
            return Err(Refusal::NoSpace);
        }
        match command {
            Command::Put(put) => {
                self.check_put(put)?;
                let mut writer = Writer::new(self);
                Ok(CommandResponse::Put(writer.put(put)))
            }
            Command::DeleteRange(delete) => {
                let mut writer = Writer::new(self);
                Ok(CommandResponse::Delete(writer.delete(delete)))
            }
            Command::Txn(txn) => {
                let choice = self.choose(txn);
                self.check(txn, &choice)?;
                let mut writer = Writer::new(self);
                Ok(CommandResponse::Txn(writer.txn(txn, &choice)))
            }
            Command::Compact { revision } => {
                if *revision <= self.compacted {
                    return Err(Refusal::Compacted);
                }
                if *revision > self.revision {
                    return Err(Refusal::FutureRevision);
                }
                self.compacted = *revision;
                self.marks.insert(*revision);
                Ok(CommandResponse::Compacted {
                    revision: self.revision,
                })
            }
            Command::LeaseGrant { id, ttl } => {
                if self.leases.contains_key(id) {
                    return Err(Refusal::LeaseExists);
                }
                self.leases.insert(*id, *ttl);
                if let Some(owner) = caller.owner() {
                    self.owners.insert(*id, owner);
                }
                Ok(CommandResponse::LeaseGranted {
                    id: *id,
                    ttl: *ttl,
                    revision: self.revision,
                })
            }
            Command::LeaseRevoke { id } => {
                self.leases.remove(id).ok_or(Refusal::LeaseNotFound)?;
                self.owners.remove(id);
                let keys = self.attached(*id);
                let mut writer = Writer::new(self);
                for key in keys {
                    writer.delete(&DeleteRange {
                        keys: KeyRange::Point(key.into()),
                        previous: false,
                    });
                }
                Ok(CommandResponse::LeaseRevoked {
                    revision: self.revision,
                })
            }
            Command::Auth(change) => {
                self.auth.apply(change)?;
                Ok(CommandResponse::Done {
                    alarms: vec![],
                    revision: self.revision,
                })
            }
            Command::LeaseCheckpoint(_) => Ok(CommandResponse::Done {
                alarms: vec![],
                revision: self.revision,
            }),
            Command::RaiseAlarm(alarm) => {
                self.alarms.insert(*alarm);
                Ok(CommandResponse::Done {
                    alarms: vec![*alarm],
                    revision: self.revision,
                })
            }
            Command::ClearAlarm(alarm) => Ok(CommandResponse::Done {
                alarms: if self.alarms.remove(alarm) {
                    vec![*alarm]
                } else {
                    vec![]
                },
                revision: self.revision,
            }),
            Command::Verify(_) | Command::PublishTokenKey { .. } => Ok(CommandResponse::Done {
                alarms: vec![],
                revision: 0,
            }),
            Command::EnableLeaseOwnership => {
                self.lease_ownership = true;
                Ok(CommandResponse::Done {
                    alarms: vec![],
                    revision: self.revision,
                })
            }
            // They belong to no tenant: `storage/state/tests/membership.rs` has their model.
            Command::MemberAdd { .. }
            | Command::MemberPromote { .. }
            | Command::MemberRemove { .. }
            | Command::MemberUpdate { .. }
            | Command::MemberPublish { .. }
            | Command::MemberKey { .. }
            | Command::Tenant(_)
            | Command::Import(_)
            | Command::SetClientCas(..)
            | Command::SetOptionalCertificates(..) => {
                panic!("a command of the whole group: {command:?}")
            }
        }
    }

    /// Chooses the arm that runs, and those of the transactions nested in it, all on the current
    /// state.
    fn choose(&self, txn: &Txn) -> Choice {
        let success = txn.compares.iter().all(|compare| self.holds(compare));
        let arm = if success { &txn.success } else { &txn.failure };
        let nested = arm.iter().map(|op| match op {
            Op::Txn(inner) => Some(self.choose(inner)),
            _ => None,
        });
        Choice {
            success,
            nested: nested.collect(),
        }
    }

    fn holds(&self, compare: &Compare) -> bool {
        let found = self.select(&compare.keys, self.revision);
        let relates = |ordering: std::cmp::Ordering| match compare.relation {
            Relation::Equal => ordering.is_eq(),
            Relation::NotEqual => ordering.is_ne(),
            Relation::Greater => ordering.is_gt(),
            Relation::Less => ordering.is_lt(),
        };
        if found.is_empty() {
            return match &compare.operand {
                Operand::Value(_) => false,
                Operand::Version(n) | Operand::Create(n) | Operand::Mod(n) | Operand::Lease(n) => {
                    relates(0.cmp(n))
                }
            };
        }
        found.iter().all(|row| {
            relates(match &compare.operand {
                Operand::Value(value) => row.value.cmp(value),
                Operand::Version(n) => row.version.cmp(n),
                Operand::Create(n) => row.create_revision.cmp(n),
                Operand::Mod(n) => row.revision.main.cmp(n),
                Operand::Lease(n) => row.lease.cmp(n),
            })
        })
    }

    fn check(&self, txn: &Txn, choice: &Choice) -> Result<(), Refusal> {
        for (op, nested) in choice.arm(txn).iter().zip(&choice.nested) {
            match op {
                Op::Range(range) if range.revision > self.revision => {
                    return Err(Refusal::FutureRevision);
                }
                Op::Range(range) if range.revision != 0 && range.revision < self.compacted => {
                    return Err(Refusal::Compacted);
                }
                Op::Range(_) | Op::DeleteRange(_) => {}
                Op::Put(put) => self.check_put(put)?,
                Op::Txn(inner) => self.check(inner, nested.as_ref().unwrap())?,
            }
        }
        Ok(())
    }

    fn check_put(&self, put: &Put) -> Result<(), Refusal> {
        if put.lease != 0 && !self.leases.contains_key(&put.lease) {
            return Err(Refusal::LeaseNotFound);
        }
        if (put.keep_value || put.keep_lease) && self.get(&put.key, self.revision).is_none() {
            return Err(Refusal::KeyNotFound);
        }
        Ok(())
    }

    /// A range outside of a transaction.
    pub fn range(&self, range: &Range) -> Result<RangeResponse, Refusal> {
        if range.revision > self.revision {
            return Err(Refusal::FutureRevision);
        }
        if range.revision > 0 && range.revision < self.compacted {
            return Err(Refusal::Compacted);
        }
        Ok(self.read(range))
    }

    /// A transaction that only reads.
    pub fn read_txn(&self, txn: &Txn) -> Result<TxnResponse, Refusal> {
        let choice = self.choose(txn);
        self.check(txn, &choice)?;
        let steps = choice.arm(txn).iter().map(|op| match op {
            Op::Range(range) => StepResponse::Range(self.read(range)),
            _ => unreachable!("only reads are read"),
        });
        Ok(TxnResponse {
            revision: self.revision,
            succeeded: choice.success,
            steps: steps.collect(),
        })
    }

    fn read(&self, range: &Range) -> RangeResponse {
        self.read_at(range, self.revision)
    }

    /// The response of a member that has only reached the revision `current`. The revision of the
    /// request is not checked.
    pub fn read_at(&self, range: &Range, current: i64) -> RangeResponse {
        let at = if range.revision > 0 {
            range.revision
        } else {
            current
        };
        let all = self.select(&range.keys, at);
        let mut response = RangeResponse {
            revision: current,
            count: all.len() as u64,
            ..RangeResponse::default()
        };
        if range.count_only {
            return response;
        }
        let limit = if range.limit == 0 {
            usize::MAX
        } else {
            range.limit as usize
        };
        let filter = range.filter;
        let admits = |row: &Row| {
            (filter.min_mod == 0 || row.revision.main >= filter.min_mod)
                && (filter.max_mod == 0 || row.revision.main <= filter.max_mod)
                && (filter.min_create == 0 || row.create_revision >= filter.min_create)
                && (filter.max_create == 0 || row.create_revision <= filter.max_create)
        };
        let mut rows: Vec<Row> = all
            .iter()
            .copied()
            .filter(|row| admits(row))
            .cloned()
            .collect();
        let filtered = filter.is_set();
        let by = |rows: &mut Vec<Row>, target: SortTarget, descending: bool| {
            // etcd does not define the order of equal elements. Here they stay in key order, in
            // both directions.
            rows.sort_by(|a, b| {
                let ordering = match target {
                    SortTarget::Key => a.key.cmp(&b.key),
                    SortTarget::Version => a.version.cmp(&b.version),
                    SortTarget::Create => a.create_revision.cmp(&b.create_revision),
                    SortTarget::Mod => a.revision.main.cmp(&b.revision.main),
                    SortTarget::Value => a.value.cmp(&b.value),
                };
                if descending {
                    ordering.reverse()
                } else {
                    ordering
                }
            });
        };
        let mut by_value = false;
        match range.order {
            Order::Natural => {}
            Order::SortedPrefix(target) => {
                if !filtered {
                    rows.truncate(limit.saturating_add(1));
                }
                by(&mut rows, target, false);
                by_value = target == SortTarget::Value;
            }
            Order::Sorted { target, descending } => {
                by(&mut rows, target, descending);
                by_value = target == SortTarget::Value;
            }
        }
        response.more = rows.len() > limit;
        rows.truncate(limit);
        if range.keys_only {
            for row in &mut rows {
                row.value = Bytes::new();
                if !by_value {
                    row.lease = 0;
                }
            }
        }
        response.rows = rows;
        response
    }
}

/// Which branch (arm) of a transaction runs, and the same for its nested transactions.
struct Choice {
    success: bool,
    /// One per step of the arm.
    nested: Vec<Option<Choice>>,
}

impl Choice {
    fn arm<'t>(&self, txn: &'t Txn) -> &'t [Op] {
        if self.success {
            &txn.success
        } else {
            &txn.failure
        }
    }
}

fn has_put(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Put(_) => true,
        Op::Txn(inner) => has_put(inner),
        _ => false,
    })
}

/// One transaction.
struct Writer<'m> {
    model: &'m mut Model,
    next: Revision,
}

impl Writer<'_> {
    fn new(model: &mut Model) -> Writer<'_> {
        let next = Revision {
            main: model.revision + 1,
            sub: 0,
        };
        Writer { model, next }
    }

    fn push(&mut self, mut row: Row) {
        row.revision = self.next;
        self.next.sub += 1;
        self.model.revision = self.next.main;
        let positions = self.model.positions.entry(row.key.clone()).or_default();
        positions.push(self.model.rows.len());
        self.model.rows.push(row);
    }

    fn put(&mut self, put: &Put) -> PutResponse {
        let before = self.model.get(&put.key, self.model.revision).cloned();
        let row = Row {
            revision: self.next,
            key: put.key.clone(),
            value: match &before {
                Some(before) if put.keep_value => before.value.clone(),
                _ => put.value.clone(),
            },
            create_revision: before
                .as_ref()
                .map_or(self.next.main, |row| row.create_revision),
            version: before.as_ref().map_or(1, |row| row.version + 1),
            lease: match &before {
                Some(before) if put.keep_lease => before.lease,
                _ => put.lease,
            },
            tombstone: false,
            writer: 0,
        };
        self.push(row);
        PutResponse {
            revision: self.model.revision,
            previous: before.filter(|_| put.previous),
        }
    }

    fn delete(&mut self, delete: &DeleteRange) -> DeleteResponse {
        let gone = self.model.select(&delete.keys, self.model.revision);
        let gone: Vec<Row> = gone.into_iter().cloned().collect();
        for row in &gone {
            self.push(Row {
                revision: self.next,
                key: row.key.clone(),
                value: Bytes::new(),
                create_revision: 0,
                version: 0,
                lease: 0,
                tombstone: true,
                writer: 0,
            });
        }
        DeleteResponse {
            revision: self.model.revision,
            deleted: gone.len() as u64,
            previous: if delete.previous { gone } else { vec![] },
        }
    }

    fn txn(&mut self, txn: &Txn, choice: &Choice) -> TxnResponse {
        let steps = choice
            .arm(txn)
            .iter()
            .zip(&choice.nested)
            .map(|(op, nested)| match op {
                Op::Range(range) => StepResponse::Range(self.model.read(range)),
                Op::Put(put) => StepResponse::Put(self.put(put)),
                Op::DeleteRange(delete) => StepResponse::Delete(self.delete(delete)),
                Op::Txn(inner) => StepResponse::Txn(self.txn(inner, nested.as_ref().unwrap())),
            });
        let steps = steps.collect();
        TxnResponse {
            revision: self.model.revision,
            succeeded: choice.success,
            steps,
        }
    }
}
