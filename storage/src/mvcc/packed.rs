//! Encodes a version in a few bytes.
//!
//! A version can nearly always be derived from the next one: it has the same create revision and
//! lease, its `version` is lower by one, and it was written some revisions earlier. So a key's
//! history is a [`Chain`] from the newest version to the oldest, which stores only how each version
//! differs from that expectation. In this direction a put can extend the chain without decoding it.
//!
//! One link: the difference of the `main` revisions, times two, as a LEB128. If the lowest bit is
//! set, a byte of flags follows, and then the fields that it names.
//!
//! For example, if a key was put at revisions 100 and 103 with the same lease, the link to the
//! older version is the single byte 6.

use super::version::Version;
use crate::Revision;
use holdfast_runtime::codec::{ByteReader, encode_varint, zigzag};

/// Flags for the fields that follow, because they differ from the expected values.
const SUB: u8 = 1;
const CREATE: u8 = 2;
const VERSION: u8 = 4;
const LEASE: u8 = 8;
const MAIN: u8 = 16;

/// The maximum length of a link: a difference of one byte, flags, `main`, `sub`, create revision,
/// version and lease. (A long difference takes the place of `main`.)
pub(super) const LINK_BYTES_MAX: usize = 1 + 1 + 10 + 5 + 10 + 10 + 10;

/// The version to which the newest link of an independent chain refers.
pub(super) const ORIGIN: Version = Version::tombstone(Revision::first(0));

/// A small buffer on the stack, with room for the rest of a [`Head`] and one link.
pub(super) struct Scratch {
    bytes: [u8; 2 * LINK_BYTES_MAX],
    len: usize,
}

impl Scratch {
    pub(super) const fn new() -> Scratch {
        Scratch {
            bytes: [0; 2 * LINK_BYTES_MAX],
            len: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    /// There is room for the output of one [`Head::pack`] and one [`Scratch::link`], and no more is
    /// written.
    fn byte(&mut self, byte: u8) {
        self.bytes[self.len] = byte;
        self.len += 1;
    }

    pub(super) fn number(&mut self, number: u64) {
        encode_varint(number, |byte| self.byte(byte));
    }

    /// Appends the link from `newer` to `older`.
    pub(super) fn link(&mut self, newer: &Version, older: &Version) {
        let main = older.modified.main;
        let mut flags = differences(&expected(newer, main), older);
        let mut distance = newer.modified.main.wrapping_sub(main) as u64;
        // A negative distance cannot be encoded, so `main` is stored as a field instead.
        if distance >> 63 != 0 {
            (flags, distance) = (flags | MAIN, 0);
        }
        self.number(distance << 1 | u64::from(flags != 0));
        if flags != 0 {
            self.fields(flags, older);
        }
    }

    /// Appends `flags` and the fields that they name.
    fn fields(&mut self, flags: u8, version: &Version) {
        let main = version.modified.main;
        self.byte(flags);
        if flags & MAIN != 0 {
            self.number(zigzag(main));
        }
        if flags & SUB != 0 {
            self.number(u64::from(version.modified.sub));
        }
        if flags & CREATE != 0 {
            self.number(zigzag(main.wrapping_sub(version.create_revision)));
        }
        if flags & VERSION != 0 {
            self.number(version.version as u64);
        }
        if flags & LEASE != 0 {
            self.number(version.lease as u64);
        }
    }
}

/// The expected version before `newer`, if it was written at `main`.
fn expected(newer: &Version, main: i64) -> Version {
    let modified = Revision::first(main);
    match newer.version {
        // The key was put once and deleted.
        0 => Version {
            create_revision: main,
            modified,
            version: 1,
            lease: 0,
        },
        // Before a key's first version, the key was deleted.
        1 => Version::tombstone(modified),
        version => Version {
            create_revision: newer.create_revision,
            modified,
            version: version.wrapping_sub(1),
            lease: newer.lease,
        },
    }
}

/// The flags of the fields, except `main`, in which `version` differs from `expected`.
fn differences(expected: &Version, version: &Version) -> u8 {
    let flag = |differs: bool, flag: u8| if differs { flag } else { 0 };
    flag(version.modified.sub != expected.modified.sub, SUB)
        | flag(version.create_revision != expected.create_revision, CREATE)
        | flag(version.version != expected.version, VERSION)
        | flag(version.lease != expected.lease, LEASE)
}

/// Removes the fields named by `flags`, except `main`, and stores them in `version`.
fn fields(bytes: &mut &[u8], flags: u8, version: &mut Version) -> Option<()> {
    if flags & SUB != 0 {
        version.modified.sub = bytes.take_varint().ok()? as u32;
    }
    if flags & CREATE != 0 {
        let back = bytes.take_signed_varint().ok()?;
        version.create_revision = version.modified.main.wrapping_sub(back);
    }
    if flags & VERSION != 0 {
        version.version = bytes.take_varint().ok()? as i64;
    }
    if flags & LEASE != 0 {
        version.lease = bytes.take_varint().ok()? as i64;
    }
    Some(())
}

/// The versions of a chain, newest first.
#[derive(Clone)]
pub(super) struct Chain<'a> {
    newer: Version,
    rest: &'a [u8],
}

impl<'a> Chain<'a> {
    /// The chain that was written after `newer`.
    pub(super) fn new(newer: Version, bytes: &'a [u8]) -> Chain<'a> {
        Chain { newer, rest: bytes }
    }

    /// The bytes of the versions that were not returned yet.
    pub(super) fn rest(&self) -> &'a [u8] {
        self.rest
    }
}

impl Iterator for Chain<'_> {
    type Item = Version;

