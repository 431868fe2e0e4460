//! The users identified by certificates, and the combination of certificates and tokens.

use holdfast_doubles::{TestCrl, TestLeaf};
use holdfast_harness::security::{Site, jwt};
use holdfast_harness::{
    PATIENCE, bad_token, denied, eventually, holdfast_only, refused, unidentified,
    wire::{get, put},
};
use tonic::{Code, Status};

const ALICE: &str = "spiffe://holdfast.example/tenant/default/user/alice";

#[tokio::test]
async fn a_certificate_without_a_name_identifies_no_user() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.strict(&[]);
    let root = tls_server.root().await;
    root.put(put("a", "1")).await.unwrap();
    let nobody = tls_server.raw(&site.nobody()).await;
    unidentified(nobody.range(get("a")).await);
    unidentified(nobody.put(put("a", "2")).await);
    unidentified(nobody.user_list().await);
    unidentified(nobody.status().await);
    // A client with such a certificate can log in with a password.
    root.user_add("alice", "a long password").await.unwrap();
    let alice = nobody.login("alice", "a long password").await.unwrap();
    denied(alice.range(get("a")).await);
}

#[tokio::test]
async fn a_certificate_identifies_only_the_user_with_exactly_its_name() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.strict(&[]);
    let root = tls_server.root().await;
    tls_server.add_user(&root, "alice", "a", "").await;
    tls_server.add_user(&root, "bob", "b", "").await;
    let alice = tls_server.raw(&site.client("alice")).await;
    alice.put(put("a", "1")).await.unwrap();
    denied(alice.put(put("b", "1")).await);
    denied(alice.range(get("b")).await);
    denied(alice.user_list().await);
    denied(alice.user_get("bob").await);
    // Names are compared exactly.
    for name in ["Alice", "alice ", "alic", "mallory", "admin", "Root"] {
        let raw = tls_server.raw(&site.client(name)).await;
        denied(raw.range(get("a")).await);
        denied(raw.user_list().await);
    }
}

/// Asserts that the request is refused with the reason for the mismatch.
#[track_caller]
fn assert_identity_mismatch<T: std::fmt::Debug>(response: Result<T, Status>) {
    let why = "etcdserver: permission denied: certificate and token name different users";
    refused(response, Code::PermissionDenied, why);
}

#[tokio::test]
async fn a_certificate_and_the_token_of_another_user_are_refused() {
    holdfast_only!();
    let site = Site::new();
    for profile in ["--profile=strict", "--profile=etcd"] {
        let tls_server = site.etcd(&[profile, "--initial-auth=true"]);
        let root = tls_server.root().await;
        tls_server.add_user(&root, "alice", "a", "").await;
        tls_server.add_user(&root, "bob", "b", "").await;
        for user in ["alice", "bob"] {
            root.change_password(user, "a long password").await.unwrap();
        }
        let nobody = tls_server.raw(&site.nobody()).await;
        let token = nobody.authenticate("bob", "a long password").await.unwrap();
        nobody.with_token(&token).put(put("b", "1")).await.unwrap();
        let alice = tls_server.raw(&site.client("alice")).await;
        let both = [&alice, &root].map(|certified| certified.with_token(&token));
        for both in &both {
            if profile.ends_with("etcd") {
                // The request has the permissions of the token's user only, even if the certificate
                // names root.
                both.put(put("b", "2")).await.unwrap();
                denied(both.put(put("a", "2")).await);
                denied(both.user_list().await);
            } else {
                assert_identity_mismatch(both.put(put("b", "2")).await);
                assert_identity_mismatch(both.range(get("a")).await);
                assert_identity_mismatch(both.user_list().await);
            }
        }
        // A token of the same user is accepted.
        let own = alice.login("alice", "a long password").await.unwrap();
        own.put(put("a", "1")).await.unwrap();
        // A certificate whose name is not a user. In etcd deployments, many clients share one and
        // log in with passwords.
        let gateway = tls_server.raw(&site.client("gateway")).await;
        let gateway = gateway.with_token(&token);
        gateway.put(put("b", "3")).await.unwrap();
        // A valid certificate does not make an invalid token acceptable.
        bad_token(root.with_token("garbage").range(get("a")).await);
    }
}

