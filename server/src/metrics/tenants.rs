//! The series of tenants. Only the busiest have their own, because monitoring systems keep each
//! combination of labels for a long time.

use super::problems::{self, ProblemGauges};
use holdfast_node::admission::metrics::TenantCounts;
use holdfast_proto::CODES;
use holdfast_runtime::metrics::{IntCounterVec, IntGaugeVec, Registry};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum tenants with series of their own.
const LABELLED_MAX: usize = 100;
/// The label of all tenants without series of their own. The parentheses keep it apart from names.
const OTHER_LABEL: &str = "(other)";

/// The current values of a tenant.
#[derive(Clone, Debug, Default)]
pub(crate) struct TenantGauges {
    /// The tenant's ID in this cluster.
    pub(crate) id: u32,
    /// The tenant's name.
    pub(crate) name: Arc<str>,
    /// The requests and bytes of the tenant's clients.
    pub(crate) counts: TenantCounts,
    /// Open connections.
    pub(crate) connections: u64,
    /// Open watch streams.
    pub(crate) watch_streams: u64,
    /// Number of keys.
    pub(crate) keys: u64,
    /// Number of leases.
    pub(crate) leases: u64,
    /// Logical size of its data, including old revisions.
    pub(crate) db_size_bytes: u64,
    /// Its quota; `None` without one.
    pub(crate) quota_bytes: Option<u64>,
    /// Whether its quota alarm is raised.
    pub(crate) has_no_space: bool,
}

/// The counters of the series `(other)`. Each scrape adds the increase of the tenants that have no
/// series of their own. A plain sum would decrease when a tenant gets its own series, which
/// Prometheus takes for a reset.
#[derive(Default)]
pub(crate) struct OtherTenants(Mutex<OtherCounts>);

#[derive(Default)]
struct OtherCounts {
    others: TenantCounts,
    /// What was counted at the last scrape, by the tenant's number.
    last: HashMap<u32, TenantCounts>,
}

impl OtherTenants {
    /// Adds the series of all tenants.
    pub(crate) fn export(&self, r: &Registry, mut tenants: Vec<TenantGauges>) {
        tenants.sort_by_key(|tenant| (std::cmp::Reverse(tenant.counts.all_requests()), tenant.id));
        let unlabelled = tenants.split_off(tenants.len().min(LABELLED_MAX));
        let mut counted = self.0.lock();
        let mut last = HashMap::with_capacity(tenants.len() + unlabelled.len());
        last.extend(tenants.iter().map(|tenant| (tenant.id, tenant.counts)));
        for tenant in &unlabelled {
            let before = counted.last.get(&tenant.id).copied().unwrap_or_default();
            counted.others += tenant.counts.since(&before);
            last.insert(tenant.id, tenant.counts);
        }
        counted.last = last;
        let others = counted.others;
        drop(counted);
        if !unlabelled.is_empty() || others != TenantCounts::default() {
            let sum = |value: fn(&TenantGauges) -> u64| unlabelled.iter().map(value).sum::<u64>();
            tenants.push(TenantGauges {
                id: 0,
                name: OTHER_LABEL.into(),
                counts: others,
                connections: sum(|tenant| tenant.connections),
                watch_streams: sum(|tenant| tenant.watch_streams),
                keys: sum(|tenant| tenant.keys),
                leases: sum(|tenant| tenant.leases),
                db_size_bytes: sum(|tenant| tenant.db_size_bytes),
                quota_bytes: None,
                has_no_space: unlabelled.iter().any(|tenant| tenant.has_no_space),
            });
        }
        export(r, &tenants);
    }
}

/// Adds the series of these tenants.
pub(crate) fn export(r: &Registry, tenants: &[TenantGauges]) {
    let series = TenantSeries::new(r);
    for tenant in tenants {
        series.set(tenant);
    }
}

/// The size and the quota of one tenant, for etcd's gauges.
///
/// Alerts for etcd divide one gauge by the other. With sums over all tenants, they would stay
/// silent while one tenant is full. So the gauges describe the [fullest](QuotaUse::fullest) tenant.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct QuotaUse {
    pub(crate) size_bytes: u64,
    pub(crate) quota_bytes: Option<u64>,
}

impl QuotaUse {
    /// The one that has used the largest part of its quota. If none has a quota, the largest.
    pub(crate) fn fullest(all: impl Iterator<Item = QuotaUse>) -> QuotaUse {
        let order = |it: &QuotaUse| {
            let millionths =
                |quota: u64| u128::from(it.size_bytes) * 1_000_000 / u128::from(quota.max(1));
            (it.quota_bytes.map(millionths), it.size_bytes)
        };
        all.max_by_key(order).unwrap_or_default()
    }

