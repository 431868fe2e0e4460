//! Tests of a single server process: start, shutdown, files and clock.

mod clocks;
mod command_line;
mod crash;
mod disk_full;
mod exit_codes;
mod image;
mod mutilation;
mod process;
mod profile_upgrade;
mod quick_start;
mod slow_requests;
mod supervised;
mod traces;
