//! Members in one thread. The tests deliver their messages and ticks.

use crate::machine::{self, LogCounter, State, core_options};
use bytes::Bytes;
use holdfast_consensus::{
    Completed, Core, CoreError, CoreOptions, Done, Io, LogAllowance, MemberChange, Outgoing,
    StateMachine, Ticket,
};
use holdfast_doubles::MemDisk;
use holdfast_storage::log::{LogOptions, RaftLog};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
/// The outcome of a command is its number.
pub(crate) type Machine = machine::Machine<u32>;

pub(crate) struct Member {
    pub(crate) core: Core<Machine, MemDisk>,
    pub(crate) disk: MemDisk,
    /// The state that a store would have after a restart.
    pub(crate) state: Arc<Mutex<State>>,
    pub(crate) done: Completed<Machine>,
}

pub(crate) enum Packet {
    Message(Bytes),
    Snapshot(Bytes, State),
}

#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) members: BTreeMap<u64, Member>,
    /// The packets in flight, by sender and receiver.
    pub(crate) links: BTreeMap<(u64, u64), VecDeque<Packet>>,
    /// Members that are cut off from the network.
    pub(crate) cut: BTreeSet<u64>,
    /// Links that deliver nothing, by sender and receiver.
    pub(crate) cut_links: BTreeSet<(u64, u64)>,
    /// Members whose logs are not written.
    pub(crate) hung: BTreeSet<u64>,
    pub(crate) incarnations: u64,
    pub(crate) snapshots: usize,
    pub(crate) drops_snapshots: bool,
    /// The sender does not learn that a snapshot was installed.
    pub(crate) loses_snapshot_results: bool,
    /// Bytes of all delivered messages.
    pub(crate) sent_bytes: usize,
    /// Bytes of log for members that were sent no snapshot.
    pub(crate) lagging_log_bytes: u64,
}

pub(crate) const SEGMENT_BYTES: u64 = 16 * 1024;

pub(crate) fn open(
    id: u64,
    incarnation: u64,
    disk: &MemDisk,
    state: &Arc<Mutex<State>>,
) -> Result<Core<Machine, MemDisk>, CoreError> {
    let log_options = LogOptions {
        segment_bytes: SEGMENT_BYTES,
        recycle: 0,
        seed: Some(7),
        ..LogOptions::default()
    };
    let (log, _) = RaftLog::open(disk.clone(), log_options)?;
    let applied = state.lock().position();
    let machine = Machine::new(state, |_, number| number);
    let options = CoreOptions {
        member: id,
        incarnation,
        request_timeout_ticks: 200,
        keep_entries: 5,
        keep_bytes: 1 << 20,
        seed: 3,
        ..core_options()
    };
    Core::new(
        log,
        machine,
        applied,
        false,
        options,
        Arc::new(LogCounter::default()),
    )
}

impl Cluster {
    pub(crate) fn of(ids: &[u64]) -> Cluster {
        let mut cluster = Cluster::default();
        for id in ids {
            cluster.add(*id, ids);
        }
        cluster
    }

    pub(crate) fn add(&mut self, id: u64, voters: &[u64]) {
        let state = State::of(voters);
        let disk = MemDisk::new();
        self.incarnations += 1;
        let core = open(id, self.incarnations, &disk, &state).unwrap();
        let done = Vec::new();
        self.members.insert(
            id,
            Member {
                core,
                disk,
                state,
                done,
            },
        );
    }

    /// Ends a member's process and starts it again from its disk.
    pub(crate) fn restart(&mut self, id: u64) {
        let member = self.members.remove(&id).unwrap();
        drop(member.core);
        self.links.retain(|(from, to), _| *from != id && *to != id);
        self.incarnations += 1;
        let core = open(id, self.incarnations, &member.disk, &member.state).unwrap();
        self.members.insert(id, Member { core, ..member });
    }

    pub(crate) fn advance_member(&mut self, id: u64) {
        let mut failed_transfers = Vec::new();
        let member = self.members.get_mut(&id).unwrap();
        let links = &mut self.links;
        let cut = &self.cut;
        let advance = match self.hung.contains(&id) {
            true => Core::advance,
            false => Core::advance_and_write,
        };
        advance(
            &mut member.core,
            &mut Io {
                done: &mut member.done,
                send: &mut |outgoing| {
                    for packet in outgoing.drain(..) {
                        let (to, packet) = match packet {
                            Outgoing::Message { to, bytes } => (to, Packet::Message(bytes)),
                            Outgoing::Snapshot {
                                to, message, view, ..
                            } => (to, Packet::Snapshot(message, view)),
                        };
                        if !cut.contains(&id) && !cut.contains(&to) {
                            links.entry((id, to)).or_default().push_back(packet);
                        } else if matches!(packet, Packet::Snapshot(..)) {
                            failed_transfers.push(to);
                        }
                    }
                },
            },
        )
        .unwrap();
        // The real transport reports this too. Otherwise raft would wait for ever.
        for to in failed_transfers {
            member.core.snapshot_sent(to, false);
        }
    }

