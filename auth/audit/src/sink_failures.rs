//! Tests with sinks that fail, run out of space or hang.

use parking_lot::Mutex;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use std::{
    fs::{File, OpenOptions},
    io::{self, IoSlice, Read, Write},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant, SystemTime},
};
use tempfile::TempDir;

use crate::{
    Auditor, AuditorConfig, AuthMethod, End, FileConfig, Keys, NodeKey, NotRecorded, Notice,
    Outcome, Plan, Record, Rules, SinkConfig, Subject, SyncPolicy, Writer,
    block::Block,
    read::{self, VerifyOptions},
    sink::{Disk, Notices, RealDisk, Sink, SinkHandle, SinkWriteError, StreamSink},
    wake_signal::WakeSignal,
    writer::WriterBuffer,
};

/// Longer than any operation here takes on a busy machine.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);
/// Short, for tests in which the deadline must pass.
const DEADLINE: Duration = Duration::from_millis(100);

/// A disk with limited space.
struct SmallDisk {
    free_bytes: AtomicU64,
    syncs_fail: Mutex<bool>,
}

impl SmallDisk {
    fn new(free_bytes: u64) -> Arc<Self> {
        Arc::new(Self {
            free_bytes: AtomicU64::new(free_bytes),
            syncs_fail: Mutex::new(false),
        })
    }
}

impl Disk for SmallDisk {
    /// Writes as many bytes as fit, like a real disk.
    fn append(&self, file: &mut File, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        let bytes: Vec<u8> = parts.iter().flat_map(|part| part.to_vec()).collect();
        let free_bytes = self.free_bytes.load(Ordering::SeqCst);
        let fits = bytes.len().min(free_bytes as usize);
        self.free_bytes.fetch_sub(fits as u64, Ordering::SeqCst);
        RealDisk.append(file, &mut [IoSlice::new(&bytes[..fits])])?;
        if fits < bytes.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn sync(&self, _: &mut File) -> io::Result<()> {
        if *self.syncs_fail.lock() {
            return Err(io::Error::other("sync failed"));
        }
        Ok(())
    }
}

struct TestLog {
    folder: TempDir,
    path: PathBuf,
    config: AuditorConfig,
}

fn log(rules: &str) -> TestLog {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("audit.log");
    let key = NodeKey::from_seed([7; 32]).unwrap();
    let config = AuditorConfig {
        rules: Rules::parse(rules).unwrap(),
        sinks: vec![SinkConfig::File(FileConfig {
            sync: SyncPolicy::None,
            ..FileConfig::new(&path)
        })],
        deadline: LONG_TIMEOUT,
        retry_after: Duration::from_millis(10),
        ..AuditorConfig::new("node-1", "cluster-1", "0.1.0", key)
    };
    TestLog {
        folder,
        path,
        config,
    }
}

const BEST_EFFORT: &str = "rules: [{level: metadata}]";
const STRICT: &str = "rules: [{level: metadata, delivery: strict}]";

impl TestLog {
    #[track_caller]
    fn assert_intact(&self) -> read::Report {
        let options = VerifyOptions {
            trusted: vec![self.config.key.public()],
            closed: true,
            expect: None,
        };
        let files = read::files(&self.path).unwrap();
        let report = read::verify(&files, &options).unwrap();
        assert!(report.is_intact(), "{:#?}", report.problems);
        report
    }
}

fn plan(auditor: &Auditor) -> Plan {
    let subject = Subject {
        tenant_id: None,
        tenant_uid: None,
        certificate: None,
        tenant: "default",
        principal: Some("alice"),
        auth: AuthMethod::Token,
        source: None,
        is_platform_call: false,
    };
    auditor.plan(&subject, "KV/Put")
}

fn record(keys: &Keys) -> Record<'_> {
    Record {
        time: SystemTime::now(),
        id: 1,
        keys,
        object: None,
        request_bytes: 1,
        action: None,
    }
}

fn end(writer: &Writer, plan: &Plan) {
    let end = End {
        outcome: Outcome::Ok,
        revision: None,
        duration: Duration::ZERO,
    };
    writer.end(plan, &record(&Keys::none()), &end);
}

