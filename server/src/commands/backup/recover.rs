//! `holdfast backup list|verify|restore`: reads what the continuous backup has uploaded.
//! `holdfastctl backup` starts this program for the same commands.

use super::directory::{NewDirectory, in_new_directory};
use super::downloads::Downloads;
use super::list::list;
use super::restore::{self, Restored, Rows};
use super::{CommandError, Flags, failed_at, member_config};
use bytes::Bytes;
use holdfast_backup_file::encryption::KeySet;
use holdfast_backup_file::{Contents, Progress, with_progress};
use holdfast_config::Config;
use holdfast_continuous_backup::{Archive, Recovered, Recovery, Restore, Target, time_text};
use holdfast_state::{
    Registry, ServingState, TenantMode, TenantRecord, TenantUid, Timeline, registry_record_tenant,
    renumbered_key,
};
use holdfast_storage::TenantId;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The flags that only these commands have.
struct Selection {
    url: String,
    keys: Option<KeySet>,
    timeline: Option<String>,
    ignores_other_restores: bool,
    tenant: Option<String>,
    /// Tenants that are left out.
    excluded: Vec<String>,
    target: Target,
    output: Option<PathBuf>,
    is_json: bool,
    is_restore: bool,
}

fn invalid(text: &'static str) -> CommandError {
    CommandError::Flag(text)
}

impl Selection {
    /// Removes its flags from `arguments`.
    fn parse(command: &str, arguments: &mut Vec<String>) -> Result<Selection, CommandError> {
        let mut take = |name: &str| {
            let at = arguments
                .iter()
                .position(|one| one.split('=').next() == Some(name))?;
            Some(
                arguments
                    .remove(at)
                    .split_once('=')
                    .map_or("", |(_, value)| value)
                    .to_owned(),
            )
        };
        let tenant = take("--tenant");
        let target = match (take("--revision"), take("--at")) {
            (None, None) => Target::Newest,
            (Some(_), Some(_)) => return Err(invalid("give either --revision or --at")),
            (Some(revision), None) => {
                let revision = revision.parse().ok().filter(|revision| *revision > 0);
                Target::Revision(revision.ok_or(invalid("--revision needs a number above 0"))?)
            }
            (None, Some(at)) => {
                let at = OffsetDateTime::parse(&at, &Rfc3339).ok();
                let second = at.and_then(|at| at.unix_timestamp().try_into().ok());
                Target::Second(
                    second.ok_or(invalid("--at needs a time such as 2026-01-31T23:59:59Z"))?,
                )
            }
        };
        Ok(Selection {
            url: take("--backup-url").ok_or(invalid("give --backup-url, as for the server"))?,
            keys: KeySet::of_flags(
                take("--backup-key").as_deref(),
                take("--backup-key-file").as_deref(),
            )?,
            timeline: take("--timeline"),
            ignores_other_restores: take("--ignore-other-restores").is_some(),
            tenant,
            excluded: take("--exclude")
                .iter()
                .flat_map(|list| list.split(','))
                .map(str::to_owned)
                .collect(),
            target,
            output: take("--output").map(PathBuf::from),
            is_json: take("--json").is_some(),
            is_restore: command == "restore",
        })
    }

    /// Temporary files go to `directory`.
    async fn open(&self, directory: &Path) -> Result<Recovery, CommandError> {
        let archive = Archive::open(&self.url, self.keys.clone())?;
        let mut recovery =
            Recovery::open(archive, self.timeline.as_deref(), directory.to_owned()).await?;
        if self.timeline.is_none() {
            recovery.rewind(self.target).await?;
        }
        Ok(recovery)
    }

    /// The tenant that is named; or all that existed at the target, with their registry.
    async fn tenants(
        &self,
        recovery: &Recovery,
    ) -> Result<(Option<Registry>, Vec<TenantUid>), CommandError> {
        if let Some(name) = &self.tenant {
            return Ok((None, vec![recovery.find(name)?]));
        }
        let (registry, mut all) = recovery
            .registry(self.target)
            .await
            .map_err(CommandError::Registry)?;
        let own = registry.iter().filter(|(_, record)| !record.is_elsewhere());
        all.extend(own.map(|(_, record)| record.uid));
        for name in &self.excluded {
            let named = registry.named(name).map(|(_, record)| record.uid);
            match named.map_or_else(|| recovery.find(name), Ok)? {
                TenantUid(0) => return Err(invalid("tenant default cannot be excluded")),
                excluded => all.retain(|uid| *uid != excluded),
            }
        }
        let needs_one = self.output.is_some() || matches!(self.target, Target::Revision(_));
        if needs_one && all.len() > 1 {
            return Err(invalid(
                "the cluster has several tenants, so --revision and --output need --tenant",
            ));
        }
        Ok((Some(registry), all))
    }
}

