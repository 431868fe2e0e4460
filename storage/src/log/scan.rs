//! Parses a segment. Since segments can be damaged, this is a pure function: it never panics, never
//! allocates memory because of a length field, and takes time linear in the file's size.

use super::format::{
    BATCH_HEADER_BYTES, BatchHeader, FrameFault, FrameLocation, HeaderFault, Record,
    SEGMENT_HEADER_BYTES, SegmentHeader, TERMINATOR_BYTES, decode_frame,
};

/// A record and its location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocatedRecord<'a> {
    /// Its location.
    pub placement: FrameLocation,
    /// Its content.
    pub record: Record<'a>,
}

/// What [`scan_segment`] found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The segment's header.
    pub header: SegmentHeader,
    /// Where the last valid batch ends.
    pub end: u32,
    /// The chain there.
    pub chain: u32,
    /// The batches prove that the file was once synced up to here; at most `end` unless the tail is
    /// damaged.
    pub proven_synced: u32,
    /// What comes after the last valid batch.
    pub tail: Tail,
}

/// What comes after the last valid batch of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tail {
    /// No data of this use of the file.
    Clean,
    /// An incomplete batch, or bytes after it. Nothing proves that it was ever synced.
    Torn {
        /// The length of the remains, in bytes from [`Scan::end`].
        bytes: u32,
        /// What is wrong at the end.
        reason: &'static str,
    },
    /// A batch that was synced and is now damaged.
    Damaged {
        /// Where the bad record starts.
        offset: u32,
        /// What is wrong with it.
        reason: &'static str,
    },
}

/// Reads one whole segment file. Calls `visit` for the records of each valid batch, in order.
/// After the last valid batch, searches for evidence that distinguishes a torn tail from damage
/// (see [the parent module](super)).
pub fn scan_segment<'a>(
    bytes: &'a [u8],
    visit: impl FnMut(LocatedRecord<'a>),
) -> Result<Scan, HeaderFault> {
    let header = SegmentHeader::decode(bytes)?;
    if header.capacity as usize != bytes.len() {
        // The length was durable before the file got its name, and it never changes.
        return Err(HeaderFault::Damaged(
            "the file's length differs from the one in its header",
        ));
    }
    Ok(scan_from(
        bytes,
        header,
        SEGMENT_HEADER_BYTES,
        header.chain,
        visit,
    ))
}

/// Like [`scan_segment`], from the batch at `at` on, which continues `chain`.
pub(super) fn scan_from<'a>(
    bytes: &'a [u8],
    header: SegmentHeader,
    mut at: usize,
    mut chain: u32,
    mut visit: impl FnMut(LocatedRecord<'a>),
) -> Scan {
    let mut records = Vec::new();
    let mut proven_synced = at;
    let fault = loop {
        match read_batch(bytes, at, header.seed, chain, &mut records) {
            Ok((batch, after)) => {
                records.drain(..).for_each(&mut visit);
                // The first batch was synced before the file got its name.
                let first = at == SEGMENT_HEADER_BYTES;
                at = batch.end();
                proven_synced = proven_synced.max(if first { at } else { batch.synced as usize });
                chain = after;
            }
            Err(fault) => break fault,
        }
    };
    let (later_synced, remains_end) = scan_after_end(bytes, at, header.seed);
    let tail = match fault {
        BatchFault::Invalid { offset, reason } => Tail::Damaged {
            offset: offset as u32,
            reason,
        },
        // The faulty batch had been synced: it is the first one, or a later header says so.
        fault if at == SEGMENT_HEADER_BYTES || later_synced > at => {
            let (offset, reason) = match fault {
                BatchFault::End => (at, "records are missing that were synced"),
                BatchFault::Corrupt { offset, reason } | BatchFault::Invalid { offset, reason } => {
                    (offset, reason)
                }
            };
            Tail::Damaged {
                offset: offset as u32,
                reason,
            }
        }
        BatchFault::End if remains_end == at => Tail::Clean,
        BatchFault::End => Tail::Torn {
            bytes: (remains_end - at) as u32,
            reason: "a batch is missing before later ones",
        },
        BatchFault::Corrupt { reason, .. } => Tail::Torn {
            bytes: (remains_end.max(nonzero_end(bytes, at)) - at) as u32,
            reason,
        },
    };
    Scan {
        header,
        end: at as u32,
        chain,
        proven_synced: proven_synced.max(later_synced) as u32,
        tail,
    }
}

