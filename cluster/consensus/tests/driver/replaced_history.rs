//! A member whose committed entries were replaced stops, but not because of a single other member.

use crate::machine::{LogCounter, Machine, State, core_options};
use bytes::Bytes;
use holdfast_consensus::{Core, CoreError, CoreOptions, Io, Outgoing, Ticket};
use holdfast_doubles::MemDisk;
use holdfast_storage::log::{LogOptions, RaftLog};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

struct Member {
    core: Core<Machine<u32>, MemDisk>,
    disk: MemDisk,
    state: Arc<Mutex<State>>,
}

impl Member {
    /// Starts a member with this disk and store.
    fn start(id: u64, disk: MemDisk, state: Arc<Mutex<State>>) -> Member {
        let options = LogOptions {
            segment_bytes: 16 * 1024,
            seed: Some(7),
            ..LogOptions::default()
        };
        let (log, _) = RaftLog::open(disk.clone(), options).unwrap();
        let applied = state.lock().position();
        let machine = Machine::new(&state, |_, number| number);
        let options = CoreOptions {
            member: id,
            keep_entries: 100,
            keep_bytes: 1 << 20,
            ..core_options()
        };
        let observer = Arc::new(LogCounter::default());
        let core = Core::new(log, machine, applied, false, options, observer).unwrap();
        Member { core, disk, state }
    }

    /// A copy of its data as it is now.
    fn copy(&self) -> (MemDisk, Arc<Mutex<State>>) {
        let state = self.state.lock().clone();
        (self.disk.fork(), Arc::new(Mutex::new(state)))
    }
}

/// Three members, joined by one queue.
#[derive(Default)]
struct Cluster {
    members: BTreeMap<u64, Member>,
    /// These members neither send nor receive.
    cut: BTreeSet<u64>,
    /// The messages in flight, each with its sender and receiver.
    packets: VecDeque<(u64, u64, Bytes)>,
    /// The members that have stopped, each with its error.
    ended: Vec<(u64, CoreError)>,
}

impl Cluster {
    fn start() -> Cluster {
        let start = |id| Member::start(id, MemDisk::new(), State::of(&[1, 2, 3]));
        Cluster {
            members: [1, 2, 3].into_iter().map(|id| (id, start(id))).collect(),
            ..Cluster::default()
        }
    }

    fn advance_member(&mut self, id: u64) {
        let (packets, cut) = (&mut self.packets, &self.cut);
        let Some(member) = self.members.get_mut(&id) else {
            return;
        };
        let result = member.core.advance_and_write(&mut Io {
            done: &mut Vec::new(),
            send: &mut |outgoing| {
                for packet in outgoing.drain(..) {
                    let Outgoing::Message { to, bytes } = packet else {
                        panic!("nobody needs a snapshot");
                    };
                    if !cut.contains(&id) && !cut.contains(&to) {
                        packets.push_back((id, to, bytes));
                    }
                }
            },
        });
        if let Err(error) = result {
            self.members.remove(&id);
            self.ended.push((id, error));
        }
    }

    fn receive(&mut self, from: u64, to: u64, bytes: Bytes) {
        if let Some(member) = self.members.get_mut(&to) {
            // Refused messages are part of this test.
            let _ = member.core.receive(from, bytes, &mut Vec::new());
            self.advance_member(to);
        }
    }

    fn ticks(&mut self, count: usize) {
        for _ in 0..count {
            for id in [1, 2, 3] {
                if let Some(member) = self.members.get_mut(&id) {
                    member.core.tick(&mut Vec::new());
                }
                self.advance_member(id);
            }
            while let Some((from, to, bytes)) = self.packets.pop_front() {
                self.receive(from, to, bytes);
            }
        }
    }

    /// Writes a number, and returns the leader that did it.
    fn write(&mut self, number: u32) -> u64 {
        for _ in 0..100 {
            self.ticks(1);
            let cut = &self.cut;
            let mut reachable = self.members.iter_mut().filter(|(id, _)| !cut.contains(id));
            if let Some((id, leader)) = reachable.find(|(_, member)| member.core.status().leads()) {
                let (id, data) = (*id, number.to_le_bytes().to_vec());
                let ticket = Ticket {
                    mailbox: 0,
                    slot: number,
                    turn: 0,
                };
                leader.core.propose(data, vec![ticket], &mut Vec::new());
                self.ticks(3);
                return id;
            }
        }
        panic!("no leader in 100 ticks");
    }

    fn numbers(&self, id: u64) -> Vec<u32> {
        self.members[&id].state.lock().numbers()
    }
}

#[test]
fn a_member_stops_when_a_majority_has_replaced_its_committed_entry() {
    let mut cluster = Cluster::start();
    let leader = cluster.write(1);
    let others: Vec<u64> = [1, 2, 3].into_iter().filter(|id| *id != leader).collect();
    let (disk, state) = cluster.members[&others[0]].copy();
    cluster.cut.insert(others[1]);
    assert_eq!(cluster.write(2), leader);
    assert_eq!(cluster.numbers(others[0]), [1, 2], "it is committed");

    // The member that acknowledged it is reset to its old data.
    cluster.cut = BTreeSet::from([leader]);
    let old = Member::start(others[0], disk, state);
    cluster.members.insert(others[0], old);
    cluster.write(3);
    cluster.cut.clear();
    cluster.ticks(30);
    let [(ended, CoreError::HistoryReplaced { .. })] = cluster.ended[..] else {
        panic!("{:?}", cluster.ended);
    };
    assert_eq!(ended, leader);
    cluster.write(4);
    for id in others {
        assert_eq!(cluster.numbers(id), [1, 3, 4]);
    }
}

/// A forged append (type 0) of a leader, with one empty entry, and its response to the question
/// that follows; see `message.rs`.
fn forged(from: u64, to: u64, term: u64, index: u64) -> [Bytes; 2] {
    let numbers = |numbers: &[u64]| numbers.iter().flat_map(|n| n.to_le_bytes()).collect();
    let fields: Vec<u8> = numbers(&[to, from, term, term - 1, index - 1, 0, 0, 0]);
    let entry: Vec<u8> = numbers(&[term, index]);
    let append = [
        &[1, 1, 0, 0],
        &fields[..],
        &[0, 0, 0, 1, 0, 0, 0, 0],
        &entry,
        &[0; 6],
    ]
    .concat();
    let committed: Vec<u8> = numbers(&[index, term]);
    [append.into(), [&[1, 5], &committed[..]].concat().into()]
}

#[test]
fn a_single_peer_that_reports_another_history_cannot_stop_a_member() {
    let mut cluster = Cluster::start();
    cluster.write(1);
    let bad = 3;
    cluster.members.remove(&bad);
    cluster.write(2);
    for round in 0..100 {
        for to in [1, 2] {
            let status = cluster.members[&to].core.status().clone();
            let before = status.refused_messages();
            let [append, response] = forged(bad, to, status.term() + 1, status.committed());
            cluster.receive(bad, to, append);
            assert_eq!(status.refused_messages(), before + 1, "round {round}");
            cluster.receive(bad, to, response);
        }
        cluster.ticks(1);
    }
    assert!(cluster.ended.is_empty(), "{:?}", cluster.ended);
    cluster.write(3);
    assert_eq!(cluster.numbers(1), [1, 2, 3]);
    assert_eq!(cluster.numbers(2), [1, 2, 3]);
}
