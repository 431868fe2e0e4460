//! Settings of the sandbox, and the files that it must let the server read.

use std::path::PathBuf;

use crate::error::ConfigError;
use crate::settings::Settings;
use crate::table::Key;

/// The settings whose value is one file that the server reads.
pub(crate) const INPUT_FILES: &[Key] = &[
    Key::AuditRulesFile,
    Key::CertFile,
    Key::CertKeyFile,
    Key::ClientCrlFile,
    Key::DiscoveryCacert,
    Key::DiscoveryCertFile,
    Key::DiscoveryCertKeyFile,
    Key::DistributedTracingCaFile,
    Key::FleetCertFile,
    Key::FleetKeyFile,
    Key::FleetTrustedCaFile,
    Key::OidcCaFile,
    Key::PeerCertFile,
    Key::PeerCertKeyFile,
    Key::PeerClientCertFile,
    Key::PeerClientKeyFile,
    Key::PeerCrlFile,
    Key::PeerTrustedCaFile,
    Key::TrustedCaFile,
];

/// What the sandbox permits besides the paths in other settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxConfig {
    /// Files and directories that the server may read.
    pub readable_paths: Vec<PathBuf>,
    /// Files and directories that the server may read and write.
    pub writable_paths: Vec<PathBuf>,
}

/// `None` with `--sandbox=false`.
pub(crate) fn build(settings: &Settings) -> Result<Option<SandboxConfig>, ConfigError> {
    let paths = |key| settings.list(key).into_iter().map(PathBuf::from).collect();
    Ok(settings.boolean(Key::Sandbox)?.then(|| SandboxConfig {
        readable_paths: paths(Key::SandboxReadablePaths),
        writable_paths: paths(Key::SandboxWritablePaths),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{Support, ValueKind};

    /// `Config::input_files` or the server's `sandbox/rules.rs` has code for these.
    const WITH_OWN_RULE: &str = "audit-log auth-token backup-key backup-key-file backup-url \
        data-dir encryption-key encryption-recovery-key-file listen-client-http-urls \
        listen-client-urls listen-metrics-urls log-outputs sandbox-readable-paths \
        sandbox-writable-paths wal-dir";

    const WITHOUT_FILES: &str = "auto-compaction-retention cipher-suites client-cert-allowed-cn \
        client-cert-allowed-hostname client-cert-uri-trust-domain cors discovery-endpoints \
        discovery-password discovery-srv discovery-srv-name discovery-token discovery-user \
        distributed-tracing-address distributed-tracing-instance-id \
        distributed-tracing-service-name experimental-enable-v2v3 feature-gates host-whitelist \
        initial-cluster initial-cluster-token log-rotation-config-json name oidc-allowed-origins \
        quarantine-tenants \
        peer-cert-allowed-cn peer-cert-allowed-hostname tenant-domain";

    #[test]
    fn every_setting_that_could_name_a_file_is_known_to_the_sandbox() {
        for key in Key::ALL.iter().filter(|key| !INPUT_FILES.contains(key)) {
            let row = key.row();
            if matches!(
                row.kind,
                ValueKind::Text | ValueKind::List | ValueKind::ListenUrls
            ) && matches!(row.support, Support::Applies)
            {
                let mut known = WITH_OWN_RULE.split(' ').chain(WITHOUT_FILES.split(' '));
                assert!(
                    known.any(|name| name == row.name),
                    "add --{} to one of the lists in this file",
                    row.name
                );
            }
        }
    }
}
