//! Collects from this machine: versions, the settings of its servers, and their logs.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek, SeekFrom},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use rustix::fs::{Mode, OFlags};
use tokio::{io::AsyncReadExt, process::Command, time::timeout};

use super::{
    BundleFile, MAX_FILE_BYTES, file_name,
    process::{self, ProcessOwner},
    redact::Redactor,
};
use crate::{cli::SupportBundleArgs, server_program};

const PROGRAM_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_ERROR_BYTES: u64 = 64 << 10;
const MAX_JOURNAL_LINES: usize = 20_000;
/// The environment file of the systemd unit.
const DEFAULT_ENV_FILE: &str = "/etc/default/holdfast";

pub(super) async fn versions(args: &SupportBundleArgs) -> String {
    let server = match server_program::find(&args.server.holdfast) {
        Ok(program) => output_of(Command::new(program).arg("--version")).await,
        Err(failure) => Err(failure.to_string()),
    };
    let system = output_of(Command::new("uname").arg("-srvm")).await;
    let [server, system] = [server, system].map(|text| text.unwrap_or_else(|reason| reason));
    format!(
        "holdfastctl {}\n\nThe server program of this machine:\n{}\n\nSystem:\n{}\n",
        env!("CARGO_PKG_VERSION"),
        server.trim_end(),
        system.trim_end()
    )
}

/// How a server is started.
#[derive(Default)]
struct ServerLaunch {
    /// The name of the program, which selects the profile.
    program_name: Option<String>,
    arguments: Vec<String>,
    variables: Vec<(String, String)>,
    directory: Option<PathBuf>,
    owner: Option<ProcessOwner>,
}

/// The output of `--print-config` for the named files or process, or else for each running server.
pub(super) async fn settings(args: &SupportBundleArgs, redactor: &mut Redactor) -> Vec<BundleFile> {
    let own = std::env::vars_os();
    own.for_each(|(name, value)| {
        redactor.add_if_secret(&name.to_string_lossy(), &value.to_string_lossy())
    });
    let mut parts = Vec::new();
    for (name, start) in starts(args) {
        let text = match start {
            Ok(start) => {
                collect_secrets(&start, redactor);
                print_config(args, &start).await
            }
            Err(reason) => Err(reason),
        };
        parts.push((name, text));
    }
    parts
}

/// The servers whose settings are collected, each with the name of its file in the archive. If no
/// running server can be used, this falls back to the systemd unit's environment file.
fn starts(args: &SupportBundleArgs) -> Vec<(String, Result<ServerLaunch, String>)> {
    let (env_file, config_file) = (args.env_file.as_str(), args.config_file.as_str());
    let has_files = !env_file.is_empty() || !config_file.is_empty();
    let pids = match args.pid {
        Some(pid) => vec![(pid, Ok(()))],
        None if has_files => Vec::new(),
        None => {
            let program = server_program::find(&args.server.holdfast).unwrap_or_default();
            process::servers(&program, &args.unit)
        }
    };
    let of_pid = |(pid, trusted): (i64, Result<(), String>)| {
        let start = trusted.and_then(|()| launch_of_process(pid));
        (format!("settings/process-{pid}.txt"), start)
    };
    let mut starts: Vec<_> = pids.into_iter().map(of_pid).collect();
    let name = "settings/files.txt".to_owned();
    if has_files {
        starts.push((name, launch_of_files(env_file, config_file)));
    } else if starts.iter().all(|(_, start)| start.is_err()) {
        let start = launch_of_files(DEFAULT_ENV_FILE, "")
            .map_err(|reason| format!("{reason}; give --pid, --env-file or --config-file"));
        starts.push((name, start));
    }
    starts
}

fn launch_of_process(pid: i64) -> Result<ServerLaunch, String> {
    let (dir, owner) = (
        PathBuf::from(format!("/proc/{pid}")),
        ProcessOwner::of(pid)?,
    );
    let (command, variables) = (tail(&dir.join("cmdline"))?, tail(&dir.join("environ"))?);
    let mut words = command.split_terminator('\0').map(str::to_owned);
    let variables = variables.split('\0').filter_map(|v| v.split_once('='));
    Ok(ServerLaunch {
        program_name: words.next(),
        arguments: words.collect(),
        variables: variables.map(|(n, v)| (n.into(), v.into())).collect(),
        directory: Some(dir.join("cwd")),
        owner: Some(owner),
    })
}

fn launch_of_files(env_file: &str, config_file: &str) -> Result<ServerLaunch, String> {
    let mut start = ServerLaunch::default();
    if !env_file.is_empty() {
        start.variables = assignments(&tail(Path::new(env_file))?, '=');
    }
    if !config_file.is_empty() {
        start.arguments.push(format!("--config-file={config_file}"));
    }
    Ok(start)
}

/// The lines of the form `name=value` or `name: value`, without quotes.
fn assignments(text: &str, separator: char) -> Vec<(String, String)> {
    let pairs = text.lines().filter_map(|line| line.split_once(separator));
    let pairs = pairs.map(|(name, value)| {
        let (name, value) = (name.trim().trim_start_matches("export "), value.trim());
        let unquoted = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
        let value = unquoted('"').or_else(|| unquoted('\'')).unwrap_or(value);
        (name.to_owned(), value.to_owned())
    });
    pairs.collect()
}

