//! A client for Holdfast clusters, and for etcd. `holdfastctl`, its console and the operator use
//! it, and so can an administrator's own program: see `examples/manage_users.rs`.
//!
//! Create a [`Client`] with [`Client::from_env`] or [`Client::new`]. It has methods for tenants,
//! access, health, moves, members and keys, such as [`Client::tenant_create`]. [`Client::call`]
//! sends any other request. All of them connect, log in, renew the token, and fail over to the next
//! endpoint. After a failure, [`Error::kind`] tells the cause, and [`Error::outcome`] tells whether
//! the request may have been executed.
//!
//! # Invariants
//!
//! * **A write is never executed twice.** [`Outcome::permits`] is the only rule for retries. Callers
//!   choose only how long they keep trying.
//! * **The password goes only to the configured endpoints.** A URL that a member advertises gets at
//!   most the token, and only if that URL is as secure as the configured endpoints.
//! * **Only `error_kind.rs` compares the messages of a server.**
//! * **Only [`ChannelOptions::endpoint`] configures a gRPC channel to Holdfast.**
//!
//! This crate must not know the server or the terminal, and prints nothing.

mod calls;
mod channel;
mod client;
mod environment;
mod error;
mod error_kind;
mod failover;
pub mod http;
mod link;
mod login;
mod options;
mod retry;
pub mod status;

pub use channel::ChannelOptions;
pub use client::{Client, DEADLINE_EXCEEDED};
pub use error::{BoxError, Error};
pub use error_kind::{ErrorKind, RefusalReason, status_of_cancel_reason};
pub use holdfast_certs::{ClientTls, ClientTlsSettings, Target};
pub use holdfast_proto as proto;
pub use link::{Link, Transport};
pub use login::{Credentials, Token};
pub use options::{Advisor, Options, Symptom};
pub use retry::{Outcome, Retry};
