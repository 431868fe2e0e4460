//! Snapshots in the format `HFSNAP`, which earlier releases wrote. Each file is named after the
//! commit of its server: the first one, the first with users, and the last before tenants.

use super::{all_keys, archive::restored, ctl};
use holdfast_tests::{
    holdfast_only,
    wire::{get, put, revision},
};
use std::path::Path;

#[tokio::test]
async fn snapshots_of_earlier_releases_are_served() {
    holdfast_only!();
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("../storage/backup/file/tests/files");
    for (commit, has_users) in [("f6fffd8", false), ("3ae632b", true), ("278899b", true)] {
        let folder = tempfile::tempdir().unwrap();
        let mut restore = ctl(&files, &format!("snapshot restore {commit}.hfsnap"));
        let server = restored(folder.path(), &mut restore).unwrap();
        let mut raw = server.raw().await;
        if has_users {
            assert!(raw.range(get("a")).await.is_err());
            let alice = raw.login("alice", "alice-password").await.unwrap();
            alice.range(get("a")).await.unwrap();
            assert!(alice.put(put("a", "")).await.is_err());
            raw = raw.login("root", "root-password").await.unwrap();
        }
        let keys = all_keys(&raw).await;
        let seen = keys
            .iter()
            .map(|kv| (&kv.key[..], &kv.value[..], kv.mod_revision));
        assert!(seen.eq([(&b"a"[..], &b"2"[..], 3), (b"leased", b"yes", 6)]));
        assert_eq!(raw.leases().await.unwrap(), [keys[1].lease]);
        let mut earlier = get("b");
        earlier.revision = 4;
        assert_eq!(raw.range(earlier.clone()).await.unwrap().count, 1);
        earlier.revision = 2;
        let compacted = raw.range(earlier).await.unwrap_err();
        assert!(compacted.message().contains("compacted"), "{compacted}");
        assert_eq!(revision(&raw.put(put("a", "3")).await.unwrap().header), 7);
    }
}
