//! The static table, and the dynamic table of the decoder (RFC 7541, sections 2.3 and 4).

use super::{FIRST_DYNAMIC_INDEX, TABLE_BYTES};
use crate::request_head::{Field, FieldName};
use std::collections::VecDeque;
use std::sync::LazyLock;

/// RFC 7541, appendix A. Indexes begin with 1.
const STATIC_FIELDS: [(&str, &str); FIRST_DYNAMIC_INDEX - 1] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

static STATIC_TABLE: LazyLock<[(Field, Vec<u8>); FIRST_DYNAMIC_INDEX - 1]> = LazyLock::new(|| {
    STATIC_FIELDS.map(|(name, value)| {
        let kind = FieldName::of(name.as_bytes());
        let field = Field {
            name: kind,
            is_permitted: kind.permits(value.as_bytes()),
            name_bytes: name.len() as u32,
            value_bytes: value.len() as u32,
        };
        (field, [name, value].concat().into_bytes())
    })
});

/// Both tables. Adding a field allocates nothing, because gRPC clients add a new `grpc-timeout`
/// with every call.
pub(super) struct Tables {
    /// The newest first, each with its position in `bytes`.
    fields: VecDeque<(Field, usize)>,
    /// Names and values, the oldest first. Those of evicted fields stay for a while.
    bytes: Vec<u8>,
    size: usize,
    size_max: usize,
}

impl Default for Tables {
    fn default() -> Tables {
        Tables {
            fields: VecDeque::new(),
            bytes: Vec::new(),
            size: 0,
            size_max: TABLE_BYTES,
        }
    }
}

impl Tables {
    /// The field with this index, and its name and value.
    pub(super) fn get(&self, index: usize) -> Option<(Field, &[u8])> {
        match index.checked_sub(FIRST_DYNAMIC_INDEX) {
            Some(age) => {
                let (field, position) = *self.fields.get(age)?;
                Some((field, &self.bytes[position..][..field.len()]))
            }
            None => {
                let (field, bytes) = &STATIC_TABLE[index.checked_sub(1)?];
                Some((*field, bytes))
            }
        }
    }

    /// A field that is larger than the table empties it.
    pub(super) fn insert(&mut self, field: Field, bytes: &[u8]) {
        self.evict_to(self.size_max.saturating_sub(field.size()));
        if field.size() > self.size_max {
            return;
        }
        // Drop the bytes of evicted fields only when the buffer would outgrow the table.
        if self.bytes.len() + bytes.len() > TABLE_BYTES {
            let oldest = self.fields.back();
            let evicted = oldest.map_or(self.bytes.len(), |(_, position)| *position);
            self.bytes.drain(..evicted);
            for (_, position) in &mut self.fields {
                *position -= evicted;
            }
        }
        self.fields.push_front((field, self.bytes.len()));
        self.bytes.extend_from_slice(bytes);
        self.size += field.size();
    }

    pub(super) fn resize(&mut self, size_max: usize) {
        self.size_max = size_max;
        self.evict_to(size_max);
    }

    fn evict_to(&mut self, size: usize) {
        while self.size > size
            && let Some((field, _)) = self.fields.pop_back()
        {
            self.size -= field.size();
        }
    }
}
