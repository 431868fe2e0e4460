//! The source's connection to the leader of the target.

use holdfast_certs::{PeerConnector, PeerTls, Target};
use holdfast_moves::MoveError;
use holdfast_node::Node;
use holdfast_proto::fleet::fleet_client::FleetClient;
use holdfast_proto::fleet::{TransferRequest, TransferResponse};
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

pub(crate) struct Client {
    tls: Option<Arc<PeerTls>>,
    /// The first one is in use.
    urls: Vec<String>,
    connection: Option<(PeerConnector, FleetClient<Channel>)>,
}

impl Client {
    pub(crate) fn new(node: &Node, urls: &[String]) -> Client {
        Client {
            tls: node.fleet_tls.clone(),
            urls: urls.to_vec(),
            connection: None,
        }
    }

    /// Checks that this member can reach other clusters.
    pub(crate) fn check_settings(&self) -> Result<(), MoveError> {
        self.tls
            .as_ref()
            .map(drop)
            .ok_or_else(|| MoveError::Refused(NO_FLEET.to_owned()))
    }

    /// Sends a request to the target's leader.
    pub(crate) async fn call(
        &mut self,
        request: &TransferRequest,
    ) -> Result<TransferResponse, MoveError> {
        let begun = Instant::now();
        let mut untried = self.urls.len();
        while let (Some(url), Some(_)) = (self.urls.first().cloned(), &self.tls) {
            let error = match self.call_member(&url, request).await {
                Ok(response) => return Ok(response),
                Err(error) if error.code() == Code::FailedPrecondition => {
                    return Err(MoveError::Refused(format!(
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
                return Err(MoveError::Unavailable(format!(
                    "cannot reach the target's leader at {url}: {cause}"
                )));
            }
            tokio::time::sleep(SEARCH_PAUSE).await;
        }
        Err(MoveError::Unavailable(NO_FLEET.to_owned()))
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

/// The form of an error on the wire.
pub(crate) fn status(error: MoveError) -> Status {
    match error {
        MoveError::Refused(text) => Status::failed_precondition(text),
        MoveError::Unavailable(text) => Status::unavailable(text),
    }
}
