//! What web pages can do: `Origin`, CORS and `Host`, with the requests that browsers send.

use super::{
    client::{Client, Transport},
    key, pair,
    paths::rows,
    start_with, watch,
};
use holdfast_harness::{HttpResponse, ServerOptions, holdfast_only, security::Site};

/// Profile `strict` on a plaintext port without authentication, so that only the checks of
/// `Origin` and `Host` protect it.
pub(crate) const OPEN_STRICT: [&str; 2] = ["--profile=strict", "--initial-auth=false"];

const ALLOW_ORIGIN: &str = "access-control-allow-origin";
const GOOD: &str = "https://good.example:8443";
/// Origins that must not pass for [`GOOD`].
const FOREIGN: [&str; 8] = [
    "https://evil.example",
    "http://good.example:8443",
    "https://good.example",
    "https://good.example:84430",
    "https://good.example.evil.example:8443",
    "https://good.example:8443.evil.example",
    "https://good.example:8443, https://evil.example",
    "null",
];

fn has_cors(response: &HttpResponse) -> bool {
    let mut names = response.headers.iter().map(|(name, _)| name);
    names.any(|name| name.starts_with("access-control-"))
}

/// Sends the CORS request with which a browser asks whether it may post with a token.
async fn preflight(client: &Client) -> HttpResponse {
    let asking = client.header("Access-Control-Request-Method", "POST");
    let asking = asking.header("Access-Control-Request-Headers", "authorization");
    asking.request("OPTIONS", "kv/put", "").await
}

#[tokio::test]
async fn profile_etcd_permits_every_origin_by_default() {
    let (_server, client) = start_with(ServerOptions::etcd(), &[]);
    for client in [
        client.versions(),
        client.header("Origin", FOREIGN[0]).versions(),
    ]
    .concat()
    {
        for response in [
            client.post("kv/put", &pair("a", "1")).await,
            client.post("kv/put", "{}").await,
            client.post("nope", "{}").await,
            client.head("watch", &watch("a")).await,
            preflight(&client).await,
        ] {
            assert_eq!(response.header(ALLOW_ORIGIN), Some("*"), "{response:?}");
            let methods = response.header("access-control-allow-methods");
            assert_eq!(methods, Some("POST, GET, OPTIONS, PUT, DELETE"));
            let headers = response.header("access-control-allow-headers");
            assert_eq!(headers, Some("accept, content-type, authorization"));
        }
    }
}

#[tokio::test]
async fn profile_etcd_executes_the_requests_of_origins_that_are_not_listed() {
    let (_server, client) = start_with(ServerOptions::etcd(), &[&format!("--cors={GOOD}")]);
    let response = client
        .header("Origin", GOOD)
        .post("kv/range", &key("a"))
        .await;
    assert_eq!(response.header(ALLOW_ORIGIN), Some(GOOD));
    for origin in FOREIGN {
        let client = client.header("Origin", origin);
        let response = client.post("kv/put", &pair("a", "1")).await;
        assert!(
            response.status == 200 && !has_cors(&response),
            "{response:?}"
        );
        client.over(Transport::WebSocket).watching("a").await;
    }
}

#[tokio::test]
async fn profile_etcd_serves_only_the_hosts_of_its_whitelist() {
    let (server, client) = start_with(ServerOptions::etcd(), &["--host-whitelist=good.example"]);
    for client in client.streaming() {
        for host in ["evil.example", "127.0.0.1", "good.example.evil.example"] {
            let response = client.host(host).head("kv/put", &pair("a", "1")).await;
            assert_eq!(response.status, 421, "{:?} {host}", client.transport);
        }
        client.host("good.example:1").watching("a").await;
    }
    assert_eq!(server.raw().await.revision().await, 1);
}

/// "Own" services are those that etcd does not have. For them, `--cors=*` is not enough.
#[tokio::test]
async fn own_services_serve_only_pages_whose_origin_is_named() {
    holdfast_only!();
    for (cors, status) in [("*", 403), (GOOD, 200)] {
        let (_server, client) = start_with(ServerOptions::etcd(), &[&format!("--cors={cors}")]);
        client.ok("tenant/list", "{}").await;
        let page = client.header("Origin", GOOD);
        assert_eq!(page.post("tenant/list", "{}").await.status, status);
        for page in client.header("Origin", FOREIGN[0]).streaming() {
            for row in rows().iter().filter(|row| row.is_own()) {
                let response = page.head(row.path, row.body).await;
                assert_eq!(response.status, 403, "{:?} {}", page.transport, row.path);
            }
        }
    }
}

/// Checks that no path, on no transport, does anything for this client.
async fn assert_all_paths_return(status: u16, client: &Client) {
    for client in client.streaming() {
        for row in rows() {
            for prefix in ["/v3/", "/v3beta/"] {
                let response = client
                    .head(&format!("{prefix}{}", row.path), row.body)
                    .await;
                assert_eq!(
                    response.status, status,
                    "{:?} {}",
                    client.transport, row.path
                );
                assert!(!has_cors(&response), "{response:?}");
            }
        }
    }
}

