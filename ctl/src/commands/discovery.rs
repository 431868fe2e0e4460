//! discovery create: prepares a discovery service for a new cluster.

use holdfast_certs::Target;
use holdfast_proto::etcdserverpb::PutRequest;

use super::{Context, bad_arguments};
use crate::{Failure, cli::Globals, connect::Retry, output::CommandOutput};

/// The maximum number of members of a cluster.
const SIZE_MAX: i64 = 64;

pub(super) async fn create(context: &Context<'_>, size: i64) -> Result<(), Failure> {
    if !(1..=SIZE_MAX).contains(&size) {
        return bad_arguments(format!(
            "--size must be the number of members, from 1 to {SIZE_MAX}"
        ));
    }
    // The token is enough to register a member, so it must not be guessable.
    let token = format!("{:032x}", rand::random::<u128>());
    let flags = member_flags(context.client.globals(), &token)?;
    let request = &PutRequest {
        key: format!("/_etcd/registry/{token}/_config/size").into(),
        value: size.to_string().into(),
        ..PutRequest::default()
    };
    context
        .client
        .call(Retry::Safe, |link| async move {
            link.kv().put(request.clone()).await
        })
        .await?;
    context.show(CommandOutput::Discovery {
        token: &token,
        flags: &flags,
    })
}

/// The flags for each member, with their values. They omit the caller's credentials, which probably
/// permit more than a member needs, and never disable the verification of the service.
fn member_flags(globals: &Globals, token: &str) -> Result<Vec<(&'static str, String)>, Failure> {
    let mut flags = vec![
        ("discovery-token", token.to_owned()),
        ("discovery-endpoints", globals.endpoints.join(",")),
    ];
    let tls = &globals.tls;
    let uses_tls = |endpoint: &String| {
        Target::parse(endpoint, tls.is_default()).is_ok_and(|target| target.is_tls())
    };
    if globals.endpoints.iter().any(uses_tls) {
        flags.push(match &tls.ca {
            Some(ca) => {
                let path = std::path::absolute(ca)?;
                ("discovery-cacert", path.display().to_string())
            }
            None => ("discovery-insecure-transport", "false".to_owned()),
        });
    }
    Ok(flags)
}
