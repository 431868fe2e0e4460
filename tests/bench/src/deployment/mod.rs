//! The one way in which benchmarks run servers: as in production, but on the loopback interface.
//!
//! Clients and peers use mutual TLS, authentication is on, and servers have no privileges. Holdfast
//! runs with profile `strict`, which includes the audit log.

mod accounts;
mod certificates;
mod probe;
mod scratch;

use crate::{
    client_thread::runtime,
    error::{BenchError, Result},
    process::{Memory, Process},
    server_process::{Kind, ServerError, ServerProcess, failed},
    tls::{Dialer, TlsFiles},
};
pub(crate) use accounts::{Identity, Mode};
use certificates::Certificates;
use probe::{Probe, Status};
use rand::Rng;
pub(crate) use scratch::{Program, Scratch};
use std::{
    fs,
    net::{Ipv4Addr, TcpListener},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// Number of members in all measurements that do not choose it.
pub(crate) const MEMBERS: usize = 3;

/// Timeout for a healthy cluster. An election takes seconds, and a restart with a million writes a
/// little longer.
const HEALTHY_WITHIN: Duration = Duration::from_secs(120);

const POLL: Duration = Duration::from_millis(20);

/// Range for listening ports, below Linux's ephemeral ports (from 32768 on, ip(7)). Otherwise
/// another connection could take the port of a stopped member, and dialling a free port in that
/// range could even connect to itself.
const PORTS: std::ops::Range<u16> = 15_000..32_000;

/// The quota, unless a flag sets another: the largest that etcd recommends.
const QUOTA_BYTES: u64 = 8 << 30;

/// The leader on which all members agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leader {
    /// Its index among the members.
    pub(crate) index: usize,
    pub(crate) term: u64,
}

struct Ports {
    client: u16,
    peer: u16,
    metrics: u16,
}

struct Member {
    name: String,
    ports: Ports,
    process: ServerProcess,
    /// Connects as root, or as the user of [`Deployment::start_with_user`].
    dialer: Dialer,
}

/// A running cluster. On drop, its members are killed and its data is deleted.
pub(crate) struct Deployment {
    /// For the setup and for root's requests.
    pub(crate) runtime: Runtime,
    program: Program,
    flags: Vec<String>,
    certificates: Certificates,
    members: Vec<Member>,
    /// The index of the member that won the first election.
    first_leader: usize,
    probe: Probe,
    directory: TempDir,
}

impl Deployment {
    /// Starts at most [`MEMBERS`] members with empty data directories and further `flags`, and
    /// waits until all are healthy.
    pub(crate) fn start(
        scratch: &Scratch,
        program: &Program,
        member_count: usize,
        flags: &[String],
    ) -> Result<Self> {
        let directory = scratch::temporary_directory(scratch.directory.path())?;
        let certificates = scratch.certificates.clone();
        let root = TlsFiles {
            ca: Some(certificates.client.ca_cert.clone()),
            cert: Some(certificates.client.client_cert.clone()),
            key: Some(certificates.client.client_key.clone()),
            ..TlsFiles::default()
        };
        let mut members = Vec::new();
        for (number, ports) in free_ports(member_count)?.into_iter().enumerate() {
            let name = member_name(number);
            let data = directory.path().join(&name);
            fs::DirBuilder::new()
                .mode(0o700)
                .create(&data)
                .and_then(|()| scratch::chown_to_server(&data))
                .map_err(failed(format!("create {}", data.display())))?;
            members.push(Member {
                name,
                process: ServerProcess::new(program.kind, data.with_extension("log")),
                dialer: Dialer::new(&url(ports.client), &root)?,
                ports,
            });
        }
        let dialers = members.iter().map(|member| member.dialer.clone()).collect();
        let mut deployment = Self {
            runtime: runtime()?,
            program: program.clone(),
            flags: flags.to_vec(),
            certificates,
            members,
            first_leader: 0,
            probe: Probe::new(dialers)?,
            directory,
        };
        // Start all members before waiting, because none is ready without a quorum.
        let begins = (0..member_count)
            .map(|member| deployment.launch(member))
            .collect::<Result<Vec<_>, _>>()?;
        for (member, begin) in deployment.members.iter_mut().zip(begins) {
            member.process.await_readiness(begin)?;
        }
        if program.kind.stores() {
            deployment.first_leader = deployment.await_health()?.index;
        }
        if program.kind == Kind::Etcd {
            deployment.enable_authentication()?;
        }
        Ok(deployment)
    }

