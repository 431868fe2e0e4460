//! The loads of the comparison and their targets.

use crate::{
    load::{Load, Settings},
    report::Report,
    tls::Dialer,
};

/// A measured figure. Lower is better, except for [`Figure::Throughput`] and
/// [`Figure::EventsPerSecond`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Figure {
    Throughput,
    ServerCpu,
    P50,
    P99,
    EventsPerSecond,
    CpuPerEvent,
    DeliveryP99,
    ScanP99Ratio,
    /// Resident memory of the server after all keys were written.
    Rss,
    /// Milliseconds from the restart with all keys until the server is ready.
    Restart,
}

impl Figure {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Throughput => "requests/s",
            Self::ServerCpu => "server CPU µs/request",
            Self::P50 => "p50 µs",
            Self::P99 => "p99 µs",
            Self::EventsPerSecond => "events/s",
            Self::CpuPerEvent => "server CPU µs/event",
            Self::DeliveryP99 => "delivery p99 µs",
            Self::ScanP99Ratio => "put p99, scan / calm",
            Self::Rss => "RSS MiB",
            Self::Restart => "restart to ready ms",
        }
    }

    /// The value of the figure in a report; `None` for [`Figure::Rss`] and [`Figure::Restart`].
    pub(crate) fn of(self, report: &Report) -> Option<f64> {
        let events = report.events.as_ref();
        match self {
            Self::Throughput => Some(report.throughput_per_second),
            Self::ServerCpu => report.server_cpu_us_per_request,
            Self::P50 => Some(report.latency_us.p50),
            Self::P99 => Some(report.latency_us.p99),
            Self::EventsPerSecond => events.map(|events| events.per_second),
            Self::CpuPerEvent => events.and_then(|events| events.server_cpu_us_per_event),
            Self::DeliveryP99 => events.map(|events| events.delivery_us.p99),
            Self::ScanP99Ratio => report.scan.as_ref().map(|scan| scan.p99_ratio),
            Self::Rss | Self::Restart => None,
        }
    }
}

/// The baseline for Holdfast's figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Against {
    Etcd,
    Noop,
    /// None: the figure itself is compared with the bound.
    Nothing,
}

/// Whether the bound is a minimum or a maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bound {
    AtLeast,
    AtMost,
}

/// A performance target.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    pub(crate) figure: Figure,
    pub(crate) against: Against,
    pub(crate) bound: Bound,
    pub(crate) limit: f64,
}

const fn at_least(figure: Figure, against: Against, limit: f64) -> Target {
    Target {
        figure,
        against,
        bound: Bound::AtLeast,
        limit,
    }
}

const fn at_most(figure: Figure, against: Against, limit: f64) -> Target {
    Target {
        figure,
        against,
        bound: Bound::AtMost,
        limit,
    }
}

/// A load of the comparison.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) load: Load,
    /// Number of requests in flight. With 1, there is a single connection.
    pub(crate) in_flight: usize,
    pub(crate) rate: Option<f64>,
    /// Whether the do-nothing server supports this load.
    pub(crate) noop: bool,
    pub(crate) shown: &'static [Figure],
    pub(crate) targets: &'static [Target],
}

impl Case {
    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        CASES.iter().find(|case| case.name == name)
    }

    pub(crate) fn settings(&self, dialer: Dialer) -> Settings {
        let defaults = Settings::new(self.load, dialer);
        Settings {
            connections: if self.in_flight == 1 { 1 } else { 4 },
            in_flight: self.in_flight,
            rate: self.rate,
            ..defaults
        }
    }
}

use Against::{Etcd, Noop, Nothing};
use Figure::{
    CpuPerEvent, DeliveryP99, EventsPerSecond, P50, P99, Restart, Rss, ScanP99Ratio, ServerCpu,
    Throughput,
};

const REQUEST_FIGURES: &[Figure] = &[Throughput, ServerCpu, P50, P99];
const EVENT_FIGURES: &[Figure] = &[EventsPerSecond, CpuPerEvent, DeliveryP99, Throughput];

