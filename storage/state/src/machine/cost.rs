//! Estimates how long commands take to apply, from the keys and rows that they touch.
//!
//! These estimates may differ between members. They decide whether this member accepts a client's
//! command, and on which thread it applies an entry, but never what an applied command does.

use super::Machine;
use super::auth::collect_leases;
use super::decoded::Commands;
use crate::answer::Refusal;
use crate::bounds::{PREVIOUS_VALUE_COST, ROW_COST};
use crate::command::Command;
use crate::import::{IMPORT_ITEMS_MAX, ImportStep};
use crate::lease_reservation::LeaseReservation;
use crate::read::{self, AnswerLimit};
use crate::read_cost::{Reads, check_read_cost, keys, of_returned_rows};
use crate::request::{DeleteRange, Op, Operand, Put, Txn};
use crate::rollback::RollbackStep;
use crate::state::Tenant;
use crate::tenants::Tenants;
use bytes::Bytes;
use holdfast_auth::{Caller, KeyRange};
use holdfast_shares::units;
use holdfast_storage::TenantId;
use holdfast_storage::mvcc::View;
use std::collections::HashSet;
use std::num::NonZeroU64;
use std::sync::Arc;

/// The number of a lease's keys whose permission can be checked at a cost of 1.
const CHECKED_KEYS_PER_COST: u64 = 5;

/// The bytes of rows that can be read at a cost of 1. The index does not know their sizes, so this
/// counts only afterwards.
const READ_BYTES_PER_COST: u64 = 2_048;

/// The cost of a client's command for admission control, estimated before it enters the log.
#[derive(Clone, Copy, Debug)]
pub struct WriteCost {
    /// Bytes of stored values that the command writes again (`ignore_value`).
    pub kept_bytes: u64,
    /// Stored values that the command compares or sorts. Their size is not in the estimate.
    pub examined_values: u64,
    payload_bytes: u64,
    /// In the unit of [`Machine::cost`].
    apply_cost: u64,
}

impl WriteCost {
    /// The estimate in request units.
    pub fn units(self) -> u64 {
        units::of_write(self.payload_bytes + self.kept_bytes, self.apply_cost)
    }

    /// The request units by which the estimate was too low, given one of [`Machine::costs`].
    pub fn excess_units(self, apply_cost: u64) -> u64 {
        WriteCost { apply_cost, ..self }
            .units()
            .saturating_sub(self.units())
    }
}

impl Tenants {
    /// Refuses a client's command that would stop all other writes for long, in the current state.
    ///
    /// # Errors
    /// [`Refusal::TooManyDeletes`], and those of [`Tenants::check_admitted_reads`].
    pub fn check_apply_limits(
        &self,
        tenant: &Tenant,
        caller: &Caller,
        command: &Command,
        max_deleted_keys: Option<NonZeroU64>,
    ) -> Result<(), Refusal> {
        if let Command::Txn(txn) = command {
            self.check_admitted_reads(tenant, txn, max_deleted_keys.is_some())?;
            check_read_cost(tenant.cost_of_leases(caller, command))?;
        }
        let Some(limit) = max_deleted_keys.map(NonZeroU64::get) else {
            return Ok(());
        };
        let found = match command {
            Command::DeleteRange(delete) => deleted_keys(tenant.index()?.view(), delete),
            Command::Txn(txn) => deleted_keys_of_txn(tenant.index()?.view(), txn),
            _ => 0,
        };
        if found > limit {
            return Err(Refusal::TooManyDeletes { limit, found });
        }
        Ok(())
    }

    /// Estimates the cost of a client's command from the current state, with that of checking its
    /// permissions.
    pub fn write_cost(&self, tenant: &Tenant, caller: &Caller, command: &Command) -> WriteCost {
        let of_leases = tenant.cost_of_leases(caller, command);
        let (apply_cost, examined_values) = match command {
            Command::Txn(txn) => tenant
                .index()
                .map_or((1, 0), |mvcc| of_txn(mvcc.view(), txn)),
            _ => (tenant.cost_of(command), 0),
        };
        WriteCost {
            examined_values,
            kept_bytes: self.kept_bytes(tenant, command),
            payload_bytes: command.payload_bytes(),
            apply_cost: apply_cost.saturating_add(of_leases),
        }
    }
}

