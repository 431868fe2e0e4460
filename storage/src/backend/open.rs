//! Opens a store's directory: finds the generation in use, or creates the first one.

use super::{
    Opened, StoreOptions,
    anchor::DirectoryAnchor,
    errors::OpenError,
    files::{self, FileWriter},
    generation_storage::GenerationStorage,
    generations::{self, CurrentFileError, CurrentGeneration},
};
use std::{path::Path, sync::Arc};

/// The result of opening a directory.
type Parts = (GenerationStorage, FileWriter, Opened);

pub(super) fn open(dir: &Path, options: &StoreOptions) -> Result<Parts, OpenError> {
    std::fs::create_dir_all(dir).map_err(OpenError::io(dir))?;
    let anchor = DirectoryAnchor::open_and_lock(dir)?;
    // Resolve the paths in errors now, while the descriptor is open.
    open_at(&anchor.path(dir), &anchor, options).map_err(OpenError::with_real_path)
}

fn open_at(
    dir: &Path,
    anchor: &Arc<DirectoryAnchor>,
    options: &StoreOptions,
) -> Result<Parts, OpenError> {
    let current = match CurrentGeneration::read(dir) {
        Ok(Some(current)) => current,
        Ok(None) => create_first_generation(dir, options, anchor)?,
        Err(CurrentFileError::Io(e)) => return Err(OpenError::io(CurrentGeneration::path(dir))(e)),
        Err(CurrentFileError::Damaged) => {
            return Err(OpenError::damaged(
                &CurrentGeneration::path(dir),
                "is malformed",
            ));
        }
        Err(CurrentFileError::Newer(found)) => {
            return Err(OpenError::NewerFormat {
                path: CurrentGeneration::path(dir),
                found: found.into(),
                supported: generations::VERSION.into(),
            });
        }
    };
    // Which contents are in use must be durable before others are removed.
    sync_dir(dir)?;
    let path = generations::directory_of(dir, current.generation);
    let (writer, applied) = files::open(&path, current.generation, options, anchor)?;
    let newest = generations::remove_unused(dir, current.generation)?;
    let opened = Opened {
        applied,
        installed: current.installed,
    };
    Ok((
        GenerationStorage::directory(dir, Arc::clone(anchor), newest),
        writer,
        opened,
    ))
}

/// Creates generation 0, unless an interrupted start has done that, and makes it the current one.
fn create_first_generation(
    dir: &Path,
    options: &StoreOptions,
    anchor: &Arc<DirectoryAnchor>,
) -> Result<CurrentGeneration, OpenError> {
    match generations::list(dir).map_err(OpenError::io(dir))?[..] {
        [] => {
            // It gets its name when it is complete.
            let new = dir.join("generation.new");
            generations::remove_if_exists(&new)
                .and_then(|()| files::create(&new, options, anchor))
                .and_then(|()| {
                    holdfast_runtime::files::rename_synced(&new, &generations::directory_of(dir, 0))
                })
                .map_err(OpenError::io(&new))?;
        }
        [0] => {}
        _ => {
            return Err(OpenError::damaged(
                &CurrentGeneration::path(dir),
                "is missing",
            ));
        }
    }
    let first = CurrentGeneration::default();
    first
        .write(dir)
        .map_err(|failure| OpenError::io(failure.path)(failure.source))?;
    Ok(first)
}

fn sync_dir(dir: &Path) -> Result<(), OpenError> {
    holdfast_runtime::files::sync_dir(dir).map_err(OpenError::io(dir))
}
