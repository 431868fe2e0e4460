//! Enabling and disabling authentication: the preconditions, that `root` cannot be locked out, and
//! what survives a restart (docs/internals/etcd-behaviour.md §3.13).

use super::management::{failed_precondition, invalid_argument, server_without_auth, texts};
use holdfast_harness::{
    AuthServer, Kind, ROOT_PASSWORD, Raw, Server, ServerOptions, bad_token, denied, holdfast_only,
    server_binary, unidentified,
    wire::{get, put, revision},
};
use std::os::unix::fs::MetadataExt;
use tonic::Code;

#[tokio::test]
async fn auth_is_off_at_first_and_everybody_may_administer() {
    let server = Server::start_with(AuthServer::options(ServerOptions::etcd()));
    let raw = server.raw().await;
    let status = raw.auth_status().await.unwrap();
    assert!(!status.enabled);
    assert_eq!(status.auth_revision, 1);
    assert_eq!(revision(&status.header), 1);
    failed_precondition(
        raw.authenticate("root", "whatever").await,
        "authentication is not enabled",
    );
    assert!(raw.user_list().await.unwrap().is_empty());
    assert!(raw.role_list().await.unwrap().is_empty());
    raw.user_add("somebody", "a long password").await.unwrap();
    // Tokens in requests are ignored.
    let with = raw.with_token("not a token");
    with.put(put("a", "1")).await.unwrap();
    with.role_add("some role").await.unwrap();
}

#[tokio::test]
async fn auth_is_enabled_only_with_a_root_that_can_administer() {
    let server = server_without_auth();
    let raw = server.raw().await;
    failed_precondition(raw.enable_auth().await, "root user does not exist");
    raw.user_add("root", ROOT_PASSWORD).await.unwrap();
    failed_precondition(raw.enable_auth().await, "root user does not have root role");
    raw.role_add("r").await.unwrap();
    raw.user_grant_role("root", "r").await.unwrap();
    failed_precondition(raw.enable_auth().await, "root user does not have root role");
    assert!(!raw.auth_status().await.unwrap().enabled);
    raw.put(put("a", "1")).await.unwrap();

    raw.user_grant_role("root", "root").await.unwrap();
    raw.enable_auth().await.unwrap();
    assert!(raw.auth_status().await.unwrap().enabled);
    unidentified(raw.put(put("a", "2")).await);
    let root = raw.login("root", ROOT_PASSWORD).await.unwrap();
    root.put(put("a", "3")).await.unwrap();
}

#[tokio::test]
async fn auth_is_not_enabled_when_nobody_could_log_in_as_root() {
    holdfast_only!();
    let server = Server::start_with(AuthServer::options(ServerOptions::etcd()));
    let raw = server.raw().await;
    raw.user_add_without_password("root").await.unwrap();
    raw.user_grant_role("root", "root").await.unwrap();
    let refused = raw.enable_auth().await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(
        refused.message().contains("--client-cert-auth"),
        "{refused}"
    );
    // Another user with the role root and a password is enough.
    raw.user_add("deputy", "a long password").await.unwrap();
    raw.user_grant_role("deputy", "root").await.unwrap();
    raw.enable_auth().await.unwrap();
    raw.login("deputy", "a long password").await.unwrap();
}

#[tokio::test]
async fn the_role_root_exists_implicitly_and_can_be_granted_to_other_users() {
    let server = server_without_auth();
    let raw = server.raw().await;
    raw.user_add("root", ROOT_PASSWORD).await.unwrap();
    raw.user_add("deputy", "a long password").await.unwrap();
    raw.user_grant_role("root", "root").await.unwrap();
    raw.user_grant_role("deputy", "root").await.unwrap();
    raw.enable_auth().await.unwrap();
    let root = raw.login("root", ROOT_PASSWORD).await.unwrap();
    assert!(root.role_list().await.unwrap().is_empty());
    assert_eq!(root.user_get("root").await.unwrap(), ["root"]);
    failed_precondition(root.role_get("root").await, "role name not found");

    // Another user with the role root has full access until the role is revoked.
    let deputy = raw.login("deputy", "a long password").await.unwrap();
    deputy.put(put("a", "1")).await.unwrap();
    deputy.user_add_without_password("w").await.unwrap();
    deputy.compact(1).await.unwrap();
    root.user_revoke_role("deputy", "root").await.unwrap();
    let deputy = raw.login("deputy", "a long password").await.unwrap();
    denied(deputy.range(get("a")).await);
    denied(deputy.user_list().await);

    // Adding the role root explicitly changes nothing.
    root.role_add("root").await.unwrap();
    assert_eq!(
        texts(&root.role_get("root").await.unwrap()),
        ["READWRITE ..\0"]
    );
    root.put(put("a", "2")).await.unwrap();
}

