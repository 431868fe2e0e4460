//! endpoint health, status and hashkv. Each endpoint is queried separately.

use std::time::Instant;

use futures::future::join_all;
use holdfast_proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthStatusRequest, HashKvRequest, RangeRequest, StatusRequest,
};
use holdfast_proto::problem::ProblemKind;
use tonic::{Code, Response, Status};

use super::{Context, members};
use crate::{
    Exit, Failure,
    cli::EndpointCommand,
    connect::Link,
    failure::status_text,
    go_syntax::format_duration,
    output::{self, CommandOutput, EndpointHealth, EndpointResponse, alarm_name},
};

/// The endpoints of `--endpoints`, or those of all members with `--cluster`.
pub(super) async fn endpoints(
    context: &Context<'_>,
    cluster: bool,
) -> Result<Vec<String>, Failure> {
    if !cluster {
        return Ok(context.client.globals().endpoints.clone());
    }
    let members = members(context, true).await.map_err(|failure| {
        failure.map_text(|text| {
            format!("failed to fetch endpoints from etcd cluster member list: {text}")
        })
    })?;
    let urls = members
        .members
        .iter()
        .flat_map(|member| &member.client_ur_ls);
    // The URLs are escaped because they are printed. No valid URL has a control character.
    Ok(urls.map(|url| output::printable(url)).collect())
}

pub(super) async fn run(
    context: &Context<'_>,
    command: &EndpointCommand,
    cluster: bool,
) -> Result<(), Failure> {
    match command {
        EndpointCommand::Health => health(context, cluster).await,
        EndpointCommand::Status => status(context, cluster).await,
        EndpointCommand::Hashkv { rev } => hash_kv(context, cluster, *rev).await,
    }
}

async fn health(context: &Context<'_>, cluster: bool) -> Result<(), Failure> {
    let endpoints = endpoints(context, cluster).await?;
    let checks = endpoints.iter().map(|endpoint| check(context, endpoint));
    let results = join_all(checks).await;
    context.show(CommandOutput::Health(&results))?;
    if results.iter().any(|health| health.error.is_some()) {
        return Err(Failure::new(Exit::Error, "unhealthy cluster"));
    }
    Ok(())
}

async fn check(context: &Context<'_>, endpoint: &str) -> EndpointHealth {
    let health = |start: Instant, error| EndpointHealth {
        endpoint: endpoint.to_owned(),
        took: format_duration(start.elapsed()),
        error,
    };
    let start = Instant::now();
    let link = match context.client.link(endpoint).await {
        Ok(link) => link,
        Err(error) => return health(start, Some(Failure::from(error).to_string())),
    };
    // The measured time excludes connecting and authenticating.
    let start = Instant::now();
    // Any key will do: a linearizable read needs a quorum, and so does a "permission denied" error.
    let request = RangeRequest {
        key: "health".into(),
        ..RangeRequest::default()
    };
    let read = context.client.send(link.clone(), |link| {
        let request = request.clone();
        async move { link.kv().range(request).await }
    });
    let mut health = match read.await {
        Ok(_) => health(start, None),
        Err(status) if status.code() == Code::PermissionDenied => health(start, None),
        Err(status) => return health(start, Some(status_text(&status))),
    };
    let alarms = context.client.send(link, |link| async move {
        link.maintenance().alarm(AlarmRequest::default()).await
    });
    health.error = match alarms.await {
        Err(_) => Some("Unable to fetch the alarm list".to_owned()),
        Ok(response) if response.alarms.is_empty() => None,
        Ok(response) => {
            let names =
                response
                    .alarms
                    .iter()
                    .map(|member| match AlarmType::try_from(member.alarm) {
                        Ok(AlarmType::Nospace | AlarmType::Corrupt) => {
                            alarm_name(member.alarm) + " "
                        }
                        _ => "UNKNOWN ".to_owned(),
                    });
            Some(format!("Active Alarm(s): {}", names.collect::<String>()))
        }
    };
    health
}

async fn status(context: &Context<'_>, cluster: bool) -> Result<(), Failure> {
    let ask = |link: Link| async move { link.maintenance().status(StatusRequest {}).await };
    let (responses, failed) = call_each_endpoint(context, cluster, "status", ask).await?;
    context.show(CommandOutput::Status(&responses))?;
    if let Some(responding) = responses.first() {
        warn_of_missing_authentication(context, &responding.endpoint).await;
    }
    match failed {
        Some(_) => Err(Failure::reported(Exit::Error)),
        None => Ok(()),
    }
}

/// Warns on stderr if authentication is disabled. One endpoint is enough, because the setting is
/// cluster-wide. Errors of this request are ignored.
async fn warn_of_missing_authentication(context: &Context<'_>, endpoint: &str) {
    let Ok(link) = context.client.link(endpoint).await else {
        return;
    };
    let ask = |link: Link| async move { link.auth().auth_status(AuthStatusRequest {}).await };
    if let Ok(status) = context.client.send(link, ask).await
        && !status.enabled
    {
        output::write_stderr(
            b"warning: authentication is off: anyone who can connect to this cluster can read and change everything\n",
        );
    }
}

async fn hash_kv(context: &Context<'_>, cluster: bool, revision: i64) -> Result<(), Failure> {
    let ask =
        |link: Link| async move { link.maintenance().hash_kv(HashKvRequest { revision }).await };
    let (responses, failed) = call_each_endpoint(context, cluster, "hash", ask).await?;
    context.show(CommandOutput::HashKv(&responses))?;
    failed.map_or(Ok(()), Err)?;
    super::status::check_other_tenants(
        context,
        &[
            ProblemKind::Corrupt,
            ProblemKind::Damaged,
            ProblemKind::Held,
            ProblemKind::Quarantined,
            ProblemKind::NoGoodCopy,
        ],
    )
    .await
}

/// Queries the endpoints in turn, prints the errors, and returns the responses and the last error.
pub(super) async fn call_each_endpoint<T, R>(
    context: &Context<'_>,
    cluster: bool,
    what: &str,
    ask: impl Fn(Link) -> R,
) -> Result<(Vec<EndpointResponse<T>>, Option<Failure>), Failure>
where
    R: Future<Output = Result<Response<T>, Status>>,
{
    let mut responses = Vec::new();
    let mut failed = None;
    for endpoint in endpoints(context, cluster).await? {
        let result = match context.client.link(&endpoint).await {
            Ok(link) => context
                .client
                .send(link, &ask)
                .await
                .map_err(|status| Failure::rpc(Exit::Error, &status)),
            Err(error) => Err(error.into()),
        };
        match result {
            Ok(response) => responses.push(EndpointResponse { endpoint, response }),
            Err(failure) => {
                let line = format!(
                    "Failed to get the {what} of endpoint {endpoint} ({failure})\n{}",
                    failure.advice()
                );
                output::write_stderr(line.as_bytes());
                failed = Some(failure.with_exit(Exit::Error));
            }
        }
    }
    Ok((responses, failed))
}
