//! Estimates the cost of reads, so that expensive ones run off the runtime.

use super::connection::Connection;
use holdfast_auth::KeyRange;
use holdfast_config::Config;
use holdfast_node::state::State;
use holdfast_state::request::{Op, Order, Range, RevisionFilter, Txn};
use holdfast_state::{Command, RESPONSE_BYTES_MAX, ROW_OVERHEAD_BYTES, Refusal, Tenant, TxnPuts};
use std::sync::Arc;

/// Ranges of more keys are read and encoded off the connections' runtime, because that takes
/// milliseconds.
pub(crate) const LONG_RANGE_KEYS: u64 = 2_000;
/// Responses of more bytes are also read and encoded off the runtime.
pub(crate) const LONG_RANGE_BYTES: u64 = 2 << 20;

/// What is read of a long range to estimate its size.
const SAMPLED_ROWS: u64 = 8;
const SAMPLED_BYTES_MAX: u64 = 64 << 10;

/// Assumed length of a name in a list, to reserve memory before it is read.
const NAME_BYTES_ASSUMED: u64 = 64;

/// Assumed maximum length of a value, to reserve memory before it is read.
const VALUE_BYTES_ASSUMED: u64 = 2 << 20;

/// The estimated cost of a read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadCost {
    /// Number of keys to scan.
    pub(crate) keys: u64,
    /// Size of the response in bytes.
    pub(crate) bytes: u64,
}

impl ReadCost {
    /// The cost of a list of users, roles, permissions or keys.
    pub(crate) fn for_names(count: usize) -> ReadCost {
        let keys = count as u64;
        ReadCost {
            keys,
            bytes: keys * NAME_BYTES_ASSUMED,
        }
    }

    /// The request units of the read: one for each key but the first, which the charge for the call
    /// includes.
    pub(crate) fn units(self) -> u64 {
        self.keys.saturating_sub(1).min(u32::MAX.into())
    }

    /// Whether to read off the runtime at once. The size of rows is unknown before they are read; a
    /// read on the runtime stops at [`LONG_RANGE_BYTES`].
    pub(crate) fn is_long(self) -> bool {
        self.keys > LONG_RANGE_KEYS
    }
}

/// Whether the response to a command contains keys and values.
pub(crate) fn returns_rows(command: &Command) -> bool {
    fn any(txn: &Txn) -> bool {
        txn.arms().any(|op| match op {
            Op::Range(_) => true,
            Op::Put(put) => put.previous,
            Op::DeleteRange(delete) => delete.previous,
            Op::Txn(txn) => any(txn),
        })
    }
    match command {
        Command::Put(put) => put.previous,
        Command::DeleteRange(delete) => delete.previous,
        Command::Txn(txn) => any(txn),
        _ => false,
    }
}

/// Estimates from a tenant's index what a request reads and returns.
pub(crate) struct CostEstimator<'a> {
    tenant: &'a Arc<Tenant>,
    state: &'a State,
    config: &'a Config,
}

impl<'a> CostEstimator<'a> {
    pub(crate) fn new(connection: &'a Connection) -> Self {
        CostEstimator {
            tenant: &connection.tenant,
            state: &connection.node().state,
            config: &connection.node().config,
        }
    }

    /// Maximum number of rows that a command returns, counting the keys that exist now and those
    /// that it puts itself.
    pub(crate) fn returned_rows_max(&self, command: &Command) -> u64 {
        match command {
            Command::Put(put) => u64::from(put.previous),
            Command::DeleteRange(delete) if delete.previous => self.rows_in(&delete.keys),
            Command::Txn(txn) => self.rows_of(txn, &TxnPuts::of(txn)),
            _ => 0,
        }
    }

    fn rows_in(&self, keys: &KeyRange) -> u64 {
        match keys {
            KeyRange::Point(_) => 1,
            keys => self.keys_in(keys),
        }
    }

    /// Maximum number of rows that a range returns without its limit.
    fn rows_of_range(&self, range: &Range, puts: &TxnPuts<'_>) -> u64 {
        let stored = match range.revision > 0 {
            true => self.tenant.index.stored_keys(&range.keys),
            false => self.rows_in(&range.keys),
        };
        // Commands before it in the log may add keys to a range that is empty now.
        stored.saturating_add(puts.count(&range.keys)).max(1)
    }

    fn rows_of(&self, txn: &Txn, puts: &TxnPuts<'_>) -> u64 {
        let rows = txn.arms().map(|op| match op {
            Op::Range(range) if range.count_only => 0,
            Op::Range(range) => match range.limit {
                0 => self.rows_of_range(range, puts),
                limit => self.rows_of_range(range, puts).min(limit),
            },
            Op::Put(put) => u64::from(put.previous),
            Op::DeleteRange(delete) if delete.previous => self.rows_in(&delete.keys),
            Op::DeleteRange(_) => 0,
            Op::Txn(txn) => self.rows_of(txn, puts),
        });
        rows.fold(0, u64::saturating_add)
    }

