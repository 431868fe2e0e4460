//! Makes data durable that may exist only in the page cache.

use super::{Purpose, is_disk_full, space_at};
use std::{
    fs::File,
    io::{self, Read, Write},
    os::unix::fs::FileExt,
    path::Path,
};

const CHUNK_BYTES: usize = 1024 * 1024;

/// Replaces a file by a synced copy of its first `length` bytes; the rest of the file's length is
/// zero. The copy is made at `aside`, on the same file system.
///
/// After a failed sync, Linux marks pages as clean that never reached the disk. They can be read
/// until the next reboot, and no later sync writes them. So neither reading nor syncing them proves
/// anything. Writing them in place is not enough: ext4 treats blocks whose first write failed as
/// never written, and returns zeros after a reboot. A crash at any moment leaves the old file or
/// the new one. If there is no space for a copy, the bytes are written in place: nothing better is
/// possible then, and it does no harm.
pub(crate) fn rewrite(path: &Path, length: u64, aside: &Path) -> io::Result<()> {
    let has_room = space_at(path).is_ok_and(|space| space.has_room(Purpose::Reclaim, length));
    if has_room {
        match copy(path, length, aside) {
            // There may have been no space for its directory entry either.
            Err(error) if is_disk_full(&error) => holdfast_files::remove_if_exists(aside)?,
            copied => return copied,
        }
    }
    write_in_place(path, length)
}

fn copy(path: &Path, length: u64, aside: &Path) -> io::Result<()> {
    let source = File::open(path)?;
    let found = source.metadata()?;
    let mut target = File::create(aside)?;
    target.set_permissions(found.permissions())?;
    let mut source = source.take(length);
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let read = source.read(&mut buffer)?;
        if read == 0 {
            break;
        }
        target.write_all(buffer.get(..read).unwrap_or_default())?;
    }
    target.set_len(found.len())?;
    target.sync_all()?;
    holdfast_files::rename_synced(aside, path)?;
    holdfast_files::sync_parent(aside)
}

fn write_in_place(path: &Path, length: u64) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut at = 0;
    while at < length {
        let left = usize::try_from(length - at).unwrap_or(usize::MAX);
        let (chunk, _) = buffer.split_at_mut(left.min(CHUNK_BYTES));
        file.read_exact_at(chunk, at)?;
        file.write_all_at(chunk, at)?;
        at += chunk.len() as u64;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_stay_what_they_are() {
        let dir = tempfile::tempdir().unwrap();
        let (path, aside) = (dir.path().join("file"), dir.path().join("aside"));
        let length = 2 * CHUNK_BYTES as u64 + 5000;
        let bytes: Vec<u8> = (0..length).map(|at| (at % 251) as u8 + 1).collect();
        std::fs::write(&path, &bytes).unwrap();
        rewrite(&path, length, &aside).unwrap();
        assert!(std::fs::read(&path).unwrap() == bytes);
        write_in_place(&path, length).unwrap();
        assert!(std::fs::read(&path).unwrap() == bytes);
        rewrite(&path, 5000, &aside).unwrap();
        let expected = [&bytes[..5000], &vec![0; bytes.len() - 5000]].concat();
        assert!(std::fs::read(&path).unwrap() == expected);
        assert!(!aside.exists());
    }
}
