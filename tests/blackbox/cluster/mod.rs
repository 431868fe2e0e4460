//! Tests with several members.

#[cfg(feature = "all")]
mod audit;
#[cfg(feature = "all")]
mod bounds;
pub(crate) mod catchup;
#[cfg(feature = "all")]
mod certificates;
#[cfg(feature = "all")]
mod client_certificates;
#[cfg(feature = "all")]
mod contacts;
#[cfg(feature = "all")]
mod corruption;
#[cfg(feature = "all")]
mod ctl;
#[cfg(feature = "all")]
mod discovery;
#[cfg(feature = "all")]
mod draining;
#[cfg(feature = "all")]
mod errors;
#[cfg(feature = "all")]
mod force;
#[cfg(feature = "all")]
mod health;
#[cfg(feature = "all")]
#[cfg(target_os = "linux")]
mod held_apply;
mod leases;
#[cfg(feature = "all")]
mod long_apply;
#[cfg(feature = "all")]
mod lost_data;
#[cfg(feature = "all")]
mod lost_majority;
#[cfg(feature = "all")]
mod members;
#[cfg(feature = "all")]
mod quota_alarms;
mod reads;
#[cfg(feature = "all")]
mod replaced_history;
#[cfg(feature = "all")]
mod restore;
#[cfg(feature = "all")]
mod settings;
#[cfg(feature = "all")]
mod situations;
#[cfg(feature = "all")]
mod start;
#[cfg(feature = "all")]
mod store_repair;
#[cfg(target_os = "linux")]
mod verdicts;
#[cfg(feature = "all")]
mod wrong_values;

use holdfast_harness::{
    cluster::{Cluster, Tenant},
    server_binary,
};

/// Returns the output of a program, or why it failed.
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
