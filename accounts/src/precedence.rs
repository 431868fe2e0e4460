//! Busy accounts pause while a modest one waits for a response.
//!
//! Fair queues alone are not enough when all CPUs are in use. A write passes several threads, and
//! the kernel may let each of them wait for a whole tick.

use crate::{Account, Class, Ledger, TenantAccount};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const MILLI: u64 = 1_000_000;
/// An account is busy if it uses more than one part in this many of a CPU.
const BUSY_PARTS: u64 = 12;
/// It may use so many nanoseconds at once without becoming busy.
const BURST_NANOS: u64 = 20 * MILLI;
/// The same as a level for [`fill`].
const BUSY_BURST: u64 = BURST_NANOS * BUSY_PARTS;
/// A tenant is busy if its users, except one busy one, together use as much as a busy account. Its burst
/// includes the start of some that become busy.
const TENANT_BURST: u64 = 4 * BUSY_BURST;
/// The same for a heavy tenant.
const TENANT_HEAVY_BURST: u64 = 2 * HEAVY_BURST;
/// An account is heavy if it uses more than one part in this many of a CPU. Beside it, users who are
/// not count as modest. Otherwise it could take nearly everything from one with a tenth of a CPU.
const HEAVY_PARTS: u64 = 3;
/// It may use 60 ms at once without becoming heavy.
const HEAVY_BURST: u64 = 60 * MILLI * HEAVY_PARTS;
/// The other users of a tenant are excused while they together use one part in this many of a CPU.
const EXCUSED_PARTS: u64 = 2;
/// They may use 150 ms at once, which includes the start of one that becomes heavy.
const EXCUSED_BURST: u64 = 150 * MILLI * EXCUSED_PARTS;
/// One part in this many of a backlog makes an account heavy. A stall causes one for its victims, too.
const BACKLOG_PARTS: u32 = 8;
/// The longest time for which it stays busy after its work.
const BUSY_NANOS_MAX: u64 = 1_000 * MILLI;
/// How long a request has precedence. If it takes longer, it waits for something else than a CPU.
const PRECEDENCE_NANOS: u64 = 4 * MILLI;
/// How long precedence lasts after the last request, while its response and events are sent.
const AFTER_NANOS: u64 = MILLI / 4;
/// A thread pauses for at most one part in this many of its time.
const PAUSE_PARTS: u64 = 3;
/// A tenant gets as much exclusive time as this many users.
const EXCLUSIVE_USERS: u32 = 4;
/// Stands for the ID of another member's account.
const ELSEWHERE: u64 = u64::MAX;
/// How long a thread sleeps before it looks again.
const PAUSE_STEP: Duration = Duration::from_micros(50);

/// The state of a [`Ledger`]. Times are nanoseconds of its clock.
#[derive(Default)]
pub(crate) struct Precedences {
    /// Until when some account is busy.
    busy_until: AtomicU64,
    /// Until when some account is heavy.
    heavy_until: AtomicU64,
    /// Until when an account of another member is busy.
    busy_elsewhere_until: AtomicU64,
    /// The account that was last found busy. Its requests need not look at the clock.
    last_busy: AtomicU64,
    /// The tenant that was last found busy, and until when one is.
    last_busy_tenant: AtomicU64,
    busy_tenant_until: AtomicU64,
    requests: AtomicU64,
    until: AtomicU64,
    /// The same for requests of modest tenants, for which all users of busy tenants pause.
    tenant_requests: AtomicU64,
    tenant_until: AtomicU64,
}

/// A request for which busy accounts pause, until this is dropped.
pub struct Precedence<'a> {
    ledger: &'a Ledger,
    is_over_tenants: bool,
}

impl Drop for Precedence<'_> {
    fn drop(&mut self) {
        let all = &self.ledger.precedences;
        let end = |requests: &AtomicU64, until: &AtomicU64| {
            if requests.fetch_sub(1, Relaxed) == 1 {
                until.store(self.ledger.nanos() + AFTER_NANOS, Relaxed);
            }
        };
        end(&all.requests, &all.until);
        if self.is_over_tenants {
            end(&all.tenant_requests, &all.tenant_until);
        }
    }
}

impl Ledger {
    pub(crate) fn nanos(&self) -> u64 {
        self.now().as_nanos() as u64
    }

    /// Whether an account of this or another member is busy.
    pub(crate) fn has_busy(&self, now: u64) -> bool {
        self.has_own_busy(now) || now < self.precedences.busy_elsewhere_until.load(Relaxed)
    }

