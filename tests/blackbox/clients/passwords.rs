//! Real libraries with only a password keep their lease and their watch through the end of a
//! token's life, a broken connection and a rolling restart. See `tests/clients/passwords`.

use crate::{damage::ctl, handbook::root};
use etcd_client::{Certificate, Client, ConnectOptions, PutOptions, TlsOptions, WatchOptions};
use holdfast_harness::{
    PATIENCE, Proxy, Route, Running,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, holdfast_only, outcome,
    wire::{get, put},
};
use std::{process::Command, time::Duration};
use tokio::{sync::watch, task::block_in_place, time::sleep};

const HOST: &str = "inside.etcd.test";
const USER: &str = "app";
const PASSWORD: &str = "a-long-password";
/// Longer than the lives of a token and of the lease.
const PAUSE: Duration = Duration::from_secs(17);

struct Trial {
    cluster: Cluster,
    proxies: Vec<Proxy>,
}

impl Trial {
    fn start() -> Trial {
        let options = ClusterOptions::new().idle_neighbour();
        let options = options
            .flag("--tenant-domain=etcd.test")
            .flag("--auth-token-ttl=15");
        let mut cluster = Cluster::start(3, options);
        cluster
            .certificates()
            .replace_server(&["localhost", "127.0.0.1", HOST]);
        for (tenant, line) in [
            (
                Tenant::Default,
                "tenant update inside --certificates=optional",
            ),
            (Tenant::Inside, "tenant set-certificates optional"),
            (Tenant::Inside, &format!("user add {USER}:{PASSWORD}")),
            (Tenant::Inside, "role add all"),
            (
                Tenant::Inside,
                "role grant-permission all readwrite --from-key a",
            ),
            (Tenant::Inside, &format!("user grant-role {USER} all")),
        ] {
            let (code, output) = ctl(&cluster, tenant, line);
            assert_eq!(code, 0, "{output}");
        }
        // Each member then has the new certificate.
        restart_each(&mut cluster);
        let proxies = (0..3).map(|at| Proxy::start(Route::To(cluster.member(at).port())));
        Trial {
            proxies: proxies.collect(),
            cluster,
        }
    }

    fn urls(&self, host: &str) -> Vec<String> {
        let urls = self
            .proxies
            .iter()
            .map(|it| format!("https://{host}:{}", it.port));
        urls.collect()
    }

    /// `has_seen` says whether the client has got the event with a value.
    async fn check(&mut self, has_seen: impl Fn(&str) -> bool) {
        for step in ["expiry", "break", "restart"] {
            match step {
                "break" => {
                    for (at, proxy) in self.proxies.iter().enumerate() {
                        proxy.set(Route::To(self.cluster.member(at).port()));
                    }
                }
                "restart" => restart_each(&mut self.cluster),
                _ => {}
            }
            sleep(PAUSE).await;
            let root = self.cluster.raw(0);
            assert_eq!(root.range(get("alive")).await.unwrap().count, 1, "{step}");
            root.put(put("ping", step)).await.unwrap();
            eventually(PATIENCE, step, async || has_seen(step).then_some(())).await;
        }
    }
}

fn restart_each(cluster: &mut Cluster) {
    block_in_place(|| {
        for member in 0..3 {
            cluster.terminate(member);
            cluster.restart(member);
        }
    });
}

async fn check_program(language: &str) {
    holdfast_only!();
    let run = || Command::new(root().join("tests/clients/passwords/run"));
    outcome(run().arg(language)).unwrap();
    let mut trial = Trial::start();
    let program = Running::start(
        run()
            .args([language, HOST, &trial.urls(HOST).join(",")])
            .arg(trial.cluster.certificates().client_ca_file())
            .args([USER, PASSWORD]),
    );
    program.wait_for_line("ready");
    trial
        .check(|value| program.output.contains(&format!("event {value}")))
        .await;
}

macro_rules! programs {
    ($($language:ident),*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        #[ignore = "long suite clients"]
        async fn $language() {
            check_program(stringify!($language)).await;
        }
    )*};
}

programs!(go, java, node, python);

/// The library leaves renewals and new streams to the application.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite clients"]
async fn rust() {
    holdfast_only!();
    let mut trial = Trial::start();
    let ca = std::fs::read(trial.cluster.certificates().client_ca_file()).unwrap();
    let tls = TlsOptions::new().ca_certificate(Certificate::from_pem(ca));
    let options = ConnectOptions::new().with_tls(tls.domain_name(HOST));
    let options = options.with_user(USER, PASSWORD);
    let mut client = Client::connect(trial.urls("127.0.0.1"), Some(options))
        .await
        .unwrap();
    let lease = client.lease_grant(10, None).await.unwrap().id();
    let with_lease = PutOptions::new().with_lease(lease);
    client.put("alive", "", Some(with_lease)).await.unwrap();

    let mut renewer = client.clone();
    let mut renew = async move || -> Result<(), etcd_client::Error> {
        let (mut requests, mut responses) = renewer.lease_keep_alive(lease).await?;
        loop {
            sleep(Duration::from_secs(3)).await;
            requests.keep_alive().await?;
            responses.message().await?;
        }
    };
    let (sender, last_value) = watch::channel(Vec::new());
    let mut follow = async move || -> Result<(), etcd_client::Error> {
        let mut responses = client
            .watch("ping", Some(WatchOptions::new().with_start_revision(1)))
            .await?;
        while let Some(response) = responses.message().await? {
            for kv in response.events().iter().filter_map(|event| event.kv()) {
                sender.send_replace(kv.value().to_vec());
            }
        }
        Ok(())
    };
    let renewals = tokio::spawn(async move {
        loop {
            eprintln!("{:?}", renew().await);
            sleep(Duration::from_millis(200)).await;
        }
    });
    let events = tokio::spawn(async move {
        loop {
            eprintln!("{:?}", follow().await);
            sleep(Duration::from_millis(200)).await;
        }
    });
    trial
        .check(|value| *last_value.borrow() == value.as_bytes())
        .await;
    renewals.abort();
    events.abort();
}
