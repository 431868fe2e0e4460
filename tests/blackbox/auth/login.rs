//! Logins: which passwords are valid, and what happens while they are hashed.

use holdfast_harness::{
    AuthServer, Kind, ServerOptions, holdfast_only, password_of, refused,
    wire::{get, put},
};
use tonic::Code;

const FAILED: &str = "etcdserver: authentication failed, invalid user ID or password";

#[tokio::test]
async fn passwords_are_any_text_up_to_4_kib() {
    holdfast_only!();
    let auth_server = AuthServer::etcd().await;
    let root = &auth_server.root;
    let longest = "p".repeat(4_096);
    for (number, password) in [longest.as_str(), "πάσσwörd 密码 \n\0\u{7f}", " "]
        .into_iter()
        .enumerate()
    {
        let user = format!("u{number}");
        root.user_add(&user, password).await.unwrap();
        root.authenticate(&user, password).await.unwrap();
    }
    // All bytes of the password count, unlike bcrypt, which ignores all after the 72nd.
    let almost = format!("{}q", &longest[..4_095]);
    let response = root.authenticate("u0", &almost).await;
    refused(response, Code::InvalidArgument, FAILED);
    let before = root.auth_revision().await;
    for length in [4_097, 100_000, 1_500_000] {
        let long = "p".repeat(length);
        for status in [
            root.user_add("long", &long).await.unwrap_err(),
            root.change_password("u1", &long).await.unwrap_err(),
            root.authenticate("u0", &long).await.unwrap_err(),
        ] {
            assert!(
                matches!(
                    status.code(),
                    Code::InvalidArgument | Code::ResourceExhausted
                ),
                "{length}: {status:?}"
            );
        }
    }
    assert_eq!(root.auth_revision().await, before);
}

#[tokio::test]
async fn profile_strict_refuses_passwords_below_12_bytes() {
    holdfast_only!();
    let strict = ServerOptions::new()
        .flag("--profile=strict")
        .flag("--initial-auth=false");
    let auth_server = AuthServer::start_with(strict).await;
    let root = &auth_server.root;
    root.user_add("u", "twelve bytes").await.unwrap();
    for short in ["", "p", "eleven byte"] {
        for status in [
            root.user_add("short", short).await.unwrap_err(),
            root.change_password("u", short).await.unwrap_err(),
        ] {
            assert_eq!(status.code(), Code::InvalidArgument, "{short}: {status:?}");
        }
        // Users cannot choose such a password for themselves either.
        let user = root.login("u", "twelve bytes").await.unwrap();
        user.change_password("u", short).await.unwrap_err();
    }
    root.user_add_without_password("w").await.unwrap();
    assert_eq!(root.user_list().await.unwrap(), ["root", "u", "w"]);
    root.authenticate("u", "twelve bytes").await.unwrap();
}

#[tokio::test]
async fn short_passwords_are_accepted_as_in_etcd() {
    let auth_server = AuthServer::etcd().await;
    let root = &auth_server.root;
    root.user_add("u", "p").await.unwrap();
    let user = root.login("u", "p").await.unwrap();
    holdfast_harness::denied(user.range(get("a")).await);
    root.put(put("a", "1")).await.unwrap();
}

/// etcd hashed passwords while holding a lock, so a few logins per second blocked all requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn issue_9713_calls_are_answered_while_passwords_are_hashed() {
    holdfast_only!();
    // Without syncs, the count depends on hashing and not on the disk.
    let options = ServerOptions::new().flag("--unsafe-no-fsync");
    let auth_server = AuthServer::start_with(options).await;
    let root = &auth_server.root;
    let flood: Vec<_> = (0..30)
        .map(|number| {
            let raw = auth_server.anonymous();
            let user = format!("u{number}");
            tokio::spawn(async move { raw.authenticate(&user, "a long password").await })
        })
        .collect();
    let mut during = 0;
    while flood.iter().any(|login| !login.is_finished()) {
        root.put(put("a", "1")).await.unwrap();
        root.range(get("a")).await.unwrap();
        during += 1;
    }
    eprintln!("{during} puts and reads beside 30 logins");
    assert!(during >= 30, "{during}");
    for login in flood {
        login.await.unwrap().unwrap_err();
    }
}

#[tokio::test]
async fn a_valid_token_does_not_replace_the_password_of_a_login() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    auth_server
        .add_user("u", &[(Kind::Readwrite, "u", "")])
        .await;
    auth_server
        .add_user("v", &[(Kind::Readwrite, "v", "")])
        .await;
    let raw = auth_server.anonymous();
    let token = raw.authenticate("u", &password_of("u")).await.unwrap();
    let known = raw.with_token(&token);
    known.authenticate("u", "anything").await.unwrap_err();
    known.authenticate("v", "anything").await.unwrap_err();
    // Changing the password invalidates the token.
    auth_server
        .root
        .change_password("u", "another long password")
        .await
        .unwrap();
    known
        .authenticate("u", &password_of("u"))
        .await
        .unwrap_err();
    let new = known
        .authenticate("u", "another long password")
        .await
        .unwrap();
    assert_ne!(new, token);
}
