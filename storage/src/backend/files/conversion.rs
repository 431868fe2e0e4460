//! Converts a catalog of format level 1, a tree of lsm-tree in `catalog/`, to `catalog/fjall/`.
//!
//! 1. After a checkpoint, all records are copied to `fjall.new/`. A start removes that folder.
//! 2. The copy is opened again, and compared with the old tree.
//! 3. It is renamed to `fjall/`, which a start prefers.
//! 4. The old tree's `current` is removed before the next checkpoint. Otherwise the loss of `fjall/`
//!    would bring back an older state.
//! 5. The other old files are removed after their last view, or by a start.

use super::{
    database::{
        COPY_DIR, CatalogDatabase, FJALL_DIR, invalidate_old_tree, io_error, remove_unused,
    },
    read::invalid,
    writer::{ErasurePhase, FileWriter},
};
use crate::{
    backend::errors::{ConversionError, OpenError},
    disk::{Purpose, is_disk_full},
    types::LogPosition,
};
use lsm_tree::{AbstractTree, AnyTree, Guard, KvPair, SeqNo};
use std::{fs, io, path::Path};

/// All records as they are stored, so encrypted ones need no key.
fn stored_records(tree: &AnyTree) -> impl Iterator<Item = io::Result<KvPair>> + use<> {
    tree.iter(SeqNo::MAX, None)
        .map(|record| record.into_inner().map_err(io_error))
}

fn open_copy(path: &Path) -> io::Result<CatalogDatabase> {
    CatalogDatabase::open(path).map_err(|error| match error {
        OpenError::Io { source, .. } => source,
        error => io::Error::new(io::ErrorKind::InvalidData, error.with_real_path()),
    })
}

fn compare(old: &AnyTree, new: &AnyTree) -> io::Result<()> {
    let (mut old, mut new) = (stored_records(old), stored_records(new));
    loop {
        match (old.next().transpose()?, new.next().transpose()?) {
            (None, None) => return Ok(()),
            (old, new) if old == new => {}
            _ => return Err(invalid("the copy differs from the catalog")),
        }
    }
}

/// Steps 1 to 3.
fn copy(old: &AnyTree, folder: &Path) -> io::Result<()> {
    let path = folder.join(COPY_DIR);
    let records = stored_records(old).map(|record| record.map(|(key, value)| (key, Some(value))));
    CatalogDatabase::create(&path)?.ingest(records)?;
    compare(old, &open_copy(&path)?.tree())?;
    fs::rename(path, folder.join(FJALL_DIR))
}

impl FileWriter {
    /// Does nothing if the catalog is on fjall.
    pub(in crate::backend) fn convert_catalog(
        &mut self,
        position: LogPosition,
    ) -> Result<(), ConversionError> {
        if self.catalog.is_on_fjall() {
            return Ok(());
        }
        if !self
            .disk_space()
            .has_room(Purpose::Records, self.catalog.disk_bytes())
        {
            return Err(ConversionError::Postponed(
                io::ErrorKind::StorageFull.into(),
            ));
        }
        self.checkpoint(position)?;
        if self.last_checkpoint != (position, self.catalog.next_seqno()) {
            return Err(ConversionError::Postponed(io::Error::other(
                "the store cannot make a checkpoint",
            )));
        }
        let folder = self.catalog.folder.to_path_buf();
        match copy(&self.catalog.tree, &folder) {
            Err(error) if is_disk_full(&error) || error.kind() == io::ErrorKind::InvalidData => {
                remove_unused(&folder, false).map_err(|error| self.stop(error))?;
                return Err(ConversionError::Postponed(error));
            }
            copied => copied.map_err(|error| self.stop(error))?,
        }
        let database = open_copy(&folder.join(FJALL_DIR)).map_err(|error| self.stop(error))?;
        invalidate_old_tree(&folder).map_err(|error| self.stop(error))?;
        self.catalog.switch_to(database);
        // Like a merge of all tables, the copy has left out the removed records.
        let now = self.catalog.next_seqno();
        self.erasures
            .values_mut()
            .for_each(|erasure| *erasure = ErasurePhase::Merged(now));
        self.removed_commands.mark_rewritten(now, now);
        self.last_checkpoint.1 = now;
        self.publish();
        Ok(self.remove_obsolete()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_with_a_missing_further_or_changed_record_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let trees = ["a1", "a2", "b1", "a1 b1"].map(|records| {
            let database = CatalogDatabase::create(&dir.path().join(records)).unwrap();
            let pairs = records
                .split(' ')
                .map(|pair| Ok((pair[..1].into(), Some(pair[1..].into()))));
            database.ingest(pairs).unwrap();
            (records, database.tree())
        });
        for (records, tree) in &trees {
            for (others, other) in &trees {
                let refusal = compare(tree, other).err().map(|error| error.kind());
                assert_eq!(
                    refusal,
                    (records != others).then_some(io::ErrorKind::InvalidData)
                );
            }
        }
    }
}
