//! Clients that use every member of both clusters directly during one move.

use super::side::Side;
use crate::data::history::{Load, Watcher, keys_at};
use holdfast_harness::{
    PATIENCE, Raw,
    cluster::Tenant,
    eventually,
    wire::{everything, put, revision},
};
use holdfast_proto::etcdserverpb::LeaseGrantRequest;
use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// Short, so that a move that forgets renewals lets the lease expire.
const LEASE_SECONDS: i64 = 3;
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// An acknowledged put of a new key.
struct Write {
    is_on_target: bool,
    key: String,
    revision: i64,
    sent: Instant,
    acknowledged: Instant,
}

#[derive(Default)]
struct Observations {
    writes: Vec<Write>,
    /// The latest time until which a renewal has guaranteed the lease.
    lease_promised_until: Option<Instant>,
    /// When a renewal first found that the lease had ended.
    lease_missing_at: Option<Instant>,
}

pub(super) struct Traffic {
    writers: JoinSet<()>,
    seen: Arc<Mutex<Observations>>,
    load: Load,
    watcher: Watcher,
}

impl Traffic {
    pub(super) async fn start(source: &Side, target: &Side) -> Traffic {
        let request = LeaseGrantRequest {
            id: 0,
            ttl: LEASE_SECONDS,
        };
        let root = source.root();
        let granted = async || root.grant(request).await.ok();
        let lease = eventually(PATIENCE, "a lease", granted).await.id;
        let (mut writers, mut all) = (JoinSet::new(), Vec::new());
        let seen = Arc::<Mutex<Observations>>::default();
        for (is_on_target, side) in [(false, source), (true, target)] {
            for raw in side.cluster.clients(Tenant::Inside, "root") {
                all.push(raw.clone());
                writers.spawn(write(raw, is_on_target, lease, seen.clone()));
            }
        }
        let traffic = Traffic {
            writers,
            seen,
            load: Load::start(&all, 60),
            watcher: Watcher::start(&all, 2),
        };
        traffic.wait_for_write().await;
        traffic
    }

    /// Waits until one of the clusters has acknowledged a new write.
    pub(super) async fn wait_for_write(&self) {
        let now = Instant::now();
        eventually(PATIENCE, "a write is acknowledged", async || {
            let seen = self.seen.lock().unwrap();
            (seen.writes.last()?.sent > now).then_some(())
        })
        .await;
    }

    /// Stops, and compares what the clients saw with the cluster that has the tenant now.
    pub(super) async fn check(mut self, owner: &Side) {
        owner.serves().await;
        self.wait_for_write().await;
        self.writers.shutdown().await;
        self.load.stop().await;
        let root = owner.root();
        let read = async || root.range(everything()).await.ok();
        let found = eventually(PATIENCE, "all keys", read).await;
        let last = revision(&found.header);
        let events = self.watcher.through(last).await;
        assert!(
            keys_at(&events, last) == found.kvs,
            "events and keys differ"
        );

        let seen = self.seen.lock().unwrap();
        for write in &seen.writes {
            let stored = found.kvs.iter().find(|kv| kv.key == write.key);
            let stored = stored.map(|kv| kv.mod_revision);
            assert_eq!(stored, Some(write.revision), "{} is lost", write.key);
        }
        // The source must accept no write that was sent after the target's first acknowledgement.
        if let Some(first) = seen.writes.iter().find(|write| write.is_on_target) {
            for old in seen.writes.iter().filter(|write| !write.is_on_target) {
                assert!(old.sent < first.acknowledged, "both were writable");
                assert!(old.revision < first.revision, "the revision went back");
            }
        }
        if let (Some(missing), Some(promised)) = (seen.lease_missing_at, seen.lease_promised_until)
        {
            assert!(missing >= promised, "the lease ended early");
        }
    }
}

async fn write(raw: Raw, is_on_target: bool, lease: i64, seen: Arc<Mutex<Observations>>) {
    loop {
        let sent = Instant::now();
        if let Ok(ttl) = raw.keep_alive(lease).await {
            let mut seen = seen.lock().unwrap();
            if ttl > 0 {
                let until = sent + Duration::from_secs(ttl.unsigned_abs());
                seen.lease_promised_until = seen.lease_promised_until.max(Some(until));
            } else {
                seen.lease_missing_at.get_or_insert_with(Instant::now);
            }
        }
        let (key, sent) = (format!("w/{:x}", rand::random::<u64>()), Instant::now());
        if let Ok(done) = raw.put(put(&key, "x")).await {
            seen.lock().unwrap().writes.push(Write {
                is_on_target,
                key,
                revision: revision(&done.header),
                sent,
                acknowledged: Instant::now(),
            });
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}
