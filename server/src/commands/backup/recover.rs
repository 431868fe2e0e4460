//! `holdfast backup list|verify|restore`: reads what the continuous backup has uploaded.
//! `holdfastctl backup` starts this program for the same commands.

use super::directory::{NewDirectory, in_new_directory};
use super::downloads::Downloads;
use super::list::list;
use super::restore::{self, RestoredCluster, RowSender};
use super::{CommandError, checked_bump, failed_at, member};
use bytes::Bytes;
use holdfast_backup::continuous::{Archive, Recovered, Recovery, Restore, Target, time_text};
use holdfast_backup::file::encryption::KeySet;
use holdfast_backup::file::{Contents, Progress, with_progress};
use holdfast_config::offline::{ArchiveArgs, ArchiveRestoreArgs, RestorePoint};
use holdfast_config::{Config, Profile};
use holdfast_state::{
    Registry, ServingState, TenantMode, TenantRecord, TenantUid, Timeline, issuers_without_uid,
    registry_record_tenant, renumbered_key,
};
use holdfast_storage::TenantId;
use holdfast_storage::level::{LevelError, OLDEST_LEVEL};
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const REPEATED_REVISIONS_WARNING: &str = "Warning: later revisions will be assigned again, so watchers can miss changes. Restart all clients, or restore with --bump-revision=1000000000 --mark-compacted.\n";

/// The archive, timeline, point in time and tenants that the flags select.
pub(super) struct BackupSelection {
    url: Option<String>,
    pub(super) keys: Option<KeySet>,
    pub(super) timeline: Option<String>,
    ignores_other_restores: bool,
    /// `--rebuild-tenant-list`: the backup of the registry is damaged.
    pub(super) rebuilds_registry: bool,
    pub(super) tenant: Option<String>,
    /// Tenants that are left out.
    pub(super) excluded: Vec<String>,
    pub(super) target: Target,
    /// Whether the result is a snapshot file (`--output`) instead of a data directory.
    writes_file: bool,
    is_restore: bool,
}

fn invalid(text: &'static str) -> CommandError {
    CommandError::Flag(text)
}

impl BackupSelection {
    pub(super) fn new(
        archive: &ArchiveArgs,
        point: &RestorePoint,
    ) -> Result<BackupSelection, CommandError> {
        let target = match (point.revision, &point.at) {
            (None, None) => Target::Newest,
            (Some(_), Some(_)) => return Err(invalid("give either --revision or --at")),
            (Some(revision @ 1..), None) => Target::Revision(revision),
            (Some(_), None) => return Err(invalid("--revision needs a number above 0")),
            (None, Some(at)) => {
                let at = OffsetDateTime::parse(at, &Rfc3339).ok();
                let second = at.and_then(|at| at.unix_timestamp().try_into().ok());
                Target::Second(
                    second.ok_or(invalid("--at needs a time such as 2026-01-31T23:59:59Z"))?,
                )
            }
        };
        Ok(BackupSelection {
            url: archive.backup_url.clone(),
            keys: KeySet::of_flags(
                archive.backup_key.as_deref(),
                archive.backup_key_file.as_deref(),
            )?,
            timeline: archive.timeline.clone(),
            ignores_other_restores: false,
            rebuilds_registry: point.rebuild_tenant_list,
            tenant: archive.tenant.clone(),
            excluded: point.exclude.clone(),
            target,
            writes_file: false,
            is_restore: false,
        })
    }

    /// Fills in the values that no flag has given from the member's settings.
    fn complete_from(&mut self, config: &Config) -> Result<(), CommandError> {
        if self.url.is_none() {
            self.url = config.backup.as_ref().map(|backup| backup.url.clone());
        }
        if self.keys.is_none() {
            self.keys = member::backup_keys(config)?;
        }
        Ok(())
    }

