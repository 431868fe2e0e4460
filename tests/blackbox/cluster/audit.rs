//! Every member returns the audit records of all members.

use holdfast_harness::{
    PATIENCE, Raw,
    cluster::{Cluster, ClusterOptions, Tenant},
    denied, eventually, holdfast_only,
    security::{AuditFile, holdfastctl},
    wire::get,
};
use holdfast_proto::admin::{TenantAuditRequest, UnansweredMember, tenants_client::TenantsClient};
use serde_json::Value;
use std::process::Command;
use tonic::{Code, Status};

#[derive(Debug, Default)]
struct SearchResult {
    /// The member and the key of each record.
    records: Vec<String>,
    unanswered: Vec<UnansweredMember>,
    error: Option<Status>,
}

fn member_and_key(line: &str) -> String {
    let record: Value = serde_json::from_str(line).unwrap();
    [&record["node"], &record["keys"][0][0]]
        .map(|text| text.as_str().unwrap())
        .join(" ")
}

/// Searches the audit logs of all members for the denied calls of Bob.
async fn denials(raw: &Raw, allow_partial: bool) -> SearchResult {
    let request = TenantAuditRequest {
        principal: Some("bob".to_owned()),
        outcome: "denied".to_owned(),
        allow_partial,
        ..TenantAuditRequest::default()
    };
    let mut client = TenantsClient::new(raw.carrier.clone());
    let mut pages = client.tenant_audit(request).await.unwrap().into_inner();
    let mut found = SearchResult::default();
    loop {
        match pages.message().await {
            Ok(Some(page)) => {
                found
                    .records
                    .extend(page.records.iter().map(|line| member_and_key(line)));
                found.unanswered = page.unanswered;
            }
            end => {
                found.error = end.err();
                return found;
            }
        }
    }
}

/// Waits until all members answer, and have written this many records.
async fn all_denials(raw: &Raw, count: usize) -> Vec<String> {
    eventually(PATIENCE, "the records of all members", async || {
        let found = denials(raw, false).await;
        (found.error.is_none() && found.records.len() >= count).then_some(found.records)
    })
    .await
}

/// Sends denied requests as bob to members 0, 1, 2, 0 and so on. Returns the expected records.
async fn deny(cluster: &Cluster, tenant: Tenant, count: usize) -> Vec<String> {
    let root = cluster.client(tenant, 0, "root");
    root.user_add_without_password("bob").await.unwrap();
    let bobs = cluster.clients(tenant, "bob");
    let mut expected = Vec::new();
    for step in 0..count {
        let (member, key) = (step % 3, format!("{tenant:?}-{step:0200}"));
        denied(bobs[member].range(get(&key)).await);
        expected.push(format!("m{member} {key}"));
    }
    assert_eq!(all_denials(&root, count).await, expected);
    expected
}

#[tokio::test]
async fn each_member_returns_a_tenants_denials_on_all_members_by_time() {
    holdfast_only!();
    let cluster = Cluster::start(3, ClusterOptions::new().steady());
    // Each member has more than one page.
    let inside = deny(&cluster, Tenant::Inside, 450).await;
    let default = deny(&cluster, Tenant::Default, 3).await;
    for (tenant, expected) in [(Tenant::Inside, inside), (Tenant::Default, default)] {
        for root in cluster.clients(tenant, "root") {
            assert_eq!(all_denials(&root, expected.len()).await, expected);
        }
    }
}

#[tokio::test]
#[ignore = "slow: waits for members that do not answer"]
async fn frozen_and_stopped_members_are_named_after_the_records_without_a_quorum() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new());
    let expected = deny(&cluster, Tenant::Inside, 3).await;
    let (root, frozen) = (cluster.raw(0), cluster.id(2).await);
    cluster.pause(2);
    let found = denials(&root, true).await;
    assert_eq!(found.records, expected[..2]);
    let ([member], None) = (&found.unanswered[..], &found.error) else {
        panic!("{found:?}");
    };
    assert_eq!((member.member_id, member.name.as_str()), (frozen, "m2"));
    assert!(!member.reason.is_empty());

    cluster.kill(1);
    let found = denials(&root, false).await;
    assert_eq!(found.records, expected[..1]);
    assert_eq!(found.error.unwrap().code(), Code::Unavailable);
    for flag in [None, Some("--allow-partial")] {
        let ended = Command::new(holdfastctl())
            .args(cluster.certificates().client_flags(Tenant::Inside, "root"))
            .args(["--endpoints", &cluster.member(0).endpoint()])
            .args(["--dial-timeout=60s", "--command-timeout=60s"])
            .args(["tenant", "audit", "--principal=bob", "--outcome=denied"])
            .args(flag)
            .output()
            .unwrap();
        assert_eq!(ended.status.success(), flag.is_some(), "{ended:?}");
        let [out, err] = [ended.stdout, ended.stderr].map(|it| String::from_utf8(it).unwrap());
        assert_eq!(member_and_key(&out), expected[0]);
        assert!(err.contains("\"m1\"") && err.contains("\"m2\""), "{err}");
    }
}

#[tokio::test]
#[ignore = "slow: adds a member"]
async fn an_audit_search_includes_learners() {
    holdfast_only!();
    let mut cluster = Cluster::start(1, ClusterOptions::new());
    let (_, id) = cluster.add_unstarted(true).await;
    assert_eq!(
        denials(&cluster.raw(0), true).await.unanswered[0].member_id,
        id
    );
    cluster.restart(1);
    assert!(all_denials(&cluster.raw(0), 0).await.is_empty());
}

#[tokio::test]
#[ignore = "slow: starts members one after the other"]
async fn members_that_start_late_join_or_restart_are_not_denied() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::platform().missing(1));
    cluster.restart(2);
    cluster.add(false).await;
    cluster.terminate(1);
    cluster.restart(1);
    cluster.wait_healthy().await;
    for index in cluster.all() {
        // A member writes all its records before it exits.
        cluster.terminate(index);
        let file = AuditFile(cluster.member(index).data_dir().join("audit/audit.log"));
        let mut records = file.records();
        assert!(!records.is_empty());
        records.retain(|record| record["class"] == "denied");
        assert!(records.is_empty(), "{records:?}");
    }
}
