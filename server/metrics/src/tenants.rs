//! The series of tenants. Only the busiest have their own, because monitoring systems keep each
//! combination of labels for a long time.

use crate::calls::CODES;
use crate::render;
use holdfast_telemetry::Registrar;
use parking_lot::Mutex;
use prometheus::proto::MetricFamily;
use prometheus::{IntCounterVec, IntGaugeVec, Registry};
use std::collections::HashMap;
use std::ops::AddAssign;
use std::sync::Arc;

/// Maximum tenants with series of their own.
const LABELLED_MAX: usize = 100;
/// The label of all tenants without series of their own. The parentheses keep it apart from names.
const OTHER: &str = "(other)";

/// What the clients of a tenant have done on this member since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TenantCounts {
    /// Requests, by the number of their status code.
    pub requests: [u64; CODES.len()],
    /// Bytes received from its clients.
    pub received_bytes: u64,
    /// Bytes sent to its clients.
    pub sent_bytes: u64,
}

impl TenantCounts {
    /// The number of all requests.
    pub fn all_requests(&self) -> u64 {
        self.requests.iter().sum()
    }

    fn since(&self, before: &TenantCounts) -> TenantCounts {
        TenantCounts {
            requests: std::array::from_fn(|code| {
                self.requests[code].saturating_sub(before.requests[code])
            }),
            received_bytes: self.received_bytes.saturating_sub(before.received_bytes),
            sent_bytes: self.sent_bytes.saturating_sub(before.sent_bytes),
        }
    }
}

impl AddAssign for TenantCounts {
    fn add_assign(&mut self, more: TenantCounts) {
        for (sum, more) in self.requests.iter_mut().zip(more.requests) {
            *sum += more;
        }
        self.received_bytes += more.received_bytes;
        self.sent_bytes += more.sent_bytes;
    }
}

/// The current values of a tenant.
#[derive(Clone, Debug, Default)]
pub struct TenantGauges {
    /// Its number.
    pub id: u32,
    /// Its name.
    pub name: Arc<str>,
    /// What its clients have done.
    pub counts: TenantCounts,
    /// Their open connections.
    pub connections: u64,
    /// Their open watch streams.
    pub watch_streams: u64,
    /// Number of keys.
    pub keys: u64,
    /// Number of leases.
    pub leases: u64,
    /// Logical size of its data, including old revisions.
    pub db_size_bytes: u64,
    /// Its quota; `None` without one.
    pub quota_bytes: Option<u64>,
    /// Whether its quota alarm is raised.
    pub has_no_space: bool,
}

/// Remembers what the tenants without series of their own have done, so that the sum never
/// decreases when a tenant gets its own.
#[derive(Default)]
pub(crate) struct OtherTenants(Mutex<Counted>);

#[derive(Default)]
struct Counted {
    others: TenantCounts,
    /// What was counted at the last scrape, by the tenant's number.
    last: HashMap<u32, TenantCounts>,
}

impl OtherTenants {
    /// The series of all tenants.
    pub(crate) fn families(&self, mut tenants: Vec<TenantGauges>) -> Vec<MetricFamily> {
        tenants.sort_by_key(|tenant| std::cmp::Reverse(tenant.counts.all_requests()));
        let rest = tenants.split_off(tenants.len().min(LABELLED_MAX));
        let mut counted = self.0.lock();
        let mut last = HashMap::with_capacity(tenants.len() + rest.len());
        last.extend(tenants.iter().map(|tenant| (tenant.id, tenant.counts)));
        for tenant in &rest {
            let before = counted.last.get(&tenant.id).copied().unwrap_or_default();
            counted.others += tenant.counts.since(&before);
            last.insert(tenant.id, tenant.counts);
        }
        counted.last = last;
        let others = counted.others;
        drop(counted);
        if !rest.is_empty() || others != TenantCounts::default() {
            let sum = |value: fn(&TenantGauges) -> u64| rest.iter().map(value).sum::<u64>();
            tenants.push(TenantGauges {
                id: 0,
                name: OTHER.into(),
                counts: others,
                connections: sum(|tenant| tenant.connections),
                watch_streams: sum(|tenant| tenant.watch_streams),
                keys: sum(|tenant| tenant.keys),
                leases: sum(|tenant| tenant.leases),
                db_size_bytes: sum(|tenant| tenant.db_size_bytes),
                quota_bytes: None,
                has_no_space: rest.iter().any(|tenant| tenant.has_no_space),
            });
        }
        families(&tenants)
    }
}

