//! Computes the contents of a file after a power cut: the synced data and a part of the later
//! writes.
//!
//! The *medium* is a copy of the file with only its durable contents. `present` is the file as
//! processes see it, and `marks` has the flags that the preload library recorded for each page.

use rand::{RngExt, rngs::StdRng};
use rustix::fs::{FallocateFlags, fallocate};
use std::{
    fs::{File, OpenOptions},
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
};

pub(super) const PAGE_BYTES: u64 = 4096;
/// The same values as in `tests/support/harness/fault_disk/fault_disk.h`.
const WRITTEN: u8 = 1;
const CUT_OFF: u8 = 2;
const LOST: u8 = 4;
const UNUSABLE: u8 = 16;

/// How much of the unsynced data the kernel had already written to disk.
#[derive(Clone, Copy, Debug)]
enum WrittenBack {
    Nothing,
    Everything,
    OneIn(u32),
}

impl WrittenBack {
    fn choose(random: &mut StdRng) -> Self {
        match random.random_range(0..4) {
            0 => Self::Nothing,
            1 => Self::Everything,
            2 => Self::OneIn(2),
            _ => Self::OneIn(8),
        }
    }

    /// Decides whether one unsynced change has reached the disk.
    fn takes(self, random: &mut StdRng) -> bool {
        match self {
            Self::Nothing => false,
            Self::Everything => true,
            Self::OneIn(ratio) => random.random_ratio(1, ratio),
        }
    }
}

fn page_of(file: &File, page: u64) -> Vec<u8> {
    let mut bytes = vec![0; PAGE_BYTES as usize];
    let mut done = 0;
    while done < bytes.len() {
        let at = page * PAGE_BYTES + done as u64;
        match file.read_at(&mut bytes[done..], at).unwrap() {
            0 => break,
            read => done += read,
        }
    }
    bytes.truncate(done);
    bytes
}

/// Writes a random part of the unsynced changes in `present` to the medium.
pub(super) fn write_back(medium: &Path, marks: &[u8], present: &File, random: &mut StdRng) {
    let file = OpenOptions::new().write(true).open(medium).unwrap();
    let synced = file.metadata().unwrap().len();
    let now = present.metadata().unwrap().len();
    let chosen = WrittenBack::choose(random);
    // Three kinds of changes survive independently: a truncation, each written page, and a growth
    // of the file.
    let cut = marks.iter().position(|mark| mark & CUT_OFF != 0);
    let cut = cut.map_or(now, |page| now.min(page as u64 * PAGE_BYTES));
    let mut length = synced;
    if cut < synced && chosen.takes(random) {
        length = cut;
        file.set_len(length).unwrap();
    }
    for (page, mark) in (0_u64..).zip(marks) {
        if mark & (WRITTEN | UNUSABLE) == WRITTEN && chosen.takes(random) {
            let bytes = page_of(present, page);
            file.write_all_at(&bytes, page * PAGE_BYTES).unwrap();
            length = length.max(page * PAGE_BYTES + bytes.len() as u64);
        }
    }
    if length < now && chosen.takes(random) {
        file.set_len(now).unwrap();
    }
    // The library does not copy zeros, but they use disk space all the same.
    let length = file.metadata().unwrap().len();
    let is_whole = present.metadata().unwrap().blocks() * 512 >= now;
    if is_whole && length > 0 {
        fallocate(&file, FallocateFlags::empty(), 0, length).unwrap();
    }
}

/// The first page that differs from the medium although no write and no failed sync was recorded.
pub(super) fn unseen_change(medium: &Path, marks: &[u8], present: &File) -> Option<u64> {
    let medium = File::open(medium).unwrap();
    let length = |file: &File| file.metadata().unwrap().len();
    let pages = length(&medium).max(length(present)).div_ceil(PAGE_BYTES);
    let zeros = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
    (0..pages).zip(marks).find_map(|(page, mark)| {
        if mark & (WRITTEN | CUT_OFF | LOST | UNUSABLE) != 0 {
            return None;
        }
        let (synced, now) = (page_of(&medium, page), page_of(present, page));
        let common = synced.len().min(now.len());
        let same =
            synced[..common] == now[..common] && zeros(&synced[common..]) && zeros(&now[common..]);
        (!same).then_some(page)
    })
}
