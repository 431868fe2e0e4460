//! A member that has missed more than the log contains receives a snapshot. For its watchers, this
//! must only cause a delay.

use holdfast_harness::{
    Kind, PATIENCE, RawWatch,
    cluster::{Cluster, ClusterOptions, Link},
    event_text, eventually, holdfast_only, is_reference, soon, watch_prefix,
    wire::{everything, get, put, put_leased, random_value, revision, values},
};
use holdfast_proto::etcdserverpb as pb;
use std::time::Duration;

/// Number of writes while a member is down: much more than the log keeps.
const WRITES: i64 = 300;
/// Number of values of 100 KB each, 6 MB in total.
const SLOW_LINK_VALUES: usize = 60;

fn options() -> ClusterOptions {
    ClusterOptions::new()
        .links()
        .steady()
        .flag("--snapshot-count=20")
        .short_log(50)
        .flag("--log-level=debug")
}

/// Waits until the leader has cut the written entries from its log, because only then does a
/// follower get a snapshot. etcd cuts by number of entries, Holdfast by time.
pub(crate) async fn cut(cluster: &Cluster, leader: usize) {
    if is_reference() {
        return;
    }
    let applied = cluster.admin(leader).status().await.unwrap();
    let applied = applied.raft_applied_index;
    let log = cluster.member(leader).log();
    eventually(Duration::from_secs(60), "the log is cut", async || {
        let saved = log.lines().into_iter().rev();
        let saved = saved.filter(|line| line.contains("\"saved snapshot\""));
        let index = saved.filter_map(|line| {
            let (_, rest) = line.split_once("\"index\":")?;
            rest.split(|c: char| !c.is_ascii_digit())
                .next()?
                .parse()
                .ok()
        });
        let index: u64 = index.take(1).next()?;
        // There may be a few entries without rows after the last row.
        (index + 20 >= applied).then_some(())
    })
    .await;
}

/// Disconnects a member so that messages are dropped instead of delayed.
fn disconnect(cluster: &Cluster, member: usize) {
    let refused = Link {
        refused: true,
        ..Link::default()
    };
    cluster.network().set_all_links(member, refused);
}

/// Checks that a member received a snapshot and not only log entries.
pub(crate) fn assert_got_snapshot(cluster: &Cluster, member: usize) {
    let logged = if is_reference() {
        "\"applied snapshot\""
    } else {
        "\"installed a snapshot\""
    };
    let logged = cluster.member(member).log().wait_after(0, logged, PATIENCE);
    assert!(logged.is_some(), "m{member} did not get a snapshot");
}

/// Writes `w/<n>` for each `n` in the range through a member, several at a time.
async fn write(cluster: &Cluster, member: usize, numbers: std::ops::Range<i64>) {
    let mut tasks = Vec::new();
    for part in 0..8 {
        let raw = cluster.raw(member);
        let numbers = numbers.clone();
        tasks.push(tokio::spawn(async move {
            for number in numbers.filter(|number| number % 8 == part) {
                raw.put(put(&format!("w/{}", number % 50), &number.to_string()))
                    .await
                    .unwrap();
            }
        }));
    }
    for task in tasks {
        task.await.unwrap();
    }
}

/// Writes values of 100 KB that cannot be compressed.
async fn write_large(cluster: &Cluster, member: usize, count: usize) {
    let raw = cluster.raw(member);
    for index in 0..count {
        let request = pb::PutRequest {
            value: random_value(100_000),
            ..put(&format!("w/{index}"), "")
        };
        raw.put(request).await.unwrap();
    }
}

