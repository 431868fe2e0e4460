//! `holdfast backup list|verify|restore`: reads what the continuous backup has uploaded.
//! `holdfastctl backup` starts this program for the same commands.

use super::directory::in_new_directory;
use super::downloads::Downloads;
use super::owner::Owner;
use super::restore::{self, Restored, Rows};
use super::{CommandError, Flags, failed_at, member_config};
use holdfast_archive::{Archive, Chain, Recovered, Recovery, Target};
use holdfast_backup::{Progress, with_progress};
use holdfast_config::Config;
use holdfast_storage::TenantId;
use holdfast_storage::datadir::DataDir;
use holdfast_tenant::{Registry, registry_record_tenant};
use serde_json::{Value, json};
use std::fmt::Write;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The flags that only these commands have.
struct Selection {
    url: String,
    key_file: Option<PathBuf>,
    cluster: Option<u64>,
    tenant: Option<String>,
    /// Tenants that are left out.
    excluded: Vec<String>,
    target: Target,
    output: Option<PathBuf>,
    is_json: bool,
}

fn invalid(text: &'static str) -> CommandError {
    CommandError::Flag(text)
}

impl Selection {
    /// Removes its flags from `arguments`.
    fn parse(arguments: &mut Vec<String>) -> Result<Selection, CommandError> {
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
        let cluster = take("--cluster-id")
            .map(|id| u64::from_str_radix(&id, 16))
            .transpose();
        Ok(Selection {
            url: take("--backup-url").ok_or(invalid("give --backup-url, as for the server"))?,
            key_file: take("--backup-key-file").map(PathBuf::from),
            cluster: cluster.map_err(|_| invalid("--cluster-id needs a hexadecimal number"))?,
            tenant,
            excluded: take("--exclude")
                .iter()
                .flat_map(|list| list.split(','))
                .map(str::to_owned)
                .collect(),
            target,
            output: take("--output").map(PathBuf::from),
            is_json: take("--json").is_some(),
        })
    }

    /// Temporary files go to `directory`.
    async fn open(&self, directory: &Path) -> Result<Recovery, CommandError> {
        let archive = Archive::open(&self.url, self.key_file.as_deref())?;
        Ok(Recovery::open(archive, self.cluster, directory.to_owned()).await?)
    }

    /// The tenant that is named, or all that existed at the target.
    async fn tenants(
        &self,
        recovery: &Recovery,
        registry: &Registry,
    ) -> Result<Vec<TenantId>, CommandError> {
        let mut all: Vec<TenantId> = match &self.tenant {
            Some(name) => vec![recovery.find(name, self.target).await?],
            None => registry.iter().map(|(id, _)| id).collect(),
        };
        for name in &self.excluded {
            match recovery.find(name, self.target).await? {
                TenantId::DEFAULT => return Err(invalid("tenant default cannot be excluded")),
                excluded => all.retain(|id| *id != excluded),
            }
        }
        let needs_one = self.output.is_some() || matches!(self.target, Target::Revision(_));
        if needs_one && all.len() > 1 {
            return Err(invalid(
                "the cluster has several tenants, so --revision and --output need --tenant",
            ));
        }
        Ok(all)
    }
}

/// Runs `holdfast backup …` and returns its output.
pub(crate) fn run(program: &Path, arguments: &[String]) -> Result<String, CommandError> {
    let (what, flags) = arguments.split_first().ok_or(CommandError::ArchiveUsage)?;
    let mut flags = flags.to_vec();
    let selection = Selection::parse(&mut flags)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| failed_at(program, error))?;
    match (what.as_str(), &selection.output) {
        ("list", None) if flags.is_empty() => runtime.block_on(list(&selection)),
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
        ("restore", None) => {
            let flags = Flags::parse(&flags)?;
            let config = member_config(program, flags.server.clone())?;
            in_new_directory(&config, |data_dir, owner| {
                runtime.block_on(restore_member(&config, data_dir, owner, &selection, &flags))
            })
        }
        _ => Err(CommandError::ArchiveUsage),
    }
}

