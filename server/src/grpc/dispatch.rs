//! Maps each RPC to its handler, and runs the steps that all calls share.

use super::access::AccessService;
use super::admin::AdminService;
use super::auth::{AuthService, make_retryable};
use super::cluster::ClusterService;
use super::concurrency::election::ElectionService;
use super::concurrency::key_queue::with_etcd_code;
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
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::refuse;
use crate::calls::stream::ResponseStream;
use bytes::Bytes;
use futures::StreamExt;
use holdfast_connections::connection_memory::{CountedRequest, ResponseSize};
use holdfast_connections::gate::GrpcCall;
use holdfast_connections::request_body::{
    CallInput, CountedBody, decode_counted, read_stream, read_unary,
};
use holdfast_connections::response_body::{
    EncodedResponse, PendingResponse, ResponseBody, message_stream, message_stream_in_parts,
};
use holdfast_node::cluster::not_ready_reason;
use holdfast_proto::encoded::WatchResponse;
use holdfast_proto::{Rpc, rpc::Streaming};
use holdfast_runtime::traces::{Phase, Timeline, count, during};
use holdfast_state::{RequestKind, TenantLimit};
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

/// A static name, because a name that is given as text is parsed at each lookup.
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

/// Keeps a request's memory counted until its response stream ends. The handler may keep a key,
/// which is a slice of the whole message.
fn keep_request_counted<T: 'static>(
    responses: ResponseStream<T>,
    request: CountedRequest,
) -> ResponseStream<T> {
    Box::pin(responses.inspect(move |_| {
        let _counted = &request;
    }))
}

/// The size limit for a request message. Streams get tight limits, because their messages are
/// decoded on the runtime.
pub(crate) fn message_bytes_max(connection: &Connection, rpc: Rpc) -> usize {
    let max_bytes = connection.node().config.max_request_bytes + MESSAGE_OVERHEAD_BYTES;
    match (rpc, connection.tenant.limit(TenantLimit::KeyBytes)) {
        // The request has all users and roles, but only the changes enter the log.
        (Rpc::AccessApply, _) => 3 * max_bytes,
        (Rpc::LeaseKeepAlive, _) => SMALL_MESSAGE_BYTES,
        (Rpc::Reflection | Rpc::ReflectionAlpha, _) => reflection::REQUEST_BYTES_MAX,
        (Rpc::Watch, Some(key)) => {
            max_bytes.min(2 * key.min(max_bytes as u64) as usize + SMALL_MESSAGE_BYTES)
        }
        _ => max_bytes,
    }
}

/// Counts a new call, and checks that this member is ready and serves the tenant.
pub(crate) fn admit(
    connection: &Connection,
    rpc: Rpc,
    headers: &http::HeaderMap,
) -> Result<(), Status> {
    let (node, version) = (connection.node(), headers.get(&API_VERSION));
    connection
        .metrics
        .calls
        .count_api_version(rpc, version.map(http::HeaderValue::as_bytes));
    if version.is_some_and(|version| version.to_str().is_err()) {
        return Err(Status::invalid_argument(
            "etcdserver: invalid client api version",
        ));
    }
    if !node.lifecycle.is_ready() {
        let reason = not_ready_reason(node);
        return Err(Status::unavailable(format!(
            "etcdserver: not ready: {reason}"
        )));
    }
    // Check this before authentication: during a move, the target gets the tenant's users last.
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
    call: GrpcCall<'_>,
) -> Result<PendingResponse, Status> {
    admit(connection, rpc, &call.metadata)?;
    let request_memory = Arc::new(call.request_memory);
    let is_stream = rpc.row().streaming == Streaming::BidiStream;
    let body = CountedBody::new(call.body, request_memory.clone(), is_stream);
    let metadata = MetadataMap::from_headers(call.metadata);
    let request = Request::from_parts(metadata, Extensions::new(), body);
    Ok(serve(
        connection,
        rpc,
        CallInput::Grpc(request),
        request_memory,
    ))
}

