//! Fills a cluster until it refuses, and checks that no operation then takes a member beyond its
//! limit. That is 512 MiB, or `HOLDFAST_MEMORY_MIB`.

use super::REFUSAL;
use crate::damage::{flip_last, logged};
use holdfast_harness::{
    MIB, Raw, RawWatch, anonymous_rss_bytes,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, holdfast_only, outcome, peak_rss_bytes,
    security::Site,
    watch_prefix,
    wire::{del_range, get, in_groups, put, put_leased},
};
use holdfast_proto::{
    admin::{TenantCreateRequest, tenants_client::TenantsClient},
    etcdserverpb::LeaseGrantRequest,
};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs};
use tonic::{Code, Status};

fn limit_mib() -> u64 {
    env::var("HOLDFAST_MEMORY_MIB").map_or(512, |text| text.parse().unwrap())
}

/// The time limit of one step. The work grows with the state: a compaction, for example, pauses
/// after every 1,000 rows.
fn patience() -> Duration {
    Duration::from_secs(900 * limit_mib().div_ceil(512))
}

#[derive(Clone, Copy, PartialEq)]
enum Filling {
    /// Keys of this length.
    Keys(usize),
    Revisions,
    Leases,
    Tenants,
}

impl Filling {
    /// Adds some state. No `round` is repeated.
    async fn add(self, (root, admin): (&Raw, &Raw), round: u64) -> Result<(), Status> {
        // Scattered keys leave the nodes of the index half-filled.
        let key = |number: u64, length: usize| {
            let scattered = (round * 1_000 + number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            format!("k{scattered:016x}{}", "-".repeat(length - 17))
        };
        match self {
            Filling::Keys(length) => {
                let keys = (0..(100_000 / length as u64).min(1_000)).map(|n| key(n, length));
                root.txn(in_groups(keys.map(|key| put(&key, "value"))))
                    .await?;
            }
            Filling::Revisions => {
                let keys = (0..1_000).map(|n| format!("k{}/{n}", round % 10));
                root.txn(in_groups(keys.map(|key| put(&key, "")))).await?;
            }
            Filling::Leases => {
                let lease = root.grant(LeaseGrantRequest { id: 0, ttl: 36_000 }).await?;
                root.put(put_leased(&key(0, 80), "", lease.id)).await?;
            }
            Filling::Tenants => {
                let request = TenantCreateRequest {
                    name: format!("t{round}"),
                    ..Default::default()
                };
                let mut tenants = TenantsClient::new(admin.carrier.clone());
                tenants.tenant_create(request).await?;
            }
        }
        Ok(())
    }
}

struct Trial {
    cluster: Cluster,
    /// Has the archive and the backup key.
    site: Site,
    limit: u64,
    rounds: AtomicU64,
    step_began_at: Instant,
}

impl Trial {
    fn start() -> Trial {
        let (site, limit) = (Site::new(), limit_mib() * MIB);
        let options = ClusterOptions::new()
            .idle_neighbour()
            .flag(format!("--memory-limit-bytes={limit}"))
            .flag(format!(
                "--backup-url=file://{}",
                site.path("backups").display()
            ))
            .flag(site.backup_key());
        Trial {
            cluster: Cluster::start(3, options),
            site,
            limit,
            rounds: 0.into(),
            step_began_at: Instant::now(),
        }
    }

