//! Commands that take long to apply have their own thread.

use super::{Collector, DEADLINE, TestGroup, group_of, options, spawn};
use crate::machine::LONG;
use holdfast_consensus::{Submission, Ticket};
use holdfast_storage::LogPosition;
use holdfast_storage::disk::MemDisk;
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::Instant;

/// Whether the command that takes long may end.
static MAY_END: (Mutex<bool>, Condvar) = (Mutex::new(false), Condvar::new());

fn apply(_: LogPosition, number: u32) -> (u32, ThreadId) {
    let (may_end, changed) = &MAY_END;
    let mut may_end = may_end.lock();
    while number == LONG && !*may_end {
        assert!(!changed.wait_for(&mut may_end, DEADLINE).timed_out());
    }
    (number, thread::current().id())
}

fn submit(group: &TestGroup, number: u32) {
    let ticket = Ticket {
        mailbox: 0,
        slot: number,
        turn: 0,
    };
    let submission = Submission {
        data: number.to_le_bytes().to_vec(),
        tickets: vec![ticket],
        is_late: false,
        extra_bytes: 0,
    };
    group.submit(submission).unwrap();
}

#[test]
fn the_log_goes_on_while_a_command_is_applied_and_a_stop_waits_for_it() {
    let collector = Arc::new(Collector::default());
    let group = group_of(&MemDisk::new(), collector.clone(), options(), apply);
    let runner = spawn(&group);
    let applier = {
        let group = group.clone();
        thread::spawn(move || group.run_long_applies())
    };
    submit(&group, 0);
    collector.wait_for(1);
    submit(&group, LONG);
    let before = group.status().committed();
    let deadline = Instant::now() + DEADLINE;
    for number in 1..=5 {
        submit(&group, number);
    }
    while group.status().committed() <= before {
        assert!(Instant::now() < deadline, "nothing is committed any more");
        thread::yield_now();
    }
    assert_eq!(collector.wait_for(1).len(), 1, "nothing overtakes it");
    // Threads that need the state machine wait, and so does a stop.
    let visitor = {
        let group = group.clone();
        thread::spawn(move || group.with_machine(|machine| machine.state.lock().numbers().len()))
    };
    group.stop();
    assert!(!visitor.is_finished() && !runner.is_finished());
    *MAY_END.0.lock() = true;
    MAY_END.1.notify_all();

    let done = collector.wait_for(7);
    let numbers: Vec<u32> = done.iter().map(|(ticket, _)| ticket.slot).collect();
    assert_eq!(numbers, [0, LONG, 1, 2, 3, 4, 5]);
    assert_eq!(done[1].1, Ok((LONG, applier.thread().id())));
    assert!(visitor.join().unwrap() >= 2);
    runner.join().unwrap().unwrap();
    applier.join().unwrap();
    assert_eq!(group.pending(), 0);
}
