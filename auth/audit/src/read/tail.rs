//! Reads the end of a log, and follows it.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, Seek, SeekFrom},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use super::{
    Entry, ReadError,
    opening::{
        FileId, file_id, file_id_at, open_current_and_list_rotated, open_if_exists, open_newest,
    },
};
use crate::lines::{LineShape, Lines};

/// Poll interval for a file that is followed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum entries to return; they are held in memory.
const MAX_ENTRIES: usize = 1_000_000;
/// Bytes at the end of a file that are searched first.
const WINDOW_BYTES: u64 = 1 << 20;

/// Returns the last `count` entries of a log (at most a million), including rotated files. With
/// `follow`, also returns all later entries, across rotations.
///
/// # Errors
///
/// No file exists, or one cannot be read.
pub fn tail(current: &Path, count: usize, follow: bool) -> Result<Tail, ReadError> {
    let count = count.min(MAX_ENTRIES);
    let (file, mut rotated) = open_current_and_list_rotated(current)?;
    let (path, file) = open_newest(current, file, &mut rotated)?;
    let (last, offset) = last_entries(&path, &file, count)?;
    let mut ready = VecDeque::from(last);
    for path in rotated.iter().rev() {
        if ready.len() >= count {
            break;
        }
        let Some(file) = open_if_exists(path)? else {
            // The file was deleted by a rotation, and with it all older ones.
            break;
        };
        let (last, _) = last_entries(path, &file, count - ready.len())?;
        for entry in last.into_iter().rev() {
            ready.push_front(entry);
        }
    }
    let followed = follow
        .then(|| FollowedFile::at(&path, file, offset))
        .transpose()?;
    Ok(Tail {
        current: current.to_owned(),
        ready,
        followed,
    })
}

/// The iterator of [`tail`].
pub struct Tail {
    current: PathBuf,
    ready: VecDeque<Entry>,
    followed: Option<FollowedFile>,
}

impl Tail {
    /// Returns the next entry without waiting for one.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or has become shorter.
    pub fn poll(&mut self) -> Result<Option<Entry>, ReadError> {
        if let Some(entry) = self.ready.pop_front() {
            return Ok(Some(entry));
        }
        match &mut self.followed {
            Some(followed) => followed.next(&self.current),
            None => Ok(None),
        }
    }
}

impl Iterator for Tail {
    type Item = Result<Entry, ReadError>;

    /// With `follow`, waits for the next entry.
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.poll() {
                Ok(Some(entry)) => return Some(Ok(entry)),
                Ok(None) if self.followed.is_some() => thread::sleep(POLL_INTERVAL),
                Ok(None) => return None,
                Err(error) => {
                    self.followed = None;
                    return Some(Err(error));
                }
            }
        }
    }
}

/// A file that may grow.
struct FollowedFile {
    path: Arc<Path>,
    id: FileId,
    lines: Lines<File>,
    /// Read the file once more after a rotation: it may have got lines just before it was renamed.
    is_rotation_seen: bool,
}

impl FollowedFile {
    fn at(path: &Path, mut file: File, offset: u64) -> Result<Self, ReadError> {
        let to_read_error = ReadError::at(path);
        file.seek(SeekFrom::Start(offset)).map_err(&to_read_error)?;
        Ok(Self {
            path: path.into(),
            id: file_id(&file).map_err(&to_read_error)?,
            lines: Lines::new(file, offset),
            is_rotation_seen: false,
        })
    }

    /// Returns the next entry, if there is one yet. Moves on to the next file after a rotation.
    fn next(&mut self, current: &Path) -> Result<Option<Entry>, ReadError> {
        loop {
            let path = Arc::clone(&self.path);
            let to_read_error = ReadError::at(&path);
            match self.lines.next().map_err(&to_read_error)? {
                Some(line) if line.shape == LineShape::Torn => {
                    // The line is still being written.
                    let offset = line.offset;
                    self.lines.seek(offset).map_err(&to_read_error)?;
                }
                Some(line) => {
                    let text = line.bytes.strip_suffix(b"\n").unwrap_or(line.bytes);
                    match Entry::read(&path, text) {
                        Some(entry) => return Ok(Some(entry)),
                        None => continue,
                    }
                }
                None => {}
            }
            // No complete line is left. Find out whether the file was truncated, is still the
            // current one, or was rotated.
            let length = self
                .lines
                .get_ref()
                .metadata()
                .map_err(&to_read_error)?
                .len();
            if length < self.lines.offset() {
                return Err(to_read_error(io::Error::other(
                    "the file was truncated while it was read",
                )));
            }
            if file_id_at(current) == Some(self.id) {
                return Ok(None);
            }
            if !std::mem::replace(&mut self.is_rotation_seen, true) {
                continue;
            }
            match self.successor(current)? {
                Some(next) => *self = next,
                None => return Ok(None),
            }
        }
    }

    /// The file after this one, if it already exists.
    fn successor(&self, current: &Path) -> Result<Option<Self>, ReadError> {
        let (file, rotated) = open_current_and_list_rotated(current)?;
        if let Some(file) = &file
            && file_id(file).map_err(ReadError::at(current))? == self.id
        {
            // The file was renamed and renamed back.
            return Ok(None);
        }
        let index = rotated
            .iter()
            .position(|path| file_id_at(path) == Some(self.id));
        // If this file was deleted, so were all older ones.
        let next = index.map_or(0, |index| index + 1);
        let (path, file) = match rotated.get(next) {
            Some(path) => (path.as_path(), open_if_exists(path)?),
            None => (current, file),
        };
        file.map(|file| Self::at(path, file, 0)).transpose()
    }
}

/// Returns the last entries of one file, and the offset after its last complete line.
fn last_entries(path: &Path, file: &File, count: usize) -> Result<(Vec<Entry>, u64), ReadError> {
    let to_read_error = ReadError::at(path);
    let length = file.metadata().map_err(&to_read_error)?.len();
    let shared_path: Arc<Path> = path.into();
    // Read a window at the end of the file, and enlarge it until it has enough entries.
    let mut window = WINDOW_BYTES;
    loop {
        let start = length.saturating_sub(window);
        let mut reader = file;
        reader
            .seek(SeekFrom::Start(start))
            .map_err(&to_read_error)?;
        let mut lines = Lines::new(reader, start);
        let mut entries = VecDeque::new();
        let mut end = start;
        if start > 0 {
            // Skip the first line: its start is outside the window.
            lines.next().map_err(&to_read_error)?;
        }
        while let Some(line) = lines.next().map_err(&to_read_error)? {
            match line.shape {
                LineShape::Whole => {}
                LineShape::Part => continue,
                // The line is incomplete: a later read starts at its beginning.
                LineShape::Torn => break,
            }
            end = line.offset + line.bytes.len() as u64;
            let text = line.bytes.strip_suffix(b"\n").unwrap_or(line.bytes);
            if count > 0
                && let Some(entry) = Entry::read(&shared_path, text)
            {
                if entries.len() == count {
                    entries.pop_front();
                }
                entries.push_back(entry);
            }
        }
        if start == 0 || entries.len() >= count {
            return Ok((entries.into(), end));
        }
        window = window.saturating_mul(4);
    }
}
