//! Tests with several members.

mod audit;
mod bounds;
pub(crate) mod catchup;
mod certificates;
mod client_certificates;
mod contacts;
mod corruption;
mod ctl;
mod discovery;
mod draining;
mod errors;
mod force;
mod health;
#[cfg(target_os = "linux")]
mod held_apply;
mod leases;
mod long_apply;
mod lost_data;
mod members;
mod reads;
mod replaced_history;
mod restore;
mod settings;
mod situations;
mod start;
mod store_repair;
#[cfg(target_os = "linux")]
mod verdicts;

use holdfast_harness::{
    cluster::{Cluster, Tenant},
    server_binary,
};

/// Returns the output of a program, or why it failed.
#[expect(
    clippy::expect_used,
    reason = "test code: a panic is the report of a failure"
)]
async fn holdfastctl(arguments: &[&str]) -> Result<String, String> {
    let program = server_binary().with_file_name("holdfastctl");
    let ended = tokio::process::Command::new(program)
        .args(arguments)
        .output()
        .await
        .expect("it starts");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    match ended.status.success() {
        true => Ok(text(ended.stdout)),
        false => Err(text(ended.stderr)),
    }
}

/// The same with the certificate of a tenant's `root`.
async fn holdfastctl_in(
    cluster: &Cluster,
    tenant: Tenant,
    arguments: &[&str],
) -> Result<String, String> {
    let flags = cluster.certificates().client_flags(tenant, "root");
    holdfastctl(&[&flags.each_ref().map(String::as_str), arguments].concat()).await
}