    /// Starts a cluster for a single client. [`Self::dialers`] connect as a user of a new tenant,
    /// who may use the keys below `/bench/`.
    pub(crate) fn start_with_user(
        scratch: &Scratch,
        program: &Program,
        member_count: usize,
    ) -> Result<Self> {
        let mut deployment = Self::start(scratch, program, member_count, &[])?;
        if program.kind.stores() {
            let tenant = deployment.create_tenant("bench")?;
            let mut dialers = deployment.add_user(&tenant, "bench", None)?.dialers;
            dialers.rotate_right(deployment.first_leader);
            // A status has the revision of the caller's tenant.
            let mut roots = tenant.root.dialers;
            roots.rotate_right(deployment.first_leader);
            deployment.probe = Probe::new(roots)?;
            for (member, dialer) in deployment.members.iter_mut().zip(dialers) {
                member.dialer = dialer;
            }
        }
        Ok(deployment)
    }

    pub(crate) fn kind(&self) -> Kind {
        self.program.kind
    }

    pub(crate) fn dialers(&self) -> Vec<Dialer> {
        let dialers = self.members.iter().map(|member| member.dialer.clone());
        dialers.collect()
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        let pids = self.members.iter().map(|member| member.process.pid());
        pids.flatten().collect()
    }

    /// Total CPU time of all members so far.
    pub(crate) fn cpu(&self) -> Result<Duration> {
        self.pids().iter().try_fold(Duration::ZERO, |sum, pid| {
            let cpu = Process::of(*pid).cpu().map_err(usage(*pid))?;
            Ok(sum + cpu)
        })
    }

    /// Memory usage of a running member.
    pub(crate) fn memory(&self, member: usize) -> Result<Memory> {
        let pid = self.pid(member)?;
        Ok(Process::of(pid).memory().map_err(usage(pid))?)
    }

    /// Resets the peak memory of a member.
    pub(crate) fn reset_peak(&self, member: usize) -> Result {
        let pid = self.pid(member)?;
        Ok(Process::of(pid).reset_peak().map_err(usage(pid))?)
    }

    fn pid(&self, member: usize) -> Result<u32> {
        let pid = self
            .members
            .get(member)
            .and_then(|found| found.process.pid());
        pid.ok_or_else(|| self.unhealthy(format!("{} is not running", member_name(member))))
    }

    /// Kills a member, or sends it SIGTERM without waiting.
    pub(crate) fn strike(&mut self, member: usize, graceful: bool) {
        if let Some(member) = self.members.get_mut(member) {
            if graceful {
                member.process.terminate();
            } else {
                member.process.kill();
            }
        }
    }

    /// Stops a member cleanly and waits until it has exited.
    pub(crate) fn stop(&mut self, member: usize) {
        if let Some(member) = self.members.get_mut(member) {
            member.process.stop();
        }
    }

    /// Waits until a stopped member has exited, restarts it with its data, and waits until it is
    /// ready.
    pub(crate) fn restart(&mut self, member: usize) -> Result<Duration> {
        if let Some(member) = self.members.get_mut(member) {
            member.process.await_end();
        }
        let begin = self.launch(member)?;
        match self.members.get_mut(member) {
            Some(member) => Ok(member.process.await_readiness(begin)?),
            None => Ok(Duration::ZERO),
        }
    }

    /// Starts a member without waiting, and returns the start time.
    pub(crate) fn launch(&mut self, member: usize) -> Result<Instant, ServerError> {
        let command = self.command(member);
        match self.members.get_mut(member) {
            Some(member) => member.process.launch(command),
            None => Ok(Instant::now()),
        }
    }

    /// The status as the member reports it; `None` if it does not answer.
    pub(crate) fn status(&mut self, member: usize) -> Option<Status> {
        self.probe.status(member)
    }

    /// Waits until all members answer and report the same leader and revision. There must be no
    /// concurrent writes.
    pub(crate) fn await_health(&mut self) -> Result<Leader> {
        let begin = Instant::now();
        loop {
            let statuses: Vec<_> = (0..self.members.len())
                .map(|member| self.status(member))
                .collect();
            if let Some(leader) = agreement(&statuses) {
                return Ok(leader);
            }
            if begin.elapsed() > HEALTHY_WITHIN {
                return Err(
                    self.unhealthy(format!("the members have no common leader: {statuses:?}"))
                );
            }
            thread::sleep(POLL);
        }
    }

    /// The value of a counter on one member, summed over its labels; `None` if it does not exist.
    pub(crate) fn counter(&self, member: usize, name: &str) -> Result<Option<f64>> {
        match self.members.get(member) {
            Some(member) => Ok(probe::counter(member.ports.metrics, name)?),
            None => Ok(None),
        }
    }

    /// The data directory of the first leader.
    pub(crate) fn data_directory(&self) -> PathBuf {
        self.directory.path().join(member_name(self.first_leader))
    }

    /// Size of [`Self::data_directory`] on disk.
    pub(crate) fn disk_bytes(&self) -> u64 {
        size_of_tree(&self.data_directory())
    }