/// Submits a strict record. Returns its result and the time that it took.
fn begin(auditor: &Auditor, plan: &Plan) -> (Result<(), NotRecorded>, Duration) {
    let (sender, receiver) = mpsc::channel();
    let start = Instant::now();
    let on_recorded = move |result| sender.send(result).unwrap();
    auditor
        .writer()
        .begin(plan, &record(&Keys::none()), Box::new(on_recorded));
    (
        receiver.recv_timeout(LONG_TIMEOUT).unwrap(),
        start.elapsed(),
    )
}

#[track_caller]
fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < LONG_TIMEOUT, "not in time: {what}");
        thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_full_disk_loses_best_effort_records_and_reports_them_after_recovery() {
    // The disk fills up at different places: inside records, inside seals, and between blocks.
    for free_bytes in (1300..4000).step_by(61) {
        let log = log(BEST_EFFORT);
        let disk = SmallDisk::new(free_bytes);
        let (auditor, mut notices) = Auditor::start_on(log.config.clone(), disk.clone()).unwrap();
        let (writer, plan) = (auditor.writer(), plan(&auditor));
        for _ in 0..20 {
            end(&writer, &plan);
            assert!(auditor.flush(LONG_TIMEOUT));
        }
        let stats = auditor.stats();
        assert_eq!(stats.records, 20);
        let sink = &stats.sinks[0];
        assert_eq!(sink.written + sink.lost, 20, "{stats:?}");
        assert!(sink.lost > 0 && sink.errors > 0, "{free_bytes}: {stats:?}");
        notices.extend(auditor.notices());
        assert!(
            matches!(notices.first(), Some(Notice::Failed { .. })),
            "{notices:?}"
        );

        disk.free_bytes.store(1 << 20, Ordering::SeqCst);
        // No further request arrives: the sink must retry by itself and record the number of lost
        // records.
        wait_until("the lost records are reported", || {
            std::fs::read_to_string(&log.path)
                .unwrap()
                .contains(r#""type":"lost""#)
        });
        end(&writer, &plan);
        auditor.stop(LONG_TIMEOUT);
        let report = log.assert_intact();
        // Lines of a partial write may be in the file although they count as lost.
        assert!(
            report.records + report.lost >= 21,
            "{free_bytes}: {report:?}"
        );
        assert!(report.lost == auditor.stats().sinks[0].lost, "{report:?}");
        let notices = auditor.notices();
        assert!(
            notices
                .iter()
                .any(|notice| matches!(notice, Notice::Recovered { .. })),
            "{notices:?}"
        );
    }
}

#[test]
fn a_nearly_full_disk_gets_no_best_effort_records() {
    static HAS_ROOM: AtomicBool = AtomicBool::new(true);
    let mut log = log(BEST_EFFORT);
    log.config.has_room = |folder, _| {
        assert!(folder.is_dir());
        HAS_ROOM.load(Ordering::SeqCst)
    };
    let disk = SmallDisk::new(1 << 20);
    let (auditor, _) = Auditor::start_on(log.config.clone(), disk.clone()).unwrap();
    let (writer, plan) = (auditor.writer(), plan(&auditor));
    let length = || std::fs::metadata(&log.path).unwrap().len();
    HAS_ROOM.store(false, Ordering::SeqCst);
    let before = length();
    for _ in 0..20 {
        end(&writer, &plan);
        assert!(auditor.flush(LONG_TIMEOUT));
    }
    assert_eq!(length(), before);
    assert_eq!(auditor.stats().sinks[0].lost, 20);
    HAS_ROOM.store(true, Ordering::SeqCst);
    wait_until("the lost records are reported", || length() > before);
    auditor.stop(LONG_TIMEOUT);
    log.assert_intact();
}

#[test]
fn a_strict_record_is_written_during_the_backoff_for_a_nearly_full_disk() {
    let mut log = log(STRICT);
    log.config.has_room = |_, has_waiters| has_waiters;
    // The back-off must end by the event under test, not by time.
    log.config.retry_after = LONG_TIMEOUT;
    let disk = SmallDisk::new(1 << 20);
    let (auditor, _) = Auditor::start_on(log.config.clone(), disk.clone()).unwrap();
    let (writer, plan) = (auditor.writer(), plan(&auditor));
    for _ in 0..3 {
        end(&writer, &plan);
        assert!(auditor.flush(LONG_TIMEOUT));
        assert_eq!(begin(&auditor, &plan).0, Ok(()));
    }
    assert!(auditor.stats().sinks[0].lost > 0);
    auditor.stop(LONG_TIMEOUT);
    log.assert_intact();
}

#[test]
fn a_full_disk_does_not_keep_a_node_from_starting() {
    let log = log(BEST_EFFORT);
    let disk = SmallDisk::new(0);
    let (auditor, notices) = Auditor::start_on(log.config.clone(), disk.clone()).unwrap();
    assert!(matches!(notices[..], [Notice::Failed { .. }]));
    let (writer, plan) = (auditor.writer(), plan(&auditor));
    disk.free_bytes.store(1 << 20, Ordering::SeqCst);
    wait_until("records are written", || {
        end(&writer, &plan);
        auditor.flush(LONG_TIMEOUT);
        auditor.stats().sinks[0].written > 0
    });
    auditor.stop(LONG_TIMEOUT);
    log.assert_intact();
}

#[test]
fn a_full_disk_refuses_strict_requests_at_once() {
    let log = log(STRICT);
    let disk = SmallDisk::new(3000);
    let (auditor, _) = Auditor::start_on(log.config.clone(), disk.clone()).unwrap();
    let plan = plan(&auditor);
    assert_eq!(begin(&auditor, &plan).0, Ok(()));
    disk.free_bytes.store(10, Ordering::SeqCst);
    for count in 1..4 {
        let (result, time) = begin(&auditor, &plan);
        assert_eq!(result, Err(NotRecorded::Failed));
        assert!(time < LONG_TIMEOUT / 2, "{time:?}");
        assert_eq!(auditor.stats().strict_refused, count);
    }
    disk.free_bytes.store(1 << 20, Ordering::SeqCst);
    wait_until("strict requests pass again", || {
        begin(&auditor, &plan).0.is_ok()
    });
    auditor.stop(LONG_TIMEOUT);
    assert_eq!(begin(&auditor, &plan).0, Err(NotRecorded::Stopped));
    log.assert_intact();
}

#[test]
fn a_failed_sync_refuses_a_strict_request_if_each_block_is_synced() {
    let mut log = log(STRICT);
    log.config.sinks = vec![SinkConfig::File(FileConfig {
        sync: SyncPolicy::Block,
        ..FileConfig::new(&log.path)
    })];
    let disk = SmallDisk::new(1 << 20);
    let (auditor, _) = Auditor::start_on(log.config.clone(), disk.clone()).unwrap();
    let plan = plan(&auditor);
    assert_eq!(begin(&auditor, &plan).0, Ok(()));
    *disk.syncs_fail.lock() = true;
    assert_eq!(begin(&auditor, &plan).0, Err(NotRecorded::Failed));
    *disk.syncs_fail.lock() = false;
    wait_until("strict requests pass again", || {
        begin(&auditor, &plan).0.is_ok()
    });
    auditor.stop(LONG_TIMEOUT);
    log.assert_intact();
}

/// A full pipe with both ends open and no reader.
fn full_pipe(log: &TestLog) -> (File, File) {
    let path = log.folder.path().join("pipe");
    mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    // Opened for reading and writing, so that opening does not block.
    let reader = OpenOptions::new()
        .read(true)
        .write(true)
        .open(&path)
        .unwrap();
    let writer = OpenOptions::new().write(true).open(&path).unwrap();
    let filler = rustix::io::dup(&writer).unwrap();
    let flags = rustix::fs::fcntl_getfl(&filler).unwrap();
    rustix::fs::fcntl_setfl(&filler, flags | rustix::fs::OFlags::NONBLOCK).unwrap();
    while rustix::io::write(&filler, &[b'x'; 4096]).is_ok() {}
    rustix::fs::fcntl_setfl(&filler, flags).unwrap();
    (reader, writer)
}

/// Reports the start of its first write.
struct NotifyingWriter {
    file: File,
    write_started: mpsc::Sender<()>,
}

impl Write for NotifyingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // The test waits for the first write only.
        let _ = self.write_started.send(());
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[test]
fn a_hanging_pipe_refuses_strict_requests_and_blocks_no_writer() {
    const END_RECORDS: u64 = 30_000;
    let mut log = log(STRICT);
    log.config.sinks.clear();
    log.config.rules = Rules::default();
    let (auditor, _) = Auditor::start(log.config.clone()).unwrap();
    // Write the start line elsewhere: the write that hangs must be a request's.
    assert!(auditor.flush(LONG_TIMEOUT));
    let (mut reader, file) = full_pipe(&log);
    let (write_started, write_starts) = mpsc::channel();
    auditor.add_sink(Box::new(StreamSink::new(NotifyingWriter {
        file,
        write_started,
    })));
    let strict = Rules::parse(STRICT).unwrap();
    let subject = Subject {
        tenant_id: None,
        tenant_uid: None,
        certificate: None,
        tenant: "default",
        principal: None,
        auth: AuthMethod::None,
        source: None,
        is_platform_call: false,
    };
    let plan = Plan::new(&strict, b"", &subject, "KV/Put");

    // The first request waits for the write that hangs; the others are refused at once.
    let (result, time) = thread::scope(|scope| {
        let first = scope.spawn(|| begin(&auditor, &plan));
        write_starts.recv_timeout(LONG_TIMEOUT).unwrap();
        // Set the deadline only now: it could pass before the write begins.
        log.config.deadline = DEADLINE;
        log.config.sinks = vec![SinkConfig::Stdout];
        auditor.reload(log.config.clone()).unwrap();
        first.join().unwrap()
    });
    assert_eq!(result, Err(NotRecorded::Deadline));
    assert!(time >= DEADLINE, "{time:?}");
    for _ in 0..2 {
        assert_eq!(begin(&auditor, &plan).0, Err(NotRecorded::Failed));
    }
    let recorder = auditor.writer();
    // The pipe is still full, so a writer that waited for the sink would never return.
    for _ in 0..END_RECORDS {
        end(&recorder, &plan);
    }
    wait_until("its backlog is dropped", || {
        let stats = auditor.stats();
        // The caller's share of the reserve stays.
        stats.sinks[0].hanging
            && stats.sinks[0].lost >= END_RECORDS / 2
            && stats.queue_bytes <= 1 << 20
    });

    // Read from the pipe again.
    let (sender, received) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length) = reader.read(&mut buffer) {
            if sender.send(buffer[..length].to_vec()).is_err() {
                return;
            }
        }
    });
    let mut text = Vec::new();
    while !String::from_utf8_lossy(&text).contains(r#""type":"lost""#) {
        text.extend(received.recv_timeout(LONG_TIMEOUT).unwrap());
    }
    wait_until("strict requests pass again", || {
        begin(&auditor, &plan).0.is_ok()
    });
    wait_until("it does not hang", || !auditor.stats().sinks[0].hanging);
}

