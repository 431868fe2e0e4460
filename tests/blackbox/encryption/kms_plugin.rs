//! Root keys of a plugin that is built on Kubernetes' own module.

use super::key_service::{Member, wait_until};
use crate::clients::kubernetes::BUILD_FLAGS;
use holdfast_harness::{Running, go_build, holdfast_only, security::Site};
use std::{os::unix::net::UnixStream, process::Command};

fn site_with_plugin() -> Site {
    let site = Site::new();
    let arguments = [&BUILD_FLAGS[..], &["./kms-plugin"]].concat();
    go_build("clients/kubernetes-client", &arguments, &site.path(""));
    site
}

/// Starts a plugin that encrypts with the first of `key_ids`, and decrypts with all of them.
/// Without keys, it reports an outage.
fn start_plugin(site: &Site, key_ids: &[&str]) -> Running {
    start_throttling_plugin(site, key_ids, 0)
}

/// Like [`start_plugin`], but this many calls of `Decrypt` fail first.
fn start_throttling_plugin(site: &Site, key_ids: &[&str], throttled: u32) -> Running {
    let (mut command, socket) = (Command::new(site.path("kms-plugin")), site.path("kms.sock"));
    command.env("THROTTLED_DECRYPTS", throttled.to_string());
    let plugin = Running::start(command.arg(&socket).args(key_ids));
    wait_until("the plugin listens", || {
        UnixStream::connect(&socket).is_ok()
    });
    plugin
}

#[test]
#[ignore = "needs go"]
fn a_member_survives_outages_of_its_plugin_and_rotates_to_its_new_key() {
    holdfast_only!();
    let site = site_with_plugin();
    let plugin = start_plugin(&site, &["old"]);
    let flag = format!("--encryption-key=kms:{}", site.path("kms.sock").display());
    let mut member = Member::start(&site, &[&flag]);

    // Without the plugin, a running member serves, and a starting member waits.
    drop(plugin);
    member.add_tenant("stopped");
    let plugin = member.restart_during(|wait_logged| {
        wait_logged("Connection refused");
        start_plugin(&site, &["old"])
    });

    // The member follows the plugin to a new key only if the plugin still has the member's key.
    drop(plugin);
    let plugin = start_plugin(&site, &["unrelated"]);
    member.probe_until("no such key");
    drop(plugin);
    let plugin = start_plugin(&site, &["scheduled", "old"]);
    member.probe_until("kms key scheduled");
    assert!(!member.tls_server.server.log().contains("kms key unrelated"));

    drop(plugin);
    let plugin = start_plugin(&site, &["new", "scheduled"]);
    member.rotate_to("kms key new");

    // A start also waits while the plugin is unhealthy.
    drop(plugin);
    let unhealthy = start_plugin(&site, &[]);
    let plugin = member.restart_during(|wait_logged| {
        wait_logged("the cloud is down");
        drop(unhealthy);
        start_plugin(&site, &["new"])
    });

    // A start fails if a healthy plugin lacks the key.
    member.tls_server.server.kill();
    drop(plugin);
    let _plugin = start_plugin(&site, &["other"]);
    member.fails_to_restart("kms key new", "no such key");
}

#[test]
#[ignore = "needs go"]
fn a_member_starts_although_its_plugin_has_rotated_and_throttles() {
    holdfast_only!();
    let site = site_with_plugin();
    let mut plugin = start_plugin(&site, &["first"]);
    let flag = format!("--encryption-key=kms:{}", site.path("kms.sock").display());
    let mut member = Member::start(&site, &[&flag]);
    // The second number lasts for more attempts than confirm a wrong key.
    for (key_ids, throttled) in [(["second", "first"], 1), (["third", "second"], 12)] {
        member.tls_server.server.kill();
        drop(plugin);
        plugin = start_throttling_plugin(&site, &key_ids, throttled);
        member.restart_during(|wait_logged| wait_logged("rate exceeded"));
        member.rotate_to(key_ids[0]);
    }
}
