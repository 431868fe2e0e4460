//! The logical size and the cost of a row, and the limits of what one command reads and returns.

use holdfast_storage::Row;

/// The logical size of a row besides its key and value: its record, and its part of the index.
pub const ROW_OVERHEAD_BYTES: u64 = 64;

pub(crate) fn row_bytes(row: &Row) -> u64 {
    ROW_OVERHEAD_BYTES + row.key.len() as u64 + row.value.len() as u64
}

/// Maximum bytes of rows that a command reads or copies for its response, without deferred ones.
pub const RESPONSE_BYTES_MAX: u64 = 64 << 20;

/// Maximum bytes of values that a transaction which writes may compare: half of the default quota.
pub(crate) const VALUES_BYTES_MAX: u64 = 1 << 30;

/// Maximum bytes of stored values that the puts of a transaction may keep (etcd's `ignore_value`).
/// These values are written again, as if the request had them.
pub(crate) const KEPT_BYTES_MAX: u64 = 16 << 20;

/// Maximum rows that a command reads for its response while it is applied. Further rows are
/// *deferred*: they are read afterwards (`group_state/deferred.rs`).
pub const APPLIED_ROWS_MAX: u64 = 32;

/// A command also defers further rows once its response has this many bytes.
pub(crate) const APPLIED_BYTES_MAX: u64 = 256 << 10;

/// The cost of reading a row from the store. Changing a key in the index costs 1, some 0.5 µs.
pub(crate) const ROW_COST: u64 = 5;

/// Maximum deferred rows of a response. Their revisions take [`RESPONSE_BYTES_MAX`].
pub(crate) const DEFERRED_ROWS_MAX: u64 = 4 << 20;