/// The series of these tenants.
pub(crate) fn families(tenants: &[TenantGauges]) -> Vec<MetricFamily> {
    let registry = Registry::new();
    let series = Series::new(&Registrar {
        registry: &registry,
    });
    for tenant in tenants {
        series.set(tenant);
    }
    registry.gather()
}

/// When the first client CA of a tenant expires.
#[derive(Clone, Debug, Default)]
pub struct ClientCaExpiry {
    /// The tenant; `None` for all that are not named.
    pub tenant: Option<String>,
    /// The time in seconds since 1970.
    pub not_after: u64,
}

impl ClientCaExpiry {
    /// The value of the label `tenant`.
    pub fn label(&self) -> &str {
        self.tenant.as_deref().unwrap_or(OTHER)
    }
}

/// The series of these expiries. Idle tenants have them, too.
pub(crate) fn expiry_families(expiries: &[ClientCaExpiry]) -> Vec<MetricFamily> {
    let registry = Registry::new();
    let r = Registrar {
        registry: &registry,
    };
    let gauges = r.gauges(
        "holdfast_client_ca_not_after_seconds",
        "First expiry among the tenant's client CAs, in seconds since 1970. At most the 100 earliest tenants are named.",
        &["tenant"],
    );
    for expiry in expiries {
        let value = i64::try_from(expiry.not_after).unwrap_or(i64::MAX);
        gauges.with_label_values(&[expiry.label()]).set(value);
    }
    registry.gather()
}

/// What a tenant's own users may know beside [`TenantGauges`].
#[derive(Clone, Debug, Default)]
pub struct OwnGauges {
    /// The tenant.
    pub tenant: TenantGauges,
    /// Whether this member knows a leader.
    pub has_leader: bool,
    /// The tenant's current revision.
    pub revision: i64,
    /// The revision of the tenant's last compaction.
    pub compacted: i64,
    /// `None` if the tenant has no CA.
    pub client_ca: Option<ClientCaExpiry>,
}

/// The page of one tenant: its series, and those of etcd's that are about its data.
pub fn render_own(own: &OwnGauges) -> String {
    let registry = Registry::new();
    let r = Registrar {
        registry: &registry,
    };
    let count = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let bytes = count(own.tenant.db_size_bytes);
    for (name, help, value) in [
        (
            "etcd_server_has_leader",
            "1 if this member knows a leader.",
            i64::from(own.has_leader),
        ),
        (
            "etcd_server_quota_backend_bytes",
            "Quota for the logical size of the data, in bytes; 0 without a quota.",
            count(own.tenant.quota_bytes.unwrap_or(0)),
        ),
        (
            "etcd_mvcc_db_total_size_in_bytes",
            "Logical size of the data in bytes, including old revisions.",
            bytes,
        ),
        (
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Logical size of the data in bytes, without what compaction has marked for removal.",
            bytes,
        ),
        (
            "etcd_debugging_mvcc_keys_total",
            "Number of keys.",
            count(own.tenant.keys),
        ),
        (
            "etcd_debugging_mvcc_current_revision",
            "The current revision.",
            own.revision,
        ),
        (
            "etcd_debugging_mvcc_compact_revision",
            "The revision of the last compaction.",
            own.compacted,
        ),
        (
            "etcd_debugging_mvcc_watch_stream_total",
            "Open watch streams.",
            count(own.tenant.watch_streams),
        ),
    ] {
        r.gauge(name, help).set(value);
    }
    let mut all = registry.gather();
    all.extend(families(std::slice::from_ref(&own.tenant)));
    all.extend(expiry_families(own.client_ca.as_slice()));
    render::text(all)
}

struct Series {
    requests: IntCounterVec,
    received_bytes: IntCounterVec,
    sent_bytes: IntCounterVec,
    connections: IntGaugeVec,
    watch_streams: IntGaugeVec,
    keys: IntGaugeVec,
    leases: IntGaugeVec,
    db_size: IntGaugeVec,
    quota_bytes: IntGaugeVec,
    no_space: IntGaugeVec,
}

