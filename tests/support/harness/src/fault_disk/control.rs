//! The shared file through which tests control the preload library: `struct control` of
//! `tests/support/harness/fault_disk/fault_disk.h`.

use rustix::io::Errno;
use std::{
    fs::{File, OpenOptions},
    ops::Range,
    os::unix::fs::FileExt,
    path::Path,
    sync::Mutex,
    time::Duration,
};

/// Byte offsets of the fields of `struct control`. A *rule* is the entry of one [`Fault`];
/// `RULE_SEEN` and `RULE_PATH` are offsets within a rule.
const NAMES_SYNCED: u64 = 0;
const USED: u64 = 16;
const CAPACITY: u64 = 24;
const FOREIGN: u64 = 32;
const SYNCS: u64 = 40;
const WRITES: u64 = 48;
const IS_QUOTA: u64 = 56;
const RULES: u64 = 64;
const RULE_BYTES: usize = 128;
const RULE_COUNT: usize = 8;
const RULE_SEEN: u64 = 32;
const RULE_PATH: usize = 40;
const REMOVALS: u64 = RULES + (RULE_COUNT * RULE_BYTES) as u64;
const CLOCK_AHEAD: u64 = REMOVALS + RULE_COUNT as u64 * 8;
const CONTROL_BYTES: u64 = CLOCK_AHEAD + 8;

/// Held while rules change, so that two threads do not take the same unused rule.
static RULES_LOCK: Mutex<()> = Mutex::new(());

const ENDLESS_DELAY: Duration = Duration::from_millis(u64::MAX);

#[derive(Clone, Copy, Debug)]
enum Operation {
    Sync = 1,
    Write = 2,
    ShortWrite = 3,
    Read = 4,
}

/// A fault for all files whose path contains a text.
#[derive(Clone, Debug)]
pub struct Fault {
    operation: Operation,
    path: String,
    error: Option<Errno>,
    skipped: u64,
    times: u64,
    delay: Duration,
}

impl Fault {
    fn new(operation: Operation, path: &str, error: Option<Errno>) -> Self {
        Self {
            operation,
            path: path.to_owned(),
            error,
            skipped: 0,
            times: u64::MAX,
            delay: Duration::ZERO,
        }
    }

    /// Each sync fails with EIO. As on Linux, the unwritten data stays readable but is never
    /// written.
    pub fn failed_sync(path: &str) -> Self {
        Self::new(Operation::Sync, path, Some(Errno::IO))
    }

    /// Each read at an offset fails with EIO.
    pub fn failed_read(path: &str) -> Self {
        Self::new(Operation::Read, path, Some(Errno::IO))
    }

    /// Each sync succeeds after this delay.
    pub fn slow_sync(path: &str, delay: Duration) -> Self {
        Self {
            delay,
            ..Self::new(Operation::Sync, path, None)
        }
    }

    /// Each sync blocks until [`super::FaultDisk::heal`], and then succeeds.
    pub fn hung_sync(path: &str) -> Self {
        Self::slow_sync(path, ENDLESS_DELAY)
    }

    /// Each write blocks until [`super::FaultDisk::heal`], and then succeeds.
    pub fn hung_write(path: &str) -> Self {
        Self {
            delay: ENDLESS_DELAY,
            ..Self::new(Operation::Write, path, None)
        }
    }

    /// Each write fails with `error` and writes nothing.
    pub fn failed_write(path: &str, error: Errno) -> Self {
        Self::new(Operation::Write, path, Some(error))
    }

    /// Each write stores only the first half of its data.
    pub fn short_write(path: &str) -> Self {
        Self::new(Operation::ShortWrite, path, None)
    }

    /// Skips this many calls before the fault starts.
    pub fn after(self, skipped: u64) -> Self {
        Self { skipped, ..self }
    }

    /// Limits the fault to this number of calls.
    pub fn times(self, times: u64) -> Self {
        Self { times, ..self }
    }

