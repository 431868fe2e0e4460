//! Records which contents of a store's directory are in use.
//!
//! A received snapshot is written beside the present contents, as the next *generation*. Replacing
//! the file `current`, which names the generation in use, is the switch. Generation n is in
//! `generation-<n>/`.
//!
//! `"HFCURR" | version u16 | generation u64 | installed u8 | crc32c u32`, big endian. `installed`
//! is 1 from the switch until the raft log has recorded the snapshot.

use super::{anchor::real_path, errors::OpenError};
use std::{
    io,
    path::{Path, PathBuf},
};

const MAGIC: [u8; 6] = *b"HFCURR";
pub(super) const VERSION: u16 = 1;
const CURRENT_FILE: &str = "current";
const CURRENT_FILE_NEW: &str = "current.new";
const DIR_PREFIX: &str = "generation-";

/// Which contents of a store are in use. The file engine keeps this in the file `current`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CurrentGeneration {
    /// The number of the contents. A received snapshot has a higher one than what it replaces.
    pub generation: u64,
    /// The contents came as a snapshot that the raft log may not have recorded.
    pub installed: bool,
}

/// Why `current` could not be read.
#[derive(Debug)]
pub(super) enum CurrentFileError {
    Io(io::Error),
    Damaged,
    Newer(u16),
}

/// Why the switch to another generation failed.
pub(super) struct NotSwitched {
    pub(super) path: PathBuf,
    pub(super) source: io::Error,
    /// Whether the switch may have happened all the same, now or after a crash.
    pub(super) may_have_switched: bool,
}

impl CurrentGeneration {
    /// Reads the file in `dir`.
    pub(super) fn read(dir: &Path) -> Result<Option<CurrentGeneration>, CurrentFileError> {
        match std::fs::read(Self::path(dir)) {
            Ok(bytes) => CurrentGeneration::decode(&bytes).map(Some),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(CurrentFileError::Io(e)),
        }
    }

    pub(super) fn path(dir: &Path) -> PathBuf {
        dir.join(CURRENT_FILE)
    }

    /// Replaces and syncs the file in `dir`.
    pub(super) fn write(self, dir: &Path) -> Result<(), NotSwitched> {
        let path = Self::path(dir);
        let next = dir.join(CURRENT_FILE_NEW);
        let failure = |may_have_switched, source| NotSwitched {
            path: path.clone(),
            source,
            may_have_switched,
        };
        holdfast_runtime::files::write_synced(&next, &self.encode(), 0o666)
            .map_err(|e| failure(false, e))?;
        holdfast_runtime::files::rename_synced(&next, &path).map_err(|e| failure(true, e))
    }

    fn encode(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(21);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&VERSION.to_be_bytes());
        out.extend_from_slice(&self.generation.to_be_bytes());
        out.push(u8::from(self.installed));
        out.extend_from_slice(&crc32c::crc32c(&out).to_be_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Result<CurrentGeneration, CurrentFileError> {
        let (body, crc) = bytes
            .split_last_chunk::<4>()
            .ok_or(CurrentFileError::Damaged)?;
        let version = body
            .strip_prefix(&MAGIC)
            .and_then(|rest| rest.split_first_chunk::<2>());
        let (version, rest) = match version {
            Some(parts) if crc32c::crc32c(body) == u32::from_be_bytes(*crc) => parts,
            _ => return Err(CurrentFileError::Damaged),
        };
        match (u16::from_be_bytes(*version), rest.split_first_chunk::<8>()) {
            (newer, _) if newer > VERSION => Err(CurrentFileError::Newer(newer)),
            (VERSION, Some((generation, [installed @ (0 | 1)]))) => Ok(CurrentGeneration {
                generation: u64::from_be_bytes(*generation),
                installed: *installed == 1,
            }),
            _ => Err(CurrentFileError::Damaged),
        }
    }
}

/// The directory of a generation inside the store's directory `dir`.
pub(super) fn directory_of(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("{DIR_PREFIX}{generation}"))
}

/// The directory of the generation that a store in `dir` uses.
pub(crate) fn current_generation_dir(dir: &Path) -> io::Result<PathBuf> {
    match CurrentGeneration::read(dir) {
        Ok(Some(current)) => Ok(directory_of(dir, current.generation)),
        Err(CurrentFileError::Io(error)) => Err(error),
        Ok(None) | Err(CurrentFileError::Damaged | CurrentFileError::Newer(_)) => {
            Err(io::Error::other("its file `current` is missing or damaged"))
        }
    }
}

/// The generations that have a directory.
pub(super) fn list(dir: &Path) -> io::Result<Vec<u64>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let name = entry?.file_name();
        if let Some(n) = name.to_str().and_then(|n| n.strip_prefix(DIR_PREFIX))
            && let Ok(n) = n.parse::<u64>()
        {
            found.push(n);
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// Removes a directory with all its files.
pub(super) fn remove_if_exists(path: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Removes all generations but `current`: replaced and unfinished ones. Returns the highest number
/// found, so that none is reused while files of it may remain.
pub(super) fn remove_unused(dir: &Path, current: u64) -> Result<u64, OpenError> {
    let found = list(dir).map_err(OpenError::io(dir))?;
    let stale: Vec<u64> = found.iter().copied().filter(|n| *n != current).collect();
    if !stale.is_empty() {
        tracing::info!(path = %real_path(dir).display(), generations = stale.len(), "removing unused generations of the store");
    }
    for generation in stale {
        discard(dir, generation);
    }
    Ok(found.into_iter().max().unwrap_or(0).max(current))
}

/// Removes a generation. If that fails, it is retried when the store is next opened.
pub(super) fn discard(dir: &Path, generation: u64) {
    let path = directory_of(dir, generation);
    match remove_if_exists(&path) {
        // Not logged as info: this happens after each rejected snapshot, and other members decide
        // how many there are.
        Ok(()) => {
            tracing::debug!(path = %real_path(&path).display(), generation, "removed an unused generation of the store")
        }
        Err(error) => {
            tracing::warn!(path = %real_path(&path).display(), generation, %error, "cannot remove an unused generation of the store; retrying at the next start")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_file_round_trips_and_any_damage_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(CurrentGeneration::read(dir.path()).unwrap(), None);
        for installed in [true, false] {
            let current = CurrentGeneration {
                generation: 7,
                installed,
            };
            assert!(current.write(dir.path()).is_ok());
            assert_eq!(CurrentGeneration::read(dir.path()).unwrap(), Some(current));
            let bytes = current.encode();
            for at in 0..bytes.len() {
                let mut bad = bytes.clone();
                bad[at] ^= 0x10;
                std::fs::write(CurrentGeneration::path(dir.path()), bad).unwrap();
                assert!(matches!(
                    CurrentGeneration::read(dir.path()),
                    Err(CurrentFileError::Damaged)
                ));
                assert!(matches!(
                    CurrentGeneration::decode(&bytes[..at]),
                    Err(CurrentFileError::Damaged)
                ));
            }
        }
        let mut newer = CurrentGeneration::default().encode();
        newer[7] = 2;
        let body = newer.len() - 4;
        let crc = crc32c::crc32c(&newer[..body]).to_be_bytes();
        newer[body..].copy_from_slice(&crc);
        assert!(matches!(
            CurrentGeneration::decode(&newer),
            Err(CurrentFileError::Newer(2))
        ));
    }
}
