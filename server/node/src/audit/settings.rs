//! Configuration of the audit log.

use super::client::CONNECT;
use super::peer::PEER_RPCS;
use holdfast_audit::{
    AuditorConfig, FileConfig, NodeKey, Rules, RulesError, SinkConfig, SyncPolicy, SyslogTarget,
};
use holdfast_config::{AuditSink, AuditSync, Config, Host, Profile};
use holdfast_proto::Rpc;
use holdfast_state::DEFAULT_TENANT;
use holdfast_storage::disk::{Purpose, space_at};
use std::time::Duration;

/// Repetitions of a record are counted, and written as one record at this interval. A crash loses
/// those of one interval.
const FOLD_INTERVAL: Duration = Duration::from_secs(1);
/// With a period of a day, `--audit-file-max-count` is about the minimum number of days that the
/// retained log covers.
const RETENTION_PERIOD: Duration = Duration::from_secs(86_400);

/// All values of the field `rpc` of a record.
pub fn recorded_rpcs() -> Vec<String> {
    let others = PEER_RPCS.into_iter().chain([CONNECT]).map(str::to_owned);
    let of_clients = Rpc::ALL.iter().map(|rpc| rpc.short_name().to_owned());
    of_clients.chain(others).collect()
}

/// The audit log's configuration.
///
/// # Errors
/// The rules cannot be read or are invalid.
pub fn config(
    config: &Config,
    profile: Profile,
    cluster: u64,
    key: NodeKey,
) -> Result<AuditorConfig, RulesError> {
    let audit = &config.audit;
    let cluster = format!("{cluster:x}");
    let mut auditor_config =
        AuditorConfig::new(&config.name, &cluster, crate::version::HOLDFAST, key);
    auditor_config.deadline = audit.deadline;
    auditor_config.fold_interval = Some(FOLD_INTERVAL);
    auditor_config.retention_period = Some(RETENTION_PERIOD);
    auditor_config.has_room = |folder, is_awaited| {
        let purpose = match is_awaited {
            true => Purpose::Accepted,
            false => Purpose::Records,
        };
        // If the free space is unknown, try to write.
        space_at(folder).map_or(true, |space| space.has_room(purpose, 0))
    };
    if profile == Profile::Strict {
        auditor_config.rules = Rules::with_keys();
    }
    if let Some(path) = &audit.rules_file {
        auditor_config.rules = Rules::load(path)?;
        auditor_config.rules.check_rpcs(&recorded_rpcs())?;
        for pattern in auditor_config
            .rules
            .tenant_names()
            .filter(|name| name != DEFAULT_TENANT && name != "*")
        {
            tracing::warn!(%pattern, "audit rule selects tenants by name, so a rename evades it: use the UID");
        }
    }
    auditor_config.sinks = config
        .for_profile(profile)
        .audit_sinks
        .iter()
        .map(|sink| match sink {
            AuditSink::File(path) => {
                let mut file = FileConfig::new(path.clone());
                file.max_bytes = audit.file_max_bytes;
                file.keep = audit.file_max_count;
                file.sync = match audit.sync {
                    AuditSync::None => SyncPolicy::None,
                    AuditSync::Checkpoint if config.unsafe_no_fsync => SyncPolicy::None,
                    AuditSync::Checkpoint => SyncPolicy::Checkpoint,
                    AuditSync::Block => SyncPolicy::Block,
                };
                SinkConfig::File(file)
            }
            AuditSink::Stdout => SinkConfig::Stdout,
            AuditSink::SyslogSocket(path) => SinkConfig::Syslog(SyslogTarget::Socket(path.clone())),
            AuditSink::SyslogAddress { host, port } => SinkConfig::Syslog(SyslogTarget::Udp {
                host: match host {
                    Host::Ip(ip) => ip.to_string(),
                    Host::Name(name) => name.clone(),
                },
                port: *port,
            }),
        })
        .collect();
    Ok(auditor_config)
}
