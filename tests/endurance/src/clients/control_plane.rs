//! The requests of a Kubernetes API server. Sizes and rates of the tenants follow Zipf's law.

use super::client::Client;
use holdfast_harness::{
    checker::{Outcome, Request},
    wire::{CompareOperand, IntoOp, b, cmp, del, get, numbered, prefix_end, random_value, txn},
};
use holdfast_proto::etcdserverpb::{self as pb, compare::CompareResult};
use std::time::Instant;

pub(super) const PODS: &str = "/registry/pods/";
/// With 100 tenants, this makes about 80 KiB a second for each cluster. Less would not bring the
/// store's reclaiming to its steady state early in a run.
pub(super) const POD_BYTES: usize = 6 << 10;
const SMALL_VALUE_BYTES: usize = 200;
const PAGE_KEYS: i64 = 10;

/// The number of pods of the tenant with this index: about 4,500 in 100 tenants.
pub(super) fn pods(index: usize) -> usize {
    4 + 800 / (index + 1)
}

/// The rate of [`step`] for the tenant with this index: about 45 in 100 tenants.
pub(super) fn steps_per_second(index: usize) -> f64 {
    0.15 + 6.0 / (index + 1) as f64
}

/// A put of a unique value that cannot be compressed.
pub(super) fn random_put(key: &str, bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: b(key),
        value: random_value(bytes),
        ..Default::default()
    }
}

/// Does one random action. `other` is usually connected to another member.
pub(super) async fn step(client: &Client, other: &Client) {
    let tenant = &client.tenant;
    let pod = numbered(PODS, client.draw(0..pods(tenant.index) as u64) as usize);
    // The checker's history serves as the watch cache.
    let if_unchanged = |key: &str, operation| {
        let cached = tenant
            .check(|checker| checker.range(key.as_bytes(), b""))
            .pop();
        let revision = CompareOperand::Mod(cached.map_or(0, |kv| kv.mod_revision));
        let compare = cmp(key, CompareResult::Equal, revision);
        Request::Txn(txn(vec![compare], vec![operation], vec![get(key).op()]))
    };
    let request = match client.draw(0..100) {
        0..60 => if_unchanged(&pod, random_put(&pod, POD_BYTES).op()),
        60..64 => if_unchanged(&pod, del(&pod).op()),
        64..78 => {
            // A read right after a write is the most likely one to be stale.
            let key = "/registry/leases/node";
            client
                .call(if_unchanged(key, random_put(key, SMALL_VALUE_BYTES).op()))
                .await;
            other.call(Request::Range(get(key))).await;
            return;
        }
        78..81 => return write_events(client).await,
        81..83 => return list(client, other, &pod).await,
        83..89 => Request::Range(pb::RangeRequest {
            serializable: true,
            ..get(&pod)
        }),
        89..94 => {
            let (first, last) = tenant.check(|checker| (checker.compacted, checker.revision()));
            let revision = client.draw(first.unsigned_abs()..last.unsigned_abs() + 1) as i64;
            Request::Range(pb::RangeRequest {
                revision,
                ..get(&pod)
            })
        }
        _ => Request::Range(get(&pod)),
    };
    client.call(request).await;
}

/// Writes keys whose lease is never renewed. The puts have no condition, so a second execution
/// would show.
async fn write_events(client: &Client) {
    let Some(lease) = client.grant(client.draw(10..40)).await else {
        return;
    };
    for number in 0..2 {
        let put = random_put(
            &format!("/registry/events/{lease:x}-{number}"),
            SMALL_VALUE_BYTES,
        );
        client
            .call(Request::Put(pb::PutRequest { lease, ..put }))
            .await;
    }
}

/// Reads two pages of one revision.
async fn list(client: &Client, other: &Client, from: &str) {
    let mut page = pb::RangeRequest {
        range_end: prefix_end(PODS.as_bytes()),
        limit: PAGE_KEYS,
        ..get(from)
    };
    if let Outcome::Range(first) = client.call(Request::Range(page.clone())).await
        && let (true, Some(header), Some(last)) = (first.more, first.header, first.kvs.last())
    {
        page.key = [&last.key[..], b"\0"].concat().into();
        page.revision = header.revision;
        other.call(Request::Range(page)).await;
    }
}

/// Compacts at a revision that the checker has.
pub(super) async fn compact(client: &Client, revision: i64) {
    let is_new = client.tenant.check(|checker| {
        checker.prune(Instant::now());
        let is_new = revision > checker.compacted;
        checker.compacted = checker.compacted.max(revision);
        is_new
    });
    if is_new && let Some(connection) = client.connection().await {
        client.log(&connection.member, &format!("compact {revision}"));
        if let Err(status) = connection.raw.compact(revision).await {
            client.retire(&connection, status);
        }
    }
}
