//! The keys of one tree node, packed into one buffer.
//!
//! There is no allocation, pointer or reference count per key. This takes 30 bytes less than a
//! shared slice for each key. A search touches only a few neighbouring cache lines. The copies of a
//! node share the buffer until one of them gains or loses a key, so a delete copies no keys.

use super::history::size_class;
use super::node::{INNER_MAX, LEAF_MAX};
use super::prune::UNDERFULL_DIVISOR;
use crate::tombstones::SharedKey;
use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

/// Longer keys are stored outside the buffer and shared. So copying a node costs a bounded number
/// of bytes, however long the clients' keys are. It also keeps every offset within `u16`.
pub(super) const PACKED_BYTES_MAX: usize = 256;

/// A node holds one key more than its maximum before it is split, and a quarter more while it is
/// merged with a small neighbour.
pub(super) const CAPACITY: usize = 80;
const _: () = assert!(
    LEAF_MAX + LEAF_MAX / UNDERFULL_DIVISOR <= CAPACITY
        && INNER_MAX + INNER_MAX / UNDERFULL_DIVISOR <= CAPACITY
);
const _: () = assert!(CAPACITY * PACKED_BYTES_MAX <= u16::MAX as usize);

/// Keys in ascending order, addressed by position.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    len: usize,
    /// Where each key ends in `bytes`. A long key is empty here. Stored inline, because a search
    /// would otherwise wait for one more cache line.
    ends: [u16; CAPACITY],
    /// The keys, and then unused room.
    bytes: Arc<[u8]>,
    /// Long keys with their positions, ascending.
    long: Vec<(u16, Arc<[u8]>)>,
}

impl Default for Keys {
    fn default() -> Keys {
        Keys {
            len: 0,
            ends: [0; CAPACITY],
            bytes: Arc::default(),
            long: Vec::new(),
        }
    }
}

impl Keys {
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, position: usize) -> &[u8] {
        match self.long_at(position) {
            Some(key) => key,
            None => &self.bytes[self.packed(position)],
        }
    }

    pub(super) fn shared(&self, position: usize) -> SharedKey {
        if let Some(key) = self.long_at(position) {
            return SharedKey::whole(key.clone());
        }
        SharedKey {
            buffer: self.bytes.clone(),
            range: self.start(position) as u32..self.ends[position].into(),
        }
    }

    /// The part of the buffer that has keys.
    fn used(&self) -> &[u8] {
        &self.bytes[..self.start(self.len)]
    }

    #[inline]
    fn long_at(&self, position: usize) -> Option<&Arc<[u8]>> {
        if self.long.is_empty() {
            return None;
        }
        let found = (self.long).binary_search_by_key(&position, |(other, _)| usize::from(*other));
        Some(&self.long[found.ok()?].1)
    }

    fn packed(&self, position: usize) -> Range<usize> {
        self.start(position)..usize::from(self.ends[position])
    }

    /// Where the key at `position` starts in the buffer, or would start if it were inserted there.
    fn start(&self, position: usize) -> usize {
        position
            .checked_sub(1)
            .map_or(0, |before| usize::from(self.ends[before]))
    }

    /// The position of `key`, or the position at which it would be inserted.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        preload(&self.ends);
        preload(self.used());
        let (mut low, mut high) = (0, self.len);
        while low < high {
            let middle = low.midpoint(high);
            match self.get(middle).cmp(key) {
                Ordering::Less => low = middle + 1,
                Ordering::Greater => high = middle,
                Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }

    pub(super) fn insert(&mut self, position: usize, key: &[u8]) {
        let packed = if key.len() > PACKED_BYTES_MAX {
            &[][..]
        } else {
            key
        };
        let start = self.start(position);
        let used = self.start(self.len);
        match Arc::get_mut(&mut self.bytes).filter(|bytes| used + packed.len() <= bytes.len()) {
            Some(bytes) => {
                bytes.copy_within(start..used, start + packed.len());
                bytes[start..][..packed.len()].copy_from_slice(packed);
            }
            None => self.bytes = joined(&[&self.bytes[..start], packed, &self.bytes[start..used]]),
        }
        self.ends.copy_within(position..self.len, position + 1);
        self.len += 1;
        self.ends[position] = start as u16;
        for end in &mut self.ends[position..self.len] {
            *end += packed.len() as u16;
        }
        for (other, _) in &mut self.long {
            if usize::from(*other) >= position {
                *other += 1;
            }
        }
        if key.len() > PACKED_BYTES_MAX {
            let at = self
                .long
                .partition_point(|(other, _)| usize::from(*other) < position);
            self.long.insert(at, (position as u16, key.into()));
        }
    }

    pub(super) fn push(&mut self, key: &[u8]) {
        self.insert(self.len, key);
    }

    pub(super) fn remove(&mut self, position: usize) {
        let packed = self.packed(position);
        let rest = packed.end..self.start(self.len);
        Arc::make_mut(&mut self.bytes).copy_within(rest, packed.start);
        self.ends.copy_within(position + 1..self.len, position);
        self.len -= 1;
        for end in &mut self.ends[position..self.len] {
            *end -= packed.len() as u16;
        }
        self.long
            .retain(|(other, _)| usize::from(*other) != position);
        for (other, _) in &mut self.long {
            if usize::from(*other) > position {
                *other -= 1;
            }
        }
    }

    /// Splits off the keys from `position` on.
    pub(super) fn split_off(&mut self, position: usize) -> Keys {
        let start = self.start(position);
        let mut right = Keys {
            len: self.len - position,
            ..Keys::default()
        };
        for (end, ours) in right.ends.iter_mut().zip(&self.ends[position..self.len]) {
            *end = ours - start as u16;
        }
        right.bytes = joined(&[&self.used()[start..]]);
        right.long = self.long.split_off(
            self.long
                .partition_point(|(other, _)| usize::from(*other) < position),
        );
        for (other, _) in &mut right.long {
            *other -= position as u16;
        }
        self.len = position;
        self.bytes = joined(&[self.used()]);
        right
    }

    /// Moves all keys of `other`, which follow these, to the end.
    pub(super) fn append(&mut self, other: &mut Keys) {
        let (base, count) = (self.used().len() as u16, self.len as u16);
        self.bytes = joined(&[self.used(), other.used()]);
        for (end, theirs) in self.ends[self.len..]
            .iter_mut()
            .zip(&other.ends[..other.len])
        {
            *end = base + theirs;
        }
        self.len += other.len;
        other.len = 0;
        self.long.extend(
            other
                .long
                .drain(..)
                .map(|(position, key)| (count + position, key)),
        );
    }
}

