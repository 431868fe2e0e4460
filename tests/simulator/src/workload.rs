//! The requests of simulated clients. A parameter `at` is the client's position in
//! `World::clients`.

use crate::clients::{key, range};
use crate::world::World;
use bytes::Bytes;
use holdfast_auth::{AuthChange, KeyRange, Permission, PermissionKind, ROOT};
use holdfast_state::request::{Compare, DeleteRange, Op, Operand, Put, Relation, Txn};
use holdfast_state::{Alarm, AlarmKind, Command};
use std::collections::VecDeque;

const ROLES: [&str; 3] = ["low", "middle", "high"];
const ROLE_USERS: [&str; 3] = ["ann", "ben", "cay"];

/// Key ranges for the permissions of roles.
fn areas(keys: u64) -> [KeyRange; 5] {
    let span = |from: u64, to: u64| KeyRange::Span {
        start: key(from),
        end: key(to),
    };
    [
        span(0, keys / 2 + 1),
        span(keys / 3, keys * 2 / 3 + 1),
        span(keys / 2, keys + 1),
        KeyRange::Point(key(0)),
        KeyRange::From(Bytes::from_static(b"k")),
    ]
}

/// Commands that create users and roles and enable authentication.
pub(crate) fn founding_users(keys: u64) -> VecDeque<Command> {
    let mut changes = vec![
        AuthChange::UserAdd {
            name: ROOT.into(),
            password: None,
        },
        AuthChange::UserGrantRole {
            user: ROOT.into(),
            role: ROOT.into(),
        },
    ];
    for (at, role) in ROLES.iter().enumerate() {
        changes.push(AuthChange::RoleAdd {
            name: (*role).into(),
        });
        changes.push(AuthChange::RoleGrantPermission {
            role: (*role).into(),
            permission: Some(Permission {
                keys: areas(keys)[at].clone(),
                kind: PermissionKind::ReadWrite,
            }),
        });
    }
    for (at, user) in ROLE_USERS.iter().enumerate() {
        changes.push(AuthChange::UserAdd {
            name: (*user).into(),
            password: None,
        });
        for role in [at, (at + 1) % ROLES.len()] {
            changes.push(AuthChange::UserGrantRole {
                user: (*user).into(),
                role: ROLES[role].into(),
            });
        }
    }
    changes.push(AuthChange::Enable);
    changes.into_iter().map(Command::Auth).collect()
}

impl World {
    /// Sends a random request.
    pub(crate) fn send_random_request(&mut self, at: usize) {
        let is_root = self.clients[at].user == ROOT;
        if is_root && self.plan.auth && self.random.percent(self.plan.auth_percent) {
            let change = self.random_auth_change();
            return self.send_command(at, &Command::Auth(change));
        }
        if self.plan.leases && self.random.percent(self.plan.lease_percent) {
            return self.send_lease_request(at);
        }
        match self.random.below(100) {
            0..=34 => {
                let command = Command::Put(self.random_put(at));
                self.send_command(at, &command);
            }
            35..=49 => {
                let command = Command::Txn(self.random_txn(at));
                self.send_command(at, &command);
            }
            50..=53 => {
                let keys = self.key_range();
                let command = Command::DeleteRange(DeleteRange {
                    keys,
                    previous: self.random.percent(40),
                });
                self.send_command(at, &command);
            }
            54..=70 => {
                let range = self.random_range();
                self.send_range(at, range);
            }
            71..=78 => {
                let range = self.random_range();
                self.read_serializable(at, &range);
            }
            91..=93 if self.plan.compaction && (is_root || !self.plan.auth) => {
                let current = self.oracle().model.revision as u64;
                let back = self.random.around(20);
                let revision = current.saturating_sub(back).max(1) as i64;
                self.send_command(at, &Command::Compact { revision });
            }
            99 if self.plan.alarms && (is_root || !self.plan.auth) => {
                let raised = self.oracle().model.alarms.first().copied();
                let command = match raised {
                    Some(alarm) => Command::ClearAlarm(alarm),
                    None => Command::RaiseAlarm(Alarm {
                        member: self.nodes[0].id,
                        kind: AlarmKind::NoSpace,
                    }),
                };
                self.send_command(at, &command);
            }
            _ => {
                let command = Command::Put(self.random_put(at));
                self.send_command(at, &command);
            }
        }
    }

    fn random_key(&mut self) -> Bytes {
        key(self.random.below(self.plan.keys))
    }

    pub(crate) fn key_range(&mut self) -> KeyRange {
        let (a, b) = (
            self.random.below(self.plan.keys),
            self.random.below(self.plan.keys),
        );
        match self.random.below(8) {
            0 => KeyRange::All,
            1 => KeyRange::From(key(a)),
            2..=4 => KeyRange::Span {
                start: key(a.min(b)),
                end: key(a.max(b) + 1),
            },
            _ => KeyRange::Point(key(a)),
        }
    }

