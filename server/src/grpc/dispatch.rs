//! Maps each RPC to its handler.

use super::{AnswerStream, Connection, MESSAGE_OVERHEAD_BYTES};
use crate::lifecycle::startup;
use bytes::Bytes;
use futures::StreamExt;
use holdfast_connections::answer_body::{
    AnswerBody, PendingResponse, message_stream, message_stream_in_parts,
};
use holdfast_connections::connection_memory::{CountedRequest, Kind};
use holdfast_connections::request_body::{
    CountedBody, Input, RequestBody, decode_counted, read_one, read_stream,
};
use holdfast_proto::encoded::WatchResponse;
use holdfast_proto::{Rpc, RpcKind};
use holdfast_traces::{Phase, count, during};
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

/// A name that is given as text is parsed at each lookup.
static API_VERSION: http::HeaderName = http::HeaderName::from_static("client-api-version");

/// Room for the fields of a keep-alive or a watch, besides its keys.
const SMALL_MESSAGE_BYTES: usize = 16 << 10;

/// Notes the wait for the message of a unary call, and its length.
async fn receive(
    message: Pin<&mut impl Future<Output = Result<Request<Bytes>, Status>>>,
) -> Result<Request<Bytes>, Status> {
    let request = during(Phase::Receive, message).await?;
    count(|counts| counts.request_bytes = Some(request.get_ref().len() as u64));
    Ok(request)
}

/// Counts a request until its stream ends. One key of it keeps the whole message in memory.
fn with_request<T: 'static>(answers: AnswerStream<T>, request: CountedRequest) -> AnswerStream<T> {
    Box::pin(answers.inspect(move |_| {
        let _counted = &request;
    }))
}

impl Connection {
    /// Messages on streams are decoded on the runtime, so they may only be as long as they need.
    pub(crate) fn message_bytes_max(&self, rpc: Rpc) -> usize {
        let most = self.node().config.max_request_bytes + MESSAGE_OVERHEAD_BYTES;
        match (rpc, self.node().settings().max_key_bytes) {
            (Rpc::LeaseKeepAlive, _) => SMALL_MESSAGE_BYTES,
            (Rpc::Watch, Some(key)) => most.min(2 * key.get().min(most) + SMALL_MESSAGE_BYTES),
            _ => most,
        }
    }

    /// Counts a new call, and checks that the server takes any.
    pub(crate) fn admit(&self, rpc: Rpc, headers: &http::HeaderMap) -> Result<(), Status> {
        let (node, version) = (self.node(), headers.get(&API_VERSION));
        self.metrics
            .calls
            .client_request(rpc, version.map(http::HeaderValue::as_bytes));
        if version.is_some_and(|version| version.to_str().is_err()) {
            return Err(Status::invalid_argument(
                "etcdserver: invalid client api version",
            ));
        }
        if !node.lifecycle.is_ready() {
            let reason = startup::waits_for(node);
            return Err(Status::unavailable(format!(
                "etcdserver: not ready: {reason}"
            )));
        }
        Ok(())
    }

    /// Handles a call over gRPC.
    pub(crate) fn serve_grpc(
        self: &Arc<Self>,
        rpc: Rpc,
        headers: http::HeaderMap,
        body: RequestBody,
    ) -> Result<PendingResponse, Status> {
        self.admit(rpc, &headers)?;
        let inbound = Arc::new(CountedRequest::new(self.memory.clone()));
        inbound.begin(&headers)?;
        let streams = rpc.kind() == RpcKind::BidiStream;
        let body = CountedBody::new(body, inbound.clone(), streams);
        let metadata = MetadataMap::from_headers(headers);
        let request = Request::from_parts(metadata, Extensions::new(), body);
        Ok(self.serve(rpc, Input::Grpc(request), inbound))
    }

