//! Applies the steps of a rollback: stages the new contents, commits, deletes the old contents, and
//! writes the staged parts. `transfer/rollback.rs` explains the mechanism.

use super::auth::check_auth_counts;
use super::executor::Executor;
use super::import::{StepResult, empty_response};
use crate::command::{decode_part, encode_part};
use crate::kv::bounds::row_bytes;
use crate::records::contents::CopyPath;
use crate::records::error::RestoreError;
use crate::records::record_key;
use crate::request::response::Refusal;
use crate::request::{DeleteRange, Put};
use crate::tenant_state::Tenant;
use crate::transfer::import::{ImportError, ImportSource};
use crate::transfer::rollback::{
    PARTS_MAX, Rollback, RollbackPart, RollbackPhase as Phase, RollbackStep, staging_id,
};
use crate::transfer::transfers::restore_rollback;
use crate::transfer::validator::Validator;
use bytes::Bytes;
use holdfast_auth::{Applied, AuthState, KeyRange, bounds};
use holdfast_storage::backend::{Store, StoreView};
use holdfast_storage::lease::Millis;
use holdfast_storage::mvcc::KeySpan;
use holdfast_storage::{Change, RecordKind, Revision, Row, TenantId};
use std::sync::Arc;

/// Keys or leases that one command deletes, and the bytes of those keys: about a millisecond.
const DELETED_AT_ONCE: usize = 1_000;
const DELETED_BYTES_AT_ONCE: usize = 512 << 10;

/// The keys of staged rows, which tell the two kinds of parts apart.
const KEYS_PART: &[u8] = b"part";
const ACCESS_PART: &[u8] = b"access";
/// Maximum bytes of staged users, roles and issuers. They need no room in the tenant's quota.
const ACCESS_BYTES_MAX: u64 = bounds::STATE_BYTES;

impl Executor {
    pub(super) fn roll_back(
        &mut self,
        tenant: &Tenant,
        step: &RollbackStep,
        now: Millis,
    ) -> StepResult {
        let mut state = tenant.serving.transfers().rollback;
        let mut access = None;
        match *step {
            RollbackStep::Stage(ref part) => state = self.stage_part(tenant, state, part)?,
            RollbackStep::StageAccess {
                id,
                number,
                bytes_max,
                ref piece,
            } => {
                if state.has_part(id, number)? {
                    return Ok(());
                }
                state.bytes += piece.len() as u64;
                if state.bytes > bytes_max.saturating_add(ACCESS_BYTES_MAX) || number == PARTS_MAX {
                    return Err(Refusal::NoSpace);
                }
                self.put_part(tenant, &mut state, ACCESS_PART, piece.to_vec());
            }
            RollbackStep::Commit {
                id,
                parts,
                leases_max,
            }
            | RollbackStep::CommitWithAccess {
                id,
                parts,
                leases_max,
                ..
            } => match state.phase {
                // A repeated commit has no effect.
                Phase::Deleting | Phase::Writing | Phase::Done if id == state.id => return Ok(()),
                Phase::Staging if id == state.id && parts == state.end - state.first => {
                    if state.leases > leases_max {
                        return Err(Refusal::TooManyLeases);
                    }
                    if let RollbackStep::CommitWithAccess {
                        end, auth_revision, ..
                    } = *step
                    {
                        access = Some(self.checked_access(tenant, end, auth_revision)?);
                    }
                    state.phase = Phase::Deleting;
                    self.begin_copying(tenant, ImportSource::Named("a rollback".to_owned()), 0);
                    // This wakes the leader's task.
                    self.tenants.registry.write().mark_changed(tenant.id);
                }
                _ => return Err(ImportError::NotStaged.into()),
            },
            RollbackStep::Continue(at) if state.is_running() && at == self.revision(tenant) => {
                self.continue_rollback(tenant, &mut state, now)?;
            }
            RollbackStep::Discard(id) if state.phase == Phase::Staging && id == state.id => {
                state = self.discard_parts(tenant);
            }
            RollbackStep::Continue(_) | RollbackStep::Discard(_) => return Ok(()),
        }
        tenant.serving.change_transfers(|all| all.rollback = state);
        if let Some((auth, applied)) = access {
            // Open streams can still create watches, which must not read the old history.
            self.discard_history(tenant)?;
            self.publish_auth(tenant, Arc::new(auth), applied);
        }
        // Store the rollback's state, in the order in which `restore_rollback` reads it.
        let numbers = [
            state.phase as u64,
            state.id,
            state.first,
            state.end,
            state.bytes,
            state.keys,
            state.leases,
        ];
        let record = numbers.into_iter().flat_map(u64::to_le_bytes).collect();
        self.changes.push(Change::PutMeta(
            record_key(RecordKind::Rollback, tenant.id, &[]),
            record,
        ));
        Ok(())
    }

