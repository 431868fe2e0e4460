//! `restore tenant`: replaces the keys of a running tenant with those of a backup.
//!
//! This program reads the backup with the caller's own access to it, and sends the contents as a
//! root of the tenant. So a restore gives no user a new permission. The cluster calls this a
//! *rollback*: the contents are first staged, which means uploaded in numbered parts without
//! effect. A commit then makes the cluster apply them.

use std::{
    collections::HashMap,
    env::temp_dir,
    io::{self, BufWriter, Write},
    slice,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use holdfast_auth::{UserId, bounds::NAME_BYTES};
use holdfast_backup::{
    continuous::Target,
    file::{Progress, ProgressBar, ReadAt, TemporaryFile},
};
use holdfast_proto::admin::{
    ImportBeginRequest, ImportCommitRequest, ImportPhase, ImportStageRequest, ImportStatusResponse,
};
use holdfast_state::{ImportStep, RowSteps, TenantImage, raised_revision};
use holdfast_storage::{Revision, Row};
use tokio::time::{Instant, sleep};

use super::{
    DRY_RUN_MESSAGE,
    downloads::Downloads,
    failure,
    found::Selection,
    now_ms, on_thread, print,
    source::{Location, Source},
    summary::LOST_REVOCATIONS_WARNING,
};
use crate::{
    Failure,
    cli::{Globals, RestoreTenantArgs, RetryArgs},
    migrate::{
        copy, leases,
        preflight::{self, RequiredLimits},
        rows::{self, RowSender},
        side::ImportClient,
        users,
    },
};

/// Larger pieces of users and roles would delay the writes of other tenants.
const PIECE_BYTES_MAX: u64 = 512 << 10;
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
    let (image, keys) = on_thread(move || {
        let read = source.read_one(&selection, &directory);
        let image = read.map_err(|error| format!("{error}{advice}"))?;
        let keys = Keys::read(image.clone())
            .map_err(|error| format!("cannot copy the backup to TMPDIR: {error}"))?;
        Ok((image, keys))
    })
    .await?;
    drop(downloads);
    check_source_tenant(&image, &status, args.tenant.as_deref(), is_new)?;
    let (last, tenant) = (image.records.revision, &status.tenant);
    // A tenant may have begun at a raised revision.
    let is_unwritten = last <= 1
        || (image.counts.keys == 0
            && image.records.compacted == Some(last)
            && !status.awaits_rollback);
    if is_unwritten && !is_new {
        return Err(failure(
            "the backup has no keys and no history, as before the tenant's first write or the end \
             of its import. Choose another backup or time",
        ));
    } else if is_new {
        users::check_target_auth(&target, image.records.auth.is_enabled()).await?;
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
        roll_back(&target, &status, args, &image, keys).await
    };
    let revision = crate::signals::until_interrupted(restore).await?;
    print(format!(
        "Tenant {tenant:?} has the {} keys of revision {last}, at revision {revision}.",
        image.counts.keys
    ));
    if args.with_users {
        if tenant != "default" {
            users::lost_platform_roles(&image.records.auth).for_each(print);
        }
        print("Users, roles and issuers are restored. The user root keeps its present password.");
    } else if status.awaits_rollback || is_new {
        print("Note: the tenant lacks the users of the backup. --with-users restores them.");
    }
    Ok(())
}

