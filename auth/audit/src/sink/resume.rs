//! Reads the end of a file, so that it can be continued.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
};

use crate::{
    chain::{Chain, Header, Parsed, Position, STOP, parse},
    chain_verifier::{ChainVerifier, Step},
    lines::{Lines, Shape},
};

/// Bytes at the end of a file to verify before it is continued. More if they contain no seal.
const WINDOW_BYTES: u64 = 4 << 20;

/// The end of a file.
pub(crate) struct Tail {
    /// The chain, including the lines after the last seal. A torn last line counts as complete.
    pub(crate) chain: Chain,
    pub(crate) unsealed_lines: u64,
    /// Bytes of an incomplete last line.
    pub(crate) torn_bytes: u64,
    /// The previous process shut down cleanly.
    pub(crate) was_stopped: bool,
    /// The reason why the file cannot be continued, if there is one.
    pub(crate) wrong: Option<String>,
    pub(crate) bytes: u64,
}

/// Position and offset of the last seal, as remembered by the writer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Known {
    pub(crate) position: Position,
    pub(crate) offset: u64,
}

/// Reads the header at the start of the file.
pub(crate) fn header(file: &mut File) -> io::Result<Header> {
    file.seek(SeekFrom::Start(0))?;
    let mut lines = Lines::new(file.take(8 << 10), 0);
    if let Some(line) = lines.next()?
        && line.shape == Shape::Whole
        && let Parsed::Header(header) = parse(line.bytes)
    {
        return Ok(header);
    }
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        "the file does not begin like an audit log of this version",
    ))
}

/// Verifies the end of the file, from `known` or from the first seal in the last 4 MiB.
pub(crate) fn tail(file: &mut File, header: &Header, known: Option<Known>) -> io::Result<Tail> {
    let bytes = file.metadata()?.len();
    if let Some(known) = known {
        if bytes < known.offset {
            let mut tail = chain_verifier(file, header, None, 0, bytes)?;
            tail.wrong = Some("it is shorter than what was written".to_owned());
            tail.chain = Chain::at(known.position);
            return Ok(tail);
        }
        return chain_verifier(file, header, Some(known.position), known.offset, bytes);
    }
    let mut window = WINDOW_BYTES;
    while window < bytes {
        let start = bytes - window;
        if let Some((offset, position)) = first_seal(file, start)? {
            return chain_verifier(file, header, Some(position), offset, bytes);
        }
        window = window.saturating_mul(4);
    }
    chain_verifier(file, header, None, 0, bytes)
}

/// Finds the first seal after `start`, and the offset after it.
fn first_seal(file: &mut File, start: u64) -> io::Result<Option<(u64, Position)>> {
    file.seek(SeekFrom::Start(start))?;
    let mut lines = Lines::new(&mut *file, start);
    // Skip the first line: the window cuts it off.
    lines.next()?;
    while let Some(line) = lines.next()? {
        if let Parsed::Seal { position, .. } = parse(line.bytes) {
            let end = line.offset + line.bytes.len() as u64;
            return Ok(Some((end, position)));
        }
    }
    Ok(None)
}

fn chain_verifier(
    file: &mut File,
    header: &Header,
    position: Option<Position>,
    offset: u64,
    bytes: u64,
) -> io::Result<Tail> {
    file.seek(SeekFrom::Start(offset))?;
    let mut lines = Lines::new(&mut *file, offset);
    let mut chain_verifier = ChainVerifier::at(position, vec![header.identity.public]);
    let mut wrong = Vec::new();
    let mut torn_bytes = 0;
    let mut was_stopped = false;
    let mut is_first = position.is_none();
    let mut ended = Vec::new();
    while let Some(line) = lines.next()? {
        let bytes = match line.shape {
            Shape::Part => {
                wrong.push(format!("line at byte {} is too long", line.offset));
                chain_verifier.part(line.bytes);
                continue;
            }
            Shape::Whole => line.bytes,
            Shape::Torn => {
                torn_bytes = line.bytes.len() as u64;
                ended.extend_from_slice(line.bytes);
                ended.push(b'\n');
                ended.as_slice()
            }
        };
        if std::mem::take(&mut is_first) {
            chain_verifier.begin_file(header.position, bytes);
            continue;
        }
        match chain_verifier.line(bytes, &mut wrong) {
            Step::Header => wrong.push("unexpected header in the middle of the file".to_owned()),
            Step::Line => was_stopped = bytes.starts_with(STOP),
            Step::Seal | Step::Checkpoint => {}
        }
        // The next line may explain a damaged one as a torn write.
        if wrong.len() > 100 {
            break;
        }
    }
    Ok(Tail {
        unsealed_lines: chain_verifier.open_lines()
            - u64::from(torn_bytes > 0 && chain_verifier.open_lines() > 0),
        was_stopped: was_stopped
            && chain_verifier.open_lines() == 0
            && !chain_verifier.is_checkpoint_due(),
        chain: chain_verifier
            .chain()
            .cloned()
            .unwrap_or_else(|| Chain::at(header.position)),
        torn_bytes,
        wrong: wrong.into_iter().next(),
        bytes,
    })
}
