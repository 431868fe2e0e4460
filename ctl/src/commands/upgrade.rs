//! upgrade status and upgrade finalize.

use holdfast_proto::admin::{FinalizeUpgradeRequest, UpgradeStatusRequest};
use tonic::{Code, Response, Status};

use super::Context;
use crate::{
    Exit, Failure,
    cli::UpgradeCommand,
    connect::{Link, Retry},
    output,
};

pub(super) async fn run(context: &Context<'_>, command: &UpgradeCommand) -> Result<(), Failure> {
    match command {
        UpgradeCommand::Status => {
            let ask = |link: Link| async move {
                skip_old_member(link.admin().upgrade_status(UpgradeStatusRequest {}).await)
            };
            let status = context.client.call(Retry::Safe, ask).await?;
            output::write_stdout(&output::upgrade::status(context.style, &status))?;
            match status.members.iter().all(|member| member.error.is_empty()) {
                true => Ok(()),
                false => Err(Failure::reported(Exit::Error)),
            }
        }
        UpgradeCommand::Finalize => {
            let ask = |link: Link| async move {
                skip_old_member(
                    link.admin()
                        .finalize_upgrade(FinalizeUpgradeRequest {})
                        .await,
                )
            };
            let done = context.client.call(Retry::Safe, ask).await?;
            output::write_stdout(&output::upgrade::finalization(context.style, &done))
        }
    }
}

/// Makes the client try its next endpoint if a member lacks the RPC.
fn skip_old_member<T>(result: Result<Response<T>, Status>) -> Result<Response<T>, Status> {
    result.map_err(|status| match status.code() {
        Code::Unimplemented => Status::unavailable(
            "the member runs Holdfast 0.1.0 or etcd, which lack this command: give the endpoint of an upgraded member",
        ),
        _ => status,
    })
}
