//! One CPU limit for the users of a throttled tenant, which could otherwise multiply it by creating
//! users.
//!
//! A user waits only while the tenant is beyond the limit, and the user beyond an equal share of it.
//! Among hundreds of users that is very little, so one of them, root, is exempt.

use crate::Account;
use crate::cpu_limit::CpuBucket;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// What a user may use at once, however small its share is: enough for a handshake and some calls.
const SHARE_BURST: Duration = Duration::from_millis(10);
/// The longest wait of a command, and the longest rest after a turn.
const WAIT_MAX: Duration = Duration::from_secs(1);
const REST_MAX: Duration = Duration::from_millis(500);
/// Users count as active for one to two of these periods, which is longer than they wait.
const PERIOD_SECONDS: u64 = 2;

/// The state of a tenant.
#[derive(Default)]
pub(crate) struct CommonCpuLimit {
    pub(crate) bucket: CpuBucket,
    period: u64,
    /// The users that have worked in this period, and in the one before.
    users: u32,
    previous_users: u32,
}

/// The state of a user.
#[derive(Default)]
pub(crate) struct Share {
    /// The last period in which it was counted.
    period: AtomicU64,
    /// When its time so far is within its share, in nanoseconds of the ledger's clock.
    paid_at: AtomicU64,
    is_exempt: AtomicBool,
}

impl CommonCpuLimit {
    /// Counts a user as active, and returns how many are: at least one.
    fn count_user(&mut self, now: Duration, share: &Share) -> u32 {
        let period = now.as_secs() / PERIOD_SECONDS + 1;
        if period > self.period {
            let users = std::mem::take(&mut self.users);
            self.previous_users = if period == self.period + 1 { users } else { 0 };
            self.period = period;
        }
        if share.period.swap(self.period, Relaxed) != self.period {
            self.users = self.users.saturating_add(1);
        }
        self.users.max(self.previous_users)
    }
}

impl Account {
    /// Exempts this user from waiting for its tenant's limit, against which its time still counts.
    /// This is for one user of each tenant, who must be able to stop the others.
    pub fn exempt_from_common_limit(&self) {
        self.share.is_exempt.store(true, Relaxed);
    }

    /// Counts CPU time against its tenant's limit. Returns how long this thread must not work for it:
    /// at most 0.5 s.
    pub fn rest_for_tenant(&self, time: Duration) -> Option<Duration> {
        let (cpus, ledger) = (self.tenant.throttled_cpus()?, self.ledger());
        if !self.shares_cpu_limit() || self.is_first_busy_at(ledger.nanos()) {
            return None;
        }
        let (mut limit, now) = (self.tenant.common_limit.lock(), ledger.now());
        let share = cpus / f64::from(limit.count_user(now, &self.share));
        limit.bucket.pay(now, time, cpus, WAIT_MAX)?;
        if self.share.is_exempt.load(Relaxed) {
            return None;
        }
        let paid_at = Duration::from_nanos(self.share.paid_at.load(Relaxed));
        let begin = paid_at.max(now.saturating_sub(SHARE_BURST.div_f64(share)));
        let paid_at = (begin + time.min(WAIT_MAX).div_f64(share)).min(now + WAIT_MAX);
        self.share.paid_at.store(paid_at.as_nanos() as u64, Relaxed);
        (paid_at > now).then(|| (paid_at - now).min(REST_MAX))
    }

