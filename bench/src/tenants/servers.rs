//! Starts the servers for all tenants: one Holdfast with a tenant for each, or one etcd for each.

use super::{api_server::Tenant, mix::SERVER_FLAGS};
use crate::{
    cluster::{
        ClusterError, Scratch,
        members::{Cluster, Plan},
    },
    grpc::{CallError, Connection},
    load::LoadError,
    process::{Process, ProportionalMemory},
    server_process::{Kind, failed},
    tls::{Dialer, TlsFiles},
};
use holdfast_certs::ClientCa;
use holdfast_proto::{admin, etcdserverpb as pb};
use prost::Message;
use std::{
    path::Path,
    time::{Duration, Instant},
};

/// The user whose certificate the API servers use.
const USER: &str = "root";

/// Validity of the users' certificates.
const VALIDITY: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Time within which all members must serve a new tenant.
const SERVED_WITHIN: Duration = Duration::from_secs(30);

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Running servers. They are killed on drop.
pub(super) struct Servers {
    clusters: Vec<Cluster>,
    pub(super) tenants: Vec<Tenant>,
}

/// What all processes of a server use.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    /// User and system time so far.
    pub(super) cpu: Duration,
    pub(super) memory: ProportionalMemory,
}

impl Servers {
    /// Starts one Holdfast, or one etcd for each tenant, with `members` members each.
    pub(super) fn start(
        scratch: &Scratch,
        kind: Kind,
        binary: &Path,
        members: usize,
        tenants: usize,
    ) -> Result<Self, ClusterError> {
        let plan = |name: &str| Plan {
            kind,
            binary: binary.to_owned(),
            members,
            flags: SERVER_FLAGS.iter().map(ToString::to_string).collect(),
            directory: scratch.directory.path().join(name),
            certificates: Some(scratch.certificates.clone()),
        };
        let names = (0..tenants).map(|number| format!("tenant-{number}"));
        let tenant = |number, dialers| Tenant {
            dialers,
            number,
            has_exact_progress: kind == Kind::Holdfast,
        };
        let mut servers = Self {
            clusters: Vec::new(),
            tenants: Vec::new(),
        };
        if kind == Kind::Holdfast {
            let cluster = Cluster::start(plan("holdfast"))?;
            for (number, name) in names.enumerate() {
                let dialers = create_tenant(scratch, &cluster, &name)?;
                servers.tenants.push(tenant(number, dialers));
            }
            servers.clusters.push(cluster);
        } else {
            for (number, name) in names.enumerate() {
                let cluster = Cluster::start(plan(&name))?;
                let dialers = cluster.dialers();
                servers.tenants.push(tenant(number, dialers));
                servers.clusters.push(cluster);
            }
        }
        Ok(servers)
    }

    /// The usage of all processes.
    pub(super) fn usage(&self) -> Result<Usage, ClusterError> {
        let mut sum = Usage::default();
        for pid in self.clusters.iter().flat_map(Cluster::pids) {
            let read = || {
                let process = Process::of(pid);
                let memory = process.proportional_memory()?;
                Ok((process.cpu()?, memory))
            };
            let (cpu, memory) = read().map_err(|source| LoadError::Process { pid, source })?;
            sum.cpu += cpu;
            sum.memory.all += memory.all;
            sum.memory.anonymous += memory.anonymous;
        }
        Ok(sum)
    }

    /// Stops the servers and deletes their data.
    pub(super) fn discard(self) {
        for cluster in self.clusters {
            cluster.discard();
        }
    }
}

/// Creates a tenant with a client CA of its own, and waits until all members serve it. Returns how
/// to reach each member.
fn create_tenant(
    scratch: &Scratch,
    cluster: &Cluster,
    name: &str,
) -> Result<Vec<Dialer>, ClusterError> {
    let (ca, own) = ClientCa::create(name)?;
    let directory = scratch.directory.path().join("certs");
    ca.issue(USER, VALIDITY)?.write(&directory, name)?;
    let files = TlsFiles {
        ca: Some(scratch.certificates.client.ca_cert.clone()),
        cert: Some(directory.join(format!("{name}.crt"))),
        key: Some(directory.join(format!("{name}.key"))),
        ..TlsFiles::default()
    };
    let admins = cluster.dialers();
    let dialers = admins
        .iter()
        .map(|dialer| Dialer::new(&dialer.base(), &files))
        .collect::<Result<Vec<_>, _>>()?;
    let request = admin::TenantCreateRequest {
        name: name.to_owned(),
        client_ca_pem: own.cert_pem,
        ..Default::default()
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(failed("start a runtime"))?;
    let created = runtime.block_on(async {
        for dialer in admins.iter().take(1) {
            let mut connection = Connection::open(dialer).await?;
            let rpc = connection.rpc("/holdfast.admin.v1.Tenants/TenantCreate")?;
            let read = |message: &mut _| Ok(admin::TenantCreateResponse::decode(message)?);
            connection.call(&rpc, &request, read).await?;
        }
        for dialer in &dialers {
            await_service(dialer).await?;
        }
        Ok(())
    });
    created.map_err(LoadError::Setup)?;
    Ok(dialers)
}

/// Waits until a member serves the client.
pub(crate) async fn await_service(dialer: &Dialer) -> Result<(), CallError> {
    let begin = Instant::now();
    loop {
        let status = async {
            let mut connection = Connection::open(dialer).await?;
            let rpc = connection.rpc("/etcdserverpb.Maintenance/Status")?;
            let read = |message: &mut _| Ok(pb::StatusResponse::decode(message)?);
            connection.call(&rpc, &pb::StatusRequest {}, read).await
        };
        match status.await {
            Err(_) if begin.elapsed() < SERVED_WITHIN => tokio::time::sleep(RETRY_DELAY).await,
            result => return result.map(drop),
        }
    }
}
