//! The key ranges that permissions cover: sorted sets of disjoint intervals, one for reading and
//! one for writing.
//!
//! Keys are byte strings in lexical order, so no key lies between `k` and `k\0`. A single key is
//! therefore the interval `[k, k\0)`, and adjacent intervals are merged. A range is covered exactly
//! if one merged interval contains all of it: every gap contains at least one key, namely its lower
//! bound.

use crate::permission::{Permission, PermissionKind};
use crate::{KeyRange, Verb};
use bytes::Bytes;
use std::ops::Bound;

/// The smallest key. The empty string is not a valid key.
const MIN_KEY: &[u8] = &[0];

/// Lower bound inclusive, upper bound exclusive; no upper bound means unbounded. Never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Interval {
    lower: Bytes,
    upper: Option<Bytes>,
}

impl Interval {
    /// The interval with the same keys; `None` for an empty range.
    fn of(keys: &KeyRange) -> Option<Interval> {
        let (lower, upper) = match keys {
            KeyRange::Point(key) => {
                let mut after = Vec::with_capacity(key.len() + 1);
                after.extend_from_slice(key);
                after.push(0);
                (key.clone(), Some(Bytes::from(after)))
            }
            KeyRange::Span { start, end } if start < end => (start.clone(), Some(end.clone())),
            KeyRange::Span { .. } => return None,
            KeyRange::From(start) => (start.clone(), None),
            KeyRange::All => (Bytes::new(), None),
        };
        Some(Interval { lower, upper })
    }

    /// The inverse of [`Interval::of`]: `[k, k\0)` becomes the single key `k` again.
    fn into_keys(self) -> KeyRange {
        let end = match self.upper {
            Some(upper) if upper.strip_suffix(&[0]) == Some(&self.lower) => Bytes::new(),
            Some(upper) => upper,
            None => Bytes::from_static(&[0]),
        };
        KeyRange::from_pair(self.lower, end)
    }
}

/// Whether `upper` is at or after `end`. `None` is infinite for both.
fn reaches(upper: Option<&Bytes>, end: Option<&[u8]>) -> bool {
    match (upper, end) {
        (None, _) => true,
        (Some(_), None) => false,
        (Some(upper), Some(end)) => end <= &upper[..],
    }
}

/// A union of intervals, merged and sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct IntervalSet {
    merged: Vec<Interval>,
}

impl IntervalSet {
    fn of(mut intervals: Vec<Interval>) -> IntervalSet {
        intervals.sort_by(|a, b| a.lower.cmp(&b.lower));
        let mut merged: Vec<Interval> = Vec::new();
        for next in intervals {
            match merged.last_mut() {
                Some(last) if reaches(last.upper.as_ref(), Some(&next.lower)) => {
                    if !reaches(last.upper.as_ref(), next.upper.as_deref()) {
                        last.upper = next.upper;
                    }
                }
                _ => merged.push(next),
            }
        }
        merged.shrink_to_fit();
        IntervalSet { merged }
    }

    /// Whether the union contains every key of `keys`.
    fn covers(&self, keys: &KeyRange) -> bool {
        match keys {
            KeyRange::Point(key) => self
                .last_starting_by(key)
                .is_some_and(|interval| interval.upper.as_ref().is_none_or(|upper| key < upper)),
            KeyRange::Span { start, end } => {
                end <= start
                    || self
                        .last_starting_by(start)
                        .is_some_and(|interval| reaches(interval.upper.as_ref(), Some(end)))
            }
            KeyRange::From(start) => self.covers_all_from(start),
            KeyRange::All => self.covers_all_from(MIN_KEY),
        }
    }

    /// The intervals that have a key of `requested`.
    fn overlapping<'a>(&'a self, requested: &'a Interval) -> impl Iterator<Item = &'a Interval> {
        let ends_before = |interval: &Interval| {
            interval
                .upper
                .as_ref()
                .is_some_and(|upper| *upper <= requested.lower)
        };
        let rest = &self.merged[self.merged.partition_point(ends_before)..];
        rest.iter().take_while(|interval| {
            requested
                .upper
                .as_ref()
                .is_none_or(|upper| interval.lower < *upper)
        })
    }

    fn covers_all_from(&self, start: &[u8]) -> bool {
        self.last_starting_by(start)
            .is_some_and(|interval| interval.upper.is_none())
    }

    /// The last interval that starts at or before `key`: the only one that can contain it.
    fn last_starting_by(&self, key: &[u8]) -> Option<&Interval> {
        let after = self
            .merged
            .partition_point(|interval| interval.lower[..] <= *key);
        self.merged[..after].last()
    }
}

/// The union of the permissions of a user, a role or several roles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grants {
    root: bool,
    read: IntervalSet,
    write: IntervalSet,
}

impl Grants {
    /// The grants of the role `root`: all keys.
    pub(crate) fn root() -> Grants {
        Grants {
            root: true,
            ..Grants::default()
        }
    }

    pub(crate) fn of_permissions<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Grants {
        let (mut read, mut write) = (Vec::new(), Vec::new());
        for permission in permissions {
            let Some(interval) = Interval::of(&permission.keys) else {
                continue;
            };
            match permission.kind {
                PermissionKind::Read => read.push(interval),
                PermissionKind::Write => write.push(interval),
                PermissionKind::ReadWrite => {
                    read.push(interval.clone());
                    write.push(interval);
                }
            }
        }
        Grants {
            root: false,
            read: IntervalSet::of(read),
            write: IntervalSet::of(write),
        }
    }

