//! The owner of a tenant in moves and backups. `all_paths` covers the other ways to copy it.

use super::archive::Archive;
use super::side::{Side, pair, succeeds};
use crate::tenants::owners::{owner, owner_of, set_owner};
use holdfast_doubles::TestCa;
use holdfast_harness::{cluster::Tenant, holdfast_only};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_changes_during_a_move_arrives_and_survives_a_rollback() {
    holdfast_only!();
    let (source, target) = Box::pin(pair(1)).await;
    let admin = source.admin();
    set_owner(&admin, "inside", owner("first")).await.unwrap();
    source.run(Tenant::Inside, "put key value");
    let file = source.path("inside.db").display().to_string();
    source.run(Tenant::Inside, &format!("snapshot save {file}"));
    source.hold_for(&target).await;
    set_owner(&admin, "inside", owner("second")).await.unwrap();
    succeeds(source.order("--finish")).await;
    target.serves().await;
    target.run(
        Tenant::Inside,
        &format!("restore tenant inside {file} --with-users"),
    );
    assert_eq!(
        owner_of(&target.admin(), "inside").await,
        Some(owner("second"))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for two backups, and restores a cluster"]
async fn changed_owners_reach_the_continuous_backup_and_return_with_its_restore() {
    holdfast_only!();
    const TENANTS: [&str; 2] = ["default", "inside"];
    let (archive, fleet) = (Archive::default(), TestCa::new("fleet").unwrap());
    let mut side = Box::pin(Side::start(1, archive.options(), &[&fleet])).await;
    for name in ["first", "second"] {
        for tenant in TENANTS {
            set_owner(&side.admin(), tenant, owner(name)).await.unwrap();
        }
        archive.wait_current(&side).await;
    }
    side.restore(&archive.command("restore cluster"));
    side.serves().await;
    for tenant in TENANTS {
        assert_eq!(owner_of(&side.admin(), tenant).await, Some(owner("second")));
    }
}
