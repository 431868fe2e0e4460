//! What the usage of tenants lacks, for `holdfastctl tenant usage` and the console.

use std::collections::BTreeSet;

use holdfast_proto::admin::Tenant;

/// What the usage of tenants lacks, although all members were asked for it.
#[derive(Default)]
pub struct UsageGaps {
    /// Sentences for the user. They quote the server, so they must be escaped.
    pub notes: BTreeSet<String>,
    /// Whether a member's traffic or a tenant's data is missing from the cluster's figures.
    pub is_incomplete: bool,
}

impl UsageGaps {
    /// Examines the records of a request with `all_members`.
    pub fn of<'a>(tenants: impl IntoIterator<Item = &'a Tenant>) -> Self {
        let mut gaps = Self::default();
        for tenant in tenants {
            let Some(cluster) = &tenant.cluster_usage else {
                continue;
            };
            for member in &cluster.missing_members {
                let (name, reason) = (&member.name, &member.reason);
                gaps.notes.insert(format!(
                    "The traffic of member {name:?} is missing: {reason}."
                ));
                gaps.is_incomplete = true;
            }
            if !cluster.quarantined_on.is_empty() {
                let (name, members) = (&tenant.name, cluster.quarantined_on.join(", "));
                gaps.notes
                    .insert(format!("Tenant {name} is in quarantine on {members}."));
                gaps.is_incomplete |= tenant.usage.is_none();
            }
        }
        gaps
    }
}
