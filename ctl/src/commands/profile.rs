//! profile upgrade: changes a cluster from profile `etcd` to `strict`.

use holdfast_proto::admin::{UpgradeProfileRequest, UpgradeProfileResponse};
use std::fmt::Write;

use super::{Context, endpoint::call_each_endpoint, members};
use crate::{Exit, Failure, connect::Link, connect::Retry, output::CommandOutput};

/// Asks every endpoint for unmet preconditions. If there are none and `--check` is not set,
/// upgrades the profile.
pub(super) async fn upgrade(context: &Context<'_>, is_check: bool) -> Result<(), Failure> {
    let check = |link: Link| async move {
        let request = UpgradeProfileRequest { check_only: true };
        link.admin().upgrade_profile(request).await
    };
    let (responses, failed) = call_each_endpoint(context, false, "profile", check).await?;
    if let Some(failure) = failed {
        return Err(failure);
    }
    let mut message = String::new();
    for checked in &responses {
        for obstacle in &checked.response.obstacles {
            message.push_str(&format!("{}: {obstacle}\n", checked.endpoint));
        }
    }
    // All members must be checked: one that does not support the profile would fail at its next
    // start.
    let was_checked = |id| {
        responses
            .iter()
            .any(|checked| checked.response.member_id == id)
    };
    let members = members(context, true).await?.members;
    for member in members.iter().filter(|member| !was_checked(member.id)) {
        let name = format!("{:?}, id {:x}", member.name, member.id);
        message.push_str(&format!(
            "member {name} was not checked: add its endpoint\n"
        ));
    }
    if !message.is_empty() {
        let text = format!(
            "profile strict is not possible yet:\n{}",
            message.trim_end()
        );
        return Err(Failure::new(Exit::Error, text));
    }
    let response = if is_check {
        responses.into_iter().next().map(|checked| checked.response)
    } else {
        let upgrade = |link: Link| async move {
            let request = UpgradeProfileRequest { check_only: false };
            link.admin().upgrade_profile(request).await
        };
        Some(context.client.call(Retry::Unsafe, upgrade).await?)
    };
    let response = response.unwrap_or_default();
    let message = describe_upgrade(&response, is_check);
    context.show(CommandOutput::Changed {
        header: None,
        message: message.as_bytes(),
    })
}

fn describe_upgrade(response: &UpgradeProfileResponse, is_check: bool) -> String {
    let mut message = String::new();
    let first = match (response.is_strict, is_check) {
        (true, _) => {
            "The cluster has profile strict. Restart the members one after the other, unless they were restarted since. What changes:"
        }
        (false, true) => "The cluster can be upgraded to profile strict. What changes:",
        (false, false) => "The cluster's profile was not changed.",
    };
    // Writing to a String cannot fail.
    let _ = writeln!(message, "{first}");
    for change in &response.changes {
        let _ = writeln!(message, "* {change}");
    }
    message
}