#[tokio::test]
async fn root_cannot_be_deleted_or_demoted_while_auth_is_enabled() {
    let server = server_without_auth();
    let raw = server.raw().await;
    raw.role_add("root").await.unwrap();
    raw.role_add("r").await.unwrap();
    raw.user_add("root", ROOT_PASSWORD).await.unwrap();
    raw.user_grant_role("root", "root").await.unwrap();
    raw.user_grant_role("root", "r").await.unwrap();
    raw.enable_auth().await.unwrap();
    let root = raw.login("root", ROOT_PASSWORD).await.unwrap();
    let why = "invalid auth management";
    invalid_argument(root.user_delete("root").await, why);
    invalid_argument(root.role_delete("root").await, why);
    invalid_argument(root.user_revoke_role("root", "root").await, why);
    assert_eq!(root.user_get("root").await.unwrap(), ["r", "root"]);

    // The other roles and the password of root can be changed as for any user.
    root.user_revoke_role("root", "r").await.unwrap();
    let root = raw.login("root", ROOT_PASSWORD).await.unwrap();
    root.change_password("root", "another long password")
        .await
        .unwrap();
    raw.authenticate("root", ROOT_PASSWORD).await.unwrap_err();
    let root = raw.login("root", "another long password").await.unwrap();

    // With authentication disabled, the role can be revoked.
    root.disable_auth().await.unwrap();
    raw.user_revoke_role("root", "root").await.unwrap();
    raw.role_delete("root").await.unwrap();
    raw.user_delete("root").await.unwrap();
    assert!(raw.user_list().await.unwrap().is_empty());
    failed_precondition(raw.enable_auth().await, "root user does not exist");
}

#[tokio::test]
async fn disabling_auth_needs_root_and_invalidates_every_token() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[(Kind::Readwrite, "a", "")]).await;
    let nobody = auth_server.anonymous();
    unidentified(nobody.disable_auth().await);
    denied(user.disable_auth().await);
    unidentified(nobody.enable_auth().await);
    denied(user.enable_auth().await);
    root.enable_auth().await.unwrap();
    let before = root.auth_revision().await;

    root.disable_auth().await.unwrap();
    assert!(!nobody.auth_status().await.unwrap().enabled);
    assert_eq!(nobody.auth_revision().await, before + 1);
    nobody.put(put("b", "1")).await.unwrap();
    user.put(put("b", "2")).await.unwrap();
    assert_eq!(nobody.user_list().await.unwrap(), ["root", "u"]);
    failed_precondition(
        nobody.authenticate("u", "the password of u").await,
        "authentication is not enabled",
    );
    nobody.disable_auth().await.unwrap();

    // The permissions are still stored, but all tokens are invalid.
    nobody.enable_auth().await.unwrap();
    bad_token(root.user_list().await);
    bad_token(user.put(put("a", "1")).await);
    unidentified(nobody.put(put("a", "1")).await);
    let user = auth_server.login("u").await;
    user.put(put("a", "1")).await.unwrap();
    denied(user.put(put("b", "1")).await);
}

/// All users, roles and permissions of a server, as seen by `root`.
async fn everything_known(root: &Raw) -> Vec<String> {
    let mut known = Vec::new();
    for user in root.user_list().await.unwrap() {
        known.push(format!("{user}: {:?}", root.user_get(&user).await.unwrap()));
    }
    for role in root.role_list().await.unwrap() {
        let permissions = texts(&root.role_get(&role).await.unwrap());
        known.push(format!("{role}: {permissions:?}"));
    }
    let status = root.auth_status().await.unwrap();
    known.push(format!("{} {}", status.enabled, status.auth_revision));
    known
}

