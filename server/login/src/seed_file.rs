//! Files with the seed of one Ed25519 key. They are in the data directory, and only this member may
//! read them.

use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Longer than a header, a seed and two newlines.
const FILE_BYTES_MAX: u64 = 1 << 10;

/// The seed of a key.
pub(crate) type Seed = Zeroizing<[u8; 32]>;

/// Why a seed cannot be loaded or stored.
#[derive(Debug, thiserror::Error)]
pub enum SeedFileError {
    /// The file cannot be read or written.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file has an unknown format.
    #[error("{} is not a key file, or has an unknown version", path.display())]
    NotAKey {
        /// The file.
        path: PathBuf,
    },
    /// Other users can read the file.
    #[error("{} can be read by other users. If none has read it, run chmod 600 on it. Otherwise remove token-key to get a new one, or replace the member if it is member-key", path.display())]
    NoSecret {
        /// The file.
        path: PathBuf,
    },
}

/// Loads the seed from a file. If the file does not exist, creates a seed and stores it atomically.
/// The first line of the file is `header`, the second the seed in hexadecimal.
///
/// # Errors
/// [`SeedFileError`]
pub fn load_or_make(path: &Path, header: &str) -> Result<Seed, SeedFileError> {
    let metadata = match std::fs::symlink_metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return make(path, header);
        }
        Err(error) => return Err(io_error(path)(error)),
    };
    let path_of_error = || path.to_owned();
    let not_a_key = || SeedFileError::NotAKey {
        path: path_of_error(),
    };
    if !metadata.is_file() {
        return Err(not_a_key());
    }
    if metadata.mode() & 0o077 != 0 {
        return Err(SeedFileError::NoSecret {
            path: path_of_error(),
        });
    }
    let file = std::fs::File::open(path).map_err(io_error(path))?;
    let mut bytes = Zeroizing::new(Vec::with_capacity(FILE_BYTES_MAX as usize));
    file.take(FILE_BYTES_MAX)
        .read_to_end(&mut bytes)
        .map_err(io_error(path))?;
    std::str::from_utf8(&bytes)
        .ok()
        .and_then(|text| text.strip_prefix(header))
        .and_then(|rest| rest.strip_prefix('\n')?.strip_suffix('\n'))
        .and_then(seed_of)
        .ok_or_else(not_a_key)
}

/// Parses a seed of 64 hexadecimal digits.
fn seed_of(digits: &str) -> Option<Seed> {
    let mut seed = Seed::default();
    hex::decode_to_slice(digits, seed.as_mut_slice()).ok()?;
    Some(seed)
}

/// Creates a seed and atomically replaces the file with it.
///
/// # Errors
/// [`SeedFileError::Io`]
pub(crate) fn make(path: &Path, header: &str) -> Result<Seed, SeedFileError> {
    let beside = path.with_extension("new");
    let seed = keep_new(&beside, header)?;
    replace(&beside, path)?;
    Ok(seed)
}

/// Creates a seed and stores it in a new file. Removes a file that an earlier attempt left there.
///
/// # Errors
/// [`SeedFileError::Io`]
pub(crate) fn keep_new(path: &Path, header: &str) -> Result<Seed, SeedFileError> {
    let seed: Seed = Zeroizing::new(rand::random());
    let mut text = Zeroizing::new(String::with_capacity(FILE_BYTES_MAX as usize));
    text.push_str(header);
    text.push('\n');
    text.push_str(&Zeroizing::new(hex::encode(seed.as_slice())));
    text.push('\n');
    holdfast_files::write_synced(path, text.as_bytes(), 0o600).map_err(io_error(path))?;
    Ok(seed)
}

/// Atomically replaces a file by another one, durably.
///
/// # Errors
/// [`SeedFileError::Io`]
pub(crate) fn replace(from: &Path, to: &Path) -> Result<(), SeedFileError> {
    holdfast_files::rename_synced(from, to).map_err(io_error(to))
}

fn io_error(path: &Path) -> impl Fn(io::Error) -> SeedFileError {
    move |source| SeedFileError::Io {
        path: path.to_owned(),
        source,
    }
}
