//! Options of a test server.

use crate::is_reference;
use std::path::{Path, PathBuf};

/// The key of [`encryption_key_flag`], in hexadecimal digits.
pub const ROOT_KEY: &str = "7081a7d138cc3cc3cb6cd5110b4e1708d06e74a2fbf67318092f4ca32b3bec15";

/// The profile of a server, and the tenant that the clients of a test reach.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Setup {
    #[default]
    Tenant,
    Platform,
    Etcd,
}

/// Settings in addition to the flags that every test server gets.
#[derive(Clone, Default)]
pub struct ServerOptions {
    pub(crate) setup: Setup,
    pub(crate) without_users: bool,
    pub(crate) is_neighbour_idle: bool,
    pub(crate) is_unencrypted: bool,
    pub(crate) arguments: Vec<String>,
    pub(crate) environment: Vec<(String, String)>,
    pub(crate) binary: Option<PathBuf>,
    pub(crate) data: Option<PathBuf>,
}

pub(crate) fn backup_key_flag(folder: &Path) -> String {
    let file = holdfast_certs::backup_key_in(folder).unwrap();
    format!("--backup-key-file={}", file.display())
}

/// The flag for the root key, whose file is created in `folder`. All test servers have the same
/// key, so that each can open copied and restored data directories.
pub fn encryption_key_flag(folder: &Path) -> String {
    let path = folder.join(holdfast_certs::ENCRYPTION_KEY_FILE);
    if !path.exists() {
        let file = tempfile::NamedTempFile::new_in(folder).unwrap();
        std::fs::write(&file, format!("{ROOT_KEY}\n")).unwrap();
        file.persist(&path).unwrap();
    }
    format!("--encryption-key={}", path.display())
}

impl ServerOptions {
    /// The flag for the root key, unless the test gives its own or wants none.
    pub(crate) fn encryption_key(&self, folder: &Path) -> Option<String> {
        let (mut flags, mut variables) = (self.arguments.iter(), self.environment.iter());
        let has_own = flags.any(|flag| flag.starts_with("--encryption-key"))
            || variables.any(|(name, _)| name == "HOLDFAST_ENCRYPTION_KEY");
        (!has_own && !self.is_unencrypted && !is_reference()).then(|| encryption_key_flag(folder))
    }

    /// Like [`Self::encryption_key`], for a start in the directory `data`. A member that a test has
    /// restored without a key gets none, because it would refuse to start.
    pub(crate) fn encryption_key_for(&self, data: &Path, folder: &Path) -> Option<String> {
        let has = |name: &str| data.join(name).exists();
        let is_unencrypted = has("identity") && !has("keyring") && !has("keyring-copy");
        self.encryption_key(folder).filter(|_| !is_unencrypted)
    }

    /// The flag for a backup key in `folder`, unless the test configures backups or the binary.
    pub(crate) fn backup_key(&self, folder: &Path) -> Option<String> {
        let has_own = self
            .arguments
            .iter()
            .any(|flag| flag.starts_with("--backup-"));
        (!has_own && self.binary.is_none()).then(|| backup_key_flag(folder))
    }

    /// Profile `strict` with mTLS. Clients are `root` of the tenant `inside`, beside a neighbour.
    pub fn new() -> Self {
        Self::default()
    }

    /// Like [`Self::new`], but clients are `root` of the tenant `default`, which runs the platform.
    pub fn platform() -> Self {
        Self {
            setup: Setup::Platform,
            ..Self::default()
        }
    }

    /// Started under the name `etcd`: that profile, plaintext and no users, unless flags change it.
    pub fn etcd() -> Self {
        Self {
            setup: Setup::Etcd,
            ..Self::default()
        }
    }

    /// Makes the tenant like a new etcd: authentication is off, and certificates name no user.
    pub fn without_users(mut self) -> Self {
        self.without_users = true;
        self
    }

    /// The harness sends no background requests to the tenant `neighbour`. For tests that count
    /// writes or log entries.
    pub fn idle_neighbour(mut self) -> Self {
        self.is_neighbour_idle = true;
        self
    }

    /// No encryption at rest. A search for plaintext in encrypted files would prove nothing.
    pub fn unencrypted(mut self) -> Self {
        self.is_unencrypted = true;
        self
    }

    /// Adds an argument, such as `--max-txn-ops=3`.
    pub fn flag(mut self, argument: impl Into<String>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Adds an environment variable.
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Uses another binary than the one under test, unencrypted in the set-up of [`Self::etcd`].
    pub fn binary(self, path: PathBuf) -> Self {
        self.holdfast_binary(path).unencrypted()
    }

    /// Like [`Self::binary`], but with encryption. For another build of Holdfast, or a script that
    /// starts one.
    pub fn holdfast_binary(mut self, path: PathBuf) -> Self {
        self.setup = Setup::Etcd;
        self.binary = Some(path);
        self
    }

    /// Uses an existing data directory, which is not deleted.
    pub fn data(mut self, path: PathBuf) -> Self {
        self.data = Some(path);
        self
    }
}
