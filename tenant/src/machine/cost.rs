//! Estimates how long commands take to apply, from the keys and rows that they touch.
//!
//! These estimates may differ between members. They decide whether this member accepts a client's
//! command, and on which thread it applies an entry, but never what an applied command does.

use super::Machine;
use super::auth::collect_leases;
use super::decoded::Commands;
use super::read_cost::{READ_COST_MAX, ROW_COST, Reads, check_read_cost, keys, of_returned_rows};
use crate::answer::Refusal;
use crate::command::Command;
use crate::import::ImportStep;
use crate::lease_reservation::LeaseReservation;
use crate::read::{self, AnswerLimit};
use crate::request::{DeleteRange, Op, Operand, Put, Txn};
use crate::state::Tenant;
use bytes::Bytes;
use holdfast_auth::{Caller, KeyRange};
use holdfast_storage::TenantId;
use holdfast_storage::mvcc::View;
use std::collections::HashSet;
use std::sync::Arc;

/// The number of a lease's keys whose permission can be checked at a cost of 1.
const CHECKED_KEYS_PER_COST: u64 = 5;

/// In the limit of deleted keys, a key whose value is returned counts as this many.
pub(crate) const PREVIOUS_VALUE_COST: u64 = 1 + ROW_COST;

/// Commands that cost more take several milliseconds to apply.
pub const SHORT_COMMAND_COST_MAX: u64 = 2_000;

/// Replicating more bytes than this takes over a millisecond.
const SHORT_COMMAND_BYTES_MAX: u64 = 256 << 10;

/// The bytes of rows that can be read at a cost of 1. The index does not know their sizes, so this
/// counts only afterwards.
const READ_BYTES_PER_COST: u64 = 2_048;

/// A command that is estimated below this compares or gets at most two rows. With the default size
/// of requests, these are too few bytes to make it long.
pub const SMALL_COMMAND_COST: u64 = 3 * ROW_COST;

/// A command that all other writes notice while it is replicated or applied.
#[derive(Clone, Debug)]
pub struct LongCommand {
    /// The tenant that it is for.
    pub tenant: TenantId,
    /// Who sent it.
    pub caller: Caller,
    /// Whether it is a transaction.
    pub is_txn: bool,
    /// The cost of what it changes.
    pub change_cost: u64,
    /// The cost of what changes nothing, and so can be repeated at once. It is at most what a
    /// command may read.
    pub read_cost: u64,
    /// Whether it has read far more than was estimated.
    pub is_unforeseen: bool,
    /// See [`Command::excess_bytes`].
    pub excess_bytes: u64,
}

impl LongCommand {
    fn without_cost(tenant: TenantId, caller: &Caller, command: &Command) -> LongCommand {
        LongCommand {
            tenant,
            caller: caller.clone(),
            is_txn: matches!(command, Command::Txn(_)),
            change_cost: 0,
            read_cost: 0,
            is_unforeseen: false,
            excess_bytes: command.excess_bytes(),
        }
    }
}

/// The cost of what was really read within a limit.
pub(super) fn of_taken(limit: &AnswerLimit) -> u64 {
    let (rows, bytes) = limit.taken();
    (rows * ROW_COST).max(bytes / READ_BYTES_PER_COST)
}

/// Checks how many keys a command would delete, based on the state before it. Also checks how many
/// keys its leases would then have, since a revocation deletes them all, and reserves them.
pub(crate) fn check_deletes(
    tenant: &Arc<Tenant>,
    command: &Command,
    limit: u64,
) -> Result<Option<LeaseReservation>, Refusal> {
    if matches!(command, Command::Put(put) if put.lease == 0) {
        // Most writes are like this, and need no lock.
        return Ok(None);
    }
    let mut work = Deletes::default();
    {
        let mvcc = tenant.index()?;
        match command {
            Command::Put(put) => work.put(put),
            Command::DeleteRange(delete) => work.delete(mvcc.view(), delete),
            Command::Txn(txn) => work.txn(mvcc.view(), txn),
            _ => {}
        }
    }
    if work.deleted > limit {
        return Err(Refusal::TooManyDeletes {
            limit,
            found: work.deleted,
        });
    }
    if !work.attaches_keys {
        return Ok(None);
    }
    LeaseReservation::of_keys(tenant, command, limit).map(Some)
}

/// The deletions that a command causes, now or later.
#[derive(Default)]
struct Deletes {
    deleted: u64,
    /// Whether a lease gets keys, which its revocation deletes.
    attaches_keys: bool,
}

impl Deletes {
    fn put(&mut self, put: &Put) {
        self.attaches_keys |= put.lease != 0;
    }

    fn delete(&mut self, view: View<'_>, delete: &DeleteRange) {
        let each = if delete.previous {
            PREVIOUS_VALUE_COST
        } else {
            1
        };
        self.deleted = self.deleted.saturating_add(keys(view, &delete.keys) * each);
    }

