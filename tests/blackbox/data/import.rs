//! The `Import` service, including calls by a tenant's root that violate its protocol.

use super::{all_keys, local_state};
use holdfast_harness::{
    MetadataChannel, PATIENCE, Raw, RawWatch, Server, ServerOptions, cpu_time, eventually,
    holdfast_only, watch_prefix,
    wire::{get, put},
};
use holdfast_proto::{
    admin::{self as pb, ImportRow, import_client::ImportClient},
    etcdserverpb::LeaseGrantRequest,
};
use prost::Message;
use tonic::Code;

/// A client of the `Import` service, whose errors are the server's messages.
pub(super) struct Importer(ImportClient<MetadataChannel>);

impl Importer {
    pub(super) async fn begin(raw: &Raw) -> Result<Importer, String> {
        let mut client = ImportClient::new(raw.carrier.clone());
        let opened = client.import_begin(pb::ImportBeginRequest::default()).await;
        opened
            .map(|_| Importer(client))
            .map_err(|status| status.message().to_owned())
    }

    /// Sends the rows that follow revision `after`. `through` is the revision that they complete,
    /// or 0 if their transaction continues in the next request. Returns the tenant's revision.
    pub(super) async fn rows(
        &mut self,
        after: i64,
        rows: &[ImportRow],
        through: i64,
    ) -> Result<i64, String> {
        let encoded: Vec<u8> = rows
            .iter()
            .flat_map(Message::encode_length_delimited_to_vec)
            .collect();
        let request = pb::ImportRowsRequest {
            after_revision: after,
            after_sub: u32::MAX,
            rows: encoded.into(),
            through,
        };
        let sent = self.0.import_rows(request).await;
        sent.map(|done| done.get_ref().revision)
            .map_err(|status| status.message().to_owned())
    }

    /// Ends the initial copy. `compacted` is the source's compacted revision.
    async fn follow(&mut self, compacted: i64) {
        self.0
            .import_follow(pb::ImportFollowRequest { compacted })
            .await
            .unwrap();
    }

    async fn finish(&mut self) -> Result<(), String> {
        let finished = self.0.import_finish(pb::ImportFinishRequest {}).await;
        finished
            .map(drop)
            .map_err(|status| status.message().to_owned())
    }
}

/// One change of `key`, at position `sub` within the transaction of `revision`. A `version` of 0
/// makes the row a deletion.
pub(super) fn row(
    key: &str,
    (revision, sub): (i64, u32),
    create_revision: i64,
    version: i64,
) -> ImportRow {
    let key = key.to_owned().into();
    ImportRow {
        revision,
        sub,
        key,
        create_revision,
        version,
        is_deletion: version == 0,
        ..ImportRow::default()
    }
}

