//! Long commands wait in their tenant's backlog, which separate threads apply. These tests stop
//! those threads with an [`ApplyBarrier`], so that the tenant is *held*. Other tenants must still
//! be served, and the held tenant must lose no command.

use super::catchup::{assert_got_snapshot, cut};
use crate::tenants::limits::limit;
use holdfast_harness::{
    ApplyBarrier, Call, PATIENCE, Raw, RawWatch,
    cluster::{Cluster, ClusterOptions, Tenant},
    event_text, eventually, holdfast_only,
    security::{holds, snapshot},
    watch_key,
    wire::{
        IntoOp, always, del_range, get, keys, put, put_leased, range, range_response, revision,
    },
};
use holdfast_proto::{
    admin::{self, TenantMode, tenants_client::TenantsClient},
    etcdserverpb::{LeaseGrantRequest, RangeRequest},
};
use tokio::task::JoinHandle;
use tonic::{Code, Status};

/// Enough keys that their deletion is a long command.
const KEYS: usize = 12_000;
const FIRST_KEY: &str = "k00000000";
const ALL: [usize; 3] = [0, 1, 2];
const BACKLOG_BYTES: &str = "holdfast_apply_backlog_bytes";
const NEIGHBOUR_LEASE: LeaseGrantRequest = LeaseGrantRequest { id: 1, ttl: 600 };

/// Starts three members, and writes the keys. Also returns the revision of the tenant.
async fn start(options: ClusterOptions) -> (Cluster, i64) {
    let cluster = Cluster::start(3, options.idle_neighbour());
    limit(&cluster.admin(0), "neighbour", &[("bytes", 1 << 30)])
        .await
        .unwrap();
    neighbour(&cluster, 0).grant(NEIGHBOUR_LEASE).await.unwrap();
    let raw = cluster.raw(0);
    raw.fill("k", KEYS, "v").await;
    cluster.wait_healthy().await;
    (cluster, raw.revision().await)
}

fn neighbour(cluster: &Cluster, index: usize) -> Raw {
    cluster.client(Tenant::Neighbour, index, "root")
}

async fn hold(cluster: &Cluster, members: &[usize]) -> Vec<ApplyBarrier> {
    let mut barriers = Vec::new();
    for &index in members {
        cluster.wait_backlogs(index, 0).await;
        barriers.push(ApplyBarrier::hold(cluster.member(index).pid()).await);
    }
    barriers
}

/// Deletes all keys and writes the first one again, through member `via`. Returns when both
/// commands are in the backlogs of the `held` members.
async fn delete_and_put(cluster: &Cluster, via: usize, held: &[usize]) {
    let mut sizes = [0.0; 3];
    for call in [
        Call::Delete(del_range("k", "l")),
        Call::Put(put(FIRST_KEY, "again")),
    ] {
        let raw = cluster.raw(via);
        // The request may time out, but its command is committed.
        tokio::spawn(async move { drop(call.by(&raw).await) });
        for &index in held {
            let before = sizes[index];
            let grown = async || {
                let bytes = cluster.metric(index, BACKLOG_BYTES).await;
                (bytes > before).then_some(bytes)
            };
            sizes[index] = eventually(PATIENCE, "the backlog grows", grown).await;
        }
    }
}

