//! Simulates the copies of one tenant on three members, with a second fault during each repair.
//!
//! The state machine, store, snapshots, repairs and the rules of `holdfast_replica` for copies are
//! real. The log is idealised, because the simulation of a cluster covers Raft. That simulation
//! cannot have wrong values, because it compares each outcome on each member with the model.
//!
//! Members lag, restart, are replaced, hold the tenant back, and find damage. In even seeds, one
//! member stores a wrong value with a valid checksum. In odd seeds, members fall silent. No fault
//! hits the last right copy. The invariants are:
//!
//! * No repair, verification, snapshot or removal destroys the last right copy.
//! * A quarantine never keeps a member from dispatching entries.
//! * Without a wrong value, all members are repaired when the faults have ended.

use crate::node::CLUSTER;
use crate::random::Random;
use crate::{Counters, Report};
use bytes::Bytes;
use holdfast_auth::Caller;
use holdfast_doubles::MemoryStore;
use holdfast_replica::{HashComparison, MemberHash, Removal};
use holdfast_state::request::Put;
use holdfast_state::{
    Command, CopyState, IncomingState, KvHash, Machine, MachineOptions, QuarantineCause, Repair,
    RepairedState, Tenant, TenantChange, TenantLimits, TenantUid,
};
use holdfast_storage::backend::{IncomingStore, StoreOptions};
use holdfast_storage::lease::Millis;
use holdfast_storage::snapshot::{Installer, SnapshotReader};
use holdfast_storage::{LogPosition, TenantId};
use std::sync::Arc;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const TENANT: TenantId = TenantId(2);
const NAME: &str = "acme";
const NOW: Millis = Millis(0);
const MEMBERS: usize = 3;
/// One event of this simulation counts as this many steps of the simulation of a cluster.
const STEPS_PER_EVENT: u64 = 10;

struct Member {
    machine: Machine,
    disk: MemoryStore,
    /// Whether `--quarantine-tenants` names the tenant.
    holds: bool,
    is_silent: bool,
    /// Whether its copy is intact, complete and without the wrong value. Only the checks know that.
    is_right: bool,
    /// A repair that replays the waiting commands, and whether its copy is right.
    repair: Option<(Repair, RepairedState, bool)>,
}

impl Member {
    fn new() -> Result<Member> {
        let disk = MemoryStore::default();
        let (store, _) = disk.open(StoreOptions {
            reserve_bytes: Some(0),
            ..StoreOptions::default()
        })?;
        let options = MachineOptions {
            quota_bytes: None,
            index_bytes_max: u64::MAX,
            lease_checkpoint_interval: Millis(300_000),
            lease_ownership: true,
            founding: Vec::new(),
        };
        Ok(Member {
            machine: Machine::restore(Arc::new(store), LogPosition::default(), options, NOW)?,
            disk,
            holds: false,
            is_silent: false,
            is_right: true,
            repair: None,
        })
    }

    fn tenant(&self) -> Result<Arc<Tenant>> {
        Ok(self.machine.tenants().get(TENANT).ok_or("no tenant")?)
    }

    /// What the member reports; `None` if it is silent.
    fn state(&self) -> Option<CopyState> {
        let closed = self.machine.tenants().closed_copies();
        (!self.is_silent).then(|| closed.get(&TENANT).copied().unwrap_or_default())
    }

    fn hash(&self, revision: i64) -> Option<KvHash> {
        let tenant = self.tenant().ok().filter(|_| !self.is_silent)?;
        self.machine.tenants().hash_kv(&tenant, revision).ok()
    }

    fn dispatch(&mut self, entry: &Bytes) -> Result {
        if !self.machine.can_dispatch(entry) {
            return Err("a quarantine holds up the log".into());
        }
        let index = self.machine.position().index + 1;
        let position = LogPosition { index, term: 1 };
        Ok((self.machine).apply(position, entry.clone(), NOW, &mut Vec::new())?)
    }

    fn catch_up(&mut self, log: &[Bytes]) -> Result {
        let missing = &log[self.machine.position().index as usize..];
        missing.iter().try_for_each(|entry| self.dispatch(entry))
    }

    fn restart(&mut self, holds: bool) -> Result {
        self.machine.record_quarantines();
        let (store, options) = (self.machine.tenants().store(), self.machine.options());
        let position = self.machine.position();
        self.machine = Machine::restore(store.clone(), position, options.clone(), NOW)?;
        (self.holds, self.repair) = (holds, None);
        let names = holds.then(|| NAME.to_owned());
        self.machine.quarantine_by_name(Vec::from_iter(names));
        Ok(self.machine.backlogs().run_all(NOW)?)
    }

