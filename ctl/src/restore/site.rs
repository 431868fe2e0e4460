//! `restore site`: sends the tenants of a lost cluster to the fleet port of one that runs
//! (`docs/operations/restore.md`).
//!
//! A backup cannot prove that no move, CA or revocation came after it. So only the newest state of
//! an archive serves at once. All other tenants arrive suspended, and a person resumes them.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime},
};

use bytes::Bytes;
use holdfast_backup::continuous::{Archive, unix_ms};
use holdfast_certs::{CaCertificate, EkuPolicy, PeerTls, PeerTlsSettings};
use holdfast_node::{
    bootstrap::settings::read_file,
    cluster::fleet_client::{FleetConnection, new_move_id},
};
use holdfast_proto::fleet::{TransferRequest, TransferResponse};
use holdfast_replica::moves::{MoveError, Risk, SiteRestore};
use holdfast_state::{MovePhase, TenantImage, TenantMode, TenantUid, raised_revision};
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::{
    DRY_RUN_MESSAGE, Error,
    downloads::Downloads,
    failure,
    found::{Found, Selection, check_has_keys},
    in_parallel, now_ms, on_thread, print, runtime,
    source::{Location, Source},
};
use crate::{
    Failure,
    cli::{Globals, RestoreSiteArgs},
};

/// The source counts as stopped if it has not written to the archive for this time. A timeline
/// that is to serve at once must also be silent for a fifth longer than its `--backup-interval`.
const QUIET_PERIOD_MS: u64 = 12_000;
/// How long one step is repeated.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(500);

const FLEET_ADVICE: &str = "Give the target's fleet URLs as --endpoints, its fleet CA as --cacert, and a certificate of that CA as --cert and --key";
const SOURCE_RUNS_MESSAGE: &str = "the source is not gone: it still writes to the archive. Stop it, or use `holdfastctl tenant move`";
const DEFAULT_STAYS_MESSAGE: &str = "the target keeps its own tenant default; `holdfastctl restore tenant` with --tenant=default fills a new tenant with that of the source";

/// One run of the command.
struct SiteRun {
    args: RestoreSiteArgs,
    source: Source,
    urls: Vec<String>,
    tls: Arc<PeerTls>,
    source_ca_keys: Vec<Bytes>,
    accepted_risks: u32,
}

/// Runs the command. It fails unless the target has all selected tenants afterwards.
pub(crate) async fn site(globals: &Globals, args: &RestoreSiteArgs) -> Result<(), Failure> {
    let run = SiteRun::new(globals, args).map_err(failure)?;
    let downloads = Downloads::new_in(&std::env::temp_dir());
    let directory = downloads.directory();
    on_thread(move || run.run(&directory)).await
}

impl SiteRun {
    fn new(globals: &Globals, args: &RestoreSiteArgs) -> Result<SiteRun, Error> {
        let source = Source::for_restore(&args.selection.source, args.without_revocations)?;
        if args.new_name.is_some() && args.selection.tenant.len() != 1 {
            return Err("--new-name needs a single --tenant".into());
        }
        let (Some(cert), Some(key), Some(ca)) =
            (&globals.tls.cert, &globals.tls.key, &globals.tls.ca)
        else {
            return Err(FLEET_ADVICE.into());
        };
        let mut settings =
            PeerTlsSettings::any_of_ca(Path::new(cert), Path::new(key), Path::new(ca));
        settings.eku = EkuPolicy::default();
        let source_ca_keys = match &args.source_ca_file {
            Some(path) => ca_keys(path).map_err(|error| format!("{path}: {error}"))?,
            None => Vec::new(),
        };
        Ok(SiteRun {
            args: args.clone(),
            source,
            urls: globals.endpoints.clone(),
            tls: Arc::new(
                PeerTls::load(settings).map_err(|error| format!("{error}. {FLEET_ADVICE}"))?,
            ),
            source_ca_keys,
            accepted_risks: Risk::parse_all(&args.accept)?,
        })
    }

