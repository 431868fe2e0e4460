//! Rebuilds the index from rows.
//!
//! Rows arrive by revision, but the tree is ordered by key. So keys are looked up in a hash table,
//! the distinct keys are sorted once, and the tree is built bottom-up. This takes a quarter of the
//! time of single insertions, and leaves full nodes.

use super::build::build;
use super::chains::{ChainBuilder, LinkPosition};
use super::entries::Entries;
use super::keys::PACKED_BYTES_MAX;
use super::node::{LEAF_MAX, Leaf};
use super::version::Version;
use super::{FIRST_REVISION, Mvcc, NEVER_COMPACTED};
use crate::{Revision, Row};
use std::collections::HashMap;
use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, BuildHasherDefault, Hasher};
use std::sync::Arc;

/// Higher revisions are damage: at a million writes per second it takes 146,000 years to get there.
/// Arithmetic on lower ones cannot overflow.
pub const REVISION_MAX: i64 = i64::MAX / 2;

/// A row without its value.
#[derive(Clone, Copy, Debug)]
pub struct RowHeader<'a> {
    /// See [`Row::revision`](crate::Row::revision).
    pub revision: Revision,
    /// See [`Row::key`](crate::Row::key).
    pub key: &'a [u8],
    /// See [`Row::create_revision`](crate::Row::create_revision).
    pub create_revision: i64,
    /// See [`Row::version`](crate::Row::version).
    pub version: i64,
    /// See [`Row::lease`](crate::Row::lease).
    pub lease: i64,
    /// See [`Row::tombstone`](crate::Row::tombstone).
    pub tombstone: bool,
}

impl<'a> From<&'a Row> for RowHeader<'a> {
    fn from(row: &'a Row) -> RowHeader<'a> {
        RowHeader {
            revision: row.revision,
            key: &row.key,
            create_revision: row.create_revision,
            version: row.version,
            lease: row.lease,
            tombstone: row.tombstone,
        }
    }
}

impl RowHeader<'_> {
    /// The row's version, if its fields are possible.
    pub(super) fn version(&self) -> Result<Version, RestoreError> {
        let possible = if self.tombstone {
            self.version == 0 && self.create_revision == 0
        } else {
            (1..=REVISION_MAX).contains(&self.version)
                && self.create_revision > FIRST_REVISION
                && self.create_revision <= self.revision.main
        };
        if self.key.is_empty() || !possible {
            return Err(RestoreError::Malformed(self.revision));
        }
        Ok(self.unchecked_version())
    }

    pub(super) fn unchecked_version(&self) -> Version {
        if self.tombstone {
            return Version::tombstone(self.revision);
        }
        Version {
            create_revision: self.create_revision,
            modified: self.revision,
            version: self.version,
            lease: self.lease,
        }
    }
}

/// Why rows do not form an index. Each is damage or a defect: no sequence of writes and prunes
/// leaves such rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The store's revision or compaction mark is impossible.
    #[error("invalid revision {revision} or compacted revision {compacted}")]
    Marks {
        /// The store's revision.
        revision: i64,
        /// The store's compaction mark.
        compacted: i64,
    },
    /// The row's revision is not greater than that of the row before it.
    #[error("row {main}/{sub} is out of order", main = .0.main, sub = .0.sub)]
    Order(Revision),
    /// The row's revision is outside the range that the store has reached.
    #[error("row {main}/{sub} is outside the range of the store's revisions", main = .0.main, sub = .0.sub)]
    OutOfBounds(Revision),
    /// A field of the row is impossible, whatever the other rows are.
    #[error("row {main}/{sub} has an invalid key, create revision or version", main = .0.main, sub = .0.sub)]
    Malformed(Revision),
    /// The row does not follow the row of the same key before it: a row between them is missing or
    /// one of them is wrong.
    #[error("row {main}/{sub} does not follow the previous row of its key", main = .0.main, sub = .0.sub)]
    Discontinuous(Revision),
}

/// An index being rebuilt.
pub struct Restore {
    revision: i64,
    compacted: i64,
    last: Option<Revision>,
    arena: KeyArena,
    slots: Vec<Slot>,
    chains: ChainBuilder,
    /// The slot of a key by the key's hash; slots of equal hashes are chained.
    table: HashMap<u64, u32, BuildHasherDefault<IdentityHasher>>,
    hasher: RandomState,
    superseded: usize,
}

/// All distinct keys.
#[derive(Default)]
struct KeyArena {
    /// Short keys, concatenated.
    packed: Vec<u8>,
    /// The tree shares these, so that they are in memory only once.
    long: Vec<Arc<[u8]>>,
}

impl KeyArena {
    /// Returns the key's [`Slot::start`].
    fn push(&mut self, key: &[u8]) -> usize {
        if key.len() > PACKED_BYTES_MAX {
            self.long.push(key.into());
            return self.long.len() - 1;
        }
        self.packed.extend_from_slice(key);
        self.packed.len() - key.len()
    }
}

/// One distinct key, with its versions so far.
struct Slot {
    /// The key's position in [`KeyArena::packed`] or [`KeyArena::long`].
    start: usize,
    len: u32,
    /// One more than the slot of another key with the same hash, 0 for none.
    next: u32,
    current: Version,
    /// The newest superseded version.
    older: Option<LinkPosition>,
}

/// The table's keys are hashes already.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

impl Restore {
    pub(super) fn new(revision: i64, compacted: i64) -> Restore {
        Restore {
            revision,
            compacted,
            last: None,
            arena: KeyArena::default(),
            slots: Vec::new(),
            chains: ChainBuilder::default(),
            table: HashMap::default(),
            hasher: RandomState::new(),
            superseded: 0,
        }
    }

