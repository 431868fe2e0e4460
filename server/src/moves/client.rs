//! The source's connection to the leader of the target.

use super::level::{check_levels, check_request};
use holdfast_certs::{PeerConnector, PeerTls, Target};
use holdfast_node::Node;
use holdfast_proto::fleet::fleet_client::FleetClient;
use holdfast_proto::fleet::{CopyState, TransferRequest, TransferResponse};
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A step has no deadline, because a checksum takes as long as the tenant is large. Pings find a
/// lost target instead.
const PING_INTERVAL: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a call tries further members. A load balancer leads to the leader only by chance.
const SEARCH_TIME: Duration = Duration::from_secs(2);
const SEARCH_PAUSE: Duration = Duration::from_millis(50);
const NO_FLEET: &str =
    "this member cannot move tenants: start all members with --listen-fleet-url and its TLS files";

pub(super) struct Client {
    tls: Option<Arc<PeerTls>>,
    /// The first one is in use.
    urls: Vec<String>,
    connection: Option<(PeerConnector, FleetClient<Channel>)>,
    /// The format level in the target's last response. It never falls.
    target_level: u32,
}

impl Client {
    pub(super) fn new(node: &Node, urls: &[String]) -> Client {
        Client {
            tls: node.fleet_tls.clone(),
            urls: urls.to_vec(),
            connection: None,
            target_level: 0,
        }
    }

    /// Sends a request to the target's leader, if that can read it.
    pub(super) async fn call(
        &mut self,
        request: &TransferRequest,
    ) -> Result<TransferResponse, Status> {
        if check_request(request, self.target_level).is_err() {
            // The target's level is unknown yet, or may have risen since its last response.
            let report = TransferRequest {
                step: None,
                ..request.clone()
            };
            let copy = self.call_leader(&report).await?;
            if copy.state() == CopyState::Open {
                // It would skip the step, and the source must not abort.
                return Ok(copy);
            }
            check_request(request, self.target_level)?;
        }
        self.call_leader(request).await
    }

    async fn call_leader(&mut self, request: &TransferRequest) -> Result<TransferResponse, Status> {
        let begun = Instant::now();
        let mut untried = self.urls.len();
        while let (Some(url), Some(_)) = (self.urls.first().cloned(), &self.tls) {
            let error = match self.call_member(&url, request).await {
                Ok(response) => {
                    self.target_level = response.level;
                    return Ok(response);
                }
                Err(error) if error.code() == Code::FailedPrecondition => {
                    return Err(Status::failed_precondition(format!(
                        "the target refuses: {}",
                        error.message()
                    )));
                }
                Err(error) => error,
            };
            self.connection = None;
            self.urls.rotate_left(1);
            untried = untried.saturating_sub(1);
            if untried == 0 && begun.elapsed() > SEARCH_TIME {
                let cause = std::iter::successors(error.source(), |&cause| cause.source()).last();
                let cause = cause.map_or_else(|| error.message().to_owned(), ToString::to_string);
                return Err(Status::unavailable(format!(
                    "cannot reach the target's leader at {url}: {cause}"
                )));
            }
            tokio::time::sleep(SEARCH_PAUSE).await;
        }
        Err(Status::unavailable(NO_FLEET))
    }

    async fn call_member(
        &mut self,
        url: &str,
        request: &TransferRequest,
    ) -> Result<TransferResponse, Status> {
        self.connection
            .take_if(|(connector, _)| connector.still_valid(SystemTime::now()).is_err());
        let target = Target::parse(url, true).ok().filter(Target::is_tls);
        let target = target.ok_or_else(|| Status::invalid_argument("the URL is invalid"))?;
        let (_, client) = self.connection.get_or_insert_with(|| {
            let endpoint = Endpoint::from(target.dial_uri())
                .connect_timeout(CONNECT_TIMEOUT)
                .http2_keep_alive_interval(PING_INTERVAL)
                .keep_alive_timeout(PING_TIMEOUT);
            let connector = PeerConnector::new(self.tls.clone(), target);
            (
                connector.clone(),
                FleetClient::new(endpoint.connect_with_connector_lazy(connector)),
            )
        });
        Ok(client.transfer(request.clone()).await?.into_inner())
    }
}

/// Checks that the URLs lead to another cluster that can read this one's formats, and that both
/// trust each other. Returns its id.
pub(crate) async fn check_target(node: &Node, urls: &[String]) -> Result<u64, Status> {
    if node.fleet_tls.is_none() {
        return Err(Status::failed_precondition(NO_FLEET));
    }
    let request = TransferRequest {
        tenant_uid: vec![0; 16].into(),
        move_id: vec![0; 16].into(),
        cluster_id: 0,
        level: node.state.tenants.members().level(),
        step: None,
    };
    let target = Client::new(node, urls).call(&request).await?;
    check_levels(request.level, target.level)?;
    match target.cluster_id {
        id if id == node.identity.cluster => Err(Status::failed_precondition(
            "the target is the cluster that has the tenant",
        )),
        id => Ok(id),
    }
}
