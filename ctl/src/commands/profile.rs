//! profile upgrade: changes a cluster from profile `etcd` to `strict`.

use holdfast_proto::admin::{UpgradeProfileRequest, UpgradeProfileResponse};
use std::fmt::Write;

use super::{Context, endpoint::ask_each, members};
use crate::{Exit, Failure, connect::Link, connect::Retry, output::Answer};

/// Asks every endpoint for unmet preconditions. If there are none and `--check` is not set,
/// upgrades the profile.
pub(super) async fn upgrade(context: &Context<'_>, is_check: bool) -> Result<(), Failure> {
    let check = |link: Link| async move {
        let request = UpgradeProfileRequest { check_only: true };
        link.admin().upgrade_profile(request).await
    };
    let (answers, failed) = ask_each(context, false, "profile", check).await?;
    if let Some(failure) = failed {
        return Err(failure);
    }
    let mut said = String::new();
    for answer in &answers {
        for obstacle in &answer.response.obstacles {
            said.push_str(&format!("{}: {obstacle}\n", answer.endpoint));
        }
    }
    // All members must be checked: one that does not support the profile would fail at its next
    // start.
    let asked = |id| answers.iter().any(|answer| answer.response.member_id == id);
    let members = members(context, true).await?.members;
    for member in members.iter().filter(|member| !asked(member.id)) {
        let name = format!("{:?}, id {:x}", member.name, member.id);
        said.push_str(&format!(
            "member {name} was not checked: add its endpoint\n"
        ));
    }
    if !said.is_empty() {
        let text = format!("profile strict is not possible yet:\n{}", said.trim_end());
        return Err(Failure::new(Exit::Error, text));
    }
    let response = if is_check {
        answers.into_iter().next().map(|answer| answer.response)
    } else {
        let upgrade = |link: Link| async move {
            let request = UpgradeProfileRequest { check_only: false };
            link.admin().upgrade_profile(request).await
        };
        Some(context.client.call(Retry::Unsafe, upgrade).await?)
    };
    let response = response.unwrap_or_default();
    let said = told(&response, is_check);
    context.show(Answer::Changed {
        header: None,
        said: said.as_bytes(),
    })
}

fn told(response: &UpgradeProfileResponse, is_check: bool) -> String {
    let mut said = String::new();
    let first = match (response.is_strict, is_check) {
        (true, _) => {
            "The cluster has profile strict. Restart the members one after the other, unless they were restarted since. What changes:"
        }
        (false, true) => "The cluster can be upgraded to profile strict. What changes:",
        (false, false) => "The cluster's profile was not changed.",
    };
    // Writing to a String cannot fail.
    let _ = writeln!(said, "{first}");
    for change in &response.changes {
        let _ = writeln!(said, "* {change}");
    }
    said
}
