//! Limits on incoming connections, and which connection to close when they are exceeded.

use super::bounds::{CONNECTIONS_PER_MEMBER, UNAUTHENTICATED_MAX};
use crate::metrics::PeerMetrics;
use holdfast_runtime::streams::SourceNetwork;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::Notify;

/// Counts the connections on the peer listeners. Clones share their state.
#[derive(Clone)]
pub(super) struct Connections {
    shared: Arc<Shared>,
}

struct Shared {
    metrics: PeerMetrics,
    slots: Mutex<ConnectionSlots>,
}

#[derive(Default)]
struct ConnectionSlots {
    next: u64,
    /// Unauthenticated connections by age, with their source.
    unauthenticated: BTreeMap<u64, (SourceNetwork, Arc<Notify>)>,
    /// Connections of each member, by age.
    members: HashMap<u64, BTreeMap<u64, Arc<Notify>>>,
}

impl ConnectionSlots {
    /// The oldest unauthenticated connection of the source that has the most.
    fn oldest_of_busiest_source(&self) -> Option<u64> {
        let from = |wanted: &SourceNetwork| {
            let all = self.unauthenticated.values();
            all.filter(|(source, _)| source == wanted).count()
        };
        // With equal counts, the oldest one wins.
        let (oldest, _) = self
            .unauthenticated
            .iter()
            .rev()
            .max_by_key(|(_, (source, _))| from(source))?;
        Some(*oldest)
    }
}

/// Registration of a connection. Dropping it removes the connection from the counts.
pub(super) struct ConnectionSlot {
    shared: Arc<Shared>,
    number: u64,
    close_signal: Arc<Notify>,
    /// The authenticated member, once it is known.
    member: Mutex<Option<u64>>,
}

impl Connections {
    pub(super) fn new(metrics: PeerMetrics) -> Connections {
        Connections {
            shared: Arc::new(Shared {
                metrics,
                slots: Mutex::default(),
            }),
        }
    }

    /// Registers a new connection. If there are too many unauthenticated ones, closes the oldest
    /// one of the source that has the most. A flood from one address therefore does not lock out
    /// members with other addresses.
    pub(super) fn admit(&self, source: IpAddr) -> ConnectionSlot {
        let close_signal = Arc::new(Notify::new());
        let mut slots = self.shared.slots.lock();
        let number = slots.next;
        slots.next += 1;
        if slots.unauthenticated.len() >= UNAUTHENTICATED_MAX
            && let Some(oldest) = slots.oldest_of_busiest_source()
            && let Some((_, gives_way)) = slots.unauthenticated.remove(&oldest)
        {
            gives_way.notify_one();
        }
        slots
            .unauthenticated
            .insert(number, (SourceNetwork::of(source), close_signal.clone()));
        drop(slots);
        self.shared.metrics.connection_opened();
        ConnectionSlot {
            shared: self.shared.clone(),
            number,
            close_signal,
            member: Mutex::new(None),
        }
    }

    /// Closes all connections of a member.
    pub(super) fn disconnect_member(&self, member: u64) {
        let slots = self.shared.slots.lock();
        for close_signal in slots.members.get(&member).into_iter().flatten() {
            close_signal.1.notify_one();
        }
    }
}

impl ConnectionSlot {
    /// Assigns the connection to a member, and closes the member's oldest connection if it has too
    /// many. Returns false if the connection already belongs to another member.
    pub(super) fn authenticate(&self, member: u64) -> bool {
        let mut known = self.member.lock();
        if let Some(known) = *known {
            return known == member;
        }
        *known = Some(member);
        let mut slots = self.shared.slots.lock();
        slots.unauthenticated.remove(&self.number);
        let own = slots.members.entry(member).or_default();
        if own.len() >= CONNECTIONS_PER_MEMBER
            && let Some((_, oldest)) = own.pop_first()
        {
            oldest.notify_one();
        }
        own.insert(self.number, self.close_signal.clone());
        true
    }

    /// Whether a member has authenticated on this connection.
    pub(super) fn is_authenticated(&self) -> bool {
        self.member.lock().is_some()
    }

    /// Waits until the connection must be closed.
    pub(super) async fn disconnected(&self) {
        self.close_signal.notified().await;
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut slots = self.shared.slots.lock();
        slots.unauthenticated.remove(&self.number);
        if let Some(member) = *self.member.get_mut()
            && let Some(own) = slots.members.get_mut(&member)
        {
            own.remove(&self.number);
            if own.is_empty() {
                slots.members.remove(&member);
            }
        }
        drop(slots);
        self.shared.metrics.connection_closed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::net::Ipv4Addr;

    const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn is_closed(slot: &ConnectionSlot) -> bool {
        slot.disconnected().now_or_never().is_some()
    }

    #[test]
    fn the_oldest_connection_is_closed_beyond_a_limit() {
        let connections = Connections::new(PeerMetrics::detached());
        let member = connections.admit(LOCALHOST);
        assert!(member.authenticate(7) && member.authenticate(7) && !member.authenticate(8));
        // One unauthenticated connection too many closes the oldest unauthenticated one.
        let unauthenticated: Vec<_> = (0..=UNAUTHENTICATED_MAX)
            .map(|_| connections.admit(LOCALHOST))
            .collect();
        assert!(is_closed(&unauthenticated[0]));
        assert!(!unauthenticated[1..].iter().any(is_closed) && !is_closed(&member));
        // One connection too many of a member closes that member's oldest.
        for unauthenticated_one in &unauthenticated[1..=CONNECTIONS_PER_MEMBER] {
            assert!(unauthenticated_one.authenticate(7));
        }
        assert!(is_closed(&member));
        drop(unauthenticated);
        drop(member);
        let slots = connections.shared.slots.lock();
        assert!(slots.unauthenticated.is_empty() && slots.members.is_empty());
    }

    #[test]
    fn a_flood_from_one_address_evicts_only_its_own_connections() {
        let connections = Connections::new(PeerMetrics::detached());
        let member = connections.admit(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)));
        let flood: Vec<_> = (0..1_000).map(|_| connections.admit(LOCALHOST)).collect();
        assert!(!is_closed(&member));
        let stayed = flood.iter().filter(|slot| !is_closed(slot)).count();
        assert_eq!(stayed, UNAUTHENTICATED_MAX - 1);
        assert!(!flood.last().is_some_and(is_closed));
    }

    #[test]
    fn disconnecting_a_member_closes_its_connections() {
        let connections = Connections::new(PeerMetrics::detached());
        let (one, two) = (connections.admit(LOCALHOST), connections.admit(LOCALHOST));
        assert!(one.authenticate(1) && two.authenticate(2));
        connections.disconnect_member(1);
        assert!(is_closed(&one) && !is_closed(&two));
    }
}