    pub(crate) fn has_own_busy(&self, now: u64) -> bool {
        let all = &self.precedences;
        now < all.busy_until.load(Relaxed)
            || now < all.busy_tenant_until.load(Relaxed) && self.has_modest_tenant(now)
    }

    /// Whether a request had precedence over busy tenants within the last second.
    fn has_modest_tenant(&self, now: u64) -> bool {
        let until = self.precedences.tenant_until.load(Relaxed);
        until > 0 && now < until + BUSY_NANOS_MAX
    }

    /// The rate at which the bucket for being heavy drains. Throttling holds a heavy account below the
    /// threshold, which must not end its throttling.
    fn heavy_parts(&self, is_heavy: bool, now: u64) -> u64 {
        match is_heavy && self.is_throttling_at(now) {
            true => BUSY_PARTS,
            false => HEAVY_PARTS,
        }
    }

    fn has_heavy(&self, now: u64) -> bool {
        now < self.precedences.heavy_until.load(Relaxed)
    }

    pub(crate) fn note_busy_elsewhere(&self, now: u64) {
        let all = &self.precedences;
        all.busy_elsewhere_until
            .store(now + BUSY_NANOS_MAX, Relaxed);
        all.last_busy.store(ELSEWHERE, Relaxed);
    }

    /// Notes that a modest account of another member competes with a busy one.
    pub(crate) fn note_contended(&self, now: u64) {
        self.precedences.until.fetch_max(now, Relaxed);
    }

    /// Whether a request had precedence within the last second. Long work should then yield the CPU
    /// often, so that the next one is noticed.
    pub fn is_contended(&self) -> bool {
        let until = self.precedences.until.load(Relaxed);
        until > 0 && self.nanos() < until + BUSY_NANOS_MAX
    }
}

/// Adds `time` to a leaky bucket that drains one part in `parts` of a CPU, and is empty at `empty_at`.
/// Returns until when it needs more than `burst` nanoseconds for that, unless this has hardly changed.
fn fill(empty_at: &AtomicU64, now: u64, time: Duration, parts: u64, burst: u64) -> Option<u64> {
    let nanos = (time.as_nanos() as u64).saturating_mul(parts);
    let before = empty_at.load(Relaxed).max(now);
    let at = before
        .saturating_add(nanos)
        .min(now + burst + BUSY_NANOS_MAX);
    // Most calls of a busy account end here, without writing what all requests read.
    if at < before + MILLI && at > now + burst + BUSY_NANOS_MAX / 2 {
        return None;
    }
    // Another thread's update may be lost, but then the account is busy anyway.
    empty_at.store(at, Relaxed);
    (at > now + burst).then(|| at - burst)
}

impl TenantAccount {
    fn count_time(&self, now: u64, towards_busy: Duration, towards_heavy: Duration) {
        let (all, rested_at) = (&self.ledger.precedences, &self.rested_at);
        if let Some(until) = fill(rested_at, now, towards_busy, BUSY_PARTS, TENANT_BURST) {
            all.busy_tenant_until.fetch_max(until, Relaxed);
            all.last_busy_tenant.store(self.node.id, Relaxed);
        }
        let parts = self.ledger.heavy_parts(self.is_heavy_at(now), now);
        fill(
            &self.light_at,
            now,
            towards_heavy,
            parts,
            TENANT_HEAVY_BURST,
        );
    }

    fn is_busy_at(&self, now: u64) -> bool {
        self.rested_at.load(Relaxed) > now + TENANT_BURST
    }

    fn is_heavy_at(&self, now: u64) -> bool {
        self.light_at.load(Relaxed) > now + TENANT_HEAVY_BURST
    }
}

impl Account {
    /// The root of its tree.
    pub fn ledger(&self) -> &Ledger {
        &self.tenant.ledger
    }

    /// Counts CPU time.
    pub fn worked(&self, time: Duration) {
        self.count_time(time, time);
    }

    /// Counts waiting work as this much CPU time. With a backlog, an account is not modest, however
    /// small its share is.
    pub fn count_backlog(&self, time: Duration) {
        self.count_time(time, time / BACKLOG_PARTS);
    }

