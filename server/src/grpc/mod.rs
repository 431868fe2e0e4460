//! The gRPC services. Each is a type that borrows what it needs from a connection and its node.
//! `dispatch` makes one for each call, which needs no allocation and no reference count.

mod access;
mod admin;
mod auth;
mod cluster;
mod concurrency;
pub(crate) mod dispatch;
mod health;
mod import;
pub(crate) mod kv;
mod lease;
mod maintenance;
mod reflection;
mod requirements;
mod tenants;
mod watch;

pub(crate) use admin::repeat_future_rotations;
