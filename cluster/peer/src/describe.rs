//! The `Describe` call, with which a member asks for the cluster's ID and member list.
//!
//! It needs no Hello, because a new member makes it before it knows its own ID.

use super::bounds;
use super::call_error::CallError;
use super::dial::{Connection, KeepAlive as Pings, RequestSender};
use super::frames::{FrameError, check_repeated_len};
use super::handler::Description;
use super::hello::{KnownMember, PROTOCOL_VERSION};
use super::security::Security;
use bytes::Bytes;
use holdfast_proto::peer as pb;
use std::io;
use std::time::Duration;

/// Asks the members at these URLs for a description of their cluster, before the network runs.
/// Returns each response with the index of its URL. Blocks.
///
/// # Errors
/// No member responds within `deadline`. The error is that of the last one.
pub fn describe(
    urls: &[String],
    security: &Security,
    deadline: Duration,
) -> Result<Vec<(usize, Description)>, CallError> {
    let unreachable = |error: io::Error| CallError::Unreachable(error.to_string());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(unreachable)?;
    let ask = async |url: &String| {
        let asking = Box::pin(describe_one(url, security, 0));
        let response = tokio::time::timeout(deadline, asking).await;
        response.unwrap_or(Err(CallError::Deadline))
    };
    let responses = runtime.block_on(futures::future::join_all(urls.iter().map(ask)));
    let mut failure = CallError::Unreachable("no URL is given".to_owned());
    let mut described = Vec::new();
    for (url_index, response) in responses.into_iter().enumerate() {
        match response {
            Ok((description, _)) => described.push((url_index, description)),
            Err(error) => failure = error,
        }
    }
    if described.is_empty() {
        return Err(failure);
    }
    Ok(described)
}

/// Asks one URL, and checks that its certificate has the name in the response. The response also
/// says whether the member `about` was removed; 0 asks about none.
pub(super) async fn describe_one(
    url: &str,
    security: &Security,
    about: u64,
) -> Result<(Description, Connection), CallError> {
    let pings = Pings::within(bounds::HELLO_DEADLINE);
    let mut connection = Connection::open(security, url, Some(pings)).await?;
    let asking = ask_for_members(&mut connection.requests, about);
    let described = tokio::time::timeout(bounds::HELLO_DEADLINE, asking)
        .await
        .unwrap_or(Err(CallError::Deadline))?;
    let known = KnownMember {
        name: Some(described.name.clone()),
        ..KnownMember::default()
    };
    let peer_identity = &connection.peer_identity;
    peer_identity
        .check_member_name(&described.name, &known)
        .map_err(CallError::Unreachable)?;
    Ok((described, connection))
}

pub(super) async fn ask_for_members(
    requests: &mut RequestSender,
    about: u64,
) -> Result<Description, CallError> {
    let message = pb::DescribeRequest {
        protocol: PROTOCOL_VERSION,
        about,
    };
    // Check the length of the member list (protobuf field 8) before it is decoded.
    let check = |bytes: &Bytes| -> Result<(), FrameError> {
        check_repeated_len(bytes, 8, bounds::MEMBERS_MAX)
    };
    let response: pb::DescribeResponse = requests.call("Describe", &message, check).await?;
    Description::from_wire(response).map_err(|error| CallError::Malformed(error.to_string()))
}