    /// Estimates the cost of a range from its number of keys and the tenant's average row size.
    pub(crate) fn range_cost(&self, range: &Range) -> ReadCost {
        if matches!(range.keys, KeyRange::Point(_)) {
            return ReadCost { keys: 1, bytes: 0 };
        }
        let is_historical = range.revision > 0;
        if range.count_only && !is_historical {
            return ReadCost { keys: 1, bytes: 0 };
        }
        // A read of the past also visits keys that were deleted since, and may return them.
        let (keys, rows) = match is_historical {
            true => (
                self.tenant.index.stored_keys(&range.keys),
                self.tenant.index.stored_keys(&KeyRange::All),
            ),
            false => (self.keys_in(&range.keys), self.tenant.keys() as u64),
        };
        let returned_keys = match range.limit {
            0 => keys,
            limit => keys.min(limit),
        };
        let bounded_by_limit =
            range.order == Order::Natural && !range.filter.is_set() && !is_historical;
        let average_row_bytes = match range.keys_only {
            true => ROW_OVERHEAD_BYTES + self.tenant.total_key_bytes() / rows.max(1),
            false => self.tenant.size_bytes() / rows.max(1),
        };
        ReadCost {
            keys: if bounded_by_limit {
                returned_keys
            } else {
                keys
            }
            .max(1),
            bytes: if range.count_only {
                0
            } else {
                returned_keys.saturating_mul(average_row_bytes)
            },
        }
    }

    /// The size of the response if all rows are like the first few. They may be much longer than
    /// the tenant's average, and a read that exceeds its estimate must begin again.
    pub(crate) fn sampled_bytes(&self, range: &Range) -> u64 {
        if range.keys_only || range.count_only || range.filter.is_set() {
            return 0;
        }
        let first = Range {
            limit: SAMPLED_ROWS,
            revision: 0,
            order: Order::Natural,
            ..range.clone()
        };
        let tenants = &self.state.tenants;
        let bytes = match tenants.range_within(self.tenant, &first, SAMPLED_BYTES_MAX) {
            Ok(sample) => {
                let lengths = sample.rows.iter().map(|it| it.key.len() + it.value.len());
                lengths.sum::<usize>() as u64 + SAMPLED_ROWS * ROW_OVERHEAD_BYTES
            }
            Err(Refusal::ResponseTooLarge { expected, .. }) => expected,
            Err(_) => 0,
        };
        let rows = match range.limit {
            0 => self.keys_in(&range.keys),
            limit => self.keys_in(&range.keys).min(limit),
        };
        (bytes / SAMPLED_ROWS).saturating_mul(rows)
    }

    pub(crate) fn txn_cost(&self, txn: &Txn) -> ReadCost {
        let compares = txn.compares.iter().map(|compare| ReadCost {
            keys: match &compare.keys {
                KeyRange::Point(_) => 1,
                keys => self.keys_in(keys).max(1),
            },
            bytes: 0,
        });
        let steps = txn.arms().map(|op| match op {
            Op::Range(range) => self.range_cost(range),
            Op::Txn(txn) => self.txn_cost(txn),
            Op::Put(_) | Op::DeleteRange(_) => ReadCost::default(),
        });
        compares
            .chain(steps)
            .fold(ReadCost::default(), |sum, cost| ReadCost {
                keys: sum.keys.saturating_add(cost.keys),
                bytes: sum.bytes.saturating_add(cost.bytes),
            })
    }

    /// Number of keys in a range, which the index knows without a scan.
    fn keys_in(&self, keys: &KeyRange) -> u64 {
        let count = Range {
            keys: keys.clone(),
            limit: 0,
            revision: 0,
            order: Order::Natural,
            keys_only: false,
            count_only: true,
            filter: RevisionFilter::default(),
        };
        self.state
            .tenants
            .range(self.tenant, &count)
            .map_or(u64::MAX, |response| response.count)
    }

    /// The memory to reserve for rows of unknown size.
    pub(crate) fn bytes_of_rows(&self, rows: u64) -> u64 {
        // A value is at most as long as a request. If that limit is above 2 MiB, assume that few
        // values are longer.
        let value = (self.config.max_request_bytes as u64).min(VALUE_BYTES_ASSUMED);
        rows.saturating_mul(value).min(RESPONSE_BYTES_MAX)
    }
}