    /// The union of all `parts`. It can cover ranges that no single part covers.
    pub(crate) fn union<'a>(parts: impl Iterator<Item = &'a Grants>) -> Grants {
        let (mut root, mut read, mut write) = (false, Vec::new(), Vec::new());
        for part in parts {
            root |= part.root;
            read.extend_from_slice(&part.read.merged);
            write.extend_from_slice(&part.write.merged);
        }
        Grants {
            root,
            read: IntervalSet::of(read),
            write: IntervalSet::of(write),
        }
    }

    /// Whether `verb` is granted on every key of `keys`. An empty range is always granted.
    pub fn allows(&self, verb: Verb, keys: &KeyRange) -> bool {
        self.root || self.ranges(verb).covers(keys)
    }

    fn ranges(&self, verb: Verb) -> &IntervalSet {
        match verb {
            Verb::Read => &self.read,
            Verb::Write => &self.write,
        }
    }

    /// Whether `verb` is granted on any key of `keys`.
    pub(crate) fn overlaps(&self, verb: Verb, keys: &KeyRange) -> bool {
        match keys {
            KeyRange::Point(_) => self.allows(verb, keys),
            _ => Interval::of(keys).is_some_and(|requested| {
                self.root || self.ranges(verb).overlapping(&requested).next().is_some()
            }),
        }
    }

    /// The parts of `keys` on which `verb` is not granted, ascending.
    pub(crate) fn uncovered(&self, verb: Verb, keys: &KeyRange) -> Vec<KeyRange> {
        let mut gaps = Vec::new();
        let Some(requested) = Interval::of(keys).filter(|_| !self.root) else {
            return gaps;
        };
        // Walk through the granted intervals. `lower` is the first key that is not yet classified.
        let mut lower = requested.lower.clone().max(Bytes::from_static(MIN_KEY));
        for granted in self.ranges(verb).overlapping(&requested) {
            if lower < granted.lower {
                let upper = Some(granted.lower.clone());
                gaps.push(Interval { lower, upper }.into_keys());
            }
            match &granted.upper {
                Some(upper) if !reaches(Some(upper), requested.upper.as_deref()) => {
                    lower = upper.clone()
                }
                _ => return gaps,
            }
        }
        gaps.push(Interval { lower, ..requested }.into_keys());
        gaps
    }

    /// The end of the granted interval that contains `key`; `None` if no interval contains it.
    pub(crate) fn granted_until(&self, verb: Verb, key: &[u8]) -> Option<Bound<&[u8]>> {
        if self.root {
            return Some(Bound::Unbounded);
        }
        match self.ranges(verb).last_starting_by(key)?.upper.as_deref() {
            Some(upper) => (key < upper).then_some(Bound::Excluded(upper)),
            None => Some(Bound::Unbounded),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, end: &'static str) -> KeyRange {
        KeyRange::from_pair(key.into(), end.into())
    }

    /// Asserts which ranges the `granted` read permissions cover, and which they do not. Each range
    /// is etcd's pair of key and range end.
    #[track_caller]
    fn check(
        granted: &[(&'static str, &'static str)],
        covered: &[(&'static str, &'static str)],
        refused: &[(&'static str, &'static str)],
    ) {
        let permissions: Vec<Permission> = granted
            .iter()
            .map(|&(key, end)| Permission {
                keys: range(key, end),
                kind: PermissionKind::Read,
            })
            .collect();
        let grants = Grants::of_permissions(permissions.iter());
        for &(key, end) in covered {
            assert!(
                grants.allows(Verb::Read, &range(key, end)),
                "{key:?} {end:?}"
            );
            assert!(!grants.allows(Verb::Write, &range(key, end)) || range(key, end).is_empty());
        }
        for &(key, end) in refused {
            assert!(
                !grants.allows(Verb::Read, &range(key, end)),
                "{key:?} {end:?}"
            );
        }
    }

    #[test]
    fn a_grant_of_one_key_covers_no_other_key() {
        check(
            &[("a", "")],
            &[("a", ""), ("a", "a\0"), ("z", "b")],
            &[("a", "b"), ("a\0", ""), ("a", "\0"), ("\0", "\0"), ("", "")],
        );
    }

    #[test]
    fn adjacent_and_overlapping_grants_are_merged() {
        check(
            &[("c", "d"), ("a", "b"), ("b", "c"), ("a", "bb")],
            &[("a", "d"), ("a", "c"), ("bz", "cz")],
            &[("a", "d\0"), ("A", "b"), ("d", ""), ("a", "\0")],
        );
        check(&[("a", ""), ("a\0", "")], &[("a", "a\0\0")], &[("a", "b")]);
        check(&[("a", "b"), ("b\0", "c")], &[("a", "b")], &[("a", "c")]);
    }

    #[test]
    fn an_inner_grant_does_not_shorten_the_outer() {
        check(&[("a", "z"), ("b", "c")], &[("a", "z")], &[]);
        check(&[("a", "\0"), ("b", "c")], &[("b", "\0"), ("a", "\0")], &[]);
    }

    #[test]
    fn an_unbounded_range_needs_an_unbounded_grant() {
        check(&[("\0", "\0")], &[("\0", "\0"), ("a", "\0"), ("", "")], &[]);
        check(
            &[("\0", "a"), ("a", "\u{ff}\u{ff}")],
            &[],
            &[("\0", "\0"), ("a", "\0")],
        );
        check(&[("\0", "a"), ("a", "\0")], &[("\0", "\0")], &[]);
    }
}