/// A buffer that begins with these parts, and fills a size class of the allocator. Doubling would
/// waste a quarter of it on average.
fn joined(parts: &[&[u8]]) -> Arc<[u8]> {
    const COUNTERS_BYTES: usize = 2 * size_of::<usize>();
    let used: usize = parts.iter().map(|part| part.len()).sum();
    let length = size_class(COUNTERS_BYTES + used) - COUNTERS_BYTES;
    let mut buffer: Arc<[u8]> = std::iter::repeat_n(0, length).collect();
    let mut rest = Arc::make_mut(&mut buffer);
    for part in parts {
        let (head, tail) = rest.split_at_mut(part.len());
        head.copy_from_slice(part);
        rest = tail;
    }
    buffer
}

/// Reads one item of each cache line, unless there are very many. The processor then fetches all
/// lines at once, while a binary search would wait for one after the other.
#[inline]
pub(super) fn preload<T: Copy>(items: &[T]) {
    const LINE_BYTES: usize = 64;
    const BYTES_MAX: usize = 48 * LINE_BYTES;
    if size_of_val(items) <= BYTES_MAX {
        for item in items.iter().step_by((LINE_BYTES / size_of::<T>()).max(1)) {
            std::hint::black_box(*item);
        }
    }
}

/// The shortest key that is greater than `left` and not greater than `right`, given `left < right`:
/// a separator needs no more.
pub(super) fn separator<'a>(left: &[u8], right: &'a [u8]) -> &'a [u8] {
    let common = left.iter().zip(right).take_while(|(a, b)| a == b).count();
    &right[..right.len().min(common + 1)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(keys: &Keys) -> Vec<Vec<u8>> {
        (0..keys.len())
            .map(|position| keys.get(position).to_vec())
            .collect()
    }

    #[test]
    fn long_and_short_keys_keep_their_order() {
        let mut keys = Keys::default();
        let mut model: Vec<Vec<u8>> = Vec::new();
        for round in 0..60usize {
            let len = [3, 256, 257, 1, 5_000][round % 5];
            let key = vec![(round * 37 % 256) as u8; len];
            let at = model.partition_point(|other| *other < key);
            assert_eq!(keys.search(&key), Err(at));
            keys.insert(at, &key);
            model.insert(at, key.clone());
            assert_eq!(keys.search(&key), Ok(at));
            assert_eq!(list(&keys), model);
        }
        for at in [0, 57, 20, 20, 1, 33] {
            keys.remove(at);
            model.remove(at);
            assert_eq!(list(&keys), model);
        }
        for at in [0, 1, 27, model.len()] {
            let mut left = keys.clone();
            let mut right = left.split_off(at);
            assert_eq!(list(&left), model[..at]);
            assert_eq!(list(&right), model[at..]);
            left.append(&mut right);
            assert_eq!(list(&left), model);
        }
    }

    #[test]
    fn a_separator_is_the_shortest_key_between_two_keys() {
        for (left, right, expected) in [
            ("a", "b", "b"),
            ("abc", "abd", "abd"),
            ("ab", "abcde", "abc"),
            ("", "xyz", "x"),
        ] {
            assert_eq!(
                separator(left.as_bytes(), right.as_bytes()),
                expected.as_bytes()
            );
        }
    }
}
