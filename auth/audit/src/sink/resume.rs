//! Reads the end of a file, so that it can be continued.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
};

use crate::{
    chain::{Chain, Header, ParsedLine, Position, STOP, parse},
    chain_verifier::{ChainVerifier, LineKind},
    lines::{LineShape, Lines},
};

/// Bytes at the end of a file to verify before it is continued. More if they contain no seal.
const WINDOW_BYTES: u64 = 4 << 20;

/// The end of a file.
pub(crate) struct FileTail {
    /// The chain, including the lines after the last seal. A torn last line counts as complete.
    pub(crate) chain: Chain,
    pub(crate) unsealed_lines: u64,
    /// Bytes of an incomplete last line.
    pub(crate) torn_bytes: u64,
    /// The previous process shut down cleanly.
    pub(crate) was_stopped: bool,
    /// The reason why the file cannot be continued, if there is one.
    pub(crate) problem: Option<String>,
    pub(crate) bytes: u64,
}

/// Position and offset of the last seal, as remembered by the writer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SealLocation {
    pub(crate) position: Position,
    pub(crate) offset: u64,
}

/// Reads the header at the start of the file.
pub(crate) fn header(file: &mut File) -> io::Result<Header> {
    file.seek(SeekFrom::Start(0))?;
    let mut lines = Lines::new(file.take(8 << 10), 0);
    if let Some(line) = lines.next()?
        && line.shape == LineShape::Whole
        && let ParsedLine::Header(header) = parse(line.bytes)
    {
        return Ok(header);
    }
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        "the file does not begin like an audit log of this version",
    ))
}

/// Verifies the end of the file, from `last_seal` or from the first seal in the last 4 MiB.
pub(crate) fn tail(
    file: &mut File,
    header: &Header,
    last_seal: Option<SealLocation>,
) -> io::Result<FileTail> {
    let bytes = file.metadata()?.len();
    if let Some(last_seal) = last_seal {
        if bytes < last_seal.offset {
            let mut tail = verify_from(file, header, None, 0, bytes)?;
            tail.problem = Some("it is shorter than what was written".to_owned());
            tail.chain = Chain::at(last_seal.position);
            return Ok(tail);
        }
        return verify_from(
            file,
            header,
            Some(last_seal.position),
            last_seal.offset,
            bytes,
        );
    }
    let mut window = WINDOW_BYTES;
    while window < bytes {
        let start = bytes - window;
        if let Some((offset, position)) = first_seal(file, start)? {
            return verify_from(file, header, Some(position), offset, bytes);
        }
        window = window.saturating_mul(4);
    }
    verify_from(file, header, None, 0, bytes)
}

/// Finds the first seal after `start`, and the offset after it.
fn first_seal(file: &mut File, start: u64) -> io::Result<Option<(u64, Position)>> {
    file.seek(SeekFrom::Start(start))?;
    let mut lines = Lines::new(&mut *file, start);
    // Skip the first line: the window cuts it off.
    lines.next()?;
    while let Some(line) = lines.next()? {
        if let ParsedLine::Seal { position, .. } = parse(line.bytes) {
            let end = line.offset + line.bytes.len() as u64;
            return Ok(Some((end, position)));
        }
    }
    Ok(None)
}

/// Verifies a file of `bytes` bytes from `offset` to its end. `position` is the chain's position at
/// `offset`, or `None` to start with the header.
fn verify_from(
    file: &mut File,
    header: &Header,
    position: Option<Position>,
    offset: u64,
    bytes: u64,
) -> io::Result<FileTail> {
    file.seek(SeekFrom::Start(offset))?;
    let mut lines = Lines::new(&mut *file, offset);
    let mut chain_verifier = ChainVerifier::at(position, vec![header.identity.public]);
    let mut problems = Vec::new();
    let mut torn_bytes = 0;
    let mut was_stopped = false;
    let mut is_first = position.is_none();
    let mut completed_line = Vec::new();
    while let Some(line) = lines.next()? {
        let bytes = match line.shape {
            LineShape::Part => {
                problems.push(format!("line at byte {} is too long", line.offset));
                chain_verifier.add_bytes(line.bytes);
                continue;
            }
            LineShape::Whole => line.bytes,
            // Verify a torn line with the newline that the sink will append to it.
            LineShape::Torn => {
                torn_bytes = line.bytes.len() as u64;
                completed_line.extend_from_slice(line.bytes);
                completed_line.push(b'\n');
                completed_line.as_slice()
            }
        };
        if std::mem::take(&mut is_first) {
            chain_verifier.begin_file(header.position, bytes);
            continue;
        }
        match chain_verifier.verify_line(bytes, &mut problems) {
            LineKind::Header => {
                problems.push("unexpected header in the middle of the file".to_owned())
            }
            LineKind::Line => was_stopped = bytes.starts_with(STOP),
            LineKind::Seal | LineKind::Checkpoint => {}
        }
        // Only the first problem is reported, so stop reading a badly damaged file.
        if problems.len() > 100 {
            break;
        }
    }
    Ok(FileTail {
        unsealed_lines: chain_verifier.unsealed_line_count()
            - u64::from(torn_bytes > 0 && chain_verifier.unsealed_line_count() > 0),
        was_stopped: was_stopped
            && chain_verifier.unsealed_line_count() == 0
            && !chain_verifier.is_checkpoint_due(),
        chain: chain_verifier
            .chain()
            .cloned()
            .unwrap_or_else(|| Chain::at(header.position)),
        torn_bytes,
        problem: problems.into_iter().next(),
        bytes,
    })
}
