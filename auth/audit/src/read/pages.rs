//! Searches a log and its retained logs in pages. Between two pages, a search is only a [`Cursor`].
//!
//! It follows the main log. Where rotation has deleted blocks, before the oldest file or during
//! the search, it reads their copies from the retained logs, and merges those by time.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    path::Path,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{
    ReadError,
    entry::Entry,
    grep::Filter,
    opening::{look, open_if_there},
};
use crate::{
    line::Copied,
    lines::{Lines, Shape},
    shares::Class,
    sink::names,
};

/// A page ends when its records have this size.
const PAGE_BYTES: usize = 64 << 10;
/// It also ends when this much was read, after some 20 ms.
const SCANNED_BYTES: usize = 2 << 20;
/// The beginning of a header, with its time. It identifies a file, whose inode may be reused.
const FILE_START_BYTES: u64 = 64;

/// Where a search continues. The default is its beginning. No cursor can lead to other files.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Cursor {
    main: Place,
    retained: [Place; Class::ALL.len()],
    /// The newest rotated file at the beginning. The search ends with the file after it.
    newest: Option<String>,
    /// How far the main log was read.
    read: Option<Boundary>,
    /// The deleted blocks whose copies are being read.
    deleted: Option<Blocks>,
    is_main_read: bool,
}

/// A position in the files of one log, which stays valid when they are rotated.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Place {
    /// Name of the last rotated file that was read to its end. The position is in the next file.
    after: String,
    file_start: Vec<u8>,
    offset: u64,
    /// Whether it is among copies whose originals were read.
    is_duplicate: bool,
}

/// The end of a block of the main log, as a header or seal states it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Boundary {
    seq: u64,
    /// When the file was created. A log that was deleted by hand begins again with block 1.
    #[serde(default)]
    time: String,
}

impl Boundary {
    fn precedes(&self, copied: &Copied) -> bool {
        self.seq < copied.seq && self.time <= copied.time
    }
}

/// A range of blocks. `None` is no limit.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Blocks {
    from: Option<Boundary>,
    to: Option<Boundary>,
}

#[derive(Default)]
struct Page {
    entries: Vec<Entry>,
    bytes: usize,
    scanned_bytes: usize,
}

impl Page {
    fn is_full(&self) -> bool {
        self.bytes >= PAGE_BYTES || self.scanned_bytes >= SCANNED_BYTES
    }

    fn push(&mut self, entry: Entry) {
        self.bytes += entry.line.len();
        self.entries.push(entry);
    }
}

impl Cursor {
    /// Decodes the output of [`Self::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    /// Encodes the cursor.
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Whether the search has ended.
    pub fn is_done(&self) -> bool {
        self.is_main_read && self.deleted.is_none()
    }

    /// Finds the next matching requests, maybe none, in the log with this current file.
    ///
    /// # Errors
    /// A file or directory cannot be read. The search cannot continue.
    pub fn next_page(&mut self, log: &Path, filter: &Filter) -> Result<Vec<Entry>, ReadError> {
        if self.newest.is_none() {
            let mut rotated = names::all_rotated(log).map_err(ReadError::at(log))?;
            self.newest = Some(name_of(&rotated.pop().unwrap_or_default()));
        }
        let mut page = Page::default();
        while !self.is_done() && !page.is_full() {
            match self.deleted.take() {
                Some(blocks) => self.read_copies(log, blocks, filter, &mut page)?,
                None => self.read_main(log, filter, &mut page)?,
            }
        }
        Ok(page.entries)
    }

