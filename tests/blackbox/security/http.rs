//! HTTP pages: which are public, who can access the others, and that no other page exists.

use holdfast_doubles::TestLeaf;
use holdfast_harness::security::{Dial, Site, TlsServer, ask};
use holdfast_harness::{
    AuthServer,
    Kind::Readwrite,
    Server, ServerOptions, holdfast_only, password_of,
    wire::{b, get, put, put_leased},
};
use holdfast_proto::etcdserverpb as pb;
use prost::Message;
use std::net::Ipv4Addr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Public pages.
const PUBLIC_PAGES: &[&str] = &[
    "/version",
    "/health",
    "/health?serializable=true",
    "/livez",
    "/livez?verbose",
    "/livez/serializable_read",
    "/readyz",
    "/readyz?verbose",
    "/readyz/data_corruption",
];
/// Pages that need authentication in profile `strict`.
const PROTECTED_PAGES: &[&str] = &["/metrics", "/debug/vars"];

/// The status code of a page for a request with these headers.
async fn status(dial: &Dial, page: &str, headers: &[(&str, &str)]) -> u16 {
    let mut all = vec![("Host", "127.0.0.1")];
    all.extend_from_slice(headers);
    ask(dial, "GET", page, &all).await.unwrap().status
}

/// Checks the status codes of all pages for one caller on one listener. `closed` is the expected
/// code of the non-public pages.
async fn expect(what: &str, dial: &Dial, headers: &[(&str, &str)], closed: u16) {
    for page in PUBLIC_PAGES {
        assert_eq!(status(dial, page, headers).await, 200, "{what}: {page}");
    }
    for page in PROTECTED_PAGES {
        assert_eq!(status(dial, page, headers).await, closed, "{what}: {page}");
    }
}

/// Adds the user `alice`, and returns her token.
async fn with_users(tls_server: &TlsServer<'_>) -> String {
    let root = tls_server.root().await;
    tls_server.add_user(&root, "alice", "a", "").await;
    root.change_password("alice", "a long password")
        .await
        .unwrap();
    root.authenticate("alice", "a long password").await.unwrap()
}

#[tokio::test]
async fn issue_20580_only_the_listed_http_pages_are_public() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.strict(&[]);
    let token = with_users(&tls_server).await;
    let bearer = format!("Bearer {token}");
    let nobody = tls_server.http(Some(&site.nobody()));
    expect("nobody", &nobody, &[], 401).await;
    expect("a bad token", &nobody, &[("token", "garbage")], 401).await;
    expect(
        "a bad token",
        &nobody,
        &[("Authorization", "Bearer garbage")],
        401,
    )
    .await;
    expect(
        "basic",
        &nobody,
        &[("Authorization", "Basic cm9vdDpyb290")],
        401,
    )
    .await;
    expect("a token", &nobody, &[("token", &token)], 200).await;
    expect("a token", &nobody, &[("Authorization", &bearer)], 200).await;
    for (name, closed) in [("mallory", 401), ("alice", 200), ("root", 200)] {
        expect(
            name,
            &tls_server.http(Some(&site.client(name))),
            &[],
            closed,
        )
        .await;
    }
    let root = tls_server.http(Some(&site.client("root")));
    expect("two users", &root, &[("token", &token)], 401).await;
    // The metrics listener accepts any valid certificate, because scrapers have no user.
    for name in ["", "mallory", "alice", "root"] {
        let dial = tls_server.metrics_http(Some(&site.client(name)));
        expect(name, &dial, &[], 200).await;
    }
    // The metrics listener serves no gRPC.
    let tls = site.tls(Some(&site.client("root")), "h2");
    if let Ok(raw) = Dial::tls(tls_server.metrics_port, tls).raw().await {
        raw.range(get("a")).await.unwrap_err();
        raw.auth_status().await.unwrap_err();
    }
}

#[tokio::test]
async fn in_profile_etcd_all_pages_are_public() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.etcd(&["--profile=etcd", "--initial-auth=true"]);
    let token = with_users(&tls_server).await;
    for name in ["", "mallory", "alice", "root"] {
        let dial = tls_server.http(Some(&site.client(name)));
        expect(name, &dial, &[], 200).await;
        expect(name, &dial, &[("token", &token)], 200).await;
    }
}

