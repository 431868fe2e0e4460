//! Configuration of the audit log.

use super::client::CONNECT;
use super::peer::PEER_RPCS;
use holdfast_audit::{
    AuditorConfig, FileConfig, HashKey, NodeKey, Rules, RulesError, SinkConfig, SyncPolicy,
    SyslogTarget,
};
use holdfast_config::{AuditSink, AuditSync, Config, Host, Profile};
use holdfast_proto::Rpc;
use holdfast_storage::disk::{Purpose, space_at};
use std::path::Path;
use std::time::Duration;

/// A crash loses the repetitions of records of this much time.
const FOLD_INTERVAL: Duration = Duration::from_secs(1);
/// With it, `--audit-file-max-count` is about the least number of days that a retained log covers.
const RETENTION_PERIOD: Duration = Duration::from_secs(86_400);

/// `KV/Put` for `/etcdserverpb.KV/Put`.
pub fn short_name(rpc: Rpc) -> String {
    let service = rpc.service();
    let service = service.rsplit_once('.').map_or(service, |(_, last)| last);
    format!("{service}/{}", rpc.method())
}

/// The audit log's configuration.
///
/// # Errors
/// The rules or the key for hashes cannot be read or are invalid.
pub fn config(
    config: &Config,
    profile: Profile,
    cluster: u64,
    key: NodeKey,
) -> Result<AuditorConfig, RulesError> {
    let audit = &config.audit;
    let cluster = format!("{cluster:x}");
    let mut made = AuditorConfig::new(&config.name, &cluster, crate::version::HOLDFAST, key);
    made.hash_key = audit.hash_key_file.as_deref().map(hash_key).transpose()?;
    made.deadline = audit.deadline;
    made.fold_interval = Some(FOLD_INTERVAL);
    made.retention_period = Some(RETENTION_PERIOD);
    made.has_room = |folder, is_awaited| {
        let purpose = match is_awaited {
            true => Purpose::Accepted,
            false => Purpose::Records,
        };
        // If the free space is unknown, try to write.
        space_at(folder).map_or(true, |space| space.has_room(purpose, 0))
    };
    if profile == Profile::Strict {
        made.rules = Rules::with_keys();
    }
    if let Some(path) = &audit.rules_file {
        made.rules = Rules::load(path)?;
        let known: Vec<String> = Rpc::ALL.iter().map(|rpc| short_name(*rpc)).collect();
        let known = known.iter().map(String::as_str);
        let known: Vec<&str> = known.chain(PEER_RPCS).chain([CONNECT]).collect();
        for pattern in made.rules.unknown_rpcs(&known) {
            tracing::warn!(%pattern, "audit rule matches no known RPC");
        }
    }
    made.sinks = config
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
    Ok(made)
}

fn hash_key(path: &Path) -> Result<HashKey, RulesError> {
    HashKey::read(path).map_err(|error| RulesError::HashKey(path.to_owned(), error))
}