    fn discard_copy(&mut self, cause: QuarantineCause) -> Result {
        self.tenant()?.quarantine.begin(cause, cause.describe());
        (self.is_right, self.repair) = (false, None);
        Ok(())
    }
}

fn receive(mut installer: Installer, reader: SnapshotReader) -> Result<IncomingStore> {
    for piece in reader {
        installer.push(&piece?)?;
    }
    Ok(installer.finish()?)
}

fn entry(tenant: TenantId, command: &Command) -> Bytes {
    let mut entry = Vec::new();
    command.encode(tenant, &Caller::Server, &mut entry);
    entry.into()
}

fn put(key: String, value: &'static str) -> Bytes {
    let put = Put {
        key: key.into(),
        value: value.into(),
        lease: 0,
        previous: false,
        keep_value: false,
        keep_lease: false,
    };
    entry(TENANT, &Command::Put(put))
}

struct World {
    random: Random,
    log: Vec<Bytes>,
    members: Vec<Member>,
    /// Whether this run has a wrong value. If not, it has silent members.
    has_wrong_value: bool,
    counters: Counters,
}

impl World {
    fn new(seed: u64) -> Result<World> {
        let create = Command::Tenant(TenantChange::Create {
            name: NAME.to_owned(),
            limits: TenantLimits::new(),
            uid: TenantUid(7),
            accepts_platform_ca: true,
            has_optional_certificates: false,
            now: 1,
            owner: None,
        });
        let log = vec![entry(TenantId::DEFAULT, &create), put("k".into(), "1")];
        let mut members = Vec::new();
        for _ in 0..MEMBERS {
            let mut member = Member::new()?;
            member.catch_up(&log)?;
            members.push(member);
        }
        Ok(World {
            random: Random::new(seed),
            log,
            members,
            has_wrong_value: seed.is_multiple_of(2),
            counters: Counters::default(),
        })
    }

    fn event(&mut self, trace: bool) -> Result {
        self.counters.steps += 1;
        let slot = self.random.below(MEMBERS as u64) as usize;
        let other = (slot + self.random.between(1, MEMBERS as u64 - 1) as usize) % MEMBERS;
        let holds = self.random.percent(40);
        let (action, result) = match self.random.below(40) {
            0..=9 => {
                let key = format!("k{}", self.random.below(5));
                self.log.push(put(key, "v"));
                ("put", Ok(()))
            }
            10..=17 => ("catch-up", self.members[slot].catch_up(&self.log)),
            18 | 19 => ("restart", self.members[slot].restart(holds)),
            20 | 21 if self.has_other_right_copy(slot)? => ("damage", self.damage(slot)),
            22 if !self.has_wrong_value => {
                self.members[slot].is_silent ^= true;
                ("silence", Ok(()))
            }
            22 if self.has_other_right_copy(slot)? => ("bit flip", self.store_wrong_value(slot)),
            23 | 24 => ("verification", self.verify()),
            25 | 26 => ("snapshot", self.send_snapshot(other, slot)),
            27 | 28 => ("replacement", self.replace(slot, other)),
            _ => ("repair", self.repair(slot, other)),
        };
        if trace {
            let describe = |it: &Member| (it.machine.position().index, it.state(), it.is_right);
            let members = Vec::from_iter(self.members.iter().map(describe));
            eprintln!("{action} on {slot} with {other}: {members:?}");
        }
        result?;
        if self.members.iter().any(|member| member.is_right) {
            return Ok(());
        }
        Err(format!("a {action} has destroyed the last right copy").into())
    }

    /// Whether another member has a right copy, which is then also current.
    fn has_other_right_copy(&mut self, slot: usize) -> Result<bool> {
        let others = self.members.iter_mut().enumerate();
        let mut right = others.filter(|(at, member)| *at != slot && member.is_right);
        let Some((_, member)) = right.next() else {
            return Ok(false);
        };
        member.catch_up(&self.log).map(|()| true)
    }

    fn damage(&mut self, slot: usize) -> Result {
        let member = &mut self.members[slot];
        let store = member.machine.tenants().store();
        store.persist()?;
        member.disk.damage(store, TENANT, |_| true);
        self.counters.damages += 1;
        member.discard_copy(QuarantineCause::Damaged)
    }

