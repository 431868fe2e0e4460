//! The list of tenants, and the page of one.

use super::{Browser, Console, put};
use futures::{StreamExt, stream};
use holdfast_proto::admin::{TenantCreateRequest, tenants_client::TenantsClient};
use holdfast_tests::{
    cluster::{Cluster, ClusterOptions, Tenant},
    holdfast_only,
};

/// The number of rows, and the first tenant.
const ROWS: &str = "const names = document.querySelectorAll('tbody th');
    `${names.length} from ${names[0].textContent}`";

async fn monitor(cluster: &Cluster, tenant: Tenant) -> Console {
    let (root, role) = (cluster.client(tenant, 0, "root"), "holdfast:monitoring");
    root.user_add_without_password("mona").await.unwrap();
    root.user_grant_role("mona", role).await.unwrap();
    Console::with_certificate(cluster, tenant, "mona")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_monitor_searches_sorts_and_opens_thousands_of_tenants_or_only_its_own() {
    holdfast_only!();
    let cluster = Cluster::start(1, ClusterOptions::new().steady().idle_neighbour());
    put(&cluster.raw(0), "k", vec![0; 1 << 20]).await;
    let tenants = &TenantsClient::new(cluster.admin(0).carrier.clone());
    // By name, these come before the tenant with the data.
    let creations = (0..2_000).map(|number| async move {
        let request = TenantCreateRequest {
            name: format!("a{number:04}"),
            ..Default::default()
        };
        tenants.clone().tenant_create(request).await.unwrap();
    });
    stream::iter(creations).buffer_unordered(8).count().await;

    let mut browser = Browser::start();
    let console = monitor(&cluster, Tenant::Default).await;
    browser.open(&console.link);
    browser.click("Overview");
    browser.sees(&["Units/s"]);
    browser.click("Tenants");
    browser.sees(&["mona in tenant default", "Tenants found: 2,003."]);
    assert_eq!(browser.evaluate(ROWS), "100 from a0000");
    browser.fill("Sort by", "keys");
    browser.click("Search");
    assert_eq!(browser.evaluate(ROWS), "100 from inside");
    browser.click("Next page");
    assert_eq!(browser.evaluate(ROWS), "100 from a0099");
    browser.fill("Tenants whose name contains", "sid");
    browser.click("Search");
    assert_eq!(browser.evaluate(ROWS), "1 from inside");
    browser.does_not_see("Next page");
    browser.resize(400, 800);
    browser.click("inside");
    browser.sees(&["Tenant inside", "Own client CAs 1", "Data 1 MiB", "Keys 1"]);

    let console = monitor(&cluster, cluster.tenants()[0]).await;
    browser.open(&console.link);
    browser.click("Tenants");
    browser.sees(&["mona in tenant inside", "Tenant inside", "Data 1 MiB"]);
    browser.go("tenant?name=neighbour");
    browser.sees(&["Only operators of the platform"]);
    assert_eq!(browser.errors, [""; 0]);
}
