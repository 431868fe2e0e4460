//! Slows busy accounts down while modest ones miss the latency target.
//!
//! Queues cannot share what the server does not schedule: the disk, the kernel, the store's
//! compactions, other members. So their effect is measured, and the load is reduced until it ends.
//! Linux's `io.latency` controller works in a similar way. Commands wait here; other work only
//! if CPUs are short ([`Account::rest_after`]).
//!
//! The modest and the busy account may use different members, so these exchange [`LoadReport`]s.

use crate::cpu_limit::FREE_YIELD_MAX;
use crate::{Account, Ledger, Weight};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The CPUs that a busy account of default weight always gets: a little more than a modest one
/// uses.
const CPUS_MIN: f64 = 0.1;
/// So many requests in time make up for a late one, which keeps the late ones out of the p99.
const TIMELY_PER_LATE: f64 = 400.0;
/// The CPUs of busy accounts also double in this many seconds.
const DOUBLING_SECONDS: f64 = 4.0;
/// The part of the target for the log. The rest is for receiving the request and responding.
const LOG_PART: f64 = 0.4;
/// The same in a cluster, where the log's time includes the ways between members.
const CLUSTER_LOG_PART: f64 = 0.5;
/// A request is never late below this multiple of the usual latency.
const USUAL_FACTOR: f64 = 1.25;
/// The factor by which one slower request raises the usual latency.
const USUAL_STEP: f64 = 1.05;
/// The usual latency is known after so many writes while nobody was busy.
const CALM_WRITES: u64 = 100;
/// From then on, it rises at most once in this many seconds while somebody is busy. Otherwise the
/// delays at the beginning of an attack would become usual, and end its throttling.
const RAISE_SECONDS: f64 = 1.0;
/// A stall is long if it exceeds this part of the usual latency. A write may meet one before the log
/// and one after it.
const STALL_PART: f64 = 0.5;
/// Long stalls of this total count as a late write. That keeps them below half a percent of the time.
const STALLED_SECONDS: f64 = 0.005;
/// How long accounts stay throttled after the last request of a modest one, and the longest delay.
const PERIOD_NANOS: u64 = 1_000_000_000;
/// Within the limits of profile `strict`, a command seldom takes longer, whatever its estimate is.
const EXCUSE_MAX: Duration = Duration::from_millis(100);
/// A throttled account sends its commands for this time at once. Sent one by one, each would need a
/// sync of its own, and keep the disk busy however few they are.
const BATCH_NANOS: u64 = 20_000_000;
/// A write is delayed, not only late, beyond this multiple of the target and twice the usual latency.
const DELAYED_FACTOR: f64 = 2.5;
/// The shortest time between two reports, and that between two with a late write.
const REPORT_NANOS: u64 = 100_000_000;
const LATE_REPORT_NANOS: u64 = 10_000_000;

/// What a member tells the others about its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadReport {
    /// Writes of modest accounts since the last report that were in time.
    pub timely_writes: u64,
    /// The latency of a write that was not.
    pub late: Option<Duration>,
    /// Whether it took more than twice as long as is usual for the member.
    pub is_very_late: bool,
    /// Whether the member has a busy account.
    pub has_busy: bool,
}

/// The state of a [`Ledger`].
#[derive(Default)]
pub(crate) struct Throttle {
    /// `None` without a target.
    controller: Mutex<Option<Controller>>,
    /// The bits of [`Controller::cpus`].
    cpus: AtomicU64,
    /// Until when accounts are throttled, in nanoseconds; 0 if they are not.
    until: AtomicU64,
    /// Until when modest accounts count as writing, on any member.
    writers_until: AtomicU64,
}

/// Times are in seconds.
struct Controller {
    target: f64,
    log_part: f64,
    /// What a busy account may use.
    cpus: f64,
    cpus_max: f64,
    /// A high percentile of the latency that throttling does not improve, as with a slow disk.
    usual: f64,
    /// When it last rose.
    raised_at: f64,
    calm_writes: u64,
    /// The sum of long stalls since the last adjustment.
    stalled: f64,
    observed_at: f64,
    /// When the last slow request ended. Those that began before were slow for the same reason.
    slow_at: f64,
    /// The last time in which the log was slow because of long commands that throttling would not
    /// delay.
    excused: Range<f64>,
    unreported_timely_writes: u64,
    /// When the last report was made, the last with a late write, and the last reply to one, in
    /// nanoseconds.
    reported_at: u64,
    late_reported_at: u64,
    replied_at: u64,
}

fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

impl Controller {
    /// Judges a write of this member by the usual latency, and learns that. A delay that
    /// `is_charged` to an account must not become usual, or it would soon be free.
    fn judge(
        &mut self,
        now: f64,
        latency: Duration,
        has_busy: bool,
        is_charged: bool,
    ) -> LoadReport {
        let seconds = latency.as_secs_f64();
        let is_late = seconds > self.usual * USUAL_FACTOR;
        let is_new = seconds > self.usual && self.is_new(now, latency);
        let writes = LoadReport {
            timely_writes: u64::from(!is_late),
            late: (is_late && is_new).then_some(latency),
            is_very_late: seconds > 2.0 * self.usual,
            has_busy: false,
        };
        if !is_charged && (!has_busy || self.cpus < 2.0 * CPUS_MIN) {
            self.learn(now, is_new, has_busy);
        }
        writes
    }

    /// Moves the usual latency after a write for which no more throttling was possible.
    fn learn(&mut self, now: f64, is_slower: bool, has_busy: bool) {
        self.calm_writes += u64::from(!has_busy);
        if !is_slower {
            self.set_usual(self.usual * USUAL_STEP.powf(-1.0 / TIMELY_PER_LATE));
        } else if !has_busy
            || self.calm_writes < CALM_WRITES
            || now >= self.raised_at + RAISE_SECONDS
        {
            self.raised_at = now;
            self.set_usual(self.usual * USUAL_STEP);
        }
    }

    fn set_usual(&mut self, usual: f64) {
        self.usual = usual.max(self.target * self.log_part / USUAL_FACTOR);
    }

    /// How much longer than usual a write has taken, if a command that caused it must pay for that.
    fn delay_of(&self, latency: Duration) -> Option<Duration> {
        let usual = Duration::try_from_secs_f64(self.usual).ok()?;
        (latency.as_secs_f64() > (self.target * DELAYED_FACTOR).max(2.0 * self.usual))
            .then(|| latency.saturating_sub(usual))
    }

    /// Whether a slow write that ends now has another reason than the last one. It is the last one
    /// from then on.
    fn is_new(&mut self, now: f64, latency: Duration) -> bool {
        let is_new = now - latency.as_secs_f64() >= self.slow_at;
        if is_new {
            self.slow_at = now;
        }
        is_new
    }

    /// Notes a long command of a modest account that enters the log now.
    fn excuse(&mut self, now: f64, time: Duration) {
        if now > self.excused.end {
            self.excused.start = now;
        }
        let end = now + time.min(EXCUSE_MAX).as_secs_f64();
        self.excused.end = self.excused.end.max(end);
    }

    /// Whether such commands explain most of a write's latency. Otherwise a stream of them would
    /// excuse every delay, however short they are.
    fn is_excused(&self, now: f64, latency: Duration) -> bool {
        let latency = latency.as_secs_f64();
        let overlap = self.excused.end.min(now) - self.excused.start.max(now - latency);
        overlap > latency / 2.0
    }

    /// Changes the rate of busy accounts for judged writes, of this or another member.
    fn adjust(&mut self, now: f64, writes: &LoadReport, has_busy: bool) {
        let passed = (now - std::mem::replace(&mut self.observed_at, now)).max(0.0);
        let mut doublings =
            passed / DOUBLING_SECONDS + writes.timely_writes as f64 / TIMELY_PER_LATE;
        doublings -= (std::mem::take(&mut self.stalled) / STALLED_SECONDS).min(2.0);
        if writes.late.is_some() && has_busy {
            doublings -= if writes.is_very_late { 2.0 } else { 1.0 };
        }
        self.cpus = (self.cpus * doublings.exp2()).clamp(CPUS_MIN, self.cpus_max);
    }
}

impl Ledger {
    /// Switches throttling on, for a server with this many CPUs.
    pub fn set_latency_target(&self, target: Duration, cpus: usize) {
        let (target, cpus) = (target.as_secs_f64(), cpus.max(1) as f64);
        *self.throttle.controller.lock() = Some(Controller {
            target,
            log_part: LOG_PART,
            cpus,
            cpus_max: cpus,
            usual: target * LOG_PART / USUAL_FACTOR,
            raised_at: 0.0,
            calm_writes: 0,
            stalled: 0.0,
            observed_at: 0.0,
            slow_at: 0.0,
            unreported_timely_writes: 0,
            excused: 0.0..0.0,
            reported_at: 0,
            late_reported_at: 0,
            replied_at: 0,
        });
    }