#[test]
fn one_good_sink_is_enough_for_a_strict_request() {
    let log = log(STRICT);
    let (auditor, _) = Auditor::start(log.config.clone()).unwrap();
    let (_reader, writer) = full_pipe(&log);
    auditor.add_sink(Box::new(StreamSink::new(writer)));
    let plan = plan(&auditor);
    for _ in 0..10 {
        let (result, _) = begin(&auditor, &plan);
        assert_eq!(result, Ok(()));
    }
    // `stop` does not wait for the sink that hangs.
    auditor.stop(DEADLINE);
    wait_until("the file is closed", || {
        let written = auditor.stats().sinks[0].written;
        written == 10
    });
}

#[test]
fn a_full_writer_loses_best_effort_records_and_refuses_strict_ones() {
    let log = log(STRICT);
    let (auditor, _) = Auditor::start(log.config.clone()).unwrap();
    let strict = plan(&auditor);
    let mut config = log.config.clone();
    config.rules = Rules::parse(BEST_EFFORT).unwrap();
    auditor.reload(config).unwrap();
    let best_effort = plan(&auditor);

    // A buffer that is never collected.
    let refused = Arc::new(AtomicU64::new(0));
    let buffer = Arc::new(WriterBuffer::new(
        1000,
        Arc::clone(&refused),
        Arc::new(WakeSignal::default()),
    ));
    let writer = Writer::new(Arc::clone(&buffer));
    for _ in 0..100 {
        end(&writer, &best_effort);
    }
    let (bytes, records, lost) = buffer.pending_counts();
    assert!((1000..1500).contains(&bytes), "{bytes}");
    assert_eq!(records + lost, 100);
    assert!(lost > 90, "{lost}");
    let (sender, receiver) = mpsc::channel();
    let on_recorded = move |result| sender.send(result).unwrap();
    writer.begin(&strict, &record(&Keys::none()), Box::new(on_recorded));
    assert_eq!(receiver.try_recv(), Ok(Err(NotRecorded::Full)));
    assert_eq!(refused.load(Ordering::Relaxed), 1);
    // There is still room for the end record of a request that a strict rule admitted.
    end(&writer, &strict);
    assert_eq!(buffer.pending_counts().1, records + 1);

    // Collecting frees the room and resets the counter.
    let result = buffer.drain(Vec::new());
    assert_eq!((result.records, result.lost), (records + 1, lost));
    end(&writer, &best_effort);
    assert_eq!(buffer.pending_counts().1, 1);
    auditor.stop(LONG_TIMEOUT);
}

