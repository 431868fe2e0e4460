//! gRPC reflection for the users of a tenant.

use super::{create, tenants};
use holdfast_harness::security::{Site, audit::AuditFile};
use holdfast_harness::{Raw, all_methods, denied_or_bad_token, holdfast_only, soon};
use holdfast_proto::admin::TenantUpdateRequest;
use holdfast_proto::reflection::{
    ServerReflectionRequest, ServerReflectionResponse,
    server_reflection_client::ServerReflectionClient, server_reflection_request::MessageRequest,
    server_reflection_response::MessageResponse,
};
use prost::Message;
use prost_types::FileDescriptorProto;
use std::collections::BTreeSet;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status, Streaming};

struct Reflection {
    requests: mpsc::UnboundedSender<ServerReflectionRequest>,
    responses: Streaming<ServerReflectionResponse>,
}

impl Reflection {
    /// Opens a stream, and lists the services.
    async fn open(raw: &Raw) -> Result<(Self, MessageResponse), Status> {
        let (requests, sent) = mpsc::unbounded_channel();
        requests.send(list_services()).unwrap();
        let mut client = ServerReflectionClient::new(raw.carrier.clone());
        let opened = client.server_reflection_info(UnboundedReceiverStream::new(sent));
        let responses = soon("a stream", opened).await?.into_inner();
        let mut stream = Self {
            requests,
            responses,
        };
        let services = stream.response().await?;
        Ok((stream, services))
    }

    async fn response(&mut self) -> Result<MessageResponse, Status> {
        let response = soon("a response", self.responses.message()).await?;
        Ok(response.unwrap().message_response.unwrap())
    }

    async fn find(&mut self, symbol: &str) -> Result<MessageResponse, Status> {
        let wanted = MessageRequest::FileContainingSymbol(symbol.to_owned());
        self.requests.send(request(wanted)).unwrap();
        self.response().await
    }
}

fn request(wanted: MessageRequest) -> ServerReflectionRequest {
    ServerReflectionRequest {
        host: String::new(),
        message_request: Some(wanted),
    }
}

fn list_services() -> ServerReflectionRequest {
    request(MessageRequest::ListServices(String::new()))
}

#[tokio::test]
async fn reflection_describes_exactly_the_served_methods_in_both_versions() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let owner = create(&server.root().await, "a").await;
    let root = owner.raw(&server, "root").await;
    let (mut stream, services) = Reflection::open(&root).await.unwrap();

    let alpha = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo";
    let response = root.call_by_path(alpha, list_services().encode_to_vec().into());
    let response = ServerReflectionResponse::decode(response.await.unwrap().unwrap()).unwrap();
    assert_eq!(response.message_response.unwrap(), services);

    let Ok(MessageResponse::ErrorResponse(error)) = stream.find("unknown").await else {
        panic!("an unknown name must not end the stream");
    };
    assert_eq!(error.error_code, Code::NotFound as i32);

    let MessageResponse::ListServicesResponse(services) = services else {
        panic!("not a list of services");
    };
    let mut methods = BTreeSet::new();
    for name in services.service.iter().map(|service| &service.name) {
        let Ok(MessageResponse::FileDescriptorResponse(files)) = stream.find(name).await else {
            panic!("no file has {name}");
        };
        let file = FileDescriptorProto::decode(&files.file_descriptor_proto[0][..]).unwrap();
        let service = file.service.iter().find(|it| name.ends_with(it.name()));
        for method in &service.unwrap().method {
            methods.insert(format!("/{name}/{}", method.name()));
        }
    }
    assert_eq!(methods, BTreeSet::from_iter(all_methods()));
}

#[tokio::test]
async fn a_reflection_stream_is_audited_and_ends_with_its_user() {
    holdfast_only!();
    let site = Site::new();
    let file = AuditFile(site.path("audit.log"));
    let server = site.strict(&[&file.flag()]);
    let owner = create(&server.root().await, "a").await;
    let root = owner.raw(&server, "root").await;
    root.user_add_without_password("u").await.unwrap();
    let user = owner.raw(&server, "u").await;
    let (mut stream, _) = Reflection::open(&user).await.unwrap();
    file.end_of("ServerReflection/ServerReflectionInfo", "u")
        .await;
    root.user_delete("u").await.unwrap();
    denied_or_bad_token(stream.response().await);
}

#[tokio::test]
async fn reflection_streams_and_their_requests_are_limited() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let root = create(&admin, "a").await.raw(&server, "root").await;
    let update = TenantUpdateRequest {
        name: "a".to_owned(),
        limits: [("streams".to_owned(), 1)].into(),
        ..Default::default()
    };
    tenants(&admin).tenant_update(update).await.unwrap();
    let (mut stream, _) = Reflection::open(&root).await.unwrap();
    let second = Reflection::open(&root).await.map(drop);
    assert_eq!(second.unwrap_err().code(), Code::ResourceExhausted);
    let long = stream.find(&"x".repeat(2_000)).await;
    assert_eq!(long.unwrap_err().code(), Code::ResourceExhausted);
}
