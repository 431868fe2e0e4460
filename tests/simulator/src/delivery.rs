//! Sends and delivers packets.

use crate::network::{InTransit, Packet, SendOutcome};
use crate::node::Input;
use crate::plan::MILLISECOND;
use crate::world::{Event, World};
use bytes::Bytes;

/// Returns the sender's term from an encoded raft message (cluster/consensus/src/message.rs). A
/// pre-vote request (10) and its response (11) contain the next term instead.
fn own_term(message: &[u8]) -> u64 {
    match message {
        [1, 1, kind, ..] if !matches!(kind, 10 | 11) => message
            .get(20..28)
            .and_then(|term| term.try_into().ok())
            .map_or(0, u64::from_le_bytes),
        _ => 0,
    }
}

impl World {
    pub(crate) fn send(&mut self, from: usize, to: u64, mut packet: Packet) {
        if let Packet::Message(bytes) = &packet {
            let sent = &mut self.nodes[from].last_sent_term;
            *sent = (*sent).max(own_term(bytes));
        }
        let Some(to) = self.slot_of(to) else {
            return;
        };
        if let Packet::Snapshot { chunks, .. } = &mut packet {
            self.oracle().counters.snapshots_sent += 1;
            self.trace(|world| {
                let (from, to) = (world.nodes[from].id, world.nodes[to].id);
                format!("member {from} sends a snapshot to member {to}")
            });
            if !self.faults_ended && self.random.percent(6) {
                self.corrupt_snapshot(chunks);
            }
        }
        let (id, peer) = (self.nodes[from].id, self.nodes[to].id);
        let is_snapshot = matches!(packet, Packet::Snapshot { .. });
        let is_response = matches!(packet, Packet::SnapshotSent { .. });
        match self
            .network
            .send(from, to, packet, self.now, &mut self.random)
        {
            SendOutcome::Arrives(at, in_transit) => {
                let delay = at - self.now;
                self.schedule(delay, Event::Arrive(in_transit));
            }
            SendOutcome::Lost => {
                self.oracle().counters.lost_messages += 1;
                if is_snapshot {
                    self.lost_snapshot(from, peer);
                } else if is_response {
                    self.lost_snapshot(to, id);
                } else if self.random.percent(10) {
                    self.schedule_input(from, Input::Unreachable(peer));
                }
            }
        }
    }

    /// Truncates a snapshot, or flips one of its bits.
    fn corrupt_snapshot(&mut self, chunks: &mut Vec<Bytes>) {
        if self.random.percent(50) || chunks.is_empty() {
            chunks.pop();
            return;
        }
        let at = self.random.below(chunks.len() as u64) as usize;
        let mut bytes = chunks[at].to_vec();
        if !bytes.is_empty() {
            let byte = self.random.below(bytes.len() as u64) as usize;
            bytes[byte] ^= 1 << self.random.below(8);
            chunks[at] = bytes.into();
        }
    }

    /// Tells the sender in slot `from` that its snapshot for the member with ID `to` has failed.
    pub(crate) fn lost_snapshot(&mut self, from: usize, to: u64) {
        self.oracle().counters.snapshots_broken += 1;
        let packet = Packet::SnapshotSent { ok: false };
        self.schedule_input(from, Input::Packet { from: to, packet });
    }

    /// Delivers a local event to a member, after a short delay.
    pub(crate) fn schedule_input(&mut self, slot: usize, input: Input) {
        let delay = self.random.around(5 * MILLISECOND);
        self.schedule(delay, Event::LocalInput { slot, input });
    }

    pub(crate) fn arrive(&mut self, in_transit: InTransit) {
        let arrives = self.network.arrives(&in_transit);
        let InTransit {
            from, to, packet, ..
        } = in_transit;
        if !arrives || !self.nodes[to].runs() {
            self.oracle().counters.lost_messages += 1;
            // The sender of a snapshot always learns that the transfer ended, at least by the
            // closed connection.
            match packet {
                Packet::Snapshot { .. } => self.lost_snapshot(from, self.nodes[to].id),
                Packet::SnapshotSent { .. } => self.lost_snapshot(to, self.nodes[from].id),
                _ => {}
            }
            return;
        }
        self.oracle().counters.messages += 1;
        let from = self.nodes[from].id;
        self.push_input(to, Input::Packet { from, packet });
    }
}