fn name_of(registry: &Registry, id: TenantId) -> String {
    registry.get(id).map_or_else(
        || format!("{id} (removed)"),
        |record| record.name.escape_debug().to_string(),
    )
}

fn time_text(time_ms: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(time_ms.div_ceil(1_000) as i64).ok();
    time.and_then(|time| time.format(&Rfc3339).ok())
        .unwrap_or_default()
}

async fn list(selection: &Selection) -> Result<String, CommandError> {
    let recovery = selection.open(&std::env::temp_dir()).await?;
    let (registry, _) = recovery.registry(Target::Newest).await?;
    let tenants = match &selection.tenant {
        Some(name) => vec![recovery.find(name, Target::Newest).await?],
        None => recovery.tenants().await?,
    };
    let mut chains = Vec::new();
    for id in tenants {
        let all = recovery.chains(id).await?;
        chains.extend(
            all.iter()
                .map(|chain| describe(&name_of(&registry, id), id, chain)),
        );
    }
    let cluster = format!("{:016x}", recovery.cluster);
    Ok(match selection.is_json {
        true => format!("{}\n", json!({"cluster_id": cluster, "chains": chains})),
        false => format!("cluster {cluster}\n{}", table(&chains)),
    })
}

fn describe(name: &str, id: TenantId, chain: &Chain) -> Value {
    json!({
        "tenant": name,
        "tenant_id": id.0,
        "first_revision": chain.full.from.max(1),
        "last_revision": chain.last().revision,
        "first_time": time_text(chain.full.time_ms),
        "last_time": time_text(chain.last().time_ms),
        "files": chain.parts().count(),
        "bytes": chain.parts().fold(0, |sum, part| part.bytes.saturating_add(sum)),
        "is_broken": chain.is_broken,
    })
}

fn table(chains: &[Value]) -> String {
    let mut rows = vec![["TENANT", "REVISIONS", "FROM", "TO", "FILES", "MB"].map(str::to_owned)];
    for chain in chains {
        let text = |name: &str| chain[name].as_str().unwrap_or_default().to_owned();
        let broken = if chain["is_broken"] == true {
            ", then a gap"
        } else {
            ""
        };
        rows.push([
            text("tenant"),
            format!(
                "{}-{}{broken}",
                chain["first_revision"], chain["last_revision"]
            ),
            text("first_time"),
            text("last_time"),
            chain["files"].to_string(),
            format!("{:.1}", chain["bytes"].as_f64().unwrap_or(0.0) / 1e6),
        ]);
    }
    let widths =
        [0, 1, 2, 3, 4, 5].map(|at| rows.iter().map(|row| row[at].len()).max().unwrap_or(0));
    let line = |row: &[String; 6]| {
        let cells = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}  "));
        format!("{}\n", cells.collect::<String>().trim_end())
    };
    let plain: String = rows.iter().map(line).collect();
    let width = holdfast_terminal::width_of(io::stdout());
    if plain.lines().all(|line| line.chars().count() <= width) {
        return plain;
    }
    let cells = rows[1..]
        .iter()
        .map(|row| row.iter().map(String::as_str).collect());
    holdfast_terminal::table(&rows[0], &cells.collect::<Vec<_>>(), width)
}

