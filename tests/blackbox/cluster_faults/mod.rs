//! Clients run requests while members are killed, suspended, disconnected, slowed down, filled up
//! and replaced. Their observations must be consistent with a single history. Two tenants run the
//! same kind of traffic on the same keys, beside a third one. Each of the two is checked.
//!
//! `HOLDFAST_FAULT_SECONDS` sets the duration of each test in seconds (12; 600 with
//! `HOLDFAST_FULL=1`), in rounds of at most a minute with a new cluster each. `HOLDFAST_SEED`
//! repeats the choice of faults. `HOLDFAST_FAULT` selects a single type of fault.

mod churn;
mod faults;
pub(crate) mod traffic;

use faults::Fault;
use holdfast_harness::{
    PATIENCE, Raw, SmallDisk,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually,
    fault_disk::FaultDisk,
    full_size,
    history::History,
    is_reference,
    observed::{Model, Observer, check_order, check_registers, check_watch_responses, first_seen},
    watch_key, watch_prefix,
    wire::{everything, get, revision},
    within,
};
use holdfast_proto::{authpb, etcdserverpb as pb};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};
use std::{
    collections::BTreeMap,
    env,
    time::{Duration, Instant},
};
use traffic::{Kind, Load};

/// Maximum duration of a round. The checks need the complete history of a round in memory.
const ROUND_DURATION_MAX: Duration = Duration::from_secs(60);

pub(crate) fn number(name: &str) -> Option<u64> {
    env::var(name).ok()?.parse().ok()
}

