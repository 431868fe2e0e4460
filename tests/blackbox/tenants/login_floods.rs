//! Floods of logins and of new passwords do not keep others from logging in.

use super::create;
use holdfast_harness::{
    PATIENCE, eventually,
    security::{Site, sample},
};
use holdfast_proto::etcdserverpb::AuthUserAddRequest;
use std::time::Instant;
use tokio::task::JoinSet;

const PASSWORD: &str = "a long password";
/// The highest cost that can be imported: about a second for each attempt.
pub(crate) const BCRYPT_14: &str = "$2a$14$.rCVZVOThsIa97pEDOxvGuRRgzG64bvtJ0938xuqzv18d3ZpQhstC";

/// All clients have one address, as behind a load balancer.
#[tokio::test]
async fn root_and_other_tenants_log_in_ahead_of_floods() {
    let site = Site::new();
    let server = site.strict(&[]);
    let root = server.root().await;
    let hostile = create(&root, "hostile").await.raw(&server, "root").await;
    let calm = create(&root, "calm").await.raw(&server, "root").await;
    calm.user_add("bob", PASSWORD).await.unwrap();
    root.change_password("root", PASSWORD).await.unwrap();
    let costly = AuthUserAddRequest {
        name: "costly".to_owned(),
        hashed_password: BCRYPT_14.to_owned(),
        ..AuthUserAddRequest::default()
    };
    hostile.user_add_call(costly).await.unwrap();
    let mut flood = JoinSet::new();
    for number in 0..70 {
        let (hostile, guesser) = (hostile.clone(), root.clone());
        let name = format!("user-{number}");
        flood.spawn(async move {
            let _ = tokio::join!(
                hostile.authenticate("costly", &name),
                hostile.user_add(&name, PASSWORD),
                guesser.authenticate(&name, PASSWORD),
            );
        });
    }
    let metric = async |name| sample(&server.metrics().await, name).unwrap();
    let is_long = async || (metric("holdfast_passwords_waiting").await >= 90.0).then_some(());
    eventually(PATIENCE, "a long queue", is_long).await;
    // Hashes are counted, because times depend on the machine's load.
    let hashed = async || metric("holdfast_password_hashing_seconds_count").await;
    let (before, started_at) = (hashed().await, Instant::now());
    tokio::try_join!(
        root.authenticate("root", PASSWORD),
        calm.authenticate("bob", PASSWORD)
    )
    .unwrap();
    let meanwhile = hashed().await - before;
    eprintln!(
        "logged in within {:?} and {meanwhile} hashes",
        started_at.elapsed()
    );
    assert!(meanwhile < 30.0, "{meanwhile}");
}

/// Of eight concurrent changes, only the first may succeed. The refusal of the second must not
/// clear the way for the third.
#[tokio::test]
async fn a_caller_changes_a_password_only_once_at_a_time() {
    use crate::http2::client::{Client, stream_id};
    use crate::http2::frames::{DATA, unary};
    let server = holdfast_harness::Server::start();
    server.raw().await.user_add("bob", PASSWORD).await.unwrap();
    let change = holdfast_proto::etcdserverpb::AuthUserChangePasswordRequest {
        name: "bob".to_owned(),
        password: "another long password".to_owned(),
        ..Default::default()
    };
    // The calls arrive together, so all begin while the first is still hashing its password.
    let call = |number| {
        unary(
            stream_id(number),
            "/etcdserverpb.Auth/UserChangePassword",
            &change,
        )
    };
    let mut client = Client::connect(server.port(), &[]).await;
    client
        .send(&(0..8).flat_map(call).collect::<Vec<_>>())
        .await;
    let (mut ended, mut passed) = (0, 0);
    while ended < 8 {
        let frame = client.next().await;
        ended += u32::from(frame.ends_stream());
        passed += u32::from(frame.kind == DATA);
    }
    assert_eq!(passed, 1);
}
