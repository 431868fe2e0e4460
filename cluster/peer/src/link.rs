//! The outgoing message stream to one member. It is re-established as long as the member belongs to
//! the cluster.

use super::bounds::{
    BACK_OFF_MAX, BACK_OFF_MIN, CHECK_INTERVAL, HELLO_BYTES_MAX, HELLO_DEADLINE, URLS_MAX,
};
use super::dial::{CallError, Connection, Requests};
use super::frames::{Frames, frame};
use super::handler::PeerHandler;
use super::hello::Refusal;
use super::keys::{self, ProofError};
use super::net::Shared;
use super::outbox::{Batches, Outbox};
use crate::metrics::PeerSeries;
use holdfast_proto::peer as pb;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;
use prost::Message;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Minimum duration of a stable stream. After it, the back-off starts again with its minimum.
const STREAM_IS_STABLE_AFTER: Duration = Duration::from_secs(5);

/// The link to another member.
pub(super) struct Link {
    pub(super) id: u64,
    pub(super) outbox: Arc<Outbox>,
    /// Whether a snapshot is being sent to the member.
    pub(super) snapshotting: AtomicBool,
    /// Number of consecutive failed snapshots.
    pub(super) snapshot_failures: AtomicU32,
    /// The member's last report on the current stream.
    pub(super) report: Mutex<Option<pb::HealthReport>>,
    /// Whether no process listened at any of its URLs at the last attempt.
    pub(super) is_gone: AtomicBool,
    urls: Mutex<Vec<String>>,
    series: PeerSeries,
    /// Sends calls, while the stream is up.
    up: watch::Sender<Option<Requests>>,
    /// Why the last attempt to connect failed.
    last_error: Mutex<Option<String>>,
    /// The link's task, which is aborted when the member is removed.
    pub(super) task: Mutex<Option<tokio::task::AbortHandle>>,
}

/// Why a stream ended or could not be established.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error("{0}")]
    Call(#[from] CallError),
    /// This member refuses the other one.
    #[error("{0}")]
    Proof(ProofError),
    #[error("the member closed the stream: {0}")]
    Closed(tonic::Status),
    #[error("the member has read no messages for {:.1} s", .0.as_secs_f64())]
    Stalled(Duration),
    #[error("the member's certificate is no longer valid: {0}")]
    Certificate(String),
}

impl From<ProofError> for Ended {
    fn from(error: ProofError) -> Ended {
        match error {
            ProofError::Call(error) => Self::Call(error),
            refused => Self::Proof(refused),
        }
    }
}

impl Link {
    pub(super) fn new(id: u64, urls: Vec<String>, series: PeerSeries) -> Link {
        Link {
            id,
            outbox: Arc::new(Outbox::new(series.clone())),
            snapshotting: AtomicBool::new(false),
            snapshot_failures: AtomicU32::new(0),
            report: Mutex::default(),
            is_gone: AtomicBool::new(false),
            urls: Mutex::new(urls),
            series,
            up: watch::Sender::new(None),
            last_error: Mutex::default(),
            task: Mutex::default(),
        }
    }

    /// Why there is no stream, if known.
    pub(super) fn last_error(&self) -> Option<String> {
        self.last_error.lock().clone()
    }

    /// Sets the member's URLs for the next attempt to connect.
    pub(super) fn set_urls(&self, urls: Vec<String>) {
        *self.urls.lock() = urls;
    }

    pub(super) fn urls(&self) -> Vec<String> {
        self.urls.lock().clone()
    }

    pub(super) fn is_up(&self) -> bool {
        self.up.borrow().is_some()
    }

    /// Waits until the stream is up.
    pub(super) async fn requests(&self) -> Result<Requests, CallError> {
        let mut up = self.up.subscribe();
        let requests = up.wait_for(Option::is_some).await;
        match requests.as_deref() {
            Ok(Some(requests)) => Ok(requests.clone()),
            _ => Err(CallError::Unreachable(
                "it is not a member of the cluster".to_owned(),
            )),
        }
    }

    /// Closes the stream permanently.
    pub(super) fn remove(&self) {
        if let Some(task) = self.task.lock().take() {
            task.abort();
        }
        self.outbox.close();
        self.up.send_replace(None);
    }

