//! Maps each RPC to its handler.

use super::access::AccessService;
use super::admin::AdminService;
use super::auth::AuthService;
use super::cluster::ClusterService;
use super::concurrency::election::ElectionService;
use super::concurrency::lock::LockService;
use super::health::HealthService;
use super::import::ImportService;
use super::kv::KvService;
use super::lease::LeaseService;
use super::maintenance::MaintenanceService;
use super::reflection;
use super::tenants::TenantsService;
use super::watch::WatchService;
use crate::calls::MESSAGE_OVERHEAD_BYTES;
use crate::calls::connection::Connection;
use crate::calls::errors::refuse;
use crate::calls::stream::AnswerStream;
use bytes::Bytes;
use futures::StreamExt;
use holdfast_connections::answer_body::{
    AnswerBody, PendingResponse, message_stream, message_stream_in_parts,
};
use holdfast_connections::connection_memory::{CountedRequest, Kind};
use holdfast_connections::request_body::{
    CountedBody, Input, RequestBody, decode_counted, read_one, read_stream,
};
use holdfast_node::cluster::waits_for;
use holdfast_proto::encoded::WatchResponse;
use holdfast_proto::{Rpc, RpcKind};
use holdfast_state::{RequestKind, TenantLimit};
use holdfast_traces::{Phase, Timeline, count, during};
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

/// Messages on streams are decoded on the runtime, so they may only be as long as they need.
pub(crate) fn message_bytes_max(connection: &Connection, rpc: Rpc) -> usize {
    let most = connection.node().config.max_request_bytes + MESSAGE_OVERHEAD_BYTES;
    match (rpc, connection.tenant.limit(TenantLimit::KeyBytes)) {
        // It has all users and roles, but only the changes enter the log.
        (Rpc::AccessApply, _) => 3 * most,
        (Rpc::LeaseKeepAlive, _) => SMALL_MESSAGE_BYTES,
        (Rpc::Reflection | Rpc::ReflectionAlpha, _) => reflection::REQUEST_BYTES_MAX,
        (Rpc::Watch, Some(key)) => {
            most.min(2 * key.min(most as u64) as usize + SMALL_MESSAGE_BYTES)
        }
        _ => most,
    }
}

/// Counts a new call, and checks that the server takes any.
pub(crate) fn admit(
    connection: &Connection,
    rpc: Rpc,
    headers: &http::HeaderMap,
) -> Result<(), Status> {
    let (node, version) = (connection.node(), headers.get(&API_VERSION));
    connection
        .metrics
        .calls
        .client_request(rpc, version.map(http::HeaderValue::as_bytes));
    if version.is_some_and(|version| version.to_str().is_err()) {
        return Err(Status::invalid_argument(
            "etcdserver: invalid client api version",
        ));
    }
    if !node.lifecycle.is_ready() {
        let reason = waits_for(node);
        return Err(Status::unavailable(format!(
            "etcdserver: not ready: {reason}"
        )));
    }
    // Before authentication, because the users arrive last in a move.
    connection
        .tenant
        .serving
        .check(RequestKind::Connect)
        .map_err(refuse)
}

/// Handles a call over gRPC.
pub(crate) fn serve_grpc(
    connection: &Arc<Connection>,
    rpc: Rpc,
    headers: http::HeaderMap,
    body: RequestBody,
) -> Result<PendingResponse, Status> {
    admit(connection, rpc, &headers)?;
    let inbound = Arc::new(CountedRequest::new(connection.memory.clone()));
    inbound.begin(&headers)?;
    let streams = rpc.kind() == RpcKind::BidiStream;
    let body = CountedBody::new(body, inbound.clone(), streams);
    let metadata = MetadataMap::from_headers(headers);
    let request = Request::from_parts(metadata, Extensions::new(), body);
    Ok(serve(connection, rpc, Input::Grpc(request), inbound))
}

