//! Clients that use every member of both clusters directly during one move.

use super::side::Side;
use holdfast_harness::{
    checker::{Load, Write},
    cluster::Tenant,
};

/// Short, so that a move that forgets renewals lets the lease expire.
const LEASE_SECONDS: i64 = 3;
const REQUESTS_PER_SECOND: u32 = 150;

pub(super) struct Traffic {
    load: Load,
    /// The load's servers are this many members of the source, and then those of the target.
    source_members: usize,
}

impl Traffic {
    pub(super) async fn start(source: &Side, target: &Side) -> Traffic {
        let members = [source, target].map(|side| side.cluster.clients(Tenant::Inside, "root"));
        let mut load = Load::start(&members.concat(), REQUESTS_PER_SECOND).await;
        load.keep_lease(&source.root(), LEASE_SECONDS).await;
        load.wait_for_writes(1).await;
        Traffic {
            load,
            source_members: members[0].len(),
        }
    }

    /// Waits until one of the clusters has acknowledged a new write.
    pub(super) async fn wait_for_write(&self) {
        self.load.wait_for_writes(1).await;
    }

    /// Stops, and compares what the clients saw with the cluster that has the tenant now.
    pub(super) async fn check(mut self, owner: &Side) {
        owner.serves().await;
        self.wait_for_write().await;
        let writes = self.load.stop().await;
        self.load.check(&owner.root()).await;
        // The source must accept no write that was sent after the target's first acknowledgement.
        let is_on_target = |write: &&Write| write.server >= self.source_members;
        if let Some(first) = writes.iter().find(is_on_target) {
            for old in writes.iter().filter(|write| !is_on_target(write)) {
                assert!(old.sent < first.acknowledged, "both were writable");
            }
        }
    }
}
