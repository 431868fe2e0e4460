//! Applies the steps of an import, which fills a tenant with the rows of another store and keeps
//! their revisions. `transfer/import.rs` explains the phases.

use super::executor::{Executor, Outcome};
use crate::command::{decode_rows, encode_rows};
use crate::records::contents::CopyPath;
use crate::records::tenant_records::TenantRecords;
use crate::records::{auth_key, lease_key, record_key};
use crate::request::response::{CommandResponse, Refusal};
use crate::serving::state::ServingState;
use crate::tenant_state::Tenant;
use crate::transfer::import::{
    HELD_BYTES_MAX, HeldRows, ImportError, ImportProgress, ImportSource, ImportStep,
};
use crate::transfer::raised_revision::raised_by_command;
use crate::transfer::steps::decode_record_rows;
use crate::transfer::transfers::{Transfers, encode_progress, held_key};
use crate::transfer::validator::Validator;
use crate::watch::{Message, Transaction};
use bytes::Bytes;
use holdfast_storage::lease::{LeaseRecord, Millis};
use holdfast_storage::mvcc::{IMPORTED_REVISION_MAX, ImportCheck, RowHeader};
use holdfast_storage::{Change, RecordKind, Revision, Row};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// How far a forced abort of a move raises the revision at format level 2, whose command has no
/// time.
const FORCED_REVISIONS: i64 = 1_000_000_000;

/// What the step of an import returns instead of a [`CommandResponse`] of its own.
pub(super) type StepResult = Result<(), Refusal>;

impl Executor {
    pub(super) fn import(&mut self, tenant: &Tenant, step: &ImportStep, now: Millis) -> Outcome {
        match step {
            ImportStep::Begin {
                source,
                source_compacted,
            } => self.begin_import(tenant, source, *source_compacted),
            ImportStep::Fence { target, lifts } => self.fence(tenant, target, *lifts, now),
            ImportStep::Rollback(step) => self.roll_back(tenant, step, now),
            // An import can only continue with the revisions of its source.
            ImportStep::RaiseRevision(_) if tenant.serving.transfers().import.is_some() => Ok(()),
            ImportStep::RaiseRevision(None) => self.break_history(tenant, FORCED_REVISIONS),
            ImportStep::RaiseRevision(Some(unix_ms)) => {
                let last = self.revision(tenant);
                self.break_history(tenant, raised_by_command(last, *unix_ms) - last)
            }
            _ if tenant.serving.transfers().import.is_none() => {
                Err(ImportError::NotImporting.into())
            }
            ImportStep::Rows {
                after,
                rows,
                through,
                held_max,
            } => self.import_rows(tenant, *after, rows, *through, *held_max),
            ImportStep::Follow { compacted } => self.follow(tenant, *compacted),
            ImportStep::Adopt | ImportStep::AdoptAll => {
                self.adopt(tenant, *step == ImportStep::AdoptAll, now)
            }
            ImportStep::Leases(leases) => self.import_leases(tenant, leases, now),
            ImportStep::Finish { lease_keys_max } => {
                self.finish_import(tenant, *lease_keys_max, now)
            }
        }?;
        Ok(self.done(tenant, Vec::new()))
    }

    /// Sets or lifts the fence, which stops the tenant's writes while it migrates to `target`.
    fn fence(&mut self, tenant: &Tenant, target: &str, lifts: bool, now: Millis) -> StepResult {
        let key = record_key(RecordKind::Fence, tenant.id, &[]);
        match (tenant.serving.transfers().fence, lifts) {
            (Some(present), _) if present != target => return Err(ImportError::OtherTarget.into()),
            (Some(_), false) | (None, true) => return Ok(()),
            (None, false) => self
                .changes
                .push(Change::PutMeta(key, target.to_owned().into())),
            (Some(_), true) => {
                self.changes.push(Change::DropMeta(key));
                tenant.leases.restart(now);
            }
        }
        tenant
            .serving
            .change_transfers(|all| all.fence = (!lifts).then(|| target.to_owned()));
        self.tenants.registry.write().mark_changed(tenant.id);
        Ok(())
    }