    /// Once in a run, lets a member store another value than the log has.
    fn store_wrong_value(&mut self, slot: usize) -> Result {
        let member = &mut self.members[slot];
        if self.counters.wrong_values > 0 {
            return Ok(());
        }
        self.counters.wrong_values += 1;
        member.catch_up(&self.log)?;
        member.dispatch(&put("balance".into(), "9000"))?;
        member.is_right = false;
        if let Some((_, _, is_right)) = &mut member.repair {
            *is_right = false;
        }
        self.log.push(put("balance".into(), "1000"));
        (self.members.iter_mut()).try_for_each(|member| member.catch_up(&self.log))
    }

    /// Compares the copy of `first` with those of the members that can hash theirs.
    fn compare(&self, first: usize, others: &[usize]) -> Option<HashComparison> {
        let own = self.members[first].hash(0)?;
        let hashed = |slot: usize| {
            Some(MemberHash {
                member: slot as u64,
                hash: self.members[slot].hash(own.hash_revision)?.hash,
                is_voter: true,
            })
        };
        Some(HashComparison {
            own: hashed(first)?,
            others: others.iter().filter_map(|slot| hashed(*slot)).collect(),
            voters: MEMBERS,
        })
    }

    fn others(slot: usize) -> Vec<usize> {
        (0..MEMBERS).filter(|other| *other != slot).collect()
    }

    fn verify(&mut self) -> Result {
        (self.members.iter_mut()).try_for_each(|member| member.catch_up(&self.log))?;
        let comparison = self.compare(0, &World::others(0));
        let decided = comparison.filter(|comparison| comparison.majority().is_some());
        for suspect in decided.map_or(Vec::new(), |it| it.suspects()) {
            self.members[suspect as usize].discard_copy(QuarantineCause::Diverged)?;
        }
        Ok(())
    }

    /// Whether a snapshot is drawn now. After a wrong value, the receiver must be able to compare
    /// its copy: two other members serve, and it does not hold the tenant. Anything else would be a
    /// third fault.
    fn may_receive_snapshot(&self, receiver: usize) -> bool {
        let serves = |slot: &usize| self.members[*slot].state() == Some(CopyState::Serving);
        self.counters.wrong_values == 0
            || (World::others(receiver).iter().all(serves) && !self.members[receiver].holds)
    }

    fn send_snapshot(&mut self, sender: usize, receiver: usize) -> Result {
        let lags = (self.members[receiver].machine.position().index as usize) < self.log.len();
        if !lags || !self.may_receive_snapshot(receiver) {
            return Ok(());
        }
        // The copy of a member that lags is not current, so another member must have a right one.
        if self.counters.wrong_values > 0 && !self.has_other_right_copy(receiver)? {
            return Ok(());
        }
        for slot in World::others(receiver) {
            self.members[slot].catch_up(&self.log)?;
        }
        let [from, to] = self.members.get_disjoint_mut([sender, receiver])?;
        from.machine.record_quarantines();
        let reader = SnapshotReader::new(from.machine.tenants().store().view(), CLUSTER)?;
        let store = receive(to.machine.tenants().store().incoming(None)?, reader)?;
        let snapshot = IncomingState::read(store, to.machine.options(), NOW)?;
        if snapshot.omitted_copy(to.machine.tenants()).is_some() {
            return Ok(());
        }
        to.machine.install_state(snapshot, NOW)?;
        let cause = to.tenant()?.quarantine.report().map(|report| report.cause);
        to.is_right = from.is_right && cause != Some(QuarantineCause::Incomplete);
        self.counters.snapshots_installed += 1;
        if let Some(mut comparison) = self.compare(receiver, &World::others(receiver)) {
            comparison.own.is_voter = false;
            if comparison.is_own_disputed() {
                self.members[receiver].discard_copy(QuarantineCause::Diverged)?;
            }
        }
        Ok(())
    }

