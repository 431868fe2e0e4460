//! A cluster, with the certificates and settings that the handbook gives it.

use super::{
    member::{Launch, Member, Ports, url},
    programs::{Ctl, Release},
    services::Services,
};
use crate::{journal::Journal, options::Options, retry::retry};
use anyhow::Result;
use holdfast_certs::{ClientTls, ClientTlsSettings};
use holdfast_harness::{
    Raw,
    cluster::{Link, Network, lazy_client},
    security::sample,
};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

const NAMES: [&str; 2] = ["east", "west"];
/// The latency in one direction between two zones of a region.
const LINK_DELAY: Duration = Duration::from_millis(1);

/// The settings that differ from the defaults, apart from addresses and keys.
const CHANGED_SETTINGS: [&str; 4] = [
    // Some alert rules need the histograms of all RPCs.
    "--metrics=extensive",
    // By default, the members compare their data only every 6 hours.
    "--corrupt-check-time=2m",
    // By default, no run would see a second full backup or the deletion of an old one.
    "--backup-full-interval=10m",
    "--backup-retention-age=20m",
];
/// For the second cluster in a run with faults. At this suite's rate of writes, the default log
/// outlasts every fault, so no member with clients would ever install a snapshot.
const SHORT_LOG_SETTINGS: [&str; 2] = [
    "--snapshot-catchup-bytes=0",
    "--snapshot-catchup-entries=100",
];

pub(crate) struct Cluster {
    pub(crate) index: usize,
    pub(crate) name: &'static str,
    pub(crate) members: Vec<Arc<Member>>,
    pub(crate) network: Arc<Network>,
    /// The `--out` of `holdfastctl cert`. Each member reads its files from its folder in there.
    pub(crate) certificates: PathBuf,
    /// Held from the destruction of a member's data until its repair or replacement. So at most one
    /// member lacks data.
    pub(crate) redundancy: tokio::sync::Mutex<()>,
    ctl: Ctl,
}

impl Cluster {
    /// Creates the certificates and the stopped members. The first cluster must be created first.
    pub(super) async fn create(
        index: usize,
        options: &Options,
        services: &Services,
        journal: &Arc<Journal>,
    ) -> Result<Arc<Self>> {
        let (name, out) = (NAMES[index], &options.out);
        let preset = options.preset;
        let names = Vec::from_iter((0..preset.members).map(|at| format!("{name}-{at}")));
        let mut ctl = Ctl::new(journal.clone(), out.clone());
        for (variable, value) in services.bucket_variables() {
            ctl = ctl.env(variable, value);
        }
        let certificates = out.join("certs").join(name);
        create_certificates(&ctl, name, &names, &certificates).await?;

        let network = Arc::new(Network::new());
        let ports = Vec::from_iter(names.iter().map(|_| Ports::allocate(&network)));
        let peer = |at: usize| format!("{}={}", names[at], url(ports[at].advertised_peer));
        let peers = Vec::from_iter((0..preset.members).map(peer));
        let release = if options.upgrades() {
            Release::Previous
        } else {
            Release::New
        };
        let members = (0..preset.members).map(|at| {
            network.set_all_links(
                at,
                Link {
                    delay: LINK_DELAY,
                    ..Link::default()
                },
            );
            let mut flags = member_flags(name, &names[at], ports[at], &certificates);
            flags.push(format!("--initial-cluster={}", peers.join(",")));
            flags.push(format!("--encryption-key={}", services.root_key));
            flags.extend(services.provider.flags());
            if index == 1 && !preset.is_steady() {
                flags.extend(SHORT_LOG_SETTINGS.map(str::to_owned));
            }
            flags.extend(preset.settings.iter().map(ToString::to_string));
            let variables = services.bucket_variables().into();
            let launch = Launch {
                release,
                flags,
                variables,
                disk_bytes: preset.disk_bytes,
            };
            let (network, journal) = (network.clone(), journal.clone());
            Member::new(
                at,
                names[at].clone(),
                ports[at],
                launch,
                out,
                network,
                journal,
            )
        });
        let members = members.collect();
        Ok(Arc::new(Self {
            index,
            name,
            members,
            network,
            certificates,
            redundancy: tokio::sync::Mutex::default(),
            ctl,
        }))
    }

    /// The URLs of one port of each member, separated by commas.
    pub(crate) fn urls(&self, port: impl Fn(Ports) -> u16) -> String {
        Vec::from_iter(self.members.iter().map(|member| url(port(member.ports)))).join(",")
    }

    pub(crate) fn backup_url(&self) -> String {
        backup_url(self.name)
    }

    /// The CA of the client listeners, which is the same in both clusters.
    pub(crate) fn server_ca(&self) -> PathBuf {
        self.certificates.join("server-ca.crt")
    }

