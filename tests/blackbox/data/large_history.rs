//! Limits for new requests do not apply to imported history.

use super::{all_keys, ctl, ctl_of, etcd, run};
use holdfast_harness::{
    Running, Server, holdfast_only, outcome,
    security::Site,
    wire::{del, del_range, put},
};
use serde_json::Value;

const LOW_LIMITS: &str =
    "--limit=key-bytes=100,value-bytes=100,request-bytes=1000,deleted-keys=100";

/// The revision and the hash of all history, from the output of `endpoint hashkv -w json`.
fn revision_and_hash(output: &str) -> (i64, u64) {
    let output: Value = serde_json::from_str(output).unwrap();
    let response = &output[0]["HashKV"];
    (
        response["header"]["revision"].as_i64().unwrap(),
        response["hash"].as_u64().unwrap(),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_history_with_a_large_delete_and_a_long_key_is_restored_and_migrated() {
    holdfast_only!();
    for limits in ["", LOW_LIMITS] {
        let (source, site) = (Server::start_with(etcd()), Site::new());
        let (old, target) = (source.raw().await, site.strict(&[]));
        let long = "l".repeat(1_100);
        old.fill("k", 30_000, "v").await;
        old.delete(del_range("k", "l")).await.unwrap();
        old.put(put(&long, &long)).await.unwrap();
        old.delete(del(&long)).await.unwrap();
        old.put(put("only", "key")).await.unwrap();
        assert_eq!(all_keys(&old).await.len(), 1);
        let hash = old.hash_kv(0).await.unwrap().hash;
        let expected = (old.revision().await, u64::from(hash));

        let run = |tenant: &str, arguments: &str| run(&site, &target, tenant, arguments);
        for tenant in ["restored", "migrated"] {
            run(
                "default",
                &format!("tenant create {tenant} {limits} --out={tenant}"),
            );
        }
        let endpoint = source.endpoint();
        let save = format!("--endpoints={endpoint} snapshot save old.db");
        outcome(&mut ctl(&site.path(""), &save)).unwrap();
        run("restored", "restore tenant restored old.db");

        let start = format!("migrate start --from={endpoint} --accept-missing-users");
        let running = Running::start(&mut ctl_of(&site, &target, "migrated", &start));
        running.wait_for_line("Following the source");
        run("migrated", "migrate finish --observe=0s");

        // Only the migration keeps the history.
        let found = revision_and_hash(&run("migrated", "endpoint hashkv -w json"));
        assert_eq!(found, expected, "{limits}");
        for tenant in ["restored", "migrated"] {
            assert_eq!(run(tenant, "get a z"), "only\nkey\n");
            run(tenant, "put new key");
        }
    }
}