    /// Whether throttling is switched on.
    pub fn has_latency_target(&self) -> bool {
        self.throttle.controller.lock().is_some()
    }

    /// Sets the number of members that share the log.
    pub fn set_members(&self, members: usize) {
        if let Some(controller) = &mut *self.throttle.controller.lock() {
            controller.log_part = if members > 1 {
                CLUSTER_LOG_PART
            } else {
                LOG_PART
            };
            controller.set_usual(controller.usual);
        }
    }

    /// Counts how long the log took for a small request of a modest account. Returns a report for
    /// the other members, if one is due.
    pub fn observe_latency(&self, latency: Duration) -> Option<LoadReport> {
        let mut controller = self.throttle.controller.lock();
        let (controller, now) = (controller.as_mut()?, self.nanos());
        let delay = controller.delay_of(latency);
        let is_charged = delay.is_some_and(|delay| self.count_delay(delay));
        if controller.is_excused(seconds(now), latency) {
            return None;
        }
        let writes = controller.judge(seconds(now), latency, self.has_busy(now), is_charged);
        self.adjust(controller, now, &writes);
        controller.unreported_timely_writes += writes.timely_writes;
        if writes.late.is_some() && now >= controller.late_reported_at + LATE_REPORT_NANOS {
            controller.late_reported_at = now;
        } else if now < controller.reported_at + REPORT_NANOS {
            return None;
        }
        controller.reported_at = now;
        Some(LoadReport {
            timely_writes: std::mem::take(&mut controller.unreported_timely_writes),
            has_busy: self.has_own_busy(now),
            ..writes
        })
    }

    /// Counts a stall: a thread that serves all accounts has waited this long for a CPU, after work
    /// for a busy one. That delays requests and events outside of the log, where they are not timed.
    pub fn observe_stall(&self, time: Duration) {
        if time > FREE_YIELD_MAX
            && let Some(controller) = &mut *self.throttle.controller.lock()
            && time.as_secs_f64() > controller.usual * STALL_PART
        {
            controller.stalled += time.as_secs_f64().min(STALLED_SECONDS);
        }
    }

    /// Counts the writes of another member like those of this one. Returns a reply for all members,
    /// if they have to learn of a busy account.
    pub fn observe_report(&self, report: LoadReport) -> Option<LoadReport> {
        let mut controller = self.throttle.controller.lock();
        let (controller, now) = (controller.as_mut()?, self.nanos());
        if report.has_busy {
            self.note_busy_elsewhere(now);
        }
        if report.timely_writes == 0 && report.late.is_none() {
            return None;
        }
        let very_late = report.late.filter(|_| report.is_very_late);
        if let Some(delay) = very_late.and_then(|latency| controller.delay_of(latency)) {
            self.count_delay(delay);
        }
        let counts = |latency: &Duration| {
            !controller.is_excused(seconds(now), *latency)
                && controller.is_new(seconds(now), *latency)
        };
        let late = report.late.filter(counts);
        self.adjust(controller, now, &LoadReport { late, ..report });
        if self.has_busy(now) {
            self.note_contended(now);
        }
        if !self.has_own_busy(now) || now < controller.replied_at + REPORT_NANOS {
            return None;
        }
        controller.replied_at = now;
        Some(LoadReport {
            has_busy: true,
            ..LoadReport::default()
        })
    }

    fn adjust(&self, controller: &mut Controller, now: u64, writes: &LoadReport) {
        controller.adjust(seconds(now), writes, self.has_busy(now));
        self.throttle.cpus.store(controller.cpus.to_bits(), Relaxed);
        let until = (controller.cpus < controller.cpus_max).then_some(now + PERIOD_NANOS);
        self.throttle.until.store(until.unwrap_or(0), Relaxed);
        self.throttle
            .writers_until
            .store(now + PERIOD_NANOS, Relaxed);
    }

    pub(crate) fn is_throttling_at(&self, now: u64) -> bool {
        now < self.throttle.until.load(Relaxed)
    }

    /// Whether a modest account has written within the last second.
    pub(crate) fn has_modest_writers(&self) -> bool {
        self.nanos() < self.throttle.writers_until.load(Relaxed)
    }

    /// The CPUs that a busy account of default weight may use, if such accounts are throttled.
    pub fn throttled_cpus(&self) -> Option<f64> {
        let until = self.throttle.until.load(Relaxed);
        (until > 0 && self.nanos() < until)
            .then(|| f64::from_bits(self.throttle.cpus.load(Relaxed)))
    }
}

