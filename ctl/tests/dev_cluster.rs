//! Tests of `dev-cluster` with shell scripts as server binaries: how members are started and
//! stopped, and which files remain.

use std::{
    fs,
    net::TcpListener,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use tempfile::TempDir;

/// Only reached if the program hangs; everything here takes milliseconds.
const TIMEOUT: Duration = Duration::from_secs(30);

struct TestCluster {
    dir: TempDir,
}

impl TestCluster {
    /// Uses this shell script as the server binary. `$1` is `--name=<name>`, and `$here` is the
    /// test's directory.
    fn new(script: &str) -> TestCluster {
        let site = TestCluster {
            dir: tempfile::tempdir().expect("a directory"),
        };
        let here = site.dir.path().display();
        let text = format!("#!/bin/sh\nhere='{here}'\nname=${{1#--name=}}\n{script}\n");
        let program = site.path("holdfast");
        // If this process wrote the file, a child of another test could inherit the descriptor.
        // Running the script would then fail with ETXTBSY.
        let written = Command::new("/bin/sh")
            .args(["-c", "printf %s \"$1\" > \"$0\""])
            .arg(&program)
            .arg(text)
            .status();
        assert!(written.expect("a shell").success());
        fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).expect("mode");
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_holdfastctl"));
        command
            .arg("dev-cluster")
            .args(arguments)
            .arg("--holdfast")
            .arg(self.path("holdfast"))
            .arg("--dir")
            .arg(self.path("dev"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    fn run(&self, arguments: &[&str]) -> Output {
        wait_for_exit(self.start(arguments))
    }

    fn start(&self, arguments: &[&str]) -> Child {
        self.command(arguments).spawn().expect("the binary runs")
    }

    /// Reads the process id that a script has written to a file.
    fn pid(&self, name: &str) -> Pid {
        let path = self.path(name);
        let text = eventually("a process id", || {
            fs::read_to_string(&path)
                .ok()
                .filter(|text| text.ends_with('\n'))
        });
        Pid::from_raw(text.trim().parse().expect("a number")).expect("not zero")
    }
}

fn eventually<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

fn wait_until_gone(pid: Pid) {
    eventually("the end of a process", || test_kill_process(pid).err());
}

fn signal(child: &Child, signal: Signal) {
    let pid = i32::try_from(child.id()).expect("a process id");
    kill_process(Pid::from_raw(pid).expect("not zero"), signal).expect("signal");
}

/// Waits for the command to exit, and kills it after the deadline.
fn wait_for_exit(mut child: Child) -> Output {
    let deadline = Instant::now() + TIMEOUT;
    while child.try_wait().expect("a child").is_none() {
        if Instant::now() > deadline {
            child.kill().expect("kill");
            let output = child.wait_with_output().expect("it ends");
            panic!("the command did not end: {}", stderr_text(&output));
        }
        thread::sleep(Duration::from_millis(5));
    }
    child.wait_with_output().expect("it ended")
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// A free port, low enough for the ports of the other members above it.
fn port() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    port.min(60_000).to_string()
}

/// A script that writes its process id and waits.
const WAITING_SCRIPT: &str = "echo $$ > \"$here/$name.pid\"\nexec sleep 1000";

#[test]
fn a_member_that_exits_at_startup_fails_the_command_with_its_log_tail() {
    let site = TestCluster::new(&format!(
        "if [ $name = m2 ]; then echo 'no room at the inn' >&2; exit 7; fi\n{WAITING_SCRIPT}"
    ));
    let output = site.run(&["2", "--base-port", &port()]);
    assert_eq!(output.status.code(), Some(1), "{}", stderr_text(&output));
    let text = stderr_text(&output);
    assert!(text.contains("member m2 ended before the cluster was ready: exit status: 7"));
    assert!(text.contains("no room at the inn"), "{text}");
    assert!(output.stdout.is_empty());
    // m1 may have been killed after it created the file, but before it wrote its process id.
    if fs::read_to_string(site.path("m1.pid")).is_ok_and(|text| text.ends_with('\n')) {
        wait_until_gone(site.pid("m1.pid"));
    }
}

#[test]
fn a_taken_port_is_answered_with_the_flag_of_this_command() {
    let site = TestCluster::new("echo 'cannot listen: Address already in use' >&2; exit 1");
    let text = stderr_text(&site.run(&["1", "--base-port", &port()]));
    assert!(text.contains("give --base-port with a new --dir"), "{text}");
}

#[test]
fn a_signal_stops_all_members_in_order() {
    let site = TestCluster::new(
        "trap 'echo stopped > \"$here/$name.stopped\"; exit 0' TERM\n\
         echo $$ > \"$here/$name.pid\"\n\
         while :; do sleep 0.01; done",
    );
    for number in [Signal::INT, Signal::TERM, Signal::HUP] {
        let child = site.start(&["--base-port", &port()]);
        let pids = ["m1.pid", "m2.pid", "m3.pid"].map(|name| site.pid(name));
        signal(&child, number);
        let output = wait_for_exit(child);
        assert_eq!(output.status.code(), Some(0), "{}", stderr_text(&output));
        for (pid, name) in pids.into_iter().zip(["m1", "m2", "m3"]) {
            wait_until_gone(pid);
            fs::remove_file(site.path(&format!("{name}.stopped"))).expect("stopped in order");
            fs::remove_file(site.path(&format!("{name}.pid"))).expect("pid");
        }
        // The next run uses another port, which an existing record would reject.
        fs::remove_file(site.path("dev").join("cluster")).expect("record");
    }
}

#[test]
fn a_second_signal_kills_members_that_do_not_stop() {
    let site = TestCluster::new(
        "trap 'echo asked > \"$here/$name.asked\"' TERM\n\
         echo $$ > \"$here/$name.pid\"\n\
         while :; do sleep 0.01; done",
    );
    let child = site.start(&["1", "--base-port", &port()]);
    let pid = site.pid("m1.pid");
    signal(&child, Signal::TERM);
    eventually("the first signal", || {
        site.path("m1.asked").exists().then_some(())
    });
    signal(&child, Signal::TERM);
    let output = wait_for_exit(child);
    wait_until_gone(pid);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr_text(&output).contains("not all members stopped cleanly: member m1: signal: 9"));
}

#[test]
#[cfg(target_os = "linux")]
fn members_do_not_outlive_a_parent_that_is_killed() {
    let site = TestCluster::new(WAITING_SCRIPT);
    let mut child = site.start(&["2", "--base-port", &port()]);
    let pids = ["m1.pid", "m2.pid"].map(|name| site.pid(name));
    for pid in pids {
        test_kill_process(pid).expect("it runs");
    }
    signal(&child, Signal::KILL);
    child.wait().expect("it ends");
    for pid in pids {
        wait_until_gone(pid);
    }
}

#[test]
fn a_directory_keeps_its_cluster_and_runs_it_once() {
    let site = TestCluster::new(&format!(
        "printf '%s\\n' \"$@\" > \"$here/$name.args\"\n{WAITING_SCRIPT}"
    ));
    let port = port();
    let first = site.start(&["2", "--base-port", &port]);
    let pid = site.pid("m1.pid");
    site.pid("m2.pid");
    // A second command is refused while the first runs.
    let second = site.run(&[]);
    assert_eq!(second.status.code(), Some(1), "{}", stderr_text(&second));
    assert!(stderr_text(&second).contains("does a cluster run in this directory?"));
    signal(&first, Signal::TERM);
    wait_for_exit(first);
    wait_until_gone(pid);
    // Another size or port is refused, too.
    for wrong in [&["3"][..], &["--base-port", "1234"]] {
        let output = site.run(wrong);
        assert_eq!(output.status.code(), Some(128), "{}", stderr_text(&output));
        assert!(stderr_text(&output).contains(&format!("a cluster of 2 with --base-port {port}")));
    }
    // A restart without arguments uses the same flags and certificates.
    let arguments = fs::read_to_string(site.path("m2.args")).expect("arguments");
    fs::remove_file(site.path("m1.pid")).expect("pid");
    fs::remove_file(site.path("m2.pid")).expect("pid");
    let certificate = fs::read(site.path("dev/certs/member-m2.crt")).expect("certificate");
    let again = site.start(&[]);
    site.pid("m1.pid");
    site.pid("m2.pid");
    signal(&again, Signal::TERM);
    wait_for_exit(again);
    let repeated = fs::read_to_string(site.path("m2.args")).expect("arguments");
    assert_eq!(repeated, arguments);
    // All files named in the flags exist. Only the keys are restricted to their owner.
    let named = arguments.lines().filter_map(|line| {
        let (flag, value) = line.split_once('=')?;
        flag.ends_with("-file").then(|| value.to_owned())
    });
    let named: Vec<_> = named.collect();
    assert_eq!(named.len(), 7);
    for path in named {
        let mode = fs::metadata(Path::new(&path))
            .expect("a file")
            .permissions()
            .mode();
        assert_eq!(mode & 0o077 == 0, path.ends_with(".key"), "{path} {mode:o}");
    }
    let after = fs::read(site.path("dev/certs/member-m2.crt")).expect("certificate");
    assert_eq!(after, certificate);
}

#[test]
fn with_no_start_only_the_script_of_a_member_starts_it_and_adds_flags() {
    let site = TestCluster::new("echo \"$@\" > \"$here/$name.args\"");
    assert!(site.run(&["--no-start"]).status.success());
    assert!(site.path("dev/root.env").exists() && !site.path("dev/m2.log").exists());
    let status = Command::new(site.path("dev/start-m2"))
        .arg("--more")
        .status();
    assert!(status.expect("a script").success());
    let arguments = fs::read_to_string(site.path("m2.args")).expect("arguments");
    assert!(
        arguments.ends_with("encryption.key --more\n"),
        "{arguments}"
    );
}

#[test]
fn invalid_arguments_are_rejected_before_any_file_is_created() {
    let site = TestCluster::new("exit 0");
    for wrong in [
        &["0"][..],
        &["8"],
        &["three"],
        &["+3"],
        &["1", "2"],
        &["--base-port", "70000"],
        &["--base-port", "-1"],
        &["--base-port", "65530"],
    ] {
        let output = site.run(wrong);
        assert_eq!(
            output.status.code(),
            Some(128),
            "{wrong:?}: {}",
            stderr_text(&output)
        );
        assert!(!site.path("dev").join("certs").exists());
    }
    let nowhere = Command::new(env!("CARGO_BIN_EXE_holdfastctl"))
        .args(["dev-cluster", "--holdfast", "/nowhere/holdfast", "--dir"])
        .arg(site.path("other"))
        .output()
        .expect("the binary runs");
    assert_eq!(nowhere.status.code(), Some(128));
    assert!(stderr_text(&nowhere).contains("--holdfast"));
    assert!(!site.path("other").exists());
}
