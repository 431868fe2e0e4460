//! A group of three members on in-memory disks. The state is a list of numbers and the membership.
//! A command is a u32 (little-endian), whose bits 28 and 29 are its type: add a number, add a
//! voter, add a learner, or remove a member.

use bytes::Bytes;
use holdfast_consensus::{
    Admission, Completed, Core, CoreError, CoreOptions, Io, LogAllowance, Members, Observer,
    Outgoing, StateMachine, Ticket,
};
use holdfast_doubles::MemDisk;
use holdfast_harness::raft_message::ReceiverState;
use holdfast_storage::LogPosition;
use holdfast_storage::log::{LogOptions, RaftLog};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The state of a member, also used as the contents of a snapshot.
#[derive(Clone, Default)]
pub(super) struct Contents {
    position: LogPosition,
    numbers: Vec<u32>,
    members: Members,
}

impl Contents {
    pub(super) fn new(index: u64, term: u64, voters: &[u64]) -> Contents {
        Contents {
            position: LogPosition { index, term },
            numbers: vec![7],
            members: Members {
                voters: voters.to_vec(),
                learners: Vec::new(),
            },
        }
    }
}

/// Unlike the state machine in the tests of the consensus crate, this one accepts any bytes as a
/// command, because the rogue member can write arbitrary entries to the log. It asserts only what
/// must hold despite that.
struct Machine {
    state: Contents,
}

/// Admits a forwarded proposal only if all its commands add numbers.
struct Numbers;

impl Admission for Numbers {
    fn check(&self, _from: u64, data: &Bytes) -> Result<(), String> {
        let mut numbers = data
            .as_chunks::<4>()
            .0
            .iter()
            .map(|chunk| chunk[3] >> 4 & 3);
        if data.len().is_multiple_of(4) && numbers.all(|kind| kind == 0) {
            Ok(())
        } else {
            Err("half a number, or a change of members".to_owned())
        }
    }
}

impl StateMachine for Machine {
    type Outcome = u32;
    type View = Contents;
    type Incoming = Contents;
    type Admission = Numbers;

    fn apply(
        &mut self,
        position: LogPosition,
        data: Bytes,
        _: bool,
        outcomes: &mut Vec<u32>,
    ) -> Result<u64, String> {
        assert!(position.index > self.state.position.index, "applied twice");
        assert!(position.term >= self.state.position.term);
        for chunk in data.as_chunks().0 {
            let number = u32::from_le_bytes(*chunk);
            outcomes.push(number);
            let members = &mut self.state.members;
            let id = u64::from(number & 7);
            let kind = number >> 28 & 3;
            let is_last = kind == 3 && members.voters == [id];
            if kind == 0 || id == 0 || is_last {
                self.state.numbers.push(number);
                continue;
            }
            members.voters.retain(|voter| *voter != id);
            members.learners.retain(|learner| *learner != id);
            match kind {
                1 => members.voters.push(id),
                2 if !members.voters.is_empty() => members.learners.push(id),
                // Never remove the last voter.
                2 => members.voters.push(id),
                _ => {}
            }
            members.voters.sort_unstable();
            members.learners.sort_unstable();
        }
        self.state.position = position;
        Ok(0)
    }

    fn admission(&self) -> Numbers {
        Numbers
    }

    fn describe(incoming: &Contents) -> (LogPosition, Members) {
        (incoming.position, incoming.members.clone())
    }

    fn members(&self) -> Members {
        self.state.members.clone()
    }

    fn view(&mut self) -> Result<Contents, String> {
        Ok(self.state.clone())
    }

    fn install(&mut self, position: LogPosition, incoming: Contents) -> Result<(), String> {
        assert_eq!(
            incoming.position, position,
            "another snapshot than its message's"
        );
        assert!(
            position.index > self.state.position.index,
            "an old snapshot"
        );
        self.state = incoming;
        Ok(())
    }

    fn mark_snapshot_recorded(&mut self) -> Result<(), String> {
        Ok(())
    }

    fn lead(&mut self) {}

    fn follow(&mut self) {}
}

struct NoopObserver;

impl Observer for NoopObserver {
    fn synced(&self, _: Duration) {}
    fn appended(&self, _: usize) {}
}