    /// The users, roles and issuers after a commit. It changes nothing.
    fn checked_access(
        &self,
        tenant: &Tenant,
        end: u64,
        auth_revision: u64,
    ) -> Result<(AuthState, Applied), Refusal> {
        let state = tenant.serving.transfers().rollback;
        let before = tenant.auth().clone();
        if end != state.end {
            return Err(ImportError::NotStaged.into());
        } else if auth_revision != before.revision() {
            return Err(ImportError::AccessChanged.into());
        }
        let staged = state.staged_access(tenant.id, &self.tenants.store, &self.changes)?;
        let (after, applied) = before.replaced_by(&staged).map_err(Refusal::Auth)?;
        check_auth_counts(
            &before,
            &after,
            self.context.users_max,
            self.context.roles_max,
        )?;
        Ok((after, applied))
    }

    /// Stores one part of the new contents, and returns the rollback's state after it. A part with
    /// a new id discards the parts of the previous rollback.
    fn stage_part(
        &mut self,
        tenant: &Tenant,
        mut state: Rollback,
        part: &RollbackPart,
    ) -> Result<Rollback, Refusal> {
        if part.leases.len() > part.rows.len() || part.rows.iter().any(|row| row.key.is_empty()) {
            return Err(Refusal::Malformed("part of a rollback"));
        }
        let is_new = part.id != state.id;
        if is_new {
            state = Rollback {
                id: part.id,
                phase: Phase::Staging,
                ..without_parts(state)
            };
        }
        if state.has_part(part.id, part.number)? {
            return Ok(state);
        }
        state.bytes += part.rows.iter().map(row_bytes).sum::<u64>();
        state.keys += part.rows.len() as u64;
        state.leases += part.leases.len() as u64;
        let keys_max = self.context.keys_max;
        if state.bytes > part.bytes_max || state.keys > keys_max || part.number == PARTS_MAX {
            return Err(Refusal::NoSpace);
        }
        if is_new {
            self.discard_parts(tenant);
        }
        let mut value = Vec::new();
        encode_part(part, &mut value);
        self.put_part(tenant, &mut state, KEYS_PART, value);
        tenant.count_staged_keys(part);
        Ok(state)
    }

    fn put_part(
        &mut self,
        tenant: &Tenant,
        state: &mut Rollback,
        kind: &'static [u8],
        value: Vec<u8>,
    ) {
        let revision = part_revision(state.end);
        let row = Row {
            revision,
            key: Bytes::from_static(kind),
            value: value.into(),
            create_revision: revision.main,
            version: 1,
            lease: 0,
            tombstone: false,
            writer: 0,
        };
        self.changes
            .push(Change::PutRow(staging_id(tenant.id), row));
        state.end += 1;
    }

    /// Removes the staged parts from the store, and returns the state without them.
    fn discard_parts(&mut self, tenant: &Tenant) -> Rollback {
        let (state, id) = (tenant.serving.transfers().rollback, staging_id(tenant.id));
        self.changes
            .extend((state.first..state.end).map(|part| Change::DropRow(id, part_revision(part))));
        without_parts(state)
    }

    /// Does the next short piece of a committed rollback: deletes a batch of the old contents, or
    /// writes one staged part, or opens the tenant.
    fn continue_rollback(
        &mut self,
        tenant: &Tenant,
        state: &mut Rollback,
        now: Millis,
    ) -> StepResult {
        if state.phase == Phase::Deleting {
            if !self.delete_batch(tenant)? {
                state.phase = Phase::Writing;
            }
        } else if state.first < state.end {
            self.write_part(tenant, part_revision(state.first), now)?;
            state.first += 1;
        } else {
            // A command of its own, because readers may not have the index of this entry yet.
            state.phase = Phase::Done;
            self.end_import(tenant, now);
            return Ok(());
        }
        self.discard_history(tenant)
    }

    /// Compacts the history, so that watches get no events of the rollback and end as compacted.
    /// Open streams can create watches at any time, so each step does this.
    fn discard_history(&mut self, tenant: &Tenant) -> StepResult {
        self.break_history(tenant, 2)
    }

    /// Deletes some keys, or else some leases. Returns whether there were any.
    fn delete_batch(&mut self, tenant: &Tenant) -> Result<bool, Refusal> {
        let mut bytes = 0;
        self.write(tenant, |execution| {
            execution.events = None;
            let first = execution.txn.range(KeySpan::ALL).take(DELETED_AT_ONCE);
            let first = first.take_while(|(key, _)| {
                let has_room = bytes < DELETED_BYTES_AT_ONCE;
                bytes += key.len();
                has_room
            });
            if let Some((last, _)) = first.last() {
                let keys = KeyRange::Span {
                    start: Bytes::from_static(&[0]),
                    end: [last, &[0]].concat().into(),
                };
                execution.delete(&DeleteRange {
                    keys,
                    previous: false,
                })?;
            }
            Ok(empty_response())
        })?;
        if bytes > 0 {
            return Ok(true);
        }
        let leases = Vec::from_iter(
            tenant
                .leases
                .lock()
                .deadlines_after(None)
                .take(DELETED_AT_ONCE),
        );
        for (_, id) in &leases {
            self.revoke(tenant, *id)?;
        }
        Ok(!leases.is_empty())
    }

