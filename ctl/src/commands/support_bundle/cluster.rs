//! What the members tell over gRPC and on their HTTP pages.

use std::collections::BTreeSet;

use futures::future::join_all;
use holdfast_proto::etcdserverpb::{
    AlarmRequest, AuthStatusRequest, MemberListRequest, MemberListResponse, StatusRequest,
};
use tonic::{Response, Status};

use super::{Part, file_name, http::Pages, redact::Redactor};
use crate::{
    Failure,
    cli::{Globals, SupportBundleArgs},
    connect::{Client, Link, LinkError},
    failure::status_text,
    output::{self, Answer, EndpointAnswer, Format, Style},
};

/// A cluster has at most this many members.
const MAX_MEMBERS: usize = 64;

/// What one endpoint has told.
#[derive(Default)]
struct Collected {
    parts: Vec<Part>,
    members: MemberListResponse,
    token: Option<String>,
}

pub(super) async fn collect(
    globals: &Globals,
    args: &SupportBundleArgs,
    redactor: &mut Redactor,
) -> Vec<Part> {
    let pages = Pages::new(globals);
    let mut parts = match Client::new(globals) {
        Ok(client) => members(&client, &pages, redactor).await,
        Err(failure) => vec![("members".to_owned(), Err(failure.to_string()))],
    };
    let urls = args.metrics_urls.iter();
    for (url, number) in urls.filter(|url| !url.is_empty()).zip(1..) {
        let name = format!("metrics/{}.txt", label(url, number));
        parts.push((name, pages.get(url, "/metrics", None).await));
    }
    parts
}

/// Asks the given endpoints, and then the members that are not among them.
async fn members(client: &Client<'_>, pages: &Pages, redactor: &mut Redactor) -> Vec<Part> {
    let globals = client.globals();
    let mut collected = Vec::new();
    // One after the other, so that a wrong password is tried only once.
    for (endpoint, number) in globals.endpoints.iter().zip(1..) {
        match client.link(endpoint).await {
            Err(error @ LinkError::Refused(_)) => {
                let reason = Failure::from(error).to_string();
                return vec![("members".to_owned(), Err(reason))];
            }
            link => {
                let link = link.map_err(Failure::from);
                collected.push(Box::pin(ask(client, pages, link, endpoint, number)).await);
            }
        }
    }
    let others = other_members(client, &collected);
    let numbered = others.iter().zip(collected.len() + 1..);
    let asked = numbered.map(|(url, number)| async move {
        let link = client.link(url).await.map_err(Failure::from);
        Box::pin(ask(client, pages, link, url, number)).await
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
fn other_members(client: &Client<'_>, collected: &[Collected]) -> Vec<String> {
    let asked = &client.globals().endpoints;
    let headers = collected.iter().filter_map(|each| each.members.header);
    let mut seen: BTreeSet<u64> = headers.map(|header| header.member_id).collect();
    let members = collected.iter().flat_map(|each| &each.members.members);
    members
        .filter(|member| seen.insert(member.id))
        .filter(|member| !member.client_ur_ls.iter().any(|url| asked.contains(url)))
        .filter_map(|member| {
            let urls = &member.client_ur_ls;
            urls.iter()
                .find(|url| client.accepts(url))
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

/// Each member is asked for everything, and without a quorum: in an outage, their views differ.
async fn ask(
    client: &Client<'_>,
    pages: &Pages,
    link: Result<Link, Failure>,
    endpoint: &str,
    number: usize,
) -> Collected {
    let folder = format!("members/{}", label(endpoint, number));
    let link = match link {
        Ok(link) => link,
        Err(failure) => {
            return Collected {
                parts: vec![(folder, Err(failure.to_string()))],
                ..Collected::default()
            };
        }
    };
    let token = link.token();
    let token = token.and_then(|token| token.to_str().ok().map(str::to_owned));
    let page = |path| pages.get(endpoint, path, token.as_deref());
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
        json(Answer::Status(&[EndpointAnswer { endpoint, response }]))
    });
    let listed = members.clone().unwrap_or_default();
    let parts = [
        ("status.json", status),
        (
            "members.json",
            members.and_then(|m| json(Answer::Members(&m))),
        ),
        ("alarms.json", alarms.and_then(|a| json(Answer::Alarms(&a)))),
        ("auth.json", auth.and_then(|a| json(Answer::AuthStatus(&a)))),
        ("version.json", version),
        ("health.json", health),
        ("metrics.txt", metrics),
    ];
    Collected {
        parts: (parts.map(|(name, text)| (format!("{folder}/{name}"), text))).into(),
        members: listed,
        token,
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

fn json(answer: Answer<'_>) -> Result<String, String> {
    let style = Style {
        format: Format::Json,
        hex: false,
        value_only: false,
        width: usize::MAX,
    };
    let printed = output::render(style, answer).map_err(|failure| failure.to_string())?;
    Ok(String::from_utf8_lossy(&printed.out).into_owned())
}
