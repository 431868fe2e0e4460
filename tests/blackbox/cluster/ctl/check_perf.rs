//! Tests of `holdfastctl check perf`. Its verdict depends on the machine, so both PASS and FAIL are
//! accepted here. The command's unit test checks the thresholds.

use super::{Ctl, Programs, exit_code, failure, signal, wait_for};
use holdfast_harness::Server;
use rustix::process::Signal;

#[tokio::test]
async fn the_check_writes_at_its_rate_and_deletes_what_it_wrote() {
    check_rate_and_cleanup(Programs::Ours).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn the_check_writes_at_its_rate_and_deletes_what_it_wrote_on_etcd() {
    check_rate_and_cleanup(Programs::WithEtcd).await;
}

async fn check_rate_and_cleanup(programs: Programs) {
    for server in programs.servers() {
        let ctl = Ctl::ours(&server.endpoint());
        let line = "check perf --duration 1s --auto-compact --auto-defrag";
        let ended = ctl.command(line).output().unwrap();
        let output = String::from_utf8(ended.stdout).unwrap();
        let last = if ended.status.success() {
            "PASS"
        } else {
            "FAIL"
        };
        let parts = [
            "Compacted with",
            "Defragmented",
            "Throughput",
            "Slowest",
            "Stddev",
        ];
        assert!(parts.iter().all(|part| output.contains(part)), "{output}");
        assert!(
            output.ends_with(&format!("\n{last}\n")) && !output.contains("ERROR"),
            "{output}"
        );
        let revision = server.raw().await.revision().await;
        assert!((3..=153).contains(&revision), "{revision}");
        assert_eq!(ctl.run_ok("get / --prefix"), "");
    }
}

#[tokio::test]
async fn an_interrupted_check_cleans_up_and_keys_of_others_stay() {
    let server = Server::start();
    let ctl = Ctl::ours(&server.endpoint());
    let mut check = ctl.start("check perf --prefix p/");
    let count = "get p/ --prefix --keys-only";
    ctl.until(count, |keys| !keys.is_empty()).await;
    ctl.run_ok("put p/other v");
    signal(&check, Signal::INT);
    wait_for(&check, "Stddev");
    exit_code(&mut check).await;
    assert_eq!(ctl.run_ok("get p/ --prefix"), "p/other\nv\n");

    let (code, errors) = failure(&mut ctl.command("check perf --prefix p/"));
    assert!(code == 3 && errors.contains("has keys"), "{errors}");
    assert_eq!(failure(&mut ctl.command("check perf --load xxl")).0, 4);
}
