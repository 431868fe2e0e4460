//! token-key list and rotate, through Holdfast's own administration API.

use std::time::Duration;

use holdfast_proto::admin::{ListTokenKeysRequest, RotateTokenKeyRequest};

use super::{Context, bad_arguments, endpoint::call_each_endpoint};
use crate::{Failure, connect::Link, output::CommandOutput};

pub(super) async fn rotate(context: &Context<'_>, overlap: Duration) -> Result<(), Failure> {
    // Reject fractions of a second: rounded down to 0, they would mean "until the tokens expire".
    let is_whole_seconds = overlap.subsec_nanos() == 0;
    let Some(overlap_seconds) = i64::try_from(overlap.as_secs())
        .ok()
        .filter(|_| is_whole_seconds)
    else {
        return bad_arguments("--overlap takes whole seconds");
    };
    // Each member has its own key, so the keys of all given endpoints are rotated.
    let rotate = |link: Link| async move {
        let request = RotateTokenKeyRequest { overlap_seconds };
        link.admin().rotate_token_key(request).await
    };
    let (responses, failed) = call_each_endpoint(context, false, "new token key", rotate).await?;
    for rotated in &responses {
        context.show(CommandOutput::TokenKeyRotated(rotated))?;
    }
    failed.map_or(Ok(()), Err)
}

pub(super) async fn list(context: &Context<'_>) -> Result<(), Failure> {
    let response = context
        .client
        .list_token_keys(&ListTokenKeysRequest {})
        .await?;
    context.show(CommandOutput::TokenKeys(&response))
}
