//! The state that all connections, calls and tasks of the peer protocol share.

use super::clocks::MemberClocks;
use super::connection_limits::Connections;
use super::dial::KeepAlive as Pings;
use super::handler::PeerHandler;
use super::hello::LocalMember;
use super::inbound_streams::Streams;
use super::keys::LearnedKeys;
use super::link::Link;
use super::notices::Notices;
use super::outbox::WakeSignal;
use super::security::Security;
use crate::metrics::PeerMetrics;
use holdfast_proto::peer as pb;
use parking_lot::{Mutex, RwLock};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tonic::Status;

/// State shared by all parts of this crate.
pub(super) struct Shared {
    pub(super) me: LocalMember,
    pub(super) security: Security,
    pub(super) keep_alive: Pings,
    pub(super) write_timeout: Duration,
    pub(super) late_after: Duration,
    pub(super) request_timeout: Duration,
    pub(super) metrics: PeerMetrics,
    pub(super) connections: Connections,
    pub(super) streams: Streams,
    pub(super) notices: Notices,
    pub(super) learned_keys: LearnedKeys,
    pub(super) clocks: MemberClocks,
    /// Host names in the URLs of all members.
    pub(super) hosts: RwLock<Arc<[String]>>,
    /// Permits for outgoing snapshots.
    pub(super) sending: Arc<Semaphore>,
    /// The single permit for an incoming snapshot.
    pub(super) receiving: Arc<Semaphore>,
    /// Notified when a member offers a snapshot, which needs that permit.
    pub(super) snapshot_offered: Notify,
    /// What this member reports about its health.
    pub(super) report: Mutex<Option<pb::HealthReport>>,
    /// How late the timer of the probes is.
    pub(super) scheduling: crate::health::Stopwatch,
    pub(super) handler: OnceLock<Arc<dyn PeerHandler>>,
    /// Links to the other members, ordered by ID.
    pub(super) links: RwLock<Vec<Arc<Link>>>,
    pub(super) wake_signal: WakeSignal,
    pub(super) stop: Notify,
}

impl Shared {
    /// The handler for requests of other members.
    ///
    /// # Errors
    /// The node is still starting.
    pub(super) fn handler(&self) -> Result<&Arc<dyn PeerHandler>, Status> {
        self.handler
            .get()
            .ok_or_else(|| Status::unavailable("the member is starting"))
    }

    pub(super) fn link(&self, id: u64) -> Option<Arc<Link>> {
        let links = self.links.read();
        let found = links.binary_search_by_key(&id, |link| link.id).ok()?;
        links.get(found).cloned()
    }

    /// Handles wake signals for queued messages.
    pub(super) async fn handle_wakeups(self: Arc<Shared>, handler: Arc<dyn PeerHandler>) {
        loop {
            self.wake_signal.wait().await;
            let mut overflowed = Vec::new();
            for link in self.links.read().iter() {
                if link.outbox.handle_wakeups() {
                    overflowed.push(link.id);
                }
            }
            for id in overflowed {
                tracing::warn!("remote-peer-id" = %format_args!("{id:x}"), "send queue full: dropped messages to a member that reads too slowly");
                handler.on_messages_lost(id);
            }
        }
    }
}
