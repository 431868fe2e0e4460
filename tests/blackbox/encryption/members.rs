//! Encryption in a cluster, and `holdfastctl encryption`.

use super::{KeyFile, VALUE, check_value, files};
use holdfast_harness::cluster::{Cluster, ClusterOptions, Tenant};
use holdfast_harness::security::{holdfastctl, holds};
use holdfast_harness::wire::put;
use holdfast_harness::{CTL_TIMEOUTS, PATIENCE, eventually, holdfast_only};
use std::process::Command;

/// Runs `holdfastctl encryption` with only the first member's endpoint. Returns all its output.
#[track_caller]
fn encryption(cluster: &Cluster, command: &str, succeeds: bool) -> String {
    let ended = Command::new(holdfastctl())
        .envs(CTL_TIMEOUTS)
        .args(cluster.certificates().client_flags(Tenant::Default, "root"))
        .args([
            "--endpoints",
            &cluster.member(0).endpoint(),
            "encryption",
            command,
        ])
        .output()
        .unwrap();
    let output = String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap();
    assert_eq!(ended.status.success(), succeeds, "{output}");
    output
}

async fn write(cluster: &Cluster, member: usize, key: &str) {
    let attempt = || async { cluster.raw(member).put(put(key, VALUE)).await.ok() };
    eventually(PATIENCE, "a put", attempt).await;
}

#[tokio::test]
#[ignore = "replaces each member of a cluster"]
async fn a_serving_cluster_is_encrypted_by_replacing_one_member_after_the_other() {
    holdfast_only!();
    let keys = KeyFile::new(&[1]);
    let mut cluster = Cluster::start(3, ClusterOptions::new().unencrypted());
    write(&cluster, 0, "k").await;
    cluster.add_flag(&keys.flag());
    for member in 0..3 {
        let data = cluster.member(member).data_dir().to_owned();
        let shows = |text: &[u8]| files(&data).values().any(|bytes| holds(bytes, text));
        check_value(&cluster.raw(member)).await;
        let output = encryption(&cluster, "status", true);
        assert_eq!(
            output.matches("not encrypted").count(),
            3 - member,
            "{output}"
        );
        assert!(shows(VALUE.as_bytes()));
        cluster.replace(member).await;
        cluster.wait_healthy().await;
        // Members with and without a key replicate each other's writes.
        write(&cluster, member, "by the new member").await;
        write(&cluster, (member + 1) % 3, "by another member").await;
        cluster.same_hash().await;
        check_value(&cluster.raw(member)).await;
        assert!(!shows(VALUE.as_bytes()));
        assert_eq!(
            cluster.metric(member, "holdfast_encryption_enabled").await,
            1.0
        );
    }
}

#[tokio::test]
#[ignore = "waits for a member that is down"]
async fn a_rotation_covers_learners_needs_no_quorum_and_names_absent_members() {
    holdfast_only!();
    let keys = KeyFile::new(&[1]);
    let mut cluster = Cluster::start(2, ClusterOptions::new().flag(keys.flag()));
    cluster.add(true).await;
    // After this, the first member knows the learner's URL.
    write(&cluster, 0, "k").await;
    let output = encryption(&cluster, "rotate", true);
    assert!(
        output.matches("the same root key").count() == 3 && !output.contains("destroyed"),
        "{output}"
    );
    keys.set(&[2, 1]);
    assert_eq!(
        encryption(&cluster, "status", true)
            .matches("outdated")
            .count(),
        3
    );
    assert!(encryption(&cluster, "rotate", true).contains("may be destroyed"));

    // The stopped member still needs the old key, so the command fails and does not offer to
    // destroy that key.
    cluster.kill(1);
    keys.set(&[3, 2]);
    let output = encryption(&cluster, "rotate", false);
    assert_eq!(output.matches("has a new root key").count(), 2, "{output}");
    assert!(
        output.contains("m1: ") && !output.contains("destroyed"),
        "{output}"
    );
}
