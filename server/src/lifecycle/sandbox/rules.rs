//! The paths that a serving member may use.
//!
//! A rule belongs to an inode, not to a name. So a directory must exist before it gets a rule, and
//! a file that may be replaced needs a rule for its directory.

use holdfast_config::{AuditSink, Config, LogOutput, SandboxConfig};
use holdfast_storage::datadir::DataDir;
use rustix::fs::{Access, access};
use std::collections::BTreeSet;
use std::error::Error;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{self, Path, PathBuf};
use std::{env, fs, io};

/// What the server and its libraries read of the system.
const SYSTEM_PATHS: &[&str] = &[
    // Metrics and the number of cores. The inode of /proc/self changes when it leaves the cache.
    "/proc",
    "/sys/devices/system/cpu",
    "/sys/fs/cgroup",
    // Random numbers.
    "/dev/random",
    "/dev/sysgenid",
    "/dev/urandom",
    // Name resolution, for which glibc loads libraries.
    "/etc/gai.conf",
    "/etc/host.conf",
    "/etc/ld.so.cache",
    "/etc/nsswitch.conf",
    "/lib",
    "/lib64",
    "/usr/lib",
    "/usr/lib64",
    // The system's CAs, and the targets of their links.
    "/etc/ca-certificates",
    "/etc/pki/ca-trust",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/tls/certs",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
    "/etc/ssl/certs",
    "/usr/local/share/ca-certificates",
    "/usr/share/ca-certificates",
    "/var/lib/ca-certificates",
];

/// DHCP clients and configuration tools replace these by rename.
const RESOLVER_FILES: [&str; 2] = ["/etc/hosts", "/etc/resolv.conf"];

/// Environment variables that name a file for a library.
const FILE_VARIABLES: [&str; 4] = [
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AZURE_FEDERATED_TOKEN_FILE",
    "SSL_CERT_FILE",
];

/// Directories with the files of many programs, like home directories. An input file in one of them
/// gets a rule only for itself.
const SHARED_DIRECTORIES: &[&str] = &[
    "/", "/dev", "/dev/shm", "/etc", "/home", "/media", "/mnt", "/opt", "/root", "/run", "/srv",
    "/tmp", "/usr", "/var", "/var/lib", "/var/log", "/var/tmp",
];

/// Services create their directories here at each of their starts (`RuntimeDirectory=`).
const RUN_DIRECTORY: &str = "/run";

/// The most symbolic links that are followed, because they can form a loop. Linux has the same
/// limit (path_resolution(7)).
const LINKS_MAX: usize = 40;

/// What is permitted at a path and below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Right {
    Read,
    /// Includes reading and removal.
    Write,
    /// Only the removal of files.
    Remove,
    /// The creation of symbolic links. It is not granted in the member's own directories, where an
    /// attacker's link would widen the rules of the next start.
    Link,
}

/// Everything that the sandbox permits.
#[derive(Default)]
pub(super) struct Rules {
    /// The paths exist, and are canonical.
    pub(super) granted: BTreeSet<(PathBuf, Right)>,
}

impl Rules {
    /// Collects the rules, and creates the member's directories for them.
    pub(super) fn prepare(
        config: &Config,
        sandbox: &SandboxConfig,
        quick_start: Option<&Path>,
    ) -> Result<Rules, Box<dyn Error + Send + Sync>> {
        let is_new = !DataDir::has_member(&config.data_dir);
        // Refuse these starts before anything is created.
        match is_new {
            true => config.check_founding(config.profile)?,
            false => DataDir::check_free(&config.data_dir)?,
        }
        let mut rules = Rules::default();
        for directory in std::iter::once(&config.data_dir).chain(&config.wal_dir) {
            if !rules.permits_writing(directory) {
                if is_new || !directory.is_dir() {
                    DataDir::create_empty(directory)?;
                }
                rules.grant(directory, Right::Write);
            }
        }
        // These may be links to other disks.
        for folder in DataDir::folders(&config.data_dir) {
            rules.grant(&folder, Right::Write);
        }
        rules.grant(&config.data_dir.join("audit"), Right::Write);
        if let Some(directory) = quick_start {
            // Read-only, because administrators source `root.env`, and trust `ca.crt`.
            rules.grant(directory, Right::Read);
        }
        rules.add_configured(&sandbox.readable_paths, Right::Read);
        rules.add_configured(&sandbox.writable_paths, Right::Write);
        for path in sandbox.writable_paths.iter().filter(|path| path.is_dir()) {
            rules.grant(path, Right::Link);
        }
        rules.add_outputs(config);
        rules.add_system();
        for file in input_files(config) {
            if is_in_runtime_directory(&file) {
                rules.grant(Path::new(RUN_DIRECTORY), Right::Read);
            }
            if !rules.add_input(&file) && file.is_file() {
                tracing::warn!(
                    file = %file.display(),
                    "the sandbox will refuse a replacement of this file until a restart: move it to a directory of its own"
                );
            }
        }
        for path in config
            .input_files()
            .iter()
            .map(PathBuf::as_path)
            .chain(quick_start)
        {
            if rules.permits_writing(path) {
                tracing::warn!(
                    path = %path.display(),
                    "the sandbox cannot protect this path from changes: keep it apart from data, logs and backups"
                );
            }
        }
        Ok(rules)
    }

