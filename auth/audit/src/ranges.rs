//! Renders the keys of a request when it arrives, within fixed limits, for its later record.

use aws_lc_rs::hmac;

use crate::{hex, text};

/// Maximum ranges in one record: the default limit of operations in a transaction.
const MAX_RANGES: usize = 128;
/// Maximum bytes of the key list. The last entry may exceed it. A record with two such lists must
/// fit into a UDP datagram: otherwise one request could make a syslog sink fail.
const MAX_LIST_BYTES: usize = 20 << 10;
/// Maximum bytes of one key in a record.
const MAX_KEY_BYTES: usize = 1024;
/// Bytes of a hashed key: long enough to avoid collisions, short enough to read.
pub(crate) const HASH_BYTES: usize = 16;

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
pub struct Keys(Option<Box<Rendered>>);

#[derive(Clone, Debug, Default)]
struct Rendered {
    /// The list for records of level `keys`; empty if no rule requires it.
    plain: Vec<u8>,
    /// The list for records of level `keys_hashed`.
    hashed: Vec<u8>,
    /// One bit for each key prefix of the rules that the request touches.
    prefixes: u64,
    is_truncated: bool,
}

/// The list of a request's keys in JSON, as its audit record has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShownKeys {
    /// The field `keys`.
    Plain(String),
    /// The field `keys_hashed`.
    Hashed(String),
}

/// What the rules require of keys.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    pub(crate) plain: bool,
    pub(crate) hashed: bool,
    /// Bit and bytes of each prefix.
    pub(crate) prefixes: Vec<(u64, Box<[u8]>)>,
}

impl Wanted {
    pub(crate) fn is_anything(&self) -> bool {
        self.plain || self.hashed || !self.prefixes.is_empty()
    }
}

impl Keys {
    /// No keys: the request has none, or the plan does not require them.
    pub const fn none() -> Self {
        Self(None)
    }

    pub(crate) fn render<'k>(
        wanted: &Wanted,
        hash_key: &hmac::Key,
        spans: impl IntoIterator<Item = KeySpan<'k>>,
    ) -> Self {
        let mut rendered = Rendered::default();
        let mut is_empty = true;
        // Keys with a prefix that a rule names have a separate limit. Otherwise a client could hide
        // one behind many other keys.
        let (mut named, mut others) = (Allowance::default(), Allowance::default());
        for span in spans {
            is_empty = false;
            let touched = wanted.prefixes.iter();
            let touched = touched.filter(|(_, prefix)| span.touches(prefix));
            let touched = touched.fold(0, |bits, (bit, _)| bits | bit);
            rendered.prefixes |= touched;
            let allowance = if touched == 0 {
                &mut others
            } else {
                &mut named
            };
            if allowance.is_used_up() {
                rendered.is_truncated = true;
                continue;
            }
            let before = rendered.plain.len().max(rendered.hashed.len());
            if wanted.plain {
                let is_truncated = &mut rendered.is_truncated;
                push_span(&mut rendered.plain, &span, |out, key| {
                    *is_truncated |= key.len() > MAX_KEY_BYTES;
                    text::name(out, &key[..key.len().min(MAX_KEY_BYTES)]);
                });
            }
            if wanted.hashed {
                push_span(&mut rendered.hashed, &span, |out, key| {
                    let tag = hmac::sign(hash_key, key);
                    out.push(b'"');
                    hex::push(out, &tag.as_ref()[..HASH_BYTES]);
                    out.push(b'"');
                });
            }
            let after = rendered.plain.len().max(rendered.hashed.len());
            allowance.use_up(after - before);
        }
        if is_empty {
            return Self(None);
        }
        for list in [&mut rendered.plain, &mut rendered.hashed] {
            if !list.is_empty() {
                list.push(b']');
            }
        }
        Self(Some(Box::new(rendered)))
    }

    pub(crate) fn prefixes(&self) -> u64 {
        self.0.as_ref().map_or(0, |rendered| rendered.prefixes)
    }

    pub(crate) fn shown(&self, level: crate::Level) -> Option<ShownKeys> {
        let rendered = self.0.as_ref()?;
        let text = |list| String::from_utf8_lossy(list).into_owned();
        match level {
            crate::Level::Keys => Some(ShownKeys::Plain(text(&rendered.plain))),
            crate::Level::KeysHashed => Some(ShownKeys::Hashed(text(&rendered.hashed))),
            crate::Level::Metadata | crate::Level::None => None,
        }
    }

    /// Writes the fields of a record of level `keys`.
    pub(crate) fn push_plain(&self, out: &mut Vec<u8>) {
        if let Some(rendered) = &self.0 {
            push_field(out, br#","keys":"#, &rendered.plain, rendered.is_truncated);
        }
    }

    /// Writes the fields of a record of level `keys_hashed`.
    pub(crate) fn push_hashed(&self, out: &mut Vec<u8>) {
        if let Some(rendered) = &self.0 {
            let name = br#","keys_hashed":"#;
            push_field(out, name, &rendered.hashed, rendered.is_truncated);
        }
    }
}

