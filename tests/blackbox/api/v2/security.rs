//! Identities, permissions and limits of the v2 API.

use super::action_and_key;
use super::client::{V2, options};
use holdfast_harness::{
    AuthServer, Kind, ROOT_PASSWORD, Server, ServerOptions, holdfast_only, http_get, password_of,
};
use serde_json::Value;

const UNAUTHORIZED: (u16, u64) = (401, 110);

/// A server with the user `app`, who may use `/app`. Also returns a client without identity.
async fn with_user(options: ServerOptions) -> (AuthServer, V2, V2) {
    let auth_server = AuthServer::start_with(options).await;
    let permission = (Kind::Readwrite, "/v2/keys/app/", "/v2/keys/app0");
    auth_server.add_user("app", &[permission]).await;
    let anonymous = V2::of(&auth_server.server);
    let app = anonymous.user("app", &password_of("app"));
    (auth_server, anonymous, app)
}

#[tokio::test]
async fn a_user_reaches_only_the_nodes_of_its_permissions() {
    holdfast_only!();
    let (auth_server, anonymous, app) = with_user(options()).await;
    let root = anonymous.user("root", ROOT_PASSWORD);
    assert_eq!(root.put("/apple", "value=secret").await.status, 201);
    assert_eq!(app.put("/app/a/b", "value=1&ttl=1000").await.status, 201);
    assert_eq!(app.get("/app?recursive=true").await.status, 200);
    let strangers = [
        anonymous.clone(),
        anonymous.user("app", "wrong"),
        anonymous.user("nobody", "wrong"),
        anonymous.with("Authorization", "Basic !"),
        anonymous.with("Authorization", "Bearer x"),
    ];
    let attempts = strangers.iter().map(|v2| (v2, "/app/a/b"));
    let others = [
        "/apple",
        "/app/../apple",
        "/app/%2e%2e/apple",
        "/missing/a",
        "/",
    ];
    for (v2, key) in attempts.chain(others.map(|key| (&app, key))) {
        for (method, query) in [
            ("GET", "recursive=true"),
            ("GET", "wait=true&waitIndex=1&recursive=true"),
            ("PUT", "prevValue=guess&ttl=1000"),
            ("POST", "ttl=1000"),
            ("DELETE", "prevValue=guess"),
        ] {
            let response = v2
                .request(method, &format!("/v2/keys{key}?{query}"), "")
                .await;
            assert_eq!(response.error(), UNAUTHORIZED, "{method} {key}?{query}");
            assert_eq!(response.json["index"], 0);
        }
    }
    assert_eq!(
        anonymous.request("GET", "/v2/members", "").await.status,
        401
    );
    let token = auth_server
        .root
        .authenticate("app", &password_of("app"))
        .await
        .unwrap();
    let by_token = anonymous.with("Authorization", &format!("Bearer {token}"));
    assert_eq!(by_token.delete("/app?recursive=true").await.status, 200);
}