/// Makes the snapshots of the selected tenants, and describes each in `said`.
async fn recover_each(
    selection: &Selection,
    (recovery, registry): (&Recovery, &Registry),
    said: &mut String,
    mut each: impl FnMut(TenantId, Recovered),
) -> Result<(), CommandError> {
    for id in selection.tenants(recovery, registry).await? {
        // The list of that second may not have a tenant that was just created.
        let name = match selection
            .tenant
            .as_ref()
            .filter(|_| registry.get(id).is_none())
        {
            Some(name) => name.escape_debug().to_string(),
            None => name_of(registry, id),
        };
        let failed = |source| CommandError::Tenant {
            name: name.clone(),
            source,
        };
        let Some(recovered) = recovery
            .recover(id, selection.target)
            .await
            .map_err(failed)?
        else {
            if selection.tenant.is_some() || id == TenantId::DEFAULT {
                return Err(CommandError::NoBackup(name));
            }
            let _ = writeln!(
                said,
                "Warning: Tenant {name} is left out: it had no backup yet."
            );
            continue;
        };
        let contents = &recovered.backup.contents;
        // Writing to a string cannot fail.
        let _ = writeln!(
            said,
            "Tenant {name}: revision {} with {} keys, from backups until {}.",
            contents.records.revision,
            contents.keys,
            time_text(recovered.time_ms)
        );
        said.extend(
            recovered
                .warning
                .iter()
                .map(|warning| format!("Warning: {warning}\n")),
        );
        said.push_str(&super::notes(contents));
        each(id, recovered);
    }
    Ok(())
}

async fn verify(selection: &Selection, downloads: &Downloads) -> Result<String, CommandError> {
    let recovery = selection.open(downloads.path()).await?;
    let (registry, mut said) = (recovery.registry(selection.target).await?.0, String::new());
    recover_each(selection, (&recovery, &registry), &mut said, |_, _| {}).await?;
    match said.contains("Warning: ") {
        true => Err(CommandError::Incomplete(said.trim_end().to_owned())),
        false => Ok(said + "The backups are intact and can be restored.\n"),
    }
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
    let (registry, mut said) = (recovery.registry(selection.target).await?.0, String::new());
    let mut all = Vec::new();
    let keep = |_, one| all.push(one);
    recover_each(selection, (&recovery, &registry), &mut said, keep).await?;
    for one in all {
        save(one, output).map_err(|error| failed_at(output, error))?;
    }
    Ok(format!("{said}Snapshot saved at {}\n", output.display()))
}

fn save(recovered: Recovered, output: &Path) -> io::Result<()> {
    let file = recovered.open_writable()?;
    holdfast_backup::append_hash(&file)?;
    file.sync_all()?;
    recovered.path.persist_noclobber(output)?;
    match File::open(directory_for(output)) {
        // Writing to a directory does not need the permission to read it, but syncing does.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        directory => directory?.sync_all(),
    }
}

async fn restore_member(
    config: &Config,
    data_dir: &DataDir,
    owner: Owner,
    selection: &Selection,
    flags: &Flags,
) -> Result<String, CommandError> {
    let recovery = selection.open(&data_dir.snap_dir()).await?;
    let ((registry, mut records), mut said) =
        (recovery.registry(selection.target).await?, String::new());
    let (mut tenants, mut paths) = (Vec::new(), Vec::new());
    let keep = |id, one: Recovered| {
        tenants.push((
            if selection.tenant.is_some() {
                TenantId::DEFAULT
            } else {
                id
            },
            one.backup,
        ));
        paths.push(one.path);
    };
    recover_each(selection, (&recovery, &registry), &mut said, keep).await?;
    for (_, backup) in &mut tenants {
        backup
            .contents
            .bump_revision(flags.bump, flags.marks_compacted)?;
    }
    let is_restored = |id| tenants.binary_search_by_key(&id, |(id, _)| *id).is_ok();
    records.retain(|(key, _)| {
        selection.tenant.is_none() && registry_record_tenant(key).is_none_or(is_restored)
    });
    let read = |progress: &Progress, rows: &mut Rows| {
        let mut restored = Restored {
            tenants: Vec::new(),
            registry: records,
        };
        for ((id, backup), path) in tenants.into_iter().zip(&paths) {
            let read = backup.read_rows(progress, |row| rows.add(id, row));
            read.map_err(|error| failed_at(path, error))?;
            restored.tenants.push((id, backup.contents));
        }
        Ok(restored)
    };
    let restored = with_progress("restoring", |progress| {
        restore::restore(config, data_dir, owner, |rows| read(progress, rows))
    });
    Ok(said + &restored?)
}
