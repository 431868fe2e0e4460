//! Certificates that must be rejected on every listener, and certificates that identify users.

use holdfast_certs::Issued;
use holdfast_doubles::{TestCa, TestCrl, TestLeaf};
use holdfast_harness::security::{self, Dial, Site, TlsServer, dial};
use holdfast_harness::{
    PATIENCE, Raw, RawWatch, Server, ServerOptions, eventually, holdfast_only, require_program,
    soon, watch_key, watch_prefix, wire::put,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    time::{Duration, SystemTime},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// Checks that the certificate is rejected on both listeners, for HTTP/1.1 and gRPC, and that the
/// server logs this reason.
async fn refused_everywhere(tls_server: &TlsServer<'_>, shown: &Issued, reason: &str) {
    let shown = Some(shown);
    let before = tls_server.failed_handshakes("certificate").await;
    let mark = tls_server.server.log().len();
    for (listener, dial) in [
        ("clients", tls_server.http(shown)),
        ("metrics", tls_server.metrics_http(shown)),
    ] {
        for page in ["/version", "/health", "/metrics"] {
            let refused = security::get(&dial, page).await;
            let refused = refused.expect_err(listener);
            assert!(refused.contains("alert"), "{listener}: {refused}");
        }
    }
    // With TLS 1.3, the rejection may arrive after the handshake has completed on the client.
    if let Ok(raw) = tls_server.try_raw(shown).await {
        raw.auth_status().await.expect_err("gRPC");
    }
    let counted = tls_server.failed_handshakes("certificate").await - before;
    // Three pages on each of two listeners, and one gRPC connection.
    assert_eq!(counted, 7.0, "refused certificates");
    let lines = tls_server.server.log().lines();
    let logged = lines[mark..]
        .iter()
        .filter(|line| line.contains("client certificate refused"));
    // If there are many errors per second, only some are logged.
    for line in logged {
        assert!(line.contains(reason), "not for {reason:?}: {line}");
    }
}

/// Checks that the certificate is accepted on both listeners.
async fn accepted_everywhere(tls_server: &TlsServer<'_>, shown: &Issued) {
    for dial in [
        tls_server.http(Some(shown)),
        tls_server.metrics_http(Some(shown)),
    ] {
        assert_eq!(security::get(&dial, "/version").await.unwrap().status, 200);
    }
    tls_server.raw(shown).await.auth_status().await.unwrap();
}

/// Checks that a server with profile `strict` rejects the certificate from `make` and continues to
/// serve others.
async fn refuses(reason: &str, make: impl Fn(&Site) -> Issued) {
    let site = Site::new();
    let tls_server = site.strict(&[]);
    let good = site.client("root");
    accepted_everywhere(&tls_server, &good).await;
    refused_everywhere(&tls_server, &make(&site), reason).await;
    // The log arrives through a pipe, later than the response.
    let logged = tls_server.server.log().wait_after(0, reason, PATIENCE);
    assert!(logged.is_some(), "{reason:?} in the log");
    accepted_everywhere(&tls_server, &good).await;
}

#[tokio::test]
async fn a_client_without_a_certificate_is_refused_on_every_listener() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.strict(&[]);
    for dial in [tls_server.http(None), tls_server.metrics_http(None)] {
        security::get(&dial, "/version").await.unwrap_err();
        security::get(&dial, "/metrics").await.unwrap_err();
    }
    if let Ok(raw) = tls_server.try_raw(None).await {
        raw.auth_status().await.unwrap_err();
    }
    // Plaintext is rejected too.
    for port in [tls_server.port, tls_server.metrics_port] {
        let response = security::get(&Dial::plain(port), "/version").await;
        assert!(response.is_err_and(|text| !text.contains("HTTP")));
    }
}

#[tokio::test]
async fn a_wrong_ca_is_refused_on_every_listener() {
    holdfast_only!();
    let stranger = |_: &Site| {
        let ca = TestCa::new("another CA").unwrap();
        ca.issue(&TestLeaf::client("root")).unwrap()
    };
    refuses("not issued by a trusted CA", stranger).await;
}

#[tokio::test]
async fn a_ca_of_the_same_name_with_another_key_is_refused_on_every_listener() {
    holdfast_only!();
    let forged = |_: &Site| {
        let ca = TestCa::new("the clients' CA").unwrap();
        ca.issue(&TestLeaf::client("root")).unwrap()
    };
    refuses("wrong signature", forged).await;
}

