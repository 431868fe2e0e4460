//! Many clients of etcd's official Go library (`tests/clients/go-clients`) run during maintenance
//! of a cluster. No watch may end, no event may be missed, and no lease may expire.
//!
//! The tests belong to the long suite `clients`. That of maintenance runs for
//! `HOLDFAST_FAULT_SECONDS` (60), or with `HOLDFAST_FULL=1` for ten minutes with more clients. With
//! `HOLDFAST_TEST_SERVER=/usr/bin/etcd`, it runs on a real etcd (3.6 or later),
//! and its report is printed but not checked.
//!
//! They need two free cores. After a restart of all members, each of them hashes the passwords
//! again, and a client gives up its lease if its login takes too long.

use holdfast_harness::{
    Kind, Log, PATIENCE, Raw,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, full_size, go_build, holdfast_only, is_reference, password_of,
    wire::put,
};
use serde_json::Value;
use std::{
    env,
    io::Write,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant, SystemTime},
};

/// Startup timeout of the clients. All log in at once, and only a few passwords are hashed in
/// parallel.
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout for the report. The program waits for missing events before it reports them.
const FINISH_TIMEOUT: Duration = Duration::from_secs(180);
/// Members keep 50 log entries, so a member that has missed more gets a snapshot.
const MISSED_WRITES: usize = 300;
const ROLE_CHANGE_INTERVAL: Duration = Duration::from_millis(200);

/// The load in each of two tenants.
#[derive(Clone, Copy)]
struct Size {
    clients: usize,
    /// Number of users. Each has one client, except the last one, which has all others.
    users: usize,
    duration: Duration,
}

impl Size {
    fn wanted() -> Self {
        let seconds = env::var("HOLDFAST_FAULT_SECONDS");
        let seconds = seconds.ok().map(|seconds| seconds.parse().unwrap());
        let (clients, users, seconds) = if full_size() {
            (100, 90, seconds.unwrap_or(600))
        } else {
            (20, 15, seconds.unwrap_or(60))
        };
        let duration = Duration::from_secs(seconds);
        Self {
            clients,
            users,
            duration,
        }
    }
}

/// The running program. It is killed on drop.
pub(crate) struct GoClients {
    process: Child,
    output: Log,
    errors: Log,
}

impl GoClients {
    fn start(program: &Path, cluster: &Cluster, tenant: Tenant, size: Size) -> Self {
        // The listener requires a certificate. It names no user, because the clients log in with
        // passwords.
        let tls = cluster.certificates().client_flags(tenant, "");
        let mut command = Command::new(program);
        command
            .args(tls)
            .arg(format!("-clients={}", size.clients))
            .arg(format!("-users={}", size.users))
            .arg(format!("-user={}", user("{n}")))
            .arg(format!("-password={}", password_of(&user("{n}"))))
            .arg("-sync=5s");
        Self::spawn(&mut command, cluster)
    }

    /// Runs the program with the endpoints of all running members.
    pub(crate) fn spawn(command: &mut Command, cluster: &Cluster) -> Self {
        let endpoints = cluster.running().into_iter();
        let endpoints: Vec<_> = endpoints
            .map(|index| cluster.member(index).endpoint())
            .collect();
        let mut process = command
            .arg(format!("-endpoints={}", endpoints.join(",")))
            .arg("-duration=1h")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let (output, errors) = (Log::default(), Log::default());
        output.follow(process.stdout.take().unwrap());
        errors.follow(process.stderr.take().unwrap());
        Self {
            process,
            output,
            errors,
        }
    }

    pub(crate) fn wait_connected(&self) {
        self.wait_for_line(0, "all clients are connected");
    }

    /// Waits until each client has written, renewed its lease and received events again. Returns
    /// the number of failed attempts since the start.
    pub(crate) fn wait_served(&mut self) -> u64 {
        let mark = self.errors.len();
        let input = self.process.stdin.as_mut().expect("piped");
        input.write_all(b"served?\n").unwrap();
        let line = self.wait_for_line(mark, "all clients are served");
        line.rsplit(' ').next().unwrap().parse().unwrap()
    }

    fn wait_for_line(&self, mark: usize, text: &str) -> String {
        let line = self.errors.wait_after(mark, text, CLIENTS_TIMEOUT);
        line.unwrap_or_else(|| panic!("{text}: not said\n{}", self.errors.tail(20)))
    }

    /// Lets the program check the observations of all clients, and returns its report.
    pub(crate) fn finish(mut self) -> Value {
        drop(self.process.stdin.take());
        let report = self.output.wait_after(0, "{", FINISH_TIMEOUT);
        let report = report.unwrap_or_else(|| panic!("no report: {}", self.errors.tail(20)));
        serde_json::from_str(&report).unwrap()
    }
}

