//! What all services use to handle a call: authorization, admission, reads, writes and audit.
//!
//! Start with [`call`]. "The runtime" is the worker thread that serves a connection, among many
//! others. Work that takes milliseconds runs "off the runtime", on a blocking thread.

pub(crate) mod admission;
pub(crate) mod audit;
pub(crate) mod call;
pub(crate) mod changes;
pub(crate) mod connection;
pub(crate) mod drain;
pub(crate) mod errors;
pub(crate) mod file_stream;
pub(crate) mod index_load;
pub(crate) mod payer;
pub(crate) mod quota;
pub(crate) mod reader;
pub(crate) mod report;
mod request_kind;
pub(crate) mod stream;
pub(crate) mod tasks;
pub(crate) mod work;
pub(crate) mod writer;

/// How much a gRPC message may exceed `max-request-bytes`. Longer watch responses are split for
/// clients that ask for fragments (docs/internals/etcd-behaviour.md §3.9, §3.7).
pub(crate) const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;