/// Paths that etcd or other servers use, or that resemble an existing page.
const UNSERVED_PATHS: &[&str] = &[
    "/",
    "/index.html",
    "/v2/keys",
    "/v2/members",
    "/v2/stats/self",
    "/v3alpha/kv/range",
    "/debug",
    "/debug/",
    "/debug/pprof",
    "/debug/pprof/",
    "/debug/pprof/heap",
    "/debug/requests",
    "/debug/events",
    "/config/local/log",
    "/raft",
    "/raft/stream",
    "/raft/snapshot",
    "/members",
    "/leases",
    "/leases/internal",
    "/admin",
    "/metrics/",
    "/metrics/x",
    "/METRICS",
    "//metrics",
    "/./metrics",
    "/livez/../metrics",
    "/livez/%2e%2e/metrics",
    "/%6detrics",
    "/metrics%20",
    "/metrics;x",
    "/debug/vars/",
    "/health/",
    "/version/..",
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.Auth/Authenticate",
];

#[tokio::test]
async fn unlisted_http_paths_are_not_served() {
    holdfast_only!();
    // The server certificate names root. Requests through etcd's gateway once had the identity of
    // the server certificate (CVE-2018-16886).
    let site = Site::with_server(&TestLeaf {
        common_name: "root".to_owned(),
        client_auth: true,
        ..TestLeaf::server(&["localhost", "127.0.0.1"])
    });
    let tls_server = site.strict(&[]);
    let token = with_users(&tls_server).await;
    let root = tls_server.root().await;
    root.put(put("a", "before")).await.unwrap();
    for (who, dial) in [
        ("nobody", tls_server.http(Some(&site.nobody()))),
        ("root", tls_server.http(Some(&site.client("root")))),
        ("metrics", tls_server.metrics_http(Some(&site.nobody()))),
    ] {
        for path in UNSERVED_PATHS {
            for method in ["GET", "POST", "PUT", "DELETE"] {
                let headers = [("Host", "127.0.0.1"), ("Content-Length", "0")];
                let response = ask(&dial, method, path, &headers).await.unwrap();
                // Paths below a protected page are protected too.
                let nothing = [401, 404].contains(&response.status);
                assert!(nothing, "{who}: {method} {path}: {response:?}");
                assert!(!response.text.contains("etcd_"), "{who}: {method} {path}");
            }
        }
        // Existing pages refuse methods other than reading.
        for page in PUBLIC_PAGES.iter().chain(PROTECTED_PAGES) {
            for method in ["POST", "PUT", "DELETE", "PATCH", "TRACE", "PROPFIND"] {
                let headers = [("Host", "127.0.0.1"), ("Content-Length", "0")];
                let response = ask(&dial, method, page, &headers).await.unwrap();
                assert!(
                    [401, 405].contains(&response.status),
                    "{who}: {method} {page}: {response:?}"
                );
            }
        }
    }
    // The listener for metrics has no gateway, not even for a user.
    let dial = tls_server.metrics_http(Some(&site.nobody()));
    for path in [
        "/v3/kv/range",
        "/v3/auth/user/list",
        "/v3/maintenance/snapshot",
    ] {
        for headers in [
            vec![("Host", "127.0.0.1"), ("Grpc-Metadata-Token", &*token)],
            vec![("Host", "127.0.0.1"), ("Authorization", &*token)],
        ] {
            let response = ask(&dial, "POST", path, &headers).await.unwrap();
            assert_eq!(response.status, 404, "{path}");
        }
    }
    let value = root.range(get("a")).await.unwrap().kvs[0].value.clone();
    assert_eq!(value, "before");
}

/// A plaintext server on the loopback interface, as used for first tests. A browser can reach it.
fn plaintext(flags: &[&str]) -> (Server, Dial) {
    let options = flags
        .iter()
        .fold(ServerOptions::etcd(), |options, flag| options.flag(*flag));
    let server = Server::start_with(options);
    let dial = Dial::plain(server.port());
    (server, dial)
}

