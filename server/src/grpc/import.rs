//! The Import service, through which `holdfastctl` writes rows with their original revisions.
//!
//! A migration from another etcd calls `Begin`, then `Rows` for the history, `Follow` and more
//! `Rows` for new writes, `Leases`, and `Finish`. `Fence` stops the writes of a source that is a
//! Holdfast tenant.
//!
//! A rollback uploads a backup in parts with `Stage`, and replaces the tenant's keys with `Commit`.

use super::access::AccessService;
use super::requirements::RoleOnly;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::{refuse, unexpected_result};
use crate::calls::quota::QuotaCheck;
use crate::calls::writer::TenantWriter;
use bytes::Bytes;
use holdfast_auth::{AuthState, RequiredRole};
use holdfast_node::Node;
use holdfast_proto::admin as pb;
use holdfast_state::{
    Command, CommandResponse, CopyPath, IMPORT_ITEMS_MAX, IMPORT_SOURCE_BYTES_MAX, ImportStep,
    MovePhase, Refusal, RollbackPart, RollbackStep, ServingState, Tenant, TenantError, TenantLimit,
    Timeline, Validator,
};
use holdfast_storage::lease::LeaseRecord;
use holdfast_storage::{Revision, Row};
use prost::Message;
use std::sync::Arc;
use tonic::Status;

type ImportResult = Result<pb::ImportResponse, Status>;

/// The handlers of `holdfast.admin.v1.Import`.
pub(crate) struct ImportService<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    node: &'a Node,
    writer: TenantWriter<'a>,
}

