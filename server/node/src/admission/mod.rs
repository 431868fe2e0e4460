//! Admission control: how tenants and users share this member's memory, threads and log.

pub mod accounts;
pub mod detached;
pub mod log_window;
pub(crate) mod queues;
pub mod tenant_traffic;
pub(crate) mod write_pace;
