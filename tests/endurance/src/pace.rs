//! Slows the traffic down while the machine is short of CPU.
//!
//! On an overloaded machine, calls time out, and the reconnecting clients add more load. Then no
//! repair or operation ends in time, and a run reports only its own overload. The measure of the
//! load is how late the suite's timers fire, because no fault of a member affects that.

use crate::journal::Journal;
use parking_lot::Mutex;
use std::time::{Duration, Instant};

const PROBE_INTERVAL: Duration = Duration::from_millis(200);
const PROBES_PER_REPORT: usize = 300;
/// Well below the members' heartbeat interval.
const LATENESS_MAX: Duration = Duration::from_millis(30);
/// The factors for a late and a punctual probe. They are in balance if one of 11 probes is late.
const SLOWER: f64 = 1.1;
const FASTER: f64 = 0.99;
/// Even at this slowdown, each tenant reaches the number of writes that a run must check.
const SLOWDOWN_MAX: f64 = 4.0;

pub(crate) struct Pace {
    slowdown: Mutex<f64>,
}

impl Pace {
    pub(crate) fn full_speed() -> Self {
        Self {
            slowdown: Mutex::new(1.0),
        }
    }

    /// The present length of a pause that takes `pause` at full speed.
    pub(crate) fn stretch(&self, pause: Duration) -> Duration {
        pause.mul_f64(*self.slowdown.lock())
    }

    /// Follows the load until the future is dropped.
    pub(crate) async fn adapt(&self, journal: &Journal) {
        for probe in 1..usize::MAX {
            let due = Instant::now() + PROBE_INTERVAL;
            tokio::time::sleep_until(due.into()).await;
            let factor = if due.elapsed() > LATENESS_MAX {
                SLOWER
            } else {
                FASTER
            };
            let mut slowdown = self.slowdown.lock();
            *slowdown = (*slowdown * factor).clamp(1.0, SLOWDOWN_MAX);
            if probe.is_multiple_of(PROBES_PER_REPORT) && *slowdown > SLOWER {
                let percent = 100.0 / *slowdown;
                journal.note(format_args!(
                    "the machine is busy: traffic runs at {percent:.0}%"
                ));
            }
        }
    }
}