/// Handles an admitted call from gRPC, the JSON gateway or the v2 API. `request_memory` counts the
/// memory of its request. The response is in gRPC's format.
#[expect(clippy::too_many_lines, reason = "a line for each RPC")]
pub(crate) fn serve(
    connection: &Arc<Connection>,
    rpc: Rpc,
    request: CallInput,
    request_memory: Arc<CountedRequest>,
) -> PendingResponse {
    let connection = connection.clone();
    let is_traced = connection.node().traces.is_some();
    let memory = connection.memory.clone();
    let max_bytes = message_bytes_max(&connection, rpc);
    /// Continues with a valid request, once the connection may build another response.
    macro_rules! respond {
        ($request:ident => $response:expr) => {{
            if !memory.has_room(ResponseSize::Ordinary) {
                memory.wait_for_room(ResponseSize::Ordinary).await;
            }
            match $request {
                Ok($request) => $response,
                Err(status) => Err(status),
            }
        }};
    }
    /// Runs the steps of a unary [`Call`]. `$error` changes its error after that has been recorded.
    macro_rules! unary {
        ($service:ident::$handler:ident $(, $error:ident)?) => {
            Box::pin(Timeline::start(is_traced).scope(async move {
                let request = receive(pin!(read_unary(request, max_bytes))).await;
                let request = request.and_then(|it| decode_counted(it, &request_memory));
                let response = respond!(request => {
                    let service = $service::new(&connection);
                    let (call, wire) = Call::begin(&connection, rpc, request).await;
                    // Pinned here, so that `run` does not copy it.
                    let response = call.run(pin!(service.$handler(&call, wire))).await;
                    response.map(EncodedResponse::from)$(.map_err($error))?
                });
                ResponseBody::unary(memory, request_memory, response)
            }))
        };
    }
    /// Begins the [`Call`] of a stream, and lets its handler open it.
    macro_rules! open {
        ($request:ident, $service:ident::$handler:ident) => {{
            let (call, input) = Call::begin_stream(&connection, rpc, $request).await;
            $service::new(&connection).$handler(&call, input).await
        }};
    }
    macro_rules! server_stream {
        ($service:ident::$handler:ident) => {
            server_stream!(decoded => open!(decoded, $service::$handler))
        };
        ($request:ident => $responses:expr) => {
            Box::pin(async move {
                let encoded = read_unary(request, max_bytes).await;
                let length = encoded.as_ref().map_or(0, |it| it.get_ref().len());
                let $request = encoded.and_then(|it| decode_counted(it, &request_memory));
                let responses = respond!($request => $responses)
                    .map(|all| keep_request_counted(all, request_memory.split_off(length)));
                drop(request_memory);
                ResponseBody::stream(memory, responses.map(message_stream))
            })
        };
    }
    match rpc {
        Rpc::Range => unary!(KvService::range),
        Rpc::Put => unary!(KvService::put),
        Rpc::DeleteRange => unary!(KvService::delete_range),
        // A long transaction is decoded off the runtime, so its handler begins the call.
        Rpc::Txn => Box::pin(Timeline::start(is_traced).scope(async move {
            let request = receive(pin!(read_unary(request, max_bytes))).await;
            let response =
                respond!(request => KvService::new(&connection).encoded_txn(request).await);
            ResponseBody::unary(memory, request_memory, response)
        })),
        Rpc::Compact => unary!(KvService::compact),
        Rpc::LeaseGrant => unary!(LeaseService::grant),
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
        Rpc::Authenticate => unary!(AuthService::authenticate, make_retryable),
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
        Rpc::TenantCertificates => unary!(TenantsService::tenant_certificates),
        Rpc::TenantGetOwn => unary!(TenantsService::tenant_get_own),
        Rpc::TenantSetOptionalCertificates => {
            unary!(TenantsService::tenant_set_optional_certificates)
        }
        Rpc::TenantSetClientCas => unary!(TenantsService::tenant_set_client_cas),
        Rpc::AccessExport => unary!(AccessService::export),
        Rpc::AccessApply => unary!(AccessService::apply),
        Rpc::Revoke => unary!(AccessService::revoke),
        Rpc::Unrevoke => unary!(AccessService::unrevoke),
        Rpc::ListRevocations => unary!(AccessService::list_revocations),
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
        Rpc::Lock => unary!(LockService::lock, with_etcd_code),
        Rpc::Unlock => unary!(LockService::unlock, with_etcd_code),
        Rpc::Campaign => unary!(ElectionService::campaign, with_etcd_code),
        Rpc::Proclaim => unary!(ElectionService::proclaim, with_etcd_code),
        Rpc::Leader => unary!(ElectionService::leader, with_etcd_code),
        Rpc::Resign => unary!(ElectionService::resign, with_etcd_code),
        Rpc::Observe => server_stream!(ElectionService::observe),
        Rpc::RangeStream => server_stream!(KvService::range_stream),
        Rpc::Snapshot => server_stream!(MaintenanceService::snapshot),
        Rpc::TenantAudit => server_stream!(TenantsService::tenant_audit),
        // Health checks are no calls: they have no caller, audit record or metric.
        Rpc::HealthCheck => Box::pin(async move {
            let request = read_unary(request, max_bytes).await;
            let request = request.and_then(|it| decode_counted(it, &request_memory));
            let response =
                respond!(request => HealthService::new(&connection).health_check(request));
            ResponseBody::unary(memory, request_memory, response)
        }),
        Rpc::HealthWatch => {
            server_stream!(request => HealthService::new(&connection).health_watch(request))
        }
        Rpc::LeaseKeepAlive => Box::pin(async move {
            let responses = match read_stream(request, &request_memory, max_bytes) {
                Ok(request) => open!(request, LeaseService::lease_keep_alive),
                Err(status) => Err(status),
            };
            ResponseBody::stream(memory, responses.map(message_stream)).map(ResponseBody::urgent)
        }),
        Rpc::Reflection | Rpc::ReflectionAlpha => Box::pin(async move {
            let responses = match read_stream(request, &request_memory, max_bytes) {
                Ok(request) => {
                    let (call, requests) = Call::begin_stream(&connection, rpc, request).await;
                    reflection::open(&connection, &call, requests).await
                }
                Err(status) => Err(status),
            };
            ResponseBody::stream(memory, responses.map(message_stream))
        }),
        Rpc::Watch => Box::pin(async move {
            let request = read_stream(request, &request_memory, max_bytes);
            let responses = respond!(request => open!(request, WatchService::watch));
            let body = responses.map(|responses| {
                message_stream_in_parts(responses, |response: WatchResponse, _, buffer, parts| {
                    response.encode_parts(buffer, parts);
                })
            });
            ResponseBody::stream(memory, body)
        }),
    }
}
