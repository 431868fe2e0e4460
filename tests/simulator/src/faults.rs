//! Faults and their duration.

use crate::node::Input;
use crate::plan::{MILLISECOND, SECOND};
use crate::random::Random;
use crate::world::{Event, Undo, World};
use std::io;

enum Fault {
    Partition,
    BreakLink,
    SlowLink,
    Crash,
    CrashAll,
    BadDisk,
    FullDisk,
    SlowDisk,
    SlowSync,
    FullStore,
    LostSync,
    Pause,
    Transfer,
    LoseDisk,
    LoseStore,
}

impl World {
    /// Injects a random fault of those that the plan permits, and schedules the next one.
    pub(crate) fn fault(&mut self) {
        if self.faults_ended {
            return;
        }
        let delay = self.random.around(self.plan.fault_interval);
        self.schedule(delay, Event::Fault);
        // A fault that is listed several times is more likely.
        let mut faults = vec![Fault::BreakLink, Fault::SlowLink, Fault::SlowSync];
        let plan = &self.plan;
        if plan.partitions {
            faults.extend([Fault::Partition, Fault::Partition]);
        }
        if plan.crashes {
            faults.extend([Fault::Crash, Fault::Crash, Fault::Crash]);
            faults.extend(self.random.percent(30).then_some(Fault::CrashAll));
        }
        let plan = &self.plan;
        if plan.disk_faults {
            faults.extend([
                Fault::BadDisk,
                Fault::BadDisk,
                Fault::FullDisk,
                Fault::SlowDisk,
                Fault::FullStore,
                Fault::LostSync,
                Fault::LoseStore,
            ]);
        }
        if plan.pauses {
            faults.extend([Fault::Pause, Fault::Pause]);
        }
        if plan.transfers {
            faults.extend([Fault::Transfer, Fault::Transfer]);
        }
        if plan.members_change && self.random.percent(30) {
            faults.push(Fault::LoseDisk);
        }
        let at = self.random.below(faults.len() as u64) as usize;
        let slot = self.pick_victim();
        match faults[at] {
            Fault::Partition => self.partition(),
            Fault::BreakLink => {
                let other = self.random.below(self.nodes.len() as u64) as usize;
                self.oracle().counters.broken_links += 1;
                self.network.break_link(slot, other);
                let id = self.nodes[other].id;
                self.schedule_input(slot, Input::Unreachable(id));
            }
            Fault::SlowLink => {
                let other = self.random.below(self.nodes.len() as u64) as usize;
                let by = self.random.around(200 * MILLISECOND);
                self.network.slow_down(slot, other, by);
                let delay = self.random.around(2 * SECOND);
                self.schedule(delay, Event::Undo(Undo::SlowLink(slot, other)));
            }
            Fault::Crash => self.crash(slot),
            Fault::CrashAll => {
                for slot in 0..self.nodes.len() {
                    self.crash(slot);
                }
            }
            Fault::BadDisk => self.break_disk(slot),
            Fault::FullDisk => self.fill_disk(slot),
            Fault::SlowDisk => {
                // The process is busy or pauses for a moment.
                let sync = *self
                    .random
                    .pick(&[200 * MILLISECOND, 200 * MILLISECOND, 5 * SECOND]);
                self.nodes[slot].disk_delay = self.random.around(sync);
                let delay = self.random.around(2 * SECOND);
                self.schedule(delay, Event::Undo(Undo::SlowDisk(slot)));
            }
            Fault::SlowSync => self.delay_syncs(slot),
            Fault::FullStore => {
                self.nodes[slot].store.set_full(true);
                let delay = self.random.around(2 * SECOND);
                self.schedule(delay, Event::Undo(Undo::FullStore(slot)));
            }
            Fault::LostSync => {
                let node = &mut self.nodes[slot];
                if node.runs() {
                    node.faults += 1;
                    node.store.lose_checkpoint(1 + self.random.below(2));
                }
            }
            Fault::Pause => {
                let id = self.nodes[slot].id;
                let pause = self.random.around(2 * SECOND);
                self.trace(|_| format!("member {id} is held up for {pause} us"));
                self.nodes[slot].busy_until = self.now + pause;
                self.oracle().counters.pauses += 1;
                self.wake(slot);
            }
            Fault::Transfer => {
                if let Some(leader) = self.leader() {
                    self.transfer(leader, slot);
                }
            }
            Fault::LoseDisk => self.lose_disk(slot),
            Fault::LoseStore => self.lose_store(slot),
        }
    }