impl<'a> ImportService<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        ImportService {
            connection,
            tenant: &connection.tenant,
            node: connection.node(),
            writer: TenantWriter::new(connection),
        }
    }

    pub(crate) async fn import_status(
        &self,
        call: &Call<'_>,
        _: pb::ImportStatusRequest,
    ) -> Result<pb::ImportStatusResponse, Status> {
        self.connection.linearizable().await?;
        call.authorize(RoleOnly(RequiredRole::Admin)).await?;
        let (tenant, progress) = (self.tenant, self.tenant.serving.transfers().import);
        let phase = match &progress {
            None => pb::ImportPhase::None,
            Some(progress) if progress.is_following => pb::ImportPhase::Following,
            Some(_) => pb::ImportPhase::Copying,
        };
        let user = call
            .identity()?
            .name
            .as_deref()
            .filter(|_| tenant.auth().is_enabled());
        let uid = self
            .node
            .state
            .tenants
            .registry()
            .get(tenant.id)
            .map(|record| record.uid);
        let timeline = Timeline::read(&self.node.state.tenants.store().view());
        let timeline =
            timeline.map_err(|_| Status::unavailable("etcdserver: cannot read the store"))?;
        let timelines = [timeline.id, timeline.parent]
            .into_iter()
            .filter(|id| *id != 0);
        Ok(pb::ImportStatusResponse {
            timelines: timelines.map(|id| format!("{id:032x}")).collect(),
            auth_revision: self.auth().revision(),
            awaits_rollback: tenant.serving.is(ServingState::AwaitingRollback),
            uid: uid.unwrap_or_default().to_string(),
            fenced_for: tenant.serving.transfers().fence.unwrap_or_default(),
            user: user.unwrap_or_default().to_owned(),
            limits: self.import_limits().collect(),
            tenant: tenant.name().to_string(),
            phase: phase.into(),
            source_compacted: progress.as_ref().map_or(0, |p| p.source_compacted),
            source: progress.map(|p| p.source.encode()).unwrap_or_default(),
            revision: tenant.revision(),
            compacted: tenant.compacted().max(0),
            keys: tenant.keys() as u64,
            bytes: tenant.size_bytes(),
            request_bytes_max: self.node.config.max_request_bytes as u64,
        })
    }

    pub(crate) async fn import_begin(
        &self,
        call: &Call<'_>,
        wire: pb::ImportBeginRequest,
    ) -> ImportResult {
        self.commit_step(call, || {
            if wire.source.len() > IMPORT_SOURCE_BYTES_MAX {
                return Err(Refusal::Malformed("the source of an import is too long"));
            }
            call.audit().set_object(&wire.source);
            Ok(ImportStep::Begin {
                source: wire.source,
                source_compacted: wire.source_compacted,
            })
        })
        .await
    }

    pub(crate) async fn import_rows(
        &self,
        call: &Call<'_>,
        wire: pb::ImportRowsRequest,
    ) -> ImportResult {
        self.commit_step(call, || {
            Ok(ImportStep::Rows {
                after: Revision {
                    main: wire.after_revision,
                    sub: wire.after_sub,
                },
                rows: decode_rows(wire.rows, &self.auth())?,
                through: wire.through,
                held_max: self.deleted_keys_max(),
            })
        })
        .await
    }

    pub(crate) async fn import_follow(
        &self,
        call: &Call<'_>,
        wire: pb::ImportFollowRequest,
    ) -> ImportResult {
        let compacted = wire.compacted;
        self.commit_step(call, || Ok(ImportStep::Follow { compacted }))
            .await
    }

    pub(crate) async fn import_leases(
        &self,
        call: &Call<'_>,
        wire: pb::ImportLeasesRequest,
    ) -> ImportResult {
        self.commit_step(call, || decode_leases(&wire).map(ImportStep::Leases))
            .await
    }

    pub(crate) async fn import_finish(
        &self,
        call: &Call<'_>,
        _: pb::ImportFinishRequest,
    ) -> ImportResult {
        let lease_keys_max = self.deleted_keys_max();
        self.commit_step(call, || Ok(ImportStep::Finish { lease_keys_max }))
            .await
    }

    pub(crate) async fn import_fence(
        &self,
        call: &Call<'_>,
        wire: pb::ImportFenceRequest,
    ) -> ImportResult {
        self.commit_step(call, || {
            if !(1..=IMPORT_SOURCE_BYTES_MAX).contains(&wire.target.len()) {
                return Err(Refusal::Malformed(
                    "the target of a fence is empty or too long",
                ));
            }
            let verb = if wire.lift { "lift" } else { "set" };
            call.audit()
                .set_object(&format!("{verb} for {}", wire.target));
            Ok(ImportStep::Fence {
                target: wire.target,
                lifts: wire.lift,
            })
        })
        .await
    }

    pub(crate) async fn import_stage(
        &self,
        call: &Call<'_>,
        wire: pb::ImportStageRequest,
    ) -> ImportResult {
        self.commit_step(call, || {
            let bytes_max = self.tenant.quota_bytes().unwrap_or(u64::MAX);
            if !wire.access.is_empty() {
                if !wire.rows.is_empty() {
                    return Err(Refusal::Malformed("a part has both rows and users"));
                }
                return Ok(ImportStep::Rollback(RollbackStep::StageAccess {
                    id: wire.id,
                    number: wire.part,
                    bytes_max,
                    piece: wire.access,
                }));
            }
            let rows = decode_rows(wire.rows, &self.auth())?;
            Ok(ImportStep::Rollback(RollbackStep::Stage(RollbackPart {
                id: wire.id,
                number: wire.part,
                leases: decode_leases(&wire.leases.unwrap_or_default())?,
                rows,
                bytes_max,
                lease_keys_max: self.deleted_keys_max(),
            })))
        })
        .await
    }

    pub(crate) async fn import_commit(
        &self,
        call: &Call<'_>,
        wire: pb::ImportCommitRequest,
    ) -> ImportResult {
        let leases_max = self.tenant.leases_max(self.node.config.max_leases as u64);
        // An auth revision means that the rollback also replaces users, roles and issuers.
        if wire.auth_revision != 0 {
            self.admit(call).await?;
            let access = AccessService::new(self.connection);
            let done = import_response(access.commit_rollback(call, wire, leases_max).await?)?;
            call.audit().set_revision(done.revision);
            return Ok(done);
        }
        self.commit_step(call, || {
            Ok(ImportStep::Rollback(RollbackStep::Commit {
                id: wire.id,
                parts: wire.parts,
                leases_max,
            }))
        })
        .await
    }

    fn auth(&self) -> Arc<AuthState> {
        self.tenant.auth().clone()
    }

    /// The limits that imported data must fit, by the name of the tenant limit or flag.
    fn import_limits(&self) -> impl Iterator<Item = (String, u64)> {
        let (node, all) = (self.node, TenantLimit::ALL.iter());
        // Report at least the present size: a rollback may keep what the tenant has beyond this
        // limit.
        let key_bytes = self
            .tenant
            .total_key_bytes_max(node.settings().total_key_bytes);
        let key_bytes = key_bytes.map(|limit| limit.max(self.tenant.total_key_bytes()));
        let value = move |limit| match limit {
            TenantLimit::TotalKeyBytes => key_bytes,
            limit => self.tenant.limit(limit),
        };
        all.map(move |limit| (limit.name(), value(*limit)))
            .chain([
                (
                    "--max-request-bytes",
                    Some(node.config.max_request_bytes as u64),
                ),
                ("--max-deleted-keys", Some(self.deleted_keys_max())),
                ("--max-leases", Some(node.config.max_leases as u64)),
            ])
            .filter_map(|(name, max)| Some((name.to_owned(), max?)))
    }

    fn deleted_keys_max(&self) -> u64 {
        let limit = self.node.settings().max_deleted_keys;
        limit.map_or(u64::MAX, |limit| limit.get())
    }

    /// Checks the caller's role, and that the tenant is not moving. Precedes every step.
    async fn admit(&self, call: &Call<'_>) -> Result<(), Status> {
        call.check_policy().await?;
        // A rollback would delay the move, and rows without a history would abort it.
        let phase = self
            .node
            .state
            .tenants
            .registry()
            .get(self.tenant.id)
            .and_then(|record| record.move_phase());
        if phase.is_some_and(MovePhase::is_sending) {
            return Err(refuse(TenantError::Moving.into()));
        }
        Ok(())
    }

    /// Commits a step, within the tenant's quotas. The tenant's limits for single requests do not
    /// apply.
    async fn commit_step(
        &self,
        call: &Call<'_>,
        step: impl FnOnce() -> Result<ImportStep, Refusal>,
    ) -> ImportResult {
        self.admit(call).await?;
        let step = step().map_err(refuse)?;
        let checked = Validator(CopyPath::Migrate).step(&step);
        checked.map_err(|error| {
            Status::invalid_argument(format!("etcdserver: invalid import: {error}"))
        })?;
        if matches!(
            step,
            ImportStep::Rollback(RollbackStep::Stage(_) | RollbackStep::StageAccess { .. })
        ) {
            // Check only the disk, not the tenant's NOSPACE alarm: a rollback may be the remedy
            // for that.
            QuotaCheck::new(self.connection).check_disk_space()?;
        }
        // If rows name the users who wrote them, the tenant must first count bytes by user.
        let begins_counting = step.has_writers() && !self.auth().records_writers();
        let command = Command::Import(step);
        let command = call.authorize(command).await?;
        if begins_counting {
            QuotaCheck::new(self.connection).record_writers().await?;
        }
        import_response(self.writer.commit(call, command).await?)
    }
}

