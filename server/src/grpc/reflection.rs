//! gRPC reflection. Its versions v1 and v1alpha have the same messages, so one handler serves both.
//!
//! tonic-reflection gets each request as a call of its own. Given the client's stream, it would
//! buffer responses that no account is charged for, and end the stream at an unknown name.

use super::requirements::PolicyOnly;
use crate::calls::audit::CallAudit;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::stream::{
    ResponseStream, StreamEnd, StreamGuard, stream_end, wait_for_lost_access,
};
use crate::calls::tasks::boxed;
use futures::StreamExt;
use futures::future::BoxFuture;
use holdfast_api::grpc::status;
use holdfast_connections::connection_memory::CountedRequest;
use holdfast_connections::request_body::RequestStream;
use holdfast_login::Identified;
use holdfast_proto::reflection::server_reflection_client::ServerReflectionClient;
use holdfast_proto::reflection::server_reflection_response::MessageResponse;
use holdfast_proto::reflection::{
    ErrorResponse, ServerReflectionRequest, ServerReflectionResponse,
};
use holdfast_proto::{FILE_DESCRIPTOR_SET, SERVED_DESCRIPTOR_SETS};
use holdfast_runtime::shares::{Account, units};
use std::sync::{Arc, LazyLock};
use tonic::{Code, Status};
use tonic_reflection::server::Builder;
use tonic_reflection::server::v1::{ServerReflection, ServerReflectionServer};

/// A request has only a host name and the name of a symbol or file.
pub(super) const REQUEST_BYTES_MAX: usize = 1 << 10;

type ReflectionResult = Result<ServerReflectionResponse, Status>;

/// Hides the type of the library's server, which has no name.
trait Descriptors: Send + Sync {
    fn find(&self, request: ServerReflectionRequest) -> BoxFuture<'static, ReflectionResult>;
}

impl<T: ServerReflection> Descriptors for ServerReflectionServer<T> {
    fn find(&self, request: ServerReflectionRequest) -> BoxFuture<'static, ReflectionResult> {
        let mut client = ServerReflectionClient::new(self.clone());
        Box::pin(async move {
            let requests = tokio_stream::once(request);
            let mut responses = client.server_reflection_info(requests).await?.into_inner();
            let response = responses.message().await?;
            response.ok_or_else(|| Status::internal("etcdserver: reflection has no response"))
        })
    }
}

#[expect(
    clippy::expect_used,
    reason = "the input is a constant, which tests read"
)]
fn read_descriptors() -> Box<dyn Descriptors> {
    let mut builder = Builder::configure().include_reflection_service(false);
    for set in SERVED_DESCRIPTOR_SETS {
        builder = builder.register_encoded_file_descriptor_set(set);
    }
    Box::new(builder.build_v1().expect("the descriptors are valid"))
}

/// Answers one request. In this protocol, an error is a message, and the stream continues.
async fn describe(request: ServerReflectionRequest) -> ServerReflectionResponse {
    static DESCRIPTORS: LazyLock<Box<dyn Descriptors>> = LazyLock::new(read_descriptors);
    let found = DESCRIPTORS.find(request.clone());
    match found.await {
        Ok(response) => response,
        Err(status) => ServerReflectionResponse {
            valid_host: request.host.clone(),
            original_request: Some(request),
            message_response: Some(MessageResponse::ErrorResponse(ErrorResponse {
                error_code: status.code() as i32,
                error_message: status.message().to_owned(),
            })),
        },
    }
}

/// Handles `ServerReflectionInfo` of the version `rpc`.
pub(super) async fn open(
    connection: &Connection,
    call: &Call<'_>,
    requests: RequestStream<ServerReflectionRequest>,
) -> Result<ResponseStream<ServerReflectionResponse>, Status> {
    let opened = call.open(async {
        call.authorize(PolicyOnly).await?;
        call.identity().cloned()
    });
    let (identity, guard) = opened.await?;
    let stream = ReflectionStream {
        requests,
        account: call.account().clone(),
        end: stream_end(connection, call.wants_leader()),
        identity,
        guard,
    };
    let responses = futures::stream::try_unfold(stream, |mut stream| {
        boxed(async move {
            let response = stream.next_response().await;
            match &response {
                Ok(Some(_)) => {}
                Ok(None) => stream.guard.code = Code::Ok,
                Err(status) => stream.guard.code = status.code(),
            }
            response.map(|response| response.map(|response| (response, stream)))
        })
    });
    Ok(Box::pin(responses))
}

struct ReflectionStream {
    requests: RequestStream<ServerReflectionRequest>,
    account: Arc<Account>,
    end: StreamEnd,
    identity: Arc<Identified>,
    guard: StreamGuard,
}

impl ReflectionStream {
    /// Returns `None` when the client has no more requests.
    async fn next_response(&mut self) -> Result<Option<ServerReflectionResponse>, Status> {
        let (connection, rpc) = (&self.guard.connection, self.guard.rpc);
        let next = tokio::select! {
            biased;
            status = &mut self.end => return Err(status),
            denied = wait_for_lost_access(connection, &self.identity, &PolicyOnly) => {
                return Err(self.refuse(status::denied(denied)));
            }
            next = self.requests.next() => next,
        };
        let Some(request) = next.transpose()? else {
            return Ok(None);
        };
        connection.metrics.calls.count_received(rpc, 1);
        let _reserved = self.admit().map_err(|status| self.refuse(status))?;
        let response = describe(request).await;
        connection.metrics.calls.count_sent(rpc, 1);
        Ok(Some(response))
    }

    /// Charges for a request like for a call. Reserves memory for its response, which may wait in
    /// the library until the client has read earlier ones.
    fn admit(&self) -> Result<CountedRequest, Status> {
        let connection = &self.guard.connection;
        connection.check_units(&self.account)?;
        self.account.spend(units::REQUEST);
        if self.guard.open.is_some() {
            let checked = connection.traffic.check_rate(&connection.tenant);
            checked.map_err(|refusal| status::refused(&refusal))?;
        }
        let reserved = CountedRequest::new(connection.memory.clone());
        // A response has only one file, so this is an upper bound.
        reserved.add(FILE_DESCRIPTOR_SET.len())?;
        Ok(reserved)
    }

    fn refuse(&self, status: Status) -> Status {
        CallAudit::new(&self.guard.connection).record_refusal(
            self.guard.rpc,
            &self.identity,
            &status,
        );
        status
    }
}
