use super::*;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::RecvTimeoutError;

const PIECE: usize = 200 << 10;
/// Bytes that the reader can be ahead while the receiver accepts nothing: the flow-control window
/// and the buffers between the threads and the connection.
const AHEAD: usize = (4 << 20) + 2 * PIECE;

/// Receives pieces, and checks how far the reader is ahead.
struct Sink {
    /// The bytes that the receiver has accepted.
    taken: usize,
    /// The bytes that the sender has read. Tests set this to [`AHEAD`] to skip the wait in `push`.
    read: Arc<AtomicUsize>,
    max_ahead: Arc<AtomicUsize>,
    end: Sender<Result<usize, &'static str>>,
    verdict: Result<(), Status>,
    finished: bool,
}

impl SnapshotSink for Sink {
    fn push(&mut self, piece: Bytes) -> Result<(), Status> {
        if self.taken == 0 {
            // Wait until the reader stops by itself.
            let deadline = Instant::now() + TIMEOUT;
            while self.read.load(Ordering::SeqCst) < AHEAD && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(5));
            }
            std::thread::sleep(Duration::from_millis(300));
        }
        self.taken += piece.len();
        let ahead = self.read.load(Ordering::SeqCst).saturating_sub(self.taken);
        self.max_ahead.fetch_max(ahead, Ordering::SeqCst);
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<(), Status> {
        self.finished = true;
        let _ = self.end.send(Ok(self.taken));
        self.verdict.clone()
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        if !self.finished {
            let _ = self.end.send(Err("broken off"));
        }
    }
}

struct Transfer {
    nodes: [Node; 2],
    read: Arc<AtomicUsize>,
    max_ahead: Arc<AtomicUsize>,
    end: Receiver<Result<usize, &'static str>>,
}

/// Prepares a transfer from member 1 to member 2, which responds with `verdict`.
fn transfer(verdict: Result<(), Status>) -> Transfer {
    let nodes = pair([plain(), plain()]);
    let read = Arc::new(AtomicUsize::new(0));
    let max_ahead = Arc::new(AtomicUsize::new(0));
    let (sender, end) = channel();
    let (at_sink, ahead) = (read.clone(), max_ahead.clone());
    *nodes[1].handler.begin.lock() = Arc::new(move |from, message| {
        assert_eq!((from, &message[..]), (1, &b"message"[..]));
        Ok(Box::new(Sink {
            taken: 0,
            read: at_sink.clone(),
            max_ahead: ahead.clone(),
            end: sender.clone(),
            verdict: verdict.clone(),
            finished: false,
        }))
    });
    Transfer {
        nodes,
        read,
        max_ahead,
        end,
    }
}

impl Transfer {
    fn pieces(&self, count: usize) -> impl Iterator<Item = io::Result<Bytes>> + Send + use<> {
        let read = self.read.clone();
        (0..count).map(move |_| {
            read.fetch_add(PIECE, Ordering::SeqCst);
            Ok(Bytes::from(vec![5; PIECE]))
        })
    }

    fn send(&self, pieces: impl Iterator<Item = io::Result<Bytes>> + Send + 'static) {
        let message = Bytes::from_static(b"message");
        self.nodes[0]
            .net
            .send_snapshot(2, message, Box::new(pieces));
    }

    /// Waits for the sender's result, and checks whether it is a success.
    fn sent(&self, ok: bool) {
        let result = |event| match event {
            HandlerEvent::SnapshotSent(2, ok) => Some(ok),
            _ => None,
        };
        assert_eq!(self.nodes[0].wait("what came of a snapshot", result), ok);
    }

    /// Waits for the receiver's result: the bytes of a complete snapshot, or an error.
    fn end(&self) -> Result<usize, &'static str> {
        self.end.recv_timeout(TIMEOUT).expect("an end")
    }
}

#[test]
fn a_snapshot_is_read_no_faster_than_it_is_taken() {
    let transfer = transfer(Ok(()));
    let pieces = 400;
    transfer.send(transfer.pieces(pieces));
    assert_eq!(transfer.end(), Ok(pieces * PIECE));
    transfer.sent(true);
    let ahead = transfer.max_ahead.load(Ordering::SeqCst);
    assert!((4 << 20..12 << 20).contains(&ahead), "{ahead}");
}

#[test]
fn messages_go_on_beside_a_snapshot() {
    let transfer = transfer(Ok(()));
    transfer.send(transfer.pieces(400));
    let [one, two] = &transfer.nodes;
    for _ in 0..20 {
        one.net.send([(2, Bytes::from_static(b"heartbeat"))]);
        two.received(1, 1);
    }
    transfer.sent(true);
}

#[test]
fn pieces_of_any_size_arrive() {
    let transfer = transfer(Ok(()));
    transfer.read.store(AHEAD, Ordering::SeqCst);
    let sizes = [1, 0, (256 << 10) + 1, 3 << 20, 0];
    transfer.send(sizes.into_iter().map(|size| Ok(Bytes::from(vec![1; size]))));
    assert_eq!(transfer.end(), Ok(sizes.iter().sum()));
    transfer.sent(true);
}