    /// Completes the selection from the named files of settings. Without those and without a URL,
    /// it takes the settings of the systemd unit.
    fn read_settings(&mut self, program: &Path, archive: &ArchiveArgs) -> Result<(), CommandError> {
        let mut files = archive.settings.settings();
        if self.url.is_none() && files.is_empty() {
            files.extend(holdfast_node::bootstrap::settings::unit_flag());
        }
        self.read_named_files(program, files)
    }

    /// Completes the selection from the files of settings that these flags name.
    pub(super) fn read_named_files(
        &mut self,
        program: &Path,
        files: Vec<String>,
    ) -> Result<(), CommandError> {
        match files.is_empty() {
            true => Ok(()),
            false => self.complete_from(&*member::load(program, files)?),
        }
    }

    pub(super) fn archive(&self) -> Result<Archive, CommandError> {
        let missing =
            invalid("give --backup-url, as for the server, or its settings as --env-file");
        Ok(Archive::open(
            self.url.as_deref().ok_or(missing)?,
            self.keys.clone(),
        )?)
    }

    /// Opens the timeline that has the selected state. Temporary files go to `directory`.
    pub(super) async fn open(&self, directory: &Path) -> Result<Recovery, CommandError> {
        let archive = self.archive()?.with_retries();
        let mut recovery =
            Recovery::open(archive, self.timeline.as_deref(), directory.to_owned()).await?;
        if self.timeline.is_none() {
            recovery.rewind(self.target).await?;
        }
        Ok(recovery)
    }

    /// See [`Recovery::registry`]. Appends to `summary_text` what a rebuilt registry lacks.
    pub(super) async fn registry(
        &self,
        recovery: &Recovery,
        summary_text: &mut String,
    ) -> Result<(Registry, Vec<TenantUid>), CommandError> {
        if !self.rebuilds_registry {
            return recovery
                .registry(self.target)
                .await
                .map_err(CommandError::Registry);
        }
        if self.target != Target::Newest {
            return Err(invalid(
                "--rebuild-tenant-list takes neither --at nor --revision",
            ));
        }
        let (registry, time_ms) = recovery.rebuild_registry().await?;
        let state = time_ms.map_or("lost".to_owned(), |time| {
            format!("as of {}", time_text(time))
        });
        *summary_text += &format!(
            "Warning: the tenants' CAs, limits, suspensions, deletions and moves are {state}.\n"
        );
        Ok((registry, Vec::new()))
    }

    /// The tenant that is named; or all that existed at the target, with their registry.
    async fn tenants(
        &self,
        recovery: &Recovery,
        summary_text: &mut String,
    ) -> Result<(Option<Registry>, Vec<TenantUid>), CommandError> {
        if let Some(name) = &self.tenant {
            // A single tenant can also be restored if the registry is damaged.
            let registry = match (self.target, TenantUid::parse(name)) {
                (Target::Second(_), None) => Some(recovery.registry(self.target).await),
                _ => None,
            };
            let registry = registry.transpose().unwrap_or_else(|error| {
                *summary_text += &format!(
                    "Warning: this is the last tenant named {name:?}. Another one may have had that name at --at, but that list of tenants cannot be read: {error}.\n"
                );
                None
            });
            let registry = registry.as_ref().map(|(registry, _)| registry);
            return Ok((None, vec![find_tenant(recovery, registry, name)?]));
        }
        let (registry, mut all) = self.registry(recovery, summary_text).await?;
        let own = registry.iter().filter(|(_, record)| !record.is_elsewhere());
        all.extend(own.map(|(_, record)| record.uid));
        for name in &self.excluded {
            let excluded = find_tenant(recovery, Some(&registry), name)?;
            all.retain(|uid| *uid != excluded);
            *summary_text += &format!("Tenant {}: left out.\n", name.escape_debug());
        }
        if all.is_empty() {
            return Err(invalid("--exclude leaves no tenant"));
        }
        let needs_single_tenant = self.writes_file || matches!(self.target, Target::Revision(_));
        if needs_single_tenant && all != [TenantUid(0)] {
            return Err(invalid(
                "the cluster has several tenants, so --revision and --output need --tenant",
            ));
        }
        Ok((Some(registry), all))
    }
}

