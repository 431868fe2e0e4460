//! Restarts or replaces one member, to measure its recovery.
//!
//! The benchmark lists the members starting with the winner of the first election (see
//! [`super::Identity::dialers`]). With three members and leader 1, the order is 1, 2, 0. This
//! module acts on the *last member* of that order, so that clients can keep using the members
//! before it.

use super::Deployment;
use crate::{client::requests::with_timeout, disk};
use anyhow::{Context, Result};
use holdfast_harness::{cluster::Member, eventually};
use std::time::{Duration, Instant};

/// The timeouts of the harness are too short for gigabytes of data.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30 * 60);

const READY_LOG_LINE: &str = "ready to serve client requests";
const SNAPSHOT_LOG_LINE: &str = "receiving a snapshot";

impl Deployment {
    /// The position of the last member in the harness's cluster (not a Raft index).
    fn last_index(&self) -> usize {
        self.leader
            .checked_sub(1)
            .unwrap_or(self.program.members - 1)
    }

    /// The last member: a follower when the cluster started, unless it is the only member.
    pub(crate) fn last_member(&self) -> &Member {
        self.cluster.member(self.last_index())
    }

    /// The member's position among the endpoints.
    pub(crate) fn position_of_last_member(&self) -> usize {
        let members = self.cluster.all().len();
        (self.last_index() + members - self.leader) % members
    }

    /// Restarts the member with its files evicted from the page cache. Returns the time from its
    /// start until it is ready, and the bytes of its directory before the start.
    pub(crate) fn restart_last_member(&mut self) -> Result<(Duration, u64)> {
        let exit = self.cluster.terminate(self.last_index());
        if exit.status.is_none() {
            eprintln!("WARNING: the member did not shut down in time, and was killed.");
        }
        disk::evict(self.last_member().data_dir())?;
        let directory_bytes = disk::used_bytes(self.last_member().data_dir());
        let started_at = Instant::now();
        self.launch(self.last_index())?;
        Ok((started_at.elapsed(), directory_bytes))
    }

    /// Removes the member, adds a learner and promotes it. Returns the number of snapshots that
    /// the learner began to receive.
    pub(crate) fn replace_last_member(&mut self) -> Result<usize> {
        let (old, cluster) = (self.last_index(), &mut self.cluster);
        let (new, id) = self.runtime.block_on(async {
            cluster.lead(self.leader).await;
            let id = cluster.id(old).await;
            cluster.remove(old, id).await;
            cluster.wipe(old);
            // `true` adds the member as a learner.
            cluster.add_unstarted(true).await
        });
        self.launch(new)?;
        self.runtime.block_on(async {
            let root = self.cluster.admin(self.leader);
            let promote = async || Ok(root.member_promote(id).await?);
            let probe = async || with_timeout(promote()).await.ok();
            eventually(RECOVERY_TIMEOUT, "the learner is promoted", probe).await;
        });
        let log = self.cluster.member(new).log().lines();
        Ok(log
            .iter()
            .filter(|line| line.contains(SNAPSHOT_LOG_LINE))
            .count())
    }

    /// Starts the member's process, and waits until it logs that it is ready.
    fn launch(&mut self, index: usize) -> Result<()> {
        let mark = self.cluster.member(index).log().len();
        self.cluster.launch(index);
        let log = self.cluster.member(index).log();
        log.wait_after(mark, READY_LOG_LINE, RECOVERY_TIMEOUT)
            .with_context(|| format!("the member did not become ready:\n{}", log.tail(20)))?;
        Ok(())
    }
}