impl Account {
    /// [`Ledger::throttled_cpus`] for its weights.
    pub(crate) fn throttled_cpus(&self) -> Option<f64> {
        let cpus = self.ledger().throttled_cpus()?;
        let factor = |weight: Weight| weight.get() as f64 / Weight::DEFAULT.get() as f64;
        // A tenant sets the weights of its users, so these must not raise its rate.
        let weight = factor(self.tenant.weight()) * factor(self.node.weight()).min(1.0);
        Some((cpus * weight).max(CPUS_MIN))
    }

    /// Counts a command that enters the log, and takes `time` there. If the account is modest,
    /// others are not throttled for its delay. Otherwise it could throttle them by making itself
    /// late.
    pub fn wrote(&self, time: Duration, is_long: bool) {
        let (ledger, is_busy) = (self.ledger(), self.is_busy());
        self.worked(time);
        if is_long
            && !is_busy
            && let Some(controller) = &mut *ledger.throttle.controller.lock()
        {
            controller.excuse(seconds(ledger.nanos()), time);
        }
        let Some(cpus) = self.throttled_cpus().filter(|_| is_busy) else {
            return;
        };
        let nanos = (time.as_nanos() as f64 / cpus) as u64;
        let now = self.ledger().nanos();
        let later = |at: u64| Some(at.max(now).saturating_add(nanos).min(now + PERIOD_NANOS));
        // Cannot fail: `later` always has a value.
        let _ = self.paced_until.fetch_update(Relaxed, Relaxed, later);
    }

    /// How long its next command has to wait because it is throttled: at most a second.
    pub fn delay(&self) -> Option<Duration> {
        self.ledger().throttled_cpus()?;
        let batch_begin = self.paced_until.load(Relaxed) / BATCH_NANOS * BATCH_NANOS;
        let nanos = batch_begin.saturating_sub(self.ledger().nanos());
        (nanos > 0).then(|| Duration::from_nanos(nanos))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Class, TenantAccount};
    use std::sync::Arc;

    const MILLI: Duration = Duration::from_millis(1);

    /// A ledger with a target of 5 ms, and its clock in milliseconds.
    fn ledger_with_clock(cpus: usize) -> (Arc<Ledger>, Arc<AtomicU64>) {
        let millis = Arc::new(AtomicU64::new(0));
        let clock = millis.clone();
        let ledger = Ledger::new(|_| 1, move || Duration::from_millis(clock.load(Relaxed)));
        ledger.set_latency_target(5 * MILLI, cpus);
        (ledger, millis)
    }

    /// A busy account works whenever it may, and a modest one writes 100 times a second. `latency`
    /// gets the CPUs that the busy one may use. Returns the part of each second in which it worked.
    fn run(seconds: u64, latency: impl Fn(u64, f64) -> Option<Duration>) -> Vec<f64> {
        let (ledger, millis) = ledger_with_clock(4);
        let account =
            |name: &str| Account::new(TenantAccount::new(ledger.clone()), Class::User, name.into());
        let (busy, modest) = (account("alice"), account("bob"));
        let mut worked = vec![0.0; seconds as usize];
        for now in 0..seconds * 1_000 {
            millis.store(now, Relaxed);
            if busy.delay().is_none() {
                busy.wrote(MILLI, false);
                worked[now as usize / 1_000] += 0.001;
            }
            let cpus = ledger.throttled_cpus().unwrap_or(4.0);
            if now % 10 == 0
                && let Some(latency) = latency(now / 1_000, cpus)
            {
                modest.wrote(MILLI / 2, false);
                ledger.observe_latency(latency);
            }
            assert_eq!(modest.delay(), None);
        }
        worked
    }

    #[test]
    fn a_modest_account_throttles_nobody_by_delaying_itself() {
        let (ledger, millis) = ledger_with_clock(4);
        let [busy, hostile] = ["alice", "mallory"]
            .map(|name| Account::new(TenantAccount::new(ledger.clone()), Class::User, name.into()));
        for _ in 0..10 {
            millis.fetch_add(700, Relaxed);
            busy.wrote(700 * MILLI, false);
            hostile.wrote(33 * MILLI, true);
            millis.fetch_add(10, Relaxed);
            ledger.observe_latency(9 * MILLI);
            assert_eq!(ledger.throttled_cpus(), None);
        }
    }

