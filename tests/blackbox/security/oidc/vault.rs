//! The identity tokens of a real Vault.

use super::{apply, flags, read, start};
use holdfast_harness::{
    RawWatch,
    access::trusting,
    bad_token,
    cluster::{Cluster, Tenant},
    denied, free_port, holdfast_only,
    security::{Vault, jwt::decode_parts},
    watch_key,
    wire::{get, put},
};
use serde_json::Value;

/// A Vault with a user in the group `developers`.
struct Issuer(Vault);

const LOGIN: &str = "write -format=json auth/userpass/login/alice password=secret";

impl Issuer {
    fn start() -> Self {
        let vault = Self(Vault::start(free_port()));
        let policy = r#"path "identity/oidc/token/*" { capabilities = ["read"] }"#;
        vault.0.write_policy("tokens", policy);
        vault.run("auth enable userpass");
        vault.run("write auth/userpass/users/alice password=secret policies=tokens");
        let id = vault.login("entity_id");
        vault.run(&format!(
            "write identity/group name=developers member_entity_ids={id}"
        ));
        vault.run("write identity/oidc/key/first allowed_client_ids=*");
        vault.run("write identity/oidc/role/app key=first client_id=holdfast ttl=1h");
        let template = r#"{"groups":{{identity.entity.groups.names}}}"#;
        vault.run(&format!("write identity/oidc/role/app template={template}"));
        vault
    }

    fn run(&self, arguments: &str) -> String {
        self.0.run(arguments)
    }

    /// Logs in as the user, and returns a field of the response.
    fn login(&self, field: &str) -> String {
        let response: Value = serde_json::from_str(&self.run(LOGIN)).unwrap();
        response["auth"][field].as_str().unwrap().to_owned()
    }

    /// A new identity token of the user.
    fn token(&self) -> String {
        let session = self.login("client_token");
        self.0
            .run_as(&session, "read -field=token identity/oidc/token/app")
    }

    fn url(&self) -> String {
        format!("{}/v1/identity/oidc", self.0.origin)
    }

    /// Starts a cluster whose tenant `inside` accepts the tokens.
    async fn cluster(&self, size: usize) -> Cluster {
        let ca_file = self.0.ca_file();
        let cluster = start(size, flags(&self.0.origin, &ca_file));
        apply(&cluster, Tenant::Inside, trusting("vault", &self.url())).await;
        cluster.wait_healthy().await;
        cluster
    }
}

/// Checks that every member accepts the token in both headers, with exactly the role `app`.
async fn check_on_all_members(cluster: &Cluster, token: &str) {
    let (_, claims) = decode_parts(token);
    for client in cluster.clients(Tenant::Inside, "") {
        for header in ["token", "authorization"] {
            let client = client.with_metadata(&[(header, token)]);
            client.put(put("a", "1")).await.unwrap();
            denied(client.put(put("b", "1")).await);
        }
        let who = client.with_token(token).who_am_i().await.unwrap();
        assert_eq!(who.user.strip_prefix("vault:"), claims["sub"].as_str());
        assert_eq!([who.tenant, who.method], ["inside", "oidc"]);
        assert_eq!(who.roles, ["app"]);
        assert_eq!(claims["iss"], who.issuer);
        assert_eq!(claims["exp"], who.expires_at_unix);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs vault"]
async fn tokens_work_across_restarts_and_rotations_until_their_key_is_withdrawn() {
    holdfast_only!();
    let vault = Issuer::start();
    let mut cluster = vault.cluster(3).await;
    let old = vault.token();
    check_on_all_members(&cluster, &old).await;
    let follower = cluster.follower().await;
    cluster.kill(follower);
    cluster.restart(follower);
    cluster.wait_healthy().await;
    check_on_all_members(&cluster, &old).await;

    // Vault publishes its next key in advance, so only the second rotation needs a fetch.
    for _ in 0..2 {
        vault.run("write -f identity/oidc/key/first/rotate");
        let new = vault.token();
        assert_ne!(decode_parts(&new).0["kid"], decode_parts(&old).0["kid"]);
        check_on_all_members(&cluster, &new).await;
        check_on_all_members(&cluster, &old).await;
    }

    // Switch to another signing key, and delete the first while watches use its token.
    vault.run("write identity/oidc/key/second allowed_client_ids=* algorithm=ES256");
    vault.run("write identity/oidc/role/app key=second");
    let mut watches = Vec::new();
    for client in cluster.clients(Tenant::Inside, "") {
        watches.push((
            RawWatch::on(&client.with_token(&old), watch_key("a"))
                .await
                .0,
            client,
        ));
    }
    vault.run("delete identity/oidc/key/first");
    // A member may have fetched the set just before the deletion.
    for _ in 0..2 {
        vault.run("write -f identity/oidc/key/second/rotate");
    }
    let new = vault.token();
    for (mut watch, client) in watches {
        // The unknown key makes this member fetch the set, which lacks the old one.
        client.with_token(&new).range(get("a")).await.unwrap();
        watch.loses_access().await;
        bad_token(client.with_token(&old).range(get("a")).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs vault"]
async fn tokens_for_another_tenant_audience_or_issuer_are_refused() {
    holdfast_only!();
    let vault = Issuer::start();
    let cluster = vault.cluster(1).await;
    let ours = vault.token();
    read(&cluster, Tenant::Inside, &ours).await.unwrap();
    bad_token(read(&cluster, Tenant::Neighbour, &ours).await);

    // Tenants with the same issuer differ in their audience.
    let mut spec = trusting("vault", &vault.url());
    spec.issuers[0].audience = "neighbour".to_owned();
    apply(&cluster, Tenant::Neighbour, spec).await;
    vault.run("write identity/oidc/role/app client_id=neighbour");
    let theirs = vault.token();
    read(&cluster, Tenant::Neighbour, &theirs).await.unwrap();
    bad_token(read(&cluster, Tenant::Inside, &theirs).await);
    bad_token(read(&cluster, Tenant::Neighbour, &ours).await);

    // The key and the audience stay the same.
    vault.run("write identity/oidc/config issuer=https://other.test");
    bad_token(read(&cluster, Tenant::Neighbour, &vault.token()).await);
}
