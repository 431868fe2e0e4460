//! `tenant rollback`: replaces the keys of a tenant with those of a backup.
//!
//! This program reads the backup with the caller's own access to it, and sends the contents as a
//! root of the tenant. So a rollback gives no user a new permission. The contents are first staged:
//! uploaded in numbered parts, without effect. A commit then makes the cluster apply them.

use std::{
    collections::HashMap,
    env::temp_dir,
    io::{BufWriter, Write},
    time::Duration,
};

use bytes::Bytes;
use holdfast_backup::file::{
    Backup, BackupError, HashCheck, LOST_REVOCATIONS_WARNING, ReadAt, TemporaryFile,
    encryption::KeySet, with_progress,
};
use holdfast_config::offline::{ArchiveArgs, OfflineCommand, RestorePoint};
use holdfast_proto::admin::{
    ImportCommitRequest, ImportPhase, ImportRow, ImportStageRequest, ImportStatusResponse,
};
use prost::Message;
use tokio::time::{Instant, sleep};

use super::{
    copy, failed,
    preflight::{self, RequiredLimits},
    print_line,
    rows::{BATCH_BYTES, BATCH_ROWS},
    side::ImportClient,
    users,
};
use crate::{
    Exit, Failure,
    cli::{Globals, RollbackArgs},
    server_program,
};

const USAGE: &str =
    "tenant rollback needs either --snapshot, or --backup-url with --at or --revision";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Replaces the keys of the caller's tenant by those of a backup.
