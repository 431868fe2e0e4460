//! The quick start: a development CA with its certificates, and example commands to try the server.

use holdfast_certs::{
    BACKUP_KEY_FILE, DevCertificates, ENCRYPTION_KEY_FILE, IssueError, key_in, require_for_data,
};
use holdfast_config::{Config, KeySource};
use holdfast_runtime::terminal::{shell, wrap};
use holdfast_storage::datadir::DataDir;
use holdfast_storage::keyring::KEYRING_FILES;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{self, Path, PathBuf};
use std::{env, fs, io};

/// The folder for the keys. It is beside the data directory, so that a copy of the data has no key.
const KEY_DIR: &str = "holdfast-keys";
const CTL_PROGRAM: &str = "holdfastctl";
/// Files with the variables for root, and for users who log in with a password.
const ROOT_FILE: &str = "root.env";
const LOGIN_FILE: &str = "login.env";

/// Everything that the server needs to start without configuration.
#[derive(Debug)]
pub(crate) struct QuickStart {
    pub(crate) certificates: DevCertificates,
    pub(crate) directory: PathBuf,
    /// `None` if the user has given a root key.
    encryption_key: Option<PathBuf>,
    endpoint: String,
    client: CtlLocation,
}

/// Where the user finds `holdfastctl`.
#[derive(Debug)]
enum CtlLocation {
    OnPath,
    /// In this directory, which is not on `PATH`.
    InDirectory(PathBuf),
    /// `cargo run` builds only the server. A build in `workspace` puts the client in `directory`.
    NotBuilt {
        workspace: PathBuf,
        directory: PathBuf,
    },
    Missing,
}

/// Creates both directories, and refuses one that another user has prepared. In a shared directory
/// such as `/tmp`, that user's links would decide where keys are written.
pub(crate) fn claim(data_dir: &Path) -> Result<(), String> {
    for path in [data_dir, Path::new(KEY_DIR)] {
        match fs::DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(format!("cannot create {}: {error}", path.display()));
            }
            _ => {}
        }
        let link_and_target = [fs::symlink_metadata(path), fs::metadata(path)];
        if let Some(foreign) = link_and_target.iter().flatten().find(|m| !is_trusted(m)) {
            return Err(format!(
                "{} belongs to user {}: start as that user, or in another directory",
                path.display(),
                foreign.uid()
            ));
        }
    }
    // After a power cut, the data must not exist without its key.
    fs::File::open(".")
        .and_then(|parent| parent.sync_all())
        .map_err(|error| format!("cannot sync the working directory: {error}"))
}

/// Whether a file belongs to this user or to root.
fn is_trusted(file: &fs::Metadata) -> bool {
    [0, rustix::process::geteuid().as_raw()].contains(&file.uid())
}

/// Opens or creates the CA and the keys in [`KEY_DIR`], and sets the keys that `config` lacks.
///
/// # Errors
///
/// The directory or its content cannot be used; see [`DevCertificates::open_or_create`].
pub(crate) fn prepare(config: &mut Config) -> Result<QuickStart, IssueError> {
    let directory = PathBuf::from(KEY_DIR);
    // Data with a keyring needs its existing keys, which must not be created anew.
    let data = Some(config.data_dir.as_path())
        .filter(|data| KEYRING_FILES.iter().any(|name| data.join(name).exists()));
    require_for_data(&directory.join("ca.crt"), data)?;
    let certificates = DevCertificates::open_or_create(&directory)?;
    // Create the backup key in any case, because a later start may need it. But do not use it for a
    // continuous backup, which must not depend on a key that is lost with this machine.
    let backup_key = key_in(&directory, BACKUP_KEY_FILE, data);
    if config.backup_keys.is_empty() && config.backup.is_none() {
        config.backup_keys.push(KeySource::File(backup_key?));
    }
    let mut encryption_key = None;
    // A restore without a key writes an unencrypted directory, which a key would make unusable.
    let is_unencrypted = data.is_none() && DataDir::has_member(&config.data_dir);
    if config.encryption.keys.is_empty() && is_unencrypted {
        tracing::warn!("the data directory has no keyring, so the data is not encrypted");
    } else if config.encryption.keys.is_empty() {
        let file = key_in(&directory, ENCRYPTION_KEY_FILE, data)?;
        config.encryption.keys.push(KeySource::File(file.clone()));
        encryption_key = Some(file);
    }
    let endpoint = config.advertise_client_urls.first();
    Ok(QuickStart {
        certificates,
        directory,
        encryption_key,
        endpoint: endpoint.map(ToString::to_string).unwrap_or_default(),
        client: CtlLocation::find(),
    })
}

impl QuickStart {
    /// Writes the files with the variables. Call it before the sandbox forbids that, and only if
    /// the data directory is free: a second start must not change the port of a running server.
    pub(crate) fn write_variable_files(&self) {
        let files = &self.certificates;
        for (name, cert, key) in [
            (ROOT_FILE, &files.client_cert, &files.client_key),
            (LOGIN_FILE, &files.anyone_cert, &files.anyone_key),
        ] {
            let path = self.directory.join(name);
            let text = self.exports(cert, key, usize::MAX);
            if let Err(error) = fs::write(&path, text) {
                tracing::warn!(%error, "cannot write {}", path.display());
            }
        }
    }