/// Blocks each write until the test permits it.
struct GatedSink(mpsc::Receiver<()>);

impl Sink for GatedSink {
    fn write_block(&mut self, _: &Block, _: u64) -> Result<(), SinkWriteError> {
        self.0.recv().map_err(io::Error::other)?;
        Ok(())
    }
}

#[test]
fn a_sink_drops_blocks_beyond_its_queue_limit_or_deadline() {
    let (open, gate) = mpsc::channel();
    let handle = SinkHandle::start(
        SinkConfig::Stdout,
        Box::new(GatedSink(gate)),
        100,
        Duration::ZERO,
        Notices::default(),
    )
    .unwrap();
    let block = |bytes: usize| {
        Arc::new(Block {
            lines: vec![b'\n'; bytes],
            records: 1,
            ..Block::default()
        })
    };
    handle.push(&block(1));
    wait_until("it is busy", || handle.stats().queue_bytes == 0);
    // Longer than the limit, but accepted since the queue is empty.
    handle.push(&block(150));
    handle.push(&block(1));
    let stats = handle.stats();
    assert_eq!((stats.queue_bytes, stats.lost), (150, 1));
    assert!(handle.expire(LONG_TIMEOUT));
    assert_eq!(handle.stats().queue_bytes, 150);
    assert!(!handle.stats().hanging);
    thread::sleep(Duration::from_millis(2));
    assert!(handle.expire(Duration::from_millis(1)));
    let stats = handle.stats();
    assert_eq!((stats.queue_bytes, stats.lost, stats.hanging), (0, 2, true));
    // While the sink hangs, blocks are dropped.
    handle.push(&block(1));
    assert_eq!(handle.stats().lost, 3);
    open.send(()).unwrap();
    wait_until("it is done", || handle.stats().written == 1);
    // The next write also records the three lost records.
    open.send(()).unwrap();
    wait_until("it is idle", || !handle.expire(LONG_TIMEOUT));
    handle.push(&block(1));
    open.send(()).unwrap();
    wait_until("it works again", || handle.stats().written == 2);
    let closed = handle.close();
    assert!(closed.recv_timeout(LONG_TIMEOUT).is_err());
}