    /// Counts both arms: which one runs is known only after the compares.
    fn txn(&mut self, view: View<'_>, txn: &Txn) {
        for op in txn.arms() {
            match op {
                Op::Put(put) => self.put(put),
                Op::DeleteRange(delete) => self.delete(view, delete),
                Op::Txn(inner) => self.txn(view, inner),
                Op::Range(_) => {}
            }
        }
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
            if let Some(length) = length.filter(|bytes| *bytes as u64 <= SHORT_COMMAND_BYTES_MAX) {
                cost += 1;
                at += length;
                continue;
            }
            let mut rest = entry.slice(at..);
            let Ok(Some((tenant, caller, command))) = Command::decode_next(&mut rest) else {
                // Applying it reports the error.
                break;
            };
            let (own, long) = self.cost_of(tenant, &caller, &command);
            cost = cost.saturating_add(own);
            commands.long.extend(long);
            let place = at..entry.len() - rest.len();
            at = place.end;
            commands.keep(place, (tenant, caller, command));
        }
        *self.decoded.lock() = commands;
        cost
    }

    /// The long commands of the last applied entry, if [`Machine::cost`] was asked for it just
    /// before. Those whose only work is to check the keys of a lease are missing.
    pub fn long_commands(&self) -> &[LongCommand] {
        &self.long_commands
    }

    /// Notes the command that was just applied, if it has read far more than was estimated.
    pub(super) fn note_reads(&mut self, tenant: TenantId, caller: &Caller) {
        let read_cost = std::mem::take(&mut self.read_cost);
        if read_cost <= SHORT_COMMAND_COST_MAX {
            return;
        }
        let has_foreseen = |long: &LongCommand| {
            let estimate = long.change_cost.saturating_add(long.read_cost);
            let is_own = long.tenant == tenant && long.caller == *caller;
            is_own && !long.is_unforeseen && estimate >= read_cost / 2
        };
        if !self.long_commands.iter().any(has_foreseen) {
            self.long_commands.push(LongCommand {
                tenant,
                caller: caller.clone(),
                is_txn: false,
                change_cost: 0,
                read_cost: read_cost.min(READ_COST_MAX),
                is_unforeseen: true,
                excess_bytes: 0,
            });
        }
    }

    fn cost_of(
        &self,
        tenant: TenantId,
        caller: &Caller,
        command: &Command,
    ) -> (u64, Option<LongCommand>) {
        let Some(tenant) = self.tenants.get(tenant) else {
            return (1, None);
        };
        match tenant.cost_of(command) {
            cost @ ..=SHORT_COMMAND_COST_MAX if command.excess_bytes() == 0 => (cost, None),
            cost @ ..=SHORT_COMMAND_COST_MAX => (
                cost,
                Some(LongCommand::without_cost(tenant.id, caller, command)),
            ),
            cost => (cost, tenant.as_long(caller, command)),
        }
    }
}

impl Tenant {
    /// The cost of a client's command, with that of checking its permissions.
    pub fn cost_for(&self, caller: &Caller, command: &Command) -> u64 {
        self.cost_of(command)
            .saturating_add(self.cost_of_leases(caller, command))
    }

    /// What a client's command costs, if it takes long to apply.
    pub fn as_long(&self, caller: &Caller, command: &Command) -> Option<LongCommand> {
        let cost = self.cost_for(caller, command);
        if cost <= SHORT_COMMAND_COST_MAX {
            return None;
        }
        let reads = match command {
            Command::Txn(txn) => self
                .index()
                .map_or(0, |mvcc| Reads::of_txn(mvcc.view(), txn).applied_cost),
            _ => 0,
        };
        let leases = self.cost_of_leases(caller, command);
        let read_cost = reads.saturating_add(leases).min(READ_COST_MAX);
        Some(LongCommand {
            change_cost: cost.saturating_sub(read_cost),
            read_cost,
            ..LongCommand::without_cost(self.id, caller, command)
        })
    }

    /// Checks the work of deciding whether a command may attach keys to its leases.
    ///
    /// # Errors
    /// [`Refusal::TooManyReads`].
    pub fn check_lease_cost(&self, caller: &Caller, command: &Command) -> Result<(), Refusal> {
        check_read_cost(self.cost_of_leases(caller, command))
    }

    fn cost_of_leases(&self, caller: &Caller, command: &Command) -> u64 {
        let leases = match command {
            Command::Put(put) if put.lease != 0 => vec![put.lease],
            Command::Txn(txn) => {
                let mut leases = HashSet::new();
                collect_leases(txn, &mut leases);
                Vec::from_iter(leases)
            }
            _ => Vec::new(),
        };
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
            Command::Txn(txn) => self.index().map_or(1, |mvcc| of_txn(mvcc.view(), txn)),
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
            Command::Import(ImportStep::Leases(leases)) => 1 + leases.len() as u64,
            Command::Import(ImportStep::Finish { .. }) => {
                1 + (self.keys() + self.lease_count()) as u64
            }
            _ => 1,
        }
    }
}

fn of_txn(view: View<'_>, txn: &Txn) -> u64 {
    of_changes(view, txn).saturating_add(Reads::of_txn(view, txn).applied_cost)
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
    /// The bytes by which a put or transaction is larger than a short command.
    pub fn excess_bytes(&self) -> u64 {
        match self {
            Command::Put(_) | Command::Txn(_) => {
                self.payload_bytes().saturating_sub(SHORT_COMMAND_BYTES_MAX)
            }
            _ => 0,
        }
    }

    /// The approximate bytes of keys and values that the command takes in the log.
    pub fn payload_bytes(&self) -> u64 {
        match self {
            Command::Put(put) => put_bytes(put),
            Command::DeleteRange(delete) => range_bytes(&delete.keys),
            Command::Txn(txn) => txn_bytes(txn),
            Command::Import(ImportStep::Rows { rows, .. }) => rows
                .iter()
                .map(|row| (row.key.len() + row.value.len()) as u64)
                .sum(),
            _ => 0,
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
