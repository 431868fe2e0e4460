//! The reference for all checks: every entry that any member applied, and its expected outcome.
//!
//! The first member that applies an entry determines its term, bytes and outcomes. The outcomes
//! must be those of the model, and all other members must apply the same entry. Responses to
//! clients are checked with the positions of their commands in this log.

use crate::counters::Counters;
use crate::expected::{Expected, Membership};
use crate::neighbours::Neighbours;
use crate::plan::Micros;
use bytes::Bytes;
use holdfast_auth::Caller;
use holdfast_model::{AuthModel, Model};
use holdfast_state::{Command, Dispatched, KvHash, Outcome, Refusal};
use holdfast_storage::{LogPosition, TenantId};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{DefaultHasher, Hasher};

/// A committed entry, as recorded by the first member that applied it.
pub(crate) struct CommittedEntry {
    pub(crate) term: u64,
    data: Bytes,
    /// The outcome of each command in the model, and on the first member that has applied it.
    pub(crate) outcomes: Vec<(Expected, Option<Outcome>)>,
    /// Revision after the entry.
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    /// For each tenant, the hash of its keys and the hash of its users, roles and alarms.
    hashes: BTreeMap<TenantId, (KvHash, u32)>,
}

/// Users and roles after a change.
pub(crate) struct AuthVersion {
    pub(crate) index: u64,
    pub(crate) revision: i64,
    pub(crate) auth: AuthModel,
}

/// The lifetime of a lease that is guaranteed to clients.
struct LeaseGuarantee {
    ttl: Micros,
    /// Start of the last renewal that was confirmed to a client.
    from: Micros,
    /// The remaining time in the log, from which a new leader would count down.
    checkpoint: Option<Micros>,
}

impl LeaseGuarantee {
    /// Whether the lease may have only `remaining` left, if the leader's clock is as fast as the
    /// plan permits.
    fn allows(&self, remaining: Micros, now: Micros, skew_permille: u64) -> bool {
        let used = self.ttl.saturating_sub(remaining);
        now - self.from + CLOCK_RESOLUTION >= used * 1000 / (1000 + skew_permille)
    }
}

/// All committed entries, and the first violation.
pub(crate) struct Oracle {
    pub(crate) now: Micros,
    pub(crate) model: Model,
    membership: Membership,
    /// The other tenants.
    pub(crate) neighbours: Neighbours,
    /// Entry `n` is at index `n - 1`. The first one is the bootstrap entry, which no member
    /// applies.
    entries: Vec<CommittedEntry>,
    /// Positions of each command (log index, and number within the entry), by the hash of its
    /// bytes.
    positions: HashMap<u64, Vec<(u64, u32)>>,
    /// Commands that are proposed only once.
    unique: HashSet<u64>,
    pub(crate) auth_log: Vec<AuthVersion>,
    /// Entries that members skipped by installing a snapshot: member, index before, index after.
    pub(crate) snapshot_skips: Vec<(u64, u64, u64)>,
    leases: BTreeMap<i64, LeaseGuarantee>,
    skew_permille: u64,
    /// Leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The entry at which each member was removed.
    pub(crate) removed: BTreeMap<u64, u64>,
    pub(crate) counters: Counters,
    pub(crate) violation: Option<String>,
}

/// Members measure leases in milliseconds.
const CLOCK_RESOLUTION: Micros = 2_000;

pub(crate) fn hash_of(bytes: &[u8]) -> u64 {
    // `DefaultHasher::new` always uses the same keys.
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    hasher.finish()
}

impl Oracle {
    pub(crate) fn new(founders: Vec<u64>, skew_permille: u64) -> Oracle {
        let founding = CommittedEntry {
            term: 1,
            data: Bytes::new(),
            outcomes: Vec::new(),
            revision: 1,
            compacted: -1,
            hashes: BTreeMap::new(),
        };
        let model = Model::default();
        Oracle {
            now: 0,
            auth_log: vec![AuthVersion {
                index: 0,
                revision: 1,
                auth: model.auth.clone(),
            }],
            model,
            membership: Membership::new(founders),
            neighbours: Neighbours::default(),
            entries: vec![founding],
            positions: HashMap::new(),
            unique: HashSet::new(),
            snapshot_skips: Vec::new(),
            leases: BTreeMap::new(),
            skew_permille,
            leaders: BTreeMap::new(),
            removed: BTreeMap::new(),
            counters: Counters::default(),
            violation: None,
        }
    }

    /// Records a violation, unless there was one before.
    pub(crate) fn report_violation(&mut self, text: impl FnOnce() -> String) {
        if self.violation.is_none() {
            self.violation = Some(text());
        }
    }

