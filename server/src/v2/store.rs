//! The store behind the v2 API: calls the gRPC handlers, and decodes their responses.

use crate::calls::connection::Connection;
use crate::grpc::dispatch;
use bytes::{Buf, Bytes};
use futures::{StreamExt, stream};
use holdfast_api::grpc::status;
use holdfast_api::v2::{Store, WatchStream};
use holdfast_connections::connection_memory::{ConnectionMemory, CountedRequest, header_bytes};
use holdfast_connections::request_body::CallInput;
use holdfast_connections::response_body::ResponseBody;
use holdfast_proto::{Rpc, etcdserverpb as pb};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use http_body_util::BodyExt;
use prost::Message;
use std::sync::Arc;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};

/// A flag and the length precede each gRPC message.
const PREFIX_BYTES: usize = 5;
/// The memory of a translated event besides its key and values, until the next response is read.
const EVENT_BYTES: usize = 512;

/// Calls the gRPC handlers of a connection with the credentials of one v2 request.
pub(super) struct GrpcHandlers {
    pub(super) connection: Arc<Connection>,
    /// The headers for the handlers.
    pub(super) metadata: HeaderMap,
    /// Counts the v2 request, and the listing that it builds.
    request_memory: Arc<CountedRequest>,
}

impl GrpcHandlers {
    pub(super) fn new(
        connection: Arc<Connection>,
        request_memory: Arc<CountedRequest>,
    ) -> GrpcHandlers {
        GrpcHandlers {
            connection,
            metadata: HeaderMap::new(),
            request_memory,
        }
    }

    pub(super) fn set_token(&mut self, token: Option<HeaderValue>) {
        self.metadata.clear();
        self.metadata
            .extend(token.map(|token| (AUTHORIZATION, token)));
    }

    async fn call(&self, rpc: Rpc, request: impl Message) -> Result<ResponseReader, Status> {
        let connection = &self.connection;
        dispatch::admit(connection, rpc, &self.metadata)?;
        let length = request.encoded_len();
        if length > dispatch::message_bytes_max(connection, rpc) {
            return Err(status::too_large());
        }
        let bytes = header_bytes(&self.metadata) + length;
        let request_memory = Arc::new(CountedRequest::for_call(&connection.memory, bytes)?);
        let message = Bytes::from(request.encode_to_vec());
        drop(request);
        let metadata = MetadataMap::from_headers(self.metadata.clone());
        let input = match rpc {
            Rpc::Watch => {
                let messages = stream::iter([Ok(message)]).boxed();
                CallInput::Stream(Request::from_parts(metadata, Extensions::new(), messages))
            }
            _ => CallInput::Message(Request::from_parts(metadata, Extensions::new(), message)),
        };
        let mut response = dispatch::serve(connection, rpc, input, request_memory).await;
        // Unlike the headers, this status still has its typed cause, which the translation needs.
        match response.extensions_mut().remove::<Status>() {
            Some(refusal) => Err(refusal),
            None => Ok(ResponseReader {
                body: response.into_body(),
                rest: Bytes::new(),
                memory: connection.memory.clone(),
            }),
        }
    }

    pub(super) async fn unary<M: Message + Default>(
        &self,
        rpc: Rpc,
        request: impl Message,
    ) -> Result<M, Status> {
        self.call(rpc, request).await?.next().await
    }
}

impl Store for GrpcHandlers {
    fn cluster_id(&self) -> u64 {
        self.connection.node().identity.cluster
    }

    fn reserve(&self, bytes: usize) -> Result<(), Status> {
        self.request_memory.add(bytes)
    }

    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.unary(Rpc::Range, request).await
    }

    async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        self.unary(Rpc::Txn, request).await
    }

    async fn lease_grant(
        &self,
        request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, Status> {
        self.unary(Rpc::LeaseGrant, request).await
    }

    async fn lease_revoke(
        &self,
        request: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, Status> {
        self.unary(Rpc::LeaseRevoke, request).await
    }

    async fn watch(&self, request: pb::WatchRequest) -> Result<WatchStream, Status> {
        let responses = self.call(Rpc::Watch, request).await?;
        let next = |(mut responses, last): (ResponseReader, Option<CountedRequest>)| async move {
            drop(last);
            let response: pb::WatchResponse = responses.next().await?;
            let decoded = CountedRequest::new(responses.memory.clone());
            decoded.add(response.events.len() * EVENT_BYTES)?;
            Ok(Some((response, (responses, Some(decoded)))))
        };
        Ok(stream::try_unfold((responses, None), next).boxed())
    }

    async fn member_list(&self) -> Result<pb::MemberListResponse, Status> {
        self.unary(Rpc::MemberList, pb::MemberListRequest::default())
            .await
    }

    async fn status(&self) -> Result<pb::StatusResponse, Status> {
        self.unary(Rpc::Status, pb::StatusRequest::default()).await
    }
}

/// The messages in the body of a handler's response.
struct ResponseReader {
    body: ResponseBody,
    /// What is left of the body's last frame.
    rest: Bytes,
    memory: Arc<ConnectionMemory>,
}

/// Bytes that are counted until all slices of them are dropped.
pub(super) struct CountedBytes {
    pub(super) bytes: Bytes,
    pub(super) _counted: CountedRequest,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl ResponseReader {
    /// Decodes the next message. The end of the body is an error: a unary call has one message, and
    /// a watch has no end.
    async fn next<M: Message + Default>(&mut self) -> Result<M, Status> {
        let length = (&self.take(PREFIX_BYTES).await?[1..]).get_u32() as usize;
        let counted = CountedRequest::new(self.memory.clone());
        counted.add(length)?;
        let message = Bytes::from_owner(CountedBytes {
            bytes: self.take(length).await?.into(),
            _counted: counted,
        });
        M::decode(message).map_err(|error| Status::internal(error.to_string()))
    }

    async fn take(&mut self, length: usize) -> Result<Vec<u8>, Status> {
        let mut bytes = Vec::with_capacity(length);
        loop {
            let taken = self.rest.len().min(length - bytes.len());
            bytes.extend_from_slice(&self.rest.split_to(taken));
            if bytes.len() == length {
                return Ok(bytes);
            }
            // The frame counts as unsent until it is dropped, and may delay the next one.
            self.rest = Bytes::new();
            let ended = || Status::unavailable("the call has ended");
            let frame = self.body.frame().await.ok_or_else(ended)??;
            if let Some(status) = frame.trailers_ref().and_then(Status::from_header_map) {
                return Err(if status.code() == Code::Ok {
                    ended()
                } else {
                    status
                });
            }
            self.rest = frame.into_data().unwrap_or_default();
        }
    }
}
