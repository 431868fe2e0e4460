//! The list of tenants, and the page of one.

use super::{Browser, Console, put};
use crate::damage::ctl;
use futures::{StreamExt, stream};
use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, holdfast_only,
};
use holdfast_proto::admin::{TenantCreateRequest, tenants_client::TenantsClient};
use serde_json::Value;

/// A script that returns the number of rows in the table, and the name of the first tenant.
const ROWS: &str = "const names = document.querySelectorAll('tbody th');
    `${names.length} from ${names[0].textContent}`";

/// Starts a console for a new user of `tenant` with the monitoring role.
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
    browser.sees(&["Throttled/s"]);
    browser.does_not_see("Units/s");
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

    // The monitoring user of an ordinary tenant sees only that tenant.
    let console = monitor(&cluster, cluster.tenants()[0]).await;
    browser.open(&console.link);
    browser.click("Tenants");
    browser.sees(&["mona in tenant inside", "Tenant inside", "Data 1 MiB"]);
    browser.go("tenant?name=neighbour");
    browser.sees(&["Only operators of the platform"]);
    assert_eq!(browser.errors, [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_covers_the_clients_of_other_members_and_names_a_member_that_is_down() {
    holdfast_only!();
    let options = ClusterOptions::new()
        .idle_neighbour()
        .flag("--quota-backend-bytes=1073741824");
    let mut cluster = Cluster::start(3, options);
    let clients = [1, 2].map(|index| cluster.raw(index));
    let traffic = tokio::spawn(async move {
        loop {
            for client in &clients {
                let _ = client.range(holdfast_harness::wire::get("key")).await;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    });
    // `ctl` asks the first member, which has none of these clients.
    for (tenant, line) in [
        (Tenant::Default, "tenant usage inside -w json"),
        (Tenant::Inside, "tenant usage -w json"),
    ] {
        let busy = async || {
            let mut list: Value = serde_json::from_str(&ctl(&cluster, tenant, line).1).ok()?;
            let record = list["tenants"][0].take();
            let rate = record["cluster_usage"]["requests_per_second"].as_u64()?;
            (rate > 0 && record["usage"]["connections"].as_u64()? >= 2).then_some(record)
        };
        let record = eventually(3 * PATIENCE, "the usage has the other members", busy).await;
        assert_eq!(record["cluster_usage"]["quota_bytes"], 1 << 30);
    }
    traffic.abort();

    let console = Console::with_certificate(&cluster, Tenant::Default, "root");
    let session = console.sign_in();
    cluster.terminate(2);
    let missing = format!("member {:?} is missing", cluster.member(2).name());
    let partial = async || {
        Some(ctl(&cluster, Tenant::Default, "tenant usage"))
            .filter(|(_, text)| text.contains(&missing))
    };
    let (code, text) = eventually(3 * PATIENCE, &missing, partial).await;
    assert!(code == 1 && text.contains("neighbour"), "{text}");
    for page in ["tenants", "tenant?name=inside"] {
        let partial = async || Some(session.get(page)).filter(|text| text.contains("is missing"));
        let text = eventually(3 * PATIENCE, page, partial).await;
        assert!(
            text.contains("Requests/s") && text.contains(" of 1 GiB"),
            "{text}"
        );
        assert!(!text.to_lowercase().contains("units"), "{text}");
    }
}