/// Tells the redactor the secrets among a server's variables, flags and configuration file.
fn collect_secrets(start: &ServerLaunch, redactor: &mut Redactor) {
    let mut pairs = start.variables.clone();
    let mut words = start.arguments.iter().peekable();
    while let Some(word) = words.next() {
        let next = words.peek().filter(|next| !next.starts_with("--"));
        let separate = (word.as_str(), next.map_or("", |next| next.as_str()));
        let (name, value) = word.split_once('=').unwrap_or(separate);
        if name.starts_with('-') {
            pairs.push((name.to_owned(), value.to_owned()));
        }
    }
    let directory = start.directory.clone().unwrap_or_default();
    for (name, value) in &pairs {
        redactor.add_if_secret(name, value);
        if name == "ETCD_CONFIG_FILE" || name.ends_with("-config-file") {
            let text = tail(&directory.join(value)).unwrap_or_default();
            for (name, value) in assignments(&text, ':') {
                redactor.add_if_secret(&name, &value);
            }
        }
    }
}

/// Runs `--print-config` with the settings of a server process. Any user can start a process of
/// this name, and root may run this command. So this never runs the process's own program, passes
/// on only the server's variables, and keeps `--print-config` on. The settings name files, which
/// are read with the rights of the process's owner.
async fn print_config(args: &SupportBundleArgs, start: &ServerLaunch) -> Result<String, String> {
    let program = server_program::find(&args.server.holdfast).map_err(|error| error.to_string())?;
    let is_setting =
        |(name, _): &&(String, String)| name.starts_with("ETCD_") || name.starts_with("HOLDFAST_");
    let arguments = start.arguments.iter();
    let name = start.program_name.as_deref().unwrap_or("holdfast");
    let mut command = process::command_as(start.owner, &program, name)?;
    command
        // A process without settings does not have those of the systemd unit.
        .args(["--print-config", "--env-file="])
        .args(arguments.filter(|word| !word.contains("print-config")))
        .env_clear()
        .envs(start.variables.iter().filter(is_setting).cloned());
    if let Some(directory) = &start.directory {
        command.current_dir(directory);
    }
    output_of(&mut command).await
}

/// The ends of the named files, or else the journal.
pub(super) async fn logs(args: &SupportBundleArgs) -> Vec<BundleFile> {
    if args.log_file.iter().all(String::is_empty) {
        let journal = journal(args).await;
        let journal = journal.map_err(|reason| format!("{reason}; name a log with --log-file"));
        return vec![("logs/journal.txt".to_owned(), journal)];
    }
    let files = args.log_file.iter().map(Path::new).zip(1..);
    let parts = files.map(|(file, number)| {
        let name = file_name(&file.file_name().unwrap_or_default().to_string_lossy());
        (format!("logs/{number}-{name}"), tail(file))
    });
    parts.collect()
}

async fn journal(args: &SupportBundleArgs) -> Result<String, String> {
    let unit = &args.unit;
    let mut command = Command::new("journalctl");
    command
        .args(["--no-pager", "--quiet", "--utc", "--output=short-iso"])
        .arg(format!("--unit={unit}"))
        .arg(format!("--since=-{}s", args.since.as_secs()))
        .arg(format!("--lines={MAX_JOURNAL_LINES}"));
    match output_of(&mut command).await? {
        text if text.trim().is_empty() => Err(format!(
            "the journal has no lines of the unit {unit} that you may read"
        )),
        text => Ok(text),
    }
}

/// The last lines of a file that fit into the limit.
fn tail(path: &Path) -> Result<String, String> {
    let read = || {
        let metadata = fs::metadata(path)?;
        // A pipe or a device could block forever.
        if !metadata.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        let limit = MAX_FILE_BYTES as u64;
        // The file may have become a pipe since the check.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
        let skipped = metadata.len().saturating_sub(limit);
        file.seek(SeekFrom::Start(skipped))?;
        let mut bytes = Vec::new();
        file.take(limit).read_to_end(&mut bytes)?;
        Ok(whole_lines(&bytes, skipped > 0))
    };
    read().map_err(|error| format!("cannot read {}: {error}", path.display()))
}

/// A line that has lost its beginning is dropped, since the rest of a secret is not recognized.
fn whole_lines(bytes: &[u8], is_truncated: bool) -> String {
    let text = String::from_utf8_lossy(bytes);
    if !is_truncated {
        return text.into_owned();
    }
    let rest = text.split_once('\n').map_or("", |(_, rest)| rest);
    format!("[earlier lines are left out]\n{rest}")
}

/// Runs a program, and returns the end of its output, or its error.
async fn output_of(command: &mut Command) -> Result<String, String> {
    let program = Path::new(command.as_std().get_program()).display();
    let program = program.to_string();
    command.stdin(Stdio::null()).kill_on_drop(true);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let run = async {
        let mut child = command.spawn()?;
        let (Some(mut stdout), Some(stderr)) = (child.stdout.take(), child.stderr.take()) else {
            return Err(io::Error::other("it has no output"));
        };
        let (mut output, mut errors, mut is_truncated) = (Vec::new(), Vec::new(), false);
        let read_output = async {
            while stdout.read_buf(&mut output).await? > 0 {
                if output.len() > MAX_FILE_BYTES {
                    output.drain(..output.len() - MAX_FILE_BYTES / 4 * 3);
                    is_truncated = true;
                }
            }
            Ok(())
        };
        let mut stderr = stderr.take(MAX_ERROR_BYTES);
        tokio::try_join!(read_output, stderr.read_to_end(&mut errors))?;
        Ok((
            child.wait().await?,
            whole_lines(&output, is_truncated),
            errors,
        ))
    };
    match timeout(PROGRAM_TIMEOUT, run).await {
        Ok(Ok((status, output, _))) if status.success() => Ok(output),
        Ok(Ok((status, _, errors))) => {
            let errors = String::from_utf8_lossy(&errors);
            Err(format!("{program} ended with {status}: {}", errors.trim()))
        }
        Ok(Err(error)) => Err(format!("cannot run {program}: {error}")),
        Err(_) => Err(format!("{program} did not end in time")),
    }
}