    #[test]
    fn an_overestimated_command_does_not_suspend_throttling_for_long() {
        let (ledger, millis) = ledger_with_clock(4);
        let tenant = TenantAccount::new(ledger.clone());
        Account::new(tenant, Class::User, "mallory".into()).wrote(3_000 * MILLI, true);
        millis.store(200, Relaxed);
        ledger.observe_latency(9 * MILLI);
        assert!(ledger.throttled_cpus().is_some());
    }

    #[test]
    fn short_commands_of_a_modest_account_excuse_no_long_delay() {
        let (ledger, millis) = ledger_with_clock(4);
        let [busy, accomplice] = ["alice", "mallory"]
            .map(|name| Account::new(TenantAccount::new(ledger.clone()), Class::User, name.into()));
        busy.wrote(700 * MILLI, false);
        for _ in 0..10 {
            millis.fetch_add(5, Relaxed);
            accomplice.wrote(MILLI / 3, true);
        }
        assert!(!accomplice.is_busy());
        ledger.observe_latency(20 * MILLI);
        assert!(ledger.throttled_cpus().is_some());
    }

    #[test]
    fn a_late_write_is_reported_right_after_a_timely_one() {
        let (ledger, millis) = ledger_with_clock(4);
        millis.store(1_000, Relaxed);
        assert_eq!(ledger.observe_latency(MILLI).unwrap().timely_writes, 1);
        millis.store(1_001, Relaxed);
        assert!(ledger.observe_latency(40 * MILLI).unwrap().late.is_some());
    }

    #[test]
    fn a_late_write_on_one_member_throttles_a_busy_account_of_another() {
        let [(of_modest, modest_millis), (of_busy, busy_millis)] = [4, 4].map(ledger_with_clock);
        let user = |ledger: &Arc<Ledger>| {
            Account::new(TenantAccount::new(ledger.clone()), Class::User, "a".into())
        };
        let (modest, busy) = (user(&of_modest), user(&of_busy));
        modest_millis.store(1_000, Relaxed);
        busy_millis.store(1_000, Relaxed);
        busy.worked(100 * MILLI);
        assert!(modest.precedence().is_none());

        let report = of_modest.observe_latency(40 * MILLI).unwrap();
        assert_eq!(of_modest.observe_latency(40 * MILLI), None);
        let reply = of_busy.observe_report(report).unwrap();
        // Four CPUs are halved twice, and the first second is a quarter of a doubling.
        assert!((1.18..1.19).contains(&of_busy.throttled_cpus().unwrap()));
        assert!(busy.delays_others());
        assert_eq!(of_modest.observe_report(reply), None);
        assert!(modest.precedence().is_some());

        let extreme = LoadReport {
            timely_writes: u64::MAX,
            late: Some(Duration::MAX),
            is_very_late: true,
            has_busy: true,
        };
        assert_eq!(of_busy.observe_report(extreme), None);
        assert_eq!(of_busy.throttled_cpus(), None);
    }

    #[test]
    fn what_is_usual_for_a_distant_member_throttles_nobody() {
        let [(distant, distant_millis), (near, near_millis)] = [4, 4].map(ledger_with_clock);
        let busy = Account::new(TenantAccount::new(near.clone()), Class::User, "a".into());
        for step in 1..1_000 {
            distant_millis.store(step * 50, Relaxed);
            near_millis.store(step * 50, Relaxed);
            let report = distant.observe_latency(40 * MILLI);
            // The near member joins when the other has learned its latency.
            if let Some(report) = report.filter(|_| step > 200) {
                busy.worked(100 * MILLI);
                near.observe_report(report);
                assert_eq!(near.throttled_cpus(), None);
            }
        }
    }

    #[test]
    fn the_first_delays_of_an_attack_do_not_become_usual() {
        let (ledger, millis) = ledger_with_clock(4);
        let busy = Account::new(TenantAccount::new(ledger.clone()), Class::User, "a".into());
        let write = |seconds: u32, latency, work| {
            for _ in 0..100 * seconds {
                millis.fetch_add(10, Relaxed);
                busy.worked(work);
                ledger.observe_latency(latency);
            }
            ledger.throttled_cpus()
        };
        assert_eq!(write(2, MILLI, Duration::ZERO), None);
        assert_eq!(write(10, 8 * MILLI, 10 * MILLI), Some(CPUS_MIN));
        // Throttling that does not help still ends.
        assert_eq!(write(40, 8 * MILLI, 10 * MILLI), None);
    }

