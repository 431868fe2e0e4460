//! Key ranges. Authorization and execution use the same type: CVE-2026-73499 was caused by two
//! different ones.

use bytes::Bytes;
use std::ops::Bound;

/// The keys of a request. Created once, when the wire request is converted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRange {
    /// One key.
    Point(Bytes),
    /// `start <= key < end`. Empty if `end <= start`.
    Span {
        /// First key of the range.
        start: Bytes,
        /// First key after the range.
        end: Bytes,
    },
    /// All keys from this one on.
    From(Bytes),
    /// All keys.
    All,
}

/// The range end that stands for no upper bound.
const UNBOUNDED_END: &[u8] = &[0];

impl KeyRange {
    /// Converts etcd's `(key, range_end)` pair. Without an end it is a single key. The end `\0`
    /// means no upper bound, and `\0` with the end `\0` means all keys.
    pub fn from_pair(key: Bytes, range_end: Bytes) -> KeyRange {
        if range_end.is_empty() {
            KeyRange::Point(key)
        } else if range_end != UNBOUNDED_END {
            KeyRange::Span {
                start: key,
                end: range_end,
            }
        } else if key.is_empty() || key == UNBOUNDED_END {
            KeyRange::All
        } else {
            KeyRange::From(key)
        }
    }

    /// Converts the range to etcd's pair. [`KeyRange::from_pair`] is the inverse.
    pub fn to_pair(&self) -> (Bytes, Bytes) {
        match self {
            KeyRange::Point(key) => (key.clone(), Bytes::new()),
            KeyRange::Span { start, end } => (start.clone(), end.clone()),
            KeyRange::From(start) => (start.clone(), Bytes::from_static(UNBOUNDED_END)),
            KeyRange::All => (
                Bytes::from_static(UNBOUNDED_END),
                Bytes::from_static(UNBOUNDED_END),
            ),
        }
    }

    /// The range as bounds for an ordered map. For an empty range, the start may be after the end.
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        match self {
            KeyRange::Point(key) => (Bound::Included(key), Bound::Included(key)),
            KeyRange::Span { start, end } => (Bound::Included(start), Bound::Excluded(end)),
            KeyRange::From(start) => (Bound::Included(start), Bound::Unbounded),
            KeyRange::All => (Bound::Unbounded, Bound::Unbounded),
        }
    }

    /// Whether the range contains no key.
    pub fn is_empty(&self) -> bool {
        matches!(self, KeyRange::Span { start, end } if end <= start)
    }

    /// Whether the range contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeyRange::Point(point) => point == key,
            KeyRange::Span { start, end } => start <= key && key < end,
            KeyRange::From(start) => start <= key,
            KeyRange::All => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(key: &'static str, end: &'static str, inside: &[&str], outside: &[&str]) {
        let range = KeyRange::from_pair(key.into(), end.into());
        for k in inside {
            assert!(range.contains(k.as_bytes()), "{range:?} must hold {k:?}");
        }
        for k in outside {
            assert!(
                !range.contains(k.as_bytes()),
                "{range:?} must not hold {k:?}"
            );
        }
        let (key, end) = range.to_pair();
        assert_eq!(KeyRange::from_pair(key, end), range);
    }

    #[test]
    fn key_and_range_end_select_the_same_keys_as_in_etcd() {
        check("a", "", &["a"], &["", "a\0", "b"]);
        check("a", "c", &["a", "b", "b\u{ff}"], &["c", "A"]);
        check("b", "\0", &["b", "c", "zzz"], &["a", ""]);
        check("\0", "\0", &["", "\0", "z"], &[]);
        check("b", "a", &[], &["a", "b"]);
    }

    #[test]
    fn a_range_is_empty_only_if_its_end_is_not_after_its_start() {
        assert!(KeyRange::from_pair("b".into(), "b".into()).is_empty());
        assert!(!KeyRange::from_pair("b".into(), "".into()).is_empty());
        assert!(!KeyRange::from_pair("b".into(), "\0".into()).is_empty());
    }
}
