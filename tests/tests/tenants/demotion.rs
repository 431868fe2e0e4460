//! Background work gets only idle CPU time while a busy user competes with a modest one.
#![cfg(target_os = "linux")]

use super::create;
use super::fair_shares::user;
use super::throttling::write_modestly;
use futures::future::join_all;
use holdfast_tests::{
    PATIENCE, eventually,
    security::Site,
    wire::{IntoOp, always, put, range},
};
use std::collections::BTreeSet;
use std::future::ready;
use std::time::{Duration, Instant};
use std::{fs, process::Command};

/// The names of a process's threads in `SCHED_IDLE`, without their numbers.
fn idle_threads(pid: u32) -> BTreeSet<String> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let name_if_idle = |thread: fs::DirEntry| {
        let stat = fs::read_to_string(thread.path().join("stat")).ok()?;
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(") ")?;
        let name = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-');
        // Field 41 of proc_pid_stat(5).
        (fields.split(' ').nth(38)? == "5").then(|| name.to_owned())
    };
    threads.flatten().filter_map(name_if_idle).collect()
}

async fn wait_for_idle_threads(
    what: &str,
    pid: u32,
    mut are_expected: impl FnMut(&BTreeSet<String>) -> bool,
) {
    let probe = || ready(are_expected(&idle_threads(pid)).then_some(()));
    eventually(PATIENCE, what, probe).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_reads_and_the_store_are_demoted_only_beside_a_modest_user() {
    let leave_idle = ["--idle", "0", "chrt", "--other", "0", "true"];
    let left = Command::new("chrt").args(leave_idle).output();
    if !left.is_ok_and(|output| output.status.success()) {
        // Also in CI, which may run in a container.
        return eprintln!("skipped: leaving SCHED_IDLE needs a higher RLIMIT_NICE");
    }
    let site = Site::new();
    let server = site.strict(&[]);
    let (pid, a) = (server.server.pid(), create(&server.root().await, "a").await);
    let root = a.raw(&server, "root").await;
    let alice = user(&server, &a, &root, "alice").await;
    let bob = user(&server, &a, &root, "bob").await;
    for first in (0..20_000).step_by(125) {
        let puts = (first..first + 125).map(|n| put(&format!("p{n}"), "").op());
        root.txn(always(puts.collect())).await.unwrap();
    }
    let read = async || {
        for result in join_all([(); 2].map(|()| alice.range(range("p", "q")))).await {
            result.unwrap();
        }
    };
    let flood = async {
        loop {
            read().await;
        }
    };
    let none_is_demoted = || {
        let mut since = Instant::now();
        wait_for_idle_threads("a second without demotion", pid, move |names| {
            if !names.is_empty() {
                since = Instant::now();
            }
            since.elapsed() > Duration::from_secs(1)
        })
    };
    let mut seen = BTreeSet::new();
    let both_were_demoted = wait_for_idle_threads("demoted reads and store", pid, |names| {
        seen.extend(names.iter().cloned());
        seen.contains("hf-blocking") && seen.contains("fjall:worker")
    });
    let modest = async {
        none_is_demoted().await;
        tokio::select! {
            () = both_were_demoted => {}
            () = write_modestly(&bob) => panic!("nothing is demoted"),
        }
        // The flood goes on, but now delays nobody.
        none_is_demoted().await;
    };
    tokio::select! {
        () = modest => {}
        () = flood => {}
    }
    for name in ["hf-worker", "hf-raft", "hf-apply", "hf-watch", "hf-compact"] {
        assert!(!seen.contains(name), "{seen:?}");
    }
}
