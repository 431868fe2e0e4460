//! Encodes the headers of responses (RFC 7541, section 6).

use super::{FIRST_DYNAMIC_INDEX, TABLE_BYTES};

/// `:status: 200`, from the static table.
const STATUS_OK: u8 = 0x88;
/// The index of the name `:status` in the static table.
const STATUS_NAME: u8 = 0x08;
/// A literal that the decoder adds to its table.
const INDEXED_LITERAL: u8 = 0x40;
/// Sets the size of the dynamic table to zero.
const NO_TABLE: u8 = 0x20;

/// The fields that are put into the dynamic table.
const COMMON_FIELDS: [(&[u8], &[u8]); 2] = [
    (b"content-type", b"application/grpc"),
    (b"grpc-status", b"0"),
];

/// The headers or trailers of a response.
#[derive(Clone, Debug)]
pub struct HeaderBlock(Content);

#[derive(Clone, Debug)]
enum Content {
    GrpcResponse,
    GrpcOk,
    /// Encoded without the dynamic table, so that it can be sent at any time.
    Literals(Vec<u8>),
}

impl HeaderBlock {
    /// `:status: 200` and `content-type: application/grpc`: two bytes, except the first time.
    pub const GRPC_RESPONSE: HeaderBlock = HeaderBlock(Content::GrpcResponse);
    /// `grpc-status: 0`: one byte, except the first time.
    pub const GRPC_OK: HeaderBlock = HeaderBlock(Content::GrpcOk);

    /// The head of a response with a status of three digits, and no other field.
    pub fn response(status: u16) -> HeaderBlock {
        HeaderBlock::response_with(status, [])
    }

    /// The head of a response. The caller must pass only valid fields, with names in lower case.
    pub fn response_with<'a>(
        status: u16,
        fields: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) -> HeaderBlock {
        let digit = |unit: u16| b'0' + (status / unit % 10) as u8;
        let start = match status {
            200 => vec![STATUS_OK],
            _ => vec![STATUS_NAME, 3, digit(100), digit(10), digit(1)],
        };
        HeaderBlock::literals(start, fields)
    }

    /// Trailers, with the same condition for their fields.
    pub fn trailers<'a>(fields: impl IntoIterator<Item = (&'a [u8], &'a [u8])>) -> HeaderBlock {
        HeaderBlock::literals(Vec::new(), fields)
    }

    fn literals<'a>(
        mut block: Vec<u8>,
        fields: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) -> HeaderBlock {
        for field in fields {
            encode_literal(0, field, &mut block);
        }
        HeaderBlock(Content::Literals(block))
    }
}

/// Encodes header blocks, and tracks what the client's decoder has in its dynamic table.
#[derive(Default)]
pub(crate) struct Encoder {
    /// The index of each of [`COMMON_FIELDS`], once it was sent.
    indexes: [Option<u8>; 2],
    table: TableUse,
}

/// Whether the encoder uses the dynamic table.
#[derive(Clone, Copy, Default, PartialEq)]
enum TableUse {
    #[default]
    Used,
    /// The next block must set the size of the decoder's table to zero.
    Disabling,
    Unused,
}

impl Encoder {
    /// Applies `SETTINGS_HEADER_TABLE_SIZE`. Few clients lower it, so for those the encoder simply
    /// stops using the table.
    pub(crate) fn limit_table(&mut self, bytes: u32) {
        if (bytes as usize) < TABLE_BYTES && self.table == TableUse::Used {
            (self.indexes, self.table) = ([None; 2], TableUse::Disabling);
        }
    }

    pub(crate) fn encode(&mut self, block: &HeaderBlock, out: &mut Vec<u8>) {
        if self.table == TableUse::Disabling {
            self.table = TableUse::Unused;
            out.push(NO_TABLE);
        }
        match &block.0 {
            Content::GrpcResponse => {
                out.push(STATUS_OK);
                self.encode_common_field(0, out);
            }
            Content::GrpcOk => self.encode_common_field(1, out),
            Content::Literals(bytes) => out.extend_from_slice(bytes),
        }
    }

    fn encode_common_field(&mut self, which: usize, out: &mut Vec<u8>) {
        if let Some(index) = self.indexes[which] {
            out.push(0x80 | index);
        } else if self.table == TableUse::Used {
            encode_literal(INDEXED_LITERAL, COMMON_FIELDS[which], out);
            // A new entry in the table moves all older ones up by one index.
            self.indexes = self.indexes.map(|index| index.map(|index| index + 1));
            self.indexes[which] = Some(FIRST_DYNAMIC_INDEX as u8);
        } else {
            encode_literal(0, COMMON_FIELDS[which], out);
        }
    }
}

fn encode_literal(kind: u8, (name, value): (&[u8], &[u8]), out: &mut Vec<u8>) {
    out.push(kind);
    encode_string(name, out);
    encode_string(value, out);
}

fn encode_string(text: &[u8], out: &mut Vec<u8>) {
    const PREFIX_MAX: usize = 0x7f;
    out.push(text.len().min(PREFIX_MAX) as u8);
    if let Some(mut rest) = text.len().checked_sub(PREFIX_MAX) {
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }
    out.extend_from_slice(text);
}
