//! Verifies files: that they are unchanged, in order and complete, and up to which position they
//! are signed.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use super::{
    ReadError,
    opening::{Opened, Opening},
};
use crate::{
    PublicKey,
    chain::{Header, Parsed, Position, parse},
    chain_verifier::{ChainVerifier, Step},
    line,
    lines::{Line, Lines, MAX_LINE_BYTES, Shape},
};

/// Maximum problems in the report; further ones are only counted.
const MAX_PROBLEMS: usize = 100;

/// How strictly to verify.
#[derive(Clone, Debug, Default)]
pub struct VerifyOptions {
    /// Trusted public keys of the node. Without any, the key in each file's header is trusted, and
    /// an attacker with write access could replace the whole log.
    pub trusted: Vec<PublicKey>,
    /// The log was stopped: report a problem if its last lines are not signed.
    pub closed: bool,
    /// A known position, for instance from an earlier report, that the files must contain. It
    /// detects that the end of the log was cut off.
    pub expect: Option<Position>,
}

/// Result of a verification.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Files read.
    pub files: u64,
    /// Lines read.
    pub lines: u64,
    /// Lines that record requests.
    pub records: u64,
    /// Records that the log states as lost.
    pub lost: u64,
    /// Seals.
    pub seals: u64,
    /// Checkpoints.
    pub checkpoints: u64,
    /// Position at the start of the first file. It is not 0 if older files were deleted.
    pub first: Option<Position>,
    /// Position of the last seal.
    pub last: Option<Position>,
    /// The last position with a valid signature.
    pub last_checkpoint: Option<Position>,
    /// Time of the first line.
    pub first_time: Option<String>,
    /// Time of the last line that has one.
    pub last_time: Option<String>,
    /// Keys named in the headers, without duplicates.
    pub keys: Vec<PublicKey>,
    /// Whether all these keys were trusted.
    pub is_trusted: bool,
    /// Blocks after the last checkpoint: chained, but not yet signed.
    pub unsigned_blocks: u64,
    /// Lines after the last seal: not yet covered by the chain.
    pub unsealed_lines: u64,
    /// The first 100 problems.
    pub problems: Vec<Problem>,
    /// Number of further problems.
    pub more_problems: u64,
}

impl Report {
    /// Whether no problem was found.
    pub fn is_intact(&self) -> bool {
        self.problems.is_empty()
    }
}

/// A place where the log is not as it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The file.
    pub file: PathBuf,
    /// Line number, starting at 1. A change inside a block is reported at the block's seal.
    pub line: u64,
    /// Offset of that line.
    pub offset: u64,
    /// Description of the problem.
    pub what: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = self.file.display();
        write!(
            f,
            "{file}:{} (byte {}): {}",
            self.line, self.offset, self.what
        )
    }
}

/// Verifies files, which must be in chain order ([`super::files`]). Reads each file once, in
/// constant memory.
///
/// The log may be written meanwhile. The report covers the files that exist when the current one is
/// opened, except files deleted before they are read.
///
/// # Errors
///
/// A file cannot be read. Problems *in* a file are in the report.
pub fn verify(files: &[PathBuf], options: &VerifyOptions) -> Result<Report, ReadError> {
    let mut verifier = Verifier {
        options,
        chain_verifier: ChainVerifier::at(None, Vec::new()),
        report: Report {
            is_trusted: true,
            ..Report::default()
        },
        is_expected_found: options.expect.is_none(),
        wrong: Vec::new(),
    };
    for opened in Opening::new(files) {
        verifier.file(opened?)?;
    }
    Ok(verifier.finish(files.last()))
}

struct Verifier<'a> {
    options: &'a VerifyOptions,
    chain_verifier: ChainVerifier,
    report: Report,
    is_expected_found: bool,
    /// Problems that are not yet in the report.
    wrong: Vec<String>,
}

/// A position in a file.
#[derive(Clone, Copy, Default)]
struct Place {
    line: u64,
    offset: u64,
}

