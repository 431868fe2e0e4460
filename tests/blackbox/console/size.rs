//! Many keys under one prefix, and the time to the first page.
//!
//! With `HOLDFAST_FULL=1` there are a million keys, and the times have limits. `--nocapture` shows
//! them.

use super::{Console, ServerKind, between, etcd, holdfast, put};
use futures::{StreamExt, stream};
use holdfast_harness::{
    AuthServer, full_size,
    wire::{self, IntoOp, always},
};
use std::time::{Duration, Instant};

const PAGE_TIME_MAX: Duration = Duration::from_secs(1);
const KEYS_PER_TRANSACTION: usize = 125;

/// The steps that exceeded their time limit. The test fails only at its end, to print all times.
#[derive(Default)]
struct SlowSteps(Vec<String>);

impl SlowSteps {
    fn add(&mut self, what: &str, started: Instant) {
        let took = started.elapsed();
        eprintln!("{what}: {} ms", took.as_millis());
        if took > PAGE_TIME_MAX {
            self.0.push(format!("{what}: {took:?}"));
        }
    }
}

#[tokio::test]
async fn many_keys_under_one_prefix_do_not_slow_the_pages() {
    check_pages(holdfast()).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn many_keys_under_one_prefix_do_not_slow_the_pages_on_etcd() {
    check_pages(etcd()).await;
}

async fn check_pages((kind, options): ServerKind) {
    let count = if full_size() { 1_000_000 } else { 10_000 };
    let mut times = SlowSteps::default();
    let auth_server = AuthServer::start_with(options).await;
    let root = &auth_server.root;
    let batches = (0..count)
        .step_by(KEYS_PER_TRANSACTION)
        .map(|first| async move {
            let key = |n: usize| format!("/big/{:04}/{:03}", n / 1_000, n % 1_000);
            let puts = (first..first + KEYS_PER_TRANSACTION).map(|n| wire::put(&key(n), "v").op());
            root.txn(always(puts.collect())).await.unwrap();
        });
    stream::iter(batches).buffer_unordered(8).count().await;
    put(root, "/a/before", "1").await;
    put(root, "/z/after", "1").await;

    let started = Instant::now();
    let console = Console::as_root(&auth_server.server);
    let session = console.sign_in();
    let first = session.get(between(&session.get("start"), "location: ", "\r"));
    times.add(&format!("{kind}: start to first page"), started);
    assert!(first.contains("<h1>Overview</h1>"), "{first}");

    // No page can avoid that etcd counts the keys once. Holdfast does not visit them.
    let started = Instant::now();
    assert!(session.get("keys").contains(">z/<"));
    match kind {
        "etcd" => eprintln!(
            "etcd: the first folder: {} ms",
            started.elapsed().as_millis()
        ),
        _ => times.add("Holdfast: the first folder", started),
    }

    for visit in ["first", "second"] {
        let mut timed = |what: &str, page: &str, expected: &str| {
            let started = Instant::now();
            let response = session.get(page);
            times.add(&format!("{kind}: {what}, {visit} visit"), started);
            assert!(response.contains(expected), "{kind}: {what}: {response}");
            response
        };
        timed("the first folder again", "keys", ">z/<");
        timed("folders of 1,000 keys", "keys?prefix=/big/", ">0009/<");
        let page = timed(
            "all in one list",
            "keys?prefix=/big/0&flat=on",
            ">0000/099<",
        );
        let next = between(&page, r#"rel="next" href=""#, "\"").replace("&amp;", "&");
        let page = timed("its next page", &next, ">0000/100<");
        assert!(!page.contains(">0000/099<"));
        timed("a search", "keys?prefix=/big/0007/12", ">129<");
    }
    assert!(!full_size() || times.0.is_empty(), "{:?}", times.0);
}
