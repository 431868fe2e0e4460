//! The rate of the store's syncs, on a simulated clock.

use holdfast_consensus::Status;
use holdfast_replica::{CheckpointOptions, Checkpointer, DiskRoom};
use holdfast_storage::backend::{Store, StoreOptions};
use holdfast_storage::disk::DiskSpace;
use holdfast_storage::lease::Millis;
use holdfast_storage::{Change, LogPosition, Revision, Row, TenantId};

struct EmptyDisk;

impl DiskRoom for EmptyDisk {
    fn is_low(&self) -> bool {
        false
    }

    fn log_space(&self) -> std::io::Result<DiskSpace> {
        Ok(DiskSpace::UNLIMITED)
    }
}

/// Returns the seconds of the first `count` checkpoints. Each tenant writes once after each
/// checkpoint. From second `requests_from` on, a client requests checkpoints continuously.
fn checkpoint_times(
    tenants: u32,
    entries_per_second: u64,
    requests_from: u64,
    count: usize,
) -> Vec<u64> {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(dir.path(), StoreOptions::default()).unwrap();
    let status = Status::default();
    let mut checkpointer = Checkpointer::new(CheckpointOptions::default(), &status, Millis(0));
    let (mut times, mut second) = (Vec::new(), 0);
    while times.len() < count {
        let writers = if second == *times.last().unwrap_or(&0) {
            tenants
        } else {
            0
        };
        second += 1;
        let row = Row {
            revision: Revision::first(second as i64),
            key: "k".into(),
            value: "v".into(),
            create_revision: 1,
            version: 1,
            lease: 0,
            tombstone: false,
            writer: 0,
        };
        let rows = (0..writers).map(|id| Change::PutRow(TenantId(id), row.clone()));
        let (index, now) = (second * entries_per_second, Millis(second * 1_000));
        store.stage(LogPosition { index, term: 1 }, rows.collect());
        checkpointer.persist(&store, now).unwrap();
        let is_requested = second >= requests_from && checkpointer.accepts_request(now);
        checkpointer
            .checkpoint(&store, &status, &EmptyDisk, now, is_requested, |_| {
                times.push(second);
                Ok(())
            })
            .unwrap();
    }
    times
}

#[test]
fn a_thousand_tenants_that_write_lightly_cause_forty_syncs_a_second() {
    // Two syncs for each of 1,000 tenants, at 25 ms each, delay the next checkpoint by 50 s.
    assert_eq!(checkpoint_times(1_000, 1_000, u64::MAX, 2), [10, 61]);
    assert_eq!(checkpoint_times(10, 1_000, u64::MAX, 2), [10, 20]);
}

#[test]
fn only_the_first_of_a_loop_of_requests_gets_an_additional_checkpoint() {
    assert_eq!(checkpoint_times(200, 200, 12, 4), [10, 12, 21, 31]);
}

#[test]
fn a_long_log_does_not_wait_for_the_pause() {
    assert_eq!(checkpoint_times(200, 50_000, u64::MAX, 3), [2, 4, 6]);
}
