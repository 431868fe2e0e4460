//! Clients of etcd's Go library have all endpoints, while one member has a bad disk or bad links.
//!
//! `tests/clients/go-clients` checks that no acknowledged write is lost, no read is stale, no lease
//! expires and no watch misses an event. In addition, calls must stop failing. The fault lasts
//! until all of that is checked. Speed is a matter for `holdfast-bench faults`.

use crate::clients::go::GoClients;
use holdfast_harness::{
    cluster::{Cluster, ClusterOptions, Link, Tenant},
    fault_disk::{Fault, FaultDisk, Injected},
    go_build, holdfast_only,
};
use std::{process::Command, thread::sleep, time::Duration};
use tokio::task::block_in_place;

/// Enough that each member is likely to have streams of watches and of renewals.
const CLIENTS: usize = 12;
const LEASE_TTL: Duration = Duration::from_secs(30);
/// No call may fail for this long. It exceeds the clients' timeout of 5 s.
const ERROR_FREE_PERIOD: Duration = Duration::from_secs(7);
/// On a busy machine, an election can spoil a period.
const PERIODS_MAX: usize = 3;

const SLOW_SYNC: Duration = Duration::from_millis(300);
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(200);
const ALL_FILES: &str = "";
const STORE: &str = "/store/";

/// A fault of one member. Faults of syncs affect the files whose path contains the given text. A
/// deaf member receives nothing from its peers.
enum MemberFault {
    SlowSyncs(&'static str),
    HungSyncs(&'static str),
    SlowLinks,
    Deaf,
}

impl MemberFault {
    fn inject(self, cluster: &Cluster, member: usize, disk: &FaultDisk) -> Option<Injected> {
        let slow = Link {
            delay: SLOW_ROUND_TRIP / 2,
            ..Link::default()
        };
        match self {
            Self::SlowSyncs(path) => return Some(disk.inject(&Fault::slow_sync(path, SLOW_SYNC))),
            Self::HungSyncs(path) => return Some(disk.inject(&Fault::hung_sync(path))),
            Self::SlowLinks => cluster.network().set_all_links(member, slow),
            Self::Deaf => cluster.network().deafen(member),
        }
        None
    }
}

async fn check(choose_member: impl AsyncFn(&Cluster) -> usize, fault: MemberFault) {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    go_build("clients/go-clients", &["."], folder.path());
    let disks = [(); 3].map(|()| FaultDisk::new());
    let mut options = ClusterOptions::new().links().idle_neighbour();
    for (member, disk) in disks.iter().enumerate() {
        options = options.disk(member, disk);
    }
    let cluster = Cluster::start(disks.len(), options);
    let mut command = Command::new(folder.path().join("go-clients"));
    command
        .args(cluster.certificates().client_flags(Tenant::Inside, "root"))
        .arg(format!("-clients={CLIENTS}"))
        .arg(format!("-ttl={}", LEASE_TTL.as_secs()));
    let mut clients = GoClients::spawn(&mut command, &cluster);
    clients.wait_connected();

    let member = choose_member(&cluster).await;
    eprintln!("the fault of m{member} begins");
    let disk = &disks[member];
    let injected = fault.inject(&cluster, member, disk);
    let have_errors_ended = block_in_place(|| errors_end_after_a_ttl(&mut clients));
    let report = block_in_place(|| clients.finish());
    eprintln!("{report:#}");
    assert_eq!(report["clients"], CLIENTS);
    assert_eq!(report["wrongs_count"], 0, "see the report");
    assert!(have_errors_ended, "calls keep failing: see the report");
    assert!(
        injected.is_none_or(|fault| disk.hits(fault) > 0),
        "the fault affected no sync"
    );

    disk.heal();
    cluster.network().heal();
    cluster.wait_healthy().await;
    cluster.same_hash().await;
}

/// Waits for longer than a lease lives. Returns whether there was a period without failed calls.
fn errors_end_after_a_ttl(clients: &mut GoClients) -> bool {
    sleep(LEASE_TTL - ERROR_FREE_PERIOD / 2);
    let mut failures = clients.wait_served();
    (0..PERIODS_MAX).any(|_| {
        let before = failures;
        sleep(ERROR_FREE_PERIOD);
        failures = clients.wait_served();
        failures == before
    })
}

/// Each case is a test of its own, so that they run in parallel.
macro_rules! cases {
    ($($name:ident: $role:ident, $fault:expr;)*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
        #[ignore = "long suite clients"]
        async fn $name() {
            use MemberFault::*;
            check(Cluster::$role, $fault).await;
        }
    )*};
}

cases! {
    clients_survive_a_leader_with_slow_syncs: leader, SlowSyncs(ALL_FILES);
    clients_survive_a_follower_with_slow_syncs: follower, SlowSyncs(ALL_FILES);
    clients_survive_a_leader_with_hung_syncs: leader, HungSyncs(ALL_FILES);
    clients_survive_a_follower_with_hung_syncs: follower, HungSyncs(ALL_FILES);
    clients_survive_a_leader_with_a_slow_store: leader, SlowSyncs(STORE);
    clients_survive_a_follower_with_a_slow_store: follower, SlowSyncs(STORE);
    clients_survive_a_leader_with_a_hung_store: leader, HungSyncs(STORE);
    clients_survive_a_follower_with_a_hung_store: follower, HungSyncs(STORE);
    clients_survive_a_leader_with_slow_links: leader, SlowLinks;
    clients_survive_a_follower_with_slow_links: follower, SlowLinks;
    clients_survive_a_leader_that_is_deaf: leader, Deaf;
    clients_survive_a_follower_that_is_deaf: follower, Deaf;
}
