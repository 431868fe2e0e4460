//! upgrade status and upgrade finalize.

use holdfast_proto::admin::{FinalizeUpgradeRequest, UpgradeStatusRequest};

use super::Context;
use crate::{Exit, Failure, cli::UpgradeCommand, output};

pub(super) async fn run(context: &Context<'_>, command: &UpgradeCommand) -> Result<(), Failure> {
    match command {
        UpgradeCommand::Status => {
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
            let done = context
                .client
                .finalize_upgrade(&FinalizeUpgradeRequest {})
                .await?;
            output::write_stdout(&output::upgrade::finalization(context.style, &done))
        }
    }
}
