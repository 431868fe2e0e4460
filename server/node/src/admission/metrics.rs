//! The series of accounts, by resource and by class. No label has a name that a client chooses.

use holdfast_proto::CODES;
use holdfast_runtime::metrics::Registry;
use holdfast_runtime::shares::{Account, AccountClass, Resource, Usage};
use std::ops::AddAssign;

/// The sums over the accounts of each class.
#[derive(Clone, Debug, Default)]
pub struct AccountGauges {
    /// The memory that all accounts share, in bytes.
    pub memory_bytes: u64,
    /// The usage since the start of the process, by class.
    pub usage: [Usage; AccountClass::ALL.len()],
    /// The amounts that accounts hold now, by class and resource.
    pub held: [[u64; Resource::ALL.len()]; AccountClass::ALL.len()],
}

impl AccountGauges {
    /// Adds what an account holds, and its `new` usage.
    pub fn add(&mut self, account: &Account, new: Usage) {
        let class = account.class() as usize;
        self.usage[class] += new;
        for (sum, resource) in self.held[class].iter_mut().zip(Resource::ALL) {
            *sum += account.holdings().of(*resource);
        }
    }

    /// Adds the series to the registry of one scrape.
    pub fn export(&self, r: &Registry) {
        let memory = r.gauge(
            "holdfast_account_memory_capacity_bytes",
            "Memory that all accounts share, in bytes.",
        );
        memory.set(self.memory_bytes as i64);
        let held = r.gauges(
            "holdfast_account_held",
            "What accounts hold: a number of watches, streams, connections or jobs, otherwise bytes.",
            &["class", "resource"],
        );
        let units = r.counters(
            "holdfast_account_request_units_total",
            "Request units that accounts have used.",
            &["class"],
        );
        let throttled = r.counters(
            "holdfast_account_throttled_total",
            "How often an account was refused something, or had to wait, because of its share or limit.",
            &["class"],
        );
        for class in AccountClass::ALL {
            let (label, usage) = (class.label(), self.usage[class as usize]);
            units.with_label_values(&[label]).inc_by(usage.units);
            throttled
                .with_label_values(&[label])
                .inc_by(usage.throttled);
            for (resource, sum) in Resource::ALL.iter().zip(self.held[class as usize]) {
                held.with_label_values(&[label, resource.label()])
                    .set(sum as i64);
            }
        }
    }
}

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

    /// What was counted after `before`.
    pub fn since(&self, before: &TenantCounts) -> TenantCounts {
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