    fn begin_import(&mut self, tenant: &Tenant, source: &str, source_compacted: i64) -> StepResult {
        let source = ImportSource::decode(source);
        match tenant.serving.transfers().import {
            _ if source == ImportSource::Move => {
                return Err(Refusal::Malformed("source of an import"));
            }
            Some(progress) if progress.source == source => return Ok(()),
            Some(_) => return Err(ImportError::OtherSource.into()),
            None if self.revision(tenant) > 1 || tenant.leases.count() > 0 => {
                return Err(ImportError::NotNew.into());
            }
            None => {}
        }
        self.begin_copying(tenant, source, source_compacted);
        Ok(())
    }

    pub(super) fn begin_copying(
        &mut self,
        tenant: &Tenant,
        source: ImportSource,
        source_compacted: i64,
    ) {
        let progress = ImportProgress {
            source,
            source_compacted,
            is_following: false,
        };
        self.set_import(tenant, Some(progress));
    }

    /// Stores and publishes the phase of the import.
    fn set_import(&mut self, tenant: &Tenant, import: Option<ImportProgress>) {
        let key = record_key(RecordKind::Import, tenant.id, &[]);
        self.changes.push(match &import {
            Some(progress) => Change::PutMeta(key, encode_progress(progress)),
            None => Change::DropMeta(key),
        });
        tenant.serving.change_transfers(|all| all.import = import);
    }

    /// Applies [`ImportStep::Rows`], whose fields are the parameters.
    fn import_rows(
        &mut self,
        tenant: &Tenant,
        after: Revision,
        rows: &[Row],
        through: i64,
        held_max: u64,
    ) -> StepResult {
        let (revision, held) = (self.revision(tenant), tenant.serving.transfers().held);
        let last = held.last.unwrap_or(Revision::last(revision));
        // The step must continue where the tenant's rows end, without a gap.
        if after > last {
            return Err(ImportError::Incomplete(revision).into());
        }
        // A repeated step has rows that the tenant already has.
        let known = rows.iter().take_while(|row| row.revision <= last).count();
        let rows = &rows[known..];
        if through == 0 {
            return self.hold_rows(tenant, held, rows, held_max);
        }
        if through > IMPORTED_REVISION_MAX || rows.iter().any(|row| row.revision.main > through) {
            return Err(Refusal::Malformed("revision of imported rows"));
        }
        if Revision::last(through) <= last {
            return Ok(());
        }
        // The held rows are removed even if `write_rows` refuses them. Otherwise invalid rows would
        // block the import forever.
        let mut all = self.take_held(tenant, held)?;
        all.extend_from_slice(rows);
        self.write_rows(tenant, &all, through)
    }

    /// Stores the first rows of a transaction that does not fit into one command. They are *held*
    /// back, because readers and watches must see the whole transaction at once.
    fn hold_rows(
        &mut self,
        tenant: &Tenant,
        before: HeldRows,
        rows: &[Row],
        max_rows: u64,
    ) -> StepResult {
        let Some(first) = rows.first() else {
            return Ok(());
        };
        let (main, held) = (
            before.last.unwrap_or(first.revision).main,
            before.with(rows),
        );
        if rows.iter().any(|row| row.revision.main != main) {
            return Err(Refusal::Malformed("part of an imported transaction"));
        }
        if held.bytes > HELD_BYTES_MAX || held.rows > max_rows {
            return Err(ImportError::TransactionTooLarge(main).into());
        }
        let (key, mut record) = (held_key(tenant.id, before.records), Vec::new());
        encode_rows(rows, &mut record);
        self.changes.push(Change::PutMeta(key, record.into()));
        tenant.serving.change_transfers(|all| all.held = held);
        Ok(())
    }

