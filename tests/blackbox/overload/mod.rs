//! Clients that ask for too much, by accident or on purpose. The server stays within its memory,
//! and keeps serving the other clients.

#[cfg(feature = "all")]
mod abuse;
#[cfg(feature = "all")]
mod expensive_requests;
#[cfg(feature = "all")]
mod expensive_search;
mod extremes;
mod full_memory;
mod hogs;
#[cfg(feature = "all")]
mod watch_memory;