    fn count_time(&self, towards_busy: Duration, towards_heavy: Duration) {
        let (ledger, all) = (self.ledger(), &self.ledger().precedences);
        let now = ledger.nanos();
        let parts = ledger.heavy_parts(self.is_heavy_at(now), now);
        let heavy_until = fill(&self.light_at, now, towards_heavy, parts, HEAVY_BURST);
        let busy_until = fill(&self.rested_at, now, towards_busy, BUSY_PARTS, BUSY_BURST);
        if self.class() == Class::User && !self.is_heavy_at(now) {
            let of_tenant = &self.tenant.excused_at;
            fill(of_tenant, now, towards_heavy, EXCUSED_PARTS, EXCUSED_BURST);
        }
        if let Some(until) = busy_until
            && (self.is_first_busy_at(now) || now >= self.tenant.first_busy_until.load(Relaxed))
        {
            self.tenant.first_busy.store(self.node.id, Relaxed);
            self.tenant.first_busy_until.store(until, Relaxed);
        }
        if !self.is_first_busy_at(now) {
            self.tenant.count_time(now, towards_busy, towards_heavy);
        }
        if let Some(until) = heavy_until {
            all.heavy_until.fetch_max(until, Relaxed);
        }
        if let Some(until) = busy_until.max(heavy_until)
            && self.is_busy_at(now)
        {
            all.busy_until.fetch_max(until, Relaxed);
            self.tenant.has_busy_user_until.fetch_max(until, Relaxed);
            all.last_busy.store(self.node.id, Relaxed);
        }
    }

    /// Whether it has used much CPU time of late.
    pub fn is_busy(&self) -> bool {
        self.is_busy_at(self.ledger().nanos())
    }

    /// Whether it is busy while modest accounts send requests.
    pub fn delays_others(&self) -> bool {
        self.ledger().is_contended() && self.is_busy()
    }

    fn is_busy_at(&self, now: u64) -> bool {
        // Only users are excused: whoever has no name can have many accounts.
        let is_excused = || {
            self.class() == Class::User
                && self.ledger().has_heavy(now)
                && !self.is_heavy_at(now)
                && self.tenant.excused_at.load(Relaxed) <= now + EXCUSED_BURST
        };
        self.is_busy_alone_at(now) && !is_excused()
    }

    fn is_busy_alone_at(&self, now: u64) -> bool {
        self.rested_at.load(Relaxed) > now + BUSY_BURST
    }

    /// Whether its time does not count for its tenant. One busy user must not cost the others their
    /// precedence, or their CPU time.
    pub(crate) fn is_first_busy_at(&self, now: u64) -> bool {
        self.tenant.first_busy.load(Relaxed) == self.node.id && self.is_busy_alone_at(now)
    }

    /// Whether its tenant is busy while modest tenants send requests.
    pub fn tenant_delays_others(&self) -> bool {
        let now = self.ledger().nanos();
        self.ledger().has_modest_tenant(now) && self.tenant.is_busy_at(now)
    }

    /// Whether the users of its tenant then also have one CPU limit together. Beside a heavy account,
    /// that needs a heavy tenant.
    pub fn shares_cpu_limit(&self) -> bool {
        let now = self.ledger().nanos();
        // Whoever has yet to log in must not be slowed down by strangers.
        self.class() == Class::User
            && self.tenant_delays_others()
            && (self.tenant.is_heavy_at(now) || !self.ledger().has_heavy(now))
    }

    fn is_heavy_at(&self, now: u64) -> bool {
        self.light_at.load(Relaxed) > now + HEAVY_BURST
    }

    /// Reserves a time for work that stops everybody, and after which the account has to leave
    /// `gap` to the others. Returns the wait until then.
    ///
    /// # Errors
    /// The wait, if it is longer than `wait_max`.
    pub fn reserve_exclusive(
        &self,
        gap: Duration,
        wait_max: Duration,
    ) -> Result<Duration, Duration> {
        let now = self.ledger().nanos();
        let wait = |at: u64| Duration::from_nanos(at.saturating_sub(now));
        let reserve = |earliest: &AtomicU64, gap: Duration| {
            let next =
                |at: u64| (wait(at) <= wait_max).then(|| at.max(now) + gap.as_nanos() as u64);
            earliest
                .fetch_update(Relaxed, Relaxed, next)
                .map(wait)
                .map_err(wait)
        };
        // A refusal for the tenant must not cost the user its turn.
        let of_tenant = wait(self.tenant.node.exclusive_at.load(Relaxed));
        if of_tenant > wait_max {
            return Err(of_tenant);
        }
        let own = reserve(&self.node.exclusive_at, gap)?;
        Ok(own.max(reserve(
            &self.tenant.node.exclusive_at,
            // One user must not cause refusals for the others.
            gap.min(wait_max) / EXCLUSIVE_USERS,
        )?))
    }

