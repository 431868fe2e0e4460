//! Sends traces to a collector, with OTLP over gRPC. Requests never wait for it.

use super::metrics::TraceMetrics;
use super::spans::{Trace, text};
use holdfast_certs::{ClientTls, ClientTlsSettings, Target, TlsConnector};
use holdfast_config::{Profile, TracingConfig};
use holdfast_proto::WithoutDetails;
use holdfast_proto::otlp::{
    ExportTraceServiceRequest, Resource, ResourceSpans, ScopeSpans,
    trace_service_client::TraceServiceClient,
};
use holdfast_runtime::diagnostics::root_cause;
use holdfast_runtime::threads::lower_thread_priority;
use std::error::Error;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tonic::transport::{Channel, Endpoint};

/// Traces that may wait for the collector, of about 1 KiB each.
const QUEUE_TRACES: usize = 8_192;
/// Traces in one request. This keeps it below the 4 MiB that collectors accept.
const BATCH_TRACES: usize = 512;
/// How long a batch that is not full waits for more traces.
const BATCH_DELAY: Duration = Duration::from_millis(500);
/// Timeout of an export, including the time to connect.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long shutdown waits for the last export.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum length of a collector's response.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Why the export of traces cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ExporterError {
    /// The address is invalid or not permitted.
    #[error("--distributed-tracing-address: {0}")]
    Address(String),
    /// The CAs cannot be loaded.
    #[error("cannot set up TLS to the collector of traces")]
    Tls(#[from] holdfast_certs::TlsError),
    /// The system has no more threads or files.
    #[error("cannot start the thread that exports traces")]
    Thread(#[from] std::io::Error),
}

/// The queue of the thread that exports traces.
pub struct Exporter {
    queue: mpsc::Sender<Trace>,
    stopping: watch::Sender<bool>,
    metrics: TraceMetrics,
    sampled_per_million: u32,
}

impl Exporter {
    /// Starts the thread. It connects when it has a trace.
    ///
    /// # Errors
    /// See [`ExporterError`].
    pub fn start(
        config: &TracingConfig,
        profile: Profile,
        version: &str,
        metrics: TraceMetrics,
    ) -> Result<Exporter, ExporterError> {
        let (endpoint, connector) = collector(config, profile)?;
        let resource = Resource {
            attributes: vec![
                text("service.name", &config.service_name),
                text("service.instance.id", &config.instance_id),
                text("service.version", version),
            ],
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let channel = {
            let _entered = runtime.enter();
            WithoutDetails(endpoint.connect_with_connector_lazy(connector))
        };
        let sender = Sender {
            client: TraceServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX),
            resource,
            metrics: metrics.clone(),
            is_failing: false,
        };
        let (queue, traces) = mpsc::channel(QUEUE_TRACES);
        let (stopping, stop) = watch::channel(false);
        std::thread::Builder::new()
            .name("hf-traces".to_owned())
            .spawn(move || {
                lower_thread_priority();
                runtime.block_on(sender.run(traces, stop));
            })?;
        Ok(Exporter {
            queue,
            stopping,
            metrics,
            sampled_per_million: config.sampled_per_million,
        })
    }

    /// How many of a million calls are sampled if their client has no trace.
    pub fn sampled_per_million(&self) -> u32 {
        self.sampled_per_million
    }

    /// Queues a trace, or drops it if the queue is full.
    pub fn export(&self, trace: Trace) {
        if self.queue.try_send(trace).is_err() {
            self.count_dropped();
        }
    }

    /// Counts a sampled call that is not exported.
    pub fn count_dropped(&self) {
        self.metrics.dropped.inc();
    }

    /// Exports the queued traces, for half a second at most.
    pub async fn stop(&self) {
        self.stopping.send_replace(true);
        // Nothing more can be done for a collector that is too slow.
        let _ = tokio::time::timeout(STOP_TIMEOUT, self.queue.closed()).await;
    }
}

fn collector(
    config: &TracingConfig,
    profile: Profile,
) -> Result<(Endpoint, TlsConnector), ExporterError> {
    let (address, wants_tls) = (&config.address, config.ca_file.is_some());
    let target = Target::parse(address, wants_tls)
        .map_err(|error| ExporterError::Address(error.to_string()))?;
    if !target.is_tls() && wants_tls {
        return Err(ExporterError::Address(format!(
            "{address} has no TLS, although --distributed-tracing-ca-file is given; use https://"
        )));
    }
    // Profile `etcd` permits plaintext by default, because etcd exports only without TLS.
    let allows_plaintext = config.allows_plaintext.unwrap_or(profile == Profile::Etcd);
    if !target.is_tls() && !target.is_local() && !allows_plaintext {
        return Err(ExporterError::Address(format!(
            "{address} would send plaintext to another machine; use https://, or permit it with \
             http:// and without --allow-plaintext=false"
        )));
    }
    let settings = ClientTlsSettings {
        ca_file: config.ca_file.clone(),
        ..ClientTlsSettings::default()
    };
    let tls = target.is_tls().then(|| ClientTls::load(&settings));
    let endpoint = Endpoint::from(target.dial_uri())
        .origin(target.origin())
        .connect_timeout(EXPORT_TIMEOUT)
        // Without pings, a connection to a machine that has vanished would be used for minutes.
        .http2_keep_alive_interval(EXPORT_TIMEOUT / 2)
        .keep_alive_timeout(EXPORT_TIMEOUT / 2);
    Ok((endpoint, TlsConnector::fixed(tls.transpose()?, target)))
}

struct Sender {
    client: TraceServiceClient<WithoutDetails<Channel>>,
    resource: Resource,
    metrics: TraceMetrics,
    is_failing: bool,
}

impl Sender {
    async fn run(mut self, mut traces: mpsc::Receiver<Trace>, mut stop: watch::Receiver<bool>) {
        let mut batch = Vec::new();
        while !(*stop.borrow() && traces.is_empty()) {
            if traces.len() < BATCH_TRACES {
                let stopped = stop.wait_for(|is_stopping| *is_stopping);
                // An error means that the exporter was dropped.
                if let Ok(Err(_)) = tokio::time::timeout(BATCH_DELAY, stopped).await {
                    return;
                }
            }
            if !traces.is_empty() {
                traces.recv_many(&mut batch, BATCH_TRACES).await;
                self.send(&batch).await;
                batch.clear();
            }
        }
    }

    async fn send(&mut self, batch: &[Trace]) {
        let mut scope = ScopeSpans::default();
        for trace in batch {
            trace.add_spans(&mut scope.spans);
        }
        let request = ExportTraceServiceRequest {
            resource_spans: vec![ResourceSpans {
                resource: Some(self.resource.clone()),
                scope_spans: vec![scope],
            }],
        };
        let error = match tokio::time::timeout(EXPORT_TIMEOUT, self.client.export(request)).await {
            Ok(Ok(_)) => None,
            Ok(Err(status)) => Some(cause(&status)),
            Err(_) => Some(format!("no response within {} s", EXPORT_TIMEOUT.as_secs())),
        };
        let was_failing = std::mem::replace(&mut self.is_failing, error.is_some());
        match &error {
            None => self.metrics.exported.inc_by(batch.len() as u64),
            Some(_) => self.metrics.dropped.inc_by(batch.len() as u64),
        }
        match (error, was_failing) {
            (Some(error), false) => tracing::warn!(
                error,
                "cannot export traces; they are dropped until the collector accepts them"
            ),
            (None, true) => tracing::info!("the collector accepts traces again"),
            _ => {}
        }
    }
}

/// The innermost cause, because tonic's own message for a failed connection says nothing.
fn cause(status: &tonic::Status) -> String {
    status.source().map_or_else(
        || format!("{}: {}", status.code(), status.message()),
        root_cause,
    )
}
