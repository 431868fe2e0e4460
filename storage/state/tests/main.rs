//! The crate's integration tests. They are one program, because each program is linked separately.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

mod alarms;
mod backlogs;
mod concurrent;
mod entry_limits;
mod group;
mod hash_of_followers;
mod hub;
mod hub_fairness;
mod hub_gap;
mod hub_thread;
mod inline;
mod install;
mod install_watch;
mod key_bytes;
mod machine;
mod machine_cases;
mod members;
mod members_forced;
mod membership;
mod moves;
mod node;
mod owners;
mod quarantine;
mod reference;
mod replica;
mod revocation;
mod revocation_cases;
mod rollback;
mod strategies;
mod tenants;
mod txn_duplicates;
mod verification;
mod world;

/// The size of a randomised or exhaustive test: `full` with `HOLDFAST_FULL=1`, otherwise `quick`.
fn quick_or_full<T>(quick: T, full: T) -> T {
    match std::env::var("HOLDFAST_FULL").as_deref() {
        Ok("1") => full,
        _ => quick,
    }
}
