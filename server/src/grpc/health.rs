//! The gRPC health protocol. It knows only the empty service name, which stands for the whole
//! server.

use crate::calls::connection::Connection;
use crate::calls::stream::ResponseStream;
use holdfast_api::grpc::status;
use holdfast_connections::connection_memory::{ConnectionMemory, over_share};
use holdfast_connections::response_body::EncodedResponse;
use holdfast_node::Node;
use holdfast_node::admission::tenant_traffic::TenantTraffic;
use holdfast_proto::TENANT_HEALTH_HEADER;
use holdfast_proto::health::health_check_response::ServingStatus;
use holdfast_proto::health::{HealthCheckRequest, HealthCheckResponse};
use holdfast_runtime::shares::Resource;
use holdfast_state::Tenant;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Status};

/// How often the health is checked for a watch.
const HEALTH_POLL_INTERVAL: Duration = Duration::from_secs(1);

fn health_response(serving: bool) -> HealthCheckResponse {
    let status = if serving {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    };
    HealthCheckResponse {
        status: status as i32,
    }
}

/// The handlers of `grpc.health.v1.Health`.
pub(crate) struct HealthService<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    memory: &'a Arc<ConnectionMemory>,
    traffic: &'a Arc<TenantTraffic>,
    node: &'a Node,
}

impl<'a> HealthService<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        HealthService {
            connection,
            tenant: &connection.tenant,
            memory: &connection.memory,
            traffic: &connection.traffic,
            node: connection.node(),
        }
    }

    /// `false` during shutdown, while this member is too sick for clients, and while its disk is
    /// full but other members could serve.
    fn is_serving(&self) -> bool {
        let node = self.node;
        let is_full = node.raft.status.disk_full() || node.store.is_exhausted();
        let should_be_avoided = is_full && node.state.tenants.members().len() > 1;
        !*node.lifecycle.shutdown.borrow() && !should_be_avoided && !node.refuses_clients()
    }

    /// Learners reject health checks, so that load balancers send them no clients.
    fn check_member(&self) -> Result<(), Status> {
        if self.node.is_learner() {
            return Err(status::not_for_learners());
        }
        Ok(())
    }

    pub(crate) fn health_check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<EncodedResponse<HealthCheckResponse>, Status> {
        self.check_member()?;
        if !request.get_ref().service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        let is_quarantined = request.metadata().contains_key(TENANT_HEALTH_HEADER)
            && self.tenant.quarantine.is_active();
        Ok(EncodedResponse::new(health_response(
            self.is_serving() && !is_quarantined,
        )))
    }

    pub(crate) fn health_watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<ResponseStream<HealthCheckResponse>, Status> {
        self.check_member()?;
        // The stream counts for the account, and for the tenant if the client has its certificate.
        let open = self
            .connection
            .is_of_tenant
            .then(|| self.traffic.open_stream());
        if open.is_some() {
            let checked = self.traffic.check_streams(self.tenant);
            checked.map_err(|refusal| status::refused(&refusal))?;
        }
        let charge = self.memory.account().try_take(Resource::Streams, 1);
        let open = (open, charge.map_err(over_share)?);
        if !request.get_ref().service.is_empty() {
            let unknown = HealthCheckResponse {
                status: ServingStatus::ServiceUnknown as i32,
            };
            let stream =
                futures::stream::unfold((Some(unknown), open), |(first, open)| async move {
                    match first {
                        Some(first) => Some((Ok(first), (None, open))),
                        // The protocol keeps the stream open in case the service is added later,
                        // which never happens here.
                        None => futures::future::pending().await,
                    }
                });
            return Ok(Box::pin(stream));
        }
        let connection = self.connection.clone();
        let shutdown = self.node.lifecycle.shutdown.subscribe();
        let stream = futures::stream::unfold((shutdown, None), move |(mut shutdown, last_sent)| {
            let _counted = &open;
            let connection = connection.clone();
            async move {
                loop {
                    let serving = HealthService::new(&connection).is_serving();
                    if last_sent != Some(serving) {
                        return Some((Ok(health_response(serving)), (shutdown, Some(serving))));
                    }
                    tokio::select! {
                        stopping = shutdown.changed() => stopping.ok()?,
                        () = tokio::time::sleep(HEALTH_POLL_INTERVAL) => {}
                    }
                }
            }
        });
        Ok(Box::pin(stream))
    }
}
