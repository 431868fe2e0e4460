//! The directory of a migration, with what `migrate start` leaves for later commands.
//!
//! This state is not stored in the target. A hostile target could otherwise name another source,
//! and the administrator's credentials would then copy that source to it.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use holdfast_proto::admin::{ImportPhase, ImportStatusResponse};

use super::{failed, keys::KeyMap, users::ImportedNames};
use crate::{
    Exit, Failure,
    cli::{Globals, MigrateArgs},
};

/// The flags that are saved. `from-user` is saved without its password.
const FLAGS: [&str; 7] = [
    "from",
    "from-cacert",
    "from-cert",
    "from-key",
    "from-user",
    "strip-prefix",
    "dest-prefix",
];
const STATE_FILE: &str = "state";
const SNAPSHOT_FILE: &str = "snapshot.db";

/// The values of [`FLAGS`] on the command line, in the same order.
fn given_flags(args: &MigrateArgs) -> [Option<String>; FLAGS.len()] {
    [
        (!args.from.is_empty()).then(|| args.from.join(",")),
        args.from_cacert.clone(),
        args.from_cert.clone(),
        args.from_key.clone(),
        args.from_user.clone(),
        args.strip_prefix.clone(),
        args.dest_prefix.clone(),
    ]
}

pub(super) struct MigrationState {
    directory: PathBuf,
    flags: BTreeMap<&'static str, String>,
    pub(super) imported: ImportedNames,
    /// The source's auth revision at which users and roles were copied; 0 until the copy is
    /// complete.
    pub(super) auth_revision: u64,
    /// How the target identifies the source. Empty if there was no state.
    pub(super) source_id: String,
}

impl MigrationState {
    /// Reads the state of the target's import, if there is one.
    /// Flags on the command line replace remembered ones.
    pub(super) fn load(
        args: &MigrateArgs,
        target: &ImportStatusResponse,
    ) -> Result<MigrationState, Failure> {
        let tenant = &target.tenant;
        let directory = match args.state_dir.as_str() {
            // The name comes from the server.
            "" => format!(
                "holdfast-migrate-{}",
                tenant.replace(|c: char| !c.is_ascii_alphanumeric(), "-")
            ),
            named => named.to_owned(),
        };
        let mut state = MigrationState {
            directory: directory.into(),
            flags: BTreeMap::new(),
            imported: ImportedNames::default(),
            auth_revision: 0,
            source_id: String::new(),
        };
        // A state without an import is of an earlier attempt, perhaps with another source or prefix.
        if target.phase() != ImportPhase::None {
            state.read().map_err(|error| state.failed(&error))?;
        }
        if !state.source_id.is_empty() && state.source_id != target.source {
            let text = "it is the state of another migration; name the right one with --state-dir";
            return Err(state.failed(&io::Error::other(text)));
        }
        for (name, value) in FLAGS.into_iter().zip(given_flags(args)) {
            let Some(value) = value else { continue };
            let value = match (name, value) {
                ("from-cacert" | "from-cert" | "from-key", path) => {
                    let path = std::path::absolute(path)
                        .map_err(|error| failed(format!("--{name}: {error}")))?;
                    path.to_string_lossy().into_owned()
                }
                (_, value) => value,
            };
            state.flags.insert(name, value);
        }
        if state.flag("from").is_empty() {
            let directory = state.directory.display();
            let text = format!(
                "name the source with --from, or run this where `migrate start` has created {directory}"
            );
            return Err(Failure::new(Exit::BadArguments, text));
        }
        Ok(state)
    }

    fn flag(&self, name: &str) -> &str {
        self.flags.get(name).map_or("", String::as_str)
    }

    /// How to connect to the source. The credentials of the target are never sent there.
    pub(super) fn source(&self, target: &Globals) -> Globals {
        let [ca, cert, key] = ["from-cacert", "from-cert", "from-key"].map(|name| self.flag(name));
        target.for_other_cluster(self.flag("from"), [ca, cert, key], self.flag("from-user"))
    }