/// Starts a call, and repeats it after timeouts and backpressure.
fn spawn_with_retries<T, F>(raw: Raw, call: impl Fn(Raw) -> F + Send + 'static) -> JoinHandle<T>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Status>> + Send + 'static,
{
    use Code::{Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable};
    let attempt = move || {
        let response = Box::pin(call(raw.clone()));
        async move {
            let temporary = [Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable];
            match response.await {
                Err(status) if temporary.contains(&status.code()) => None,
                response => Some(response.unwrap()),
            }
        }
    };
    tokio::spawn(eventually(6 * PATIENCE, "a response", attempt))
}

/// Starts a linearizable read of each kind. Each returns the number of keys.
fn start_reads(raw: &Raw) -> [JoinHandle<usize>; 3] {
    [
        spawn_with_retries(raw.clone(), |raw| async move {
            Ok(raw.range(range("k", "l")).await?.kvs.len())
        }),
        spawn_with_retries(raw.clone(), |raw| async move {
            let response = raw.txn(always(vec![range("k", "l").op()])).await?;
            Ok(range_response(&response, 0).kvs.len())
        }),
        spawn_with_retries(raw.clone(), |raw| async move {
            let chunks = raw.range_chunks(range("k", "l")).await?;
            Ok(chunks.iter().map(|chunk| chunk.kvs.len()).sum::<usize>())
        }),
    ]
}

/// The number of keys by a serializable read.
async fn local_count(raw: &Raw) -> Result<i64, Status> {
    let request = RangeRequest {
        serializable: true,
        count_only: true,
        ..range("k", "l")
    };
    Ok(raw.range(request).await?.count)
}

/// The neighbour writes, reads linearizably, watches and renews on each running member.
async fn check_neighbour(cluster: &Cluster) {
    for index in cluster.running() {
        let raw = neighbour(cluster, index);
        let before = raw.revision().await;
        let (mut watch, _) = RawWatch::on(&raw, watch_key("a")).await;
        let written = revision(&raw.put(put("a", "v")).await.unwrap().header);
        assert!(written > before);
        assert_eq!(
            raw.range(get("a")).await.unwrap().kvs[0].mod_revision,
            written
        );
        assert_eq!(
            event_text(&watch.events(1).await[0]),
            format!("+a=v@{written}")
        );
        let ttl = raw.keep_alive(NEIGHBOUR_LEASE.id).await.unwrap();
        assert_eq!(ttl, NEIGHBOUR_LEASE.ttl);
    }
}

/// Checks that a member has applied the commands of [`delete_and_put`] once and in order. `before`
/// is the revision before those commands.
async fn check_member(cluster: &Cluster, index: usize, before: i64) {
    let read = |raw: Raw| async move { raw.range(range("k", "l")).await };
    let found = spawn_with_retries(cluster.raw(index), read).await.unwrap();
    assert_eq!((found.count, found.kvs[0].version), (1, 1), "m{index}");
    assert_eq!(found.kvs[0].mod_revision, before + 2, "m{index}");
    cluster.wait_backlogs(index, 0).await;
}

async fn check_all_members(cluster: &Cluster, before: i64) {
    for index in ALL {
        check_member(cluster, index, before).await;
    }
    cluster.same_hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ptrace"]
async fn other_tenants_are_served_while_the_reads_and_leases_of_a_held_tenant_wait() {
    const TTL: i64 = 5;
    holdfast_only!();
    let (cluster, before) = start(ClusterOptions::new()).await;
    let barriers = hold(&cluster, &ALL).await;
    let raw = cluster.raw(0);
    raw.grant(LeaseGrantRequest { id: 7, ttl: TTL })
        .await
        .unwrap();
    raw.put(put_leased("m", "", 7)).await.unwrap();
    delete_and_put(&cluster, 0, &ALL).await;
    let reads = ALL.map(|index| start_reads(&cluster.raw(index)));
    let renew = |raw: Raw| async move { raw.keep_alive(7).await };
    let renewals = ALL.map(|index| spawn_with_retries(cluster.raw(index), renew));

    // The expiry of a later and longer lease shows that the TTL has passed.
    let other = neighbour(&cluster, 0);
    other
        .grant(LeaseGrantRequest {
            id: 7,
            ttl: TTL + 2,
        })
        .await
        .unwrap();
    let (mut watch, _) = RawWatch::on(&other, watch_key("m")).await;
    other.put(put_leased("m", "", 7)).await.unwrap();
    check_neighbour(&cluster).await;
    watch.events(2).await;
    check_neighbour(&cluster).await;
    for index in ALL {
        assert_eq!(local_count(&cluster.raw(index)).await.unwrap(), KEYS as i64);
        assert!(!reads[index].iter().any(JoinHandle::is_finished));
        assert!(!renewals[index].is_finished());
    }

    drop(barriers);
    for renewal in renewals {
        assert_eq!(renewal.await.unwrap(), TTL);
    }
    assert_eq!(keys(&raw.range(get("m")).await.unwrap()), ["m"]);
    for read in reads.into_iter().flatten() {
        assert_eq!(read.await.unwrap(), 1);
    }
    check_all_members(&cluster, before + 1).await;
    let has_expired = async || (raw.range(get("m")).await.unwrap().count == 0).then_some(());
    eventually(PATIENCE, "the lease expires without renewals", has_expired).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ptrace"]
async fn the_backlog_of_a_held_tenant_is_bounded() {
    const PUTS: usize = 120;
    /// The limit of 1 MiB, and the puts that are in flight when it is reached.
    const BACKLOG_BYTES_MAX: f64 = 4e6;
    holdfast_only!();
    let (cluster, before) = start(ClusterOptions::new().steady()).await;
    let barriers = hold(&cluster, &ALL).await;
    delete_and_put(&cluster, 0, &ALL).await;
    let members = cluster.clients(Tenant::Inside, "root");
    let others = cluster.clients(Tenant::Neighbour, "root");
    let write = |raw: Raw| async move { raw.put(put("m", &"v".repeat(100_000))).await };
    let mut puts = Vec::new();
    for index in ALL.into_iter().cycle().take(PUTS) {
        puts.push(spawn_with_retries(members[index].clone(), write));
        others[index].put(put("b", "")).await.unwrap();
    }
    check_neighbour(&cluster).await;
    for index in ALL {
        let bytes = cluster.metric(index, BACKLOG_BYTES).await;
        assert!(bytes < BACKLOG_BYTES_MAX, "{bytes} bytes on m{index}");
    }
    assert!(!puts.iter().any(JoinHandle::is_finished));

    drop(barriers);
    for put in puts {
        put.await.unwrap();
    }
    check_all_members(&cluster, before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ptrace"]
async fn a_held_follower_serves_no_stale_read_even_after_it_becomes_the_leader() {
    holdfast_only!();
    let (cluster, before) = start(ClusterOptions::new().steady()).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let raw = cluster.raw(follower);
    let (mut watch, _) = RawWatch::on(&raw, watch_key(FIRST_KEY)).await;
    let barriers = hold(&cluster, &[follower]).await;
    delete_and_put(&cluster, leader, &[follower]).await;
    check_member(&cluster, leader, before).await;

    let mut reads = Vec::from(start_reads(&raw));
    check_neighbour(&cluster).await;
    cluster.lead(follower).await;
    reads.extend(start_reads(&raw));
    check_neighbour(&cluster).await;
    assert_eq!(local_count(&raw).await.unwrap(), KEYS as i64);
    assert!(!reads.iter().any(JoinHandle::is_finished));

    drop(barriers);
    for read in reads {
        assert_eq!(read.await.unwrap(), 1);
    }
    let events: Vec<_> = watch.events(2).await.iter().map(event_text).collect();
    let expected = [
        format!("-{FIRST_KEY}@{}", before + 1),
        format!("+{FIRST_KEY}=again@{}", before + 2),
    ];
    assert_eq!(events, expected);
    check_all_members(&cluster, before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ptrace"]
async fn a_snapshot_of_a_held_follower_has_the_acknowledged_writes() {
    holdfast_only!();
    let (cluster, before) = start(ClusterOptions::new().steady()).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let barriers = hold(&cluster, &[follower]).await;
    delete_and_put(&cluster, leader, &[follower]).await;
    check_member(&cluster, leader, before).await;

    let raw = cluster.raw(follower);
    let saved = tokio::spawn(async move { snapshot(&raw).await });
    check_neighbour(&cluster).await;
    // The snapshot outlasts the timeout of other requests.
    cluster
        .raw(follower)
        .range(get(FIRST_KEY))
        .await
        .unwrap_err();
    assert!(!saved.is_finished());

    drop(barriers);
    assert!(holds(&saved.await.unwrap(), b"again"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ptrace"]
async fn a_backlog_is_applied_once_after_all_members_are_killed() {
    holdfast_only!();
    let (mut cluster, before) = start(ClusterOptions::new()).await;
    let mut barriers = hold(&cluster, &ALL).await;
    delete_and_put(&cluster, 0, &ALL).await;
    // The second kill comes after the backlog was applied.
    for _ in 0..2 {
        barriers.drain(..).for_each(ApplyBarrier::kill_server);
        for index in ALL {
            cluster.kill(index);
        }
        cluster.restart_all(&ALL);
        check_all_members(&cluster, before).await;
        check_neighbour(&cluster).await;
    }
}

fn with_short_log() -> ClusterOptions {
    let options = ClusterOptions::new().steady().short_log(50);
    options
        .flag("--snapshot-count=20")
        .flag("--log-level=debug")
}

/// The neighbour writes until these members have dropped all earlier entries.
async fn cut_logs(cluster: &Cluster, members: &[usize]) {
    let other = neighbour(cluster, members[0]);
    for _ in 0..300 {
        other.put(put("b", "")).await.unwrap();
    }
    for &index in members {
        cut(cluster, index).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ptrace"]
async fn a_member_that_is_ahead_of_the_leaders_backlog_gets_a_snapshot_after_it() {
    holdfast_only!();
    let (mut cluster, before) = start(with_short_log()).await;
    let (leader, away) = (cluster.leader().await, cluster.follower().await);
    let barriers = hold(&cluster, &[leader]).await;
    delete_and_put(&cluster, leader, &[leader]).await;
    check_member(&cluster, away, before).await;
    cluster.kill(away);
    cut_logs(&cluster, &[leader]).await;

    // The leader stays held until the restarted member has connected.
    let log = cluster.member(leader).log().clone();
    let seen = log.lines().len();
    let release = std::thread::spawn(move || {
        let connected = log.wait_after(seen, "established a stream to a member", PATIENCE);
        drop(barriers);
        connected
    });
    cluster.restart(away);
    assert!(release.join().unwrap().is_some());
    assert_got_snapshot(&cluster, away);
    check_all_members(&cluster, before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ptrace"]
async fn the_log_is_cut_past_a_backlog_which_snapshots_and_restarts_carry() {
    holdfast_only!();
    let (mut cluster, before) = start(with_short_log()).await;
    let leader = cluster.leader().await;
    let (follower, away) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(away);
    // The leader's send queue keeps the next entry for the killed member. These writes ensure that
    // this entry is not the delete.
    cut_logs(&cluster, &[leader]).await;
    let mut barriers = hold(&cluster, &[leader, follower]).await;
    delete_and_put(&cluster, leader, &[leader, follower]).await;
    cut_logs(&cluster, &[leader, follower]).await;

    // The member that was down gets the backlog in a snapshot.
    cluster.restart(away);
    assert_got_snapshot(&cluster, away);
    check_member(&cluster, away, before).await;

    // The follower gets the backlog from its own store, because its log was cut.
    barriers.pop().unwrap().kill_server();
    cluster.kill(follower);
    cluster.restart(follower);
    check_member(&cluster, follower, before).await;
    check_neighbour(&cluster).await;

    drop(barriers);
    check_all_members(&cluster, before).await;
}

/// Sets the mode of the tenant, and waits until all members serve or refuse it accordingly.
async fn set_mode(cluster: &Cluster, mode: TenantMode) {
    let request = admin::TenantSetModeRequest {
        name: "inside".to_owned(),
        mode: mode.into(),
    };
    let mut tenants = TenantsClient::new(cluster.admin(0).carrier);
    tenants.tenant_set_mode(request).await.unwrap();
    let expected = (mode == TenantMode::Frozen).then_some(Code::PermissionDenied);
    for index in ALL {
        eventually(PATIENCE, "the mode takes effect", async || {
            let error = local_count(&cluster.raw(index)).await.err();
            (error.map(|status| status.code()) == expected).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ptrace"]
async fn a_held_tenant_is_suspended_at_once_and_keeps_its_earlier_commands() {
    holdfast_only!();
    let (cluster, before) = start(ClusterOptions::new().steady()).await;
    // The third member applies the commands before the suspension, and the others after it.
    let barriers = hold(&cluster, &[0, 1]).await;
    delete_and_put(&cluster, 0, &[0, 1]).await;
    check_member(&cluster, 2, before).await;
    set_mode(&cluster, TenantMode::Frozen).await;
    check_neighbour(&cluster).await;

    drop(barriers);
    for index in ALL {
        cluster.wait_backlogs(index, 0).await;
    }
    set_mode(&cluster, TenantMode::Active).await;
    check_all_members(&cluster, before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ptrace"]
async fn a_held_tenant_is_removed_with_its_backlog() {
    holdfast_only!();
    let (mut cluster, _) = start(ClusterOptions::new().steady()).await;
    let follower = cluster.follower().await;
    let mut barriers = hold(&cluster, &ALL).await;
    delete_and_put(&cluster, 0, &ALL).await;
    let tenants = TenantsClient::new(cluster.admin(follower).carrier);
    let request = admin::TenantDeleteRequest {
        name: "inside".to_owned(),
        force: true,
        grace_seconds: Some(0),
    };
    tenants.clone().tenant_delete(request).await.unwrap();
    eventually(PATIENCE, "the tenant is removed", async || {
        let request = admin::TenantListRequest::default();
        let listed = tenants.clone().tenant_list(request).await.unwrap();
        let is_listed = listed
            .get_ref()
            .tenants
            .iter()
            .any(|it| it.name == "inside");
        (!is_listed).then_some(())
    })
    .await;
    check_neighbour(&cluster).await;

    barriers.remove(follower).kill_server();
    drop(barriers);
    cluster.kill(follower);
    cluster.restart(follower);
    check_neighbour(&cluster).await;
    for index in ALL {
        cluster.wait_backlogs(index, 0).await;
        assert_eq!(cluster.metric(index, BACKLOG_BYTES).await, 0.0);
        local_count(&cluster.raw(index)).await.unwrap_err();
    }
    // A new tenant with the same name inherits no command.
    cluster.create_tenants();
    for index in ALL {
        assert_eq!(cluster.raw(index).revision().await, 1);
    }
}
