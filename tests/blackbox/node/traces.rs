//! OpenTelemetry traces, as a collector receives them.

use bytes::Bytes;
use holdfast_harness::security::{Dial, get as get_page, sample};
use holdfast_harness::wire::{get, put};
use holdfast_harness::{
    AuthServer, Kind, PATIENCE, Server, ServerOptions, eventually, holdfast_only, password_of,
};
use holdfast_proto::otlp::{ExportTraceServiceRequest, KeyValue, Span, any_value::Value};
use prost::Message;
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;

const TRACE_ID: u128 = 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736;
const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00000000000000a1-01";

/// Accepts exports, and answers each with the same trailers.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<ExportTraceServiceRequest>>>);

impl Collector {
    /// Returns the options of a server that exports to the collector.
    async fn start(trailers: &'static [(&str, &str)]) -> (Collector, ServerOptions) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let collector = Collector::default();
        let serving = collector.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let mut connection = h2::server::handshake(socket).await.unwrap();
                while let Some(Ok((request, respond))) = connection.accept().await {
                    tokio::spawn(serving.clone().export(request, respond, trailers));
                }
            }
        });
        let options = ServerOptions::platform()
            .idle_neighbour()
            .flag("--enable-distributed-tracing")
            .flag(format!("--distributed-tracing-address={address}"));
        (collector, options)
    }

    async fn export(
        self,
        mut request: http::Request<h2::RecvStream>,
        mut respond: h2::server::SendResponse<Bytes>,
        trailers: &'static [(&str, &str)],
    ) {
        let path = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
        assert_eq!(request.uri().path(), path);
        let (body, mut message) = (request.body_mut(), Vec::new());
        while let Some(Ok(data)) = body.data().await {
            body.flow_control().release_capacity(data.len()).unwrap();
            message.extend_from_slice(&data);
        }
        let export = ExportTraceServiceRequest::decode(&message[5..]).unwrap();
        self.0.lock().unwrap().push(export);
        let head = http::Response::builder().header("content-type", "application/grpc");
        if let Ok(mut stream) = respond.send_response(head.body(()).unwrap(), false) {
            let parse =
                |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
            let _ = stream.send_data(Bytes::from_static(&[0; 5]), false);
            let _ = stream.send_trailers(trailers.iter().map(parse).collect());
        }
    }

    fn spans(&self) -> Vec<Span> {
        let exports = self.0.lock().unwrap().clone();
        let resources = exports.into_iter().flat_map(|export| export.resource_spans);
        let scopes = resources.flat_map(|resource| resource.scope_spans);
        scopes.flat_map(|scope| scope.spans).collect()
    }

    async fn span(&self, name: &str) -> Span {
        let find = async || self.spans().into_iter().find(|span| span.name == name);
        eventually(PATIENCE, name, find).await
    }
}

const ACCEPTED: &[(&str, &str)] = &[("grpc-status", "0")];

fn attribute(attributes: &[KeyValue], key: &str) -> String {
    let found = attributes.iter().find(|pair| pair.key == key).unwrap();
    match found.value.clone().unwrap().value.unwrap() {
        Value::StringValue(text) => text,
        Value::IntValue(number) => number.to_string(),
    }
}

async fn counter(server: &Server, name: &str) -> f64 {
    let page = get_page(&Dial::plain(server.port()), "/metrics")
        .await
        .unwrap();
    sample(page.body(), name).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_continues_the_trace_of_its_client() {
    holdfast_only!();
    let (collector, options) = Collector::start(ACCEPTED).await;
    let auth_server =
        AuthServer::start_with(options.flag("--distributed-tracing-instance-id=n7")).await;
    let alice = auth_server
        .user("alice", &[(Kind::Readwrite, "/", "0")])
        .await;
    alice.range(get("/not-sampled")).await.unwrap();
    let token = alice
        .authenticate("alice", &password_of("alice"))
        .await
        .unwrap();
    let traced = alice.with_metadata(&[("traceparent", PARENT), ("token", &token)]);
    traced
        .put(put("/private-key", "private-value"))
        .await
        .unwrap();

    let call = collector.span("etcdserverpb.KV/Put").await;
    assert_eq!(call.parent_span_id[..], 0xa1_u64.to_be_bytes());
    assert_eq!(attribute(&call.attributes, "user.name"), "alice");
    assert_eq!(attribute(&call.attributes, "rpc.grpc.status_code"), "0");
    for phase in ["queue", "log_sync", "apply"] {
        let span = collector.span(phase).await;
        assert_eq!(span.parent_span_id, call.span_id);
        assert!(call.start_time_unix_nano <= span.start_time_unix_nano);
        assert!(span.end_time_unix_nano <= call.end_time_unix_nano);
    }
    let is_of_client = |span: &Span| span.trace_id[..] == TRACE_ID.to_be_bytes();
    assert!(collector.spans().iter().all(is_of_client));
    let export = collector.0.lock().unwrap()[0].clone();
    assert!(!format!("{export:?}").contains("private-"));
    let resource = export.resource_spans[0].resource.as_ref().unwrap();
    assert_eq!(attribute(&resource.attributes, "service.instance.id"), "n7");
}

#[tokio::test(flavor = "multi_thread")]
async fn sampled_requests_are_exported_before_the_server_stops() {
    holdfast_only!();
    let (collector, options) = Collector::start(ACCEPTED).await;
    let mut server =
        Server::start_with(options.flag("--distributed-tracing-sampling-rate=1000000"));
    server.raw().await.range(get("key")).await.unwrap();
    server.terminate();
    let call = collector.span("etcdserverpb.KV/Range").await;
    assert!(call.parent_span_id.is_empty());
    assert_eq!(collector.span("store").await.parent_span_id, call.span_id);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collector_that_refuses_with_invalid_details_does_no_harm() {
    holdfast_only!();
    let refusal = &[("grpc-status", "14"), ("grpc-status-details-bin", "!")];
    let (_collector, options) = Collector::start(refusal).await;
    let server = Server::start_with(options);
    let raw = server.raw().await.with_metadata(&[("traceparent", PARENT)]);
    raw.put(put("key", "value")).await.unwrap();
    eventually(PATIENCE, "the trace is dropped", async || {
        let dropped = counter(&server, "holdfast_traces_dropped_total").await;
        (dropped == 1.0 && server.log().contains("cannot export traces")).then_some(())
    })
    .await;
    raw.put(put("key", "value")).await.unwrap();
}

#[test]
fn profile_strict_sends_plaintext_to_another_machine_only_if_the_address_says_so() {
    holdfast_only!();
    let options = |address: &str| {
        let options = ServerOptions::new().flag("--enable-distributed-tracing");
        options.flag(format!("--distributed-tracing-address={address}"))
    };
    let strict = |address| {
        options(address)
            .flag("--profile=strict")
            .flag("--initial-auth=false")
    };
    let exit = Server::refusal(strict("192.0.2.1:4317"));
    assert!(exit.log.concat().contains("would send plaintext"));
    Server::start_with(strict("http://192.0.2.1:4317"));
    let like_etcd = options("192.0.2.1:4317").flag("--profile=etcd");
    Server::start_with(like_etcd.clone());
    let exit = Server::refusal(like_etcd.flag("--allow-plaintext=false"));
    assert!(exit.logged("would send plaintext"), "{exit:#?}");
}
