//! Starts the servers for all tenants: one Holdfast with a tenant for each, or one etcd for each.

use super::{api_server::Tenant, mix::server_flags};
use crate::{
    deployment::{Deployment, Program, Scratch},
    error::Result,
    load::LoadError,
    process::{Process, ProportionalMemory},
    server_process::Kind,
};
use std::time::Duration;

/// The user of the API servers, who may use the keys below `/registry/`.
const USER: &str = "registry";

/// Running servers. They are killed on drop.
pub(super) struct Servers {
    clusters: Vec<Deployment>,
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
        program: &Program,
        members: usize,
        tenants: usize,
    ) -> Result<Self> {
        let flags = server_flags(program);
        let mut servers = Self {
            clusters: Vec::new(),
            tenants: Vec::new(),
        };
        let tenants_per_cluster = if program.kind == Kind::Etcd {
            1
        } else {
            tenants
        };
        while servers.tenants.len() < tenants {
            let cluster = Deployment::start(scratch, program, members, &flags)?;
            for _ in 0..tenants_per_cluster {
                let number = servers.tenants.len();
                let tenant = cluster.create_tenant(&format!("tenant-{number}"))?;
                servers.tenants.push(Tenant {
                    dialers: cluster.add_user(&tenant, USER, None)?.dialers,
                    root: tenant.root.dialers[number % members].clone(),
                    number,
                    has_exact_progress: program.kind == Kind::Holdfast,
                });
            }
            servers.clusters.push(cluster);
        }
        Ok(servers)
    }

    /// The usage of all processes.
    pub(super) fn usage(&self) -> Result<Usage> {
        let mut sum = Usage::default();
        for pid in self.clusters.iter().flat_map(Deployment::pids) {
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
}
