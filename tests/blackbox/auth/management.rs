//! Administration of users, roles and permissions: RPCs, errors and auth revisions
//! (docs/internals/etcd-behaviour.md §3.13).

use bytes::Bytes;
use holdfast_harness::{
    AuthServer, Kind, ROOT_PASSWORD, Server, ServerOptions, holdfast_only, refused,
    wire::{b, put, revision},
};
use holdfast_proto::{authpb, etcdserverpb as pb};
use tonic::{Code, Status};

/// Asserts the error `FailedPrecondition`.
#[track_caller]
pub(super) fn failed_precondition<T: std::fmt::Debug>(response: Result<T, Status>, text: &str) {
    refused(
        response,
        Code::FailedPrecondition,
        &format!("etcdserver: {text}"),
    );
}

/// Asserts the error `InvalidArgument`.
#[track_caller]
pub(super) fn invalid_argument<T: std::fmt::Debug>(response: Result<T, Status>, text: &str) {
    refused(
        response,
        Code::InvalidArgument,
        &format!("etcdserver: {text}"),
    );
}

/// Permissions as text: `READ a..b`.
pub(super) fn texts(permissions: &[authpb::Permission]) -> Vec<String> {
    let text = |permission: &authpb::Permission| {
        let kind = permission.perm_type().as_str_name();
        let key = String::from_utf8_lossy(&permission.key).into_owned();
        let end = String::from_utf8_lossy(&permission.range_end).into_owned();
        match end.as_str() {
            "" => format!("{kind} {key}"),
            end => format!("{kind} {key}..{end}"),
        }
    };
    permissions.iter().map(text).collect()
}

/// A server with authentication disabled.
pub(super) fn server_without_auth() -> Server {
    Server::start_with(AuthServer::options(ServerOptions::new().without_users()))
}

#[tokio::test]
async fn every_change_raises_the_auth_revision_by_one_and_nothing_else_does() {
    let server = Server::start_with(AuthServer::options(ServerOptions::etcd()));
    let raw = server.raw().await;
    let nobody = raw.anonymous();
    let mut expected = 1;
    // Runs a call and checks the auth revision. With `+`, the call succeeds and raises the
    // revision. With `=`, it succeeds and keeps the revision. With `!`, it fails and keeps the
    // revision.
    macro_rules! step {
        (+ $call:expr) => {
            expected += 1;
            step!(= $call);
        };
        (= $call:expr) => {
            $call.await.unwrap();
            assert_eq!(nobody.auth_revision().await, expected, stringify!($call));
        };
        (! $call:expr) => {
            $call.await.unwrap_err();
            assert_eq!(nobody.auth_revision().await, expected, stringify!($call));
        };
    }
    step!(+ raw.user_add("root", ROOT_PASSWORD));
    step!(!raw.user_add("root", ROOT_PASSWORD));
    step!(+ raw.user_add("u", "a long password"));
    step!(+ raw.user_add_without_password("w"));
    step!(= raw.user_get("u"));
    step!(= raw.user_list());
    step!(+ raw.change_password("u", "another long password"));
    step!(!raw.change_password("nobody", "another long password"));
    step!(+ raw.role_add("r"));
    step!(!raw.role_add("r"));
    step!(!raw.role_add(""));
    step!(+ raw.role_grant("r", (Kind::Read, "a", "")));
    step!(+ raw.role_grant("r", (Kind::Write, "a", "")));
    step!(!raw.role_grant("nobody", (Kind::Write, "a", "")));
    step!(+ raw.role_revoke("r", "a", ""));
    step!(!raw.role_revoke("r", "a", ""));
    step!(= raw.role_get("r"));
    step!(= raw.role_list());
    step!(+ raw.user_grant_role("u", "r"));
    step!(= raw.user_grant_role("u", "r"));
    step!(!raw.user_grant_role("u", "nobody"));
    step!(+ raw.user_revoke_role("u", "r"));
    step!(!raw.user_revoke_role("u", "r"));
    step!(+ raw.user_grant_role("root", "root"));
    step!(= raw.user_grant_role("root", "root"));
    step!(= raw.put(put("a", "1")));
    step!(= raw.enable_auth());
    let raw = raw.login("root", ROOT_PASSWORD).await.unwrap();
    step!(= raw.authenticate("u", "another long password"));
    step!(= raw.enable_auth());
    step!(!raw.user_delete("root"));
    step!(!raw.user_revoke_role("root", "root"));
    step!(+ raw.user_delete("w"));
    step!(!raw.user_delete("w"));
    step!(+ raw.role_delete("r"));
    step!(!raw.role_delete("r"));
    step!(= raw.put(put("a", "1")));
    step!(+ raw.disable_auth());
    // Authentication is already disabled.
    step!(= raw.disable_auth());
    step!(= raw.enable_auth());
    assert!(nobody.auth_status().await.unwrap().enabled);
}

