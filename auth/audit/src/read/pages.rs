//! Searches an audit log page by page. The server keeps no state between pages: the client sends
//! back a [`Cursor`].
//!
//! A search reads the main log from its oldest file on. Rotation may have deleted blocks, before
//! the search or during it. The retained logs still have copies of some records of such
//! blocks, so the search reads those instead, merged by time.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    path::Path,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{
    ReadError,
    coverage::{Coverage, GapCause},
    entry::Entry,
    filter::Filter,
    opening::{open_current_and_list_rotated, open_if_exists},
};
use crate::{
    chain::NodeIdentity,
    line::CopiedLine,
    lines::{LineShape, Lines},
    sink::{
        names::{self, READABLE_RETAINED_LOGS},
        resume,
    },
};

/// A page ends when its records have this size.
const PAGE_BYTES_MAX: usize = 64 << 10;
/// A page also ends when this many bytes were read, which takes about 20 ms.
const SCANNED_BYTES_MAX: usize = 2 << 20;
/// This many leading bytes identify a file, because they include the time in its header. The inode
/// would not do, because it can be reused.
const FILE_START_BYTES: u64 = 64;

/// Where a search continues; the default value starts a new search. Names in a cursor are only
/// compared, never opened, so a forged cursor cannot reach files outside the log.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Cursor {
    main: LogPosition,
    retained: [LogPosition; READABLE_RETAINED_LOGS.len()],
    /// The newest rotated file when the search started. The search ends with the file after it,
    /// even if the log keeps growing.
    newest: Option<String>,
    /// How far the main log was read.
    read: Option<BlockBoundary>,
    /// The deleted blocks whose copies are being read.
    deleted: Option<BlockRange>,
    is_main_read: bool,
    /// The gaps found so far. Complete when the search has ended.
    pub coverage: Coverage,
}

/// A position in the files of one log, which stays valid when they are rotated.
#[derive(Debug, Default, Serialize, Deserialize)]
struct LogPosition {
    /// Name of the last rotated file that was read to its end. The position is in the next file.
    after: String,
    /// The first [`FILE_START_BYTES`] of the file to which `offset` refers.
    file_start: Vec<u8>,
    offset: u64,
    /// In a retained log: whether the current block must be skipped, because its originals were
    /// read from the main log.
    is_duplicate: bool,
}

/// The end of a block of the main log, as a header or seal states it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct BlockBoundary {
    seq: u64,
    /// When the file was created. A log that was deleted by hand begins again with block 1.
    #[serde(default)]
    time: String,
    /// The id of the key that signs the file.
    #[serde(default)]
    key: String,
}

impl BlockBoundary {
    /// Whether the original of a copied block was written after this boundary.
    fn precedes(&self, copied: &CopiedLine) -> bool {
        self.seq < copied.seq && self.time <= copied.time
    }
}

/// A range of blocks. `None` is no limit.
#[derive(Debug, Default, Serialize, Deserialize)]
struct BlockRange {
    from: Option<BlockBoundary>,
    to: Option<BlockBoundary>,
}

#[derive(Default)]
struct Page {
    entries: Vec<Entry>,
    bytes: usize,
    scanned_bytes: usize,
}

