//! Range (docs/internals/etcd-behaviour.md §3.2).

use bytes::Bytes;
use etcd_client::{GetOptions, GetResponse, PutOptions, SortOrder, SortTarget};
use holdfast_harness::{
    SharedServer, refused,
    wire::{b, del_range, everything, keys, put, revision, values},
};
use holdfast_proto::{
    etcdserverpb::{self as pb, range_request as order},
    mvccpb::KeyValue,
};
use tonic::Code;

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";

fn keys_of(response: &GetResponse) -> Vec<String> {
    response
        .kvs()
        .iter()
        .map(|kv| kv.key_str().unwrap().to_owned())
        .collect()
}

#[tokio::test]
async fn a_range_returns_the_keys_from_key_to_range_end() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    for key in ["a", "aa", "ab", "b", "c"] {
        raw.put(put(key, "v")).await.unwrap();
    }
    let last = Bytes::from_static(b"\xff\xff");
    for key in [&b"\xff\xfe"[..], b"\xff\xff", b"\xff\xffz"] {
        let key = Bytes::from_static(key);
        raw.put(pb::PutRequest {
            key,
            ..put("", "v")
        })
        .await
        .unwrap();
    }
    let count = |key: &'static [u8], end: &'static [u8]| {
        let raw = raw.clone();
        async move {
            let request = pb::RangeRequest {
                key: Bytes::from_static(key),
                range_end: Bytes::from_static(end),
                ..Default::default()
            };
            let response = raw.range(request).await.unwrap();
            assert_eq!(response.count as usize, response.kvs.len());
            assert!(
                response
                    .kvs
                    .is_sorted_by(|left, right| left.key < right.key)
            );
            response.count
        }
    };
    assert_eq!(count(b"a", b"").await, 1, "one key");
    assert_eq!(count(b"a", b"b").await, 3, "a prefix");
    assert_eq!(count(b"a", b"c").await, 4, "the end is not part of it");
    assert_eq!(count(b"b", b"\0").await, 5, "from a key on");
    assert_eq!(count(b"\0", b"\0").await, 8, "everything");
    assert_eq!(count(b"a\0", b"b").await, 2, "after a key");
    assert_eq!(count(b"b", b"a").await, 0, "the end lies before");
    assert_eq!(count(b"b", b"b").await, 0, "the end is the key");
    assert_eq!(
        count(b"\xff\xff", b"\0").await,
        2,
        "the prefix of the last key"
    );
    let from_last = pb::DeleteRangeRequest {
        key: last,
        range_end: b("\0"),
        ..Default::default()
    };
    assert_eq!(raw.delete(from_last).await.unwrap().deleted, 2);
    assert_eq!(raw.delete(del_range("b", "a")).await.unwrap().deleted, 0);
    assert_eq!(raw.delete(del_range("a", "b")).await.unwrap().deleted, 3);
    assert_eq!(raw.delete(del_range("\0", "\0")).await.unwrap().deleted, 3);
    let nothing = raw.delete(del_range("\0", "\0")).await.unwrap();
    assert_eq!((nothing.deleted, revision(&nothing.header)), (0, 12));
}

#[tokio::test]
async fn past_revisions_are_readable_and_future_ones_are_not() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    raw.put_all(&[("a", "1"), ("a", "2"), ("b", "1")]).await;
    let at = |revision: i64| pb::RangeRequest {
        revision,
        ..everything()
    };
    assert_eq!(values(&raw.range(at(2)).await.unwrap()), ["1"]);
    assert_eq!(values(&raw.range(at(3)).await.unwrap()), ["2"]);
    assert_eq!(values(&raw.range(at(4)).await.unwrap()), ["2", "1"]);
    for current in [0, -1, i64::MIN] {
        assert_eq!(values(&raw.range(at(current)).await.unwrap()), ["2", "1"]);
    }
    refused(raw.range(at(5)).await, Code::OutOfRange, FUTURE);
    refused(raw.range(at(i64::MAX)).await, Code::OutOfRange, FUTURE);
    raw.compact(3).await.unwrap();
    refused(raw.range(at(2)).await, Code::OutOfRange, COMPACTED);
    assert_eq!(
        values(&raw.range(at(3)).await.unwrap()),
        ["2"],
        "the compacted revision itself"
    );
    assert_eq!(values(&raw.range(at(-1)).await.unwrap()), ["2", "1"]);
}