#[tokio::test]
async fn auth_changes_return_the_store_revision_without_raising_it() {
    let server = server_without_auth();
    let raw = server.raw().await;
    for count in 2..=4 {
        let response = raw.put(put("a", "1")).await.unwrap();
        assert_eq!(revision(&response.header), count);
    }
    let expected = raw.status().await.unwrap().header.unwrap();
    macro_rules! check {
        ($call:expr) => {
            let header = $call.await.unwrap().header.unwrap();
            assert_eq!(header.revision, 4, "{}", stringify!($call));
            assert_eq!(
                (header.cluster_id, header.member_id, header.raft_term),
                (expected.cluster_id, expected.member_id, expected.raft_term),
                "{}",
                stringify!($call)
            );
        };
    }
    let name = || "u".to_owned();
    check!(raw.user_add("root", ROOT_PASSWORD));
    check!(raw.user_grant_role("root", "root"));
    check!(raw.user_add("u", "a long password"));
    check!(raw.role_add("r"));
    check!(raw.role_grant("r", (Kind::Read, "a", "")));
    check!(raw.user_grant_role("u", "r"));
    check!(raw.user_get_call(pb::AuthUserGetRequest { name: name() }));
    check!(raw.user_list_call(pb::AuthUserListRequest {}));
    check!(raw.role_get_call(pb::AuthRoleGetRequest { role: "r".into() }));
    check!(raw.role_list_call(pb::AuthRoleListRequest {}));
    check!(raw.change_password("u", "another long password"));
    // With authentication enabled, Holdfast does not reveal the revision to unauthenticated
    // clients.
    check!(raw.auth_status());
    check!(raw.enable_auth());
    check!(raw.authenticate_call(pb::AuthenticateRequest {
        name: name(),
        password: "another long password".to_owned(),
    }));
    let raw = raw.login("root", ROOT_PASSWORD).await.unwrap();
    check!(raw.user_revoke_role("u", "r"));
    check!(raw.role_revoke("r", "a", ""));
    check!(raw.role_delete("r"));
    check!(raw.user_delete("u"));
    check!(raw.disable_auth());
    assert_eq!(raw.revision().await, 4);
}

#[tokio::test]
async fn invalid_user_calls_return_etcds_errors() {
    let server = server_without_auth();
    let raw = server.raw().await;
    invalid_argument(
        raw.user_add("", "a long password").await,
        "user name is empty",
    );
    invalid_argument(
        raw.user_add_without_password("").await,
        "user name is empty",
    );
    raw.user_add("u", "a long password").await.unwrap();
    failed_precondition(
        raw.user_add("u", "a long password").await,
        "user name already exists",
    );
    failed_precondition(
        raw.user_add_without_password("u").await,
        "user name already exists",
    );
    raw.role_add("r").await.unwrap();
    for name in ["", "nobody", "U"] {
        let missing = "user name not found";
        failed_precondition(raw.user_get(name).await, missing);
        failed_precondition(raw.user_delete(name).await, missing);
        failed_precondition(raw.change_password(name, "a long password").await, missing);
        failed_precondition(raw.user_grant_role(name, "r").await, missing);
        failed_precondition(raw.user_grant_role(name, "nobody").await, missing);
        failed_precondition(raw.user_revoke_role(name, "r").await, missing);
    }
    for role in ["", "nobody", "R"] {
        failed_precondition(raw.user_grant_role("u", role).await, "role name not found");
        failed_precondition(
            raw.user_revoke_role("u", role).await,
            "role is not granted to the user",
        );
    }
    failed_precondition(
        raw.user_revoke_role("u", "r").await,
        "role is not granted to the user",
    );
}