/// Hands each block's text to the test, and blocks until the test takes it.
struct ChannelSink(mpsc::SyncSender<String>);

impl Sink for ChannelSink {
    fn write_block(&mut self, block: &Block, _: u64) -> Result<(), SinkWriteError> {
        let text = String::from_utf8_lossy(&block.lines).into_owned();
        Ok(self.0.send(text).map_err(io::Error::other)?)
    }
}

#[test]
fn changes_that_queue_up_during_a_sync_share_the_next_one() {
    let log = log(BEST_EFFORT);
    let (auditor, _) = Auditor::start(log.config.clone()).unwrap();
    let buffer = Arc::new(WriterBuffer::new(1 << 20, Arc::default(), Arc::default()));
    let (writer, plan) = (Writer::new(Arc::clone(&buffer)), plan(&auditor));
    let (sender, written) = mpsc::sync_channel(0);
    let sink = Box::new(ChannelSink(sender));
    let handle = SinkHandle::start(
        SinkConfig::Stdout,
        sink,
        16 << 20,
        LONG_TIMEOUT,
        Notices::default(),
    )
    .unwrap();
    for _ in 0..500 {
        writer.begin_change(&plan, &record(&Keys::none()), Box::new(|_| {}));
        end(&writer, &plan);
        handle.push(&Arc::new(buffer.drain(Vec::new())));
    }
    drop(handle.close());
    let blocks: Vec<String> = written.iter().collect();
    assert!(blocks.len() <= 2, "{} blocks", blocks.len());
    assert_eq!(blocks.concat().lines().count(), 1_000);
}

