//! `restore cluster`: creates the data directory of one member of a new cluster.

mod bump;
mod directory;
mod owner;
mod store;
mod time;

use std::{collections::HashMap, env, path::Path};

use bytes::Bytes;
use holdfast_backup::{continuous::timeline_id, file::ProgressBar};
use holdfast_config::Config;
use holdfast_state::{
    Origin, REVISION_STEP, TenantImage, TenantRecord, Timeline, raised_revision,
    registry_record_tenant,
};
use holdfast_storage::TenantId;

use super::{
    DRY_RUN_MESSAGE, Error,
    downloads::Downloads,
    failure,
    found::{Found, Selection, check_has_keys},
    member, on_thread, print,
    source::Source,
};
use crate::{
    Failure,
    cli::{RestoreClusterArgs, as_settings},
};
use bump::check_bump;
use time::RestoreTime;

const DEFAULT: &str = "default";
const REPEATED_REVISIONS_WARNING: &str = "Warning: later revisions will be assigned again, so watchers can miss changes. Restart all clients, or restore with --bump-revision=1000000000 --mark-compacted.\n";
const SECOND_RESTORE_ADVICE: &str = "To restore the cluster from this backup a second time, give a new --initial-cluster-token and a larger --bump-revision.\n";

/// One run of the command.
struct MemberRestore {
    config: Box<Config>,
    source: Source,
    selection: Selection,
    /// `--bump-revision`, or 0.
    bump: i64,
}

pub(crate) async fn cluster(args: &RestoreClusterArgs) -> Result<(), Failure> {
    let mut restore = MemberRestore::new(args).map_err(failure)?;
    if args.dry_run.is_set {
        let downloads = Downloads::new_in(&env::temp_dir());
        let directory = downloads.directory();
        return on_thread(move || restore.read(&directory).map(|_| print(DRY_RUN_MESSAGE))).await;
    }
    // Scripts for etcd give no time, and expect the revisions of the snapshot.
    let program = env::args_os().next().unwrap_or_default();
    let is_etcd = ["etcdutl", "etcdctl"]
        .iter()
        .any(|name| Path::new(&program).ends_with(name));
    let time = match args.restore_time.as_deref() {
        None if is_etcd => None,
        given => RestoreTime::choose(given, &restore.config, &restore.source).map_err(failure)?,
    };
    restore.source.wanted.until_ms = time.as_ref().map_or(u64::MAX, |time| time.unix_ms);
    on_thread(move || restore.run(time.as_ref())).await
}

impl MemberRestore {
    fn new(args: &RestoreClusterArgs) -> Result<MemberRestore, Error> {
        check_bump(args.bump_revision, args.mark_compacted, 0)?;
        let flags = &args.selection.source;
        let settings = [
            as_settings(&args.member),
            as_settings(&flags.archive.settings),
        ];
        let config = member::load_for_restore(settings.concat())?;
        let mut selection = Selection::of_flags(&args.selection);
        let is_only_default = selection.only == [DEFAULT];
        selection.needs_settings = !is_only_default;
        selection.needs_platform_revocations = true;
        if !selection.only.is_empty() {
            selection.only.push(DEFAULT.to_owned());
        }
        // The snapshot of a single tenant needs no key, and is refused with one.
        let needs_member = !is_only_default || flags.file.is_none();
        let mut source = Source::new(flags, needs_member.then_some(&*config))?;
        if !args.without_revocations {
            source.follow_archive_of(flags, &config)?;
        }
        Ok(MemberRestore {
            source,
            bump: args.bump_revision,
            config,
            selection,
        })
    }

    /// Reads the tenants of the new cluster, and prints the summary.
    fn read(&self, directory: &Path) -> Result<Found, Error> {
        let mut found = self.source.read(&self.selection, directory)?;
        // An importing `default` keeps its users, and must not prevent the restore of other
        // tenants.
        let has_others = found.tenants.len() > 1;
        found.require(|it| {
            let is_restorable = !it.lacks_keys() || (it.id == TenantId::DEFAULT && has_others);
            if is_restorable {
                Ok(())
            } else {
                check_has_keys(it)
            }
        });
        let mut found = found.complete()?;
        check_distinct_cas(&found.tenants)?;
        match found.tenants.first() {
            None => return Err("--exclude leaves no tenant".into()),
            Some(first) if first.id == TenantId::DEFAULT => {}
            Some(first) => {
                let default = empty_default(first, found.excluded_default.take())?;
                found.tenants.insert(0, default);
            }
        }
        found.suspend_those_in_doubt();
        print(found.summary());
        Ok(found)
    }

