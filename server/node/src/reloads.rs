//! Tracks the files that a running member has failed to reload, for its health report.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Shorter failures are not reported: a certificate and its key are replaced one after the other,
/// and do not match in between.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// The current failures, by the description of their files. Each has the time when it began, and
/// its last error.
#[derive(Default)]
pub struct ReloadFailures(Mutex<BTreeMap<&'static str, (Instant, String)>>);

impl ReloadFailures {
    /// Records the outcome of an attempt to load `files`, such as "its audit rules".
    pub fn record(&self, files: &'static str, outcome: Result<(), String>) {
        let mut failures = self.0.lock();
        let earlier = failures.remove(files);
        if let Err(error) = outcome {
            let since = earlier.map_or_else(Instant::now, |(since, _)| since);
            failures.insert(files, (since, error));
        }
    }

    /// Describes each failure that has lasted for [`REPORT_DELAY`].
    pub fn describe(&self) -> Vec<String> {
        let failures = self.0.lock();
        let lasting = failures
            .iter()
            .filter(|(_, (since, _))| since.elapsed() >= REPORT_DELAY);
        lasting
            .map(|(files, (_, error))| format!("{files} ({error})"))
            .collect()
    }
}
