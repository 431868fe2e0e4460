//! Runs a program on two servers and compares their responses.
//!
//! Not compared: member and cluster ids, terms, and how watch events are batched. Differences in
//! etcd before 3.6 or 3.7 are listed in [`EtcdVersion`].

use super::program::{LEASES, Step, resolve, resolve_range, resolve_txn};
use holdfast_harness::{
    PATIENCE, Raw, RawWatch, Server, event_text,
    wire::{put, revision},
};
use holdfast_proto::etcdserverpb as pb;
use pb::response_op::Response;
use std::{
    fmt::Debug,
    time::{Duration, Instant},
};
use tonic::Status;

/// The first difference between the servers.
#[derive(Debug)]
pub(crate) struct Mismatch {
    pub(crate) step: usize,
    pub(crate) ours: String,
    pub(crate) theirs: String,
}

/// Features that this release of etcd does not have.
#[derive(Clone, Copy, Debug)]
struct EtcdVersion {
    /// Before 3.7: keys_only ranges return leases; there is no RangeStream.
    before_3_7: bool,
    /// Before 3.6: there is no hash_revision; rows at the compacted revision are hashed
    /// differently; a watch can start at a negative revision; progress notifications can arrive
    /// before the events; an unknown sort target crashes the server.
    before_3_6: bool,
}

impl EtcdVersion {
    fn of(version: &str) -> Self {
        let mut parts = version.split('.').map(|part| part.parse().unwrap_or(0_u32));
        let release = (parts.next().unwrap_or(0), parts.next().unwrap_or(0));
        Self {
            before_3_7: release < (3, 7),
            before_3_6: release < (3, 6),
        }
    }
}

struct WatchState {
    stream: RawWatch,
    /// Whether events can still arrive and progress can be requested.
    live: bool,
    /// The watch's start revision. Before that revision, progress cannot be requested.
    waits_for: i64,
    events: Vec<String>,
    /// The responses that have cancelled the watch, as text.
    controls: Vec<String>,
}

/// One of the two servers, with the watches that the program has created on it.
struct Side {
    raw: Raw,
    /// The release of the real etcd, which decides what is compared on both sides.
    era: EtcdVersion,
    watches: Vec<WatchState>,
}

/// Runs the steps until the first difference.
pub(crate) async fn run(ours: &Server, theirs: &Server, steps: &[Step]) -> Result<(), Mismatch> {
    let their_raw = theirs.raw().await;
    let era = EtcdVersion::of(&their_raw.status().await.unwrap().version);
    let side = |raw| Side {
        raw,
        era,
        watches: Vec::new(),
    };
    let mut sides = (side(ours.raw().await), side(their_raw));
    let mut compacted = false;
    for (index, step) in steps.iter().enumerate() {
        // After these steps, a watch may never receive its pending events.
        if matches!(step, Step::Compact(_) | Step::Cancel(_)) {
            settle(&mut sides, index).await?;
        }
        compacted |= matches!(step, Step::Compact(_));
        if !is_supported(era, step, compacted) {
            continue;
        }
        let current = sides.1.raw.revision().await;
        // After a compaction at 0, etcd 3.7.1 sometimes returns HashKV results with the previous
        // compacted revision. compaction.rs tests this case separately.
        if matches!(step, Step::Compact(relative) if resolve(*relative, current) == 0) {
            continue;
        }
        let responses = (
            sides.0.step(step.clone(), current).await,
            sides.1.step(step.clone(), current).await,
        );
        equal(index, responses)?;
    }
    // Move the revision past the start of watches on future revisions.
    for _ in 0..3 {
        sides.0.raw.put(put("zz", "")).await.unwrap();
        sides.1.raw.put(put("zz", "")).await.unwrap();
    }
    settle(&mut sides, steps.len().saturating_sub(1)).await
}

/// Whether a step can be compared with this release of etcd. `compacted` says whether the program
/// has compacted before.
fn is_supported(era: EtcdVersion, step: &Step, compacted: bool) -> bool {
    match step {
        // Without a sort order, etcd sorts the rows within each chunk by the sort target. Holdfast
        // returns them in key order (docs/reference/differences.md).
        Step::RangeStream(request) => {
            let accident = request.sort_order == 0 && request.sort_target != 0;
            !era.before_3_7 && !accident
        }
        Step::HashKv => !(era.before_3_6 && compacted),
        Step::Watch(request) => !(era.before_3_6 && request.start_revision < 0),
        Step::Range(request) => !(era.before_3_6 && unknown_sort(request)),
        Step::Txn(request) => !(era.before_3_6 && sorts_unknown(request)),
        _ => true,
    }
}