    #[inline]
    fn next(&mut self) -> Option<Version> {
        let word = self.rest.take_varint().ok()?;
        let mut main = self.newer.modified.main.wrapping_sub((word >> 1) as i64);
        let version = if word & 1 == 0 {
            expected(&self.newer, main)
        } else {
            let (flags, rest) = self.rest.split_first()?;
            self.rest = rest;
            if flags & MAIN != 0 {
                main = self.rest.take_signed_varint().ok()?;
            }
            let mut version = expected(&self.newer, main);
            fields(&mut self.rest, *flags, &mut version)?;
            version
        };
        self.newer = version;
        Some(version)
    }
}

/// The fixed-size part of a key's current version. It is complete for most keys: those written by a
/// transaction's first change, without a lease. Any extra fields precede the key's chain.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    main: i64,
    /// `main` minus the create revision.
    age: u32,
    /// [`Version::version`] in the lower bits, or any number but 0 if it does not fit;
    /// [`HAS_EXTRA_FIELDS`] if other fields exist.
    version: u32,
}

/// In [`Head::version`]: flags and other fields precede the chain.
const HAS_EXTRA_FIELDS: u32 = 1 << 31;

impl Head {
    /// Writes the fields that do not fit here to `rest`.
    pub(super) fn pack(version: &Version, rest: &mut Scratch) -> Head {
        let main = version.modified.main;
        let age = main.checked_sub(version.create_revision);
        let low = u32::try_from(version.version)
            .ok()
            .filter(|low| low & HAS_EXTRA_FIELDS == 0);
        let mut head = Head {
            main,
            age: age.and_then(|age| u32::try_from(age).ok()).unwrap_or(0),
            version: low.unwrap_or(1),
        };
        let flags = differences(&head.plain(), version);
        if flags != 0 {
            head.version |= HAS_EXTRA_FIELDS;
            rest.fields(flags, version);
        }
        head
    }

    /// The version, and the length of its part of `record`.
    pub(super) fn unpack(self, record: &[u8]) -> (Version, usize) {
        let mut version = self.plain();
        let mut rest = record;
        if self.has_extra_fields()
            && let Some((flags, fields_on)) = rest.split_first()
        {
            rest = fields_on;
            // Packed fields are always complete.
            let _complete = fields(&mut rest, *flags, &mut version);
        }
        (version, record.len() - rest.len())
    }

    /// The version, if there are no other fields.
    #[inline]
    pub(super) fn plain(self) -> Version {
        let version = i64::from(self.version & !HAS_EXTRA_FIELDS);
        Version {
            create_revision: match version {
                0 => 0,
                _ => self.main.wrapping_sub(i64::from(self.age)),
            },
            modified: Revision::first(self.main),
            version,
            lease: 0,
        }
    }

    /// Whether other fields precede the chain.
    pub(super) fn has_extra_fields(self) -> bool {
        self.version & HAS_EXTRA_FIELDS != 0
    }

    pub(super) fn main(self) -> i64 {
        self.main
    }

    /// See [`Version::is_live`].
    pub(super) fn is_live(self) -> bool {
        self.version & !HAS_EXTRA_FIELDS != 0
    }
}
