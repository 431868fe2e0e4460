//! `holdfast snapshot status|verify|restore`: inspects a backup, or creates a data directory from
//! it. `holdfastctl snapshot` starts this program for the same commands.

mod directory;
mod downloads;
mod error;
mod list;
mod lost_site;
mod member;
mod owner;
mod platform;
mod recover;
mod restore;
mod restore_time;
mod timeline;

pub(crate) use lost_site::run as restore_into;
pub(crate) use recover::{list_archive, restore_archive, stream_tenant, verify_archive};

use error::{CommandError, failed_at};
use holdfast_backup::file::{
    Backup, BumpError, Contents, Format, HashCheck, Progress, SnapshotSummary, with_progress,
};
use holdfast_config::offline::{RestoreArgs, RevisionBump, SnapshotAction, SnapshotArgs};
use holdfast_state::{MovePhase, Registry, ServingState, TenantRecord, issuers_without_uid};
use holdfast_storage::TenantId;
use holdfast_storage::level::{LevelError, first_release};
use platform::TenantFlags;
use restore::{RestoredCluster, RowSender};
use restore_time::RestoreTime;
use std::path::Path;

/// Without a [`RestoreTime`], cluster id and revisions would repeat.
const SECOND_RESTORE_ADVICE: &str = "To restore the cluster from this file a second time, give a new --initial-cluster-token and a larger --bump-revision.\n";

/// A backup cannot know what has happened after it.
const LATER_MOVES_WARNING: &str = "Warning: if a tenant has moved to another cluster after this backup, both accept writes for it. Delete it here before clients connect.\n";

/// Runs `holdfast snapshot …` and returns its output.
pub(crate) fn run(program: &Path, action: &SnapshotAction) -> Result<String, CommandError> {
    match action {
        SnapshotAction::Status { file } => status(file),
        SnapshotAction::Verify(args) => verify(args),
        SnapshotAction::Restore(args) => restore_snapshot(program, args),
    }
}

fn hash_check(args: &SnapshotArgs) -> HashCheck {
    match args.skip_hash_check {
        true => HashCheck::Skipped,
        false => HashCheck::Required,
    }
}

/// By how much the revision is raised; 0 for not at all. The upper limit is checked later, because
/// it depends on the backup, whose verification takes long.
fn checked_bump(flags: &RevisionBump) -> Result<i64, BumpError> {
    BumpError::check(flags.bump_revision, flags.mark_compacted, 0).map(|()| flags.bump_revision)
}

fn open(args: &SnapshotArgs) -> Result<Backup, CommandError> {
    let open = |progress: &Progress| Backup::open(&args.file, hash_check(args), progress);
    with_progress("verifying", open).map_err(|error| failed_at(&args.file, error))
}

fn verify(args: &SnapshotArgs) -> Result<String, CommandError> {
    let (tenants, backup) = (TenantFlags::new(args)?, open(args)?);
    let read = |progress: &Progress| tenants.read(&backup, progress, |_, _| Ok(()));
    let others = with_progress("decrypting", read).map_err(|error| failed_at(&args.file, error))?;
    let named = others.names.iter().zip(&others.tenants);
    let all = named.map(|(name, tenant)| (name.as_str(), &tenant.contents));
    let old = [("default", &backup.contents)].into_iter().chain(all);
    LevelError::check_issuers(
        old.flat_map(|(name, it)| issuers_without_uid(name, &it.records.auth)),
    )?;
    Ok(description(&args.file, &backup.contents) + &notes(&backup.contents) + &others.report)
}

fn restore_snapshot(program: &Path, args: &RestoreArgs) -> Result<String, CommandError> {
    let (path, bump) = (args.snapshot.file.as_path(), checked_bump(&args.bump)?);
    let mut tenants = TenantFlags::new(&args.snapshot)?;
    let settings = args.member.settings(&args.settings);
    // With `--output`, one tenant is extracted to a file, and no member is restored.
    if let Some(output) = &args.output {
        if !settings.is_empty() || bump != 0 || args.restore_time.is_some() {
            return Err(CommandError::Flag(
                "--output writes a file, so it takes neither a member's flags nor --bump-revision",
            ));
        }
        let backup = open(&args.snapshot)?;
        return with_progress("decrypting", |progress| {
            tenants.extract((path, &backup), output.as_ref(), progress)
        });
    }
    let config = member::load_for_restore(program, settings)?;
    tenants.complete_from(&config)?;
    let time = match (args.restore_time.as_deref(), args.ignore_other_restores) {
        (None, true) => None,
        (given, _) => RestoreTime::choose(given, &config, path)?,
    };
    let mut report = String::new();
    let mut read = |progress: &Progress, rows: &mut RowSender| {
        read_all(
            path,
            (args, &tenants, time.as_ref()),
            progress,
            rows,
            &mut report,
        )
    };
    let restored = directory::in_new_directory(&config, |directory| {
        with_progress("restoring", |progress| {
            restore::restore(&config, directory, |rows| read(progress, rows))
        })
    });
    Ok(restored?
        + &report
        + time
            .as_ref()
            .map_or(SECOND_RESTORE_ADVICE, RestoreTime::finish))
}

/// Reads `default` and the selected tenants for a restore, and describes them in `summary_text`.
fn read_all(
    path: &Path,
    (args, tenants, time): (&RestoreArgs, &TenantFlags, Option<&RestoreTime>),
    progress: &Progress,
    rows: &mut RowSender,
    summary_text: &mut String,
) -> Result<RestoredCluster, CommandError> {
    let failed = |error| failed_at(path, error);
    let each = |row| rows.add(TenantId::DEFAULT, row);
    let backup =
        Backup::open_with_rows(path, hash_check(&args.snapshot), progress, each).map_err(failed)?;
    let others = tenants.read(&backup, progress, |id, row| rows.add(id, row));
    let (others, mut contents) = (others.map_err(failed)?, backup.contents);
    *summary_text = notes(&contents) + &others.report;
    summary_text.extend((!others.tenants.is_empty()).then_some(LATER_MOVES_WARNING));
    let bump = |contents: &mut Contents| {
        let amount =
            args.bump.bump_revision + time.map_or(0, |time| time.bump(contents.records.revision));
        contents.bump_revision(amount, amount > 0)
    };
    bump(&mut contents)?;
    let mut restored = RestoredCluster {
        tenants: vec![(TenantId::DEFAULT, contents)],
        registry: others.registry,
        id: time.map_or(0, RestoreTime::id),
    };
    for mut other in others.tenants {
        // An import can only continue with the revisions of its source.
        if !matches!(
            other.serving,
            ServingState::Copying | ServingState::Following
        ) {
            bump(&mut other.contents)?;
        }
        restored.tenants.push((other.id, other.contents));
        restored.registry.extend(other.other_records);
    }
    if args.bump.bump_revision > 0 || time.is_some() {
        let names = ["default".to_owned()].into_iter().chain(others.names);
        for (name, (_, contents)) in names.zip(&restored.tenants) {
            let revision = contents.records.revision;
            *summary_text += &format!("Tenant {name} continues at revision {revision}.\n");
        }
    }
    Ok(restored)
}

fn status(path: &Path) -> Result<String, CommandError> {
    let summary = SnapshotSummary::read(path).map_err(|error| failed_at(path, error))?;
    Ok(format!(
        "hash: {:x}\nrevision: {}\nkeys: {}\nbytes: {}\nversion: {}\n",
        summary.hash, summary.revision, summary.keys, summary.bytes, summary.version
    ) + &summary.tenant_lines())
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
fn not_served_reason(record: &TenantRecord) -> &'static str {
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
