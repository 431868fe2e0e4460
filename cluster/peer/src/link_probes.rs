//! Probes the links. Each response carries the other member's report about its health.

use super::bounds::{CHECK_INTERVAL, ROUND_TRIP_INTERVAL};
use super::net::PeerNet;
use super::shared::Shared;
use crate::health::{HealthReport, Peer, Sample};
use holdfast_proto::peer::SettingDigest;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

impl Shared {
    /// Sends a probe on each link periodically, and measures how late its own timer fires. Never
    /// returns.
    pub(super) async fn probe_links(self: Arc<Shared>) {
        loop {
            let is_alone = self.links.read().is_empty();
            let due_at = Instant::now()
                + if is_alone {
                    CHECK_INTERVAL
                } else {
                    ROUND_TRIP_INTERVAL
                };
            self.scheduling.start(due_at);
            tokio::time::sleep_until(due_at.into()).await;
            self.scheduling.stop();
            for link in self.links.read().iter() {
                link.outbox.request_probe();
            }
        }
    }
}

impl PeerNet {
    /// Ends a round of measurements. Returns the other members, and this one's scheduling delay.
    pub fn sample_links(&self) -> (Vec<Peer>, Sample) {
        let links = self.shared.links.read();
        let peers = links.iter().map(|link| {
            let is_gone = link.is_gone.load(Ordering::Relaxed);
            Peer::new(
                link.id,
                link.outbox.round_trip.sample(),
                *link.report.lock(),
                is_gone,
            )
        });
        (peers.collect(), self.shared.scheduling.sample())
    }

    /// A member's last report; `None` without a stream to it, and before its first report.
    pub fn health_of(&self, member: u64) -> Option<HealthReport> {
        *self.shared.link(member)?.report.lock()
    }

    /// A member's settings that must be the same on all; none without a stream.
    pub fn settings_of(&self, member: u64) -> Vec<SettingDigest> {
        let link = self.shared.link(member);
        link.map_or_else(Vec::new, |link| link.settings.lock().clone())
    }

    /// The memory limit that a member has sent last; 0 for none.
    pub fn memory_limit_of(&self, member: u64) -> u64 {
        let link = self.shared.link(member);
        link.map_or(0, |link| *link.memory_limit_bytes.lock())
    }

    /// Sets what this member reports.
    pub fn report_health(&self, report: HealthReport) {
        *self.shared.report.lock() = Some(report);
    }
}
