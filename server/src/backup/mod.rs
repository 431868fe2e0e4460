//! `holdfast snapshot status|verify|restore`: inspects a backup, or creates a data directory from
//! it. `holdfastctl snapshot` starts this program for the same commands.

mod continuous;
mod directory;
mod downloads;
mod owner;
mod recover;
mod restore;

pub(crate) use continuous::{open_archive, start_uploads};
pub(crate) use recover::run as run_on_archive;

use holdfast_archive::ArchiveError;
use holdfast_backup::{
    Backup, BackupError, BumpError, Contents, Format, HashCheck, Progress, with_progress,
};
use holdfast_config::{Config, ConfigError, Outcome};
use holdfast_storage::TenantId;
use holdfast_storage::backend::{OpenError, PersistError};
use holdfast_storage::datadir::{DataDirError, IdentityError};
use holdfast_storage::log::LogError;
use holdfast_storage::snapshot::InstallError;
use holdfast_tenant::RestoreError;
use restore::{Restored, Rows};
use std::path::{Path, PathBuf};

/// Why `holdfast snapshot` or `holdfast backup` failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error(
        "usage: holdfast snapshot status|verify|restore FILE [flags]; see `holdfastctl snapshot --help`"
    )]
    Usage,
    #[error("usage: holdfast backup list|verify|restore [flags]; see `holdfastctl backup --help`")]
    ArchiveUsage,
    #[error("{0}")]
    Flag(&'static str),
    #[error(transparent)]
    Bump(#[from] BumpError),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(
        "tenant {name}: {source}. Try an earlier state with --at, or leave the tenant out with --exclude"
    )]
    Tenant { name: String, source: ArchiveError },
    #[error("tenant {0} has no backup, or none from that time: see `holdfastctl backup list`")]
    NoBackup(String),
    #[error("the backups are incomplete:\n{0}")]
    Incomplete(String),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: BackupError },
    #[error("{} has a member's data: restore into another directory, or move it away", path.display())]
    Founded { path: PathBuf },
    #[error("{} has the raft log of another member: remove it, or move it away", path.display())]
    OldLog { path: PathBuf },
    #[error(
        "root does not restore into {}, because {} belongs to another user: create the directory and give it to the server's user, or run this as that user",
        path.display(), part.display()
    )]
    ForeignPath { path: PathBuf, part: PathBuf },
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Install(#[from] InstallError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Persist(#[from] PersistError),
    #[error(transparent)]
    Found(#[from] RestoreError),
}

fn failed_at(path: &Path, source: impl Into<BackupError>) -> CommandError {
    CommandError::File {
        path: path.to_owned(),
        source: source.into(),
    }
}

/// The flags of the command itself, and those of the server.
struct Flags {
    hash_check: HashCheck,
    /// By how much the revision is raised; 0 for not at all.
    bump: i64,
    marks_compacted: bool,
    server: Vec<String>,
}

impl Flags {
    fn parse(arguments: &[String]) -> Result<Flags, CommandError> {
        let (mut hash_check, mut server) = (HashCheck::Required, Vec::new());
        let (mut bump, mut marks_compacted) = (0, false);
        for argument in arguments {
            match argument.split_once('=').unwrap_or((argument, "")) {
                ("--skip-hash-check", "") => hash_check = HashCheck::Skipped,
                ("--mark-compacted", "") => marks_compacted = true,
                ("--bump-revision", amount) => {
                    bump = amount.parse().ok().filter(|n| *n > 0).unwrap_or(-1)
                }
                _ => server.push(argument.clone()),
            }
        }
        // The upper limit depends on the backup, whose verification takes long.
        BumpError::check(bump, marks_compacted, 0)?;
        Ok(Flags {
            hash_check,
            bump,
            marks_compacted,
            server,
        })
    }
}

/// The settings of the member to restore, which must have no data yet.
fn member_config(program: &Path, flags: Vec<String>) -> Result<Box<Config>, CommandError> {
    let read = crate::read_settings;
    // Ignore environment variables: they may configure a server that runs on this machine.
    let Outcome::Serve(config) = holdfast_config::load(program, flags, [], read)? else {
        return Err(CommandError::Usage);
    };
    directory::check_target(&config)?;
    Ok(config)
}

/// Runs `holdfast snapshot …` and returns its output.
pub(crate) fn run(program: &Path, arguments: &[String]) -> Result<String, CommandError> {
    let [what, file, flags @ ..] = arguments else {
        return Err(CommandError::Usage);
    };
    let (path, flags) = (Path::new(file), Flags::parse(flags)?);
    let open = |check| {
        let open = |progress: &Progress| Backup::open(path, check, progress);
        with_progress("verifying", open).map_err(|error| failed_at(path, error))
    };
    match what.as_str() {
        "status" if arguments.len() == 2 => Ok(status(&open(HashCheck::IfPresent)?.contents)),
        "verify" if flags.server.is_empty() && flags.bump == 0 => {
            let contents = open(flags.hash_check)?.contents;
            Ok(description(path, &contents) + &notes(&contents))
        }
        "restore" => {
            let config = member_config(program, flags.server)?;
            let mut said = String::new();
            let mut read = |progress: &Progress, rows: &mut Rows| {
                let each = |row| rows.add(TenantId::DEFAULT, row);
                let backup = Backup::open_with_rows(path, flags.hash_check, progress, each);
                let mut contents = backup.map_err(|error| failed_at(path, error))?.contents;
                contents.bump_revision(flags.bump, flags.marks_compacted)?;
                said = notes(&contents);
                Ok(Restored {
                    tenants: vec![(TenantId::DEFAULT, contents)],
                    registry: Vec::new(),
                })
            };
            let restored = directory::in_new_directory(&config, |data_dir, owner| {
                with_progress("restoring", |progress| {
                    restore::restore(&config, data_dir, owner, |rows| read(progress, rows))
                })
            });
            Ok(restored? + &said)
        }
        _ => Err(CommandError::Usage),
    }
}

/// `holdfastctl snapshot status` parses these lines.
fn status(contents: &Contents) -> String {
    format!(
        "hash: {:x}\nrevision: {}\nkeys: {}\nbytes: {}\nversion: {}\n",
        contents.hash, contents.last_revision, contents.keys, contents.bytes, contents.version
    )
}

fn description(path: &Path, contents: &Contents) -> String {
    let records = &contents.records;
    let origin = match contents.format {
        Format::Holdfast => "Holdfast",
        Format::Etcd => "etcd",
        Format::Stream => "an earlier release of Holdfast; etcd cannot read it",
    };
    let compacted = records
        .compacted
        .map(|mark| format!(", compacted at {mark}"));
    format!(
        "{} is intact and can be restored.\n\
         written by: {origin}\nrevision: {}{}\nkeys: {}, with {} stored changes\nleases: {}\n\
         users: {}\nroles: {}\nauthentication: {}\n",
        path.display(),
        records.revision,
        compacted.unwrap_or_default(),
        contents.keys,
        contents.rows,
        records.leases.len(),
        records.auth.users().len(),
        records.auth.roles().len(),
        if records.auth.is_enabled() {
            "on"
        } else {
            "off"
        },
    )
}

fn notes(contents: &Contents) -> String {
    let alarms =
        "An alarm is raised in the backup, and refuses writes until `etcdctl alarm disarm`.";
    let alarms = (!contents.records.alarms.is_empty()).then_some(alarms);
    let notes = contents.notes.iter().map(String::as_str).chain(alarms);
    notes.map(|note| format!("Note: {note}\n")).collect()
}
