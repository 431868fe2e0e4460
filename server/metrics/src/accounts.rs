//! The series of accounts, by resource and by class. No label has a name that a client chooses.

use holdfast_shares::{Account, Class, Resource, Usage};
use holdfast_telemetry::Registrar;
use prometheus::Registry;
use prometheus::proto::MetricFamily;

/// The sums over the accounts of each class.
#[derive(Clone, Debug, Default)]
pub struct AccountGauges {
    /// The memory that all accounts share, in bytes.
    pub memory_bytes: u64,
    /// What they have done since the start, by class.
    pub usage: [Usage; Class::ALL.len()],
    /// What they hold, by class and resource.
    pub held: [[u64; Resource::ALL.len()]; Class::ALL.len()],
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

    pub(crate) fn families(&self) -> Vec<MetricFamily> {
        let registry = Registry::new();
        let r = Registrar {
            registry: &registry,
        };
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
        for class in Class::ALL {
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
        registry.gather()
    }
}