#[tokio::test]
async fn invalid_role_calls_return_etcds_errors() {
    let server = server_without_auth();
    let raw = server.raw().await;
    invalid_argument(raw.role_add("").await, "role name is empty");
    raw.role_add("r").await.unwrap();
    failed_precondition(raw.role_add("r").await, "role name already exists");
    for role in ["", "nobody", "R", "root"] {
        let missing = "role name not found";
        failed_precondition(raw.role_get(role).await, missing);
        failed_precondition(raw.role_delete(role).await, missing);
        failed_precondition(raw.role_grant(role, (Kind::Read, "a", "")).await, missing);
        failed_precondition(raw.role_revoke(role, "a", "").await, missing);
    }
    let nothing = pb::AuthRoleGrantPermissionRequest {
        name: "r".to_owned(),
        perm: None,
    };
    invalid_argument(raw.role_grant_call(nothing).await, "permission not given");
    for (key, end) in [("", ""), ("", "b"), ("", "\0"), ("b", "b"), ("b", "a")] {
        invalid_argument(
            raw.role_grant("r", (Kind::Read, key, end)).await,
            "invalid auth management",
        );
    }
    // An invalid range is rejected before the role is checked.
    invalid_argument(
        raw.role_grant("nobody", (Kind::Read, "b", "a")).await,
        "invalid auth management",
    );
    raw.role_grant("r", (Kind::Read, "a", "c")).await.unwrap();
    for (key, end) in [("a", ""), ("a", "b"), ("a", "\0"), ("", ""), ("b", "c")] {
        failed_precondition(
            raw.role_revoke("r", key, end).await,
            "permission is not granted to the role",
        );
    }
    assert_eq!(texts(&raw.role_get("r").await.unwrap()), ["READ a..c"]);
}

#[tokio::test]
async fn an_unknown_kind_of_permission_is_refused() {
    holdfast_only!();
    let server = Server::start_with(AuthServer::options(ServerOptions::etcd()));
    let raw = server.raw().await;
    raw.role_add("r").await.unwrap();
    for kind in [-1, 3, i32::MAX] {
        let request = pb::AuthRoleGrantPermissionRequest {
            name: "r".to_owned(),
            perm: Some(authpb::Permission {
                perm_type: kind,
                key: b("a"),
                range_end: Bytes::new(),
            }),
        };
        let status = raw.role_grant_call(request).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{kind}: {status:?}");
    }
    assert!(raw.role_get("r").await.unwrap().is_empty());
    assert_eq!(raw.auth_revision().await, 2);
}

#[tokio::test]
async fn names_are_bounded_and_without_control_characters() {
    holdfast_only!();
    let server = server_without_auth();
    let raw = server.raw().await;
    let longest = "n".repeat(256);
    raw.user_add_without_password(&longest).await.unwrap();
    raw.role_add(&longest).await.unwrap();
    raw.user_grant_role(&longest, &longest).await.unwrap();
    raw.user_add_without_password("ünï code 名").await.unwrap();
    for name in [
        "n".repeat(257),
        "a\nb".into(),
        "\0".into(),
        "a\u{7f}".into(),
    ] {
        for status in [
            raw.user_add_without_password(&name).await.unwrap_err(),
            raw.user_add(&name, "a long password").await.unwrap_err(),
            raw.role_add(&name).await.unwrap_err(),
        ] {
            assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
        }
    }
    assert_eq!(raw.user_list().await.unwrap().len(), 2);
    assert_eq!(raw.role_list().await.unwrap(), [longest]);
}

