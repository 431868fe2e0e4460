//! Tests of the client API on a single server.

mod alarm;
mod compaction;
mod connections;
mod errors;
mod http;
mod kv;
mod lease;
mod limits;
mod maintenance;
mod other_clients;
mod range;
mod range_stream;
mod txn;
mod txn_checks;
mod v2;
mod watch;
mod watch_delivery;
mod watch_progress;