#[tokio::test]
async fn cve_2018_1099_a_request_for_another_host_is_refused() {
    holdfast_only!();
    let (_server, dial) = plaintext(&["--host-whitelist=127.0.0.1,localhost"]);
    let pages: Vec<_> = PUBLIC_PAGES
        .iter()
        .chain(PROTECTED_PAGES)
        .chain(UNSERVED_PATHS)
        .collect();
    for page in &pages {
        for host in [
            "evil.example",
            "evil.example:2379",
            "127.0.0.1.evil.example",
            "localhost.evil.example",
            "evil.example#127.0.0.1",
            "2130706433",
            "",
        ] {
            let response = ask(&dial, "GET", page, &[("Host", host)]).await.unwrap();
            assert!(
                [400, 421].contains(&response.status),
                "{page} of {host:?}: {response:?}"
            );
            assert!(
                !response.text.contains("etcd"),
                "{page} of {host:?}: {response:?}"
            );
        }
    }
    // A missing or repeated `Host`, and proxy headers that name a permitted host.
    for headers in [
        &[][..],
        &[("Host", "127.0.0.1"), ("Host", "evil.example")],
        &[("Host", "evil.example"), ("Host", "127.0.0.1")],
        &[("X-Forwarded-Host", "127.0.0.1"), ("Host", "evil.example")],
        &[("Forwarded", "host=127.0.0.1"), ("Host", "evil.example")],
    ] {
        let response = ask(&dial, "GET", "/version", headers).await.unwrap();
        assert!(
            [400, 421].contains(&response.status),
            "{headers:?}: {response:?}"
        );
    }
    // An absolute URL names another host than the header does.
    for target in [
        "http://evil.example/version",
        "http://evil.example:1/metrics",
    ] {
        let response = ask(&dial, "GET", target, &[("Host", "127.0.0.1")])
            .await
            .unwrap();
        assert!(
            [400, 421].contains(&response.status),
            "{target}: {response:?}"
        );
    }
    for host in ["127.0.0.1", "localhost", "localhost:2379", "127.0.0.1:1"] {
        let response = ask(&dial, "GET", "/version", &[("Host", host)])
            .await
            .unwrap();
        assert_eq!(response.status, 200, "{host}: {response:?}");
    }
}

#[tokio::test]
async fn cve_2018_1098_only_named_origins_may_read_a_response() {
    holdfast_only!();
    let (_server, dial) = plaintext(&["--cors=https://good.example"]);
    let allow = "access-control-allow-origin";
    for page in PUBLIC_PAGES.iter().chain(PROTECTED_PAGES) {
        for method in ["GET", "OPTIONS"] {
            for origin in [
                "https://evil.example",
                "http://good.example",
                "https://good.example.evil.example",
                "https://good.example:8443",
                "null",
                "",
            ] {
                let headers = [
                    ("Host", "127.0.0.1"),
                    ("Origin", origin),
                    ("Access-Control-Request-Method", "POST"),
                    ("Access-Control-Request-Headers", "content-type"),
                ];
                let response = ask(&dial, method, page, &headers).await.unwrap();
                assert_eq!(
                    response.header(allow),
                    None,
                    "{page} for {origin}: {response:?}"
                );
            }
            let headers = [("Host", "127.0.0.1"), ("Origin", "https://good.example")];
            let response = ask(&dial, method, page, &headers).await.unwrap();
            assert_eq!(
                response.header(allow),
                Some("https://good.example"),
                "{response:?}"
            );
            assert_eq!(response.header("vary"), Some("Origin"));
        }
    }
}

/// Browsers support HTTP/2 only with TLS, so a web page can send only HTTP/1.1 to a plaintext port.
/// With DNS rebinding, it can use any content type.
#[tokio::test]
async fn cve_2018_1098_and_1099_a_browser_cannot_make_a_call() {
    holdfast_only!();
    for flags in [
        vec![],
        vec!["--host-whitelist=127.0.0.1", "--cors=https://good.example"],
    ] {
        let (server, dial) = plaintext(&flags);
        let raw = server.raw().await;
        raw.put(put("a", "before")).await.unwrap();
        let message = put("a", "by a browser").encode_to_vec();
        let mut body = vec![0];
        body.extend((message.len() as u32).to_be_bytes());
        body.extend(message);
        for kind in [
            "application/grpc",
            "application/grpc+proto",
            "application/grpc-web",
            "application/grpc-web+proto",
            "application/grpc-web-text",
            "application/json",
            "text/plain",
        ] {
            let head = format!(
                "POST /etcdserverpb.KV/Put HTTP/1.1\r\nHost: evil.example:{}\r\nOrigin: http://evil.example\r\n\
                 Content-Type: {kind}\r\nTE: trailers\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
                server.port(),
                body.len()
            );
            let mut io = dial.open().await.unwrap();
            io.write_all(&[head.as_bytes(), &body].concat())
                .await
                .unwrap();
            let mut response = Vec::new();
            let _ = io.read_to_end(&mut response).await;
            let value = raw.range(get("a")).await.unwrap().kvs[0].value.clone();
            let response = String::from_utf8_lossy(&response);
            assert_eq!(
                value, "before",
                "{kind} with {flags:?} was carried out: {response}"
            );
        }
    }
}

