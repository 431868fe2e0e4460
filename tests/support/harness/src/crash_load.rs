//! Runs a load on a server that may crash at any time. Afterwards, checks that no acknowledged
//! write is lost and that no transaction is applied partially.

use crate::{
    Raw, RawWatch, Server, event_text,
    history::{History, mod_revision},
    is_reference, watch_key,
    wire::{IntoOp, always, b, del_range, everything, put, put_leased, revision},
    within,
};
use holdfast_proto::{etcdserverpb as pb, mvccpb::Event};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::task::JoinHandle;

/// The number of writers in each tenant.
const WRITERS: usize = 4;
/// Puts per transaction. All of them must be visible at its revision, or none.
const TXN_PUTS: usize = 4;
/// Delay after a write that was not acknowledged.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Acknowledged writes: the revision, and the expected events as text.
type Acknowledged = Arc<Mutex<Vec<(i64, Vec<String>)>>>;

/// The expected contents of several tenants, checked after each crash. All get the same keys and
/// lease ids. Each method takes the clients of the tenants in the same order.
#[derive(Default)]
pub struct CrashModel(Vec<TenantModel>);

/// The running clients of all tenants.
pub struct CrashLoad(Vec<TenantLoad>);

/// What the clients of all tenants observed until the crash.
pub struct CrashObservations(Vec<TenantObservations>);

/// New connections to the tenant of the test and to `default`. A real etcd has only one tenant.
pub async fn tenants_of(server: &Server) -> Vec<Vec<Raw>> {
    let mut tenants = vec![vec![server.raw().await, server.raw().await]];
    if !is_reference() {
        tenants.push(vec![server.admin().await, server.admin().await]);
    }
    tenants
}

impl CrashModel {
    /// Starts writers and a watcher in each tenant.
    pub fn start_load(&mut self, tenants: &[Vec<Raw>]) -> CrashLoad {
        self.0.resize_with(tenants.len(), TenantModel::default);
        let models = self.0.iter().zip(tenants);
        CrashLoad(
            models
                .map(|(model, clients)| model.start_load(clients))
                .collect(),
        )
    }

    /// Compacts each tenant up to `behind` revisions before its last checked revision.
    pub async fn compact(&mut self, tenants: &[Vec<Raw>], behind: i64) {
        for (model, clients) in self.0.iter_mut().zip(tenants) {
            model.compact(&clients[0], behind).await;
        }
    }

    /// Compares each tenant with everything that its clients observed.
    pub async fn check(&mut self, tenants: &[Vec<Raw>], observations: &CrashObservations) {
        for (index, model) in self.0.iter_mut().enumerate() {
            model
                .check(&tenants[index][0], &observations.0[index])
                .await;
        }
    }
}

impl CrashLoad {
    /// Stops the load after the crash.
    pub async fn end(self) -> CrashObservations {
        let mut observations = Vec::new();
        for load in self.0 {
            observations.push(load.end().await);
        }
        CrashObservations(observations)
    }
}

impl CrashObservations {
    /// Number of acknowledged writes in each tenant.
    pub fn writes(&self) -> Vec<usize> {
        self.0
            .iter()
            .map(|tenant| tenant.acknowledged.len())
            .collect()
    }
}

/// The expected contents of one tenant.
struct TenantModel {
    history: History,
    compacted: i64,
    /// Makes every value unique.
    tag: Arc<AtomicU64>,
}

impl Default for TenantModel {
    fn default() -> Self {
        Self {
            history: History::default(),
            compacted: -1,
            tag: Arc::default(),
        }
    }
}

/// Running writers and a watcher.
struct TenantLoad {
    acknowledged: Acknowledged,
    done: Arc<AtomicBool>,
    writers: Vec<JoinHandle<()>>,
    watcher: JoinHandle<Vec<Event>>,
}

/// Everything that clients observed until the server crashed.
struct TenantObservations {
    acknowledged: Vec<(i64, Vec<String>)>,
    seen: Vec<Event>,
}

