//! upgrade status, finalize and convert.

use holdfast_proto::admin::{FinalizeUpgradeRequest, UpgradeStatusRequest};
use holdfast_storage::old_formats::convert_directory;

use super::Context;
use crate::{Exit, Failure, cli::UpgradeCommand, output};

pub(super) async fn run<'a>(
    connect: impl FnOnce() -> Result<Context<'a>, Failure>,
    command: &UpgradeCommand,
) -> Result<(), Failure> {
    match command {
        UpgradeCommand::Status => {
            let context = connect()?;
            let status = context
                .client
                .upgrade_status(&UpgradeStatusRequest {})
                .await?;
            output::write_stdout(&output::upgrade::status(context.style, &status))?;
            match status.members.iter().all(|member| member.error.is_empty()) {
                true => Ok(()),
                false => Err(Failure::reported(Exit::Error)),
            }
        }
        UpgradeCommand::Finalize => {
            let context = connect()?;
            let done = context
                .client
                .finalize_upgrade(&FinalizeUpgradeRequest {})
                .await?;
            output::write_stdout(&output::upgrade::finalization(context.style, &done))
        }
        UpgradeCommand::Convert {
            old_dir,
            new_dir,
            wal_dir,
        } => {
            let converted = convert_directory(old_dir, new_dir, wal_dir.as_deref());
            converted.map_err(|error| Failure::new(Exit::Error, error.to_string()))?;
            let (old, new) = (old_dir.display(), new_dir.display());
            let text = format!(
                "Converted {old} into {new}.\n\
                 Start the member with this release on the new directory, or move that to the old path.\n\
                 Never start it on the old one afterwards.\n"
            );
            output::write_stdout(text.as_bytes())
        }
    }
}