enum Packet {
    Message(Bytes),
    Snapshot(Bytes, Contents),
}

struct Member {
    core: Core<Machine, MemDisk>,
    done: Completed<Machine>,
    /// Whether the member has stopped with an error.
    ended: bool,
}

/// Members 1 to 3, with 1 as the first leader. Member 3 also sends the messages of the input.
pub(super) struct Group {
    members: BTreeMap<u64, Member>,
    links: BTreeMap<(u64, u64), VecDeque<Packet>>,
    tickets: u32,
}

fn open(id: u64) -> Member {
    let log_options = LogOptions {
        segment_bytes: 4096,
        recycle: 0,
        sync: true,
        cache_bytes: 4096,
        seed: Some(7),
        keyring: None,
    };
    let (log, _) = RaftLog::open(MemDisk::new(), log_options).expect("an empty disk");
    let machine = Machine {
        state: Contents {
            members: Members {
                voters: vec![1, 2, 3],
                learners: Vec::new(),
            },
            ..Contents::default()
        },
    };
    let options = CoreOptions {
        member: id,
        incarnation: id,
        election_ticks: 10,
        heartbeat_ticks: 1,
        pre_vote: true,
        advance_first_election: false,
        request_timeout_ticks: 100,
        keep_entries: 1,
        keep_bytes: 1 << 20,
        seed: 3,
    };
    let applied = LogPosition::default();
    let core = Core::new(
        log,
        machine,
        applied,
        false,
        options,
        Arc::new(NoopObserver),
    );
    Member {
        core: core.expect("a new member"),
        done: Vec::new(),
        ended: false,
    }
}

