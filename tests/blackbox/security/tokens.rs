//! Attacks with tokens: forged, modified, expired, and signed by a retired key.

use holdfast_harness::security::{
    TokenKey,
    jwt::{decode_parts, message, now, sign_hs256, with},
    wait_until_rejected,
};
use holdfast_harness::{
    AuthServer,
    Kind::Readwrite,
    Raw, Server, ServerOptions, bad_token, denied_or_bad_token, holdfast_only, password_of,
    wire::{get, put},
};
use holdfast_proto::admin as admin_pb;
use serde_json::{Value, json};
use std::{fs, os::unix::fs::PermissionsExt, path::Path};
use tempfile::TempDir;

/// A server whose token key is known to the test.
struct Forge {
    auth_server: AuthServer,
    raw: Raw,
    key: TokenKey,
    /// The header and the claims of a valid token of `alice`, who can read and write `a`.
    header: Value,
    claims: Value,
    _keys: TempDir,
}

impl Forge {
    async fn start() -> Self {
        let keys = tempfile::tempdir().unwrap();
        let key = TokenKey::generate();
        let flag = key.flag(keys.path());
        let auth_server = AuthServer::start_with(ServerOptions::new().flag(flag)).await;
        auth_server.add_user("alice", &[(Readwrite, "a", "")]).await;
        let raw = auth_server.anonymous();
        let token = raw.authenticate("alice", &password_of("alice")).await;
        let (header, claims) = decode_parts(&token.unwrap());
        let forge = Self {
            auth_server,
            raw,
            key,
            header,
            claims,
            _keys: keys,
        };
        // An unmodified forged token is accepted, so the other tests can change one property at a
        // time.
        forge
            .passes(&forge.key.sign(&forge.header, &forge.claims))
            .await;
        forge
    }

    /// A correctly signed token with some header fields and claims replaced.
    fn altered(&self, header: Value, claims: Value) -> String {
        let header = with(&self.header, header);
        self.key.sign(&header, &with(&self.claims, claims))
    }

    async fn passes(&self, token: &str) {
        self.raw.with_token(token).put(put("a", "1")).await.unwrap();
    }

    /// Checks that the token is rejected, on a connection that has used valid tokens and on a new
    /// one.
    async fn refuses(&self, token: &str) {
        for raw in [self.raw.clone(), self.auth_server.server.raw().await] {
            let raw = raw.with_token(token);
            bad_token(raw.range(get("a")).await);
            bad_token(raw.put(put("a", "2")).await);
            bad_token(raw.status().await);
            bad_token(raw.user_list().await);
        }
        self.passes(&self.key.sign(&self.header, &self.claims))
            .await;
    }
}

#[tokio::test]
async fn alg_none_is_refused() {
    holdfast_only!();
    let forge = Forge::start().await;
    let good = forge.key.sign(&forge.header, &forge.claims);
    let signature = good.rsplit_once('.').unwrap().1;
    for alg in ["none", "None", "NONE", "nOnE", "", "null"] {
        let header = with(&forge.header, json!({ "alg": alg }));
        let message = message(&header, &forge.claims);
        for token in [
            format!("{message}."),
            message.clone(),
            format!("{message}.{signature}"),
        ] {
            forge.refuses(&token).await;
        }
    }
    // An `alg` that is not a string, and then none at all.
    for alg in [Value::Null, json!(0), json!(["EdDSA"]), json!({})] {
        let header = with(&forge.header, json!({ "alg": "x" }));
        let mut header = header.as_object().unwrap().clone();
        header.insert("alg".into(), alg);
        forge
            .refuses(&forge.key.sign(&header.into(), &forge.claims))
            .await;
    }
    forge
        .refuses(&forge.altered(json!({ "alg": null }), json!({})))
        .await;
}

#[tokio::test]
async fn the_public_key_as_the_secret_of_hs256_is_refused() {
    holdfast_only!();
    let forge = Forge::start().await;
    let pem = forge.key.public_pem();
    let header = with(&forge.header, json!({ "alg": "HS256" }));
    let root = with(&forge.claims, json!({ "sub": "root", "username": "root" }));
    for secret in [
        pem.as_bytes(),
        pem.trim_end().as_bytes(),
        forge.key.public(),
        b"",
    ] {
        for claims in [&forge.claims, &root] {
            forge.refuses(&sign_hs256(secret, &header, claims)).await;
            forge
                .refuses(&sign_hs256(secret, &forge.header, claims))
                .await;
        }
    }
    // A correct signature under the name of another algorithm.
    for alg in ["HS384", "RS256", "ES256", "PS256", "Ed25519", "eddsa"] {
        forge
            .refuses(&forge.altered(json!({ "alg": alg }), json!({})))
            .await;
    }
}

