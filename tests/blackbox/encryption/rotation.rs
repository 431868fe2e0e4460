//! Changes of the keyring while a member runs.

use super::{KeyFile, check_value, files, start_with_value, status};
use holdfast_harness::{PATIENCE, Raw, ServerOptions, eventually, holdfast_only, http_get};
use holdfast_proto::admin::{self as pb, admin_client::AdminClient, tenants_client::TenantsClient};
use tonic::Status;

async fn rotate(admin: &Raw) -> Result<pb::RotateRootKeyResponse, Status> {
    let mut client = AdminClient::new(admin.carrier.clone());
    Ok(client
        .rotate_root_key(pb::RotateRootKeyRequest {})
        .await?
        .into_inner())
}

async fn reports_root_key(admin: &Raw) -> bool {
    let mut client = AdminClient::new(admin.carrier.clone());
    let health = client
        .health(pb::HealthRequest {})
        .await
        .unwrap()
        .into_inner();
    health
        .platform
        .unwrap()
        .problems
        .iter()
        .any(|problem| problem.kind == "root_key_unavailable")
}

#[tokio::test]
async fn a_rotation_needs_no_restart_and_rewrites_no_segment() {
    holdfast_only!();
    let keys = KeyFile::new(&[1]);
    let mut server = start_with_value(keys.options().idle_neighbour()).await;
    // A shutdown writes all rows to the store.
    server.terminate();
    server.restart();
    let segments = || {
        let mut all = files(&server.data_dir().join("store"));
        all.retain(|path, _| path.iter().any(|part| part == "segments"));
        all
    };
    let (admin, before) = (server.admin().await, segments());
    assert!(!before.is_empty());

    keys.set(&[2, 1]);
    let outdated = status(&admin).await;
    assert!(
        outdated.probe_error.is_empty() && !outdated.is_current,
        "{outdated:?}"
    );
    let rotated = rotate(&admin).await.unwrap();
    assert_eq!(rotated.previous_root_key, outdated.root_key);
    assert_ne!(rotated.root_key, outdated.root_key);
    assert!(status(&admin).await.is_current);
    assert!(segments() == before);

    // Now only the new key opens the data.
    server.kill();
    keys.set(&[1]);
    assert!(server.try_restart().unwrap_err().failed());
    keys.set(&[2]);
    server.restart();
    check_value(&server.raw().await).await;
}

#[tokio::test]
async fn a_running_member_reports_a_lost_root_key_and_rotates_without_it() {
    holdfast_only!();
    let keys = KeyFile::new(&[1]);
    let mut server = start_with_value(keys.options()).await;
    let admin = server.admin().await;
    std::fs::remove_file(&keys.path).unwrap();
    assert_ne!(status(&admin).await.probe_error, "");
    rotate(&admin).await.unwrap_err();
    assert!(reports_root_key(&admin).await);
    for path in ["/health", "/readyz"] {
        assert_eq!(http_get(server.port(), path).await.status, 200);
    }
    keys.set(&[2]);
    rotate(&admin).await.unwrap();
    assert!(!reports_root_key(&admin).await);
    server.kill();
    server.restart();
    check_value(&server.raw().await).await;
}

#[tokio::test]
#[ignore = "restarts a server ten times"]
async fn kills_during_rotations_lose_nothing() {
    holdfast_only!();
    let keys = KeyFile::new(&[0]);
    let mut server = start_with_value(keys.options()).await;
    for round in 1..=10 {
        keys.set(&[round, round - 1]);
        let admin = server.admin().await;
        // Several calls wait, so one is always in progress.
        let mut rotations = tokio::task::JoinSet::new();
        for admin in std::iter::repeat_n(admin, 20) {
            rotations.spawn(async move { rotate(&admin).await.is_ok() });
        }
        for _ in 0..round {
            assert!(rotations.join_next().await.unwrap().unwrap());
        }
        server.kill();
        rotations.shutdown().await;
        keys.set(&[round]);
        server.restart();
        check_value(&server.raw().await).await;
    }
}

#[tokio::test]
async fn the_key_of_a_removed_tenant_disappears() {
    holdfast_only!();
    let mut server = start_with_value(ServerOptions::new().idle_neighbour()).await;
    // A tenant gets its key when its first data reaches the store.
    server.terminate();
    server.restart();
    let admin = server.admin().await;
    let others = status(&admin).await.tenant_keys - 1;
    let request = pb::TenantDeleteRequest {
        name: "inside".to_owned(),
        force: true,
        grace_seconds: Some(0),
    };
    TenantsClient::new(admin.carrier.clone())
        .tenant_delete(request)
        .await
        .unwrap();
    let is_gone = |now: pb::EncryptionStatusResponse| {
        now.tenant_keys == others && now.removed_tenants.is_empty()
    };
    let probe = || async { is_gone(status(&admin).await).then_some(()) };
    eventually(3 * PATIENCE, "the key is removed", probe).await;
    server.kill();
    server.restart();
    assert!(is_gone(status(&server.admin().await).await));
}
