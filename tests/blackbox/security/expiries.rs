//! When `status` warns of certificates and revocation lists, and when they are critical.

use crate::data::ctl_of;
use holdfast_doubles::{TestCrl, TestLeaf};
use holdfast_harness::{
    PATIENCE, eventually, holdfast_only,
    security::{Site, TlsServer},
};
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_hours(24);

/// A site whose server certificate is a year old, and has some days left.
fn site_with_days_left(days: u32) -> Site {
    let now = SystemTime::now();
    Site::with_server(&TestLeaf {
        not_before: now - 365 * DAY,
        not_after: now + days * DAY,
        ..TestLeaf::server(&["localhost", "127.0.0.1"])
    })
}

/// Waits until `status` has `text`, and returns its exit code and its output as one line.
async fn status_with(site: &Site, server: &TlsServer<'_>, text: &str) -> (i32, String) {
    eventually(PATIENCE, text, async || {
        let ended = ctl_of(site, server, "default", "status").output().unwrap();
        let output = String::from_utf8(ended.stdout).unwrap();
        let output = Vec::from_iter(output.split_whitespace()).join(" ");
        output
            .contains(text)
            .then(|| (ended.status.code().unwrap(), output))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_certificate_is_a_warning_for_two_weeks_and_critical_in_the_last() {
    holdfast_only!();
    for (days, exit, text) in [
        (15, 0, "Healthy"),
        (13, 8, "Warning: 1 problem"),
        (6, 1, "Critical: 1 problem"),
    ] {
        let site = site_with_days_left(days);
        let (code, output) = status_with(&site, &site.strict(&[]), text).await;
        assert_eq!(code, exit, "{output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_is_critical_only_after_its_expiry_and_hides_no_other_warning() {
    holdfast_only!();
    let site = site_with_days_left(13);
    site.revoke(&TestCrl {
        next_update: SystemTime::now() + DAY / 2,
        ..TestCrl::of(&[])
    });
    let list = format!("--client-crl-file={}", site.path("list.crl").display());
    let server = site.strict(&[&list]);
    let warning = "the server certificate for clients expires on";
    let (code, output) = status_with(&site, &server, warning).await;
    assert_eq!(code, 8, "{output}");

    site.revoke(&TestCrl::of(&[]).outdated());
    let (code, output) = status_with(&site, &server, "A revocation list of member").await;
    assert!(code == 1 && output.contains(warning), "{output}");
}