    /// `holdfastctl` as the platform's root, with all endpoints and the bucket's variables. Its
    /// working directory is that of the run.
    pub(crate) fn ctl(&self) -> Ctl {
        self.ctl_as(&self.certificates.join("client-root.crt"))
    }

    /// Like [`Self::ctl`], with another certificate. Its key has the extension `key`.
    pub(crate) fn ctl_as(&self, certificate: &Path) -> Ctl {
        self.ctl
            .clone()
            .env("ETCDCTL_ENDPOINTS", self.urls(|ports| ports.client))
            .env("ETCDCTL_CACERT", self.server_ca().display())
            .env("ETCDCTL_CERT", certificate.display())
            .env("ETCDCTL_KEY", certificate.with_extension("key").display())
    }

    /// The TLS configuration of a gRPC client with a certificate as for [`Self::ctl_as`].
    pub(crate) fn tls(&self, certificate: &Path) -> Result<ClientTls> {
        Ok(ClientTls::load(&ClientTlsSettings {
            ca_file: Some(self.server_ca()),
            cert_file: Some(certificate.to_owned()),
            key_file: Some(certificate.with_extension("key")),
            alpn: vec!["h2".to_owned()],
            ..ClientTlsSettings::default()
        })?)
    }

    /// A client of the platform's root. It connects at the first request, and after errors.
    pub(crate) fn admin(&self, member: &Member) -> Result<Raw> {
        let tls = self.tls(&self.certificates.join("client-root.crt"))?;
        Ok(lazy_client(member.ports.client, Some(tls)))
    }

    /// The first member to answer that it is the leader.
    pub(crate) async fn leader(&self) -> Option<Arc<Member>> {
        let answers = self.members.iter().cloned().map(|member| {
            Box::pin(async move {
                let page = member.page("/metrics").await.map_err(drop)?;
                let leads = sample(&page, "etcd_server_is_leader") == Some(1.0);
                leads.then_some(member).ok_or(())
            })
        });
        Some(futures::future::select_ok(answers).await.ok()?.0)
    }

    /// Waits until each member has been ready.
    pub(crate) async fn wait_ready(&self) -> Result<()> {
        for member in &self.members {
            retry(|| member.page("/readyz")).await?;
        }
        Ok(())
    }
}

fn backup_url(cluster: &str) -> String {
    format!("s3://backups/{cluster}")
}

/// Follows `docs/operations/move-tenants.md`.
async fn create_certificates(ctl: &Ctl, name: &str, members: &[String], to: &Path) -> Result<()> {
    ctl.run(&format!("cert create-ca --out certs/{name}"))
        .await?;
    if name != NAMES[0] {
        for file in ["server-ca.crt", "server-ca.key"] {
            fs::copy(to.with_file_name(NAMES[0]).join(file), to.join(file))?;
        }
    }
    let hosts = String::from_iter(members.iter().map(|member| format!(" {member}=127.0.0.1")));
    for arguments in [
        format!("cert create-server --out certs/{name} {hosts}"),
        format!("cert create-peer --out certs/{name} {hosts}"),
        format!("cert create-fleet --out certs/fleet {name}=127.0.0.1"),
    ] {
        ctl.run(&arguments).await?;
    }
    Ok(())
}

fn member_flags(cluster: &str, name: &str, ports: Ports, certificates: &Path) -> Vec<String> {
    let own = certificates.join(name);
    let fleet = certificates.with_file_name("fleet").join(cluster);
    let files = [
        ("cert", own.join("server.crt")),
        ("key", own.join("server.key")),
        ("trusted-ca", own.join("client-ca.crt")),
        ("peer-cert", own.join("peer.crt")),
        ("peer-key", own.join("peer.key")),
        ("peer-trusted-ca", own.join("peer-ca.crt")),
        ("backup-key", own.join("backup.key")),
        ("fleet-cert", fleet.join("fleet.crt")),
        ("fleet-key", fleet.join("fleet.key")),
        ("fleet-trusted-ca", fleet.join("fleet-ca.crt")),
    ];
    let mut flags = vec![
        format!("--name={name}"),
        format!("--listen-client-urls={}", url(ports.client)),
        format!("--advertise-client-urls={}", url(ports.client)),
        format!("--listen-peer-urls={}", url(ports.peer)),
        format!(
            "--initial-advertise-peer-urls={}",
            url(ports.advertised_peer)
        ),
        format!("--listen-fleet-url={}", url(ports.fleet)),
        format!("--listen-metrics-urls=http://127.0.0.1:{}", ports.metrics),
        format!("--backup-url={}", backup_url(cluster)),
        "--client-cert-auth".to_owned(),
        "--peer-client-cert-auth".to_owned(),
    ];
    flags.extend(files.map(|(flag, path)| format!("--{flag}-file={}", path.display())));
    flags.extend(CHANGED_SETTINGS.map(str::to_owned));
    flags
}