    /// Counts such work when it is done, whether it was reserved here or elsewhere. Gaps add up to
    /// at most `sum_max`, and the next reservation waits for them. Only one thread may call this.
    pub fn count_exclusive(&self, gap: Duration, sum_max: Duration) {
        let end = self.add_gap(&self.gaps_end_at, gap, sum_max);
        self.node.exclusive_at.fetch_max(end, Relaxed);
    }

    /// Like [`Account::count_exclusive`], for work that was not known to be exclusive beforehand.
    /// Reservations do not wait for these gaps.
    pub fn count_unforeseen(&self, gap: Duration, sum_max: Duration) {
        self.add_gap(&self.unforeseen_gaps_end_at, gap, sum_max);
    }

    /// What is left of the gaps from [`Account::count_exclusive`].
    pub fn exclusive_gaps(&self) -> Duration {
        self.time_until(&self.gaps_end_at)
    }

    /// What is left of the gaps from [`Account::count_unforeseen`].
    pub fn unforeseen_gaps(&self) -> Duration {
        self.time_until(&self.unforeseen_gaps_end_at)
    }

    pub(crate) fn add_gap(&self, end_at: &AtomicU64, gap: Duration, sum_max: Duration) -> u64 {
        let left = self.time_until(end_at);
        let end = self.ledger().nanos() + (left + gap).min(sum_max).max(left).as_nanos() as u64;
        end_at.store(end, Relaxed);
        end
    }

    pub(crate) fn time_until(&self, end_at: &AtomicU64) -> Duration {
        Duration::from_nanos(end_at.load(Relaxed).saturating_sub(self.ledger().nanos()))
    }

    /// Gives a request precedence, if this account is modest and another one is busy, or if another
    /// tenant is busy, and its own is not and has no busy user.
    pub fn precedence(&self) -> Option<Precedence<'_>> {
        let (ledger, all) = (self.ledger(), &self.ledger().precedences);
        let is_other = |last: &AtomicU64, own| ![0, own].contains(&last.load(Relaxed));
        let beside_account = is_other(&all.last_busy, self.node.id);
        let beside_tenant = is_other(&all.last_busy_tenant, self.tenant.node.id);
        if !(beside_account || beside_tenant) {
            return None;
        }
        let now = ledger.nanos();
        // Whoever has no name must not be able to pause a tenant.
        let is_over_tenants = beside_tenant
            && self.class() == Class::User
            && now < all.busy_tenant_until.load(Relaxed)
            && now >= self.tenant.has_busy_user_until.load(Relaxed)
            && !self.tenant.is_busy_at(now);
        if !(is_over_tenants || beside_account && ledger.has_busy(now)) || self.is_busy_at(now) {
            return None;
        }
        all.requests.fetch_add(1, Relaxed);
        all.until.store(now + PRECEDENCE_NANOS, Relaxed);
        if is_over_tenants {
            all.tenant_requests.fetch_add(1, Relaxed);
            all.tenant_until.store(now + PRECEDENCE_NANOS, Relaxed);
        }
        Some(Precedence {
            ledger,
            is_over_tenants,
        })
    }
}

/// Limits the pauses of one thread, so that modest accounts cannot stop busy ones.
#[derive(Default)]
pub struct Pauses {
    /// When the thread has worked long enough for its pauses so far.
    earned_at: u64,
}

impl Pauses {
    /// Whether work for `account` should pause now.
    pub fn is_due(&self, account: &Account) -> bool {
        let until = account.ledger().precedences.until.load(Relaxed);
        if until == 0 {
            return false;
        }
        let now = account.ledger().nanos();
        let tenant_until = account.ledger().precedences.tenant_until.load(Relaxed);
        let is_busy =
            || account.is_busy_at(now) || now < tenant_until && account.tenant.is_busy_at(now);
        now < until && is_busy() && self.earned_at < now + BURST_NANOS * PAUSE_PARTS
    }

    /// Pauses for a moment, by calling `sleep`.
    pub fn pause(&mut self, ledger: &Ledger, sleep: impl FnOnce(Duration)) {
        let begun = ledger.nanos();
        sleep(PAUSE_STEP);
        self.count(begun, ledger.nanos() - begun);
    }

    /// Counts the time for which the thread has served others instead of sleeping. Otherwise a
    /// thread that modest accounts keep occupied would never serve a busy one.
    pub fn skipped(&mut self, ledger: &Ledger, time: Duration) {
        let nanos = time.as_nanos() as u64;
        self.count(ledger.nanos().saturating_sub(nanos), nanos);
    }

    fn count(&mut self, begun: u64, nanos: u64) {
        self.earned_at = self.earned_at.max(begun) + nanos * PAUSE_PARTS;
    }
}
