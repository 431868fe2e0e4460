//! The network between members. Links are streams that can break, or datagrams that can be lost.
//! They can be slow or partitioned.

use crate::plan::{MILLISECOND, Micros, Plan};
use crate::random::Random;
use bytes::Bytes;

/// A packet between members.
pub(crate) enum Packet {
    Message(Bytes),
    Snapshot {
        message: Bytes,
        chunks: Vec<Bytes>,
    },
    /// Result of a snapshot transfer, for the sender.
    SnapshotSent {
        ok: bool,
    },
    /// Asks the leader to renew a lease. Contains the ID of the sender's request.
    KeepAlive {
        lease: i64,
        request: u64,
    },
}

/// A packet in transit.
pub(crate) struct InTransit {
    pub(crate) from: usize,
    pub(crate) to: usize,
    /// The connection that carries the packet. If it is replaced, the packet is lost.
    connection: u64,
    pub(crate) packet: Packet,
}

#[derive(Clone, Default)]
struct Link {
    connection: u64,
    /// Arrival time of the last packet.
    last_arrival: Micros,
    blocked: bool,
    extra_latency: Micros,
}

/// The network. Members are identified by their index.
pub(crate) struct Network {
    slot_count: usize,
    links: Vec<Link>,
    datagrams: bool,
    drop_permille: u64,
    latency: Micros,
}

/// What happens to a sent packet.
pub(crate) enum SendOutcome {
    Arrives(Micros, InTransit),
    Lost,
}

/// More than the number of members in any run.
const SLOTS_MAX: usize = 32;

impl Network {
    pub(crate) fn new(plan: &Plan) -> Network {
        Network {
            slot_count: SLOTS_MAX,
            links: vec![Link::default(); SLOTS_MAX * SLOTS_MAX],
            datagrams: plan.datagrams,
            drop_permille: plan.drop_permille,
            latency: plan.latency,
        }
    }

    fn link(&mut self, from: usize, to: usize) -> &mut Link {
        &mut self.links[from * self.slot_count + to]
    }

    /// Sends a packet.
    pub(crate) fn send(
        &mut self,
        from: usize,
        to: usize,
        packet: Packet,
        now: Micros,
        random: &mut Random,
    ) -> SendOutcome {
        let (datagrams, drop_permille, latency) =
            (self.datagrams, self.drop_permille, self.latency);
        let link = self.link(from, to);
        if link.blocked || (datagrams && random.permille(drop_permille)) {
            return SendOutcome::Lost;
        }
        let is_long = matches!(packet, Packet::Snapshot { .. });
        let mut transit_time = latency / 2 + random.around(latency) + link.extra_latency;
        if is_long {
            transit_time += random.around(50 * MILLISECOND);
        }
        let mut arrival = now + transit_time;
        if datagrams {
            if random.percent(5) {
                arrival += random.around(500 * MILLISECOND);
            }
        } else if !is_long {
            // Snapshots have separate connections, so only other packets stay in order.
            arrival = arrival.max(link.last_arrival + 1);
            link.last_arrival = arrival;
        }
        let in_transit = InTransit {
            from,
            to,
            connection: link.connection,
            packet,
        };
        SendOutcome::Arrives(arrival, in_transit)
    }

    /// Whether an arriving packet is delivered: its link is open and its connection still exists.
    pub(crate) fn arrives(&mut self, in_transit: &InTransit) -> bool {
        let datagrams = self.datagrams;
        let link = self.link(in_transit.from, in_transit.to);
        !link.blocked && (datagrams || link.connection == in_transit.connection)
    }

    /// Breaks a connection; packets in transit are lost.
    pub(crate) fn break_link(&mut self, from: usize, to: usize) {
        let link = self.link(from, to);
        link.connection += 1;
        link.last_arrival = 0;
    }

    /// Blocks or unblocks a link.
    pub(crate) fn block(&mut self, from: usize, to: usize, blocked: bool) {
        self.link(from, to).blocked = blocked;
        if blocked {
            self.break_link(from, to);
        }
    }

    pub(crate) fn is_blocked(&mut self, from: usize, to: usize) -> bool {
        self.link(from, to).blocked
    }

    pub(crate) fn slow_down(&mut self, from: usize, to: usize, by: Micros) {
        self.link(from, to).extra_latency = by;
    }

    /// Ends all network faults, including random losses.
    pub(crate) fn heal(&mut self) {
        for link in &mut self.links {
            link.blocked = false;
            link.extra_latency = 0;
        }
        self.drop_permille = 0;
    }

    /// Ends all partitions. Random losses continue.
    pub(crate) fn end_partitions(&mut self) {
        for link in &mut self.links {
            link.blocked = false;
            link.extra_latency = 0;
        }
    }
}
