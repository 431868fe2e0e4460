//! Tests of the client API on a single server.

#[cfg(feature = "all")]
mod alarm;
#[cfg(feature = "all")]
mod compaction;
#[cfg(feature = "all")]
mod connections;
mod errors;
#[cfg(feature = "all")]
mod http;
#[cfg(feature = "all")]
mod kv;
#[cfg(feature = "all")]
mod lease;
#[cfg(feature = "all")]
mod limits;
mod maintenance;
#[cfg(feature = "all")]
mod other_clients;
#[cfg(feature = "all")]
mod range;
#[cfg(feature = "all")]
mod range_stream;
#[cfg(feature = "all")]
mod txn;
mod txn_checks;
#[cfg(feature = "all")]
mod v2;
#[cfg(feature = "all")]
mod watch;
mod watch_delivery;
#[cfg(feature = "all")]
mod watch_progress;
