//! One machine of a cluster: its disk, its server process, and a supervisor like systemd.

use super::programs::Release;
use crate::journal::Journal;
use anyhow::{Context, Result, anyhow, ensure};
use holdfast_harness::{
    cluster::Network,
    fault_disk::{Fault, FaultDisk},
    free_port,
    security::{Dial, get},
};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs::{self, File},
    io::{Read, Seek, SeekFrom},
    ops::RangeInclusive,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// The latency of a sync on a cloud's block storage.
const SYNC_DELAY: Duration = Duration::from_millis(2);
/// `RestartSec` of `holdfast.service`.
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// `TimeoutStopSec` of `holdfast.service`.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
/// See `docs/reference/exit-codes.md`.
const TEMPORARY_EXIT_CODES: [i32; 2] = [1, 75];
const PERMANENT_EXIT_CODES: RangeInclusive<i32> = 78..=88;
/// The reasons of the temporary failures that faults explain. A restart would hide any other.
const EXPLAINED_EXITS: [&str; 4] = [
    "input/output error",
    "no space left",
    "cannot get the list of members",
    // A joining member has asked one that lags.
    "add this member first",
];
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A member's ports on the loopback interface.
#[derive(Clone, Copy)]
pub(crate) struct Ports {
    pub(crate) client: u16,
    /// Serves `/metrics` and the health checks without TLS.
    pub(crate) metrics: u16,
    pub(crate) fleet: u16,
    pub(super) peer: u16,
    /// The proxy in front of `peer`, which the member advertises.
    pub(crate) advertised_peer: u16,
}

impl Ports {
    /// Chooses the ports of the next member of `network`.
    pub(super) fn allocate(network: &Network) -> Self {
        let peer = free_port();
        Self {
            client: free_port(),
            metrics: free_port(),
            fleet: free_port(),
            peer,
            advertised_peer: network.add(peer),
        }
    }
}

/// The `https` URL of a port on the loopback interface.
pub(crate) fn url(port: u16) -> String {
    format!("https://127.0.0.1:{port}")
}

/// How a member is started.
pub(super) struct Launch {
    pub(super) release: Release,
    pub(super) flags: Vec<String>,
    pub(super) variables: Vec<(&'static str, String)>,
    /// The size of its disks, if they have a limit.
    pub(super) disk_bytes: Option<u64>,
}

/// A member. Its replacement has the same name and ports.
pub(crate) struct Member {
    /// Its index in the cluster and in the cluster's network.
    pub(crate) index: usize,
    pub(crate) name: String,
    pub(crate) ports: Ports,
    /// Held by the activity that stops or pauses the process, until the process runs again.
    pub(crate) control: tokio::sync::Mutex<()>,
    directory: PathBuf,
    network: Arc<Network>,
    journal: Arc<Journal>,
    state: Mutex<State>,
}

struct State {
    launch: Launch,
    disk: Arc<FaultDisk>,
    replacements: usize,
    child: Option<Child>,
    /// When the supervisor starts the process again.
    restart_at: Option<Instant>,
    /// Whether an activity expects the process to exit, and will start it again.
    is_exit_expected: bool,
    /// See [`Member::start_expecting`].
    expected_code: Option<i32>,
}

fn new_disk(directory: &Path, number: usize, bytes: Option<u64>) -> Arc<FaultDisk> {
    let disk = FaultDisk::open(&directory.join(format!("disk-{number}")));
    disk.inject(&Fault::slow_sync("", SYNC_DELAY));
    disk.set_capacity(bytes.unwrap_or(0));
    Arc::new(disk)
}

impl Member {
    /// Creates a stopped member. Its disks and its log are in `out`, under its name.
    pub(super) fn new(
        index: usize,
        name: String,
        ports: Ports,
        launch: Launch,
        out: &Path,
        network: Arc<Network>,
        journal: Arc<Journal>,
    ) -> Arc<Self> {
        let directory = out.join(&name);
        let state = State {
            disk: new_disk(&directory, 0, launch.disk_bytes),
            launch,
            replacements: 0,
            child: None,
            restart_at: None,
            is_exit_expected: false,
            expected_code: None,
        };
        let member = Arc::new(Self {
            index,
            name,
            ports,
            control: tokio::sync::Mutex::default(),
            directory,
            network,
            journal,
            state: Mutex::new(state),
        });
        tokio::spawn(member.clone().supervise());
        member
    }

    pub(crate) fn disk(&self) -> Arc<FaultDisk> {
        self.state.lock().disk.clone()
    }

    /// The id of its process, if one runs.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.state.lock().child.as_ref().map(Child::id)
    }

    /// Chooses the program of a stopped member.
    pub(crate) fn install(&self, release: Release) {
        self.state.lock().launch.release = release;
    }

    /// Gives a stopped member an empty disk. At its next start, it joins the existing cluster.
    pub(crate) fn replace_disk(&self) -> Result<()> {
        let mut state = self.state.lock();
        let old = self.directory.join(format!("disk-{}", state.replacements));
        state.replacements += 1;
        state.disk = new_disk(&self.directory, state.replacements, state.launch.disk_bytes);
        Ok(fs::remove_dir_all(old)?)
    }

