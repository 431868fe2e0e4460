//! Creates metrics, and writes them in the text format of Prometheus.

use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{
    Counter, Gauge, GaugeVec, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec,
    IntGauge, IntGaugeVec, Opts, TextEncoder,
};
use std::cell::RefCell;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A set of metrics, which clones share. Registering an invalid or duplicate name panics. All names
/// are constants, and a test registers all of them.
#[derive(Clone, Default)]
pub struct Registry {
    registry: prometheus::Registry,
}

/// The description of a metric.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MetricDescription {
    /// The name of the metric.
    pub name: String,
    /// `counter`, `gauge` or `histogram`.
    pub kind: String,
    /// The names of the labels.
    pub labels: Vec<String>,
    /// The help text.
    pub help: String,
}

thread_local! {
    /// Set only during [`families_registered_by`].
    static RECORDED: RefCell<Option<Vec<MetricDescription>>> = const { RefCell::new(None) };
}

/// The metrics that `work` registers on this thread, for the reference page. A registry cannot list
/// them: it omits a metric with labels until it has a series.
pub fn families_registered_by(work: impl FnOnce()) -> Vec<MetricDescription> {
    RECORDED.set(Some(Vec::new()));
    work();
    RECORDED.take().unwrap_or_default()
}

fn record_description(series: &dyn Collector) {
    RECORDED.with_borrow_mut(|recorded| {
        let Some(recorded) = recorded else { return };
        for (description, family) in series.desc().into_iter().zip(series.collect()) {
            recorded.push(MetricDescription {
                name: description.fq_name.clone(),
                kind: format!("{:?}", family.get_field_type()).to_lowercase(),
                labels: description.variable_labels.clone(),
                help: description.help.clone(),
            });
        }
    });
}

/// Histogram buckets `start`, `start·2`, `start·4`, …, as in etcd.
pub fn doubling(start: f64, count: usize) -> Vec<f64> {
    std::iter::successors(Some(start), |bound| Some(bound * 2.0))
        .take(count)
        .collect()
}

/// Seconds since 1970, as Prometheus represents times.
pub fn unix_seconds(at: SystemTime) -> f64 {
    match at.duration_since(UNIX_EPOCH) {
        Ok(since) => since.as_secs_f64(),
        Err(before) => -Duration::as_secs_f64(&before.duration()),
    }
}

#[expect(
    clippy::expect_used,
    reason = "names, labels and buckets are constants; a wrong or repeated one fails every test that starts a server"
)]
impl Registry {
    fn register<C: Collector + Clone + 'static>(&self, created: prometheus::Result<C>) -> C {
        let series = created.expect("constant description");
        record_description(&series);
        self.registry
            .register(Box::new(series.clone()))
            .expect("unique name");
        series
    }

    /// An integer counter.
    pub fn counter(&self, name: &str, help: &str) -> IntCounter {
        self.register(IntCounter::new(name, help))
    }

    /// A counter of fractional values, such as seconds.
    pub fn float_counter(&self, name: &str, help: &str) -> Counter {
        self.register(Counter::new(name, help))
    }

    /// An integer counter for each combination of labels.
    pub fn counters(&self, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
        self.register(IntCounterVec::new(Opts::new(name, help), labels))
    }

    /// An integer gauge.
    pub fn gauge(&self, name: &str, help: &str) -> IntGauge {
        self.register(IntGauge::new(name, help))
    }

    /// A gauge of fractional values.
    pub fn float_gauge(&self, name: &str, help: &str) -> Gauge {
        self.register(Gauge::new(name, help))
    }

    /// A gauge of fractional values for each combination of labels.
    pub fn float_gauges(&self, name: &str, help: &str, labels: &[&str]) -> GaugeVec {
        self.register(GaugeVec::new(Opts::new(name, help), labels))
    }

    /// An integer gauge for each combination of labels.
    pub fn gauges(&self, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
        self.register(IntGaugeVec::new(Opts::new(name, help), labels))
    }

    /// A histogram with these upper bounds.
    pub fn histogram(&self, name: &str, help: &str, buckets: Vec<f64>) -> Histogram {
        let options = HistogramOpts::new(name, help).buckets(buckets);
        self.register(Histogram::with_opts(options))
    }

    /// A histogram for each combination of labels.
    pub fn histograms(
        &self,
        name: &str,
        help: &str,
        labels: &[&str],
        buckets: Vec<f64>,
    ) -> HistogramVec {
        let options = HistogramOpts::new(name, help).buckets(buckets);
        self.register(HistogramVec::new(options, labels))
    }

    /// The values of all series of these gauges, so that a report shows what the alerts see.
    pub fn gauge_values<const N: usize>(&self, names: [&str; N]) -> [Vec<f64>; N] {
        let all = self.registry.gather();
        names.map(|name| {
            let found = all.iter().filter(|family| family.name() == name);
            let series = found.flat_map(MetricFamily::get_metric);
            series.map(|one| one.get_gauge().get_value()).collect()
        })
    }

    /// All series in the text format of Prometheus.
    pub fn text(&self) -> String {
        TextEncoder::new()
            .encode_to_string(&self.registry.gather())
            .unwrap_or_else(|error| {
                tracing::error!(%error, "metrics cannot be written");
                String::new()
            })
    }
}