    /// Adds the gauges.
    pub(crate) fn export(self, r: &Registry) {
        for (name, help, bytes) in [
            (
                "etcd_server_quota_backend_bytes",
                "Quota in bytes of the fullest tenant that the reader may see; 0 without a quota.",
                self.quota_bytes.unwrap_or(0),
            ),
            (
                "etcd_mvcc_db_total_size_in_bytes",
                "Logical size in bytes, with old revisions, of the fullest tenant that the reader may see.",
                self.size_bytes,
            ),
            (
                "etcd_mvcc_db_total_size_in_use_in_bytes",
                "The same as etcd_mvcc_db_total_size_in_bytes, because compaction frees the space.",
                self.size_bytes,
            ),
        ] {
            r.gauge(name, help)
                .set(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
    }
}

/// When the first client CA of a tenant expires.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientCaExpiry {
    /// The tenant; `None` for all that are not named.
    pub(crate) tenant: Option<String>,
    /// The time in seconds since 1970.
    pub(crate) not_after: u64,
}

impl ClientCaExpiry {
    /// The value of the label `tenant`.
    pub(crate) fn label(&self) -> &str {
        self.tenant.as_deref().unwrap_or(OTHER_LABEL)
    }
}

/// Adds the series of these expiries. Idle tenants have them, too.
pub(crate) fn export_expiries(r: &Registry, expiries: &[ClientCaExpiry]) {
    let gauges = r.gauges(
        "holdfast_client_ca_not_after_seconds",
        "First expiry among the tenant's client CAs, in seconds since 1970. At most the 100 earliest tenants are named.",
        &["tenant"],
    );
    for expiry in expiries {
        let value = i64::try_from(expiry.not_after).unwrap_or(i64::MAX);
        gauges.with_label_values(&[expiry.label()]).set(value);
    }
}

/// The values on the `/metrics` page of one tenant.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnGauges {
    /// The tenant.
    pub(crate) tenant: TenantGauges,
    /// Whether this member knows a leader.
    pub(crate) has_leader: bool,
    /// The tenant's current revision.
    pub(crate) revision: i64,
    /// The revision of the tenant's last compaction.
    pub(crate) compacted: i64,
    /// `None` if the tenant has no CA.
    pub(crate) client_ca: Option<ClientCaExpiry>,
    /// Whether a client certificate or a CA needs renewal.
    pub(crate) problems: [ProblemGauges; 2],
}

/// Renders the page of one tenant: its own series, and the etcd series that describe its data.
pub(crate) fn render_own(own: &OwnGauges) -> String {
    let r = Registry::default();
    let count = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    for (name, help, value) in [
        (
            "etcd_server_has_leader",
            "1 if this member knows a leader.",
            i64::from(own.has_leader),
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
    let quota_use = QuotaUse {
        size_bytes: own.tenant.db_size_bytes,
        quota_bytes: own.tenant.quota_bytes,
    };
    quota_use.export(&r);
    export(&r, std::slice::from_ref(&own.tenant));
    export_expiries(&r, own.client_ca.as_slice());
    problems::export(&r, &own.problems);
    r.text()
}

struct TenantSeries {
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

impl TenantSeries {
    fn new(r: &Registry) -> TenantSeries {
        TenantSeries {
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

    fn value(page: &str, family: &str, tenant: &str) -> Option<f64> {
        let label = format!("tenant=\"{tenant}\"}} ");
        let mut series = page.lines().filter(|line| line.starts_with(family));
        series.find_map(|line| line.split_once(&label)?.1.parse().ok())
    }

    #[test]
    fn only_the_busiest_tenants_have_their_own_series() {
        const REQUESTS: &str = "holdfast_tenant_requests_total";
        let others = OtherTenants::default();
        let scrape = |tenants| {
            let registry = Registry::default();
            others.export(&registry, tenants);
            registry.text()
        };
        let mut tenants: Vec<_> = (1..=150)
            .map(|id| tenant(id, 1_000 - u64::from(id)))
            .collect();
        let first = scrape(tenants.clone());
        assert_eq!(value(&first, REQUESTS, "t1"), Some(999.0));
        assert_eq!(value(&first, REQUESTS, "t101"), None);
        let before = value(&first, REQUESTS, OTHER_LABEL).unwrap();
        assert_eq!(before, (850..900).sum::<u64>() as f64);
        assert_eq!(
            value(&first, "holdfast_tenant_keys", OTHER_LABEL),
            Some(50.0)
        );
        // One of the others becomes busy. Their sum must not decrease, and has no request twice.
        tenants[149].counts.requests[0] += 10_000;
        let second = scrape(tenants.clone());
        assert_eq!(value(&second, REQUESTS, "t150"), Some(10_850.0));
        assert_eq!(value(&second, REQUESTS, OTHER_LABEL), Some(before));
        // The tenant that has lost its series counts with the others from now on.
        tenants[99].counts.requests[0] += 1;
        let third = scrape(tenants);
        assert_eq!(value(&third, REQUESTS, "t100"), None);
        assert_eq!(value(&third, REQUESTS, OTHER_LABEL), Some(before + 1.0));
    }
}
