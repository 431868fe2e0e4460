//! Applies the steps of a rollback, and restores its state.

use super::executor::Executor;
use super::import::{Step, nothing};
use crate::command::{decode_part, encode_part};
use crate::kv::bounds::row_bytes;
use crate::records::error::RestoreError;
use crate::records::record_key;
use crate::request::answer::Refusal;
use crate::request::{DeleteRange, Put};
use crate::tenant::Tenant;
use crate::transfer::import::{ImportError, ImportSource};
use crate::transfer::rollback::{
    PARTS_MAX, Rollback, RollbackPart, RollbackPhase as Phase, RollbackStep, staging_id,
};
use crate::transfer::transfers::restore_rollback;
use bytes::Bytes;
use holdfast_auth::KeyRange;
use holdfast_storage::backend::StoreView;
use holdfast_storage::lease::Millis;
use holdfast_storage::mvcc::KeySpan;
use holdfast_storage::{Change, RecordKind, Revision, Row, TenantId};

/// Keys or leases that one command deletes, and the bytes of those keys: about a millisecond.
const DELETED_AT_ONCE: usize = 1_000;
const DELETED_BYTES_AT_ONCE: usize = 512 << 10;

impl Executor {
    pub(super) fn roll_back(&mut self, tenant: &Tenant, step: &RollbackStep, now: Millis) -> Step {
        let mut state = tenant.serving.transfers().rollback;
        match *step {
            RollbackStep::Stage(ref part) => state = self.stage_part(tenant, state, part)?,
            RollbackStep::Commit {
                id,
                parts,
                leases_max,
            } => match state.phase {
                Phase::Deleting | Phase::Writing | Phase::Done if id == state.id => return Ok(()),
                Phase::Staging if id == state.id && parts == state.end - state.first => {
                    if state.leases > leases_max {
                        return Err(Refusal::TooManyLeases);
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
        let staged = state.end - state.first;
        if state.phase != Phase::Staging || part.number > staged {
            return Err(ImportError::NotStaged.into());
        } else if part.number < staged {
            return Ok(state);
        }
        state.bytes += part.rows.iter().map(row_bytes).sum::<u64>();
        state.keys += part.rows.len() as u64;
        state.leases += part.leases.len() as u64;
        let keys_max = self.context.keys_max;
        if state.bytes > part.bytes_max || state.keys > keys_max || staged == PARTS_MAX {
            return Err(Refusal::NoSpace);
        }
        if is_new {
            self.discard_parts(tenant);
        }
        let (revision, mut value) = (place(state.end), Vec::new());
        encode_part(part, &mut value);
        let row = Row {
            revision,
            key: Bytes::from_static(b"part"),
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
        Ok(state)
    }

    /// Removes the staged parts from the store, and returns the state without them.
    fn discard_parts(&mut self, tenant: &Tenant) -> Rollback {
        let (state, id) = (tenant.serving.transfers().rollback, staging_id(tenant.id));
        self.changes
            .extend((state.first..state.end).map(|part| Change::DropRow(id, place(part))));
        without_parts(state)
    }

    fn continue_rollback(&mut self, tenant: &Tenant, state: &mut Rollback, now: Millis) -> Step {
        if state.phase == Phase::Deleting {
            if !self.delete_some(tenant)? {
                state.phase = Phase::Writing;
            }
        } else if state.first < state.end {
            self.write_part(tenant, place(state.first), now)?;
            state.first += 1;
        } else {
            // A command of its own, because readers may not have the index of this entry yet.
            state.phase = Phase::Done;
            self.end_import(tenant, now);
            return Ok(());
        }
        // Watches get no events, and find their next revision compacted. Open streams can create
        // watches at any time, so each step does this.
        self.break_history(tenant, 2)
    }

    /// Deletes some keys, or else some leases. Returns whether there were any.
    fn delete_some(&mut self, tenant: &Tenant) -> Result<bool, Refusal> {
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
            Ok(nothing())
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

    fn write_part(&mut self, tenant: &Tenant, place: Revision, now: Millis) -> Step {
        let id = staging_id(tenant.id);
        let row = self.tenants.store.get(id, place);
        let row = row.map_err(|error| Refusal::Storage(error.to_string()))?;
        let part = row.and_then(|mut row| decode_part(&mut row.value).ok());
        let part =
            part.ok_or_else(|| Refusal::Storage("a part of a rollback is missing".into()))?;
        self.changes.push(Change::DropRow(id, place));
        self.import_leases(tenant, &part.leases, now)?;
        for Row {
            key,
            value,
            lease,
            writer,
            ..
        } in part.rows
        {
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
                execution.put(&put).map(|_| nothing())
            })?;
        }
        Ok(())
    }
}

impl Rollback {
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

/// The revision of a part's row. That of a first row is 2.
fn place(part: u64) -> Revision {
    Revision::first(2_i64.saturating_add_unsigned(part))
}
