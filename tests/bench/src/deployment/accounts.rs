//! The tenants and users of a deployment.

use super::Deployment;
use crate::{
    error::{BenchError, Result},
    flags::{FlagError, Flags, invalid},
    grpc::{Connection, frame},
    requests::*,
    server_process::{Kind, failed},
    tls::{Dialer, TlsFiles},
};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_certs::{CaCertificate, ClientCa, Consent, IssueError};
use holdfast_proto::{admin, authpb, etcdserverpb as pb};
use std::{
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant, SystemTime},
};

const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Time within which all members must serve a new tenant or user.
const SERVED_WITHIN: Duration = Duration::from_secs(30);

/// What competes for the server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Users of one tenant.
    Users,
    Tenants,
}

impl Mode {
    /// The modes that `--mode` selects.
    pub(crate) fn selected(flags: &Flags) -> Result<&'static [Self], FlagError> {
        match flags.text("mode") {
            "users" => Ok(&[Self::Users]),
            "tenants" => Ok(&[Self::Tenants]),
            "both" => Ok(&[Self::Users, Self::Tenants]),
            other => Err(invalid("mode", other, "users, tenants or both")),
        }
    }

    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Users => "two users of one tenant",
            Self::Tenants => "two tenants",
        }
    }
}

/// A client certificate, and how to connect with it.
#[derive(Clone)]
pub(crate) struct Identity {
    cert: PathBuf,
    key: PathBuf,
    /// One for each member, the leader first.
    pub(crate) dialers: Vec<Dialer>,
}

impl Identity {
    /// Connects to the leader.
    pub(crate) async fn connect(&self) -> Result<Connection> {
        with_timeout(Connection::open(&self.dialers[0])).await
    }
}

pub(crate) struct Tenant {
    name: String,
    ca: ClientCa,
    pub(crate) root: Identity,
}

impl Deployment {
    /// Creates root and enables authentication in etcd. Profile `strict` does that by itself.
    pub(super) fn enable_authentication(&self) -> Result {
        let root = self.add_holder(&self.default_tenant()?, "root", "root", None)?;
        self.send(&root, 1, [(AUTH_ENABLE, frame(&pb::AuthEnableRequest {}))])
    }

    fn identity(&self, cert: &Path, key: &Path) -> Result<Identity> {
        let files = TlsFiles {
            ca: Some(self.certificates.client.ca_cert.clone()),
            cert: Some(cert.to_owned()),
            key: Some(key.to_owned()),
            ..TlsFiles::default()
        };
        let mut members = self.dialers();
        members.rotate_left(self.first_leader);
        let dialers = members
            .iter()
            .map(|member| Dialer::new(&member.base(), &files));
        Ok(Identity {
            cert: cert.to_owned(),
            key: key.to_owned(),
            dialers: dialers.collect::<Result<_, _>>()?,
        })
    }

    /// The tenant `default`, whose root administers the platform.
    pub(crate) fn default_tenant(&self) -> Result<Tenant> {
        let files = &self.certificates.client;
        Ok(Tenant {
            name: "default".to_owned(),
            ca: ClientCa::read(&files.ca_cert, &files.ca_key)?,
            root: self.identity(&files.client_cert, &files.client_key)?,
        })
    }

    /// Creates a tenant with a client CA of its own. etcd has no tenants: there, this returns the
    /// whole cluster.
    pub(crate) fn create_tenant(&self, name: &str) -> Result<Tenant> {
        let platform = self.default_tenant()?;
        if self.kind() == Kind::Etcd {
            return Ok(platform);
        }
        let (ca, issued) = ClientCa::create(name)?;
        let request = admin::TenantCreateRequest {
            name: name.to_owned(),
            client_ca_pem: issued.cert_pem,
            ..Default::default()
        };
        let created: admin::TenantCreateResponse = self.runtime.block_on(async {
            let mut connection = platform.root.connect().await?;
            with_timeout(connection.unary(TENANT_CREATE, &request)).await
        })?;
        // Earlier builds, with which this one is compared, have no challenge and need no proof.
        if let Ok(challenge) = created.tenant.unwrap_or_default().challenge.parse() {
            let cas = CaCertificate::parse_all(request.client_ca_pem.as_bytes(), SystemTime::now());
            let consent = Consent {
                challenge,
                cas: cas.map_err(|error| IssueError::Request(error.to_string()))?,
                accepts_platform_ca: false,
            };
            let request = admin::TenantRegisterClientCasRequest {
                name: request.name,
                client_ca_pem: request.client_ca_pem,
                accepts_platform_ca: false,
                proof_pem: ca
                    .issue(&consent.common_name(), CERTIFICATE_VALIDITY)?
                    .cert_pem,
            };
            self.send(&platform.root, 1, [(TENANT_REGISTER, frame(&request))])?;
        }
        self.await_replication(&platform.root)?;
        let root = self.issue(&ca, name, "root")?;
        self.await_replication(&root)?;
        Ok(Tenant {
            name: name.to_owned(),
            ca,
            root,
        })
    }