/// The tenant that a flag names: by its UID, by its name in `registry`, which is that of the
/// selected state, or by its last name.
///
/// # Errors
/// No tenant has this name, or it has passed from one tenant to another. A guess could then hand
/// one tenant's data to the owner of the other.
pub(super) fn find_tenant(
    recovery: &Recovery,
    registry: Option<&Registry>,
    name: &str,
) -> Result<TenantUid, CommandError> {
    let earlier = registry
        .filter(|_| TenantUid::parse(name).is_none())
        .and_then(|registry| registry.named(name))
        .map(|(_, record)| record.uid);
    match (earlier, recovery.find(name)) {
        (Some(earlier), Ok(last)) if earlier != last => Err(CommandError::AmbiguousName {
            name: name.to_owned(),
            earlier,
            last,
        }),
        (Some(uid), _) => Ok(uid),
        (None, last) => Ok(last?),
    }
}

fn block_on(
    program: &Path,
    command: impl Future<Output = Result<String, CommandError>>,
) -> Result<String, CommandError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime
        .map_err(|error| failed_at(program, error))?
        .block_on(command)
}

/// Runs `backup list` and returns its output.
pub(crate) fn list_archive(
    program: &Path,
    archive: &ArchiveArgs,
    is_json: bool,
) -> Result<String, CommandError> {
    let mut selection = BackupSelection::new(archive, &RestorePoint::default())?;
    selection.read_settings(program, archive)?;
    let filter = (archive.timeline.as_deref(), archive.tenant.as_deref());
    block_on(program, list(&selection.archive()?, filter, is_json))
}

/// Runs `backup verify` and returns its output.
pub(crate) fn verify_archive(
    program: &Path,
    archive: &ArchiveArgs,
    point: &RestorePoint,
) -> Result<String, CommandError> {
    let mut selection = BackupSelection::new(archive, point)?;
    selection.read_settings(program, archive)?;
    let downloads = Downloads::new_in(&std::env::temp_dir())?;
    block_on(program, verify(&selection, &downloads))
}

/// See [`stream_snapshot`].
pub(crate) fn stream_tenant(
    program: &Path,
    archive: &ArchiveArgs,
    point: &RestorePoint,
) -> Result<String, CommandError> {
    let selection = BackupSelection::new(archive, point)?;
    let downloads = Downloads::new_in(&std::env::temp_dir())?;
    block_on(program, stream_snapshot(&selection, &downloads))
}

/// Runs `backup restore` and returns its output.
pub(crate) fn restore_archive(
    program: &Path,
    archive: &ArchiveArgs,
    args: &ArchiveRestoreArgs,
) -> Result<String, CommandError> {
    let mut selection = BackupSelection {
        ignores_other_restores: args.ignore_other_restores,
        writes_file: args.output.is_some(),
        is_restore: true,
        ..BackupSelection::new(archive, &args.point)?
    };
    let bump = checked_bump(&args.bump)?;
    if let Some(output) = args.output.as_deref().map(Path::new) {
        if bump != 0 || !args.member.settings(&Default::default()).is_empty() {
            return Err(invalid(
                "with --output, give the flags of a member to `snapshot restore`",
            ));
        }
        selection.read_settings(program, archive)?;
        let downloads = Downloads::new_in(directory_for(output))?;
        return block_on(program, write_snapshot(&selection, &downloads, output));
    }
    let config = member::load_for_restore(program, args.member.settings(&archive.settings))?;
    selection.complete_from(&config)?;
    in_new_directory(&config, |directory| {
        block_on(
            program,
            restore_member(&config, directory, &selection, bump),
        )
    })
}

