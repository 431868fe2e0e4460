//! Backups, and the write-ahead log of an etcd. A backup that is accepted can be read again, and
//! becomes a store that a member can load.
//!
//! Input: the mode, and the rest. Mode 0: a file. Mode 1: the pages behind valid meta pages, with
//! zeros left out (see [`pack`]). Mode 2: a file of the log.

use crate::input::Input;
use holdfast_backup::file::bolt::FileWriter;
use holdfast_backup::file::wal::WalCheck;
use holdfast_backup::file::{HashCheck, Progress, SnapshotFile};
use holdfast_state::TenantRecords;
use holdfast_storage::TenantId;
use std::io::Cursor;

const PAGE_BYTES: usize = 4_096;
/// The root page and the number of pages in a meta page, and its checksum.
const ROOT: usize = 32;
const PAGES: usize = 56;
const CHECKSUM: usize = 72;

pub(crate) fn run(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let file = match input.u8() % 3 {
        0 => input.rest().to_vec(),
        1 => unpack(input.rest()),
        _ => {
            let mut check = WalCheck::new(0);
            return check.read("input", input.rest()).is_ok() && check.finish().is_ok();
        }
    };
    let (length, progress) = (file.len(), Progress::default());
    let Ok(backup) = SnapshotFile::verify(Box::new(file), HashCheck::IfPresent, &progress) else {
        return false;
    };
    let (mut rows, mut bytes) = (0, 0);
    let read = backup.image.rows().read(&mut |row| {
        (rows, bytes) = (rows + 1, bytes + row.key.len() + row.value.len());
        Ok(())
    });
    read.expect("what was verified can be read");
    assert_eq!(rows, backup.image.counts.rows);
    assert!(bytes <= length, "more was read than was there");
    let mut records: Vec<_> = backup.image.records.encode(TenantId::DEFAULT).collect();
    records.sort();
    let loaded = TenantRecords::decode(&records, TenantId::DEFAULT).expect("valid records");
    assert_eq!(loaded.auth, backup.image.records.auth);
    true
}

/// The input of mode 1 for a file with pages of 4 KiB: its root page, then the length of each page
/// without the zeros at its end, and those bytes. So mutations hit bytes that matter.
pub(crate) fn pack(file: &[u8]) -> Vec<u8> {
    // The current one of bbolt's two meta pages has the higher transaction id.
    let transaction = |page: &&[u8]| page[CHECKSUM - 8];
    let meta = file.chunks(PAGE_BYTES).take(2).max_by_key(transaction);
    let mut input = vec![1, meta.expect("a meta page")[ROOT]];
    for page in file.as_chunks::<PAGE_BYTES>().0.iter().skip(2) {
        let length = page
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |at| at + 1);
        input.extend_from_slice(&(length as u16).to_le_bytes());
        input.extend_from_slice(&page[..length]);
    }
    input
}

/// The reverse of [`pack`]: builds a bbolt file with a valid first meta page.
fn unpack(data: &[u8]) -> Vec<u8> {
    let mut empty = Cursor::new(Vec::new());
    FileWriter::new(&mut empty).finish().expect("memory");
    let mut file = empty.into_inner();
    file.truncate(PAGE_BYTES);
    // The second meta page is invalid.
    file.resize(2 * PAGE_BYTES, 0);
    file[ROOT] = data.first().copied().unwrap_or(0);
    let mut rest = data.get(1..).unwrap_or_default();
    while let Some((length, after)) = rest.split_first_chunk()
        && file.len() < 200 * PAGE_BYTES
    {
        let length = usize::from(u16::from_le_bytes(*length)).min(after.len());
        let end = file.len() + PAGE_BYTES;
        file.extend_from_slice(&after[..length]);
        file.resize(end, 0);
        rest = &after[length..];
    }
    file[PAGES] = (file.len() / PAGE_BYTES) as u8;
    let fnv1a = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    let checksum = file[16..CHECKSUM].iter().fold(0xcbf2_9ce4_8422_2325, fnv1a);
    file[CHECKSUM..CHECKSUM + 8].copy_from_slice(&checksum.to_le_bytes());
    file
}