fn unknown_sort(request: &pb::RangeRequest) -> bool {
    pb::range_request::SortTarget::try_from(request.sort_target).is_err()
}

fn sorts_unknown(txn: &pb::TxnRequest) -> bool {
    use pb::request_op::Request;
    txn.success
        .iter()
        .chain(&txn.failure)
        .any(|op| match &op.request {
            Some(Request::RequestRange(range)) => unknown_sort(range),
            Some(Request::RequestTxn(inner)) => sorts_unknown(inner),
            _ => false,
        })
}

fn equal(step: usize, (ours, theirs): (String, String)) -> Result<(), Mismatch> {
    if ours == theirs {
        return Ok(());
    }
    Err(Mismatch { step, ours, theirs })
}

/// Waits until the watches of both servers have received the same events. A permanent difference is
/// a mismatch.
async fn settle(sides: &mut (Side, Side), step: usize) -> Result<(), Mismatch> {
    sides.0.fence().await;
    sides.1.fence().await;
    let deadline = Instant::now() + PATIENCE;
    loop {
        let views = (sides.0.view(), sides.1.view());
        if views.0 == views.1 {
            return Ok(());
        }
        if Instant::now() > deadline {
            let first = views
                .0
                .iter()
                .zip(&views.1)
                .find(|(left, right)| left != right);
            let (ours, theirs) = first.unwrap();
            return equal(step, (ours.clone(), theirs.clone()));
        }
        sides.0.read().await;
        sides.1.read().await;
    }
}

impl Side {
    /// Runs a step at the `current` revision, and returns its response or error as text to compare.
    async fn step(&mut self, step: Step, current: i64) -> String {
        let raw = self.raw.clone();
        match step {
            Step::Put(request) => text(raw.put(request).await, |response| {
                plain(&mut response.header);
            }),
            Step::Delete(request) => text(raw.delete(request).await, |response| {
                plain(&mut response.header);
            }),
            Step::Range(request) => {
                let request = resolve_range(request, current);
                let era = self.era;
                text(raw.range(request.clone()).await, |response| {
                    normalize_range(response, &request, era);
                })
            }
            Step::RangeStream(request) => {
                let request = resolve_range(request, current);
                let mut merged = raw.range_chunks(request).await.map(|chunks| {
                    let last = chunks.last().cloned().unwrap_or_default();
                    let kvs = chunks.into_iter().flat_map(|chunk| chunk.kvs).collect();
                    pb::RangeResponse { kvs, ..last }
                });
                if let Ok(response) = &mut merged {
                    plain(&mut response.header);
                }
                text(merged, |_| {})
            }
            Step::Txn(request) => {
                let request = resolve_txn(request, current);
                let era = self.era;
                text(raw.txn(request.clone()).await, |response| {
                    normalize_txn(response, &request, era);
                })
            }
            Step::Compact(relative) => {
                let request = pb::CompactionRequest {
                    revision: resolve(relative, current),
                    physical: true,
                };
                text(raw.compaction(request).await, |response| {
                    plain(&mut response.header);
                })
            }
            Step::Grant(id) => {
                let request = pb::LeaseGrantRequest { ttl: 3_000, id };
                text(raw.grant(request).await, |response| {
                    plain(&mut response.header);
                })
            }
            Step::Revoke(id) => text(raw.revoke(id).await, |response| plain(&mut response.header)),
            Step::TimeToLive(id) => {
                let request = pb::LeaseTimeToLiveRequest { id, keys: true };
                text(raw.time_to_live(request).await, |response| {
                    plain(&mut response.header);
                    response.keys.sort();
                    // The remaining TTL may differ by a second.
                    response.ttl = response.ttl.signum();
                })
            }
            Step::Leases => text(raw.leases().await, |leases| {
                leases.sort_unstable();
                assert!(leases.iter().all(|lease| LEASES.contains(lease)));
            }),
            Step::HashKv => {
                let era = self.era;
                text(raw.hash_kv(0).await, |response| {
                    plain(&mut response.header);
                    if era.before_3_6 {
                        response.hash_revision = 0;
                    }
                })
            }
            Step::Watch(request) => self.watch(request, current).await,
            Step::Cancel(number) => self.cancel(number).await,
        }
    }

