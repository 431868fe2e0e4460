//! Lasting faults of one member.

use super::{Deployment, delays::link};
use anyhow::{Context, Result};
use holdfast_harness::cluster::Link;
use std::time::Duration;

const SLOW_SYNC: Duration = Duration::from_millis(300);
/// Longer than any measurement.
const HUNG_SYNC: Duration = Duration::from_secs(24 * 60 * 60);
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(200);
const LOSS_PERCENT: u32 = 10;

#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum Fault {
    /// Its syncs take 300 ms
    SlowSyncs,
    /// Its syncs never return
    HungSyncs,
    /// Its links have a round trip of 200 ms
    SlowLinks,
    /// Its links lose 10 % of the packets, which arrive 200 ms later
    PacketLoss,
    /// It receives nothing from the other members
    Deaf,
}

/// A member's role when its fault begins. The value is its position in
/// [`super::Identity::dialers`] and [`Deployment::endpoints`].
#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum Role {
    Leader = 0,
    Follower = 1,
}

impl Deployment {
    /// Begins a fault. The program must have both of its [`super::Delays`], which may be zero.
    pub(crate) fn inject(&self, fault: Fault, role: Role) -> Result<()> {
        // There may have been an election since the start.
        self.runtime.block_on(self.cluster.lead(self.leader));
        let member = (self.leader + role as usize) % self.program.members;
        let disks = self
            .slow_disks
            .as_ref()
            .context("syncs are not intercepted")?;
        let network = self.cluster.network();
        match fault {
            Fault::SlowSyncs => disks.set_delay(member, SLOW_SYNC)?,
            Fault::HungSyncs => disks.set_delay(member, HUNG_SYNC)?,
            Fault::SlowLinks => network.set_all_links(member, link(SLOW_ROUND_TRIP)),
            Fault::PacketLoss => {
                let lossy = Link {
                    loss_percent: LOSS_PERCENT,
                    ..link(self.program.delays.round_trip.unwrap_or_default())
                };
                network.set_all_links(member, lossy);
            }
            Fault::Deaf => network.deafen(member),
        }
        Ok(())
    }
}
