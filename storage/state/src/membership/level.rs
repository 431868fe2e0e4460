//! Format levels, which let members of two releases share a cluster during a rolling upgrade.
//!
//! Each member publishes the level of its build. The cluster's level rises when all members have a
//! higher one. It never falls, because the log and the store may then hold the new formats.

use super::Membership;
use crate::answer::Refusal;

/// The level of the first release, at which every cluster begins.
pub(crate) const FIRST_LEVEL: u32 = 1;

/// The level of this release. Raise it for each command, record or message that the previous release
/// cannot read, and for each new effect of a command. Use those only once [`Membership::level`] has
/// reached it.
const RELEASE_LEVEL: u32 = 1;

/// The highest format level that this build can read.
pub const MEMBER_LEVEL: u32 = RELEASE_LEVEL + cfg!(feature = "next-level") as u32;

/// The cluster has this format level, which is above [`MEMBER_LEVEL`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster has format level {0}, and this program knows levels up to {MEMBER_LEVEL}: start this member with a newer release"
)]
pub struct LevelError(u32);

impl LevelError {
    /// Checks that this build can be a member of a cluster with this level.
    ///
    /// # Errors
    /// The level is too high.
    pub fn check(level: u32) -> Result<(), LevelError> {
        if level > MEMBER_LEVEL {
            return Err(LevelError(level));
        }
        Ok(())
    }
}

impl Membership {
    /// The format level of the cluster. Members with a lower one are refused.
    pub fn level(&self) -> u32 {
        self.raised_level.unwrap_or(FIRST_LEVEL)
    }

    /// A member that has not published its version has level 0: it may run the older release.
    pub(super) fn raise_level(&mut self) {
        let lowest = self.iter().map(|member| member.version.level).min();
        if lowest.is_some_and(|lowest| lowest > self.level()) {
            self.raised_level = lowest;
        }
    }

    /// Checks that the cluster has reached a level. The refusal names the members that are below it.
    pub(crate) fn require_level(&self, level: u32) -> Result<(), Refusal> {
        if level <= self.level() {
            return Ok(());
        }
        let older: Vec<String> = self
            .iter()
            .filter(|member| member.version.level < level)
            .map(|member| match member.name.as_str() {
                "" => format!("{:x}", member.id),
                name => name.to_owned(),
            })
            .collect();
        Err(Refusal::OlderMembers(older.join(", ")))
    }
}
