//! Keeps connections to Holdfast in `holdfast-client`.

use super::{none, root, rust_files};
use std::fs;

/// The lines of product code that have a fragment, except in the files `allowed`.
fn find(fragments: &[&str], allowed: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    for path in rust_files() {
        let name = path.to_str().unwrap();
        if name.contains("tests") || allowed.contains(&name) {
            continue;
        }
        let source = fs::read_to_string(root().join(&path)).unwrap();
        for line in source.lines().take_while(|line| *line != "mod tests {") {
            if fragments.iter().any(|fragment| line.contains(fragment)) {
                found.push(format!("{name}: {}", line.trim()));
            }
        }
    }
    found
}

#[test]
fn only_the_client_crate_builds_channels_and_http_connections_to_holdfast() {
    let fragments = [
        "Endpoint::from",
        "Endpoint::new",
        "Endpoint::try_from",
        "Channel::from_",
        "Channel::builder",
        "Channel::balance",
        "client::conn::",
        " HTTP/1.0\\r",
        " HTTP/1.1\\r",
    ];
    let allowed = [
        "client/src/channel.rs",
        "client/src/http.rs",
        // The protocol between members.
        "cluster/peer/src/dial.rs",
        // Other programs: a trace collector, and a KMS plugin.
        "server/node/src/traces/exporter.rs",
        "storage/kms/src/plugin.rs",
    ];
    none(
        "connections that must use holdfast-client",
        &find(&fragments, &allowed),
    );
}