impl TenantLoad {
    /// Stops the load after the server has crashed.
    async fn end(self) -> TenantObservations {
        self.done.store(true, Ordering::Relaxed);
        for writer in self.writers {
            writer.await.unwrap();
        }
        let seen = self.watcher.await.unwrap();
        let acknowledged = std::mem::take(&mut *self.acknowledged.lock().unwrap());
        TenantObservations { acknowledged, seen }
    }
}

impl TenantModel {
    /// Starts writers, which continue after errors, and a watcher, which stops when the server
    /// does. The watcher uses the first client.
    fn start_load(&self, clients: &[Raw]) -> TenantLoad {
        let (watcher, known) = (clients[0].clone(), self.history.last_revision());
        let watcher = tokio::spawn(async move {
            let mut watch = RawWatch::open(&watcher);
            watch
                .request(pb::WatchCreateRequest {
                    range_end: b("\0"),
                    start_revision: known + 1,
                    ..watch_key("\0")
                })
                .await;
            let mut events = Vec::new();
            while let Ok(Some(response)) = watch.message().await {
                events.extend(response.events);
            }
            events
        });
        let acknowledged = Acknowledged::default();
        let done = Arc::new(AtomicBool::new(false));
        let mut writers = Vec::new();
        for writer in 0..WRITERS {
            let raw = clients[writer % clients.len()].clone();
            let (acknowledged, tag, done) = (acknowledged.clone(), self.tag.clone(), done.clone());
            writers.push(tokio::spawn(async move {
                while !done.load(Ordering::Relaxed) {
                    match one_write(&raw, writer, tag.fetch_add(1, Ordering::Relaxed)).await {
                        Some(response) => acknowledged.lock().unwrap().push(response),
                        None => tokio::time::sleep(RETRY_DELAY).await,
                    }
                }
            }));
        }
        TenantLoad {
            acknowledged,
            done,
            writers,
            watcher,
        }
    }

    /// Compacts up to `behind` revisions before the last checked revision. Later revisions must
    /// stay readable for the next check.
    async fn compact(&mut self, raw: &Raw, behind: i64) {
        let revision = (self.history.last_revision() - behind).max(1);
        if raw.compact(revision).await.is_ok() {
            self.compacted = self.compacted.max(revision);
        }
    }

    /// Compares the restarted server with everything that clients observed.
    ///
    /// # Panics
    /// If an acknowledged write is missing, or the state does not match the events.
    async fn check(&mut self, raw: &Raw, observations: &TenantObservations) {
        let last = raw.revision().await;
        let from = self.history.last_revision() + 1;
        self.history.extend(replay(raw, from, last).await);
        check_acknowledged(&self.history, &observations.acknowledged, from);
        check_txns_atomic(&self.history, from);
        check_watched_events(&self.history, &observations.seen, from);
        check_state(raw, &self.history, self.compacted).await;
    }
}

/// Sends one write, whose kind and value come from the unique number `tag`. Returns its revision
/// and its expected events, or `None` if it was not acknowledged.
async fn one_write(raw: &Raw, writer: usize, tag: u64) -> Option<(i64, Vec<String>)> {
    let value = format!("{tag}");
    match tag % 7 {
        0 | 1 => {
            let ops = (0..TXN_PUTS).map(|index| put(&format!("t/{writer}/{index}"), &value).op());
            let response = raw.txn(always(ops.collect())).await.ok()?;
            let at = revision(&response.header);
            let events = (0..TXN_PUTS).map(|index| format!("+t/{writer}/{index}={value}@{at}"));
            Some((at, events.collect()))
        }
        2 => {
            // Deletes only this writer's keys, so that the deleted keys are known.
            let key = format!("d/{writer}/{tag}");
            let first = raw.put(put(&key, &value)).await.ok()?;
            let response = raw
                .delete(del_range(&format!("d/{writer}/"), &format!("d/{writer}0")))
                .await
                .ok()?;
            let at = revision(&response.header);
            assert!(at > revision(&first.header));
            Some((at, vec![format!("-{key}@{at}")]))
        }
        3 => {
            let id = i64::try_from(tag).unwrap() + 1_000;
            raw.grant(pb::LeaseGrantRequest { ttl: 6_000, id })
                .await
                .ok()?;
            let key = format!("l/{writer}");
            let response = raw.put(put_leased(&key, &value, id)).await.ok()?;
            let at = revision(&response.header);
            Some((at, vec![format!("+{key}={value}@{at}")]))
        }
        _ => {
            let key = format!("p/{}", tag % 50);
            // Sometimes use a value that spans many pages.
            let value = if tag % 31 == 4 {
                value.repeat(5_000)
            } else {
                value
            };
            let response = raw.put(put(&key, &value)).await.ok()?;
            let at = revision(&response.header);
            Some((at, vec![format!("+{key}={value}@{at}")]))
        }
    }
}

