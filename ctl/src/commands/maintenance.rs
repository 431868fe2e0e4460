//! alarm list, alarm disarm and defrag.

use std::time::Instant;

use holdfast_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, DefragmentRequest, alarm_request::AlarmAction,
};
use holdfast_proto::problem::ProblemKind;

use super::{Context, endpoint::endpoints};
use crate::{
    Exit, Failure,
    go_syntax::format_duration,
    output::{self, CommandOutput},
};

pub(super) async fn alarm_list(context: &Context<'_>) -> Result<(), Failure> {
    context.show(CommandOutput::Alarms(&alarms(context).await?))?;
    super::status::check_other_tenants(context, &[ProblemKind::Corrupt, ProblemKind::NoSpace]).await
}

/// Disarms the alarms one by one. The printed response has no header, as it combines several
/// responses.
pub(super) async fn alarm_disarm(context: &Context<'_>) -> Result<(), Failure> {
    let mut disarmed = AlarmResponse::default();
    for AlarmMember { member_id, alarm } in alarms(context).await?.alarms {
        let request = AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id,
            alarm,
        };
        let response = context.client.alarm(&request).await?;
        disarmed.alarms.extend(response.alarms);
    }
    context.show(CommandOutput::Alarms(&disarmed))
}

async fn alarms(context: &Context<'_>) -> Result<AlarmResponse, Failure> {
    // The default request gets the alarms of all members.
    Ok(context.client.alarm(&AlarmRequest::default()).await?)
}

pub(super) async fn defrag(context: &Context<'_>, cluster: bool) -> Result<(), Failure> {
    let mut failed = false;
    for endpoint in endpoints(context, cluster).await? {
        let start = Instant::now();
        let result = match context.client.link(&endpoint).await {
            Ok(link) => {
                let sent = context.client.send(link, |link| async move {
                    link.maintenance().defragment(DefragmentRequest {}).await
                });
                sent.await
                    .map_err(|status| Failure::rpc(Exit::Error, &status))
            }
            Err(error) => Err(error.into()),
        };
        let took = format_duration(start.elapsed());
        match result {
            Ok(_) => output::write_stdout(
                format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n").as_bytes(),
            )?,
            Err(failure) => {
                failed = true;
                output::write_stderr(
                    format!(
                        "Failed to defragment etcd member[{endpoint}]. took {took}. ({failure})\n{}",
                        failure.advice()
                    )
                    .as_bytes(),
                );
            }
        }
    }
    if failed {
        return Err(Failure::reported(Exit::Error));
    }
    Ok(())
}
