//! Copies the history in a snapshot to the target.

use std::{path::Path, sync::Arc};

use holdfast_backup::file::{Backup, BackupError, HashCheck, Progress, with_progress};
use holdfast_client::ErrorKind;
use holdfast_proto::admin::{
    ImportBeginRequest, ImportFollowRequest, ImportPhase, ImportRow, ImportStatusResponse,
};
use tokio::{sync::mpsc, task::spawn_blocking};

use super::{failed, keys::KeyMap, rows::RowSender, side::ImportClient, unrecoverable_error};
use crate::Failure;

/// Bytes of rows that the reading thread passes on at once.
const CHUNK_BYTES: usize = 256 << 10;
const QUEUED_CHUNKS: usize = 8;

/// Verifies a snapshot. Rows that its compaction had yet to remove are left out, so that all
/// snapshots with that compaction have the same history.
pub(super) async fn open(path: &Path) -> Result<Backup, Failure> {
    let owned = path.to_owned();
    let opened = spawn_blocking(move || {
        let mut backup = with_progress("verifying", |p| {
            Backup::open(&owned, HashCheck::Required, p)
        })?;
        backup.leave_out_compacted_rows()?;
        Ok(backup)
    });
    let opened = opened.await.map_err(|error| failed(error.to_string()))?;
    opened.map_err(|error: BackupError| failed(format!("{}: {error}", path.display())))
}

/// Refuses a target that cannot take the data of `source`.
pub(super) fn check_target(status: &ImportStatusResponse, source: &str) -> Result<(), Failure> {
    let tenant = &status.tenant;
    match status.phase() {
        ImportPhase::None if status.revision > 1 => Err(failed(format!(
            "tenant {tenant:?} is at revision {}, and no import is in progress. Revisions can only be kept in a new tenant or cluster",
            status.revision
        ))),
        ImportPhase::Copying | ImportPhase::Following if status.source != source => {
            Err(failed(format!(
                "tenant {tenant:?} is importing {:?}, but this is {source:?}",
                status.source
            )))
        }
        _ => Ok(()),
    }
}

/// Begins the import, unless it has begun.
pub(super) async fn begin(
    target: &ImportClient<'_>,
    source: &str,
    backup: &Backup,
) -> Result<(), Failure> {
    let (_, compacted) = backup.contents.revisions();
    let begin = ImportBeginRequest {
        source: source.to_owned(),
        source_compacted: compacted,
    };
    let begin = &begin;
    target
        .call(|link| async move { link.import().import_begin(begin.clone()).await })
        .await?;
    Ok(())
}

/// Sends all rows that the target lacks.
pub(super) async fn copy(
    target: &ImportClient<'_>,
    backup: &Arc<Backup>,
    map: &KeyMap,
) -> Result<(), Failure> {
    let (revision, compacted) = backup.contents.revisions();
    let status = target.status().await?;
    // A copy cannot continue from a newer snapshot that has compacted the next revisions.
    if compacted != status.source_compacted && compacted > status.revision && status.revision > 1 {
        return Err(unrecoverable_error(&format!(
            "the copy was interrupted at revision {}, and the source has since compacted at {compacted}",
            status.revision
        )));
    }
    let (chunks, mut received) = mpsc::channel(QUEUED_CHUNKS);
    let (backup, map, after) = (backup.clone(), map.clone(), status.revision);
    let reading = spawn_blocking(move || {
        with_progress("copying", |p| read(&backup, p, &map, after, &chunks))
    });
    let mut sender = RowSender::new(target, &status, after);
    while let Some(chunk) = received.recv().await {
        for row in &chunk {
            sender.push(row).await?;
        }
    }
    let read = reading.await.map_err(|error| failed(error.to_string()))?;
    read.map_err(|error| failed(format!("cannot read the snapshot again: {error}")))?;
    sender.complete(revision).await?;
    sender.flush().await
}

/// Lets the target's clients read, and compacts it.
pub(crate) async fn follow(target: &ImportClient<'_>, compacted: i64) -> Result<(), Failure> {
    let request = ImportFollowRequest { compacted };
    let sent = target.try_call(|link| async move { link.import().import_follow(request).await });
    match sent.await? {
        Err(status) if ErrorKind::of(&status) != ErrorKind::NotImporting => {
            Err(target.refused(&status))
        }
        _ => Ok(()),
    }
}

/// Reads the snapshot's imported rows above revision `after`, and sends them to `chunks`.
fn read(
    backup: &Backup,
    progress: &Progress,
    map: &KeyMap,
    after: i64,
    chunks: &mpsc::Sender<Vec<ImportRow>>,
) -> Result<(), BackupError> {
    let send = |chunk| {
        let sent = chunks.blocking_send(chunk);
        sent.map_err(|_| BackupError::Io(std::io::ErrorKind::BrokenPipe.into()))
    };
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    backup.read_rows(progress, |row| {
        let key = map.target_key(&row.key);
        let Some(key) = key.filter(|_| row.revision.main > after) else {
            return Ok(());
        };
        bytes += size_of::<ImportRow>() + key.len() + row.value.len();
        chunk.push(ImportRow {
            revision: row.revision.main,
            sub: row.revision.sub,
            key,
            is_deletion: row.tombstone,
            value: row.value,
            create_revision: row.create_revision,
            version: row.version,
            lease: row.lease,
            ..ImportRow::default()
        });
        if bytes < CHUNK_BYTES {
            return Ok(());
        }
        bytes = 0;
        send(std::mem::take(&mut chunk))
    })?;
    send(chunk)
}