pub(super) fn describe(recovered: &Recovered, record: Option<&TenantRecord>) -> String {
    let contents = &recovered.backup.contents;
    let mut text = format!(
        "revision {} with {} keys",
        contents.records.revision, contents.keys
    );
    text.extend(
        recovered
            .time_ms
            .map(|time| format!(", as of {}", time_text(time))),
    );
    if recovered.time_ms != Some(recovered.records_time_ms) {
        text += &format!(
            "; users, roles and leases as of {}",
            time_text(recovered.records_time_ms)
        );
    }
    if recovered.is_interrupted {
        text += "; it was in quarantine then, and later changes have no backup";
    }
    if recovered.is_importing {
        text += "; its import was not finished, and must be started again";
    }
    if record.is_some_and(|record| record.mode != TenantMode::Active) {
        text += "; suspended";
    }
    if recovered.serving == ServingState::FencedForMigration {
        text += "; fenced by a migration";
    }
    text.extend(record.map(super::not_served_reason));
    format!("{text}.\n{}", super::notes(contents))
}

/// Makes the snapshots of the selected tenants, and passes them on with their numbers in a restored
/// cluster. Returns their registry, and a line for each. An error names all that are missing.
async fn recover_each(
    selection: &BackupSelection,
    recovery: &Recovery,
    mut each: impl FnMut(TenantId, TenantUid, Recovered),
) -> Result<(Option<Registry>, String), CommandError> {
    let (mut summary_text, mut missing) =
        (format!("Timeline {}\n", recovery.timeline), String::new());
    let (registry, tenants) = selection.tenants(recovery, &mut summary_text).await?;
    // UID 0 is `default`. Every cluster needs it, so an empty one replaces it if it is excluded.
    if registry.is_some() && !tenants.contains(&TenantUid(0)) {
        summary_text += "Warning: default has no keys, no revocations, and only the user root, without a password.\n";
        each(TenantId::DEFAULT, TenantUid(0), recovery.empty_default()?);
    }
    for &uid in &tenants {
        let (id, record) = registry.as_ref().and_then(|all| all.with_uid(uid)).unzip();
        let name = record
            .map_or(recovery.name_of(uid), |record| &record.name)
            .escape_debug();
        if registry.is_some() && record.is_none_or(|record| record.is_elsewhere()) {
            missing += &format!("Tenant {name}: it was created, but had no backup yet.\n");
            continue;
        }
        // An importing `default` keeps its users, and must not prevent the restore of other
        // tenants.
        let is_required = uid == TenantUid(0) && tenants.len() > 1;
        let needs_keys = registry.is_none() || (selection.is_restore && !is_required);
        match recovery.recover(uid, selection.target).await {
            Ok(recovered) if recovered.is_importing && needs_keys => {
                missing += &format!("Tenant {name}: it has no backup of its unfinished import.\n");
            }
            Ok(recovered) => {
                let record = record.map(|record| &**record);
                summary_text += &format!("Tenant {name}: {}", describe(&recovered, record));
                // Generation 0 means that the rebuilt record has no registered CA.
                if selection.rebuilds_registry
                    && uid != TenantUid(0)
                    && record.is_some_and(|record| record.generation == 0)
                {
                    summary_text += &format!(
                        "Note: {name} accepts no client until `holdfastctl tenant register-client-ca`.\n"
                    );
                }
                each(id.unwrap_or(TenantId::DEFAULT), uid, recovered);
            }
            Err(error) => missing += &format!("Tenant {name}: {error}.\n"),
        }
    }
    summary_text.extend(registry.as_ref().map(super::moved_copies));
    match missing.is_empty() {
        true => Ok((registry, summary_text)),
        false if registry.is_none() => Err(CommandError::Incomplete(
            missing + "Choose another state with --at or --revision",
        )),
        false => Err(CommandError::Incomplete(
            missing
                + "Choose another state with --at, or leave tenants out with --exclude, the same on all members",
        )),
    }
}

