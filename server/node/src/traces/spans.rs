//! Converts a call to OpenTelemetry spans, with the attribute names that etcd uses.

use holdfast_proto::otlp::{
    AnyValue, KeyValue, Span, SpanKind, Status, StatusCode, any_value::Value,
};
use holdfast_proto::{CODES, Rpc};
use holdfast_runtime::traces::{Phase, Timings, TraceContext};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tonic::Code;

/// A sampled call. It has neither keys nor values, nor the text of an error.
pub struct Trace {
    /// The ID of the trace, and of the client's span in it.
    pub context: TraceContext,
    /// What was called.
    pub rpc: Rpc,
    /// The result.
    pub code: Code,
    /// The tenant's name.
    pub tenant: Arc<str>,
    /// The authenticated user.
    pub user: Option<String>,
    /// The client's address.
    pub client: Option<SocketAddr>,
    /// When the call has ended.
    pub ended_at: SystemTime,
    /// The time that the call spent in each phase.
    pub timings: Timings,
}

impl Trace {
    /// Adds a span for the call, and one below it for each phase.
    pub(crate) fn add_spans(&self, spans: &mut Vec<Span>) {
        let ended_at = self.ended_at.duration_since(SystemTime::UNIX_EPOCH);
        let took = self.timings.total();
        let mut start = ended_at.unwrap_or_default().saturating_sub(took);
        let parent = self.context.parent_id.map(u64::to_be_bytes);
        let call = Span {
            parent_span_id: parent.map(Vec::from).unwrap_or_default(),
            kind: SpanKind::Server.into(),
            attributes: self.attributes(),
            status: is_fault_of_server(self.code).then(|| Status {
                code: StatusCode::Error.into(),
                message: CODES[self.code as usize % CODES.len()].to_owned(),
            }),
            ..self.span(self.rpc.row().path.trim_start_matches('/'), start, took)
        };
        for (phase, time) in self.timings.periods.iter().flatten() {
            if *phase != Phase::Other {
                spans.push(Span {
                    parent_span_id: call.span_id.clone(),
                    kind: SpanKind::Internal.into(),
                    ..self.span(phase.name(), start, *time)
                });
            }
            start += *time;
        }
        spans.push(call);
    }

    fn span(&self, name: &str, start: Duration, time: Duration) -> Span {
        Span {
            trace_id: self.context.trace_id.to_be_bytes().into(),
            span_id: rand::random_range(1..=u64::MAX).to_be_bytes().into(),
            name: name.to_owned(),
            start_time_unix_nano: start.as_nanos() as u64,
            end_time_unix_nano: (start + time).as_nanos() as u64,
            ..Span::default()
        }
    }

    fn attributes(&self) -> Vec<KeyValue> {
        let mut attributes = vec![
            text("rpc.system", "grpc"),
            text("rpc.service", self.rpc.row().service),
            text("rpc.method", self.rpc.row().method),
            number("rpc.grpc.status_code", self.code as u64),
            text("holdfast.tenant", &self.tenant),
        ];
        attributes.extend(self.user.as_ref().map(|user| text("user.name", user)));
        if let Some(client) = self.client {
            attributes.push(text("client.address", &client.ip().to_string()));
            attributes.push(number("client.port", client.port().into()));
        }
        let counts = &self.timings.counts;
        let counts = [
            ("holdfast.request_bytes", counts.request_bytes),
            ("holdfast.response_bytes", counts.response_bytes),
            ("holdfast.keys_examined", counts.keys_examined),
            ("holdfast.keys_returned", counts.keys_returned),
            ("holdfast.keys_deleted", counts.keys_deleted),
        ];
        attributes.extend(
            counts
                .into_iter()
                .filter_map(|(key, count)| Some(number(key, count?))),
        );
        attributes
    }
}

/// The codes that OpenTelemetry's conventions for gRPC count as errors of a server's span.
fn is_fault_of_server(code: Code) -> bool {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    [
        Unknown,
        DeadlineExceeded,
        Unimplemented,
        Internal,
        Unavailable,
        DataLoss,
    ]
    .contains(&code)
}

pub(crate) fn text(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(value.to_owned()))
}

fn number(key: &str, value: u64) -> KeyValue {
    attribute(key, Value::IntValue(value.try_into().unwrap_or(i64::MAX)))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(value) }),
    }
}