    /// Keeps a stream to the member. Runs until it is aborted.
    pub(super) async fn run(self: Arc<Link>, shared: Arc<Shared>, handler: Arc<dyn PeerHandler>) {
        let mut dialling = Dialling {
            link: &self,
            shared: &shared,
            handler: &*handler,
            session: 0,
            told: HashMap::new(),
            complained: false,
            was_up: false,
            closed: 0,
        };
        let mut back_off = BACK_OFF_MIN;
        loop {
            let mut was_good = false;
            let urls = self.urls();
            dialling.closed = 0;
            for url in &urls {
                was_good |= dialling.stream(url).await;
            }
            dialling.conclude(urls.len());
            if was_good {
                // Reconnect at once, to find out whether the member's process has ended.
                back_off = BACK_OFF_MIN;
                continue;
            }
            // Add jitter, so that members that lost their connections at the same time do not retry
            // in step.
            tokio::time::sleep(back_off.mul_f64(0.75 + rand::random::<f64>() / 2.0)).await;
            back_off = (back_off * 2).min(BACK_OFF_MAX);
        }
    }
}

/// State of the link's task.
struct Dialling<'a> {
    link: &'a Link,
    shared: &'a Arc<Shared>,
    handler: &'a dyn PeerHandler,
    session: u64,
    /// The last refusal at each URL, and whether the other member sent it. Cleared when the stream
    /// is up.
    told: HashMap<String, (Refusal, bool)>,
    /// Whether the connection failure has been logged.
    complained: bool,
    /// Whether the stream was up, and it is not yet known whether the member's process has ended.
    was_up: bool,
    /// Number of URLs at which no process listens, in this round.
    closed: usize,
}

