//! Slows busy accounts down while modest ones miss the latency target.
//!
//! Queues cannot share what the server does not schedule: the disk, the kernel, the store's
//! compactions, other members. So their effect is measured, and the load is reduced until it ends.
//! Linux's `io.latency` controller works in a similar way. Commands wait here; other work only
//! if CPUs are short ([`Account::rest_after`]).
//!
//! The modest and the busy account may use different members, so these exchange [`LoadReport`]s.

use crate::cpu_limit::FREE_YIELD_MAX;
use crate::{Account, Ledger, TenantAccount, Weight};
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
/// The same if less than [`COMMON_PART`] of the recent writes were slower. Every machine has a few slow
/// ones, and a lasting attack would soon be allowed to make all that slow.
const RARE_RAISE_SECONDS: f64 = 15.0;
const COMMON_PART: f64 = 0.2;
/// The weight of the last write in that part.
const RECENT_WEIGHT: f64 = 0.02;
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
    /// The part of the recent writes that were slower than usual.
    slower_part: f64,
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
        self.slower_part += (f64::from(seconds > self.usual) - self.slower_part) * RECENT_WEIGHT;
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
        let is_free = !has_busy || self.calm_writes < CALM_WRITES;
        let interval = match self.slower_part < COMMON_PART {
            true => RARE_RAISE_SECONDS,
            false => RAISE_SECONDS,
        };
        if is_slower && (is_free || now >= self.raised_at + interval) {
            self.raised_at = now;
            self.set_usual(self.usual * USUAL_STEP);
        } else if !is_slower && is_free {
            self.set_usual(self.usual * USUAL_STEP.powf(-1.0 / TIMELY_PER_LATE));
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
            slower_part: 0.0,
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

fn factor(weight: Weight) -> f64 {
    weight.get() as f64 / Weight::DEFAULT.get() as f64
}

impl TenantAccount {
    /// [`Ledger::throttled_cpus`] for its weight.
    pub(crate) fn throttled_cpus(&self) -> Option<f64> {
        let cpus = self.ledger.throttled_cpus()?;
        Some((cpus * factor(self.weight())).max(CPUS_MIN))
    }
}

impl Account {
    /// [`Ledger::throttled_cpus`] for its weights.
    pub(crate) fn throttled_cpus(&self) -> Option<f64> {
        let cpus = self.ledger().throttled_cpus()?;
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
        // Its next turn and its next command wait for that.
        self.rest_for_tenant(time);
        if is_long
            && !is_busy
            && let Some(controller) = &mut *ledger.throttle.controller.lock()
        {
            controller.excuse(seconds(ledger.nanos()), time);
        }
        let Some(cpus) = self.throttled_cpus().filter(|_| is_busy) else {
            return;
        };
        let now = self.ledger().nanos();
        let nanos = (time.as_nanos() as f64 / cpus) as u64;
        let later = |at: u64| Some(at.max(now).saturating_add(nanos).min(now + PERIOD_NANOS));
        // Cannot fail: `later` always has a value.
        let _ = self.paced_until.fetch_update(Relaxed, Relaxed, later);
    }

    /// How long its next command has to wait because it is throttled: at most a second.
    pub fn delay(&self) -> Option<Duration> {
        self.ledger().throttled_cpus()?;
        let batch_begin = self.paced_until.load(Relaxed) / BATCH_NANOS * BATCH_NANOS;
        let nanos = batch_begin.saturating_sub(self.ledger().nanos());
        ((nanos > 0).then(|| Duration::from_nanos(nanos))).max(self.share_wait())
    }
}

#[cfg(test)]
mod tests;
