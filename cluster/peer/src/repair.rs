//! Makes the calls with which members repair or reset a tenant. A copy has a separate connection,
//! as a snapshot has.

use super::bounds::{HELLO_BYTES_MAX, HELLO_DEADLINE, PIECE_BYTES_MAX, PIECES_AHEAD};
use super::call_error::CallError;
use super::frames::unary_body;
use super::net::PeerNet;
use super::shared::Shared;
use super::snapshot::{self, ReadEnd};
use bytes::Bytes;
use holdfast_proto::peer as pb;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// The snapshot of one tenant while it arrives. Dropping it ends the transfer.
pub struct TenantCopy {
    /// `None` marks the end.
    pieces: mpsc::Receiver<Option<Bytes>>,
    transfer: Option<JoinHandle<Result<(), CallError>>>,
    runtime: Handle,
}

impl TenantCopy {
    /// Blocks until the next piece has arrived; `None` after the last.
    ///
    /// # Errors
    /// The member has refused the call, or the transfer has failed or stalled.
    pub fn next_piece(&mut self) -> Result<Option<Bytes>, CallError> {
        self.pieces.blocking_recv().ok_or_else(|| {
            match self.transfer.take().map(|task| self.runtime.block_on(task)) {
                Some(Ok(Err(error))) => error,
                _ => CallError::Unreachable("the transfer has ended".to_owned()),
            }
        })
    }
}

async fn fetch(
    shared: Arc<Shared>,
    from: u64,
    request: pb::CopyTenantRequest,
    pieces: mpsc::Sender<Option<Bytes>>,
) -> Result<(), CallError> {
    let (Some(link), Ok(handler)) = (shared.link(from), shared.handler()) else {
        return Err(CallError::Unreachable(
            "it is not a member of the cluster".to_owned(),
        ));
    };
    let mut connection = snapshot::connect_proven(&shared, &**handler, &link).await?;
    let call = connection.requests.begin(
        "CopyTenant",
        unary_body(&request),
        PIECE_BYTES_MAX + HELLO_BYTES_MAX,
    );
    let mut frames = tokio::time::timeout(HELLO_DEADLINE, call)
        .await
        .map_err(|_| CallError::Deadline)??;
    tokio::select! {
        read = snapshot::read(&mut frames, &pieces) => match read {
            Ok(()) | Err(ReadEnd::Refused) => Ok(()),
            Err(ReadEnd::Broken(status)) => Err(CallError::Status(status)),
        },
        reason = connection.peer_identity.clone().wait_until_invalid() => {
            Err(CallError::Unreachable(format!("certificate: {reason}")))
        }
    }
}

impl PeerNet {
    /// Asks a member for the tenants that are damaged or in quarantine there.
    ///
    /// # Errors
    /// No response within `deadline`, or an error response.
    pub async fn quarantines(
        &self,
        to: u64,
        deadline: Duration,
    ) -> Result<pb::QuarantinesResponse, CallError> {
        let hello = Some(self.shared.me.hello(to));
        let request = pb::QuarantinesRequest { hello };
        self.call(to, "Quarantines", &request, deadline).await
    }

    /// Tells a member to repair a tenant, whose hash differs from that of `majority`.
    ///
    /// # Errors
    /// No response within `deadline`, or the member will not repair it.
    pub async fn report_divergence(
        &self,
        to: u64,
        tenant: u32,
        deadline: Duration,
    ) -> Result<(), CallError> {
        let hello = Some(self.shared.me.hello(to));
        let message = pb::DivergenceRequest { hello, tenant };
        let pb::DivergenceResponse {} = self
            .call(to, "ReportDivergence", &message, deadline)
            .await?;
        Ok(())
    }

    /// Asks a member for a page of a tenant's revocations, after the first `skip`.
    ///
    /// # Errors
    /// No response within `deadline`, or an error response.
    pub async fn revocations(
        &self,
        to: u64,
        tenant: u32,
        skip: u32,
        deadline: Duration,
    ) -> Result<pb::RevocationsResponse, CallError> {
        let hello = Some(self.shared.me.hello(to));
        let request = pb::RevocationsRequest {
            hello,
            tenant,
            skip,
        };
        self.call(to, "Revocations", &request, deadline).await
    }

    /// Begins to fetch a member's copy of a tenant: see [`crate::PeerHandler::copy_tenant`].
    pub fn copy_tenant(&self, from: u64, tenant: u32, min_index: u64) -> TenantCopy {
        let hello = Some(self.shared.me.hello(from));
        let request = pb::CopyTenantRequest {
            hello,
            tenant,
            min_index,
        };
        let (sender, pieces) = mpsc::channel(PIECES_AHEAD);
        TenantCopy {
            pieces,
            transfer: Some(
                self.runtime
                    .spawn(fetch(self.shared.clone(), from, request, sender)),
            ),
            runtime: self.runtime.clone(),
        }
    }
}
