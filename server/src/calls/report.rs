//! Reports where the time of a unary call went: in the log if it was slow, and in a trace.

use super::connection::Connection;
use holdfast_audit::OutcomeClass;
use holdfast_connections::response_body::EncodedResponse;
use holdfast_node::Node;
use holdfast_node::admission::tenant_traffic::TenantTraffic;
use holdfast_node::audit::AuditEntry;
use holdfast_node::traces::Trace;
use holdfast_proto::{CODES, Rpc};
use holdfast_runtime::traces::{Phase, Timeline, Timings, TraceContext, count};
use holdfast_state::{StepResponse, TxnResponse};
use std::sync::Arc;
use std::time::{Instant, SystemTime};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

/// Maximum length of a user's name and of the keys in a report.
const TEXT_BYTES_MAX: usize = 256;

/// A unary call that has ended.
pub(crate) struct FinishedCall<'a> {
    pub(crate) rpc: Rpc,
    pub(crate) error: Option<&'a Status>,
    pub(crate) user: Option<&'a str>,
    /// The ID of the account whose rate limit for reports applies. All callers with `None` share
    /// one.
    pub(crate) account: Option<u64>,
    pub(crate) entry: &'a AuditEntry,
    pub(crate) context: Option<TraceContext>,
    pub(crate) is_slow: bool,
    pub(crate) now: Instant,
}

impl FinishedCall<'_> {
    fn code(&self) -> Code {
        self.error.map_or(Code::Ok, Status::code)
    }

    /// The keys, if the audit rules record them, so that the server's log reveals no more
    /// than the audit log.
    fn keys(&self) -> Option<String> {
        let audited = self.entry.0.as_ref()?;
        let class = match self.error {
            None => OutcomeClass::Ok,
            Some(status) if holdfast_api::grpc::status::is_denial(status) => OutcomeClass::Denied,
            Some(_) => OutcomeClass::Failed,
        };
        audited.shown_keys(class)
    }
}

/// Reports the slow and the sampled calls of a connection.
pub(crate) struct Reporter<'a> {
    connection: &'a Connection,
    traffic: &'a Arc<TenantTraffic>,
    node: &'a Node,
}

impl<'a> Reporter<'a> {
    pub(crate) fn new(connection: &'a Connection) -> Self {
        Reporter {
            connection,
            traffic: &connection.traffic,
            node: connection.node(),
        }
    }

    /// Decides whether a call is traced.
    pub(crate) fn sample(&self, metadata: &MetadataMap) -> Option<TraceContext> {
        let exporter = self.node.traces.as_ref()?;
        let header = metadata.get("traceparent").map(|value| value.as_bytes());
        TraceContext::sample(header, exporter.sampled_per_million())
    }

    /// Reports a call that was slow or is sampled.
    pub(crate) fn report(&self, call: &FinishedCall<'_>) {
        let Some(timings) = Timeline::timings(&self.node.raft.activity, call.now) else {
            return;
        };
        let account = call.account.unwrap_or(u64::MAX);
        let (lines, traces) = (&self.traffic.slow_lines, &self.traffic.traces);
        if call.is_slow
            && let Some(omitted) = lines.admit_for_user(account, call.now)
        {
            self.log_slow(call, &timings, omitted);
        }
        let (Some(context), Some(exporter)) = (call.context, &self.node.traces) else {
            return;
        };
        if traces.admit_for_user(account, call.now).is_none() {
            return exporter.count_dropped();
        }
        exporter.export(Trace {
            context,
            rpc: call.rpc,
            code: call.code(),
            tenant: self.connection.tenant_name.clone(),
            user: call.user.map(truncated),
            client: self.connection.client_address,
            ended_at: SystemTime::now(),
            timings,
        });
    }

    fn log_slow(&self, call: &FinishedCall<'_>, timings: &Timings, omitted: u64) {
        let rounded_millis = |time: std::time::Duration| (time.as_secs_f64() * 1e4).round() / 10.0;
        let millis = |phase| Some(rounded_millis(timings.of(phase))).filter(|millis| *millis > 0.0);
        let counts = &timings.counts;
        tracing::warn!(
            method = call.rpc.row().path,
            tenant = &*self.connection.tenant_name,
            user = call.user.map(truncated),
            "remote-addr" = self.connection.client_address.map(tracing::field::display),
            code = CODES[call.code() as usize % CODES.len()],
            keys = call.keys().as_deref().map(truncated),
            keys_examined = counts.keys_examined,
            keys_returned = counts.keys_returned,
            keys_deleted = counts.keys_deleted,
            request_bytes = counts.request_bytes,
            response_bytes = counts.response_bytes,
            took_ms = rounded_millis(timings.total()),
            queue_ms = millis(Phase::Queue),
            receive_ms = millis(Phase::Receive),
            quorum_ms = millis(Phase::Quorum),
            log_sync_ms = millis(Phase::LogSync),
            apply_ms = millis(Phase::Apply),
            store_ms = millis(Phase::Store),
            encoding_ms = millis(Phase::Encoding),
            other_ms = millis(Phase::Other),
            trace_id = call
                .context
                .map(|context| format!("{:032x}", context.trace_id)),
            omitted_lines = (omitted > 0).then_some(omitted),
            "slow request"
        );
    }
}

/// Encodes the response of the running call, and notes its length.
pub(crate) fn encode_response<M: prost::Message>(response: M) -> EncodedResponse<M> {
    let encoded_response = EncodedResponse::new(response);
    count(|counts| counts.response_bytes = Some(encoded_response.message_bytes() as u64));
    encoded_response
}

/// Notes how many keys the running call has returned and deleted.
pub(crate) fn count_keys(returned: usize, deleted: u64) {
    count(|counts| {
        counts.keys_returned = Some(returned as u64);
        counts.keys_deleted = Some(deleted);
    });
}

/// Like [`count_keys`], for all steps of a transaction.
pub(crate) fn count_keys_of_txn(response: &TxnResponse) {
    fn keys(txn: &TxnResponse) -> (usize, u64) {
        let steps = txn.steps.iter().map(|step| match step {
            StepResponse::Range(range) => (range.rows.len(), 0),
            StepResponse::Put(put) => (put.previous.iter().len(), 0),
            StepResponse::Delete(delete) => (delete.previous.len(), delete.deleted),
            StepResponse::Txn(txn) => keys(txn),
        });
        steps.fold((0, 0), |sum, step| (sum.0 + step.0, sum.1 + step.1))
    }
    let (returned, deleted) = keys(response);
    count_keys(returned, deleted);
}

fn truncated(text: &str) -> String {
    match text.len() > TEXT_BYTES_MAX {
        true => format!("{}…", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]),
        false => text.to_owned(),
    }
}