impl Drop for GoClients {
    fn drop(&mut self) {
        // Errors only mean that the process has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn user(number: impl std::fmt::Display) -> String {
    format!("go-{number}")
}

/// Grants each user access to the keys with its name as prefix, and to all keys below `shared/`.
async fn add_users(cluster: &Cluster, tenant: Tenant, count: usize) {
    cluster.enable_auth_in(tenant, &[]).await;
    let root = cluster.client(tenant, 0, "root");
    root.role_add("other").await.unwrap();
    root.role_add("shared").await.unwrap();
    let shared = (Kind::Readwrite, "shared/", "shared0");
    root.role_grant("shared", shared).await.unwrap();
    for name in (0..count).map(user) {
        let own = (Kind::Readwrite, &*format!("{name}/"), &*format!("{name}0"));
        root.user_add(&name, &password_of(&name)).await.unwrap();
        root.role_add(&name).await.unwrap();
        root.role_grant(&name, own).await.unwrap();
        root.user_grant_role(&name, &name).await.unwrap();
        root.user_grant_role(&name, "shared").await.unwrap();
    }
}

/// All clients start at once, and log in again for each stream. At the restart, the claim `exp` of
/// their tokens has passed. On two slow cores, `HOLDFAST_BIN` must name a release build.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite clients"]
async fn three_hundred_idle_clients_with_passwords_keep_their_leases_through_a_rolling_restart() {
    const CLIENTS: usize = 300;
    const TTL: Duration = Duration::from_secs(10);
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    go_build("clients/go-clients", &["."], folder.path());
    let options = ClusterOptions::new().idle_neighbour();
    let mut cluster = Cluster::start(3, options.flag("--auth-token-ttl=8"));
    add_users(&cluster, Tenant::Inside, CLIENTS).await;
    let mut command = Command::new(folder.path().join("go-clients"));
    command
        .args(
            cluster
                .certificates()
                .client_flags(Tenant::Inside, "etcd-client"),
        )
        .arg(format!("-clients={CLIENTS}"))
        .arg(format!("-user={}", user("{n}")))
        .arg(format!("-password={}", password_of(&user("{n}"))))
        .arg(format!("-ttl={}", TTL.as_secs()))
        .arg("-interval=20s");
    let mut clients = GoClients::spawn(&mut command, &cluster);
    clients.wait_connected();
    tokio::time::sleep(TTL).await;
    Step::RestartEach.run(&mut cluster).await;
    clients.wait_served();
    for member in 0..3 {
        let metric = |name| cluster.metric(member, name);
        let seconds = metric("holdfast_password_hashing_seconds_sum").await;
        let hashes = metric("holdfast_password_hashing_seconds_count").await;
        eprintln!("m{member} has hashed {hashes} passwords in {seconds:.1} s");
    }
    let report = clients.finish();
    eprintln!("{report:#}");
    assert_eq!(report["clients"], CLIENTS);
    assert_eq!(report["wrongs_count"], 0, "see the report");
}

/// A maintenance operation.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Restarts the members cleanly, one after the other.
    RestartEach,
    KillLeader,
    MoveLeader,
    /// Stops a member until the others have compacted the entries that it misses.
    CatchUpBySnapshot,
    /// Removes a running member and adds a new one with the same URLs.
    ReplaceMember,
    /// Restarts all members, so that all clients must reconnect and log in at once.
    RestartAll,
}

/// The operations of a round. Clients have time to log in again only between two lists.
const ROUND: [&[Step]; 4] = [
    &[Step::RestartEach, Step::ReplaceMember],
    &[Step::KillLeader, Step::MoveLeader],
    &[Step::CatchUpBySnapshot],
    &[Step::RestartAll],
];

impl Step {
    async fn run(self, cluster: &mut Cluster) {
        match self {
            Self::RestartEach => {
                for index in cluster.running() {
                    restart(cluster, &[index]);
                    cluster.wait_healthy().await;
                }
            }
            Self::KillLeader => {
                let leader = cluster.leader().await;
                cluster.kill(leader);
                cluster.leader().await;
                tokio::task::block_in_place(|| cluster.restart(leader));
            }
            Self::MoveLeader => cluster.lead(cluster.follower().await).await,
            Self::CatchUpBySnapshot => catch_up_by_snapshot(cluster).await,
            Self::ReplaceMember => replace_member(cluster).await,
            Self::RestartAll => restart(cluster, &cluster.running()),
        }
        cluster.wait_healthy().await;
    }
}

fn restart(cluster: &mut Cluster, members: &[usize]) {
    tokio::task::block_in_place(|| {
        for index in members {
            cluster.terminate(*index);
        }
        cluster.restart_all(members);
    });
}

