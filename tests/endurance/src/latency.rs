//! Collects the latencies of the clients' requests between two samples.

use parking_lot::Mutex;
use std::{mem, time::Duration};

/// The requests to one cluster that ended in one interval.
#[derive(Default)]
pub(crate) struct Requests {
    /// Includes the failed ones, because a timeout is the longest wait that a client sees.
    pub(crate) latencies: Vec<Duration>,
    pub(crate) failed: usize,
}

#[derive(Default)]
pub(crate) struct Latencies([Mutex<Requests>; 2]);

impl Latencies {
    pub(crate) fn record(&self, cluster: usize, took: Duration, succeeded: bool) {
        let mut requests = self.0[cluster].lock();
        requests.latencies.push(took);
        requests.failed += usize::from(!succeeded);
    }

    /// Returns the requests since the last call.
    pub(crate) fn take(&self, cluster: usize) -> Requests {
        mem::take(&mut self.0[cluster].lock())
    }
}
