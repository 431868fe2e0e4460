//! Random programs with crashes, kills and failing disks. Synced data must survive. Of the unsynced
//! appends the first ones may survive, and never anything else.

use super::view::{
    TestRng, View, at, batch, blank_entry, entry, hard_state, new_keyring, open, open_with,
};
use bytes::Bytes;
use holdfast_doubles::MemDisk;
use holdfast_storage::keyring::Keyring;
use holdfast_storage::log::{Entry, LogBatch, LogError, RaftLog};
use proptest::prelude::*;
use std::io::ErrorKind;
use std::sync::Arc;

#[derive(Clone, Debug)]
enum Step {
    /// Append `count` entries, the first of them `back` before the end.
    Append {
        back: u64,
        count: u64,
        bytes: usize,
        /// All data is zeros, as is what the disk has where nothing was written.
        blank: bool,
        with_hard_state: bool,
    },
    Sync,
    /// Compact to this share of the entries, in 256ths.
    Compact(u64),
    /// Install a snapshot this far ahead of the end.
    Snapshot(u64),
    /// Install a snapshot that ends this far after the mark, among unrelated entries.
    SnapshotInside(u64),
    /// Let the spare pool work.
    Spares,
    /// The process is killed; the machine goes on.
    Kill,
    /// The power fails; the number decides what survives.
    Crash(u64),
    /// The nth sync from now fails, which ends the process.
    FailSync(u64),
    /// The nth write from now fails half-way; with `true`, because the disk is full.
    FailWrite(u64, bool),
    /// The disk accepts only this many more bytes, or has space again.
    Capacity(Option<u64>),
}

fn step() -> impl Strategy<Value = Step> {
    let append = (
        0..4_u64,
        0..5_u64,
        prop_oneof![9 => 0..700_usize, 1 => 3000..6000_usize],
        prop::bool::weighted(0.3),
        any::<bool>(),
    );
    prop_oneof![
        30 => append.prop_map(|(back, count, bytes, blank, with_hard_state)| {
            Step::Append { back: back.saturating_sub(1), count, bytes, blank, with_hard_state }
        }),
        10 => Just(Step::Sync),
        4 => (0..256_u64).prop_map(Step::Compact),
        2 => (0..50_u64).prop_map(Step::Snapshot),
        2 => (1..50_u64).prop_map(Step::SnapshotInside),
        3 => Just(Step::Spares),
        3 => Just(Step::Kill),
        6 => any::<u64>().prop_map(Step::Crash),
        3 => (1..4_u64).prop_map(Step::FailSync),
        3 => (1..5_u64, any::<bool>()).prop_map(|(nth, full)| Step::FailWrite(nth, full)),
        3 => proptest::option::of(4096..30_000_u64).prop_map(Step::Capacity),
    ]
}

/// A log, and all states that it may have after a crash: the one at the last sync, and those after
/// each later append.
struct Run {
    disk: MemDisk,
    log: RaftLog<MemDisk>,
    keyring: Option<Arc<Keyring>>,
    allowed: Vec<View>,
    term: u64,
}

impl Run {
    fn new(keyring: Option<Arc<Keyring>>) -> Run {
        let disk = MemDisk::new();
        let (log, _) = open_with(&disk, keyring.clone()).expect("open");
        Run {
            keyring,
            disk,
            log,
            allowed: vec![View::default()],
            term: 1,
        }
    }

    fn now(&self) -> View {
        self.allowed.last().cloned().expect("never empty")
    }

    /// Kills the process with nothing in flight, and restarts it on the running machine.
    fn kill(&mut self) {
        let now = self.now();
        self.reopen(None);
        assert_eq!(self.now(), now, "without a power cut nothing is lost");
    }

    /// Stops the process after a failed operation; every other time the power fails, too.
    fn stop(&mut self) {
        let seed = self.disk.writes();
        self.reopen(seed.is_multiple_of(2).then_some(seed));
    }

    /// Opens the log again, after a power failure if `crash` is set, and checks its content.
    fn reopen(&mut self, crash: Option<u64>) {
        self.disk.set_capacity(None);
        if let Some(seed) = crash {
            let mut rng = TestRng(seed);
            self.disk.crash(&mut |bound| rng.below(bound));
        }
        // A pending fault may hit the recovery, which then fails, too.
        let (log, _) = (0..3)
            .find_map(
                |attempt| match open_with(&self.disk, self.keyring.clone()) {
                    Ok(opened) => Some(opened),
                    Err(LogError::Io { .. } | LogError::NoSpace { .. }) if attempt < 2 => {
                        if let Some(seed) = crash {
                            let mut rng = TestRng(seed ^ 1);
                            self.disk.crash(&mut |bound| rng.below(bound));
                        }
                        None
                    }
                    Err(error) => panic!("an honest disk is never damaged: {error}"),
                },
            )
            .expect("at most two faults wait");
        self.log = log;
        let view = View::of(&self.log);
        assert!(
            self.allowed.contains(&view),
            "found {view:?}\nwhere one of these was allowed: {:?}",
            self.allowed
        );
        // Recovery made durable what it found.
        self.allowed = vec![view];
    }

    /// Records the outcome of a change to `view`; `durable` if success means that it is synced.
    fn record_outcome(&mut self, outcome: Result<(), LogError>, view: View, durable: bool) {
        match outcome {
            Ok(()) if durable => self.allowed = vec![view],
            Ok(()) => self.allowed.push(view),
            Err(LogError::NoSpace { .. }) => {}
            Err(LogError::Io { .. }) => {
                // The process stops. The change may have reached the disk completely, partly or not
                // at all.
                self.allowed.push(view);
                self.stop();
            }
            Err(error) => panic!("{error}"),
        }
    }

