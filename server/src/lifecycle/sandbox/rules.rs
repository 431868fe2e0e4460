//! The paths that a serving member may use.
//!
//! A rule belongs to an inode, not to a name. So a directory must exist before it gets a rule, and
//! a file that may be replaced needs a rule for its directory.

use holdfast_config::{AuditSink, Config, LogOutput, SandboxConfig};
use holdfast_storage::datadir::DataDir;
use std::collections::BTreeSet;
use std::error::Error;
use std::os::unix::fs::DirBuilderExt;
use std::path::{self, Path, PathBuf};
use std::{env, fs};

/// What the server and its libraries read of the system.
const SYSTEM: &[&str] = &[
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
const FILE_VARIABLES: [&str; 3] = [
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "SSL_CERT_FILE",
];

/// Directories with the files of many programs, besides home directories.
const SHARED: &[&str] = &[
    "/", "/dev", "/dev/shm", "/etc", "/home", "/media", "/mnt", "/opt", "/root", "/run", "/srv",
    "/tmp", "/usr", "/var", "/var/lib", "/var/log", "/var/tmp",
];

/// Links can form a loop. Linux follows as many (path_resolution(7)).
const LINKS_MAX: usize = 40;

/// What is permitted at a path and below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Right {
    Read,
    /// Includes reading and removal.
    Write,
    /// Only the removal of files.
    Remove,
    /// The creation of symbolic links. In the member's own directories, an attacker's link would
    /// widen the rules of the next start.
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
        let is_new = !DataDir::is_founded(&config.data_dir);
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
            rules.grant(directory, Right::Write);
        }
        rules.add_given(&sandbox.readable_paths, Right::Read);
        rules.add_given(&sandbox.writable_paths, Right::Write);
        for path in sandbox.writable_paths.iter().filter(|path| path.is_dir()) {
            rules.grant(path, Right::Link);
        }
        rules.add_outputs(config);
        rules.add_system();
        let of_libraries = FILE_VARIABLES.into_iter().filter_map(env::var_os);
        for file in of_libraries.map(PathBuf::from).chain(config.input_files()) {
            if !rules.add_input(&file) && file.is_file() {
                tracing::warn!(
                    file = %file.display(),
                    "the sandbox will refuse a replacement of this file until a restart: move it to a directory of its own"
                );
            }
        }
        Ok(rules)
    }

    fn add_given(&mut self, paths: &[PathBuf], right: Right) {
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
        // The log files are open already.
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
        if is_shared(&existing_part(directory)) {
            tracing::warn!(
                "the sandbox permits writing to all of {}: give logs and backups a directory of their own",
                directory.display()
            );
        }
        self.grant(directory, Right::Write);
    }

    fn add_system(&mut self) {
        for path in SYSTEM {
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
        }
    }

    /// Permits reading a file, which need not exist yet. Returns whether it may be replaced.
    fn add_input(&mut self, file: &Path) -> bool {
        // Kubernetes swaps a link for one to a new directory beside it.
        let mut pending: Vec<PathBuf> = path::absolute(file).into_iter().collect();
        for _ in 0..LINKS_MAX {
            let Some(next) = pending.pop() else { break };
            for link in next.ancestors() {
                if let Ok(target) = fs::read_link(link) {
                    let directory = directory_of(link);
                    self.grant_unless_shared(&directory, Right::Read);
                    pending.push(existing_part(&directory).join(target));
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
        let directory = existing_part(directory);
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
        let path = existing_part(path);
        self.granted
            .iter()
            .any(|(above, right)| *right == wanted && path.starts_with(above))
    }
}

fn directory_of(file: &Path) -> PathBuf {
    let mut directory = path::absolute(file).unwrap_or_default();
    directory.pop();
    directory
}

/// The canonical form of `path`, or of its nearest ancestor that exists.
fn existing_part(path: &Path) -> PathBuf {
    let whole = path::absolute(path).unwrap_or_default();
    let found = whole.ancestors().find_map(|part| part.canonicalize().ok());
    found.unwrap_or_default()
}

/// `directory` is canonical.
fn is_shared(directory: &Path) -> bool {
    let is_it = |other: &Path| other.canonicalize().is_ok_and(|other| other == directory);
    SHARED.iter().any(|shared| is_it(Path::new(shared)))
        || directory.parent() == Some(Path::new("/home"))
        || env::var_os("HOME").is_some_and(|home| is_it(Path::new(&home)))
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