impl Group {
    /// Creates the group in a situation given by bits: 0: the leader has unreplicated entries; 1:
    /// logs are compacted; 2: the follower knows no leader; 3: reads are pending; 4: a leadership
    /// transfer is in progress; 5: a membership change is in progress.
    pub(super) fn begin(situation: u8) -> Group {
        let mut group = Group {
            members: (1..=3).map(|id| (id, open(id))).collect(),
            links: BTreeMap::new(),
            tickets: 0,
        };
        // Long enough that member 1 starts an election.
        group.tick(1, 25);
        group.work(1);
        group.deliver(u8::MAX);
        assert!(group.members[&1].core.status().leads(), "no leader");
        for number in 0..4 {
            group.propose(1, number);
            group.work(1);
            group.deliver(u8::MAX);
        }
        let bit = |offset: u8| situation >> offset & 1 == 1;
        if bit(1) {
            for member in group.members.values_mut() {
                let position = member.core.machine().state.position;
                member
                    .core
                    .cut_log(position, LogAllowance::AFTER_SNAPSHOTS_ONLY);
                member
                    .core
                    .write_now(&mut Vec::new())
                    .expect("a log to be cut");
            }
        }
        if bit(2) {
            group.member(2).core.report_process_ended(1);
        }
        if bit(3) {
            group.read(1);
            group.read(2);
        }
        if bit(0) {
            group.propose(1, 100);
            group.propose(1, 101);
            group.work(1);
        }
        if bit(5) {
            let ticket = group.ticket();
            let leader = group.member(1);
            let change = holdfast_consensus::MemberChange::Learner(4);
            let command = (2_u32 << 28 | 4).to_le_bytes();
            let done = &mut leader.done;
            let before = leader.core.machine().members();
            leader
                .core
                .propose_change(change, &before, &command, ticket, done);
            group.work(1);
        }
        if bit(4) {
            // The transfer may fail, which is also a valid situation.
            let _ = group.member(1).core.transfer_leader(2);
        }
        group
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).expect("a member")
    }

    fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket {
            mailbox: 0,
            slot: self.tickets,
            turn: 0,
        }
    }

    pub(super) fn receiver_state(&self, id: u64) -> ReceiverState {
        let status = self.members[&id].core.status();
        ReceiverState {
            id,
            term: status.term(),
            committed: status.committed(),
        }
    }

    /// Delivers a message. Returns whether the member accepted it.
    pub(super) fn receive(&mut self, to: u64, from: u64, message: Vec<u8>) -> bool {
        let member = self.member(to);
        let refused = member.core.status().refused_messages();
        let is_accepted = member
            .core
            .receive(from, message.into(), &mut member.done)
            .is_ok();
        let counted = member.core.status().refused_messages() - refused;
        assert_eq!(
            counted,
            u64::from(!is_accepted),
            "what is refused is counted"
        );
        is_accepted
    }

    pub(super) fn receive_snapshot(
        &mut self,
        to: u64,
        from: u64,
        message: Vec<u8>,
        contents: Contents,
    ) -> bool {
        let message = Bytes::from(message);
        let core = &mut self.member(to).core;
        if !core.needs_snapshot(from, message.clone()).unwrap_or(false) {
            return false;
        }
        core.receive_snapshot(from, message, contents).is_ok()
    }

    pub(super) fn propose(&mut self, id: u64, number: u32) {
        let ticket = self.ticket();
        let member = self.member(id);
        let data = number.to_le_bytes().to_vec();
        member.core.propose(data, vec![ticket], &mut member.done);
    }

    pub(super) fn read(&mut self, id: u64) {
        let ticket = self.ticket();
        self.member(id).core.read(vec![ticket]);
    }

    pub(super) fn tick(&mut self, id: u64, times: u8) {
        let member = self.member(id);
        for _ in 0..times.min(30) {
            member.core.tick(&mut member.done);
        }
    }

    /// Reports a lost connection between two members.
    pub(super) fn disconnect(&mut self, id: u64, other: u64) {
        let member = self.member(id);
        member.core.report_unreachable(other);
    }

    /// Lets a member process its pending work. Returns `false` if it has stopped with an error.
    pub(super) fn work(&mut self, id: u64) -> bool {
        let links = &mut self.links;
        let member = self.members.get_mut(&id).expect("a member");
        if member.ended {
            return false;
        }
        let result = member.core.advance_and_write(&mut Io {
            done: &mut member.done,
            send: &mut |outgoing| {
                for packet in outgoing.drain(..) {
                    let (to, packet) = match packet {
                        Outgoing::Message { to, bytes } => (to, Packet::Message(bytes)),
                        Outgoing::Snapshot {
                            to, message, view, ..
                        } => (to, Packet::Snapshot(message, view)),
                    };
                    links.entry((id, to)).or_default().push_back(packet);
                }
            },
        });
        member.done.clear();
        match result {
            Ok(()) => {}
            // A malicious leader can write any entry, or claim a longer log than it has. A member
            // that accepts this stops with an error.
            Err(
                CoreError::Apply { .. }
                | CoreError::LostData { .. }
                | CoreError::HistoryReplaced { .. },
            ) => member.ended = true,
            Err(error) => panic!("a message brought a member to an end: {error}"),
        }
        !member.ended
    }

    /// Delivers up to `max_messages` messages.
    pub(super) fn deliver(&mut self, max_messages: u8) {
        for _ in 0..max_messages {
            let waiting = self.links.iter_mut().find_map(|(link, packets)| {
                let packet = packets.pop_front()?;
                Some((*link, packet))
            });
            let Some(((from, to), packet)) = waiting else {
                return;
            };
            let Some(member) = self.members.get_mut(&to).filter(|member| !member.ended) else {
                continue;
            };
            match packet {
                Packet::Message(message) => {
                    // After the rogue's messages, members may reject each other's messages.
                    let _ = member.core.receive(from, message, &mut member.done);
                }
                Packet::Snapshot(message, contents) => {
                    let wanted = member
                        .core
                        .needs_snapshot(from, message.clone())
                        .unwrap_or(false);
                    let is_accepted = wanted
                        && member
                            .core
                            .receive_snapshot(from, message, contents)
                            .is_ok();
                    self.member(from).core.snapshot_sent(to, is_accepted);
                    self.work(from);
                }
            }
            self.work(to);
        }
    }

    /// Continues with elections, heartbeats and proposals.
    pub(super) fn settle(&mut self) {
        for round in 0..6 {
            for id in 1..=3 {
                self.tick(id, 5);
                if round == 2 {
                    self.propose(id, 9);
                    self.read(id);
                }
                self.work(id);
            }
            self.deliver(60);
        }
    }
}