    /// Carries one packet over each link.
    pub(crate) fn deliver_packets(&mut self) -> bool {
        let mut carried = false;
        let links: Vec<(u64, u64)> = self.links.keys().copied().collect();
        for (from, to) in links {
            let Some(packet) = self
                .links
                .get_mut(&(from, to))
                .and_then(VecDeque::pop_front)
            else {
                continue;
            };
            carried = true;
            let Some(member) = self.members.get_mut(&to) else {
                continue;
            };
            match packet {
                _ if self.cut_links.contains(&(from, to)) => {}
                Packet::Message(bytes) => {
                    self.sent_bytes += bytes.len();
                    member.core.receive(from, bytes, &mut member.done).unwrap();
                    self.advance_member(to);
                }
                Packet::Snapshot(..) if self.drops_snapshots => {}
                Packet::Snapshot(message, view) => {
                    self.snapshots += 1;
                    let is_needed = member.core.needs_snapshot(from, message.clone()).unwrap();
                    assert!(is_needed || self.loses_snapshot_results);
                    assert_eq!(
                        member.core.receive_snapshot(from, message, view).unwrap(),
                        is_needed
                    );
                    self.advance_member(to);
                    if is_needed && self.loses_snapshot_results {
                        self.links.remove(&(to, from));
                    }
                    if let Some(sender) = self.members.get_mut(&from) {
                        sender.core.snapshot_sent(to, !self.loses_snapshot_results);
                        self.advance_member(from);
                    }
                }
            }
        }
        carried
    }

    /// Disconnects a follower. Returns the leader and that follower.
    pub(crate) fn lose_a_follower(&mut self) -> (u64, u64) {
        let leader = self.leader();
        let offline = if leader == 3 { 2 } else { 3 };
        self.cut.insert(offline);
        (leader, offline)
    }

    /// Lets all members work, and delivers packets until none is left. No time passes.
    pub(crate) fn settle(&mut self) {
        for id in self.ids() {
            self.advance_member(id);
        }
        while self.deliver_packets() {}
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.members.keys().copied().collect()
    }

    pub(crate) fn tick(&mut self) {
        for id in self.ids() {
            let member = self.members.get_mut(&id).unwrap();
            member.core.tick(&mut member.done);
        }
        self.settle();
    }

    /// Ticks until a connected member leads, and returns its id.
    pub(crate) fn leader(&mut self) -> u64 {
        for _ in 0..200 {
            self.tick();
            let cut = self.cut.clone();
            let leader = self
                .members
                .iter()
                .find(|(id, member)| !cut.contains(id) && member.core.status().leads());
            if let Some((id, _)) = leader {
                return *id;
            }
        }
        panic!("no leader in 200 ticks");
    }

    pub(crate) fn propose(&mut self, at: u64, number: u32) {
        let member = self.members.get_mut(&at).unwrap();
        let data = number.to_le_bytes().to_vec();
        member
            .core
            .propose(data, vec![ticket(number)], &mut member.done);
    }

    /// Commits a membership change. `number` is the command that makes the same change in the
    /// state.
    pub(crate) fn change(&mut self, change: MemberChange, number: u32) {
        let leader = self.leader();
        self.take(leader);
        let member = self.members.get_mut(&leader).unwrap();
        let data = number.to_le_bytes();
        let before = member.core.machine().members();
        member
            .core
            .propose_change(change, &before, &data, ticket(number), &mut member.done);
        self.settle();
        self.tick();
        assert_eq!(
            self.take(leader),
            [(ticket(number), Ok(Done::Applied(number)))]
        );
    }

    /// Cuts a member's log, as after a checkpoint of its store.
    pub(crate) fn checkpoint(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        let position = member.state.lock().position();
        let allowance = LogAllowance {
            behind: self.lagging_log_bytes,
            ..LogAllowance::AFTER_SNAPSHOTS_ONLY
        };
        member.core.cut_log(position, allowance);
        member.core.write_now(&mut Vec::new()).unwrap();
    }

    /// Takes the results that a member has completed since the last call.
    pub(crate) fn take(&mut self, id: u64) -> Completed<Machine> {
        std::mem::take(&mut self.members.get_mut(&id).unwrap().done)
    }

    /// The commands that a member has applied, in order.
    pub(crate) fn numbers(&mut self, id: u64) -> Vec<u32> {
        let member = self.members.get_mut(&id).unwrap();
        member.core.machine().state.lock().numbers()
    }
}

pub(crate) fn ticket(number: u32) -> Ticket {
    Ticket {
        mailbox: 0,
        slot: number,
        turn: 0,
    }
}
