//! Replacing certificates and CAs of running members.

use holdfast_certs::{Ca, Issued, LeafRequest};
use holdfast_doubles::TestCrl;
use holdfast_harness::{
    PATIENCE, RawWatch,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only, watch_key,
    wire::{get, put},
    within,
};
use std::{fs, path::Path, time::Duration};

fn replace(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text).unwrap();
    fs::rename(new, path).unwrap();
}

/// Rejected files are retried every few seconds, and the certificates of other members are checked
/// every half minute.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(90);

/// The last step of a CA rotation, done too early.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for the periodic check of certificates"]
async fn a_reload_that_removes_a_ca_which_a_member_still_needs_is_rejected() {
    holdfast_only!();
    let cluster = Cluster::start(3, ClusterOptions::new().steady());
    let trusted = cluster.certificates().peer_ca_file();
    let ca = Ca::create("new peer CA", Ca::VALIDITY).unwrap();
    let old = fs::read_to_string(&trusted).unwrap();
    let new = ca.cert_pem();
    let reloaded = async |members: &[usize], times: usize| {
        for &member in members {
            let log = cluster.member(member).log();
            let done = async || {
                let lines = log.lines();
                let all = lines
                    .iter()
                    .filter(|line| line.contains("reloaded TLS files for peer connections"));
                (all.count() >= times).then_some(())
            };
            eventually(RELOAD_TIMEOUT, "new files are taken", done).await;
        }
    };
    let certify = |member: usize| {
        let name = format!("m{member}");
        let request = LeafRequest::peer(&name, ["127.0.0.1"]);
        let issued = ca.issue(&request).unwrap();
        cluster.certificates().write_peer(&name, &issued);
    };
    // All members trust both CAs, but only m0 and m1 get certificates of the new CA.
    replace(&trusted, &format!("{old}{new}"));
    reloaded(&[0, 1, 2], 1).await;
    certify(0);
    certify(1);
    reloaded(&[0, 1], 2).await;

    // Removing the old CA would now lock out m2, so the other members reject the file.
    replace(&trusted, new);
    let leader = cluster.leader().await;
    let raw = cluster.raw(leader);
    for member in [0, 1] {
        let log = cluster.member(member).log();
        let logged = log.wait_after(
            0,
            r#"would reject the certificate of member \"m2\""#,
            PATIENCE,
        );
        assert!(logged.is_some(), "m{member} did not say it");
        raw.put(put("k", "v")).await.unwrap();
    }
    let is_reported = async || {
        let errors = cluster.admin(0).status().await.unwrap().errors;
        errors
            .iter()
            .any(|error| error.contains("m2"))
            .then_some(())
    };
    eventually(PATIENCE, "the status says it", is_reported).await;

    // Once m2 has a new certificate, the rejected file is accepted.
    certify(2);
    reloaded(&[0, 1], 3).await;
    cluster.wait_healthy().await;
    let is_over = async || {
        let errors = cluster.admin(0).status().await.unwrap().errors;
        errors.is_empty().then_some(())
    };
    eventually(PATIENCE, "the status says nothing any more", is_over).await;
}

/// The other members no longer contact a member with a revoked certificate, so it cannot even learn
/// of its removal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for the periodic check of certificates"]
async fn a_member_whose_certificate_was_revoked_serves_no_old_data() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new());
    let folder = tempfile::tempdir().unwrap();
    let list = folder.path().join("revoked.crl");
    let write = |cluster: &Cluster, revoked: &[&Issued], number| {
        let ca = cluster.certificates().peers();
        let content = TestCrl {
            number,
            ..TestCrl::of(revoked)
        };
        replace(&list, &content.signed_by(ca).unwrap());
    };
    let certificate = cluster.certificates().peer("m2");
    write(&cluster, &[], 1);
    cluster.terminate(2);
    cluster.certificates().write_peer("m2", &certificate);
    cluster.restart(2);
    for member in [0, 1] {
        cluster.terminate(member);
        cluster.restart_with(member, &format!("--peer-crl-file={}", list.display()));
    }
    cluster.wait_healthy().await;
    let mut local = get("k");
    local.serializable = true;
    cluster.raw(2).put(put("k", "old")).await.unwrap();
    let (mut watch, _) = RawWatch::on(&cluster.raw(2), watch_key("k")).await;

    write(&cluster, &[&certificate], 2);
    let refused = async || cluster.raw(2).range(local.clone()).await.err();
    let error = eventually(RELOAD_TIMEOUT, "it serves nothing", refused).await;
    assert!(error.message().contains("is revoked"), "{error}");
    let ended = within(PATIENCE, "its streams end", watch.message()).await;
    assert!(ended.is_err(), "{ended:?}");
    let errors = cluster.admin(2).status().await.unwrap().errors;
    assert!(errors.iter().any(|error| error.contains("is revoked")));

    // With a new certificate, the member serves again.
    let another = cluster.certificates().peer("m2");
    cluster.certificates().write_peer("m2", &another);
    let serves = async || cluster.raw(2).range(local.clone()).await.ok();
    eventually(RELOAD_TIMEOUT, "it serves again", serves).await;
}