#[tokio::test]
async fn an_expired_certificate_is_refused_on_every_listener() {
    holdfast_only!();
    refuses("expired on", |site| {
        site.issue(&TestLeaf::client("root").expired())
    })
    .await;
}

#[tokio::test]
async fn a_certificate_that_is_not_yet_valid_is_refused_on_every_listener() {
    holdfast_only!();
    let leaf = TestLeaf::client("root").not_yet_valid();
    refuses("not valid before", |site| site.issue(&leaf)).await;
}

#[tokio::test]
async fn a_server_or_peer_certificate_is_refused_as_a_client_certificate() {
    holdfast_only!();
    let leaf = TestLeaf {
        client_auth: false,
        server_auth: true,
        ..TestLeaf::client("root")
    };
    refuses("not for client authentication", |site| site.issue(&leaf)).await;
}

#[tokio::test]
async fn profile_strict_refuses_a_certificate_without_extended_key_usage() {
    holdfast_only!();
    let leaf = TestLeaf {
        client_auth: false,
        ..TestLeaf::client("root")
    };
    refuses("not for client authentication", |site| site.issue(&leaf)).await;
}

#[tokio::test]
async fn a_ca_certificate_is_refused_as_a_client_certificate() {
    holdfast_only!();
    let leaf = TestLeaf {
        is_ca: true,
        ..TestLeaf::client("root")
    };
    refuses("a CA certificate", |site| site.issue(&leaf)).await;
    refuses("a CA certificate", |site| site.ca.itself()).await;
}

#[tokio::test]
async fn a_certificate_with_two_uris_is_refused_on_every_listener() {
    holdfast_only!();
    let leaf = TestLeaf {
        uris: ["alice", "bob"]
            .map(|user| format!("spiffe://x/tenant/default/user/{user}"))
            .into(),
        ..TestLeaf::client("root")
    };
    refuses("several URI names", |site| site.issue(&leaf)).await;
}

#[tokio::test]
async fn a_certificate_with_two_common_names_is_refused_on_every_listener() {
    holdfast_only!();
    let leaf = TestLeaf {
        second_common_name: "root".to_owned(),
        ..TestLeaf::client("alice")
    };
    refuses("several common names", |site| site.issue(&leaf)).await;
}

#[tokio::test]
async fn only_allowed_common_names_are_accepted() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.etcd(&["--client-cert-allowed-cn=alice"]);
    let alice = site.client("alice");
    accepted_everywhere(&tls_server, &alice).await;
    for name in ["bob", "Alice", "alice2", ""] {
        let shown = site.client(name);
        for dial in [
            tls_server.http(Some(&shown)),
            tls_server.metrics_http(Some(&shown)),
        ] {
            let refused = security::get(&dial, "/version").await;
            assert!(refused.is_err(), "{name:?}: {refused:?}");
        }
    }
}

/// A ClientHello that supports at most TLS 1.2 (RFC 5246).
fn hello_of_tls_1_2() -> Vec<u8> {
    let extensions = [
        &[0, 10, 0, 6, 0, 4, 0, 29, 0, 23][..], // groups: x25519, secp256r1
        &[0, 11, 0, 2, 1, 0],                   // uncompressed points
        &[0, 13, 0, 8, 0, 6, 4, 3, 8, 4, 4, 1], // signatures: ECDSA, RSA-PSS, RSA
        &[0, 23, 0, 0],                         // extended master secret
    ]
    .concat();
    let suites = [0xc0, 0x2b, 0xc0, 0x2f, 0xc0, 0x2c, 0xc0, 0x30];
    // Version, random bytes, no session id, cipher suites, no compression, extensions.
    let mut body = vec![3, 3];
    body.extend([7; 32]);
    body.extend([0, 0, suites.len() as u8]);
    body.extend(suites);
    body.extend([1, 0, 0, extensions.len() as u8]);
    body.extend(extensions);
    // The headers of the TLS record and of the handshake message, each with a length.
    let mut hello = vec![22, 3, 1, 0, body.len() as u8 + 4, 1, 0, 0, body.len() as u8];
    hello.extend(body);
    hello
}

