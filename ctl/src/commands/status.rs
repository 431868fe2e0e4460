//! status: the console's verdict on one screen.

use holdfast_console::{ClusterStatus, Severity};
use holdfast_proto::admin::{HealthRequest, HealthResponse};
use tonic::{Code, Response};

use super::{Context, console};
use crate::{
    Exit, Failure,
    connect::{Link, Retry},
    output,
};

pub(super) async fn run(context: &Context<'_>) -> Result<(), Failure> {
    let link = context.client.call(Retry::Safe, console::probe).await?;
    let status = ClusterStatus::read(console::settings(&context.client, &link)).await;
    output::write_stdout(&output::status::render(context.style, &status))?;
    match status.severity {
        Severity::Healthy => Ok(()),
        Severity::Warning => Err(Failure::reported(Exit::Warnings)),
        Severity::Critical => Err(Failure::reported(Exit::Error)),
    }
}

/// etcd's RPCs cover only the caller's tenant. Fails if an administrator of the platform would
/// overlook problems of these `kinds` because of that.
pub(super) async fn check_other_tenants(
    context: &Context<'_>,
    kinds: &[&str],
) -> Result<(), Failure> {
    let ask = |link: Link| async move {
        match link.admin().health(HealthRequest {}).await {
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(Response::new(HealthResponse::default()))
            }
            answer => answer,
        }
    };
    let health = context.client.call(Retry::Safe, ask).await?;
    let problems = health.platform.into_iter().flat_map(|all| all.problems);
    let found: Vec<String> = problems
        .filter(|problem| kinds.contains(&problem.kind.as_str()))
        .map(|problem| holdfast_console::describe(&problem))
        .collect();
    if found.is_empty() {
        return Ok(());
    }
    let text = "this command covers only the tenant default: run holdfastctl status";
    Err(Failure::new(
        Exit::Error,
        format!("{text}\n{}", found.join("\n")),
    ))
}