impl Verifier<'_> {
    fn file(&mut self, opened: Opened) -> Result<(), ReadError> {
        if opened.is_first {
            self.begin();
        }
        let path = opened.path.as_path();
        let mut lines = Lines::new(opened.file, 0);
        let mut place = Place { line: 1, offset: 0 };
        let mut is_torn = false;
        let mut is_empty = true;
        self.report.files += 1;
        while let Some(line) = lines.next().map_err(ReadError::at(path))? {
            place = Place {
                line: line.number,
                offset: line.offset,
            };
            self.report.lines = self
                .report
                .lines
                .saturating_add(u64::from(line.shape != Shape::Part));
            if std::mem::take(&mut is_empty) {
                self.first_line(&line);
            } else {
                match line.shape {
                    Shape::Whole => {
                        self.check_name(path, line.bytes);
                        self.line(line.bytes);
                    }
                    Shape::Part => {
                        if line.bytes.len() == MAX_LINE_BYTES {
                            self.wrong.push("the line is too long".to_owned());
                        }
                        self.chain_verifier.part(line.bytes);
                    }
                    Shape::Torn => is_torn = true,
                }
            }
            self.tell(path, place);
            if is_torn {
                // The file ended here when it was read; a later write continues this line.
                break;
            }
        }
        if is_empty {
            self.wrong.push("the file is empty".to_owned());
        }
        self.chain_verifier.end(&mut self.wrong);
        if !opened.is_last || self.options.closed {
            self.end_of_file(is_torn);
        }
        self.report.unsealed_lines = self.chain_verifier.open_lines() + u64::from(is_torn);
        self.tell(path, place);
        Ok(())
    }

    /// All logs of a node have the same key, so a retained one must not pass for another.
    fn check_name(&mut self, path: &Path, line: &[u8]) {
        let Some(line::Copied { log, .. }) = line::Copied::parse(line) else {
            return;
        };
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if !name.starts_with(&format!("{log}.log")) {
            self.wrong
                .push(format!("the block belongs to the retained log {log}.log"));
        }
    }

    /// Starts anew after the previous files were deleted. Keeps their problems in the report.
    fn begin(&mut self) {
        self.chain_verifier = ChainVerifier::at(None, Vec::new());
        self.report = Report {
            is_trusted: true,
            problems: std::mem::take(&mut self.report.problems),
            more_problems: self.report.more_problems,
            ..Report::default()
        };
    }

    /// A properly closed file ends with a seal and a checkpoint.
    fn end_of_file(&mut self, is_torn: bool) {
        let open = self.chain_verifier.open_lines();
        if is_torn {
            self.wrong.push("the last line is incomplete".to_owned());
        } else if open > 0 {
            self.wrong.push(format!(
                "the file ends with {open} lines without a seal: it was cut off, or lines were added"
            ));
        } else if self.chain_verifier.is_checkpoint_due() {
            self.wrong.push(
                "the file does not end with a checkpoint: it was cut off, or not closed cleanly"
                    .to_owned(),
            );
        }
    }

    fn first_line(&mut self, line: &Line<'_>) {
        let header = match (line.shape, parse(line.bytes)) {
            (Shape::Whole, Parsed::Header(header)) => header,
            _ => {
                self.wrong.push(
                    "the file does not begin with the header of an audit log of this version"
                        .to_owned(),
                );
                // The chain can be verified again from the next seal on.
                self.chain_verifier = ChainVerifier::at(None, self.options.trusted.clone());
                return;
            }
        };
        self.note_time(line.bytes);
        self.header(&header);
        self.chain_verifier.begin_file(header.position, line.bytes);
        self.pass(header.position);
    }

    fn header(&mut self, header: &Header) {
        let key = header.identity.public;
        match self.chain_verifier.position() {
            Some(before) if before != header.position => self.wrong.push(format!(
                "the file continues block {}, and the file before ends with {}: a file is missing, repeated, or was cut off",
                header.position.seq,
                if before.seq == header.position.seq { "a different block of the same number".to_owned() } else { format!("block {}", before.seq) }
            )),
            _ => {}
        }
        self.report.first.get_or_insert(header.position);
        let is_trusted = self.options.trusted.contains(&key);
        if self.options.trusted.is_empty() {
            self.report.is_trusted = false;
            if self.report.keys.last().is_some_and(|last| *last != key) {
                self.wrong
                    .push(format!("the signing key changes here to {key}"));
            }
        } else if !is_trusted {
            self.report.is_trusted = false;
            self.wrong
                .push(format!("the file names a key that is not trusted: {key}"));
        }
        if !self.report.keys.contains(&key) {
            self.report.keys.push(key);
        }
        self.chain_verifier
            .set_keys(if self.options.trusted.is_empty() {
                vec![key]
            } else {
                self.options.trusted.clone()
            });
    }

    fn line(&mut self, line: &[u8]) {
        match self.chain_verifier.line(line, &mut self.wrong) {
            Step::Seal => {
                self.report.seals += 1;
                self.report.unsigned_blocks += 1;
                if let Some(position) = self.chain_verifier.position() {
                    self.pass(position);
                }
                return;
            }
            Step::Checkpoint => {
                self.report.checkpoints += 1;
                self.report.unsigned_blocks = 0;
            }
            Step::Header => self
                .wrong
                .push("unexpected header in the middle of the file".to_owned()),
            Step::Line if line.starts_with(line::RPC) => self.report.records += 1,
            Step::Line => self.report.lost += lost(line),
        }
        self.note_time(line);
    }

    fn pass(&mut self, position: Position) {
        self.is_expected_found |= self.options.expect == Some(position);
    }

    fn note_time(&mut self, line: &[u8]) {
        if let Some(time) = time(line) {
            if self.report.first_time.is_none() {
                self.report.first_time = Some(time.to_owned());
            }
            // Reuse the buffer: this runs for every line.
            let last = self.report.last_time.get_or_insert_default();
            last.clear();
            last.push_str(time);
        }
    }

    fn tell(&mut self, path: &Path, place: Place) {
        for what in self.wrong.drain(..) {
            if self.report.problems.len() < MAX_PROBLEMS {
                self.report.problems.push(Problem {
                    file: path.to_owned(),
                    line: place.line,
                    offset: place.offset,
                    what,
                });
            } else {
                self.report.more_problems += 1;
            }
        }
    }

    fn finish(mut self, last: Option<&PathBuf>) -> Report {
        if let Some(expected) = self.options.expect
            && !self.is_expected_found
        {
            self.wrong.push(format!(
                "the expected checkpoint of block {} is not in these files: they were cut off before it, or changed",
                expected.seq
            ));
            let path = last.cloned().unwrap_or_default();
            self.tell(&path, Place::default());
        }
        self.report.last = self.chain_verifier.position();
        self.report.last_checkpoint = self.chain_verifier.last_checkpoint();
        self.report.is_trusted &= !self.report.keys.is_empty();
        self.report
    }
}

/// The time at the start of a line: `{"type":"…","time":"…"`.
fn time(line: &[u8]) -> Option<&str> {
    let rest = line.strip_prefix(br#"{"type":""#)?;
    let end = rest.iter().take(16).position(|byte| *byte == b'"')?;
    let time = rest[end..].strip_prefix(br#"","time":""#)?.get(..27)?;
    let is_time = time
        .iter()
        .all(|byte| byte.is_ascii_digit() || b"-T:.Z".contains(byte));
    if is_time {
        std::str::from_utf8(time).ok()
    } else {
        None
    }
}

/// The number of lost records that a line states.
fn lost(line: &[u8]) -> u64 {
    #[derive(serde::Deserialize)]
    struct Lost {
        count: u64,
    }
    if !line.starts_with(br#"{"type":"lost","#) {
        return 0;
    }
    serde_json::from_slice::<Lost>(line).map_or(0, |lost| lost.count)
}