    /// Removes a member unless that needs `--force`, and adds a new one with the same settings.
    fn replace(&mut self, slot: usize, sender: usize) -> Result {
        let holds = self.members[slot].holds;
        // Raft removes no member without a quorum.
        if self.members[sender].is_silent {
            return Ok(());
        }
        self.members[slot].catch_up(&self.log)?;
        let state = |at: usize| (at as u64, self.members[at].state());
        let others = Vec::from_iter(World::others(slot).into_iter().map(state));
        let is_safe = match Removal::of(self.members[slot].state(), &others) {
            Removal::Safe => true,
            Removal::LastCopy => false,
            Removal::SafeIfEqualTo(other) => (self.compare(other as usize, &[slot]))
                .is_none_or(|it| it.differing_members().next().is_none()),
        };
        if is_safe && !self.has_other_right_copy(slot)? {
            return Err("an unforced removal has destroyed the last right copy".into());
        }
        if !is_safe || !self.may_receive_snapshot(slot) {
            return Ok(());
        }
        self.counters.member_changes += 1;
        self.members[slot] = Member::new()?;
        self.members[slot].restart(holds)?;
        self.send_snapshot(sender, slot)
    }

    /// Makes one step of a member's repair.
    fn repair(&mut self, slot: usize, source: usize) -> Result {
        let member = &mut self.members[slot];
        if let Some((repair, state, is_right)) = member.repair.take() {
            for _ in 0..self.random.between(1, 30) {
                let Ok(has_replayed) = repair.replay_next(&state, NOW) else {
                    return Ok(());
                };
                if !has_replayed {
                    member.machine.finish_repair(&repair, &state, NOW, NOW)?;
                    member.is_right = is_right;
                    self.counters.repairs += 1;
                    return Ok(member.machine.backlogs().run_all(NOW)?);
                }
            }
            member.repair = Some((repair, state, is_right));
            return Ok(());
        }
        member.catch_up(&self.log)?;
        let tenant = member.tenant()?;
        let Some(repair) = member.machine.begin_repair(&tenant) else {
            return Ok(());
        };
        if tenant.quarantine.report().map(|it| it.cause) == Some(QuarantineCause::Requested) {
            let state = repair.reload(true, NOW)?;
            member.repair = Some((repair, state, member.is_right));
            return Ok(());
        }
        let Some(copy) = self.confirmed_copy(slot, source)? else {
            return Ok(());
        };
        if let Ok(state) = repair.install(&copy, NOW) {
            self.members[slot].repair = Some((repair, state, self.members[source].is_right));
        }
        Ok(())
    }

    /// The copy of `source`, if it serves one, and the other holders confirm it.
    fn confirmed_copy(&mut self, slot: usize, source: usize) -> Result<Option<IncomingStore>> {
        let mut holders = World::others(slot);
        holders.retain(|at| {
            let state = self.members[*at].state();
            *at != source && matches!(state, Some(CopyState::Serving | CopyState::Held))
        });
        let Some(comparison) = self.compare(source, &holders) else {
            return Ok(None);
        };
        self.counters.copies_disputed += u64::from(comparison.is_own_disputed());
        let (from, to) = (&self.members[source], &self.members[slot]);
        let view = from.machine.tenants().view_for_repair(&*from.tenant()?, 0);
        let Some(view) = view.filter(|_| comparison.confirms_own(holders.len())) else {
            return Ok(None);
        };
        let installer = to.machine.tenants().store().incoming_tenant(CLUSTER)?;
        receive(installer, SnapshotReader::of_tenant(view, CLUSTER, TENANT)?).map(Some)
    }

    /// Ends the faults, and compares the copies with that of a member that had none.
    fn settle(&mut self) -> Result {
        for member in &mut self.members {
            member.is_silent = false;
            member.restart(false)?;
            member.catch_up(&self.log)?;
        }
        for round in 0..4 * MEMBERS * self.log.len() {
            let (slot, distance) = (round % MEMBERS, 1 + round / MEMBERS % (MEMBERS - 1));
            self.repair(slot, (slot + distance) % MEMBERS)?;
        }
        let mut reference = Member::new()?;
        reference.catch_up(&self.log)?;
        let is_right = |member: &&Member| member.hash(0) == reference.hash(0);
        let right = self.members.iter().filter(is_right).count();
        if right == 0 || (right < MEMBERS && self.counters.wrong_values == 0) {
            return Err(format!("only {right} members serve the right data in the end").into());
        }
        Ok(())
    }
}

/// Like [`crate::run`], for the copies of one tenant.
pub fn run(seed: u64, steps: u64, trace: bool) -> Report {
    let mut counters = Counters::default();
    let result = World::new(seed).and_then(|mut world| {
        let result = (0..steps / STEPS_PER_EVENT).try_for_each(|_| world.event(trace));
        let result = result.and_then(|()| world.settle());
        counters = world.counters;
        result
    });
    Report {
        counters,
        violation: result.err().map(|error| error.to_string()),
    }
}