/// Counts entries and bytes against the limits of a record.
#[derive(Default)]
struct Allowance {
    ranges: usize,
    bytes: usize,
}

impl Allowance {
    fn is_used_up(&self) -> bool {
        self.ranges >= MAX_RANGES || self.bytes >= MAX_LIST_BYTES
    }

    fn use_up(&mut self, bytes: usize) {
        self.ranges += 1;
        self.bytes += bytes;
    }
}

fn push_field(out: &mut Vec<u8>, name: &[u8], list: &[u8], is_truncated: bool) {
    if !list.is_empty() {
        out.extend_from_slice(name);
        out.extend_from_slice(list);
        if is_truncated {
            out.extend_from_slice(br#","keys_truncated":true"#);
        }
    }
}

fn push_span(out: &mut Vec<u8>, span: &KeySpan<'_>, mut push: impl FnMut(&mut Vec<u8>, &[u8])) {
    out.extend_from_slice(if out.is_empty() { b"[[" } else { b",[" });
    match *span {
        KeySpan::Point(key) => push(out, key),
        KeySpan::Span(start, end) => {
            push(out, start);
            out.push(b',');
            push(out, end);
        }
        KeySpan::From(start) => {
            push(out, start);
            out.extend_from_slice(b",null");
        }
    }
    out.push(b']');
}

#[cfg(test)]
mod tests {
    use super::*;
    use KeySpan::{From, Point, Span};

    fn key(secret: u8) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &[secret; 32])
    }

    fn fields(wanted: &Wanted, spans: &[KeySpan<'_>]) -> String {
        let keys = Keys::render(wanted, &key(1), spans.iter().copied());
        let mut out = Vec::new();
        keys.push_plain(&mut out);
        keys.push_hashed(&mut out);
        String::from_utf8(out).unwrap()
    }

    fn plain() -> Wanted {
        Wanted {
            plain: true,
            ..Wanted::default()
        }
    }

    #[test]
    fn spans_are_lists_of_one_or_two() {
        let spans = [Point(b"a"), Span(b"a", b"b"), From(b"\0")];
        assert_eq!(
            fields(&plain(), &spans),
            r#","keys":[["a"],["a","b"],[{"b64":"AA=="},null]]"#
        );
        assert_eq!(fields(&plain(), &[]), "");
        assert_eq!(fields(&Wanted::default(), &spans), "");
    }

    #[test]
    fn many_ranges_and_long_keys_are_truncated() {
        let text = fields(&plain(), &[Point(b"k"); MAX_RANGES + 1]);
        assert_eq!(text.matches(r#"["k"]"#).count(), MAX_RANGES, "{text}");
        assert!(text.ends_with(r#","keys_truncated":true"#), "{text}");
        let text = fields(&plain(), &[Point(&[b'x'; 1025])]);
        assert_eq!(text.matches('x').count(), 1024, "{text}");
        assert!(text.ends_with(r#","keys_truncated":true"#), "{text}");
        let text = fields(&plain(), &[Point(&[b'x'; 1024]); 16]);
        assert!(!text.contains("truncated"), "{text}");
        let text = fields(&plain(), &[Point(&[b'x'; 1024]); MAX_RANGES]);
        assert!(text.len() < MAX_LIST_BYTES + 2 * MAX_KEY_BYTES, "{text}");
        assert!(text.ends_with(r#","keys_truncated":true"#), "{text}");
    }

    #[test]
    fn hashes_depend_on_the_whole_key_and_on_the_nodes_secret() {
        let wanted = Wanted {
            hashed: true,
            ..Wanted::default()
        };
        let of = |secret: u8, bytes: &[u8]| {
            let keys = Keys::render(&wanted, &key(secret), [Point(bytes)]);
            let mut out = Vec::new();
            keys.push_hashed(&mut out);
            String::from_utf8(out).unwrap()
        };
        let long = vec![b'x'; 2000];
        let mut other = long.clone();
        other[1999] = b'y';
        assert_eq!(of(1, &long), of(1, &long));
        assert_ne!(of(1, &long), of(1, &other));
        assert_ne!(of(1, &long), of(2, &long));
        assert_eq!(
            of(1, b"a").len(),
            r#","keys_hashed":[[""]]"#.len() + 2 * HASH_BYTES
        );
        assert!(!of(1, &long).contains('x'));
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
        let wanted = Wanted {
            prefixes: vec![(4, prefix.as_slice().into())],
            ..Wanted::default()
        };
        // More ranges in front than a record can hold.
        let mut spans = vec![Point(b"other".as_slice()); 2 * MAX_RANGES];
        assert_eq!(Keys::render(&wanted, &key(1), spans.clone()).prefixes(), 0);
        spans.push(Point(b"/s/x"));
        assert_eq!(Keys::render(&wanted, &key(1), spans.clone()).prefixes(), 4);
        let shown = fields(
            &Wanted {
                plain: true,
                ..wanted
            },
            &spans,
        );
        assert!(shown.contains("/s/x"), "{shown}");
    }
}
