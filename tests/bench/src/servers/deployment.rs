//! A running cluster with its tenants and users.
//!
//! Clients and peers use mutual TLS, and authentication is on. Holdfast runs with profile `strict`,
//! which includes the audit log. [`Program::for_kubernetes`] has the exceptions.

use super::{
    delays::{SlowDisks, link},
    program::Program,
};
use crate::client::{
    dialer::Dialer,
    grpc::{Connection, frame},
    operations::current_revision,
    requests::{REQUEST_TIMEOUT, with_timeout},
    thread::runtime,
};
use anyhow::{Context, Result, ensure};
use holdfast_certs::{ClientTls, ClientTlsSettings, backup_key_in};
use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_harness::{
    Kind, PATIENCE, Raw,
    cluster::{Cluster, ClusterOptions},
    eventually, register_ca,
    security::Dial,
};
use holdfast_proto::admin::{TenantCreateRequest, tenants_client::TenantsClient};
use std::{fs, path::Path, process::Command};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// A quota that no measurement reaches.
const HOLDFAST_QUOTA_BYTES: u64 = 64 << 30;

/// The largest quota that etcd recommends.
const ETCD_QUOTA_BYTES: u64 = 8 << 30;

/// A client certificate, and how to connect with it.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) tls: ClientTlsSettings,
    /// One for each member, the leader first.
    pub(crate) dialers: Vec<Dialer>,
}

impl Identity {
    /// The dialer of the first member.
    pub(crate) fn dialer(&self) -> &Dialer {
        &self.dialers[0]
    }

    pub(crate) async fn connect(&self) -> Result<Connection> {
        Connection::open(self.dialer()).await
    }
}

pub(crate) struct Tenant {
    name: String,
    /// `None` for the tenant `default`, which has the CA of the cluster.
    ca: Option<TestCa>,
    pub(crate) root: Identity,
}

/// On drop, the members are killed and their data is deleted.
pub(crate) struct Deployment {
    /// For the setup and for root's requests.
    pub(crate) runtime: Runtime,
    pub(super) program: Program,
    pub(super) cluster: Cluster,
    /// The index of the member that won the first election.
    pub(super) leader: usize,
    pub(super) slow_disks: Option<SlowDisks>,
    client_certificates: TempDir,
    /// The key and the archive of the continuous backup.
    backup: Option<TempDir>,
}

impl Deployment {
    /// Starts an empty cluster. The flags from the command line override `flags`.
    pub(crate) fn start(program: &Program, flags: &[String]) -> Result<Self> {
        let (options, quota_bytes) = if program.is_etcd {
            // The gateway is a client of its own member. Paths begin at the cluster's folder.
            // etcd 3.4 lacks these settings, and would refuse them as flags.
            let options = ClusterOptions::etcd()
                .tls()
                .env("ETCD_CLIENT_CERT_FILE", "clients/client-anyone.crt")
                .env("ETCD_CLIENT_KEY_FILE", "clients/client-anyone.key");
            (options, ETCD_QUOTA_BYTES)
        } else if program.is_unencrypted {
            (
                ClusterOptions::platform().unencrypted(),
                HOLDFAST_QUOTA_BYTES,
            )
        } else {
            (ClusterOptions::platform(), HOLDFAST_QUOTA_BYTES)
        };
        let mut options = options
            .binary(program.path.clone())
            .idle_neighbour()
            .flag(format!("--quota-backend-bytes={quota_bytes}"));
        let slow_disks = program
            .delays
            .sync
            .map(|_| SlowDisks::build())
            .transpose()?;
        if let Some(disks) = &slow_disks {
            options = disks.wrap(program, options)?;
        }
        if program.delays.round_trip.is_some() {
            options = options.links();
        }
        let has_backup = program.serves_kubernetes && !program.is_etcd;
        let backup = has_backup.then(TempDir::new).transpose()?;
        if let Some(directory) = backup.as_ref().map(TempDir::path) {
            let (key, archive) = (backup_key_in(directory)?, directory.join("archive"));
            fs::create_dir(&archive)?;
            options = options
                .flag(format!("--backup-key-file={}", key.display()))
                .flag(format!("--backup-url=file://{}", archive.display()));
        }
        let flags = flags.iter().chain(&program.flags);
        let cluster = Cluster::start(program.members, flags.fold(options, ClusterOptions::flag));
        if let Some(round_trip) = program.delays.round_trip {
            for member in cluster.all() {
                cluster.network().set_all_links(member, link(round_trip));
            }
        }
        let runtime = runtime()?;
        if program.is_etcd && !program.serves_kubernetes {
            runtime.block_on(cluster.enable_auth(&[]));
        }
        Ok(Self {
            leader: runtime.block_on(cluster.leader()),
            runtime,
            program: program.clone(),
            cluster,
            slow_disks,
            backup,
            client_certificates: TempDir::new()?,
        })
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        let members = self.cluster.running().into_iter();
        members
            .map(|index| self.cluster.member(index).pid())
            .collect()
    }

