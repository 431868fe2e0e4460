//! Settings of the export of traces. `holdfast_runtime::traces` checks the address.

use std::path::PathBuf;

use crate::error::ConfigError;
use crate::settings::Settings;
use crate::table::Key;

/// Where OpenTelemetry traces go, and how many.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TracingConfig {
    /// The collector: `host:port`, or a URL.
    pub address: String,
    /// The CAs of the collector; absent for those of the system.
    pub ca_file: Option<PathBuf>,
    /// Whether plaintext may go to another machine; `None` if the cluster's profile decides.
    pub allows_plaintext: Option<bool>,
    /// The attribute `service.name`.
    pub service_name: String,
    /// The attribute `service.instance.id`.
    pub instance_id: String,
    /// How many of a million calls are sampled if their client has no trace.
    pub sampled_per_million: u32,
}

/// `None` without `--enable-distributed-tracing`.
pub(crate) fn build(settings: &Settings) -> Result<Option<TracingConfig>, ConfigError> {
    if !settings.boolean(Key::EnableDistributedTracing)? {
        return Ok(None);
    }
    let address = settings.text(Key::DistributedTracingAddress);
    let instance_id = match settings.text(Key::DistributedTracingInstanceId) {
        "" => settings.text(Key::Name),
        id => id,
    };
    // An explicit `--allow-plaintext=false` wins. Otherwise an `http://` address asks for
    // plaintext.
    let is_forbidden =
        settings.is_given(Key::AllowPlaintext) && !settings.boolean(Key::AllowPlaintext)?;
    Ok(Some(TracingConfig {
        address: address.to_owned(),
        ca_file: settings.path(Key::DistributedTracingCaFile),
        allows_plaintext: match is_forbidden {
            true => Some(false),
            false => address.starts_with("http://").then_some(true),
        },
        service_name: settings.text(Key::DistributedTracingServiceName).to_owned(),
        instance_id: instance_id.to_owned(),
        sampled_per_million: settings.number(Key::DistributedTracingSamplingRate)?,
    }))
}
