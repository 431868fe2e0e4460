//! Collects the members' gRPC responses and HTTP pages.

use std::collections::BTreeSet;

use futures::future::join_all;
use holdfast_proto::etcdserverpb::{
    AlarmRequest, AuthStatusRequest, MemberListRequest, MemberListResponse, StatusRequest,
};
use tonic::{Response, Status};

use super::{BundleFile, file_name, redact::Redactor};
use crate::{
    Failure,
    cli::{Globals, SupportBundleArgs},
    connect::{Client, Link},
    failure::status_text,
    http_client::HttpClient,
    output::{self, CommandOutput, EndpointResponse, Format, Style},
};

/// A cluster has at most this many members.
const MAX_MEMBERS: usize = 64;

/// The files collected from one endpoint.
#[derive(Default)]
struct EndpointFiles {
    parts: Vec<BundleFile>,
    members: MemberListResponse,
    token: Option<String>,
}

pub(super) async fn collect(
    globals: &Globals,
    args: &SupportBundleArgs,
    redactor: &mut Redactor,
) -> Vec<BundleFile> {
    let http_client = HttpClient::new(globals);
    let mut parts = match Client::new(globals) {
        Ok(client) => members(&client, &http_client, redactor).await,
        Err(failure) => vec![("members".to_owned(), Err(failure.to_string()))],
    };
    let urls = args.metrics_urls.iter();
    for (url, number) in urls.filter(|url| !url.is_empty()).zip(1..) {
        let name = format!("metrics/{}.txt", label(url, number));
        parts.push((name, http_client.get(url, "/metrics", None).await));
    }
    parts
}

/// Asks the given endpoints, and then the members that are not among them.
async fn members(
    client: &Client<'_>,
    http_client: &HttpClient,
    redactor: &mut Redactor,
) -> Vec<BundleFile> {
    let globals = client.globals();
    let mut collected = Vec::new();
    // One after the other, so that a wrong password is tried only once.
    for (endpoint, number) in globals.endpoints.iter().zip(1..) {
        match client.link(endpoint).await {
            Err(error) if !error.outcome().is_temporary() => {
                let reason = Failure::from(error).to_string();
                return vec![("members".to_owned(), Err(reason))];
            }
            link => {
                let link = link.map_err(Failure::from);
                collected.push(
                    Box::pin(collect_endpoint(
                        client,
                        http_client,
                        link,
                        endpoint,
                        number,
                    ))
                    .await,
                );
            }
        }
    }
    let others = other_members(client, &collected);
    let numbered = others.iter().zip(collected.len() + 1..);
    let asked = numbered.map(|(url, number)| async move {
        let link = client.link(url).await.map_err(Failure::from);
        Box::pin(collect_endpoint(client, http_client, link, url, number)).await
    });
    collected.extend(join_all(asked).await);

    let mut parts = Vec::new();
    for each in collected {
        each.token.iter().for_each(|token| redactor.add(token));
        parts.extend(each.parts);
    }
    parts
}

/// One client URL of each member that has not been asked: a safe one, if it has any.
fn other_members(client: &Client<'_>, collected: &[EndpointFiles]) -> Vec<String> {
    let is_tls_default = client.globals().tls.is_default();
    let asked = &client.globals().endpoints;
    let headers = collected.iter().filter_map(|each| each.members.header);
    let mut seen_ids: BTreeSet<u64> = headers.map(|header| header.member_id).collect();
    let members = collected.iter().flat_map(|each| &each.members.members);
    members
        .filter(|member| seen_ids.insert(member.id))
        .filter(|member| !member.client_ur_ls.iter().any(|url| asked.contains(url)))
        .filter_map(|member| {
            let urls = &member.client_ur_ls;
            urls.iter()
                .find(|url| client.check_url(url, is_tls_default).is_ok())
                .or(urls.first())
                .cloned()
        })
        .take(MAX_MEMBERS)
        .collect()
}

fn label(endpoint: &str, number: usize) -> String {
    let address = endpoint.rsplit(['/', '@']).find(|part| !part.is_empty());
    format!("{number}-{}", file_name(address.unwrap_or_default()))
}

/// Collects all files from one member, with requests that need no quorum. In an outage, the
/// members' views differ.
async fn collect_endpoint(
    client: &Client<'_>,
    http_client: &HttpClient,
    link: Result<Link, Failure>,
    endpoint: &str,
    number: usize,
) -> EndpointFiles {
    let folder = format!("members/{}", label(endpoint, number));
    let link = match link {
        Ok(link) => link,
        Err(failure) => {
            return EndpointFiles {
                parts: vec![(folder, Err(failure.to_string()))],
                ..EndpointFiles::default()
            };
        }
    };
    let token = client.token();
    let page = |path| http_client.get(endpoint, path, token.clone());
    let (status, members, alarms, auth, version, health, metrics) = tokio::join!(
        send(client, &link, |link| async move {
            link.maintenance().status(StatusRequest {}).await
        }),
        send(client, &link, |link| async move {
            let request = MemberListRequest::default();
            link.cluster().member_list(request).await
        }),
        send(client, &link, |link| async move {
            link.maintenance().alarm(AlarmRequest::default()).await
        }),
        send(client, &link, |link| async move {
            link.auth().auth_status(AuthStatusRequest {}).await
        }),
        page("/version"),
        page("/health"),
        page("/metrics"),
    );
    let status = status.and_then(|response| {
        let endpoint = endpoint.to_owned();
        json(CommandOutput::Status(&[EndpointResponse {
            endpoint,
            response,
        }]))
    });
    let listed = members.clone().unwrap_or_default();
    let parts = [
        ("status.json", status),
        (
            "members.json",
            members.and_then(|m| json(CommandOutput::Members(&m))),
        ),
        (
            "alarms.json",
            alarms.and_then(|a| json(CommandOutput::Alarms(&a))),
        ),
        (
            "auth.json",
            auth.and_then(|a| json(CommandOutput::AuthStatus(&a))),
        ),
        ("version.json", version),
        ("health.json", health),
        ("metrics.txt", metrics),
    ];
    EndpointFiles {
        parts: (parts.map(|(name, text)| (format!("{folder}/{name}"), text))).into(),
        members: listed,
        token: token.and_then(|token| token.to_str().ok().map(str::to_owned)),
    }
}

async fn send<T, R>(
    client: &Client<'_>,
    link: &Link,
    request: impl Fn(Link) -> R,
) -> Result<T, String>
where
    R: Future<Output = Result<Response<T>, Status>>,
{
    let sent = client.send(link.clone(), request).await;
    sent.map_err(|status| status_text(&status))
}

fn json(command_output: CommandOutput<'_>) -> Result<String, String> {
    let style = Style {
        format: Format::Json,
        hex: false,
        value_only: false,
        width: usize::MAX,
    };
    let printed = output::render(style, command_output).map_err(|failure| failure.to_string())?;
    Ok(String::from_utf8_lossy(&printed.out).into_owned())
}