#[tokio::test]
async fn limit_cuts_the_rows_but_not_the_count() {
    let server = SharedServer::join().await;
    let mut client = server.client().await;
    for key in ["a", "b", "c", "d"] {
        client.put(key, "v", None).await.unwrap();
    }
    let limited = |limit| Some(GetOptions::new().with_all_keys().with_limit(limit));
    for (limit, rows, more) in [
        (1, 1, true),
        (3, 3, true),
        (4, 4, false),
        (9, 4, false),
        (0, 4, false),
        (-1, 4, false),
    ] {
        let response = client.get("", limited(limit)).await.unwrap();
        assert_eq!(
            (response.kvs().len(), response.more(), response.count()),
            (rows, more, 4),
            "limit {limit}"
        );
    }
    // Pagination as in Kubernetes: the next page starts after the last key and reads the revision
    // of the first page.
    let first = client.get("", limited(3)).await.unwrap();
    let pinned = first.header().unwrap().revision();
    client.put("aa", "later", None).await.unwrap();
    client.put("e", "later", None).await.unwrap();
    let mut next = first.kvs().last().unwrap().key().to_vec();
    next.push(0);
    let rest = GetOptions::new()
        .with_from_key()
        .with_limit(3)
        .with_revision(pinned);
    let second = client.get(next, Some(rest)).await.unwrap();
    assert_eq!(
        (keys_of(&second), second.more(), second.count()),
        (vec!["d".into()], false, 1)
    );
}

#[tokio::test]
async fn filters_are_inclusive_and_leave_the_count_alone() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    // Create and mod revisions: a: 2, 6; b: 3, 3; c: 4, 7; d: 5, 5.
    raw.put_all(&[
        ("a", "1"),
        ("b", "1"),
        ("c", "1"),
        ("d", "1"),
        ("a", "2"),
        ("c", "2"),
    ])
    .await;
    // The minimum and maximum mod revision, the same for the create revision, and the keys found.
    let cases: [(i64, i64, i64, i64, &[&str]); 9] = [
        (6, 0, 0, 0, &["a", "c"]),
        (0, 5, 0, 0, &["b", "d"]),
        (5, 6, 0, 0, &["a", "d"]),
        (0, 0, 4, 0, &["c", "d"]),
        (0, 0, 0, 3, &["a", "b"]),
        (0, 0, 3, 4, &["b", "c"]),
        (6, 6, 2, 2, &["a"]),
        (9, 0, 0, 0, &[]),
        (6, 5, 0, 0, &[]),
    ];
    for (min_mod, max_mod, min_create, max_create, expected) in cases {
        let request = pb::RangeRequest {
            min_mod_revision: min_mod,
            max_mod_revision: max_mod,
            min_create_revision: min_create,
            max_create_revision: max_create,
            ..everything()
        };
        let response = raw.range(request.clone()).await.unwrap();
        assert_eq!(keys(&response), expected, "{request:?}");
        assert_eq!((response.count, response.more), (4, false), "{request:?}");
    }
    let limited = pb::RangeRequest {
        min_mod_revision: 5,
        limit: 2,
        ..everything()
    };
    let response = raw.range(limited).await.unwrap();
    assert_eq!(
        (keys(&response), response.more, response.count),
        (vec!["a".into(), "c".into()], true, 4)
    );
    let exact = pb::RangeRequest {
        max_mod_revision: 5,
        limit: 2,
        ..everything()
    };
    let response = raw.range(exact).await.unwrap();
    assert_eq!(
        (keys(&response), response.more),
        (vec!["b".into(), "d".into()], false)
    );
}

