//! The folder of the segments, each of which is `<tenant>-<number>.rows` and `….headers`.

use super::segment::SegmentId;
use crate::{keyring::Keyring, types::TenantId};
use quick_cache::sync::Cache;
use rustix::buffer::spare_capacity;
use rustix::fs::{Advice, Mode, OFlags, fadvise, openat};
use rustix::io::{pread, retry_on_intr};
use std::{
    fs::File,
    io,
    num::NonZeroU64,
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The maximum number of `.rows` files that stay open for readers.
const OPEN_FILES_MAX: usize = 96;
/// Write-back starts whenever a file has grown by this much. Otherwise a checkpoint would write
/// many megabytes at once, and delay the syncs of the raft log.
const WRITE_BACK_BYTES: u64 = 1 << 20;

/// One of the two files of a segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SegmentFile {
    /// A block for each row.
    Rows,
    /// The rows again without their values, so that a start need not read those.
    Headers,
}

impl SegmentFile {
    pub(super) const BOTH: [SegmentFile; 2] = [SegmentFile::Rows, SegmentFile::Headers];

    pub(super) fn extension(self) -> &'static str {
        match self {
            SegmentFile::Rows => "rows",
            SegmentFile::Headers => "headers",
        }
    }

    fn file_name(self, id: SegmentId) -> String {
        format!("{}-{}.{}", id.tenant.0, id.number, self.extension())
    }
}

/// The tenant whose rows a file has; `None` for the other files of a store.
pub(crate) fn segment_owner(path: &Path) -> Option<TenantId> {
    let (id, _) = path.file_name()?.to_str()?.split_once('-')?;
    Some(TenantId(id.parse().ok()?).owner())
}

pub(super) struct SegmentDirectory {
    pub(super) path: PathBuf,
    pub(super) keyring: Option<Arc<Keyring>>,
    handle: File,
    open_files: Cache<u64, Arc<File>>,
}

impl SegmentDirectory {
    pub(super) fn open(
        path: PathBuf,
        keyring: Option<Arc<Keyring>>,
    ) -> io::Result<SegmentDirectory> {
        Ok(SegmentDirectory {
            handle: File::open(&path)?,
            keyring,
            path,
            open_files: Cache::new(OPEN_FILES_MAX),
        })
    }

    pub(super) fn path_of(&self, id: SegmentId, part: SegmentFile) -> PathBuf {
        self.path.join(part.file_name(id))
    }

    fn file(&self, id: SegmentId, part: SegmentFile, flags: OFlags) -> io::Result<File> {
        let (flags, mode) = (flags | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR);
        Ok(openat(&self.handle, part.file_name(id), flags, mode)?.into())
    }

    pub(super) fn read(
        &self,
        id: SegmentId,
        part: SegmentFile,
        extent: Range<u32>,
    ) -> io::Result<Vec<u8>> {
        let open = || self.file(id, part, OFlags::RDONLY).map(Arc::new);
        let file = match part {
            SegmentFile::Rows => self.open_files.get_or_insert_with(&id.number, open)?,
            SegmentFile::Headers => {
                // A verification reads the headers first. Closing the cached file of rows lets it
                // notice if that file was deleted.
                self.open_files.remove(&id.number);
                open()?
            }
        };
        // Not zeroed first: jemalloc would take fresh pages from the kernel for that.
        let mut bytes = Vec::with_capacity(extent.len());
        while bytes.len() < extent.len() {
            let offset = u64::from(extent.start) + bytes.len() as u64;
            if retry_on_intr(|| pread(&file, spare_capacity(&mut bytes), offset))? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(bytes)
    }

    /// Writes without a sync. At offset 0, it creates the file.
    pub(super) fn write(
        &self,
        id: SegmentId,
        part: SegmentFile,
        offset: u32,
        bytes: &[u8],
    ) -> io::Result<()> {
        let file = match offset {
            0 => self.file(id, part, OFlags::WRONLY | OFlags::CREATE)?,
            _ => self.file(id, part, OFlags::WRONLY)?,
        };
        let mut offset = u64::from(offset);
        for piece in bytes.chunks(WRITE_BACK_BYTES as usize) {
            file.write_all_at(piece, offset)?;
            let step = offset - offset % WRITE_BACK_BYTES;
            offset += piece.len() as u64;
            if offset >= step + WRITE_BACK_BYTES {
                // On dirty pages, this advice starts the write-back and leaves them in memory. If
                // it fails, the sync writes them.
                let _ = fadvise(
                    &file,
                    step,
                    NonZeroU64::new(WRITE_BACK_BYTES),
                    Advice::DontNeed,
                );
            }
        }
        Ok(())
    }

    /// Syncs a file, and compares what was written with its CRC-32C. The file was closed meanwhile,
    /// so the kernel may have forgotten a failed write-back together with the file's pages.
    pub(super) fn sync(
        &self,
        id: SegmentId,
        part: SegmentFile,
        extent: Range<u32>,
        crc: u32,
    ) -> io::Result<()> {
        const PIECE_BYTES: usize = 256 << 10;
        let file = self.file(id, part, OFlags::RDWR)?;
        file.sync_data()?;
        let (mut piece, mut found) = (vec![0; extent.len().min(PIECE_BYTES)], 0);
        for offset in extent.clone().step_by(PIECE_BYTES) {
            piece.truncate((extent.end - offset) as usize);
            file.read_exact_at(&mut piece, offset.into())?;
            found = crc32c::crc32c_append(found, &piece);
        }
        match found == crc {
            true => Ok(()),
            false => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the disk has lost a write",
            )),
        }
    }

    pub(super) fn sync_names(&self) -> io::Result<()> {
        self.handle.sync_all()
    }

    /// Truncates a file to `length`, or removes the file if `length` is 0.
    pub(super) fn truncate(&self, id: SegmentId, part: SegmentFile, length: u32) -> io::Result<()> {
        if length > 0 {
            return self.file(id, part, OFlags::WRONLY)?.set_len(length.into());
        }
        self.open_files.remove(&id.number);
        holdfast_runtime::files::remove_if_exists(&self.path_of(id, part))
    }
}
