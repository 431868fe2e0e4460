//! Formats the keys of a request as JSON lists for its audit record. This happens when the request
//! arrives, because the request itself is gone when the end record is written.
//!
//! A record has a bounded size, but a client must not be able to hide a write behind many reads. So
//! the keys that the request may write come first, and can take several lines (*parts*). Keys that
//! are only read are added to the last line, up to a limit.
//!
//! Each `key_prefix` in the rules has one bit of a `u64`, so a set of prefixes is a bit mask.

use crate::{Level, text};

/// Maximum read-only ranges in a list: the default limit of operations in a transaction.
const MAX_RANGES: usize = 128;
/// Maximum bytes of a key list. The last entry may exceed it. A line with two such lists must
/// fit into a UDP datagram: otherwise one request could make a syslog sink fail.
const MAX_LIST_BYTES: usize = 20 << 10;
/// Maximum lines of a record: enough for [`MAX_RANGES`] of the longest keys. With more, a few
/// requests would fill the buffers that all tenants share.
const MAX_PARTS: usize = 8;
/// Maximum bytes of one key in a record.
const MAX_KEY_BYTES: usize = 1024;

/// A key or range of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySpan<'k> {
    /// One key.
    Point(&'k [u8]),
    /// From the first key (inclusive) to the second (exclusive).
    Span(&'k [u8], &'k [u8]),
    /// All keys from this one on. An empty start means all keys.
    From(&'k [u8]),
}

impl KeySpan<'_> {
    /// Whether all keys of the span begin with `prefix`.
    fn is_within(&self, prefix: &[u8]) -> bool {
        match *self {
            Self::Point(key) => key.starts_with(prefix),
            Self::Span(start, end) => {
                start.starts_with(prefix) && prefix_end(prefix).is_none_or(|max| *end <= *max)
            }
            Self::From(_) => false,
        }
    }

    /// Whether any key of the span begins with `prefix`.
    pub(crate) fn touches(&self, prefix: &[u8]) -> bool {
        match *self {
            Self::Point(key) => key.starts_with(prefix),
            Self::Span(start, end) => {
                start < end && (start < prefix || start.starts_with(prefix)) && end > prefix
            }
            Self::From(start) => start < prefix || start.starts_with(prefix),
        }
    }
}

/// The keys of one request, as far as the rules require them.
#[derive(Clone, Debug, Default)]
pub struct Keys(Option<Box<RenderedKeys>>);

#[derive(Clone, Debug, Default)]
struct RenderedKeys {
    /// The lists of all lines but the last.
    full_lists: Vec<KeyList>,
    last: KeyList,
    /// One bit for each key prefix of the rules that the request touches.
    prefixes: u64,
    /// One bit for each key prefix outside of which the request may write.
    written_outside: u64,
}

/// The keys in one line of a record.
#[derive(Clone, Debug, Default)]
struct KeyList {
    /// The JSON list without its brackets; empty if no rule requires it.
    entries: Vec<u8>,
    /// The number of leading entries that the request may write. The others are only read.
    writes: u64,
    is_truncated: bool,
}

impl KeyList {
    fn bytes(&self) -> usize {
        self.entries.len()
    }

    /// Appends `[key]`, `[start,end]` or `[start,null]`, if a rule requires the list.
    fn push(&mut self, requirements: &KeyRequirements, span: KeySpan<'_>) {
        if !requirements.is_listed {
            return;
        }
        if !self.entries.is_empty() {
            self.entries.push(b',');
        }
        self.entries.push(b'[');
        match span {
            KeySpan::Point(key) => self.push_key(key),
            // Round a long end up. Merely truncating it would drop keys from the range, or make the
            // range empty.
            KeySpan::Span(start, end) if end.len() > MAX_KEY_BYTES => {
                self.is_truncated = true;
                self.push_range(start, prefix_end(&end[..MAX_KEY_BYTES]).as_deref());
            }
            KeySpan::Span(start, end) => self.push_range(start, Some(end)),
            KeySpan::From(start) => self.push_range(start, None),
        }
        self.entries.push(b']');
    }

    fn push_range(&mut self, start: &[u8], end: Option<&[u8]>) {
        self.push_key(start);
        self.entries.push(b',');
        match end {
            Some(end) => self.push_key(end),
            None => self.entries.extend_from_slice(b"null"),
        }
    }

    fn push_key(&mut self, key: &[u8]) {
        self.is_truncated |= key.len() > MAX_KEY_BYTES;
        text::name(&mut self.entries, &key[..key.len().min(MAX_KEY_BYTES)]);
    }
}

/// The first key after all that begin with `prefix`, if there is one.
fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}

/// Whether the rules of a plan record keys, and which key prefixes they match on.
#[derive(Debug, Default)]
pub(crate) struct KeyRequirements {
    /// Whether a rule has the level `keys`.
    pub(crate) is_listed: bool,
    /// Bit and bytes of each prefix, in the order of the rules.
    pub(crate) prefixes: Vec<(u64, Box<[u8]>)>,
    /// The bits of the prefixes whose rules record no keys.
    pub(crate) keyless_prefixes: u64,
}

