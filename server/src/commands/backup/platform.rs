//! The other tenants in a snapshot of `default`: which of them a command reads, and what it
//! reports.

use super::downloads::Downloads;
use super::{CommandError, failed_at, notes};
use bytes::Bytes;
use holdfast_backup::file::encryption::KeySet;
use holdfast_backup::file::{Backup, BackupError, OtherTenant, Platform, Progress};
use holdfast_config::Config;
use holdfast_config::offline::SnapshotArgs;
use holdfast_state::{
    ServingState, TenantMode, TenantRecord, TenantRecords, registry_record_tenant,
};
use holdfast_storage::{Row, TenantId};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The flags that choose and decrypt tenants.
pub(super) struct TenantFlags {
    keys: Option<KeySet>,
    only: Option<String>,
    excluded: Vec<String>,
}

/// The tenants that a command has read besides `default`.
#[derive(Default)]
pub(super) struct OtherTenants {
    pub(super) tenants: Vec<OtherTenant>,
    /// The records of the registry, without the tenants that are left out, and the fence of
    /// `default`.
    pub(super) registry: Vec<(Bytes, Bytes)>,
    /// The names of `tenants`.
    pub(super) names: Vec<String>,
    /// A line for each tenant.
    pub(super) report: String,
}

impl TenantFlags {
    pub(super) fn new(args: &SnapshotArgs) -> Result<TenantFlags, CommandError> {
        Ok(TenantFlags {
            keys: KeySet::of_flags(args.backup_key.as_deref(), args.backup_key_file.as_deref())?,
            only: args.tenant.clone(),
            excluded: args.exclude.clone(),
        })
    }

    /// Takes the member's backup keys, unless flags name others, or only `default` is wanted.
    pub(super) fn complete_from(&mut self, config: &Config) -> Result<(), CommandError> {
        if self.keys.is_none() && self.only.as_deref() != Some("default") {
            self.keys = super::member::backup_keys(config)?;
        }
        Ok(())
    }

    /// Verifies the selected tenants, and passes on their rows. It fails unless it can read all.
    pub(super) fn read(
        &self,
        backup: &Backup,
        progress: &Progress,
        each: impl FnMut(TenantId, Row) -> Result<(), BackupError>,
    ) -> Result<OtherTenants, BackupError> {
        let Some((mut platform, selected)) = self.select(backup)? else {
            return Ok(OtherTenants::default());
        };
        let mut others = OtherTenants::default();
        if let Some(keys) = &self.keys {
            others.tenants = platform.read(keys, |id| selected.contains(&id), progress, each)?;
            others
                .report
                .extend(platform.key().map(|key| format!("backup key: {key}\n")));
        }
        let mut read = others.tenants.iter().peekable();
        for (id, name) in platform.others() {
            let found = read
                .next_if(|one| one.id == id)
                .zip(platform.registry.get(id));
            let text = found.map_or_else(|| "left out.\n".to_owned(), describe);
            others.report += &format!("Tenant {name}: {text}");
            others.names.extend(found.map(|_| name));
        }
        others.report += &super::moved_copies(&platform.registry);
        let is_kept = |id| id == TenantId::DEFAULT || selected.contains(&id);
        platform.registry.prepare_restore();
        others.registry = platform.registry.to_records();
        others
            .registry
            .retain(|(key, _)| registry_record_tenant(key).is_none_or(is_kept));
        if let Some(target) = platform.fence {
            others.report += "Tenant default: fenced by a migration.\n";
            others
                .registry
                .push((TenantRecords::fence_key(TenantId::DEFAULT), target.into()));
        }
        Ok(others)
    }

