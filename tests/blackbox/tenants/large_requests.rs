//! Large requests that applications send to etcd work in a tenant with default settings.

use super::{
    create,
    limits::{NO_SPACE, limit},
};
use futures::future::join_all;
use holdfast_harness::{
    PATIENCE, Raw, RawWatch, Server, ServerOptions, eventually, holdfast_only, refused,
    security::Site,
    watch_key,
    wire::{
        CompareOperand, IntoOp, b, cmp, del, del_range, everything, get, keys, numbered, put,
        revision, txn, values,
    },
    within,
};
use holdfast_proto::etcdserverpb::{
    self as pb, alarm_request::AlarmAction, compare::CompareResult,
};
use std::cell::Cell;
use tonic::Code;

#[tokio::test]
async fn one_delete_of_all_events_frees_a_full_quota() {
    const EVENTS: usize = 56_000;
    holdfast_only!();
    let server = Server::start();
    let (raw, admin) = (server.raw().await, server.admin().await);
    raw.fill("/registry/events/", EVENTS, "event").await;
    limit(&admin, "inside", &[("bytes", 5_000_000)])
        .await
        .unwrap();
    refused(
        raw.put(put("k", "v")).await,
        Code::ResourceExhausted,
        NO_SPACE,
    );
    let raised = async || {
        raw.alarm(pb::AlarmRequest::default())
            .await
            .unwrap()
            .alarms
            .pop()
    };
    let raised = eventually(PATIENCE, "the alarm", raised).await;

    let events = del_range("/registry/events/", "/registry/events0");
    let deleted = raw.delete(events).await.unwrap();
    assert_eq!(deleted.deleted, EVENTS as i64);
    raw.compact_physically(revision(&deleted.header))
        .await
        .unwrap();
    let disarm = pb::AlarmRequest {
        action: AlarmAction::Deactivate.into(),
        member_id: raised.member_id,
        alarm: raised.alarm,
    };
    raw.alarm(disarm).await.unwrap();
    raw.put(put("k", "v")).await.unwrap();
}

/// Kamaji's teardown and vCluster's restore send this request.
#[tokio::test]
async fn one_request_deletes_a_control_plane_with_or_without_previous_values() {
    const KEYS: usize = 30_000;
    let server = Server::start();
    let raw = server.raw().await;
    for prev_kv in [false, true] {
        raw.fill("/registry/", KEYS, "object").await;
        let before = raw.range(everything()).await.unwrap();
        let request = pb::DeleteRangeRequest {
            prev_kv,
            ..del_range("/registry/", "/registry0")
        };
        let deleted = raw.delete(request).await.unwrap();
        assert_eq!(deleted.deleted, KEYS as i64);
        assert_eq!(revision(&deleted.header), revision(&before.header) + 1);
        let expected = if prev_kv { before.kvs } else { Vec::new() };
        assert!(deleted.prev_kvs == expected, "the previous values differ");
        assert_eq!(raw.range(everything()).await.unwrap().count, 0);
    }
}

#[tokio::test]
#[ignore = "slow: writes and reads 80 MB"]
async fn the_response_of_a_write_can_be_as_large_as_that_of_a_read() {
    const KEYS: usize = 80;
    let server = Server::start();
    let (raw, value) = (server.raw().await, "v".repeat(1_000_000));
    for number in 0..KEYS {
        raw.put(put(&numbered("k", number), &value)).await.unwrap();
    }
    let request = pb::DeleteRangeRequest {
        prev_kv: true,
        ..del_range("k", "l")
    };
    let previous = raw.delete(request).await.unwrap().prev_kvs;
    assert_eq!(previous.len(), KEYS);
    assert!(previous.iter().all(|kv| kv.value == value));
}

