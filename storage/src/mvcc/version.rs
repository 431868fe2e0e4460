//! One version of one key.

use crate::Revision;

/// One put of one key, without its value (the value is the row at `modified`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// `main` of the first put since the key was last deleted.
    pub create_revision: i64,
    /// The revision at which this version was written; also the key of its row.
    pub modified: Revision,
    /// Puts since the key was last deleted, from 1.
    pub version: i64,
    /// The lease the key is attached to, 0 for none.
    pub lease: i64,
}

impl Version {
    /// Inside the index a deletion is a version, too. Its `version` is 0, which no put has.
    pub(super) const fn tombstone(modified: Revision) -> Version {
        Version {
            create_revision: 0,
            modified,
            version: 0,
            lease: 0,
        }
    }

    pub(super) const fn is_live(&self) -> bool {
        self.version != 0
    }

    /// The put that follows `before`, the key's newest version, if it has one.
    pub(super) fn following(before: Option<&Version>, modified: Revision, lease: i64) -> Version {
        match before.filter(|before| before.is_live()) {
            Some(before) => Version {
                create_revision: before.create_revision,
                modified,
                version: before.version + 1,
                lease,
            },
            None => Version {
                create_revision: modified.main,
                modified,
                version: 1,
                lease,
            },
        }
    }

    pub(super) fn if_live(self) -> Option<Version> {
        self.is_live().then_some(self)
    }
}

/// The lowest compaction mark at which `oldest`, the oldest version of its key, is garbage. The
/// next version was written at `next`.
///
/// A version is garbage once a newer one is at or below the mark. A tombstone is garbage once it is
/// itself below the mark. A tombstone exactly at the mark is kept, so that a watch that starts
/// there still sees it (docs/internals/etcd-behaviour.md §3.6).
///
/// For example, a put at revision 5 that is superseded at 9 is garbage from mark 9 on. A tombstone
/// at 9 is garbage from mark 10 on.
pub(super) fn garbage_at(oldest: &Version, next: i64) -> i64 {
    if oldest.is_live() {
        next
    } else {
        next.min(oldest.modified.main.saturating_add(1))
    }
}