#[tokio::test]
async fn rows_that_no_restart_could_read_are_refused() {
    holdfast_only!();
    let mut server = Server::etcd();
    let raw = server.raw().await;
    let mut import = Importer::begin(&raw).await.unwrap();
    // After a compaction at 9: a key without its earlier versions, and a deletion without any.
    assert_eq!(
        import
            .rows(1, &[row("a", (5, 3), 2, 3), row("gone", (9, 0), 0, 0)], 9)
            .await,
        Ok(9)
    );
    assert_eq!(
        raw.range(get("a")).await.unwrap_err().code(),
        Code::Unavailable
    );
    assert!(raw.compact(9).await.is_err());
    import.follow(9).await;
    let leased_deletion = ImportRow {
        lease: 1,
        ..row("a", (10, 0), 0, 0)
    };
    for (after, rows, through) in [
        // The request skips revision 10.
        (10, vec![], 11),
        // The revision is so high that no backup could be read after one more write.
        (9, vec![], i64::MAX / 4),
        // These four rows do not continue the history of their key.
        (9, vec![row("a", (10, 0), 2, 5)], 10),
        (9, vec![row("a", (10, 0), 10, 1)], 10),
        (9, vec![row("b", (10, 0), 2, 2)], 10),
        (9, vec![row("b", (10, 0), 0, 0)], 10),
        // The key is empty.
        (9, vec![row("", (10, 0), 10, 1)], 10),
        // The row lies beyond `through`.
        (9, vec![row("b", (11, 0), 11, 1)], 10),
        // The rows are out of order.
        (
            9,
            vec![row("b", (11, 0), 11, 1), row("c", (10, 0), 10, 1)],
            11,
        ),
        // Two rows have the same position.
        (
            9,
            vec![row("b", (10, 0), 10, 1), row("c", (10, 0), 10, 1)],
            10,
        ),
        // An incomplete transaction spans two revisions.
        (
            9,
            vec![row("b", (10, 0), 10, 1), row("c", (11, 0), 11, 1)],
            0,
        ),
        (9, vec![leased_deletion], 10),
        (
            9,
            (0..5_000)
                .map(|sub| row("b", (10, sub), 10, i64::from(sub) + 1))
                .collect(),
            10,
        ),
    ] {
        assert!(
            import.rows(after, &rows, through).await.is_err(),
            "{:?}",
            rows.first()
        );
        assert_eq!(local_state(&raw).await.header.unwrap().revision, 9);
    }
    // The accepted rows survive a crash.
    server.kill();
    server.restart();
    let raw = server.raw().await;
    assert_eq!(
        local_state(&raw)
            .await
            .kvs
            .iter()
            .map(|kv| kv.version)
            .collect::<Vec<_>>(),
        [3]
    );
    assert!(
        raw.put(put("a", "")).await.is_err(),
        "the import goes on after a restart"
    );
    let request = holdfast_proto::etcdserverpb::WatchCreateRequest {
        start_revision: 9,
        ..watch_prefix("g")
    };
    assert_eq!(RawWatch::on(&raw, request).await.0.events(1).await.len(), 1);
    Importer::begin(&raw).await.unwrap().finish().await.unwrap();
    assert!(
        Importer::begin(&raw)
            .await
            .is_err_and(|error| error.contains("must be new"))
    );
}

#[tokio::test]
async fn a_transaction_in_parts_appears_at_once_and_outlasts_a_restart() {
    holdfast_only!();
    let mut server = Server::start_with(ServerOptions::etcd().flag("--max-deleted-keys=3"));
    let mut import = Importer::begin(&server.raw().await).await.unwrap();
    import.follow(0).await;
    let rows: Vec<_> = (0..5)
        .map(|sub| row(&format!("k{sub}"), (2, sub), 2, 1))
        .collect();
    assert_eq!(import.rows(1, &rows[..1], 0).await, Ok(1));
    assert_eq!(import.rows(1, &rows[..3], 0).await, Ok(1));
    assert!(
        import
            .rows(1, &rows[..4], 0)
            .await
            .unwrap_err()
            .contains("--max-deleted-keys")
    );
    assert!(import.finish().await.is_err());
    // Without the log, the parts must come from the store.
    server.terminate();
    server.restart();
    let raw = server.raw().await;
    let (mut watch, _) = RawWatch::on(&raw, watch_prefix("k")).await;
    assert_eq!(local_state(&raw).await.kvs, []);
    let mut import = Importer::begin(&raw).await.unwrap();
    assert_eq!(import.rows(1, &rows[3..], 2).await, Ok(2));
    assert_eq!(watch.next().await.events.len(), 5);
    assert_eq!(
        import.rows(1, &rows, 2).await,
        Ok(2),
        "a repetition has no effect"
    );
    import.finish().await.unwrap();
}

