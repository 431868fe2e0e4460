//! Upgrade of a cluster from profile `etcd` to `strict`: preconditions, and the steps of each
//! member.
//!
//! Leases get owners through one log entry, at the same point for all members. All other settings
//! of the profile take effect with the next start of each member, so the new profile is written to
//! its data directory.

use super::tls::{self, ListenerTls};
use holdfast_config::Profile;
use holdfast_node::Node;
use holdfast_storage::datadir::{self, DataDir, IdentityError};
use std::sync::Arc;

/// Reasons why this member and its cluster cannot switch to profile `strict`. Reads files.
pub(crate) fn obstacles(node: &Node) -> Vec<String> {
    let config = &node.config;
    let mut obstacles = Vec::new();
    if !node.state.default_tenant.auth().is_enabled() {
        obstacles.push("authentication is off: add users, and enable it (auth enable)".to_owned());
    }
    if config.profile_is_given && config.profile == Profile::Etcd {
        obstacles.push("this member is started with --profile=etcd: remove that flag".to_owned());
    }
    let mut add_error = |result: Result<(), String>| obstacles.extend(result.err());
    add_error(
        config
            .check_profile(Profile::Strict)
            .map_err(|error| error.to_string()),
    );
    let members = node.state.tenants.members();
    if members.iter().count() > 1 {
        let urls = members.iter().flat_map(|member| &member.peer_urls);
        let urls: Vec<_> = urls
            .filter_map(|url| holdfast_config::ListenUrl::parse_peer(url).ok())
            .collect();
        add_error(
            config
                .check_peer_security(Profile::Strict, &urls)
                .map_err(|error| error.to_string()),
        );
        match tls::peer_tls(config, Profile::Strict) {
            Ok(Some(tls)) => {
                let warnings = tls.listener().report().warnings;
                obstacles.extend(warnings.iter().map(ToString::to_string));
            }
            Ok(None) => {}
            Err(error) => obstacles.push(error.to_string()),
        }
    }
    if let Err(error) = ListenerTls::load(config, Profile::Strict, Arc::default()) {
        obstacles.push(error.to_string());
    }
    obstacles
}

/// Changes of behaviour that may affect users.
pub(crate) fn changes(node: &Node) -> Vec<String> {
    let leases = node.state.default_tenant.leases.count();
    let mut changes = Vec::new();
    if leases > 0 && !node.state.default_tenant.leases.are_owned() {
        changes.push(format!(
            "{leases} leases belong to the users who created them: other users need role root, or WRITE on all of their keys; those of deleted users expire"
        ));
    }
    let texts = [
        "client certificates need the usage clientAuth, and fresh revocation lists where there are any",
        "one request deletes 4,000,000 keys at most (--max-deleted-keys)",
        "the keys of a tenant, without values, take 256 MiB at most (--total-key-bytes)",
        "a token is accepted on a connection with a client certificate only if both name the same user",
        "/metrics on the client port needs authentication; new passwords need at least 12 bytes; an audit log is written",
    ];
    changes.extend(texts.map(str::to_owned));
    changes
}

/// Writes the new profile to the data directory, if the cluster has switched since this member
/// started. Returns whether it did.
///
/// # Errors
/// The file `identity` cannot be read or written.
pub(crate) fn persist_profile(node: &Node, data_dir: &DataDir) -> Result<bool, IdentityError> {
    if node.identity.profile == Profile::Strict || !node.state.default_tenant.leases.are_owned() {
        return Ok(false);
    }
    let Some(mut identity) = data_dir.identity()? else {
        return Ok(false);
    };
    if identity.profile == datadir::Profile::Strict {
        return Ok(false);
    }
    identity.profile = datadir::Profile::Strict;
    data_dir.write_identity(&identity)?;
    Ok(true)
}