    /// Text for the terminal, with commands to copy, in lines of at most `width` columns.
    pub(crate) fn banner(&self, width: usize) -> String {
        let files = &self.certificates;
        let mut text = wrap(
            &format!(
                "\nHoldfast serves {}, with TLS and authentication on.\n\
                 You are root by certificate. In another terminal:\n\n",
                self.endpoint
            ),
            width,
        );
        text.push_str(&self.client.build_command(width));
        text.push_str(&self.exports(&files.client_cert, &files.client_key, width));
        let (program, other) = match self.client {
            CtlLocation::Missing => ("etcdctl", "holdfastctl (not installed here)"),
            _ => (CTL_PROGRAM, "etcdctl"),
        };
        let directory = self.directory.display();
        let encryption = self
            .encryption_key
            .as_ref()
            .map_or_else(String::new, |file| {
                format!(
                    "The data is encrypted with {}.\n\
                 That key protects the data only if you keep the two apart.\n",
                    file.display()
                )
            });
        let rest = format!(
            "\n  {program} put greeting hello\n  {program} get greeting\n  {program} endpoint status -w table\n\n\
             {other} takes the same commands. In this directory, one line sets the variables:\n\n  \
             . {directory}/{ROOT_FILE}     # for root\n  \
             . {directory}/{LOGIN_FILE}    # for users with a password (--user)\n\n\
             {encryption}\
             This is for trying things out: the CA's key lies beside the certificates.\n\
             Ctrl-C stops the server. The same command starts it again with its data."
        );
        // A wrapped command would not work, so a narrow terminal has to fold these lines itself.
        text.extend(rest.lines().map(|line| match line.starts_with(' ') {
            true => format!("{line}\n"),
            false => wrap(&format!("{line}\n"), width),
        }));
        text
    }

    fn exports(&self, cert: &Path, key: &Path, width: usize) -> String {
        let mut text = String::new();
        if let CtlLocation::InDirectory(directory) | CtlLocation::NotBuilt { directory, .. } =
            &self.client
        {
            let directory = directory.to_string_lossy();
            text = shell::command("  export PATH=", &directory, ":\"$PATH\"", width);
        }
        text.push_str(&shell::export("ETCDCTL_ENDPOINTS", &self.endpoint, width));
        for (name, path) in [
            ("ETCDCTL_CACERT", self.certificates.ca_cert.as_path()),
            ("ETCDCTL_CERT", cert),
            ("ETCDCTL_KEY", key),
        ] {
            let path = path::absolute(path).unwrap_or_else(|_| path.to_owned());
            text.push_str(&shell::export(name, &path.to_string_lossy(), width));
        }
        text
    }
}

impl CtlLocation {
    fn find() -> CtlLocation {
        let path = env::var_os("PATH").unwrap_or_default();
        if env::split_paths(&path).any(|directory| directory.join(CTL_PROGRAM).is_file()) {
            return CtlLocation::OnPath;
        }
        let own = env::current_exe().unwrap_or_default();
        let Some(directory) = own.parent().map(Path::to_owned) else {
            return CtlLocation::Missing;
        };
        // Suggest only a private directory for `PATH`. Otherwise other users could replace any
        // command.
        let is_private = |found: fs::Metadata| is_trusted(&found) && found.mode() & 0o002 == 0;
        if !fs::metadata(&directory).is_ok_and(is_private) {
            return CtlLocation::Missing;
        }
        if directory.join(CTL_PROGRAM).is_file() {
            return CtlLocation::InDirectory(directory);
        }
        // `cargo run` sets these variables for the program that it starts.
        let is_cargo_run =
            env::var("CARGO_PKG_NAME").is_ok_and(|name| name == env!("CARGO_PKG_NAME"));
        let package = env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
        match package.as_deref().and_then(Path::parent) {
            Some(workspace) if is_cargo_run => CtlLocation::NotBuilt {
                workspace: workspace.to_owned(),
                directory,
            },
            _ => CtlLocation::Missing,
        }
    }

    /// The command that builds the client with the server's profile; empty if none is needed.
    fn build_command(&self, width: usize) -> String {
        let CtlLocation::NotBuilt {
            workspace,
            directory,
        } = self
        else {
            return String::new();
        };
        let profile = directory.file_name().unwrap_or_default().to_string_lossy();
        let build = match &*profile {
            "debug" => " && cargo build)".to_owned(),
            "release" => " && cargo build --release)".to_owned(),
            other => format!(" && cargo build --profile {})", shell::word(other)),
        };
        // The toolchain and cargo's settings depend on the working directory.
        shell::command("  (cd ", &workspace.to_string_lossy(), &build, width)
    }
}
