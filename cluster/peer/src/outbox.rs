//! The message queue for one member, and the stream body that drains it.

use super::bounds::{
    BATCH_BYTES, BATCH_MESSAGES_MAX, BUSY_LINK_BYTES, BUSY_LINK_DELAY,
    DISCONNECTED_QUEUE_MESSAGES_MAX, QUEUE_BYTES_MAX, QUEUE_MESSAGES_MAX,
};
use super::clocks::unix_millis;
use super::frames::frame_batch;
use crate::health::Stopwatch;
use crate::metrics::PeerSeries;
use bytes::Bytes;
use http_body::Frame;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Wakes the thread `hf-peer`, once for all messages that are queued together. Waking a sleeping
/// thread needs a system call.
#[derive(Default)]
pub(super) struct WakeSignal {
    is_signalled: AtomicBool,
    notify: Notify,
}

impl WakeSignal {
    pub(super) fn wake(&self) {
        if !self.is_signalled.swap(true, Ordering::AcqRel) {
            self.notify.notify_one();
        }
    }

    /// Waits for the signal. Messages queued before the signal are visible afterwards.
    pub(super) async fn wait(&self) {
        self.notify.notified().await;
        self.is_signalled.store(false, Ordering::Release);
    }
}

/// The message queue for one member.
pub(super) struct Outbox {
    state: Mutex<State>,
    series: PeerSeries,
    /// Runs from the request of a probe to its response, also across broken streams.
    pub(super) round_trip: Stopwatch,
}

#[derive(Default)]
struct State {
    /// The messages, each with the time at which it was queued.
    queue: VecDeque<(Bytes, Instant)>,
    bytes: usize,
    /// Number of the current stream; 0 for none. Bodies of older streams end.
    session: u64,
    /// Whether the member has accepted the stream.
    up: bool,
    /// Waker of the stream's body, while the queue is empty.
    waker: Option<Waker>,
    /// Since when the first message has waited; `None` if the queue is empty.
    waiting_since: Option<Instant>,
    /// Messages were dropped although the stream is up, and this was not reported yet.
    overflowed: bool,
    /// The number of the probe in flight, which measures the round-trip time; 0 after its response.
    probe: u64,
    probed_at: Option<Instant>,
    /// Whether a probe is to be sent even without messages.
    is_probe_due: bool,
    /// Bytes sent since the last probe.
    unprobed_bytes: usize,
}

impl State {
    fn pop(&mut self) -> Option<(Bytes, Instant)> {
        let (message, since) = self.queue.pop_front()?;
        self.bytes -= message.len();
        Some((message, since))
    }
}

impl Outbox {
    pub(super) fn new(series: PeerSeries) -> Outbox {
        Outbox {
            state: Mutex::default(),
            series,
            round_trip: Stopwatch::default(),
        }
    }

    /// Queues a message. Returns whether the wake signal must be sent. Never blocks.
    ///
    /// While the stream is up, a full queue rejects new messages, so that queued ones remain
    /// without gaps. While it is down, the oldest messages are dropped.
    pub(super) fn push(&self, message: Bytes) -> bool {
        let mut state = self.state.lock();
        if !state.up {
            while state.queue.len() >= DISCONNECTED_QUEUE_MESSAGES_MAX
                || state.bytes + message.len() > QUEUE_BYTES_MAX
            {
                if state.pop().is_none() {
                    break;
                }
                self.series.dropped.inc();
            }
        }
        if message.is_empty()
            || state.queue.len() >= QUEUE_MESSAGES_MAX
            // A single message is accepted regardless of its length.
            || state.bytes > 0 && state.bytes + message.len() > QUEUE_BYTES_MAX
        {
            self.series.dropped.inc();
            // Report only the first of several consecutive drops.
            return state.up && !std::mem::replace(&mut state.overflowed, true);
        }
        let first = state.queue.is_empty();
        let now = Instant::now();
        state.bytes += message.len();
        state.queue.push_back((message, now));
        if first {
            state.waiting_since = Some(now);
        }
        first && state.waker.is_some()
    }

    /// Handles the wake signal: wakes the stream, and returns whether messages were dropped since
    /// the last call.
    pub(super) fn handle_wakeups(&self) -> bool {
        let mut state = self.state.lock();
        let waker = if state.queue.is_empty() {
            None
        } else {
            state.waker.take()
        };
        let overflowed = std::mem::take(&mut state.overflowed);
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        if overflowed {
            self.series.failures.inc();
        }
        overflowed
    }