    fn write_part(&mut self, tenant: &Tenant, row_revision: Revision, now: Millis) -> StepResult {
        let id = staging_id(tenant.id);
        let mut row = read_part(&self.tenants.store, id, row_revision)?;
        self.changes.push(Change::DropRow(id, row_revision));
        if row.key == ACCESS_PART {
            return Ok(());
        }
        let part = decode_part(&mut row.value)
            .map_err(|error| Refusal::Damaged(format!("a part of a rollback: {error}")))?;
        self.import_leases(tenant, &part.leases, now)?;
        for Row {
            key,
            value,
            lease,
            writer,
            ..
        } in part.rows
        {
            // A key whose lease is missing or full is written without a lease.
            let has_room = tenant.leases.contains(lease)
                && (tenant.leases.key_count(lease) as u64) < part.lease_keys_max;
            let put = Put {
                key,
                value,
                lease: if has_room { lease } else { 0 },
                previous: false,
                keep_value: false,
                keep_lease: false,
            };
            self.write(tenant, |execution| {
                execution.events = None;
                execution.writer = writer;
                execution.put(&put).map(|_| empty_response())
            })?;
        }
        Ok(())
    }
}

fn read_part(store: &Store, id: TenantId, row_revision: Revision) -> Result<Row, Refusal> {
    let row = store.get(id, row_revision)?;
    row.ok_or_else(|| Refusal::Damaged("a part of a rollback is missing".into()))
}

impl Rollback {
    /// Whether a part is staged already. Otherwise it must be the next one.
    fn has_part(&self, id: u64, number: u64) -> Result<bool, ImportError> {
        let staged = self.end - self.first;
        if self.phase != Phase::Staging || id != self.id || number > staged {
            return Err(ImportError::NotStaged);
        }
        Ok(number < staged)
    }

    /// Validates the users, roles and issuers in the last parts. `pending` has the changes of the
    /// current entry, which are not in the store yet.
    ///
    /// # Errors
    /// [`ImportError::InvalidAccess`], [`ImportError::NotStaged`], [`Refusal::Damaged`].
    pub fn staged_access(
        &self,
        tenant: TenantId,
        store: &Store,
        pending: &[Change],
    ) -> Result<AuthState, Refusal> {
        let invalid = |reason: String| Refusal::from(ImportError::InvalidAccess(reason));
        let (id, mut pieces, mut bytes) = (staging_id(tenant), Vec::new(), 0);
        for row_revision in (self.first..self.end).rev().map(part_revision) {
            let row = pending.iter().find_map(|change| match change {
                Change::PutRow(owner, row) if (*owner, row.revision) == (id, row_revision) => {
                    Some(row.clone())
                }
                _ => None,
            });
            let row = row.map_or_else(|| read_part(store, id, row_revision), Ok)?;
            if row.key != ACCESS_PART {
                break;
            }
            bytes += row.value.len() as u64;
            if bytes > ACCESS_BYTES_MAX {
                return Err(invalid(format!("they exceed {ACCESS_BYTES_MAX} bytes")));
            }
            pieces.push(row.value);
        }
        if bytes == 0 {
            return Err(ImportError::NotStaged.into());
        }
        pieces.reverse();
        let auth =
            AuthState::decode(&pieces.concat()).map_err(|error| invalid(error.to_string()))?;
        let checked = Validator(CopyPath::Rollback).auth(&auth);
        checked.map_err(|error| invalid(error.to_string()))?;
        Ok(auth)
    }

    /// The state record of a tenant's rollback, if that is committed and not complete.
    ///
    /// # Errors
    /// [`RestoreError::Read`], [`RestoreError::Record`].
    pub fn running_in(
        view: &StoreView,
        tenant: TenantId,
    ) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
        let mut records = view.meta(&record_key(RecordKind::Rollback, tenant, &[]))?;
        let is_running = restore_rollback(&records, tenant)?.is_running();
        Ok(records.pop().filter(|_| is_running))
    }
}

fn without_parts(state: Rollback) -> Rollback {
    Rollback {
        first: state.end,
        end: state.end,
        ..Rollback::default()
    }
}

/// The revision under which a staged part is stored. As in any tenant, the first row has revision
/// 2.
fn part_revision(part: u64) -> Revision {
    Revision::first(2_i64.saturating_add_unsigned(part))
}
