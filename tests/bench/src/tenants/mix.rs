//! The load of one tenant: what a kube-apiserver sends to its etcd.
//!
//! The requests are those of Kubernetes' storage layer (k8s.io/apiserver, `pkg/storage/etcd3`):
//!
//! | what | request |
//! | --- | --- |
//! | create | `Txn`: if the key does not exist, put |
//! | update | `Txn`: if `mod_revision` is the last known one, put, else get |
//! | delete | `Txn`: if `mod_revision` is the last known one, delete, else get |
//! | get | `Range` of one key, linearizable |
//! | list | `Range` of a prefix with limit 500, the further pages at the revision of the first |
//! | event | create with a lease; one lease is used for a twentieth of its TTL |
//! | watch | one for each resource, with `prev_kv` and `progress_notify`, from the revision of a list |
//! | compaction | `Txn` on `compact_rev_key`, then `Compact` at the revision of one interval ago |
//!
//! Each resource has a connection of its own, as in Kubernetes. Servers get the flags that kubeadm
//! sets for etcd.
//!
//! Some times are shorter than in Kubernetes, so that their effects occur in a run of minutes: a
//! compaction every 5 s instead of 5 min, and a TTL of events of one minute instead of one hour.

use crate::deployment::Program;
use std::{ops::Range, time::Duration};

/// How often a node renews its lease object.
const NODE_RENEWAL: Duration = Duration::from_secs(10);

/// Interval of compactions. Each removes the revisions before the previous one.
pub(super) const COMPACTION_INTERVAL: Duration = Duration::from_secs(5);

/// Interval of progress requests on the watches of resources that change.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Time to live of events, in seconds. Kubernetes reuses a lease for a twentieth of it, and adds
/// that time to the TTL of the lease.
pub(super) const EVENT_TTL_SECONDS: i64 = 60;
pub(super) const LEASE_REUSE_SECONDS: i64 = EVENT_TTL_SECONDS / 20;

/// Keys in a page of a list.
pub(super) const PAGE_KEYS: i64 = 500;

/// Time that a client takes for a page of a list before it requests the next one.
pub(super) const PAGE_PAUSE: Duration = Duration::from_secs(1);

/// Flags that kubeadm sets for etcd. Holdfast has the same ones.
pub(super) fn server_flags(program: &Program) -> [String; 2] {
    let prefix = if program.is_etcd_before((3, 6)) {
        "experimental-"
    } else {
        ""
    };
    [
        "--snapshot-count=10000".to_owned(),
        format!("--{prefix}watch-progress-notify-interval=5s"),
    ]
}

/// One type of Kubernetes objects. The rates are multiples of the tenant's rate of writes.
pub(super) struct Resource {
    pub(super) name: &'static str,
    /// Number of objects at the start; `None` for one for each node.
    pub(super) objects: Option<u64>,
    /// Size of a value in bytes.
    pub(super) bytes: Range<usize>,
    pub(super) updates: f64,
    /// Rate of creations, and also of deletions unless the objects expire.
    pub(super) replacements: f64,
    /// Whether objects have a lease instead of being deleted.
    pub(super) expires: bool,
    pub(super) gets: f64,
    /// Rate of complete lists, each of one or several pages.
    pub(super) lists: f64,
}

/// A resource that does not change, such as most of the about 60 of a new cluster.
const QUIET: Resource = Resource {
    name: "quiet",
    objects: Some(5),
    bytes: 500..2_000,
    updates: 0.0,
    replacements: 0.0,
    expires: false,
    gets: 0.0,
    lists: 0.0,
};

/// Number of resources like [`QUIET`].
pub(super) const QUIET_RESOURCES: usize = 50;

/// The resources of a tenant, without the quiet ones.
pub(super) const RESOURCES: &[Resource] = &[
    // Each node renews its object every ten seconds, which is half of all writes.
    Resource {
        name: "leases",
        objects: None,
        bytes: 400..500,
        updates: NODE_LEASES,
        ..QUIET
    },
    Resource {
        name: "pods",
        objects: Some(1_200),
        bytes: 2_000..6_000,
        updates: 0.2,
        replacements: 0.03,
        gets: 0.2,
        lists: 0.005,
        ..QUIET
    },
    Resource {
        name: "events",
        objects: Some(0),
        bytes: 600..1_000,
        replacements: 0.1,
        expires: true,
        ..QUIET
    },
    Resource {
        name: "nodes",
        objects: None,
        bytes: 8_000..10_000,
        updates: 0.04,
        gets: 0.1,
        lists: 0.0025,
        ..QUIET
    },
    Resource {
        name: "endpointslices",
        objects: Some(200),
        bytes: 1_000..4_000,
        updates: 0.04,
        ..QUIET
    },
    Resource {
        name: "replicasets",
        objects: Some(300),
        bytes: 2_000..4_000,
        updates: 0.03,
        ..QUIET
    },
    Resource {
        name: "configmaps",
        objects: Some(300),
        bytes: 500..10_000,
        updates: 0.02,
        gets: 0.1,
        lists: 0.0025,
        ..QUIET
    },
    Resource {
        name: "secrets",
        objects: Some(300),
        bytes: 1_000..8_000,
        updates: 0.01,
        gets: 0.1,
        lists: 0.0025,
        ..QUIET
    },
];

const NODE_LEASES: f64 = 0.5;

impl Resource {
    pub(super) fn quiet() -> &'static Self {
        &QUIET
    }

    /// Whether objects change during the run.
    pub(super) fn changes(&self) -> bool {
        self.updates + self.replacements > 0.0
    }

    /// Number of objects at the start for a tenant with `rate` writes per second.
    pub(super) fn objects(&self, rate: f64) -> u64 {
        self.objects.unwrap_or_else(|| nodes(rate))
    }
}

/// Number of nodes, so that the renewals of all nodes are their share of the writes.
pub(super) fn nodes(rate: f64) -> u64 {
    count_in(NODE_RENEWAL, rate * NODE_LEASES)
}

/// Difference between the revisions of two tenants. It exceeds the number of revisions that a
/// compaction keeps, so that the compaction of one tenant would remove current revisions of another,
/// if it had an effect there.
pub(super) fn revision_gap(rate: f64) -> u64 {
    count_in(COMPACTION_INTERVAL * 3, rate)
}

/// How often something happens in a time, at least once.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "rates are small positive numbers"
)]
fn count_in(time: Duration, rate: f64) -> u64 {
    ((rate * time.as_secs_f64()).round() as u64).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_writes_add_up_to_the_rate() {
        let writes = RESOURCES.iter().map(|resource| {
            let deletes = if resource.expires { 0.0 } else { 1.0 };
            resource.updates + resource.replacements * (1.0 + deletes)
        });
        assert!((writes.sum::<f64>() - 1.0).abs() < 1e-9);
        assert_eq!(nodes(20.0), 100);
    }
}