    fn add_configured(&mut self, paths: &[PathBuf], right: Right) {
        for path in paths {
            if let Err(error) = path.metadata() {
                tracing::warn!(%error, "cannot add {} to the sandbox", path.display());
            }
            self.grant(path, right);
        }
    }

    fn add_outputs(&mut self, config: &Config) {
        // The profiles differ only in a default that is in the data directory.
        for sink in &config.for_profile(config.profile).audit_sinks {
            if let AuditSink::File(file) = sink {
                self.add_output_directory(&directory_of(file));
            }
        }
        // The log files are open already, so only their rotation needs a rule.
        for output in &config.log.outputs {
            if let (LogOutput::File(file), Some(_)) = (output, &config.log.rotation) {
                self.add_output_directory(&directory_of(file));
            }
        }
        if let Some(backup) = &config.backup
            && let Some(directory) = backup.url.strip_prefix("file://")
        {
            self.add_output_directory(Path::new(directory));
        }
        // The sockets are bound already. If shutdown cannot remove one, the next start does.
        let urls = config
            .listen_client_urls
            .iter()
            .chain(&config.listen_client_http_urls)
            .chain(&config.listen_metrics_urls);
        for socket in urls.filter_map(|url| url.socket_path()) {
            self.grant_unless_shared(&directory_of(socket), Right::Remove);
        }
    }

    fn add_output_directory(&mut self, directory: &Path) {
        // A new data directory must stay empty until it is opened.
        if self.permits_writing(directory) {
            return;
        }
        let created = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory);
        if let Err(error) = created {
            tracing::warn!(%error, "cannot add {} to the sandbox", directory.display());
            return;
        }
        if is_shared(&existing_ancestor(directory)) {
            tracing::warn!(
                "the sandbox permits writing to all of {}: give logs and backups a directory of their own",
                directory.display()
            );
        }
        self.grant(directory, Right::Write);
    }

    fn add_system(&mut self) {
        for path in SYSTEM_PATHS {
            self.grant(Path::new(path), Right::Read);
        }
        for directory in env::split_paths(&env::var_os("SSL_CERT_DIR").unwrap_or_default()) {
            self.grant(&directory, Right::Read);
        }
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        for file in RESOLVER_FILES {
            // In a container they are mount points, which cannot be replaced. Elsewhere, a rule for
            // the file alone would one day cut the member off from its peers.
            let is_mounted = mounts
                .lines()
                .any(|line| line.split(' ').nth(4) == Some(file));
            if !self.add_input(Path::new(file)) && !is_mounted {
                self.grant(Path::new("/etc"), Right::Read);
            }
            // A dangling link: the resolver's service has not created its file in /run yet.
            if Path::new(file).is_symlink() && !Path::new(file).exists() {
                self.grant(Path::new(RUN_DIRECTORY), Right::Read);
            }
        }
    }

    /// Permits reading a file, which need not exist yet. Returns whether it may be replaced.
    fn add_input(&mut self, file: &Path) -> bool {
        // Also permit the directory of each link on the way. Kubernetes updates a volume by
        // pointing a link to a new directory beside it.
        let mut pending: Vec<PathBuf> = path::absolute(file).into_iter().collect();
        for _ in 0..LINKS_MAX {
            let Some(next) = pending.pop() else { break };
            for link in next.ancestors() {
                if let Ok(target) = fs::read_link(link) {
                    let directory = directory_of(link);
                    self.grant_unless_shared(&directory, Right::Read);
                    pending.push(existing_ancestor(&directory).join(target));
                }
            }
        }
        let target = file.canonicalize().unwrap_or_else(|_| file.to_owned());
        let directory = directory_of(&target);
        self.grant_unless_shared(&directory, Right::Read);
        if !target.is_dir() {
            self.grant(&target, Right::Read);
        }
        self.permits_reading(&directory)
    }

    fn grant_unless_shared(&mut self, directory: &Path, right: Right) {
        let directory = existing_ancestor(directory);
        if !is_shared(&directory) {
            self.grant(&directory, right);
        }
    }

    /// Ignores a path that does not exist.
    fn grant(&mut self, path: &Path, right: Right) {
        if let Ok(path) = path.canonicalize() {
            self.granted.insert((path, right));
        }
    }

    pub(super) fn permits_reading(&self, path: &Path) -> bool {
        self.permits(path, Right::Read) || self.permits_writing(path)
    }

    fn permits_writing(&self, path: &Path) -> bool {
        self.permits(path, Right::Write)
    }

    fn permits(&self, path: &Path, wanted: Right) -> bool {
        let path = existing_ancestor(path);
        self.granted
            .iter()
            .any(|(ancestor, right)| *right == wanted && path.starts_with(ancestor))
    }
}

