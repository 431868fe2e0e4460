//! `holdfast backup restore-into`: sends tenants from an archive to the fleet port of a running
//! cluster (`docs/operations/lost-site.md`).
//!
//! Only this process reads the archive, with the caller's key, and it writes nothing there.

use super::downloads::Downloads;
use super::recover::{BackupSelection, find_tenant};
use super::timeline::{Timeline, ids_text};
use crate::security::tls::load_fleet_tls;
use bytes::Bytes;
use holdfast_auth::AuthChange;
use holdfast_backup::continuous::{Recovered, Recovery, Target, time_text, unix_ms};
use holdfast_backup::file::{BackupError, LOST_REVOCATIONS_WARNING, Progress};
use holdfast_certs::{CaCertificate, PeerTls};
use holdfast_config::offline::{ArchiveArgs, RestoreIntoArgs};
use holdfast_node::cluster::fleet_client::{FleetConnection, new_move_id};
use holdfast_proto::fleet::{TransferRequest, TransferResponse};
use holdfast_replica::moves::{ArchivedTenant, MoveError, Risk, SiteRestore};
use holdfast_state::{MovePhase, Registry, TenantRecord, TenantUid, renumbered_key};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::error::Error;
use std::io::Write;
use std::path::Path;
use std::slice;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

/// Tenants that are restored at once. Each waits for one step at a time.
const WORKERS: usize = 4;
/// The source counts as stopped if it has not written to the archive for at least this time, which
/// is a little more than the default `--backup-interval`.
const QUIET_PERIOD_MIN: Duration = Duration::from_secs(12);
/// How long one step is repeated.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Covers a forced abort of a move after the backup.
const REVISION_MARGIN: i64 = 1_000_000_000;

const UNCONFIRMED_MESSAGE: &str = "if the source still runs or returns, both clusters accept writes: make sure that it cannot, and state that with --source-is-gone";
const SOURCE_RUNS_MESSAGE: &str = "the source is not gone: it still writes to the archive. Stop it, or use `holdfastctl tenant move`";
const DEFAULT_STAYS_MESSAGE: &str = "the target keeps its own tenant default; `holdfastctl backup restore --tenant default --output FILE` saves that of the source";
const FORCE_ADVICE: &str = "To accept that, name it in --tenant, and add --force";

/// Each failure only ends up as a sentence for the administrator.
type Failure = Box<dyn Error + Send + Sync>;

/// The flags that only this command has.
struct Options {
    urls: Vec<String>,
    tls: Arc<PeerTls>,
    source_ca_keys: Vec<Bytes>,
    accepted_risks: u32,
    new_name: Option<String>,
    is_forced: bool,
}

fn split(list: Option<&str>) -> Vec<String> {
    list.iter()
        .flat_map(|list| list.split(','))
        .map(str::to_owned)
        .collect()
}

impl Options {
    fn new(args: &RestoreIntoArgs) -> Result<Options, Failure> {
        if !args.source_is_gone {
            return Err(UNCONFIRMED_MESSAGE.into());
        }
        let cert = args
            .fleet_cert_file
            .as_ref()
            .ok_or("give --fleet-cert-file")?;
        let key = args
            .fleet_key_file
            .as_ref()
            .ok_or("give --fleet-key-file")?;
        let ca = args
            .fleet_trusted_ca_file
            .as_ref()
            .ok_or("give --fleet-trusted-ca-file")?;
        let source_ca_keys = match &args.source_ca_file {
            Some(path) => ca_keys(path).map_err(|error| format!("{path}: {error}"))?,
            None => Vec::new(),
        };
        Ok(Options {
            urls: split(Some(&args.urls)),
            tls: load_fleet_tls(cert.as_ref(), key.as_ref(), ca.as_ref())?,
            source_ca_keys,
            accepted_risks: Risk::parse_all(&args.accept)?,
            new_name: args.new_name.clone(),
            is_forced: args.force,
        })
    }

    fn client(&self) -> FleetConnection {
        FleetConnection::new(Some(self.tls.clone()), &self.urls)
    }
}

