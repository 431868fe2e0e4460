//! The Lock and Election services, which work like etcd's `concurrency` package.

pub(crate) mod cleanup;
pub(crate) mod election;
mod key_observer;
pub(crate) mod key_queue;
pub(crate) mod lock;
