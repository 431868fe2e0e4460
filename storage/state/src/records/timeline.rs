//! The timeline, which distinguishes the histories of a cluster in the continuous backup.
//!
//! A restored cluster uses revisions again that the original cluster has used for other writes. As
//! in PostgreSQL, it therefore begins a new timeline, so that its backups are never mixed with the
//! old ones.

use crate::records::TIMELINE;
use crate::records::error::{RestoreError, damaged};
use bytes::{Buf, Bytes};
use holdfast_storage::Change;
use holdfast_storage::backend::StoreView;

/// One history of a cluster, from a founding or a restore on. Cluster ids, tenant numbers and
/// revisions can repeat in another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timeline {
    /// Random; 0 until a leader has chosen it.
    pub id: u128,
    /// The timeline that its first state came from, or 0.
    pub parent: u128,
    /// Random numbers that recent leaders have committed before their first upload. A cluster that
    /// has the number of the last upload shares that leader's log. All are 0 below format level 3.
    pub claims: [u64; 4],
}

impl Timeline {
    /// Reads the timeline from a view of the store.
    ///
    /// # Errors
    /// [`RestoreError::Read`], [`RestoreError::Record`].
    pub fn read(view: &StoreView) -> Result<Timeline, RestoreError> {
        match view.meta(&[TIMELINE])?.pop() {
            None => Ok(Timeline::default()),
            Some((_, mut value)) if matches!(value.len(), 32 | 64) => Ok(Timeline {
                id: value.get_u128(),
                parent: value.get_u128(),
                claims: [(); 4].map(|()| value.try_get_u64().unwrap_or(0)),
            }),
            Some((key, _)) => Err(damaged(&key, "its length is neither 32 nor 64 bytes")),
        }
    }

    /// A timeline that branches off this one, and has no id yet.
    pub fn child(self) -> Timeline {
        let parent = if self.id == 0 { self.parent } else { self.id };
        Timeline::child_of(parent)
    }

    /// A timeline that branches off the one with this id, and has no id yet.
    pub fn child_of(parent: u128) -> Timeline {
        Timeline {
            parent,
            ..Timeline::default()
        }
    }

    /// Like [`Timeline::child_of`], for a restore that has read the parent up to this time, in
    /// milliseconds since the epoch. Without an id there are no claims, so it takes their place.
    /// It needs format level 3.
    pub fn restored_from(parent: u128, until_ms: u64) -> Timeline {
        Timeline {
            claims: [0, 0, 0, until_ms],
            ..Timeline::child_of(parent)
        }
    }

    /// The time of [`Timeline::restored_from`], or 0.
    pub fn restored_ms(self) -> u64 {
        if self.id == 0 { self.claims[3] } else { 0 }
    }

    pub(crate) fn has_claims(&self) -> bool {
        self.claims != [0; 4]
    }

    /// Its state record.
    pub fn record(self) -> (Bytes, Bytes) {
        let mut value = [self.id, self.parent].map(u128::to_be_bytes).concat();
        if self.has_claims() {
            value.extend(self.claims.map(u64::to_be_bytes).concat());
        }
        (Bytes::from_static(&[TIMELINE]), value.into())
    }

    pub(crate) fn change(self) -> Change {
        let (key, value) = self.record();
        Change::PutMeta(key, value)
    }
}
