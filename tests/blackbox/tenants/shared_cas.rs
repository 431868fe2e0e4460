//! A tenant's CA that is also in `--trusted-ca-file` never becomes the platform's.

use super::client_cas::{connect, try_connect};
use super::{Owner, create, is_served, own, set_cas, tenants};
use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only,
    security::Site,
};
use holdfast_proto::admin as pb;
use std::fs;

const PROBLEM: &str = r#"holdfast_health_problems{kind="reload_fails",tenant=""}"#;

#[tokio::test]
async fn a_tenant_keeps_its_ca_until_the_platforms_file_no_longer_has_it() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let (old, new) = (create(&admin, "acme").await, Owner::new());
    let root = old.raw(&server, "root").await;
    let both = [&old.ca, &new.ca];
    set_cas(&root, &both, Some(&new.ca), false).await.unwrap();
    let root = new.raw(&server, "root").await;
    let write_file = async |added: &str, problems: u8| {
        fs::write(site.path("ca.crt"), [site.ca.cert_pem(), added].concat()).unwrap();
        let sample = format!("{PROBLEM} {problems}");
        eventually(PATIENCE, &sample, async || {
            server.metrics().await.contains(&sample).then_some(())
        })
        .await;
    };

    write_file(old.ca.cert_pem(), 1).await;
    let delete = pb::TenantDeleteRequest {
        name: "acme".to_owned(),
        force: true,
        grace_seconds: Some(0),
    };
    for refusal in [
        set_cas(&root, &[&new.ca], None, false).await.unwrap_err(),
        tenants(&admin).tenant_delete(delete).await.unwrap_err(),
    ] {
        let message = refusal.message();
        assert!(message.contains("must first remove it"), "{message}");
    }

    write_file("", 0).await;
    set_cas(&root, &[&new.ca], None, false).await.unwrap();
    // The CA has no rights even if an old version of the file comes back.
    write_file(old.ca.cert_pem(), 1).await;
    assert!(!is_served(&server, &old.client("root")).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ca_that_is_given_up_through_another_member_gets_no_rights_of_the_platform() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().idle_neighbour());
    let (old, new) = (create(&cluster.admin(0), "acme").await, Owner::new());
    let root = connect(&cluster, 0, &old.ca).await;
    let both = [&old.ca, &new.ca];
    set_cas(&root, &both, Some(&new.ca), false).await.unwrap();
    own(&cluster.admin(2)).await;

    // Only the last member has the CA in its file, and it is down when the tenant gives it up.
    let file = cluster
        .certificates()
        .client_ca_file()
        .with_extension("all");
    let platform_ca = cluster.certificates().clients().cert_pem();
    fs::write(&file, [platform_ca, old.ca.cert_pem()].concat()).unwrap();
    let flag = format!("--trusted-ca-file={}", file.display());
    cluster.terminate(2);
    cluster.wait_healthy().await;
    let root = connect(&cluster, 0, &new.ca).await;
    set_cas(&root, &[&new.ca], None, false).await.unwrap();

    // At the second start, only the member's own record says that the CA was a tenant's.
    for _ in 0..2 {
        cluster.restart_with(2, &flag);
        own(&connect(&cluster, 2, &new.ca).await).await;
        let refusal = match try_connect(&cluster, 2, &old.ca).await {
            Ok(thief) => {
                let request = pb::TenantListRequest::default();
                format!(
                    "{:?}",
                    tenants(&thief).tenant_list(request).await.unwrap_err()
                )
            }
            Err(refusal) => refusal,
        };
        let log = cluster.member(2).log();
        let is_logged = async || log.contains("client certificate refused").then_some(());
        eventually(PATIENCE, &refusal, is_logged).await;
        cluster.terminate(2);
    }

    // A record that has lost its contents stops the start.
    fs::write(cluster.member(2).data_dir().join("barred-cas"), "").unwrap();
    let exit = cluster.try_restart_with(2, &flag).unwrap_err();
    assert!(exit.logged("barred-cas is damaged"), "{exit:#?}");
}
