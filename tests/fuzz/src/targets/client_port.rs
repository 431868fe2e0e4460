//! An HTTP/2 connection of the client port above its state machine: the driver with its tasks, the
//! gate for heads, and the tables by which the router finds a path. The handlers are stand-ins that
//! echo the body, or wait for ever. Input: steps of a client, see [`step`].
//!
//! * Only a POST with gRPC's content type becomes a gRPC call.
//! * The account is charged for every head that a handler keeps, and stays within its share.
//! * The output consists of whole frames.
//! * When the connection has ended, no handler and no charge remains.

use super::http2::wire::{self, END_HEADERS, END_STREAM, Frame, frame, put_integer};
use crate::input::Input;
use crate::seeds::short;
use futures::StreamExt;
use holdfast_api::{json, v2};
use holdfast_connections::connection_memory::{ConnectionMemory, CountedRequest, INCLUDED_BYTES};
use holdfast_connections::gate::{self, GrpcCall, Service};
use holdfast_connections::http2::{Http2Connection, Limits};
use holdfast_connections::request_body::{CountedBody, RequestBody};
use holdfast_connections::response_body::{
    EncodedResponse, PendingResponse, ResponseBody, message_stream,
};
use holdfast_connections::scheduler::Scheduler;
use holdfast_proto::Rpc;
use holdfast_runtime::shares::{Account, AccountClass, Ledger, Resource, TenantAccount};
use http::{HeaderMap, Request, Response, StatusCode};
use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The client's steps, with their operands. A stream is one byte: its number from 0.
mod step {
    /// Flags, the index of a field that is made long, the number of repetitions, and the fields as
    /// lines of a name, a space and a value (u8 length).
    pub(super) const REQUEST: u8 = 0;
    /// A frame's type, flags, stream and payload (u8 length).
    pub(super) const FRAME: u8 = 1;
    /// Any bytes (u8 length).
    pub(super) const BYTES: u8 = 2;
    /// Lets short timeouts expire, once for each input.
    pub(super) const WAIT: u8 = 3;
    pub(super) const COUNT: u8 = 4;
}

/// The share of requests is a quarter of this: eight long heads.
const MEMORY_BYTES: u64 = 1 << 20;
const LONG_FIELD_BYTES: usize = 30_000;
const REPETITIONS_MAX: u8 = 16;
const WAIT: Duration = Duration::from_millis(15);
/// The client adds this header to each request that must not become a gRPC call.
const NOT_GRPC: &str = "not-grpc";

/// What the client and the handlers know.
struct Observed {
    account: Arc<Account>,
    /// The bytes of the heads that handlers keep, and one more for each handler.
    kept_bytes: AtomicUsize,
    has_routed: AtomicBool,
    /// Whether the client may have sent a head that [`request`] has not examined.
    has_unknown_heads: AtomicBool,
}

/// Counts a head until its handler is dropped.
struct KeptHead(Arc<Observed>, usize);

impl KeptHead {
    fn new(observed: &Arc<Observed>, headers: &HeaderMap, other_bytes: usize) -> KeptHead {
        let each = headers.iter();
        let each = each.map(|(name, value)| name.as_str().len() + value.len());
        let bytes = 1 + other_bytes + each.sum::<usize>();
        let kept = observed.kept_bytes.fetch_add(bytes, Relaxed) + bytes;
        let charged = observed.account.holdings().of(Resource::Requests);
        assert!(kept <= charged as usize + INCLUDED_BYTES, "a head is free");
        assert!(charged <= observed.account.ceiling(Resource::Requests));
        observed.has_routed.store(true, Relaxed);
        KeptHead(observed.clone(), bytes)
    }
}

impl Drop for KeptHead {
    fn drop(&mut self) {
        self.0.kept_bytes.fetch_sub(self.1, Relaxed);
    }
}

struct Handlers {
    observed: Arc<Observed>,
    memory: Arc<ConnectionMemory>,
}