    fn run(&self, time: Option<&RestoreTime>) -> Result<(), Error> {
        let mut text = directory::in_new_directory(&self.config, |directory| {
            let mut found = self.read(&directory.data_dir.snap_dir())?;
            time.map_or(Ok(()), |time| time.check_after(&found))?;
            let warnings = found.later_changes();
            // Without a time, the members of a snapshot could each find another last timeline.
            if time.is_none() && found.timeline.is_none() {
                found.continued_timeline = None;
            }
            // Afterwards, different states of a tenant would have the same revision.
            let backup_checksum = store::checksum(&records(&found, time));
            let revisions = self.raise_revisions(&mut found.tenants, time)?;
            let _bar = ProgressBar::of_images("restoring", &mut found.tenants);
            let cluster = store::RestoredCluster {
                found: &found,
                records: records(&found, time),
                id: format!("{backup_checksum:x} {:x}", time.map_or(0, |it| it.unix_ms)),
            };
            Ok(store::restore(&self.config, directory, &cluster)? + &revisions + &warnings)
        })?;
        text += match time {
            Some(time) => time.finish(),
            None if self.bump == 0 => REPEATED_REVISIONS_WARNING,
            None => SECOND_RESTORE_ADVICE,
        };
        print(text);
        Ok(())
    }

    /// Returns a line for each tenant whose revision it has raised.
    fn raise_revisions(
        &self,
        tenants: &mut [TenantImage],
        time: Option<&RestoreTime>,
    ) -> Result<String, Error> {
        let mut text = String::new();
        for tenant in tenants.iter_mut().filter(|it| !it.is_importing()) {
            let last = tenant.records.revision;
            check_bump(self.bump, self.bump > 0, last)?;
            let revision = match time.map(|time| raised_revision(last, time.unix_ms)) {
                // A usual bump would only get ahead of the clock, and so of the next restore.
                Some(raised) if self.bump <= REVISION_STEP => raised,
                Some(raised) => raised.max(last + self.bump),
                None if self.bump == 0 => continue,
                None => last + self.bump,
            };
            check_bump(revision - last, true, last)?;
            tenant.continue_at(revision);
            text += &format!(
                "Tenant {} continues at revision {revision}.\n",
                tenant.settings.name
            );
        }
        Ok(text)
    }
}

/// A CA that a removed tenant had last may belong to another one at the end of the timeline.
fn check_distinct_cas(tenants: &[TenantImage]) -> Result<(), String> {
    let mut owners = HashMap::new();
    for TenantRecord {
        name, client_cas, ..
    } in tenants.iter().map(|it| &it.settings)
    {
        for ca in client_cas {
            if let Some(other) = owners
                .insert(ca.key_sha256, name)
                .filter(|other| *other != name)
            {
                return Err(format!(
                    "the tenants {other} and {name} have the same CA: --exclude one of them"
                ));
            }
        }
    }
    Ok(())
}

/// The tenant `default` of a cluster that is restored without it. It keeps its revocations.
fn empty_default(other: &TenantImage, excluded: Option<TenantImage>) -> Result<TenantImage, Error> {
    let origin = Origin {
        cluster_id: other.origin.cluster_id,
        level: other.origin.level,
        ..Origin::default()
    };
    let mut default = TenantImage::of_reset(TenantId::DEFAULT, 1, origin)?;
    default.open();
    let doubt = "default has no keys, and only the user root, without a password";
    default.doubts.push(doubt.to_owned());
    if let Some(excluded) = excluded {
        let revocations = excluded.records.auth.revocations().cloned().collect();
        default.records.auth.replace_revocations(revocations);
        default.doubts.extend(excluded.doubts);
    }
    Ok(default)
}

/// All state records of the new cluster.
fn records(found: &Found, time: Option<&RestoreTime>) -> Vec<(Bytes, Bytes)> {
    let mut records = vec![holdfast_state::level_record(found.level())];
    if let Some(timeline) = &found.continued_timeline {
        let parent = u128::from_str_radix(timeline_id(timeline), 16).unwrap_or(0);
        let timeline = match time {
            Some(time) => Timeline::restored_from(parent, time.read_until_ms(found)),
            None => Timeline::child_of(parent),
        };
        records.push(timeline.record());
    }
    if let Some(mut registry) = found.registry.clone() {
        for tenant in found.tenants.iter().filter(|it| it.id != TenantId::DEFAULT) {
            registry.replace_record(tenant.id, tenant.settings.clone());
        }
        registry.prepare_restore();
        records.extend(registry.to_records());
        let is_restored = |id| found.tenants.binary_search_by_key(&id, |it| it.id).is_ok();
        records.retain(|(key, _)| registry_record_tenant(key).is_none_or(is_restored));
    }
    for tenant in &found.tenants {
        records.extend(tenant.stored_records(tenant.id));
    }
    records
}
