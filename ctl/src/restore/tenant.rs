//! `restore tenant`: replaces the keys of a running tenant with those of a backup.
//!
//! This program reads the backup with the caller's own access to it, and sends the contents as a
//! root of the tenant. So a restore gives no user a new permission. The cluster calls this a
//! *rollback*: the contents are first staged, which means uploaded in numbered parts without
//! effect. A commit then makes the cluster apply them.

use std::{
    collections::HashMap,
    env::temp_dir,
    io::{BufWriter, Write},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use holdfast_backup::{
    continuous::Target,
    file::{
        Backup, BackupError, Contents, LOST_REVOCATIONS_WARNING, Progress, ProgressBar, ReadAt,
        TemporaryFile, with_progress,
    },
};
use holdfast_proto::admin::{
    ImportBeginRequest, ImportCommitRequest, ImportPhase, ImportRow, ImportStageRequest,
    ImportStatusResponse,
};
use holdfast_state::raised_revision;
use prost::Message;
use tokio::time::{Instant, sleep};

use super::{
    DRY_RUN_MESSAGE,
    downloads::Downloads,
    failure,
    found::Selection,
    now_ms, on_thread, print,
    source::{Location, Source},
};
use crate::{
    Failure,
    cli::{Globals, RestoreTenantArgs, RetryArgs},
    migrate::{
        copy, leases,
        preflight::{self, RequiredLimits},
        rows::{BATCH_BYTES, BATCH_ROWS, RowSender},
        side::ImportClient,
        users,
    },
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the cluster may fail to answer, or to advance the rollback.
const RETRY: RetryArgs = RetryArgs {
    timeout: Duration::from_secs(300),
};
/// The source of the empty import that raises the revision of a new tenant.
const EMPTY_IMPORT: &str = "the start of a restore";

/// Replaces the keys of the caller's tenant by those of a backup.
pub(crate) async fn tenant(globals: &Globals, args: &RestoreTenantArgs) -> Result<(), Failure> {
    let mut source =
        Source::for_restore(&args.source, args.without_revocations).map_err(failure)?;
    let target = ImportClient::connect("target", globals, &RETRY).await?;
    let status = target.checked_status(&args.name).await?;
    let is_new = check_target(&status, args, &source)?;
    source.wanted.own_timelines.clone_from(&status.timelines);
    let selection = Selection {
        only: vec![args.tenant.as_ref().unwrap_or(&status.uid).clone()],
        accepts_unnamed: args.tenant.is_none(),
        ..Selection::default()
    };
    let advice = if is_new && args.tenant.is_none() {
        "\nIf the backup has several tenants, name the source with --tenant."
    } else {
        ""
    };
    let downloads = Downloads::new_in(&temp_dir());
    let directory = downloads.directory();
    let (contents, keys) = on_thread(move || {
        let read = source.read_one(&selection, &directory);
        let (tenant, file) = read.map_err(|error| format!("{error}{advice}"))?;
        let keys = Keys::read(&file)
            .map_err(|error| format!("cannot copy the backup to TMPDIR: {error}"))?;
        Ok((tenant.contents, keys))
    })
    .await?;
    drop(downloads);
    check_source_tenant(&contents, &status, args.tenant.as_deref(), is_new)?;
    let (last, tenant) = (contents.records.revision, &status.tenant);
    // A tenant may have begun at a raised revision.
    let is_unwritten = last <= 1
        || (contents.keys == 0
            && contents.records.compacted == Some(last)
            && !status.awaits_rollback);
    if is_unwritten && !is_new {
        return Err(failure(
            "the backup has no keys and no history, as before the tenant's first write or the end \
             of its import. Choose another backup or time",
        ));
    } else if is_new {
        users::check_target_auth(&target, contents.records.auth.is_enabled()).await?;
    }
    keys.check_limits(&status)?;
    print(format!(
        "This replaces all keys of tenant {tenant:?}, which has revision {}.",
        status.revision
    ));
    if args.dry_run.is_set {
        print(DRY_RUN_MESSAGE);
        return Ok(());
    }
    let restore = async {
        if is_new {
            raise_new_tenant(&target, &status, last).await?;
        }
        roll_back(&target, &status, args, &contents, keys).await
    };
    let revision = crate::signals::until_interrupted(restore).await?;
    print(format!(
        "Tenant {tenant:?} has the {} keys of revision {last}, at revision {revision}.",
        contents.keys
    ));
    if args.with_users {
        let notes = contents.users_for(tenant == "default").notes;
        for note in notes.iter().filter(|note| !contents.notes.contains(note)) {
            print(format!("Note: {note}"));
        }
        print("Users, roles and issuers are restored. The user root keeps its present password.");
    } else if status.awaits_rollback || is_new {
        print("Note: the tenant lacks the users of the backup. --with-users restores them.");
    }
    Ok(())
}

/// Refuses a file of another tenant, unless the command names that, or the target is new.
fn check_source_tenant(
    contents: &Contents,
    status: &ImportStatusResponse,
    named: Option<&str>,
    is_new: bool,
) -> Result<(), Failure> {
    match &contents.tenant {
        Some(file)
            if !named.map_or(is_new || file.is_named(&status.uid), |it| file.is_named(it)) =>
        {
            Err(failure(format!(
                "the file has the tenant {} ({}), not {} ({}). Nothing was changed. To take that tenant's data, give --tenant={}",
                file.name, file.uid, status.tenant, status.uid, file.uid
            )))
        }
        _ => Ok(()),
    }
}

/// Lets a tenant that was never written begin at the raised revision, because its clients may have
/// used the tenant of the backup. Only an import can skip revisions, so this makes an empty one.
async fn raise_new_tenant(
    target: &ImportClient<'_>,
    status: &ImportStatusResponse,
    last: i64,
) -> Result<(), Failure> {
    let revision = raised_revision(last, now_ms());
    let begin = &ImportBeginRequest {
        source: EMPTY_IMPORT.to_owned(),
        source_compacted: revision,
    };
    if status.phase() == ImportPhase::None {
        target
            .call(|link| async move { link.import().import_begin(begin.clone()).await })
            .await?;
    }
    let mut rows = RowSender::new(target, status, status.revision);
    rows.complete(revision).await?;
    rows.flush().await?;
    copy::follow(target, revision).await?;
    leases::finish_with(target, &[]).await.map(drop)
}

/// Stages and commits the contents. Returns the tenant's revision afterwards.
async fn roll_back(
    target: &ImportClient<'_>,
    status: &ImportStatusResponse,
    args: &RestoreTenantArgs,
    contents: &Contents,
    keys: Keys,
) -> Result<i64, Failure> {
    // A tenant awaits a rollback after `tenant reset` has emptied it. That may have lost
    // revocations of credentials, which must be back before the keys are.
    if (args.with_users || status.awaits_rollback) && !args.without_revocations {
        let left_out = users::copy_revocations(target, &contents.users()).await?;
        if left_out > 0 {
            print(format!(
                "Warning: the tenant's list of revocations is full, so up to {left_out} of the backup were not added. Its own ones stay."
            ));
        }
    }
    if status.awaits_rollback {
        print(LOST_REVOCATIONS_WARNING);
    }
    let id = rand::random_range(1..=u64::MAX);
    // Reading the backup takes long, and the commit needs the latest auth revision.
    let auth_revision = match args.with_users {
        true => target
            .status()
            .await?
            .auth_revision
            .max(status.auth_revision),
        false => 0,
    };
    // Each key names the user who wrote it. Restored users get new ids, which the keys must use.
    let auth = &contents.records.auth;
    let new_users = auth
        .renumbered_users(auth_revision)
        .filter(|_| args.with_users);
    let new_ids: HashMap<_, _> = new_users.map(|(user, new)| (user.id.0, new.0)).collect();
    let writer = |old| match new_ids.get(&old) {
        Some(new) => (String::new(), *new),
        None => contents.imported_writer(old),
    };
    let mut parts = stage(target, status, (contents, keys), id, writer).await?;
    if args.with_users {
        for piece in auth.encode().chunks(part_bytes(status)) {
            let request = ImportStageRequest {
                id,
                part: parts,
                access: Bytes::copy_from_slice(piece),
                ..Default::default()
            };
            send(target, &request).await?;
            parts += 1;
        }
    }
    let request = ImportCommitRequest {
        id,
        parts,
        auth_revision,
    };
    commit(target, request).await
}

/// Fails if the caller, the flags or the tenant's state rule out a restore. Returns whether the
/// tenant is new.
fn check_target(
    status: &ImportStatusResponse,
    args: &RestoreTenantArgs,
    source: &Source,
) -> Result<bool, Failure> {
    let is_idle = status.phase() == ImportPhase::None;
    let is_new = if is_idle {
        status.revision <= 1
    } else {
        status.source == EMPTY_IMPORT
    };
    let is_newest = matches!(source.location, Location::Archive(_))
        && source.wanted.target == Target::Newest
        && source.wanted.timeline.is_none();
    if !(is_idle || is_new || status.awaits_rollback) || !status.fenced_for.is_empty() {
        let tenant = &status.tenant;
        Err(failure(format!(
            "tenant {tenant:?} is fenced, or in an import or a rollback"
        )))
    } else if is_newest && args.tenant.is_none() && !status.awaits_rollback {
        Err(failure(
            "the newest backup of this tenant has its present keys: give an earlier time as --at, or another --tenant",
        ))
    } else if args.with_users && !["", "root"].contains(&&*status.user) {
        Err(failure(
            "--with-users would delete your own user. Run it as root",
        ))
    } else if args.with_users && status.auth_revision == 0 {
        // A commit without an auth revision would restore only the keys.
        Err(failure(
            "the cluster has format level 1, which this release does not support: a platform administrator must upgrade it to Holdfast 0.2.0, and run `holdfastctl upgrade finalize`",
        ))
    } else {
        Ok(is_new)
    }
}

/// A key that exists in the backup. Its value is in a temporary file.
struct BackupKey {
    create_revision: i64,
    /// Where the value begins in the temporary file.
    offset: u64,
    value_bytes: usize,
    lease: i64,
    writer: u64,
}

/// The keys of a backup.
struct Keys {
    /// In the order of their creation, on which locks and queues depend.
    all: Vec<(Bytes, BackupKey)>,
    values: TemporaryFile,
}

impl Keys {
    fn read(backup: &Backup) -> Result<Keys, BackupError> {
        let mut file = TemporaryFile::create(&temp_dir())?;
        let (mut keys, mut offset, mut values) = (HashMap::new(), 0, BufWriter::new(&mut file));
        with_progress("reading", |progress| {
            backup.read_rows(progress, |row| {
                let key = BackupKey {
                    create_revision: row.create_revision,
                    offset,
                    value_bytes: row.value.len(),
                    lease: row.lease,
                    writer: row.writer,
                };
                match row.tombstone {
                    true => keys.remove(&row.key),
                    false => keys.insert(Bytes::copy_from_slice(&row.key), key),
                };
                offset += row.value.len() as u64;
                values.write_all(&row.value).map_err(BackupError::Io)
            })
        })?;
        values.flush()?;
        drop(values);
        let mut all = Vec::from_iter(keys);
        all.sort_unstable_by_key(|(_, key)| (key.create_revision, key.offset));
        Ok(Keys { all, values: file })
    }

    fn check_limits(&self, status: &ImportStatusResponse) -> Result<(), Failure> {
        let keys = &self.all;
        let mut needs = RequiredLimits::default();
        for (name, key) in keys {
            needs.add_row(name.len(), key.value_bytes);
        }
        needs.require("keys", keys.len());
        needs.require(
            "total-key-bytes",
            keys.iter().map(|(name, _)| name.len()).sum(),
        );
        needs.add_leases(keys.iter().map(|(_, key)| key.lease));
        preflight::report(&needs.unmet(status))
    }
}

/// Sends all keys with their leases. Returns the number of parts.
async fn stage(
    target: &ImportClient<'_>,
    status: &ImportStatusResponse,
    (contents, Keys { all: keys, values }): (&Contents, Keys),
    id: u64,
    imported_writer: impl Fn(u64) -> (String, u64),
) -> Result<u64, Failure> {
    let progress = Arc::new(Progress::default());
    progress.begin(keys.iter().map(|(_, key)| key.value_bytes as u64).sum());
    let _bar = ProgressBar::show("uploading", progress.clone());
    // Each lease is sent with its first key, under a new id. The id 0 means no lease.
    let mut unsent: HashMap<_, _> = contents
        .leases()
        .into_iter()
        .map(|lease| (lease.id, lease))
        .collect();
    let mut new_ids = HashMap::from([(0, 0)]);
    let (mut keys, mut part) = (keys.into_iter().peekable(), 0);
    // Even a backup without keys has one part. A part's first key may exceed the size limit.
    while part == 0 || keys.peek().is_some() {
        let (mut rows, mut leases, mut bytes) = (Vec::new(), Vec::new(), 0);
        for count in 0..BATCH_ROWS {
            let Some((name, key)) = keys.next_if(|(name, key)| {
                bytes += size_of::<ImportRow>() + name.len() + key.value_bytes;
                bytes += imported_writer(key.writer).0.len();
                count == 0 || bytes <= part_bytes(status)
            }) else {
                break;
            };
            // With its old id, a holder could renew a lease whose lock has gone to another client.
            let lease = *new_ids
                .entry(key.lease)
                .or_insert_with(|| rand::random_range(1..=i64::MAX));
            leases.extend(
                unsent
                    .remove(&key.lease)
                    .map(|old| holdfast_backup::file::LeaseTimes { id: lease, ..old }),
            );
            let mut value = vec![0; key.value_bytes];
            values
                .fill(&mut value, key.offset)
                .map_err(|error| failure(format!("TMPDIR: {error}")))?;
            progress.add(value.len());
            let (writer_name, writer) = imported_writer(key.writer);
            let row = ImportRow {
                key: name,
                value: value.into(),
                lease,
                writer_name,
                writer,
                ..ImportRow::default()
            };
            rows.extend(row.encode_length_delimited_to_vec());
        }
        let request = &ImportStageRequest {
            id,
            part,
            rows: rows.into(),
            leases: Some(leases::request(&leases)),
            access: Bytes::new(),
        };
        send(target, request).await?;
        part += 1;
    }
    Ok(part)
}

fn part_bytes(status: &ImportStatusResponse) -> usize {
    (status.request_bytes_max / 2).clamp(1, BATCH_BYTES) as usize
}

async fn send(target: &ImportClient<'_>, part: &ImportStageRequest) -> Result<(), Failure> {
    let sent = target.call(|link| async move { link.import().import_stage(part.clone()).await });
    sent.await.map(drop)
}

/// Commits the staged parts, waits until the tenant serves again, and returns its revision.
async fn commit(target: &ImportClient<'_>, request: ImportCommitRequest) -> Result<i64, Failure> {
    target
        .call(|link| async move { link.import().import_commit(request).await })
        .await?;
    print("The restore is committed. The cluster completes it, also without this command.");
    let (mut revision, mut since) = (0, Instant::now());
    loop {
        let status = target.status().await?;
        if status.phase() == ImportPhase::None {
            return Ok(status.revision);
        } else if status.revision > revision {
            (revision, since) = (status.revision, Instant::now());
        } else if since.elapsed() > RETRY.timeout {
            return Err(failure(
                "the rollback does not advance. See the leader's log",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}