#[tokio::test]
async fn a_spiffe_id_identifies_its_user_only_in_its_tenant() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.strict(&["--client-cert-uri-trust-domain=holdfast.example"]);
    let root = tls_server.root().await;
    tls_server.add_user(&root, "alice", "a", "").await;
    let with_uri = |uri: &str| {
        site.issue(&TestLeaf {
            uris: vec![uri.to_owned()],
            // If there is a URI, all other names are ignored.
            ..TestLeaf::client("root")
        })
    };
    let alice = tls_server.raw(&with_uri(ALICE)).await;
    alice.put(put("a", "1")).await.unwrap();
    denied(alice.put(put("b", "1")).await);
    denied(alice.user_list().await);
    // Other tenants, other trust domains and malformed ids. A refused handshake is fine, too.
    for uri in [
        "spiffe://holdfast.example/tenant/other/user/alice",
        "spiffe://holdfast.example/tenant/other/user/root",
        "spiffe://evil.example/tenant/default/user/alice",
        "spiffe://evil.example/tenant/default/user/root",
        "spiffe://holdfast.example.evil.example/tenant/default/user/root",
        "spiffe://holdfast.example/tenant/default/user/alice/",
        "spiffe://holdfast.example/tenant/default/user/../user/root",
        "spiffe://holdfast.example/tenant/default/user/mallory",
        "spiffe://holdfast.example/tenant/default/user/root%00",
        "spiffe://holdfast.example:443/tenant/default/user/root",
        "https://holdfast.example/tenant/default/user/root",
        "root",
    ] {
        let shown = with_uri(uri);
        let Ok(raw) = tls_server.try_raw(Some(&shown)).await else {
            continue;
        };
        for key in ["a", "b"] {
            raw.range(get(key)).await.expect_err(uri);
            raw.put(put(key, uri)).await.expect_err(uri);
        }
        raw.user_list().await.expect_err(uri);
    }
    let value = root.range(get("a")).await.unwrap().kvs[0].value.clone();
    assert_eq!(value, "1");
}

#[tokio::test]
async fn a_token_stays_valid_after_the_certificate_of_its_login_is_revoked() {
    holdfast_only!();
    let site = Site::new();
    site.revoke(&TestCrl::of(&[]));
    let list = format!("--client-crl-file={}", site.path("list.crl").display());
    let tls_server = site.strict(&[&list]);
    let root = tls_server.root().await;
    tls_server.add_user(&root, "alice", "a", "").await;
    root.change_password("alice", "a long password")
        .await
        .unwrap();
    let (first, second) = (site.nobody(), site.nobody());
    let raw = tls_server.raw(&first).await;
    let token = raw.authenticate("alice", "a long password").await.unwrap();
    assert!(jwt::decode_parts(&token).1["exp"].as_u64().is_some());
    raw.with_token(&token).put(put("a", "1")).await.unwrap();
    site.revoke(&TestCrl::of(&[&first]));
    let refused = || async { tls_server.page(Some(&first), "/version").await.err() };
    eventually(PATIENCE, "the revocation is in force", refused).await;
    raw.with_token(&token).put(put("a", "2")).await.unwrap_err();
    // The token is bound to alice, not to the connection on which it was issued.
    let raw = tls_server.raw(&second).await;
    raw.with_token(&token).put(put("a", "3")).await.unwrap();
}

/// An attacker with a stolen token, or with a certificate that will be revoked, must not be able to
/// set a permanent password.
#[tokio::test]
async fn only_a_fresh_login_changes_the_own_password() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.strict(&[]);
    let root = tls_server.root().await;
    tls_server.add_user(&root, "alice", "a", "").await;
    let alice = tls_server.raw(&site.client("alice")).await;
    let refused = async |password: &str| {
        let refusal = alice.change_password("alice", password).await.unwrap_err();
        assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal}");
        assert!(refusal.message().contains("log in"), "{refusal}");
    };
    // The certificate alone can neither set the first password nor replace an existing one.
    refused("a long password").await;
    root.change_password("alice", "a long password")
        .await
        .unwrap();
    refused("another password").await;
    // The token of a recent password login can.
    let nobody = tls_server.raw(&site.nobody()).await;
    let token = nobody.authenticate("alice", "a long password").await;
    let alice = nobody.with_token(&token.unwrap());
    alice
        .change_password("alice", "another password")
        .await
        .unwrap();
    nobody
        .authenticate("alice", "another password")
        .await
        .unwrap();
}