    /// Writes the plain snapshot of `--tenant` to a new file.
    pub(super) fn extract(
        &self,
        (path, backup): (&Path, &Backup),
        output: &Path,
        progress: &Progress,
    ) -> Result<String, CommandError> {
        let selection = self
            .select(backup)
            .map_err(|error| failed_at(path, error))?;
        let first = selection.and_then(|(platform, ids)| Some((platform, *ids.first()?)));
        let (Some((platform, id)), Some(name), Some(keys)) = (first, &self.only, &self.keys) else {
            return Err(CommandError::Flag(
                "--output needs a --tenant other than default",
            ));
        };
        let write_error = |error| failed_at(output, error);
        let whole = std::path::absolute(output).map_err(write_error)?;
        let directory = Downloads::new_in(whole.parent().unwrap_or(&whole))?;
        let (part, mut options) = (directory.path().join("snapshot"), File::options());
        options.read(true).write(true).create_new(true).mode(0o600);
        let file = options.open(&part).map_err(write_error)?;
        let revision = platform.extract(keys, id, progress, &file);
        let revision = revision.map_err(|error| failed_at(path, error))?;
        // Unlike a rename, a link replaces no file.
        holdfast_backup::file::append_hash(&file)
            .and_then(|()| file.sync_all())
            .and_then(|()| fs::hard_link(&part, output))
            .map_err(write_error)?;
        let output = output.display();
        Ok(format!(
            "Snapshot of tenant {name} at revision {revision} saved at {output}\n"
        ))
    }

    /// The tenants to read besides `default`. If the result has a tenant, the backup keys are
    /// known.
    fn select<'a>(
        &self,
        backup: &'a Backup,
    ) -> Result<Option<(Platform<'a>, BTreeSet<TenantId>)>, BackupError> {
        let platform = backup.platform()?;
        let mut others: Vec<_> = platform.iter().flat_map(Platform::others).collect();
        let only = self.only.iter().filter(|name| *name != "default");
        for name in only.chain(&self.excluded) {
            if others.iter().all(|(_, other)| other != name) {
                return Err(BackupError::Selection(format!(
                    "it has no tenant {name:?} beside default: see `holdfastctl snapshot status`"
                )));
            }
        }
        others.retain(|(_, name)| {
            !self.excluded.contains(name) && self.only.as_ref().is_none_or(|only| only == name)
        });
        let (ids, names): (BTreeSet<_>, Vec<_>) = others.into_iter().unzip();
        let (names, key) = (names.join(", "), platform.as_ref().and_then(Platform::key));
        Err(BackupError::Selection(match (key, &self.keys) {
            (None, _) if !ids.is_empty() => format!(
                "it was saved without the tenants {names}: give --tenant=default to accept that"
            ),
            (Some(key), None) if !ids.is_empty() => format!(
                "the tenants {names} are encrypted with the backup key {key}: give {}, or --tenant=default to leave them out",
                key.envelope().map_or("--backup-key-file", |_| "--backup-key")
            ),
            // Otherwise all other tenants could be removed from the file unnoticed.
            (None, Some(_)) => "it has a single tenant, and was not saved with a backup key: omit --backup-key-file and give --tenant=default to accept that".to_owned(),
            _ => return Ok(platform.map(|platform| (platform, ids))),
        }))
    }
}

fn describe((tenant, record): (&OtherTenant, &std::sync::Arc<TenantRecord>)) -> String {
    let contents = &tenant.contents;
    let mut text = format!(
        "revision {} with {} keys",
        contents.records.revision, contents.keys
    );
    if record.mode != TenantMode::Active {
        text += "; suspended";
    }
    text += match tenant.serving {
        ServingState::RollingBack => "; in a rollback, which a restored cluster completes",
        ServingState::Copying | ServingState::Following => {
            "; its import is not finished, and must be continued at this revision"
        }
        ServingState::AwaitingRollback => {
            "; its data was damaged and is MISSING: roll it back from another backup"
        }
        ServingState::FencedForMigration => "; fenced by a migration",
        _ => "",
    };
    text += super::not_served_reason(record);
    format!("{text}.\n{}", notes(contents))
}