    /// Begins a transfer: by an administrator's request for the member in `slot`, or by the leader
    /// itself. Often a second fault hits a member while the transfer's messages are in transit.
    fn transfer(&mut self, leader: usize, slot: usize) {
        if self.random.percent(50) {
            let to = self.nodes[slot].id;
            self.trace(|_| format!("leadership is to go to member {to}"));
            self.push_input(leader, Input::Transfer(to));
        } else {
            self.push_input(leader, Input::HandOver);
        }
        let victim = self.pick_victim();
        match self.random.below(6) {
            0 => {
                self.silence(victim);
                let delay = self.random.around(2 * SECOND);
                self.schedule(delay, Event::Undo(Undo::Partition));
            }
            1 => self.delay_syncs(victim),
            2 if self.plan.crashes => self.crash(victim),
            _ => return,
        }
        self.oracle().counters.faults_in_transfers += 1;
    }

    /// Drops all packets from and to a member, as after a power loss.
    pub(crate) fn silence(&mut self, slot: usize) {
        let id = self.nodes[slot].id;
        self.trace(|_| format!("member {id} is silent"));
        for other in 0..self.nodes.len() {
            self.network.block(slot, other, true);
            self.network.block(other, slot, true);
        }
    }

    /// Makes the syncs of the raft log slow for some time, or lets one hang.
    fn delay_syncs(&mut self, slot: usize) {
        self.nodes[slot].sync_delay = *self.random.pick(&[300 * MILLISECOND, 3 * SECOND]);
        let delay = self.random.around(2 * SECOND);
        self.schedule(delay, Event::Undo(Undo::SlowSync(slot)));
    }

    /// Makes the raft log's disk full for some time.
    fn fill_disk(&mut self, slot: usize) {
        let id = self.nodes[slot].id;
        self.trace(|_| format!("the disk of member {id} is full"));
        let node = &mut self.nodes[slot];
        node.disk.set_capacity(Some(0));
        node.full_disk = true;
        self.oracle().counters.full_disks += 1;
        let delay = self.random.around(2 * SECOND);
        self.schedule(delay, Event::Undo(Undo::FullDisk(slot)));
    }

    /// Picks a member, often the leader, where more can go wrong.
    fn pick_victim(&mut self) -> usize {
        match self.leader() {
            Some(leader) if self.random.percent(40) => leader,
            _ => self.random.below(self.nodes.len() as u64) as usize,
        }
    }

    /// Separates two groups of members, in one or both directions.
    fn partition(&mut self) {
        let node_count = self.nodes.len();
        let leader = self.leader();
        let alone = self.random.percent(50);
        let side: Vec<bool> = match leader {
            Some(leader) if alone => (0..node_count).map(|slot| slot == leader).collect(),
            _ => (0..node_count).map(|_| self.random.percent(50)).collect(),
        };
        // `out` blocks the links from the members in `side` to the others, and `back` the reverse.
        let (out, back) =
            *self
                .random
                .pick(&[(true, true), (true, true), (true, false), (false, true)]);
        self.trace(|_| format!("partition {side:?}, out {out}, in {back}"));
        for from in 0..node_count {
            for to in 0..node_count {
                if (side[from] && !side[to] && out) || (!side[from] && side[to] && back) {
                    self.network.block(from, to, true);
                }
            }
        }
        self.oracle().counters.partitions += 1;
        let delay = self.random.around(2 * SECOND);
        self.schedule(delay, Event::Undo(Undo::Partition));
    }