#[tokio::test]
async fn ranges_are_sorted_by_every_target_in_every_order() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    // All attributes differ between the keys, so that every order is unambiguous.
    for (key, value, puts) in [
        ("a", "3", 2),
        ("b", "9", 5),
        ("c", "1", 1),
        ("d", "5", 3),
        ("e", "7", 4),
    ] {
        for _ in 0..puts {
            raw.put(put(key, value)).await.unwrap();
        }
    }
    raw.put(put("a", "3")).await.unwrap();
    raw.put(put("a", "3")).await.unwrap();
    raw.put(put("a", "3")).await.unwrap();
    raw.put(put("a", "3")).await.unwrap();
    let all = raw.range(everything()).await.unwrap().kvs;
    let field = |target: order::SortTarget, kv: &KeyValue| match target {
        order::SortTarget::Key => kv.key.to_vec(),
        order::SortTarget::Version => kv.version.to_be_bytes().to_vec(),
        order::SortTarget::Create => kv.create_revision.to_be_bytes().to_vec(),
        order::SortTarget::Mod => kv.mod_revision.to_be_bytes().to_vec(),
        order::SortTarget::Value => kv.value.to_vec(),
    };
    use order::{SortOrder as Order, SortTarget as Target};
    for target in [
        Target::Key,
        Target::Version,
        Target::Create,
        Target::Mod,
        Target::Value,
    ] {
        for sort_order in [Order::Ascend, Order::Descend] {
            for limit in [0, 2] {
                let mut expected = all.clone();
                expected.sort_by_key(|kv| field(target, kv));
                if sort_order == Order::Descend {
                    expected.reverse();
                }
                expected.truncate(if limit == 0 { 5 } else { 2 });
                let request = pb::RangeRequest {
                    sort_order: sort_order.into(),
                    sort_target: target.into(),
                    limit,
                    ..everything()
                };
                let response = raw.range(request).await.unwrap();
                assert_eq!(response.kvs, expected, "{target:?} {sort_order:?} {limit}");
                assert_eq!((response.count, response.more), (5, limit == 2));
            }
        }
    }
}

#[tokio::test]
async fn a_target_without_an_order_sorts_only_what_the_limit_left() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    // d, the last key, has the smallest mod revision.
    raw.put_all(&[("d", "1"), ("c", "1"), ("b", "1"), ("a", "1")])
        .await;
    let request = |limit, sort_order: order::SortOrder| pb::RangeRequest {
        limit,
        sort_order: sort_order.into(),
        sort_target: order::SortTarget::Mod.into(),
        ..everything()
    };
    let unordered = raw.range(request(0, order::SortOrder::None)).await.unwrap();
    assert_eq!(keys(&unordered), ["d", "c", "b", "a"], "ascending");
    // etcd scans limit + 1 rows in key order, then sorts and truncates them.
    let trap = raw.range(request(1, order::SortOrder::None)).await.unwrap();
    assert_eq!(
        (keys(&trap), trap.more, trap.count),
        (vec!["b".into()], true, 4)
    );
    let explicit = raw
        .range(request(1, order::SortOrder::Ascend))
        .await
        .unwrap();
    assert_eq!(keys(&explicit), ["d"]);
}

#[tokio::test]
async fn keys_only_leaves_out_values() {
    let server = SharedServer::join().await;
    let mut client = server.client().await;
    let lease = client.lease_grant(600, None).await.unwrap().id();
    let leased = PutOptions::new().with_lease(lease);
    client.put("a", "value", Some(leased)).await.unwrap();
    let options = GetOptions::new().with_keys_only();
    let response = client.get("a", Some(options.clone())).await.unwrap();
    let kv = &response.kvs()[0];
    assert!(kv.value().is_empty());
    assert_eq!(
        (kv.create_revision(), kv.mod_revision(), kv.version()),
        (2, 2, 1)
    );
    assert_eq!(kv.lease(), 0, "[3.7+] answered from the index");
    let sorted = options.with_sort(SortTarget::Value, SortOrder::Ascend);
    let response = client.get("a", Some(sorted)).await.unwrap();
    assert!(response.kvs()[0].value().is_empty());
    assert_eq!(
        response.kvs()[0].lease(),
        lease,
        "the rows were read for the sort"
    );
}

#[tokio::test]
async fn count_only_returns_the_count_without_keys() {
    let server = SharedServer::join().await;
    let mut client = server.client().await;
    for key in ["a", "b", "c"] {
        client.put(key, "v", None).await.unwrap();
    }
    for limit in [0, 1] {
        let options = GetOptions::new()
            .with_all_keys()
            .with_count_only()
            .with_limit(limit);
        let response = client.get("", Some(options)).await.unwrap();
        assert_eq!(
            (response.count(), response.kvs().len(), response.more()),
            (3, 0, false)
        );
    }
    let past = GetOptions::new()
        .with_all_keys()
        .with_count_only()
        .with_revision(3);
    assert_eq!(client.get("", Some(past)).await.unwrap().count(), 2);
}
