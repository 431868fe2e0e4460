//! Transactions: compares, arms and what their operations see
//! (docs/internals/etcd-behaviour.md §3.5).
//!
//! These tests show that each field reaches the state machine and returns. For combinations, see
//! `storage/state/tests/machine.rs` and `tests/blackbox/differential/`.

use etcd_client::{Compare, CompareOp, GetOptions, PutOptions, Txn, TxnOp, TxnOpResponse};
use holdfast_harness::{
    Raw, RawWatch, SharedServer, event_text, watch_prefix,
    wire::{
        CompareOperand, IntoOp, always, b, cmp, del, del_range, deleted, everything, exists, get,
        keys, nested, put, put_leased, put_response, range_response, revision, txn, values,
    },
};
use holdfast_proto::etcdserverpb::{self as pb, compare::CompareResult};

const RESULTS: [CompareResult; 4] = [
    CompareResult::Equal,
    CompareResult::Greater,
    CompareResult::Less,
    CompareResult::NotEqual,
];

/// Whether all of these compares succeed.
async fn holds(raw: &Raw, compare: Vec<pb::Compare>) -> bool {
    raw.txn(txn(compare, vec![], vec![]))
        .await
        .unwrap()
        .succeeded
}

fn expected<T: Ord>(result: CompareResult, left: &T, right: &T) -> bool {
    match result {
        CompareResult::Equal => left == right,
        CompareResult::Greater => left > right,
        CompareResult::Less => left < right,
        CompareResult::NotEqual => left != right,
    }
}

#[tokio::test]
async fn the_compare_selects_the_success_or_failure_branch() {
    let server = SharedServer::join().await;
    let mut client = server.client().await;
    let create = || {
        Txn::new()
            .when([Compare::mod_revision("lock", CompareOp::Equal, 0)])
            .and_then([TxnOp::put("lock", "mine", None)])
            .or_else([TxnOp::get("lock", None)])
    };
    let first = client.txn(create()).await.unwrap();
    assert!(first.succeeded());
    assert_eq!(first.header().unwrap().revision(), 2);
    let second = client.txn(create()).await.unwrap();
    assert!(!second.succeeded());
    assert_eq!(second.header().unwrap().revision(), 2);
    match &second.op_responses()[..] {
        [TxnOpResponse::Get(response)] => assert_eq!(response.kvs()[0].value(), b"mine"),
        other => panic!("{other:?}"),
    }
    // The update pattern of Kubernetes.
    let update = Txn::new()
        .when([Compare::mod_revision("lock", CompareOp::Equal, 2)])
        .and_then([TxnOp::put(
            "lock",
            "yours",
            Some(PutOptions::new().with_prev_key()),
        )])
        .or_else([TxnOp::get("lock", None)]);
    let updated = client.txn(update).await.unwrap();
    match &updated.op_responses()[..] {
        [TxnOpResponse::Put(response)] => assert_eq!(response.prev_key().unwrap().value(), b"mine"),
        other => panic!("{other:?}"),
    }
    let nested = Txn::new().and_then([TxnOp::txn(
        Txn::new().and_then([TxnOp::get("", Some(GetOptions::new().with_all_keys()))]),
    )]);
    match &client.txn(nested).await.unwrap().op_responses()[..] {
        [TxnOpResponse::Txn(inner)] => assert_eq!(inner.op_responses().len(), 1),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn every_compare_operator_works_on_every_target() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    let lease = raw
        .grant(pb::LeaseGrantRequest { ttl: 600, id: 50 })
        .await
        .unwrap()
        .id;
    raw.put(put("pad", "")).await.unwrap();
    raw.put(put("a", "x")).await.unwrap();
    raw.put(put_leased("a", "m", lease)).await.unwrap();
    // a has create revision 3, mod revision 4, version 2, lease 50 and value m.
    for result in RESULTS {
        for delta in [-1, 0, 1] {
            for (against, real, given) in [
                (CompareOperand::Version(2 + delta), 2, 2 + delta),
                (CompareOperand::Create(3 + delta), 3, 3 + delta),
                (CompareOperand::Mod(4 + delta), 4, 4 + delta),
                (CompareOperand::Lease(50 + delta), 50, 50 + delta),
            ] {
                let compare = cmp("a", result, against.clone());
                assert_eq!(
                    holds(&raw, vec![compare]).await,
                    expected(result, &real, &given),
                    "{result:?} {against:?}"
                );
            }
        }
        for value in ["", "l", "m", "mm", "n"] {
            assert_eq!(
                holds(
                    &raw,
                    vec![cmp("a", result, CompareOperand::Value(b(value)))]
                )
                .await,
                expected(result, &"m", &value),
                "{result:?} {value}"
            );
        }
    }
}

#[tokio::test]
async fn a_compare_without_a_value_compares_with_zero() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    raw.put(put("a", "")).await.unwrap();
    let bare = |key: &str, target: pb::compare::CompareTarget| pb::Compare {
        key: b(key),
        target: target.into(),
        ..Default::default()
    };
    use pb::compare::CompareTarget::{Create, Lease, Mod, Value, Version};
    for target in [Version, Create, Mod, Lease] {
        assert!(
            holds(&raw, vec![bare("missing", target)]).await,
            "{target:?}"
        );
    }
    assert!(!holds(&raw, vec![bare("a", Version)]).await);
    assert!(holds(&raw, vec![bare("a", Lease)]).await);
    assert!(holds(&raw, vec![bare("a", Value)]).await, "the empty value");
}

