//! A fresh cluster with profile `strict`, and its tenants and users.

use super::{
    HostileError, REQUEST_TIMEOUT, Result, Settings, client_thread, requests::*, with_timeout,
};
use crate::{
    cluster::{
        Scratch,
        members::{Cluster, Plan, member_name},
    },
    grpc::{Connection, frame},
    server_process::{Kind, failed},
    tenants::await_service,
    tls::{Dialer, TlsFiles},
};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_certs::{ClientCa, DevCaFiles};
use holdfast_proto::{authpb, etcdserverpb as pb};
use std::{
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// The password of all users that have one. It is useless without a client certificate.
pub(super) const PASSWORD: &str = "password of the benchmark";

/// A quota that no attack reaches.
pub(super) const AMPLE_QUOTA_BYTES: usize = 64 << 30;

const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(24 * 3_600);

/// A client certificate, and how to connect with it.
#[derive(Clone)]
pub(super) struct Identity {
    cert: PathBuf,
    key: PathBuf,
    /// One for each member, the leader first.
    pub(super) dialers: Vec<Dialer>,
}

impl Identity {
    /// Connects to the leader.
    pub(super) async fn connect(&self) -> Result<Connection> {
        with_timeout(Connection::open(&self.dialers[0])).await
    }
}

pub(super) struct Tenant {
    name: String,
    ca: ClientCa,
    pub(super) root: Identity,
}

/// A running cluster. On drop, its members are killed and its data is deleted.
pub(super) struct Deployment {
    pub(super) cluster: Cluster,
    /// For the setup and for root's requests.
    pub(super) runtime: Runtime,
    leader: usize,
    ctl: PathBuf,
    files: DevCaFiles,
    directory: TempDir,
}

impl Deployment {
    pub(super) fn start(
        settings: &Settings,
        scratch: &Scratch,
        quota_bytes: usize,
        flags: &[&str],
    ) -> Result<Self> {
        let directory = tempfile::tempdir_in(scratch.directory.path())
            .map_err(failed("create a temporary directory"))?;
        let mut all_flags = vec![
            "--profile=strict".to_owned(),
            format!("--quota-backend-bytes={quota_bytes}"),
        ];
        all_flags.extend(flags.iter().map(ToString::to_string));
        all_flags.extend_from_slice(&settings.server_flags);
        let mut cluster = Cluster::start(Plan {
            kind: Kind::Holdfast,
            binary: settings.binary.clone(),
            members: settings.members,
            flags: all_flags,
            directory: directory.path().to_owned(),
            certificates: Some(scratch.certificates.clone()),
        })?;
        Ok(Self {
            leader: cluster.await_health()?.index,
            cluster,
            runtime: client_thread::runtime()?,
            ctl: settings.binary.with_file_name("holdfastctl"),
            files: scratch.certificates.client.clone(),
            directory,
        })
    }

    /// Waits until the file system with the data has written everything.
    pub(super) fn sync_disk(&self) -> Result {
        let sync = |directory| Ok(rustix::fs::syncfs(directory)?);
        let synced = std::fs::File::open(self.directory.path()).and_then(sync);
        Ok(synced.map_err(failed("sync the file system"))?)
    }

    /// The directory with the leader's audit files.
    pub(super) fn audit_directory(&self) -> PathBuf {
        self.directory
            .path()
            .join(member_name(self.leader))
            .join("audit")
    }

    fn identity(&self, cert: &Path, key: &Path) -> Result<Identity> {
        let files = TlsFiles {
            ca: Some(self.files.ca_cert.clone()),
            cert: Some(cert.to_owned()),
            key: Some(key.to_owned()),
            ..TlsFiles::default()
        };
        let mut members = self.cluster.dialers();
        members.rotate_left(self.leader);
        let dialers = members
            .iter()
            .map(|member| Dialer::new(&member.base(), &files));
        Ok(Identity {
            cert: cert.to_owned(),
            key: key.to_owned(),
            dialers: dialers.collect::<Result<_, _>>()?,
        })
    }

    /// A certificate of the platform's CA that names no user.
    pub(super) fn nobody(&self) -> Result<Identity> {
        self.identity(&self.files.anyone_cert, &self.files.anyone_key)
    }

    /// The tenant `default`, whose root administers the platform.
    pub(super) fn default_tenant(&self) -> Result<Tenant> {
        Ok(Tenant {
            name: "default".to_owned(),
            ca: ClientCa::read(&self.files.ca_cert, &self.files.ca_key)?,
            root: self.identity(&self.files.client_cert, &self.files.client_key)?,
        })
    }

    pub(super) fn create_tenant(&self, platform: &Tenant, name: &str) -> Result<Tenant> {
        let out = self.directory.path().join(name);
        self.ctl(
            &platform.root,
            &["tenant", "create", name, "--out", &out.to_string_lossy()],
        )?;
        let root = self.identity(&out.join("client.crt"), &out.join("client.key"))?;
        self.await_service(&root)?;
        Ok(Tenant {
            name: name.to_owned(),
            ca: ClientCa::read(&out.join("client-ca.crt"), &out.join("client-ca.key"))?,
            root,
        })
    }

    /// A certificate of the tenant's CA. The user need not exist.
    pub(super) fn certificate(&self, tenant: &Tenant, user: &str) -> Result<Identity> {
        let name = format!("{}-{user}", tenant.name);
        let directory = self.directory.path();
        tenant
            .ca
            .issue(user, CERTIFICATE_VALIDITY)?
            .write(directory, &name)?;
        let file = |extension| directory.join(&name).with_extension(extension);
        self.identity(&file("crt"), &file("key"))
    }

    /// Creates a user who may read and write the keys below `/<name>/`.
    pub(super) fn add_user(
        &self,
        tenant: &Tenant,
        name: &str,
        password: Option<&str>,
    ) -> Result<Identity> {
        let keys = list(&format!("/{name}/"));
        let role = pb::AuthRoleAddRequest { name: name.into() };
        let permission = pb::AuthRoleGrantPermissionRequest {
            name: name.into(),
            perm: Some(authpb::Permission {
                perm_type: authpb::permission::Type::Readwrite.into(),
                key: keys.key,
                range_end: keys.range_end,
            }),
        };
        let requests = [
            (ROLE_ADD, frame(&role)),
            (GRANT_PERMISSION, frame(&permission)),
        ];
        self.send(&tenant.root, 1, requests)?;
        self.add_holder(tenant, name, name, password)
    }

    /// Creates a user with an existing role.
    pub(super) fn add_holder(
        &self,
        tenant: &Tenant,
        name: &str,
        role: &str,
        password: Option<&str>,
    ) -> Result<Identity> {
        let user = pb::AuthUserAddRequest {
            name: name.into(),
            password: password.unwrap_or_default().into(),
            options: Some(authpb::UserAddOptions {
                no_password: password.is_none(),
            }),
            ..Default::default()
        };
        let grant = pb::AuthUserGrantRoleRequest {
            user: name.into(),
            role: role.into(),
        };
        let requests = [(USER_ADD, frame(&user)), (GRANT_ROLE, frame(&grant))];
        self.send(&tenant.root, 1, requests)?;
        // After a linearizable read, a member knows the user.
        for dialer in &tenant.root.dialers {
            self.runtime.block_on(with_timeout(async {
                Connection::open(dialer)
                    .await?
                    .execute(RANGE, frame(&get("/")))
                    .await
            }))?;
        }
        self.certificate(tenant, name)
    }

    fn await_service(&self, identity: &Identity) -> Result {
        for dialer in &identity.dialers {
            self.runtime.block_on(await_service(dialer))?;
        }
        Ok(())
    }

    /// Sends requests on a new connection, until the first one fails.
    pub(super) fn send(
        &self,
        identity: &Identity,
        in_flight: usize,
        requests: impl IntoIterator<Item = (&'static str, Bytes)>,
    ) -> Result {
        self.runtime.block_on(async {
            let connection = identity.connect().await?;
            let send = |(path, request)| {
                let mut connection = connection.clone();
                with_timeout(async move { connection.execute(path, request).await })
            };
            stream::iter(requests)
                .map(Ok)
                .try_for_each_concurrent(in_flight, send)
                .await
        })
    }

    /// Writes `count` numbered keys with small values.
    pub(super) fn store_keys(&self, owner: &Identity, prefix: &str, count: usize) -> Result {
        let value = random_value(100);
        let requests = (0..count).step_by(MAX_TXN_OPERATIONS).map(|first| {
            let numbers = first..count.min(first + MAX_TXN_OPERATIONS);
            (TXN, frame(&put_all(prefix, numbers, &value, 0)))
        });
        self.send(owner, 16, requests)
    }

    /// Runs `holdfastctl` against the leader.
    pub(super) fn ctl(&self, identity: &Identity, arguments: &[&str]) -> Result {
        let timeout = format!("{}s", REQUEST_TIMEOUT.as_secs());
        let output = Command::new(&self.ctl)
            .env_clear()
            .env("ETCDCTL_ENDPOINTS", identity.dialers[0].base())
            .env("ETCDCTL_CACERT", &self.files.ca_cert)
            .env("ETCDCTL_CERT", &identity.cert)
            .env("ETCDCTL_KEY", &identity.key)
            .env("ETCDCTL_DIAL_TIMEOUT", &timeout)
            .env("ETCDCTL_COMMAND_TIMEOUT", &timeout)
            .args(arguments)
            .output()
            .map_err(failed(format!("run {}", self.ctl.display())))?;
        if output.status.success() {
            return Ok(());
        }
        let errors = String::from_utf8_lossy(&output.stderr);
        Err(HostileError::Ctl {
            command: arguments.join(" "),
            message: errors.lines().next().unwrap_or_default().to_owned(),
        })
    }
}
