//! Runs clusters of server processes.

mod certificates;
mod dialer;
mod failover;
mod member;
mod membership;
mod network;
mod options;
mod tenants;
#[cfg(target_os = "linux")]
mod timer;

pub use certificates::{Certificates, lazy_client};
pub use failover::{Gap, Stop, failover_gap};
pub use member::{Member, State};
pub use network::{Link, Network};
pub use options::ClusterOptions;
pub use tenants::Tenant;

use crate::{Exit, PATIENCE, Raw, eventually, options::Setup, process::Started, wire};
use holdfast_proto::etcdserverpb as pb;
use member::Bootstrap;
use rustix::process::Signal;
use std::{path::PathBuf, time::Duration};
use tempfile::TempDir;
use tokio::sync::oneshot;
use tonic::Status;

/// Timeout for a member to become ready, and for an election.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster on the loopback interface with temporary data directories. Stopped and deleted on
/// drop. If the test fails, the end of each log is printed. The index of a member never changes.
pub struct Cluster {
    // Declared before the folder, so that the processes stop before their files are deleted.
    members: Vec<Member>,
    network: Option<Network>,
    certificates: Option<Certificates>,
    options: ClusterOptions,
    /// The cluster settings passed to each member at every start.
    bootstraps: Vec<Bootstrap>,
    has_tenants: bool,
    /// Dropping this ends the background requests of the tenant `neighbour`.
    neighbour: Option<oneshot::Sender<()>>,
    folder: TempDir,
}

impl Cluster {
    /// Starts a cluster of `size` members and waits until all are ready.
    pub fn start(size: usize, options: ClusterOptions) -> Self {
        for _ in 0..5 {
            match Self::try_start(size, options.clone()) {
                Ok(cluster) => return cluster,
                Err((_, exit)) if exit.port_was_in_use() => {}
                Err((why, _)) => panic!("the cluster did not start: {why}"),
            }
        }
        panic!("no free ports");
    }

    fn try_start(size: usize, options: ClusterOptions) -> Result<Self, (String, Exit)> {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = Self {
            members: Vec::new(),
            network: options.links.then(Network::new),
            certificates: options.tls.then(|| Certificates::new(folder.path())),
            options,
            bootstraps: Vec::new(),
            has_tenants: false,
            neighbour: None,
            folder,
        };
        for _ in 0..size {
            cluster.add_member_slot();
        }
        let all: Vec<_> = (0..size).collect();
        let bootstrap = Bootstrap {
            cluster: cluster.urls(&all),
            state: "new",
        };
        cluster.bootstraps = vec![bootstrap; size];
        cluster.try_launch(&all[..size - cluster.options.missing])?;
        if cluster.options.setup != Setup::Etcd && cluster.options.missing == 0 {
            cluster.create_tenants();
        }
        Ok(cluster)
    }

    /// Adds a member without starting a process.
    fn add_member_slot(&mut self) -> usize {
        let index = self.members.len();
        let data = self.options.data.get(index).cloned().flatten();
        let data = data.unwrap_or_else(|| self.folder.path().join(format!("data-{index}")));
        let mut member = Member::new(format!("m{index}"), data, self.options.tls);
        if let Some(network) = &self.network {
            member.advertised_port = network.add(member.peer_port);
        }
        self.members.push(member);
        index
    }

    /// The value of `--initial-cluster` for these members.
    fn urls(&self, members: &[usize]) -> String {
        let of = |index: &usize| {
            let member = &self.members[*index];
            format!("{}={}", member.name, member.peer_url())
        };
        members.iter().map(of).collect::<Vec<_>>().join(",")
    }

    fn spawn(&mut self, index: usize) -> Started {
        let member = &mut self.members[index];
        let own = self.options.environments.iter();
        let options = own
            .filter(|(of, ..)| *of == index)
            .fold(self.options.server.clone(), |options, (_, name, value)| {
                options.env(name, value)
            });
        let started = member.spawn(
            self.folder.path(),
            self.options.setup,
            &options,
            self.certificates.as_ref(),
            &self.bootstraps[index],
        );
        if let Some(network) = &self.network {
            network.set_pid(index, Some(member.pid()));
        }
        started
    }

    /// Starts these members in parallel and waits until all are ready.
    fn try_launch(&mut self, members: &[usize]) -> Result<(), (String, Exit)> {
        let started: Vec<_> = members.iter().map(|index| self.spawn(*index)).collect();
        for (index, started) in members.iter().zip(&started) {
            if let Err(exit) = self.members[*index]
                .process
                .wait_ready(started, START_TIMEOUT)
            {
                self.mark_down(*index);
                return Err((self.members[*index].explain(&exit), exit));
            }
        }
        Ok(())
    }

    fn mark_down(&mut self, index: usize) {
        self.members[index].state = State::Down;
        if let Some(network) = &self.network {
            network.set_pid(index, None);
        }
    }

    /// The root key's flag that the harness gives to the members, for offline commands.
    pub fn encryption_key(&self) -> Option<String> {
        self.options.server.encryption_key(self.folder.path())
    }

