//! Metrics of the audit log.

use crate::{SinkStats, Stats};
use holdfast_runtime::metrics::{Registry, Sampler};

/// Registers the metrics that are read from the statistics of the audit log.
pub fn sampler(registry: &Registry) -> Sampler<Stats> {
    let mut sampler = Sampler::<Stats>::new(registry);
    sampler.counter(
        "holdfast_audit_records_total",
        "Records accepted by the audit log.",
        |stats| stats.records,
    );
    sampler.counter(
        "holdfast_audit_lost_total",
        "Audit records dropped because the queue to the sinks was full.",
        |stats| stats.lost,
    );
    sampler.counter(
        "holdfast_audit_refused_requests_total",
        "Requests refused because no audit sink stored their record.",
        |stats| stats.strict_refused,
    );
    sampler.gauge(
        "holdfast_audit_queue_bytes",
        "Size of the audit records waiting for the sinks, in bytes.",
        |stats| stats.queue_bytes,
    );
    sampler.counters(
        "holdfast_audit_sink_records_total",
        "Audit records written by a sink.",
        ["sink"],
        |stats| by_sink(stats, |sink| sink.written),
    );
    sampler.counters(
        "holdfast_audit_sink_lost_total",
        "Audit records that a sink failed to write.",
        ["sink"],
        |stats| by_sink(stats, |sink| sink.lost),
    );
    sampler.counters(
        "holdfast_audit_sink_errors_total",
        "Errors of an audit sink.",
        ["sink"],
        |stats| by_sink(stats, |sink| sink.errors),
    );
    sampler.gauges(
        "holdfast_audit_sink_hanging",
        "1 if an audit sink has not answered within --audit-deadline.",
        ["sink"],
        |stats| by_sink(stats, |sink| sink.hanging.into()),
    );
    sampler
}

fn by_sink(stats: &Stats, value: fn(&SinkStats) -> u64) -> Vec<([String; 1], u64)> {
    stats
        .sinks
        .iter()
        .map(|sink| ([sink.name.clone()], value(sink)))
        .collect()
}
