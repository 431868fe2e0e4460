//! encryption status and rotate. Each member has its own keyring, so they ask all members.

use futures::future::join_all;
use holdfast_proto::admin::{
    EncryptionStatusRequest, EncryptionStatusResponse, RotateRootKeyRequest, RotateRootKeyResponse,
};
use holdfast_proto::etcdserverpb::Member;
use tonic::{Response, Status};

use super::{Context, members};
use crate::{
    Exit, Failure,
    connect::Link,
    failure::status_text,
    output::{self, encryption::MemberResponses},
};

pub(super) async fn status(context: &Context<'_>) -> Result<(), Failure> {
    let ask = |link: Link| async move {
        link.admin()
            .encryption_status(EncryptionStatusRequest {})
            .await
    };
    let collected = call_all_members(context, ask, |response: &EncryptionStatusResponse| {
        response.member_id
    })
    .await?;
    output::write_stdout(&output::encryption::status(
        context.style.format,
        &collected,
    ))?;
    check(
        &collected.failures,
        "the status of these members is unknown",
    )?;
    let failed = collected
        .responses
        .iter()
        .filter(|(_, response)| !response.probe_error.is_empty());
    let failed: Vec<_> = failed
        .map(|(name, response)| format!("{name}: {}", response.probe_error))
        .collect();
    check(
        &failed,
        "do not restart these members, because their root key is unavailable",
    )
}

pub(super) async fn rotate(context: &Context<'_>) -> Result<(), Failure> {
    let ask =
        |link: Link| async move { link.admin().rotate_root_key(RotateRootKeyRequest {}).await };
    let collected = call_all_members(context, ask, |response: &RotateRootKeyResponse| {
        response.member_id
    })
    .await?;
    output::write_stdout(&output::encryption::rotation(
        context.style.format,
        &collected,
    ))?;
    check(
        &collected.failures,
        "keep the old root key and repeat this, because these members have not confirmed the rotation",
    )
}

fn check(failures: &[String], summary: &str) -> Result<(), Failure> {
    match failures {
        [] => Ok(()),
        _ => Err(Failure::new(
            Exit::Error,
            format!("{summary}:\n{}", failures.join("\n")),
        )),
    }
}

/// Sends a request to all members at once. `member_of` reads the responder's id from a response.
async fn call_all_members<T, R>(
    context: &Context<'_>,
    ask: impl Fn(Link) -> R,
    member_of: fn(&T) -> u64,
) -> Result<MemberResponses<T>, Failure>
where
    R: Future<Output = Result<Response<T>, Status>>,
{
    // A serializable list needs no quorum.
    let mut all = members(context, false).await?.members;
    all.sort_by(|a, b| a.name.cmp(&b.name));
    let results = join_all(
        all.iter()
            .map(|member| call_member(context, member, &ask, member_of)),
    )
    .await;
    let (mut responses, mut failures) = (Vec::new(), Vec::new());
    for (member, result) in all.iter().zip(results) {
        let name = match member.name.as_str() {
            "" => format!("{:x}", member.id),
            name => output::printable(name),
        };
        match result {
            Ok(response) => responses.push((name, response)),
            Err(error) => failures.push(format!("{name}: {error}")),
        }
    }
    Ok(MemberResponses {
        responses,
        failures,
    })
}

/// Tries a member's client URLs until that member itself responds.
async fn call_member<T, R>(
    context: &Context<'_>,
    member: &Member,
    ask: impl Fn(Link) -> R,
    member_of: fn(&T) -> u64,
) -> Result<T, String>
where
    R: Future<Output = Result<Response<T>, Status>>,
{
    let mut error = "it has not started yet".to_owned();
    for url in &member.client_ur_ls {
        error = match context.client.link(url).await {
            Ok(link) => match context.client.send(link, &ask).await {
                Ok(response) if member_of(&response) == member.id => return Ok(response),
                // The URL may be that of a load balancer.
                Ok(_) => format!("another member has answered at {url}"),
                Err(status) => status_text(&status),
            },
            Err(refused) => Failure::from(refused).to_string(),
        };
    }
    Err(error)
}
