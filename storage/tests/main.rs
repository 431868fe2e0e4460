//! The crate's integration tests. They are one program, because each program is linked separately.

#![expect(
    clippy::expect_used,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

mod index_scale;
mod raft_log;

/// The size of a randomised or exhaustive test: `full` with `HOLDFAST_FULL=1`, otherwise `quick`.
fn quick_or_full<T>(quick: T, full: T) -> T {
    match std::env::var("HOLDFAST_FULL").as_deref() {
        Ok("1") => full,
        _ => quick,
    }
}