#[tokio::test]
async fn a_token_signed_by_another_key_with_the_same_key_id_is_refused() {
    holdfast_only!();
    let forge = Forge::start().await;
    let mine = TokenKey::generate();
    forge
        .refuses(&mine.sign(&forge.header, &forge.claims))
        .await;
    // A key inside the token is ignored.
    let brings = with(&forge.header, json!({ "jwk": mine.jwk("mine") }));
    forge.refuses(&mine.sign(&brings, &forge.claims)).await;
    // Even the right key is refused with a wrong or missing key id.
    for kid in [
        json!("mine"),
        json!(""),
        json!("../token-key"),
        json!(7),
        Value::Null,
    ] {
        let mut header = forge.header.as_object().unwrap().clone();
        header.insert("kid".into(), kid);
        forge
            .refuses(&forge.key.sign(&header.into(), &forge.claims))
            .await;
    }
    forge
        .refuses(&forge.altered(json!({ "kid": null }), json!({})))
        .await;
}

#[tokio::test]
async fn tokens_of_another_tenant_audience_or_issuer_are_refused() {
    holdfast_only!();
    let forge = Forge::start().await;
    for claims in [
        json!({ "tenant": "other" }),
        json!({ "tenant": "" }),
        json!({ "tenant": ["default"] }),
        json!({ "tenant": null }),
        json!({ "aud": "holdfast:0" }),
        json!({ "aud": "" }),
        json!({ "aud": null }),
        json!({ "iss": "holdfast/0" }),
        json!({ "iss": null }),
        // Claims that are missing, or do not match the current state of the user.
        json!({ "uid": null }),
        json!({ "epoch": 0 }),
        json!({ "epoch": null }),
        json!({ "credential": null }),
        json!({ "password": null }),
        json!({ "username": "root" }),
        json!({ "sub": "root" }),
    ] {
        forge.refuses(&forge.altered(json!({}), claims)).await;
    }
    // The same error as for a deleted user.
    let gone = forge.altered(json!({}), json!({ "uid": 999_999 }));
    denied_or_bad_token(forge.raw.with_token(&gone).put(put("a", "2")).await);
}

#[tokio::test]
async fn expired_tokens_and_those_of_the_future_are_refused() {
    holdfast_only!();
    let forge = Forge::start().await;
    for claims in [
        json!({ "exp": now() - 1 }),
        json!({ "exp": now() }),
        json!({ "exp": 0 }),
        json!({ "exp": -1 }),
        json!({ "exp": (now() + 600).to_string() }),
        json!({ "exp": null }),
        json!({ "iat": now() + 3_600 }),
        json!({ "iat": now() + 3_600, "exp": now() + 7_200 }),
        json!({ "iat": null }),
        json!({ "nbf": now() + 3_600 }),
    ] {
        forge.refuses(&forge.altered(json!({}), claims)).await;
    }
}

#[tokio::test]
async fn a_token_of_1_mib_is_refused_without_harm_to_the_server() {
    holdfast_only!();
    let forge = Forge::start().await;
    let other = forge.auth_server.root.clone();
    for length in [24 * 1024 + 1, 31 * 1024, 64 * 1024, 1 << 20] {
        let rest = "x".repeat(length);
        let good = forge.key.sign(&forge.header, &forge.claims);
        for token in [
            rest.clone(),
            format!("{good}{rest}"),
            format!("{rest}{good}"),
        ] {
            // The server may close the whole connection.
            let raw = forge.auth_server.server.raw().await;
            raw.with_token(&token).range(get("a")).await.unwrap_err();
            let padded = &[("token", &*good), ("padding", &*token)];
            let padded = raw.with_metadata(padded).range(get("a")).await;
            assert!(
                length < 32 * 1024 || padded.is_err(),
                "{length} bytes of headers"
            );
        }
        // A claim of this length is rejected too.
        let long = forge.altered(json!({}), json!({ "padding": rest }));
        let raw = forge.auth_server.server.raw().await;
        raw.with_token(&long).range(get("a")).await.unwrap_err();
    }
    other.put(put("b", "1")).await.unwrap();
    forge.refuses(&"x".repeat(9_000)).await;
}

#[tokio::test]
async fn a_token_expires_even_on_an_open_connection() {
    holdfast_only!();
    let keys = tempfile::tempdir().unwrap();
    let jwt = TokenKey::generate()
        .flag(keys.path())
        .replace("ttl=10m", "ttl=5s");
    // This token has a fixed lifetime. `auth/tokens.rs` tests those whose lifetime is extended by
    // use.
    {
        let mut auth_server = AuthServer::start().await;
        auth_server
            .root
            .user_add("u", &password_of("u"))
            .await
            .unwrap();
        auth_server.root.user_grant_role("u", "root").await.unwrap();
        // Set the short lifetime only now, because adding the user may take longer than that.
        auth_server.server.terminate();
        auth_server
            .server
            .restart_with(ServerOptions::new().flag(jwt));
        let raw = auth_server.server.raw().await;
        let user = raw.login("u", &password_of("u")).await.unwrap();
        user.put(put("a", "1")).await.unwrap();
        wait_until_rejected(&user, "the end of the token").await;
        let again = raw.login("u", &password_of("u")).await.unwrap();
        again.put(put("a", "2")).await.unwrap();
    }
}