    fn encode(&self) -> [u8; RULE_BYTES] {
        let mut bytes = [0; RULE_BYTES];
        let error = self.error.map_or(0, Errno::raw_os_error);
        bytes[..4].copy_from_slice(&(self.operation as u32).to_le_bytes());
        bytes[4..8].copy_from_slice(&error.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.skipped.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.times.to_le_bytes());
        let delay = u64::try_from(self.delay.as_millis()).unwrap();
        bytes[24..32].copy_from_slice(&delay.to_le_bytes());
        let path = self.path.as_bytes();
        assert!(path.len() < RULE_BYTES - RULE_PATH, "too long: {path:?}");
        bytes[RULE_PATH..RULE_PATH + path.len()].copy_from_slice(path);
        bytes
    }
}

/// An active fault, used to remove it or to query how often it occurred.
#[derive(Clone, Copy, Debug)]
pub struct Injected {
    /// The offset of the fault's rule in the control file.
    at: u64,
    skipped: u64,
    times: u64,
}

pub(super) struct Control(File);

impl Control {
    pub(super) fn open(path: &Path) -> Self {
        let mut options = OpenOptions::new();
        let file = options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path);
        let control = Self(file.unwrap());
        control.0.set_len(CONTROL_BYTES).unwrap();
        control
    }

    fn number(&self, at: u64) -> u64 {
        let mut bytes = [0; 8];
        self.0.read_exact_at(&mut bytes, at).unwrap();
        u64::from_le_bytes(bytes)
    }

    fn set(&self, at: u64, number: u64) {
        self.0.write_all_at(&number.to_le_bytes(), at).unwrap();
    }

    pub(super) fn names_synced(&self) -> usize {
        usize::try_from(self.number(NAMES_SYNCED)).unwrap()
    }

    pub(super) fn used(&self) -> u64 {
        self.number(USED)
    }

    pub(super) fn syncs(&self) -> u64 {
        self.number(SYNCS)
    }

    pub(super) fn writes(&self) -> u64 {
        self.number(WRITES)
    }

    pub(super) fn set_capacity(&self, bytes: u64) {
        self.set(CAPACITY, bytes);
    }

    pub(super) fn set_quota(&self, bytes: u64) {
        self.set(IS_QUOTA, 1);
        self.set(CAPACITY, bytes);
    }

    pub(super) fn set_foreign(&self, bytes: u64) {
        self.set(FOREIGN, bytes);
    }

    pub(super) fn set_clock(&self, ahead_seconds: i64) {
        self.set(CLOCK_AHEAD, ahead_seconds.cast_unsigned());
    }

    pub(super) fn inject(&self, fault: &Fault) -> Injected {
        let _rules = RULES_LOCK.lock();
        // A rule is unused if its first four bytes, the operation, are zero.
        let offsets = (0..RULE_COUNT).map(|index| RULES + (index * RULE_BYTES) as u64);
        let at = offsets
            .into_iter()
            .find(|at| self.number(*at) & 0xffff_ffff == 0)
            .expect("a place for one more fault");
        let bytes = fault.encode();
        self.0.write_all_at(&bytes[4..], at + 4).unwrap();
        // Write the operation last: the library ignores the rule until that field is set.
        self.0.write_all_at(&bytes[..4], at).unwrap();
        Injected {
            at,
            skipped: fault.skipped,
            times: fault.times,
        }
    }

    pub(super) fn hits(&self, injected: Injected) -> u64 {
        let seen = self.number(injected.at + RULE_SEEN);
        seen.saturating_sub(injected.skipped).min(injected.times)
    }

    pub(super) fn remove(&self, injected: Injected) {
        let index = (injected.at - RULES) / RULE_BYTES as u64;
        self.remove_rules(index..index + 1);
    }

    pub(super) fn heal(&self) {
        self.remove_rules(0..RULE_COUNT as u64);
    }

    fn remove_rules(&self, indexes: Range<u64>) {
        let _rules = RULES_LOCK.lock();
        for index in indexes.clone() {
            let at = RULES + index * RULE_BYTES as u64;
            self.0.write_all_at(&[0; 4], at).unwrap();
        }
        // This comes last, so that a call that has seen a removed rule also sees the count change.
        for at in indexes.map(|index| REMOVALS + index * 8) {
            self.set(at, self.number(at) + 1);
        }
    }
}