    fn connect(&self) -> FleetConnection {
        FleetConnection::new(Some(self.tls.clone()), &self.urls)
    }

    fn run(&self, directory: &Path) -> Result<(), Error> {
        let runtime = runtime()?;
        let target = runtime.block_on(self.connect().call(&SiteRestore::first_request()));
        let target = target.map_err(|error| format!("{error}. {FLEET_ADVICE}"))?;
        let mut found = self.read(directory)?;
        print(found.summary());
        if self.args.dry_run.is_set {
            print(DRY_RUN_MESSAGE);
            return check_none_missing(found.failures.into_iter().map(|(name, _)| name));
        }
        let serving = found.timeline.as_ref().filter(|it| it.is_newest_state);
        let interval_ms = serving.map_or(0, |it| it.interval_ms);
        let quiet_ms = QUIET_PERIOD_MS.max(interval_ms.saturating_add(interval_ms / 5));
        self.check_source_stopped(&runtime, &found, quiet_ms)?;

        // The smallest tenants come first, so that most serve early.
        let mut tenants = std::mem::take(&mut found.tenants);
        tenants.sort_by_key(|tenant| tenant.counts.bytes);
        let is_target_lost = AtomicBool::new(false);
        let failed = in_parallel(tenants, |tenant| {
            let name = tenant.settings.name.clone();
            let result = self.send(&runtime, (&target, &is_target_lost), tenant);
            match &result {
                Ok(text) => print(format!("Tenant {name}: {text}.")),
                Err(error) => print(format!("Tenant {name}: NOT RESTORED: {error}.")),
            }
            result.is_err().then_some(name)
        });
        print(found.later_changes());
        // The source may have returned during the restore.
        self.check_source_stopped(&runtime, &found, 0)?;
        let unread = found.failures.into_iter().map(|(name, _)| name);
        check_none_missing(unread.chain(failed.into_iter().flatten()))?;
        print("The target has all selected tenants.");
        Ok(())
    }

    /// Reads the tenants, and decides which of them arrive suspended.
    fn read(&self, directory: &Path) -> Result<Found, Error> {
        let mut selection = Selection::of_flags(&self.args.selection);
        let default = TenantUid::default().to_string();
        if selection
            .only
            .iter()
            .any(|name| *name == "default" || *name == default)
        {
            return Err(DEFAULT_STAYS_MESSAGE.into());
        }
        selection.skipped.push(default);
        let mut found = self.source.read(&selection, directory)?;
        found.heading += &format!("Note: {DEFAULT_STAYS_MESSAGE}.\n");
        let is_unwanted =
            |it: &mut TenantImage| it.settings.is_deleted() && selection.only.is_empty();
        for tenant in found.tenants.extract_if(.., is_unwanted) {
            let name = tenant.settings.name;
            found.heading +=
                &format!("Tenant {name}: deleted; to restore it, name it in --tenant.\n");
        }
        found.require(check_has_keys);
        if found.tenants.is_empty() && found.failures.is_empty() {
            return Err("there is no tenant to restore".into());
        }
        let outdated = match &found.timeline {
            None => Some("a snapshot file lacks later moves and CAs, and may lack revocations"),
            Some(timeline) if timeline.is_newest_state => None,
            Some(_) => Some("this is not known to be the newest state of the archive"),
        };
        for tenant in &mut found.tenants {
            let record = &mut tenant.settings;
            let was_moving = record
                .last_move
                .take()
                .is_some_and(|it| MovePhase::is_sending(it.phase));
            let doubts = [
                outdated,
                was_moving.then_some("it was moving, so the target of that move may serve it"),
                record.purged_at.take().map(|_| "it was deleted"),
            ];
            tenant
                .doubts
                .extend(doubts.into_iter().flatten().map(str::to_owned));
            if let Some(name) = &self.args.new_name {
                record.name.clone_from(name);
            }
            // Alarms belong to the lost cluster's members.
            tenant.records.alarms.clear();
        }
        found.suspend_those_in_doubt();
        Ok(found)
    }

