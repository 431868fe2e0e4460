//! Reads and writes frames and header blocks. Only the Huffman code is that of the tested crate.

use std::collections::VecDeque;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const END_STREAM: u8 = 0x01;
pub(crate) const ACK: u8 = 0x01;
pub(crate) const END_HEADERS: u8 = 0x04;
pub(crate) const PADDED: u8 = 0x08;
pub(crate) const HAS_PRIORITY: u8 = 0x20;

pub(crate) const PAYLOAD_BYTES_MAX: usize = 16_384;
pub(crate) const U31_MAX: u32 = 0x7fff_ffff;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame<'a> {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Takes the first frame, if it is complete.
    pub(crate) fn take(bytes: &mut &'a [u8]) -> Option<Frame<'a>> {
        let (header, rest) = bytes.split_at_checked(9)?;
        let (payload, rest) = rest.split_at_checked((number(header) >> 8) as usize)?;
        *bytes = rest;
        Some(Frame {
            kind: header[3],
            flags: header[4],
            stream: number(&header[5..]) & U31_MAX,
            payload,
        })
    }

    pub(crate) fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// The payload without padding and priority; `None` if it is too short for them.
    pub(crate) fn content(&self) -> Option<&'a [u8]> {
        let mut content = self.payload;
        if matches!(self.kind, DATA | HEADERS) && self.has(PADDED) {
            let padding = usize::from(*content.split_off_first()?);
            content = &content[..content.len().checked_sub(padding)?];
        }
        match self.kind == HEADERS && self.has(HAS_PRIORITY) {
            true => content.get(5..),
            false => Some(content),
        }
    }

    /// The names and values of a `SETTINGS` frame.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (u32, u32)> {
        let entries = self.payload.as_chunks::<6>().0.iter();
        entries.map(|entry| (number(entry) >> 16, number(&entry[2..])))
    }
}

/// The number in the first four bytes, or zero.
pub(crate) fn number(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(bytes.first_chunk().copied().unwrap_or_default())
}

pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Appends an HPACK integer. `first` has the bits in front of the prefix.
pub(crate) fn put_integer(first: u8, prefix_bits: u32, value: usize, out: &mut Vec<u8>) {
    let mask = (1 << prefix_bits) - 1;
    out.push(first | value.min(mask) as u8);
    if let Some(mut rest) = value.checked_sub(mask) {
        while rest > 0x7f {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }
}

pub(crate) type Field = (Vec<u8>, Vec<u8>);

pub(crate) fn field_size((name, value): &Field) -> usize {
    name.len() + value.len() + 32
}

/// RFC 7541, appendix A.
const STATIC_TABLE: &str = ":authority|:method=GET|:method=POST|:path=/|:path=/index.html|\
    :scheme=http|:scheme=https|:status=200|:status=204|:status=206|:status=304|:status=400|\
    :status=404|:status=500|accept-charset|accept-encoding=gzip, deflate|accept-language|\
    accept-ranges|accept|access-control-allow-origin|age|allow|authorization|cache-control|\
    content-disposition|content-encoding|content-language|content-length|content-location|\
    content-range|content-type|cookie|date|etag|expect|expires|from|host|if-match|\
    if-modified-since|if-none-match|if-range|if-unmodified-since|last-modified|link|location|\
    max-forwards|proxy-authenticate|proxy-authorization|range|referer|refresh|retry-after|server|\
    set-cookie|strict-transport-security|transfer-encoding|user-agent|vary|via|www-authenticate";

/// A plain HPACK decoder.
pub(crate) struct Decoder {
    /// The newest field is first.
    table: VecDeque<Field>,
    capacity: usize,
    /// The lowest `SETTINGS_HEADER_TABLE_SIZE` that was acknowledged.
    pub(crate) capacity_max: usize,
}

impl Decoder {
    pub(crate) fn new() -> Decoder {
        Decoder {
            table: VecDeque::new(),
            capacity: 4_096,
            capacity_max: 4_096,
        }
    }

    /// Appends the fields up to the first error, and returns `None` if there is one.
    pub(crate) fn decode(&mut self, mut block: &[u8], fields: &mut Vec<Field>) -> Option<()> {
        while let Some(&first) = block.first() {
            // The first byte selects a table size update, an indexed field, or a literal field (RFC
            // 7541, section 6). A size update is valid only before the first field.
            if first & 0xe0 == 0x20 {
                self.capacity = integer(&mut block, 5)?;
                (fields.is_empty() && self.capacity <= self.capacity_max).then_some(())?;
            } else if first >= 0x80 {
                fields.push(self.get(integer(&mut block, 7)?)?);
                continue;
            } else {
                let name = match integer(&mut block, if first >= 0x40 { 6 } else { 4 })? {
                    0 => string(&mut block)?,
                    index => self.get(index)?.0,
                };
                let field = (name, string(&mut block)?);
                if first >= 0x40 {
                    self.table.push_front(field.clone());
                }
                fields.push(field);
            }
            let mut size: usize = self.table.iter().map(field_size).sum();
            while size > self.capacity {
                size -= field_size(&self.table.pop_back()?);
            }
        }
        (self.capacity <= self.capacity_max).then_some(())
    }

    fn get(&self, index: usize) -> Option<Field> {
        if let Some(position) = index.checked_sub(62) {
            return self.table.get(position).cloned();
        }
        let entry = STATIC_TABLE.split('|').nth(index.checked_sub(1)?)?;
        let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
        Some((name.into(), value.into()))
    }
}

fn integer(block: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let prefix = usize::from(*block.split_off_first()?) & mask;
    if prefix < mask {
        return Some(prefix);
    }
    let last = block.iter().take(4).position(|byte| *byte < 0x80)?;
    let digits = block.split_off(..=last)?.iter().rev();
    Some(mask + digits.fold(0, |sum, digit| sum << 7 | usize::from(digit & 0x7f)))
}

fn string(block: &mut &[u8]) -> Option<Vec<u8>> {
    let is_huffman = *block.first()? >= 0x80;
    let length = integer(block, 7)?;
    let (bytes, mut decoded) = (block.split_off(..length)?, Vec::new());
    match is_huffman {
        true => holdfast_http2::decode_huffman(bytes, &mut decoded).then_some(decoded),
        false => Some(bytes.to_vec()),
    }
}
