//! Translation of etcd's three wire formats: gRPC, the JSON gateway and the v2 API.
//!
//! This crate must not know sockets, callers or the raft driver.

pub mod grpc;
pub mod json;
pub mod v2;
