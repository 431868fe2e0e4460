//! Durations of requests, by etcd's names for their types.

use holdfast_proto::Rpc;
use holdfast_runtime::metrics::{Histogram, HistogramVec, Registry, doubling};
use std::sync::OnceLock;
use std::time::Duration;
use tonic::Code;

/// The series of one type of request.
struct TypeSeries {
    name: String,
    /// Failure, then success. Each is created at its first use, which keeps the page short.
    series: [OnceLock<Histogram>; 2],
}

impl TypeSeries {
    fn new(name: String) -> TypeSeries {
        TypeSeries {
            name,
            series: Default::default(),
        }
    }
}

/// etcd's name for the type of an RPC. `None` for those that it does not measure: all but ranges
/// and the requests that go through its log.
fn type_name(rpc: Rpc) -> Option<String> {
    let method = rpc.row().method;
    match rpc {
        Rpc::Compact => Some("Compaction".to_owned()),
        Rpc::Range
        | Rpc::Put
        | Rpc::DeleteRange
        | Rpc::Txn
        | Rpc::LeaseGrant
        | Rpc::LeaseRevoke
        | Rpc::Alarm => Some(method.to_owned()),
        _ if rpc.row().service != "etcdserverpb.Auth" => None,
        _ if method.starts_with("Auth") => Some(method.to_owned()),
        _ => Some(format!("Auth{method}")),
    }
}

/// Records durations without hashing labels or taking a lock.
pub(crate) struct RequestDurations {
    histograms: HistogramVec,
    /// Indexed by the discriminant of [`Rpc`].
    by_rpc: Vec<Option<TypeSeries>>,
    read_only_txn: TypeSeries,
}

impl RequestDurations {
    pub(super) fn new(registry: &Registry) -> RequestDurations {
        let series_for = |rpc: &Rpc| type_name(*rpc).map(TypeSeries::new);
        RequestDurations {
            histograms: registry.histograms(
                "etcd_server_request_duration_seconds",
                "Duration of requests for keys, leases, alarms, users and roles, including their time in queues.",
                &["type", "success"],
                doubling(0.001, 14),
            ),
            by_rpc: Rpc::ALL.iter().map(series_for).collect(),
            read_only_txn: TypeSeries::new("ReadonlyTxn".to_owned()),
        }
    }

    /// Records a unary call that has ended. `is_read_only` matters only for transactions.
    pub(crate) fn record(&self, rpc: Rpc, is_read_only: bool, code: Code, took: Duration) {
        let type_series = match &self.by_rpc[rpc as usize] {
            _ if rpc == Rpc::Txn && is_read_only => &self.read_only_txn,
            Some(type_series) => type_series,
            None => return,
        };
        let is_success = code == Code::Ok;
        let series = type_series.series[usize::from(is_success)].get_or_init(|| {
            let success = if is_success { "true" } else { "false" };
            self.histograms
                .with_label_values(&[type_series.name.as_str(), success])
        });
        series.observe(took.as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_have_etcds_names() {
        for (rpc, name) in [
            (Rpc::Put, Some("Put")),
            (Rpc::Compact, Some("Compaction")),
            (Rpc::Authenticate, Some("Authenticate")),
            (Rpc::UserAdd, Some("AuthUserAdd")),
            (Rpc::Status, None),
        ] {
            assert_eq!(type_name(rpc).as_deref(), name);
        }
    }
}
