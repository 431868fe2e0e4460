//! A client learns whether the cluster has stored an owner, although 0.1.0 ignores the field.

use super::Release::{New, Old};
use super::finalize;
use crate::tenants::owners::{owner, owner_of};
use holdfast_client::{Client, ErrorKind, Options, Target};
use holdfast_harness::cluster::{Cluster, ClusterOptions, Tenant};
use holdfast_harness::holdfast_only;

/// Whether the cluster has stored the owner. Asserts that the client reports the same.
async fn stores_owner(cluster: &Cluster, name: &str) -> bool {
    let target = Target::parse(&cluster.member(0).endpoint(), true).unwrap();
    let tls = cluster.certificates().client(Tenant::Default, "root", "h2");
    let client = Client::new(vec![target], Some(tls), None, Options::default()).unwrap();
    let result = Box::pin(client.tenant_set_owner("default", owner(name))).await;
    let is_stored = owner_of(&cluster.admin(0), "default").await == Some(owner(name));
    assert_eq!(
        result.err().map(|error| error.kind()),
        (!is_stored).then_some(ErrorKind::NotFinalized)
    );
    is_stored
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts a member"]
async fn an_owner_is_stored_or_refused_as_not_finalized_at_each_step_of_an_upgrade() {
    holdfast_only!();
    let mut cluster = Cluster::start(1, Old.with(ClusterOptions::new().steady()));
    let old_stores = stores_owner(&cluster, "before").await;
    New.roll_out(&mut cluster, &[0]);
    Box::pin(cluster.wait_healthy()).await;
    assert_eq!(stores_owner(&cluster, "between").await, old_stores);
    finalize(&cluster, 0).await;
    assert!(stores_owner(&cluster, "after").await);
}
