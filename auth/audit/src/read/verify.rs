//! Verifies files: that they are unchanged, in order and complete, and up to which position they
//! are signed.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use super::{
    ReadError,
    opening::{LogFiles, OpenedLogFile},
};
use crate::{
    PublicKey,
    chain::{Header, ParsedLine, Position, parse},
    chain_verifier::{ChainVerifier, LineKind},
    line,
    lines::{Line, LineShape, Lines, MAX_LINE_BYTES},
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
    let mut verifier = LogVerifier {
        options,
        chain_verifier: ChainVerifier::at(None, Vec::new()),
        report: Report {
            is_trusted: true,
            ..Report::default()
        },
        is_expected_found: options.expect.is_none(),
        pending_problems: Vec::new(),
    };
    for opened in LogFiles::new(files) {
        verifier.verify_file(opened?)?;
    }
    Ok(verifier.finish(files.last()))
}

struct LogVerifier<'a> {
    options: &'a VerifyOptions,
    chain_verifier: ChainVerifier,
    report: Report,
    /// Whether [`VerifyOptions::expect`] was seen, or is not set.
    is_expected_found: bool,
    /// Problems that are not yet in the report.
    pending_problems: Vec<String>,
}

/// A position in a file.
#[derive(Clone, Copy, Default)]
struct LineLocation {
    line: u64,
    offset: u64,
}