#[tokio::test]
async fn tls_1_2_is_refused_on_every_listener_unless_allowed() {
    holdfast_only!();
    let site = Site::new();
    const ALERT: u8 = 21;
    const PROTOCOL_VERSION: u8 = 70;
    const HANDSHAKE: u8 = 22;
    for (flags, allowed) in [(vec![], false), (vec!["--tls-min-version=TLS1.2"], true)] {
        let tls_server = site.strict(&flags);
        for port in [tls_server.port, tls_server.metrics_port] {
            let mut socket = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            socket.write_all(&hello_of_tls_1_2()).await.unwrap();
            let mut head = [0; 7];
            soon("an answer", socket.read_exact(&mut head))
                .await
                .unwrap();
            if allowed {
                assert_eq!(head[0], HANDSHAKE, "{head:?}");
            } else {
                assert_eq!((head[0], head[6]), (ALERT, PROTOCOL_VERSION), "{head:?}");
            }
        }
    }
}

/// Runs `openssl s_client` with a request on its standard input and returns its output.
fn s_client(site: &Site, port: u16, arguments: &[&str]) -> String {
    let at = |name: &str| site.path(name).display().to_string();
    let line = format!(
        "printf 'GET /version HTTP/1.1\\r\\nHost: 127.0.0.1\\r\\nConnection: close\\r\\n\\r\\n' | \
         openssl s_client -connect 127.0.0.1:{port} -CAfile {} -cert {} -key {} -ign_eof {}",
        at("ca.crt"),
        at("held.crt"),
        at("held.key"),
        arguments.join(" ")
    );
    let output = Command::new("sh")
        .args(["-c", &line])
        .stdin(Stdio::null())
        .output();
    let output = output.unwrap();
    let text = [&output.stdout[..], &output.stderr[..]].concat();
    String::from_utf8_lossy(&text).into_owned()
}

/// Like the test of the library in `certs/tests/protocol.rs`, with another client: sessions cannot
/// be resumed, so none outlives a revocation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs openssl"]
async fn a_tls_session_cannot_be_resumed_after_a_revocation() {
    holdfast_only!();
    require_program("openssl");
    let site = Site::new();
    site.revoke(&TestCrl::of(&[]));
    let list = format!("--client-crl-file={}", site.path("list.crl").display());
    let tls_server = site.strict(&["--tls-min-version=TLS1.2", &list]);
    let held = site.client("root");
    held.write(Path::new(&site.path("")), "held").unwrap();
    // Save a session for each listener and version, and try to resume it before and after the
    // revocation.
    let mut sessions = Vec::new();
    for (port, version) in [
        (tls_server.port, "-tls1_3"),
        (tls_server.port, "-tls1_2"),
        (tls_server.metrics_port, "-tls1_3"),
        (tls_server.metrics_port, "-tls1_2"),
    ] {
        let file = site.path(&format!("session-{port}{version}"));
        let first = s_client(
            &site,
            port,
            &[version, "-sess_out", &file.display().to_string()],
        );
        assert!(first.contains("200 OK"), "{first}");
        sessions.push((port, version, file));
    }
    let resume = |port: u16, version: &str, file: &Path| {
        let name = file.display().to_string();
        // Without a ticket and a session id, there is no session to save and resume.
        if file.exists() {
            s_client(&site, port, &[version, "-sess_in", &name])
        } else {
            s_client(&site, port, &[version])
        }
    };
    for (port, version, file) in &sessions {
        let second = resume(*port, version, file);
        assert!(!second.contains("Reused,"), "{version}: {second}");
        assert!(second.contains("200 OK"), "{version}: {second}");
    }
    site.revoke(&TestCrl::of(&[&held]));
    let refused = || async { tls_server.page(Some(&held), "/version").await.err() };
    eventually(PATIENCE, "the revocation is in force", refused).await;
    for (port, version, file) in &sessions {
        let third = resume(*port, version, file);
        assert!(!third.contains("200 OK"), "{version}: {third}");
        assert!(!third.contains("Reused,"), "{version}: {third}");
    }
}