impl Dialling<'_> {
    /// Reports that the member's process has ended, if the stream broke and no process listens at
    /// any URL.
    fn conclude(&mut self, urls: usize) {
        let is_gone = urls > 0 && self.closed == urls;
        self.link.is_gone.store(is_gone, Ordering::Relaxed);
        if is_gone && std::mem::take(&mut self.was_up) {
            self.handler.gone(self.link.id);
        }
    }

    /// Runs one stream from its start to its end. Returns whether it was stable.
    async fn stream(&mut self, url: &str) -> bool {
        let begun = match self.begin(url).await {
            Ok(begun) => begun,
            Err(ended) => {
                self.failed(url, &ended);
                return false;
            }
        };
        let link = self.link;
        let since = Instant::now();
        self.told.clear();
        self.complained = false;
        self.was_up = true;
        link.series.active.set(1);
        *link.last_error.lock() = None;
        link.up
            .send_replace(Some(begun.connection.requests.clone()));
        link.outbox.open();
        link.outbox.request_probe();
        link.is_gone.store(false, Ordering::Relaxed);
        link.snapshot_failures.store(0, Ordering::Relaxed);
        tracing::info!("remote-peer-id" = %format_args!("{:x}", link.id), url, "established a stream to a member");
        // Reset the state even if this task is aborted.
        let down = Down(link);
        self.handler.connected(link.id);
        let ended = self.watch(begun).await;
        drop(down);
        link.series.failures.inc();
        link.series.disconnected.inc();
        tracing::warn!("remote-peer-id" = %format_args!("{:x}", link.id), error = %ended, "lost the stream to a member");
        self.handler.lost(link.id);
        since.elapsed() >= STREAM_IS_STABLE_AFTER
    }

    /// Connects, and checks the identity of both ends.
    async fn begin(&mut self, url: &str) -> Result<Begun, Ended> {
        let shared = self.shared;
        let mut connection =
            Connection::open(&shared.security, url, Some(shared.keep_alive)).await?;
        match self.introduce(&mut connection).await {
            Ok(acks) => Ok(Begun { connection, acks }),
            Err(Ended::Call(error)) => Err(Ended::Call(connection.holder.why(error))),
            Err(ended) => Err(ended),
        }
    }

    async fn introduce(&mut self, connection: &mut Connection) -> Result<Frames<Incoming>, Ended> {
        let (shared, link) = (self.shared, self.link);
        self.session += 1;
        let proving = keys::exchange(shared, self.handler, connection, link.id);
        let proven = tokio::time::timeout(HELLO_DEADLINE, Box::pin(proving)).await;
        let proven = proven.map_err(|_| CallError::Deadline)??;
        let hello = frame(&pb::MessageBatch {
            hello: Some(shared.me.hello(link.id)),
            ..pb::MessageBatch::default()
        });
        let body = Batches::new(link.outbox.clone(), self.session, hello);
        let welcoming = async {
            let body = body.boxed_unsync();
            let requests = &mut connection.requests;
            let mut acks = requests.begin("Messages", body, HELLO_BYTES_MAX).await?;
            let Some(bytes) = acks.next().await.map_err(CallError::from)? else {
                return Err(Ended::Call(CallError::of(acks.status())));
            };
            let ack = pb::Ack::decode(bytes);
            let ack = ack.map_err(|error| CallError::Malformed(error.to_string()))?;
            Ok((acks, ack))
        };
        let welcomed = tokio::time::timeout(HELLO_DEADLINE, Box::pin(welcoming)).await;
        let (acks, ack) = welcomed.map_err(|_| CallError::Deadline)??;
        // Check that the responding member is the expected one.
        shared
            .me
            .read(ack.welcome)
            .and_then(|hello| {
                let id = link.id;
                keys::answered_by(shared, self.handler, connection, id, &hello, proven)
            })
            .map_err(ProofError::from)?;
        Ok(acks)
    }

    /// Waits until the established stream ends.
    async fn watch(&self, mut begun: Begun) -> Ended {
        let link = self.link;
        let ended = begun.connection.holder.clone().ended();
        tokio::pin!(ended);
        let reading = async {
            loop {
                match begun.acks.next().await {
                    Ok(Some(bytes)) => match pb::Ack::decode(bytes) {
                        Ok(ack) if ack.welcome.is_none() => {
                            if let Some(took) = link.outbox.probe_returned(ack.probe) {
                                *link.report.lock() = ack.health;
                                link.series.round_trip.observe(took.as_secs_f64());
                                self.shared.clocks.measured(link.id, ack.clock_ms, took);
                            }
                        }
                        Ok(_) => {
                            let error = "unexpected second hello message".to_owned();
                            return Ended::Call(CallError::Malformed(error));
                        }
                        Err(error) => {
                            return Ended::Call(CallError::Malformed(error.to_string()));
                        }
                    },
                    Ok(None) => return Ended::Closed(begun.acks.status()),
                    Err(error) => return Ended::Call(error.into()),
                }
            }
        };
        let most = self.shared.write_timeout;
        let stalling = async {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let waited = link.outbox.waiting();
                if waited > most {
                    return Ended::Stalled(waited);
                }
            }
        };
        tokio::select! {
            ended = reading => ended,
            ended = stalling => ended,
            reason = &mut ended => Ended::Certificate(reason),
        }
    }

    /// Records why there is no stream. Logs it only if it has changed.
    fn failed(&mut self, url: &str, ended: &Ended) {
        let id = self.link.id;
        self.link.series.failures.inc();
        *self.link.last_error.lock() = Some(match ended {
            Ended::Call(CallError::Unreachable(why)) => why.clone(),
            ended => ended.to_string(),
        });
        if let Ended::Call(CallError::NobodyListens(_)) = ended {
            self.closed += 1;
        }
        if let Ended::Call(CallError::Revoked) = ended {
            self.handler.revoked(id);
        }
        let refusal = match ended {
            Ended::Call(CallError::Refused(refusal)) => Some((*refusal, true)),
            Ended::Proof(ProofError::Refused(refusal, _)) => Some((*refusal, false)),
            _ => None,
        };
        let Some((refusal, by_them)) = refusal else {
            if !std::mem::replace(&mut self.complained, true) {
                tracing::warn!("remote-peer-id" = %format_args!("{id:x}"), url, error = %ended, "cannot connect to a member; retrying");
            }
            return;
        };
        self.shared.metrics.refused(refusal.label());
        if self.told.len() > URLS_MAX {
            // Some of these URLs are no longer in use.
            self.told.clear();
        }
        let news = (refusal, by_them);
        let is_news = self.told.insert(url.to_owned(), news) != Some(news);
        if is_news && refusal == Refusal::NotMet {
            // This is normal at a first start.
            tracing::info!("remote-peer-id" = %format_args!("{id:x}"), url, "waiting until a member has connected to this one's peer URL");
        } else if is_news {
            tracing::warn!("remote-peer-id" = %format_args!("{id:x}"), url, error = %ended, "handshake with a member rejected; retrying");
        }
        if by_them {
            self.handler.refused(id, refusal);
        }
    }
}

/// An accepted stream.
struct Begun {
    connection: Connection,
    acks: Frames<Incoming>,
}

/// Marks the stream as down when it is dropped.
struct Down<'a>(&'a Link);

impl Drop for Down<'_> {
    fn drop(&mut self) {
        self.0.up.send_replace(None);
        self.0.outbox.close();
        *self.0.report.lock() = None;
        self.0.series.active.set(0);
    }
}