    /// Removes the held rows from the store, and returns them.
    fn take_held(&mut self, tenant: &Tenant, held: HeldRows) -> Result<Vec<Row>, Refusal> {
        let mut rows = Vec::new();
        if held.records == 0 {
            return Ok(rows);
        }
        let prefix = record_key(RecordKind::Import, tenant.id, &[]);
        let stored = self.tenants.store.view().meta(&prefix)?;
        let mut records = HashMap::<Bytes, Bytes>::from_iter(stored);
        // Those of the current entry are not in the store yet.
        for change in &self.changes {
            if let Change::PutMeta(key, value) = change
                && key.starts_with(&prefix)
            {
                records.insert(key.clone(), value.clone());
            }
        }
        for key in (0..held.records).map(|part| held_key(tenant.id, part)) {
            let part = records
                .get_mut(&key)
                .and_then(|part| decode_rows(part).ok());
            let missing =
                || Refusal::Damaged("a part of an imported transaction is missing".into());
            rows.extend(part.ok_or_else(missing)?);
            self.changes.push(Change::DropMeta(key));
        }
        tenant
            .serving
            .change_transfers(|all| all.held = HeldRows::default());
        Ok(rows)
    }

    /// Validates all rows, then writes them transaction by transaction, and raises the revision to
    /// `through`.
    fn write_rows(&mut self, tenant: &Tenant, rows: &[Row], through: i64) -> StepResult {
        let is_copying = tenant.serving.transfers().lacks_history();
        self.write(tenant, |execution| {
            let mut check = ImportCheck::new(execution.txn.view(), is_copying);
            for row in rows {
                if row.tombstone && (row.lease != 0 || !row.value.is_empty()) {
                    return Err(Refusal::Malformed("deletion with a value or a lease"));
                }
                check.row(RowHeader::from(row)).map_err(ImportError::from)?;
            }
            Ok(empty_response())
        })?;
        for transaction in rows.chunk_by(|a, b| a.revision.main == b.revision.main) {
            self.write(tenant, |execution| {
                transaction.iter().for_each(|row| execution.import(row));
                Ok(empty_response())
            })?;
        }
        if self.revision(tenant) < through {
            self.skip_to(tenant, through)?;
            // The hub learns of the revision, for its reports of progress.
            self.transactions.push(Transaction {
                tenant: tenant.id,
                main: through,
                events: Vec::new(),
            });
        }
        Ok(())
    }

    /// Raises the revision and compacts there, so that all watchers must list again.
    pub(super) fn break_history(&mut self, tenant: &Tenant, revisions: i64) -> StepResult {
        let revision = self.revision(tenant) + revisions;
        self.skip_to(tenant, revision)?;
        self.compact(tenant, revision)?;
        self.flush_transactions();
        self.messages.push(Message::Installed {
            tenant: tenant.id,
            revision,
        });
        Ok(())
    }

    /// Raises the revision without a row.
    pub(super) fn skip_to(&mut self, tenant: &Tenant, revision: i64) -> StepResult {
        self.write(tenant, |execution| {
            execution.txn.skip_to(revision);
            Ok(empty_response())
        })?;
        self.skipped_to.insert(tenant.id, revision);
        Ok(())
    }

    /// The records of the revisions that the current entry has reached without a row.
    pub(super) fn skipped_revisions(&mut self) -> Vec<Change> {
        let mut changes = Vec::new();
        for (id, revision) in std::mem::take(&mut self.skipped_to) {
            let last_row = self.rows.get(&id).and_then(|rows| rows.last());
            if last_row.is_none_or(|row| row.revision.main < revision) {
                let value = Bytes::copy_from_slice(&revision.to_le_bytes());
                changes.push(Change::PutMeta(
                    record_key(RecordKind::Revision, id, &[]),
                    value,
                ));
            }
        }
        changes
    }

