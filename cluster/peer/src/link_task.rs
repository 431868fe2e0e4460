//! The outgoing message stream to one member. It is re-established as long as the member belongs to
//! the cluster.

use super::bounds::{
    BACK_OFF_MAX, BACK_OFF_MIN, CHECK_INTERVAL, HELLO_BYTES_MAX, HELLO_DEADLINE, URLS_MAX,
};
use super::call_error::CallError;
use super::dial::Connection;
use super::frames::{Frames, frame};
use super::handler::PeerHandler;
use super::hello::Refusal;
use super::key_proof::{self, ProofError};
use super::link::Link;
use super::outbox::Batches;
use super::shared::Shared;
use holdfast_proto::peer as pb;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use prost::Message;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Minimum duration of a stable stream. After it, the back-off starts again with its minimum.
const STREAM_IS_STABLE_AFTER: Duration = Duration::from_secs(5);

/// Why a stream ended or could not be established.
#[derive(Debug, thiserror::Error)]
enum StreamError {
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

impl From<ProofError> for StreamError {
    fn from(error: ProofError) -> StreamError {
        match error {
            ProofError::Call(error) => Self::Call(error),
            refused => Self::Proof(refused),
        }
    }
}

impl Link {
    /// Keeps a stream to the member. Runs until it is aborted.
    pub(super) async fn run(self: Arc<Link>, shared: Arc<Shared>, handler: Arc<dyn PeerHandler>) {
        let mut dialling = LinkTask {
            link: &self,
            shared: &shared,
            handler: &*handler,
            session: 0,
            last_refusals: HashMap::new(),
            failure_logged: false,
            was_up: false,
            closed_ports: 0,
        };
        let mut back_off = BACK_OFF_MIN;
        loop {
            let mut was_stable = false;
            let urls = self.urls();
            dialling.closed_ports = 0;
            for url in &urls {
                was_stable |= dialling.run_stream(url).await;
            }
            dialling.report_if_process_ended(urls.len());
            if was_stable {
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
struct LinkTask<'a> {
    link: &'a Link,
    shared: &'a Arc<Shared>,
    handler: &'a dyn PeerHandler,
    /// Counts the attempts to open a stream, so that the outbox can tell old streams from the
    /// current one.
    session: u64,
    /// The last refusal at each URL, and whether the other member sent it. Cleared when the stream
    /// is up.
    last_refusals: HashMap<String, (Refusal, bool)>,
    /// Whether the connection failure has been logged.
    failure_logged: bool,
    /// Whether the stream was up, and it is not yet known whether the member's process has ended.
    was_up: bool,
    /// Number of URLs at which no process listens, in this round.
    closed_ports: usize,
}

impl LinkTask<'_> {
    /// Reports that the member's process has ended, if the stream broke and no process listens at
    /// any URL.
    fn report_if_process_ended(&mut self, urls: usize) {
        let is_gone = urls > 0 && self.closed_ports == urls;
        self.link.is_gone.store(is_gone, Ordering::Relaxed);
        if is_gone && std::mem::take(&mut self.was_up) {
            self.handler.on_process_ended(self.link.id);
        }
    }

    /// Runs one stream from its start to its end. Returns whether it was stable.
    async fn run_stream(&mut self, url: &str) -> bool {
        let established = match self.begin(url).await {
            Ok(established) => established,
            Err(ended) => {
                self.record_failure(url, &ended);
                return false;
            }
        };
        let link = self.link;
        let since = Instant::now();
        self.last_refusals.clear();
        self.failure_logged = false;
        self.was_up = true;
        link.series.active.set(1);
        *link.last_error.lock() = None;
        link.up
            .send_replace(Some(established.connection.requests.clone()));
        link.outbox.open();
        link.outbox.request_probe();
        link.is_gone.store(false, Ordering::Relaxed);
        link.snapshot_failures.store(0, Ordering::Relaxed);
        tracing::info!("remote-peer-id" = %format_args!("{:x}", link.id), url, "established a stream to a member");
        // Reset the state even if this task is aborted.
        let down = StreamDownGuard(link);
        self.handler.on_connected(link.id);
        let ended = self.wait_for_end(established).await;
        drop(down);
        link.series.failures.inc();
        link.series.disconnected.inc();
        tracing::warn!("remote-peer-id" = %format_args!("{:x}", link.id), error = %ended, "lost the stream to a member");
        self.handler.on_messages_lost(link.id);
        since.elapsed() >= STREAM_IS_STABLE_AFTER
    }

    /// Connects, and checks the identity of both ends.
    async fn begin(&mut self, url: &str) -> Result<EstablishedStream, StreamError> {
        let shared = self.shared;
        let mut connection =
            Connection::open(&shared.security, url, Some(shared.keep_alive)).await?;
        match self.exchange_hellos(&mut connection).await {
            Ok(acks) => Ok(EstablishedStream { connection, acks }),
            Err(StreamError::Call(error)) => Err(StreamError::Call(
                connection.peer_identity.explain_error(error),
            )),
            Err(ended) => Err(ended),
        }
    }

    /// Proves the keys of both ends, and opens the message stream. Returns the stream of acks.
    async fn exchange_hellos(
        &mut self,
        connection: &mut Connection,
    ) -> Result<Frames<Incoming>, StreamError> {
        let (shared, link) = (self.shared, self.link);
        self.session += 1;
        let proving = key_proof::exchange(shared, self.handler, connection, link.id);
        let proven = tokio::time::timeout(HELLO_DEADLINE, Box::pin(proving)).await;
        let proven = proven.map_err(|_| CallError::Deadline)??;
        let hello = frame(&pb::MessageBatch {
            hello: Some(shared.me.hello(link.id)),
            ..pb::MessageBatch::default()
        });
        let body = Batches::new(link.outbox.clone(), self.session, hello);
        let first_ack = async {
            let body = body.boxed_unsync();
            let requests = &mut connection.requests;
            let mut acks = requests.begin("Messages", body, HELLO_BYTES_MAX).await?;
            let Some(bytes) = acks.next().await.map_err(CallError::from)? else {
                return Err(StreamError::Call(CallError::of(acks.status())));
            };
            let ack = pb::Ack::decode(bytes);
            let ack = ack.map_err(|error| CallError::Malformed(error.to_string()))?;
            Ok((acks, ack))
        };
        let accepted = tokio::time::timeout(HELLO_DEADLINE, Box::pin(first_ack)).await;
        let (acks, ack) = accepted.map_err(|_| CallError::Deadline)??;
        // Check that the responding member is the expected one.
        shared
            .me
            .read(ack.welcome)
            .and_then(|hello| {
                let id = link.id;
                key_proof::verify_responder(shared, self.handler, connection, id, &hello, proven)
            })
            .map_err(ProofError::from)?;
        self.record_settings(ack.settings);
        *link.memory_limit_bytes.lock() = ack.memory_limit_bytes;
        Ok(acks)
    }

    fn record_settings(&self, settings: Vec<pb::SettingDigest>) {
        let differing = self.handler.settings().iter().filter(|own| {
            settings
                .iter()
                .any(|other| other.name == own.name && other.digest != own.digest)
        });
        let flags = Vec::from_iter(differing.map(|own| format!("--{}", own.name)));
        if !flags.is_empty() {
            tracing::warn!(
                member = format!("{:x}", self.link.id),
                settings = flags.join(", "),
                "another member differs in settings that must be the same on all members"
            );
        }
        *self.link.settings.lock() = settings;
    }

    /// Waits until the established stream ends.
    async fn wait_for_end(&self, mut established: EstablishedStream) -> StreamError {
        let link = self.link;
        let ended = established
            .connection
            .peer_identity
            .clone()
            .wait_until_invalid();
        tokio::pin!(ended);
        let reading = async {
            loop {
                match established.acks.next().await {
                    Ok(Some(bytes)) => match pb::Ack::decode(bytes) {
                        Ok(ack) if ack.welcome.is_none() => {
                            if let Some(took) = link.outbox.probe_returned(ack.probe) {
                                *link.report.lock() = ack.health;
                                link.series.round_trip.observe(took.as_secs_f64());
                                self.shared.clocks.record(link.id, ack.clock_ms, took);
                            }
                        }
                        Ok(_) => {
                            let error = "unexpected second hello message".to_owned();
                            return StreamError::Call(CallError::Malformed(error));
                        }
                        Err(error) => {
                            return StreamError::Call(CallError::Malformed(error.to_string()));
                        }
                    },
                    Ok(None) => return StreamError::Closed(established.acks.status()),
                    Err(error) => return StreamError::Call(error.into()),
                }
            }
        };
        let timeout = self.shared.write_timeout;
        let stalling = async {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let waited = link.outbox.waiting();
                if waited > timeout {
                    return StreamError::Stalled(waited);
                }
            }
        };
        tokio::select! {
            ended = reading => ended,
            ended = stalling => ended,
            reason = &mut ended => StreamError::Certificate(reason),
        }
    }

    /// Records why there is no stream. Logs it only if it has changed.
    fn record_failure(&mut self, url: &str, ended: &StreamError) {
        let id = self.link.id;
        self.link.series.failures.inc();
        *self.link.last_error.lock() = Some(match ended {
            StreamError::Call(CallError::Unreachable(why)) => why.clone(),
            ended => ended.to_string(),
        });
        if let StreamError::Call(CallError::ConnectionRefused(_)) = ended {
            self.closed_ports += 1;
        }
        if let StreamError::Call(CallError::Revoked) = ended {
            self.handler.on_certificate_revoked(id);
        }
        let refusal = match ended {
            StreamError::Call(CallError::Refused(refusal)) => Some((*refusal, true)),
            StreamError::Proof(ProofError::Refused(refusal, _)) => Some((*refusal, false)),
            _ => None,
        };
        let Some((refusal, by_them)) = refusal else {
            if !std::mem::replace(&mut self.failure_logged, true) {
                tracing::warn!("remote-peer-id" = %format_args!("{id:x}"), url, error = %ended, "cannot connect to a member; retrying");
            }
            return;
        };
        self.shared.metrics.refused(refusal.label());
        if self.last_refusals.len() > URLS_MAX {
            // Some of these URLs are no longer in use.
            self.last_refusals.clear();
        }
        let latest = (refusal, by_them);
        let has_changed = self.last_refusals.insert(url.to_owned(), latest) != Some(latest);
        if has_changed && refusal == Refusal::KeyNotLearned {
            // This is normal at a first start.
            tracing::info!("remote-peer-id" = %format_args!("{id:x}"), url, "waiting until a member has connected to this one's peer URL");
        } else if has_changed {
            tracing::warn!("remote-peer-id" = %format_args!("{id:x}"), url, error = %ended, "handshake with a member rejected; retrying");
        }
        if by_them {
            self.handler.on_refused(id, refusal);
        }
    }
}

/// An accepted stream.
struct EstablishedStream {
    connection: Connection,
    acks: Frames<Incoming>,
}

/// Marks the stream as down when it is dropped.
struct StreamDownGuard<'a>(&'a Link);

impl Drop for StreamDownGuard<'_> {
    fn drop(&mut self) {
        self.0.up.send_replace(None);
        self.0.outbox.close();
        *self.0.report.lock() = None;
        self.0.settings.lock().clear();
        self.0.series.active.set(0);
    }
}
