//! The catalog of format level 1: a tree of fjall's engine, lsm-tree, with the records of today.

use crate::backend::{CatalogDatabase, FJALL_DIR, check_manifest, io_error};
use holdfast_runtime::files::sync_dir;
use lsm_tree::{AbstractTree, Config, Guard, SeqNo, SequenceNumberCounter};
use std::{fs, io, path::Path};

/// Replaces the tree in `folder`, unless it has a database already. Records are copied as they are stored,
/// so encrypted ones need no key.
pub(super) fn convert(folder: &Path) -> io::Result<()> {
    let path = folder.join(FJALL_DIR);
    if !path.try_exists()? {
        // The engine would take a tree without its list of tables for an empty one.
        check_manifest(folder).map_err(io::Error::other)?;
        let counter = SequenceNumberCounter::default;
        let tree = Config::new(folder, counter(), counter()).open();
        let mut database = CatalogDatabase::create(&path)?;
        for record in tree.map_err(io_error)?.iter(SeqNo::MAX, None) {
            let (key, value) = record.into_inner().map_err(io_error)?;
            database.buffer(&key, Some(&value));
        }
        database.flush()?;
    }
    // The old files can have erased records.
    for entry in fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()? {
        match entry.path() {
            old if old == path => {}
            old if old.is_dir() => fs::remove_dir_all(old)?,
            old => fs::remove_file(old)?,
        }
    }
    sync_dir(folder)
}
