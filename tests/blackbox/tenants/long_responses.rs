//! The response to a write shows the keys as they were when the write was applied, although the
//! server reads most of them later.

use holdfast_harness::{
    Raw,
    cluster::{Cluster, ClusterOptions},
    wire::{IntoOp, always, del_range, deleted, nested, put, put_response, range, range_response},
};
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use holdfast_proto::mvccpb::KeyValue;
use std::cell::Cell;

const KEYS: usize = 500;

async fn write_keys(raw: &Raw, round: usize) -> Vec<KeyValue> {
    for first in (0..KEYS).step_by(100) {
        let puts = (first..first + 100).map(|n| put(&format!("k{n}"), &format!("{round} {n}")));
        let puts = always(puts.map(IntoOp::op).collect());
        raw.txn(puts).await.unwrap();
    }
    raw.range(range("k", "l")).await.unwrap().kvs
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_step_returns_its_keys_while_they_are_compacted() {
    let cluster = Cluster::start(3, ClusterOptions::new().steady());
    let members = [0, 1, 2].map(|member| cluster.raw(member));
    let is_done = Cell::new(false);
    let compact = async {
        while !is_done.get() {
            members[0].put(put("other", "")).await.unwrap();
            members[0]
                .compact_physically(members[0].revision().await)
                .await
                .unwrap();
        }
    };
    let write = async {
        for (round, raw) in members.iter().cycle().take(12).enumerate() {
            let before = write_keys(raw, round).await;
            raw.put(put("m", "old")).await.unwrap();
            let replace = PutRequest {
                prev_kv: true,
                ..put("m", "new")
            };
            let delete = DeleteRangeRequest {
                prev_kv: true,
                ..del_range("k", "l")
            };
            let inner = always(vec![replace.op(), delete.op()]);
            let steps = vec![range("k", "l").op(), inner.op(), range("k", "n").op()];
            let response = raw.txn(always(steps)).await.unwrap();

            assert_eq!(range_response(&response, 0).kvs, before);
            let inner = nested(&response, 1);
            assert_eq!(
                put_response(inner, 0).prev_kv.as_ref().unwrap().value,
                "old"
            );
            assert_eq!(deleted(inner, 1).prev_kvs, before);
            let after = range_response(&response, 2).kvs.iter();
            assert_eq!(Vec::from_iter(after.map(|kv| &kv.value)), ["new"]);
        }
        is_done.set(true);
    };
    tokio::join!(compact, write);
}
