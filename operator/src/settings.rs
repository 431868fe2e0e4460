//! The operator's command line.

use std::{net::SocketAddr, time::Duration};

/// The settings of `holdfast-operator run`.
#[derive(Debug, Clone, clap::Parser)]
pub(crate) struct Settings {
    /// The operator's namespace, which has all clusters.
    #[arg(long, env = "POD_NAMESPACE")]
    pub(crate) namespace: String,
    /// The name of this replica in the Lease and in events.
    #[arg(long, env = "POD_NAME", default_value = "holdfast-operator")]
    pub(crate) pod_name: String,
    /// The image of clusters that name none.
    #[arg(long)]
    pub(crate) image: String,
    /// The pull policy of the members' image.
    #[arg(long, default_value = "IfNotPresent")]
    pub(crate) image_pull_policy: String,
    /// A Secret for pulling the members' image. May be repeated.
    #[arg(long = "image-pull-secret")]
    pub(crate) image_pull_secrets: Vec<String>,
    /// The DNS domain of the Kubernetes cluster.
    #[arg(long, default_value = "cluster.local")]
    pub(crate) cluster_domain: String,
    /// The lifetime of certificates other than CAs. They are renewed after two thirds of it.
    #[arg(long, default_value = "2160h", value_parser = lifetime)]
    pub(crate) certificate_lifetime: Duration,
    /// The generation of the CAs. Raising it by one begins their replacement.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) ca_generation: u32,
    /// The generation whose server CA all clients have loaded. The replacement waits for it.
    #[arg(long, default_value_t = 1)]
    pub(crate) ca_loaded_generation: u32,
    /// The address of /metrics, /livez and /readyz.
    #[arg(long, default_value = "0.0.0.0:8080")]
    pub(crate) listen_metrics: SocketAddr,
    /// Also log each reconciliation.
    #[arg(long)]
    pub(crate) debug: bool,
}

fn lifetime(text: &str) -> Result<Duration, String> {
    // A CA always has more than three years left, and no certificate outlives its CA.
    let allowed = Duration::from_mins(1)..=Duration::from_hours(26280);
    let parsed = text.parse::<kube::core::Duration>().ok();
    parsed
        .filter(|duration| !duration.is_negative())
        .map(Duration::from)
        .filter(|duration| allowed.contains(duration))
        .ok_or_else(|| "expected a duration from 1m to 26280h".to_owned())
}
