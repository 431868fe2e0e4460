//! Format levels (`docs/internals/upgrades.md`). A level names all formats that a cluster may
//! write, and the results of its commands. A program reads the levels from [`OLDEST_LEVEL`] up to
//! its own newest.

use std::sync::LazyLock;

/// The level of release 0.1.0, which this program refuses. Data that names no level has this one.
pub const FIRST_LEVEL: u32 = 1;

/// The oldest level that this program reads. A new cluster begins with it.
pub const OLDEST_LEVEL: u32 = 2;

/// For each level from [`OLDEST_LEVEL`] on, the first release that reads it. Append one to add a
/// level.
const RELEASES: [&str; 3] = ["0.2.0", "0.3.0", "0.4.0"];

/// From this level on, the command that forces the abort of a move has a time.
pub const TIMED_FORCED_ABORT_LEVEL: u32 = 3;
/// From this level on, a leader claims the timeline of backups through the log.
pub const TIMELINE_CLAIMS_LEVEL: u32 = 3;
/// From this level on, writes are refused when the state has outgrown the members' memory.
pub const MEMORY_REFUSALS_LEVEL: u32 = 4;

/// An error names at most this many issuers.
const NAMED_ISSUERS_MAX: usize = 20;

/// A level above all real ones. Only debug builds know it, and only with [`TEST_LEVEL_VARIABLE`].
pub const TEST_LEVEL: u32 = OLDEST_LEVEL + RELEASES.len() as u32;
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
    let known = RELEASES.get(level.saturating_sub(OLDEST_LEVEL) as usize);
    known.unwrap_or(&"99.0.0-test")
}

/// Data needs a newer or an older release than this program.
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
    /// The members have not all published a level that this program reads.
    #[error(
        "the cluster has format level 1, which this program does not read: run all members with Holdfast 0.2.0 first, and then `holdfastctl upgrade finalize`"
    )]
    OldCluster,
    /// A snapshot, or the chosen state of an archive, has [`FIRST_LEVEL`].
    #[error(
        "the backup has format level 1, which this program does not read: restore it with Holdfast 0.2.0 first, run `holdfastctl upgrade finalize` there, and save a snapshot"
    )]
    OldBackup,
    /// The issuers that were last changed at [`FIRST_LEVEL`], and their tenants.
    #[error(
        "this program supports only issuers that require the tenant's UID, and these do not: {0}. Serve their tenants with Holdfast 0.2.0 first, set `require-uid: true` for each issuer in its access file, and run `holdfastctl access apply`. A member that was down meanwhile must catch up with 0.2.0"
    )]
    OldIssuers(String),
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

    /// Refuses the issuers in `old`, each of which is named with its tenant.
    ///
    /// # Errors
    /// [`LevelError::OldIssuers`], unless there are none.
    pub fn check_issuers(old: impl IntoIterator<Item = String>) -> Result<(), LevelError> {
        let mut old = old.into_iter();
        let named = Vec::from_iter(old.by_ref().take(NAMED_ISSUERS_MAX)).join(", ");
        match old.count() {
            0 if named.is_empty() => Ok(()),
            0 => Err(LevelError::OldIssuers(named)),
            more => Err(LevelError::OldIssuers(format!("{named}, and {more} more"))),
        }
    }

    /// Returns the level of a backup, if this program can read it. Both arguments are untrusted.
    ///
    /// # Errors
    /// [`LevelError::Backup`], [`LevelError::OldBackup`].
    pub fn check_backup(level: u64, release: &[u8]) -> Result<u32, LevelError> {
        match u32::try_from(level) {
            Ok(..OLDEST_LEVEL) => Err(LevelError::OldBackup),
            Ok(level) if level <= newest_level() => Ok(level),
            _ => Err(LevelError::Backup {
                level,
                release: release.escape_ascii().take(64).map(char::from).collect(),
            }),
        }
    }
}
