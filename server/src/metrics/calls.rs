//! RPC counters. Each has a fixed array slot, so that counting neither hashes labels nor takes a
//! lock.

use super::clients::ClientRequests;
use holdfast_auth::Denied;
use holdfast_proto::{CODES, Rpc};
use holdfast_runtime::metrics::{Histogram, IntCounter, IntCounterVec, Registry};
use std::time::Duration;
use tonic::Code;

const LABELS: [&str; 3] = ["grpc_type", "grpc_service", "grpc_method"];
const LABELS_WITH_CODE: [&str; 4] = ["grpc_type", "grpc_service", "grpc_method", "grpc_code"];

/// Buckets of `grpc_server_handling_seconds`: the defaults of the Prometheus clients, as in etcd.
const HANDLING_SECONDS: [f64; 11] = [
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

struct RpcSeries {
    started: IntCounter,
    received: IntCounter,
    sent: IntCounter,
    handled: [IntCounter; CODES.len()],
    handling: Option<Histogram>,
}

/// Counts RPCs, their messages and their results.
pub(crate) struct CallMetrics {
    /// Indexed by the discriminant of [`Rpc`].
    by_rpc: Vec<RpcSeries>,
    clients: ClientRequests,
    stream_failures: IntCounterVec,
    denied: IntCounterVec,
}

impl CallMetrics {
    pub(super) fn new(registry: &Registry, extensive: bool) -> CallMetrics {
        let started = registry.counters(
            "grpc_server_started_total",
            "RPCs started on the server.",
            &LABELS,
        );
        let handled = registry.counters(
            "grpc_server_handled_total",
            "RPCs completed on the server, by status code.",
            &LABELS_WITH_CODE,
        );
        let received = registry.counters(
            "grpc_server_msg_received_total",
            "Messages received in RPCs.",
            &LABELS,
        );
        let sent = registry.counters(
            "grpc_server_msg_sent_total",
            "Messages sent in RPCs.",
            &LABELS,
        );
        let handling = extensive.then(|| {
            registry.histograms(
                "grpc_server_handling_seconds",
                "Duration of RPCs.",
                &LABELS,
                HANDLING_SECONDS.to_vec(),
            )
        });
        let by_rpc = Rpc::ALL
            .iter()
            .map(|rpc| {
                let labels = [
                    rpc.row().streaming.as_str(),
                    rpc.row().service,
                    rpc.row().method,
                ];
                let [kind, service, method] = labels;
                RpcSeries {
                    started: started.with_label_values(&labels),
                    received: received.with_label_values(&labels),
                    sent: sent.with_label_values(&labels),
                    handled: CODES
                        .map(|code| handled.with_label_values(&[kind, service, method, code])),
                    handling: handling
                        .as_ref()
                        .map(|histograms| histograms.with_label_values(&labels)),
                }
            })
            .collect();
        CallMetrics {
            by_rpc,
            clients: ClientRequests::new(registry),
            stream_failures: registry.counters(
                "etcd_network_server_stream_failures_total",
                "Streams that ended because the client's connection failed.",
                &["Type", "API"],
            ),
            denied: registry.counters(
                "holdfast_requests_denied_total",
                "Requests refused by authentication or authorization, by reason.",
                &["reason"],
            ),
        }
    }

    /// Counts an RPC that started.
    pub(crate) fn count_started(&self, rpc: Rpc) {
        self.by_rpc[rpc as usize].started.inc();
    }

    /// Counts an RPC that ended, with its status code and duration.
    pub(crate) fn count_handled(&self, rpc: Rpc, code: Code, took: Duration) {
        let series = &self.by_rpc[rpc as usize];
        series.handled[code as i32 as usize % CODES.len()].inc();
        if let Some(handling) = &series.handling {
            handling.observe(took.as_secs_f64());
        }
    }

    /// Counts messages received in an RPC.
    pub(crate) fn count_received(&self, rpc: Rpc, messages: u64) {
        self.by_rpc[rpc as usize].received.inc_by(messages);
    }

    /// Counts messages sent in an RPC.
    pub(crate) fn count_sent(&self, rpc: Rpc, messages: u64) {
        self.by_rpc[rpc as usize].sent.inc_by(messages);
    }

    /// Counts a request by the API version in its `client-api-version` header, if it has one.
    pub(crate) fn count_api_version(&self, rpc: Rpc, api_version: Option<&[u8]>) {
        self.clients.count(rpc.row().streaming, api_version);
    }

    /// Counts a stream (`api`: `watch` or `lease-keepalive`) that ended because the client's
    /// connection failed. `direction` is `send` or `receive`.
    pub(crate) fn count_stream_failure(&self, direction: &'static str, api: &'static str) {
        let labels = [direction, api];
        self.stream_failures.with_label_values(&labels).inc();
    }

    /// Counts a request refused by authentication or authorization.
    pub(crate) fn count_denied(&self, denied: Denied) {
        let reason = match denied {
            Denied::Unidentified => "unidentified",
            Denied::InvalidToken => "invalid_token",
            Denied::NotPermitted => "not_permitted",
            Denied::Revoked => "certificate_revoked",
            Denied::Disagree => "identities_disagree",
            Denied::NeedsCertificate => "needs_certificate",
        };
        self.denied.with_label_values(&[reason]).inc();
    }
}