impl Series {
    fn new(r: &Registrar<'_>) -> Series {
        Series {
            requests: r.counters(
                "holdfast_tenant_requests_total",
                "RPCs completed for clients of the tenant, by status code.",
                &["tenant", "code"],
            ),
            received_bytes: r.counters(
                "holdfast_tenant_received_bytes_total",
                "Bytes received from clients of the tenant.",
                &["tenant"],
            ),
            sent_bytes: r.counters(
                "holdfast_tenant_sent_bytes_total",
                "Bytes sent to clients of the tenant.",
                &["tenant"],
            ),
            connections: r.gauges(
                "holdfast_tenant_connections",
                "Open connections of the tenant's clients.",
                &["tenant"],
            ),
            watch_streams: r.gauges(
                "holdfast_tenant_watch_streams",
                "Open watch streams of the tenant's clients.",
                &["tenant"],
            ),
            keys: r.gauges(
                "holdfast_tenant_keys",
                "Number of the tenant's keys.",
                &["tenant"],
            ),
            leases: r.gauges(
                "holdfast_tenant_leases",
                "Number of the tenant's leases.",
                &["tenant"],
            ),
            db_size: r.gauges(
                "holdfast_tenant_db_size_bytes",
                "Logical size of the tenant's data in bytes, including old revisions.",
                &["tenant"],
            ),
            quota_bytes: r.gauges(
                "holdfast_tenant_quota_bytes",
                "Quota for the logical size of the tenant's data, in bytes; 0 without a quota.",
                &["tenant"],
            ),
            no_space: r.gauges(
                "holdfast_tenant_no_space",
                "1 while the tenant's NOSPACE alarm is raised; puts are refused then.",
                &["tenant"],
            ),
        }
    }

    fn set(&self, tenant: &TenantGauges) {
        let name = &*tenant.name;
        for (code, count) in CODES.iter().zip(tenant.counts.requests) {
            if count > 0 {
                let requests = self.requests.with_label_values(&[name, code]);
                requests.inc_by(count);
            }
        }
        for (counter, value) in [
            (&self.received_bytes, tenant.counts.received_bytes),
            (&self.sent_bytes, tenant.counts.sent_bytes),
        ] {
            counter.with_label_values(&[name]).inc_by(value);
        }
        for (gauge, value) in [
            (&self.connections, tenant.connections),
            (&self.watch_streams, tenant.watch_streams),
            (&self.keys, tenant.keys),
            (&self.leases, tenant.leases),
            (&self.db_size, tenant.db_size_bytes),
            (&self.quota_bytes, tenant.quota_bytes.unwrap_or(0)),
            (&self.no_space, u64::from(tenant.has_no_space)),
        ] {
            let value = i64::try_from(value).unwrap_or(i64::MAX);
            gauge.with_label_values(&[name]).set(value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenant(id: u32, requests: u64) -> TenantGauges {
        let mut counts = TenantCounts::default();
        counts.requests[0] = requests;
        TenantGauges {
            id,
            name: format!("t{id}").into(),
            counts,
            keys: 1,
            ..TenantGauges::default()
        }
    }

    fn value(families: &[MetricFamily], family: &str, tenant: &str) -> Option<f64> {
        let family = families.iter().find(|found| found.name() == family)?;
        let metric = family.get_metric().iter().find(|metric| {
            let mut labels = metric.get_label().iter();
            labels.any(|label| label.name() == "tenant" && label.value() == tenant)
        })?;
        Some(metric.get_counter().get_value() + metric.get_gauge().get_value())
    }

    #[test]
    fn only_the_busiest_have_their_own_series() {
        const REQUESTS: &str = "holdfast_tenant_requests_total";
        let others = OtherTenants::default();
        let mut tenants: Vec<_> = (1..=150)
            .map(|id| tenant(id, 1_000 - u64::from(id)))
            .collect();
        let first = others.families(tenants.clone());
        assert_eq!(value(&first, REQUESTS, "t1"), Some(999.0));
        assert_eq!(value(&first, REQUESTS, "t101"), None);
        let before = value(&first, REQUESTS, OTHER).unwrap();
        assert_eq!(before, (850..900).sum::<u64>() as f64);
        assert_eq!(value(&first, "holdfast_tenant_keys", OTHER), Some(50.0));
        // One of the others becomes busy. Their sum must not decrease, and has no request twice.
        tenants[149].counts.requests[0] += 10_000;
        let second = others.families(tenants.clone());
        assert_eq!(value(&second, REQUESTS, "t150"), Some(10_850.0));
        assert_eq!(value(&second, REQUESTS, OTHER), Some(before));
        // The tenant that has lost its series counts with the others from now on.
        tenants[99].counts.requests[0] += 1;
        let third = others.families(tenants);
        assert_eq!(value(&third, REQUESTS, "t100"), None);
        assert_eq!(value(&third, REQUESTS, OTHER), Some(before + 1.0));
    }
}
