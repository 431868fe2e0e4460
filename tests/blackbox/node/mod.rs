//! Tests of a single server process: start, shutdown, files and clock.

#[cfg(feature = "all")]
mod clocks;
#[cfg(feature = "all")]
mod command_line;
mod crash;
#[cfg(feature = "all")]
mod disk_full;
#[cfg(feature = "all")]
mod exit_codes;
#[cfg(feature = "all")]
mod image;
#[cfg(feature = "all")]
mod mutilation;
#[cfg(feature = "all")]
mod process;
#[cfg(feature = "all")]
mod profile_upgrade;
mod quick_start;
#[cfg(feature = "all")]
mod slow_requests;
#[cfg(feature = "all")]
mod supervised;
#[cfg(feature = "all")]
mod traces;