#[test]
fn a_read_error_aborts_the_snapshot_transfer() {
    let transfer = transfer(Ok(()));
    let pieces = transfer.pieces(30);
    transfer.send(pieces.chain([Err(io::Error::other("bad sector"))]));
    assert_eq!(transfer.end(), Err("broken off"));
    transfer.sent(false);
    // The next transfer succeeds.
    transfer.send(transfer.pieces(3));
    assert_eq!(transfer.end(), Ok(3 * PIECE));
    transfer.sent(true);
}

#[test]
fn a_rejected_snapshot_is_reported_to_its_sender() {
    let transfer = transfer(Err(Status::data_loss("checksum")));
    transfer.read.store(AHEAD, Ordering::SeqCst);
    transfer.send(transfer.pieces(3));
    assert_eq!(transfer.end(), Ok(3 * PIECE));
    transfer.sent(false);
}

#[test]
fn a_transfer_fails_at_once_if_the_receiver_refuses_to_begin() {
    let transfer = transfer(Ok(()));
    *transfer.nodes[1].handler.begin.lock() = Arc::new(refuse_snapshots);
    transfer.send(transfer.pieces(1_000));
    transfer.sent(false);
    // A snapshot for an unknown member fails, too.
    transfer.nodes[0]
        .net
        .send_snapshot(9, Bytes::from_static(b"m"), Box::new(std::iter::empty()));
    transfer.nodes[0].wait_for(&HandlerEvent::SnapshotSent(9, false));
}

#[test]
fn a_second_snapshot_for_a_member_is_dropped_and_shares_the_result_of_the_first() {
    let transfer = transfer(Ok(()));
    let go = transfer.send_first_half();
    let (read, reads) = channel();
    transfer.send(transfer.pieces(1).inspect(move |_| read.send(()).unwrap()));
    assert_eq!(
        reads.recv_timeout(TIMEOUT),
        Err(RecvTimeoutError::Disconnected)
    );
    drop(go);
    transfer.sent(true);
    assert_eq!(transfer.end(), Ok(2 * PIECE));
}

#[test]
fn the_receiver_drops_a_partial_snapshot_when_the_sender_stops() {
    let transfer = transfer(Ok(()));
    let _go = transfer.send_first_half();
    transfer.nodes[0].net.stop();
    assert_eq!(transfer.end(), Err("broken off"));
}

/// Longer than the read timeout of 5 s.
const STALL: Duration = Duration::from_secs(7);

impl Transfer {
    /// Sends a first piece, and waits for its arrival. Dropping the result sends the second.
    fn send_first_half(&self) -> Sender<()> {
        self.read.store(AHEAD, Ordering::SeqCst);
        let (go, wait) = channel();
        let held = self.pieces(1).inspect(move |_| {
            let _ = wait.recv();
        });
        self.send(self.pieces(1).chain(held));
        let deadline = Instant::now() + TIMEOUT;
        while self.max_ahead.load(Ordering::SeqCst) == 0 {
            assert!(Instant::now() < deadline, "nothing arrived");
            std::thread::sleep(Duration::from_millis(5));
        }
        go
    }

    /// Blocks the network thread of a node for [`STALL`], and then until the result is dropped.
    fn stall(&self, index: usize) -> parking_lot::MutexGuard<'_, ()> {
        let (stalled, other) = (&self.nodes[index], &self.nodes[1 - index]);
        let gate = stalled.handler.gate.lock();
        other.net.send([(stalled.id, Bytes::from_static(b"m"))]);
        std::thread::sleep(STALL);
        gate
    }
}

#[test]
fn a_transfer_outlasts_a_stall_of_either_end_beyond_the_read_timeout() {
    for stalled in [1, 0] {
        let transfer = transfer(Ok(()));
        let go = transfer.send_first_half();
        drop(transfer.stall(stalled));
        drop(go);
        assert_eq!(transfer.end(), Ok(2 * PIECE));
        transfer.sent(true);
    }
}

#[test]
fn the_transfer_of_a_silent_sender_gives_way_to_another_snapshot() {
    let transfer = transfer(Ok(()));
    let ([one, two], three) = (&transfer.nodes, Node::new(me(3), plain()));
    two.net.set_members(&[one.peer(), three.peer()]);
    three.net.set_members(&[two.peer()]);
    three.wait_for(&HandlerEvent::Connected(2));
    let _go = transfer.send_first_half();
    let _gate = transfer.stall(0);
    *two.handler.begin.lock() = Arc::new(refuse_snapshots);
    let pieces = Box::new(transfer.pieces(1));
    three.net.send_snapshot(2, Bytes::from_static(b"m"), pieces);
    assert_eq!(transfer.end(), Err("broken off"));
}