#[test]
fn a_change_needs_a_sync_unless_its_rule_says_best_effort() {
    for (delivery, expected) in [
        ("", Err(NotRecorded::Failed)),
        (", delivery: best_effort", Ok(())),
    ] {
        let mut log = log(&format!("rules: [{{level: metadata{delivery}}}]"));
        log.config.sinks = vec![SinkConfig::File(FileConfig::new(&log.path))];
        let disk = SmallDisk::new(1 << 20);
        let (auditor, _) = Auditor::start_on(log.config.clone(), disk.clone()).unwrap();
        *disk.syncs_fail.lock() = true;
        let (sender, receiver) = mpsc::channel();
        let on_recorded = Box::new(move |result| sender.send(result).unwrap());
        auditor
            .writer()
            .begin_change(&plan(&auditor), &record(&Keys::none()), on_recorded);
        assert_eq!(receiver.recv_timeout(LONG_TIMEOUT).unwrap(), expected);
    }
}

#[test]
fn floods_of_every_class_leave_room_in_full_buffers_and_queues() {
    const LIMIT: usize = 64 << 10;
    let plan = |tenant_id, principal, rules| {
        let subject = Subject {
            tenant_id,
            tenant_uid: None,
            certificate: None,
            tenant: "t",
            principal: Some(principal),
            auth: AuthMethod::Token,
            source: None,
            is_platform_call: false,
        };
        Plan::new(&Rules::parse(rules).unwrap(), b"", &subject, "A/B")
    };
    let buffer = Arc::new(WriterBuffer::new(LIMIT, Arc::default(), Arc::default()));
    let writer = Writer::new(Arc::clone(&buffer));
    let one_of_each = |tenant, name, times| {
        let (plain, strict) = (plan(tenant, name, BEST_EFFORT), plan(tenant, name, STRICT));
        let ended = |outcome| End {
            outcome,
            revision: None,
            duration: Duration::ZERO,
        };
        let denied = Outcome::Denied {
            code: "PermissionDenied",
            reason: "no",
        };
        let keys = Keys::none();
        for _ in 0..times {
            end(&writer, &plain);
            writer.end(&plain, &record(&keys), &ended(denied));
            writer.end_administration(&plain, &record(&keys), &ended(Outcome::Ok));
            writer.begin(&strict, &record(&keys), Box::new(|_| {}));
        }
    };
    let (sender, written) = mpsc::sync_channel(0);
    let sink = Box::new(ChannelSink(sender));
    let handle = SinkHandle::start(
        SinkConfig::Stdout,
        sink,
        LIMIT,
        LONG_TIMEOUT,
        Notices::default(),
    )
    .unwrap();
    for round in 0..5 {
        one_of_each(None, "mallory", 500);
        one_of_each(Some(2), "root", 500);
        one_of_each(Some(3), "bob", usize::from(round == 4));
        handle.push(&Arc::new(buffer.drain(Vec::new())));
    }
    // The reserve has no deadline.
    handle.expire(Duration::ZERO);
    assert!(handle.stats().queue_bytes < LIMIT as u64);
    drop(handle.close());
    let text: String = written.iter().collect();
    assert_eq!(
        text.matches("bob").count(),
        3,
        "all but the ordinary record"
    );
}
