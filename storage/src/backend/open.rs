//! Opens a store's directory: finds the generation in use, or creates the first one.

use super::{
    Opened, StoreOptions,
    anchor::Anchor,
    errors::OpenError,
    files::{self, FileWriter},
    generations::{self, Current, Unreadable},
    home::Home,
};
use std::{path::Path, sync::Arc};

/// The result of opening a directory.
type Parts = (Home, FileWriter, Opened);

pub(super) fn open(dir: &Path, options: &StoreOptions) -> Result<Parts, OpenError> {
    std::fs::create_dir_all(dir).map_err(OpenError::io(dir))?;
    let anchor = Anchor::take(dir)?;
    // Resolve the paths in errors now, while the descriptor is open.
    open_at(&anchor.path(dir), &anchor, options).map_err(OpenError::shown)
}

fn open_at(dir: &Path, anchor: &Arc<Anchor>, options: &StoreOptions) -> Result<Parts, OpenError> {
    let current = match Current::read(dir) {
        Ok(Some(current)) => current,
        Ok(None) => begin_first(dir, options, anchor)?,
        Err(Unreadable::Io(e)) => return Err(OpenError::io(Current::path(dir))(e)),
        Err(Unreadable::Damaged) => {
            return Err(OpenError::damaged(&Current::path(dir), "is malformed"));
        }
        Err(Unreadable::Newer(found)) => {
            return Err(OpenError::NewerFormat {
                path: Current::path(dir),
                found: found.into(),
                supported: generations::VERSION.into(),
            });
        }
    };
    // Which contents are in use must be durable before others are removed.
    sync_dir(dir)?;
    let path = generations::home(dir, current.generation);
    let (writer, applied) = files::open(&path, current.generation, options, anchor)?;
    let newest = generations::clear(dir, current.generation)?;
    let opened = Opened {
        applied,
        installed: current.installed,
    };
    Ok((
        Home::directory(dir, Arc::clone(anchor), newest),
        writer,
        opened,
    ))
}

/// Creates generation 0, unless an interrupted start has done that, and makes it the current one.
fn begin_first(
    dir: &Path,
    options: &StoreOptions,
    anchor: &Arc<Anchor>,
) -> Result<Current, OpenError> {
    match generations::list(dir).map_err(OpenError::io(dir))?[..] {
        [] => {
            // It gets its name when it is complete.
            let new = dir.join("generation.new");
            generations::remove_if_exists(&new)
                .and_then(|()| files::create(&new, options, anchor))
                .and_then(|()| holdfast_files::rename_synced(&new, &generations::home(dir, 0)))
                .map_err(OpenError::io(&new))?;
        }
        [0] => {}
        _ => return Err(OpenError::damaged(&Current::path(dir), "is missing")),
    }
    let first = Current::default();
    first
        .write(dir)
        .map_err(|failure| OpenError::io(failure.path)(failure.source))?;
    Ok(first)
}

fn sync_dir(dir: &Path) -> Result<(), OpenError> {
    holdfast_files::sync_dir(dir).map_err(OpenError::io(dir))
}
