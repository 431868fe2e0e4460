//! The membership: changed by commands, stored in records, and restored from them.
//!
//! After `--force-new-cluster`, the log may still have unapplied entries of the previous,
//! *abandoned* group. Their membership changes must not bring old members back, so the last term of
//! that group is recorded until a later term begins.

use super::{Machine, Outcome};
use crate::command::Command;
use crate::membership::{Member, Membership, level_record, recorded_level, stored_level};
use crate::records::error::{RestoreError, damaged};
use crate::records::timeline::Timeline;
use crate::records::{
    ABANDONED_GROUP, MEMBER, REMOVED, TOKEN_KEY, member_key, removed_key, token_key,
};
use crate::request::response::{Alarm, AlarmKind, CommandResponse, Refusal};
use bytes::Bytes;
use holdfast_storage::backend::{Store, StoreView};
use holdfast_storage::lease::Millis;
use holdfast_storage::level::LevelError;
use holdfast_storage::{Change, LogPosition, RecordKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The value of a removed id's record: only its format.
const REMOVED_VALUE: &[u8] = &[1];
/// The first byte of the record of an abandoned group; the term follows, little endian.
const ABANDONED_GROUP_FORMAT: u8 = 1;

impl Machine {
    /// Applies a membership command. The response is the membership after it.
    pub(super) fn change_members(&mut self, command: &Command) -> Outcome {
        let before = self.tenants.members();
        let after = match command {
            // The command is of the abandoned group, so it adds no member. The current membership
            // refuses that group's other commands, and its only voter cannot be removed either.
            Command::MemberAdd { id, .. } if self.abandoned_term.is_some() => {
                before.with_removed(*id)?
            }
            _ => before.after(command)?,
        };
        if after == *before {
            return Ok(CommandResponse::Members(before));
        }
        self.executor.changes.extend(difference(&before, &after));
        for id in after.removed().filter(|id| !before.is_removed(*id)) {
            self.forget_member(id);
        }
        let after = Arc::new(after);
        *self.tenants.members.write() = after.clone();
        Ok(CommandResponse::Members(after))
    }

    /// Makes a member the only one of its group, without a quorum (`--force-new-cluster`). The data
    /// of the others is abandoned. `term` is the last term in the log. Entries up to there are of
    /// the old group: they add no members, and cannot remove this one.
    ///
    /// Must be persisted in one step, before anything relies on it, and must never be called while
    /// another member runs.
    ///
    /// # Errors
    /// [`Refusal`] if there is no such member.
    pub fn force_sole_member(&mut self, id: u64, term: u64) -> Result<(), Refusal> {
        let members = self.tenants.members();
        let own = members.get(id).ok_or(Refusal::MemberNotFound)?;
        let timeline = Timeline::read(&self.tenants.store.view());
        let timeline = timeline.map_err(|error| Refusal::Storage(error.to_string()))?;
        // The history may now differ from the abandoned group's, so backups need a new timeline.
        if timeline.id != 0 {
            self.executor.changes.push(timeline.child().change());
            self.tenants.has_timeline.store(false, Ordering::Relaxed);
        }
        if own.is_learner {
            self.change_members(&Command::MemberPromote { id })?;
        }
        for other in members.iter().filter(|member| member.id != id) {
            self.change_members(&Command::MemberRemove { id: other.id })?;
        }
        let term = term.max(self.position.term);
        self.abandoned_term = Some(term);
        let mut value = vec![ABANDONED_GROUP_FORMAT];
        value.extend(term.to_le_bytes());
        let mut changes = std::mem::take(&mut self.executor.changes);
        changes.push(Change::PutMeta(abandoned_group_key(), value.into()));
        self.tenants.store.stage(self.position, changes);
        // The time does not matter: the backlogs already exist, and no thread runs them yet.
        self.release_queued(Millis(0));
        Ok(())
    }

    /// Called before an entry of a term is applied. Terms never decrease, so after a later term no
    /// entry of the abandoned group can follow.
    pub(super) fn forget_abandoned_group(&mut self, term: u64) {
        if self.abandoned_term.take_if(|last| *last < term).is_some() {
            self.executor
                .changes
                .push(Change::DropMeta(abandoned_group_key()));
        }
    }

    /// Removes what a removed member leaves behind: alarms that nobody could clear by repairing it,
    /// and keys whose private half is on its disk.
    fn forget_member(&mut self, id: u64) {
        for tenant in self.tenants.all() {
            if self.has_queued_commands(&tenant) {
                // The tenant's queued commands may still raise alarms of this member, so the alarms
                // are cleared after them.
                for kind in [AlarmKind::NoSpace, AlarmKind::Corrupt] {
                    self.queue_effect(&tenant, &Command::ClearAlarm(Alarm { member: id, kind }));
                }
                continue;
            }
            for alarm in tenant.alarms.list().into_iter().filter(|a| a.member == id) {
                drop(self.executor.clear(&tenant, alarm));
            }
        }
        let keys = self.tenants.token_keys();
        let (gone, kept): (Vec<_>, Vec<_>) = keys.iter().partition(|key| key.member == id);
        if gone.is_empty() {
            return;
        }
        let drops = gone.iter().map(|key| Change::DropMeta(token_key(&key.kid)));
        self.executor.changes.extend(drops);
        *self.tenants.token_keys.write() = Arc::new(kept.into_iter().cloned().collect());
    }
}

/// Turns the contents of a store, at `position`, into those of a new group. The previous members,
/// their alarms and their token keys are removed. Must be persisted before anything else reads the
/// store.
///
/// # Errors
/// [`RestoreError`] when the members do not make a group.
pub fn reset_to_new_cluster(
    store: &Store,
    position: LogPosition,
    founding: &[Member],
) -> Result<(), RestoreError> {
    let founded =
        Membership::assemble(founding.iter().cloned(), []).map_err(RestoreError::Founding)?;
    let view = store.view();
    let mut changes = Vec::new();
    for kind in [
        MEMBER,
        REMOVED,
        ABANDONED_GROUP,
        RecordKind::Alarm as u8,
        TOKEN_KEY,
    ] {
        let records = view.meta(&[kind])?.into_iter();
        changes.extend(records.map(|(key, _)| Change::DropMeta(key)));
    }
    // The view would keep staged changes in memory.
    drop(view);
    changes.extend(difference(&Membership::default(), &founded));
    store.stage(position, changes);
    Ok(())
}

/// The changes of the store that lead from one membership to another.
fn difference(before: &Membership, after: &Membership) -> Vec<Change> {
    let written = after
        .iter()
        .filter(|member| before.get(member.id) != Some(member))
        .map(|member| Change::PutMeta(member_key(member.id), member.encode()));
    let dropped = before
        .iter()
        .filter(|member| after.get(member.id).is_none())
        .map(|member| Change::DropMeta(member_key(member.id)));
    let removed = after
        .removed()
        .filter(|id| !before.is_removed(*id))
        .map(|id| Change::PutMeta(removed_key(id), Bytes::from_static(REMOVED_VALUE)));
    let level = after
        .raised_level
        .filter(|_| after.raised_level != before.raised_level)
        .map(level_record)
        .map(|(key, value)| Change::PutMeta(key, value));
    written.chain(dropped).chain(removed).chain(level).collect()
}

/// Checks that this build knows the formats in a store, before any other record is read.
///
/// # Errors
/// [`RestoreError::Level`], or the record cannot be read.
pub fn check_stored_level(store: &Store) -> Result<(), RestoreError> {
    Ok(LevelError::check_cluster(stored_level(&store.view())?)?)
}

/// The stored membership; an empty one if none is stored.
pub(super) fn stored_members(store: &StoreView) -> Result<Membership, RestoreError> {
    let mut members = Vec::new();
    for (key, value) in store.meta(&[MEMBER])? {
        let member = Member::decode(record_id(&key)?, &value);
        members.push(member.map_err(|error| damaged(&key, error))?);
    }
    let mut removed = Vec::new();
    for (key, value) in store.meta(&[REMOVED])? {
        if value != REMOVED_VALUE {
            return Err(damaged(&key, "unknown format"));
        }
        removed.push(record_id(&key)?);
    }
    let mut stored = Membership::assemble(members, removed).map_err(RestoreError::Members)?;
    stored.raised_level = recorded_level(store)?;
    Ok(stored)
}

/// The last term of an abandoned group, if entries of it may still follow.
pub(super) fn stored_abandoned_term(store: &StoreView) -> Result<Option<u64>, RestoreError> {
    let Some((key, value)) = store.meta(&[ABANDONED_GROUP])?.into_iter().next() else {
        return Ok(None);
    };
    match value.split_first() {
        Some((&ABANDONED_GROUP_FORMAT, term)) => <[u8; 8]>::try_from(term)
            .map(|term| Some(u64::from_le_bytes(term)))
            .map_err(|_| damaged(&key, "no term")),
        _ => Err(damaged(&key, "unknown format")),
    }
}

/// The stored membership. If the store has none, the initial members, with the records that store
/// them. These must be staged before a snapshot is read from the store.
pub(super) fn stored_or_founding(
    store: &StoreView,
    founding: &[Member],
) -> Result<(Membership, Vec<Change>), RestoreError> {
    let stored = stored_members(store)?;
    if !stored.is_empty() {
        return Ok((stored, Vec::new()));
    }
    let founded =
        Membership::assemble(founding.iter().cloned(), []).map_err(RestoreError::Founding)?;
    let changes = difference(&stored, &founded);
    Ok((founded, changes))
}

fn abandoned_group_key() -> Bytes {
    Bytes::from_static(&[ABANDONED_GROUP])
}

fn record_id(key: &Bytes) -> Result<u64, RestoreError> {
    key.get(1..)
        .and_then(|id| <[u8; 8]>::try_from(id).ok())
        .map(u64::from_be_bytes)
        .ok_or_else(|| damaged(key, "no member id"))
}