    /// Starts the process unless it runs, and does not wait until it is ready.
    pub(crate) fn start(&self) -> Result<()> {
        self.start_expecting(None)
    }

    /// Like [`Self::start`]. An exit with `code` is then treated as after [`Self::expect_exit`].
    pub(crate) fn start_expecting(&self, code: Option<i32>) -> Result<()> {
        let mut state = self.state.lock();
        state.expected_code = code;
        self.spawn(&mut state)
    }

    pub(crate) fn has_exited_as_expected(&self) -> bool {
        let state = self.state.lock();
        state.is_exit_expected && state.child.is_none()
    }

    fn spawn(&self, state: &mut State) -> Result<()> {
        (state.restart_at, state.is_exit_expected) = (None, false);
        if state.child.is_some() {
            return Ok(());
        }
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path())?;
        let program = state.launch.release.server()?;
        let child = Command::new(&program)
            .env_clear()
            .envs(state.launch.variables.iter().cloned())
            .envs(state.disk.environment())
            .current_dir(&self.directory)
            .args(&state.launch.flags)
            .arg(format!("--data-dir={}", state.disk.data().display()))
            .args((state.replacements > 0).then_some("--initial-cluster-state=existing"))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot run {}", program.display()))?;
        self.network.set_pid(self.index, Some(child.id()));
        self.journal
            .detail(format_args!("{} starts {}", self.name, program.display()));
        state.child = Some(child);
        Ok(())
    }

    /// Sends a signal to the process, if one runs.
    pub(crate) fn signal(&self, signal: Signal) {
        if let Some(child) = &self.state.lock().child {
            // A child that was not waited for always accepts signals.
            let _ = kill_process(Pid::from_child(child), signal);
        }
    }

    /// Until the next [`Self::start`], an exit is no finding, and the process stays down.
    pub(crate) fn expect_exit(&self) {
        let mut state = self.state.lock();
        self.reap(&mut state);
        (state.restart_at, state.is_exit_expected) = (None, true);
    }

    /// Ends the process with SIGTERM or SIGKILL. It stays down until [`Self::start`].
    pub(crate) async fn stop(&self, signal: Signal) {
        self.expect_exit();
        self.signal(signal);
        let started_at = Instant::now();
        while self.pid().is_some() {
            if started_at.elapsed() > STOP_TIMEOUT {
                self.journal
                    .finding("exit", format_args!("{} does not stop", self.name));
                self.signal(Signal::KILL);
            }
            sleep(EXIT_POLL_INTERVAL).await;
        }
    }

    async fn supervise(self: Arc<Self>) {
        loop {
            sleep(EXIT_POLL_INTERVAL).await;
            let mut state = self.state.lock();
            self.reap(&mut state);
            if state.restart_at.is_some_and(|at| at <= Instant::now()) {
                self.journal.check("suite", self.spawn(&mut state));
            }
        }
    }

    /// Handles the exit of the process, if it has exited.
    fn reap(&self, state: &mut State) {
        let Some(Ok(Some(status))) = state.child.as_mut().map(Child::try_wait) else {
            return;
        };
        state.child = None;
        self.network.set_pid(self.index, None);
        state.is_exit_expected |=
            state.expected_code.is_some() && status.code() == state.expected_code;
        if state.is_exit_expected {
            return self
                .journal
                .detail(format_args!("{} has stopped ({status})", self.name));
        }
        let log = self.log_since(0).unwrap_or_default();
        let last_error = log
            .lines()
            .rfind(|line| line.contains(r#""level":"error""#));
        let reason = last_error.unwrap_or_default();
        let text = format!("{} has exited ({status}): {reason}", self.name);
        let code = status.code().unwrap_or_default();
        let is_explained = EXPLAINED_EXITS
            .iter()
            .any(|part| reason.to_lowercase().contains(part));
        match TEMPORARY_EXIT_CODES.contains(&code) && is_explained {
            true => self.journal.note(text),
            false => self.journal.finding("exit", text),
        }
        if !PERMANENT_EXIT_CODES.contains(&code) {
            state.restart_at = Some(Instant::now() + RESTART_DELAY);
        }
    }

    fn log_path(&self) -> PathBuf {
        self.directory.with_extension("log")
    }

    /// The current end of its log, for [`Self::log_since`]. The log covers all starts.
    pub(crate) fn log_mark(&self) -> u64 {
        fs::metadata(self.log_path()).map_or(0, |file| file.len())
    }

    pub(crate) fn log_since(&self, mark: u64) -> Result<String> {
        let (mut file, mut bytes) = (File::open(self.log_path())?, Vec::new());
        file.seek(SeekFrom::Start(mark))?;
        file.read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Reads a page such as `/metrics` or `/readyz`. Any status but 200 is an error.
    pub(crate) async fn page(&self, path: &str) -> Result<String> {
        let what = format!("{path} of {}", self.name);
        let page = timeout(PAGE_TIMEOUT, get(&Dial::plain(self.ports.metrics), path)).await;
        let page = page.context(what.clone())?;
        let page = page.map_err(|error| anyhow!("{what}: {error}"))?;
        ensure!(page.status == 200, "{what}: {}", page.body());
        Ok(page.body().to_owned())
    }
}
