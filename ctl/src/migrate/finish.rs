//! `migrate finish`: moves the writes from the source to the target.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use bytes::Bytes;
use holdfast_proto::admin::{ImportPhase, ImportStatusResponse};
use tokio::time::Instant;

use super::{
    clients, compare::compare, copy, failed, fence::fence, follow::ChangeFollower, leases,
    leases::LeaseTimes, print_line, rows::RowSender, side::ImportClient, start::Migration,
    state::MigrationState, users,
};
use crate::{
    Failure,
    cli::{FinishArgs, Globals, MigrateArgs},
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often the source is checked for late changes.
const LATE_POLL_INTERVAL: Duration = Duration::from_millis(500);
const NOT_FENCED: &str = "This command has not fenced the source.";
const STAYS_FENCED: &str =
    "The source may be fenced now. Run this command again, or see `migrate unfence`.";

/// Sends the last changes of the source.
struct LastChanges<'a> {
    source: &'a ImportClient<'a>,
    follower: ChangeFollower<'a>,
    sender: RowSender<'a>,
    /// The id of the lease of each imported key that has one.
    leased: HashMap<Bytes, i64>,
    /// The revision of the last change of an imported key, and when it arrived.
    last_change: (i64, Instant),
}

impl LastChanges<'_> {
    /// Returns when the target has every revision that the source had at the start of this call.
    async fn catch_up(&mut self) -> Result<(), Failure> {
        let revision = self.source.header().await?.revision;
        if revision < self.follower.revision {
            return Err(super::unrecoverable_error(&format!(
                "the source has gone back to revision {revision}, behind the target"
            )));
        }
        while self.follower.revision < revision {
            for row in self.follower.next(POLL_INTERVAL).await? {
                self.last_change = (row.revision.main, Instant::now());
                match row.lease {
                    0 => self.leased.remove(&row.key),
                    lease => self.leased.insert(Bytes::copy_from_slice(&row.key), lease),
                };
                self.sender.push(row).await?;
            }
            self.sender.complete(self.follower.revision).await?;
        }
        Ok(())
    }

    /// Waits until no imported key has changed for `--quiet-period`, unless the source is fenced.
    /// Returns the leases as of then.
    async fn wait_for_quiet(
        &mut self,
        migration: &Migration<'_>,
        args: &FinishArgs,
    ) -> Result<Vec<LeaseTimes>, Failure> {
        let started_at = Instant::now();
        loop {
            self.catch_up().await?;
            let (revision, at) = self.last_change;
            if !args.no_fence || at.elapsed() >= args.quiet_period {
                let used = self.leased.values().copied().collect();
                let leases = leases::read(self.source, &migration.map, &used).await?;
                // The leases match the keys only if no key has changed while they were read.
                self.catch_up().await?;
                if self.last_change.0 == revision {
                    return Ok(leases);
                }
            }
            if self.last_change.1.duration_since(started_at) >= args.wait {
                return Err(failed(format!(
                    "the source is still being written, last at revision {}. Stop its clients, or point them to the target, and run this command again",
                    self.last_change.0
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if a client renews a lease with keys at the source. That client would keep its lock
    /// there, while the lease expires in the target and another client takes the lock. Returns the
    /// leases with keys.
    async fn observe_leases(
        &self,
        migration: &Migration<'_>,
        observe: Duration,
    ) -> Result<Vec<LeaseTimes>, Failure> {
        let used: BTreeSet<i64> = self.leased.values().copied().collect();
        let (mut renewals, started_at) = (leases::RenewalDetector::default(), Instant::now());
        print_line("Looking for clients that renew leases at the source.")?;
        loop {
            let requested_at = Instant::now();
            let mut leases = leases::read(self.source, &migration.map, &used).await?;
            leases.retain(|lease| used.contains(&lease.id));
            if let Some(id) = renewals.find(&leases, requested_at.into_std()) {
                return Err(failed(format!(
                    "a client still renews lease {id:x} at the source, so a lock could get two holders. The target stays closed. See the keys with `lease timetolive {id:x} --keys` on the source. Stop that client, or point it to the target, and run this command again"
                )));
            }
            if leases
                .iter()
                .all(|lease| requested_at - started_at >= leases::observation_time(lease, observe))
            {
                return Ok(leases);
            }
            tokio::time::sleep(LATE_POLL_INTERVAL).await;
        }
    }

    /// Like [`Self::observe_leases`], and warns of renewals that cannot be excluded.
    async fn check_renewals(
        &self,
        migration: &Migration<'_>,
        observe: Duration,
    ) -> Result<(), Failure> {
        let mut leases = self.observe_leases(migration, observe).await?;
        // No renewal was seen, but long leases were not observed until theirs was due.
        leases.retain(leases::may_have_holder);
        let expiries = leases
            .iter()
            .map(|lease| lease.remaining_seconds.min(lease.ttl_seconds));
        match expiries.min() {
            Some(seconds) => print_line(format!(
                "Warning: {} leases may have clients that renew less often than --observe. Point all clients to the target within {seconds} s, or a lock can get two holders.",
                leases.len()
            )),
            None => Ok(()),
        }
    }

    /// Fails if a later step would, or if clients would be locked out. After the fence, such a
    /// failure would be an outage.
    async fn check_before_fence(
        &mut self,
        migration: &Migration<'_>,
        status: &ImportStatusResponse,
        args: &FinishArgs,
    ) -> Result<(), Failure> {
        if !args.accept_refused_clients {
            let problems =
                clients::refused(&migration.source, &migration.target, &status.tenant).await?;
            if !problems.is_empty() {
                return Err(failed(format!(
                    "clients of the source may be locked out:\n* {}\nIf you have tried each kind of client with the target, give --accept-refused-clients.",
                    problems.join("\n* ")
                )));
            }
        }
        if let Some(auth) = users::auth_status(self.source).await? {
            users::check_target_auth(&migration.target, auth.enabled).await?;
        }
        self.catch_up().await?;
        if migration.is_from_etcd && !self.leased.is_empty() && !args.observe.is_zero() {
            self.observe_leases(migration, args.observe).await?;
            // The changes of that time must not prolong the pause of writes.
            self.catch_up().await?;
        }
        Ok(())
    }

    /// Copies what remains, and opens the target. Returns its revision.
    async fn open_target(
        &mut self,
        migration: &Migration<'_>,
        status: &ImportStatusResponse,
        state: &mut MigrationState,
        args: &FinishArgs,
    ) -> Result<i64, Failure> {
        match args.no_fence {
            true => print_line("Waiting until nobody writes to the source.")?,
            false => fence(migration, status).await?,
        }
        let mut leases = self.wait_for_quiet(migration, args).await?;
        // Only Holdfast's fence stops renewals. This step and the next take time, so the last
        // changes and the leases are read again after each.
        let can_renew = args.no_fence || migration.is_from_etcd;
        if can_renew && !self.leased.is_empty() && !args.observe.is_zero() {
            self.check_renewals(migration, args.observe).await?;
            leases = self.wait_for_quiet(migration, args).await?;
        }
        if !migration.map.is_partial() && have_users_changed(migration, state).await? {
            print_line("Saving another snapshot, because users or roles may have changed.")?;
            let backup = migration.download(state).await?;
            users::check_target_auth(&migration.target, backup.records.auth.is_enabled()).await?;
            migration.copy_users(&backup, state).await?;
            leases = self.wait_for_quiet(migration, args).await?;
        }
        let revision = leases::finish_with(&migration.target, &leases).await?;
        let revision = revision.unwrap_or(self.follower.revision);
        print_line(format!(
            "Tenant {:?} is open for writes, at revision {revision} with {} leases.",
            status.tenant,
            leases.len()
        ))?;
        Ok(revision)
    }
}

/// Compares both sides, fences the source, takes the last changes, and opens the target for writes.
pub(crate) async fn finish(
    globals: &Globals,
    sides: &MigrateArgs,
    args: &FinishArgs,
) -> Result<(), Failure> {
    let target = ImportClient::connect("target", globals, &sides.retry).await?;
    let status = target.checked_status(&sides.to_tenant).await?;
    match status.phase() {
        ImportPhase::Following => {}
        ImportPhase::Copying => {
            return Err(failed(
                "the history is not copied yet: wait for `migrate start`, or run it again",
            ));
        }
        ImportPhase::None => {
            return Err(failed(format!(
                "tenant {:?} is open for writes: no import is in progress",
                status.tenant
            )));
        }
    }
    let mut state = MigrationState::load(sides, &status)?;
    let source = state.source(globals);
    let migration = Migration::connect(target, &source, &state, sides).await?;
    copy::check_target(&status, &migration.source_id)?;
    migration.adopt(&status, &mut state).await?;
    let Migration {
        source,
        target,
        map,
        ..
    } = &migration;
    let is_fenced = !args.no_fence;
    if is_fenced && map.is_partial() {
        return Err(failed(
            "one prefix cannot be fenced. Stop its clients or revoke their permissions, then give --no-fence",
        ));
    }

    let mut changes = LastChanges {
        source,
        follower: ChangeFollower::after(source, map, status.revision),
        sender: RowSender::new(target, &status, status.revision),
        leased: HashMap::new(),
        last_change: (0, Instant::now()),
    };
    changes.catch_up().await?;
    let revision = changes.follower.revision;
    let compared = compare((source, target), map, revision).await?;
    print_line(format!(
        "All {} keys are equal at revision {revision}.",
        compared.keys
    ))?;
    changes.leased = compared.leases;
    if is_fenced {
        let checked = changes.check_before_fence(&migration, &status, args).await;
        checked.map_err(|failure| failure.map_text(|text| format!("{text}\n{NOT_FENCED}")))?;
    }
    let revision = match changes
        .open_target(&migration, &status, &mut state, args)
        .await
    {
        Err(failure) if is_fenced => {
            return Err(failure.map_text(|text| format!("{text}\n{STAYS_FENCED}")));
        }
        opened => opened?,
    };
    let auth_revision = state.auth_revision;
    state.remove()?;
    // Clients can still use a source without a fence, or a fenced etcd. So those are observed.
    if is_fenced && !migration.is_from_etcd {
        return Ok(());
    }
    let used = changes.leased.into_values().collect();
    report_late_changes(&migration, (revision, auth_revision), &used, args).await
}

/// Whether users or roles may have changed since they were copied. Such changes cause no watch
/// events, and etcd 3.4 does not report its auth revision.
async fn have_users_changed(
    migration: &Migration<'_>,
    state: &MigrationState,
) -> Result<bool, Failure> {
    let source = &migration.source;
    if let Some(status) = users::auth_status(source).await? {
        // Enabling authentication does not raise the auth revision, so it is checked separately.
        users::check_target_auth(&migration.target, status.enabled).await?;
        return Ok(status.auth_revision != state.auth_revision);
    }
    // Without an auth revision, assume a change if there are or were any users or roles.
    let all = [&users::names(source).await?, &state.imported];
    Ok(all
        .iter()
        .any(|names| !names.users.is_empty() || !names.roles.is_empty()))
}

/// Fails if a client uses the source within `--observe`. The target has opened at `revision`, and its
/// keys have the leases `used`. Its users are those of `auth_revision`.
async fn report_late_changes(
    Migration { source, map, .. }: &Migration<'_>,
    (revision, auth_revision): (i64, u64),
    used: &BTreeSet<i64>,
    args: &FinishArgs,
) -> Result<(), Failure> {
    print_line(match args.no_fence {
        true => {
            "The source is not fenced, and the target lacks all its later writes. Make sure that no client uses it."
        }
        false => {
            "etcd still serves old values, renews leases and changes users. Stop all its members when this command has ended."
        }
    })?;
    let (mut follower, started_at) = (ChangeFollower::after(source, map, revision), Instant::now());
    let mut renewals = leases::RenewalDetector::default();
    loop {
        let is_last = started_at.elapsed() >= args.observe;
        let now = source.header().await?.revision;
        while follower.revision < now {
            if let Some(row) = follower.next(POLL_INTERVAL).await?.first() {
                return Err(failed(format!(
                    "a client or the end of a lease has changed the source at revision {}, which the target lacks. See the changes with `watch --prefix '' --rev {0}` on the source",
                    row.revision.main
                )));
            }
        }
        let requested_at = Instant::now().into_std();
        if let Some(id) = renewals.find(&leases::read(source, map, used).await?, requested_at) {
            return Err(failed(format!(
                "a client still renews lease {id:x} at the source. It expires in the target, so a lock can get two holders. Stop the source, or move that client, now"
            )));
        }
        if !map.is_partial()
            && users::auth_status(source)
                .await?
                .is_some_and(|now| now.auth_revision > auth_revision)
        {
            return Err(failed(
                "a client has changed users or roles at the source. Repeat that change in the target, and stop the source",
            ));
        }
        if is_last {
            return Ok(());
        }
        tokio::time::sleep(LATE_POLL_INTERVAL).await;
    }
}