/// `restore tenant` raises the revision of a new tenant by an empty import. This test makes its
/// calls, and stops after each of them.
#[tokio::test]
async fn an_interrupted_restore_into_a_new_tenant_can_be_repeated() {
    holdfast_only!();
    const RAISED: i64 = 1_000_000_000_000;
    let source = Server::etcd();
    source.raw().await.put(put("k", "v")).await.unwrap();
    let run = |server: &Server, line: &str| {
        let line = format!("--endpoints={} {line}", server.endpoint());
        holdfast_harness::outcome(&mut super::ctl(source.folder(), &line)).unwrap()
    };
    run(&source, "snapshot save a.db");
    for calls in 1..=4 {
        let server = Server::etcd();
        let raw = server.raw().await;
        let mut import = Importer(ImportClient::new(raw.carrier.clone()));
        let begin = pb::ImportBeginRequest {
            source: "the start of a restore".to_owned(),
            source_compacted: RAISED,
        };
        import.0.import_begin(begin).await.unwrap();
        if calls >= 2 {
            import.rows(1, &[], RAISED).await.unwrap();
        }
        if calls >= 3 {
            import.follow(RAISED).await;
        }
        if calls >= 4 {
            import.finish().await.unwrap();
        }
        run(&server, "restore tenant default a.db");
        assert_eq!(run(&server, "get k"), "k\nv\n", "after {calls} calls");
        assert!(raw.revision().await > RAISED);
        run(&server, "put k new");
    }
}

/// The operator lets a tenant for Kamaji begin like this one.
#[tokio::test]
async fn a_rollback_to_the_raised_revision_before_the_first_write_is_refused() {
    holdfast_only!();
    const RAISED: i64 = 1_000_000_000_000;
    let server = Server::etcd();
    let run = |line: &str| {
        let line = format!("--endpoints={} {line}", server.endpoint());
        holdfast_harness::outcome(&mut super::ctl(server.folder(), &line))
    };
    let mut import = Importer::begin(&server.raw().await).await.unwrap();
    import.rows(1, &[], RAISED).await.unwrap();
    import.follow(RAISED).await;
    import.finish().await.unwrap();
    run("snapshot save empty.db").unwrap();
    run("put k v").unwrap();
    let refusal = run("restore tenant default empty.db").unwrap_err();
    assert!(
        refusal.contains("before the tenant's first write"),
        "{refusal}"
    );
    assert_eq!(run("get k").unwrap(), "k\nv\n");
}

#[tokio::test]
async fn held_rows_count_for_the_limit_of_keys() {
    holdfast_only!();
    let server = Server::etcd();
    let limit = format!(
        "--endpoints={} tenant update default --limit=keys=3",
        server.endpoint()
    );
    holdfast_harness::outcome(&mut super::ctl(server.folder(), &limit)).unwrap();
    let mut import = Importer::begin(&server.raw().await).await.unwrap();
    // Four new keys are held back in an incomplete transaction. The request that completes the
    // transaction has deletions at an old revision, which must not offset those keys.
    let mut skipped = Vec::new();
    for sub in 0..4 {
        let key = format!("k{sub}");
        import
            .rows(1, &[row(&key, (2, sub), 2, 1)], 0)
            .await
            .unwrap();
        skipped.push(row(&key, (1, sub), 0, 0));
    }
    assert!(
        import
            .rows(1, &skipped, 2)
            .await
            .unwrap_err()
            .contains("space exceeded")
    );
}

#[tokio::test]
async fn leases_begin_to_expire_when_the_import_ends() {
    holdfast_only!();
    let server = Server::etcd();
    let raw = server.raw().await;
    let mut import = Importer::begin(&raw).await.unwrap();
    import
        .rows(
            1,
            &[ImportRow {
                lease: 7,
                ..row("k", (2, 0), 2, 1)
            }],
            2,
        )
        .await
        .unwrap();
    import.follow(0).await;
    assert!(import.finish().await.unwrap_err().contains("lease 7"));
    assert!(
        raw.grant(LeaseGrantRequest { id: 7, ttl: 1 })
            .await
            .is_err()
    );
    let leases = pb::ImportLeasesRequest {
        ids: vec![7],
        ttl_seconds: vec![900],
        remaining_seconds: vec![1],
    };
    import.0.import_leases(leases).await.unwrap();
    assert!(raw.revoke(7).await.is_err());
    import.finish().await.unwrap();
    let expired = || async { all_keys(&raw).await.is_empty().then_some(()) };
    eventually(PATIENCE, "the lease ends after its remaining time", expired).await;
}