    pub(crate) fn crash(&mut self, slot: usize) {
        if !self.nodes[slot].runs() || self.nodes[slot].retired {
            return;
        }
        let power = self.random.percent(60);
        let id = self.nodes[slot].id;
        self.trace(|_| format!("member {id} crashes, power {power}"));
        let repairs = self.nodes[slot]
            .process
            .as_ref()
            .is_some_and(|it| it.repair.is_some());
        self.oracle().counters.repairs_killed += u64::from(repairs);
        self.end_process(slot, power);
        let delay = self.random.around(SECOND);
        self.schedule(delay, Event::Start(slot));
    }

    /// Makes one of the next syncs or writes fail.
    fn break_disk(&mut self, slot: usize) {
        let nth = 1 + self.random.below(4);
        let node = &mut self.nodes[slot];
        if !node.runs() {
            return;
        }
        node.faults += 1;
        if self.random.percent(70) {
            node.disk.fail_sync(nth);
        } else {
            let kind: io::ErrorKind = *pick_kind(&mut self.random);
            node.disk.fail_write(nth, kind);
        }
    }

    /// Destroys a member's store, but not its log. Only one member at a time loses its store.
    fn lose_store(&mut self, slot: usize) {
        let leader = self
            .leader()
            .and_then(|leader| self.nodes[leader].process.as_ref());
        let voters = leader.map_or(0, |leader| leader.members().voters.len());
        let is_other_lost = self
            .nodes
            .iter()
            .any(|node| node.lost || node.is_store_lost);
        if voters < 3 || is_other_lost || !self.nodes[slot].runs() || self.nodes[slot].retired {
            return;
        }
        let id = self.nodes[slot].id;
        self.trace(|_| format!("member {id} loses its store"));
        self.crash(slot);
        let node = &mut self.nodes[slot];
        (node.store, node.founding) = Default::default();
        node.is_store_lost = true;
    }

    /// Destroys a member's disk. The member must be removed and a new one added. Affects only a
    /// minority of the members.
    fn lose_disk(&mut self, slot: usize) {
        let Some(leader) = self.leader() else {
            return;
        };
        let Some(process) = &self.nodes[leader].process else {
            return;
        };
        // Some members may still use an older configuration: check all member lists for another
        // lost member.
        let voters = process.replica.tenants.members().voters();
        let lost = self.nodes.iter().any(|node| {
            node.lost
                && self
                    .nodes
                    .iter()
                    .filter_map(|other| other.process.as_ref())
                    .any(|process| process.replica.tenants.members().get(node.id).is_some())
        });
        // A pending membership change could remove another voter.
        let quiet = self.now > self.admin.changed_at + 30 * SECOND;
        let enough = voters.len() >= 5 || (voters.len() >= 3 && quiet);
        let is_repairing = self.nodes.iter().any(|node| node.is_store_lost);
        if lost || is_repairing || !enough || self.nodes[slot].retired || slot == leader {
            return;
        }
        let id = self.nodes[slot].id;
        self.trace(|_| format!("member {id} loses its disk"));
        self.oracle().counters.lost_disks += 1;
        self.end_process(slot, true);
        self.nodes[slot].retired = true;
        self.nodes[slot].lost = true;
    }

    pub(crate) fn undo(&mut self, undo: Undo) {
        match undo {
            Undo::Partition => self.network.end_partitions(),
            Undo::SlowDisk(slot) => self.nodes[slot].disk_delay = 0,
            Undo::SlowSync(slot) => self.nodes[slot].sync_delay = 0,
            Undo::SlowLink(from, to) => self.network.slow_down(from, to, 0),
            Undo::FullStore(slot) => self.nodes[slot].store.set_full(false),
            Undo::FullDisk(slot) => self.empty_disk(slot),
        }
    }

    /// Frees the disk; the member then continues without a restart.
    pub(crate) fn empty_disk(&mut self, slot: usize) {
        let node = &mut self.nodes[slot];
        if std::mem::take(&mut node.full_disk) {
            node.disk.set_capacity(None);
        }
    }
}

fn pick_kind(random: &mut Random) -> &'static io::ErrorKind {
    const KINDS: [io::ErrorKind; 2] = [io::ErrorKind::Other, io::ErrorKind::StorageFull];
    &KINDS[random.below(2) as usize]
}