    async fn watch(&mut self, mut request: pb::WatchCreateRequest, current: i64) -> String {
        request.start_revision = resolve(request.start_revision, current);
        let mut stream = RawWatch::open(&self.raw);
        stream.request(request.clone()).await;
        let mut created = stream.next().await;
        plain(&mut created.header);
        self.watches.push(WatchState {
            stream,
            live: !created.canceled,
            waits_for: request.start_revision,
            events: Vec::new(),
            controls: Vec::new(),
        });
        format!("{created:?}")
    }

    async fn cancel(&mut self, number: usize) -> String {
        if self.watches.is_empty() {
            return String::new();
        }
        let number = number % self.watches.len();
        let watch = &mut self.watches[number];
        if watch.live {
            watch.stream.cancel(0).await;
            while watch.live {
                let response = watch.stream.next().await;
                watch.take(response);
            }
        }
        format!("{:?}", watch.controls)
    }

    /// Reads until every watch has received progress up to the current revision. Releases without
    /// reliable progress get some time instead, because their watches catch up every 100 ms.
    async fn fence(&mut self) {
        if self.era.before_3_6 {
            let until = Instant::now() + Duration::from_millis(250);
            while !self.watches.is_empty() && Instant::now() < until {
                self.read().await;
            }
            return;
        }
        let current = self.raw.revision().await;
        let deadline = Instant::now() + PATIENCE;
        for watch in &mut self.watches {
            let mut has_progress = false;
            while watch.live && watch.waits_for <= current && !has_progress {
                assert!(
                    Instant::now() < deadline,
                    "a watch is not told its progress"
                );
                watch.stream.progress().await;
                while let Some(response) =
                    watch.stream.next_within(Duration::from_millis(150)).await
                {
                    if response.watch_id == -1 && !response.canceled {
                        has_progress = revision(&response.header) >= current;
                        break;
                    }
                    watch.take(response);
                }
            }
        }
    }

    /// Reads all available events, and waits a moment for more.
    async fn read(&mut self) {
        for watch in &mut self.watches {
            while watch.live
                && let Some(response) = watch.stream.next_within(Duration::ZERO).await
            {
                watch.take(response);
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    /// For each watch, all that it has received.
    fn view(&self) -> Vec<String> {
        let views = self.watches.iter();
        views
            .map(|watch| format!("{:?} {:?}", watch.events, watch.controls))
            .collect()
    }
}

impl WatchState {
    fn take(&mut self, response: pb::WatchResponse) {
        for event in &response.events {
            let previous = event.prev_kv.as_ref();
            let previous = previous.map(|kv| (kv.value.clone(), kv.mod_revision, kv.version));
            let kv = event.kv.as_ref().unwrap();
            let life = (kv.create_revision, kv.version, kv.lease);
            self.events
                .push(format!("{} {life:?} {previous:?}", event_text(event)));
        }
        if response.canceled {
            self.live = false;
            self.controls.push(format!(
                "cancelled {} {:?}",
                response.compact_revision, response.cancel_reason
            ));
        }
    }
}

/// Formats an error, or a response after `plain` has cleared the fields that may differ.
fn text<T: Debug>(response: Result<T, Status>, plain: impl FnOnce(&mut T)) -> String {
    match response {
        Ok(mut response) => {
            plain(&mut response);
            format!("{response:?}")
        }
        Err(status) => format!("{:?}: {}", status.code(), status.message()),
    }
}

/// Clears the ids and the term, which differ between any two servers.
fn plain(header: &mut Option<pb::ResponseHeader>) {
    if let Some(header) = header {
        (header.cluster_id, header.member_id, header.raft_term) = (0, 0, 0);
        header.leader_id = 0;
    }
}

fn normalize_range(response: &mut pb::RangeResponse, request: &pb::RangeRequest, era: EtcdVersion) {
    plain(&mut response.header);
    if era.before_3_7 && request.keys_only {
        for kv in &mut response.kvs {
            kv.lease = 0;
        }
    }
}

fn normalize_txn(result: &mut pb::TxnResponse, request: &pb::TxnRequest, era: EtcdVersion) {
    use pb::request_op::Request;
    plain(&mut result.header);
    let arm = if result.succeeded {
        &request.success
    } else {
        &request.failure
    };
    for (response, op) in result.responses.iter_mut().zip(arm) {
        match (&mut response.response, &op.request) {
            (Some(Response::ResponseRange(range)), Some(Request::RequestRange(asked))) => {
                normalize_range(range, asked, era);
            }
            (Some(Response::ResponseTxn(txn)), Some(Request::RequestTxn(asked))) => {
                normalize_txn(txn, asked, era);
            }
            _ => {}
        }
    }
}