fn input_files(config: &Config) -> impl Iterator<Item = PathBuf> {
    let of_libraries = FILE_VARIABLES.into_iter().filter_map(env::var_os);
    of_libraries.map(PathBuf::from).chain(config.input_files())
}

/// A file that the member needs and its user may read, but that the sandbox refuses, because its
/// directory is newer than the rules. Landlock does not restrict access(2).
pub(super) fn refused_input(config: &Config) -> Option<PathBuf> {
    let mut files = input_files(config).chain(RESOLVER_FILES.map(PathBuf::from));
    files.find(|file| {
        // Opening a pipe could block.
        file.is_file()
            && access(file, Access::READ_OK).is_ok()
            && fs::File::open(file)
                .is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    })
}

/// Whether a file is in a directory that its service may create anew. Mounts below
/// [`RUN_DIRECTORY`] do not count: systemd's credentials and the volumes of a pod stay in place.
fn is_in_runtime_directory(file: &Path) -> bool {
    let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
    let existing = existing_ancestor(file);
    existing.starts_with(RUN_DIRECTORY) && device(&existing) == device(Path::new(RUN_DIRECTORY))
}

fn directory_of(file: &Path) -> PathBuf {
    let mut directory = path::absolute(file).unwrap_or_default();
    directory.pop();
    directory
}

/// The canonical form of `path`, or of its nearest ancestor that exists.
fn existing_ancestor(path: &Path) -> PathBuf {
    let absolute = path::absolute(path).unwrap_or_default();
    let found = absolute
        .ancestors()
        .find_map(|part| part.canonicalize().ok());
    found.unwrap_or_default()
}

/// Whether the canonical path `directory` is one of [`SHARED_DIRECTORIES`] or a home directory.
fn is_shared(directory: &Path) -> bool {
    let is_same = |other: &Path| other.canonicalize().is_ok_and(|other| other == directory);
    SHARED_DIRECTORIES
        .iter()
        .any(|shared| is_same(Path::new(shared)))
        || directory.parent() == Some(Path::new("/home"))
        || env::var_os("HOME").is_some_and(|home| is_same(Path::new(&home)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_file_in_a_shared_directory_does_not_open_that_directory() {
        let file = tempfile::NamedTempFile::new_in("/tmp").unwrap();
        let mut rules = Rules::default();
        assert!(!rules.add_input(file.path()));
        assert!(!rules.add_input(Path::new("/no/such/file")));
        assert!(rules.permits_reading(file.path()));
        assert_eq!(rules.granted.len(), 1);
    }

    #[test]
    fn links_and_missing_files_open_only_their_own_directories() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        for name in ["live", "archive", "agent"] {
            fs::create_dir(at(name)).unwrap();
        }
        fs::write(at("archive/1.pem"), "").unwrap();
        symlink("../archive/1.pem", at("live/cert.pem")).unwrap();
        symlink("loop", at("live/loop")).unwrap();
        let mut rules = Rules::default();
        for name in ["live/cert.pem", "live/loop", "agent/later/token"] {
            assert!(rules.add_input(&at(name)), "{name}");
        }
        assert!(rules.permits_reading(&at("archive/2.pem")));
        assert!(!rules.permits_writing(&at("archive/2.pem")));
        assert!(!rules.permits_reading(folder.path()));
    }
}
