//! Clients that ask for too much, by accident or on purpose. The server stays within its memory,
//! and keeps serving the other clients.

mod abuse;
mod expensive_requests;
mod expensive_search;
mod extremes;
mod hogs;
mod watch_memory;