fn ca_keys(path: &str) -> Result<Vec<Bytes>, Failure> {
    let all = CaCertificate::parse_all(
        &holdfast_node::bootstrap::settings::read_file(path.as_ref())?,
        SystemTime::now(),
    )?;
    Ok(all.iter().map(|ca| ca.key_sha256.to_vec().into()).collect())
}

/// Prints a line at once, because the first tenants serve long before the command ends.
fn report(text: &str) {
    let text = holdfast_runtime::terminal::escape_controls(text.trim_end().as_bytes());
    let _ = writeln!(std::io::stdout(), "{text}");
}

/// The revision of a restored tenant whose highest one was `highest` at `backup_time`.
///
/// A read-only archive cannot record restores. So the revision grows with the clock, by one each
/// microsecond, which is faster than any cluster writes. It then exceeds those of a source whose
/// backup had stopped, and of each earlier restore from this timeline. Times are since the epoch.
///
/// The result is `max(highest + REVISION_MARGIN, backup_time) + (now - backup_time)`, in
/// microseconds. Usually `backup_time` is the larger term, and the result is `now`.
fn restored_revision(highest: i64, backup_time: Duration, now: Duration) -> i64 {
    let micros = |time: Duration| i64::try_from(time.as_micros()).unwrap_or(i64::MAX);
    highest
        .saturating_add(REVISION_MARGIN)
        .max(micros(backup_time))
        .saturating_add(micros(now.saturating_sub(backup_time)))
}

/// The highest revision of a tenant in a timeline, and the size of its newest backups there.
fn revision_and_bytes(recovery: &Recovery, uid: TenantUid) -> (i64, u64) {
    let uid = uid.to_string();
    let own = recovery
        .manifest
        .tenants()
        .filter(|(other, _)| **other == uid);
    own.flat_map(|(_, history)| &history.chains)
        .fold((0, 0), |(highest, _), chain| {
            (highest.max(chain.last.revision), chain.bytes)
        })
}

/// One run of the command.
struct RestoreRun<'a> {
    selection: &'a BackupSelection,
    options: Options,
    runtime: Runtime,
    /// The timeline with the selected state.
    recovery: Recovery,
    /// The readable timelines, the newest last.
    timelines: Vec<Timeline>,
    /// The ids of the others. Each may have been written after the selected one, even its parent.
    unreadable: Vec<String>,
    /// The target's response to the first request, which describes that cluster.
    target: TransferResponse,
}

/// Runs the command. It fails unless the target has all selected tenants afterwards.
pub(crate) fn run(
    program: &Path,
    archive: &ArchiveArgs,
    args: &RestoreIntoArgs,
) -> Result<String, Failure> {
    let selection = &mut BackupSelection::new(archive, &args.point)?;
    selection.read_named_files(program, archive.settings.settings())?;
    let options = Options::new(args)?;
    let downloads = Downloads::new_in(&std::env::temp_dir())?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut run = RestoreRun {
        timelines: Vec::new(),
        unreadable: Vec::new(),
        recovery: runtime.block_on(selection.open(downloads.path()))?,
        target: runtime
            .block_on(options.client().call(&SiteRestore::first_request()))
            .map_err(|error| {
                format!("{error}. Give its fleet URLs, and a certificate of its fleet CA")
            })?,
        selection,
        options,
        runtime,
    };
    let (tenants, mut missing) = run.select()?;
    run.open_timelines(downloads.path())?;
    run.check_source_stopped(&tenants, QUIET_PERIOD_MIN)?;

    let restored = run.restore_all(&tenants)?;
    if !restored.is_empty() {
        report(LOST_REVOCATIONS_WARNING);
        report(super::LATER_MOVES_WARNING);
    }
    // Check again, because the source may have returned during the restore.
    run.check_source_stopped(&tenants, Duration::ZERO)?;
    let failed = tenants
        .iter()
        .filter(|record| !restored.contains(&record.uid));
    missing.extend(failed.map(|record| record.name.clone()));
    match missing.is_empty() {
        true => Ok("The target has all selected tenants.\n".to_owned()),
        false => Err(format!(
            "not restored: {}. The command can be repeated",
            missing.join(", ")
        )
        .into()),
    }
}