#[tokio::test]
async fn no_page_reveals_keys_values_or_names() {
    holdfast_only!();
    /// A word that the test puts into keys, values, names and passwords, and then searches for.
    const MARK: &str = "zanzibar";
    let auth_server =
        AuthServer::start_with(ServerOptions::new().flag("--metrics=extensive")).await;
    let root = &auth_server.root;
    let name = format!("user-{MARK}");
    let user = auth_server
        .user(&name, &[(Readwrite, MARK, "zanzibas")])
        .await;
    let lease = user
        .grant(pb::LeaseGrantRequest {
            ttl: 100,
            id: 7_777_777_777,
        })
        .await
        .unwrap();
    user.put(put_leased(MARK, &format!("value-{MARK}"), lease.id))
        .await
        .unwrap();
    user.range(get(MARK)).await.unwrap();
    user.range(get("elsewhere")).await.unwrap_err();
    auth_server
        .anonymous()
        .authenticate(&name, &format!("wrong-{MARK}"))
        .await
        .unwrap_err();
    auth_server
        .anonymous()
        .authenticate(&format!("nobody-{MARK}"), "x")
        .await
        .unwrap_err();
    root.user_add(&format!("other-{MARK}"), &format!("password-{MARK}"))
        .await
        .unwrap();
    root.with_metadata(&[("token", MARK), ("client-api-version", MARK)])
        .range(get("a"))
        .await
        .unwrap_err();
    let token = auth_server
        .anonymous()
        .authenticate(&name, &password_of(&name))
        .await
        .unwrap();
    for page in PUBLIC_PAGES
        .iter()
        .chain(PROTECTED_PAGES)
        .chain(UNSERVED_PATHS)
    {
        for headers in [
            vec![("Host", "127.0.0.1")],
            vec![("Host", "127.0.0.1"), ("token", &*token)],
        ] {
            let dial = Dial::plain(auth_server.server.port());
            let response = ask(&dial, "GET", page, &headers).await.unwrap();
            // As in etcd, requests are counted by the API version that the client reports.
            let text: Vec<_> = response
                .text
                .lines()
                .filter(|line| line.contains(MARK))
                .collect();
            let leaks = text.iter().any(|line| !line.contains("client_api_version"));
            assert!(!leaks, "{page}: {text:#?}");
            assert!(
                !response.text.contains("7777777777") && !response.text.contains(&token),
                "{page}"
            );
        }
    }
}

#[tokio::test]
async fn invalid_utf_8_reaches_no_metric() {
    holdfast_only!();
    let auth_server = AuthServer::etcd().await;
    let raw = auth_server.anonymous();
    for text in ["a\"} 1", "x\\", "{le=\"1\"}", &"v".repeat(5_000)] {
        let _ = raw
            .with_metadata(&[("client-api-version", text)])
            .auth_status()
            .await;
        let _ = raw.authenticate(text, text).await;
    }
    // Invalid requests that a client library would not send.
    let port = auth_server.server.port();
    for line in [
        &b"client-api-version: \xff\xfe\x80"[..],
        b"client-api-version: 3.6\"} 1\\n",
        b"token: \xff\xff",
        b"user-agent: \xc3\x28",
    ] {
        for kind in ["application/grpc", "text/plain"] {
            let mut io = tokio::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port))
                .await
                .unwrap();
            let head = format!(
                "POST /etcdserverpb.KV/Range HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: {kind}\r\nConnection: close\r\n"
            );
            io.write_all(&[head.as_bytes(), line, b"\r\n\r\n"].concat())
                .await
                .unwrap();
            let mut rest = Vec::new();
            let _ = io.read_to_end(&mut rest).await;
        }
    }
    let odd = b("k\u{0}\u{7f}\n");
    auth_server
        .root
        .put(pb::PutRequest {
            key: odd,
            ..put("", "v")
        })
        .await
        .unwrap();
    let response = ask(
        &Dial::plain(port),
        "GET",
        "/metrics",
        &[("Host", "127.0.0.1")],
    )
    .await
    .unwrap();
    assert!(!response.text.contains('\u{fffd}'), "the page is UTF-8");
    // Every line is still a comment or a well-formed sample.
    for line in response.body().lines() {
        let good = line.starts_with('#')
            || line.rsplit_once(' ').is_some_and(|(series, value)| {
                let named = series.starts_with(|first: char| first.is_ascii_alphabetic());
                let closed = !series.contains('{') || series.ends_with('}');
                named && closed && value.parse::<f64>().is_ok()
            });
        assert!(good, "{line:?}");
    }
}