/// How many logins the server has begun.
async fn logins(server: &Server) -> u64 {
    let metrics = http_get(server.port(), "/metrics").await.body;
    let line = metrics.lines().find(|line| {
        line.starts_with("grpc_server_started_total") && line.contains("\"Authenticate\"")
    });
    line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn a_connection_logs_in_once_and_each_request_needs_the_current_password() {
    holdfast_only!();
    // In this profile, the metrics need no credentials.
    let options = ServerOptions::etcd().flag("--enable-v2");
    let (auth_server, anonymous, app) = with_user(options).await;
    let before = logins(&auth_server.server).await;
    let mut connection = app.open("PUT", "/v2/keys/app", "value=1").await;
    connection.response().await;
    let mut status = async |v2: &V2| {
        v2.send(&mut connection, "GET", "/v2/keys/app", "").await;
        connection.response().await.status
    };
    assert_eq!((status(&app).await, status(&app).await), (200, 200));
    assert_eq!(logins(&auth_server.server).await, before + 1);
    assert_eq!(status(&anonymous).await, 401);
    assert_eq!(status(&anonymous.user("app", "wrong")).await, 401);
    // A new role invalidates the user's tokens, and not its password.
    auth_server.root.role_add("more").await.unwrap();
    auth_server
        .root
        .user_grant_role("app", "more")
        .await
        .unwrap();
    assert_eq!(status(&app).await, 200);
    auth_server
        .root
        .change_password("app", "a new: long password")
        .await
        .unwrap();
    assert_eq!(status(&app).await, 401);
    assert_eq!(
        status(&anonymous.user("app", "a new: long password")).await,
        200
    );
}

#[tokio::test]
async fn guessed_passwords_are_delayed() {
    holdfast_only!();
    let (_guarded, anonymous, _) = with_user(options()).await;
    for guess in 0..20 {
        match anonymous
            .user("app", &guess.to_string())
            .get("/app")
            .await
            .error()
        {
            (429, 300) => return,
            error => assert_eq!(error, UNAUTHORIZED),
        }
    }
    panic!("20 guesses were answered");
}

#[tokio::test]
async fn a_wait_ends_with_its_permission_and_shows_no_directory_above_it() {
    holdfast_only!();
    let auth_server = AuthServer::start_with(options()).await;
    auth_server
        .add_user("app", &[(Kind::Read, "/v2/keys/d/k/", "/v2/keys/d/k0")])
        .await;
    let root = V2::of(&auth_server.server).user("root", ROOT_PASSWORD);
    let app = root.user("app", &password_of("app"));
    root.put("/d/k", "value=1").await;
    assert_eq!(app.put("/d/k", "value=2").await.error(), UNAUTHORIZED);
    let mut wait = app.wait("/d/k?wait=true&stream=true").await;
    root.delete("/d?recursive=true").await;
    assert_eq!(action_and_key(&wait.event().await), ("delete", "/d/k"));
    auth_server.root.role_set("app", &[]).await;
    root.put("/d/k", "value=secret").await;
    assert_eq!(wait.event().await, Value::Null);
}

#[tokio::test]
async fn web_pages_of_other_origins_and_hosts_cannot_write() {
    holdfast_only!();
    let flags = [
        "--profile=strict",
        "--initial-auth=false",
        "--allow-plaintext",
        "--cors=http://ours.example:80",
    ];
    let server = Server::start_with(flags.into_iter().fold(
        ServerOptions::etcd().flag("--enable-v2"),
        |options, flag| options.flag(flag),
    ));
    let v2 = V2::of(&server);
    assert_eq!(
        v2.with("Host", "evil.example").put("/a", "").await.status,
        421
    );
    let form = v2.with("Origin", "http://evil.example");
    assert_eq!(
        form.request("POST", "/v2/keys/a", "value=1").await.status,
        403
    );
    let ours = v2.with("Origin", "http://ours.example:80").get("/").await;
    assert_eq!(
        ours.headers["access-control-allow-origin"],
        "http://ours.example:80"
    );
    assert_eq!(ours.json["node"]["nodes"], Value::Null);
}

#[tokio::test]
async fn oversized_requests_are_refused() {
    holdfast_only!();
    let server = Server::start_with(options().without_users());
    let v2 = V2::of(&server);
    // Limits apply to the depth, length and encoding of a path, the fields of a form, the TTL and
    // the value. A refused request leaves no lease.
    assert_eq!(v2.put(&"/a".repeat(32), "ttl=1000").await.status, 201);
    assert_eq!(v2.put(&"/b".repeat(33), "").await.error(), (400, 209));
    assert_eq!(
        v2.put(&format!("/{}", "b".repeat(4096)), "").await.error(),
        (400, 209)
    );
    assert_eq!(v2.put("/%FF", "").await.error(), (400, 209));
    assert_eq!(
        v2.put("/b", &"a&".repeat(100_000)).await.error(),
        (400, 210)
    );
    assert_eq!(
        v2.put("/b", "ttl=18446744073709551615").await.error(),
        (400, 202)
    );
    let long = format!("ttl=1000&value={}", "x".repeat(1_600_000));
    assert_eq!(v2.put("/b", &long).await.error(), (400, 209));
    assert_eq!(super::lease_count(&server).await, 1);
    // Without users, etcd ignores a password, too.
    assert_eq!(v2.user("any", "thing").get("/a").await.status, 200);
}
