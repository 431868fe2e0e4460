//! The operator's metrics, and the HTTP server for them and the probes.

use std::{io, sync::Arc, time::Duration};

use axum::{Router, routing::get};
use holdfast_runtime::metrics::{
    HistogramVec, IntCounterVec, IntGauge, IntGaugeVec, ProcessMetrics, Registry, doubling,
};
use parking_lot::Mutex;
use tokio::net::TcpListener;

/// Updates metrics before they are read.
type ScrapeHook = Box<dyn FnMut() + Send>;

/// Clones share the metrics.
#[derive(Clone)]
pub(crate) struct Metrics {
    registry: Registry,
    pub(crate) leader: IntGauge,
    reconciliations: IntCounterVec,
    durations: HistogramVec,
    objects: IntGaugeVec,
    scrape_hooks: Arc<Mutex<Vec<ScrapeHook>>>,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        let registry = Registry::default();
        let mut process = ProcessMetrics::new(&registry);
        Self {
            leader: registry.gauge(
                "holdfast_operator_leader",
                "Whether this replica is elected and runs the controllers.",
            ),
            reconciliations: registry.counters(
                "holdfast_operator_reconciliations_total",
                "Reconciliations by their result: success, blocked, conflict or error.",
                &["kind", "result"],
            ),
            durations: registry.histograms(
                "holdfast_operator_reconciliation_duration_seconds",
                "Duration of reconciliations.",
                &["kind"],
                doubling(0.005, 14),
            ),
            objects: registry.gauges(
                "holdfast_operator_objects",
                "Objects by the status and reason of their condition Ready or Complete.",
                &["kind", "status", "reason"],
            ),
            scrape_hooks: Arc::new(Mutex::new(vec![Box::new(move || process.sample())])),
            registry,
        }
    }

    pub(crate) fn record_reconciliation(&self, kind: &str, result: &str, duration: Duration) {
        self.reconciliations
            .with_label_values(&[kind, result])
            .inc();
        self.durations
            .with_label_values(&[kind])
            .observe(duration.as_secs_f64());
    }

    /// Each scrape calls `conditions` for the status and reason of all objects of a kind.
    pub(crate) fn count_objects(
        &self,
        kind: &str,
        conditions: impl Fn() -> Vec<[String; 2]> + Send + 'static,
    ) {
        let (kind, objects) = (kind.to_owned(), self.objects.clone());
        self.scrape_hooks.lock().push(Box::new(move || {
            for [status, reason] in conditions() {
                objects.with_label_values(&[&kind, &status, &reason]).inc();
            }
        }));
    }

    fn text(&self) -> String {
        let mut scrape_hooks = self.scrape_hooks.lock();
        self.objects.reset();
        scrape_hooks.iter_mut().for_each(|sample| sample());
        self.registry.text()
    }

    /// A replica is ready without being elected. Otherwise a rolling update could not proceed.
    pub(crate) async fn serve(self, listener: TcpListener) -> io::Result<()> {
        let routes = Router::new()
            .route("/livez", get(|| async { "ok\n" }))
            .route("/readyz", get(|| async { "ok\n" }))
            .route("/metrics", get(move || std::future::ready(self.text())));
        axum::serve(listener, routes).await
    }
}
