//! The source's connection to the leader of the target.

use holdfast_certs::{PeerConnector, PeerTls, Target};
use holdfast_client::ChannelOptions;
use holdfast_proto::fleet::fleet_client::FleetClient;
use holdfast_proto::fleet::{TransferRequest, TransferResponse};
use holdfast_replica::moves::MoveError;
use holdfast_runtime::diagnostics::root_cause;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// A step has no deadline, because a checksum takes as long as the tenant is large. Pings find a
/// lost target instead.
const CHANNEL: ChannelOptions = ChannelOptions {
    connect_timeout: Duration::from_secs(3),
    ping_interval: Some(Duration::from_secs(2)),
    ping_timeout: Duration::from_secs(10),
    pings_while_idle: false,
};
/// How long a call tries further members. A load balancer leads to the leader only by chance.
const SEARCH_TIME: Duration = Duration::from_secs(2);
const SEARCH_PAUSE: Duration = Duration::from_millis(50);
const NO_FLEET: &str =
    "this member cannot move tenants: start all members with --listen-fleet-url and its TLS files";

/// A client of another cluster's fleet port, which tries the URLs in turn to find the leader.
pub struct FleetConnection {
    tls: Option<Arc<PeerTls>>,
    /// The first one is in use.
    urls: Vec<String>,
    connection: Option<(PeerConnector, FleetClient<Channel>)>,
}

impl FleetConnection {
    /// Connects with the first call. `tls` is `None` on a member without a fleet port.
    pub fn new(tls: Option<Arc<PeerTls>>, urls: &[String]) -> FleetConnection {
        FleetConnection {
            tls,
            urls: urls.to_vec(),
            connection: None,
        }
    }

    /// Checks that this member can reach other clusters.
    pub fn check_settings(&self) -> Result<(), MoveError> {
        self.tls
            .as_ref()
            .map(drop)
            .ok_or_else(|| MoveError::Refused(NO_FLEET.to_owned()))
    }

    /// Sends a request to the target's leader.
    pub async fn call(&mut self, request: &TransferRequest) -> Result<TransferResponse, MoveError> {
        let started_at = Instant::now();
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
            if untried == 0 && started_at.elapsed() > SEARCH_TIME {
                let cause = error.source().map(root_cause);
                let cause = cause.unwrap_or_else(|| error.message().to_owned());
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
        // Connect again if the target's certificate is no longer valid.
        self.connection
            .take_if(|(connector, _)| connector.still_valid(SystemTime::now()).is_err());
        let target = Target::parse(url, true).ok().filter(Target::is_tls);
        let target = target.ok_or_else(|| Status::invalid_argument("the URL is invalid"))?;
        let (_, client) = self.connection.get_or_insert_with(|| {
            let endpoint = CHANNEL.endpoint(&target);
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
pub fn status(error: MoveError) -> Status {
    match error {
        MoveError::Refused(text) => Status::failed_precondition(text),
        MoveError::Unavailable(text) => Status::unavailable(text),
    }
}

/// See [`holdfast_state::Move::id`].
pub fn new_move_id() -> u128 {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    u128::from(now.as_secs()) << 64
        | u128::from(now.subsec_nanos()) << 32
        | u128::from(rand::random::<u32>())
}