#[tokio::test]
async fn reads_inside_a_txn_see_its_earlier_writes() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    raw.put(put("a", "old")).await.unwrap();
    let result = raw
        .txn(always(vec![
            get("a").op(),
            del("missing").op(),
            put("b", "new").op(),
            get("b").op(),
            del("missing").op(),
            del("a").op(),
            get("a").op(),
            everything().op(),
            pb::PutRequest {
                prev_kv: true,
                ..put("c", "1")
            }
            .op(),
        ]))
        .await
        .unwrap();
    assert_eq!(revision(&result.header), 3);
    assert_eq!(values(range_response(&result, 0)), ["old"]);
    assert_eq!(
        revision(&range_response(&result, 0).header),
        2,
        "before the first write"
    );
    assert_eq!(
        revision(&deleted(&result, 1).header),
        2,
        "nothing changed yet"
    );
    assert_eq!(revision(&put_response(&result, 2).header), 3);
    assert_eq!(values(range_response(&result, 3)), ["new"]);
    assert_eq!(range_response(&result, 3).kvs[0].mod_revision, 3);
    assert_eq!(revision(&range_response(&result, 3).header), 3);
    assert_eq!(
        revision(&deleted(&result, 4).header),
        3,
        "something changed before"
    );
    assert_eq!(deleted(&result, 5).deleted, 1);
    assert_eq!(range_response(&result, 6).count, 0);
    assert_eq!(keys(range_response(&result, 7)), ["b"]);
    assert!(put_response(&result, 8).prev_kv.is_none());
    for response in [
        &put_response(&result, 2).header,
        &range_response(&result, 3).header,
    ] {
        let header = response.as_ref().unwrap();
        assert_eq!(
            (header.cluster_id, header.member_id, header.raft_term),
            (0, 0, 0),
            "inner headers carry the revision only"
        );
    }
}

#[tokio::test]
async fn nested_compares_are_all_evaluated_before_anything_is_applied() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    let inner = txn(
        vec![exists("a")],
        vec![put("seen", "yes").op()],
        vec![put("seen", "no").op()],
    );
    let response = raw
        .txn(always(vec![put("a", "1").op(), inner.clone().op()]))
        .await
        .unwrap();
    let inner_response = nested(&response, 1);
    assert!(
        !inner_response.succeeded,
        "against the state before the whole txn"
    );
    let header = inner_response.header.unwrap_or_default();
    assert_eq!(
        header,
        pb::ResponseHeader::default(),
        "a nested header is empty"
    );
    assert_eq!(values(&raw.range(get("seen")).await.unwrap()), ["no"]);
    let again = raw
        .txn(always(vec![del("a").op(), always(vec![inner.op()]).op()]))
        .await
        .unwrap();
    assert!(nested(nested(&again, 1), 0).succeeded, "a still was there");
    assert_eq!(revision(&again.header), 3, "all levels make one revision");
}

#[tokio::test]
async fn events_of_a_txn_keep_the_order_of_its_operations() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    raw.put(put("k/x", "0")).await.unwrap();
    raw.put(put("k/y", "0")).await.unwrap();
    let (mut watch, _) = RawWatch::on(&raw, watch_prefix("k/")).await;
    raw.txn(always(vec![
        put("k/c", "1").op(),
        always(vec![put("k/b", "2").op(), del_range("k/x", "k/z").op()]).op(),
        put("k/a", "3").op(),
    ]))
    .await
    .unwrap();
    let response = watch.next().await;
    let events: Vec<_> = response.events.iter().map(event_text).collect();
    assert_eq!(
        events,
        ["+k/c=1@4", "+k/b=2@4", "-k/x@4", "-k/y@4", "+k/a=3@4"]
    );
}