async fn verify(
    selection: &BackupSelection,
    downloads: &Downloads,
) -> Result<String, CommandError> {
    let recovery = selection.open(downloads.path()).await?;
    let mut level = OLDEST_LEVEL;
    let mut old_issuers = Vec::new();
    let note = |_, uid, recovered: Recovered| {
        let contents = &recovered.backup.contents;
        level = level.max(contents.origin.level);
        old_issuers.extend(issuers_without_uid(
            recovery.name_of(uid),
            &contents.records.auth,
        ));
    };
    let (_, mut summary_text) = recover_each(selection, &recovery, note).await?;
    LevelError::check_issuers(old_issuers)?;
    summary_text += &format!("Format level {}\n", super::level_text(level));
    recovery
        .last_restore()
        .await
        .map_err(CommandError::RestoreRecord)?;
    Ok(summary_text + "These backups are intact and can be restored.\n")
}

/// The nearest directory above `path` that exists. It is probably on the same disk.
fn directory_for(path: &Path) -> &Path {
    let mut above = path.ancestors().skip(1);
    above
        .find(|directory| directory.is_dir())
        .unwrap_or(Path::new("."))
}

async fn write_snapshot(
    selection: &BackupSelection,
    downloads: &Downloads,
    output: &Path,
) -> Result<String, CommandError> {
    let recovery = selection.open(downloads.path()).await?;
    let mut all = Vec::new();
    let (_, summary_text) = recover_each(selection, &recovery, |_, _, one| all.push(one)).await?;
    for one in all {
        save(&one, downloads, output).map_err(|error| failed_at(output, error))?;
    }
    Ok(format!(
        "{summary_text}Snapshot saved at {}\n",
        output.display()
    ))
}

/// For `holdfastctl tenant rollback`, which must leave no plain file: writes the report, a zero
/// byte, and the snapshot to the standard output.
async fn stream_snapshot(
    selection: &BackupSelection,
    downloads: &Downloads,
) -> Result<String, CommandError> {
    let recovery = selection.open(downloads.path()).await?;
    let mut all = Vec::new();
    let (_, summary_text) = recover_each(selection, &recovery, |_, _, one| all.push(one)).await?;
    for one in all {
        write!(
            io::stdout(),
            "{}\0",
            holdfast_runtime::terminal::escape_controls(summary_text.as_bytes())
        )
        .and_then(|()| one.backup.copy_with_hash(io::stdout()))
        .map_err(|error| failed_at(Path::new("standard output"), error))?;
    }
    Ok(String::new())
}

fn save(recovered: &Recovered, downloads: &Downloads, output: &Path) -> io::Result<()> {
    let (file, path) = tempfile::NamedTempFile::new_in(downloads.path())?.into_parts();
    recovered.backup.copy_with_hash(&file)?;
    file.sync_all()?;
    path.persist_noclobber(output)?;
    match File::open(directory_for(output)) {
        // Writing to a directory does not need the permission to read it, but syncing does.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        directory => directory?.sync_all(),
    }
}