    pub(crate) fn entry(&self, index: u64) -> Option<&CommittedEntry> {
        self.entries
            .get(usize::try_from(index.checked_sub(1)?).ok()?)
    }

    /// Index of the last entry that any member applied.
    pub(crate) fn last(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Registers a command that must be applied only once.
    pub(crate) fn expect_once(&mut self, command: u64) {
        self.unique.insert(command);
    }

    /// The positions of a command in the log.
    pub(crate) fn positions(&self, command: u64) -> &[(u64, u32)] {
        self.positions.get(&command).map_or(&[], Vec::as_slice)
    }

    /// Users and roles after an entry.
    pub(crate) fn auth_at(&self, index: u64) -> &AuthVersion {
        let after = self.auth_log.partition_point(|point| point.index <= index);
        &self.auth_log[after - 1]
    }

    /// Checks an entry that a member has dispatched, which means that each command is applied or
    /// queued in a backlog. The outcomes of queued commands are checked later.
    pub(crate) fn applied(
        &mut self,
        member: u64,
        at: LogPosition,
        data: &Bytes,
        outcomes: &[Dispatched],
    ) {
        self.counters.applied += 1;
        if self.entry(at.index).is_none() {
            self.first(member, at, data);
        }
        let Some(entry) = self.entry(at.index) else {
            return;
        };
        let term = entry.term;
        if (term, &entry.data, entry.outcomes.len()) != (at.term, data, outcomes.len()) {
            return self.report_violation(|| format!("member {member} applied another entry {at:?}: others applied one of term {term}"));
        }
        for (command_index, outcome) in (0..).zip(outcomes) {
            if let Some(applied) = outcome.applied() {
                self.check_outcome(member, at.index, command_index, &applied.outcome);
            }
        }
    }

    /// Records an entry that no member has applied before, and runs its commands on the models.
    fn first(&mut self, member: u64, at: LogPosition, data: &Bytes) {
        if at.index != self.last() + 1 {
            let last = self.last();
            self.report_violation(|| {
                format!(
                    "member {member} applied entry {} when {last} was the last",
                    at.index
                )
            });
            return;
        }
        if let Some(last) = self.entries.last()
            && last.term > at.term
        {
            let last = last.term;
            self.report_violation(|| {
                format!(
                    "entry {} of term {} follows one of {last}",
                    at.index, at.term
                )
            });
        }
        self.counters.entries += 1;
        let mut rest = data.clone();
        let mut outcomes = Vec::new();
        loop {
            let all = rest.clone();
            let (tenant, caller, command) = match Command::decode_next(&mut rest) {
                Ok(None) => break,
                Ok(Some(decoded)) => decoded,
                Err(error) => {
                    self.report_violation(|| format!("entry {}: {error}", at.index));
                    break;
                }
            };
            let bytes = &all[..all.len() - rest.len()];
            let expected = match &command {
                Command::Tenant(change) => self.neighbours.change(change),
                _ if tenant != TenantId::DEFAULT => {
                    self.neighbours.apply(tenant, &caller, &command)
                }
                _ => self.command(
                    at.index,
                    outcomes.len() as u32,
                    hash_of(bytes),
                    &caller,
                    &command,
                ),
            };
            outcomes.push((expected, None));
        }
        self.entries.push(CommittedEntry {
            term: at.term,
            data: data.clone(),
            outcomes,
            revision: self.model.revision,
            compacted: self.model.compacted,
            hashes: BTreeMap::new(),
        });
    }

    /// Applies a command of `default` to the model, and records what later checks need.
    fn command(
        &mut self,
        index: u64,
        command_index: u32,
        hash: u64,
        caller: &Caller,
        command: &Command,
    ) -> Expected {
        let positions = self.positions.entry(hash).or_default();
        positions.push((index, command_index));
        if positions.len() > 1 && self.unique.contains(&hash) {
            let positions = format!("{positions:?}");
            self.report_violation(|| {
                format!("a command was applied more than once, at {positions}: {command:?}")
            });
        }
        if let (Command::LeaseRevoke { id }, Caller::Server) = (command, caller) {
            self.check_expiry(*id);
        }
        let expected = self.membership.apply(&mut self.model, caller, command);
        if let Expected::Outcome(Err(Refusal::Denied(_))) = expected {
            self.counters.denied_in_log += 1;
        }
        let done = !matches!(expected, Expected::Outcome(Err(_)));
        match command {
            Command::Auth(_) if done => {
                self.counters.auth_changes += 1;
                self.auth_log.push(AuthVersion {
                    index,
                    revision: self.model.revision,
                    auth: self.model.auth.clone(),
                });
            }
            Command::Compact { .. } if done => self.counters.compactions += 1,
            Command::LeaseGrant { id, ttl } if done => {
                self.counters.leases_granted += 1;
                let clock = LeaseGuarantee {
                    ttl: *ttl as u64 * crate::plan::SECOND,
                    from: self.now,
                    checkpoint: None,
                };
                self.leases.insert(*id, clock);
            }
            Command::LeaseCheckpoint(leases) if done => {
                for &(id, secs) in leases {
                    if let Some(clock) = self.leases.get_mut(&id) {
                        clock.checkpoint = (secs > 0).then(|| secs as u64 * crate::plan::SECOND);
                    }
                    self.check_checkpoint(id);
                }
            }
            Command::LeaseRevoke { id } if done => {
                self.leases.remove(id);
            }
            Command::MemberRemove { id } if done => {
                self.counters.member_changes += 1;
                self.removed.insert(*id, index);
            }
            Command::MemberAdd { .. } | Command::MemberPromote { .. } if done => {
                self.counters.member_changes += 1;
            }
            _ => {}
        }
        expected
    }

    /// Checks the outcome of a command, whenever a member has applied it.
    pub(crate) fn check_outcome(
        &mut self,
        member: u64,
        index: u64,
        command_index: u32,
        outcome: &Outcome,
    ) {
        let Some(entry) = self.entries.get_mut(index as usize - 1) else {
            return;
        };
        let (expected, first) = &mut entry.outcomes[command_index as usize];
        if !expected.fits(outcome) || first.get_or_insert_with(|| outcome.clone()) != outcome {
            let mut rest = entry.data.clone();
            let command = (0..=command_index)
                .map(|_| Command::decode_next(&mut rest))
                .collect::<Vec<_>>()
                .pop();
            let text = format!(
                "entry {index}, command {command_index} came to {outcome:?} on member {member}, and should come to {expected:?} or {first:?}: {command:?}"
            );
            self.report_violation(|| text);
        }
    }

    /// Checks that a lease did not expire too early.
    fn check_expiry(&mut self, id: i64) {
        let Some(clock) = self.leases.get(&id) else {
            return;
        };
        self.counters.leases_expired += 1;
        if !clock.allows(0, self.now, self.skew_permille) {
            let (ttl, lived) = (clock.ttl, self.now - clock.from);
            self.report_violation(|| {
                format!("lease {id} of {ttl} us ended {lived} us after its last renewal")
            });
        }
    }

    /// Checks that a leader change at this moment would not shorten a lease. Few runs have one just
    /// then, and also let the lease expire.
    fn check_checkpoint(&mut self, id: i64) {
        if let Some(clock) = self.leases.get(&id)
            && let Some(left) = clock.checkpoint
            && !clock.allows(left, self.now, self.skew_permille)
        {
            let (ttl, lived) = (clock.ttl, self.now - clock.from);
            self.report_violation(|| {
                format!("lease {id} of {ttl} us has {left} us left {lived} us after its renewal")
            });
        }
    }

    /// Records a confirmed renewal that began at `from`.
    pub(crate) fn renewed(&mut self, id: i64, from: Micros) {
        if let Some(clock) = self.leases.get_mut(&id) {
            clock.from = clock.from.max(from);
        }
        self.check_checkpoint(id);
    }

    /// Compares a member's state after an entry with that of other members.
    pub(crate) fn check_hashes(
        &mut self,
        member: u64,
        index: u64,
        tenant: TenantId,
        hashes: (KvHash, u32),
    ) {
        self.counters.hashes += 1;
        let Some(entry) = index
            .checked_sub(1)
            .and_then(|at| self.entries.get_mut(at as usize))
        else {
            return self.report_violation(|| {
                format!("member {member} is at entry {index}, which nobody applied")
            });
        };
        let known = *entry.hashes.entry(tenant).or_insert(hashes);
        if known != hashes {
            self.report_violation(|| {
                format!(
                    "after entry {index} member {member} has {hashes:?}, and another had {known:?}"
                )
            });
        }
    }

    /// Checks that all members agree on the leader of a term.
    pub(crate) fn leads(&mut self, member: u64, term: u64, leader: u64) {
        let known = *self.leaders.entry(term).or_insert_with(|| {
            self.counters.elections += 1;
            leader
        });
        if known != leader {
            self.report_violation(|| {
                format!(
                    "member {member} has {leader} as leader of term {term}, which {known} leads"
                )
            });
        }
    }
}
