//! The decoded headers of a request, and the rules for them (RFC 9113, sections 8.2 and 8.3).

/// What a field counts besides its name and value (RFC 7541, section 4.1).
pub(crate) const FIELD_OVERHEAD_BYTES: usize = 32;

/// The names that have rules of their own. HPACK's tables keep this with each field, so that a
/// repeated field is not examined again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldName {
    Method,
    Scheme,
    Path,
    Authority,
    ContentLength,
    Te,
    Other,
    /// Invalid, or not permitted in a request.
    Forbidden,
}

impl FieldName {
    pub(crate) fn of(name: &[u8]) -> FieldName {
        match name {
            b":method" => FieldName::Method,
            b":scheme" => FieldName::Scheme,
            b":path" => FieldName::Path,
            b":authority" => FieldName::Authority,
            b"content-length" => FieldName::ContentLength,
            b"te" => FieldName::Te,
            b"connection" | b"proxy-connection" | b"keep-alive" => FieldName::Forbidden,
            b"transfer-encoding" | b"upgrade" => FieldName::Forbidden,
            _ if is_token(name) && !name.iter().any(u8::is_ascii_uppercase) => FieldName::Other,
            _ => FieldName::Forbidden,
        }
    }

    pub(crate) fn permits(self, value: &[u8]) -> bool {
        // Without an early exit, many bytes are checked at once.
        let is_text = |all, byte: &u8| all & (*byte >= b' ' && *byte != 0x7f || *byte == b'\t');
        match self {
            FieldName::Method => is_token(value),
            FieldName::Te => value == b"trailers",
            FieldName::Forbidden => false,
            _ => value.iter().fold(true, is_text),
        }
    }
}

/// RFC 9110, section 5.6.2.
fn is_token(text: &[u8]) -> bool {
    let is_permitted =
        |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.!#$%&'*+^`|~".contains(byte);
    !text.is_empty() && text.iter().all(is_permitted)
}

/// A field whose name and value follow each other in some buffer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Field {
    pub(crate) name: FieldName,
    pub(crate) is_permitted: bool,
    pub(crate) name_bytes: u32,
    pub(crate) value_bytes: u32,
}

impl Field {
    pub(crate) fn len(self) -> usize {
        self.name_bytes as usize + self.value_bytes as usize
    }

    /// What the field counts in a table or a list.
    pub(crate) fn size(self) -> usize {
        self.len() + FIELD_OVERHEAD_BYTES
    }
}

/// Where a field's name begins, where its value begins, and where that ends.
type FieldOffsets = [u32; 3];

/// The headers of the last request. The caller lends it to a connection, so that all connections of
/// a thread can use the same buffers.
#[derive(Debug, Default)]
pub struct RequestHead {
    /// Names and values.
    pub(crate) bytes: Vec<u8>,
    /// The four pseudo-header fields, indexed by [`FieldName`].
    pseudo_fields: [Option<FieldOffsets>; 4],
    fields: Vec<FieldOffsets>,
    pub(crate) content_length: Option<u64>,
    size: usize,
    is_malformed: bool,
}

impl RequestHead {
    /// The method, which is a token.
    pub fn method(&self) -> &[u8] {
        self.pseudo_field(FieldName::Method).unwrap_or_default()
    }

    /// The scheme; empty for `CONNECT`.
    pub fn scheme(&self) -> &[u8] {
        self.pseudo_field(FieldName::Scheme).unwrap_or_default()
    }

    /// The path with its query. It begins with a slash, is `*` for `OPTIONS`, or is empty for
    /// `CONNECT`.
    pub fn path(&self) -> &[u8] {
        self.pseudo_field(FieldName::Path).unwrap_or_default()
    }

    /// The authority, which may be any text.
    pub fn authority(&self) -> Option<&[u8]> {
        self.pseudo_field(FieldName::Authority)
    }

    /// Names and values of the other fields, in their order. Names are tokens in lower case, and
    /// values have no control characters except tabs.
    pub fn fields(&self) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> {
        self.fields.iter().map(|offsets| self.at(*offsets))
    }

    /// The size as it counts for [`Limits::header_list_bytes`](crate::Limits::header_list_bytes).
    pub fn size(&self) -> usize {
        self.size
    }

    fn at(&self, offsets: FieldOffsets) -> (&[u8], &[u8]) {
        let [name, value, end] = offsets.map(|offset| offset as usize);
        (&self.bytes[name..value], &self.bytes[value..end])
    }

    fn pseudo_field(&self, name: FieldName) -> Option<&[u8]> {
        self.pseudo_fields[name as usize].map(|offsets| self.at(offsets).1)
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.fields.clear();
        (self.pseudo_fields, self.content_length) = ([None; 4], None);
        (self.size, self.is_malformed) = (0, false);
    }

    /// Adds the field that is at the end of `bytes`.
    pub(crate) fn add(&mut self, field: Field) {
        self.size += field.size();
        self.is_malformed |= !field.is_permitted;
        let end = self.bytes.len() as u32;
        let value = end - field.value_bytes;
        let offsets = [value - field.name_bytes, value, end];
        // A pseudo-header must occur only once, and before all other fields.
        if let Some(pseudo_field) = self.pseudo_fields.get_mut(field.name as usize) {
            self.is_malformed |= pseudo_field.replace(offsets).is_some() || !self.fields.is_empty();
            return;
        }
        // `content-length` must be a number, and the same one if it is repeated.
        if field.name == FieldName::ContentLength {
            let length = decimal(self.at(offsets).1);
            let before = std::mem::replace(&mut self.content_length, length);
            self.is_malformed |= length.is_none() || before.is_some_and(|_| before != length);
        }
        self.fields.push(offsets);
    }

    pub(crate) fn is_valid_request(&self) -> bool {
        let [_, scheme, path, authority] = self.pseudo_fields.map(|offsets| offsets.is_some());
        let has_target = match (self.method(), self.path()) {
            (b"", _) => false,
            (b"CONNECT", _) => authority && !scheme && !path,
            (b"OPTIONS", b"*") | (_, [b'/', ..]) => !self.scheme().is_empty(),
            _ => false,
        };
        has_target && !self.is_malformed
    }

    pub(crate) fn is_valid_trailers(&self) -> bool {
        self.pseudo_fields == [None; 4] && !self.is_malformed
    }
}

fn decimal(text: &[u8]) -> Option<u64> {
    let add = |number: u64, digit: &u8| {
        let digit = char::from(*digit).to_digit(10)?;
        number.checked_mul(10)?.checked_add(u64::from(digit))
    };
    text.iter().try_fold(0, add).filter(|_| !text.is_empty())
}
