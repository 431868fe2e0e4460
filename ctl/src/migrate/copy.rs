//! Copies the history in a snapshot to the target.

use std::{io, path::Path, slice};

use holdfast_backup::file::{
    BackupError, Format, HashCheck, ProgressBar, SnapshotFile, with_progress,
};
use holdfast_client::ErrorKind;
use holdfast_proto::admin::{
    ImportBeginRequest, ImportFollowRequest, ImportPhase, ImportStatusResponse,
};
use holdfast_state::TenantImage;
use holdfast_storage::Row;
use tokio::{sync::mpsc, task::spawn_blocking};

use super::{failed, keys::KeyMap, rows::RowSender, side::ImportClient, unrecoverable_error};
use crate::Failure;

/// Bytes of rows that the reading thread passes on at once.
const CHUNK_BYTES: usize = 256 << 10;
const QUEUED_CHUNKS: usize = 8;

/// Verifies a snapshot, and returns its imported keys under their new names. Rows that its
/// compaction had yet to remove are left out, so that all snapshots with that compaction have the
/// same history.
pub(super) async fn open(path: &Path, map: &KeyMap) -> Result<TenantImage, Failure> {
    let (owned, map) = (path.to_owned(), map.clone());
    let opened = spawn_blocking(move || {
        let open = |progress: &_| SnapshotFile::open(&owned, HashCheck::Required, progress);
        let SnapshotFile {
            mut image, format, ..
        } = with_progress("verifying", open)?;
        // etcd records whether its compaction was finished, so its files have no such rows.
        if format == Format::Holdfast {
            image.drop_compacted_rows()?;
        }
        image.map_rows(move |row| {
            let key = map.target_key(&row.key)?;
            Some(Row { key, ..row })
        });
        Ok(image)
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
    backup: &TenantImage,
) -> Result<(), Failure> {
    let begin = ImportBeginRequest {
        source: source.to_owned(),
        source_compacted: backup.records.compacted.unwrap_or(0),
    };
    let begin = &begin;
    target
        .call(|link| async move { link.import().import_begin(begin.clone()).await })
        .await?;
    Ok(())
}

/// Sends all rows that the target lacks.
pub(super) async fn copy(target: &ImportClient<'_>, backup: &TenantImage) -> Result<(), Failure> {
    let (revision, compacted) = (
        backup.records.revision,
        backup.records.compacted.unwrap_or(0),
    );
    let status = target.status().await?;
    // A copy cannot continue from a newer snapshot that has compacted the next revisions.
    if compacted != status.source_compacted && compacted > status.revision && status.revision > 1 {
        return Err(unrecoverable_error(&format!(
            "the copy was interrupted at revision {}, and the source has since compacted at {compacted}",
            status.revision
        )));
    }
    let (chunks, mut received) = mpsc::channel(QUEUED_CHUNKS);
    let (backup, after) = (backup.clone(), status.revision);
    let reading = spawn_blocking(move || read(backup, after, &chunks));
    let mut sender = RowSender::new(target, &status, after);
    while let Some(chunk) = received.recv().await {
        for row in chunk {
            sender.push(row).await?;
        }
    }
    let read = reading.await.map_err(|error| failed(error.to_string()))?;
    read.map_err(|error| failed(format!("cannot read the snapshot again: {error}")))?;
    sender.complete(revision).await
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

/// Reads the rows above revision `after`, and sends them to `chunks`.
fn read(mut backup: TenantImage, after: i64, chunks: &mpsc::Sender<Vec<Row>>) -> io::Result<()> {
    let _bar = ProgressBar::of_images("copying", slice::from_mut(&mut backup));
    let send = |chunk| {
        chunks
            .blocking_send(chunk)
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    };
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    backup.rows().read(&mut |row| {
        if row.revision.main > after {
            bytes += size_of::<Row>() + row.key.len() + row.value.len();
            chunk.push(row);
        }
        if bytes < CHUNK_BYTES {
            return Ok(());
        }
        bytes = 0;
        send(std::mem::take(&mut chunk))
    })?;
    send(chunk)
}
