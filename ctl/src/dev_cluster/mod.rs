//! `dev-cluster`: runs a cluster on this machine, for development and failure tests.
//!
//! One directory holds the CAs and certificates, a data directory and a log for each member, and a
//! file that records the cluster's settings. Each member is a separate server process, as in
//! production. This process starts the members, waits, and stops them.

mod banner;
mod plan;
mod process;

use std::{
    fmt::Display,
    fs::{self, DirBuilder, File, OpenOptions},
    io::{Read as _, Write as _},
    os::unix::{fs::DirBuilderExt, fs::OpenOptionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use holdfast_certs::{
    BACKUP_KEY_FILE, DevCa, DevCaFiles, DevPeerCa, ENCRYPTION_KEY_FILE, key_in, require_for_data,
};
use holdfast_proto::etcdserverpb::RangeRequest;
use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::Code;

use self::{
    banner::{Access, Served},
    plan::{Certificates, Member, Shape, flags},
    process::{Process, next_end},
};
use crate::{
    Exit, Failure,
    cli::{DevClusterArgs, Globals},
    connect::Client,
    output, server_program,
    signals::Signals,
};

pub(crate) use process::{BECOME_MEMBER, become_member};

/// The file that records the cluster's settings. It is locked while the cluster is running.
const RECORD: &str = "cluster";
/// Maximum size of the record; far more than [`Shape::record`] writes.
const MAX_RECORD_BYTES: u64 = 1024;
/// Timeout until all members are ready. A healthy cluster needs about a second.
const START_DEADLINE: Duration = Duration::from_secs(60);
/// Timeout for a clean shutdown, after which the members are killed.
const STOP_DEADLINE: Duration = Duration::from_secs(30);
/// Interval between checks whether a member is ready.
const MEMBERS_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a cluster until a signal arrives or the last member exits.
pub(crate) async fn run(args: &DevClusterArgs) -> Result<(), Failure> {
    let program = server_program::find(&args.server.holdfast)?;
    let mut signals = Signals::new()?;
    let site = Site::open(args)?;
    let (access, mut processes) = site.start(&program)?;
    let globals = globals(&site.members, &access)?;
    let client = Client::new(&globals)?;
    let outcome = tokio::select! {
        ready = ready(&client, &site.members, Instant::now() + START_DEADLINE) => match ready {
            Ok(()) => None,
            Err(failure) => Some(Err(failure)),
        },
        end = next_end(&mut processes) => Some(Err(died(&processes, end))),
        _ = signals.next() => Some(Ok(())),
    };
    let outcome = match outcome {
        Some(outcome) => outcome,
        None => {
            // Ignore a closed standard output; the cluster is running.
            let _ = output::write_stdout(site.banner(&processes, &access).as_bytes());
            serve(&mut processes, &mut signals).await
        }
    };
    let stopped = stop(&mut processes, &mut signals).await;
    outcome.and(stopped)
}

/// Waits for a signal or for the exit of the last member. Single members may exit, because killing
/// them is a purpose of this cluster.
async fn serve(processes: &mut [Process], signals: &mut Signals) -> Result<(), Failure> {
    loop {
        let end = tokio::select! {
            _ = signals.next() => return Ok(()),
            end = next_end(processes) => end,
        };
        match end.and_then(|index| processes.get(index)) {
            None => return Err(Failure::new(Exit::Error, "all members have ended")),
            Some(process) => say(&format!("member {} ended: {}", process.name, how(process))),
        }
    }
}

/// Stops all members and waits for them. Kills them after the timeout or at a second signal.
async fn stop(processes: &mut [Process], signals: &mut Signals) -> Result<(), Failure> {
    for process in processes.iter() {
        process.signal(Signal::TERM);
    }
    let deadline = Instant::now() + STOP_DEADLINE;
    let mut impatient = false;
    let mut failed = Vec::new();
    loop {
        let end = tokio::select! {
            end = next_end(processes) => end,
            _ = signals.next(), if !impatient => {
                impatient = true;
                kill(processes);
                continue;
            }
            () = sleep_until(deadline), if !impatient => {
                impatient = true;
                kill(processes);
                continue;
            }
        };
        let Some(process) = end.and_then(|index| processes.get(index)) else {
            break;
        };
        if !process.ended().is_some_and(|status| status.success()) {
            failed.push(format!("member {}: {}", process.name, how(process)));
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        Exit::Error,
        format!("not all members stopped cleanly: {}", failed.join("; ")),
    ))
}

fn kill(processes: &[Process]) {
    for process in processes {
        process.signal(Signal::KILL);
    }
}

/// The error if a member exits before the cluster is ready.
fn died(processes: &[Process], end: Option<usize>) -> Failure {
    let Some(process) = end.and_then(|index| processes.get(index)) else {
        return Failure::new(Exit::Error, "no member was started");
    };
    Failure::new(
        Exit::Error,
        format!(
            "member {} ended before the cluster was ready: {}; the end of {}:\n{}",
            process.name,
            how(process),
            process.log.display(),
            process.last_words().trim_end()
        ),
    )
}

fn how(process: &Process) -> String {
    process
        .ended()
        .map_or_else(String::new, |status| status.to_string())
}

/// Waits until every member has answered a linearizable read.
async fn ready(client: &Client<'_>, members: &[Member], deadline: Instant) -> Result<(), Failure> {
    for member in members {
        let url = member.client_url();
        let mut last = String::new();
        loop {
            match timeout_at(deadline, serves(client, &url)).await {
                Ok(Ok(())) => break,
                Ok(Err(reason)) => last = reason,
                Err(_) => {
                    return Err(Failure::new(
                        Exit::Error,
                        format!(
                            "member {} is not ready after {} s: {last}",
                            member.name,
                            START_DEADLINE.as_secs()
                        ),
                    ));
                }
            }
            sleep(MEMBERS_POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn serves(client: &Client<'_>, url: &str) -> Result<(), String> {
    let link = client.link(url).await;
    let link = link.map_err(|error| Failure::from(error).to_string())?;
    let request = RangeRequest {
        key: "health".into(),
        ..RangeRequest::default()
    };
    let read = client.send(link, |link| {
        let request = request.clone();
        async move { link.kv().range(request).await }
    });
    match read.await {
        Ok(_) => Ok(()),
        // This error also needs a linearizable read.
        Err(status) if status.code() == Code::PermissionDenied => Ok(()),
        Err(status) => Err(crate::failure::status_text(&status)),
    }
}

/// The directory of a cluster, locked until this value is dropped.
struct Site {
    /// The absolute path.
    dir: PathBuf,
    members: Vec<Member>,
    _lock: File,
}

impl Site {
    fn open(args: &DevClusterArgs) -> Result<Site, Failure> {
        let members = match &args.members {
            None => None,
            Some(count) => Some(number(count).ok_or_else(|| {
                bad(format!(
                    "the number of members must be 1 to {}",
                    plan::MAX_MEMBERS
                ))
            })?),
        };
        let base_port = match args.base_port {
            None => None,
            Some(port) => match u16::try_from(port) {
                Ok(port) => Some(port),
                Err(_) => return Err(bad("--base-port must be a port number")),
            },
        };
        let dir = Path::new(&args.dir);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .map_err(|error| cannot("make", dir, error))?;
        let dir = fs::canonicalize(dir).map_err(|error| cannot("find", dir, error))?;
        let path = dir.join(RECORD);
        let mut record = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .map_err(|error| cannot("open", &path, error))?;
        record.try_lock().map_err(|error| {
            cannot("lock (does a cluster run in this directory?)", &path, error)
        })?;
        let mut text = String::new();
        (&record)
            .take(MAX_RECORD_BYTES)
            .read_to_string(&mut text)
            .map_err(|error| cannot("read", &path, error))?;
        // The record is empty if it was just created, or if an earlier run ended before it started
        // any member.
        let recorded = match text.as_str() {
            "" => None,
            text => Some(Shape::parse(text).ok_or_else(|| cannot("read", &path, "it is damaged"))?),
        };
        let shape = Shape::settle(members, base_port, recorded)?;
        if recorded.is_none() {
            record
                .write_all(shape.record().as_bytes())
                .and_then(|()| record.sync_all())
                .map_err(|error| cannot("write", &path, error))?;
        }
        Ok(Site {
            dir,
            members: shape.members(),
            _lock: record,
        })
    }

    /// Creates missing certificates and starts the members.
    fn start(&self, program: &Path) -> Result<(Access, Vec<Process>), Failure> {
        let certs = self.dir.join("certs");
        let failed = |error: holdfast_certs::IssueError| bad_state(error.to_string());
        let has_keyring = |member: &Member| self.dir.join(&member.name).join("keyring").exists();
        let data = self
            .members
            .iter()
            .any(has_keyring)
            .then_some(self.dir.as_path());
        for ca in ["ca.crt", "peer-ca.crt"] {
            require_for_data(&certs.join(ca), data).map_err(failed)?;
        }
        let clients = DevCa::open_or_create(&certs).map_err(failed)?;
        let peers = DevPeerCa::open_or_create(&certs).map_err(failed)?;
        for warning in clients.warnings().iter().chain(peers.warnings()) {
            say(&format!("warning: {warning}"));
        }
        let DevCaFiles {
            ca_cert,
            server_cert,
            server_key,
            client_cert,
            client_key,
            ..
        } = clients.files();
        let encryption_key = key_in(&certs, ENCRYPTION_KEY_FILE, data).map_err(failed)?;
        let mut plans = Vec::with_capacity(self.members.len());
        for member in &self.members {
            let own = peers.member(&member.name, &[]).map_err(failed)?;
            let certificates = Certificates {
                client_ca: ca_cert.clone(),
                server_cert: server_cert.clone(),
                server_key: server_key.clone(),
                peer_ca: peers.ca_cert(),
                peer_cert: own.cert,
                peer_key: own.key,
                backup_key: key_in(&certs, BACKUP_KEY_FILE, data).map_err(failed)?,
                encryption_key: encryption_key.clone(),
            };
            plans.push((
                member,
                flags(member, &self.members, &self.dir, &certificates),
            ));
        }
        // If one member fails to start, those already started are killed on drop.
        let processes = plans
            .iter()
            .map(|(member, flags)| {
                Process::start(&member.name, program, flags, member.log_file(&self.dir))
            })
            .collect::<Result<_, _>>()?;
        let access = Access {
            ca: ca_cert,
            cert: client_cert,
            key: client_key,
        };
        Ok((access, processes))
    }

    fn banner(&self, processes: &[Process], access: &Access) -> String {
        let served: Vec<_> = self
            .members
            .iter()
            .zip(processes)
            .map(|(member, process)| Served {
                name: member.name.clone(),
                url: member.client_url(),
                pid: process.pid(),
                log: process.log.clone(),
            })
            .collect();
        banner::banner(&served, access, output::width())
    }
}

fn globals(members: &[Member], access: &Access) -> Result<Globals, Failure> {
    let text = |path: &PathBuf| match path.to_str() {
        Some(text) => Ok(text.to_owned()),
        None => Err(bad("the path of --dir must be UTF-8")),
    };
    Ok(Globals::with_certificate(
        members.iter().map(Member::client_url).collect(),
        text(&access.ca)?,
        text(&access.cert)?,
        text(&access.key)?,
    ))
}

fn number(text: &str) -> Option<u8> {
    let plain = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    plain.then(|| text.parse().ok()).flatten()
}

fn say(text: &str) {
    output::write_stderr(format!("{text}\n").as_bytes());
}

fn bad(text: impl Into<String>) -> Failure {
    Failure::new(Exit::BadArguments, text)
}

fn bad_state(text: impl Into<String>) -> Failure {
    Failure::new(Exit::Error, text)
}

fn cannot(what: &str, path: &Path, error: impl Display) -> Failure {
    bad_state(format!("cannot {what} {}: {error}", path.display()))
}
