//! The v2 API (`--enable-v2`). Each v2 node is a v3 key, whose value begins with a line of
//! metadata. Errors are compared as pairs of the HTTP status and v2's `errorCode`.

mod client;
mod clients;
mod differential;
mod security;

use client::{V2, start};
use futures::future::join_all;
use holdfast_harness::{Server, ServerOptions, holdfast_only, http_get};
use serde_json::{Value, json};

/// The v3 keys with their values, as text.
async fn stored(server: &Server) -> Vec<(String, String)> {
    let all = etcd_client::GetOptions::new().with_all_keys();
    let found = server.client().await.get("", Some(all)).await.unwrap();
    let text = |kv: &etcd_client::KeyValue| {
        (
            kv.key_str().unwrap().to_owned(),
            kv.value_str().unwrap().to_owned(),
        )
    };
    found.kvs().iter().map(text).collect()
}

async fn lease_count(server: &Server) -> usize {
    server.client().await.leases().await.unwrap().leases().len()
}

/// The action and the key of an event.
fn action_and_key(event: &Value) -> (&str, &str) {
    (
        event["action"].as_str().unwrap(),
        event["node"]["key"].as_str().unwrap(),
    )
}

#[tokio::test]
async fn the_v2_api_is_served_only_if_enabled_and_only_on_client_listeners() {
    holdfast_only!();
    assert_eq!(
        http_get(Server::start().port(), "/v2/keys").await.status,
        404
    );
    let metrics = holdfast_harness::free_port();
    let options = ServerOptions::new()
        .flag("--experimental-enable-v2v3=/old/")
        .flag(format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"));
    let server = Server::start_with(options);
    assert_eq!(V2::of(&server).put("/a/b", "value=x").await.status, 201);
    let expected = [
        ("/old/a/", "dir - 0 0 0 0\n"),
        ("/old/a/b/", "file set 0 0 0 0\nx"),
    ];
    let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
    assert_eq!(stored(&server).await, expected);
    assert_eq!(http_get(metrics, "/v2/keys").await.status, 404);
}

#[tokio::test]
async fn a_directory_expires_with_its_contents_in_one_event() {
    holdfast_only!();
    let (server, v2) = start();
    v2.put("/d/long", "value=1&ttl=1000").await;
    v2.put("/d/sub/plain", "value=2").await;
    let mut all = v2.wait("/?wait=true&recursive=true&stream=true").await;
    let mut inner = v2.wait("/d/sub/plain?wait=true").await;
    v2.put("/d", "dir=true&prevExist=true&ttl=2").await;
    assert_eq!(action_and_key(&all.event().await), ("update", "/d"));
    let expired = all.event().await;
    assert_eq!(action_and_key(&expired), ("expire", "/d"));
    assert_eq!(inner.event().await, expired);
    v2.put("/next", "value=3").await;
    assert_eq!(action_and_key(&all.event().await), ("set", "/next"));
    assert_eq!(
        (stored(&server).await.len(), lease_count(&server).await),
        (1, 0)
    );
}

#[tokio::test]
async fn nodes_keep_their_own_ttl_and_indexes_when_that_of_their_directory_changes() {
    holdfast_only!();
    let (server, v2) = start();
    v2.put("/d/plain", "value=1").await;
    let plain = v2.get("/d/plain").await.json;
    v2.put("/d", "dir=true&prevExist=true&ttl=1000").await;
    // The node would outlive its directory, so it shares the directory's lease.
    v2.put("/d/long", "value=2&ttl=2000").await;
    assert_eq!(lease_count(&server).await, 1);
    let mut all = v2.wait("/d?wait=true&recursive=true").await;
    // Now the directory lives longer, so the node needs a lease of its own.
    v2.put("/d", "dir=true&prevExist=true&refresh=true&ttl=3000")
        .await;
    assert_eq!(lease_count(&server).await, 2);
    v2.put("/d/long", "refresh=true&ttl=1").await;
    assert_eq!(action_and_key(&all.event().await), ("expire", "/d/long"));
    // An update without a TTL removes the directory's TTL.
    v2.put("/d", "dir=true&prevExist=true").await;
    assert_eq!(v2.get("/d/plain").await.json, plain);
    assert_eq!(lease_count(&server).await, 0);
}

#[tokio::test]
async fn the_ttl_of_a_directory_can_change_up_to_its_limit_of_nodes() {
    holdfast_only!();
    let (server, v2) = start();
    v2.put("/d", "dir=true").await;
    fill(
        &server,
        (0..1024).map(|n| format!("/d/{n}")),
        "file set 0 0 0 0\nx",
    )
    .await;
    let update = "dir=true&prevExist=true&ttl=1000";
    assert_eq!(v2.put("/d", update).await.status, 200);
    v2.put("/d/more", "value=x").await;
    assert_eq!(v2.put("/d", update).await.error(), (400, 209));
    assert_eq!(lease_count(&server).await, 1);
}

/// Writes nodes through the v3 API, which is quicker.
async fn fill(server: &Server, paths: impl Iterator<Item = String>, value: &str) {
    let put = |path| etcd_client::TxnOp::put(format!("/v2/keys{path}/"), value, None);
    let (mut client, puts) = (server.client().await, paths.map(put).collect::<Vec<_>>());
    for puts in puts.chunks(((1 << 20) / value.len()).clamp(1, 128)) {
        client
            .txn(etcd_client::Txn::new().and_then(puts))
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn listings_span_pages_and_have_a_limit() {
    holdfast_only!();
    let (server, v2) = start();
    let directories = ["/a", "/a-b", "/_hidden", "/z"];
    fill(
        &server,
        directories.map(str::to_owned).into_iter(),
        "dir - 0 0 0 0\n",
    )
    .await;
    let files = |directory| (0..300).map(move |n| format!("{directory}/{n}"));
    fill(&server, directories.into_iter().flat_map(files), "x").await;
    for (query, length) in [("/", 0), ("/?recursive=true", 300)] {
        let listing = v2.get(query).await.json;
        let nodes = listing["node"]["nodes"].as_array().unwrap().iter();
        let count = |node: &Value| node["nodes"].as_array().map_or(0, Vec::len);
        let found: Vec<_> = nodes
            .map(|node| json!([node["key"], count(node)]))
            .collect();
        assert_eq!(found, ["/a", "/a-b", "/z"].map(|key| json!([key, length])));
    }
    // JSON needs six bytes for each of these control characters.
    fill(&server, files("/z").take(6), &"\u{1}".repeat(1 << 20)).await;
    assert_eq!(v2.get("/?recursive=true").await.error(), (400, 209));
    assert_eq!(v2.get("/").await.status, 200);
}

#[tokio::test]
async fn concurrent_writes_are_atomic_and_leave_no_lease() {
    holdfast_only!();
    let (server, v2) = start();
    let created = join_all((0..16).map(|_| v2.put("/a/b/lock", "prevExist=false&ttl=1000"))).await;
    let count = |status| {
        created
            .iter()
            .filter(|response| response.status == status)
            .count()
    };
    assert_eq!(
        (count(201), count(412), lease_count(&server).await),
        (1, 15, 1)
    );

    let set = join_all((0..16).map(|_| v2.put("/a/b/lock", "value=0&ttl=1000"))).await;
    assert!(set.iter().all(|response| response.status == 200), "{set:?}");
    let swapped = join_all((0..16).map(|_| v2.put("/a/b/lock", "prevValue=0&value=1&ttl=1000")));
    assert_eq!(
        swapped
            .await
            .iter()
            .filter(|response| response.status == 200)
            .count(),
        1
    );
    assert_eq!(lease_count(&server).await, 1);

    join_all((0..32).map(|_| v2.request("POST", "/v2/keys/a/queue", "ttl=1000"))).await;
    let queue = v2.get("/a/queue?sorted=true").await.json;
    let nodes = queue["node"]["nodes"].as_array().unwrap();
    assert_eq!(nodes.len(), 32);
    assert!(
        nodes.is_sorted_by_key(|node| node["createdIndex"].as_u64()),
        "{queue}"
    );

    assert_eq!(v2.delete("/a?recursive=true").await.status, 200);
    assert_eq!(
        (stored(&server).await.len(), lease_count(&server).await),
        (0, 0)
    );
}

#[tokio::test]
async fn past_events_survive_a_restart_and_end_at_a_compaction() {
    holdfast_only!();
    let (mut server, v2) = start();
    v2.put("/a", "value=1&ttl=1000").await;
    v2.delete("/a?prevValue=1").await;
    v2.put("/a", "value=2").await;
    server.kill();
    server.restart();
    let mut past = v2.wait("/a?wait=true&waitIndex=1&stream=true").await;
    for action in ["set", "compareAndDelete", "set"] {
        assert_eq!(action_and_key(&past.event().await), (action, "/a"));
    }
    server.client().await.compact(3, None).await.unwrap();
    let cleared = v2.get("/a?wait=true&waitIndex=3").await;
    assert_eq!(
        (cleared.error(), &cleared.json["index"]),
        ((400, 401), &json!(4))
    );
    assert_eq!(
        cleared.json["cause"],
        "the requested history has been cleared [4/3]"
    );
    assert_eq!(
        v2.get("/a?wait=true&waitIndex=4").await.json["node"]["value"],
        "2"
    );
}

#[tokio::test]
async fn a_full_store_refuses_sets_and_accepts_deletes() {
    holdfast_only!();
    let (server, v2) = start();
    v2.put("/a", "value=1&ttl=1000").await;
    let mut client = server.client().await;
    let mut options = etcd_client::AlarmOptions::new();
    options.with_member(client.status().await.unwrap().header().unwrap().member_id());
    let (activate, kind) = (
        etcd_client::AlarmAction::Activate,
        etcd_client::AlarmType::Nospace,
    );
    client.alarm(activate, kind, Some(options)).await.unwrap();
    assert_eq!(v2.put("/b", "value=1").await.error(), (429, 300));
    assert_eq!(v2.delete("/a").await.status, 200);
}
