//! The description of a load.

use crate::client::{dialer::Dialer, operations::store_keys};
use anyhow::{Result, anyhow};
use std::{
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

/// Enough to keep the server busy while some of them connect.
const LOADING_THREADS: usize = 4;

/// What one request does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Put,
    /// Puts a key if its revision is the last one seen, as Kubernetes does.
    Update,
    /// Creates a key and deletes it, each with a comparison of its revision.
    CreateAndDelete,
    /// Creates a key with a lease that it shares with others, like an event of Kubernetes.
    CreateExpiring,
    /// Puts a further key after comparing the revisions of all keys.
    GuardedPut,
    Get,
    /// Reads all keys at one revision, in pages of this many keys.
    List(i64),
    Count,
    LeaseGrant,
    /// Renews a lease. Each request in flight has its own lease and stream.
    LeaseKeepAlive,
    /// Compacts up to the time of the previous compaction. It needs the role `root`.
    Compact,
}

/// When requests are sent.
#[derive(Clone, Copy)]
pub(crate) enum Pace {
    /// A closed loop: each response is followed by the next request.
    InFlight(usize),
    /// An open loop: no request waits for an earlier one, so that stalls are not hidden.
    PerSecond(f64),
}

/// The watches of a workload's own puts. Each has its own stream.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Watches {
    None,
    /// This many watches of all keys.
    Prefix(usize),
    EachKey,
    /// This many watches of all keys, with previous values and progress notifications.
    Kubernetes(usize),
}

#[derive(Clone, Copy)]
pub(crate) struct Workload {
    pub(crate) operation: Operation,
    pub(crate) pace: Pace,
    pub(crate) keys: usize,
    /// Whether [`Job::store`] writes the keys.
    pub(crate) is_stored: bool,
    pub(crate) value_bytes: usize,
    /// They are spread over the members, beginning with the first.
    pub(crate) connections: usize,
    pub(crate) watches: Watches,
}

impl Workload {
    pub(crate) const fn new(operation: Operation, pace: Pace) -> Self {
        Self {
            operation,
            pace,
            keys: 100_000,
            is_stored: false,
            value_bytes: 256,
            connections: 3,
            watches: Watches::None,
        }
    }

    /// The bytes of values that one request puts.
    pub(super) fn put_bytes(&self) -> usize {
        use Operation::*;
        match self.operation {
            Put | Update | CreateAndDelete | CreateExpiring | GuardedPut => self.value_bytes,
            Get | List(_) | Count | LeaseGrant | LeaseKeepAlive | Compact => 0,
        }
    }

    pub(crate) const fn keys(self, keys: usize) -> Self {
        Self { keys, ..self }
    }

    pub(crate) const fn stored_keys(self, keys: usize) -> Self {
        Self {
            keys,
            is_stored: true,
            ..self
        }
    }

    pub(crate) const fn value_bytes(self, value_bytes: usize) -> Self {
        Self {
            value_bytes,
            ..self
        }
    }

    pub(crate) const fn connections(self, connections: usize) -> Self {
        Self {
            connections,
            ..self
        }
    }

    pub(crate) const fn watches(self, watches: Watches) -> Self {
        Self { watches, ..self }
    }
}

/// A workload with the servers and the key prefix that it uses.
#[derive(Clone)]
pub(crate) struct Job {
    pub(super) workload: Workload,
    pub(super) dialers: Vec<Dialer>,
    pub(super) prefix: String,
}

impl Job {
    /// Only one job at a time may write below `prefix`. Others may read its keys.
    pub(crate) fn new(workload: Workload, dialers: &[Dialer], prefix: &str) -> Self {
        Self {
            workload,
            dialers: dialers.to_vec(),
            prefix: prefix.to_owned(),
        }
    }

    /// The requests per second of an open loop.
    pub(crate) fn rate(&self) -> Option<f64> {
        match self.workload.pace {
            Pace::PerSecond(rate) => Some(rate),
            Pace::InFlight(_) => None,
        }
    }

    /// Writes the keys that must exist before the measurement.
    pub(crate) fn store(&self) -> Result<()> {
        let (workload, dialer) = (&self.workload, &self.dialers[0]);
        if workload.is_stored {
            store_keys(dialer, &self.prefix, workload.keys, workload.value_bytes)?;
        }
        Ok(())
    }
}

/// Stores the keys of all jobs as fast as possible.
pub(crate) fn store_all(jobs: &[Job]) -> Result<()> {
    let next = AtomicUsize::new(0);
    let store = || -> Result<()> {
        while let Some(job) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
            // After an error, the other threads take no further job.
            job.store()
                .inspect_err(|_| next.store(jobs.len(), Ordering::Relaxed))?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let mut threads = [store; LOADING_THREADS]
            .map(|store| scope.spawn(store))
            .into_iter();
        threads.try_for_each(|thread| thread.join().map_err(|_| anyhow!("a thread panicked"))?)
    })
}