/// Runs `holdfast backup …` and returns its output.
pub(crate) fn run(program: &Path, arguments: &[String]) -> Result<String, CommandError> {
    let (what, flags) = arguments.split_first().ok_or(CommandError::ArchiveUsage)?;
    let mut flags = flags.to_vec();
    let selection = Selection::parse(what, &mut flags)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| failed_at(program, error))?;
    match (what.as_str(), &selection.output) {
        ("list", None) if flags.is_empty() => {
            let archive = Archive::open(&selection.url, selection.keys.clone())?;
            let filter = (selection.timeline.as_deref(), selection.tenant.as_deref());
            runtime.block_on(list(&archive, filter, selection.is_json))
        }
        ("verify", None) if flags.is_empty() => {
            let downloads = Downloads::new_in(&std::env::temp_dir())?;
            runtime.block_on(verify(&selection, &downloads))
        }
        ("restore", Some(_)) if !flags.is_empty() => Err(invalid(
            "with --output, give the flags of a member to `snapshot restore`",
        )),
        ("restore", Some(output)) => {
            let downloads = Downloads::new_in(directory_for(output))?;
            runtime.block_on(write_snapshot(&selection, &downloads, output))
        }
        ("restore", None) if flags == ["--stream"] && selection.tenant.is_some() => {
            let downloads = Downloads::new_in(&std::env::temp_dir())?;
            runtime.block_on(stream_snapshot(&selection, &downloads))
        }
        ("restore", None) => {
            let flags = Flags::parse(&flags)?;
            let config = member_config(program, flags.server.clone())?;
            in_new_directory(&config, |directory| {
                runtime.block_on(restore_member(&config, directory, &selection, &flags))
            })
        }
        _ => Err(CommandError::ArchiveUsage),
    }
}

fn describe(recovered: &Recovered, record: Option<&TenantRecord>) -> String {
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
        text += "; it was damaged then, and later changes have no backup";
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
    text.extend(record.map(super::absence));
    format!("{text}.\n{}", super::notes(contents))
}

/// Makes the snapshots of the selected tenants, and passes them on with their numbers in a restored
/// cluster. Returns their registry, and a line for each. An error names all that are missing.
async fn recover_each(
    selection: &Selection,
    recovery: &Recovery,
    mut each: impl FnMut(TenantId, TenantUid, Recovered),
) -> Result<(Option<Registry>, String), CommandError> {
    let (registry, tenants) = selection.tenants(recovery).await?;
    let (mut said, mut missing) = (format!("Timeline {}\n", recovery.timeline), String::new());
    for &uid in &tenants {
        let (id, record) = registry.as_ref().and_then(|all| all.with_uid(uid)).unzip();
        let name = record
            .map_or(recovery.name_of(uid), |record| &record.name)
            .escape_debug();
        if registry.is_some() && record.is_none_or(|record| record.is_elsewhere()) {
            missing += &format!("Tenant {name}: it was created, but had no backup yet.\n");
            continue;
        }
        // `default` cannot be excluded, and must not prevent the restore of other tenants.
        let is_required = uid == TenantUid(0) && tenants.len() > 1;
        let needs_keys = registry.is_none() || (selection.is_restore && !is_required);
        match recovery.recover(uid, selection.target).await {
            Ok(recovered) if recovered.is_importing && needs_keys => {
                missing += &format!("Tenant {name}: it has no backup of its unfinished import.\n");
            }
            Ok(recovered) => {
                let record = record.map(|record| &**record);
                said += &format!("Tenant {name}: {}", describe(&recovered, record));
                each(id.unwrap_or(TenantId::DEFAULT), uid, recovered);
            }
            Err(error) => missing += &format!("Tenant {name}: {error}.\n"),
        }
    }
    said.extend(registry.as_ref().map(super::moved_copies));
    match missing.is_empty() {
        true => Ok((registry, said)),
        false if registry.is_none() => Err(CommandError::Incomplete(
            missing + "Choose another state with --at or --revision",
        )),
        false => Err(CommandError::Incomplete(
            missing + "Choose another state with --at, or leave tenants out with --exclude",
        )),
    }
}