/// The cost of what was really read within a limit.
pub(super) fn of_taken(limit: &AnswerLimit) -> u64 {
    let (rows, bytes) = limit.taken();
    (rows * ROW_COST).max(bytes / READ_BYTES_PER_COST)
}

/// What a deletion counts in the limit of deleted keys.
fn deleted_keys(view: View<'_>, delete: &DeleteRange) -> u64 {
    let each = match delete.previous {
        true => PREVIOUS_VALUE_COST,
        false => 1,
    };
    keys(view, &delete.keys) * each
}

/// Counts both arms: which one runs is known only after the compares.
fn deleted_keys_of_txn(view: View<'_>, txn: &Txn) -> u64 {
    let counts = txn.arms().map(|op| match op {
        Op::DeleteRange(delete) => deleted_keys(view, delete),
        Op::Txn(inner) => deleted_keys_of_txn(view, inner),
        Op::Put(_) | Op::Range(_) => 0,
    });
    counts.fold(0, u64::saturating_add)
}

/// The leases to which a command may attach keys.
fn attached_leases(command: &Command) -> Vec<i64> {
    match command {
        Command::Put(put) if put.lease != 0 => vec![put.lease],
        Command::Txn(txn) => {
            let mut leases = HashSet::new();
            collect_leases(txn, &mut leases);
            Vec::from_iter(leases)
        }
        _ => Vec::new(),
    }
}

impl Machine {
    /// The approximate number of keys that an entry changes or reads; rows that it reads count
    /// several times. Takes a few nanoseconds for a command with one key, and less than applying it
    /// for any other.
    pub fn cost(&self, entry: &Bytes) -> u64 {
        if !self.indexes_to_load(entry).is_empty() {
            // Loading waits for the disk, which the thread that drives raft must not.
            return u64::MAX;
        }
        let mut cost = 0_u64;
        let (mut at, mut commands) = (0, Commands::new(entry.clone()));
        while let Some(length) = entry.get(at..).and_then(Command::length_if_short) {
            if let Some(length) = length {
                cost += 1;
                at += length;
                continue;
            }
            let mut rest = entry.slice(at..);
            let Ok(Some((tenant, caller, command))) = Command::decode_next(&mut rest) else {
                // Applying it reports the error.
                break;
            };
            let own = self
                .tenants
                .get(tenant)
                .map_or(1, |tenant| tenant.cost_of(&command));
            cost = cost.saturating_add(own);
            let place = at..entry.len() - rest.len();
            at = place.end;
            commands.keep(place, (tenant, caller, command));
        }
        *self.decoded.lock() = commands;
        cost
    }

    /// The cost of the rows that each command of the last applied entry has really read and written,
    /// also if it was refused. The unit is that of [`Machine::cost`].
    pub fn costs(&self) -> &[u64] {
        &self.costs
    }
}

impl Tenant {
    /// Reserves the keys that a command attaches to leases, if any. A lease may have `limit` keys,
    /// because its revocation deletes them all at once.
    ///
    /// # Errors
    /// [`Refusal::TooManyLeaseKeys`]
    pub fn reserve_lease_keys(
        self: &Arc<Self>,
        command: &Command,
        limit: u64,
    ) -> Result<Option<LeaseReservation>, Refusal> {
        if attached_leases(command).is_empty() {
            return Ok(None);
        }
        LeaseReservation::of_keys(self, command, limit).map(Some)
    }

    fn cost_of_leases(&self, caller: &Caller, command: &Command) -> u64 {
        let leases = attached_leases(command);
        if leases.is_empty() {
            return 0;
        }
        self.checked_lease_keys(caller, &leases, u64::MAX).1 / CHECKED_KEYS_PER_COST
    }

