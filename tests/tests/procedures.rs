//! Runs the procedures of docs/operations/ on a cluster whose tenants all write. Compares the
//! output and the duration of write interruptions with the pages.
//!
//! The machines are directories and ports on this machine. The test emulates `systemctl`, and
//! replaces `scp` and `chown` with scripts. All other commands are the real programs.

use holdfast_tests::{Log, free_port, full_size, holdfast_only, outcome, server_binary};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    os::unix::{
        fs::{PermissionsExt, symlink},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc, Condvar, Mutex,
        mpsc::{self, RecvTimeoutError},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

/// The pages run in this order, on the cluster that the first one founds.
const PAGES: [&str; 10] = [
    include_str!("../../docs/operations/create-cluster.md"),
    include_str!("../../docs/operations/users.md"),
    include_str!("../../docs/operations/restart.md"),
    include_str!("../../docs/operations/members.md"),
    include_str!("../../docs/operations/certificates.md"),
    include_str!("../../docs/operations/disk-space.md"),
    include_str!("../../docs/operations/recovery.md"),
    include_str!("../../docs/operations/restore.md"),
    include_str!("../../docs/operations/backup.md"),
    include_str!("../../docs/operations/root-access.md"),
];
/// Directives that assign blocks to this test. The test `handbook` runs the other blocks.
const BLOCK_DIRECTIVE: &str = "<!-- test: run by tests/tests/procedures.rs -->";
const PAGE_DIRECTIVE: &str = "<!-- test: page run by tests/tests/procedures.rs -->";
const MEMBERS: [&str; 4] = ["n1", "n2", "n3", "n4"];
/// The first page creates the last three.
const TENANTS: [&str; 4] = ["default", "acme", "globex", "umbrella"];
/// Directories that are replaced by the machine's own ones in commands.
const FOLDERS: [&str; 3] = [
    "/etc/default/holdfast",
    "/etc/holdfast",
    "/var/lib/holdfast",
];
const READY: &str = "ready to serve client requests";
const PATIENCE: Duration = Duration::from_secs(60);
/// Delay between two writes, so that the members get enough CPU time.
const PACE: Duration = Duration::from_millis(50);
/// Writes this long before the loss of members may be missing on the others.
const UNDER_WAY: Duration = Duration::from_secs(2);

/// A replacement for `scp` that copies to the directory of a machine.
const SCP: &str = r#"#!/bin/bash
to=${!#}; host=${to%%.example:*}; path=${to#*:}
mkdir -p "$MACHINES/$host$(dirname "$path.")"
cp "${@:1:$#-1}" "$MACHINES/$host$path"
"#;

/// Variables, functions and the working directory persist between commands.
const SHELL: &str = r#"exec 2>&1
set -aeo pipefail
if [ -e "$STATE" ]; then . "$STATE"; cd "$PWD"; fi
eval "$1"
{ declare -f; export -p; } > "$STATE"
"#;

/// A command and its expected output.
#[derive(Debug)]
struct Line {
    machine: String,
    command: String,
    printed: Vec<String>,
}

/// A section of a page.
#[derive(Debug, Default)]
struct Procedure {
    title: String,
    writes_stop_at_most: Option<Duration>,
    loses_writes: bool,
    /// Commands that set up the situation before the procedure.
    situation: Vec<Line>,
    lines: Vec<Line>,
}

fn read_page(page: &str) -> Vec<Procedure> {
    let mut procedures: Vec<Procedure> = Vec::new();
    let (mut is_typed, mut is_situation) = (false, false);
    let mut previous = "";
    for text in page.lines() {
        let follows_directive = std::mem::replace(&mut previous, text) == BLOCK_DIRECTIVE;
        if let Some(title) = text.strip_prefix("## ") {
            procedures.push(Procedure {
                title: title.to_owned(),
                ..Procedure::default()
            });
            continue;
        }
        let Some(procedure) = procedures.last_mut() else {
            continue;
        };
        match text {
            "```console" => is_typed = follows_directive || page.contains(PAGE_DIRECTIVE),
            "```" => is_typed = false,
            "<!-- typed before:" => is_situation = true,
            // Commands that the next procedure needs.
            "<!-- typed after:" => is_typed = true,
            "-->" => (is_typed, is_situation) = (false, false),
            _ if is_typed || is_situation => {
                let lines = match is_situation {
                    true => &mut procedure.situation,
                    false => &mut procedure.lines,
                };
                if let Some((machine, command)) = text.split_once("$ ")
                    && (machine == "admin" || MEMBERS.contains(&machine))
                {
                    lines.push(Line {
                        machine: machine.to_owned(),
                        command: command.to_owned(),
                        printed: Vec::new(),
                    });
                } else if let Some(more) = text.strip_prefix("> ") {
                    let line = lines.last_mut().unwrap();
                    line.command = format!("{}\n{more}", line.command);
                } else {
                    lines.last_mut().unwrap().printed.push(text.to_owned());
                }
            }
            _ => {
                if let Some((_, rest)) = text.split_once("at most ")
                    && text.starts_with("Writes ")
                {
                    let seconds = rest.split(' ').next().unwrap().parse().unwrap();
                    procedure.writes_stop_at_most = Some(Duration::from_secs(seconds));
                    procedure.loses_writes = text.contains("is lost");
                }
            }
        }
    }
    procedures.retain(|procedure| !procedure.lines.is_empty());
    assert!(!procedures.is_empty(), "a page has no procedure");
    procedures
}

/// Replaces each `from` without replacing inside inserted text.
fn replace_each(text: &str, pairs: &[(String, String)]) -> String {
    let (mut rest, mut replaced) = (text, String::new());
    while let Some(next) = rest.chars().next() {
        let found = pairs.iter().find(|(from, _)| rest.starts_with(from));
        let (taken, put) = match found {
            Some((from, to)) => (from.len(), to.as_str()),
            None => (next.len_utf8(), &rest[..next.len_utf8()]),
        };
        replaced.push_str(put);
        rest = &rest[taken..];
    }
    replaced
}

/// Whether the output matches the document, in which `…` matches anything.
fn is_as_expected(expected: &[String], printed: &[&str]) -> bool {
    let Some((first, rest)) = expected.split_first() else {
        return printed.is_empty();
    };
    if first == "…" {
        return (0..=printed.len()).any(|skipped| is_as_expected(rest, &printed[skipped..]));
    }
    let Some((line, others)) = printed.split_first() else {
        return false;
    };
    let mut left = *line;
    for (number, part) in first.split('…').enumerate() {
        match left.find(part) {
            Some(at) if number > 0 || at == 0 => left = &left[at + part.len()..],
            _ => return false,
        }
    }
    (left.is_empty() || first.ends_with('…')) && is_as_expected(rest, others)
}

/// A machine with a member.
struct Machine {
    folder: PathBuf,
    client: u16,
    peer: u16,
    process: Option<Child>,
    log: Log,
}

impl Machine {
    fn start(&mut self, waits: bool) {
        let settings = fs::read_to_string(self.folder.join("etc/default/holdfast")).unwrap();
        let settings = settings.lines().filter_map(|line| line.split_once('='));
        let settings = settings.map(|(name, value)| (name, value.trim_matches('"')));
        let mark = self.log.len();
        let mut child = Command::new(server_binary())
            .arg0("holdfast")
            .env_clear()
            .env("ETCD_DATA_DIR", self.folder.join("var/lib/holdfast"))
            .envs(settings)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        self.log.follow(child.stderr.take().unwrap());
        self.log.follow(child.stdout.take().unwrap());
        self.process = Some(child);
        if waits {
            let said = self.log.wait_after(mark, READY, PATIENCE);
            assert!(said.is_some(), "the member does not serve");
        }
    }

    fn stop(&mut self, signal: Signal) {
        let Some(mut child) = self.process.take() else {
            return;
        };
        let id = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        // The process may have exited by itself.
        let _ = kill_process(id.unwrap(), signal);
        child.wait().unwrap();
    }

    fn systemctl(&mut self, words: &str) {
        let waits = !words.contains("--no-block");
        match words.split(' ').next().unwrap() {
            "start" | "enable" => self.start(waits),
            "stop" | "disable" => self.stop(Signal::TERM),
            "kill" => self.stop(Signal::KILL),
            "restart" => {
                self.stop(Signal::TERM);
                self.start(waits);
            }
            _ => panic!("systemctl {words}"),
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.stop(Signal::KILL);
        if std::thread::panicking() {
            eprintln!("--- {}", self.folder.display());
            for line in self.log.lines().iter().rev().take(25).rev() {
                eprintln!("{line}");
            }
        }
    }
}

struct Site {
    machines: BTreeMap<&'static str, Machine>,
    folder: tempfile::TempDir,
}

impl Site {
    fn new() -> Site {
        let folder = tempfile::tempdir().unwrap();
        let programs = folder.path().join("bin");
        fs::create_dir(&programs).unwrap();
        for (name, text) in [("scp", SCP), ("chown", "#!/bin/sh\n")] {
            fs::write(programs.join(name), text).unwrap();
            fs::set_permissions(programs.join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        for name in ["holdfast", "holdfastctl"] {
            let program = server_binary().with_file_name(name);
            symlink(fs::canonicalize(program).unwrap(), programs.join(name)).unwrap();
        }
        fs::create_dir(folder.path().join("admin")).unwrap();
        let machines = MEMBERS.map(|name| {
            let folder = folder.path().join(name);
            fs::create_dir_all(folder.join("etc/default")).unwrap();
            let state = folder.join("var/lib/holdfast");
            fs::create_dir_all(&state).unwrap();
            fs::set_permissions(state, fs::Permissions::from_mode(0o700)).unwrap();
            let machine = Machine {
                folder,
                client: free_port(),
                peer: free_port(),
                process: None,
                log: Log::default(),
            };
            (name, machine)
        });
        Site {
            machines: machines.into(),
            folder,
        }
    }

    /// The replacements for names in the document, for commands on this machine.
    fn names(&self, on: &str) -> Vec<(String, String)> {
        let mut names = Vec::new();
        for (name, machine) in &self.machines {
            for (port, here) in [(2379, machine.client), (2380, machine.peer)] {
                names.push((
                    format!("{name}.example:{port}"),
                    format!("127.0.0.1:{here}"),
                ));
                if *name == on {
                    names.push((format!("0.0.0.0:{port}"), format!("127.0.0.1:{here}")));
                }
            }
            // The members reach each other at this address, so their certificates need it.
            let host = format!("{name}={name}.example");
            names.push((host.clone(), format!("{host},127.0.0.1")));
            if *name == on {
                let folder = machine.folder.display();
                names.extend(FOLDERS.map(|path| (path.to_owned(), format!("{folder}{path}"))));
            }
        }
        names
    }

    /// Replaces names in the settings that `holdfastctl cert` has written.
    fn settle(&self, on: &str) {
        let path = self.folder.path().join(on).join(match on {
            "admin" => "certs/root.env",
            _ => "etc/default/holdfast",
        });
        let Ok(settings) = fs::read_to_string(&path) else {
            return;
        };
        if on == "admin" || !settings.contains(&*self.folder.path().to_string_lossy()) {
            fs::write(path, replace_each(&settings, &self.names(on))).unwrap();
        }
    }

    fn shell(&self, on: &str, command: &str) -> Command {
        let (folder, path) = (self.folder.path(), env::var("PATH").unwrap());
        let mut shell = Command::new("bash");
        shell
            .args(["-c", SHELL, "bash"])
            .arg(replace_each(command, &self.names(on)))
            .env_clear()
            .env("PATH", format!("{}:{path}", folder.join("bin").display()))
            .env("MACHINES", folder)
            .env("STATE", folder.join(format!("{on}.state")))
            .current_dir(folder.join(on))
            .stdin(Stdio::null());
        shell
    }

    fn type_in(&mut self, line: &Line) {
        let on = line.machine.as_str();
        eprintln!("{on}$ {}", line.command);
        self.settle(on);
        if let Some(words) = line.command.strip_prefix("systemctl ") {
            self.machines.get_mut(on).unwrap().systemctl(words);
            return;
        }
        let ended = self.shell(on, &line.command).output().unwrap();
        let printed = String::from_utf8_lossy(&ended.stdout);
        let names = self.names(on).into_iter().map(|(page, here)| (here, page));
        let printed = replace_each(&printed, &names.collect::<Vec<_>>());
        assert!(ended.status.success(), "{}:\n{printed}", ended.status);
        if !line.printed.is_empty() {
            let lines: Vec<&str> = printed.lines().collect();
            let is_so = is_as_expected(&line.printed, &lines);
            assert!(
                is_so,
                "{:#?} was to be printed, not:\n{printed}",
                line.printed
            );
        }
    }
}

/// A key and the time of its acknowledgement.
type Acknowledged = (String, Instant);

/// Writes keys one after the other and records the acknowledged ones.
struct Load {
    acknowledged: Arc<(Mutex<Vec<Acknowledged>>, Condvar)>,
    /// Dropping this stops the load.
    goes_on: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// The client settings of a tenant's root after the cluster is bootstrapped.
fn client(folder: &Path, endpoints: &str, tenant: &str) -> Command {
    let files = folder.join(match tenant {
        "default" => "admin/certs/client-root".to_owned(),
        tenant => format!("admin/{tenant}/client"),
    });
    let mut client = Command::new(folder.join("bin/holdfastctl"));
    client
        .env_clear()
        .env("ETCDCTL_ENDPOINTS", endpoints)
        .env("ETCDCTL_CACERT", folder.join("admin/certs/server-ca.crt"))
        .env("ETCDCTL_CERT", files.with_extension("crt"))
        .env("ETCDCTL_KEY", files.with_extension("key"));
    client
}

impl Load {
    fn start(folder: &Path, endpoints: &str) -> Load {
        let acknowledged = Arc::new((Mutex::new(Vec::new()), Condvar::new()));
        let (goes_on, ends) = mpsc::channel();
        let list = acknowledged.clone();
        let (folder, endpoints) = (folder.to_owned(), endpoints.to_owned());
        let thread = std::thread::spawn(move || {
            for (number, tenant) in TENANTS.iter().cycle().enumerate() {
                let key = format!("load/{tenant}/{number:06}");
                let put = client(&folder, &endpoints, tenant)
                    .args(["--dial-timeout=1s", "--command-timeout=2s"])
                    .args(["put", &key, "v"])
                    .output();
                if put.unwrap().status.success() {
                    list.0.lock().unwrap().push((key, Instant::now()));
                    list.1.notify_all();
                }
                if ends.recv_timeout(PACE) == Err(RecvTimeoutError::Disconnected) {
                    return;
                }
            }
        });
        Load {
            acknowledged,
            goes_on: Some(goes_on),
            thread: Some(thread),
        }
    }

    fn written(&self) -> usize {
        self.acknowledged.0.lock().unwrap().len()
    }

    /// Waits until writes succeed again in all tenants, and returns the longest gap between
    /// acknowledgements since `begun`.
    fn longest_gap(&self, begun: Instant) -> Duration {
        let (list, changed) = &*self.acknowledged;
        let list = list.lock().unwrap();
        let before = list.len();
        let lacks_one = |list: &mut Vec<Acknowledged>| {
            let has_written = |name| list[before..].iter().any(|(key, _)| key.contains(name));
            !TENANTS.into_iter().all(has_written)
        };
        let (list, waited) = changed
            .wait_timeout_while(list, PATIENCE, lacks_one)
            .unwrap();
        assert!(!waited.timed_out(), "writes do not go on");
        let pairs = list.windows(2).filter(|pair| pair[1].1 > begun);
        pairs.map(|pair| pair[1].1 - pair[0].1).max().unwrap()
    }

    /// Removes lost keys from the record. All of them must be newer than `safe`. `kept` are the
    /// keys that existed at `asked`.
    fn check(&self, kept: &BTreeSet<String>, asked: Instant, safe: Instant) {
        let mut list = self.acknowledged.0.lock().unwrap();
        list.retain(|(key, at)| {
            let is_kept = *at > asked || kept.contains(key);
            assert!(is_kept || *at > safe, "{key} was acknowledged, and is lost");
            is_kept
        });
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        drop(self.goes_on.take());
        // The panic message has already been printed.
        let _ = self.thread.take().unwrap().join();
    }
}

/// The keys of the load in all tenants, each of which must have only its own.
fn kept_keys(folder: &Path, endpoints: &str) -> BTreeSet<String> {
    let mut kept = BTreeSet::new();
    for tenant in TENANTS {
        let mut get = client(folder, endpoints, tenant);
        get.args(["--dial-timeout=20s", "--command-timeout=20s"]);
        let got = outcome(get.args(["get", "load/", "--prefix", "--keys-only"])).unwrap();
        for key in got.split_whitespace() {
            assert!(key.contains(tenant), "tenant {tenant} has {key}");
            kept.insert(key.to_owned());
        }
    }
    kept
}

#[test]
#[ignore = "needs bash and the programs of the page"]
fn procedures_do_what_the_page_says() {
    holdfast_only!();
    let mut site = Site::new();
    let procedures: Vec<_> = PAGES.into_iter().flat_map(read_page).collect();
    let (founding, others) = procedures.split_first().unwrap();
    for line in &founding.lines {
        site.type_in(line);
    }
    let of = |name: &str| format!("https://127.0.0.1:{}", site.machines[name].client);
    let endpoints = ["n1", "n2", "n3"].map(of).join(",");
    let folder = site.folder.path().to_owned();
    let load = Load::start(&folder, &endpoints);
    for procedure in others {
        let begun = Instant::now();
        let mut safe = match procedure.loses_writes {
            true => begun.checked_sub(UNDER_WAY).unwrap(),
            // No write may be lost, so use a time in the future.
            false => begun + Duration::from_secs(3600),
        };
        for line in procedure.situation.iter().chain(&procedure.lines) {
            if procedure.loses_writes && line.command.contains("snapshot save") {
                safe = Instant::now();
            }
            site.type_in(line);
        }
        let gap = load.longest_gap(begun);
        let asked = Instant::now();
        load.check(&kept_keys(&folder, &endpoints), asked, safe);
        let title = &procedure.title;
        eprintln!(
            "=== {title}: writes stopped for {gap:.1?}, {} are there",
            load.written()
        );
        let limit = procedure.writes_stop_at_most;
        let limit =
            limit.unwrap_or_else(|| panic!("{title}: the page does not say how long writes stop"));
        // Only a long suite has the machine to itself.
        assert!(
            gap <= limit || !full_size(),
            "{title}: writes stopped for {gap:?}"
        );
    }
}