#[tokio::test]
async fn lists_are_in_order_of_names() {
    let server = server_without_auth();
    let raw = server.raw().await;
    for name in ["m", "z", "a", "mm", "B"] {
        raw.user_add_without_password(name).await.unwrap();
        raw.role_add(name).await.unwrap();
    }
    for role in ["z", "B", "m"] {
        raw.user_grant_role("m", role).await.unwrap();
    }
    let expected = ["B", "a", "m", "mm", "z"];
    assert_eq!(raw.user_list().await.unwrap(), expected);
    assert_eq!(raw.role_list().await.unwrap(), expected);
    assert_eq!(raw.user_get("m").await.unwrap(), ["B", "m", "z"]);
    assert!(raw.user_get("a").await.unwrap().is_empty());
}

#[tokio::test]
async fn a_role_lists_its_permissions_in_order_of_keys() {
    let server = server_without_auth();
    let raw = server.raw().await;
    raw.role_add("r").await.unwrap();
    for permission in [
        (Kind::Read, "m", "n"),
        (Kind::Write, "z", ""),
        (Kind::Read, "\0", "\0"),
        (Kind::Readwrite, "a", "\0"),
        (Kind::Read, "b", ""),
    ] {
        raw.role_grant("r", permission).await.unwrap();
    }
    assert_eq!(
        texts(&raw.role_get("r").await.unwrap()),
        [
            "READ \0..\0",
            "READWRITE a..\0",
            "READ b",
            "READ m..n",
            "WRITE z"
        ]
    );
    // Only the permission with exactly this key and range end is revoked.
    raw.role_revoke("r", "m", "n").await.unwrap();
    raw.role_revoke("r", "\0", "\0").await.unwrap();
    assert_eq!(
        texts(&raw.role_get("r").await.unwrap()),
        ["READWRITE a..\0", "READ b", "WRITE z"]
    );
}

#[tokio::test]
async fn a_user_without_password_cannot_log_in() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    root.user_add_without_password("w").await.unwrap();
    // A password sent together with `no_password` is ignored.
    let both = pb::AuthUserAddRequest {
        name: "x".to_owned(),
        password: "a long password".to_owned(),
        options: Some(authpb::UserAddOptions { no_password: true }),
        ..Default::default()
    };
    root.user_add_call(both).await.unwrap();
    for user in ["w", "x"] {
        for password in ["", "a long password", ROOT_PASSWORD] {
            root.authenticate(user, password).await.unwrap_err();
        }
    }
    assert_eq!(root.user_list().await.unwrap(), ["root", "w", "x"]);
}

#[tokio::test]
async fn a_password_hash_from_a_client_is_not_trusted() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    // A bcrypt hash of "somebody else's", as etcd's own API layer would send it.
    let hash = "JDJhJDA0JHhKUWxhbWNtV3kxYjVxWmtzY1VxQ3VVcW14Y0xJSWpyLkxPTWRvYWp0WTVYWGM3QjhScTVL";
    let add = pb::AuthUserAddRequest {
        name: "u".to_owned(),
        password: "a long password".to_owned(),
        hashed_password: hash.to_owned(),
        ..Default::default()
    };
    root.user_add_call(add).await.unwrap();
    root.authenticate("u", "a long password").await.unwrap();
    let change = pb::AuthUserChangePasswordRequest {
        name: "u".to_owned(),
        password: "another long password".to_owned(),
        hashed_password: hash.to_owned(),
    };
    root.change_password_call(change).await.unwrap();
    root.authenticate("u", "another long password")
        .await
        .unwrap();
    for password in ["a long password", "somebody else's", hash, ""] {
        root.authenticate("u", password).await.unwrap_err();
    }
}

#[tokio::test]
async fn concurrent_changes_each_count_once() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    let before = root.auth_revision().await;
    let mut tasks = Vec::new();
    for number in 0..40 {
        let root = root.clone();
        tasks.push(tokio::spawn(async move {
            let role = format!("r{}", number % 20);
            // Only one of two concurrent requests to add the same role succeeds.
            root.role_add(&role).await.is_ok()
        }));
    }
    let mut added = 0;
    for task in tasks {
        added += u64::from(task.await.unwrap());
    }
    assert_eq!(added, 20);
    assert_eq!(root.role_list().await.unwrap().len(), 20);
    assert_eq!(root.auth_revision().await, before + 20);
}