    /// The client URL of each member, the leader first.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        let mut members = self.cluster.all();
        members.rotate_left(self.leader);
        let endpoint = |index| self.cluster.member(index).endpoint();
        members.into_iter().map(endpoint).collect()
    }

    /// The data directory of the leader.
    pub(crate) fn data_directory(&self) -> &Path {
        self.cluster.member(self.leader).data_dir()
    }

    /// The age of the continuous backup, if there is one. It is infinite if the first leader does
    /// not report it.
    pub(crate) fn backup_age_seconds(&self) -> Option<f64> {
        self.backup.as_ref()?;
        let age = self.metric_sum("holdfast_backup_age_seconds");
        Some(age.filter(|age| !age.is_nan()).unwrap_or(f64::INFINITY))
    }

    /// The sum of all series of a metric; `None` if the leader reports none.
    pub(crate) fn metric_sum(&self, name: &str) -> Option<f64> {
        let page = async {
            self.cluster
                .page(self.leader, "/metrics")
                .await
                .map_err(anyhow::Error::msg)
        };
        let page = self.runtime.block_on(with_timeout(page)).ok()?.text;
        let value = |line: &str| {
            let rest = line.strip_prefix(name)?.strip_prefix(['{', ' '])?;
            rest.rsplit(' ').next()?.parse::<f64>().ok()
        };
        page.lines()
            .filter_map(value)
            .reduce(|sum, value| sum + value)
    }

    /// The tenant `default`, whose root administers the platform.
    pub(crate) fn default_tenant(&self) -> Result<Tenant> {
        self.tenant("default", None)
    }

    /// Creates a tenant with a client CA of its own. etcd has no tenants: there, this returns the
    /// whole cluster.
    pub(crate) fn create_tenant(&self, name: &str) -> Result<Tenant> {
        if self.program.is_etcd {
            return self.default_tenant();
        }
        let ca = TestCa::new(name)?;
        let request = TenantCreateRequest {
            name: name.to_owned(),
            client_ca_pem: ca.cert_pem().to_owned(),
            ..Default::default()
        };
        self.administer(&self.default_tenant()?, async |root| {
            let mut tenants = TenantsClient::new(root.carrier.clone());
            tenants.tenant_create(request).await?;
            register_ca(root, name, &ca).await?;
            Ok(())
        })?;
        let tenant = self.tenant(name, Some(ca))?;
        self.await_replication(&tenant);
        Ok(tenant)
    }

    fn tenant(&self, name: &str, ca: Option<TestCa>) -> Result<Tenant> {
        Ok(Tenant {
            name: name.to_owned(),
            root: self.issue(name, ca.as_ref(), "root")?,
            ca,
        })
    }

    /// A certificate of the tenant's CA. The user need not exist.
    pub(crate) fn certificate(&self, tenant: &Tenant, user: &str) -> Result<Identity> {
        self.issue(&tenant.name, tenant.ca.as_ref(), user)
    }

    fn issue(&self, tenant: &str, ca: Option<&TestCa>, user: &str) -> Result<Identity> {
        let certificates = self.cluster.certificates();
        let issued = match ca {
            Some(ca) => ca.issue(&TestLeaf::client(user))?,
            None => certificates.issue_client(user),
        };
        let (directory, name) = (self.client_certificates.path(), format!("{tenant}-{user}"));
        issued.write(directory, &name)?;
        let tls = ClientTlsSettings {
            ca_file: Some(certificates.client_ca_file()),
            cert_file: Some(directory.join(format!("{name}.crt"))),
            key_file: Some(directory.join(format!("{name}.key"))),
            ..ClientTlsSettings::default()
        };
        let dialer = |endpoint: &String| Dialer::new(endpoint, &tls);
        let dialers = self.endpoints().iter().map(dialer).collect::<Result<_>>()?;
        Ok(Identity { tls, dialers })
    }

    /// Creates a user and a role that may read and write the keys below `/<name>/`.
    pub(crate) fn add_user(
        &self,
        tenant: &Tenant,
        name: &str,
        password: Option<&str>,
    ) -> Result<Identity> {
        let (prefix, end) = (format!("/{name}/"), format!("/{name}0"));
        self.administer(tenant, async |root| {
            root.role_add(name).await?;
            Ok(root
                .role_grant(name, (Kind::Readwrite, &prefix, &end))
                .await?)
        })?;
        self.add_user_with_role(tenant, name, name, password)
    }

    /// Creates a user with an existing role.
    pub(crate) fn add_user_with_role(
        &self,
        tenant: &Tenant,
        name: &str,
        role: &str,
        password: Option<&str>,
    ) -> Result<Identity> {
        self.administer(tenant, async |root| {
            match password {
                Some(password) => root.user_add(name, password).await?,
                None => root.user_add_without_password(name).await?,
            };
            Ok(root.user_grant_role(name, role).await?)
        })?;
        self.certificate(tenant, name)
    }

    /// Makes changes as the tenant's root, and waits until all members have applied them.
    fn administer<T>(
        &self,
        tenant: &Tenant,
        change: impl AsyncFnOnce(&Raw) -> Result<T>,
    ) -> Result<()> {
        let port = self.cluster.member(self.leader).port();
        let leader = Dial::tls(port, ClientTls::load(&tenant.root.tls)?);
        let changes = async { change(&leader.raw().await.map_err(anyhow::Error::msg)?).await };
        self.runtime
            .block_on(with_timeout(changes))
            .with_context(|| format!("cannot set up the tenant {}", tenant.name))?;
        self.await_replication(tenant);
        Ok(())
    }

    /// Waits until each member has answered a linearizable read, and so knows all earlier changes.
    fn await_replication(&self, tenant: &Tenant) {
        for dialer in &tenant.root.dialers {
            let read = async || current_revision(&mut Connection::open(dialer).await?, "/").await;
            let probe = async || with_timeout(read()).await.ok();
            let served = eventually(PATIENCE, "each member serves the tenant", probe);
            self.runtime.block_on(served);
        }
    }

    /// etcd's gateway refuses clients with a certificate while authentication is on.
    pub(crate) fn open_gateway(&self, root: &Identity) -> Result<()> {
        let disable = async {
            let request = frame(&());
            root.connect()
                .await?
                .execute("/etcdserverpb.Auth/AuthDisable", request)
                .await
        };
        match self.program.is_etcd {
            true => self.runtime.block_on(with_timeout(disable)),
            false => Ok(()),
        }
    }

    /// Runs the client beside the server's binary against the leader.
    pub(crate) fn ctl(&self, identity: &Identity, arguments: &[&str]) -> Result<()> {
        self.ctl_at(0, identity, arguments).map(drop)
    }

    /// Like [`Self::ctl`], with this one of the [`Self::endpoints`]. Returns the output.
    pub(crate) fn ctl_at(
        &self,
        member: usize,
        identity: &Identity,
        arguments: &[&str],
    ) -> Result<Vec<u8>> {
        let name = if self.program.is_etcd {
            "etcdctl"
        } else {
            "holdfastctl"
        };
        let ctl = self.program.path.with_file_name(name);
        let timeout = format!("{}s", REQUEST_TIMEOUT.as_secs());
        let tls = identity.tls.clone();
        let output = Command::new(&ctl)
            .env_clear()
            .env("ETCDCTL_ENDPOINTS", &self.endpoints()[member])
            .env("ETCDCTL_CACERT", tls.ca_file.unwrap_or_default())
            .env("ETCDCTL_CERT", tls.cert_file.unwrap_or_default())
            .env("ETCDCTL_KEY", tls.key_file.unwrap_or_default())
            .env("ETCDCTL_DIAL_TIMEOUT", &timeout)
            .env("ETCDCTL_COMMAND_TIMEOUT", &timeout)
            .args(arguments)
            .output()
            .with_context(|| format!("cannot run {}", ctl.display()))?;
        ensure!(
            output.status.success(),
            "{name} {}: {}",
            arguments.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(output.stdout)
    }
}