    /// Watches the timeline until it has been silent for `quiet_ms`. Fails if it grows.
    fn check_source_stopped(
        &self,
        runtime: &Runtime,
        found: &Found,
        quiet_ms: u64,
    ) -> Result<(), Error> {
        let (Location::Archive(url), Some(timeline)) = (&self.source.location, &found.timeline)
        else {
            return Ok(());
        };
        let archive = Archive::open(url, self.source.keys.clone())?.with_retries();
        let left_ms = quiet_ms.saturating_sub(now_ms().saturating_sub(timeline.end_ms));
        let deadline = Instant::now() + Duration::from_millis(left_ms);
        if left_ms > 0 {
            let seconds = left_ms.div_ceil(1_000);
            print(format!(
                "Waiting {seconds} s to see that the source is gone."
            ));
        }
        loop {
            if unix_ms(runtime.block_on(archive.manifest(&timeline.id))?.time()) != timeline.end_ms
            {
                return Err(SOURCE_RUNS_MESSAGE.into());
            } else if Instant::now() >= deadline {
                return Ok(());
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }

    /// Sends one tenant, and describes the result.
    fn send(
        &self,
        runtime: &Runtime,
        (target, is_target_lost): (&TransferResponse, &AtomicBool),
        mut tenant: TenantImage,
    ) -> Result<String, Error> {
        let connection = Mutex::new(self.connect());
        let call = |request: &TransferRequest| {
            let deadline = Instant::now() + RETRY_TIMEOUT;
            // Once the target has been silent that long, the other tenants fail at once.
            while !is_target_lost.load(Relaxed) {
                match runtime.block_on(connection.lock().call(request)) {
                    Err(MoveError::Unavailable(_)) if Instant::now() < deadline => {
                        std::thread::sleep(RETRY_DELAY)
                    }
                    Err(error @ MoveError::Unavailable(_)) => {
                        let probe =
                            runtime.block_on(connection.lock().call(&SiteRestore::first_request()));
                        is_target_lost.fetch_or(probe.is_err(), Relaxed);
                        return Err(error);
                    }
                    result => return result,
                }
            }
            Err(MoveError::Unavailable(
                "the target does not answer".to_owned(),
            ))
        };
        let restore = SiteRestore {
            call: &call,
            target,
            move_id: new_move_id(),
            source_cluster: tenant.origin.cluster_id,
            source_ca_keys: &self.source_ca_keys,
            is_encrypted: self.source.keys.is_some(),
            accepted_risks: self.accepted_risks,
        };
        if restore.is_present(tenant.settings.uid)? {
            return Ok("the target has a tenant with its UID, and keeps it unchanged".to_owned());
        }
        let revision = raised_revision(tenant.records.revision, now_ms());
        let state = if tenant.settings.mode == TenantMode::Frozen {
            ", and suspended"
        } else {
            ""
        };
        tenant.continue_at(revision);
        tenant.drop_compacted_rows()?;
        restore.send(&tenant)?;
        Ok(format!("restored as revision {revision}{state}"))
    }
}

fn check_none_missing(names: impl Iterator<Item = String>) -> Result<(), Error> {
    let mut names = Vec::from_iter(names);
    names.sort_unstable();
    if names.is_empty() {
        return Ok(());
    }
    Err(format!(
        "not restored: {}. The command can be repeated. If another tenant has the name, add --tenant and --new-name",
        names.join(", ")
    )
    .into())
}

fn ca_keys(path: &str) -> Result<Vec<Bytes>, Error> {
    let all = CaCertificate::parse_all(&read_file(path.as_ref())?, SystemTime::now())?;
    Ok(all.iter().map(|ca| ca.key_sha256.to_vec().into()).collect())
}