impl Page {
    fn is_full(&self) -> bool {
        self.bytes >= PAGE_BYTES_MAX || self.scanned_bytes >= SCANNED_BYTES_MAX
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
            self.newest = Some(file_name_of(&rotated.pop().unwrap_or_default()));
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
        let mut reader = LogReader::new(log, &mut self.main);
        while !page.is_full() && self.deleted.is_none() {
            let is_past_last_file = Some(&reader.position.after) > self.newest.as_ref();
            if is_past_last_file || !reader.advance(page)? {
                self.coverage
                    .end(!is_past_last_file && reader.lines.is_none(), filter);
                self.is_main_read = true;
                // If the main log had no header at all, read all copies instead.
                self.deleted = self.read.is_none().then(BlockRange::default);
                break;
            }
            // A line is either an entry, or a line of the chain that tells the block number.
            if let Some(entry) = Entry::read(&reader.line) {
                self.coverage.observe(&entry, filter);
                if filter.is_undecidable(&entry, reader.writer.as_ref()) {
                    self.coverage
                        .add(GapCause::Version, String::new(), &entry.time, filter);
                }
                if let Some(entry) = filter.select(entry, reader.writer.as_ref()) {
                    page.push(entry);
                }
            } else if let Ok(boundary) = serde_json::from_slice::<BlockBoundary>(&reader.line) {
                if reader.line.starts_with(br#"{"type":"header","#) {
                    let from = self.read.replace(boundary.clone());
                    let blocks = (from.as_ref().map(|from| from.seq), boundary.seq);
                    self.coverage
                        .enter_file(&boundary.time, &boundary.key, blocks, filter);
                    // Blocks before this file may be missing: read their copies first.
                    if from.as_ref().is_none_or(|from| from.seq != boundary.seq) {
                        let to = Some(boundary);
                        self.deleted = Some(BlockRange { from, to });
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
        blocks: BlockRange,
        filter: &Filter,
        page: &mut Page,
    ) -> Result<(), ReadError> {
        // Each retained log that has unread lines, with its next match once that is found.
        let mut logs: Vec<(LogReader<'_>, Option<Entry>)> = Vec::new();
        for (name, position) in READABLE_RETAINED_LOGS.into_iter().zip(&mut self.retained) {
            logs.push((LogReader::new(&names::retained(log, name), position), None));
        }
        while !page.is_full() {
            // Pick the log with the oldest match. `None` sorts first, so every log is read up to
            // its next match before any match is returned.
            let times = logs
                .iter()
                .map(|(_, next)| next.as_ref().map(|entry| &entry.time));
            let Some((_, first)) = times.zip(0_usize..).min() else {
                return Ok(());
            };
            let (reader, next) = &mut logs[first];
            if let Some(entry) = next.take() {
                page.push(entry);
            } else if !reader.advance(page)? {
                logs.remove(first);
            } else if let Some(copied) = CopiedLine::parse(&reader.line) {
                // A copied block begins. Skip it if it is before `blocks`. If it is after them,
                // this log is finished for now.
                let precedes = |boundary: &BlockBoundary| boundary.precedes(&copied);
                reader.position.is_duplicate = !blocks.from.as_ref().is_none_or(precedes);
                if blocks.to.as_ref().is_some_and(precedes) {
                    logs.remove(first).0.unread();
                }
            } else if !reader.position.is_duplicate {
                *next = Entry::read(&reader.line)
                    .and_then(|entry| filter.select(entry, reader.writer.as_ref()));
            }
        }
        // The page is full. The next page must find the matches again that were not returned.
        for (reader, _) in logs.into_iter().filter(|(_, next)| next.is_some()) {
            reader.unread();
        }
        self.deleted = Some(blocks);
        Ok(())
    }
}

/// Reads the lines of one log from a [`LogPosition`], and advances that position.
struct LogReader<'a> {
    current: Arc<Path>,
    position: &'a mut LogPosition,
    path: Arc<Path>,
    lines: Option<Lines<File>>,
    /// The member that has written the open file, unless its header is damaged.
    writer: Option<NodeIdentity>,
    /// The last line, without its newline. Empty between files, and for a line that is too long.
    line: Vec<u8>,
}

impl<'a> LogReader<'a> {
    fn new(current: &Path, position: &'a mut LogPosition) -> Self {
        Self {
            current: current.into(),
            position,
            path: current.into(),
            lines: None,
            writer: None,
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
        if let Some(line) = line.filter(|line| line.shape != LineShape::Torn) {
            if line.shape == LineShape::Whole {
                self.line.extend_from_slice(line.bytes);
                self.line.pop();
            }
            page.scanned_bytes += line.bytes.len();
            self.position.offset = lines.offset();
            return Ok(true);
        }
        // The file has ended. Only a rotated file has a successor.
        if self.path == self.current {
            return Ok(false);
        }
        self.position.after = file_name_of(&self.path);
        self.position.offset = 0;
        self.lines = None;
        Ok(true)
    }

    /// Opens the file of the position, or the next one if it was deleted. `false` if there is none.
    fn open(&mut self) -> Result<bool, ReadError> {
        let (mut file, rotated) = match open_current_and_list_rotated(&self.current) {
            Err(error) if error.is_not_found() => return Ok(false),
            found => found?,
        };
        self.path = self.current.clone();
        for path in rotated {
            if file_name_of(&path) > self.position.after
                && let Some(opened) = open_if_exists(&path)?
            {
                file = Some(opened);
                self.path = path.into();
                break;
            }
        }
        let Some(mut file) = file else {
            return Ok(false);
        };
        self.writer = resume::header(&mut file).ok().map(|header| header.identity);
        file.rewind().map_err(ReadError::at(&self.path))?;
        let lines = self
            .position
            .seek(file)
            .map_err(ReadError::at(&self.path))?;
        self.lines = Some(lines);
        Ok(true)
    }

    /// Moves the position back before the last line, so that the next reader reads it again.
    fn unread(self) {
        self.position.offset -= self.line.len() as u64 + 1;
    }
}

impl LogPosition {
    /// Reads `file` from this position, or from its start if the position is in another file.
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

fn file_name_of(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, ops::Range, path::PathBuf};

    /// Two records fill a page.
    fn record(seq: u64) -> String {
        let reason = "x".repeat(PAGE_BYTES_MAX / 2);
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
    /// Also returns the end of the last gap.
    fn search(change: impl Fn(&[PathBuf; 2], usize)) -> (Vec<u64>, String) {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("audit.log");
        let files = [names::rotated(&log, 5).unwrap(), log.clone()];
        write(&files[0], 6..11);
        write(&files[1], 11..16);
        fs::create_dir(folder.path().join("audit.log.retained")).unwrap();
        for (first, name) in [(1, "denied"), (2, "administration")] {
            let blocks = (first..16).step_by(2);
            let lines = blocks.flat_map(|seq| [chain_line("copied", seq), record(seq)]);
            fs::write(names::retained(&log, name), lines.collect::<String>()).unwrap();
        }
        let (mut cursor, mut found) = (Cursor::default(), Vec::new());
        while !cursor.is_done() {
            let page = cursor.next_page(&log, &Filter::default()).unwrap();
            found.extend(page.iter().map(|entry| entry.time.parse::<u64>().unwrap()));
            cursor = Cursor::from_bytes(&cursor.to_bytes()).unwrap();
            change(&files, found.len());
        }
        (found, cursor.coverage.gaps.pop().unwrap().to)
    }

    #[test]
    fn each_record_is_found_once_and_the_oldest_first() {
        assert_eq!(search(|_, _| {}), (Vec::from_iter(1..16), "005".into()));
    }

    #[test]
    fn a_search_ends_with_the_file_that_was_current_at_its_beginning() {
        let found = search(|[_, current], count| {
            if count == 12 {
                fs::rename(current, names::rotated(current, 10).unwrap()).unwrap();
                write(current, 16..20);
            }
        });
        assert_eq!(found, (Vec::from_iter(1..16), "005".into()));
    }

    #[test]
    fn copies_and_a_gap_replace_a_file_that_is_deleted_during_the_search() {
        let found = search(|[oldest, _], count| {
            if count == 8 {
                fs::remove_file(oldest).unwrap();
            }
        });
        // The seal of block 8 was not read yet, so the block is repeated.
        assert_eq!(found, (Vec::from_iter((1..9).chain(8..16)), "010".into()));
    }
}
