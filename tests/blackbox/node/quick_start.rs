//! The quick start: `holdfast` without settings prints commands that work, and fits the terminal.

use holdfast_harness::{
    PATIENCE, Running, SCREEN_WIDTHS, Screen, Server, ServerOptions, free_port, holdfast_only,
    outcome, require_program, require_root, security::holdfastctl, server_binary,
};
use std::{
    fs,
    net::TcpListener,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};
use tempfile::TempDir;

/// The directories of the system's programs, without `holdfastctl`.
const PATH: &str = "/usr/bin:/bin";

struct QuickStart {
    screen: Screen,
    port: u16,
    /// The working directory. Its path needs quotes, and is longer than a line.
    folder: PathBuf,
    _temporary: TempDir,
}

fn holdfast(program: &Path, folder: &Path, port: u16) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", PATH).current_dir(folder);
    // These settings do not affect addresses or authentication.
    command.env("ETCD_QUOTA_BACKEND_BYTES", "100000000");
    command.args(["--name=first", &format!("--port={port}")]);
    command
}

impl QuickStart {
    fn start(columns: Option<u16>) -> QuickStart {
        holdfastctl();
        QuickStart::start_with(columns, |folder, port| {
            holdfast(&server_binary(), folder, port)
        })
    }

    fn start_with(columns: Option<u16>, command: impl Fn(&Path, u16) -> Command) -> QuickStart {
        let temporary = tempfile::tempdir().unwrap();
        let folder = temporary.path().join("alice's $HOME/".repeat(9));
        fs::create_dir_all(&folder).unwrap();
        for _ in 0..5 {
            let port = free_port();
            let screen = Screen::start(command(&folder, port), columns);
            let limit = Duration::from_secs(60);
            if screen.shown.wait_after(0, "Ctrl-C", limit).is_some() {
                return QuickStart {
                    screen,
                    port,
                    folder,
                    _temporary: temporary,
                };
            }
            // Another test may have taken the port.
            eprintln!("{}\n{}", screen.shown.tail(9), screen.errors.tail(9));
        }
        panic!("the quick start has not printed its text");
    }

    /// The commands that the quick start tells the user to run in another terminal.
    fn lines_to_copy(&self) -> String {
        let text = self.screen.fitting_text();
        let (_, rest) = text.split_once("In another terminal:").unwrap();
        let last = "endpoint status -w table";
        format!("{}{last}", rest.split_once(last).unwrap().0)
    }

    fn shell(&self, folder: &Path, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.env_clear().env("PATH", PATH).current_dir(folder);
        command.args(["-ec", script]);
        command
    }
}

#[test]
fn the_printed_lines_fit_the_terminal_and_work_in_any_directory() {
    holdfast_only!();
    for columns in SCREEN_WIDTHS {
        let quick = QuickStart::start(columns);
        let script = quick.lines_to_copy();
        let mut other = Screen::start(quick.shell(Path::new("/"), &script), columns);
        assert!(other.wait(), "{script}\n{:?}", other.errors.lines());
        let text = other.fitting_text();
        assert!(text.starts_with("OK\ngreeting\nhello\n┌"), "{text}");
        let endpoint = format!("https://localhost:{}", quick.port);
        for cell in [&endpoint, "IS LEADER", "DOWNGRADE ENABLED"] {
            assert!(text.contains(cell), "{cell} in {text}");
        }
        match columns {
            Some(_) => {
                let text = quick.screen.fitting_text();
                let (logged, _) = text.split_once("\nHoldfast serves").unwrap();
                // The first word is the time. A release build logs nothing.
                let words: Vec<_> = logged.split_whitespace().skip(1).collect();
                let warning =
                    "warn: this is a slow debug build: for real use, build with --release";
                let expected = if cfg!(debug_assertions) { warning } else { "" };
                assert_eq!(words.join(" "), expected, "noise in {text}");
            }
            None => {
                let ready = r#""msg":"ready to serve client requests""#;
                assert!(quick.screen.errors.wait_after(0, ready, PATIENCE).is_some());
            }
        }
    }
}

#[test]
fn the_generated_files_can_create_a_user_and_are_required_to_connect() {
    holdfast_only!();
    let quick = QuickStart::start(None);
    let run = |script: &str| outcome(&mut quick.shell(&quick.folder, script));
    let script = ". holdfast-keys/root.env
        holdfastctl role add app
        holdfastctl role grant-permission app readwrite --prefix /app/
        holdfastctl user add alice:correct-horse-battery
        holdfastctl user grant-role alice app
        . holdfast-keys/login.env
        holdfastctl --user alice:correct-horse-battery put /app/greeting hello";
    assert!(run(script).unwrap().ends_with("OK\n"));
    let as_both = ". holdfast-keys/root.env; holdfastctl --user alice:correct-horse-battery get a";
    assert!(run(as_both).unwrap_err().contains("login.env"));
    // A client is refused without a login, without a certificate, and without TLS.
    for change in [
        ":",
        "unset ETCDCTL_CERT ETCDCTL_KEY",
        &format!("ETCDCTL_ENDPOINTS=http://localhost:{}", quick.port),
    ] {
        let script = format!(". holdfast-keys/login.env; {change}; holdfastctl get /app/");
        assert!(run(&script).is_err(), "{change}");
    }

    // A second start in the same directory fails, and leaves the files as they are.
    assert!(outcome(&mut holdfast(&server_binary(), &quick.folder, free_port())).is_err());
    run(". holdfast-keys/root.env; holdfastctl get greeting").unwrap();
}

