//! `holdfast snapshot status|verify|restore`: inspects a backup, or creates a data directory from
//! it. `holdfastctl snapshot` starts this program for the same commands.

mod directory;
mod downloads;
mod error;
mod list;
mod owner;
mod platform;
mod recover;
mod restore;

pub(crate) use recover::run as run_on_archive;

use error::{CommandError, failed_at};
use holdfast_backup_file::{
    Backup, BumpError, Contents, Format, HashCheck, Progress, with_progress,
};
use holdfast_config::{Config, Outcome};
use holdfast_state::{MovePhase, Registry, ServingState, TenantRecord};
use holdfast_storage::TenantId;
use holdfast_storage::level::first_release;
use platform::TenantFlags;
use restore::{Restored, Rows};
use std::path::Path;

/// Unlike an archive, a file has no record of its restores, so cluster id and revisions would repeat.
const SECOND_RESTORE: &str = "To restore the cluster from this file a second time, give a new --initial-cluster-token and a larger --bump-revision.\n";

/// A backup cannot know what has happened after it.
const LATER_MOVES: &str = "Warning: if a tenant has moved to another cluster after this backup, both accept writes for it. Delete it here before clients connect.\n";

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
    let is_expected =
        std::env::var_os("HOLDFAST_ENCRYPTION_KEY").is_some_and(|key| !key.is_empty());
    if is_expected && config.encryption.keys.is_empty() {
        return Err(CommandError::Flag(
            "a restore ignores HOLDFAST_ENCRYPTION_KEY: give --encryption-key, or unset the variable to write plaintext",
        ));
    }
    directory::check_target(&config)?;
    Ok(config)
}

/// Runs `holdfast snapshot …` and returns its output.
pub(crate) fn run(program: &Path, arguments: &[String]) -> Result<String, CommandError> {
    let [what, file, flags @ ..] = arguments else {
        return Err(CommandError::Usage);
    };
    let (path, mut flags) = (Path::new(file), Flags::parse(flags)?);
    let tenants = TenantFlags::parse(&mut flags.server)?;
    let failed = |error| failed_at(path, error);
    let open = |check| {
        let open = |progress: &Progress| Backup::open(path, check, progress);
        with_progress("verifying", open).map_err(failed)
    };
    let is_for_member = !flags.server.is_empty() || flags.bump != 0;
    match (what.as_str(), &tenants.output) {
        ("status", None) if arguments.len() == 2 => {
            let backup = open(HashCheck::IfPresent)?;
            let others = backup
                .platform()
                .map_err(failed)?
                .as_ref()
                .map(platform::status);
            Ok(status(&backup.contents) + &others.unwrap_or_default())
        }
        ("verify", None) if !is_for_member => {
            let backup = open(flags.hash_check)?;
            let read = |progress: &Progress| tenants.read(&backup, progress, |_, _| Ok(()));
            let others = with_progress("decrypting", read).map_err(failed)?;
            Ok(description(path, &backup.contents) + &notes(&backup.contents) + &others.report)
        }
        ("restore", Some(_)) if is_for_member => Err(CommandError::Flag(
            "--output writes a file, so it takes neither a member's flags nor --bump-revision",
        )),
        ("restore", Some(output)) => {
            let backup = open(flags.hash_check)?;
            with_progress("decrypting", |progress| {
                tenants.extract((path, &backup), output, progress)
            })
        }
        ("restore", None) => {
            let config = member_config(program, flags.server.clone())?;
            let mut said = String::new();
            let mut read = |progress: &Progress, rows: &mut Rows| {
                read_all(path, (&flags, &tenants), progress, rows, &mut said)
            };
            let restored = directory::in_new_directory(&config, |directory| {
                with_progress("restoring", |progress| {
                    restore::restore(&config, directory, |rows| read(progress, rows))
                })
            });
            Ok(restored? + &said + SECOND_RESTORE)
        }
        _ => Err(CommandError::Usage),
    }
}

/// Reads `default` and the selected tenants for a restore, and describes them in `said`.
fn read_all(
    path: &Path,
    (flags, tenants): (&Flags, &TenantFlags),
    progress: &Progress,
    rows: &mut Rows,
    said: &mut String,
) -> Result<Restored, CommandError> {
    let failed = |error| failed_at(path, error);
    let each = |row| rows.add(TenantId::DEFAULT, row);
    let backup = Backup::open_with_rows(path, flags.hash_check, progress, each).map_err(failed)?;
    let others = tenants.read(&backup, progress, |id, row| rows.add(id, row));
    let (others, mut contents) = (others.map_err(failed)?, backup.contents);
    *said = notes(&contents) + &others.report;
    said.extend((!others.tenants.is_empty()).then_some(LATER_MOVES));
    contents.bump_revision(flags.bump, flags.marks_compacted)?;
    let mut restored = Restored {
        tenants: vec![(TenantId::DEFAULT, contents)],
        registry: others.registry,
        id: 0,
    };
    for mut other in others.tenants {
        // An import can only continue with the revisions of its source.
        if !matches!(
            other.serving,
            ServingState::Copying | ServingState::Following
        ) {
            other
                .contents
                .bump_revision(flags.bump, flags.marks_compacted)?;
        }
        restored.tenants.push((other.id, other.contents));
        restored.registry.extend(other.other_records);
    }
    if flags.bump > 0 {
        let names = ["default".to_owned()].into_iter().chain(others.names);
        for (name, (_, contents)) in names.zip(&restored.tenants) {
            let revision = contents.records.revision;
            *said += &format!("Tenant {name} continues at revision {revision}.\n");
        }
    }
    Ok(restored)
}

/// `holdfastctl snapshot status` parses these lines.
fn status(contents: &Contents) -> String {
    format!(
        "hash: {:x}\nrevision: {}\nkeys: {}\nbytes: {}\nversion: {}\n",
        contents.hash, contents.last_revision, contents.keys, contents.bytes, contents.version
    )
}

/// A format level with the releases that read it.
fn level_text(level: u32) -> String {
    format!("{level}, for Holdfast {} or later", first_release(level))
}

fn description(path: &Path, contents: &Contents) -> String {
    let records = &contents.records;
    let origin = match contents.format {
        Format::Holdfast => format!(
            "Holdfast\nformat level: {}",
            level_text(contents.origin.level)
        ),
        Format::Etcd => "etcd".to_owned(),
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

/// Why a restored cluster would not serve a tenant, as the end of a sentence; usually empty.
fn absence(record: &TenantRecord) -> &'static str {
    match record.move_phase() {
        Some(phase) if phase.is_sending() => {
            "; in a move, so a restored cluster keeps it fenced until the target answers: see `holdfastctl tenant get`"
        }
        _ if record.is_deleted() => {
            "; deleted, and kept until `holdfastctl tenant undelete` or `tenant delete`"
        }
        _ => "",
    }
}

/// A line for each copy that a move has left, because no backup has those.
fn moved_copies(registry: &Registry) -> String {
    let moved = registry
        .iter()
        .filter(|(_, record)| record.move_phase() == Some(MovePhase::Moved));
    let text = "moved to another cluster; only earlier backups have its keys";
    moved
        .map(|(_, record)| format!("Tenant {}: {text}.\n", record.name))
        .collect()
}

fn notes(contents: &Contents) -> String {
    let alarms =
        "An alarm is raised in the backup, and refuses writes until `etcdctl alarm disarm`.";
    let alarms = (!contents.records.alarms.is_empty()).then_some(alarms);
    let notes = contents.notes.iter().map(String::as_str).chain(alarms);
    notes.map(|note| format!("Note: {note}\n")).collect()
}