    fn follow(&mut self, tenant: &Tenant, compacted: i64) -> StepResult {
        if compacted > 0 {
            match self.compact(tenant, compacted) {
                Ok(_) | Err(Refusal::Compacted) => {}
                Err(refusal) => return Err(refusal),
            }
        }
        let following = |progress| ImportProgress {
            is_following: true,
            ..progress
        };
        self.set_import(tenant, tenant.serving.transfers().import.map(following));
        Ok(())
    }

    pub(super) fn import_leases(
        &mut self,
        tenant: &Tenant,
        all: &[(i64, LeaseRecord)],
        now: Millis,
    ) -> StepResult {
        let mut leases = tenant.leases.lock();
        for (id, lease) in all {
            let record = lease.encode();
            // `decode` adds the lease to the table. It refuses the id 0 and ids that exist.
            if leases.decode(*id, &record, now).is_ok() {
                let key = lease_key(tenant.id, *id);
                self.changes.push(Change::PutMeta(key, record));
            }
        }
        tenant.leases.share().set_leases(leases.len());
        Ok(())
    }

    /// Ends the import of a move: decodes the held rows as the source's state records, and installs
    /// the leases, users and roles. With `takes_all`, the source's own import and fence are
    /// installed, too.
    fn adopt(&mut self, tenant: &Tenant, takes_all: bool, now: Millis) -> StepResult {
        let before = tenant.serving.transfers();
        if before.serving_state() != ServingState::Elsewhere {
            return Err(ImportError::NotImporting.into());
        }
        let rows = self.take_held(tenant, before.held)?;
        let decoded = decode_record_rows(&rows, tenant.id).and_then(|stored| match takes_all {
            true => Validator(CopyPath::Move)
                .stored_records(tenant.id, &stored)
                .ok(),
            false => TenantRecords::decode(&stored, tenant.id)
                .ok()
                .zip(Some(Transfers::default())),
        });
        let (
            records,
            Transfers {
                import,
                fence,
                held: _,
                rollback: _,
            },
        ) = decoded.ok_or(Refusal::Malformed(
            "the state records of a move are invalid",
        ))?;
        self.import_leases(tenant, &records.leases, now)?;
        let auth = Arc::new(records.auth);
        let before = std::mem::replace(&mut *tenant.auth.write(), auth.clone());
        let key = |key: Bytes| auth_key(tenant.id, &key);
        self.changes.extend(
            before
                .records()
                .map(|(name, _)| Change::DropMeta(key(name))),
        );
        self.changes.extend(
            auth.records()
                .map(|(name, value)| Change::PutMeta(key(name), value)),
        );
        self.tenants.auth_changes.fetch_add(1, Ordering::Relaxed);
        if let Some(target) = fence {
            self.fence(tenant, &target, false, now)?;
        }
        if import.is_some() {
            // The tenant's own import continues, and its leases may still be missing.
            self.set_import(tenant, import);
            return Ok(());
        }
        self.finish_import(tenant, u64::MAX, now)
    }

    fn finish_import(&mut self, tenant: &Tenant, lease_keys_max: u64, now: Millis) -> StepResult {
        if tenant.serving.transfers().lacks_history() || tenant.serving.transfers().held.rows > 0 {
            return Err(ImportError::Incomplete(self.revision(tenant)).into());
        }
        // Keys come before their leases. A key without its lease would be attached to a later lease
        // of that id, but only by members that restart.
        let leases = tenant.leases.lock();
        if let Some(id) = leases.missing_lease() {
            return Err(ImportError::LeaseMissing(id).into());
        }
        if leases.has_more_imported_keys(lease_keys_max) {
            let limit = lease_keys_max;
            return Err(Refusal::TooManyLeaseKeys { limit });
        }
        drop(leases);
        self.end_import(tenant, now);
        Ok(())
    }

    pub(super) fn end_import(&mut self, tenant: &Tenant, now: Millis) {
        tenant.leases.lock().end_import();
        tenant.leases.restart(now);
        self.set_import(tenant, None);
    }
}

pub(super) fn empty_response() -> CommandResponse {
    CommandResponse::Done {
        alarms: Vec::new(),
        revision: 0,
    }
}