    /// A certificate of the tenant's CA. The user need not exist.
    pub(crate) fn certificate(&self, tenant: &Tenant, user: &str) -> Result<Identity> {
        self.issue(&tenant.ca, &tenant.name, user)
    }

    fn issue(&self, ca: &ClientCa, tenant: &str, user: &str) -> Result<Identity> {
        let name = format!("{tenant}-{user}");
        let directory = self.directory.path();
        ca.issue(user, CERTIFICATE_VALIDITY)?
            .write(directory, &name)?;
        let file = |extension| directory.join(&name).with_extension(extension);
        self.identity(&file("crt"), &file("key"))
    }

    /// Creates a user who may read and write the keys below `/<name>/`.
    pub(crate) fn add_user(
        &self,
        tenant: &Tenant,
        name: &str,
        password: Option<&str>,
    ) -> Result<Identity> {
        let role = pb::AuthRoleAddRequest { name: name.into() };
        self.send(&tenant.root, 1, [(ROLE_ADD, frame(&role))])?;
        self.grant_prefix(tenant, name, &format!("/{name}/"))?;
        self.add_holder(tenant, name, name, password)
    }

    /// Lets a role read and write the keys with a prefix.
    pub(crate) fn grant_prefix(&self, tenant: &Tenant, role: &str, prefix: &str) -> Result {
        let keys = list(prefix);
        let permission = pb::AuthRoleGrantPermissionRequest {
            name: role.into(),
            perm: Some(authpb::Permission {
                perm_type: authpb::permission::Type::Readwrite.into(),
                key: keys.key,
                range_end: keys.range_end,
            }),
        };
        self.send(&tenant.root, 1, [(GRANT_PERMISSION, frame(&permission))])
    }

    /// Creates a user with an existing role.
    pub(crate) fn add_holder(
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
        self.await_replication(&tenant.root)?;
        self.certificate(tenant, name)
    }

    /// Waits until each member has answered a linearizable read, and so knows all earlier changes.
    fn await_replication(&self, root: &Identity) -> Result {
        let begin = Instant::now();
        for dialer in &root.dialers {
            let read = async || {
                let mut connection = Connection::open(dialer).await?;
                connection.execute(RANGE, frame(&get("/"))).await
            };
            while let Err(error) = self.runtime.block_on(with_timeout(read())) {
                if begin.elapsed() > SERVED_WITHIN {
                    return Err(error);
                }
                thread::sleep(super::POLL);
            }
        }
        Ok(())
    }

    /// Sends requests on a new connection, until the first one fails.
    pub(crate) fn send(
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
    pub(crate) fn store_keys(&self, owner: &Identity, prefix: &str, count: usize) -> Result {
        let value = random_value(100);
        let requests = (0..count).step_by(MAX_TXN_OPERATIONS).map(|first| {
            let numbers = first..count.min(first + MAX_TXN_OPERATIONS);
            (TXN, frame(&put_all(prefix, numbers, &value, 0)))
        });
        self.send(owner, 16, requests)
    }

    /// Runs `holdfastctl` against the leader.
    pub(crate) fn ctl(&self, identity: &Identity, arguments: &[&str]) -> Result {
        let ctl = self.program.original.with_file_name("holdfastctl");
        let timeout = format!("{}s", REQUEST_TIMEOUT.as_secs());
        let output = Command::new(&ctl)
            .env_clear()
            .env("ETCDCTL_ENDPOINTS", identity.dialers[0].base())
            .env("ETCDCTL_CACERT", &self.certificates.client.ca_cert)
            .env("ETCDCTL_CERT", &identity.cert)
            .env("ETCDCTL_KEY", &identity.key)
            .env("ETCDCTL_DIAL_TIMEOUT", &timeout)
            .env("ETCDCTL_COMMAND_TIMEOUT", &timeout)
            .args(arguments)
            .output()
            .map_err(failed(format!("run {}", ctl.display())))?;
        if output.status.success() {
            return Ok(());
        }
        let errors = String::from_utf8_lossy(&output.stderr);
        Err(BenchError::Ctl {
            command: arguments.join(" "),
            message: errors.lines().next().unwrap_or_default().to_owned(),
        })
    }
}
