//! The fuzz targets, one module each.

pub(crate) mod auth_records;
pub(crate) mod backup;
pub(crate) mod client_port;
pub(crate) mod command;
pub(crate) mod framing;
pub(crate) mod grpc_message;
pub(crate) mod headers;
pub(crate) mod http2;
pub(crate) mod http2_differential;
pub(crate) mod json;
pub(crate) mod jwks;
pub(crate) mod peer_frames;
pub(crate) mod peer_messages;
pub(crate) mod raft_log;
pub(crate) mod snapshot;
pub(crate) mod tls_chain;
pub(crate) mod tls_identity;
pub(crate) mod token;
pub(crate) mod transfers;