#[tokio::test]
async fn cve_2026_59818_a_revoked_certificate_is_refused_on_every_listener() {
    holdfast_only!();
    let site = Site::new();
    let alice = site.client("alice");
    site.revoke(&TestCrl::of(&[&alice]));
    let list = format!("--client-crl-file={}", site.path("list.crl").display());
    let tls_server = site.strict(&[&list]);
    refused_everywhere(&tls_server, &alice, "revoked").await;
    // Another certificate of the same user is not revoked, even with the same key.
    let again = TestLeaf {
        key_pem: Some(alice.key_pem.clone()),
        ..TestLeaf::client("alice")
    };
    accepted_everywhere(&tls_server, &site.issue(&again)).await;
}

/// Appends a certificate to the trusted CAs of the server, or a list to its revocation lists.
fn append(site: &Site, file: &str, pem: &str) {
    let before = fs::read_to_string(site.path(file)).unwrap();
    fs::write(site.path(file), before + pem).unwrap();
}

#[tokio::test]
async fn a_trusted_non_ca_certificate_cannot_issue_client_certificates() {
    holdfast_only!();
    let site = Site::new();
    let alice = TestCa::without_ca_constraint("alice").unwrap();
    append(&site, "ca.crt", alice.cert_pem());
    let tls_server = site.strict(&[]);
    let root = alice.issue(&TestLeaf::client("root")).unwrap();
    refused_everywhere(&tls_server, &root, "not issued by a trusted CA").await;
    accepted_everywhere(&tls_server, &site.client("alice")).await;
}

#[tokio::test]
async fn two_cas_with_the_same_name_have_separate_revocation_lists() {
    holdfast_only!();
    let site = Site::new();
    let (old, new) = (site.client("old"), TestCa::new("the clients' CA").unwrap());
    site.revoke(&TestCrl::of(&[&old]));
    let bad = new.issue(&TestLeaf::client("bad")).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let list = new.write_revocation_list(dir.path(), "new", &TestCrl::of(&[&bad]));
    append(
        &site,
        "list.crl",
        &fs::read_to_string(list.unwrap()).unwrap(),
    );
    append(&site, "ca.crt", new.cert_pem());
    let list = format!("--client-crl-file={}", site.path("list.crl").display());
    let tls_server = site.strict(&[&list]);
    refused_everywhere(&tls_server, &old, "revoked").await;
    refused_everywhere(&tls_server, &bad, "revoked").await;
    accepted_everywhere(&tls_server, &site.client("alice")).await;
    let alice = new.issue(&TestLeaf::client("alice")).unwrap();
    accepted_everywhere(&tls_server, &alice).await;
}

