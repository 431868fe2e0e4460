//! Key sets and tokens as real providers write them, and their rotations and outages.

use super::{apply, bearer, client_of, read, start};
use holdfast_harness::security::provider::{CLOSE, KEYS, Provider, claims, ok};
use holdfast_harness::{
    PATIENCE, RawWatch,
    access::{merging, trusting},
    bad_token,
    cluster::Tenant::Inside,
    eventually, fails, holdfast_only,
    security::{
        Dial, Site, TokenKey, ask,
        jwt::{now, with},
        sample,
    },
    watch_key,
    wire::get,
};
use serde_json::{Value, json};
use tonic::Code;

const FAILING: &str = "holdfast_oidc_issuers_failing";

fn header(key_id: &str) -> Value {
    json!({ "alg": "EdDSA", "kid": key_id })
}

#[tokio::test]
async fn a_key_set_with_odd_entries_replaces_the_previous_one() {
    holdfast_only!();
    let provider = Provider::start().await;
    let cluster = start(1, provider.flags());
    let url = provider.add("corp");
    apply(&cluster, Inside, trusting("corp", &url)).await;
    let old = bearer(&cluster, Inside, &provider.token(&url, "known"));
    let (mut watch, _) = RawWatch::on(&old, watch_key("a")).await;

    // The new key is found beside an empty key id, a repeated key id and a 1,024-bit RSA key. The
    // old key is no longer in the set, so its watch ends.
    let (new, other) = (TokenKey::generate(), TokenKey::generate());
    let weak = json!({ "kty": "RSA", "kid": "weak", "n": "_".repeat(170) + "8", "e": "AQAB" });
    let keys = json!({ "keys": [other.jwk(""), other.jwk("new"), weak, new.jwk("new")] });
    provider.set(&url, KEYS, &ok(&keys));
    let token = new.sign(&header("new"), &claims(&url));
    read(&cluster, Inside, &token).await.unwrap();
    watch.loses_access().await;
    let (mut watch, _) = RawWatch::on(&old.with_token(&token), watch_key("a")).await;

    // A set without a usable key also replaces the previous one. The old token causes the fetch.
    provider.set(&url, KEYS, &ok(&json!({ "keys": [weak] })));
    bad_token(old.range(get("a")).await);
    watch.loses_access().await;
    assert_eq!(cluster.metric(0, FAILING).await, 1.0);
}

#[tokio::test]
async fn keys_expire_during_an_outage_and_return_after_it() {
    holdfast_only!();
    let (provider, site) = (Provider::start().await, Site::new());
    let [origins, ca_file] = provider.flags();
    let server = site.strict(&[&origins, &ca_file, "--oidc-keys-max-age=1s"]);
    let url = provider.add("corp");
    let request = merging(trusting("corp", &url));
    server.root().await.access_apply(request).await.unwrap();
    let alice = client_of(&server, &site.ca, "")
        .await
        .with_token(&provider.token(&url, "known"));
    let (mut watch, _) = RawWatch::on(&alice, watch_key("a")).await;
    provider.set(&url, KEYS, &format!("HTTP/1.1 503 Down\r\n{CLOSE}\r\n"));
    watch.loses_access().await;
    fails(alice.range(get("a")).await, Code::Unavailable);
    assert_eq!(sample(&server.metrics().await, FAILING), Some(1.0));
    // End the outage.
    provider.add("corp");
    eventually(PATIENCE, "the keys", async || {
        alice.range(get("a")).await.ok()
    })
    .await;
}

#[tokio::test]
async fn long_tokens_fractions_nested_groups_and_a_missing_key_id_are_accepted() {
    holdfast_only!();
    let (provider, site) = (Provider::start().await, Site::new());
    let [origins, ca_file] = provider.flags();
    let server = site.strict(&[&origins, &ca_file]);
    let url = provider.add("corp");
    let mut spec = trusting("corp", &url);
    // The name can mean a claim with a dot in its name, or a path into nested objects.
    spec.issuers[0].groups_claim = "realm_access.roles".to_owned();
    server
        .root()
        .await
        .access_apply(merging(spec))
        .await
        .unwrap();
    let groups = |count| {
        let ids = (0..count).map(|id| format!("{id:036}"));
        json!({ "realm_access.roles": Vec::from_iter(ids.chain(["developers".to_owned()])) })
    };
    let signed = |members| {
        provider
            .key
            .sign(&header("known"), &with(&claims(&url), members))
    };
    let times = json!({ "exp": now() as f64 + 600.5, "nbf": now() as f64 - 0.5 });
    let without_id = provider
        .key
        .sign(&json!({ "alg": "EdDSA" }), &with(&claims(&url), groups(0)));
    let grpc = server.raw(&site.nobody()).await;
    let gateway = Dial::tls(server.port, site.tls(Some(&site.nobody()), "http/1.1"));
    let mut refused = Vec::new();
    for (case, token) in [
        ("no kid", without_id),
        ("ordinary", signed(groups(0))),
        ("200 groups", signed(groups(200))),
        ("longer than a frame", signed(groups(450))),
        ("fractions", signed(with(&groups(0), times))),
        (
            "nested",
            signed(json!({ "realm_access": { "roles": ["developers"] } })),
        ),
    ] {
        let response = grpc.with_token(&token).range(get("a")).await;
        let page = ask(
            &gateway,
            "POST",
            "/v3/maintenance/status",
            &[("Authorization", &token)],
        )
        .await;
        if response.is_err() || page.unwrap().status != 200 {
            refused.push(case);
        }
    }
    assert!(refused.is_empty(), "{refused:?}");
}

#[tokio::test]
async fn an_issuer_with_its_own_keys_needs_no_allowed_origin() {
    const URL: &str = "https://kubernetes.default.svc";
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let (root, anyone) = (server.root().await, server.raw(&site.nobody()).await);
    let trust = async |key: Value| {
        let mut spec = trusting("pods", URL);
        spec.issuers[0].keys = json!({ "keys": [key] }).to_string();
        root.access_apply(merging(spec)).await
    };
    let pod = |key: &TokenKey| anyone.with_token(&key.sign(&header("k"), &claims(URL)));
    let (old, new) = (TokenKey::generate(), TokenKey::generate());
    trust(old.jwk("k")).await.unwrap();
    let (mut watch, _) = RawWatch::on(&pod(&old), watch_key("a")).await;
    // A key with its private part (`d`) is refused.
    let private = with(&new.jwk("k"), json!({ "d": "AA" }));
    fails(trust(private).await, Code::InvalidArgument);
    // Replacing the key invalidates the old key's tokens, although the key id stays the same.
    trust(new.jwk("k")).await.unwrap();
    watch.loses_access().await;
    bad_token(pod(&old).range(get("a")).await);
    pod(&new).range(get("a")).await.unwrap();
}