impl Service for Handlers {
    fn call_grpc(&self, call: GrpcCall<'_>) -> PendingResponse {
        let is_known = !self.observed.has_unknown_heads.load(Relaxed);
        assert!(!(is_known && call.metadata.contains_key(NOT_GRPC)));
        let _ = call.authority();
        let Some(rpc) = str::from_utf8(call.path()).ok().and_then(Rpc::from_path) else {
            return gate::refuse(&self.memory, StatusCode::NOT_FOUND);
        };
        assert_eq!(rpc.row().path.as_bytes(), call.path());
        let kept = KeptHead::new(&self.observed, &call.metadata, 0);
        let (memory, request_memory) = (self.memory.clone(), Arc::new(call.request_memory));
        let mut body = CountedBody::new(call.body, request_memory.clone(), rpc == Rpc::Watch);
        Box::pin(async move {
            let _kept = kept;
            match rpc {
                Rpc::Lock => pending().await,
                Rpc::Watch => {
                    let chunks = futures::stream::try_unfold(body, |mut body| async move {
                        Ok(body.next_bytes().await?.map(|chunk| (chunk, body)))
                    });
                    ResponseBody::stream(memory, Ok(message_stream(chunks.boxed())))
                }
                _ => {
                    let chunk = body.next_bytes().await.map(Option::unwrap_or_default);
                    ResponseBody::unary(memory, request_memory, chunk.map(EncodedResponse::new))
                }
            }
        })
    }

    fn call_http(
        &self,
        request: Request<RequestBody>,
        head_memory: CountedRequest,
    ) -> PendingResponse {
        let (parts, body) = request.into_parts();
        let path = parts.uri.path();
        let is_gateway = json::without_prefix(path).and_then(json::route).is_some();
        let is_page = holdfast_auth::http_policy(path).is_some();
        let apis = [is_gateway, is_page, v2::serves(path)];
        assert!(apis.iter().filter(|serves| **serves).count() <= 1, "{path}");
        let bytes = parts.method.as_str().len() + parts.uri.to_string().len();
        let kept = KeptHead::new(&self.observed, &parts.headers, bytes);
        let memory = self.memory.clone();
        let mut body = CountedBody::new(body, Arc::new(head_memory), false);
        Box::pin(async move {
            let _kept = kept;
            let chunk = body.next_bytes().await.ok().flatten();
            Response::new(ResponseBody::page(memory, chunk.unwrap_or_default()))
        })
    }
}

pub(crate) fn run(data: &[u8]) -> bool {
    let tenant = TenantAccount::new(Ledger::new(|_| MEMORY_BYTES, Duration::default));
    let account = Account::new(tenant, AccountClass::User, "alice".into());
    let observed = Arc::new(Observed {
        account: account.clone(),
        kept_bytes: AtomicUsize::new(0),
        has_routed: AtomicBool::new(false),
        has_unknown_heads: AtomicBool::new(false),
    });
    let scheduler = Arc::new(Scheduler::default());
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().build().expect("a runtime");
    let output = runtime.block_on(async {
        // The scheduler is no task of its own, because Tokio would catch the handlers' panics.
        tokio::select! {
            () = scheduler.clone().run() => unreachable!("the scheduler never returns"),
            output = converse(data, &scheduler, &observed) => output,
        }
    });
    scheduler.clear();
    let mut output = &output[..];
    while Frame::take(&mut output).is_some() {}
    assert!(output.is_empty(), "the last frame is incomplete");
    assert_eq!(observed.kept_bytes.load(Relaxed), 0, "a handler remains");
    for resource in Resource::ALL {
        assert_eq!(account.holdings().of(*resource), 0, "{resource:?}");
    }
    observed.has_routed.load(Relaxed)
}

/// Serves one connection until its client has made all steps. Returns the server's output.
async fn converse(data: &[u8], scheduler: &Arc<Scheduler>, observed: &Arc<Observed>) -> Vec<u8> {
    let (client, server) = tokio::io::duplex(64 << 10);
    let tasks = scheduler.tasks(observed.account.clone());
    let memory = ConnectionMemory::new(observed.account.clone());
    let handlers = Handlers {
        observed: observed.clone(),
        memory: memory.clone(),
    };
    let limits = Limits::default();
    let mut connection = Http2Connection::new(server, handlers, limits, tasks.clone(), memory);
    let served = tasks.spawn(async move {
        let _ = connection.serve(ready(()), pending()).await;
        connection.close().await;
    });
    let (mut reader, writer) = tokio::io::split(client);
    let mut output = Vec::new();
    // A write fails if the server has ended the connection.
    let sent = send(Input::new(data), writer, observed);
    let _ = tokio::join!(served, sent, reader.read_to_end(&mut output));
    output
}