    fn unhealthy(&self, what: String) -> BenchError {
        BenchError::Unhealthy {
            name: self.program.kind.name(),
            what,
        }
    }

    fn command(&self, member: usize) -> Command {
        let mut command = self.program.command();
        let Some(own) = self.members.get(member) else {
            return command;
        };
        if self.kind() == Kind::Noop {
            let address = format!("127.0.0.1:{}", own.ports.client);
            command.args(["noop-server", "--listen", &address]);
            self.certificates.add_client_flags(&mut command);
            return command;
        }
        if self.kind() != Kind::Etcd {
            command.arg("--profile=strict");
        }
        self.certificates.add_client_flags(&mut command);
        self.certificates.add_peer_flags(&mut command, member);
        let client = url(own.ports.client);
        let peer = |member: &Member| url(member.ports.peer);
        let all: Vec<_> = self
            .members
            .iter()
            .map(|member| format!("{}={}", member.name, peer(member)))
            .collect();
        command
            .args(["--name", &own.name, "--data-dir"])
            .arg(self.directory.path().join(&own.name))
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer(own)])
            .args(["--initial-advertise-peer-urls", &peer(own)])
            .args(["--initial-cluster", &all.join(",")])
            .args(["--initial-cluster-state", "new"])
            .args(["--initial-cluster-token", "bench"])
            .arg("--listen-metrics-urls")
            .arg(format!("http://127.0.0.1:{}", own.ports.metrics))
            .arg("--client-cert-auth")
            .arg(format!("--quota-backend-bytes={QUOTA_BYTES}"))
            .args(&self.flags);
        command
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        // No clean shutdown is needed, because the data is deleted.
        for member in &mut self.members {
            member.process.kill();
        }
    }
}

/// The name of a member, also used in its peer certificate.
pub(crate) fn member_name(number: usize) -> String {
    format!("bench-{}", number + 1)
}

fn url(port: u16) -> String {
    format!("https://127.0.0.1:{port}")
}

fn size_of_tree(path: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;

    let Ok(entries) = fs::read_dir(path) else {
        return 0;
    };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => size_of_tree(&entry.path()),
            Ok(metadata) => metadata.blocks() * 512,
            Err(_) => 0,
        })
        .sum()
}

fn usage(pid: u32) -> impl FnOnce(std::io::Error) -> ServerError {
    failed(format!("read the CPU time and memory of process {pid}"))
}

/// The leader, if all members agree on it and have the same revision.
fn agreement(statuses: &[Option<Status>]) -> Option<Leader> {
    let first = statuses.first().copied().flatten()?;
    let same = statuses.iter().all(|status| {
        status.is_some_and(|status| {
            (status.leader, status.term, status.revision)
                == (first.leader, first.term, first.revision)
        })
    });
    let index = statuses
        .iter()
        .position(|status| status.is_some_and(|status| status.member == first.leader))?;
    (same && first.leader != 0).then_some(Leader {
        index,
        term: first.term,
    })
}

/// Finds free ports for all members.
fn free_ports(members: usize) -> Result<Vec<Ports>, ServerError> {
    let mut random = rand::rng();
    // Keep the listeners open until all ports are found, so that no port is returned twice.
    let mut held = Vec::new();
    for _ in 0..10_000 {
        if held.len() == members * 3 {
            break;
        }
        let width = u64::from(PORTS.end - PORTS.start);
        let offset = u16::try_from(random.next_u64() % width).unwrap_or(0);
        let port = PORTS.start + offset;
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            held.push((port, listener));
        }
    }
    let ports: Vec<_> = held.iter().map(|(port, _)| *port).collect();
    let sets: Vec<_> = ports
        .chunks_exact(3)
        .filter_map(|ports| match ports {
            [client, peer, metrics] => Some(Ports {
                client: *client,
                peer: *peer,
                metrics: *metrics,
            }),
            _ => None,
        })
        .collect();
    if sets.len() == members {
        Ok(sets)
    } else {
        Err(failed("find free ports")(
            std::io::ErrorKind::AddrInUse.into(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(member: u64, leader: u64, revision: i64) -> Option<Status> {
        Some(Status {
            member,
            leader,
            term: 5,
            revision,
        })
    }

    #[test]
    fn members_agree_on_a_leader_that_is_one_of_them_and_on_the_revision() {
        let all = [status(1, 2, 9), status(2, 2, 9), status(3, 2, 9)];
        assert_eq!(agreement(&all), Some(Leader { index: 1, term: 5 }));
        for third in [None, status(3, 1, 9), status(3, 2, 8), status(3, 0, 9)] {
            assert_eq!(agreement(&[all[0], all[1], third]), None);
        }
        assert_eq!(agreement(&[status(1, 0, 9); 3]), None);
        assert_eq!(agreement(&[status(1, 7, 9); 3]), None);
        assert_eq!(agreement(&[]), None);
    }
}