#[tokio::test]
async fn cve_2018_1098_profile_strict_executes_nothing_for_a_web_page() {
    holdfast_only!();
    let (server, client) = start_with(ServerOptions::etcd(), &OPEN_STRICT);
    assert!(!has_cors(&client.post("kv/range", &key("a")).await));
    assert_all_paths_return(403, &client.header("Origin", FOREIGN[0])).await;
    for origin in FOREIGN.into_iter().chain(["", "*", &server.endpoint()]) {
        let page = client.header("Origin", origin);
        assert!(!has_cors(&preflight(&page).await), "{origin}");
        // These types need no preflight.
        for kind in [
            "text/plain",
            "application/x-www-form-urlencoded",
            "multipart/form-data",
        ] {
            for client in page.header("Content-Type", kind).streaming() {
                let response = client.head("kv/put", &pair("a", "1")).await;
                assert_eq!(
                    response.status, 403,
                    "{:?} {origin} {kind}",
                    client.transport
                );
            }
        }
    }
    // A link or an image has no `Origin`, and is a GET.
    let linked = client.request("GET", "kv/put?key=YQ==", "").await;
    assert_eq!(linked.status, 501);
    assert_eq!(server.raw().await.revision().await, 1);
}

#[tokio::test]
async fn profile_strict_serves_exactly_the_listed_origins() {
    holdfast_only!();
    let (server, client) = start_with(
        ServerOptions::etcd(),
        &[&OPEN_STRICT[..], &[&format!("--cors={GOOD}")]].concat(),
    );
    let good = client.header("Origin", GOOD);
    let mut pages: Vec<_> = FOREIGN.map(|origin| client.header("Origin", origin)).into();
    // Two `Origin` headers are refused in either order.
    pages.push(good.header("Origin", FOREIGN[0]));
    pages.push(client.header("Origin", FOREIGN[0]).header("Origin", GOOD));
    for client in pages.iter().flat_map(Client::streaming) {
        assert_eq!(client.head("kv/put", &pair("a", "1")).await.status, 403);
    }
    assert_eq!(server.raw().await.revision().await, 1);
    for client in good.transports() {
        client.ok("kv/put", &pair("a", "1")).await;
    }
    for response in [
        preflight(&good).await,
        good.post("kv/range", &key("a")).await,
    ] {
        assert_eq!(
            (response.status, response.header(ALLOW_ORIGIN)),
            (200, Some(GOOD))
        );
        assert_eq!(response.header("vary"), Some("Origin"));
    }
}

/// A browser shows its client certificate for every page that makes it connect.
#[tokio::test]
async fn with_all_origins_permitted_a_page_cannot_use_the_browsers_certificate() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.strict(&["--cors=*"]);
    let root = tls_server.root().await;
    root.change_password("root", "a long password")
        .await
        .unwrap();
    let token = root.authenticate("root", "a long password").await.unwrap();
    let program = Client::tls(&site, tls_server.port, &site.client("root"));
    let page = program.header("Origin", FOREIGN[0]);
    // A request with an `Origin` needs a valid token. An empty or invalid token must not make the
    // server fall back to the certificate.
    let mut pages = vec![page.clone(), page.header("Grpc-Metadata-Token", "")];
    pages.extend(["", "Bearer", "Bearer ", "garbage"].map(|token| page.token(token)));
    pages.push(page.header("Cookie", "token="));
    for client in pages.iter().flat_map(Client::transports) {
        let mut stream = client.open("kv/put", &pair("a", "1")).await;
        let _ = holdfast_harness::soon("an answer", stream.receiver.piece()).await;
        assert_eq!(root.revision().await, 1, "{:?}", client.transport);
    }
    let grpc = root.with_metadata(&[("origin", FOREIGN[0])]);
    grpc.put(holdfast_harness::wire::put("a", "1"))
        .await
        .unwrap_err();
    for client in [program.transports(), page.token(&token).transports()].concat() {
        client.ok("kv/put", &pair("a", "1")).await;
    }
}

#[tokio::test]
async fn cve_2018_1099_profile_strict_serves_only_its_own_host_names_in_plaintext() {
    holdfast_only!();
    let advertised = "--advertise-client-urls=http://store.example:2379";
    let (server, client) = start_with(
        ServerOptions::etcd(),
        &[&OPEN_STRICT[..], &[advertised]].concat(),
    );
    assert_all_paths_return(421, &client.host("evil.example:2379")).await;
    for host in [
        "127.0.0.1.evil.example",
        "localhost.evil.example",
        "store.example.evil.example",
        "evil.store.example",
        "evillocalhost",
    ] {
        let claiming = client.host(host).header("X-Forwarded-Host", "localhost");
        for client in claiming.streaming() {
            let response = client.head("kv/put", &pair("a", "1")).await;
            assert_eq!(response.status, 421, "{:?} {host}", client.transport);
        }
    }
    for client in [client.host(""), client.header("Host", "evil.example")] {
        let status = client.post("kv/put", &pair("a", "1")).await.status;
        assert!([400, 421].contains(&status), "{status}");
    }
    assert_eq!(server.raw().await.revision().await, 1);
    // `localhost`, IP addresses and the advertised name are served.
    for host in [
        "localhost",
        "localhost:1",
        "10.1.2.3:2379",
        "[::1]:2379",
        "store.example",
    ] {
        for client in client.host(host).transports() {
            client.ok("kv/range", &key("a")).await;
        }
    }

    // The whitelist permits another name.
    let (_server, client) = start_with(
        ServerOptions::etcd(),
        &[&OPEN_STRICT[..], &["--host-whitelist=proxy.example"]].concat(),
    );
    client
        .host("proxy.example:80")
        .ok("kv/range", &key("a"))
        .await;
    assert_eq!(
        client
            .host("evil.example")
            .post("kv/range", &key("a"))
            .await
            .status,
        421
    );
}
