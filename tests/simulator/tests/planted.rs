//! Enables each known defect and checks that the simulator detects it:
//! `cargo xtask suite faults/planted`.

use holdfast_simulator::run;
use holdfast_storage::planted::{DEFECTS, Defect, plant};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum seeds to try per defect. Without a defect, no seed finds a violation.
const SEEDS: u64 = 10_000;
const STEPS: u64 = 2_000;

/// The violation in a seed's run, with or without a defect.
fn violation(seed: u64, defect: Option<Defect>) -> Option<String> {
    plant(defect);
    let report = catch_unwind(AssertUnwindSafe(|| run(seed, STEPS, false)));
    plant(None);
    report.map_or(Some("a panic".to_owned()), |report| report.violation)
}

/// Finds the first seed that detects a defect, and its violation. Seeds that also fail without the
/// defect do not count.
fn find(defect: Defect) -> Option<(u64, String)> {
    (0..SEEDS).find_map(|seed| {
        let found = violation(seed, Some(defect))?;
        violation(seed, None).is_none().then_some((seed, found))
    })
}

#[test]
fn every_planted_defect_is_found() {
    let next = AtomicUsize::new(0);
    let missed = std::sync::Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while let Some(defect) = DEFECTS.get(next.fetch_add(1, Ordering::Relaxed)) {
                    match find(*defect) {
                        Some((seed, violation)) => {
                            println!("{defect:?}: seed {seed}: {violation:.300}");
                        }
                        None => missed.lock().unwrap().push(*defect),
                    }
                }
            });
        }
    });
    let missed = missed.into_inner().unwrap();
    assert!(missed.is_empty(), "not found: {missed:?}");
}
