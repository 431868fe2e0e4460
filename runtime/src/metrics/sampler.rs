//! Metrics whose values are kept elsewhere, and read at each scrape.

use crate::metrics::registry::Registry;
use prometheus::IntCounter;

type Update<T> = Box<dyn Fn(&T) + Send>;

/// The series of a metric, each as its label values and its value.
type Series<const N: usize> = Vec<([String; N], u64)>;

/// Metrics, each with the function that reads its value from a `T`.
pub struct Sampler<T> {
    registry: Registry,
    updates: Vec<Update<T>>,
}

impl<T: 'static> Sampler<T> {
    /// A sampler without metrics. It adds them to `registry`.
    pub fn new(registry: &Registry) -> Sampler<T> {
        Sampler {
            registry: registry.clone(),
            updates: Vec::new(),
        }
    }

    /// Sets all metrics to their values in `source`.
    pub fn sample(&mut self, source: &T) {
        for update in &self.updates {
            update(source);
        }
    }

    fn add(&mut self, update: impl Fn(&T) + Send + 'static) {
        self.updates.push(Box::new(update));
    }

    /// Adds a gauge of an integer or a `bool`.
    pub fn gauge<V: TryInto<i64> + 'static>(&mut self, name: &str, help: &str, read: fn(&T) -> V) {
        let gauge = self.registry.gauge(name, help);
        self.add(move |source| gauge.set(saturated(read(source))));
    }

    /// Adds a counter.
    pub fn counter(&mut self, name: &str, help: &str, read: fn(&T) -> u64) {
        let counter = self.registry.counter(name, help);
        self.add(move |source| raise_to(&counter, read(source)));
    }

    /// Adds a gauge with labels. It has only the series of the last sample.
    pub fn gauges<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&str; N],
        read: impl Fn(&T) -> Series<N> + Send + 'static,
    ) {
        let gauges = self.registry.gauges(name, help, &labels);
        self.add(move |source| {
            gauges.reset();
            for (labels, value) in read(source) {
                gauges.with_label_values(&labels).set(saturated(value));
            }
        });
    }

    /// Adds a counter with labels.
    pub fn counters<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&str; N],
        read: fn(&T) -> Series<N>,
    ) {
        let counters = self.registry.counters(name, help, &labels);
        self.add(move |source| {
            for (labels, value) in read(source) {
                raise_to(&counters.with_label_values(&labels), value);
            }
        });
    }

    /// Adds a gauge that is 1 and has a text as its label. Without a text, it has no series.
    pub fn info(&mut self, name: &str, help: &str, label: &str, read: fn(&T) -> Option<String>) {
        self.gauges(name, help, [label], move |source| {
            Vec::from_iter(read(source).map(|text| ([text], 1)))
        });
    }
}

fn saturated(value: impl TryInto<i64>) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}

/// Raises a counter to a total that is kept elsewhere. Never lowers it.
fn raise_to(counter: &IntCounter, to: u64) {
    counter.inc_by(to.saturating_sub(counter.get()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scraped_values_follow_their_source() {
        let registry = Registry::default();
        let mut sampler = Sampler::<u64>::new(&registry);
        sampler.info("alarm", "Help.", "kind", |n| {
            (*n == 2).then(|| "NOSPACE".to_owned())
        });
        sampler.counter("changes", "Help.", |n| *n);
        sampler.gauge("quota", "Help.", |n| *n << 30);
        sampler.info("version", "Help.", "minor", |n| Some(n.to_string()));
        let mut scrape = |source| {
            sampler.sample(&source);
            let text = registry.text();
            let series = text.lines().filter(|line| !line.starts_with('#'));
            series.collect::<Vec<_>>().join(", ")
        };
        assert_eq!(
            scrape(2),
            r#"alarm{kind="NOSPACE"} 1, changes 2, quota 2147483648, version{minor="2"} 1"#
        );
        assert_eq!(
            scrape(3),
            r#"changes 3, quota 3221225472, version{minor="3"} 1"#
        );
        // A scrape with older values must not make a counter decrease.
        assert_eq!(scrape(0), r#"changes 3, quota 0, version{minor="0"} 1"#);
    }
}