    /// Reads the main log until the page is full, blocks are missing, or the log ends.
    fn read_main(&mut self, log: &Path, filter: &Filter, page: &mut Page) -> Result<(), ReadError> {
        let mut reader = Reader::new(log, &mut self.main);
        while !page.is_full() && self.deleted.is_none() {
            let is_new = Some(&reader.place.after) > self.newest.as_ref();
            if is_new || !reader.advance(page)? {
                self.is_main_read = true;
                self.deleted = self.read.is_none().then(Blocks::default);
                break;
            }
            if let Some(entry) = Entry::read(&reader.path, &reader.line) {
                if filter.matches(&entry) {
                    page.push(entry);
                }
            } else if let Ok(boundary) = serde_json::from_slice::<Boundary>(&reader.line) {
                if reader.line.starts_with(br#"{"type":"header","#) {
                    let from = self.read.replace(boundary.clone());
                    if from.as_ref().is_none_or(|from| from.seq != boundary.seq) {
                        let to = Some(boundary);
                        self.deleted = Some(Blocks { from, to });
                    }
                } else if let Some(read) = &mut self.read {
                    read.seq = boundary.seq;
                }
            }
        }
        Ok(())
    }

    /// Reads the copies of `blocks` until the page is full, or there are no more.
    fn read_copies(
        &mut self,
        log: &Path,
        blocks: Blocks,
        filter: &Filter,
        page: &mut Page,
    ) -> Result<(), ReadError> {
        // Each log that has more, with its next match if that was found.
        let mut logs: Vec<(Reader<'_>, Option<Entry>)> = Vec::new();
        for (class, place) in Class::ALL.into_iter().zip(&mut self.retained) {
            logs.push((Reader::new(&names::retained(log, class), place), None));
        }
        while !page.is_full() {
            // A log whose next match is not known comes first.
            let times = logs
                .iter()
                .map(|(_, next)| next.as_ref().map(|it| &it.time));
            let Some((_, first)) = times.zip(0_usize..).min() else {
                return Ok(());
            };
            let (reader, next) = &mut logs[first];
            if let Some(entry) = next.take() {
                page.push(entry);
            } else if !reader.advance(page)? {
                logs.remove(first);
            } else if let Some(copied) = Copied::parse(&reader.line) {
                let precedes = |boundary: &Boundary| boundary.precedes(&copied);
                reader.place.is_duplicate = !blocks.from.as_ref().is_none_or(precedes);
                if blocks.to.as_ref().is_some_and(precedes) {
                    logs.remove(first).0.unread();
                }
            } else if !reader.place.is_duplicate {
                *next = Entry::read(&reader.path, &reader.line).filter(|it| filter.matches(it));
            }
        }
        for (reader, _) in logs.into_iter().filter(|(_, next)| next.is_some()) {
            reader.unread();
        }
        self.deleted = Some(blocks);
        Ok(())
    }
}

/// Reads the lines of one log from a [`Place`], and moves it.
struct Reader<'a> {
    current: Arc<Path>,
    place: &'a mut Place,
    path: Arc<Path>,
    lines: Option<Lines<File>>,
    /// The last line, without its newline. Empty between files, and for a line that is too long.
    line: Vec<u8>,
}

impl<'a> Reader<'a> {
    fn new(current: &Path, place: &'a mut Place) -> Self {
        Self {
            current: current.into(),
            place,
            path: current.into(),
            lines: None,
            line: Vec::new(),
        }
    }

    /// Reads a line, or moves to the next file. Returns `false` at the end of the log.
    fn advance(&mut self, page: &mut Page) -> Result<bool, ReadError> {
        self.line.clear();
        let Some(lines) = &mut self.lines else {
            return self.open();
        };
        let line = lines.next().map_err(ReadError::at(&self.path))?;
        if let Some(line) = line.filter(|line| line.shape != Shape::Torn) {
            if line.shape == Shape::Whole {
                self.line.extend_from_slice(line.bytes);
                self.line.pop();
            }
            page.scanned_bytes += line.bytes.len();
            self.place.offset = lines.offset();
            return Ok(true);
        }
        if self.path == self.current {
            return Ok(false);
        }
        self.place.after = name_of(&self.path);
        self.place.offset = 0;
        self.lines = None;
        Ok(true)
    }