/// An HTTP/1.1 connection that stays open after a response.
async fn kept_open(dial: &Dial) -> dial::Io {
    let mut io = dial.open().await.unwrap();
    io.write_all(b"GET /version HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        .await
        .unwrap();
    let mut seen = Vec::new();
    while !seen.ends_with(b"}") {
        let byte = soon("an answer", io.read_u8()).await.unwrap();
        seen.push(byte);
    }
    io
}

/// Waits until the server ends the watch.
async fn wait_until_closed(mut watch: RawWatch) {
    let end = soon("the end of the watch", async {
        loop {
            match watch.message().await {
                Ok(Some(response)) => assert!(!response.canceled, "{response:?}"),
                other => return other,
            }
        }
    });
    assert!(!matches!(end.await, Ok(Some(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cve_2026_59818_a_reloaded_list_ends_live_connections() {
    holdfast_only!();
    let site = Site::new();
    site.revoke(&TestCrl::of(&[]));
    let list = format!("--client-crl-file={}", site.path("list.crl").display());
    let tls_server = site.strict(&[&list]);
    let root = tls_server.root().await;
    let (alice, bob) = (site.client("alice"), site.client("bob"));
    tls_server.add_user(&root, "alice", "a", "").await;
    tls_server.add_user(&root, "bob", "b", "").await;
    let raw = tls_server.raw(&alice).await;
    let (watch, _) = RawWatch::on(&raw, watch_key("a")).await;
    let other = tls_server.raw(&bob).await;
    let (mut kept, _) = RawWatch::on(&other, watch_key("b")).await;
    let mut page = kept_open(&tls_server.metrics_http(Some(&alice))).await;
    let mut client_page = kept_open(&tls_server.http(Some(&alice))).await;
    raw.put(put("a", "1")).await.unwrap();
    site.revoke(&TestCrl::of(&[&alice]));
    wait_until_closed(watch).await;
    dial::ends(&mut page, PATIENCE).await;
    dial::ends(&mut client_page, PATIENCE).await;
    raw.put(put("a", "2")).await.unwrap_err();
    refused_everywhere(&tls_server, &alice, "revoked").await;
    // Other connections are not affected.
    other.put(put("b", "1")).await.unwrap();
    assert_eq!(kept.events(1).await.len(), 1);
    // After its removal from the list, the certificate is valid again.
    site.revoke(&TestCrl::of(&[]));
    let accepted = || async { tls_server.page(Some(&alice), "/version").await.ok() };
    eventually(PATIENCE, "the new list is in force", accepted).await;
}

#[tokio::test]
async fn profile_strict_refuses_clients_if_the_crl_is_long_out_of_date() {
    holdfast_only!();
    let site = Site::new();
    let (alice, revoked) = (site.client("root"), site.client("root"));
    let week = Duration::from_secs(7 * 24 * 3600 + 60);
    site.revoke(&TestCrl::of(&[&revoked]).outdated_by(week));
    let list = format!("--client-crl-file={}", site.path("list.crl").display());
    let tls_server = site.strict(&[&list]);
    for shown in [&alice, &revoked] {
        for dial in [
            tls_server.http(Some(shown)),
            tls_server.metrics_http(Some(shown)),
        ] {
            security::get(&dial, "/version").await.unwrap_err();
        }
    }
    // A list that is only slightly out of date does not block clients.
    site.revoke(&TestCrl::of(&[&revoked]).outdated());
    let accepted = || async { tls_server.page(Some(&alice), "/version").await.ok() };
    eventually(PATIENCE, "the newer list is in force", accepted).await;
    refused_everywhere(&tls_server, &revoked, "revoked").await;
    drop(tls_server);
    // Like etcd, profile `etcd` continues with an outdated list. Certificates on it stay revoked.
    site.revoke(&TestCrl::of(&[&revoked]).outdated());
    let tls_server = site.etcd(&[&list, "--profile=etcd"]);
    accepted_everywhere(&tls_server, &alice).await;
    refused_everywhere(&tls_server, &revoked, "revoked").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_expiry_of_a_certificate_closes_its_connections() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.strict(&[]);
    // Long enough for all connections that are opened with the certificate.
    let life = Duration::from_secs(10);
    let not_after = SystemTime::now() + life;
    let short = site.issue(&TestLeaf {
        not_after,
        ..TestLeaf::client("root")
    });
    let raw = tls_server.raw(&short).await;
    let (watch, _) = RawWatch::on(&raw, watch_prefix("a")).await;
    let mut page = kept_open(&tls_server.metrics_http(Some(&short))).await;
    raw.put(put("a", "1")).await.unwrap();
    wait_until_closed(watch).await;
    // The validity of certificates is in whole seconds.
    let early = not_after
        .duration_since(SystemTime::now())
        .unwrap_or_default();
    assert!(early <= Duration::from_secs(1), "{early:?} too early");
    dial::ends(&mut page, PATIENCE).await;
    raw.put(put("a", "2")).await.unwrap_err();
    let refused = || async { tls_server.page(Some(&short), "/version").await.err() };
    eventually(PATIENCE, "the certificate opens nothing more", refused).await;
    tls_server.root().await.put(put("a", "3")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cve_2026_73500_stalled_tls_handshakes_do_not_lock_out_other_clients() {
    holdfast_only!();
    const SOCKETS: usize = 2_000;
    const MIB: u64 = 1 << 20;
    // This process needs a file descriptor for each socket.
    let limit = getrlimit(Resource::Nofile);
    let current = limit.maximum;
    setrlimit(Resource::Nofile, Rlimit { current, ..limit }).unwrap();
    let site = Site::new();
    // No timeout may make room for the good client.
    let tls_server = site.etcd(&["--profile=etcd", "--tls-handshake-timeout=10m"]);
    let good = site.client("root");
    let before = holdfast_harness::rss_bytes(tls_server.server.pid());
    let hello = hello_of_tls_1_2();
    let mut silent = Vec::new();
    for index in 0..SOCKETS {
        let mut socket = TcpStream::connect(("127.0.0.1", tls_server.port))
            .await
            .unwrap();
        if index % 2 == 1 {
            // Send half of a ClientHello and nothing more.
            let _ = socket.write_all(&hello[..hello.len() / 2]).await;
        }
        silent.push(socket);
    }
    for round in 0..5 {
        let raw = soon("a connection", tls_server.raw(&good)).await;
        raw.put(put("a", &round.to_string())).await.unwrap();
    }
    let grown = holdfast_harness::peak_rss_bytes(tls_server.server.pid()).saturating_sub(before);
    eprintln!("2,000 silent sockets: {} MiB more", grown / MIB);
    assert!(grown < 128 * MIB, "{} MiB", grown / MIB);
    drop((silent, tls_server));

    // By default, the server closes such connections after a timeout.
    let tls_server = site.etcd(&["--profile=etcd"]);
    let closed = async |sent: &[u8]| {
        let mut socket = Dial::plain(tls_server.port).open().await.unwrap();
        socket.write_all(sent).await.unwrap();
        dial::ends(&mut socket, PATIENCE).await;
    };
    tokio::join!(closed(&[]), closed(&hello[..hello.len() / 2]));
}

#[tokio::test]
async fn one_source_cannot_have_all_connections() {
    holdfast_only!();
    let flag = "--max-connections-per-source=5";
    let server = Server::start_with(ServerOptions::etcd().flag(flag));
    let from = |host: u8| Dial::plain(server.port()).from([127, 0, 0, host]);
    let mut held: Vec<Raw> = Vec::new();
    for _ in 0..5 {
        let raw = from(3).raw().await.unwrap();
        raw.status().await.unwrap();
        held.push(raw);
    }
    // Further connections from this address are refused.
    for _ in 0..3 {
        if let Ok(raw) = from(3).raw().await {
            raw.status().await.unwrap_err();
        }
    }
    let logged = server.log().wait_after(0, "refused connection", PATIENCE);
    assert!(
        logged
            .unwrap()
            .contains("\"setting\":\"--max-connections-per-source\"")
    );
    // The existing connections and other addresses still work.
    for raw in &held {
        raw.status().await.unwrap();
    }
    from(4).raw().await.unwrap().status().await.unwrap();
    // A closed connection makes room for a new one.
    held.pop();
    let taken = || async {
        let raw = from(3).raw().await.ok()?;
        raw.status().await.ok().map(|_| raw)
    };
    eventually(PATIENCE, "a place", taken).await;
}

/// A Kubernetes API server opens thousands of connections and may share its address with other
/// clients.
#[tokio::test]
async fn connections_with_a_certificate_are_limited_by_name_and_not_by_address() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.strict(&["--max-connections-per-source=3", "--max-connections=12"]);
    let mut held: Vec<Raw> = Vec::new();
    let root = site.client("root");
    // One name may have three quarters of all connections, here more than the limit for an address.
    for _ in 0..9 {
        let raw = tls_server.raw(&root).await;
        raw.status().await.unwrap();
        held.push(raw);
    }
    if let Ok(raw) = tls_server.try_raw(Some(&root)).await {
        raw.status().await.unwrap_err();
    }
    let logged = tls_server
        .server
        .log()
        .wait_after(0, "refused connection", PATIENCE);
    assert!(logged.unwrap().contains("too_many_of_identity"));
    let other = tls_server.raw(&site.client("another")).await;
    other.status().await.unwrap();
}

/// A rejected client must get the reason, even if the connection is closed before it has read the
/// TLS alert.
#[test]
fn mistakes_with_certificates_are_explained() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.strict(&[]);
    let expired = site.issue(&TestLeaf::client("root").expired());
    let folder = site.path("ca.crt");
    expired.write(folder.parent().unwrap(), "expired").unwrap();
    let error_with = |scheme: &str| {
        let output = Command::new(security::holdfastctl())
            .arg(format!(
                "--endpoints={scheme}://127.0.0.1:{}",
                tls_server.port
            ))
            .arg(format!("--cacert={}", site.path("ca.crt").display()))
            .arg(format!("--cert={}", site.path("expired.crt").display()))
            .arg(format!("--key={}", site.path("expired.key").display()))
            .args(["--dial-timeout=20s", "get", "a"])
            .output()
            .unwrap();
        String::from_utf8(output.stderr).unwrap()
    };
    for _ in 0..5 {
        let printed = error_with("https");
        assert!(printed.contains("expired on"), "{printed}");
    }
    let printed = error_with("http");
    assert!(printed.contains("speaks TLS: write https://"), "{printed}");
}
