//! Clients without a certificate, at the host name of a tenant that accepts them.

use super::{Owner, create};
use crate::data::{ctl, ctl_of};
use holdfast_certs::Issued;
use holdfast_doubles::TestLeaf;
use holdfast_harness::{
    PATIENCE, Raw, RawWatch, eventually, holdfast_only, outcome,
    security::{Dial, Site, TlsServer, ask, get as page, sample},
    soon, unidentified, watch_key,
    wire::{get, put},
};

const DOMAIN: &str = "--tenant-domain=etcd.test";
const PASSWORD: &str = "a-long-password";

fn site() -> Site {
    let names = ["localhost", "127.0.0.1", "etcd.test", "*.etcd.test"];
    Site::with_server(&TestLeaf::server(&names))
}

struct Trial<'a> {
    site: &'a Site,
    server: TlsServer<'a>,
}

impl<'a> Trial<'a> {
    /// A server with the tenant `acme`, whose `root` has a password.
    fn start(site: &'a Site, flags: &[&str], certificates: &str) -> Trial<'a> {
        let server = site.strict(&[&[DOMAIN], flags].concat());
        let trial = Trial { site, server };
        trial.run(
            "default",
            &format!("tenant create acme --out=acme --certificates={certificates}"),
        );
        trial.run("acme", &format!("user add u:{PASSWORD}"));
        trial.run("acme", "user grant-role u root");
        trial
    }

    fn try_run(&self, tenant: &str, line: &str) -> Result<String, String> {
        outcome(&mut ctl_of(self.site, &self.server, tenant, line))
    }

    #[track_caller]
    fn run(&self, tenant: &str, line: &str) -> String {
        self.try_run(tenant, line).unwrap()
    }

    fn dial(&self, shown: Option<&Issued>, host: &str) -> Dial {
        Dial::tls(self.server.port, self.site.tls(shown, "h2")).to(host)
    }

    /// `None` if the handshake is refused. With TLS 1.3, only the first request shows that.
    async fn connect(&self, dial: Dial) -> Option<Raw> {
        let raw = dial.raw().await.ok()?;
        raw.auth_status().await.ok().map(|_| raw)
    }

    async fn without_certificate(&self, host: &str) -> Option<Raw> {
        self.connect(self.dial(None, host)).await
    }

    async fn login(&self) -> Raw {
        let anyone = self.without_certificate("acme.etcd.test").await.unwrap();
        anyone.login("u", PASSWORD).await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_must_consent_and_either_can_end_the_connections() {
    holdfast_only!();
    let site = site();
    let mut trial = Trial::start(&site, &[], "required");
    let sides = [
        ("default", "tenant update acme --certificates="),
        ("acme", "tenant set-certificates "),
    ];
    let set =
        |trial: &Trial<'_>, (tenant, line), value| trial.run(tenant, &format!("{line}{value}"));
    assert!(trial.without_certificate("acme.etcd.test").await.is_none());
    let said = set(&trial, sides[0], "optional");
    assert!(said.contains("until the tenant's root runs"), "{said}");
    assert!(trial.without_certificate("acme.etcd.test").await.is_none());
    let said = set(&trial, sides[1], "optional");
    assert!(said.contains("no certificate at acme.etcd.test"), "{said}");
    trial.server.server.terminate();
    trial.server.server.restart();

    for side in sides {
        let user = trial.login().await;
        let (mut watch, _) = RawWatch::on(&user, watch_key("k")).await;
        let with_certificate = trial.connect(trial.dial(Some(&site.nobody()), "acme.etcd.test"));
        let with_certificate = with_certificate.await.unwrap();
        set(&trial, side, "required");
        soon("the watch ends", watch.message()).await.unwrap_err();
        assert!(trial.without_certificate("acme.etcd.test").await.is_none());
        with_certificate.auth_status().await.unwrap();
        assert!(trial.run("acme", "tenant get").contains("required by the"));
        set(&trial, side, "optional");
    }
    // Neither side can speak for the other.
    trial
        .try_run("acme", "tenant update acme --certificates=optional")
        .unwrap_err();
    for line in [
        "tenant set-certificates optional",
        "tenant update default --certificates=optional",
    ] {
        trial.try_run("default", line).unwrap_err();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_without_a_certificate_reaches_only_its_tenant_and_there_only_what_is_open() {
    holdfast_only!();
    let site = site();
    let trial = Trial::start(&site, &[], "optional");
    create(&trial.server.root().await, "other").await;
    for host in [
        "other.etcd.test",
        "default.etcd.test",
        "nobody.etcd.test",
        "etcd.test",
        "localhost",
        "127.0.0.1",
    ] {
        assert!(trial.without_certificate(host).await.is_none(), "{host}");
    }
    let refusals = trial.server.failed_handshakes("no_certificate").await;
    assert_eq!(refusals as u64, 6);
    let metrics = trial.server.metrics_http(None).to("acme.etcd.test");
    page(&metrics, "/metrics").await.unwrap_err();

    let anyone = trial.without_certificate("acme.etcd.test").await.unwrap();
    unidentified(anyone.range(get("k")).await);
    unidentified(anyone.status().await);
    unidentified(anyone.member_list().await);
    let http = trial.server.http(None).to("acme.etcd.test");
    for (path, status) in [("/version", 200), ("/metrics", 401), ("/debug/vars", 403)] {
        assert_eq!(page(&http, path).await.unwrap().status, status, "{path}");
    }
    let misdirected = ask(&http, "GET", "/health", &[("Host", "other.etcd.test")]);
    assert_eq!(misdirected.await.unwrap().status, 421);

    let user = trial.login().await;
    user.put(put("k", "v")).await.unwrap();
    assert_eq!(trial.run("acme", "get k"), "k\nv\n");
    assert_eq!(trial.run("default", "get k"), "");
    // Without authentication, a host name must not open the tenant to everybody.
    trial.run("acme", "auth disable");
    user.range(get("k")).await.unwrap_err();
    anyone.range(get("k")).await.unwrap_err();
    trial.run("acme", "auth enable");

    // The consent stays with the tenant, and not with its name.
    trial.run("default", "tenant rename acme shop");
    trial.run("default", "tenant rename other acme");
    assert!(trial.without_certificate("acme.etcd.test").await.is_none());
    assert!(trial.without_certificate("shop.etcd.test").await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_presented_certificate_is_checked_as_always() {
    holdfast_only!();
    let site = site();
    let trial = Trial::start(&site, &[], "optional");
    let foreign = Owner::new().client("u");
    assert!(
        trial
            .connect(trial.dial(Some(&foreign), "acme.etcd.test"))
            .await
            .is_none()
    );

    let admin = trial.server.root().await;
    let owner = create(&admin, "shop").await;
    let root = owner.raw(&trial.server, "root").await;
    root.user_add("u", PASSWORD).await.unwrap();
    let stolen = owner.client("etcd-client");
    std::fs::create_dir(site.path("shop")).unwrap();
    owner
        .client("root")
        .write(&site.path("shop"), "client")
        .unwrap();
    stolen.write(&site.path("shop"), "stolen").unwrap();
    trial.run("default", "tenant update shop --certificates=optional");
    trial.run("shop", "tenant set-certificates optional");
    let thief = trial
        .dial(Some(&stolen), "shop.etcd.test")
        .raw()
        .await
        .unwrap();
    let user = thief.login("u", PASSWORD).await.unwrap();
    trial.run("shop", "cert revoke shop/stolen.crt");
    for refusal in [
        user.status().await.err(),
        thief.login("u", PASSWORD).await.err(),
    ] {
        let refusal = refusal.unwrap();
        assert!(refusal.message().contains("revoked"), "{refusal}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_never_log_in_use_up_no_connections_of_others() {
    holdfast_only!();
    let site = site();
    let trial = Trial::start(&site, &["--max-connections=80"], "optional");
    let user = trial.login().await;
    let mut idle = Vec::new();
    for host in 2..202 {
        let dial = trial.dial(None, "acme.etcd.test").from([127, 0, 0, host]);
        idle.push(trial.connect(dial).await.unwrap());
    }
    let series = r#"holdfast_connections_refused_total{reason="no_login"}"#;
    let are_evicted =
        async || (sample(&trial.server.metrics().await, series)? as u64 == 190).then_some(());
    eventually(
        PATIENCE,
        "only an eighth of the limit waits for a login",
        are_evicted,
    )
    .await;
    user.put(put("k", "v")).await.unwrap();
    trial.login().await.range(get("k")).await.unwrap();
    assert_eq!(trial.run("acme", "get k"), "k\nv\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consent_needs_host_names() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let line = "tenant create acme --certificates=optional";
    let refusal = outcome(&mut ctl_of(&site, &server, "default", line)).unwrap_err();
    assert!(refusal.contains("need --tenant-domain"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_of_an_earlier_second_does_not_undo_a_withdrawal() {
    holdfast_only!();
    let site = site();
    let archive = format!("--backup-url=file://{}", site.path("archive").display());
    let key = site.backup_key();
    let mut trial = Trial::start(
        &site,
        &[&archive, &key, "--backup-interval=200ms"],
        "optional",
    );
    trial.run(
        "default",
        "tenant create shop --out=shop --certificates=optional",
    );
    let offline =
        |line: String| outcome(&mut ctl(&site.path(""), &format!("{line} {archive} {key}")));
    let second = eventually(PATIENCE, "the archive has both tenants", async || {
        let now = outcome(std::process::Command::new("date").args(["-ud1 second ago", "+%FT%TZ"]));
        let second = now.unwrap().trim().to_owned();
        offline(format!("backup verify --tenant=shop --at={second}"))
            .ok()
            .map(|_| second)
    })
    .await;
    trial.run("acme", "tenant set-certificates required");
    trial.server.server.terminate();

    offline(format!("restore cluster --at={second} --data-dir=restored")).unwrap();
    let directory = format!("--data-dir={}", site.path("restored").display());
    trial.server = site.start_with(|it| {
        it.unencrypted()
            .flag("--profile=strict")
            .flag(DOMAIN)
            .flag(&directory)
            .flag(&key)
    });
    assert!(trial.without_certificate("acme.etcd.test").await.is_none());
    assert!(trial.without_certificate("shop.etcd.test").await.is_some());
}