    /// The member with this index.
    pub fn member(&self, index: usize) -> &Member {
        &self.members[index]
    }

    /// The indexes of all running members that are not paused.
    pub fn running(&self) -> Vec<usize> {
        self.with(|state| state == State::Running)
    }

    /// The indexes of all members that have not been removed.
    pub fn all(&self) -> Vec<usize> {
        self.with(|state| state != State::Removed)
    }

    fn with(&self, wanted: impl Fn(State) -> bool) -> Vec<usize> {
        let indexes = 0..self.members.len();
        indexes
            .filter(|index| wanted(self.members[*index].state))
            .collect()
    }

    /// The network between the members.
    ///
    /// # Panics
    /// If the cluster was started without [`ClusterOptions::links`].
    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("a cluster with links")
    }

    /// The certificates of the cluster.
    ///
    /// # Panics
    /// If the cluster was started without TLS.
    pub fn certificates(&self) -> &Certificates {
        self.certificates.as_ref().expect("a cluster with TLS")
    }

    /// Enables authentication with `root` and these users, each with a role of the same name and
    /// full access to keys with the given prefix. The user names are those of the client
    /// certificates.
    pub async fn enable_auth(&self, users: &[(&str, &str)]) {
        self.enable_auth_in(self.tenants()[0], users).await;
    }

    /// Like [`Self::enable_auth`], in any tenant.
    pub async fn enable_auth_in(&self, tenant: Tenant, users: &[(&str, &str)]) {
        let root = self.client(tenant, self.running()[0], "root");
        if self.options.setup == Setup::Etcd {
            root.user_add_without_password("root").await.expect("root");
            root.user_grant_role("root", "root")
                .await
                .expect("its role");
        }
        for (user, prefix) in users {
            root.user_add_without_password(user).await.expect("a user");
            root.role_add(user).await.expect("a role");
            let end = String::from_utf8(wire::prefix_end(prefix.as_bytes()).to_vec());
            let end = end.expect("the prefix is ASCII");
            let granted = root.role_grant(user, (crate::Kind::Readwrite, prefix, &end));
            granted.await.expect("a permission");
            root.user_grant_role(user, user).await.expect("its role");
        }
        root.enable_auth().await.expect("auth can be enabled");
        // Wait until every member has applied this change. A watch created earlier on a member has
        // no user and would be cancelled.
        for index in self.running() {
            let member = self.client(tenant, index, "root");
            let read = member.range(wire::get("a")).await;
            read.expect("a linearizable read");
        }
    }

    /// Waits until all running members report the same running leader, and returns its index.
    pub async fn leader(&self) -> usize {
        self.leader_within(START_TIMEOUT).await
    }

    async fn leader_within(&self, limit: Duration) -> usize {
        // The connections are kept, because TLS handshakes would cost more than the test.
        let running = self.running().into_iter();
        let admins: Vec<_> = running.map(|index| (index, self.admin(index))).collect();
        eventually(limit, "a leader on whom all agree", || {
            Self::find_leader(&admins)
        })
        .await
    }

    /// The index of the leader, if all these members report the same one.
    async fn find_leader(admins: &[(usize, Raw)]) -> Option<usize> {
        let mut ids = Vec::new();
        let mut leaders = Vec::new();
        for (index, admin) in admins {
            let status = with_short_timeout(admin.status()).await.ok()?;
            ids.push((*index, status.header?.member_id));
            leaders.push(status.leader);
        }
        let leader = *leaders.first()?;
        let agree = leader != 0 && leaders.iter().all(|other| *other == leader);
        let (index, _) = ids.into_iter().find(|(_, id)| *id == leader)?;
        agree.then_some(index)
    }

    /// The index of a running follower.
    pub async fn follower(&self) -> usize {
        let leader = self.leader().await;
        let mut running = self.running().into_iter();
        running
            .find(|index| *index != leader)
            .expect("two members run")
    }

    /// The member id of a running member.
    pub async fn id(&self, index: usize) -> u64 {
        let raw = self.admin(index);
        let status = eventually(PATIENCE, "a status", async || raw.status().await.ok()).await;
        status.header.expect("a header").member_id
    }

    /// Waits until all running members serve linearizable reads and agree on a leader.
    pub async fn wait_healthy(&self) {
        self.wait_healthy_within(Duration::from_secs(60)).await;
    }

    /// Like [`Self::wait_healthy`], with another timeout.
    pub async fn wait_healthy_within(&self, limit: Duration) {
        for index in self.running() {
            let raw = self.raw(index);
            let what = format!("{} serves linearizable reads", self.members[index].name);
            let probe = async || {
                with_short_timeout(raw.range(wire::get("health")))
                    .await
                    .ok()
            };
            eventually(limit, &what, probe).await;
        }
        self.leader_within(limit).await;
    }

    /// Kills a member with SIGKILL.
    pub fn kill(&mut self, index: usize) {
        self.members[index].process.kill();
        self.mark_down(index);
    }

    /// Suspends a member with SIGSTOP.
    pub fn pause(&mut self, index: usize) {
        self.members[index].process.pause();
        self.members[index].state = State::Paused;
    }

    /// Resumes a suspended member.
    pub fn resume(&mut self, index: usize) {
        self.members[index].process.signal(Signal::CONT);
        self.members[index].state = State::Running;
    }

    /// Stops a member with SIGTERM and waits until it has exited.
    pub fn terminate(&mut self, index: usize) -> Exit {
        let exit = self.members[index].process.terminate(PATIENCE);
        self.mark_down(index);
        exit
    }

    /// Waits until a member exits by itself.
    pub fn wait_exit(&mut self, index: usize, limit: Duration) -> bool {
        let ended = self.members[index].process.wait_exit(limit).is_some();
        if ended {
            self.mark_down(index);
        }
        ended
    }

    /// Restarts a member and waits until it is ready, which needs a quorum.
    pub fn restart(&mut self, index: usize) {
        self.restart_all(&[index]);
    }

    /// Restarts members in parallel and waits until they are ready.
    pub fn restart_all(&mut self, members: &[usize]) {
        if let Err((why, _)) = self.try_launch(members) {
            panic!("a member did not start again: {why}");
        }
    }

    /// Restarts a member, or returns how it exited.
    pub fn try_restart(&mut self, index: usize) -> Result<(), Exit> {
        self.try_launch(&[index]).map_err(|(_, exit)| exit)
    }

    /// Like [`Self::try_restart`], with an additional flag for this start only.
    pub fn try_restart_with(&mut self, index: usize, argument: &str) -> Result<(), Exit> {
        let before = self.options.server.clone();
        self.add_flag(argument);
        let result = self.try_restart(index);
        self.options.server = before;
        result
    }

    /// Restarts a member without waiting.
    pub fn launch(&mut self, index: usize) {
        self.spawn(index);
    }

    /// Like [`Self::restart`], with an additional flag for this start only.
    pub fn restart_with(&mut self, index: usize, argument: &str) {
        if let Err(exit) = self.try_restart_with(index, argument) {
            panic!("{}", self.members[index].explain(&exit));
        }
    }

    /// Selects another binary for later starts. `None` selects the binary under test.
    pub fn run_binary(&mut self, path: Option<PathBuf>) {
        self.options.server.binary = path;
    }

    /// Sets an environment variable for all later starts.
    pub fn set_env(&mut self, name: &str, value: &str) {
        self.options.server = self.options.server.clone().env(name, value);
    }

    /// Adds a flag to all later starts.
    pub fn add_flag(&mut self, argument: &str) {
        self.options.server = self.options.server.clone().flag(argument);
    }

    /// Checks that all running members return the same HashKV response for the same revision, in
    /// all of [`Self::tenants`]. Returns the response for the tenant of the test.
    pub async fn same_hash(&self) -> pb::HashKvResponse {
        for tenant in &self.tenants()[1..] {
            self.same_hash_in(*tenant).await;
        }
        self.same_hash_in(self.tenants()[0]).await
    }

    /// Like [`Self::same_hash`], in one tenant.
    pub async fn same_hash_in(&self, tenant: Tenant) -> pb::HashKvResponse {
        let first = self.client(tenant, self.running()[0], "root");
        let revision = caught_up_revision(&first).await;
        let mut hashes = Vec::new();
        for index in self.running() {
            let raw = self.client(tenant, index, "root");
            // The member must also have applied the last compaction, which takes no revision.
            caught_up_revision(&raw).await;
            let hash = async || raw.hash_kv(revision).await.ok();
            let hash = eventually(PATIENCE, "a hash at the revision of the others", hash).await;
            hashes.push((index, hash));
        }
        let of = |hash: &pb::HashKvResponse| (hash.hash, hash.compact_revision);
        for (index, hash) in &hashes {
            assert_eq!(
                of(hash),
                of(&hashes[0].1),
                "HashKV at {revision} of m{index} in {tenant:?}"
            );
        }
        hashes.swap_remove(0).1
    }
}

/// The revision of a linearizable read. Waits while the member is still applying a rollback that
/// another member has completed. Any other error fails the test.
async fn caught_up_revision(raw: &Raw) -> i64 {
    let read = async || match raw.range(wire::get("a")).await {
        Err(status) if status.message().contains("is being rolled back") => None,
        response => Some(response.expect("a linearizable read")),
    };
    let response = eventually(PATIENCE, "the end of the rollback", read).await;
    wire::revision(&response.header)
}

/// Waits at most 2 s for a response.
pub(crate) async fn with_short_timeout<T>(
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(Duration::from_secs(2), call).await {
        Ok(response) => response,
        Err(_) => Err(Status::deadline_exceeded("no answer")),
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            member.process.kill();
        }
        if std::thread::panicking() {
            for member in &self.members {
                let tail = member.log().tail(30);
                eprintln!("--- end of the log of {} ---\n{tail}", member.name);
            }
        }
    }
}