/// Refuses a file of another tenant, unless the command names that, or the target is new.
fn check_source_tenant(
    image: &TenantImage,
    status: &ImportStatusResponse,
    named: Option<&str>,
    is_new: bool,
) -> Result<(), Failure> {
    match &image.origin.label {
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
    copy::follow(target, revision).await?;
    leases::finish_with(target, &[]).await.map(drop)
}

/// Stages and commits the contents. Returns the tenant's revision afterwards.
async fn roll_back(
    target: &ImportClient<'_>,
    status: &ImportStatusResponse,
    args: &RestoreTenantArgs,
    image: &TenantImage,
    keys: Keys,
) -> Result<i64, Failure> {
    // A tenant awaits a rollback after `tenant reset` has emptied it. That may have lost
    // revocations of credentials, which must be back before the keys are.
    if (args.with_users || status.awaits_rollback) && !args.without_revocations {
        let left_out = users::copy_revocations(target, &image.records.auth).await?;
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
    let auth = &image.records.auth;
    let new_users = auth
        .renumbered_users(auth_revision)
        .filter(|_| args.with_users);
    let new_ids: HashMap<_, _> = new_users.map(|(user, new)| (user.id.0, new.0)).collect();
    // Otherwise a user is found by its name. The number of any other caller is the same everywhere.
    let writer = |old| match (new_ids.get(&old), UserId::of_writer(old)) {
        (Some(new), _) => (String::new(), *new),
        (None, None) => (String::new(), old),
        (None, Some(id)) => {
            let name = auth.user_by_id(id).map(|user| user.name.to_string());
            (name.unwrap_or_default(), 0)
        }
    };
    let mut parts = stage(target, status, (image, keys), id, writer).await?;
    if args.with_users {
        let piece_bytes = (status.request_bytes_max / 2).clamp(1, PIECE_BYTES_MAX) as usize;
        for piece in auth.encode().chunks(piece_bytes) {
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
    fn read(mut image: TenantImage) -> io::Result<Keys> {
        let mut file = TemporaryFile::create(&temp_dir())?;
        let (mut keys, mut offset, mut values) = (HashMap::new(), 0, BufWriter::new(&mut file));
        let _bar = ProgressBar::of_images("reading", slice::from_mut(&mut image));
        image.rows().read(&mut |row| {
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
            values.write_all(&row.value)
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
    (image, Keys { all: keys, values }): (&TenantImage, Keys),
    id: u64,
    imported_writer: impl Fn(u64) -> (String, u64),
) -> Result<u64, Failure> {
    let progress = Arc::new(Progress::default());
    progress.begin(keys.iter().map(|(_, key)| key.value_bytes as u64).sum());
    let _bar = ProgressBar::show("uploading", progress.clone());
    // Each lease is sent with its first key, under a new id. With its old id, a holder could renew a
    // lease whose lock has gone to another client.
    let (mut new_ids, mut unsent) = (HashMap::new(), HashMap::new());
    for (old, lease) in &image.records.leases {
        let id = rand::random_range(1..=i64::MAX);
        new_ids.insert(*old, id);
        unsent.insert(id, leases::LeaseTimes::of(id, lease));
    }
    let mut parts = 0;
    let mut send_step = async |step: Option<ImportStep>| {
        let Some(ImportStep::Rows { rows, .. }) = step else {
            return Ok(());
        };
        let leases = Vec::from_iter(rows.iter().filter_map(|row| unsent.remove(&row.lease)));
        let request = ImportStageRequest {
            id,
            part: parts,
            rows: rows::encode(rows, &imported_writer),
            leases: Some(leases::request(&leases)),
            access: Bytes::new(),
        };
        parts += 1;
        send(target, &request).await
    };
    let mut steps = RowSteps::after(0).for_requests(status.request_bytes_max, NAME_BYTES as u64);
    // Each key gets a revision of its own.
    for (main, (name, key)) in (1..).zip(keys) {
        let mut value = vec![0; key.value_bytes];
        let read = values.fill(&mut value, key.offset);
        read.map_err(|error| failure(format!("TMPDIR: {error}")))?;
        progress.add(value.len());
        let row = Row {
            revision: Revision::first(main),
            key: name,
            value: value.into(),
            create_revision: main,
            version: 1,
            lease: new_ids.get(&key.lease).copied().unwrap_or(0),
            tombstone: false,
            writer: key.writer,
        };
        send_step(steps.push(row)).await?;
    }
    // Even a backup without keys has one part.
    send_step(steps.finish(i64::MAX)).await?;
    Ok(parts)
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