    fn cost_of(&self, command: &Command) -> u64 {
        match command {
            Command::DeleteRange(delete) => self
                .index()
                .map_or(1, |mvcc| of_delete(mvcc.view(), delete)),
            Command::Txn(txn) => self.index().map_or(1, |mvcc| of_txn(mvcc.view(), txn).0),
            Command::LeaseRevoke { id } => 1 + self.leases.lock().key_count(*id) as u64,
            Command::Import(ImportStep::Rows { rows, through, .. }) => {
                let held = if *through == 0 {
                    0
                } else {
                    self.held_rows().rows
                };
                // Each row is checked, and then written.
                1 + 2 * (rows.len() as u64 + held)
            }
            Command::Import(ImportStep::Rollback(RollbackStep::Stage(part))) => {
                1 + 2 * part.rows.len() as u64
            }
            Command::Import(ImportStep::Rollback(_)) => {
                (IMPORT_ITEMS_MAX + self.lease_count()) as u64
            }
            Command::Import(ImportStep::Leases(leases)) => 1 + leases.len() as u64,
            Command::Import(ImportStep::Finish { .. } | ImportStep::Fence { .. }) => {
                1 + self.lease_count() as u64
            }
            _ => 1,
        }
    }
}

/// The cost of a transaction, and the number of values that it examines.
fn of_txn(view: View<'_>, txn: &Txn) -> (u64, u64) {
    let reads = Reads::of_txn(view, txn);
    let cost = of_changes(view, txn).saturating_add(reads.applied_cost);
    (cost, reads.examined_values)
}

/// Which arm runs is not known yet.
fn of_changes(view: View<'_>, txn: &Txn) -> u64 {
    let ops = txn.arms().map(|op| match op {
        Op::Put(_) => 1,
        Op::Range(_) => 0,
        Op::DeleteRange(delete) => of_delete(view, delete),
        Op::Txn(inner) => of_changes(view, inner),
    });
    ops.fold(1, u64::saturating_add)
}

fn of_delete(view: View<'_>, delete: &DeleteRange) -> u64 {
    let keys = keys(view, &delete.keys);
    keys + u64::from(delete.previous) * of_returned_rows(keys)
}

impl Command {
    /// The approximate bytes of keys, values and names that the command takes in the log.
    pub fn payload_bytes(&self) -> u64 {
        match self {
            Command::Put(put) => put_bytes(put),
            Command::DeleteRange(delete) => range_bytes(&delete.keys),
            Command::Txn(txn) => txn_bytes(txn),
            Command::Import(ImportStep::Rows { rows, .. }) => rows
                .iter()
                .map(|row| (row.key.len() + row.value.len()) as u64)
                .sum(),
            Command::LeaseGrant { .. } | Command::LeaseRevoke { .. } => 0,
            // These are rare, but their names and ranges can be as long as a request.
            _ => {
                let mut encoded = Vec::new();
                self.encode(TenantId::DEFAULT, &Caller::Server, &mut encoded);
                encoded.len() as u64
            }
        }
    }
}

fn put_bytes(put: &Put) -> u64 {
    (put.key.len() + put.value.len()) as u64
}

fn range_bytes(keys: &KeyRange) -> u64 {
    read::key_bytes(keys) as u64
}

fn txn_bytes(txn: &Txn) -> u64 {
    let compares = txn.compares.iter().map(|compare| match &compare.operand {
        Operand::Value(value) => range_bytes(&compare.keys) + value.len() as u64,
        _ => range_bytes(&compare.keys),
    });
    let ops = txn.arms().map(|op| match op {
        Op::Put(put) => put_bytes(put),
        Op::Range(range) => range_bytes(&range.keys),
        Op::DeleteRange(delete) => range_bytes(&delete.keys),
        Op::Txn(inner) => txn_bytes(inner),
    });
    compares.chain(ops).sum()
}