impl RestoreRun<'_> {
    /// Sets `timelines` and `unreadable`. The selected state may be in a timeline that its cluster
    /// has left. Fails if that one or a known descendant is unreadable.
    fn open_timelines(&mut self, directory: &Path) -> Result<(), Failure> {
        let listed = self
            .runtime
            .block_on(self.selection.archive()?.timelines())?;
        // This listing may lack a timeline that the first one had.
        let mut ids = BTreeSet::from_iter(listed);
        ids.insert(self.recovery.timeline.clone());
        ids.extend(self.recovery.descendants.iter().cloned());
        let mut all = Vec::new();
        for id in ids {
            let archive = self.selection.archive()?.with_retries();
            let open = Recovery::open(archive, Some(&id), directory.to_owned());
            match self.runtime.block_on(open) {
                Ok(timeline) => all.push(timeline),
                Err(error) if id == self.recovery.timeline => return Err(error.into()),
                Err(error) if self.recovery.descendants.contains(&id) => {
                    return Err(format!(
                        "timeline {id} has later CAs and revocations, but cannot be read: {error}. The command can be repeated"
                    )
                    .into());
                }
                Err(error) => {
                    report(&format!("Note: timeline {id} cannot be checked: {error}."));
                    self.unreadable.push(id);
                }
            }
        }
        all.sort_by_key(|it| unix_ms(it.manifest.time()));
        let with_registry = |recovery: Recovery| {
            let registry = self.runtime.block_on(recovery.registry(Target::Newest));
            Timeline {
                registry: registry.map(|(registry, _)| registry),
                recovery,
            }
        };
        self.timelines = all.into_iter().map(with_registry).collect();
        Ok(())
    }

    fn is_selected(&self, timeline: &Timeline) -> bool {
        timeline.recovery.timeline == self.recovery.timeline
    }

    /// The selected timeline and all that were written later, the newest last. Each restore of the
    /// source began one, and left changes behind in its predecessor.
    ///
    /// One that lacks a tenant counts, too. It may have had the tenant, because the backups of a
    /// removed or moved tenant expire without a trace.
    fn later_timelines(&self) -> impl Iterator<Item = &Timeline> {
        self.timelines.iter().skip_while(|it| !self.is_selected(it))
    }

    /// Why another cluster may serve a tenant, whichever state is restored.
    fn departure(&self, record: &TenantRecord) -> Option<String> {
        let is_moving = |record: &TenantRecord| {
            record.is_elsewhere() || record.move_phase().is_some_and(MovePhase::is_sending)
        };
        let may_have_left = |timeline: &&Timeline| match &timeline.registry {
            Ok(registry) => registry
                .with_uid(record.uid)
                .is_none_or(|(_, it)| is_moving(it)),
            Err(_) => true,
        };
        let ids = ids_text(self.later_timelines().filter(may_have_left))?;
        Some(format!(
            "another cluster may serve it: the last list of tenants in {ids} shows a move, lacks it, or cannot be read"
        ))
    }

    /// Watches the selected timeline, and those in which another cluster than the target has one of
    /// `tenants`, until their manifests have the age `silence`. Fails if one is replaced.
    fn check_source_stopped(
        &self,
        tenants: &[TenantRecord],
        silence: Duration,
    ) -> Result<(), Failure> {
        let archive = self.selection.archive()?;
        let is_source = |it: &&Timeline| {
            self.is_selected(it)
                || (it.recovery.manifest.cluster_id != self.target.cluster_id
                    && tenants.iter().any(|record| it.has_backup_of(record.uid)))
        };
        for source in self.timelines.iter().rev().filter(is_source) {
            let (timeline, manifest) = (&source.recovery.timeline, &source.recovery.manifest);
            let age = UNIX_EPOCH
                .elapsed()?
                .saturating_sub(Duration::from_millis(unix_ms(manifest.time())));
            let deadline = Instant::now() + silence.saturating_sub(age);
            loop {
                if self.runtime.block_on(archive.manifest(timeline))?.time() != manifest.time() {
                    return Err(SOURCE_RUNS_MESSAGE.into());
                } else if Instant::now() >= deadline {
                    break;
                }
                std::thread::sleep(RETRY_DELAY);
            }
        }
        Ok(())
    }

    /// The revision with which a tenant arrives. All timelines count, because an earlier run may
    /// have selected another one.
    fn new_revision(&self, uid: TenantUid, now: Duration) -> i64 {
        let after = |recovery: &Recovery| {
            let backup_time = Duration::from_millis(unix_ms(recovery.manifest.time()));
            restored_revision(revision_and_bytes(recovery, uid).0, backup_time, now)
        };
        let all = self.timelines.iter().map(|it| after(&it.recovery));
        all.fold(after(&self.recovery), i64::max)
    }

    /// The tenants to restore, in order, and the names of selected ones that cannot be restored.
    fn select(&self) -> Result<(Vec<TenantRecord>, Vec<String>), Failure> {
        let (selection, recovery) = (self.selection, &self.recovery);
        let named = split(selection.tenant.as_deref());
        let needs_single_tenant =
            self.options.new_name.is_some() || matches!(selection.target, Target::Revision(_));
        if needs_single_tenant && named.len() != 1 {
            return Err("--new-name and --revision need a single --tenant".into());
        } else if self.options.is_forced && named.is_empty() {
            return Err("--force needs --tenant".into());
        }
        let mut warning = String::new();
        let (registry, created) = self
            .runtime
            .block_on(selection.registry(recovery, &mut warning))?;
        report(&format!(
            "{warning}Timeline {} until {}",
            recovery.timeline,
            time_text(recovery.manifest.time())
        ));
        let find_all = |names: &[String]| -> Result<Vec<TenantUid>, _> {
            let find = |name: &String| find_tenant(recovery, Some(&registry), name);
            names.iter().map(find).collect()
        };
        let selected = match named.is_empty() {
            true => [self.all(&registry), created].concat(),
            false => find_all(&named)?,
        };
        let (mut skipped, mut tenants, mut missing) =
            (find_all(&selection.excluded)?, Vec::new(), Vec::new());
        for uid in selected {
            match registry.with_uid(uid) {
                _ if skipped.contains(&uid) => continue,
                Some((TenantId::DEFAULT, _)) => return Err(DEFAULT_STAYS_MESSAGE.into()),
                // The rebuilt record has no registered CA (generation 0). The target's
                // administrators could register their own, and read the keys.
                Some((_, record)) if selection.rebuilds_registry && record.generation == 0 => {
                    let name = &record.name;
                    report(&format!(
                        "Tenant {name}: NOT RESTORED: its CAs are lost: save it with `backup restore --tenant {name} --output FILE`."
                    ));
                    missing.push(name.clone());
                }
                Some((_, record)) if !record.is_elsewhere() => tenants.push(TenantRecord {
                    name: self
                        .options
                        .new_name
                        .as_ref()
                        .unwrap_or(&record.name)
                        .clone(),
                    ..TenantRecord::clone(record)
                }),
                _ => {
                    let name = recovery.name_of(uid);
                    report(&format!(
                        "Tenant {name}: NOT RESTORED: it was removed, had moved, or had no backup yet: try another --at."
                    ));
                    missing.push(name.to_owned());
                }
            }
            // A tenant that is named twice is restored once.
            skipped.push(uid);
        }
        if tenants.is_empty() && missing.is_empty() {
            return Err("there is no tenant to restore".into());
        }
        Ok((tenants, missing))
    }

    /// The tenants that the source served. The smallest is first, so that most serve early.
    fn all(&self, registry: &Registry) -> Vec<TenantUid> {
        report(&format!(
            "Note: {DEFAULT_STAYS_MESSAGE}.\n{}",
            super::moved_copies(registry)
        ));
        let mut all = Vec::new();
        for (_, record) in registry
            .iter()
            .filter(|(id, record)| *id != TenantId::DEFAULT && !record.is_elsewhere())
        {
            match record.is_deleted() {
                true => report(&format!(
                    "Tenant {}: deleted; to restore it, name it in --tenant.",
                    record.name
                )),
                false => all.push(record.uid),
            }
        }
        all.sort_by_cached_key(|uid| revision_and_bytes(&self.recovery, *uid).1);
        all
    }

    /// Restores the tenants concurrently, and returns those that the target has afterwards.
    fn restore_all(&self, tenants: &[TenantRecord]) -> std::io::Result<Vec<TenantUid>> {
        let (queue, (done, mut results)) = (&Mutex::new(tenants.iter()), mpsc::unbounded_channel());
        std::thread::scope(|scope| {
            let start = |done| {
                std::thread::Builder::new()
                    .spawn_scoped(scope, move || self.run_worker(queue, &done))
                    .map(drop)
            };
            let started = std::iter::repeat_n(done, WORKERS).try_for_each(start);
            // This thread runs the connections of all workers, also while those compute.
            let mut restored = Vec::new();
            self.runtime.block_on(async {
                while let Some(uid) = results.recv().await {
                    restored.push(uid);
                }
            });
            started.map(|()| restored)
        })
    }

    /// Restores tenants until none is left, or the target no longer answers.
    fn run_worker(
        &self,
        queue: &Mutex<slice::Iter<'_, TenantRecord>>,
        done: &mpsc::UnboundedSender<TenantUid>,
    ) {
        let client = Mutex::new(self.options.client());
        let call_once =
            |request: &TransferRequest| self.runtime.handle().block_on(client.lock().call(request));
        let call = |request: &TransferRequest| {
            let deadline = Instant::now() + RETRY_TIMEOUT;
            loop {
                match call_once(request) {
                    Err(MoveError::Unavailable(_)) if Instant::now() < deadline => {
                        std::thread::sleep(RETRY_DELAY)
                    }
                    result => return result,
                }
            }
        };
        let restore = SiteRestore {
            call: &call,
            target: &self.target,
            move_id: new_move_id(),
            source_cluster: self.recovery.manifest.cluster_id,
            source_ca_keys: &self.options.source_ca_keys,
            is_encrypted: self.selection.keys.is_some(),
            accepted_risks: self.options.accepted_risks,
        };
        for record in std::iter::from_fn(|| queue.lock().next()) {
            match self.restore(&restore, record) {
                Ok(text) => {
                    report(&format!("Tenant {}: {text}", record.name));
                    let _ = done.send(record.uid);
                }
                Err(error) => {
                    report(&format!("Tenant {}: NOT RESTORED: {error}.", record.name));
                    // This worker gives up if the target no longer responds at all.
                    if call_once(&SiteRestore::first_request()).is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// An earlier state is often chosen because a certificate has leaked. It must stay revoked.
    fn add_later_revocations(
        &self,
        timeline: &Recovery,
        uid: TenantUid,
        earlier: &mut Recovered,
    ) -> Result<(), Failure> {
        let newest = self
            .runtime
            .handle()
            .block_on(timeline.recover(uid, Target::Newest))?;
        let (from, to) = (&newest.backup.contents, &mut earlier.backup.contents);
        for revocation in from.records.auth.revocations_for_copy() {
            to.records
                .auth
                .apply(&AuthChange::Revoke([revocation.clone()].into()))?;
        }
        Ok(())
    }

    /// Adds the tenant's CAs and revocations from after the selected state. Returns what is missing
    /// or doubtful.
    fn add_later_changes(&self, record: &mut TenantRecord, earlier: &mut Recovered) -> Vec<String> {
        let (timelines, lacking): (Vec<_>, Vec<_>) = self
            .later_timelines()
            .filter(|it| self.is_selected(it) || self.selection.timeline.is_none())
            .partition(|it| it.has_backup_of(record.uid));
        let mut doubts = Vec::from_iter(
            timelines
                .last()
                .and_then(|it| it.apply_last_cas(record).err()),
        );
        if self.selection.target == Target::Newest {
            // Only a rebuilt registry can be older than the newest state.
            return doubts;
        }
        for Timeline { recovery, .. } in timelines {
            if let Err(error) = self.add_later_revocations(recovery, record.uid, earlier) {
                doubts.push(format!(
                    "it lacks later revocations of timeline {}: {error}",
                    recovery.timeline
                ));
            }
        }
        doubts.extend(ids_text(lacking).map(|ids| {
            format!("it may lack later CAs and revocations: there is no backup of it in {ids}")
        }));
        doubts
    }

    /// Restores one tenant, and describes the result.
    fn restore(&self, restore: &SiteRestore<'_>, record: &TenantRecord) -> Result<String, Failure> {
        if restore.is_present(record.uid)? {
            return Ok("the target has it already, and keeps it unchanged.".to_owned());
        }
        let mut recovered = self
            .runtime
            .handle()
            .block_on(self.recovery.recover(record.uid, self.selection.target))?;
        if recovered.is_importing {
            return Err("it has no backup of its unfinished import".into());
        }
        let mut doubts = Vec::from_iter(self.departure(record));
        doubts.extend(self.unreadable.iter().map(|id| {
            format!("the unreadable timeline {id} may have a move, new CAs, revocations or higher revisions of it")
        }));
        // The following records are not sent to the target.
        recovered.backup.contents.records.alarms.clear();
        let mut record = TenantRecord {
            purged_at: None,
            last_move: None,
            ..record.clone()
        };
        let mut state = super::recover::describe(&recovered, Some(&record));

        doubts.extend(self.add_later_changes(&mut record, &mut recovered));
        // The tenant serves at once, so a warning alone would come too late. `--force` accepts all
        // doubts, so the refusal names them all.
        if !doubts.is_empty() && !self.options.is_forced {
            return Err(format!("{}. {FORCE_ADVICE}", doubts.join(". Also, ")).into());
        }
        state.extend(doubts.iter().map(|doubt| format!("Warning: {doubt}.\n")));

        let revision = self.new_revision(record.uid, UNIX_EPOCH.elapsed()?);
        let contents = &mut recovered.backup.contents;
        contents.bump_revision(revision - contents.records.revision, true)?;
        recovered.backup.leave_out_compacted_rows()?;
        send(restore, &record, &recovered)?;
        Ok(format!("restored as revision {revision}, from {state}"))
    }
}

/// Lets a [`MoveError`] pass through the reader of a backup.
struct SendError(MoveError);

impl From<BackupError> for SendError {
    fn from(error: BackupError) -> SendError {
        SendError(MoveError::Refused(format!(
            "cannot read a temporary file: {error}"
        )))
    }
}

fn send(
    restore: &SiteRestore<'_>,
    record: &TenantRecord,
    recovered: &Recovered,
) -> Result<(), Failure> {
    let (backup, progress) = (&recovered.backup, Progress::default());
    let renumbered = |(key, value): &(Bytes, Bytes)| {
        Some((renumbered_key(key, TenantId::DEFAULT)?, value.clone()))
    };
    Ok(restore.send(&ArchivedTenant {
        record,
        records: &backup.contents.records,
        other_records: recovered
            .other_records
            .iter()
            .filter_map(renumbered)
            .collect(),
        read_rows: &|each| {
            backup
                .read_rows(&progress, |row| each(row).map_err(SendError))
                .map_err(|error| error.0)
        },
        // The tenant is compacted at its new revision, so these are all of its rows.
        bytes: backup.kept_row_bytes(),
        level: backup.contents.origin.level,
        time_ms: recovered.time_ms.unwrap_or(recovered.records_time_ms),
    })?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_revision_exceeds_all_that_the_source_or_an_earlier_restore_has_written() {
        let day = |number: u64| Duration::from_secs((21_000 + number) * 86_400);
        // A later restore of a snapshot takes the time, and must not fall behind.
        assert_eq!(
            restored_revision(9, day(0), day(1)) as u128,
            day(1).as_micros()
        );
        let daily_writes = 86_400 * 500_000;
        for highest in [1, 1 << 40, 1 << 58] {
            let first = restored_revision(highest, day(0), day(1));
            assert!(first > highest + daily_writes);
            assert!(restored_revision(highest, day(0), day(2)) > first + daily_writes);
            assert!(restored_revision(first, day(1), day(2)) > first + daily_writes);
            assert!(restored_revision(highest, day(1), day(0)) > highest);
        }
    }
}
