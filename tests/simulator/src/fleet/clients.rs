//! Requests of the tenant's root to either cluster: writes, imports, fences and rollbacks.
//!
//! `side` is the number of the cluster, 0 or 1.

use super::cluster::Cluster;
use super::world::{NAME, UID, World};
use bytes::Bytes;
use holdfast_auth::{AuthChange, Caller, KeyRange};
use holdfast_state::request::{DeleteRange, Put};
use holdfast_state::{Alarm, AlarmKind, Command, ImportStep, RollbackPart, RollbackStep};
use holdfast_storage::lease::LeaseRecord;
use holdfast_storage::{Revision, Row};

const LEASE: i64 = 5;
const CORRUPT: Alarm = Alarm {
    member: 1,
    kind: AlarmKind::Corrupt,
};

fn row(main: i64) -> Row {
    Row {
        revision: Revision::first(main),
        key: format!("imported/{main}").into(),
        value: Bytes::from_static(b"v"),
        create_revision: main,
        version: 1,
        lease: main % 2 * LEASE,
        tombstone: false,
        writer: 0,
    }
}

/// The command that sets the fence of a migration, or with `lifts` removes it.
fn fence(lifts: bool) -> Command {
    Command::Import(ImportStep::Fence {
        target: "elsewhere".to_owned(),
        lifts,
    })
}

fn end_of_import() -> Vec<Command> {
    let leases = ImportStep::Leases(vec![(LEASE, LeaseRecord::nearest(60, 0))]);
    [
        ImportStep::Follow { compacted: 0 },
        leases,
        ImportStep::Finish {
            lease_keys_max: 100,
        },
    ]
    .map(Command::Import)
    .to_vec()
}

impl World {
    /// Creates the tenant on side 0, sometimes with a running import, and backs up both sides.
    pub(super) fn create_tenant(&self) {
        self.require(
            self.cluster(0)
                .is_some_and(|first| first.create(NAME, UID).is_ok()),
            "the tenant is not created",
        );
        if self.below(3) == 0 {
            self.request(
                0,
                &Command::Import(ImportStep::Begin {
                    source: "etcd".to_owned(),
                    source_compacted: 0,
                }),
            );
        }
        (0..2).for_each(|side| self.save(side));
    }

    /// Returns whether the command has succeeded.
    fn request(&self, side: usize, command: &Command) -> bool {
        self.commit_pending(side);
        let Some((tenant, _)) = self.tenant(side) else {
            return false;
        };
        let is_done = self
            .apply(side, tenant.id, &Cluster::root(&tenant), command)
            .is_ok();
        self.require(
            !is_done || self.serves(side),
            "a side that must not serve has accepted a command",
        );
        is_done
    }

    fn put(&self, lease: i64) -> Command {
        Command::Put(Put {
            key: self.below(6).to_string().into(),
            value: self.unique_number().to_string().into(),
            lease,
            previous: false,
            keep_value: false,
            keep_lease: false,
        })
    }

    /// Sends random commands as the tenant's root. Many are invalid in the tenant's current state,
    /// and are refused.
    pub(super) fn client_event(&self, side: usize) {
        let Some((tenant, _)) = self.tenant(side) else {
            return;
        };
        let (revision, id) = (tenant.revision(), self.unique_number());
        let commands = match self.below(24) {
            0 => vec![Command::Compact { revision }],
            1 => vec![Command::LeaseGrant { id: LEASE, ttl: 60 }, self.put(LEASE)],
            2 => vec![Command::LeaseRevoke { id: LEASE }],
            3 => vec![Command::Auth(AuthChange::RoleAdd {
                name: id.to_string(),
            })],
            4 => vec![fence(false)],
            5 => vec![Command::RaiseAlarm(CORRUPT)],
            6..=8 => vec![Command::ClearAlarm(CORRUPT), fence(true)],
            9 | 10 => end_of_import(),
            11 => vec![Command::Import(ImportStep::Follow { compacted: 0 })],
            12..=14 => vec![Command::Import(ImportStep::Rows {
                after: Revision::last(revision),
                rows: vec![row(revision + 1)],
                through: revision + 1,
                held_max: 100,
            })],
            15 => {
                let part = RollbackPart {
                    id,
                    number: 0,
                    leases: Vec::new(),
                    rows: vec![row(2)],
                    bytes_max: u64::MAX,
                    lease_keys_max: 100,
                };
                let steps = [
                    RollbackStep::Stage(part),
                    RollbackStep::Commit {
                        id,
                        parts: 1,
                        leases_max: 100,
                    },
                ];
                steps
                    .map(ImportStep::Rollback)
                    .map(Command::Import)
                    .to_vec()
            }
            16 | 17 => vec![Command::DeleteRange(DeleteRange {
                keys: KeyRange::Point(self.below(6).to_string().into()),
                previous: false,
            })],
            _ => vec![self.put(0)],
        };
        for command in commands
            .iter()
            .filter(|command| self.request(side, command))
        {
            let counters = &mut *self.counters.borrow_mut();
            match command {
                Command::Import(ImportStep::Finish { .. }) => counters.imports += 1,
                Command::Import(ImportStep::Rollback(RollbackStep::Commit { .. })) => {
                    counters.rollbacks += 1
                }
                _ => {}
            }
        }
    }

    /// The leader's next step of a rollback. Returns whether there was one.
    pub(super) fn continue_rollback(&self, side: usize) -> bool {
        self.tenant(side).is_some_and(|(tenant, _)| {
            let step = Command::Import(ImportStep::Rollback(RollbackStep::Continue(
                tenant.revision(),
            )));
            tenant.serving.transfers().rollback.is_running()
                && self.apply(side, tenant.id, &Caller::Server, &step).is_ok()
        })
    }

    /// Whether the tenant's root can write after it has ended its own fences, imports and alarms.
    pub(super) fn can_write(&self, side: usize) -> bool {
        for command in [Command::ClearAlarm(CORRUPT), fence(true)]
            .iter()
            .chain(&end_of_import())
        {
            self.request(side, command);
        }
        self.request(side, &self.put(0))
    }
}
