//! The RPC `AccessApply`, which makes a tenant's users, roles and issuers match a declared *spec*.
//!
//! The member compares the spec with its state and tries the changes on a copy. It then proposes
//! only the changes, on the condition that the auth revision is still the same.

use super::change_records::{self, ChangeRecord};
use super::{AccessService, full_scan_cost};
use crate::calls::audit::CallAudit;
use crate::calls::call::Call;
use crate::calls::changes::write_begin_records;
use crate::calls::connection::Connection;
use crate::calls::errors::{background_failed, refuse};
use crate::calls::reader::ReadFailure;
use crate::calls::report::encode_response;
use crate::calls::writer::TenantWriter;
use crate::grpc::requirements::{PolicyOnly, RoleOnly};
use bytes::Bytes;
use holdfast_api::grpc::access_spec;
use holdfast_auth::{AuthChange, AuthState, Authorized, Caller, RequiredRole};
use holdfast_connections::response_body::EncodedResponse;
use holdfast_login::Identified;
use holdfast_login::oidc::readmission_warnings;
use holdfast_node::admission::detached::detached;
use holdfast_node::audit::AuditEntry;
use holdfast_proto::{Rpc, admin as pb};
use holdfast_runtime::shares::units;
use holdfast_state::{Command, CommandResponse, Refusal, TenantLimit, check_auth_counts};
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// The memory of a decoded field, which may have only two bytes in the request. A long read
/// reserves twice this.
const FIELD_BYTES: u64 = 128;
/// The depth to which fields are counted. An issuer's binding is the most deeply nested message.
const NESTING_MAX: u32 = 2;
/// Audit records that are written before other calls get their turn.
const RECORDS_PER_YIELD: usize = 64;

/// An `AccessApplyRequest` whose spec is decoded only after authorization, with memory reserved.
#[derive(Message)]
pub(crate) struct EncodedApply {
    /// Repeated, because protobuf merges the occurrences of a message.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    spec: Vec<Bytes>,
    #[prost(bool, tag = "2")]
    prune: bool,
    #[prost(bool, tag = "3")]
    dry_run: bool,
    #[prost(uint64, tag = "4")]
    auth_revision: u64,
}

impl EncodedApply {
    fn field_count(&self) -> u64 {
        self.spec
            .iter()
            .map(|part| field_count(part, NESTING_MAX))
            .sum()
    }
}

/// An upper bound of the fields in a message and its nested ones. Without the schema, strings are
/// counted as if they were messages.
fn field_count(mut message: &[u8], nesting: u32) -> u64 {
    let next = || {
        let (tag, kind) = decode_key(&mut message).ok()?;
        if kind != WireType::LengthDelimited || nesting == 0 {
            return skip_field(kind, tag, &mut message, DecodeContext::default())
                .ok()
                .map(|()| 1);
        }
        let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
        Some(1 + field_count(message.split_off(..length)?, nesting - 1))
    };
    std::iter::from_fn(next).sum()
}

/// The result of checking a request: its response, the change to propose, and the audit records.
struct ApplyPlan {
    response: EncodedResponse<pb::AccessApplyResponse>,
    /// The change with its summary for the audit log. `None` if nothing is to be changed.
    change: Option<(AuthChange, String)>,
    records: Vec<ChangeRecord>,
}

impl AccessService<'_> {
    pub(crate) async fn apply(
        &self,
        call: &Call<'_>,
        wire: EncodedApply,
    ) -> Result<EncodedResponse<pb::AccessApplyResponse>, Status> {
        self.connection.linearizable().await?;
        // A dry run needs only what the RPC's policy demands. A real apply needs root.
        let role = if wire.dry_run {
            RequiredRole::Any
        } else {
            RequiredRole::Admin
        };
        call.authorize(RoleOnly(role)).await?;
        let (auth, identity, wire) = (self.auth(), call.identity()?.clone(), Arc::new(wire));
        let mut cost = full_scan_cost(&auth);
        cost.bytes += 4 * wire.encoded_len() as u64;
        call.account().spend(cost.keys);
        // Plan on a blocking thread. After `TooLong`, `read_long` retries with more memory.
        let read = |connection: Arc<Connection>, bytes_max| {
            let (auth, identity, wire) = (auth.clone(), identity.clone(), wire.clone());
            move || match cost.bytes + wire.field_count() * FIELD_BYTES {
                bytes if bytes > bytes_max => Err(ReadFailure::TooLong(bytes)),
                _ => Ok(plan(&connection, &auth, &identity.caller, &wire)?),
            }
        };
        let (plan, reservation) = self.reader.read_long(cost, read).await?;
        let Some((change, summary)) = plan.change else {
            return Ok(plan.response.with_reservation(reservation));
        };
        call.audit().set_object(&summary);
        let command = call.authorize_change(Command::Auth(change)).await?;
        self.commit_recorded(call, Rpc::AccessApply, command, plan.records)
            .await?;
        Ok(plan.response.with_reservation(reservation))
    }

    /// Commits a command between the begin and end records of each of its changes.
    pub(super) async fn commit_recorded(
        &self,
        call: &Call<'_>,
        rpc: Rpc,
        command: Authorized<Command>,
        records: Vec<ChangeRecord>,
    ) -> Result<CommandResponse, Status> {
        call.account().spend(records.len() as u64 * units::REQUEST);
        let (connection, account) = (self.connection.clone(), call.account().clone());
        let identity = call.identity()?.clone();
        // Detached, because the write holds a permit that the tenant's other changes wait for.
        let committed = detached(async move {
            let audit = CallAudit::new(&connection);
            let entries = audit_entries(&audit, rpc, &identity, records).await;
            let written = match write_begin_records(&connection, &entries).await {
                Ok(()) => {
                    TenantWriter::new(&connection)
                        .write(&account, command)
                        .await
                }
                Err(status) => Err(status),
            };
            for batch in entries.chunks(RECORDS_PER_YIELD) {
                for entry in batch {
                    audit.record(entry, written.as_ref().err(), Duration::ZERO);
                }
                tokio::task::yield_now().await;
            }
            written.map(|(response, _)| response)
        });
        committed.await.ok_or_else(background_failed)?
    }
}