    /// Starts a new stream. Bodies of older streams end.
    fn begin(&self, session: u64) {
        let mut state = self.state.lock();
        state.session = session;
        state.up = false;
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Marks the stream as up, so that its body may take messages.
    pub(super) fn open(&self) {
        let mut state = self.state.lock();
        state.up = true;
        state.probe = 0;
        state.probed_at = None;
        // Restart the measurement: until now, the messages waited for the stream, not for the
        // member.
        state.waiting_since = (!state.queue.is_empty()).then(Instant::now);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Marks the stream as down and drops all queued messages, since earlier ones were lost, too.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        let waker = state.waker.take();
        let dropped = state.queue.len() as u64;
        *state = State::default();
        drop(state);
        if dropped > 0 {
            self.series.dropped.inc_by(dropped);
        }
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// How long the first message in the queue has waited for the member to read it.
    pub(super) fn waiting(&self) -> Duration {
        let state = self.state.lock();
        state
            .waiting_since
            .map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Sends a probe, unless one is in flight.
    pub(super) fn request_probe(&self) {
        let mut state = self.state.lock();
        if state.probe != 0 {
            return;
        }
        // A probe behind much data measures the load, so its stopwatch starts later.
        let is_busy = state.unprobed_bytes + state.bytes > BUSY_LINK_BYTES;
        let tolerated_delay = if is_busy {
            BUSY_LINK_DELAY
        } else {
            Duration::ZERO
        };
        self.round_trip.start(Instant::now() + tolerated_delay);
        state.is_probe_due = true;
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Handles the response to a probe. Returns the round-trip time if it is the current probe.
    pub(super) fn probe_returned(&self, probe: u64) -> Option<Duration> {
        let mut state = self.state.lock();
        if probe == 0 || state.probe != probe {
            return None;
        }
        state.probe = 0;
        self.round_trip.stop();
        state.probed_at.map(|at| at.elapsed())
    }

    /// Returns the next encoded batch for the stream `session`; `Ready(None)` if that is no longer
    /// the current stream.
    fn poll_batch(
        &self,
        session: u64,
        next_probe: &mut u64,
        context: &mut Context<'_>,
    ) -> Poll<Option<Bytes>> {
        let mut state = self.state.lock();
        if state.session != session {
            return Poll::Ready(None);
        }
        if !state.up || (state.queue.is_empty() && !state.is_probe_due) {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        let mut batch = Vec::with_capacity(state.queue.len().min(BATCH_MESSAGES_MAX));
        let mut bytes = 0;
        let mut oldest = None;
        while let Some((next, _)) = state.queue.front() {
            if !batch.is_empty() && bytes + next.len() > BATCH_BYTES
                || batch.len() == BATCH_MESSAGES_MAX
            {
                break;
            }
            bytes += next.len();
            if let Some((message, since)) = state.pop() {
                batch.push(message);
                oldest.get_or_insert(since);
            }
        }
        let now = Instant::now();
        state.waiting_since = (!state.queue.is_empty()).then_some(now);
        state.unprobed_bytes += bytes;
        let probe = if std::mem::take(&mut state.is_probe_due) {
            state.unprobed_bytes = 0;
            *next_probe += 1;
            state.probe = *next_probe;
            state.probed_at = Some(now);
            *next_probe
        } else {
            0
        };
        drop(state);
        // Use the time at which the oldest message was queued for the whole batch.
        let waited = oldest.map_or(0, |since| now.saturating_duration_since(since).as_millis());
        let clock_ms = unix_millis().saturating_sub(waited as u64);
        let frame = frame_batch(&batch, probe, clock_ms);
        self.series.sent_bytes.inc_by(frame.len() as u64);
        Poll::Ready(Some(frame))
    }
}

/// The body of a message stream: first the Hello, then batches of messages while the stream is up.
pub(super) struct Batches {
    outbox: Arc<Outbox>,
    session: u64,
    hello: Option<Bytes>,
    last_probe: u64,
}

impl Batches {
    /// Starts a stream. `session` must be unique and not 0.
    pub(super) fn new(outbox: Arc<Outbox>, session: u64, hello: Bytes) -> Batches {
        outbox.begin(session);
        Batches {
            outbox,
            session,
            hello: Some(hello),
            last_probe: 0,
        }
    }
}

impl http_body::Body for Batches {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let this = &mut *self;
        if let Some(hello) = this.hello.take() {
            return Poll::Ready(Some(Ok(Frame::data(hello))));
        }
        this.outbox
            .poll_batch(this.session, &mut this.last_probe, context)
            .map(|frame| frame.map(|frame| Ok(Frame::data(frame))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frames::{batch, frame};
    use crate::metrics::PeerMetrics;
    use futures::task::noop_waker;
    use holdfast_proto::peer as pb;
    use http_body::Body;

    fn outbox() -> (Arc<Outbox>, PeerSeries) {
        let series = PeerMetrics::detached().to(2);
        (Arc::new(Outbox::new(series.clone())), series)
    }

    fn take(batches: &mut Batches) -> Poll<Option<pb::MessageBatch>> {
        let waker = noop_waker();
        let frame = Pin::new(batches).poll_frame(&mut Context::from_waker(&waker));
        frame.map(|frame| {
            let data = frame?.expect("no error").into_data().expect("data");
            Some(batch(data.slice(5..)).expect("batch"))
        })
    }

    fn stream(outbox: &Arc<Outbox>, session: u64) -> Batches {
        let hello = frame(&pb::MessageBatch::default());
        let mut batches = Batches::new(outbox.clone(), session, hello);
        assert!(matches!(take(&mut batches), Poll::Ready(Some(_))));
        batches
    }

    #[test]
    fn a_full_queue_drops_new_messages_and_reports_the_overflow_once() {
        let (outbox, series) = outbox();
        let mut batches = stream(&outbox, 1);
        outbox.open();
        for _ in 0..QUEUE_MESSAGES_MAX {
            outbox.push(Bytes::from_static(b"x"));
        }
        assert!(!outbox.handle_wakeups());
        assert!(outbox.push(Bytes::from_static(b"y")), "rings for the first");
        assert!(!outbox.push(Bytes::from_static(b"y")));
        assert_eq!(series.dropped.get(), 2);
        assert!(outbox.handle_wakeups() && !outbox.handle_wakeups());
        // The queued messages have no gap.
        let Poll::Ready(Some(batch)) = take(&mut batches) else {
            panic!("a batch");
        };
        assert_eq!(batch.messages.len(), QUEUE_MESSAGES_MAX);
        assert!(take(&mut batches).is_pending());
    }

    #[test]
    fn bytes_are_bounded_too_and_batches_are_of_one_mebibyte() {
        let (outbox, series) = outbox();
        let mut batches = stream(&outbox, 1);
        outbox.open();
        let large = Bytes::from(vec![0; 3 << 19]);
        for _ in 0..QUEUE_BYTES_MAX / large.len() + 5 {
            outbox.push(large.clone());
        }
        assert_eq!(series.dropped.get(), 5);
        for _ in 0..2 {
            let Poll::Ready(Some(batch)) = take(&mut batches) else {
                panic!("a batch");
            };
            assert_eq!(batch.messages.len(), 1);
        }
    }

    #[test]
    fn without_a_stream_only_the_newest_messages_are_kept() {
        let (outbox, series) = outbox();
        let mut batches = stream(&outbox, 7);
        for number in 0..=255u8 {
            outbox.push(Bytes::from(vec![number]));
        }
        assert!(
            take(&mut batches).is_pending(),
            "nothing before the welcome"
        );
        assert_eq!(
            series.dropped.get(),
            256 - DISCONNECTED_QUEUE_MESSAGES_MAX as u64
        );
        outbox.open();
        let Poll::Ready(Some(batch)) = take(&mut batches) else {
            panic!("a batch");
        };
        assert_eq!(batch.messages.first(), Some(&Bytes::from(vec![192])));
        assert_eq!(batch.messages.last(), Some(&Bytes::from(vec![255])));
    }

    #[test]
    fn a_replaced_stream_takes_no_messages() {
        let (outbox, _) = outbox();
        let mut old = stream(&outbox, 1);
        outbox.open();
        outbox.push(Bytes::from_static(b"lost"));
        outbox.close();
        let mut new = stream(&outbox, 2);
        assert!(matches!(take(&mut old), Poll::Ready(None)));
        outbox.open();
        outbox.push(Bytes::from_static(b"kept"));
        assert!(matches!(take(&mut old), Poll::Ready(None)));
        let Poll::Ready(Some(batch)) = take(&mut new) else {
            panic!("a batch");
        };
        assert_eq!(batch.messages, [Bytes::from_static(b"kept")]);
    }

    #[test]
    fn only_the_probe_under_way_is_measured() {
        let (outbox, _) = outbox();
        let mut batches = stream(&outbox, 1);
        outbox.open();
        outbox.request_probe();
        let Poll::Ready(Some(batch)) = take(&mut batches) else {
            panic!("a batch");
        };
        assert!(batch.probe != 0);
        outbox.request_probe();
        assert!(take(&mut batches).is_pending());
        assert_eq!(outbox.probe_returned(batch.probe + 1), None);
        assert_eq!(outbox.probe_returned(0), None);
        assert!(outbox.probe_returned(batch.probe).is_some());
        assert_eq!(outbox.probe_returned(batch.probe), None);
    }
}