/// Fills a member's data directory from the archive. `bump` is `--bump-revision`.
async fn restore_member(
    config: &Config,
    directory: &NewDirectory,
    selection: &BackupSelection,
    bump: i64,
) -> Result<String, CommandError> {
    let recovery = selection.open(&directory.data_dir.snap_dir()).await?;
    let mut tenants = Vec::new();
    let keep = |id, uid, one| tenants.push((id, uid, one));
    let (registry, mut summary_text) = recover_each(selection, &recovery, keep).await?;
    let members = Vec::from_iter(config.initial_cluster.iter().map(|member| &*member.name));
    let request = request(config, &tenants);
    // Members are restored separately. The first records the restore in the archive, and the others
    // join it, so that all get the same cluster ID and revisions.
    let restore = match selection.ignores_other_restores {
        true => Ok((Restore::default(), false)),
        false => {
            recovery
                .begin_restore(&request, &config.name, &members, bump)
                .await
        }
    };
    let (restore, has_joined) = restore.map_err(CommandError::OtherRestores)?;
    if has_joined {
        summary_text += &format!(
            "This member joins the restore of {}.\n",
            time_text(restore.time_ms)
        );
    }
    // Other kinds of restore raise revisions to the time in microseconds, and may leave no record
    // in this archive. Profile `strict` raises them as far, so that none repeats.
    let time_micros = match config.profile {
        Profile::Strict => i64::try_from(restore.time_ms.saturating_mul(1_000)).unwrap_or(i64::MAX),
        Profile::Etcd => 0,
    };
    summary_text.extend((bump == 0).then_some(REPEATED_REVISIONS_WARNING));
    // Raise the revisions, except where an import must be started again: that needs revision 1.
    for (id, uid, one) in tenants
        .iter_mut()
        .filter(|(.., one)| bump > 0 && !one.is_importing)
    {
        // A single restored tenant becomes `default`, so it must exceed the revisions of both.
        let new_uid = if *id == TenantId::DEFAULT {
            TenantUid(0)
        } else {
            *uid
        };
        let (contents, least) = (
            &mut one.backup.contents,
            restore
                .revision(*uid)
                .max(restore.revision(new_uid))
                .max(time_micros),
        );
        let amount = bump.max(least.saturating_sub(contents.records.revision));
        contents.bump_revision(amount, true)?;
        let name = recovery.name_of(*uid).escape_debug();
        summary_text += &format!(
            "Tenant {name} continues at revision {}.\n",
            contents.records.revision
        );
    }
    summary_text.extend(
        tenants
            .iter()
            .any(|(_, uid, _)| *uid != TenantUid(0))
            .then_some(super::LATER_MOVES_WARNING),
    );
    let records = other_records(&recovery, registry, &tenants);
    summary_text += &with_progress("restoring", |progress| {
        restore::restore(config, directory, |rows| {
            Ok(RestoredCluster {
                tenants: read_rows(tenants, progress, rows)?,
                registry: records,
                id: restore.id,
            })
        })
    })?;
    if !selection.ignores_other_restores {
        let finished = recovery.finish_restore(&restore, &config.name).await;
        finished.map_err(CommandError::OtherRestores)?;
    }
    Ok(summary_text)
}

/// The state records that the snapshots of the tenants lack.
fn other_records(
    recovery: &Recovery,
    registry: Option<Registry>,
    tenants: &[(TenantId, TenantUid, Recovered)],
) -> Vec<(Bytes, Bytes)> {
    let parent = u128::from_str_radix(&recovery.timeline, 16).unwrap_or(0);
    let mut records = vec![Timeline { id: 0, parent }.record()];
    if let Some(mut registry) = registry {
        registry.prepare_restore();
        records.extend(registry.to_records());
        let is_restored = |id| tenants.binary_search_by_key(&id, |(id, ..)| *id).is_ok();
        records.retain(|(key, _)| registry_record_tenant(key).is_none_or(is_restored));
    }
    for (id, _, one) in tenants {
        let renumbered =
            |(key, value): &(Bytes, Bytes)| Some((renumbered_key(key, *id)?, value.clone()));
        records.extend(one.other_records.iter().filter_map(renumbered));
    }
    records
}

/// A text that identifies the restore. It is the same on all members of the new cluster.
fn request(config: &Config, tenants: &[(TenantId, TenantUid, Recovered)]) -> String {
    let mut parts: Vec<String> = config
        .initial_cluster
        .iter()
        .map(|member| member.name.clone())
        .collect();
    parts.sort_unstable();
    parts.push(config.initial_cluster_token.clone());
    parts.extend(
        tenants
            .iter()
            .map(|(_, uid, one)| format!("{uid} {}", one.backup.contents.records.revision)),
    );
    parts.join(" ")
}

fn read_rows(
    tenants: Vec<(TenantId, TenantUid, Recovered)>,
    progress: &Progress,
    rows: &mut RowSender,
) -> Result<Vec<(TenantId, Contents)>, CommandError> {
    let read = |(id, _, one): (_, _, Recovered)| {
        let read = one.backup.read_rows(progress, |row| rows.add(id, row));
        read.map_err(|error| failed_at(&one.path, error))?;
        Ok((id, one.backup.contents))
    };
    tenants.into_iter().map(read).collect()
}