    /// Opens the file of the position, or the next one if it was deleted. `false` if there is none.
    fn open(&mut self) -> Result<bool, ReadError> {
        let (mut file, rotated) = match look(&self.current) {
            Err(error) if error.is_not_found() => return Ok(false),
            found => found?,
        };
        self.path = self.current.clone();
        for path in rotated {
            if name_of(&path) > self.place.after
                && let Some(opened) = open_if_there(&path)?
            {
                file = Some(opened);
                self.path = path.into();
                break;
            }
        }
        let Some(file) = file else {
            return Ok(false);
        };
        let lines = self.place.seek(file).map_err(ReadError::at(&self.path))?;
        self.lines = Some(lines);
        Ok(true)
    }

    /// Leaves the last line for the next reader.
    fn unread(self) {
        self.place.offset -= self.line.len() as u64 + 1;
    }
}

impl Place {
    fn seek(&mut self, mut file: File) -> io::Result<Lines<File>> {
        let mut start = Vec::new();
        (&file).take(FILE_START_BYTES).read_to_end(&mut start)?;
        if start != self.file_start {
            self.file_start = start;
            self.offset = 0;
        }
        file.seek(SeekFrom::Start(self.offset))?;
        Ok(Lines::new(file, self.offset))
    }
}

fn name_of(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, ops::Range, path::PathBuf};

    /// Two records fill a page.
    fn record(seq: u64) -> String {
        let reason = "x".repeat(PAGE_BYTES / 2);
        format!("{{\"type\":\"rpc\",\"time\":\"{seq:03}\",\"reason\":\"{reason}\"}}\n")
    }

    fn chain_line(kind: &str, seq: u64) -> String {
        format!("{{\"type\":\"{kind}\",\"time\":\"{seq:03}\",\"log\":\"\",\"seq\":{seq}}}\n")
    }

    fn write(path: &Path, blocks: Range<u64>) {
        let mut text = chain_line("header", blocks.start - 1);
        text.extend(blocks.flat_map(|seq| [record(seq), chain_line("seal", seq)]));
        fs::write(path, text).unwrap();
    }

    /// The main log has blocks 6 to 15 in two files. Two retained logs have copies of 1 to 15.
    /// `change` gets the two files after each page, and the number of records so far.
    fn search(change: impl Fn(&[PathBuf; 2], usize)) -> Vec<u64> {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("audit.log");
        let files = [names::rotated(&log, 5).unwrap(), log.clone()];
        write(&files[0], 6..11);
        write(&files[1], 11..16);
        fs::create_dir(folder.path().join("audit.log.retained")).unwrap();
        for (first, class) in [(1, Class::Denied), (2, Class::Administration)] {
            let blocks = (first..16).step_by(2);
            let lines = blocks.flat_map(|seq| [chain_line("copied", seq), record(seq)]);
            fs::write(names::retained(&log, class), lines.collect::<String>()).unwrap();
        }
        let (mut cursor, mut found) = (Cursor::default(), Vec::new());
        while !cursor.is_done() {
            let page = cursor.next_page(&log, &Filter::default()).unwrap();
            found.extend(page.iter().map(|entry| entry.time.parse::<u64>().unwrap()));
            cursor = Cursor::from_bytes(&cursor.to_bytes()).unwrap();
            change(&files, found.len());
        }
        found
    }

    #[test]
    fn each_record_is_found_once_and_the_oldest_first() {
        assert_eq!(search(|_, _| {}), Vec::from_iter(1..16_u64));
    }

    #[test]
    fn a_search_ends_with_the_file_that_was_current_at_its_beginning() {
        let found = search(|[_, current], count| {
            if count == 12 {
                fs::rename(current, names::rotated(current, 10).unwrap()).unwrap();
                write(current, 16..20);
            }
        });
        assert_eq!(found, Vec::from_iter(1..16_u64));
    }

    #[test]
    fn copies_replace_a_file_that_is_deleted_during_the_search() {
        let found = search(|[oldest, _], count| {
            if count == 8 {
                fs::remove_file(oldest).unwrap();
            }
        });
        // The seal of block 8 was not read yet, so the block is repeated.
        assert_eq!(found, Vec::from_iter((1..9_u64).chain(8..16)));
    }
}
