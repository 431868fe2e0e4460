//! Limits the CPU time of a throttled account while other threads wait for its CPUs.
//!
//! Priorities are not enough. A worker serves all accounts, and the kernel makes a thread that has
//! used much time wait longer. If a CPU is free for each thread, nothing is limited.

use crate::Account;
use std::time::Duration;

/// If a yield takes longer, another thread has used the CPU.
pub(crate) const FREE_YIELD_MAX: Duration = Duration::from_micros(30);
/// So much of the account's CPU time after such a yield is limited.
const CONTESTED_TIME: Duration = Duration::from_millis(20);
/// An account may use at once what it was allowed in this time, and has not used.
const SAVED_MAX: Duration = Duration::from_millis(250);
/// The longest rest. The account's keep-alives wait for it, too.
const REST_MAX: Duration = Duration::from_millis(50);

/// The token bucket for the CPU time of an account, or of the users of a tenant.
#[derive(Default)]
pub(crate) struct CpuBucket {
    /// What is left of [`CONTESTED_TIME`].
    contested: Duration,
    /// When its time so far is within the limit, by the ledger's clock.
    paid_at: Duration,
}

impl CpuBucket {
    /// Pays for the contested part of `time` at the rate `cpus`. Returns how long that takes.
    pub(crate) fn pay(
        &mut self,
        now: Duration,
        time: Duration,
        cpus: f64,
        wait_max: Duration,
    ) -> Option<Duration> {
        let time = time.min(self.contested);
        if time.is_zero() {
            return None;
        }
        self.contested -= time;
        let begin = self.paid_at.max(now.saturating_sub(SAVED_MAX));
        self.paid_at = (begin + time.div_f64(cpus)).min(now + wait_max);
        (self.paid_at > now).then(|| self.paid_at - now)
    }
}

impl Account {
    /// Notes how long a thread that works for it has waited after it yielded its CPU.
    pub fn yielded(&self, waited: Duration) {
        if waited > FREE_YIELD_MAX {
            self.cpu_bucket.lock().contested = CONTESTED_TIME;
            if self.shares_cpu_limit() {
                self.tenant.common_limit.lock().bucket.contested = CONTESTED_TIME;
            }
        }
    }

    /// Whether it is at its limit, so that its responses may be slow through no fault of its clients.
    pub fn is_resting(&self) -> bool {
        self.throttled_cpus().is_some()
            && self.cpu_bucket.lock().paid_at > self.ledger().now().saturating_sub(REST_MAX)
            || self.share_wait().is_some()
    }

    /// Counts CPU time against its limit. Returns how long this thread must not work for it: at
    /// most 50 ms. Its threads continue in the order of these calls.
    pub fn rest_after(&self, time: Duration) -> Option<Duration> {
        let cpus = self.throttled_cpus()?;
        let now = self.ledger().now();
        self.cpu_bucket.lock().pay(now, time, cpus, REST_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Class, Ledger, TenantAccount};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    const MILLI: Duration = Duration::from_millis(1);

    /// The milliseconds of ten seconds in which an account works, if it wants to in `wanted` of each
    /// thousand. Each of its yields takes `waited`, and another account stalls a worker for `stall`.
    fn worked(wanted: u64, waited: Duration, stall: Duration) -> u64 {
        let millis = Arc::new(AtomicU64::new(0));
        let clock = millis.clone();
        let ledger = Ledger::new(|_| 1, move || Duration::from_millis(clock.load(Relaxed)));
        ledger.set_latency_target(5 * MILLI, 2);
        let account = Account::new(TenantAccount::new(ledger.clone()), Class::User, "a".into());
        let (mut worked, mut rested_at) = (0, 0);
        for now in 1_000..11_000 {
            millis.store(now, Relaxed);
            ledger.observe_stall(stall);
            ledger.observe_latency(MILLI);
            if now >= rested_at && now % 1_000 < wanted {
                worked += 1;
                account.yielded(waited);
                rested_at = now + account.rest_after(MILLI).unwrap_or_default().as_millis() as u64;
            }
        }
        assert!(account.rest_after(Duration::MAX) <= Some(REST_MAX));
        worked
    }

    #[test]
    fn long_stalls_limit_an_account_to_a_tenth_of_a_cpu() {
        assert!((1_000..1_050).contains(&worked(1_000, MILLI, 3 * MILLI)));
        assert_eq!(worked(1_000, MILLI, MILLI / 2), 10_000);
    }

    #[test]
    fn work_for_which_no_thread_waits_is_not_limited() {
        assert_eq!(worked(1_000, MILLI / 1_000, 3 * MILLI), 10_000);
    }

    #[test]
    fn a_modest_account_never_rests() {
        assert_eq!(worked(20, MILLI, 3 * MILLI), 200);
    }
}
