//! Entries that the state machine cannot take yet.

use super::{Collector, DEADLINE, TestGroup, group_of, options, spawn};
use crate::machine::LONG;
use holdfast_consensus::{Submission, Ticket};
use holdfast_doubles::MemDisk;
use holdfast_storage::LogPosition;
use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::Instant;

fn apply(_: LogPosition, number: u32) -> (u32, ThreadId) {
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
    };
    group.submit(submission).unwrap();
}

#[test]
fn the_log_goes_on_while_an_entry_waits_and_a_stop_applies_what_it_can() {
    let collector = Arc::new(Collector::default());
    let group = group_of(&MemDisk::new(), collector.clone(), options(), apply);
    let runner = spawn(&group);
    submit(&group, 0);
    collector.wait_for(1);
    let before = group.status().committed();
    submit(&group, LONG);
    let deadline = Instant::now() + DEADLINE;
    for number in 1..=5 {
        submit(&group, number);
    }
    while group.status().committed() <= before {
        assert!(Instant::now() < deadline, "nothing is committed any more");
        thread::yield_now();
    }
    assert_eq!(collector.wait_for(1).len(), 1, "nothing overtakes it");
    // The state machine now accepts the waiting entry, so the shutdown applies all entries.
    group.with_machine(|machine| machine.takes_long = true);
    group.stop();
    let done = collector.wait_for(7);
    let numbers: Vec<u32> = done.iter().map(|(ticket, _)| ticket.slot).collect();
    assert_eq!(numbers, [0, LONG, 1, 2, 3, 4, 5]);
    runner.join().unwrap().unwrap();
    assert_eq!(group.pending(), 0);
}