    /// Handles a call that is admitted, from any front. `inbound` counts the memory of its request.
    /// The response is in gRPC's format.
    #[expect(clippy::too_many_lines, reason = "a line for each RPC")]
    pub(crate) fn serve(
        self: &Arc<Self>,
        rpc: Rpc,
        request: Input,
        inbound: Arc<CountedRequest>,
    ) -> PendingResponse {
        let connection = self.clone();
        let memory = self.memory.clone();
        let max_bytes = self.message_bytes_max(rpc);
        /// Handles a unary call once the connection may build another response.
        macro_rules! answer {
            ($request:expr, $handler:ident) => {{
                if !memory.has_room(Kind::Short) {
                    memory.room(Kind::Short).await;
                }
                match $request {
                    Ok(request) => connection.$handler(request).await,
                    Err(status) => Err(status),
                }
            }};
        }
        macro_rules! unary {
            ($handler:ident) => {
                Box::pin(self.timeline().scope(async move {
                    let request = receive(pin!(read_one(request, max_bytes))).await;
                    let decode = |request| decode_counted(request, &inbound);
                    let answer = answer!(request.and_then(decode), $handler);
                    AnswerBody::unary(memory, inbound, answer)
                }))
            };
        }
        macro_rules! server_stream {
            ($handler:ident) => {
                Box::pin(async move {
                    let request = read_one(request, max_bytes).await;
                    let length = request.as_ref().map_or(0, |it| it.get_ref().len());
                    let decode = |request| decode_counted(request, &inbound);
                    let answers = answer!(request.and_then(decode), $handler);
                    let answers = answers.map(|all| with_request(all, inbound.split_off(length)));
                    drop(inbound);
                    AnswerBody::stream(memory, answers.map(message_stream))
                })
            };
        }
        match rpc {
            Rpc::Range => unary!(range),
            Rpc::Put => unary!(put),
            Rpc::DeleteRange => unary!(delete_range),
            Rpc::Txn => Box::pin(self.timeline().scope(async move {
                let request = receive(pin!(read_one(request, max_bytes))).await;
                let answer = answer!(request, encoded_txn);
                AnswerBody::unary(memory, inbound, answer)
            })),
            Rpc::Compact => unary!(compact),
            Rpc::LeaseGrant => unary!(lease_grant),
            Rpc::LeaseRevoke => unary!(lease_revoke),
            Rpc::LeaseTimeToLive => unary!(lease_time_to_live),
            Rpc::LeaseLeases => unary!(lease_leases),
            Rpc::MemberAdd => unary!(member_add),
            Rpc::MemberRemove => unary!(member_remove),
            Rpc::MemberUpdate => unary!(member_update),
            Rpc::MemberList => unary!(member_list),
            Rpc::MemberPromote => unary!(member_promote),
            Rpc::Alarm => unary!(alarm),
            Rpc::Status => unary!(status),
            Rpc::Defragment => unary!(defragment),
            Rpc::Hash => unary!(hash),
            Rpc::HashKv => unary!(hash_kv),
            Rpc::MoveLeader => unary!(move_leader),
            Rpc::Downgrade => unary!(downgrade),
            Rpc::AuthEnable => unary!(auth_enable),
            Rpc::AuthDisable => unary!(auth_disable),
            Rpc::AuthStatus => unary!(auth_status),
            Rpc::Authenticate => unary!(authenticate),
            Rpc::UserAdd => unary!(user_add),
            Rpc::UserGet => unary!(user_get),
            Rpc::UserList => unary!(user_list),
            Rpc::UserDelete => unary!(user_delete),
            Rpc::UserChangePassword => unary!(user_change_password),
            Rpc::UserGrantRole => unary!(user_grant_role),
            Rpc::UserRevokeRole => unary!(user_revoke_role),
            Rpc::RoleAdd => unary!(role_add),
            Rpc::RoleGet => unary!(role_get),
            Rpc::RoleList => unary!(role_list),
            Rpc::RoleDelete => unary!(role_delete),
            Rpc::RoleGrantPermission => unary!(role_grant_permission),
            Rpc::RoleRevokePermission => unary!(role_revoke_permission),
            Rpc::HealthCheck => unary!(health_check),
            Rpc::RotateTokenKey => unary!(rotate_token_key),
            Rpc::ListTokenKeys => unary!(list_token_keys),
            Rpc::UpgradeProfile => unary!(upgrade_profile),
            Rpc::GetUserLimits => unary!(get_user_limits),
            Rpc::SetUserLimits => unary!(set_user_limits),
            Rpc::GetRoleLimits => unary!(get_role_limits),
            Rpc::SetRoleLimits => unary!(set_role_limits),
            Rpc::Top => unary!(top),
            Rpc::Health => unary!(health_report),
            Rpc::TenantCreate => unary!(tenant_create),
            Rpc::TenantList => unary!(tenant_list),
            Rpc::TenantUpdate => unary!(tenant_update),
            Rpc::TenantRename => unary!(tenant_rename),
            Rpc::TenantSetMode => unary!(tenant_set_mode),
            Rpc::TenantDelete => unary!(tenant_delete),
            Rpc::TenantUndelete => unary!(tenant_undelete),
            Rpc::TenantRegisterClientCas => unary!(tenant_register_client_cas),
            Rpc::TenantGetOwn => unary!(tenant_get_own),
            Rpc::TenantSetClientCas => unary!(tenant_set_client_cas),
            Rpc::ImportBegin => unary!(import_begin),
            Rpc::ImportCommit => unary!(import_commit),
            Rpc::ImportFence => unary!(import_fence),
            Rpc::ImportFinish => unary!(import_finish),
            Rpc::ImportFollow => unary!(import_follow),
            Rpc::ImportLeases => unary!(import_leases),
            Rpc::ImportRows => unary!(import_rows),
            Rpc::ImportStage => unary!(import_stage),
            Rpc::ImportStatus => unary!(import_status),
            Rpc::Lock => unary!(lock),
            Rpc::Unlock => unary!(unlock),
            Rpc::Campaign => unary!(campaign),
            Rpc::Proclaim => unary!(proclaim),
            Rpc::Leader => unary!(leader),
            Rpc::Resign => unary!(resign),
            Rpc::Observe => server_stream!(observe),
            Rpc::RangeStream => server_stream!(range_stream),
            Rpc::Snapshot => server_stream!(snapshot),
            Rpc::TenantAudit => server_stream!(tenant_audit),
            Rpc::HealthWatch => server_stream!(health_watch),
            Rpc::LeaseKeepAlive => Box::pin(async move {
                let answers = match read_stream(request, &inbound, max_bytes) {
                    Ok(request) => connection.lease_keep_alive(request).await,
                    Err(status) => Err(status),
                };
                AnswerBody::stream(memory, answers.map(message_stream)).map(AnswerBody::urgent)
            }),
            Rpc::Watch => Box::pin(async move {
                let answers = answer!(read_stream(request, &inbound, max_bytes), watch);
                let encode = WatchResponse::encode_parts;
                let body = answers.map(|answers| message_stream_in_parts(answers, encode));
                AnswerBody::stream(memory, body)
            }),
        }
    }
}
