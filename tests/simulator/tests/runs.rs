//! Runs a fixed number of seeds in each build. To run many more, use `cargo run -p
//! holdfast-simulator --release -- --seeds 0..20000`.

use holdfast_simulator::{Counters, copies, fleet, run};

/// Seeds that found a defect in the past. 9564: the only voter stepped down with a full log, and
/// campaigned with an entry that was not on its disk. 4618: a snapshot and unsynced entries came
/// in one round.
const REGRESSION_SEEDS: [u64; 2] = [9_564, 4_618];

/// The size of a randomised or exhaustive test: `full` with `HOLDFAST_FULL=1`, otherwise `quick`.
fn quick_or_full<T>(quick: T, full: T) -> T {
    match std::env::var("HOLDFAST_FULL").as_deref() {
        Ok("1") => full,
        _ => quick,
    }
}

#[test]
fn no_seed_violates_anything() {
    let mut total = Counters::default();
    for seed in (0..quick_or_full(80, 400)).chain(REGRESSION_SEEDS) {
        let report = run(seed, 2_000, false);
        assert_eq!(report.violation, None, "seed {seed}");
        total.add(&report.counters);
    }
    // Check the coverage: these events must have occurred.
    let reached = [
        total.elections,
        total.snapshots_installed,
        total.member_changes,
        total.power_cuts,
        total.torn_tails,
        total.stores_repaired,
        total.indexes_unloaded,
        total.queued_commands,
        total.backlogs_restored,
        total.repairs,
        total.commands_replayed,
        total.faults_in_transfers,
        total.hand_overs_refused,
        total.succession_checks,
        total.forwards,
        total.linearizable_reads,
        total.watch_events,
        total.watches_resumed,
        total.leases_expired,
        total.keep_alives,
        total.denied_in_log,
    ];
    assert!(reached.iter().all(|count| *count > 0), "{total:?}");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in 0..quick_or_full(15, 100) {
        let (first, second) = (run(seed, 1_000, false), run(seed, 1_000, false));
        assert_eq!(first.counters, second.counters, "seed {seed}");
        assert_eq!(first.violation, second.violation, "seed {seed}");
    }
}

#[test]
fn no_seed_of_two_clusters_violates_anything() {
    let mut total = Counters::default();
    for seed in 0..quick_or_full(300, 10_000) {
        let report = fleet::run(seed, 2_000, false);
        assert_eq!(report.violation, None, "seed {seed}");
        total.add(&report.counters);
    }
    let reached = [
        total.moves,
        total.aborts,
        total.forced_aborts,
        total.restores,
        total.imports,
        total.rollbacks,
        total.second_copies,
    ];
    assert!(reached.iter().all(|count| *count > 0), "{total:?}");
    assert_eq!(
        fleet::run(1, 2_000, false).counters,
        fleet::run(1, 2_000, false).counters
    );
}

#[test]
fn no_seed_destroys_the_last_right_copy_or_holds_up_the_log() {
    let mut total = Counters::default();
    for seed in 0..quick_or_full(300, 10_000) {
        let report = copies::run(seed, 2_000, false);
        assert_eq!(report.violation, None, "seed {seed}");
        total.add(&report.counters);
    }
    let reached = [
        total.repairs,
        total.wrong_values,
        total.copies_disputed,
        total.snapshots_installed,
        total.member_changes,
    ];
    assert!(reached.iter().all(|count| *count > 0), "{total:?}");
}