    /// Writes through two members until they refuse, or the state has this share of its bound.
    async fn fill(&self, filling: Filling, share: f64) {
        let writers = if filling == Filling::Leases { 96 } else { 8 };
        let clients = [0, 1].map(|at| (self.cluster.raw(at), self.cluster.admin(at)));
        let write = async |(root, admin): &(Raw, Raw)| loop {
            let round = self.rounds.fetch_add(1, Ordering::Relaxed);
            match filling.add((root, admin), round).await {
                Err(status) if status.code() == Code::Unavailable => {}
                Err(status) if status.message().contains("too many requests") => {}
                Err(status) if status.message().contains(REFUSAL) => return,
                // With much memory, a limit of the tenant comes first.
                Err(status) if status.metadata().contains_key(holdfast_proto::LIMIT_HEADER) => {
                    return;
                }
                other => other.unwrap(),
            }
        };
        let all = futures::future::join_all(clients.iter().cycle().take(writers).map(write));
        let has_share = async {
            let bound = self
                .cluster
                .metric(0, "holdfast_state_memory_max_bytes")
                .await;
            while self.state_bytes().await < share * bound {
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        };
        tokio::select! {
            _ = all => {}
            () = has_share => {}
        }
    }

    async fn state_bytes(&self) -> f64 {
        self.cluster.metric(0, "holdfast_state_memory_bytes").await
    }

    /// Waits until all running members serve, prints their memory in this step, and checks it.
    async fn end_step(&mut self, name: &str) {
        let (cluster, mut figures) = (&self.cluster, Vec::new());
        for index in cluster.running() {
            let (root, pid) = (cluster.raw(index), cluster.member(index).pid());
            let neighbour = cluster.client(Tenant::Neighbour, index, "root");
            eventually(patience(), "the member serves", async || {
                assert!(peak_rss_bytes(pid) > 0, "{name}: m{index} has ended");
                root.range(get("k")).await.ok()?;
                let written = neighbour.put(put("k", name)).await;
                assert!(!format!("{written:?}").contains(REFUSAL), "{name}");
                written.ok()
            })
            .await;
            figures.push([peak_rss_bytes(pid), anonymous_rss_bytes(pid)].map(|it| it / MIB));
            // Resets the peak: see proc_pid_clear_refs(5).
            fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
        }
        let state = self.state_bytes().await as u64 / MIB;
        let seconds = std::mem::replace(&mut self.step_began_at, Instant::now())
            .elapsed()
            .as_secs();
        eprintln!("{name}: {seconds} s, state {state} MiB, [peak, now] {figures:?}");
        assert!(
            figures.iter().all(|[peak, _]| *peak < self.limit / MIB),
            "{name}"
        );
    }

    fn run(&self, line: &str) {
        let flags = self
            .cluster
            .certificates()
            .client_flags(Tenant::Inside, "root");
        let mut command = crate::data::ctl(&self.site.path(""), line);
        command.arg(format!("--endpoints={}", self.cluster.member(0).endpoint()));
        command.env(
            "ETCDCTL_COMMAND_TIMEOUT",
            format!("{}s", patience().as_secs()),
        );
        outcome(command.args(flags)).unwrap();
    }

    /// With a new key, the leader makes full backups of all tenants, and verifies them.
    async fn restart_and_back_up(&mut self) {
        (0..3).for_each(|index| self.cluster.kill(index));
        self.site.rotate_backup_key();
        let started_at = Instant::now();
        (0..3).for_each(|index| self.cluster.launch(index));
        self.end_step("restart").await;
        eventually(patience(), "the backups are verified", async || {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let (leader, elapsed) = (self.cluster.leader().await, started_at.elapsed());
            let age = self
                .cluster
                .metric(leader, "holdfast_backup_verified_age_seconds");
            (age.await < elapsed.as_secs_f64()).then_some(())
        })
        .await;
        self.end_step("backup and verification").await;
    }

    async fn repair(&mut self) {
        let before = logged(&self.cluster, 1, "repaired a tenant");
        flip_last(&self.cluster, 1, Tenant::Inside, "rows");
        // The hash reads all rows, and finds the damage.
        let _ = self.cluster.raw(1).hash_kv(0).await;
        let is_done =
            async || (logged(&self.cluster, 1, "repaired a tenant") > before).then_some(());
        eventually(patience(), "the repair", is_done).await;
        self.end_step("repair").await;
    }

    /// A member that has the full state gets it again.
    async fn catch_up_by_snapshot(&mut self) {
        self.cluster.kill(2);
        for flag in ["catchup-bytes=0", "catchup-entries=1", "count=10"] {
            self.cluster.add_flag(&format!("--snapshot-{flag}"));
        }
        self.cluster.add_flag("--log-level=debug");
        for index in 0..2 {
            self.cluster.kill(index);
            self.cluster.launch(index);
        }
        self.end_step("restart without a member").await;
        for _ in 0..100 {
            self.cluster.admin(0).put(put("k", "")).await.unwrap();
        }
        crate::cluster::catchup::cut(&self.cluster, self.cluster.leader().await).await;
        let before = logged(&self.cluster, 2, "installed a snapshot");
        self.cluster.launch(2);
        self.end_step("catch-up by snapshot").await;
        assert!(logged(&self.cluster, 2, "installed a snapshot") > before);
    }

    async fn roll_back(&mut self) {
        let file = self.site.path("inside.db").display().to_string();
        self.run(&format!("snapshot save {file}"));
        self.run(&format!("restore tenant inside {file}"));
        self.end_step("rollback").await;
    }

    async fn delete_all(&mut self) {
        let root = self.cluster.raw(0);
        let (mut watch, _) = RawWatch::on(&root, watch_prefix("k")).await;
        // With much memory, the keys exceed `--max-deleted-keys`.
        if let Err(status) = root.delete(del_range("k", "l")).await {
            assert!(
                status.code() == Code::Unavailable || status.message().contains("split the range"),
                "{status}"
            );
            for end in "123456789abcdefg".chars() {
                let delete = async || root.delete(del_range("k", &format!("k{end}"))).await.ok();
                eventually(patience(), "a part is deleted", delete).await;
            }
        }
        // A watch gets the events, or ends as compacted if they exceed its share of the memory.
        let event = watch.next_within(patience()).await.unwrap();
        assert!(!event.events.is_empty() || event.compact_revision > 0);
        drop(watch);
        self.end_step("delete").await;
        for _ in 0..2 {
            root.compact(root.revision().await).await.unwrap();
            let written = async || root.put(put("after", "")).await.ok();
            eventually(patience(), "the tenant writes again", written).await;
        }
        let is_free = async || (root.status().await.ok()?.db_size_in_use < 1 << 20).then_some(());
        eventually(patience(), "the compacted rows are removed", is_free).await;
        self.end_step("compaction").await;
    }
}

async fn check(filling: Filling) {
    let mut trial = Trial::start();
    trial.cluster.raw(0).put(put("k", "")).await.unwrap();
    trial.fill(filling, 0.5).await;
    trial.end_step("half full").await;
    trial.cluster.kill(2);
    trial.fill(filling, f64::INFINITY).await;
    trial.end_step("full").await;
    trial.cluster.launch(2);
    trial.end_step("catch-up from the log").await;
    trial.restart_and_back_up().await;
    trial.repair().await;
    let (index, id) = trial.cluster.add_unstarted(false).await;
    trial.cluster.launch(index);
    trial.end_step("new member").await;
    trial.cluster.remove(index, id).await;
    trial.catch_up_by_snapshot().await;
    trial.roll_back().await;
    trial.delete_all().await;
}

macro_rules! peaks {
    ($($name:ident: $filling:expr,)*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        #[ignore = "fills the memory of three members"]
        async fn $name() {
            holdfast_only!();
            Box::pin(check($filling)).await;
        }
    )*};
}

peaks! {
    short_keys: Filling::Keys(24),
    keys_of_200_bytes: Filling::Keys(200),
    long_keys: Filling::Keys(2_100),
    revisions: Filling::Revisions,
    leases: Filling::Leases,
    tenants: Filling::Tenants,
}