async fn wait_caught_up(cluster: &Cluster, member: usize, to: i64) {
    let raw = cluster.raw(member);
    let local = pb::RangeRequest {
        serializable: true,
        ..get("w")
    };
    eventually(
        Duration::from_secs(60),
        "the member catches up",
        async || {
            let found = raw.range(local.clone()).await.ok()?;
            (revision(&found.header) >= to).then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_down_catches_up_by_snapshot() {
    let mut cluster = Cluster::start(3, options());
    let (leader, away) = (cluster.leader().await, cluster.follower().await);
    let raw = cluster.raw(leader);
    write(&cluster, leader, 0..100).await;
    cluster.kill(away);
    raw.grant(pb::LeaseGrantRequest { ttl: 600, id: 5 })
        .await
        .unwrap();
    raw.put(put_leased("leased", "v", 5)).await.unwrap();
    raw.user_add("somebody", "a long password").await.unwrap();
    raw.role_add("some").await.unwrap();
    raw.role_grant("some", (Kind::Read, "a", "b"))
        .await
        .unwrap();
    raw.user_grant_role("somebody", "some").await.unwrap();
    write(&cluster, leader, 100..WRITES).await;
    raw.compact(WRITES / 2).await.unwrap();
    cut(&cluster, leader).await;
    cluster.restart(away);
    let last = raw.revision().await;
    wait_caught_up(&cluster, away, last).await;
    assert_got_snapshot(&cluster, away);
    cluster.wait_healthy().await;
    // The member must be able to vote, lead and return all data.
    cluster.lead(away).await;
    let raw = cluster.raw(away);
    assert_eq!(raw.user_get("somebody").await.unwrap(), ["some"]);
    assert_eq!(raw.role_get("some").await.unwrap().len(), 1);
    assert_eq!(raw.leases().await.unwrap(), [5]);
    assert_eq!(raw.keep_alive(5).await.unwrap(), 600);
    let request = pb::LeaseTimeToLiveRequest { id: 5, keys: true };
    assert_eq!(raw.time_to_live(request).await.unwrap().keys, ["leased"]);
    assert_eq!(raw.member_list().await.unwrap().len(), 3);
    let hash = cluster.same_hash().await;
    assert_eq!(hash.compact_revision, WRITES / 2);
    // The data must survive a restart.
    cluster.kill(away);
    cluster.restart(away);
    cluster.wait_healthy().await;
    assert_eq!(cluster.same_hash().await.hash, hash.hash);
    raw.revoke(5).await.unwrap();
    assert!(raw.range(get("leased")).await.unwrap().kvs.is_empty());
}

/// The member receives only the missing entries, not a snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for checkpoints"]
async fn a_member_that_was_down_needs_no_snapshot_while_the_log_is_shorter() {
    if is_reference() {
        return;
    }
    let options = ClusterOptions::new()
        .steady()
        .flag("--snapshot-count=20")
        .flag("--snapshot-catchup-entries=50")
        .flag("--log-level=debug");
    let mut cluster = Cluster::start(3, options);
    let (leader, away) = (cluster.leader().await, cluster.follower().await);
    cluster.kill(away);
    write(&cluster, leader, 0..WRITES).await;
    cut(&cluster, leader).await;
    write(&cluster, leader, WRITES..2 * WRITES).await;
    cut(&cluster, leader).await;
    cluster.restart(away);
    wait_caught_up(&cluster, away, cluster.raw(leader).revision().await).await;
    let log = cluster.member(away).log().lines();
    let installed = log
        .iter()
        .find(|line| line.contains("\"installed a snapshot\""));
    assert_eq!(installed, None);
    cluster.same_hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for checkpoints"]
async fn a_member_catches_up_while_writes_continue() {
    let mut cluster = Cluster::start(3, options());
    let (leader, away) = (cluster.leader().await, cluster.follower().await);
    cluster.kill(away);
    write(&cluster, leader, 0..WRITES).await;
    cut(&cluster, leader).await;
    cluster.launch(away);
    write(&cluster, leader, WRITES..2 * WRITES).await;
    let last = cluster.raw(leader).revision().await;
    wait_caught_up(&cluster, away, last).await;
    assert_got_snapshot(&cluster, away);
    cluster.wait_healthy().await;
    cluster.same_hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: pauses a member for ten election timeouts"]
async fn a_member_that_stalls_during_and_after_its_snapshot_needs_no_second_one() {
    holdfast_only!();
    // These exceed the read timeout, and ten election timeouts.
    const SILENCE: Duration = Duration::from_secs(8);
    const STALL: Duration = Duration::from_secs(55);
    let mut cluster = Cluster::start(3, options().flag("--election-timeout=5000"));
    let (leader, slow) = (cluster.leader().await, cluster.follower().await);
    cluster.kill(slow);
    write(&cluster, leader, 0..WRITES).await;
    write_large(&cluster, leader, 15).await;
    cut(&cluster, leader).await;
    // The snapshot takes over 10 s, and the entries after it over 40 s.
    let link = Link {
        bytes_per_second: Some(128 << 10),
        ..Link::default()
    };
    cluster.network().set_all_links(slow, link);
    cluster.launch(slow);
    let wait_logged = |cluster: &Cluster, member, text| {
        let log = cluster.member(member).log();
        log.wait_after(0, text, 3 * PATIENCE).expect(text);
    };
    wait_logged(&cluster, slow, "receiving a snapshot");
    cluster.pause(slow);
    write_large(&cluster, leader, SLOW_LINK_VALUES).await;
    cluster.resume(slow);
    // To the receiver, this silence looks like a stall of either member.
    cluster
        .network()
        .set(leader, slow, Link { cut: true, ..link });
    tokio::time::sleep(SILENCE).await;
    cluster.network().set(leader, slow, link);
    wait_logged(&cluster, leader, "sent database snapshot");
    cluster.pause(slow);
    tokio::time::sleep(STALL).await;
    write(&cluster, leader, 0..WRITES).await;
    cut(&cluster, leader).await;
    cluster.network().heal();
    cluster.resume(slow);
    wait_caught_up(&cluster, slow, cluster.raw(leader).revision().await).await;
    cluster.same_hash().await;
    let mut lines = cluster.member(slow).log().lines();
    lines.retain(|line| line.contains("\"receiving a snapshot\""));
    assert_eq!(lines.len(), 1, "{lines:#?}");
}

/// One frame takes longer than the interval of pings, and the response to a ping waits behind more
/// data than arrives within the timeout for a silent member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: sends 6 MB over a slow link"]
async fn a_snapshot_transfer_completes_over_a_slow_link() {
    let options = options().flag("--raft-read-timeout=1s");
    let mut cluster = Cluster::start(3, options);
    let (leader, away) = (cluster.leader().await, cluster.follower().await);
    cluster.kill(away);
    let raw = cluster.raw(leader);
    write_large(&cluster, leader, SLOW_LINK_VALUES).await;
    write(&cluster, leader, 0..WRITES).await;
    cut(&cluster, leader).await;
    let slow = Link {
        bytes_per_second: Some(512 << 10),
        ..Link::default()
    };
    cluster.network().set_all_links(away, slow);
    cluster.launch(away);
    let last = raw.revision().await;
    wait_caught_up(&cluster, away, last).await;
    assert_got_snapshot(&cluster, away);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for checkpoints"]
async fn watches_continue_after_their_member_installs_a_snapshot() {
    let cluster = Cluster::start(3, options());
    let (leader, away) = (cluster.leader().await, cluster.follower().await);
    let request = pb::WatchCreateRequest {
        start_revision: 1,
        prev_kv: true,
        ..watch_prefix("w/")
    };
    let (mut watch, _) = RawWatch::on(&cluster.raw(away), request.clone()).await;
    write(&cluster, leader, 0..100).await;
    let mut events = watch.events(100).await;
    disconnect(&cluster, away);
    write(&cluster, leader, 100..WRITES).await;
    cut(&cluster, leader).await;
    cluster.network().heal();
    let wanted = usize::try_from(WRITES).unwrap() - events.len();
    events.extend(watch.events(wanted).await);
    assert_got_snapshot(&cluster, away);
    let (mut other, _) = RawWatch::on(&cluster.raw(leader), request).await;
    let expected = other.events(events.len()).await;
    assert_eq!(events.len(), expected.len());
    for (event, expected) in events.iter().zip(&expected) {
        assert_eq!(event_text(event), event_text(expected));
        assert_eq!(event.prev_kv, expected.prev_kv);
    }
    cluster.wait_healthy().await;
    cluster.same_hash().await;
}

/// A snapshot does not show whether a user had permission the whole time. Clients recover from the
/// end of a stream by themselves, but not from a cancelled watch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authenticated_watches_can_resume_after_their_member_installs_a_snapshot() {
    holdfast_only!();
    let cluster = Cluster::start(3, options());
    cluster.enable_auth(&[("alice", "w/")]).await;
    let (leader, away) = (cluster.leader().await, cluster.follower().await);
    let alice = cluster.raw_as(away, "alice");
    let (mut watch, _) = RawWatch::on(&alice, watch_prefix("w/")).await;
    write(&cluster, leader, 0..100).await;
    let mut events = watch.events(100).await;
    disconnect(&cluster, away);
    write(&cluster, leader, 100..200).await;
    let root = cluster.raw(leader);
    root.user_add_without_password("another").await.unwrap();
    write(&cluster, leader, 200..WRITES).await;
    cut(&cluster, leader).await;
    cluster.network().heal();
    let ended = loop {
        match soon("the stream goes on or ends", watch.message()).await {
            Ok(response) => {
                let response = response.unwrap();
                assert!(!response.canceled, "{response:?}");
                events.extend(response.events);
            }
            Err(status) => break status,
        }
    };
    assert_eq!(ended.code(), tonic::Code::Unavailable, "{ended}");
    assert_got_snapshot(&cluster, away);
    let last = events.last().unwrap().kv.as_ref().unwrap().mod_revision;
    let request = pb::WatchCreateRequest {
        start_revision: last + 1,
        ..watch_prefix("w/")
    };
    let (mut again, _) = RawWatch::on(&alice, request).await;
    let missing = usize::try_from(WRITES).unwrap() - events.len();
    events.extend(again.events(missing).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for checkpoints"]
async fn a_watch_is_canceled_as_compacted_if_the_snapshot_lacks_its_events() {
    let cluster = Cluster::start(3, options());
    let (leader, away) = (cluster.leader().await, cluster.follower().await);
    let (mut watch, _) = RawWatch::on(&cluster.raw(away), watch_prefix("w/")).await;
    write(&cluster, leader, 0..100).await;
    let seen = watch.events(100).await;
    let seen = seen.last().unwrap().kv.as_ref().unwrap().mod_revision;
    disconnect(&cluster, away);
    write(&cluster, leader, 100..WRITES).await;
    cluster.raw(leader).compact(WRITES / 2).await.unwrap();
    write(&cluster, leader, WRITES..WRITES + 200).await;
    cut(&cluster, leader).await;
    cluster.network().heal();
    // The remaining events are in order and without gaps.
    let mut last = seen;
    loop {
        let response = watch.next().await;
        if response.canceled {
            assert_eq!(response.compact_revision, WRITES / 2);
            break;
        }
        for event in &response.events {
            let at = event.kv.as_ref().unwrap().mod_revision;
            assert_eq!(at, last + 1);
            last = at;
        }
    }
    assert!(last < WRITES / 2);
    cluster.wait_healthy().await;
    cluster.same_hash().await;
}

/// Each serializable read on a member that installs a snapshot must return a single revision.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for checkpoints"]
async fn serializable_reads_see_one_revision_while_a_snapshot_is_installed() {
    let cluster = Cluster::start(3, options());
    let (leader, away) = (cluster.leader().await, cluster.follower().await);
    write(&cluster, leader, 0..100).await;
    wait_caught_up(&cluster, away, 101).await;
    disconnect(&cluster, away);
    // Write one key at a time, so that the values determine the revision.
    let raw = cluster.raw(leader);
    let first = raw.revision().await + 1;
    for at in first..first + 200 {
        raw.put(put(&format!("o/{}", at % 7), &at.to_string()))
            .await
            .unwrap();
    }
    let reader = tokio::spawn({
        let raw = cluster.raw(away);
        async move {
            let all = pb::RangeRequest {
                serializable: true,
                ..everything()
            };
            let mut before = 0;
            loop {
                let found = raw.range(all.clone()).await.unwrap();
                let at = revision(&found.header);
                assert!(at >= before, "{at} after {before}");
                before = at;
                let latest = found.kvs.iter().map(|kv| kv.mod_revision).max().unwrap();
                assert_eq!(
                    latest, at,
                    "the newest key is of the revision of the answer"
                );
                if at >= first + 199 {
                    let newest = values(&found)
                        .into_iter()
                        .filter_map(|value| value.parse::<i64>().ok());
                    assert_eq!(newest.max(), Some(at));
                    return;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    });
    cut(&cluster, leader).await;
    cluster.network().heal();
    tokio::time::timeout(PATIENCE * 2, reader)
        .await
        .unwrap()
        .unwrap();
    assert_got_snapshot(&cluster, away);
}
