//! The directory, certificates and programs that all deployments of a run share.

use super::certificates::Certificates;
use crate::{
    error::Result,
    server_process::{Kind, ServerError, end_servers_on_signals, failed},
};
use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};
use std::{
    fs::{self, Permissions},
    io,
    os::unix::{
        fs::{PermissionsExt, chown},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;

/// The user and group `nobody`. Servers run with this id if the benchmark runs as root.
const UNPRIVILEGED_ID: u32 = 65_534;

/// File system type of tmpfs in `statfs(2)`.
const TMPFS_MAGIC: i64 = 0x0102_1994;

/// The release of etcd to which all targets refer.
const ETCD_RELEASE: (u32, u32) = (3, 7);

/// A server's binary.
#[derive(Clone)]
pub(crate) struct Program {
    pub(crate) kind: Kind,
    /// A line of the output of `--version`.
    pub(crate) version: String,
    /// The path from the command line.
    pub(super) original: PathBuf,
    /// A path that the server's user can run.
    path: PathBuf,
}

impl Program {
    fn install(kind: Kind, original: &Path, directory: &Path) -> Result<Self> {
        let mut program = Self {
            kind,
            version: String::new(),
            original: original.to_owned(),
            path: original.to_owned(),
        };
        let mut context = format!("run {}", original.display());
        if geteuid().is_root() {
            // The binary may be in a directory that only root can enter.
            program.path = directory.join(kind.name());
            link_or_copy(original, &program.path)
                .map_err(failed(format!("copy {}", original.display())))?;
            context = format!(
                "run {} as user {UNPRIVILEGED_ID} (all users must be able to enter --dir; try /var/tmp)",
                program.path.display()
            );
        }
        let output = program.command().arg("--version").output();
        let output = output.map_err(failed(context))?;
        let text = String::from_utf8_lossy(&output.stdout);
        // Holdfast's first line has the version of etcd with which it is compatible.
        let own = text.lines().find(|line| line.starts_with("Holdfast"));
        program.version = own.or(text.lines().next()).unwrap_or("unknown").to_owned();
        Ok(program)
    }

    /// A command that runs the program without privileges.
    pub(super) fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        if geteuid().is_root() {
            command.uid(UNPRIVILEGED_ID).gid(UNPRIVILEGED_ID);
        }
        command
    }

    /// Whether this is an etcd from before the release `(major, minor)`.
    pub(crate) fn is_etcd_before(&self, release: (u32, u32)) -> bool {
        let number = self.version.rsplit(' ').next().unwrap_or_default();
        let mut parts = number.split('.').map_while(|part| part.parse::<u32>().ok());
        self.kind == Kind::Etcd && parts.next().zip(parts.next()) < Some(release)
    }
}

/// A directory for data, certificates and programs. It is deleted on drop, and on a signal.
pub(crate) struct Scratch {
    /// In the order of the argument of [`Self::open`].
    pub(crate) programs: Vec<Program>,
    pub(super) directory: TempDir,
    pub(super) certificates: Certificates,
}

impl Scratch {
    /// Creates the directory, and prints the conditions of the run.
    pub(crate) fn open(parent: &Path, servers: &[(Kind, PathBuf)]) -> Result<Self> {
        raise_file_limit();
        fs::create_dir_all(parent).map_err(failed(format!("create {}", parent.display())))?;
        let directory = temporary_directory(parent)?;
        end_servers_on_signals(directory.path())?;
        let mut programs = Vec::new();
        for (kind, binary) in servers {
            let program = Program::install(*kind, binary, directory.path())?;
            println!("{:<10} {}", kind.name(), program.version);
            if program.is_etcd_before(ETCD_RELEASE) {
                let (major, minor) = ETCD_RELEASE;
                println!(
                    "WARNING: the targets refer to etcd {major}.{minor}, and this one is older."
                );
            }
            programs.push(program);
        }
        let processors = std::thread::available_parallelism().map_or(0, usize::from);
        println!("{processors} processors shared by clients and members, all on loopback");
        println!("mTLS, users, no privileges; Holdfast: profile strict, audit log, in a tenant");
        let scratch = Self {
            programs,
            certificates: Certificates::make(&directory.path().join("certs"))?,
            directory,
        };
        if scratch.is_in_memory() {
            println!(
                "WARNING: {} is in memory, where a sync costs nothing. THE FIGURES ARE NOT VALID. \
                 Set --dir to a directory on a disk.",
                parent.display()
            );
        }
        Ok(scratch)
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        rustix::fs::statfs(self.directory.path()).is_ok_and(|found| found.f_type == TMPFS_MAGIC)
    }
}

/// Creates a directory that the servers can enter, whatever the umask is.
pub(super) fn temporary_directory(parent: &Path) -> Result<TempDir, ServerError> {
    let create = || {
        let directory = TempDir::with_prefix_in("bench-", parent)?;
        make_public(directory.path())?;
        Ok(directory)
    };
    create().map_err(failed(format!(
        "create a directory in {}",
        parent.display()
    )))
}

/// Lets all users enter a directory or run a program.
pub(super) fn make_public(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

/// Makes the servers' user the owner of a file or directory.
pub(super) fn chown_to_server(path: &Path) -> io::Result<()> {
    if geteuid().is_root() {
        chown(path, Some(UNPRIVILEGED_ID), Some(UNPRIVILEGED_ID))?;
    }
    Ok(())
}

/// Prefers a link, because writing a copy to disk would delay the first measurement.
fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    let from = from.canonicalize()?;
    let is_public = from.metadata()?.permissions().mode() & 0o005 == 0o005;
    if is_public && fs::hard_link(&from, to).is_ok() {
        return Ok(());
    }
    fs::copy(from, to)?;
    make_public(to)
}

/// Some loads open thousands of connections, and many systems allow only 1,024 files at first.
fn raise_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let limit = Rlimit {
        current: maximum,
        maximum,
    };
    // With fewer connections than the limit, this is not needed.
    let _ = setrlimit(Resource::Nofile, limit);
}
