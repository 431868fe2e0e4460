//! The format `fields`: lines of `"Name" : value`.

use std::io::{self, Write};

use holdfast_proto::{
    admin::{Limit, Tenant},
    etcdserverpb::{
        DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader, StatusResponse,
        TxnResponse, response_op::Response,
    },
    mvccpb::KeyValue,
};

use super::{CommandOutput, EndpointResponse, access, alarm_name, event_name, tenant};
use crate::go_syntax::quote;

#[expect(clippy::too_many_lines, reason = "one type after the other")]
pub(super) fn print(
    hex: bool,
    command_output: CommandOutput<'_>,
    out: &mut Vec<u8>,
) -> io::Result<()> {
    let mut lines = FieldWriter { hex, out };
    match command_output {
        CommandOutput::Get(response) => lines.get(response),
        CommandOutput::Put(response) => lines.put(response),
        CommandOutput::Delete(response) => lines.delete(response),
        CommandOutput::Txn(response) => lines.txn(response),
        CommandOutput::Watch(response) => {
            lines.header(response.header)?;
            for event in &response.events {
                lines.plain("Type", event_name(event.r#type))?;
                if let Some(pair) = &event.prev_kv {
                    lines.key_value("Prev", pair)?;
                }
                lines.key_value("", event.kv.as_ref().unwrap_or(&KeyValue::default()))?;
            }
            Ok(())
        }
        CommandOutput::Grant(response) => {
            lines.header(response.header)?;
            lines.lease("ID", response.id)?;
            lines.plain("TTL", response.ttl)
        }
        CommandOutput::Revoke(_, response) => lines.header(response.header),
        CommandOutput::KeepAlive(response) => {
            lines.header(response.header)?;
            lines.lease("ID", response.id)?;
            lines.plain("TTL", response.ttl)
        }
        CommandOutput::TimeToLive { response, .. } => {
            lines.header(response.header)?;
            lines.lease("ID", response.id)?;
            lines.plain("TTL", response.ttl)?;
            lines.plain("GrantedTTL", response.granted_ttl)?;
            response
                .keys
                .iter()
                .try_for_each(|key| lines.plain("Key", quote(key)))
        }
        CommandOutput::Leases(response) => {
            lines.header(response.header)?;
            response
                .leases
                .iter()
                .try_for_each(|lease| lines.lease("ID", lease.id))
        }
        CommandOutput::MemberChange(change) => lines.header(change.header.copied()),
        CommandOutput::Members(response) => {
            lines.header(response.header)?;
            for member in &response.members {
                lines.member("ID", member.id)?;
                lines.text("Name", &member.name)?;
                for url in &member.peer_ur_ls {
                    lines.text("PeerURL", url)?;
                }
                for url in &member.client_ur_ls {
                    lines.text("ClientURL", url)?;
                }
                lines.plain("IsLearner", member.is_learner)?;
                lines.end()?;
            }
            Ok(())
        }
        CommandOutput::Alarms(response) => {
            lines.header(response.header)?;
            for alarm in &response.alarms {
                lines.member("MemberID", alarm.member_id)?;
                lines.plain("AlarmType", alarm_name(alarm.alarm))?;
                lines.end()?;
            }
            Ok(())
        }
        CommandOutput::Health(endpoints) => {
            for health in endpoints {
                lines.text("Endpoint", &health.endpoint)?;
                lines.plain("Health", health.error.is_none())?;
                lines.plain("Took", &health.took)?;
                lines.plain("Error", health.error.as_deref().unwrap_or_default())?;
                lines.end()?;
            }
            Ok(())
        }
        CommandOutput::Changed { header, .. } => lines.header(header.copied()),
        CommandOutput::Role { response, .. } => {
            lines.header(response.header)?;
            for permission in &response.perm {
                // etcdctl prints two spaces here.
                let kind = access::kind_name(permission.perm_type);
                lines.plain("PermType", format_args!(" {kind}"))?;
                lines.plain("Key", quote(&permission.key))?;
                lines.plain("RangeEnd", quote(&permission.range_end))?;
            }
            Ok(())
        }
        CommandOutput::Roles(response) => {
            lines.header(response.header)?;
            let roles = response.roles.iter();
            let names: Vec<String> = roles
                .map(|name| format!(" {}", quote(name.as_bytes())))
                .collect();
            writeln!(lines.out, "\"Roles\" :{}", names.concat())
        }
        CommandOutput::Limits(limits) => limits.iter().try_for_each(|limit| lines.limit(limit)),
        CommandOutput::TokenKeys(response) => {
            for key in &response.keys {
                lines.text("KeyID", &key.key_id)?;
                lines.member("MemberID", key.member_id)?;
                lines.plain("MadeAt", key.made_at_unix)?;
                lines.plain("RetiresAt", key.retires_at_unix)?;
                lines.end()?;
            }
            Ok(())
        }
        CommandOutput::TokenKeyRotated(EndpointResponse { endpoint, response }) => {
            lines.text("Endpoint", endpoint)?;
            lines.text("KeyID", &response.key_id)?;
            lines.plain("PreviousRetireAt", response.previous_retire_at_unix)
        }
        CommandOutput::Backup(backup) => {
            lines.plain("Hash", backup.hash)?;
            lines.plain("Revision", backup.revision)?;
            lines.plain("Keys", backup.keys)?;
            lines.plain("Size", backup.bytes)?;
            lines.plain("Version", &backup.version)
        }
        CommandOutput::Tenant { tenant, .. } => lines.tenant(tenant),
        CommandOutput::Tenants(tenants) | CommandOutput::TenantUsage(tenants) => {
            tenants.iter().try_for_each(|each| {
                lines.tenant(each)?;
                lines.end()
            })
        }
        CommandOutput::Discovery { token, flags } => {
            lines.text("Token", token)?;
            (flags.iter())
                .try_for_each(|(name, value)| lines.text("Flag", &format!("--{name}={value}")))
        }
        CommandOutput::ClientCertificate(certificate) => {
            lines.text("User", &certificate.user)?;
            lines.text("CertFile", &certificate.cert_file)?;
            lines.text("KeyFile", &certificate.key_file)?;
            lines.text("Serial", &certificate.serial)?;
            lines.plain("ExpiresAt", certificate.expires_at_unix)
        }
        // `render` has already rejected these: they have no such format.
        CommandOutput::AuthStatus(_)
        | CommandOutput::User { .. }
        | CommandOutput::Users(_)
        | CommandOutput::Verified(_) => Ok(()),
        CommandOutput::Status(endpoints) => {
            endpoints.iter().try_for_each(|each| lines.status(each))
        }
        CommandOutput::HashKv(endpoints) => {
            for each in endpoints {
                lines.header(each.response.header)?;
                lines.text("Endpoint", &each.endpoint)?;
                lines.plain("Hash", each.response.hash)?;
                lines.plain("HashRevision", each.response.hash_revision)?;
                lines.end()?;
            }
            Ok(())
        }
    }
}

struct FieldWriter<'a> {
    hex: bool,
    out: &'a mut Vec<u8>,
}

impl FieldWriter<'_> {
    fn plain(&mut self, name: &str, value: impl std::fmt::Display) -> io::Result<()> {
        writeln!(
            self.out,
            "\"{name}\" : {}",
            super::printable(&value.to_string())
        )
    }

    fn text(&mut self, name: &str, value: &str) -> io::Result<()> {
        self.plain(name, quote(value.as_bytes()))
    }

    /// Writes a member id or cluster id.
    fn member(&mut self, name: &str, id: u64) -> io::Result<()> {
        if self.hex {
            self.plain(name, format_args!("{id:x}"))
        } else {
            self.plain(name, id)
        }
    }

    fn lease(&mut self, name: &str, id: i64) -> io::Result<()> {
        if self.hex {
            self.plain(name, format_args!("{id:016x}"))
        } else {
            self.plain(name, id)
        }
    }

    fn end(&mut self) -> io::Result<()> {
        writeln!(self.out)
    }

    fn header(&mut self, header: Option<ResponseHeader>) -> io::Result<()> {
        let header = header.unwrap_or_default();
        self.member("ClusterID", header.cluster_id)?;
        self.member("MemberID", header.member_id)?;
        if header.revision > 0 {
            self.plain("Revision", header.revision)?;
        }
        self.plain("RaftTerm", header.raft_term)
    }

    fn key_value(&mut self, prefix: &str, pair: &KeyValue) -> io::Result<()> {
        self.plain(&format!("{prefix}Key"), quote(&pair.key))?;
        self.plain(&format!("{prefix}CreateRevision"), pair.create_revision)?;
        self.plain(&format!("{prefix}ModRevision"), pair.mod_revision)?;
        self.plain(&format!("{prefix}Version"), pair.version)?;
        self.plain(&format!("{prefix}Value"), quote(&pair.value))?;
        self.lease(&format!("{prefix}Lease"), pair.lease)
    }

    fn get(&mut self, response: &RangeResponse) -> io::Result<()> {
        self.header(response.header)?;
        for pair in &response.kvs {
            self.key_value("", pair)?;
        }
        self.plain("More", response.more)?;
        self.plain("Count", response.count)
    }

    fn put(&mut self, response: &PutResponse) -> io::Result<()> {
        self.header(response.header)?;
        response
            .prev_kv
            .iter()
            .try_for_each(|pair| self.key_value("Prev", pair))
    }

    fn delete(&mut self, response: &DeleteRangeResponse) -> io::Result<()> {
        self.header(response.header)?;
        self.plain("Deleted", response.deleted)?;
        response
            .prev_kvs
            .iter()
            .try_for_each(|pair| self.key_value("Prev", pair))
    }

    fn txn(&mut self, response: &TxnResponse) -> io::Result<()> {
        self.header(response.header)?;
        self.plain("Succeeded", response.succeeded)?;
        for operation in &response.responses {
            match &operation.response {
                Some(Response::ResponseRange(response)) => self.get(response)?,
                Some(Response::ResponsePut(response)) => self.put(response)?,
                Some(Response::ResponseDeleteRange(response)) => self.delete(response)?,
                // Nested transactions cannot be entered, so no response contains one.
                Some(Response::ResponseTxn(_)) | None => self.text("Unknown", "")?,
            }
        }
        Ok(())
    }

    fn limit(&mut self, limit: &Limit) -> io::Result<()> {
        self.text("Limit", &limit.name)?;
        for (name, value) in [
            ("Own", limit.own),
            ("Effective", limit.effective),
            ("Used", limit.used),
        ] {
            if let Some(value) = value {
                self.plain(name, value)?;
            }
        }
        self.end()
    }

    fn tenant(&mut self, tenant: &Tenant) -> io::Result<()> {
        self.text("Name", &tenant.name)?;
        self.plain("ID", tenant.id)?;
        self.text("UID", &tenant.uid)?;
        self.text("Mode", &tenant::mode(tenant))?;
        self.plain("CreatedAt", tenant.created_at_unix)?;
        self.plain("PurgedAt", tenant.purged_at_unix)?;
        for (name, value) in tenant::limits(tenant) {
            self.plain("Limit", format_args!("{name}={value}"))?;
        }
        self.text("ClientCA", &tenant.client_ca_pem)?;
        self.plain("ClientCAExpiresAt", tenant.client_ca_expires_at_unix)?;
        self.plain("AcceptsPlatformCA", tenant.accepts_platform_ca)?;
        self.text("Challenge", &tenant.challenge)?;
        if !tenant.host_name.is_empty() {
            self.text("HostName", &tenant.host_name)?;
        }
        if !tenant::certificates(tenant).is_empty() {
            self.text("Certificates", tenant::certificates(tenant))?;
        }
        if !tenant.client_url.is_empty() {
            self.text("ClientURL", &tenant.client_url)?;
        }
        if let Some(owner) = &tenant.owner {
            self.text("Owner", &owner.name)?;
        }
        if let Some(last) = &tenant.last_move {
            self.text("MovePhase", &tenant::phase(last))?;
            self.text("MoveMessage", &last.message)?;
        }
        if let Some(cluster) = &tenant.cluster_usage {
            self.plain("RequestsPerSecond", cluster.requests_per_second)?;
            self.plain("UnitsPerSecond", cluster.units_per_second)?;
            if let Some(quota) = cluster.quota_bytes {
                self.plain("QuotaBytes", quota)?;
            }
            self.plain("LastBackupAt", cluster.last_backup_at_unix)?;
        }
        let Some(usage) = tenant::known_usage(tenant) else {
            return Ok(());
        };
        self.plain("Keys", usage.keys)?;
        self.plain("Bytes", usage.bytes)?;
        self.plain("Revision", usage.revision)?;
        self.plain("Leases", usage.leases)?;
        self.plain("WatchStreams", usage.watch_streams)?;
        self.plain("Users", usage.users)?;
        self.plain("Connections", usage.connections)?;
        self.plain("Requests", usage.requests)?;
        self.plain("ReceivedBytes", usage.received_bytes)?;
        self.plain("SentBytes", usage.sent_bytes)?;
        self.plain("Units", usage.units)
    }

    fn status(&mut self, each: &EndpointResponse<StatusResponse>) -> io::Result<()> {
        let status = &each.response;
        let downgrade = status.downgrade_info.as_ref();
        // Header and status both have the term. etcdctl prints it twice.
        self.header(Some(ResponseHeader {
            raft_term: status.raft_term,
            ..status.header.unwrap_or_default()
        }))?;
        self.text("Version", &status.version)?;
        self.text("StorageVersion", &status.storage_version)?;
        self.plain("DBSize", status.db_size)?;
        self.plain("DBSizeInUse", status.db_size_in_use)?;
        self.plain("DBSizeQuota", status.db_size_quota)?;
        self.plain("Leader", status.leader)?;
        self.plain("IsLearner", status.is_learner)?;
        self.plain("RaftIndex", status.raft_index)?;
        self.plain("RaftAppliedIndex", status.raft_applied_index)?;
        self.plain("Errors", format_args!("[{}]", status.errors.join(" ")))?;
        self.text("Endpoint", &each.endpoint)?;
        let version = downgrade.map_or("", |info| info.target_version.as_str());
        self.text("DowngradeTargetVersion", version)?;
        self.plain(
            "DowngradeEnabled",
            downgrade.is_some_and(|info| info.enabled),
        )?;
        self.end()
    }
}