#[test]
#[ignore = "needs etcdctl"]
fn the_printed_lines_work_with_etcdctl() {
    holdfast_only!();
    let etcdctl = require_program("etcdctl");
    let quick = QuickStart::start(None);
    let run = |script: &str| outcome(&mut quick.shell(&quick.folder, script));
    let etcdctl = format!("ETCDCTL_API=3 '{}' ", etcdctl.display());
    let script = quick.lines_to_copy().replace("  holdfastctl ", &etcdctl);
    assert!(run(&script).unwrap().starts_with("OK\ngreeting\nhello\n"));
}

#[test]
fn after_cargo_run_the_text_begins_with_the_build_of_the_client() {
    holdfast_only!();
    // A link keeps the program in the same file system, and needs no copy.
    let target = tempfile::tempdir_in(server_binary().parent().unwrap()).unwrap();
    let program = target.path().join("release/holdfast");
    fs::create_dir(target.path().join("release")).unwrap();
    fs::hard_link(server_binary(), &program).unwrap();
    let quick = QuickStart::start_with(None, |folder, port| {
        let mut command = holdfast(&program, folder, port);
        command.env("CARGO_PKG_NAME", "holdfast-server");
        command.env("CARGO_MANIFEST_DIR", target.path().join("server"));
        command
    });
    // This shell function stands in for the build.
    let cargo = format!(
        "cargo() {{ test \"$*\" = 'build --release'; ln -s '{}' release/holdfastctl; }}",
        holdfastctl().display()
    );
    let script = format!("{cargo}\n{}", quick.lines_to_copy());
    let output = outcome(&mut quick.shell(Path::new("/"), &script)).unwrap();
    assert!(output.starts_with("OK\ngreeting\nhello\n"), "{output}");
}

#[test]
fn an_unencrypted_directory_is_served_without_a_key_and_with_a_warning() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("holdfast-data");
    let options = ServerOptions::platform().unencrypted().data(data.clone());
    Server::start_with(options).terminate();
    let mut command = holdfast(&server_binary(), folder.path(), free_port());
    let quick = Running::start(command.arg("--name=default"));
    for text in [
        "the data is not encrypted",
        "ready to serve client requests",
    ] {
        let line = quick.errors.wait_after(0, text, PATIENCE);
        assert!(line.is_some(), "{}", quick.errors.tail(9));
    }
    assert!(!data.join("keyring").exists());
}

#[test]
fn a_taken_port_is_reported_in_readable_lines() {
    holdfast_only!();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let folder = tempfile::tempdir().unwrap();
    let mut screen = Screen::start(holdfast(&server_binary(), folder.path(), port), Some(80));
    assert!(!screen.wait());
    let text = screen.fitting_text().replace("\n  ", " ");
    let expected = format!(
        "error: stopping because of a fatal error: cannot listen on https://localhost:{port}: \
         Address already in use. Stop the process that has it (`sudo ss -anp` shows it), \
         or choose another port with --port"
    );
    assert!(text.ends_with(&expected), "{text}");
}

#[test]
fn dev_cluster_shows_why_a_member_failed_without_json_only_at_a_terminal() {
    holdfast_only!();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    for columns in [Some(80), None] {
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new(holdfastctl());
        command.env_clear().current_dir(folder.path());
        command.args(["dev-cluster", "1", &format!("--base-port={port}")]);
        let mut screen = Screen::start(command, columns);
        assert!(!screen.wait());
        let lines = [screen.shown.lines(), screen.errors.lines()].concat();
        let text = lines.join("\n").replace("\n    ", " ");
        assert!(text.contains("Address already in use"), "{text}");
        assert_eq!(text.contains(r#"{"level":"#), columns.is_none(), "{text}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_directory_that_another_user_has_prepared_is_refused_before_anything_is_written() {
    holdfast_only!();
    for name in ["holdfast-data", "holdfast-keys"] {
        let folder = tempfile::tempdir().unwrap();
        let (link, victim) = (folder.path().join(name), folder.path().join("victim"));
        fs::create_dir(&victim).unwrap();
        std::os::unix::fs::symlink(&victim, &link).unwrap();
        require_root();
        std::os::unix::fs::lchown(&link, Some(4242), None).unwrap();
        let mut command = holdfast(&server_binary(), folder.path(), free_port());
        let output = String::from_utf8(command.output().unwrap().stderr).unwrap();
        assert!(output.contains("belongs to user 4242"), "{output}");
        assert_eq!(fs::read_dir(&victim).unwrap().count(), 0);
    }
}

#[test]
fn the_data_is_encrypted_and_lost_keys_are_not_generated_anew() {
    holdfast_only!();
    let quick = QuickStart::start(None);
    assert!(quick.screen.shown.contains("holdfast-keys/encryption.key"));
    assert!(quick.folder.join("holdfast-data/keyring").exists());
    for name in ["encryption.key", "backup.key", "ca.crt"] {
        let file = quick.folder.join("holdfast-keys").join(name);
        fs::remove_file(&file).unwrap();
        let mut again = holdfast(&server_binary(), &quick.folder, free_port());
        let output = outcome(&mut again).unwrap_err();
        assert!(output.contains(&format!("{name} is missing")), "{output}");
        assert!(!file.exists());
    }
}
