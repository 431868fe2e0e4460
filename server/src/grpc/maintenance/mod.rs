//! The Maintenance service.

pub(crate) mod snapshot;

use super::requirements::{PolicyOnly, RoleOnly, check_duty};
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::{refuse, unexpected_result};
use crate::calls::stream::ResponseStream;
use crate::calls::writer::TenantWriter;
use holdfast_api::grpc::{status, to_wire};
use holdfast_auth::{Duty, KeyRange, RequiredRole};
use holdfast_connections::connection_memory::ConnectionMemory;
use holdfast_login::Identified;
use holdfast_node::{Node, version};
use holdfast_proto::{Rpc, etcdserverpb as pb};
use holdfast_runtime::shares::{Resource, units};
use holdfast_state::{Alarm, AlarmKind, Command, CommandResponse, Refusal, Tenant};
use holdfast_storage::TenantId;
use std::sync::Arc;
use std::time::Instant;
use tonic::Status;

/// The quota that etcd reports if none is set, in bytes.
const QUOTA_SHOWN_WITHOUT_LIMIT: i64 = i64::MAX;

/// The handlers of `etcdserverpb.Maintenance`.
pub(crate) struct MaintenanceService<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    memory: &'a Arc<ConnectionMemory>,
    node: &'a Node,
    writer: TenantWriter<'a>,
}