pub(crate) async fn rollback(globals: &Globals, args: &RollbackArgs) -> Result<(), Failure> {
    // Accept a snapshot alone, or an archive with at most one of `--at` and `--revision`.
    let ((Some(_), None, None, None) | (None, Some(_), _, None) | (None, Some(_), None, Some(_))) =
        (&args.snapshot, &args.backup_url, &args.at, args.revision)
    else {
        return Err(Failure::new(Exit::BadArguments, USAGE));
    };
    let target = ImportClient::connect("target", globals, &args.retry).await?;
    let status = target.status().await?;
    check_target(&status, args)?;
    let tenant = &status.tenant;
    let backup = open(&status, args).await?;
    if backup.contents.revisions().0 <= 1 {
        return Err(failed(
            "the backup is from before the tenant's first write, or the end of its import",
        ));
    }
    // A tenant awaits a rollback after `tenant reset` has emptied it. That may have lost
    // revocations of credentials, which must be back before the keys are.
    if (args.with_users || status.awaits_rollback) && !args.without_revocations {
        users::copy_revocations(&target, &backup.contents.users()).await?;
    }
    if status.awaits_rollback {
        print_line(LOST_REVOCATIONS_WARNING)?;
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
    let auth = &backup.contents.records.auth;
    let new_users = auth
        .renumbered_users(auth_revision)
        .filter(|_| args.with_users);
    let new_ids: HashMap<_, _> = new_users.map(|(user, new)| (user.id.0, new.0)).collect();
    let writer = |old| match new_ids.get(&old) {
        Some(new) => (String::new(), *new),
        None => backup.contents.imported_writer(old),
    };
    let mut parts = stage(&target, &status, &backup, id, writer).await?;
    if args.with_users {
        for piece in auth.encode().chunks(part_bytes(&status)) {
            let request = ImportStageRequest {
                id,
                part: parts,
                access: Bytes::copy_from_slice(piece),
                ..Default::default()
            };
            send(&target, &request).await?;
            parts += 1;
        }
    }
    let request = ImportCommitRequest {
        id,
        parts,
        auth_revision,
    };
    let revision = commit(&target, request, args).await?;
    print_line(format!(
        "Tenant {tenant:?} has the {} keys of revision {} again, at revision {revision}.",
        backup.contents.keys,
        backup.contents.revisions().0
    ))?;
    if args.with_users {
        for note in backup.contents.users_for(tenant == "default").notes {
            print_line(format!("Note: {note}"))?;
        }
        print_line(
            "Users, roles and issuers are restored. The user root keeps its present password.",
        )?;
    } else if status.awaits_rollback {
        print_line("Note: the reset has removed all users but root. --with-users restores them.")?;
    }
    Ok(())
}

/// Fails if the caller, the flags or the tenant's state rule out a rollback.
fn check_target(status: &ImportStatusResponse, args: &RollbackArgs) -> Result<(), Failure> {
    let tenant = &status.tenant;
    let wants_newest = args.backup_url.is_some() && args.at.is_none() && args.revision.is_none();
    if *tenant != args.name {
        return Err(failed(format!(
            "the credentials are of tenant {tenant:?}. Only the root of a tenant can roll it back"
        )));
    } else if wants_newest && !status.awaits_rollback {
        return Err(Failure::new(Exit::BadArguments, USAGE));
    } else if (status.phase() != ImportPhase::None && !status.awaits_rollback)
        || !status.fenced_for.is_empty()
    {
        return Err(failed(format!(
            "tenant {tenant:?} is fenced, or in an import or a rollback"
        )));
    } else if args.with_users && !["", "root"].contains(&&*status.user) {
        return Err(failed(
            "--with-users would delete your own user. Run it as root",
        ));
    } else if args.with_users && status.auth_revision == 0 {
        // A commit without an auth revision would restore only the keys.
        return Err(failed(
            "the cluster has format level 1, which this release does not support: a platform administrator must upgrade it to Holdfast 0.2.0, and run `holdfastctl upgrade finalize`",
        ));
    }
    Ok(())
}

/// Verifies the tenant's part of the backup.
async fn open(status: &ImportStatusResponse, args: &RollbackArgs) -> Result<Backup, Failure> {
    if let Some(path) = &args.snapshot {
        let whole = copy::open(path.as_ref(), HashCheck::Required).await?;
        let part = extract(&whole, status, args);
        return Ok(part
            .map_err(|error| failed(format!("{path}: {error}")))?
            .unwrap_or(whole));
    }
    // Without a snapshot file, the server program builds one from the archive.
    let mut file =
        TemporaryFile::create(&temp_dir()).map_err(|error| failed(format!("TMPDIR: {error}")))?;
    let archive = ArchiveArgs {
        backup_url: args.backup_url.clone(),
        backup_key: args.backup_key.clone(),
        backup_key_file: args.backup_key_file.clone(),
        timeline: args.timeline.clone(),
        tenant: Some(status.uid.clone()),
        ..ArchiveArgs::default()
    };
    let point = RestorePoint {
        at: args.at.clone(),
        revision: args.revision,
        ..RestorePoint::default()
    };
    let command = OfflineCommand::StreamTenant(archive, point);
    server_program::run(&args.server, &command, Some(&mut file)).await?;
    let verified = tokio::task::spawn_blocking(move || {
        with_progress("verifying", |progress| {
            Backup::verify(Box::new(file), HashCheck::Required, progress)
        })
    });
    let verified = verified.await.map_err(|error| failed(error.to_string()))?;
    verified.map_err(|error| failed(format!("the restored snapshot: {error}")))
}

/// Decrypts the tenant in a platform's snapshot. `None` if the file's plain part is the tenant's.
fn extract(
    whole: &Backup,
    status: &ImportStatusResponse,
    args: &RollbackArgs,
) -> Result<Option<Backup>, Box<dyn std::error::Error>> {
    let platform = whole.platform()?.filter(|_| status.tenant != "default");
    let keys = KeySet::of_flags(args.backup_key.as_deref(), args.backup_key_file.as_deref())?;
    let (platform, keys) = match (platform, keys) {
        (None, None) => return Ok(None),
        // Otherwise a forged plain file would pass for an authenticated one.
        (None, _) => return Err("the backup key does not protect this tenant in it. Omit --backup-key-file if you trust the file".into()),
        (Some(platform), _) if platform.key().is_none() => return Err("it has only the tenant default".into()),
        (Some(_), None) => return Err("it is the platform's snapshot: give --backup-key-file or --backup-key".into()),
        (Some(platform), Some(keys)) => (platform, keys),
    };
    let own = platform
        .registry
        .iter()
        .find(|(_, record)| record.uid.to_string() == status.uid);
    let (id, _) = own.ok_or("it has no tenant with the UID of this one")?;
    let mut file = TemporaryFile::create(&temp_dir())?;
    Ok(Some(with_progress("decrypting", |progress| {
        platform.extract(&keys, id, progress, &mut file)?;
        Backup::verify(Box::new(file), HashCheck::Skipped, progress)
    })?))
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

/// The keys in the order of their creation, on which locks and queues depend.
fn read_keys(
    backup: &Backup,
    values: &mut TemporaryFile,
) -> Result<Vec<(Bytes, BackupKey)>, BackupError> {
    let (mut keys, mut offset, mut values) = (HashMap::new(), 0, BufWriter::new(values));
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
    let mut keys = Vec::from_iter(keys);
    keys.sort_unstable_by_key(|(_, key)| (key.create_revision, key.offset));
    Ok(keys)
}

/// Checks the limits, and sends all keys with their leases. Returns the number of parts.
async fn stage(
    target: &ImportClient<'_>,
    status: &ImportStatusResponse,
    backup: &Backup,
    id: u64,
    imported_writer: impl Fn(u64) -> (String, u64),
) -> Result<u64, Failure> {
    let unreadable =
        |error: BackupError| failed(format!("cannot copy the backup to TMPDIR: {error}"));
    let mut values =
        TemporaryFile::create(&temp_dir()).map_err(|error| unreadable(error.into()))?;
    let keys = read_keys(backup, &mut values).map_err(unreadable)?;
    let mut needs = RequiredLimits::default();
    for (name, key) in &keys {
        needs.add_row(name.len(), key.value_bytes);
    }
    needs.require("keys", keys.len());
    needs.require(
        "total-key-bytes",
        keys.iter().map(|(name, _)| name.len()).sum(),
    );
    needs.add_leases(keys.iter().map(|(_, key)| key.lease));
    preflight::report(&needs.unmet(status))?;

    // Each lease is sent with its first key, under a new id. The id 0 means no lease.
    let mut unsent: HashMap<_, _> = backup
        .contents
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
                .map_err(|error| unreadable(error.into()))?;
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
            leases: Some(super::leases::request(&leases)),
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
async fn commit(
    target: &ImportClient<'_>,
    request: ImportCommitRequest,
    args: &RollbackArgs,
) -> Result<i64, Failure> {
    target
        .call(|link| async move { link.import().import_commit(request).await })
        .await?;
    print_line("The rollback is committed. The cluster completes it, also without this command.")?;
    let (mut revision, mut since) = (0, Instant::now());
    loop {
        let status = target.status().await?;
        if status.phase() == ImportPhase::None {
            return Ok(status.revision);
        } else if status.revision > revision {
            (revision, since) = (status.revision, Instant::now());
        } else if since.elapsed() > args.retry.timeout {
            return Err(failed(
                "the rollback does not advance. See the leader's log",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}
