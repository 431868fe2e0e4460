//! Ranges of keys.

use bytes::Bytes;

/// The keys from `start` up to, but without, `end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeySpan {
    pub(crate) start: Vec<u8>,
    /// `None`: no upper bound.
    pub(crate) end: Option<Vec<u8>>,
}

/// The first key after all keys with this prefix, if there is one.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// The first key after this one.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// The longest common prefix of two keys.
pub(crate) fn common_prefix<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    &one[..one.iter().zip(other).take_while(|(a, b)| a == b).count()]
}

impl KeySpan {
    pub(crate) fn prefix(prefix: &[u8]) -> Self {
        Self {
            start: prefix.to_vec(),
            end: prefix_end(prefix),
        }
    }

    pub(crate) fn key(key: &[u8]) -> Self {
        Self::from_wire(key, b"")
    }

    /// Reads etcd's form: no end is one key, and a zero byte is no bound.
    pub(crate) fn from_wire(key: &[u8], range_end: &[u8]) -> Self {
        let (start, end) = match (key, range_end) {
            (_, []) => (key, Some(successor(key))),
            ([0], [0]) => (&[][..], None),
            (_, [0]) => (key, None),
            _ => (key, Some(range_end.to_vec())),
        };
        Self {
            start: start.to_vec(),
            end,
        }
    }

    /// The key and the range end of a request.
    pub(crate) fn to_wire(&self) -> (Bytes, Bytes) {
        let zero = || Bytes::from_static(&[0]);
        let key = match self.start.is_empty() {
            true => zero(),
            false => self.start.clone().into(),
        };
        match &self.end {
            _ if self.is_key() => (key, Bytes::new()),
            Some(end) => (key, end.clone().into()),
            None => (key, zero()),
        }
    }

    pub(crate) fn is_key(&self) -> bool {
        self.end == Some(successor(&self.start))
    }

    pub(crate) fn is_prefix(&self) -> bool {
        self.end == prefix_end(&self.start)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.start.as_slice() <= key && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// The keys that are in both ranges, if there are any.
    pub(crate) fn intersect(&self, other: &Self) -> Option<Self> {
        let both = Self {
            start: (&self.start).max(&other.start).clone(),
            end: self.end.iter().chain(&other.end).min().cloned(),
        };
        both.contains(&both.start).then_some(both)
    }

    /// A prefix that all keys of the range share.
    pub(crate) fn stem(&self) -> &[u8] {
        match &self.end {
            _ if self.is_prefix() => &self.start,
            Some(end) => common_prefix(&self.start, end),
            None => &[],
        }
    }
}

/// The same keys as sorted ranges that do not touch each other.
pub(crate) fn merge(mut spans: Vec<KeySpan>) -> Vec<KeySpan> {
    // Drop empty ranges.
    spans.retain(|span| span.contains(&span.start));
    spans.sort_by(|a, b| a.start.cmp(&b.start));
    let mut merged: Vec<KeySpan> = Vec::new();
    for span in spans {
        match merged.last_mut() {
            Some(last) if last.end.as_ref().is_none_or(|end| span.start <= *end) => {
                last.end = last.end.take().zip(span.end).map(|(a, b)| a.max(b));
            }
            _ => merged.push(span),
        }
    }
    merged
}