    /// Creates a unique value.
    fn value(&mut self, at: usize) -> Bytes {
        let client = &mut self.clients[at];
        client.sequence += 1;
        let mut value = format!("{at}.{}.", client.sequence).into_bytes();
        if self.plan.long_value_bytes > 0 && self.random.percent(30) {
            let length = self.random.below(self.plan.long_value_bytes) as usize;
            value.resize(value.len() + length, b'x');
        }
        value.into()
    }

    pub(crate) fn random_put(&mut self, at: usize) -> Put {
        let lease = match self.clients[at].leases.last() {
            Some(lease) if self.random.percent(40) => *lease,
            _ => 0,
        };
        Put {
            key: self.random_key(),
            value: self.value(at),
            lease,
            previous: self.random.percent(30),
            keep_value: false,
            keep_lease: false,
        }
    }

    fn random_range(&mut self) -> holdfast_state::request::Range {
        let mut wanted = range(self.key_range());
        if self.random.percent(20) {
            wanted.limit = 1 + self.random.below(3);
        }
        wanted.keys_only = self.random.percent(10);
        wanted.count_only = self.random.percent(10);
        if self.random.percent(25) {
            let current = self.oracle().model.revision as u64;
            wanted.revision = 1 + self.random.below(current + 1) as i64;
        }
        wanted
    }

    /// Creates a random transaction, usually a compare-and-swap as in locks and counters.
    pub(crate) fn random_txn(&mut self, at: usize) -> Txn {
        let first = self.random.below(self.plan.keys);
        let slot = key(first);
        let known = {
            let oracle = self.oracle();
            oracle
                .model
                .get(&slot, oracle.model.revision)
                .map(|row| (row.revision.main, row.value.clone(), row.version))
        };
        let (modified, value, version) = known.unwrap_or_default();
        let operand = match self.random.below(3) {
            0 => Operand::Mod(modified),
            1 => Operand::Version(version),
            _ => Operand::Value(value),
        };
        let compare = Compare {
            keys: KeyRange::Point(slot.clone()),
            relation: *self.random.pick(&[
                Relation::Equal,
                Relation::Equal,
                Relation::Less,
                Relation::NotEqual,
            ]),
            operand,
        };
        let mut put = self.random_put(at);
        put.key = slot.clone();
        let mut success = vec![Op::Put(put)];
        // Use other keys than the one that is written: a transaction may change each key only once.
        if first + 1 < self.plan.keys {
            let rest = KeyRange::Span {
                start: key(first + 1),
                end: key(first + 1 + self.random.below(3)),
            };
            if self.random.percent(30) {
                success.push(Op::DeleteRange(DeleteRange {
                    keys: rest,
                    previous: self.random.percent(50),
                }));
            } else if self.random.percent(40) {
                let mut put = self.random_put(at);
                put.key = key(first + 1);
                success.push(Op::Put(put));
            }
        }
        success.push(Op::Range(range(KeyRange::Point(slot.clone()))));
        let mut failure = vec![Op::Range(range(KeyRange::Point(slot)))];
        if self.random.percent(30) {
            failure.push(Op::Put(self.random_put(at)));
        }
        Txn {
            compares: vec![compare],
            success,
            failure,
        }
    }

    fn send_lease_request(&mut self, at: usize) {
        let leases = &self.clients[at].leases;
        let lease = leases.last().copied();
        match (self.random.below(12), lease) {
            (0..=8, Some(lease)) => self.send_keep_alive(at, lease),
            (9, Some(lease)) => self.send_command(at, &Command::LeaseRevoke { id: lease }),
            _ => {
                let client = &mut self.clients[at];
                client.sequence += 1;
                let id = (at as i64 + 1) * 1_000_000 + client.sequence as i64;
                client.leases.push(id);
                let ttl = self.random.between(1, self.plan.lease_secs_max) as i64;
                self.send_command(at, &Command::LeaseGrant { id, ttl });
            }
        }
    }

    fn random_auth_change(&mut self) -> AuthChange {
        let role = (*self.random.pick(&ROLES)).to_owned();
        let user = (*self.random.pick(&ROLE_USERS)).to_owned();
        let keys = self.random.pick(&areas(self.plan.keys)).clone();
        match self.random.below(12) {
            0..=2 => AuthChange::RoleRevokePermission { role, keys },
            3..=5 => AuthChange::RoleGrantPermission {
                role,
                permission: Some(Permission {
                    keys,
                    kind: *self.random.pick(&[
                        PermissionKind::Read,
                        PermissionKind::Write,
                        PermissionKind::ReadWrite,
                    ]),
                }),
            },
            6..=7 => AuthChange::UserRevokeRole { user, role },
            8..=9 => AuthChange::UserGrantRole { user, role },
            10 => AuthChange::UserChangePassword {
                name: user,
                password: None,
            },
            _ if self.random.percent(50) => AuthChange::UserDelete { name: user },
            _ => AuthChange::UserAdd {
                name: user,
                password: None,
            },
        }
    }
}