#[tokio::test]
async fn a_refused_end_of_an_import_visits_no_keys() {
    holdfast_only!();
    let mut server = Server::start_with(
        ServerOptions::new()
            .idle_neighbour()
            .flag("--unsafe-no-fsync"),
    );
    let mut import = Importer::begin(&server.raw().await).await.unwrap();
    let leases = |ids: Vec<i64>| pb::ImportLeasesRequest {
        ttl_seconds: vec![900; ids.len()],
        remaining_seconds: vec![900; ids.len()],
        ids,
    };
    let at_start = cpu_time(server.pid());
    for lease in 2..=31 {
        let leased = |sub| ImportRow {
            lease,
            ..row(&format!("{lease:02}/{sub}"), (lease, sub), lease, 1)
        };
        let rows: Vec<_> = (0..4_000).map(leased).collect();
        import.rows(lease - 1, &rows, lease).await.unwrap();
    }
    import.follow(0).await;
    // Lease 31 (hexadecimal 1f) is left out, so the import cannot finish.
    import
        .0
        .import_leases(leases((2..31).collect()))
        .await
        .unwrap();
    let of_import = cpu_time(server.pid()) - at_start;
    // After a restart, the member must find the keys of the missing lease again. The store also has
    // no background work left that would distort the CPU time.
    server.terminate();
    server.restart();
    let raw = server.raw().await;
    // An importing tenant serves no read that could wait for the load.
    let resume = async || Importer::begin(&raw).await.ok();
    let mut import = eventually(3 * PATIENCE, "the member has loaded the tenant", resume).await;
    let at_start = cpu_time(server.pid());
    for _ in 0..50 {
        assert!(import.finish().await.unwrap_err().contains("lease 1f"));
    }
    let of_refusals = cpu_time(server.pid()) - at_start;
    assert!(
        of_refusals < 2 * of_import,
        "{of_refusals:?}, {of_import:?}"
    );
    import.0.import_leases(leases(vec![31])).await.unwrap();
    import.finish().await.unwrap();
    for lease in [2, 31] {
        raw.revoke(lease).await.unwrap();
        assert_eq!(
            raw.range(get(&format!("{lease:02}/0")))
                .await
                .unwrap()
                .count,
            0
        );
    }
}

/// No code may loop over all numbers up to a revision, or store a revision in fewer than 64 bits.
#[tokio::test]
async fn revisions_that_are_far_apart_work_like_others() {
    holdfast_only!();
    let mut server = Server::start();
    let raw = server.raw().await;
    let mut import = Importer::begin(&raw).await.unwrap();
    let version = |number: i64| {
        row(
            "k",
            (number << 52, u32::MAX - 1),
            1 << 52,
            (1 << 58) + number,
        )
    };
    let rows: Vec<_> = (2..=65).map(version).collect();
    import.rows(1, &rows, 65 << 52).await.unwrap();
    import.follow(0).await;
    import.finish().await.unwrap();
    raw.put(put("k", "v")).await.unwrap();
    let mut history = watch_prefix("k");
    history.start_revision = 1;
    assert_eq!(
        RawWatch::on(&raw, history).await.0.events(65).await.len(),
        65
    );
    let compaction = holdfast_proto::etcdserverpb::CompactionRequest {
        revision: 60 << 52,
        physical: true,
    };
    raw.compaction(compaction).await.unwrap();
    let snapshot = raw.call_by_path("/etcdserverpb.Maintenance/Snapshot", bytes::Bytes::new());
    snapshot.await.unwrap();
    let before = (all_keys(&raw).await, raw.hash_kv(0).await.unwrap().hash);
    server.terminate();
    server.restart();
    let raw = server.raw().await;
    assert_eq!(
        (all_keys(&raw).await, raw.hash_kv(0).await.unwrap().hash),
        before
    );
}