/// Kamaji reads a whole control plane at once when it migrates it away.
#[tokio::test]
#[ignore = "slow: writes and reads 500 MB"]
async fn a_read_above_the_limit_succeeds_with_the_budget_that_its_error_names() {
    const KEYS: usize = 500;
    holdfast_only!();
    let mut server = Server::start();
    let (raw, value) = (server.raw().await, "v".repeat(1_000_000));
    for number in 0..KEYS {
        raw.put(put(&numbered("k", number), &value)).await.unwrap();
    }
    let refusal = raw.range(everything()).await.map(drop).unwrap_err();
    let advice = "raise --memory-budget-bytes to three times the size of the response";
    assert!(refusal.message().ends_with(advice), "{refusal}");
    server.kill();
    let budget = format!("--memory-budget-bytes={}", 3 * KEYS * value.len());
    server.restart_with(ServerOptions::new().flag(budget));
    let all = server.raw().await.range(everything()).await.unwrap();
    assert_eq!(all.kvs.len(), KEYS);
}

/// Vault encrypts each segment of a secret's path, which makes it much longer.
#[tokio::test]
async fn long_keys_are_written_watched_and_kept_across_a_restart() {
    let mut server = Server::start();
    let raw = server.raw().await;
    let segment = format!("/{}", "s".repeat(84));
    let paths = [13, 1_000].map(|segments| format!("/vault/logical{}", segment.repeat(segments)));
    for path in &paths {
        let (mut watch, _) = RawWatch::on(&raw, watch_key(path)).await;
        raw.put(put(path, "secret")).await.unwrap();
        let event = watch.events(1).await.remove(0);
        assert_eq!(event.kv.unwrap().key, b(path));
    }
    server.kill();
    server.restart();
    let raw = server.raw().await;
    assert_eq!(keys(&raw.range(everything()).await.unwrap()), paths);
    assert_eq!(raw.delete(del(&paths[0])).await.unwrap().deleted, 1);
}

/// Compares the values of all keys that begin with `k`, in a transaction that writes.
async fn long_command(raw: &Raw) {
    let all = pb::Compare {
        range_end: b("l"),
        ..cmp("k", CompareResult::Equal, CompareOperand::Value(b("v")))
    };
    let guarded = txn(vec![all; 2], vec![put("m", "").op()], vec![]);
    assert!(raw.txn(guarded).await.unwrap().succeeded);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: nine tenants send long commands"]
async fn more_hostile_tenants_than_apply_threads_starve_no_tenant() {
    const HOSTILE_TENANTS: usize = 8;
    const ROUNDS: usize = 5;
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let mut tenants = Vec::new();
    for number in 0..=HOSTILE_TENANTS {
        let owner = create(&admin, &format!("t{number}")).await;
        let raw = owner.raw(&server, "root").await;
        raw.fill("k", 10_000, "v").await;
        tenants.push((raw, Cell::new(0_usize)));
    }
    let (victim, _) = tenants.pop().unwrap();
    // With two loops, each tenant always has a command that waits.
    let attacks = tenants
        .iter()
        .chain(&tenants)
        .map(|(raw, rounds)| async move {
            loop {
                long_command(raw).await;
                rounds.set(rounds.get() + 1);
            }
        });
    let work = async {
        victim
            .grant(pb::LeaseGrantRequest { id: 1, ttl: 600 })
            .await
            .unwrap();
        let (mut watch, _) = RawWatch::on(&victim, watch_key("a")).await;
        let mut round = 0;
        while round < ROUNDS || tenants.iter().any(|(_, rounds)| rounds.get() < ROUNDS) {
            round += 1;
            let value = round.to_string();
            victim.put(put("a", &value)).await.unwrap();
            assert_eq!(values(&victim.range(get("a")).await.unwrap()), [value]);
            watch.events(1).await;
            assert_eq!(victim.keep_alive(1).await.unwrap(), 600);
            long_command(&victim).await;
        }
    };
    tokio::select! {
        () = within(6 * PATIENCE, "every tenant is served", Box::pin(work)) => {}
        _ = join_all(attacks) => {}
    }
}
