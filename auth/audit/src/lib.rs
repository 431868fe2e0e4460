//! The audit log: who made which request, with which outcome. `docs/operations/audit.md` has the
//! rules and what the chain proves.
//!
//! A request is recorded in three steps:
//!
//! 1. A [`Plan`] holds what the rules require. It is made once per caller and RPC, and cached.
//! 2. [`Writer::begin`] is for strict rules only. It reports whether a sink wrote the record; if
//!    none did, the request is refused. [`Writer::begin_change`] does the same for a change of
//!    access, also without a strict rule, and waits for the file's sync.
//! 3. [`Writer::end`] formats one line into the worker's buffer. An audit thread collects the
//!    buffers every few milliseconds and hands them to the sinks.
//!
//! Each sink has its own thread, bounded queue and deadline, so a slow or failing sink blocks
//! nothing else. [`read`] verifies and searches files.
//!
//! Invariants: records never contain values or secrets. Every buffer and queue is bounded. Dropped
//! records are counted, and the log itself states how many. The crate uses threads only, no async
//! runtime. It must not know RPCs, users, wire types or flags.

mod auditor;
mod block;
mod chain;
mod chain_verifier;
mod collect;
mod config;
mod folds;
mod hex;
pub mod keys;
mod level;
mod line;
mod lines;
pub mod metrics;
mod plan;
mod ranges;
pub mod read;
mod record;
pub mod removals;
mod rules;
mod shares;
mod sink;
#[cfg(test)]
mod sink_failures;
mod stats;
mod text;
mod timestamp_formatter;
mod wake_signal;
mod writer;

pub use auditor::Auditor;
pub use block::{NotRecorded, OnRecorded};
pub use chain::{Position, PositionError};
pub use config::{
    AuditorConfig, FileConfig, Notice, SinkConfig, StartError, SyncPolicy, SyslogTarget,
};
pub use keys::{KeyError, NodeKey, PublicKey};
pub use level::{Delivery, Level};
pub use plan::Plan;
pub use ranges::{KeySpan, Keys};
pub use record::{AuthMethod, End, Outcome, OutcomeClass, PlatformAction, Record, Subject};
pub use rules::{Rules, RulesError};
pub use stats::{SinkStats, Stats};
pub use timestamp_formatter::text as time_text;
pub use writer::Writer;
