//! Upgrades from an old to a new release, the way back, and the finalization.
//!
//! The *format level* determines which formats a cluster may write. *Finalization* raises it after
//! all members are upgraded. Until then, the old release can still run on the data.
//!
//! The new release is this build with the format level for tests. The old one is this build without
//! that level, except in the suite `upgrade`, which names the real previous release.

#[cfg(feature = "all")]
mod backups;
pub(crate) mod finalization;
#[cfg(feature = "all")]
#[cfg(feature = "all")]
mod moves;
#[cfg(feature = "all")]
mod under_load;

use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, outcome,
    security::holdfastctl,
    server_binary,
};
use holdfast_proto::admin::{UpgradeStatusRequest, admin_client::AdminClient};
use holdfast_storage::level::{TEST_LEVEL, TEST_LEVEL_VARIABLE};
use std::{env, path::PathBuf, process::Command};

/// For the new release, adding this role needs the new format level.
const NEW_ROLE: &str = "next-level";

#[derive(Clone, Copy, Debug)]
enum Release {
    Old,
    New,
}

impl Release {
    fn binary(self) -> PathBuf {
        match (self, env::var_os("HOLDFAST_PREVIOUS_BIN")) {
            (Release::Old, Some(path)) => path.into(),
            _ => server_binary(),
        }
    }

    fn is_this_build(self) -> bool {
        self.binary() == server_binary()
    }

    fn has_test_level(self) -> &'static str {
        match self {
            Release::Old => "0",
            Release::New => "1",
        }
    }

    /// A cluster of this release.
    fn with(self, options: ClusterOptions) -> ClusterOptions {
        options
            .binary(self.binary())
            .env(TEST_LEVEL_VARIABLE, self.has_test_level())
    }

    /// Chooses this release for the later starts of members.
    fn install(self, cluster: &mut Cluster) {
        cluster.run_binary(Some(self.binary()));
        cluster.set_env(TEST_LEVEL_VARIABLE, self.has_test_level());
    }

    /// Kills these members one at a time, and starts them with this release.
    fn roll_out(self, cluster: &mut Cluster, members: &[usize]) {
        self.install(cluster);
        for index in members {
            cluster.kill(*index);
            cluster.restart(*index);
        }
    }

    /// Runs a command that needs no cluster.
    fn run(self, arguments: &str) -> Result<String, String> {
        let mut command = Command::new(if self.is_this_build() {
            holdfastctl()
        } else {
            self.binary().with_file_name("holdfastctl")
        });
        command.env(TEST_LEVEL_VARIABLE, self.has_test_level());
        outcome(command.args(arguments.split_whitespace()))
    }
}

/// Runs `holdfastctl` as the platform's root, with the endpoints of these members.
fn ctl(cluster: &Cluster, members: &[usize], arguments: &str) -> Result<String, String> {
    outcome(&mut ctl_command(cluster, members, arguments))
}

fn ctl_command(cluster: &Cluster, members: &[usize], arguments: &str) -> Command {
    let endpoints = Vec::from_iter(members.iter().map(|at| cluster.member(*at).endpoint()));
    let mut command = crate::data::ctl(&env::temp_dir(), arguments);
    command.arg(format!("--endpoints={}", endpoints.join(",")));
    command.args(cluster.certificates().client_flags(Tenant::Default, "root"));
    command
}

/// Waits until a member has links to all others.
async fn wait_connected(cluster: &Cluster, index: usize) {
    eventually(PATIENCE, "all members answer", async || {
        let mut admin = AdminClient::new(cluster.admin(index).carrier);
        let status = admin
            .upgrade_status(UpgradeStatusRequest {})
            .await
            .ok()?
            .into_inner();
        status
            .members
            .iter()
            .all(|member| member.error.is_empty())
            .then_some(())
    })
    .await;
}

async fn finalize(cluster: &Cluster, through: usize) {
    wait_connected(cluster, through).await;
    ctl(cluster, &[through], "upgrade finalize").unwrap();
}

/// Whether a member of the new release has applied its level, after a linearizable read.
async fn is_finalized(cluster: &Cluster, index: usize) -> bool {
    let admin = cluster.admin(index);
    let read = async || admin.range(holdfast_harness::wire::get("a")).await.ok();
    eventually(PATIENCE, "a linearizable read", read).await;
    cluster.metric(index, "holdfast_format_level").await == f64::from(TEST_LEVEL)
}

#[track_caller]
fn assert_fails(result: Result<String, String>, text: &str) {
    let output = Vec::from_iter(result.unwrap_err().split_whitespace()).join(" ");
    assert!(output.contains(text), "no {text:?} in {output}");
}