/// The events of a watch from revision `from` to `last`.
async fn replay(raw: &Raw, from: i64, last: i64) -> Vec<Event> {
    if from > last {
        return Vec::new();
    }
    let request = pb::WatchCreateRequest {
        range_end: b("\0"),
        start_revision: from,
        ..watch_key("\0")
    };
    let (mut watch, _) = RawWatch::on(raw, request).await;
    let mut events: Vec<Event> = Vec::new();
    while events.last().is_none_or(|event| mod_revision(event) < last) {
        let response = watch.next().await;
        assert!(!response.canceled, "{response:?}");
        events.extend(response.events);
    }
    events
}

/// Every acknowledged write is in the history at its revision. (A delete that also removes leftover
/// keys has additional events.)
fn check_acknowledged(history: &History, acknowledged: &[(i64, Vec<String>)], from: i64) {
    for (at, expected) in acknowledged {
        assert!(*at >= from, "revision {at} was given before");
        let found: Vec<_> = history.at(*at).iter().map(event_text).collect();
        for event in expected {
            assert!(
                found.contains(event),
                "acknowledged {event}, found at {at}: {found:?}"
            );
        }
    }
}

/// Each transaction of the load is either complete or absent.
fn check_txns_atomic(history: &History, from: i64) {
    for at in from..=history.last_revision() {
        let events = history.at(at);
        assert!(!events.is_empty(), "revision {at} is empty");
        let of_txn = |event: &&Event| event.kv.as_ref().unwrap().key.starts_with(b"t/");
        let parts: Vec<_> = events.iter().filter(of_txn).collect();
        if !parts.is_empty() {
            assert_eq!(
                (parts.len(), events.len()),
                (TXN_PUTS, TXN_PUTS),
                "revision {at} in part"
            );
            let value = &parts[0].kv.as_ref().unwrap().value;
            assert!(
                parts
                    .iter()
                    .all(|event| event.kv.as_ref().unwrap().value == value)
            );
        }
    }
}

/// Every event that a watcher received before the crash must be durable: it is in the history, in
/// the same order.
fn check_watched_events(history: &History, seen: &[Event], from: i64) {
    let texts = |events: &[Event]| -> Vec<String> { events.iter().map(event_text).collect() };
    let since: Vec<_> = (from..=history.last_revision())
        .flat_map(|at| texts(history.at(at)))
        .collect();
    let seen = texts(seen);
    assert!(seen.len() <= since.len(), "more was seen than there is");
    assert_eq!(seen, since[..seen.len()], "what was seen is how it is");
}

/// The current state and its hash match the model.
async fn check_state(raw: &Raw, history: &History, compacted: i64) {
    let last = history.last_revision();
    let all = within(Duration::from_secs(60), "a range", raw.range(everything()))
        .await
        .unwrap();
    assert_eq!(revision(&all.header), last);
    let state: Vec<_> = history.state_at(last).into_values().collect();
    assert!(all.kvs == state, "the state is not what the events make");
    let hash = raw.hash_kv(0).await.unwrap();
    assert!(
        hash.compact_revision >= compacted,
        "an acknowledged compaction is gone"
    );
    assert_eq!(
        hash.hash,
        history.hash_kv(last, hash.compact_revision),
        "HashKV"
    );
}