    /// How long it stays beyond its share of its tenant's limit: at most a second.
    pub fn share_wait(&self) -> Option<Duration> {
        self.ledger().throttled_cpus()?;
        Some(self.time_until(&self.share.paid_at)).filter(|wait| !wait.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use crate::{Account, Class, Ledger, TenantAccount};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
    use std::time::Duration;

    const MILLI: Duration = Duration::from_millis(1);

    /// A user that wants a turn of 1 ms at this interval.
    struct User {
        account: Arc<Account>,
        interval: u64,
        next_at: u64,
        /// Milliseconds in the last ten seconds.
        worked: u64,
        rested: u64,
    }

    /// Runs the users of one tenant for 20 s, beside another tenant whose writes are late, if it
    /// `has_victim`. Each yield takes `waited`.
    fn run(intervals: &[u64], has_victim: bool, waited: Duration) -> Vec<User> {
        run_with(intervals, has_victim, waited, |_| {})
    }

    fn run_with(
        intervals: &[u64],
        has_victim: bool,
        waited: Duration,
        prepare: fn(&[User]),
    ) -> Vec<User> {
        let millis = Arc::new(AtomicU64::new(0));
        let clock = millis.clone();
        let ledger = Ledger::new(|_| 1, move || Duration::from_millis(clock.load(Relaxed)));
        ledger.set_latency_target(5 * MILLI, 2);
        (0..100).for_each(|_| _ = ledger.observe_latency(MILLI));
        let [own, other] = [(); 2].map(|()| TenantAccount::new(ledger.clone()));
        let victim = Account::new(other, Class::User, "bob".into());
        let user = |(number, interval): (u64, &u64)| User {
            account: Account::new(own.clone(), Class::User, "alice".into()),
            interval: *interval,
            next_at: number,
            worked: 0,
            rested: 0,
        };
        let mut users: Vec<_> = (0..).zip(intervals).map(user).collect();
        prepare(&users);
        for now in 0..20_000 {
            millis.store(now, Relaxed);
            if now % 10 == 0 {
                drop(has_victim.then(|| victim.precedence()));
                ledger.observe_latency(MILLI * if now % 100 == 0 { 9 } else { 1 });
            }
            for user in users.iter_mut().filter(|user| now >= user.next_at) {
                let account = &user.account;
                account.worked(MILLI);
                account.yielded(waited);
                let rest = account
                    .rest_after(MILLI)
                    .max(account.rest_for_tenant(MILLI));
                let rest = rest.unwrap_or_default().as_millis() as u64;
                user.next_at = now + rest.max(user.interval);
                if now >= 10_000 {
                    (user.worked, user.rested) = (user.worked + 1, user.rested + rest);
                }
            }
        }
        users
    }

    fn worked(users: &[User]) -> u64 {
        users.iter().map(|user| user.worked).sum()
    }

    #[test]
    fn many_modest_users_get_the_limit_of_one_and_a_light_one_never_rests() {
        let users = run(&[&[40; 40][..], &[1_000]].concat(), true, MILLI);
        assert!((950..1_300).contains(&worked(&users)), "{}", worked(&users));
        assert_eq!((users[40].worked, users[40].rested), (10, 0));
    }

    #[test]
    fn an_exempt_user_never_rests_among_hundreds() {
        let exempt = |users: &[User]| users[0].account.exempt_from_common_limit();
        let users = run_with(&[50; 200], true, MILLI, exempt);
        assert_eq!((users[0].worked, users[0].rested), (200, 0));
        assert!(users[1].worked < 50, "{}", users[1].worked);
    }

    #[test]
    fn many_busy_users_get_the_limit_of_two() {
        let worked = worked(&run(&[1; 20], true, MILLI));
        assert!((1_900..2_400).contains(&worked), "{worked}");
    }

    #[test]
    fn what_light_users_leave_goes_to_the_others() {
        let users = run(&[&[13][..], &[500; 20]].concat(), true, MILLI);
        assert!(users[0].worked > 450, "{}", users[0].worked);
        assert!(users[1..].iter().all(|user| user.rested == 0));
    }

    #[test]
    fn a_tenant_is_not_limited_alone_or_on_free_cpus() {
        assert_eq!(worked(&run(&[40; 40], false, MILLI)), 10_000);
        assert_eq!(worked(&run(&[40; 40], true, Duration::ZERO)), 10_000);
    }

    #[test]
    fn a_heavy_user_does_not_cause_rests_for_the_others_of_its_tenant() {
        let users = run(&[&[1][..], &[50; 10]].concat(), true, MILLI);
        assert!(users[0].worked < 1_100, "{}", users[0].worked);
        assert!(users[1..].iter().all(|user| user.rested == 0));
    }
}
