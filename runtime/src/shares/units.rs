//! Request units: the cost of requests, for limits and billing. A unit is about a microsecond of
//! CPU time, but it depends only on the request and the data (docs/operations/tenants.md,
//! "Request units").

/// Units of every call.
pub const REQUEST: u64 = 10;
/// Units of every message that a client sends on a stream.
pub const MESSAGE: u64 = 2;
/// Units of every write, for its share of the log's sync.
pub const SYNC: u64 = 3;
/// Units of a key that a write changes or examines. For a read, it is one.
pub const WRITTEN_KEY: u64 = 3;
/// Bytes from or to a client that cost one unit.
pub const TRANSFERRED_BYTES: u64 = 512;
/// Bytes in log and store that cost one unit.
pub const WRITTEN_BYTES: u64 = 128;

/// Units of a write of this many bytes, which changes or examines this many keys.
pub fn of_write(bytes: u64, keys: u64) -> u64 {
    (SYNC + bytes / WRITTEN_BYTES).saturating_add(keys.saturating_mul(WRITTEN_KEY))
}