impl<'a> MaintenanceService<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        MaintenanceService {
            connection,
            tenant: &connection.tenant,
            memory: &connection.memory,
            node: connection.node(),
            writer: TenantWriter::new(connection),
        }
    }

    pub(crate) async fn alarm(
        &self,
        call: &Call<'_>,
        wire: pb::AlarmRequest,
    ) -> Result<pb::AlarmResponse, Status> {
        use pb::alarm_request::AlarmAction;
        call.authorize(PolicyOnly).await?;
        let kind = match pb::AlarmType::try_from(wire.alarm) {
            Ok(pb::AlarmType::None) => None,
            Ok(pb::AlarmType::Nospace) => Some(AlarmKind::NoSpace),
            Ok(pb::AlarmType::Corrupt) => Some(AlarmKind::Corrupt),
            Err(_) => return Err(refuse(Refusal::Malformed("unknown alarm type"))),
        };
        let action = AlarmAction::try_from(wire.action)
            .map_err(|_| refuse(Refusal::Malformed("unknown alarm action")))?;
        let alarm = |kind| Alarm {
            member: wire.member_id,
            kind,
        };
        if let Some(kind) = kind {
            call.audit()
                .set_object(&format!("{:x}, {kind:?}", wire.member_id));
        }
        let changed = match (action, kind) {
            (AlarmAction::Get, kind) => {
                self.connection.linearizable().await?;
                let wanted = |alarm: &Alarm| {
                    kind.is_none_or(|kind| alarm.kind == kind)
                        && (wire.member_id == 0 || alarm.member == wire.member_id)
                };
                self.tenant
                    .alarms
                    .list()
                    .into_iter()
                    .filter(wanted)
                    .collect()
            }
            // Raising no alarm is allowed and has no effect
            // (docs/internals/etcd-behaviour.md §3.10).
            (_, None) => {
                call.authorize(RoleOnly(RequiredRole::Duty(Duty::Maintenance)))
                    .await?;
                Vec::new()
            }
            (AlarmAction::Activate, Some(kind)) => {
                self.change_alarm(call, Command::RaiseAlarm(alarm(kind)))
                    .await?
            }
            (AlarmAction::Deactivate, Some(kind)) => {
                self.change_alarm(call, Command::ClearAlarm(alarm(kind)))
                    .await?
            }
        };
        Ok(pb::AlarmResponse {
            header: Some(self.connection.header()),
            alarms: changed.into_iter().map(to_wire::alarm).collect(),
        })
    }

    pub(crate) async fn status(
        &self,
        call: &Call<'_>,
        _: pb::StatusRequest,
    ) -> Result<pb::StatusResponse, Status> {
        call.authorize(PolicyOnly).await?;
        let node = self.node;
        let status = &node.raft.status;
        let mut errors: Vec<String> = self
            .tenant
            .alarms
            .list()
            .into_iter()
            .map(|alarm| format!("memberID:{} alarm:{}", alarm.member, alarm.kind.name()))
            .collect();
        if status.leader() == 0 {
            errors.push("etcdserver: no leader".to_owned());
        }
        if node.is_revoked() {
            errors.push(status::REVOKED.to_owned());
        }
        if status.disk_full() {
            errors.push("etcdserver: no space left on the log's disk".to_owned());
        }
        if node.store.disks.is_low() {
            errors.push(crate::monitoring::health_report::DISK_LOW_ERROR.to_owned());
        }
        errors.extend(
            node.cluster
                .expiry_warnings
                .lock()
                .iter()
                .map(|it| it.text.clone()),
        );
        // Other tenants than `default` get their revision, because the log's index would reveal
        // how much their neighbours write.
        let (committed, applied) = match self.tenant.id {
            TenantId::DEFAULT => (status.committed(), status.applied()),
            _ => {
                let revision = self.tenant.revision().unsigned_abs();
                (revision, revision)
            }
        };
        // At least 1, because clients divide by the size.
        let size = (self.tenant.quota_used_bytes() as i64).max(1);
        Ok(pb::StatusResponse {
            header: Some(self.connection.header()),
            version: version::COMPATIBLE.to_owned(),
            db_size: size,
            leader: status.leader(),
            raft_index: committed,
            raft_term: status.term(),
            raft_applied_index: applied,
            errors,
            db_size_in_use: size,
            is_learner: node.is_learner(),
            storage_version: version::STORAGE.to_owned(),
            db_size_quota: self
                .tenant
                .quota_bytes()
                .map_or(QUOTA_SHOWN_WITHOUT_LIMIT, |quota| quota as i64),
            downgrade_info: Some(pb::DowngradeInfo::default()),
        })
    }

    pub(crate) async fn defragment(
        &self,
        call: &Call<'_>,
        _: pb::DefragmentRequest,
    ) -> Result<pb::DefragmentResponse, Status> {
        call.authorize(PolicyOnly).await?;
        let started_at = Instant::now();
        self.node
            .store
            .compaction
            .wait_until_removed(self.tenant, self.tenant.compacted())
            .await;
        match self.node.store.defragmentations.run(self.tenant.id).await {
            Some(true) => {}
            Some(false) => {
                return Err(Status::data_loss(
                    "etcdserver: cannot defragment: this member's store is damaged",
                ));
            }
            None => return Err(Status::unavailable("etcdserver: server stopped")),
        }
        self.node
            .store
            .metrics
            .record_defragmentation(started_at.elapsed());
        // etcd 3.7 sends no header (docs/internals/etcd-behaviour.md §1.3).
        Ok(pb::DefragmentResponse { header: None })
    }

    pub(crate) async fn hash(
        &self,
        call: &Call<'_>,
        _: pb::HashRequest,
    ) -> Result<pb::HashResponse, Status> {
        call.authorize(PolicyOnly).await?;
        let started_at = Instant::now();
        let hash = self.hash_of(call.identity()?, 0).await?;
        self.node.store.metrics.record_hash(started_at.elapsed());
        Ok(pb::HashResponse {
            header: Some(self.connection.header_at(hash.revision)),
            hash: hash.hash,
        })
    }

    pub(crate) async fn hash_kv(
        &self,
        call: &Call<'_>,
        wire: pb::HashKvRequest,
    ) -> Result<pb::HashKvResponse, Status> {
        call.authorize(PolicyOnly).await?;
        self.connection.catch_up(Rpc::HashKv).await?;
        let hash = self.hash_of(call.identity()?, wire.revision).await?;
        Ok(pb::HashKvResponse {
            header: Some(self.connection.header_at(hash.revision)),
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            hash_revision: hash.hash_revision,
        })
    }

    pub(crate) async fn snapshot(
        &self,
        call: &Call<'_>,
        _: pb::SnapshotRequest,
    ) -> Result<ResponseStream<pb::SnapshotResponse>, Status> {
        call.audit().set_related_keys(|| [KeyRange::All]);
        if snapshot::has_all_tenants(self.connection) {
            call.audit()
                .set_platform_action(None, "request a snapshot of the cluster".to_owned());
        }
        let open = async {
            let allows_stale = snapshot::allows_stale(self.connection, call.metadata());
            let is_current = snapshot::catch_up(self.connection, allows_stale).await;
            call.authorize(PolicyOnly).await?;
            if !is_current {
                snapshot::check_stale(allows_stale)?;
            }
            call.identity().cloned()
        };
        let (identity, guard) = call.open(open).await?;
        Ok(snapshot::stream(
            self.connection.clone(),
            identity,
            call.metadata(),
            guard,
        ))
    }

    pub(crate) fn move_leader(
        &self,
        call: &Call<'_>,
        wire: pb::MoveLeaderRequest,
    ) -> impl Future<Output = Result<pb::MoveLeaderResponse, Status>> {
        call.audit().set_object(&format!("{:x}", wire.target_id));
        async move {
            call.authorize(PolicyOnly).await?;
            self.node.move_leader(wire.target_id).await?;
            Ok(pb::MoveLeaderResponse { header: None })
        }
    }

    pub(crate) fn downgrade(
        &self,
        call: &Call<'_>,
        wire: pb::DowngradeRequest,
    ) -> impl Future<Output = Result<pb::DowngradeResponse, Status>> {
        call.audit().set_object(&wire.version);
        async move {
            use pb::downgrade_request::DowngradeAction;
            call.authorize(PolicyOnly).await?;
            self.connection.linearizable().await?;
            let action = DowngradeAction::try_from(wire.action)
                .map_err(|_| refuse(Refusal::Malformed("unknown downgrade action")))?;
            let cluster = version::cluster_version(&self.node.state.tenants).ok_or_else(|| {
                let text = "etcdserver: cluster version not found during downgrade";
                Status::failed_precondition(text)
            })?;
            if action != DowngradeAction::Cancel {
                let target = version::parse_minor(&wire.version).ok_or_else(|| {
                    Status::invalid_argument("etcdserver: wrong downgrade target version format")
                })?;
                if Some(target) != version::previous_minor(cluster) {
                    return Err(Status::invalid_argument(
                        "etcdserver: invalid downgrade target version",
                    ));
                }
            }
            if action == DowngradeAction::Enable {
                // No older Holdfast version can read this data, so a downgrade is impossible.
                return Err(Status::failed_precondition("etcdserver: not capable"));
            }
            Ok(pb::DowngradeResponse {
                header: Some(self.connection.header()),
                version: version::cluster_version_text(cluster),
            })
        }
    }

    async fn change_alarm(&self, call: &Call<'_>, command: Command) -> Result<Vec<Alarm>, Status> {
        let command = call.authorize(command).await?;
        match self.writer.commit(call, command).await? {
            CommandResponse::Done { alarms, .. } => Ok(alarms),
            _ => Err(unexpected_result()),
        }
    }

    async fn hash_of(
        &self,
        identity: &Identified,
        revision: i64,
    ) -> Result<holdfast_state::KvHash, Status> {
        self.memory
            .spend(self.tenant.size_bytes() / units::TRANSFERRED_BYTES);
        let connection = self.connection.clone();
        let hash = self
            .connection
            .run_blocking(Resource::Hashes, move || {
                let started_at = Instant::now();
                holdfast_runtime::traces::enter(holdfast_runtime::traces::Phase::Store, started_at);
                let node = connection.node();
                let hash = node.state.tenants.hash_kv(&connection.tenant, revision);
                node.store.metrics.record_hash_kv(started_at.elapsed());
                hash.map_err(refuse)
            })
            .await?;
        check_duty(self.connection, identity, Duty::Backup)?;
        hash
    }
}
