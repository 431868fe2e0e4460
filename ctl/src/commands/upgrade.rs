//! upgrade status, finalize and convert.

use holdfast_proto::admin::{FinalizeUpgradeRequest, UpgradeStatusRequest};
use holdfast_storage::old_formats::convert_directory;
use std::path::{Path, absolute};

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
        } => convert(old_dir, new_dir, wal_dir.as_deref()),
    }
}

fn convert(old_dir: &Path, new_dir: &Path, wal_dir: Option<&Path>) -> Result<(), Failure> {
    if wal_dir.is_some_and(|wal_dir| absolute(wal_dir).ok() == absolute(new_dir).ok()) {
        let text = "--wal-dir must be another directory than NEW_DIR";
        return Err(Failure::new(Exit::Error, text));
    }
    let converted = convert_directory(old_dir, new_dir, wal_dir);
    converted.map_err(|error| Failure::new(Exit::Error, error.to_string()))?;
    let (old, new) = (old_dir.display(), new_dir.display());
    let log = wal_dir.map_or_else(String::new, |it| {
        format!(
            " Its --wal-dir is now {}, and must stay there.",
            it.display()
        )
    });
    let text = format!(
        "Converted {old} into {new}.\n\
         Start the member with this release on the new directory, or move that to the old path.{log}\n\
         Only that start checks the log and the store, so keep the old directory. Never use it while members run on new ones.\n"
    );
    output::write_stdout(text.as_bytes())
}