impl KeyRequirements {
    pub(crate) fn needs_keys(&self) -> bool {
        self.is_listed || !self.prefixes.is_empty()
    }

    /// The bits of the prefixes that meet a condition.
    fn prefix_bits(&self, condition: impl Fn(&[u8]) -> bool) -> u64 {
        let found = self.prefixes.iter().filter(|(_, prefix)| condition(prefix));
        found.fold(0, |prefix_bits, (bit, _)| prefix_bits | bit)
    }

    /// Whether `span` must be left out of the record, because the first rule for it records no
    /// keys. The request can get a record with keys all the same, for its writes outside that
    /// rule's prefix, and that record must not reveal `span`.
    fn must_omit(&self, span: &KeySpan<'_>, written_outside: u64) -> bool {
        let first = self
            .prefixes
            .iter()
            .find(|(_, prefix)| span.touches(prefix));
        first.is_some_and(|(bit, prefix)| {
            bit & self.keyless_prefixes & written_outside != 0 && span.is_within(prefix)
        })
    }
}

impl Keys {
    /// No keys: the request has none, or the plan does not require them.
    pub const fn none() -> Self {
        Self(None)
    }

    pub(crate) fn render<'k>(
        requirements: &KeyRequirements,
        writes: impl IntoIterator<Item = KeySpan<'k>> + Clone,
        reads: impl IntoIterator<Item = KeySpan<'k>>,
    ) -> Self {
        let mut rendered = RenderedKeys::default();
        let RenderedKeys {
            full_lists,
            last,
            prefixes,
            written_outside,
        } = &mut rendered;
        let mut is_empty = true;
        // First find out which prefixes the writes touch or leave, because `must_omit` needs that.
        for span in writes.clone() {
            is_empty = false;
            *prefixes |= requirements.prefix_bits(|prefix| span.touches(prefix));
            *written_outside |= requirements.prefix_bits(|prefix| !span.is_within(prefix));
        }
        // List the writes, and start a new line whenever the list is full.
        for span in writes {
            if requirements.must_omit(&span, *written_outside) {
                last.is_truncated = true;
                continue;
            }
            if last.bytes() >= MAX_LIST_BYTES {
                if full_lists.len() + 1 == MAX_PARTS {
                    last.is_truncated = true;
                    break;
                }
                full_lists.push(std::mem::take(last));
            }
            last.push(requirements, span);
            last.writes += 1;
        }
        // Keys with a prefix that a rule names have a separate limit. Otherwise a client could hide
        // one behind many other keys.
        let mut prefixed_budget = ListBudget::default();
        let mut unprefixed_budget = ListBudget {
            ranges: 0,
            bytes: last.bytes(),
        };
        for span in reads {
            is_empty = false;
            let touched = requirements.prefix_bits(|prefix| span.touches(prefix));
            *prefixes |= touched;
            let budget = if touched == 0 {
                &mut unprefixed_budget
            } else {
                &mut prefixed_budget
            };
            if budget.is_exhausted() || requirements.must_omit(&span, *written_outside) {
                last.is_truncated = true;
                continue;
            }
            let before = last.bytes();
            last.push(requirements, span);
            budget.charge(last.bytes() - before);
        }
        Self((!is_empty).then(|| Box::new(rendered)))
    }

    pub(crate) fn prefixes(&self) -> u64 {
        self.0.as_ref().map_or(0, |rendered| rendered.prefixes)
    }

    /// Whether the request may write a key that lacks the prefix with this bit.
    pub(crate) fn writes_outside(&self, prefix: u64) -> bool {
        self.0
            .as_ref()
            .is_some_and(|rendered| rendered.written_outside & prefix != 0)
    }

    /// The number of lines of a record of this level.
    pub(crate) fn parts(&self, level: Level) -> usize {
        let listed = self.0.as_ref().filter(|_| level.has_keys());
        1 + listed.map_or(0, |rendered| rendered.full_lists.len())
    }

    fn list(&self, part: usize) -> Option<&KeyList> {
        let rendered = self.0.as_ref()?;
        Some(rendered.full_lists.get(part).unwrap_or(&rendered.last))
    }

    /// The keys of the first line.
    pub(crate) fn shown(&self, level: Level) -> Option<String> {
        let list = self.list(0).filter(|_| level.has_keys())?;
        Some(format!("[{}]", String::from_utf8_lossy(&list.entries)))
    }

    /// Writes the fields for one line of a record that has `parts` of them. The first `part` is 0.
    pub(crate) fn push_fields(&self, out: &mut Vec<u8>, level: Level, part: usize, parts: usize) {
        let Some(list) = self.list(part) else { return };
        if !level.has_keys() || list.entries.is_empty() {
            return;
        }
        out.extend_from_slice(br#","keys":["#);
        out.extend_from_slice(&list.entries);
        out.push(b']');
        if list.writes > 0 {
            out.extend_from_slice(br#","writes":"#);
            text::number(out, list.writes);
        }
        if list.is_truncated || parts < self.parts(level) {
            out.extend_from_slice(br#","keys_truncated":true"#);
        }
        if parts > 1 {
            out.extend_from_slice(format!(r#","part":{},"parts":{parts}"#, part + 1).as_bytes());
        }
    }
}

/// Counts entries and bytes against the limits of a record.
#[derive(Default)]
struct ListBudget {
    ranges: usize,
    bytes: usize,
}

impl ListBudget {
    fn is_exhausted(&self) -> bool {
        self.ranges >= MAX_RANGES || self.bytes >= MAX_LIST_BYTES
    }

    fn charge(&mut self, bytes: usize) {
        self.ranges += 1;
        self.bytes += bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use KeySpan::{From, Point, Span};

    fn fields(requirements: &KeyRequirements, spans: &[KeySpan<'_>]) -> String {
        let keys = Keys::render(requirements, [], spans.iter().copied());
        let mut out = Vec::new();
        keys.push_fields(&mut out, Level::Keys, 0, 1);
        String::from_utf8(out).unwrap()
    }

    fn listed() -> KeyRequirements {
        KeyRequirements {
            is_listed: true,
            ..KeyRequirements::default()
        }
    }

    #[test]
    fn a_key_renders_as_one_element_and_a_range_as_two() {
        let spans = [Point(b"a"), Span(b"a", b"b"), From(b"\0")];
        assert_eq!(
            fields(&listed(), &spans),
            r#","keys":[["a"],["a","b"],[{"b64":"AA=="},null]]"#
        );
        assert_eq!(fields(&listed(), &[]), "");
        assert_eq!(fields(&KeyRequirements::default(), &spans), "");
    }

    #[test]
    fn many_ranges_and_long_keys_are_truncated() {
        let text = fields(&listed(), &[Point(b"k"); MAX_RANGES + 1]);
        assert_eq!(text.matches(r#"["k"]"#).count(), MAX_RANGES, "{text}");
        assert!(text.ends_with(r#","keys_truncated":true"#), "{text}");
        let text = fields(&listed(), &[Point(&[b'x'; 1025])]);
        assert_eq!(text.matches('x').count(), 1024, "{text}");
        assert!(text.ends_with(r#","keys_truncated":true"#), "{text}");
        let text = fields(&listed(), &[Point(&[b'x'; 1024]); 16]);
        assert!(!text.contains("truncated"), "{text}");
        let text = fields(&listed(), &[Point(&[b'x'; 1024]); MAX_RANGES]);
        assert!(text.len() < MAX_LIST_BYTES + 2 * MAX_KEY_BYTES, "{text}");
        assert!(text.ends_with(r#","keys_truncated":true"#), "{text}");
    }

    #[test]
    fn a_range_with_truncated_ends_still_contains_its_keys() {
        let text = fields(&listed(), &[Span(&[b'x'; 1025], &[b'x'; 1026])]);
        assert!(
            text.contains(r#"xx","xx"#) && text.contains(r#"xy"]]"#),
            "{text}"
        );
        let text = fields(&listed(), &[Span(b"a", &[0xff; 1025])]);
        assert!(text.contains(r#"["a",null]"#), "{text}");
    }

    #[test]
    fn prefixes_are_found_in_every_span() {
        let prefix = b"/s/";
        for span in [
            Point(b"/s/"),
            Point(b"/s/x"),
            Span(b"/s/a", b"/s/b"),
            Span(b"/", b"/s/a"),
            Span(b"/s/zz", b"/t"),
            Span(b"", b"z"),
            From(b""),
            From(b"/s/zz"),
        ] {
            assert!(span.touches(prefix), "{span:?}");
        }
        for span in [
            Point(b"/s"),
            Span(b"/", b"/s/"),
            Span(b"/s0", b"/t"),
            Span(b"/s/b", b"/s/a"),
            From(b"/s0"),
        ] {
            assert!(!span.touches(prefix), "{span:?}");
        }
        let requirements = KeyRequirements {
            prefixes: vec![(4, prefix.as_slice().into())],
            ..KeyRequirements::default()
        };
        // More ranges in front than a record can hold.
        let mut spans = vec![Point(b"other".as_slice()); 2 * MAX_RANGES];
        assert_eq!(Keys::render(&requirements, [], spans.clone()).prefixes(), 0);
        spans.push(Point(b"/s/x"));
        assert_eq!(Keys::render(&requirements, [], spans.clone()).prefixes(), 4);
        let shown = fields(
            &KeyRequirements {
                is_listed: true,
                ..requirements
            },
            &spans,
        );
        assert!(shown.contains("/s/x"), "{shown}");
    }
}