type Admin = admin_pb::admin_client::AdminClient<holdfast_harness::MetadataChannel>;

#[tokio::test]
async fn a_retired_key_is_refused_after_the_overlap_and_not_before() {
    holdfast_only!();
    let mut auth_server = AuthServer::platform().await;
    let root = &auth_server.root;
    auth_server.add_user("u", &[(Readwrite, "a", "")]).await;
    let raw = auth_server.anonymous();
    let old = raw.authenticate("u", &password_of("u")).await.unwrap();
    let user = raw.with_token(&old);
    user.put(put("a", "1")).await.unwrap();
    // Neither an anonymous client nor an ordinary user may rotate or list the keys.
    for stranger in [&raw, &user] {
        let mut admin = Admin::new(stranger.carrier.clone());
        let refused = admin.rotate_token_key(admin_pb::RotateTokenKeyRequest::default());
        refused.await.unwrap_err();
        let refused = admin.list_token_keys(admin_pb::ListTokenKeysRequest {});
        refused.await.unwrap_err();
    }
    let mut admin = Admin::new(root.carrier.clone());
    for overlap_seconds in [-1, i64::MIN, i64::MAX] {
        let request = admin_pb::RotateTokenKeyRequest { overlap_seconds };
        let status = admin.rotate_token_key(request).await.unwrap_err();
        assert_eq!(
            status.code(),
            tonic::Code::InvalidArgument,
            "{overlap_seconds}"
        );
    }
    // Long enough for all steps during the overlap.
    let request = admin_pb::RotateTokenKeyRequest {
        overlap_seconds: 10,
    };
    let rotated = admin.rotate_token_key(request).await.unwrap().into_inner();
    // During the overlap, both keys are valid on every connection.
    user.put(put("a", "2")).await.unwrap();
    let elsewhere = auth_server.server.raw().await.with_token(&old);
    elsewhere.put(put("a", "3")).await.unwrap();
    let new = raw.authenticate("u", &password_of("u")).await.unwrap();
    let kid = |token: &str| decode_parts(token).0["kid"].as_str().unwrap().to_owned();
    assert_eq!(kid(&new), rotated.key_id);
    assert_ne!(kid(&new), kid(&old));
    let renewed = raw.with_token(&new);
    renewed.put(put("a", "4")).await.unwrap();
    // The token of root is signed with the old key too.
    let request = admin_pb::ListTokenKeysRequest {};
    let listed = admin.list_token_keys(request).await.unwrap().into_inner();
    let retires = |kid: &str| {
        let found = listed.keys.iter().find(|key| key.key_id == kid);
        found.unwrap().retires_at_unix
    };
    assert_eq!(retires(&kid(&new)), 0);
    assert_eq!(retires(&kid(&old)), rotated.previous_retire_at_unix);
    wait_until_rejected(&user, "the retirement on the connection that was used").await;
    wait_until_rejected(&elsewhere, "the retirement on another one").await;
    wait_until_rejected(root, "the retirement of root's").await;
    let late = now() as i64 - rotated.previous_retire_at_unix;
    assert!((0..10).contains(&late), "{late} s late");
    renewed.put(put("a", "5")).await.unwrap();
    // A restart does not make the key valid again.
    auth_server.server.kill();
    auth_server.server.restart();
    let raw = auth_server.server.raw().await;
    bad_token(raw.with_token(&old).range(get("a")).await);
    raw.with_token(&new).put(put("a", "6")).await.unwrap();
}

#[test]
fn a_member_starts_after_kubernetes_has_given_its_files_to_the_pods_group() {
    holdfast_only!();
    let mut server = Server::start();
    server.terminate();
    let mut chmod = std::process::Command::new("chmod");
    let changed = chmod.args(["-R", "g+rwX"]).arg(server.data_dir()).status();
    assert!(changed.unwrap().success());
    server.restart();
    for key in ["token-key", "member-key", "audit-key"] {
        let found = fs::metadata(server.data_dir().join(key)).unwrap();
        assert_eq!(found.permissions().mode() & 0o777, 0o600, "{key}");
    }
}

#[tokio::test]
async fn the_token_key_file_must_be_readable_only_by_its_owner() {
    holdfast_only!();
    let mut server = Server::start();
    let path = server.data_dir().join("token-key");
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&path), 0o600);
    server.terminate();
    // If other users could read the key file, the server refuses to use it.
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    let exit = server.try_restart().unwrap_err();
    assert!(exit.failed() && exit.logged("token-key"), "{exit:#?}");
    for damaged in ["", "holdfast-token-key 2\n00\n", "garbage"] {
        fs::write(&path, damaged).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        let exit = server.try_restart().unwrap_err();
        assert!(exit.failed() && exit.logged("token-key"), "{exit:#?}");
    }
    // A missing key file is created anew.
    fs::remove_file(&path).unwrap();
    server.restart();
    assert_eq!(mode(&path), 0o600);
}
