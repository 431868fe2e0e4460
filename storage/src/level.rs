//! Format levels (`docs/internals/upgrades.md`). A level names all formats that a cluster may
//! write, and the results of its commands. A member works at the levels from [`OLDEST_LEVEL`] up to
//! its own newest.

use std::sync::LazyLock;

/// Data that names no level has this one.
pub const FIRST_LEVEL: u32 = 1;

/// The oldest level that this program writes. A new cluster begins with it, and older data is
/// raised to it.
pub const OLDEST_LEVEL: u32 = 3;

/// For each level from [`FIRST_LEVEL`] on, the first release that reads it. Append one to add a
/// level.
const RELEASES: [&str; 4] = ["0.1.0", "0.2.0", "0.3.0", "0.4.0"];

/// From this level on, writes are refused when the state has outgrown the members' memory.
pub const MEMORY_REFUSALS_LEVEL: u32 = 4;

/// From this level on, a tenant can accept clients without a certificate.
pub const OPTIONAL_CERTIFICATES_LEVEL: u32 = 4;

/// A level above all real ones. Only debug builds know it, and only with [`TEST_LEVEL_VARIABLE`].
pub const TEST_LEVEL: u32 = FIRST_LEVEL + RELEASES.len() as u32;
/// With this environment variable, a debug build stands in for the next release.
pub const TEST_LEVEL_VARIABLE: &str = "TEST_HOLDFAST_NEXT_LEVEL";

/// The highest level that this program can read.
pub fn newest_level() -> u32 {
    static HAS_TEST_LEVEL: LazyLock<bool> = LazyLock::new(|| {
        cfg!(debug_assertions) && std::env::var_os(TEST_LEVEL_VARIABLE).is_some_and(|on| on == "1")
    });
    TEST_LEVEL - u32::from(!*HAS_TEST_LEVEL)
}

/// The first release that reads `level`, which must not be above [`newest_level`]. Backups record
/// it, because an older program cannot know it.
pub fn first_release(level: u32) -> &'static str {
    let known = RELEASES.get(level.saturating_sub(FIRST_LEVEL) as usize);
    known.unwrap_or(&"99.0.0-test")
}

/// Data needs a newer release than this program.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    /// The state of a cluster has this level.
    #[error(
        "the cluster has format level {0}, and this program knows levels up to {newest}: start this member with a newer release",
        newest = newest_level()
    )]
    Cluster(u32),
    /// A snapshot or an archive.
    #[error(
        "the backup has format level {level}, and this program knows levels up to {}: use Holdfast {release} or later",
        newest_level()
    )]
    Backup {
        /// Its level.
        level: u64,
        /// The [`first_release`] that it names, in printable characters.
        release: String,
    },
}

impl LevelError {
    /// Checks that this program can be a member of a cluster with this level.
    ///
    /// # Errors
    /// [`LevelError::Cluster`].
    pub fn check_cluster(level: u32) -> Result<(), LevelError> {
        match level > newest_level() {
            true => Err(LevelError::Cluster(level)),
            false => Ok(()),
        }
    }

    /// Returns the level of a backup, if this program can read it. Both arguments are untrusted.
    ///
    /// # Errors
    /// [`LevelError::Backup`].
    pub fn check_backup(level: u64, release: &[u8]) -> Result<u32, LevelError> {
        match u32::try_from(level) {
            Ok(level) if level <= newest_level() => Ok(level),
            _ => Err(LevelError::Backup {
                level,
                release: release.escape_ascii().take(64).map(char::from).collect(),
            }),
        }
    }
}