#[tokio::test]
async fn users_roles_passwords_and_auth_status_survive_restarts_and_crashes() {
    let mut auth_server = AuthServer::start().await;
    auth_server
        .add_user("u", &[(Kind::Readwrite, "a", "c")])
        .await;
    auth_server.add_user("gone", &[(Kind::Read, "a", "")]).await;
    let root = &auth_server.root;
    root.user_add_without_password("w").await.unwrap();
    root.user_grant_role("w", "gone").await.unwrap();
    root.user_delete("gone").await.unwrap();
    root.role_grant("u", (Kind::Read, "x", "\0")).await.unwrap();
    root.role_revoke("u", "a", "c").await.unwrap();
    root.role_grant("u", (Kind::Write, "w", "")).await.unwrap();
    let known = everything_known(root).await;
    for crash in [true, false] {
        if crash {
            auth_server.server.kill();
        } else {
            auth_server.server.terminate();
        }
        auth_server.server.restart();
        let raw = auth_server.server.raw().await;
        unidentified(raw.put(put("w", "1")).await);
        let root = raw.login("root", ROOT_PASSWORD).await.unwrap();
        assert_eq!(everything_known(&root).await, known, "crash: {crash}");
        let user = raw.login("u", "the password of u").await.unwrap();
        user.put(put("w", "1")).await.unwrap();
        user.range(get("xyz")).await.unwrap();
        denied(user.put(put("a", "1")).await);
        raw.authenticate("gone", "the password of gone")
            .await
            .unwrap_err();
        raw.authenticate("w", "").await.unwrap_err();
    }
    // Disabled authentication survives a crash, too.
    let root = auth_server.server.raw().await;
    let root = root.login("root", ROOT_PASSWORD).await.unwrap();
    root.disable_auth().await.unwrap();
    auth_server.server.kill();
    auth_server.server.restart();
    let raw = auth_server.server.raw().await;
    assert!(!raw.auth_status().await.unwrap().enabled);
    assert_eq!(raw.user_list().await.unwrap(), ["root", "u", "w"]);
}

/// Recovers root access without a certificate and password.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_owner_of_the_data_directory_can_recover_root_access() {
    holdfast_only!();
    let auth_server = AuthServer::platform().await;
    let data = auth_server.server.data_dir();
    let run = async |arguments: &[&str]| {
        let holdfastctl = server_binary().with_file_name("holdfastctl");
        let output = tokio::process::Command::new(holdfastctl)
            .envs(holdfast_harness::CTL_TIMEOUTS)
            .args(arguments)
            .output();
        let output = output.await.unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        (output.status.success(), printed)
    };
    let folder = data.to_str().unwrap();
    // The command creates the request file `open-root-socket`. The server then opens a Unix socket
    // whose clients are root.
    let (is_open, printed) = run(&["recover", "root", "--data-dir", folder]).await;
    assert!(is_open, "{printed}");
    let endpoint = format!("unix://{folder}/root.sock");
    assert!(printed.contains(&endpoint), "{printed}");
    let mode = std::fs::metadata(data.join("root.sock")).unwrap().mode();
    assert_eq!(mode & 0o777, 0o600);
    // Add a new administrator through the socket.
    let password = "another long password";
    let add = ["user", "add", &format!("second:{password}")];
    assert!(
        run(&[&["--endpoints", &endpoint][..], &add].concat())
            .await
            .0
    );
    let grant = ["user", "grant-role", "second", "root"];
    assert!(
        run(&[&["--endpoints", &endpoint][..], &grant].concat())
            .await
            .0
    );
    let second = auth_server
        .anonymous()
        .login("second", password)
        .await
        .unwrap();
    second.user_list().await.unwrap();
    assert!(!data.join("open-root-socket").exists());
    // An old request file, left behind by an interrupted command, has no effect.
    let request = std::fs::File::create(data.join("open-root-socket")).unwrap();
    let long_ago = std::time::SystemTime::now() - std::time::Duration::from_secs(3600);
    request.set_modified(long_ago).unwrap();
    let log = auth_server.server.log();
    let printed = "removed an expired request for the recovery socket";
    assert!(
        log.wait_after(0, printed, holdfast_harness::PATIENCE)
            .is_some()
    );
    // The command fails if no server uses the directory.
    let nowhere = tempfile::tempdir().unwrap();
    let folder = nowhere.path().to_str().unwrap();
    assert!(!run(&["recover", "root", "--data-dir", folder]).await.0);
}
