//! Metrics of logins and of password hashing.

use holdfast_runtime::metrics::{Histogram, Registry, Sampler, doubling};

/// How long passwords wait for a thread, and how long it hashes them.
#[derive(Clone, Debug)]
pub struct HashingMetrics {
    pub(crate) hashing_seconds: Histogram,
    pub(crate) waiting_seconds: Histogram,
}

impl HashingMetrics {
    /// Registers the metrics.
    pub fn new(r: &Registry) -> HashingMetrics {
        HashingMetrics {
            hashing_seconds: r.histogram(
                "holdfast_password_hashing_seconds",
                "Time to hash a password.",
                doubling(0.005, 12),
            ),
            waiting_seconds: r.histogram(
                "holdfast_password_waiting_seconds",
                "Time that a password waited in the queue for hashing.",
                doubling(0.001, 15),
            ),
        }
    }
}

/// Registers the metrics that are read from the statistics of logins.
pub fn sampler(registry: &Registry) -> Sampler<LoginStats> {
    let mut sampler = Sampler::<LoginStats>::new(registry);
    sampler.counters(
        "holdfast_logins_total",
        "Logins with a password, by result.",
        ["result"],
        |logins| {
            let results = [
                ("right", logins.right),
                ("wrong", logins.wrong),
                ("blocked_user", logins.blocked_user),
                ("blocked_source", logins.blocked_source),
                ("busy", logins.busy),
                ("too_long", logins.too_long),
            ];
            results
                .map(|(result, count)| ([result.to_owned()], count))
                .into()
        },
    );
    sampler.counter(
        "holdfast_passwords_hashed_total",
        "New passwords hashed for storage.",
        |logins| logins.stored,
    );
    sampler.gauge(
        "holdfast_passwords_waiting",
        "Passwords waiting in the queue for hashing.",
        |logins| logins.waiting,
    );
    sampler.gauge(
        "holdfast_password_hashing_bytes",
        "Memory used for password hashing, in bytes.",
        |logins| logins.memory_bytes,
    );
    sampler
}

/// Counters since the start, and current usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoginStats {
    /// Successful checks.
    pub right: u64,
    /// Wrong passwords, including those for unknown users.
    pub wrong: u64,
    /// Refused because of the user's earlier failures.
    pub blocked_user: u64,
    /// Refused because of earlier failures from the same address.
    pub blocked_source: u64,
    /// Refused because the queue was full, or the wait too long.
    pub busy: u64,
    /// Refused because of the length.
    pub too_long: u64,
    /// New hashes to be stored, including upgrades of old ones.
    pub stored: u64,
    /// Total hashing time of all threads, in nanoseconds.
    pub hashing_nanos: u64,
    /// Passwords in the queue.
    pub waiting: usize,
    /// Passwords being hashed.
    pub(crate) running: usize,
    /// Memory in use for hashing, in bytes.
    pub memory_bytes: u64,
    /// Number of pairs, sources or users with recorded failures, whichever is greatest.
    pub(crate) remembered: usize,
}