/// All loads with their targets, in the order of the result table.
pub(crate) const CASES: &[Case] = &[
    Case {
        name: "put-1",
        load: Load::Put,
        in_flight: 1,
        rate: None,
        noop: true,
        shown: REQUEST_FIGURES,
        targets: &[at_most(ServerCpu, Etcd, 0.4), at_most(P50, Etcd, 0.75)],
    },
    Case {
        name: "put-100",
        load: Load::Put,
        in_flight: 100,
        rate: None,
        noop: true,
        shown: REQUEST_FIGURES,
        targets: &[
            at_least(Throughput, Etcd, 5.0),
            at_most(ServerCpu, Etcd, 0.2),
            at_most(P99, Etcd, 0.5),
        ],
    },
    Case {
        name: "txn-100",
        load: Load::Txn,
        in_flight: 100,
        rate: None,
        noop: true,
        shown: REQUEST_FIGURES,
        targets: &[
            at_least(Throughput, Etcd, 4.0),
            at_most(ServerCpu, Etcd, 0.35),
        ],
    },
    Case {
        name: "get-100",
        load: Load::Get,
        in_flight: 100,
        rate: None,
        noop: true,
        shown: REQUEST_FIGURES,
        targets: &[
            at_least(Throughput, Etcd, 8.0),
            at_most(ServerCpu, Etcd, 0.4),
            at_least(Throughput, Noop, 1.0),
        ],
    },
    Case {
        name: "range-100",
        load: Load::Range,
        in_flight: 100,
        rate: None,
        noop: true,
        shown: REQUEST_FIGURES,
        targets: &[
            at_least(Throughput, Etcd, 3.0),
            at_most(ServerCpu, Etcd, 0.3),
        ],
    },
    Case {
        name: "lease-grant-100",
        load: Load::LeaseGrant,
        in_flight: 100,
        rate: None,
        noop: true,
        shown: REQUEST_FIGURES,
        targets: &[
            at_least(Throughput, Etcd, 5.0),
            at_most(ServerCpu, Etcd, 0.15),
        ],
    },
    Case {
        name: "lease-keep-alive-100",
        load: Load::LeaseKeepAlive,
        in_flight: 100,
        rate: None,
        noop: true,
        shown: REQUEST_FIGURES,
        targets: &[at_least(Throughput, Etcd, 1.0)],
    },
    Case {
        name: "watch-prefix",
        load: Load::WatchPrefix,
        in_flight: 100,
        rate: None,
        noop: false,
        shown: EVENT_FIGURES,
        targets: &[
            at_least(EventsPerSecond, Etcd, 1.5),
            at_most(CpuPerEvent, Etcd, 0.6),
        ],
    },
    Case {
        name: "watch-prefix-paced",
        load: Load::WatchPrefix,
        in_flight: 100,
        rate: Some(200.0),
        noop: false,
        shown: EVENT_FIGURES,
        targets: &[at_most(DeliveryP99, Etcd, 1.0)],
    },
    Case {
        name: "watch-keys",
        load: Load::WatchKeys,
        in_flight: 100,
        rate: None,
        noop: false,
        shown: &[Throughput, ServerCpu, P50, DeliveryP99],
        targets: &[
            at_least(Throughput, Etcd, 1.1),
            at_most(ServerCpu, Etcd, 0.5),
        ],
    },
    Case {
        name: MILLION_KEYS,
        load: Load::Put,
        in_flight: 100,
        rate: None,
        noop: false,
        shown: &[Throughput, Rss, Restart],
        targets: &[at_most(Rss, Etcd, 0.5), at_most(Restart, Etcd, 0.5)],
    },
    Case {
        name: "million-keys-count",
        load: Load::Count,
        in_flight: 1,
        rate: None,
        noop: false,
        shown: &[P50, P99],
        targets: &[at_most(P50, Nothing, 1_000.0)],
    },
    Case {
        name: "million-keys-scan",
        load: Load::Scan,
        in_flight: 100,
        rate: Some(500.0),
        noop: false,
        shown: &[ScanP99Ratio, P99],
        targets: &[at_most(ScanP99Ratio, Nothing, 3.0)],
    },
];

/// The case that writes `--million` keys. The cases after it with the same number in their name use
/// these keys.
pub(crate) const MILLION_KEYS: &str = "million-keys";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_distinct_and_targets_are_shown() {
        for (index, case) in CASES.iter().enumerate() {
            assert!(CASES[..index].iter().all(|other| other.name != case.name));
            for target in case.targets {
                assert!(case.shown.contains(&target.figure), "{}", case.name);
            }
        }
    }
}
