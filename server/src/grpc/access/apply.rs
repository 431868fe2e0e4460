//! AccessApply. The member compares the spec with its state and tries the changes on a copy. It then
//! proposes only the changes, on the condition that the auth revision is still the same.

use super::change_records::{self, ChangeRecord};
use super::{AccessService, one_pass};
use crate::calls::audit::CallAudit;
use crate::calls::call::{Call, policy_of};
use crate::calls::connection::Connection;
use crate::calls::errors::{background_failed, refuse};
use crate::calls::reader::Unread;
use crate::calls::report::encoded;
use crate::calls::writer::Writer;
use crate::grpc::requirements::{Look, Whole};
use bytes::Bytes;
use holdfast_auth::{AuthChange, AuthState, Caller, RequiredRole};
use holdfast_connections::answer_body::Reply;
use holdfast_grpc_api::access_spec;
use holdfast_login::Identified;
use holdfast_login::oidc::discovery_url;
use holdfast_node::admission::detached::detached;
use holdfast_proto::{Rpc, admin as pb};
use holdfast_shares::units;
use holdfast_state::{Command, Refusal, TenantLimit, check_auth_counts};
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Status};

/// The memory of a decoded field, which may have only two bytes in the request. A long read reserves
/// twice this.
const FIELD_BYTES: u64 = 128;
/// An issuer's binding is the most deeply nested message.
const NESTING: u32 = 2;
/// Audit records that are written before other calls get their turn.
const RECORDS_AT_ONCE: usize = 64;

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
            .map(|part| field_count(part, NESTING))
            .sum()
    }
}

/// An upper bound of the fields in a message and its nested ones. It takes each string for a message.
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

/// A valid request.
struct Plan {
    reply: Reply<pb::AccessApplyResponse>,
    /// With its summary for the audit log. `None` if nothing is to be changed.
    change: Option<(AuthChange, String)>,
    records: Vec<ChangeRecord>,
}

impl AccessService<'_> {
    pub(crate) async fn apply(
        &self,
        request: Request<EncodedApply>,
    ) -> Result<Reply<pb::AccessApplyResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::AccessApply, request).await;
        call.run(async {
            self.connection.linearizable().await?;
            let role = if wire.dry_run {
                RequiredRole::Any
            } else {
                RequiredRole::Admin
            };
            call.authorize(Look(role)).await?;
            let (auth, who, wire) = (self.auth(), call.who()?.clone(), Arc::new(wire));
            let mut work = one_pass(&auth);
            work.bytes += 4 * wire.encoded_len() as u64;
            call.account().spend(work.keys);
            let read = |connection: Arc<Connection>, bytes_max| {
                let (auth, who, wire) = (auth.clone(), who.clone(), wire.clone());
                move || match work.bytes + wire.field_count() * FIELD_BYTES <= bytes_max {
                    true => Ok(plan(&connection, &auth, &who.caller, &wire)?),
                    false => Err(Unread::TooLong),
                }
            };
            let (plan, share) = self.reader.read_long(work, read).await?;
            let Some((change, summary)) = plan.change else {
                return Ok(plan.reply.with_share(share));
            };
            call.entry().object(&summary);
            let command = call.authorize(Command::Auth(change)).await?;
            call.account()
                .spend(plan.records.len() as u64 * units::REQUEST);
            let (connection, account) = (self.connection.clone(), call.account().clone());
            // A client must not be able to prevent the records by cancelling its call.
            let committed = detached(async move {
                let written = Writer::new(&connection)
                    .write(&account, command)
                    .await
                    .map(drop);
                record(
                    &connection,
                    Rpc::AccessApply,
                    &who,
                    &plan.records,
                    written.as_ref().err(),
                )
                .await;
                written.map(|()| plan.reply.with_share(share))
            });
            committed.await.ok_or_else(background_failed)?
        })
        .await
    }
}

fn plan(
    connection: &Connection,
    auth: &AuthState,
    caller: &Caller,
    wire: &EncodedApply,
) -> Result<Plan, Status> {
    let mut spec = pb::AccessSpec::default();
    wire.spec
        .iter()
        .try_for_each(|part| spec.merge(part.clone()))
        .map_err(|error| Status::invalid_argument(format!("etcdserver: spec: {error}")))?;
    let check_url = |url: &str| discovery_url(&connection.node().config.oidc, url).map(drop);
    let wanted = access_spec::from_wire(&spec, auth, wire.prune, check_url)?;
    let revision = match wire.auth_revision {
        0 => auth.revision(),
        given => given,
    };
    let present = auth.spec();
    let changes = Arc::new(present.changes_to(&wanted, wire.prune, revision));
    let (before, after) = (present.only(&changes), wanted.only(&changes));
    let (mut auth_revision, mut change, mut records) = (auth.revision(), None, Vec::new());
    if changes.count() > 0 {
        let batch = AuthChange::Batch(changes);
        let next = try_out(connection, auth, caller, &batch)?;
        if !wire.dry_run {
            check_size(connection, &batch)?;
            auth_revision = next.revision();
            change = Some((
                batch,
                format!("auth revision {revision} to {auth_revision}"),
            ));
            records = change_records::between(&before, &after, &CallAudit::new(connection));
        }
    }
    let reply = encoded(pb::AccessApplyResponse {
        before: Some(access_spec::to_wire(&before)),
        after: Some(access_spec::to_wire(&after)),
        auth_revision,
        tenant: connection.tenant_name.to_string(),
    });
    Ok(Plan {
        reply,
        change,
        records,
    })
}

fn check_size(connection: &Connection, change: &AuthChange) -> Result<(), Status> {
    let bytes = Command::Auth(change.clone()).payload_bytes();
    let most = connection.node().request_bytes_max(&connection.tenant) as u64;
    match bytes <= most {
        true => Ok(()),
        false => Err(Status::invalid_argument(format!(
            "etcdserver: request is too large: the changes take {bytes} bytes, and one apply may have {most}. Apply parts of them first, without pruning"
        ))),
    }
}

/// The state after a change.
fn try_out(
    connection: &Connection,
    auth: &AuthState,
    caller: &Caller,
    change: &AuthChange,
) -> Result<AuthState, Status> {
    let mut next = auth.clone();
    next.apply(change)
        .map_err(|error| refuse(Refusal::Auth(error)))?;
    check_successor(connection, auth, &next, caller)?;
    Ok(next)
}

/// Refuses a state that exceeds the tenant's limits, or locks the caller out.
pub(super) fn check_successor(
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
    // Only the caller has proven that it has credentials. The user `root` may have none.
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

pub(super) async fn record(
    connection: &Connection,
    rpc: Rpc,
    who: &Arc<Identified>,
    records: &[ChangeRecord],
    error: Option<&Status>,
) {
    let audit = CallAudit::new(connection);
    for some in records.chunks(RECORDS_AT_ONCE) {
        for record in some {
            let entry = audit.audit_entry(rpc, Some(who));
            entry.long_object(&record.object);
            entry.concerns(|| record.keys.iter().cloned());
            entry.required_access(&Whole);
            entry.authorized(rpc, policy_of(rpc));
            audit.record(&entry, error, Duration::ZERO);
        }
        tokio::task::yield_now().await;
    }
}