/// The settings of a test.
#[derive(Clone, Copy)]
struct Plan {
    members: usize,
    traffic: Kind,
    faults: &'static [Fault],
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite faults"]
async fn three_members_stay_consistent_with_plain_traffic_and_users() {
    run(Plan {
        members: 3,
        traffic: Kind::Plain,
        faults: Fault::ALL,
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite faults"]
async fn one_member_stays_consistent_with_plain_traffic() {
    run(Plan {
        members: 1,
        traffic: Kind::Plain,
        faults: Fault::OF_ONE,
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite faults"]
async fn one_member_stays_consistent_with_kubernetes_traffic_and_users() {
    run(Plan {
        members: 1,
        traffic: Kind::Kubernetes,
        faults: Fault::OF_ONE,
    })
    .await;
}

async fn run(plan: Plan) {
    let seed = number("HOLDFAST_SEED").unwrap_or_else(|| rand::rng().random());
    eprintln!("HOLDFAST_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let seconds = number("HOLDFAST_FAULT_SECONDS").unwrap_or(if full_size() { 600 } else { 12 });
    let mut left = Duration::from_secs(seconds);
    while !left.is_zero() {
        let round = left.min(ROUND_DURATION_MAX);
        left -= round;
        run_round(plan, round, &mut random).await;
    }
}

/// Runs one round on a new cluster.
async fn run_round(plan: Plan, length: Duration, random: &mut StdRng) {
    // An in-memory disk that can run full. Only root can mount it.
    let disk = (plan.members > 1).then(|| SmallDisk::mount("600m"));
    let mut options = ClusterOptions::new().links();
    // With the default of ten minutes, there would be no notification during a test.
    options = options.flag("--watch-progress-notify-interval=300ms");
    if random.random() {
        // Members that were briefly disconnected get a snapshot.
        options = options.flag("--snapshot-count=50").short_log(10);
    }
    if let Some(disk) = &disk {
        options = options.data(plan.members - 1, disk.data());
    }
    // All members but the last have disks that can be slow or hang.
    let fault_disks: Vec<_> = (1..plan.members).map(|_| FaultDisk::new()).collect();
    for (member, disk) in fault_disks.iter().enumerate() {
        options = options.disk(member, disk);
    }
    let mut cluster = Cluster::start(plan.members, options);
    let mut works = Vec::new();
    for tenant in cluster.tenants() {
        works.push(Work::start(&cluster, *tenant, plan.traffic, random).await);
    }
    let deadline = Instant::now() + length;
    let mut queue = Vec::new();
    while Instant::now() < deadline {
        if queue.is_empty() {
            queue = plan.faults.to_vec();
            queue.shuffle(random);
        }
        let kind = Fault::wanted().unwrap_or_else(|| queue.pop().unwrap());
        let work = &works[random.random_range(0..works.len())];
        let before = work.load.recorder.completed();
        let started_at = Instant::now();
        faults::inject(
            &mut cluster,
            kind,
            disk.as_ref(),
            &fault_disks,
            &work.load,
            random,
        )
        .await;
        cluster.wait_healthy().await;
        let completed = work.load.recorder.completed() - before;
        eprintln!(
            "{kind:?}: {:?}, {completed} calls answered",
            started_at.elapsed()
        );
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    stop_and_check_all(works, &cluster).await;
}

pub(crate) async fn stop_and_check_all(works: Vec<Work>, cluster: &Cluster) {
    futures::future::join_all(works.into_iter().map(|work| work.stop_and_check(cluster))).await;
}

/// Running clients and watchers of one tenant.
pub(crate) struct Work {
    tenant: Tenant,
    observers: Vec<Observer>,
    load: Load,
    churn: churn::Churn,
}

impl Work {
    /// The calls that were answered so far.
    pub(crate) fn completed(&self) -> usize {
        self.load.recorder.completed()
    }

    pub(crate) async fn start(
        cluster: &Cluster,
        tenant: Tenant,
        traffic: Kind,
        random: &mut StdRng,
    ) -> Self {
        let users = [("worker", "k/"), ("guest", "guest/")];
        cluster.enable_auth_in(tenant, &users).await;
        let observers = observe(cluster, tenant, traffic.prefix());
        let load = Load::start(cluster, tenant, traffic, &observers, random.random());
        let churn = churn::Churn::start(cluster, tenant);
        Self {
            tenant,
            observers,
            load,
            churn,
        }
    }

    /// Stops all clients, and checks that their observations are consistent with one history and
    /// that all members have it.
    async fn stop_and_check(self, cluster: &Cluster) {
        let Self {
            tenant,
            observers,
            load,
            churn,
        } = self;
        let guests = churn.stop().await;
        let compacted = load.stop_compactions().await;
        let recorder = load.stop().await;
        let history = converge(cluster, tenant, &observers).await;
        assert!(history.last_revision() > 1, "no write in {tenant:?}");
        let operations = recorder.operations();
        let mut violations = check_order(&operations, &history, &first_seen(&observers));
        violations.extend(check_registers(
            &operations,
            &history,
            Kind::Plain.prefix().as_bytes(),
        ));
        for observer in &observers {
            violations.extend(check_watch_responses(observer, &history, compacted));
        }
        violations.extend(churn::check_guests(&guests));
        eprintln!(
            "{tenant:?}: {} calls, {} answered, {} revisions, compacted at {compacted}, \
             {} snapshots, {} wrongs",
            operations.len(),
            recorder.completed(),
            history.last_revision(),
            snapshots(cluster),
            violations.len()
        );
        assert!(
            violations.is_empty(),
            "{} wrongs:\n{}",
            violations.len(),
            violations[..violations.len().min(10)].join("\n")
        );
        compare_members(cluster, tenant, &history).await;
    }
}

/// Number of snapshots received by members.
pub(crate) fn snapshots(cluster: &Cluster) -> usize {
    let logged = if is_reference() {
        "\"applied snapshot\""
    } else {
        "\"installed a snapshot\""
    };
    let logs = cluster
        .all()
        .into_iter()
        .flat_map(|index| cluster.member(index).log().lines());
    logs.filter(|line| line.contains(logged)).count()
}

/// Watchers of all keys and of a prefix, on every member.
fn observe(cluster: &Cluster, tenant: Tenant, prefix: &str) -> Vec<Observer> {
    let mut observers = Vec::new();
    for member in cluster.all() {
        let all = pb::WatchCreateRequest {
            range_end: "\0".into(),
            start_revision: 1,
            prev_kv: true,
            ..watch_key("\0")
        };
        observers.push(Observer::start(
            member,
            cluster.client(tenant, member, "root"),
            all,
        ));
        let part = pb::WatchCreateRequest {
            start_revision: 1,
            progress_notify: true,
            ..watch_prefix(prefix)
        };
        observers.push(Observer::start(
            member,
            cluster.client(tenant, member, "root"),
            part,
        ));
    }
    observers
}

/// Waits until all leases have expired and all watchers are up to date. Returns all events.
async fn converge(cluster: &Cluster, tenant: Tenant, observers: &[Observer]) -> History {
    cluster.wait_healthy().await;
    let raw = cluster.client(tenant, cluster.running()[0], "root");
    eventually(
        Duration::from_secs(60),
        "leases end that nobody keeps",
        async || {
            let left = raw.leases().await.ok()?;
            left.is_empty().then_some(())
        },
    )
    .await;
    let last = raw.revision().await;
    for observer in observers {
        let what = format!("the watcher of m{} sees {last}", observer.member());
        let seen = async || (observer.last() >= last).then_some(());
        eventually(PATIENCE, &what, seen).await;
    }
    let mut history = History::default();
    history.extend(observers[0].events().into_iter().map(|mut event| {
        event.prev_kv = None;
        event
    }));
    assert_eq!(history.last_revision(), last);
    history
}

/// Checks that all members have the state that results from the events, and the same users and
/// roles.
async fn compare_members(cluster: &Cluster, tenant: Tenant, history: &History) {
    let hash = cluster.same_hash_in(tenant).await;
    let expected = history.hash_kv(history.last_revision(), hash.compact_revision);
    assert_eq!(
        hash.hash, expected,
        "HashKV of all is not that of the events"
    );
    let mut model = Model::default();
    model.apply(history.events());
    let expected: Vec<_> = model.all().cloned().collect();
    let mut users = Vec::new();
    for index in cluster.running() {
        let raw = cluster.client(tenant, index, "root");
        raw.range(get("a")).await.unwrap();
        let local = pb::RangeRequest {
            serializable: true,
            ..everything()
        };
        let found = within(PATIENCE, "all keys", raw.range(local))
            .await
            .unwrap();
        assert_eq!(revision(&found.header), history.last_revision());
        assert!(
            found.kvs == expected,
            "the keys of m{index} are not what the events make"
        );

        users.push(auth_state(&raw).await);
    }
    for state in &users {
        assert_eq!(state, &users[0], "members differ in users and roles");
    }
}

/// Whether authentication is on, the auth revision, each user's roles, and each role's permissions.
type AuthState = (
    bool,
    u64,
    BTreeMap<String, Vec<String>>,
    BTreeMap<String, Vec<authpb::Permission>>,
);

async fn auth_state(raw: &Raw) -> AuthState {
    let mut users = BTreeMap::new();
    for user in raw.user_list().await.unwrap() {
        let roles = raw.user_get(&user).await.unwrap();
        users.insert(user, roles);
    }
    let mut roles = BTreeMap::new();
    for role in raw.role_list().await.unwrap() {
        let permissions = raw.role_get(&role).await.unwrap();
        roles.insert(role, permissions);
    }
    let status = raw.auth_status().await.unwrap();
    (status.enabled, status.auth_revision, users, roles)
}