async fn verify(selection: &Selection, downloads: &Downloads) -> Result<String, CommandError> {
    let recovery = selection.open(downloads.path()).await?;
    let mut level = holdfast_storage::level::FIRST_LEVEL;
    let note =
        |_, _, recovered: Recovered| level = level.max(recovered.backup.contents.origin.level);
    let (_, mut said) = recover_each(selection, &recovery, note).await?;
    said += &format!("Format level {}\n", super::level_text(level));
    recovery
        .last_restore()
        .await
        .map_err(CommandError::RestoreRecord)?;
    Ok(said + "These backups are intact and can be restored.\n")
}

/// The nearest directory above `path` that exists. It is probably on the same disk.
fn directory_for(path: &Path) -> &Path {
    let mut above = path.ancestors().skip(1);
    above
        .find(|directory| directory.is_dir())
        .unwrap_or(Path::new("."))
}

async fn write_snapshot(
    selection: &Selection,
    downloads: &Downloads,
    output: &Path,
) -> Result<String, CommandError> {
    let recovery = selection.open(downloads.path()).await?;
    let mut all = Vec::new();
    let (_, said) = recover_each(selection, &recovery, |_, _, one| all.push(one)).await?;
    for one in all {
        save(&one, downloads, output).map_err(|error| failed_at(output, error))?;
    }
    Ok(format!("{said}Snapshot saved at {}\n", output.display()))
}

/// For `holdfastctl tenant rollback`, which must leave no plain file: writes the report, a zero
/// byte, and the snapshot to the standard output.
async fn stream_snapshot(
    selection: &Selection,
    downloads: &Downloads,
) -> Result<String, CommandError> {
    let recovery = selection.open(downloads.path()).await?;
    let mut all = Vec::new();
    let (_, said) = recover_each(selection, &recovery, |_, _, one| all.push(one)).await?;
    for one in all {
        write!(
            io::stdout(),
            "{}\0",
            holdfast_terminal::escape_controls(said.as_bytes())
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

async fn restore_member(
    config: &Config,
    directory: &NewDirectory,
    selection: &Selection,
    flags: &Flags,
) -> Result<String, CommandError> {
    let recovery = selection.open(&directory.data_dir.snap_dir()).await?;
    let mut tenants = Vec::new();
    let keep = |id, uid, one| tenants.push((id, uid, one));
    let (registry, mut said) = recover_each(selection, &recovery, keep).await?;
    let members = Vec::from_iter(config.initial_cluster.iter().map(|member| &*member.name));
    let request = request(config, &tenants);
    let restore = match selection.ignores_other_restores {
        true => Ok((Restore::default(), false)),
        false => {
            recovery
                .begin_restore(&request, &config.name, &members, flags.bump)
                .await
        }
    };
    let (restore, has_joined) = restore.map_err(CommandError::OtherRestores)?;
    if has_joined {
        said += &format!(
            "This member joins the restore of {}.\n",
            time_text(restore.time_ms)
        );
    }
    // An import can only begin at revision 1.
    for (id, uid, one) in tenants
        .iter_mut()
        .filter(|(.., one)| flags.bump > 0 && !one.is_importing)
    {
        let new_uid = if *id == TenantId::DEFAULT {
            TenantUid(0)
        } else {
            *uid
        };
        let (contents, least) = (
            &mut one.backup.contents,
            restore.revision(*uid).max(restore.revision(new_uid)),
        );
        let amount = flags
            .bump
            .max(least.saturating_sub(contents.records.revision));
        contents.bump_revision(amount, flags.marks_compacted)?;
        let name = recovery.name_of(*uid).escape_debug();
        said += &format!(
            "Tenant {name} continues at revision {}.\n",
            contents.records.revision
        );
    }
    said.extend(
        tenants
            .iter()
            .any(|(_, uid, _)| *uid != TenantUid(0))
            .then_some(super::LATER_MOVES),
    );
    let records = other_records(&recovery, registry, &tenants);
    said += &with_progress("restoring", |progress| {
        restore::restore(config, directory, |rows| {
            Ok(Restored {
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
    Ok(said)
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

/// What the members of one restore have in common.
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
    rows: &mut Rows,
) -> Result<Vec<(TenantId, Contents)>, CommandError> {
    let read = |(id, _, one): (_, _, Recovered)| {
        let read = one.backup.read_rows(progress, |row| rows.add(id, row));
        read.map_err(|error| failed_at(&one.path, error))?;
        Ok((id, one.backup.contents))
    };
    tenants.into_iter().map(read).collect()
}
