//! Data in and out of a running cluster: migration, restore into a tenant, and continuous backup.

mod archive;
mod fence;
#[cfg(feature = "all")]
mod histories;
mod import;
#[cfg(feature = "all")]
mod interruptions;
#[cfg(feature = "all")]
mod large_history;
#[cfg(feature = "all")]
mod migrate;
#[cfg(feature = "all")]
mod platform;
#[cfg(feature = "all")]
mod point_in_time;
#[cfg(feature = "all")]
mod restores;
mod rollback;
#[cfg(feature = "all")]
mod rollback_users;
#[cfg(feature = "all")]
mod sources;
#[cfg(feature = "all")]
mod stores;
#[cfg(feature = "all")]
mod tenants;
#[cfg(feature = "all")]
mod timeline_end;
#[cfg(feature = "all")]
mod unattended;

use holdfast_harness::{
    Raw, ServerOptions, outcome, reference_etcd,
    security::{Site, TlsServer, holdfastctl},
    wire::everything,
};
use holdfast_proto::{
    etcdserverpb::{RangeRequest, RangeResponse},
    mvccpb::KeyValue,
};
use std::{os::unix::process::CommandExt, path::Path, process::Command};

/// `holdfastctl` with these arguments, which are separated by spaces, in `directory`.
pub(crate) fn ctl(directory: &Path, arguments: &str) -> Command {
    let mut command = Command::new(holdfastctl());
    command
        .envs(holdfast_harness::CTL_TIMEOUTS)
        .current_dir(directory)
        .args(arguments.split_whitespace());
    command
}

/// Like [`ctl`], with the credentials of a tenant's root, in the directory of `site`.
pub(crate) fn ctl_of(
    site: &Site,
    server: &TlsServer<'_>,
    tenant: &str,
    arguments: &str,
) -> Command {
    let files = match tenant {
        "default" => "root".to_owned(),
        tenant => format!("{tenant}/client"),
    };
    if !site.path("root.crt").exists() {
        site.client("root").write(&site.path(""), "root").unwrap();
    }
    let access = format!(
        "--endpoints=127.0.0.1:{} --cacert=ca.crt --cert={files}.crt --key={files}.key",
        server.port
    );
    ctl(&site.path(""), &format!("{access} {arguments}"))
}

/// Gives `holdfastctl` the name of etcd's program, under which `restore cluster` keeps revisions
/// and history.
pub(crate) fn with_history(restore: &mut Command) -> &mut Command {
    restore.arg0("etcdctl")
}

/// Runs [`ctl_of`], which must succeed.
#[track_caller]
pub(crate) fn run(site: &Site, server: &TlsServer<'_>, tenant: &str, arguments: &str) -> String {
    outcome(&mut ctl_of(site, server, tenant, arguments)).unwrap()
}

/// The options that start a real etcd.
fn etcd() -> ServerOptions {
    ServerOptions::etcd().binary(reference_etcd())
}

async fn all_keys(raw: &Raw) -> Vec<KeyValue> {
    raw.range(everything()).await.unwrap().kvs
}

/// All keys by a serializable read, which an importing or fenced tenant serves, too.
async fn local_state(raw: &Raw) -> RangeResponse {
    let request = RangeRequest {
        serializable: true,
        ..everything()
    };
    raw.range(request).await.unwrap()
}

/// A random generator with the seed in `HOLDFAST_SEED`, or else with a random seed.
pub(crate) fn random() -> rand::rngs::StdRng {
    let seed = std::env::var("HOLDFAST_SEED")
        .map_or_else(|_| rand::random(), |seed| seed.parse().unwrap());
    eprintln!("HOLDFAST_SEED={seed}");
    rand::SeedableRng::seed_from_u64(seed)
}