    /// Adds the next row. Rows may be garbage at the compaction mark if pruning was not finished;
    /// it will continue with them.
    pub fn row(&mut self, row: RowHeader<'_>) -> Result<(), RestoreError> {
        let version = self.check_row(&row)?;
        let hash = self.hasher.hash_one(row.key);
        let newest = self.slots.len();
        let mut next = 0;
        // If a slot with this hash has the key, the row supersedes that key's current version.
        if let Some(&first) = self.table.get(&hash) {
            let mut at = first;
            loop {
                let slot = &mut self.slots[at as usize];
                if slot.key(&self.arena) == row.key {
                    if !follows(&slot.current, &version) {
                        return Err(RestoreError::Discontinuous(row.revision));
                    }
                    slot.older = self.chains.push(&version, &slot.current, slot.older);
                    slot.current = version;
                    self.superseded += 1;
                    self.last = Some(row.revision);
                    return Ok(());
                }
                match slot.next.checked_sub(1) {
                    Some(other) => at = other,
                    None => break,
                }
            }
            next = first + 1;
        }
        // A new key gets a new slot, in front of any others with the same hash.
        let (Ok(slot), Ok(len)) = (u32::try_from(newest), u32::try_from(row.key.len())) else {
            return Err(RestoreError::Malformed(row.revision));
        };
        self.table.insert(hash, slot);
        self.slots.push(Slot {
            start: self.arena.push(row.key),
            len,
            next,
            current: version,
            older: None,
        });
        self.last = Some(row.revision);
        Ok(())
    }

    fn check_row(&self, row: &RowHeader<'_>) -> Result<Version, RestoreError> {
        let modified = row.revision;
        if self.last.is_some_and(|last| last >= modified) {
            return Err(RestoreError::Order(modified));
        }
        if modified.main <= FIRST_REVISION || modified.main > self.revision {
            return Err(RestoreError::OutOfBounds(modified));
        }
        row.version()
    }

    /// Builds the index.
    pub fn finish(self) -> Result<Mvcc, RestoreError> {
        let Restore {
            revision,
            compacted,
            arena,
            slots,
            mut chains,
            table,
            superseded,
            ..
        } = self;
        if !(FIRST_REVISION..=REVISION_MAX).contains(&revision)
            || !(NEVER_COMPACTED..=revision).contains(&compacted)
        {
            return Err(RestoreError::Marks {
                revision,
                compacted,
            });
        }
        drop(table);
        let order = in_key_order(&arena, &slots);
        // Distribute the sorted keys evenly over as few leaves as possible.
        let groups = order.len().div_ceil(LEAF_MAX);
        let mut leaves = Vec::with_capacity(groups);
        let mut rest = order.into_iter();
        for group in 0..groups {
            let share = rest.len().div_ceil(groups - group);
            let mut leaf = Leaf {
                entries: Entries::with_capacity(share),
                ..Leaf::default()
            };
            for (_, number) in rest.by_ref().take(share) {
                let slot = &slots[number as usize];
                match slot.long_key(&arena) {
                    Some(key) => leaf.keys.push_long(Arc::clone(key)),
                    None => leaf.keys.push(slot.key(&arena)),
                }
                let (chain, history) = chains.take(slot.current, slot.older);
                leaf.entries.push(&slot.current, chain, history);
            }
            leaves.push(leaf);
        }
        let mut mvcc = Mvcc {
            root: build(leaves),
            revision,
            compacted,
            key_bytes: slots.iter().map(|slot| slot.len as usize).sum(),
            superseded,
            ..Mvcc::new()
        };
        mvcc.count_kept_tombstones();
        Ok(mvcc)
    }
}

impl Slot {
    fn long_key<'a>(&self, arena: &'a KeyArena) -> Option<&'a Arc<[u8]>> {
        (self.len as usize > PACKED_BYTES_MAX).then(|| &arena.long[self.start])
    }

    fn key<'a>(&self, arena: &'a KeyArena) -> &'a [u8] {
        match self.long_key(arena) {
            Some(key) => key,
            None => &arena.packed[self.start..self.start + self.len as usize],
        }
    }
}

/// The slots' numbers in the order of their keys, each with the eight bytes after the common
/// prefix of all keys. Those bytes decide most comparisons without reading the keys, which are
/// scattered in memory.
fn in_key_order(arena: &KeyArena, slots: &[Slot]) -> Vec<(u64, u32)> {
    let Some(first) = slots.first().map(|slot| slot.key(arena)) else {
        return Vec::new();
    };
    let common = slots.iter().fold(first.len(), |common, slot| {
        first[..common]
            .iter()
            .zip(slot.key(arena))
            .take_while(|(a, b)| a == b)
            .count()
    });
    let head = |slot: &Slot| {
        let mut head = [0; 8];
        head.iter_mut()
            .zip(&slot.key(arena)[common..])
            .for_each(|(to, from)| *to = *from);
        u64::from_be_bytes(head)
    };
    let mut order: Vec<(u64, u32)> = (0..)
        .zip(slots)
        .map(|(number, slot)| (head(slot), number))
        .collect();
    let key = |number: u32| slots[number as usize].key(arena);
    // Eight bytes padded with zeros are not greater than those of any longer key. If they are
    // equal, the keys decide.
    order.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| key(a.1).cmp(key(b.1))));
    order
}

/// Whether `next` is the result of a write after `before`.
pub(super) fn follows(before: &Version, next: &Version) -> bool {
    if !next.is_live() {
        return before.is_live();
    }
    let expected = Version::following(Some(before), next.modified, next.lease);
    *next == expected
}