/// Decodes the spec, computes the changes that lead to it from `auth`, and tries them on a copy.
fn plan(
    connection: &Connection,
    auth: &AuthState,
    caller: &Caller,
    wire: &EncodedApply,
) -> Result<ApplyPlan, Status> {
    let mut spec = pb::AccessSpec::default();
    wire.spec
        .iter()
        .try_for_each(|part| spec.merge(part.clone()))
        .map_err(|error| Status::invalid_argument(format!("etcdserver: spec: {error}")))?;
    let rules = connection.issuer_rules();
    let desired = access_spec::from_wire(&spec, auth, wire.prune, |declared, issuer| {
        let admitted = rules.admit(auth, issuer, declared.require_uid);
        admitted.map_err(|error| (error.field(), error))
    })?;
    let mut warnings = Vec::new();
    // The changes apply only at this auth revision: the client's, or else the current one.
    let revision = match wire.auth_revision {
        0 => auth.revision(),
        given => given,
    };
    let current = auth.spec();
    let changes = Arc::new(current.changes_to(&desired, wire.prune, revision));
    let (before, after) = (current.only(&changes), desired.only(&changes));
    let (mut auth_revision, mut change, mut records) = (auth.revision(), None, Vec::new());
    if changes.count() > 0 {
        let batch = AuthChange::Batch(changes);
        let next = apply_to_copy(connection, auth, caller, &batch)?;
        warnings = readmission_warnings(auth, &next);
        if !wire.dry_run {
            check_size(connection, &batch)?;
            auth_revision = next.revision();
            change = Some((
                batch,
                format!("auth revision {revision} to {auth_revision}"),
            ));
            records = change_records::between(&before, &after);
        }
    }
    let response = encode_response(pb::AccessApplyResponse {
        before: Some(access_spec::to_wire(&before)),
        after: Some(access_spec::to_wire(&after)),
        auth_revision,
        tenant: connection.tenant_name.to_string(),
        warnings,
    });
    Ok(ApplyPlan {
        response,
        change,
        records,
    })
}

fn check_size(connection: &Connection, change: &AuthChange) -> Result<(), Status> {
    let bytes = Command::Auth(change.clone()).payload_bytes();
    let max_bytes = connection.node().request_bytes_max(&connection.tenant) as u64;
    match bytes <= max_bytes {
        true => Ok(()),
        false => Err(Status::invalid_argument(format!(
            "etcdserver: request is too large: the changes take {bytes} bytes, and one apply may have {max_bytes}. Apply parts of them first, without pruning"
        ))),
    }
}

/// Applies a change to a copy of the auth state, checks the result, and returns it.
fn apply_to_copy(
    connection: &Connection,
    auth: &AuthState,
    caller: &Caller,
    change: &AuthChange,
) -> Result<AuthState, Status> {
    let mut next = auth.clone();
    next.apply(change)
        .map_err(|error| refuse(Refusal::Auth(error)))?;
    check_next_state(connection, auth, &next, caller)?;
    let tenants = &connection.node().state.tenants;
    tenants
        .check_readable(&Command::Auth(change.clone()))
        .map_err(refuse)?;
    Ok(next)
}

/// Refuses a state that exceeds the tenant's limits, or locks the caller out.
pub(super) fn check_next_state(
    connection: &Connection,
    auth: &AuthState,
    next: &AuthState,
    caller: &Caller,
) -> Result<(), Status> {
    let limit = |limit| connection.tenant.limit(limit).unwrap_or(u64::MAX);
    check_auth_counts(
        auth,
        next,
        limit(TenantLimit::Users),
        limit(TenantLimit::Roles),
    )
    .map_err(|error| refuse(error.into()))?;
    // The caller must stay an administrator, because only it has proven that it has credentials.
    // The user `root` may have none.
    let is_admin = |auth: &AuthState| {
        auth.stream_access(caller)
            .is_ok_and(|access| access.is_admin())
    };
    if is_admin(auth) && !is_admin(next) {
        return Err(Status::failed_precondition(
            "etcdserver: this would lock out yourself: keep your user with the role root, or let another administrator apply it",
        ));
    }
    Ok(())
}

/// Creates one audit entry for each record of a change.
async fn audit_entries(
    audit: &CallAudit<'_>,
    rpc: Rpc,
    identity: &Arc<Identified>,
    records: Vec<ChangeRecord>,
) -> Vec<AuditEntry> {
    let mut entries = Vec::with_capacity(records.len());
    for batch in records.chunks(RECORDS_PER_YIELD) {
        for record in batch {
            let entry = audit.audit_entry(rpc, Some(identity));
            entry.set_long_object(&record.object);
            entry.set_related_keys(|| record.keys.iter().cloned());
            entry.set_required_access(&PolicyOnly);
            entry.mark_authorized(rpc);
            entries.push(entry);
        }
        tokio::task::yield_now().await;
    }
    entries
}
