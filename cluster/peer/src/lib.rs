//! The peer protocol: messages, snapshots and calls between the members of a cluster, over HTTP/2.
//!
//! This crate knows nothing of raft, tenants or leases. It transports bytes, which a
//! [`PeerHandler`] interprets. One thread, `hf-peer`, serves the peer listeners and keeps a message
//! stream to each other member, so that client load does not delay heartbeats.
//!
//! On every connection, both ends prove their keys (`key_proof.rs`). Every stream and call begins
//! with a [`Hello`]. Before anything else, both sides check version, cluster, members, data
//! directory, certificate and key. All resources that another member can occupy are limited
//! (`bounds.rs`). Invalid data causes an error, never a panic.
//!
//! [`health`] has the rule for sick members, whose reports travel with the probes of the links.

pub mod bounds;
mod call_error;
mod clocks;
mod connection_limits;
mod describe;
mod dial;
pub mod frames;
mod handler;
mod handshakes;
pub mod health;
mod hello;
mod inbound;
mod inbound_connection;
mod inbound_streams;
mod interruptions;
mod key_proof;
mod keys;
mod link;
mod link_probes;
mod link_task;
mod metrics;
mod net;
mod notices;
mod outbox;
mod repair;
mod resolve;
mod security;
mod serve;
mod serve_repair;
mod shared;
mod snapshot;
mod usage;

pub use call_error::CallError;
pub use clocks::MemberClocks;
pub use describe::describe;
pub use handler::{
    ChangeMembers, DescribedMember, Description, HashAt, Hashes, KeepAlive, LeaseTimes,
    MembershipChange, OutOfBounds, PeerHandler, RefusedPeer, ResponseFuture, SnapshotPieces,
    SnapshotSink, StoreState, TimeToLive, VerifiedTenants, snapshot_message,
};
pub use hello::{Hello, KnownMember, LocalMember, PeerVersion, Refusal};
pub use metrics::PeerMetrics;
pub use net::{PeerAddress, PeerNet, PeerOptions};
pub use repair::TenantCopy;
pub use resolve::Resolver;
pub use security::Security;
pub use serve::PeerListener;

#[cfg(test)]
mod tests;