    pub(super) fn key_map(&self) -> KeyMap {
        KeyMap {
            source_prefix: self.flag("strip-prefix").to_owned(),
            target_prefix: self.flag("dest-prefix").to_owned(),
        }
    }

    pub(super) fn snapshot_path(&self) -> PathBuf {
        self.directory.join(SNAPSHOT_FILE)
    }

    pub(super) fn remove_snapshot(&self) -> Result<(), Failure> {
        self.remove_files(|name| name.starts_with(SNAPSHOT_FILE))
    }

    /// Removes the files of the migration, and the directory if nothing else is in it.
    pub(super) fn remove(&self) -> Result<(), Failure> {
        self.remove_files(|name| name.starts_with(SNAPSHOT_FILE) || name.starts_with(STATE_FILE))?;
        let _ = fs::remove_dir(&self.directory);
        Ok(())
    }

    fn remove_files(&self, is_removed: impl Fn(&str) -> bool) -> Result<(), Failure> {
        for entry in self.directory.read_dir().into_iter().flatten().flatten() {
            if entry.file_name().to_str().is_some_and(&is_removed) {
                fs::remove_file(entry.path()).map_err(|error| self.failed(&error))?;
            }
        }
        Ok(())
    }

    /// Writes lines of a name and a value in base64, because prefixes and names may have any text.
    pub(super) fn save(&self) -> Result<(), Failure> {
        let revision = self.auth_revision.to_string();
        let flags = self.flags.iter().map(|(name, value)| match *name {
            "from-user" => (*name, value.split(':').next().unwrap_or_default()),
            _ => (*name, value.as_str()),
        });
        let users = self
            .imported
            .users
            .iter()
            .map(|name| ("user", name.as_str()));
        let roles = self
            .imported
            .roles
            .iter()
            .map(|name| ("role", name.as_str()));
        let all = flags
            .chain(users)
            .chain(roles)
            .chain([("auth-revision", &*revision), ("source", &self.source_id)]);
        let lines = all.map(|(name, value)| format!("{name} {}\n", STANDARD.encode(value)));
        self.write(&lines.collect::<String>())
            .map_err(|error| self.failed(&error))
    }

    fn write(&self, text: &str) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)?;
        check_private(&self.directory)?;
        let path = self.directory.join(STATE_FILE);
        let temporary = path.with_added_extension(std::process::id().to_string());
        holdfast_runtime::files::replace(&path, &temporary, text.as_bytes(), 0o600)
    }

    fn read(&mut self) -> io::Result<()> {
        let read = check_private(&self.directory)
            .and_then(|()| fs::read_to_string(self.directory.join(STATE_FILE)));
        let text = match read {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            read => read?,
        };
        let damaged = || io::Error::other(format!("the file {STATE_FILE} is damaged"));
        for line in text.lines() {
            let (name, value) = line.split_once(' ').ok_or_else(damaged)?;
            let value = STANDARD
                .decode(value)
                .ok()
                .and_then(|value| String::from_utf8(value).ok());
            let value = value.ok_or_else(damaged)?;
            match name {
                "user" => drop(self.imported.users.insert(value)),
                "role" => drop(self.imported.roles.insert(value)),
                "source" => self.source_id = value,
                "auth-revision" => self.auth_revision = value.parse().map_err(|_| damaged())?,
                _ => {
                    let flag = FLAGS.into_iter().find(|flag| *flag == name);
                    self.flags.insert(flag.ok_or_else(damaged)?, value);
                }
            }
        }
        Ok(())
    }

    fn failed(&self, error: &io::Error) -> Failure {
        failed(format!("{}: {error}", self.directory.display()))
    }
}

/// Fails if another user can write to the directory, because that user could choose the source.
fn check_private(directory: &Path) -> io::Result<()> {
    let found = fs::metadata(directory)?;
    match found.uid() == rustix::process::geteuid().as_raw() && found.mode() & 0o022 == 0 {
        true => Ok(()),
        false => Err(io::Error::other(
            "another user owns the directory or can write to it; name another with --state-dir",
        )),
    }
}
