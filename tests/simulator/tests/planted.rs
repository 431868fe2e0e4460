//! Enables each known defect and checks that the simulator detects it:
//! `cargo xtask suite planted --only simulator`.

use holdfast_simulator::{copies, fleet, run};
use holdfast_storage::planted::{COPY_DEFECTS, DEFECTS, Defect, MOVE_DEFECTS, plant};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum seeds to try per defect. Without a defect, no seed finds a violation.
const SEEDS: u64 = 10_000;
const STEPS: u64 = 2_000;

/// The violation in a seed's run, with or without a defect.
fn violation(seed: u64, defect: Defect, is_planted: bool) -> Option<String> {
    let run = if MOVE_DEFECTS.contains(&defect) {
        fleet::run
    } else if COPY_DEFECTS.contains(&defect) {
        copies::run
    } else {
        run
    };
    plant(is_planted.then_some(defect));
    let report = catch_unwind(AssertUnwindSafe(|| run(seed, STEPS, false)));
    plant(None);
    report.map_or(Some("a panic".to_owned()), |report| report.violation)
}

/// Finds the first seed that detects a defect, and its violation. Seeds that also fail without the
/// defect do not count.
fn find(defect: Defect) -> Option<(u64, String)> {
    (0..SEEDS).find_map(|seed| {
        let found = violation(seed, defect, true)?;
        violation(seed, defect, false)
            .is_none()
            .then_some((seed, found))
    })
}

#[test]
fn every_planted_defect_is_found() {
    find_all(&DEFECTS);
}

#[test]
fn every_planted_defect_of_a_move_is_found() {
    find_all(&MOVE_DEFECTS);
}

#[test]
fn every_planted_defect_of_a_repair_is_found() {
    find_all(&COPY_DEFECTS);
}

fn find_all(defects: &[Defect]) {
    let next = AtomicUsize::new(0);
    let missed = parking_lot::Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while let Some(defect) = defects.get(next.fetch_add(1, Ordering::Relaxed)) {
                    match find(*defect) {
                        Some((seed, violation)) => {
                            println!("{defect:?}: seed {seed}: {violation:.300}");
                        }
                        None => missed.lock().push(*defect),
                    }
                }
            });
        }
    });
    let missed = missed.into_inner();
    assert!(missed.is_empty(), "not found: {missed:?}");
}