    /// Adds an encryption key, and removes the keys that the log no longer needs.
    fn rotate_key(&self) {
        if let Some(keyring) = &self.keyring {
            keyring.add_log_key().expect("add");
            let needed = self.log.oldest_needed_key().expect("encrypted");
            keyring.remove_log_keys_before(needed).expect("remove");
        }
    }

    fn step(&mut self, step: &Step) {
        let mut view = self.now();
        match *step {
            Step::Append {
                back,
                count,
                bytes,
                blank,
                with_hard_state,
            } => {
                self.term += u64::from(back > 0);
                let first = view
                    .next_index()
                    .saturating_sub(back)
                    .max(view.mark.index + 1);
                let entries: Vec<Entry> = (first..first + count)
                    .map(|index| match blank {
                        true => blank_entry(index, self.term, bytes),
                        false => entry(index, self.term, bytes),
                    })
                    .collect();
                let hard_state = with_hard_state.then(|| hard_state(self.term, back, first));
                view.put(&entries);
                view.hard_state = hard_state.unwrap_or(view.hard_state);
                let appended = self.log.append(LogBatch {
                    entries: &entries,
                    hard_state,
                });
                self.record_outcome(appended, view, false);
            }
            Step::Sync => {
                let synced = self.log.sync();
                self.record_outcome(synced, view, true);
            }
            Step::Compact(share) => {
                let drop = (view.entries.len() as u64 * share).div_ceil(256) as usize;
                let Some(last) = view.entries.drain(..drop).last() else {
                    return;
                };
                view.mark = at(last.index, last.term);
                view.conf_state = Bytes::from(vec![share as u8; share as usize]);
                let compacted = self.log.compact_to(view.mark, view.conf_state.clone());
                self.record_outcome(compacted, view, true);
            }
            Step::Snapshot(_) | Step::SnapshotInside(_) => {
                let index = match *step {
                    Step::Snapshot(ahead) => view.next_index() - 1 + ahead,
                    Step::SnapshotInside(behind) => view.mark.index + behind,
                    _ => return,
                };
                // Its term is later than that of the mark; the replaced entries may have still
                // later ones.
                view.mark = at(index, view.mark.term + 1 + index % 3);
                view.conf_state = Bytes::from_static(b"snapshot");
                view.hard_state = hard_state(view.mark.term, 0, index);
                view.entries.clear();
                let installed =
                    self.log
                        .install_snapshot(view.mark, view.conf_state.clone(), view.hard_state);
                self.record_outcome(installed, view, true);
                let now = self.now();
                self.term = now.entries.last().map_or(now.mark.term, |e| e.term).max(1);
            }
            Step::Spares => match self.log.spares().work() {
                Ok(()) | Err(LogError::NoSpace { .. }) => {}
                Err(_) => self.stop(),
            },
            Step::Kill => self.kill(),
            Step::Crash(seed) => self.reopen(Some(seed)),
            Step::FailSync(nth) => self.disk.fail_sync(nth),
            Step::FailWrite(nth, full) => {
                let kind = if full {
                    ErrorKind::StorageFull
                } else {
                    ErrorKind::Other
                };
                self.disk.fail_write(nth, kind);
            }
            Step::Capacity(bytes) => self.disk.set_capacity(bytes),
        }
        assert_eq!(View::of(&self.log), self.now());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: crate::quick_or_full(600, 6000), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_crash_loses_nothing_that_was_synced(steps in prop::collection::vec(step(), 1..80), last in any::<u64>()) {
        let mut run = Run::new(last.is_multiple_of(5).then(new_keyring));
        for step in &steps {
            run.rotate_key();
            run.step(step);
        }
        run.reopen(Some(last));
    }
}

#[test]
fn a_failed_sync_and_a_restart_do_not_make_lost_pages_look_durable() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).expect("open");
    log.append(batch(&[entry(1, 1, 100)])).expect("append");
    disk.fail_sync(1);
    log.sync().expect_err("injected");
    // The page is still in memory and counts as clean. The next process finds the entry and may
    // rely on it, so recovery must make it durable.
    let (mut log, _) = open(&disk).expect("open");
    assert_eq!(View::of(&log).entries, [entry(1, 1, 100)]);
    log.append(batch(&[entry(2, 1, 100)])).expect("append");
    log.sync().expect("sync");
    disk.crash(&mut |_| 0);
    let (log, _) = open(&disk).expect("open");
    assert_eq!(View::of(&log).entries, [entry(1, 1, 100), entry(2, 1, 100)]);
}

#[test]
fn a_torn_append_is_cut_and_reported() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).expect("open");
    log.append(batch(&[entry(1, 1, 100)])).expect("append");
    log.sync().expect("sync");
    log.append(batch(&[entry(2, 1, 100), entry(3, 1, 100)]))
        .expect("append");
    log.append(batch(&[entry(4, 1, 100)])).expect("append");
    // There are no directory changes. Of the first unsynced write a prefix of 200 bytes survives;
    // the second one survives completely.
    let mut picks = [0, 1, 200].into_iter();
    disk.crash(&mut |bound| picks.next().unwrap_or(3).min(bound - 1));
    let (log, recovered) = open(&disk).expect("open");
    assert_eq!(View::of(&log).entries, [entry(1, 1, 100)]);
    let cut = recovered.tail_cut.expect("reported");
    assert_eq!(
        (cut.file.to_str(), cut.bytes),
        (Some("0000000000000001.log"), 304 + 176)
    );
    assert!(cut.reason.contains("checksum"), "{}", cut.reason);
    drop(log);
    assert_eq!(open(&disk).expect("open").1.tail_cut, None, "cut once");
}
