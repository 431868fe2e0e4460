//! Estimates the cost of commands for admission control, from the keys and rows that they touch.
//!
//! These estimates may differ between members. They never decide what an applied command does.

use super::inline::{self, LONG_COST};
use crate::command::Command;
use crate::group_state::Tenants;
use crate::kv::bounds::ROW_COST;
use crate::kv::read;
use crate::kv::read::ResponseLimit;
use crate::kv::read_cost::{CountedKeys, TxnReads, VISITS_PER_COST, changed_keys, keys};
use crate::leases::reservation::attached_leases;
use crate::request::{Op, Operand, Put, Txn};
use crate::tenant_state::Tenant;
use crate::transfer::import::{IMPORT_ITEMS_MAX, ImportStep};
use crate::transfer::rollback::RollbackStep;
use holdfast_auth::{AuthChange, Caller, KeyRange};
use holdfast_runtime::shares::units;
use holdfast_storage::TenantId;

/// The budget for one tenant's commands in one entry on the thread that drives Raft: up to 10 ms.
/// Further commands go to the tenant's backlog. The unit is the cost of changing one key.
pub const INLINE_COST_MAX: u64 = 10_000;

/// The bytes of rows that can be read at a cost of 1. The index does not know their sizes, so this
/// counts only afterwards.
pub(super) const READ_BYTES_PER_COST: u64 = 2_048;

/// The cost of a client's command for admission control, estimated before it enters the log.
#[derive(Clone, Copy, Debug)]
pub struct WriteCost {
    /// Bytes of stored values that the command writes again (`ignore_value`).
    pub kept_bytes: u64,
    /// Stored values that the command compares, sorts or keeps.
    pub examined_values: u64,
    /// Whether the command is too long to be applied inline, or may become so after the commands
    /// that are still queued.
    pub may_be_long: bool,
    payload_bytes: u64,
    /// In the unit of [`INLINE_COST_MAX`].
    apply_cost: u64,
}

impl WriteCost {
    /// The estimate in request units.
    pub fn units(self) -> u64 {
        units::of_write(self.payload_bytes + self.kept_bytes, self.apply_cost)
    }

    /// The request units by which the estimate was too low, given [`crate::Applied::cost`].
    pub fn excess_units(self, apply_cost: u64) -> u64 {
        WriteCost { apply_cost, ..self }
            .units()
            .saturating_sub(self.units())
    }
}

impl Tenants {
    /// Estimates the cost of a client's command from the current state, with that of checking its
    /// permissions.
    pub fn write_cost(&self, tenant: &Tenant, caller: &Caller, command: &Command) -> WriteCost {
        let (of_keys, values) = of_keys(tenant, command);
        let other = besides_keys(tenant, caller, command);
        WriteCost {
            examined_values: values,
            may_be_long: values > 0
                || inline::cost_if_short(tenant, command, || other).is_none()
                || matches!(command, Command::Txn(txn) if reads_spans(txn)),
            kept_bytes: self.kept_bytes(tenant, command),
            payload_bytes: command.payload_bytes(),
            apply_cost: of_keys + other,
        }
    }
}

/// The cost of the rows that were actually read, as counted by `limit`.
pub(super) fn of_rows_read(limit: &ResponseLimit) -> u64 {
    let (rows, bytes) = limit.taken();
    (rows * ROW_COST).max(bytes / READ_BYTES_PER_COST)
}

/// Whether a transaction reads or compares a range of keys, as opposed to single keys.
fn reads_spans(txn: &Txn) -> bool {
    let is_span = |keys: &KeyRange| !matches!(keys, KeyRange::Point(_));
    txn.compares.iter().any(|compare| is_span(&compare.keys))
        || txn.arms().any(|op| match op {
            Op::Range(range) => is_span(&range.keys),
            Op::Txn(inner) => reads_spans(inner),
            Op::Put(_) | Op::DeleteRange(_) => false,
        })
}

/// The cost of checking that the caller may attach keys to the command's leases.
fn cost_of_leases(tenant: &Tenant, caller: &Caller, command: &Command) -> u64 {
    let leases = attached_leases(command);
    if leases.is_empty() {
        return 0;
    }
    tenant
        .leases
        .checked_keys(&tenant.auth_copy(), caller, &leases, LONG_COST)
        .1
}

pub(super) fn needs_index(tenant: &Tenant, command: &Command) -> bool {
    match command {
        Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::Import(_) => true,
        Command::Compact { revision } => *revision > tenant.compacted(),
        Command::LeaseRevoke { id } => tenant.leases.key_count(*id) > 0,
        _ => false,
    }
}

/// The cost of the keys that a command changes and visits, and the number of stored values that it
/// compares, sorts or keeps.
pub(super) fn of_keys(tenant: &Tenant, command: &Command) -> (u64, u64) {
    let mut values = command.kept_keys().len() as u64;
    let cost = match command {
        Command::DeleteRange(delete) => tenant
            .loaded_index()
            .map_or(1, |index| keys(index.view(), &delete.keys)),
        Command::Txn(txn) => tenant.loaded_index().map_or(0, |index| {
            let reads = TxnReads::of(index.view(), txn, CountedKeys::Stored);
            let (puts, deletes) = changed_keys(index.view(), txn);
            values += reads.values;
            puts + deletes + reads.visits / VISITS_PER_COST + reads.values * ROW_COST
        }),
        Command::LeaseRevoke { id } => tenant.leases.key_count(*id) as u64,
        _ => 0,
    };
    (cost, values)
}

/// The rest of a command's cost, with that of checking its permissions.
pub(super) fn besides_keys(tenant: &Tenant, caller: &Caller, command: &Command) -> u64 {
    let of_decision = match caller.principal() {
        Caller::Oidc(_) => tenant.auth().decision_micros(caller),
        _ => 0,
    };
    base_cost(tenant, command) + of_decision + cost_of_leases(tenant, caller, command)
}

fn base_cost(tenant: &Tenant, command: &Command) -> u64 {
    match command {
        Command::DeleteRange(_) => 0,
        Command::Auth(AuthChange::Batch(_) | AuthChange::Revoke(_) | AuthChange::Unrevoke(_))
        | Command::Import(
            ImportStep::Adopt | ImportStep::AdoptAll | ImportStep::RaiseRevision(_),
        ) => LONG_COST,
        Command::Import(ImportStep::Rows { rows, through, .. }) => {
            // A step that completes a transaction (`through` is not 0) also writes the rows that
            // earlier steps have held back.
            let held = if *through == 0 {
                0
            } else {
                tenant.serving.transfers().held.rows
                    + tenant.serving.transfers().held.bytes / READ_BYTES_PER_COST
            };
            // Each row is checked, and then written.
            1 + 2 * (rows.len() as u64 + held)
        }
        Command::Import(ImportStep::Rollback(RollbackStep::Stage(part))) => {
            1 + 2 * part.rows.len() as u64
        }
        Command::Import(ImportStep::Rollback(_)) => {
            (IMPORT_ITEMS_MAX + tenant.leases.count()) as u64
        }
        Command::Import(ImportStep::Leases(leases)) => 1 + leases.len() as u64,
        Command::Import(ImportStep::Finish { .. } | ImportStep::Fence { .. }) => {
            1 + tenant.leases.count() as u64
        }
        _ => 1,
    }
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