impl LogVerifier<'_> {
    fn verify_file(&mut self, opened: OpenedLogFile) -> Result<(), ReadError> {
        if opened.is_first {
            self.restart_chain();
        }
        let path = opened.path.as_path();
        let mut lines = Lines::new(opened.file, 0);
        let mut location = LineLocation { line: 1, offset: 0 };
        let mut is_torn = false;
        let mut is_empty = true;
        self.report.files += 1;
        while let Some(line) = lines.next().map_err(ReadError::at(path))? {
            location = LineLocation {
                line: line.number,
                offset: line.offset,
            };
            self.report.lines = self
                .report
                .lines
                .saturating_add(u64::from(line.shape != LineShape::Part));
            if std::mem::take(&mut is_empty) {
                self.verify_first_line(&line);
            } else {
                match line.shape {
                    LineShape::Whole => {
                        self.check_retained_log_name(path, line.bytes);
                        self.verify_line(line.bytes);
                    }
                    LineShape::Part => {
                        if line.bytes.len() == MAX_LINE_BYTES {
                            self.pending_problems
                                .push("the line is too long".to_owned());
                        }
                        self.chain_verifier.add_bytes(line.bytes);
                    }
                    LineShape::Torn => is_torn = true,
                }
            }
            self.report_problems(path, location);
            if is_torn {
                // The file ended here when it was read; a later write continues this line.
                break;
            }
        }
        if is_empty {
            self.pending_problems.push("the file is empty".to_owned());
        }
        self.chain_verifier.finish(&mut self.pending_problems);
        // Only the last file of a running log may end without a checkpoint.
        if !opened.is_last || self.options.closed {
            self.check_clean_end(is_torn);
        }
        self.report.unsealed_lines = self.chain_verifier.unsealed_line_count() + u64::from(is_torn);
        self.report_problems(path, location);
        Ok(())
    }

    /// Checks that a copied block is in the retained log that it names. All logs of a node are
    /// signed with the same key, so signatures alone would not reveal that files were swapped.
    fn check_retained_log_name(&mut self, path: &Path, line: &[u8]) {
        let Some(line::CopiedLine { log, .. }) = line::CopiedLine::parse(line) else {
            return;
        };
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if !name.starts_with(&format!("{log}.log")) {
            self.pending_problems
                .push(format!("the block belongs to the retained log {log}.log"));
        }
    }

    /// Starts anew after the previous files were deleted. Keeps their problems in the report.
    fn restart_chain(&mut self) {
        self.chain_verifier = ChainVerifier::at(None, Vec::new());
        self.report = Report {
            is_trusted: true,
            problems: std::mem::take(&mut self.report.problems),
            more_problems: self.report.more_problems,
            ..Report::default()
        };
    }

    /// A properly closed file ends with a seal and a checkpoint.
    fn check_clean_end(&mut self, is_torn: bool) {
        let unsealed = self.chain_verifier.unsealed_line_count();
        if is_torn {
            self.pending_problems
                .push("the last line is incomplete".to_owned());
        } else if unsealed > 0 {
            self.pending_problems.push(format!(
                "the file ends with {unsealed} lines without a seal: it was cut off, or lines were added"
            ));
        } else if self.chain_verifier.is_checkpoint_due() {
            self.pending_problems.push(
                "the file does not end with a checkpoint: it was cut off, or not closed cleanly"
                    .to_owned(),
            );
        }
    }

    fn verify_first_line(&mut self, line: &Line<'_>) {
        let header = match (line.shape, parse(line.bytes)) {
            (LineShape::Whole, ParsedLine::Header(header)) => header,
            _ => {
                self.pending_problems.push(
                    "the file does not begin with the header of an audit log of this version"
                        .to_owned(),
                );
                // The chain can be verified again from the next seal on.
                self.chain_verifier = ChainVerifier::at(None, self.options.trusted.clone());
                return;
            }
        };
        self.note_time(line.bytes);
        self.verify_header(&header);
        self.chain_verifier.begin_file(header.position, line.bytes);
        self.note_position(header.position);
    }

    /// Checks that a file continues the previous one, and selects the keys for its checkpoints.
    fn verify_header(&mut self, header: &Header) {
        let key = header.identity.public;
        match self.chain_verifier.position() {
            Some(previous) if previous != header.position => self.pending_problems.push(format!(
                "the file continues block {}, and the file before ends with {}: a file is missing, repeated, or was cut off",
                header.position.seq,
                if previous.seq == header.position.seq { "a different block of the same number".to_owned() } else { format!("block {}", previous.seq) }
            )),
            _ => {}
        }
        self.report.first.get_or_insert(header.position);
        let is_trusted = self.options.trusted.contains(&key);
        // Without trusted keys, the header's own key is used, but it must not change between files.
        if self.options.trusted.is_empty() {
            self.report.is_trusted = false;
            if self.report.keys.last().is_some_and(|last| *last != key) {
                self.pending_problems
                    .push(format!("the signing key changes here to {key}"));
            }
        } else if !is_trusted {
            self.report.is_trusted = false;
            self.pending_problems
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

    fn verify_line(&mut self, line: &[u8]) {
        match self
            .chain_verifier
            .verify_line(line, &mut self.pending_problems)
        {
            LineKind::Seal => {
                self.report.seals += 1;
                self.report.unsigned_blocks += 1;
                if let Some(position) = self.chain_verifier.position() {
                    self.note_position(position);
                }
                return;
            }
            LineKind::Checkpoint => {
                self.report.checkpoints += 1;
                self.report.unsigned_blocks = 0;
            }
            LineKind::Header => self
                .pending_problems
                .push("unexpected header in the middle of the file".to_owned()),
            LineKind::Line if line.starts_with(line::RPC) => self.report.records += 1,
            LineKind::Line => self.report.lost += lost(line),
        }
        self.note_time(line);
    }

    fn note_position(&mut self, position: Position) {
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

    fn report_problems(&mut self, path: &Path, location: LineLocation) {
        for what in self.pending_problems.drain(..) {
            if self.report.problems.len() < MAX_PROBLEMS {
                self.report.problems.push(Problem {
                    file: path.to_owned(),
                    line: location.line,
                    offset: location.offset,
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
            self.pending_problems.push(format!(
                "the expected checkpoint of block {} is not in these files: they were cut off before it, or changed",
                expected.seq
            ));
            let path = last.cloned().unwrap_or_default();
            self.report_problems(&path, LineLocation::default());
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
