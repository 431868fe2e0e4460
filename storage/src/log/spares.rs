//! Spare segments that are ready for use, and retired segments to recycle.
//!
//! A new segment must be filled with zeros and synced, and appends would wait for that. So *spare*
//! segments are prepared in advance. A segment that a log cut has freed is *retired*. Renaming it
//! makes it a spare again without any zeros.

use super::LogError;
use super::segment::{SPARE_SUFFIX, TEMPORARY_SUFFIX, spare_name, zeroed_file};
use crate::disk::{Disk, DiskSpace, Purpose};
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::time::Duration;

/// Makes and recycles segments outside the append path. A separate thread should call
/// [`SparePool::work`] when [`SparePool::has_work`] is true, after appends and compactions. The log
/// works without that thread, too: an append that finds no spare segment recycles a retired one, or
/// makes a short one.
#[derive(Debug)]
pub struct SparePool<D: Disk> {
    disk: Arc<D>,
    segment_bytes: u32,
    /// The number of spare segments to keep ready.
    wanted: usize,
    files: Mutex<PoolFiles>,
    /// A segment was taken or retired.
    changed: Condvar,
}

/// The number of spare segments that are kept when the disk is nearly full.
const SPARES_ON_FULL_DISK: usize = 1;
/// More segments are recycled than are made. A checkpoint retires several at once, and if these
/// were removed, new ones would have to be filled with zeros before the next checkpoint.
const RECYCLED_PER_WANTED: usize = 3;
/// How often the free space is checked while a full disk would need fewer spare segments.
const SURPLUS_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two steps of a segment that is made slowly: about 8 MB/s.
const ZERO_STEP_PAUSE: Duration = Duration::from_millis(15);

#[derive(Debug, Default)]
struct PoolFiles {
    /// Names of synced files of `segment_bytes` with arbitrary content.
    ready: Vec<String>,
    /// Names and lengths of files that are no longer needed.
    retired: Vec<(String, u64)>,
    next_number: u64,
    is_shut_down: bool,
}

