//! Generates random changes, callers and requests from one seed.

use super::{OwnedRequiredRole, Request};
use holdfast_auth::{
    AuthChange, Caller, KeyRange, PasswordHash, Permission, PermissionKind, Policy, TokenEpochs,
    UserId, Verb,
};
use holdfast_model::AuthModel;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

/// Letters of the keys in ranges, including the smallest and the greatest byte.
const ALPHABET: [u8; 4] = [0, b'a', b'b', 0xff];
/// Maximum letters of a key.
const KEY_LETTERS_MAX: usize = 3;

const USERS: [&str; 5] = ["root", "ada", "bob", "cleo", "dan"];
const ROLES: [&str; 6] = ["root", "r1", "r2", "r3", "r4", "r5"];
const HASHES: [&str; 2] = [
    "$2a$10$N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy",
    "$argon2id$v=19$m=19456,t=2,p=1$c29tZXNhbHRzb21lc2FsdA$MTIzNDU2Nzg5MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTI",
];

pub(crate) struct Generator {
    random: StdRng,
}

/// A change that may depend on the state to which it is applied.
pub(crate) enum Step {
    Change(AuthChange),
    /// Revokes an existing permission, given by the index of its role and its own index.
    Revoke(usize, usize),
    /// Upgrades the password of an existing user, given by its index, with a current or stale
    /// credential.
    Upgrade(usize, bool, PasswordHash),
}

impl Step {
    /// The change that this step means in the state of `model`.
    pub(crate) fn make(self, model: &AuthModel) -> AuthChange {
        match self {
            Step::Change(change) => change,
            Step::Revoke(role, permission) => {
                let roles: Vec<_> = model
                    .roles
                    .iter()
                    .filter(|(_, held)| !held.is_empty())
                    .collect();
                let Some((name, held)) = roles.get(role % roles.len().max(1)) else {
                    return AuthChange::Disable;
                };
                AuthChange::RoleRevokePermission {
                    role: name.to_string(),
                    keys: held[permission % held.len()].keys.clone(),
                }
            }
            Step::Upgrade(user, now, password) => {
                let user = model.users.values().nth(user);
                let (id, credential) = user.map_or((7, 7), |user| (user.id, user.credential));
                AuthChange::UpgradePassword {
                    user: UserId(id),
                    credential: if now { credential } else { credential + 1 },
                    password,
                }
            }
        }
    }
}

impl Generator {
    pub(crate) fn new(seed: u64) -> Generator {
        Generator {
            random: StdRng::seed_from_u64(seed),
        }
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.random.random_range(0..100) < percent
    }

