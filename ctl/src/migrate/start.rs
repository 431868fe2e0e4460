//! `migrate start`: copies the source's history, and then follows its changes.

use std::time::Duration;

use holdfast_client::Outcome;
use holdfast_proto::{
    admin::{ImportPhase, ImportStatusResponse},
    etcdserverpb::SnapshotRequest,
};
use holdfast_state::TenantImage;
use tokio::time::Instant;

use super::{
    copy, failed,
    follow::{ChangeFollower, compaction_after},
    keys::KeyMap,
    preflight, print_line,
    rows::RowSender,
    side::{ImportClient, RetryState},
    state::MigrationState,
    users,
};
use crate::{
    Failure,
    cli::{Globals, MigrateArgs, StartArgs},
    failure::status_text,
    part_file::PartFile,
};

/// How often `migrate start` looks for the end of the import, and for compactions of the source.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Both sides of a migration.
pub(super) struct Migration<'a> {
    pub(super) source: ImportClient<'a>,
    pub(super) target: ImportClient<'a>,
    pub(super) map: KeyMap,
    /// How the target identifies the source.
    pub(super) source_id: String,
    pub(super) is_from_etcd: bool,
}

impl<'a> Migration<'a> {
    pub(super) async fn connect(
        target: ImportClient<'a>,
        source: &'a Globals,
        state: &MigrationState,
        args: &MigrateArgs,
    ) -> Result<Migration<'a>, Failure> {
        let (source, map) = (
            ImportClient::connect("source", source, &args.retry).await?,
            state.key_map(),
        );
        let mut source_id = format!("cluster {:x}", source.header().await?.cluster_id);
        let of_source = source.status_if_holdfast().await?;
        if let Some(status) = &of_source {
            source_id += &format!(", tenant {}", status.uid);
        }
        if map.is_partial() || !map.target_prefix.is_empty() {
            source_id += &format!(
                ", prefix '{}' as '{}'",
                map.source_prefix, map.target_prefix
            );
        }
        Ok(Migration {
            source,
            target,
            map,
            source_id,
            is_from_etcd: of_source.is_none(),
        })
    }

    /// Binds the local state to this source, and saves it. Fails if the state of a running import
    /// is lost and the target has users or roles: only the state tells which of them were copied.
    pub(super) async fn adopt(
        &self,
        status: &ImportStatusResponse,
        state: &mut MigrationState,
    ) -> Result<(), Failure> {
        if state.source_id.is_empty() {
            if status.phase() != ImportPhase::None
                && !self.map.is_partial()
                && users::names(&self.target).await?.has_others_than_root()
            {
                return Err(failed(
                    "the directory of `migrate start` is needed to update users and roles: name it with --state-dir. \
                     If it is lost, delete all users and roles but root from the target; they are copied again. \
                     Keep the target's own with `access export`",
                ));
            }
            state.remove_snapshot()?;
            state.source_id.clone_from(&self.source_id);
        }
        state.save()
    }

    /// Saves a new snapshot of the source, and verifies it.
    pub(super) async fn download(&self, state: &MigrationState) -> Result<TenantImage, Failure> {
        state.remove_snapshot()?;
        let (path, mut retries) = (state.snapshot_path(), RetryState::default());
        loop {
            let mut part = PartFile::create(&path)?;
            let opened = self.source.call(|link| async move {
                let mut stream = link
                    .maintenance()
                    .snapshot(SnapshotRequest {})
                    .await?
                    .into_inner();
                // The server checks the token only when the first message is read.
                Ok(tonic::Response::new((stream.message().await?, stream)))
            });
            let (first, mut stream) = opened.await?;
            let mut next = Ok(first);
            while let Ok(Some(chunk)) = &next {
                let written = part.write(&chunk.blob);
                written.map_err(|error| failed(format!("{}: {error}", path.display())))?;
                next = stream.message().await;
            }
            match next {
                Ok(_) => break part.finish(&path)?,
                Err(status) if Outcome::of(&status).is_temporary() => {
                    self.source
                        .retry(&mut retries, &status_text(&status))
                        .await?;
                }
                Err(status) => return Err(self.source.refused(&status)),
            }
        }
        copy::open(&path, &self.map).await
    }

    /// Copies the users and roles of a snapshot. This is skipped if only one prefix is imported,
    /// because the users of a shared etcd do not belong to the tenant.
    pub(super) async fn copy_users(
        &self,
        backup: &TenantImage,
        state: &mut MigrationState,
    ) -> Result<(), Failure> {
        if self.map.is_partial() {
            return print_line(
                "Note: With --strip-prefix, users, roles and revocations are not copied.",
            );
        }
        let source = &backup.records.auth;
        let notes = backup.notes.iter().map(|note| format!("Note: {note}"));
        notes
            .chain(users::lost_platform_roles(source))
            .try_for_each(print_line)?;
        state
            .imported
            .extend(source, &users::names(&self.target).await?)?;
        // The names are saved first. After an interruption, the copied users would otherwise look
        // like users that an administrator created in the target.
        state.auth_revision = 0;
        state.save()?;
        users::prune(&self.target, source, &state.imported).await?;
        users::copy(&self.target, source, &state.imported).await?;
        if users::copy_revocations(&self.target, source).await? > 0 {
            let error = holdfast_auth::AuthError::TooManyRevocations;
            return Err(failed(format!(
                "cannot copy the source's revocations: {error}"
            )));
        }
        users::copy_issuers(&self.target, source).await?;
        if source.issuers().len() > 0 {
            print_line(
                "Note: An issuer that you remove from the source from now on stays in the target.",
            )?;
        }
        state.auth_revision = source.revision();
        state.save()
    }

    /// Copies the history and the users from a snapshot, and puts the target in phase `Following`.
    async fn copy(
        &self,
        status: &ImportStatusResponse,
        state: &mut MigrationState,
        start: &StartArgs,
    ) -> Result<(), Failure> {
        let path = state.snapshot_path();
        // The source may have compacted since, so only the same snapshot is sure to fit.
        let backup = if status.phase() == ImportPhase::Copying && path.exists() {
            copy::open(&path, &self.map).await?
        } else {
            print_line(format!(
                "Saving a snapshot of the source to {}.",
                path.display()
            ))?;
            self.download(state).await?
        };
        users::check_target_auth(&self.target, backup.records.auth.is_enabled()).await?;
        if status.phase() == ImportPhase::None {
            let etcd = self.is_from_etcd.then(|| self.source.globals());
            preflight::check(&self.target, status, &backup, &self.map, etcd, start).await?;
        }
        let (revision, started_at) = (backup.records.revision, Instant::now());
        print_line(format!("Copying the history up to revision {revision}."))?;
        copy::begin(&self.target, &self.source_id, &backup).await?;
        copy::copy(&self.target, &backup).await?;
        self.copy_users(&backup, state).await?;
        copy::follow(&self.target, backup.records.compacted.unwrap_or(0)).await?;
        print_line(format!(
            "Copied in {:.1} s.",
            started_at.elapsed().as_secs_f64()
        ))
    }

    /// Sends the changes of the source, until another process has finished the import.
    async fn follow(&self) -> Result<(), Failure> {
        let mut status = self.target.status().await?;
        let mut follower = ChangeFollower::after(&self.source, &self.map, status.revision);
        let mut sender = RowSender::new(&self.target, &status, status.revision);
        let mut checked_at = Instant::now();
        while !sender.has_ended() && status.phase() != ImportPhase::None {
            for row in follower.next(CHECK_INTERVAL).await? {
                sender.push(row).await?;
            }
            sender.complete(follower.revision).await?;
            if checked_at.elapsed() >= CHECK_INTERVAL {
                status = self.target.status().await?;
                // Repeat the source's compactions. Otherwise the target's history would grow until
                // its quota is used up.
                if let Some(compacted) = compaction_after(&self.source, status.compacted).await? {
                    copy::follow(&self.target, compacted.min(status.revision)).await?;
                }
                checked_at = Instant::now();
            }
        }
        Ok(())
    }
}

/// Copies the source, or continues that, and then follows it.
pub(crate) async fn start(
    globals: &Globals,
    args: &MigrateArgs,
    start: &StartArgs,
) -> Result<(), Failure> {
    let target = ImportClient::connect("target", globals, &args.retry).await?;
    let status = target.checked_status(&args.to_tenant).await?;
    let mut state = MigrationState::load(args, &status)?;
    let source = state.source(globals);
    let migration = Migration::connect(target, &source, &state, args).await?;
    copy::check_target(&status, &migration.source_id)?;
    migration.adopt(&status, &mut state).await?;
    if status.phase() != ImportPhase::Following {
        migration.copy(&status, &mut state, start).await?;
    }
    state.remove_snapshot()?;
    for problem in
        super::clients::refused(&migration.source, &migration.target, &status.tenant).await?
    {
        print_line(format!("Warning: {problem}"))?;
    }
    print_line(format!(
        "Following the source. Tenant {:?} serves only watches and serializable reads.\n\
         Leave this running. See `holdfastctl migrate status`, and end it with `holdfastctl migrate finish`.",
        status.tenant
    ))?;
    migration.follow().await?;
    print_line("The migration is finished.")
}