/// Why no valid batch was found at an offset.
enum BatchFault {
    /// The terminator, or no room for another batch.
    End,
    /// A record is incomplete or corrupt.
    Corrupt { offset: usize, reason: &'static str },
    /// A record has a correct checksum and impossible content.
    Invalid { offset: usize, reason: &'static str },
}

/// Reads the batch at `at`. Puts its records into `records` if the batch is valid, and leaves that
/// empty otherwise.
fn read_batch<'a>(
    bytes: &'a [u8],
    at: usize,
    seed: u64,
    chain: u32,
    records: &mut Vec<LocatedRecord<'a>>,
) -> Result<(BatchHeader, u32), BatchFault> {
    let corrupt = |offset, reason| BatchFault::Corrupt { offset, reason };
    match bytes.get(at..at + TERMINATOR_BYTES) {
        None => return Err(BatchFault::End),
        Some(terminator) if terminator == [0; TERMINATOR_BYTES] => return Err(BatchFault::End),
        Some(_) => {}
    }
    let Some((header, after)) = BatchHeader::decode(bytes, at, seed) else {
        return Err(corrupt(at, "the batch header is damaged"));
    };
    if header.previous != chain {
        return Err(corrupt(
            at,
            "the batch does not continue the checksum chain",
        ));
    }
    if header.synced as usize > at {
        return Err(BatchFault::Invalid {
            offset: at,
            reason: "the batch header has a synced offset beyond the batch",
        });
    }
    let body = at + BATCH_HEADER_BYTES;
    let Some(mut rest) = bytes.get(body..body + header.body_bytes as usize) else {
        return Err(BatchFault::Invalid {
            offset: at,
            reason: "the batch is longer than its segment",
        });
    };
    let mut offset = body;
    let mut chain = after;
    let mut count = 0;
    while !rest.is_empty() {
        match decode_frame(rest, chain) {
            Ok((record, size, after)) => {
                records.push(LocatedRecord {
                    placement: FrameLocation {
                        offset: offset as u32,
                        bytes: size as u32,
                        seed: chain,
                    },
                    record,
                });
                offset += size;
                rest = &rest[size..];
                chain = after;
                count += 1;
            }
            Err(fault) => {
                records.clear();
                return Err(match fault {
                    FrameFault::Corrupt(reason) => BatchFault::Corrupt { offset, reason },
                    FrameFault::Invalid(reason) => BatchFault::Invalid { offset, reason },
                });
            }
        }
    }
    if count != header.count {
        records.clear();
        return Err(BatchFault::Invalid {
            offset: at,
            reason: "the batch has another number of records than its header says",
        });
    }
    Ok((header, chain))
}

/// Checks every offset after `from` where a batch of this use of the file may start. Returns the
/// highest *synced* value found (0 if none) and the end of the remains, at least `from`. Batch
/// headers are verified without the chain.
fn scan_after_end(bytes: &[u8], from: usize, seed: u64) -> (usize, usize) {
    let mut proven_synced = 0;
    let mut remains_end = from;
    for at in (from..bytes.len()).step_by(8) {
        if let Some((header, _)) = BatchHeader::decode(bytes, at, seed) {
            // This program never writes a *synced* value beyond the batch itself.
            if header.synced <= header.offset {
                proven_synced = proven_synced.max(header.synced as usize);
            }
            remains_end = remains_end.max(header.end().min(bytes.len()));
        }
    }
    (proven_synced, remains_end)
}

/// The first offset after `from` that eight zeros follow: an estimate of where the remains end.
fn nonzero_end(bytes: &[u8], from: usize) -> usize {
    let rest = bytes.get(from..).unwrap_or_default();
    let words = rest
        .chunks(8)
        .take_while(|word| word.iter().any(|&byte| byte != 0));
    (from + 8 * words.count()).min(bytes.len())
}
