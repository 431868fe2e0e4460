//! Clients that compete for a lock, and go on writing after they have lost it.

use super::{client::Client, control_plane::random_put};
use anyhow::Result;
use holdfast_harness::{
    checker::{LOCK_PREFIX, Observation, Outcome, Request},
    wire::{CompareOperand, IntoOp, b, cmp, del, get, put_leased, revision, txn},
};
use holdfast_proto::{
    etcdserverpb::compare::CompareResult,
    v3lockpb::{LockRequest, lock_client::LockClient},
};
use std::time::{Duration, Instant};
use tokio::{sync::oneshot, time::timeout};

/// Longer than the other client holds the lock unless there are faults.
const LOCK_TIMEOUT: Duration = Duration::from_secs(90);

/// Takes the lock, holds it for a while, and loses it by a revocation or by expiry.
pub(super) async fn hold_once(client: &Client) {
    // Members record the remaining TTL every ten seconds. Some leases are shorter than that.
    let ttl = client.draw(5..25);
    let Some(lease) = client.grant(ttl).await else {
        return;
    };
    let key = format!("{LOCK_PREFIX}{lease:x}");
    let (is_holding, mut released) = oneshot::channel::<()>();
    let renew = async {
        while timeout(Duration::from_secs(ttl) / 3, &mut released)
            .await
            .is_err()
            && !matches!(
                client.call(Request::Renew(lease)).await,
                Outcome::Lease(..=0)
            )
        {}
    };
    let hold = async {
        let _is_holding = is_holding;
        let created = acquire(client, &key, lease).await?;
        write_while_held(client, &key, created, client.draw(1..6)).await;
        Some(created)
    };
    let ((), created) = tokio::join!(renew, hold);
    if created.is_none() || client.draw(0..2) == 0 {
        client.call(Request::Revoke(lease)).await;
    }
    if let Some(created) = created {
        write_while_held(client, &key, created, ttl / 2).await;
    }
}

/// Returns the create revision of `key` once that owns the lock.
async fn acquire(client: &Client, key: &str, lease: i64) -> Option<i64> {
    let connection = client.connection().await?;
    let start = client
        .tenant
        .check(|checker| checker.begin_call(Instant::now()));
    let locked: Result<_> = Box::pin(async {
        let name = b(LOCK_PREFIX.trim_end_matches('/'));
        let mut service = LockClient::new(connection.raw.carrier.clone());
        Ok(
            timeout(LOCK_TIMEOUT, service.lock(LockRequest { name, lease }))
                .await??
                .into_inner(),
        )
    })
    .await;
    // The member creates the key, and may delete it if the call fails.
    let mut writes = vec![Request::Put(put_leased(key, "", lease))];
    writes.extend(locked.is_err().then(|| Request::Delete(del(key))));
    client
        .tenant
        .check(|checker| checker.end_call_with(start, writes));
    let locked = locked
        .map_err(|error| client.retire(&connection, error.context("lock")))
        .ok()?;
    let locked_at = revision(&locked.header);
    client.log(&connection.member, &format!("lock {key} at {locked_at}"));
    client
        .tenant
        .check(|checker| checker.observe(locked_at, Observation::Locked(b(key))));
    match client.call(Request::Range(get(key))).await {
        Outcome::Range(found) => Some(found.kvs.first()?.create_revision),
        _ => None,
    }
}

async fn write_while_held(client: &Client, key: &str, created: i64, writes_max: u64) {
    for _ in 0..writes_max {
        let guard = cmp(key, CompareResult::Equal, CompareOperand::Create(created));
        let writes = ["/guarded/a", "/guarded/b"].map(|key| random_put(key, 16).op());
        let outcome = client
            .call(Request::Txn(txn(vec![guard], writes.into(), vec![])))
            .await;
        if matches!(outcome, Outcome::Txn(response) if !response.succeeded) {
            return;
        }
        client.pause(2_000..6_000).await;
    }
}
