//! Makes the README's picture of the console. Use a release build on an idle machine:
//!
//! ```sh
//! HOLDFAST_BIN=$PWD/target/release/holdfast cargo xtask test --test blackbox console::picture -- --ignored
//! ```

use super::{Browser, Console};
use holdfast_harness::{Running, security::holdfastctl, server_binary};
use rustix::process::{Pid, Signal, kill_process};
use std::{path::Path, process::Command};

#[test]
#[ignore = "needs Chromium and the ports from 23790, and writes to docs/images"]
fn write_the_overview_of_a_dev_cluster_with_samples() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new(holdfastctl());
    command.args([
        "dev-cluster",
        "--samples",
        "--base-port=23790",
        "--holdfast",
    ]);
    let mut cluster = Running::start(command.arg(server_binary()).current_dir(&folder));
    cluster.wait_for_line("Ctrl-C");

    let mut command = Command::new("sh");
    command.args(["-c", r#". holdfast-dev/root.env && exec "$0" console"#]);
    let console = Console::start(command.arg(holdfastctl()).current_dir(&folder));
    let mut browser = Browser::start();
    browser.open(&console.link);
    // The charts get a point every few seconds.
    for points in 1..30 {
        browser.wait_until(&format!(
            "document.querySelector('polyline')?.points.length > {points}"
        ));
    }
    browser.sees(&["Members that answer: 3 of 3", "shop", "blog"]);
    let images = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/images");
    browser.screenshot(&images.join("console-overview.png"));

    kill_process(Pid::from_child(&cluster.process), Signal::INT).unwrap();
    assert!(cluster.process.wait().unwrap().success());
}