impl<D: Disk> SparePool<D> {
    pub(super) fn new(disk: Arc<D>, segment_bytes: u32, wanted: usize) -> SparePool<D> {
        SparePool {
            disk,
            segment_bytes,
            wanted,
            files: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    /// Whether [`SparePool::work`] would do anything.
    pub fn has_work(&self) -> bool {
        self.needs_work(&self.files.lock())
    }

    fn needs_work(&self, files: &PoolFiles) -> bool {
        files.ready.len() < self.wanted || !files.retired.is_empty()
    }

    /// Waits until there may be work. `false` after [`SparePool::end_waiting`].
    pub fn wait_for_work(&self) -> bool {
        let mut files = self.files.lock();
        while !files.is_shut_down && !self.needs_work(&files) {
            if files.ready.len() > SPARES_ON_FULL_DISK {
                // The surplus must be removed if something else fills the disk.
                self.changed.wait_for(&mut files, SURPLUS_INTERVAL);
                break;
            }
            self.changed.wait(&mut files);
        }
        !files.is_shut_down
    }

    /// Waits for `time`, or until a segment is taken or retired.
    pub fn pause(&self, time: Duration) {
        let mut files = self.files.lock();
        if !files.is_shut_down {
            self.changed.wait_for(&mut files, time);
        }
    }

    /// Ends all waiting for work, now and later.
    pub fn end_waiting(&self) {
        self.files.lock().is_shut_down = true;
        self.changed.notify_all();
    }

    /// Whether a spare segment is in reserve for a full disk.
    pub fn has_reserve(&self) -> bool {
        self.files.lock().ready.len() >= SPARES_ON_FULL_DISK.min(self.wanted)
    }

    /// Recycles or removes retired segments, and makes spare ones up to the wanted number if the
    /// disk has room. On a nearly full disk one spare segment is kept, because the log needs room
    /// for records that free space. The others are removed first. Holds no lock while it waits for
    /// the disk.
    ///
    /// The log stays usable after an error, unless that reports a failed sync. Treat it like any
    /// other failed sync.
    pub fn work(&self) -> Result<(), LogError> {
        self.work_with(|| false)
    }

    /// Like [`SparePool::work`], but makes a segment slowly as long as another one is ready. At
    /// full speed, that delays each sync of the log by milliseconds. Without recycled segments, it
    /// happens whenever the log begins a segment.
    pub fn work_slowly(&self) -> Result<(), LogError> {
        self.work_with(|| {
            let has_room = self
                .space()
                .is_ok_and(|space| space.has_room(Purpose::Optional, self.segment_bytes.into()));
            let mut files = self.files.lock();
            // Retired segments must be removed soon if the disk fills up.
            let has_time = has_room && !files.ready.is_empty() && !files.is_shut_down;
            if has_time {
                self.changed.wait_for(&mut files, ZERO_STEP_PAUSE);
            }
            has_time
        })
    }

    fn work_with(&self, pause: impl Fn() -> bool) -> Result<(), LogError> {
        loop {
            // Before each new file: under steady writes, the loop would otherwise never end, and
            // the retired segments would fill the disk.
            self.recycle_or_remove_retired()?;
            let bytes = self.segment_bytes.into();
            if self.files.lock().ready.len() >= self.wanted
                || !self.space()?.has_room(Purpose::Optional, bytes)
            {
                return Ok(());
            }
            let number = self.next_number();
            let temporary = temporary_name(number);
            let name = spare_name(number);
            zeroed_file(&*self.disk, &temporary, self.segment_bytes, &pause)?;
            self.rename(&temporary, &name)?;
            self.files.lock().ready.push(name);
        }
    }

    /// Recycles retired segments, and removes those and the spare ones that are too many.
    fn recycle_or_remove_retired(&self) -> Result<(), LogError> {
        let max_spares = if self.space()?.has_room(Purpose::Optional, 0) {
            self.wanted * RECYCLED_PER_WANTED
        } else {
            self.wanted.min(SPARES_ON_FULL_DISK)
        };
        self.recycle(max_spares)?;
        {
            let mut files = self.files.lock();
            let kept = max_spares.min(files.ready.len());
            let spare = files.ready.split_off(kept).into_iter();
            let spare = spare.map(|name| (name, u64::from(self.segment_bytes)));
            files.retired.extend(spare);
        }
        self.remove_retired()
    }

    fn space(&self) -> Result<DiskSpace, LogError> {
        self.disk.space().map_err(|source| {
            LogError::io(self.disk.path(""), "determine the free disk space", source)
        })
    }

    /// Takes over the files of an earlier run: spare and unfinished ones.
    pub(super) fn adopt(&self, name: &str) -> Result<(), LogError> {
        if let Some(number) = spare_number(name) {
            let mut files = self.files.lock();
            files.next_number = files.next_number.max(number.saturating_add(1));
            drop(files);
            let bytes = self
                .disk
                .len(name)
                .map_err(|source| LogError::io(self.disk.path(name), "read", source))?;
            let mut files = self.files.lock();
            if bytes == u64::from(self.segment_bytes) && files.ready.len() < self.wanted {
                files.ready.push(name.to_owned());
                return Ok(());
            }
        } else if !(name.starts_with("spare-") && name.ends_with(TEMPORARY_SUFFIX)) {
            return Ok(());
        }
        self.remove(name)
    }

    /// Accepts a segment that is no longer needed.
    pub(super) fn retire(&self, name: String, bytes: u64) {
        self.files.lock().retired.push((name, bytes));
        self.changed.notify_all();
    }

    /// Takes a file of `segment_bytes` with arbitrary content, if one is available.
    pub(super) fn take(&self) -> Result<Option<String>, LogError> {
        let ready = self.files.lock().ready.pop();
        self.changed.notify_all();
        if ready.is_some() {
            return Ok(ready);
        }
        self.recycle(self.wanted)?;
        let ready = self.files.lock().ready.pop();
        if ready.is_none() {
            // The retired files cannot be reused. Remove them here, in case nothing calls `work`.
            self.remove_retired()?;
        }
        Ok(ready)
    }

    /// An unused number for a spare file.
    pub(super) fn next_number(&self) -> u64 {
        let mut files = self.files.lock();
        let number = files.next_number;
        files.next_number = number.wrapping_add(1);
        number
    }

    /// Renames retired segments to spares, until there are as many as `wanted`.
    fn recycle(&self, wanted: usize) -> Result<(), LogError> {
        let mut recycled = Vec::new();
        while let Some(name) = self.take_reusable(recycled.len(), wanted) {
            let spare = spare_name(self.next_number());
            self.rename(&name, &spare)?;
            recycled.push(spare);
        }
        if !recycled.is_empty() {
            // The content may be overwritten only now: under its old name, the file would be a
            // damaged segment.
            self.sync_dir()?;
            self.files.lock().ready.append(&mut recycled);
        }
        Ok(())
    }

    /// Takes a retired segment of the usual length, unless `more` and the ready ones reach
    /// `wanted`.
    fn take_reusable(&self, more: usize, wanted: usize) -> Option<String> {
        let mut files = self.files.lock();
        if files.ready.len() + more >= wanted {
            return None;
        }
        let usable = |(_, bytes): &(String, u64)| *bytes == u64::from(self.segment_bytes);
        let at = files.retired.iter().position(usable)?;
        Some(files.retired.swap_remove(at).0)
    }

    /// Removes the retired segments.
    fn remove_retired(&self) -> Result<(), LogError> {
        let mut to_remove = Vec::new();
        loop {
            let Some((name, _)) = self.files.lock().retired.pop() else {
                break;
            };
            let temporary = temporary_name(self.next_number());
            self.rename(&name, &temporary)?;
            to_remove.push(temporary);
        }
        if !to_remove.is_empty() {
            // The files may shrink only now: under its old name, a file would be a damaged segment.
            self.sync_dir()?;
        }
        for name in to_remove {
            self.disk
                .remove_gradually(&name)
                .map_err(|source| LogError::io(self.disk.path(&name), "remove", source))?;
        }
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), LogError> {
        self.disk
            .rename(from, to)
            .map_err(|source| LogError::io(self.disk.path(from), "rename", source))
    }

    fn sync_dir(&self) -> Result<(), LogError> {
        self.disk
            .sync_dir()
            .map_err(|source| LogError::io(self.disk.path(""), "sync", source))
    }

    fn remove(&self, name: &str) -> Result<(), LogError> {
        self.disk
            .remove(name)
            .map_err(|source| LogError::io(self.disk.path(name), "remove", source))
    }
}

fn spare_number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("spare-")?.strip_suffix(SPARE_SUFFIX)?;
    u64::from_str_radix(digits, 16).ok()
}

/// The temporary name of a spare file before its use or removal. Files with such a name are removed
/// at startup.
pub(super) fn temporary_name(number: u64) -> String {
    format!("spare-{number:08x}{TEMPORARY_SUFFIX}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory_disk::MemDisk;
    use std::{cell::Cell, sync::mpsc, thread};

    const SEGMENT_BYTES: u32 = 4096;

    #[test]
    fn steady_writes_get_recycled_segments() {
        let pool = SparePool::new(Arc::new(MemDisk::new()), SEGMENT_BYTES, 2);
        pool.work().unwrap();
        pool.take().unwrap().unwrap();
        let made = Cell::new(0);
        // While each new segment is made, the log uses up one and retires one.
        let use_one = || {
            made.set(made.get() + 1);
            if made.get() < 100 {
                pool.retire(pool.take().unwrap().unwrap(), SEGMENT_BYTES.into());
            }
            false
        };
        pool.work_with(use_one).unwrap();
        assert_eq!(made.get(), 1);
        assert!(!pool.has_work());
    }

    /// Writes are refused on a full disk, so the log may never take or retire a segment again.
    #[test]
    fn an_idle_log_frees_spare_segments_when_the_disk_fills_up() {
        let disk = Arc::new(MemDisk::new());
        let pool = Arc::new(SparePool::new(Arc::clone(&disk), SEGMENT_BYTES, 2));
        pool.work().unwrap();
        assert_eq!(disk.list().unwrap().len(), 2);
        disk.set_capacity(Some(2 * u64::from(SEGMENT_BYTES)));

        let (sender, result) = mpsc::channel();
        thread::spawn(move || sender.send(pool.wait_for_work() && pool.work_slowly().is_ok()));
        assert_eq!(result.recv_timeout(Duration::from_secs(30)), Ok(true));
        assert_eq!(disk.list().unwrap().len(), SPARES_ON_FULL_DISK);
    }
}