    /// For 10 s, bob uses a fifth of a CPU and writes 100 times a second, and alice works whenever she
    /// may. Writes are late. Returns the milliseconds of alice's work, and those in which bob was busy.
    fn beside_a_flood(class_of_bob: Class) -> (u64, u64) {
        let (ledger, millis) = ledger_with_clock(2);
        let tenant = TenantAccount::new(ledger.clone());
        let alice = Account::new(tenant.clone(), Class::User, "alice".into());
        let bob = Account::new(tenant, class_of_bob, "bob".into());
        (0..CALM_WRITES).for_each(|_| _ = ledger.observe_latency(MILLI));
        let (mut worked, mut busy) = (0, 0);
        for now in 0..12_000 {
            millis.store(now, Relaxed);
            bob.worked(MILLI / 5);
            if now < 2_000 {
                continue;
            }
            if alice.delay().is_none() {
                alice.wrote(MILLI, false);
                worked += 1;
            }
            if bob.is_busy() {
                busy += 1;
            } else if now % 10 == 0 {
                ledger.observe_latency(9 * MILLI);
            }
        }
        assert_eq!(bob.precedence().is_some(), !bob.is_busy());
        (worked, busy)
    }

    #[test]
    fn a_flood_is_throttled_for_a_user_with_a_fifth_of_a_cpu() {
        let (worked, busy) = beside_a_flood(Class::User);
        assert!(worked < 1_300 && busy < 150, "{worked} ms, {busy} ms");
        assert_eq!(beside_a_flood(Class::Address), (10_000, 10_000));
    }

    #[test]
    fn a_heavy_accomplice_excuses_only_few_users_of_a_tenant() {
        for (count, are_busy) in [(1, false), (3, true)] {
            let (ledger, millis) = ledger_with_clock(2);
            let tenant = TenantAccount::new(ledger);
            let user = |_| Account::new(tenant.clone(), Class::User, "a".into());
            let (heavy, users): (_, Vec<_>) = (user(0), (0..count).map(user).collect());
            for now in 0..2_000 {
                millis.store(now, Relaxed);
                heavy.worked(MILLI);
                users.iter().for_each(|user| user.worked(MILLI * 3 / 10));
            }
            assert!(users.iter().all(|user| user.is_busy() == are_busy));
        }
    }

    #[test]
    fn the_backlog_after_a_stall_does_not_make_its_victim_heavy() {
        let (ledger, _) = ledger_with_clock(2);
        let [alice, bob] = ["alice", "bob"]
            .map(|name| Account::new(TenantAccount::new(ledger.clone()), Class::User, name.into()));
        alice.count_backlog(2_000 * MILLI);
        bob.count_backlog(200 * MILLI);
        assert!(alice.is_busy() && !bob.is_busy());
    }

    #[test]
    fn throttled_commands_go_in_batches() {
        let (ledger, millis) = ledger_with_clock(1);
        let busy = Account::new(
            TenantAccount::new(ledger.clone()),
            Class::User,
            "alice".into(),
        );
        millis.store(100, Relaxed);
        busy.worked(100 * MILLI);
        ledger.observe_latency(40 * MILLI);
        let mut batches = Vec::new();
        for now in 100..200 {
            millis.store(now, Relaxed);
            let write = || {
                busy.delay()
                    .is_none()
                    .then(|| busy.wrote(MILLI / 10, false))
            };
            let count = std::iter::from_fn(write).take(1_000).count();
            batches.extend((count > 0).then_some(count));
        }
        // A quarter of a CPU.
        assert_eq!(batches, [51; 5]);
    }

    #[test]
    fn nobody_is_throttled_while_the_target_is_met() {
        assert!(run(10, |_, _| Some(MILLI)).iter().all(|part| *part > 0.99));
    }

    #[test]
    fn a_busy_account_gets_what_does_no_harm_and_everything_when_it_is_alone_again() {
        let harm = |cpus| if cpus > 0.6 { 3 * MILLI } else { MILLI };
        let worked = run(30, |second, cpus| (second < 28).then(|| harm(cpus)));
        assert!(
            worked[1..28].iter().all(|part| (0.3..0.6).contains(part)),
            "{worked:?}"
        );
        assert!(worked[29] > 0.99, "{worked:?}");
    }

    #[test]
    fn throttling_has_a_floor_and_ends_if_it_does_not_help() {
        let worked = run(20, |_, _| Some(40 * MILLI));
        assert!(worked.iter().all(|part| *part > 0.095), "{worked:?}");
        assert!(worked[1] < 0.11 && worked[19] > 0.99, "{worked:?}");
    }
}
