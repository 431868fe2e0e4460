//! `snapshot save` streams a member's snapshot into a file, and `snapshot status` describes one.

use std::{os::unix::ffi::OsStrExt, path::Path};

use holdfast_proto::EXCLUDE_DAMAGED_HEADER;
use holdfast_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use holdfast_runtime::terminal::escape_controls;
use tonic::{Request, Status, Streaming, metadata::AsciiMetadataValue};

use super::Context;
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

pub(super) async fn save(
    context: &Context<'_>,
    path: &Path,
    excluded: Option<&str>,
) -> Result<(), Failure> {
    until_interrupted(save_file(context, path, excluded)).await
}

async fn save_file(
    context: &Context<'_>,
    path: &Path,
    excluded: Option<&str>,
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
        tokio::time::timeout(limit, receive(context, &mut part, excluded))
            .await
            .unwrap_or_else(|_| Err(interrupted(DEADLINE)))?
    } else {
        receive(context, &mut part, excluded).await?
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
    excluded: Option<&str>,
) -> Result<String, Failure> {
    let refused =
        |status: &Status| interrupted(status_text(status)).with_advice(refusal::advice(status));
    let excluded = excluded.map(AsciiMetadataValue::try_from).transpose();
    let excluded = excluded.map_err(|_| {
        Failure::new(
            Exit::BadArguments,
            "--exclude-damaged takes names of tenants",
        )
    })?;
    let link = context.client.connect_any().await?;
    let opened = context
        .client
        .send_without_timeout(link, |link| open(link, excluded.clone()))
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
    excluded: Option<AsciiMetadataValue>,
) -> Result<(Option<SnapshotResponse>, Streaming<SnapshotResponse>), Status> {
    let mut request = Request::new(SnapshotRequest {});
    if let Some(names) = excluded {
        request.metadata_mut().insert(EXCLUDE_DAMAGED_HEADER, names);
    }
    let request = request;
    let mut stream = link.maintenance().snapshot(request).await?.into_inner();
    Ok((stream.message().await?, stream))
}

fn interrupted(text: impl Into<String>) -> Failure {
    Failure::new(Exit::Interrupted, text)
}
