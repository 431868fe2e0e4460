//! Random writes, and a watcher that records them. Both outlast restarts of their servers.

use holdfast_harness::{
    Raw, RawWatch, eventually, watch_key,
    wire::{IntoOp, always, del, del_range, put, put_leased, revision},
};
use holdfast_proto::{
    etcdserverpb as pb,
    mvccpb::{Event, KeyValue, event::EventType},
};
use rand::RngExt;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};
use tokio::{task::JoinSet, time::MissedTickBehavior};

const WRITERS: u32 = 20;

/// An acknowledged write.
#[derive(Clone, Copy)]
pub(crate) struct Write {
    pub(crate) revision: i64,
    pub(crate) sent: SystemTime,
    pub(crate) acknowledged: SystemTime,
}

/// Tasks that send random writes, and record the acknowledged ones. The tasks stop on drop.
pub(crate) struct Load {
    writers: JoinSet<()>,
    writes: Arc<Mutex<Vec<Write>>>,
}

impl Load {
    pub(crate) fn start(servers: &[Raw], per_second: u32) -> Load {
        let (mut writers, writes) = (JoinSet::new(), Arc::new(Mutex::new(Vec::new())));
        for raw in servers.iter().cycle().take(WRITERS as usize) {
            let (raw, writes) = (raw.clone(), writes.clone());
            writers.spawn(async move {
                let mut ticks =
                    tokio::time::interval(Duration::from_secs(1) * WRITERS / per_second);
                ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
                loop {
                    ticks.tick().await;
                    let sent = SystemTime::now();
                    if let Some(revision) = write(&raw).await {
                        let acknowledged = SystemTime::now();
                        writes.lock().unwrap().push(Write {
                            revision,
                            sent,
                            acknowledged,
                        });
                    }
                }
            });
        }
        Load { writers, writes }
    }

    pub(crate) async fn stop(mut self) -> Vec<Write> {
        self.writers.shutdown().await;
        std::mem::take(&mut self.writes.lock().unwrap())
    }
}

/// Sends one random write. Returns its revision, or `None` after a failure or a lease revocation.
async fn write(raw: &Raw) -> Option<i64> {
    let (kind, n, value) = {
        let mut random = rand::rng();
        let value = format!("{:x}", random.random::<u64>()).repeat(random.random_range(0..8));
        (
            random.random_range(0..100),
            random.random_range(0..300),
            value,
        )
    };
    let key = format!("k{n:03}");
    let operations = match kind {
        0 => vec![del_range(&key, &format!("k{:03}", n + 9)).op()],
        1..10 => vec![del(&key).op()],
        10..20 => vec![
            put(&key, &value).op(),
            del(&format!("k{:03}", n + 1)).op(),
            put("z", &key).op(),
        ],
        20 => return raw.revoke(n % 5 + 1).await.ok().and(None),
        21..25 => {
            let id = n % 5 + 1;
            // The grant fails if the lease exists already.
            let _ = raw.grant(pb::LeaseGrantRequest { id, ttl: 900 }).await;
            vec![put_leased(&key, &value, id).op()]
        }
        _ => vec![put(&key, &value).op()],
    };
    raw.txn(always(operations))
        .await
        .ok()
        .map(|done| revision(&done.header))
}

/// Watches all keys, as a client that continues after its last event. Stops on drop.
pub(crate) struct Watcher {
    task: JoinSet<()>,
    /// The first revision to watch.
    from: i64,
    events: Arc<Mutex<Vec<Event>>>,
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().unwrap().mod_revision
}

impl Watcher {
    pub(crate) fn start(servers: &[Raw], from: i64) -> Watcher {
        let mut watcher = Watcher {
            task: JoinSet::new(),
            from,
            events: Arc::default(),
        };
        watcher.watch(servers.to_vec());
        watcher
    }

    pub(crate) async fn switch_to(&mut self, servers: &[Raw]) {
        self.task.shutdown().await;
        self.watch(servers.to_vec());
    }

    fn watch(&mut self, servers: Vec<Raw>) {
        let (events, from) = (self.events.clone(), self.from);
        self.task.spawn(async move {
            for raw in servers.iter().cycle() {
                let start_revision = events
                    .lock()
                    .unwrap()
                    .last()
                    .map_or(from, |last| revision_of(last) + 1);
                let mut watch = RawWatch::open(raw);
                let request = pb::WatchCreateRequest {
                    range_end: "\0".into(),
                    start_revision,
                    ..watch_key("\0")
                };
                watch.request(request).await;
                while let Ok(Some(response)) = watch.message().await {
                    assert!(!response.canceled, "{response:?}");
                    events.lock().unwrap().extend(response.events);
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
    }

    pub(crate) fn revision(&self) -> i64 {
        self.events
            .lock()
            .unwrap()
            .last()
            .map_or(self.from - 1, revision_of)
    }

    /// Waits for all events up to `revision`, which must have an event. Panics if a revision is
    /// missing.
    pub(crate) async fn through(&self, revision: i64) -> Vec<Event> {
        let reached = || async { (self.revision() >= revision).then_some(()) };
        eventually(
            Duration::from_secs(60),
            "the watcher has all events",
            reached,
        )
        .await;
        let mut events = self.events.lock().unwrap().clone();
        events.retain(|event| revision_of(event) <= revision);
        let mut revisions: Vec<i64> = events.iter().map(revision_of).collect();
        revisions.dedup();
        assert!(
            revisions.into_iter().eq(self.from..=revision),
            "revisions are missing or repeated"
        );
        events
    }
}

/// The keys at a revision, from all events since the first one.
pub(crate) fn keys_at(events: &[Event], revision: i64) -> Vec<KeyValue> {
    let mut keys = BTreeMap::new();
    for event in events
        .iter()
        .take_while(|event| revision_of(event) <= revision)
    {
        let kv = event.kv.clone().unwrap();
        match event.r#type() {
            EventType::Put => keys.insert(kv.key.clone(), kv),
            EventType::Delete => keys.remove(&kv.key),
        };
    }
    keys.into_values().collect()
}
