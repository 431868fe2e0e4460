//! The cluster's format level (`docs/internals/upgrades.md`).
//!
//! The level rises when all members have published a higher one, and never falls. That rule is
//! part of the log's meaning. So an upgraded member goes on publishing the old level, and the
//! finalization is one entry that publishes the new level for all members.
//!
//! No level is recorded until all initial members have published theirs, and a converted directory
//! has recorded an older one. Meanwhile, this program works at its oldest level. The commands of
//! older levels have the same results there.

use super::{Member, MemberVersion, Membership};
use crate::command::Command;
use crate::records::LEVEL;
use crate::records::error::{RestoreError, damaged};
use bytes::Bytes;
use holdfast_storage::backend::StoreView;
use holdfast_storage::level::OLDEST_LEVEL;

/// The first level that is ever recorded. It is part of the log's meaning.
const RECORDED_LEVEL_MIN: u32 = 2;

impl Membership {
    /// The format level of the cluster. Members that cannot read it are refused.
    pub fn level(&self) -> u32 {
        self.raised_level.unwrap_or(0).max(OLDEST_LEVEL)
    }

    /// Raises the cluster's level to the lowest level of its members. A member that has not
    /// published its version has level 0, because it may run the older release.
    pub(super) fn raise_level(&mut self) {
        let lowest = self.iter().map(|member| member.version.level).min();
        if lowest.is_some_and(|lowest| lowest >= self.raised_level.unwrap_or(RECORDED_LEVEL_MIN)) {
            self.raised_level = lowest;
        }
    }
}

impl Member {
    /// The command that publishes a level for this member, and keeps its other attributes.
    pub fn publish_level(&self, level: u32) -> Command {
        Command::MemberPublish {
            id: self.id,
            name: self.name.clone(),
            client_urls: self.client_urls.clone(),
            instance: self.instance,
            version: MemberVersion {
                level,
                text: self.version.text.clone(),
            },
        }
    }
}

/// The cluster's format level in a view of the store.
///
/// # Errors
/// [`RestoreError::Read`], [`RestoreError::Record`].
pub fn stored_level(view: &StoreView) -> Result<u32, RestoreError> {
    Ok(recorded_level(view)?.unwrap_or(0).max(OLDEST_LEVEL))
}

/// `None` until all initial members have published a level.
pub(crate) fn recorded_level(view: &StoreView) -> Result<Option<u32>, RestoreError> {
    let Some((key, value)) = view.meta(&[LEVEL])?.into_iter().next() else {
        return Ok(None);
    };
    let level = <[u8; 4]>::try_from(&value[..]).map_err(|_| damaged(&key, "no level"))?;
    Ok(Some(u32::from_le_bytes(level)))
}

/// The state record of a cluster with this level.
pub fn level_record(level: u32) -> (Bytes, Bytes) {
    let value = Bytes::copy_from_slice(&level.to_le_bytes());
    (Bytes::from_static(&[LEVEL]), value)
}
