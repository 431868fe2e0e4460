//! A watch of all keys that outlasts restarts of its servers.

use crate::{Raw, RawWatch, eventually, history::mod_revision, watch_key};
use holdfast_proto::{etcdserverpb as pb, mvccpb::Event};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::task::JoinSet;

/// Gets the events of each response that has any.
type OnEvents = Arc<dyn Fn(&[Event]) + Send + Sync>;

/// Watches all keys, as a client that continues after its last event. Stops on drop.
pub struct Watcher {
    task: JoinSet<()>,
    /// The first revision to watch.
    from: i64,
    events: Arc<Mutex<Vec<Event>>>,
    on_events: OnEvents,
}

impl Watcher {
    /// Watches from the revision `from`, on the next of `servers` after each error.
    pub fn start(servers: &[Raw], from: i64) -> Watcher {
        Self::start_with(servers, from, Arc::new(|_| {}))
    }

    pub(super) fn start_with(servers: &[Raw], from: i64, on_events: OnEvents) -> Watcher {
        let mut watcher = Watcher {
            task: JoinSet::new(),
            from,
            events: Arc::default(),
            on_events,
        };
        watcher.watch(servers.to_vec());
        watcher
    }

    /// Continues on other servers.
    pub async fn switch_to(&mut self, servers: &[Raw]) {
        self.task.shutdown().await;
        self.watch(servers.to_vec());
    }

    fn watch(&mut self, servers: Vec<Raw>) {
        let (events, from, on_events) = (self.events.clone(), self.from, self.on_events.clone());
        self.task.spawn(async move {
            for raw in servers.iter().cycle() {
                let start_revision = events
                    .lock()
                    .unwrap()
                    .last()
                    .map_or(from, |last| mod_revision(last) + 1);
                let mut watch = RawWatch::open(raw);
                let request = pb::WatchCreateRequest {
                    range_end: "\0".into(),
                    start_revision,
                    ..watch_key("\0")
                };
                watch.request(request).await;
                while let Ok(Some(response)) = watch.message().await {
                    assert!(!response.canceled, "{response:?}");
                    if !response.events.is_empty() {
                        on_events(&response.events);
                    }
                    events.lock().unwrap().extend(response.events);
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
    }

    /// The revision of its last event.
    pub fn revision(&self) -> i64 {
        self.events
            .lock()
            .unwrap()
            .last()
            .map_or(self.from - 1, mod_revision)
    }

    /// Waits for all events up to `revision`, which must have an event. Panics if a revision is
    /// missing.
    pub async fn through(&self, revision: i64) -> Vec<Event> {
        let reached = || async { (self.revision() >= revision).then_some(()) };
        eventually(
            Duration::from_secs(60),
            "the watcher has all events",
            reached,
        )
        .await;
        let mut events = self.events.lock().unwrap().clone();
        events.retain(|event| mod_revision(event) <= revision);
        let mut revisions: Vec<i64> = events.iter().map(mod_revision).collect();
        revisions.dedup();
        assert!(
            revisions.into_iter().eq(self.from..=revision),
            "revisions are missing or repeated"
        );
        events
    }
}