fn import_response(response: CommandResponse) -> ImportResult {
    match response {
        CommandResponse::Done { revision, .. } => Ok(pb::ImportResponse { revision }),
        _ => Err(unexpected_result()),
    }
}

fn decode_rows(mut encoded: Bytes, auth: &AuthState) -> Result<Vec<Row>, Refusal> {
    let mut rows = Vec::new();
    while !encoded.is_empty() {
        let row = pb::ImportRow::decode_length_delimited(&mut encoded).ok();
        let row = row.filter(|_| rows.len() < IMPORT_ITEMS_MAX);
        let row = row.ok_or(Refusal::Malformed("imported rows are invalid or too many"))?;
        rows.push(Row {
            revision: Revision {
                main: row.revision,
                sub: row.sub,
            },
            key: row.key,
            value: row.value,
            create_revision: row.create_revision,
            version: row.version,
            lease: row.lease,
            tombstone: row.is_deletion,
            writer: auth
                .user(&row.writer_name)
                .map_or(row.writer, |user| user.id.0),
        });
    }
    Ok(rows)
}

fn decode_leases(wire: &pb::ImportLeasesRequest) -> Result<Vec<(i64, LeaseRecord)>, Refusal> {
    let count = wire.ids.len();
    if count > IMPORT_ITEMS_MAX
        || [wire.ttl_seconds.len(), wire.remaining_seconds.len()] != [count; 2]
        || wire.ids.contains(&0)
    {
        return Err(Refusal::Malformed(
            "imported leases are invalid or too many",
        ));
    }
    let times = wire.ttl_seconds.iter().zip(&wire.remaining_seconds);
    let records = times.map(|(ttl, remaining)| LeaseRecord::nearest(*ttl, *remaining));
    Ok(wire.ids.iter().copied().zip(records).collect())
}
