//! The listener for other clusters. Only certificates of `--fleet-trusted-ca-file` get a
//! connection.

use super::leader::MoveContext;
use holdfast_certs::{CertificateIdentity, PeerTls, ServerStream};
use holdfast_consensus::ENTRY_BYTES_MAX;
use holdfast_node::cluster::fleet_client::status;
use holdfast_proto::fleet::fleet_server::{Fleet, FleetServer};
use holdfast_proto::fleet::{TransferRequest, TransferResponse};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status};

/// Beyond this, the oldest handshake is dropped. So idle sockets cannot keep a cluster out.
pub(super) const HANDSHAKES_MAX: usize = 64;
/// Connections of trusted clusters: one for each move.
pub(super) const CONNECTIONS_MAX: usize = 64;
/// The pause after each accepted socket limits the CPU time that unauthenticated clients get.
const ACCEPT_PAUSE: Duration = Duration::from_millis(5);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a connection is pinged, and its certificate is checked again.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn serve(socket: TcpListener, tls: Arc<PeerTls>, context: Arc<MoveContext>) {
    let service =
        FleetServer::new(FleetService(context)).max_decoding_message_size(ENTRY_BYTES_MAX);
    let connection_slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut handshakes = VecDeque::<JoinHandle<()>>::new();
    loop {
        sleep(ACCEPT_PAUSE).await;
        let Ok((stream, source)) = socket.accept().await else {
            continue;
        };
        handshakes.retain(|task| !task.is_finished());
        if handshakes.len() == HANDSHAKES_MAX
            && let Some(oldest) = handshakes.pop_front()
        {
            oldest.abort();
        }
        let (tls, service, connection_slots) =
            (tls.clone(), service.clone(), connection_slots.clone());
        handshakes.push_back(tokio::spawn(async move {
            let _ = stream.set_nodelay(true);
            let handshake = timeout(
                HANDSHAKE_TIMEOUT,
                holdfast_certs::accept(tls.listener(), stream),
            );
            match (handshake.await, connection_slots.try_acquire_owned()) {
                (Ok(Ok((stream, Some(peer)))), Ok(slot)) => {
                    tokio::spawn(async move {
                        serve_connection(stream, &peer, &tls, service).await;
                        drop(slot);
                    });
                }
                // The source reports the reason to its administrator.
                _ => tracing::debug!(%source, "refused a connection on the fleet listener"),
            }
        }));
    }
}

async fn serve_connection(
    stream: ServerStream<TcpStream>,
    peer: &CertificateIdentity,
    tls: &PeerTls,
    service: FleetServer<FleetService>,
) {
    let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(CHECK_INTERVAL)
        .max_concurrent_streams(1)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(service));
    let certificate_invalid = async {
        while tls.still_valid(peer, SystemTime::now()).is_ok() {
            sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = connection => {}
        () = certificate_invalid => {}
    }
}

/// The handler of `holdfast.fleet.v1.Fleet`.
struct FleetService(Arc<MoveContext>);

#[tonic::async_trait]
impl Fleet for FleetService {
    async fn transfer(
        &self,
        request: Request<TransferRequest>,
    ) -> Result<Response<TransferResponse>, Status> {
        let term = self.0.leading_term().ok_or_else(|| {
            Status::aborted("this member does not lead; the URLs must lead to all members")
        })?;
        let response = self.0.clone().run(term, |task| {
            holdfast_replica::moves::receive(task, request.into_inner())
        });
        response.await.flatten().map(Response::new).map_err(status)
    }
}