async fn send(
    mut input: Input<'_>,
    mut writer: impl AsyncWrite + Unpin,
    observed: &Observed,
) -> std::io::Result<()> {
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    writer.write_all(preface).await?;
    writer.write_all(&frame(wire::SETTINGS, 0, 0, &[])).await?;
    let (mut new_streams, mut wait) = ((1..).step_by(2), Some(WAIT));
    while !input.is_empty() {
        let bytes = match input.u8() % step::COUNT {
            step::REQUEST => request(&mut input, &mut new_streams),
            step::FRAME => {
                let (kind, flags) = (input.u8(), input.u8());
                let has_head = matches!(kind, wire::HEADERS | wire::CONTINUATION);
                observed.has_unknown_heads.fetch_or(has_head, Relaxed);
                // The number 255 stands for the connection.
                let stream = (2 * u32::from(input.u8()) + 1) % 511;
                frame(kind, flags, stream, input.short())
            }
            step::BYTES => {
                observed.has_unknown_heads.store(true, Relaxed);
                input.short().to_vec()
            }
            _ => {
                if let Some(wait) = wait.take() {
                    tokio::time::sleep(wait).await;
                }
                Vec::new()
            }
        };
        writer.write_all(&bytes).await?;
        // The first yield runs the scheduler, and the second lets the client read its output.
        tokio::task::yield_now().await;
        tokio::task::yield_now().await;
    }
    writer.shutdown().await
}

/// The frames of [`step::REQUEST`].
fn request(input: &mut Input<'_>, new_streams: &mut impl Iterator<Item = u32>) -> Vec<u8> {
    let (flags, long, repetitions) = (input.u8() & END_STREAM, input.u8(), input.u8());
    let lines = input.short().split(|byte| *byte == b'\n');
    let to_field = |line: &[u8]| {
        let mut parts = line.splitn(2, |byte| *byte == b' ').map(<[u8]>::to_vec);
        let name = parts.next().unwrap_or_default();
        (name, parts.next().unwrap_or_default())
    };
    let mut fields: Vec<wire::Field> = lines.map(to_field).collect();
    if let Some((_, value)) = fields.get_mut(usize::from(long)) {
        value.resize(LONG_FIELD_BYTES, b'x');
    }
    fields.retain(|(name, _)| name != NOT_GRPC.as_bytes());
    if !is_grpc(&fields) {
        fields.push((NOT_GRPC.into(), Vec::new()));
    }
    let mut block = Vec::new();
    for (name, value) in &fields {
        // A literal without indexing (RFC 7541, section 6.2.2).
        block.push(0);
        for text in [name, value] {
            put_integer(0, 7, text.len(), &mut block);
            block.extend(text);
        }
    }
    let (first, rest) = block.split_at(block.len().min(wire::PAYLOAD_BYTES_MAX));
    let mut frames = Vec::new();
    for stream in new_streams.take(usize::from(1 + repetitions % REPETITIONS_MAX)) {
        frames.extend(frame(wire::HEADERS, flags, stream, first));
        frames.extend(frame(wire::CONTINUATION, END_HEADERS, stream, rest));
    }
    frames
}

fn is_grpc(fields: &[wire::Field]) -> bool {
    let value = |name: &str| {
        let field = fields.iter().find(|(given, _)| given == name.as_bytes());
        field.map_or(&[][..], |(_, value)| value.as_slice())
    };
    let mut content_type = value("content-type").split(|byte| b"+;".contains(byte));
    value(":method") == b"POST" && content_type.next() == Some(&b"application/grpc"[..])
}

pub(crate) fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    /// The index of no field.
    const NONE: u8 = 255;
    let request = |long: u8, repetitions: u8, path: &str, more: &str| {
        let head = format!(":method POST\n:scheme http\n:path {path}\n:authority a{more}");
        [
            vec![step::REQUEST, 0, long, repetitions],
            short(head.as_bytes()),
        ]
        .concat()
    };
    let call = |path: &str, more: &str| {
        let more = format!("\ncontent-type application/grpc{more}");
        request(NONE, 0, path, &more)
    };
    let data = |flags| vec![step::FRAME, wire::DATA, flags, 0, 5, 0, 0, 0, 0, 0];
    let cancel = vec![step::FRAME, wire::RST_STREAM, 0, 0, 4, 0, 0, 0, 8];
    let timeout = "\ngrpc-timeout 1m";
    let expiring = [
        call(Rpc::Watch.row().path, timeout),
        call(Rpc::Lock.row().path, timeout),
        data(0),
        vec![step::WAIT],
    ];
    let unary = [
        call(Rpc::Put.row().path, "+proto\ntoken t"),
        data(END_STREAM),
    ];
    let canceled = [call(Rpc::Watch.row().path, ""), data(0), cancel];
    let gateway = [request(NONE, 0, "/v3/kv/put", ""), data(END_STREAM)];
    vec![
        ("unary", unary.concat()),
        ("canceled", canceled.concat()),
        ("expiring", expiring.concat()),
        ("gateway", gateway.concat()),
        ("long_methods", request(0, 15, "/version", "")),
        ("long_queries", request(2, 15, "/v2/keys/k?", "")),
    ]
}
