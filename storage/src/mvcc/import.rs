//! Adds rows that have their revisions and versions from another store.

use super::restore::{RestoreError, RowHeader, follows};
use super::{Mvcc, REVISION_MAX, Version, View};
use crate::Revision;
use std::collections::HashMap;

/// The highest revision and version that may be imported. The limit for backups is twice as high,
/// and that of the store four times. So later writes to an imported tenant exceed neither.
pub const IMPORTED_REVISION_MAX: i64 = REVISION_MAX / 4;

/// Checks that rows continue the history of an index, before any of them is added.
pub struct ImportCheck<'a> {
    view: View<'a>,
    permits_lost_history: bool,
    /// The revision of the previous row, or at first the end of the index.
    last: Revision,
    /// The newest version of each key among the checked rows, which are not in `view`.
    newest: HashMap<&'a [u8], Version>,
}

impl<'a> ImportCheck<'a> {
    /// With `permits_lost_history`, the first row of a key may have any version, as after a
    /// compaction. The result then depends on what was pruned.
    pub fn new(view: View<'a>, permits_lost_history: bool) -> ImportCheck<'a> {
        ImportCheck {
            view,
            permits_lost_history,
            last: Revision::last(view.revision),
            newest: HashMap::new(),
        }
    }

    /// Checks the next row.
    ///
    /// # Errors
    /// [`RestoreError`] if an index could not be rebuilt from the rows.
    pub fn row(&mut self, row: RowHeader<'a>) -> Result<(), RestoreError> {
        if row.revision <= self.last {
            return Err(RestoreError::Order(row.revision));
        }
        if row.revision.main.max(row.version) > IMPORTED_REVISION_MAX
            || row.revision.sub == u32::MAX
        {
            return Err(RestoreError::OutOfBounds(row.revision));
        }
        let version = row.version()?;
        let before = self.newest.insert(row.key, version).or_else(|| {
            let (leaf, at) = self.view.root.find(row.key)?;
            Some(leaf.entries.current(at))
        });
        let is_valid = match before {
            Some(before) => follows(&before, &version),
            // An unknown key is treated like a deleted one, because another member may not have
            // pruned its tombstone yet, and all members must agree.
            None => self.permits_lost_history || follows(&Version::tombstone(self.last), &version),
        };
        self.last = row.revision;
        match is_valid {
            true => Ok(()),
            false => Err(RestoreError::Discontinuous(row.revision)),
        }
    }
}

impl Mvcc {
    /// Adds a row that [`ImportCheck`] has accepted. Returns the key's previous version, if it
    /// existed.
    pub(super) fn import(&mut self, row: RowHeader<'_>) -> Option<Version> {
        let inserted = self
            .root
            .put(row.key, |_: Option<&Version>| row.unchecked_version());
        if inserted.new_key {
            self.key_bytes += row.key.len();
        } else {
            self.superseded += 1;
            if inserted.previous.is_none() {
                self.kept_tombstones.subtract(row.key);
            }
        }
        self.revision = row.revision.main;
        inserted.previous
    }
}
