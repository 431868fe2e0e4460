//! `snapshot save` streams a member's snapshot into a file, and `snapshot status` describes one.

use std::{os::unix::ffi::OsStrExt, path::Path};

use holdfast_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use holdfast_proto::{ALLOW_STALE_HEADER, EXCLUDE_DAMAGED_HEADER};
use holdfast_runtime::terminal::escape_controls;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Request, Status, Streaming};

use super::{Context, bad_arguments};
use crate::{
    Exit, Failure,
    connect::Link,
    failure::{DEADLINE, status_text},
    output::{self, CommandOutput, Format, SnapshotSummary, Style},
    part_file::PartFile,
    refusal,
    signals::until_interrupted,
};

pub(super) fn status(file: &Path, style: Style) -> Result<(), Failure> {
    let mut summary = SnapshotSummary::read(file)
        .map_err(|error| Failure::new(Exit::Error, format!("{}: {error}", file.display())))?;
    // The file is untrusted input.
    summary.version = output::printable(&summary.version);
    output::show(style, CommandOutput::Backup(&summary))?;
    // Scripts for etcd parse the standard output.
    if style.format != Format::Json {
        output::write_stderr(escape_controls(summary.tenant_lines().as_bytes()).as_bytes());
    }
    Ok(())
}

/// The headers for the flags of `snapshot save`. etcd's request has no fields.
pub(super) fn headers(excluded: Option<&str>, allow_stale: bool) -> Result<MetadataMap, Failure> {
    let mut headers = MetadataMap::new();
    if let Some(names) = excluded {
        let names = AsciiMetadataValue::try_from(names)
            .or_else(|_| bad_arguments("--exclude-damaged takes names of tenants"))?;
        headers.insert(EXCLUDE_DAMAGED_HEADER, names);
    }
    if allow_stale {
        headers.insert(ALLOW_STALE_HEADER, AsciiMetadataValue::from_static("true"));
    }
    Ok(headers)
}

pub(super) async fn save(
    context: &Context<'_>,
    path: &Path,
    headers: &MetadataMap,
) -> Result<(), Failure> {
    until_interrupted(save_file(context, path, headers)).await
}

async fn save_file(
    context: &Context<'_>,
    path: &Path,
    headers: &MetadataMap,
) -> Result<(), Failure> {
    let endpoints = &context.client.globals().endpoints;
    if endpoints.len() != 1 {
        return Err(interrupted(format!(
            "snapshot must be requested to one selected node, not multiple [{}]",
            endpoints.join(" ")
        )));
    }
    let mut part = PartFile::create(path)?;
    // A snapshot can take long, so the timeout applies only if the user has set it.
    let version = if context.client.globals().command_timeout_given {
        let limit = context.client.globals().command_timeout;
        tokio::time::timeout(limit, receive(context, &mut part, headers))
            .await
            .unwrap_or_else(|_| Err(interrupted(DEADLINE)))?
    } else {
        receive(context, &mut part, headers).await?
    };
    part.finish(path)?;

    let mut message = b"Snapshot saved at ".to_vec();
    message.extend_from_slice(path.as_os_str().as_bytes());
    message.push(b'\n');
    // Servers before 3.6 send no version.
    if !version.is_empty() {
        message.extend_from_slice(format!("Server version {version}\n").as_bytes());
    }
    output::write_stdout(&message)
}

/// Writes the stream to the file and returns the storage version of the server.
async fn receive(
    context: &Context<'_>,
    part: &mut PartFile,
    headers: &MetadataMap,
) -> Result<String, Failure> {
    let refused =
        |status: &Status| interrupted(status_text(status)).with_advice(refusal::advice(status));
    let link = context.client.connect_any().await?;
    let opened = context
        .client
        .send_without_timeout(link, |link| open(link, headers.clone()))
        .await;
    let (mut first, mut stream) = opened.map_err(|error| refused(&error.into()))?;
    let mut version = String::new();
    let mut missing = None;
    while let Some(chunk) = match first.take() {
        Some(chunk) => Some(chunk),
        None => stream.message().await.map_err(|status| refused(&status))?,
    } {
        part.write(&chunk.blob)
            .map_err(|error| interrupted(format!("could not write snapshot: {error}")))?;
        missing = Some(chunk.remaining_bytes);
        if version.is_empty() {
            version = chunk.version;
        }
    }
    match missing {
        Some(0) => Ok(version),
        Some(bytes) => Err(interrupted(format!(
            "could not write snapshot: the stream ended {bytes} bytes early"
        ))),
        None => Err(interrupted(
            "could not write snapshot: the stream was empty",
        )),
    }
}

/// Starts a snapshot. It succeeds once the first chunk has arrived.
async fn open(
    link: Link,
    headers: MetadataMap,
) -> Result<(Option<SnapshotResponse>, Streaming<SnapshotResponse>), Status> {
    let mut request = Request::new(SnapshotRequest {});
    *request.metadata_mut() = headers;
    let mut stream = link.maintenance().snapshot(request).await?.into_inner();
    Ok((stream.message().await?, stream))
}

fn interrupted(text: impl Into<String>) -> Failure {
    Failure::new(Exit::Interrupted, text)
}