/// Handles a call that is admitted, from any front. `inbound` counts the memory of its request.
/// The response is in gRPC's format.
#[expect(clippy::too_many_lines, reason = "a line for each RPC")]
pub(crate) fn serve(
    connection: &Arc<Connection>,
    rpc: Rpc,
    request: Input,
    inbound: Arc<CountedRequest>,
) -> PendingResponse {
    let connection = connection.clone();
    let is_traced = connection.node().traces.is_some();
    let memory = connection.memory.clone();
    let max_bytes = message_bytes_max(&connection, rpc);
    /// Handles a unary call once the connection may build another response.
    macro_rules! answer {
        ($request:expr, $service:ident::$handler:ident) => {{
            if !memory.has_room(Kind::Short) {
                memory.room(Kind::Short).await;
            }
            match $request {
                Ok(request) => $service::new(&connection).$handler(request).await,
                Err(status) => Err(status),
            }
        }};
    }
    macro_rules! unary {
        ($service:ident::$handler:ident) => {
            Box::pin(Timeline::start(is_traced).scope(async move {
                let request = receive(pin!(read_one(request, max_bytes))).await;
                let decode = |request| decode_counted(request, &inbound);
                let answer = answer!(request.and_then(decode), $service::$handler);
                AnswerBody::unary(memory, inbound, answer)
            }))
        };
    }
    macro_rules! server_stream {
        ($service:ident::$handler:ident) => {
            Box::pin(async move {
                let request = read_one(request, max_bytes).await;
                let length = request.as_ref().map_or(0, |it| it.get_ref().len());
                let decode = |request| decode_counted(request, &inbound);
                let answers = answer!(request.and_then(decode), $service::$handler);
                let answers = answers.map(|all| with_request(all, inbound.split_off(length)));
                drop(inbound);
                AnswerBody::stream(memory, answers.map(message_stream))
            })
        };
    }
    match rpc {
        Rpc::Range => unary!(KvService::range),
        Rpc::Put => unary!(KvService::put),
        Rpc::DeleteRange => unary!(KvService::delete_range),
        Rpc::Txn => Box::pin(Timeline::start(is_traced).scope(async move {
            let request = receive(pin!(read_one(request, max_bytes))).await;
            let answer = answer!(request, KvService::encoded_txn);
            AnswerBody::unary(memory, inbound, answer)
        })),
        Rpc::Compact => unary!(KvService::compact),
        Rpc::LeaseGrant => unary!(LeaseService::lease_grant),
        Rpc::LeaseRevoke => unary!(LeaseService::lease_revoke),
        Rpc::LeaseTimeToLive => unary!(LeaseService::lease_time_to_live),
        Rpc::LeaseLeases => unary!(LeaseService::lease_leases),
        Rpc::MemberAdd => unary!(ClusterService::member_add),
        Rpc::MemberRemove => unary!(ClusterService::member_remove),
        Rpc::MemberUpdate => unary!(ClusterService::member_update),
        Rpc::MemberList => unary!(ClusterService::member_list),
        Rpc::MemberPromote => unary!(ClusterService::member_promote),
        Rpc::Alarm => unary!(MaintenanceService::alarm),
        Rpc::Status => unary!(MaintenanceService::status),
        Rpc::Defragment => unary!(MaintenanceService::defragment),
        Rpc::Hash => unary!(MaintenanceService::hash),
        Rpc::HashKv => unary!(MaintenanceService::hash_kv),
        Rpc::MoveLeader => unary!(MaintenanceService::move_leader),
        Rpc::Downgrade => unary!(MaintenanceService::downgrade),
        Rpc::AuthEnable => unary!(AuthService::auth_enable),
        Rpc::AuthDisable => unary!(AuthService::auth_disable),
        Rpc::AuthStatus => unary!(AuthService::auth_status),
        Rpc::Authenticate => unary!(AuthService::authenticate),
        Rpc::UserAdd => unary!(AuthService::user_add),
        Rpc::UserGet => unary!(AuthService::user_get),
        Rpc::UserList => unary!(AuthService::user_list),
        Rpc::UserDelete => unary!(AuthService::user_delete),
        Rpc::UserChangePassword => unary!(AuthService::user_change_password),
        Rpc::UserGrantRole => unary!(AuthService::user_grant_role),
        Rpc::UserRevokeRole => unary!(AuthService::user_revoke_role),
        Rpc::RoleAdd => unary!(AuthService::role_add),
        Rpc::RoleGet => unary!(AuthService::role_get),
        Rpc::RoleList => unary!(AuthService::role_list),
        Rpc::RoleDelete => unary!(AuthService::role_delete),
        Rpc::RoleGrantPermission => unary!(AuthService::role_grant_permission),
        Rpc::RoleRevokePermission => unary!(AuthService::role_revoke_permission),
        Rpc::HealthCheck => unary!(HealthService::health_check),
        Rpc::RotateTokenKey => unary!(AdminService::rotate_token_key),
        Rpc::ListTokenKeys => unary!(AdminService::list_token_keys),
        Rpc::UpgradeStatus => unary!(AdminService::upgrade_status),
        Rpc::FinalizeUpgrade => unary!(AdminService::finalize_upgrade),
        Rpc::UpgradeProfile => unary!(AdminService::upgrade_profile),
        Rpc::GetUserLimits => unary!(AdminService::get_user_limits),
        Rpc::SetUserLimits => unary!(AdminService::set_user_limits),
        Rpc::GetRoleLimits => unary!(AdminService::get_role_limits),
        Rpc::SetRoleLimits => unary!(AdminService::set_role_limits),
        Rpc::Top => unary!(AdminService::top),
        Rpc::Health => unary!(AdminService::health_report),
        Rpc::EncryptionStatus => unary!(AdminService::encryption_status),
        Rpc::RotateRootKey => unary!(AdminService::rotate_root_key),
        Rpc::TenantCreate => unary!(TenantsService::tenant_create),
        Rpc::TenantList => unary!(TenantsService::tenant_list),
        Rpc::TenantUpdate => unary!(TenantsService::tenant_update),
        Rpc::TenantRename => unary!(TenantsService::tenant_rename),
        Rpc::TenantSetMode => unary!(TenantsService::tenant_set_mode),
        Rpc::TenantDelete => unary!(TenantsService::tenant_delete),
        Rpc::TenantMove => unary!(TenantsService::tenant_move),
        Rpc::TenantReset => unary!(TenantsService::tenant_reset),
        Rpc::TenantUndelete => unary!(TenantsService::tenant_undelete),
        Rpc::TenantRegisterClientCas => unary!(TenantsService::tenant_register_client_cas),
        Rpc::TenantGetOwn => unary!(TenantsService::tenant_get_own),
        Rpc::TenantSetClientCas => unary!(TenantsService::tenant_set_client_cas),
        Rpc::AccessExport => unary!(AccessService::export),
        Rpc::AccessApply => unary!(AccessService::apply),
        Rpc::WhoAmI => unary!(AccessService::who_am_i),
        Rpc::CanI => unary!(AccessService::can_i),
        Rpc::WhoCan => unary!(AccessService::who_can),
        Rpc::ImportBegin => unary!(ImportService::import_begin),
        Rpc::ImportCommit => unary!(ImportService::import_commit),
        Rpc::ImportFence => unary!(ImportService::import_fence),
        Rpc::ImportFinish => unary!(ImportService::import_finish),
        Rpc::ImportFollow => unary!(ImportService::import_follow),
        Rpc::ImportLeases => unary!(ImportService::import_leases),
        Rpc::ImportRows => unary!(ImportService::import_rows),
        Rpc::ImportStage => unary!(ImportService::import_stage),
        Rpc::ImportStatus => unary!(ImportService::import_status),
        Rpc::Lock => unary!(LockService::lock),
        Rpc::Unlock => unary!(LockService::unlock),
        Rpc::Campaign => unary!(ElectionService::campaign),
        Rpc::Proclaim => unary!(ElectionService::proclaim),
        Rpc::Leader => unary!(ElectionService::leader),
        Rpc::Resign => unary!(ElectionService::resign),
        Rpc::Observe => server_stream!(ElectionService::observe),
        Rpc::RangeStream => server_stream!(KvService::range_stream),
        Rpc::Snapshot => server_stream!(MaintenanceService::snapshot),
        Rpc::TenantAudit => server_stream!(TenantsService::tenant_audit),
        Rpc::HealthWatch => server_stream!(HealthService::health_watch),
        Rpc::LeaseKeepAlive => Box::pin(async move {
            let answers = match read_stream(request, &inbound, max_bytes) {
                Ok(request) => {
                    LeaseService::new(&connection)
                        .lease_keep_alive(request)
                        .await
                }
                Err(status) => Err(status),
            };
            AnswerBody::stream(memory, answers.map(message_stream)).map(AnswerBody::urgent)
        }),
        Rpc::Reflection | Rpc::ReflectionAlpha => Box::pin(async move {
            let answers = match read_stream(request, &inbound, max_bytes) {
                Ok(request) => reflection::open(&connection, rpc, request).await,
                Err(status) => Err(status),
            };
            AnswerBody::stream(memory, answers.map(message_stream))
        }),
        Rpc::Watch => Box::pin(async move {
            let answers = answer!(
                read_stream(request, &inbound, max_bytes),
                WatchService::watch
            );
            let encode = WatchResponse::encode_parts;
            let body = answers.map(|answers| message_stream_in_parts(answers, encode));
            AnswerBody::stream(memory, body)
        }),
    }
}
