//! `dev-cluster`: runs a cluster on this machine, for development and failure tests.
//!
//! One directory holds the CAs and certificates, a data directory and a log for each member, and a
//! file that records the cluster's settings. Each member is a separate server process, as in
//! production. This process starts the members, waits, and stops them.

mod banner;
mod plan;
mod process;
mod samples;
mod server_program;

use std::{
    ffi::OsString,
    fmt::Display,
    fs::{self, DirBuilder, File, OpenOptions},
    io::{Read as _, Write as _},
    os::unix::{fs::DirBuilderExt, fs::OpenOptionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use holdfast_certs::{
    BACKUP_KEY_FILE, DevCertificates, DevPeerCertificates, ENCRYPTION_KEY_FILE, key_in,
    require_for_data,
};
use holdfast_proto::etcdserverpb::RangeRequest;
use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::Code;

use self::{
    banner::{ClientFiles, RunningMember},
    plan::{Certificates, ClusterLayout, Member, flags},
    process::{Process, wait_for_next_exit},
};
use crate::{
    Exit, Failure,
    cli::{DevClusterArgs, Globals},
    connect::Client,
    output, shell,
    signals::Signals,
};

pub(crate) use process::{BECOME_MEMBER, become_member};

/// The file that records the cluster's settings. It is locked while the cluster is running.
const RECORD_FILE: &str = "cluster";
/// Maximum size of the record; far more than [`ClusterLayout::record`] writes.
const MAX_RECORD_BYTES: u64 = 1024;
/// Timeout until all members are ready. A healthy cluster needs about a second.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a clean shutdown, after which the members are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks whether a member is ready.
const MEMBERS_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a cluster until a signal arrives or the last member exits.
pub(crate) async fn run(args: &DevClusterArgs) -> Result<(), Failure> {
    let program = server_program::find(&args.holdfast)?;
    let mut signals = Signals::new()?;
    let files = ClusterDirectory::open(args)?;
    let (access, flags) = files.prepare()?;
    let globals = globals(&files.members, &access)?;
    files.write_scripts(&program, &flags, &access)?;
    if args.no_start {
        return Ok(());
    }
    let mut processes = files.start(&program, &flags)?;
    let client = Client::new(&globals)?;
    let set_up = Box::pin(async {
        wait_until_ready(&client, &files.members, Instant::now() + START_TIMEOUT).await?;
        if args.samples {
            samples::create_tenants(&files.dir, &files.members, &access).await?;
            print_line(&format!(
                "The files of the sample tenants shop and blog are in {}.",
                files.dir.display()
            ));
        }
        Ok(())
    });
    // `None` means that the cluster is ready. Anything else ends the command.
    let outcome = tokio::select! {
        ready = set_up => match ready {
            Ok(()) => None,
            Err(failure) => Some(Err(failure)),
        },
        end = wait_for_next_exit(&mut processes) => Some(Err(early_exit_error(&processes, end))),
        _ = signals.next() => Some(Ok(())),
    };
    let outcome = match outcome {
        Some(outcome) => outcome,
        None => {
            // Ignore a closed standard output; the cluster is running.
            let _ = output::write_stdout(files.banner(&processes, &access).as_bytes());
            tokio::select! {
                outcome = serve(&mut processes, &mut signals) => outcome,
                () = samples::run_clients(&files.dir, &files.members), if args.samples => Ok(()),
            }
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
            end = wait_for_next_exit(processes) => end,
        };
        match end.and_then(|index| processes.get(index)) {
            None => return Err(Failure::new(Exit::Error, "all members have ended")),
            Some(process) => print_line(&format!(
                "member {} ended: {}",
                process.name,
                exit_description(process)
            )),
        }
    }
}

/// Stops all members and waits for them. Kills them after the timeout or at a second signal.
async fn stop(processes: &mut [Process], signals: &mut Signals) -> Result<(), Failure> {
    for process in processes.iter() {
        process.signal(Signal::TERM);
    }
    let deadline = Instant::now() + STOP_TIMEOUT;
    let mut is_killing = false;
    let mut failed = Vec::new();
    loop {
        let end = tokio::select! {
            end = wait_for_next_exit(processes) => end,
            _ = signals.next(), if !is_killing => {
                is_killing = true;
                kill(processes);
                continue;
            }
            () = sleep_until(deadline), if !is_killing => {
                is_killing = true;
                kill(processes);
                continue;
            }
        };
        let Some(process) = end.and_then(|index| processes.get(index)) else {
            break;
        };
        if !process.exit_status().is_some_and(|status| status.success()) {
            failed.push(format!(
                "member {}: {}",
                process.name,
                exit_description(process)
            ));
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
fn early_exit_error(processes: &[Process], end: Option<usize>) -> Failure {
    let Some(process) = end.and_then(|index| processes.get(index)) else {
        return Failure::new(Exit::Error, "no member was started");
    };
    let log_tail = process.log_tail();
    // The server's own advice names a flag that this command does not have.
    let advice = if log_tail.contains("Address already in use") {
        "\nFor a cluster on other ports, give --base-port with a new --dir."
    } else {
        ""
    };
    bad_state(format!(
        "member {} ended before the cluster was ready: {}; the end of {}:\n{}{advice}",
        process.name,
        exit_description(process),
        process.log.display(),
        log_tail.trim_end()
    ))
}

fn exit_description(process: &Process) -> String {
    process
        .exit_status()
        .map_or_else(String::new, |status| status.to_string())
}

/// Waits until every member has answered a linearizable read.
async fn wait_until_ready(
    client: &Client<'_>,
    members: &[Member],
    deadline: Instant,
) -> Result<(), Failure> {
    for member in members {
        let url = member.client_url();
        let mut last = String::new();
        loop {
            match timeout_at(deadline, check_ready(client, &url)).await {
                Ok(Ok(())) => break,
                Ok(Err(reason)) => last = reason,
                Err(_) => {
                    return Err(Failure::new(
                        Exit::Error,
                        format!(
                            "member {} is not ready after {} s: {last}",
                            member.name,
                            START_TIMEOUT.as_secs()
                        ),
                    ));
                }
            }
            sleep(MEMBERS_POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn check_ready(client: &Client<'_>, url: &str) -> Result<(), String> {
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
        // A denial proves a quorum, too, because the permission check needs a linearizable read.
        Err(status) if status.code() == Code::PermissionDenied => Ok(()),
        Err(status) => Err(crate::failure::status_text(&status)),
    }
}

/// The directory of a cluster, locked until this value is dropped.
struct ClusterDirectory {
    /// The absolute path.
    dir: PathBuf,
    members: Vec<Member>,
    _lock: File,
}

impl ClusterDirectory {
    fn open(args: &DevClusterArgs) -> Result<ClusterDirectory, Failure> {
        let members = match &args.members {
            None => None,
            Some(count) => Some(number(count).ok_or_else(|| {
                bad_arguments(format!(
                    "the number of members must be 1 to {}",
                    plan::MAX_MEMBERS
                ))
            })?),
        };
        let base_port = match args.base_port {
            None => None,
            Some(port) => match u16::try_from(port) {
                Ok(port) => Some(port),
                Err(_) => return Err(bad_arguments("--base-port must be a port number")),
            },
        };
        let dir = Path::new(&args.dir);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .map_err(|error| file_error("make", dir, error))?;
        let dir = fs::canonicalize(dir).map_err(|error| file_error("find", dir, error))?;
        let path = dir.join(RECORD_FILE);
        let mut record = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .map_err(|error| file_error("open", &path, error))?;
        record.try_lock().map_err(|error| {
            file_error("lock (does a cluster run in this directory?)", &path, error)
        })?;
        let mut text = String::new();
        (&record)
            .take(MAX_RECORD_BYTES)
            .read_to_string(&mut text)
            .map_err(|error| file_error("read", &path, error))?;
        // The record is empty if it was just created, or if an earlier run ended before it started
        // any member.
        let recorded = match text.as_str() {
            "" => None,
            text => Some(
                ClusterLayout::parse(text)
                    .ok_or_else(|| file_error("read", &path, "it is damaged"))?,
            ),
        };
        let layout = ClusterLayout::resolve(members, base_port, recorded)?;
        if recorded.is_none() {
            record
                .write_all(layout.record().as_bytes())
                .and_then(|()| record.sync_all())
                .map_err(|error| file_error("write", &path, error))?;
        }
        Ok(ClusterDirectory {
            dir,
            members: layout.members(),
            _lock: record,
        })
    }

    /// Creates missing certificates. Returns those of root, and the flags of each member.
    fn prepare(&self) -> Result<(ClientFiles, Vec<Vec<OsString>>), Failure> {
        let certs = self.dir.join("certs");
        let failed = |error: holdfast_certs::IssueError| bad_state(error.to_string());
        // Once a member has data, missing CAs and keys are an error, and are not created again.
        let has_keyring = |member: &Member| self.dir.join(&member.name).join("keyring").exists();
        let data = self
            .members
            .iter()
            .any(has_keyring)
            .then_some(self.dir.as_path());
        for ca in ["ca.crt", "peer-ca.crt"] {
            require_for_data(&certs.join(ca), data).map_err(failed)?;
        }
        let clients = DevCertificates::open_or_create(&certs).map_err(failed)?;
        let names = Vec::from_iter(self.members.iter().map(|member| member.name.as_str()));
        let peers = DevPeerCertificates::open_or_create(&certs, &names).map_err(failed)?;
        for warning in clients.warnings.iter().chain(&peers.warnings) {
            print_line(&format!("warning: {warning}"));
        }
        let DevCertificates {
            ca_cert,
            server_cert,
            server_key,
            client_cert,
            client_key,
            ..
        } = clients;
        let encryption_key = key_in(&certs, ENCRYPTION_KEY_FILE, data).map_err(failed)?;
        let mut plans = Vec::with_capacity(self.members.len());
        for (member, (peer_cert, peer_key)) in self.members.iter().zip(peers.members) {
            let certificates = Certificates {
                client_ca: ca_cert.clone(),
                server_cert: server_cert.clone(),
                server_key: server_key.clone(),
                peer_ca: peers.ca_cert.clone(),
                peer_cert,
                peer_key,
                backup_key: key_in(&certs, BACKUP_KEY_FILE, data).map_err(failed)?,
                encryption_key: encryption_key.clone(),
            };
            plans.push(flags(member, &self.members, &self.dir, &certificates));
        }
        let access = ClientFiles {
            ca: ca_cert,
            cert: client_cert,
            key: client_key,
        };
        Ok((access, plans))
    }

    /// Writes `root.env`, and for each member a script that starts it.
    fn write_scripts(
        &self,
        program: &Path,
        flags: &[Vec<OsString>],
        root: &ClientFiles,
    ) -> Result<(), Failure> {
        let write = |name: &str, text: String, mode| {
            let path = self.dir.join(name);
            holdfast_runtime::files::replace(
                &path,
                &path.with_extension("tmp"),
                text.as_bytes(),
                mode,
            )
            .map_err(|error| file_error("write", &path, error))
        };
        for (member, flags) in self.members.iter().zip(flags) {
            let mut script = format!(
                "#!/bin/sh\nexec {}",
                shell::word(&program.to_string_lossy())
            );
            for flag in flags {
                script += &format!(" \\\n    {}", shell::word(&flag.to_string_lossy()));
            }
            write(
                &format!("start-{}", member.name),
                script + " \"$@\"\n",
                0o700,
            )?;
            write(
                &format!("{}.env", member.name),
                plan::env_file(flags),
                0o600,
            )?;
        }
        let urls = Vec::from_iter(self.members.iter().map(Member::client_url));
        let mut variables = "unset ETCDCTL_USER ETCDCTL_PASSWORD ETCDCTL_TOKEN_FILE\n".to_owned();
        for (name, value) in root.variables(&urls.join(",")) {
            variables += &format!("export {name}={}\n", shell::word(&value));
        }
        write("root.env", variables, 0o600)
    }

    /// If one member fails to start, those already started are killed on drop.
    fn start(&self, program: &Path, flags: &[Vec<OsString>]) -> Result<Vec<Process>, Failure> {
        let members = self.members.iter().zip(flags);
        members
            .map(|(member, flags)| {
                Process::start(&member.name, program, flags, member.log_file(&self.dir))
            })
            .collect()
    }

    fn banner(&self, processes: &[Process], access: &ClientFiles) -> String {
        let running: Vec<_> = self
            .members
            .iter()
            .zip(processes)
            .map(|(member, process)| RunningMember {
                name: member.name.clone(),
                url: member.client_url(),
                pid: process.pid(),
                log: process.log.clone(),
            })
            .collect();
        banner::banner(&running, access, output::width())
    }
}

fn globals(members: &[Member], access: &ClientFiles) -> Result<Globals, Failure> {
    let text = |path: &PathBuf| match path.to_str() {
        Some(text) => Ok(text.to_owned()),
        None => Err(bad_arguments("the path of --dir must be UTF-8")),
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

fn print_line(text: &str) {
    output::write_stderr(format!("{text}\n").as_bytes());
}

fn bad_arguments(text: impl Into<String>) -> Failure {
    Failure::new(Exit::BadArguments, text)
}

fn bad_state(text: impl Into<String>) -> Failure {
    Failure::new(Exit::Error, text)
}

fn file_error(what: &str, path: &Path, error: impl Display) -> Failure {
    bad_state(format!("cannot {what} {}: {error}", path.display()))
}
