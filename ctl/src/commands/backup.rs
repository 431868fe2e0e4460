//! snapshot status, verify and restore, and backup. All but the first run the server binary, which
//! can read an archive and write a data directory.

use std::{
    env,
    path::{Path, PathBuf},
};

use holdfast_config::offline::{OfflineCommand, SnapshotAction, SnapshotArgs};
use holdfast_runtime::terminal::escape_controls;

use super::bad_arguments;
use crate::{
    Exit, Failure,
    cli::{BackupArgs, Globals, ServerProgram, SnapshotRestoreArgs},
    import,
    output::{self, CommandOutput, Format, SnapshotSummary, Style},
    server_program,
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

pub(super) async fn verify(args: &SnapshotArgs, server: &ServerProgram) -> Result<(), Failure> {
    let command = OfflineCommand::Snapshot(SnapshotAction::Verify(args.clone()));
    server_program::run(server, &command, None).await
}

pub(super) async fn restore(globals: &Globals, args: &SnapshotRestoreArgs) -> Result<(), Failure> {
    let mut restore = args.restore.clone();
    if let Some(tenant) = &args.to_tenant {
        let settings = restore.member.settings(&restore.settings);
        if let Some((name, _)) = settings.iter().find_map(|flag| flag.split_once('=')) {
            return bad_arguments(format!(
                "{name} is for a data directory, not for --to-tenant"
            ));
        }
        if tenant.is_empty() {
            return bad_arguments("--to-tenant needs the name of a tenant");
        }
        return Box::pin(import::restore(globals, args, tenant)).await;
    }
    // Scripts for etcd give no time, and expect the revisions of the snapshot.
    let program = PathBuf::from(env::args_os().next().unwrap_or_default());
    restore.ignore_other_restores |= program.ends_with("etcdutl") || program.ends_with("etcdctl");
    let command = OfflineCommand::Snapshot(SnapshotAction::Restore(restore));
    server_program::run(&args.server, &command, None).await
}

/// backup list, verify, restore and restore-into.
pub(super) async fn run_archive_command(args: &BackupArgs, style: Style) -> Result<(), Failure> {
    let command = OfflineCommand::Backup {
        archive: args.archive.clone(),
        json: style.format == Format::Json,
        command: args.command.clone(),
    };
    server_program::run(&args.server, &command, None).await
}