    fn one_of<'a>(&mut self, list: &[&'a str]) -> &'a str {
        list[self.random.random_range(0..list.len())]
    }

    /// Initial users and roles, so that most later changes refer to existing names. Authentication
    /// is usually enabled.
    pub(crate) fn initial_steps(&mut self) -> Vec<Step> {
        let mut changes = Vec::new();
        for name in USERS {
            changes.push(AuthChange::UserAdd {
                name: name.to_owned(),
                password: self.password(),
            });
        }
        for name in &ROLES[1..] {
            changes.push(AuthChange::RoleAdd {
                name: name.to_string(),
            });
            for _ in 0..self.random.random_range(0..16) {
                changes.push(AuthChange::RoleGrantPermission {
                    role: name.to_string(),
                    permission: Some(self.permission()),
                });
            }
        }
        for user in &USERS[1..] {
            for _ in 0..self.random.random_range(1..5) {
                changes.push(AuthChange::UserGrantRole {
                    user: user.to_string(),
                    role: self.one_of(&ROLES[1..]).to_owned(),
                });
            }
        }
        changes.push(AuthChange::UserGrantRole {
            user: "root".to_owned(),
            role: "root".to_owned(),
        });
        if self.chance(90) {
            changes.push(AuthChange::Enable);
        }
        changes.into_iter().map(Step::Change).collect()
    }

    pub(crate) fn random_step(&mut self) -> Step {
        let change = match self.random.random_range(0..100) {
            0..2 => AuthChange::Disable,
            2..20 => AuthChange::Enable,
            20..27 => AuthChange::UserAdd {
                name: self.user(),
                password: self.password(),
            },
            27..30 => AuthChange::UserDelete { name: self.user() },
            30..34 => AuthChange::UserChangePassword {
                name: self.user(),
                password: self.password(),
            },
            // Lets authentication be enabled again.
            34..37 => AuthChange::UserGrantRole {
                user: "root".to_owned(),
                role: "root".to_owned(),
            },
            37..46 => AuthChange::UserGrantRole {
                user: self.user(),
                role: self.role(),
            },
            46..51 => AuthChange::UserRevokeRole {
                user: self.user(),
                role: self.role(),
            },
            51..57 => AuthChange::RoleAdd { name: self.role() },
            57..59 => AuthChange::RoleDelete { name: self.role() },
            59..84 => AuthChange::RoleGrantPermission {
                role: self.role(),
                permission: self.chance(98).then(|| self.permission()),
            },
            84..87 => AuthChange::RoleRevokePermission {
                role: self.role(),
                keys: self.keys(),
            },
            87..97 => {
                let mut position = || self.random.random_range(0..1000);
                return Step::Revoke(position(), position());
            }
            _ => {
                let user = self.random.random_range(0..USERS.len());
                let now = self.chance(70);
                let password = PasswordHash::parse(HASHES[1]).unwrap();
                return Step::Upgrade(user, now, password);
            }
        };
        Step::Change(change)
    }

    /// A user name, which is sometimes invalid.
    fn user(&mut self) -> String {
        match self.random.random_range(0..100) {
            0 => String::new(),
            1 => "x".repeat(257),
            2 => "two\nlines".to_owned(),
            _ => self.one_of(&USERS).to_owned(),
        }
    }

    fn role(&mut self) -> String {
        match self.random.random_range(0..100) {
            0 => String::new(),
            1 => "x".repeat(257),
            2 => "\u{7f}".to_owned(),
            // Sometimes `root`, otherwise another role.
            3..6 => "root".to_owned(),
            _ => self.one_of(&ROLES[1..]).to_owned(),
        }
    }

    fn password(&mut self) -> Option<PasswordHash> {
        let text = HASHES[self.random.random_range(0..HASHES.len())];
        self.chance(80).then(|| PasswordHash::parse(text).unwrap())
    }

    fn permission(&mut self) -> Permission {
        let kind = match self.random.random_range(0..3) {
            0 => PermissionKind::Read,
            1 => PermissionKind::Write,
            _ => PermissionKind::ReadWrite,
        };
        // Small adjacent ranges often grant together what none of them grants alone. The other
        // cases cover all remaining shapes.
        let keys = if self.chance(60) {
            let start = self.word();
            let end = successor(&start);
            KeyRange::from_pair(start.into(), end.into())
        } else {
            self.keys()
        };
        Permission { keys, kind }
    }

    /// Short words are the most frequent, so that ranges often meet.
    fn word(&mut self) -> Vec<u8> {
        let length = match self.random.random_range(0..100) {
            0..3 => 0,
            3..45 => 1,
            45..80 => 2,
            _ => KEY_LETTERS_MAX,
        };
        let mut letter = || ALPHABET[self.random.random_range(0..ALPHABET.len())];
        (0..length).map(|_| letter()).collect()
    }

    fn keys(&mut self) -> KeyRange {
        let start = self.word();
        let end = match self.random.random_range(0..100) {
            0..30 => Vec::new(),
            30..36 => vec![0],
            // The next key, and the next word of the same length: gaps of a single key.
            36..44 => [&start[..], &[0]].concat(),
            44..56 => successor(&start),
            56..70 => successor(&successor(&start)),
            _ => self.word(),
        };
        match self.random.random_range(0..100) {
            0..2 => KeyRange::All,
            2..10 => KeyRange::from_pair(start.into(), end.into()),
            // Most ranges have their ends in order.
            _ if !end.is_empty() && end != [0] && end < start => {
                KeyRange::from_pair(end.into(), start.into())
            }
            _ => KeyRange::from_pair(start.into(), end.into()),
        }
    }

    pub(crate) fn policy(&mut self) -> Policy {
        match self.random.random_range(0..100) {
            0..7 => Policy::Public,
            7..12 => Policy::Authenticated,
            12..15 => Policy::TenantAdmin,
            15..17 => Policy::PlatformAdmin,
            _ => Policy::KeyScoped,
        }
    }

    /// Usually an existing user, with a certificate or a mostly fresh token. Sometimes the ID of a
    /// deleted user.
    pub(crate) fn caller(&mut self, model: &AuthModel) -> Caller {
        match self.random.random_range(0..100) {
            0..2 => Caller::Server,
            2..5 => Caller::Anonymous,
            5..25 => {
                let count = self.random.random_range(0..4);
                let roles: Vec<Arc<str>> = (0..count).map(|_| self.role().into()).collect();
                Caller::External {
                    subject: if self.chance(97) { "guest" } else { "" }.into(),
                    roles: roles.into(),
                }
            }
            _ => {
                let position = self.random.random_range(0..USERS.len());
                let known = model.users.values().nth(position);
                let id = match known {
                    Some(user) if self.chance(97) => user.id,
                    _ => self.random.random_range(0..model.revision + 2),
                };
                let (epoch, credential) = known
                    .map(|user| model.epochs(user))
                    .map_or((2, 2), |now| (now.epoch, now.credential));
                let token = self.chance(60).then(|| TokenEpochs {
                    epoch: epoch - u64::from(self.chance(4)),
                    credential: credential - u64::from(self.chance(4)),
                });
                Caller::User {
                    id: UserId(id),
                    token,
                }
            }
        }
    }

    /// A request at this depth of nested transactions.
    pub(crate) fn request(&mut self, depth: u32) -> Request {
        let required_role =
            (depth == 0 && self.chance(6)).then(|| match self.random.random_range(0..3) {
                0 => OwnedRequiredRole::Admin,
                1 => OwnedRequiredRole::User(self.user()),
                _ => OwnedRequiredRole::Holder(self.role()),
            });
        let count = match self.random.random_range(0..100) {
            0..5 => 0,
            5..80 => 1,
            80..95 => 2,
            _ => 3,
        };
        let own = (0..count).map(|_| self.demand()).collect();
        let branches = if depth < 4 && self.chance(12) {
            let count = self.random.random_range(1..3);
            (0..count).map(|_| self.request(depth + 1)).collect()
        } else {
            Vec::new()
        };
        Request {
            required_role,
            own,
            branches,
        }
    }

    fn demand(&mut self) -> (Verb, KeyRange) {
        let verb = if self.chance(50) {
            Verb::Read
        } else {
            Verb::Write
        };
        let keys = if self.chance(40) {
            // A range between two boundaries of small ranges.
            let start = self.word();
            let mut end = successor(&start);
            for _ in 0..self.random.random_range(0..3) {
                end = successor(&end);
            }
            KeyRange::from_pair(start.into(), end.into())
        } else {
            self.keys()
        };
        (verb, keys)
    }
}

/// The next word of the same length. If the last letter is the greatest one, the result is shorter.
fn successor(word: &[u8]) -> Vec<u8> {
    let mut next = word.to_vec();
    while let Some(last) = next.pop() {
        let position = ALPHABET.iter().position(|&letter| letter == last);
        if let Some(&raised) = position.and_then(|at| ALPHABET.get(at + 1)) {
            next.push(raised);
            return next;
        }
    }
    // No word of that length is greater.
    vec![0xff; KEY_LETTERS_MAX]
}
