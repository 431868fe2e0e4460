//! Counters and durations of applied commands, by kind of operation.

use holdfast_runtime::metrics::{Histogram, IntCounter, Registry, doubling};
use holdfast_state::{Applied, CommandResponse, StepResponse};
use std::time::Duration;

pub(super) struct ApplyMetrics {
    puts: IntCounter,
    deletes: IntCounter,
    txns: IntCounter,
    leases_granted: IntCounter,
    leases_revoked: IntCounter,
    lease_ttl: Histogram,
    durations: ApplyDurations,
}

/// The series of `etcd_server_apply_duration_seconds`, by kind of operation.
struct ApplyDurations {
    put: Histogram,
    delete: Histogram,
    txn: Histogram,
    compaction: Histogram,
    lease_grant: Histogram,
    lease_revoke: Histogram,
    other: Histogram,
    refused: Histogram,
}

/// The number of operations in one command.
#[derive(Default)]
struct OperationCounts {
    ranges: u64,
    puts: u64,
    deletes: u64,
}

impl ApplyMetrics {
    pub(super) fn new(registry: &Registry) -> ApplyMetrics {
        let durations = registry.histograms(
            "etcd_server_apply_duration_seconds",
            "Time to apply a command. The time of a Raft entry is divided evenly among its commands.",
            &["version", "op", "success"],
            doubling(0.0001, 20),
        );
        let duration = |op, success| durations.with_label_values(&["v3", op, success]);
        ApplyMetrics {
            puts: registry.counter(
                "etcd_mvcc_put_total",
                "Puts applied, including those in transactions.",
            ),
            deletes: registry.counter(
                "etcd_mvcc_delete_total",
                "Deletes applied, including those in transactions.",
            ),
            txns: registry.counter(
                "etcd_mvcc_txn_total",
                "Transactions applied that had more than one operation.",
            ),
            leases_granted: registry
                .counter("etcd_debugging_lease_granted_total", "Leases granted."),
            leases_revoked: registry.counter(
                "etcd_debugging_lease_revoked_total",
                "Leases revoked, including expired ones.",
            ),
            lease_ttl: registry.histogram(
                "etcd_debugging_lease_ttl_total",
                "TTL of the granted leases in seconds.",
                doubling(1.0, 24),
            ),
            durations: ApplyDurations {
                put: duration("Put", "true"),
                delete: duration("DeleteRange", "true"),
                txn: duration("Txn", "true"),
                compaction: duration("Compaction", "true"),
                lease_grant: duration("LeaseGrant", "true"),
                lease_revoke: duration("LeaseRevoke", "true"),
                other: duration("Other", "true"),
                refused: duration("Any", "false"),
            },
        }
    }

    /// Counts the commands of a Raft entry and returns how many ranges they read.
    pub(super) fn count<'a>(
        &self,
        duration: Duration,
        outcomes: impl Iterator<Item = &'a Applied> + Clone,
    ) -> u64 {
        let seconds_per_command = duration.as_secs_f64() / outcomes.clone().count().max(1) as f64;
        let mut sum = OperationCounts::default();
        let mut txns = 0;
        for Applied { outcome, .. } in outcomes {
            let histogram = match outcome.as_ref().map(CommandResponse::so_far) {
                Err(_) => &self.durations.refused,
                Ok(CommandResponse::Put(_)) => {
                    sum.puts += 1;
                    &self.durations.put
                }
                Ok(CommandResponse::Delete(_)) => {
                    sum.deletes += 1;
                    &self.durations.delete
                }
                Ok(CommandResponse::Txn(txn)) => {
                    let mut operations = OperationCounts::default();
                    operations.add(&txn.steps);
                    // Like etcd, counts a transaction with a single operation as that operation.
                    if operations.ranges + operations.puts + operations.deletes > 1 {
                        txns += 1;
                    }
                    sum.ranges += operations.ranges;
                    sum.puts += operations.puts;
                    sum.deletes += operations.deletes;
                    &self.durations.txn
                }
                Ok(CommandResponse::Compacted { .. }) => &self.durations.compaction,
                Ok(CommandResponse::LeaseGranted { ttl, .. }) => {
                    self.leases_granted.inc();
                    self.lease_ttl.observe(*ttl as f64);
                    &self.durations.lease_grant
                }
                Ok(CommandResponse::LeaseRevoked { .. }) => {
                    self.leases_revoked.inc();
                    &self.durations.lease_revoke
                }
                Ok(_) => &self.durations.other,
            };
            histogram.observe(seconds_per_command);
        }
        for (counter, count) in [
            (&self.puts, sum.puts),
            (&self.deletes, sum.deletes),
            (&self.txns, txns),
        ] {
            if count > 0 {
                counter.inc_by(count);
            }
        }
        sum.ranges
    }
}

impl OperationCounts {
    /// Recursion is safe: the command's decoder bounds the nesting.
    fn add(&mut self, steps: &[StepResponse]) {
        for step in steps {
            match step {
                StepResponse::Range(_) => self.ranges += 1,
                StepResponse::Put(_) => self.puts += 1,
                StepResponse::Delete(_) => self.deletes += 1,
                StepResponse::Txn(txn) => self.add(&txn.steps),
            }
        }
    }
}
