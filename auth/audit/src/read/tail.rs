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
    opening::{FileId, end, identity, identity_at, look, open_if_there},
};
use crate::lines::{Lines, Shape};

/// Poll interval for a file that is followed.
const LOOK_EVERY: Duration = Duration::from_millis(100);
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
    let (file, mut rotated) = look(current)?;
    let (path, file) = end(current, file, &mut rotated)?;
    let (last, offset) = last_entries(&path, &file, count)?;
    let mut ready = VecDeque::from(last);
    for path in rotated.iter().rev() {
        if ready.len() >= count {
            break;
        }
        let Some(file) = open_if_there(path)? else {
            // The file was deleted by a rotation, and with it all older ones.
            break;
        };
        let (last, _) = last_entries(path, &file, count - ready.len())?;
        for entry in last.into_iter().rev() {
            ready.push_front(entry);
        }
    }
    let following = follow
        .then(|| Following::at(&path, file, offset))
        .transpose()?;
    Ok(Tail {
        current: current.to_owned(),
        ready,
        following,
    })
}

/// The iterator of [`tail`].
pub struct Tail {
    current: PathBuf,
    ready: VecDeque<Entry>,
    following: Option<Following>,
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
        match &mut self.following {
            Some(following) => following.next(&self.current),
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
                Ok(None) if self.following.is_some() => thread::sleep(LOOK_EVERY),
                Ok(None) => return None,
                Err(error) => {
                    self.following = None;
                    return Some(Err(error));
                }
            }
        }
    }
}

/// A file that may grow.
struct Following {
    path: Arc<Path>,
    own: FileId,
    lines: Lines<File>,
    /// Read the file once more after a rotation: it may have got lines just before it was renamed.
    is_last_look: bool,
}

impl Following {
    fn at(path: &Path, mut file: File, offset: u64) -> Result<Self, ReadError> {
        let failed = ReadError::at(path);
        file.seek(SeekFrom::Start(offset)).map_err(&failed)?;
        Ok(Self {
            path: path.into(),
            own: identity(&file).map_err(&failed)?,
            lines: Lines::new(file, offset),
            is_last_look: false,
        })
    }

    fn next(&mut self, current: &Path) -> Result<Option<Entry>, ReadError> {
        loop {
            let path = Arc::clone(&self.path);
            let failed = ReadError::at(&path);
            match self.lines.next().map_err(&failed)? {
                Some(line) if line.shape == Shape::Torn => {
                    // The line is still being written.
                    let offset = line.offset;
                    self.lines.seek(offset).map_err(&failed)?;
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
            let length = self.lines.get_ref().metadata().map_err(&failed)?.len();
            if length < self.lines.offset() {
                return Err(failed(io::Error::other(
                    "the file was truncated while it was read",
                )));
            }
            if identity_at(current) == Some(self.own) {
                return Ok(None);
            }
            if !std::mem::replace(&mut self.is_last_look, true) {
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
        let (file, rotated) = look(current)?;
        if let Some(file) = &file
            && identity(file).map_err(ReadError::at(current))? == self.own
        {
            // The file was renamed and renamed back.
            return Ok(None);
        }
        let own = rotated
            .iter()
            .position(|path| identity_at(path) == Some(self.own));
        // If this file was deleted, so were all older ones.
        let next = own.map_or(0, |own| own + 1);
        let (path, file) = match rotated.get(next) {
            Some(path) => (path.as_path(), open_if_there(path)?),
            None => (current, file),
        };
        file.map(|file| Self::at(path, file, 0)).transpose()
    }
}

/// Returns the last entries of one file, and the offset after its last complete line.
fn last_entries(path: &Path, file: &File, count: usize) -> Result<(Vec<Entry>, u64), ReadError> {
    let failed = ReadError::at(path);
    let length = file.metadata().map_err(&failed)?.len();
    let shared: Arc<Path> = path.into();
    let mut window = WINDOW_BYTES;
    loop {
        let start = length.saturating_sub(window);
        let mut reader = file;
        reader.seek(SeekFrom::Start(start)).map_err(&failed)?;
        let mut lines = Lines::new(reader, start);
        let mut found = VecDeque::new();
        let mut end = start;
        if start > 0 {
            // Skip the first line: its start is outside the window.
            lines.next().map_err(&failed)?;
        }
        while let Some(line) = lines.next().map_err(&failed)? {
            match line.shape {
                Shape::Whole => {}
                Shape::Part => continue,
                // The line is incomplete: a later read starts at its beginning.
                Shape::Torn => break,
            }
            end = line.offset + line.bytes.len() as u64;
            let text = line.bytes.strip_suffix(b"\n").unwrap_or(line.bytes);
            if count > 0
                && let Some(entry) = Entry::read(&shared, text)
            {
                if found.len() == count {
                    found.pop_front();
                }
                found.push_back(entry);
            }
        }
        if start == 0 || found.len() >= count {
            return Ok((found.into(), end));
        }
        window = window.saturating_mul(4);
    }
}