async fn catch_up_by_snapshot(cluster: &mut Cluster) {
    let (leader, away) = (cluster.leader().await, cluster.follower().await);
    let mark = cluster.member(away).log().len();
    cluster.kill(away);
    let root = cluster.raw(leader);
    // The second snapshot compacts the entries written before the first one.
    for _ in 0..2 {
        let saved = cluster.member(leader).log().len();
        for number in 0..MISSED_WRITES {
            let text = number.to_string();
            // etcd rejects requests that overlap a role change.
            eventually(PATIENCE, "a write", async || {
                root.put(put("missed", &text)).await.ok()
            })
            .await;
        }
        // etcd compacts the log by number of entries only, and does not log it.
        let log = cluster.member(leader).log();
        let is_cut = is_reference()
            || log
                .wait_after(saved, "\"saved snapshot\"", PATIENCE)
                .is_some();
        assert!(is_cut, "the log is not cut");
    }
    tokio::task::block_in_place(|| cluster.restart(away));
    let logged = match is_reference() {
        true => "\"applied snapshot\"",
        false => "\"installed a snapshot\"",
    };
    let log = cluster.member(away).log();
    let has_one = log.wait_after(mark, logged, PATIENCE).is_some();
    // etcd may have kept more entries than configured.
    assert!(has_one || is_reference(), "m{away} did not get a snapshot");
}

async fn replace_member(cluster: &mut Cluster) {
    let (leader, old) = (cluster.leader().await, cluster.follower().await);
    let (root, id) = (cluster.admin(leader), cluster.id(old).await);
    // For some seconds after members were started, the cluster refuses membership changes.
    let refused_at_first = Duration::from_secs(60);
    eventually(refused_at_first, "a member is removed", async || {
        root.member_remove(id).await.ok()
    })
    .await;
    let is_gone = tokio::task::block_in_place(|| cluster.wait_exit(old, PATIENCE));
    assert!(is_gone, "a removed member ends by itself");
    cluster.wipe(old);
    let url = cluster.member(old).peer_url();
    eventually(refused_at_first, "a member is added", async || {
        root.member_add(&[&url], false).await.ok()
    })
    .await;
    cluster.use_current_members(old);
    tokio::task::block_in_place(|| cluster.restart(old));
}

/// Grants and revokes another role, for the users in turn and for the last one each time.
async fn change_roles(members: Vec<Raw>, users: usize) {
    for round in 0..usize::MAX {
        for name in [user(round % users), user(users - 1)] {
            // Some changes fail because members are being restarted.
            let root = &members[round % members.len()];
            let _ = root.user_grant_role(&name, "other").await;
            let _ = root.user_revoke_role(&name, "other").await;
        }
        tokio::time::sleep(ROLE_CHANGE_INTERVAL).await;
    }
}

/// The time of day in UTC, in the format of the report and the server logs.
fn time_of_day() -> String {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let seconds = now.unwrap().as_secs();
    let (hour, minute) = (seconds / 3600 % 24, seconds / 60 % 60);
    format!("{hour:02}:{minute:02}:{:02}", seconds % 60)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite clients"]
async fn go_clients_keep_their_watches_and_leases_during_maintenance() {
    let size = Size::wanted();
    let folder = tempfile::tempdir().unwrap();
    go_build("clients/go-clients", &["."], folder.path());
    let program = folder.path().join("go-clients");
    let options = ClusterOptions::new().short_log(50);
    // With the default bcrypt cost, etcd would use all CPU time of a small machine for hashing.
    let options = options.flag("--snapshot-count=100").flag("--bcrypt-cost=4");
    let mut cluster = Cluster::start(3, options.flag("--log-level=debug"));
    let (mut programs, mut role_changes) = (Vec::new(), tokio::task::JoinSet::new());
    for &tenant in cluster.tenants() {
        add_users(&cluster, tenant, size.users).await;
        let clients = GoClients::start(&program, &cluster, tenant, size);
        clients.wait_connected();
        programs.push(clients);
        role_changes.spawn(change_roles(cluster.clients(tenant, "root"), size.users));
    }
    let started_at = Instant::now();
    while started_at.elapsed() < size.duration {
        for steps in ROUND {
            for step in steps {
                eprintln!("{} {step:?}", time_of_day());
                step.run(&mut cluster).await;
            }
            eprintln!("{} the clients go on", time_of_day());
            for clients in &mut programs {
                tokio::task::block_in_place(|| clients.wait_served());
            }
        }
    }
    role_changes.abort_all();
    for report in programs.into_iter().map(GoClients::finish) {
        eprintln!("{report:#}");
        assert_eq!(report["clients"], size.clients);
        // Clients of etcd do notice interruptions, so its report is only for comparison.
        assert!(
            is_reference() || report["wrongs_count"] == 0,
            "see the report"
        );
    }
}
