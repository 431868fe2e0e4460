//! Makes an account pay for the time in which its commands have stopped the writes of others.
//!
//! A long command or a large value cannot be interrupted. How long the others wait for it depends on
//! CPUs, disks and network, so it is measured: by the writes of modest accounts, on any member.

use crate::{Account, Ledger};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The debt is this many times the delay. That is only measured in the log, but a request also waits
/// before it, for about as long. So delays fill 0.4 % of the time, and stay out of the p99.
const DEBT_FACTOR: u32 = 500;
/// A command explains the delays that end this long before it is applied, or begin this long after.
/// Members do not apply it at the same moment.
const SLACK_NANOS: u64 = 20_000_000;
/// A long command of an account that is in debt already may add this many times as much.
const REPEAT_FACTOR: u32 = 2;
/// That also holds for this long after the end of a debt that exceeded the credit.
const REMEMBERED_NANOS: u64 = 30_000_000_000;
/// No command takes longer, so a longer delay cannot concern older ones.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// More large commands than this are not in the log together.
const COMMANDS_MAX: usize = 64;

/// What stops other writes. Each has a debt of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DelayCause {
    /// A command that changes or reads thousands of keys.
    LongCommand,
    /// A command with hundreds of kilobytes of values.
    LargeValues,
}

impl DelayCause {
    /// The debt up to which no command waits.
    fn credit(self) -> Duration {
        match self {
            Self::LongCommand => Duration::from_secs(10),
            Self::LargeValues => Duration::from_secs(5),
        }
    }

    /// The largest debt. Each member may admit a command at the same moment.
    fn debt_max(self) -> Duration {
        match self {
            Self::LongCommand => Duration::from_secs(90),
            Self::LargeValues => Duration::from_secs(30),
        }
    }
}

/// The debts of an account. Times are nanoseconds of the ledger's clock.
#[derive(Default)]
pub(crate) struct Debts {
    /// When they end, by [`DelayCause`].
    ends: [AtomicU64; 2],
    /// Until when a debt for long commands that exceeded the credit is remembered.
    remembered_until: AtomicU64,
}

/// The state of a [`Ledger`].
pub(crate) type Delays = Mutex<Attribution>;

/// Matches delays with commands. Times are nanoseconds of the ledger's clock.
#[derive(Default)]
pub(crate) struct Attribution {
    /// The last ones, the oldest first.
    commands: VecDeque<Applied>,
    /// The end of the last delayed write. Many writes wait for the same command, which counts once.
    counted_until: u64,
    /// The delay until then that no command explains yet.
    unexplained: Duration,
}

struct Applied {
    account: Weak<Account>,
    cause: DelayCause,
    at: u64,
    /// What it may still add to the debt.
    debt_left: Duration,
}

impl Attribution {
    /// Divides a delay between the commands, in proportion to what each may still be charged.
    fn charge(&mut self, delay: Duration) {
        let left: Duration = self.commands.iter().map(|command| command.debt_left).sum();
        if left.is_zero() {
            return;
        }
        let part = (delay * DEBT_FACTOR).div_duration_f64(left).min(1.0);
        for command in &mut self.commands {
            let debt = command.debt_left.mul_f64(part).min(command.debt_left);
            command.debt_left -= debt;
            if let Some(account) = command.account.upgrade() {
                account.add_debt(command.cause, debt);
            }
        }
    }
}

impl Ledger {
    /// Counts a write of a modest account that ends now, and has taken `excess` longer than usual.
    /// Returns whether a command explains that.
    pub(crate) fn count_delay(&self, excess: Duration) -> bool {
        let state = &mut *self.delays.lock();
        let now = self.nanos();
        let begin = now.saturating_sub(excess.min(DELAY_MAX).as_nanos() as u64);
        if begin > state.counted_until {
            state.unexplained = Duration::ZERO;
        }
        let new = Duration::from_nanos(now.saturating_sub(begin.max(state.counted_until)));
        state.counted_until = now;
        let is_recent = |command: &Applied| begin <= command.at + SLACK_NANOS;
        state.commands.retain(is_recent);
        if state.commands.is_empty() {
            state.unexplained = (state.unexplained + new).min(DELAY_MAX);
            return false;
        }
        state.charge(new);
        true
    }
}

impl Account {
    /// Notes that this member has just applied such a command of the account, which `took` this long.
    /// It is charged for the delays around that time. They may have other causes, such as a disk that
    /// stalls, so it adds at most `debt_max`, or twice that if it is a long one after a recent debt.
    pub fn applied(self: &Arc<Self>, cause: DelayCause, took: Duration, debt_max: Duration) {
        let state = &mut *self.ledger().delays.lock();
        let now = self.ledger().nanos();
        let is_repeated = cause == DelayCause::LongCommand
            && (!self.debt(cause).is_zero() || now < self.debts.remembered_until.load(Relaxed));
        let factor = if is_repeated { REPEAT_FACTOR } else { 1 };
        if state.commands.len() >= COMMANDS_MAX {
            state.commands.pop_front();
        }
        state.commands.push_back(Applied {
            account: Arc::downgrade(self),
            cause,
            at: now,
            debt_left: debt_max.min(cause.debt_max()) * factor,
        });
        let unexplained = std::mem::take(&mut state.unexplained);
        if now.saturating_sub(took.as_nanos() as u64) <= state.counted_until + SLACK_NANOS {
            state.charge(unexplained);
        }
    }

    /// How long its next such command has to wait for the debt. Nothing waits once modest accounts
    /// have stopped sending requests.
    pub fn debt_wait(&self, cause: DelayCause) -> Option<Duration> {
        let wait = self.debt(cause).checked_sub(cause.credit())?;
        (!wait.is_zero() && self.ledger().has_modest_writers()).then_some(wait)
    }

    fn debt(&self, cause: DelayCause) -> Duration {
        self.time_until(&self.debts.ends[cause as usize])
    }

    fn add_debt(&self, cause: DelayCause, debt: Duration) {
        let end = self.add_gap(&self.debts.ends[cause as usize], debt, cause.debt_max());
        if cause == DelayCause::LongCommand && self.debt(cause) > cause.credit() {
            let until = end + REMEMBERED_NANOS;
            self.debts.remembered_until.store(until, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DelayCause::{LargeValues, LongCommand};
    use super::*;
    use crate::{Class, LoadReport, TenantAccount};

    const MILLI: Duration = Duration::from_millis(1);

    const DEBT_MAX_OF_COMMAND: Duration = Duration::from_secs(14);

    struct Member {
        ledger: Arc<Ledger>,
        millis: Arc<AtomicU64>,
        alice: Arc<Account>,
    }

    impl Member {
        fn new() -> Member {
            let millis = Arc::new(AtomicU64::new(1_000));
            let clock = millis.clone();
            let ledger = Ledger::new(|_| 1, move || Duration::from_millis(clock.load(Relaxed)));
            ledger.set_latency_target(2 * MILLI, 2);
            let tenant = TenantAccount::new(ledger.clone());
            let alice = Account::new(tenant, Class::User, "alice".into());
            Member {
                ledger,
                millis,
                alice,
            }
        }

        fn pass(&self, millis: u64) {
            self.millis.fetch_add(millis, Relaxed);
        }

        /// Writes wait for a command of alice, one for each 5 ms of `millis`.
        fn stop_writes(&self, cause: DelayCause, millis: u32) {
            self.pass(millis.into());
            self.alice.applied(cause, MILLI, DEBT_MAX_OF_COMMAND);
            for waited in (0..=millis).rev().step_by(5) {
                self.ledger.observe_latency(waited * MILLI);
            }
        }
    }

    /// The part of the time in which writes wait, if alice sends as many commands as she may.
    fn stopped_part(cause: DelayCause, millis: u32) -> f64 {
        let (member, mut stopped) = (Member::new(), 0);
        while member.millis.load(Relaxed) < 1_000_000 {
            if member.alice.debt_wait(cause).is_none() {
                member.stop_writes(cause, millis);
                stopped += millis;
            }
            member.pass(10);
            member.ledger.observe_latency(MILLI / 2);
        }
        f64::from(stopped) / 1e6
    }

    #[test]
    fn delays_fill_the_same_part_of_the_time_on_fast_and_slow_machines() {
        let long = [10, 30, 50].map(|millis| (LongCommand, millis));
        for (cause, millis) in long.into_iter().chain([(LargeValues, 15)]) {
            let part = stopped_part(cause, millis);
            assert!((0.0019..0.0022).contains(&part), "{millis} ms: {part}");
        }
        // Here the command's limit applies.
        assert!(stopped_part(LongCommand, 100) < 0.004);
    }

    #[test]
    fn a_pause_until_the_end_of_the_debt_does_not_make_the_next_command_cheaper() {
        for (first, pause, wait) in [
            (100, 20_000, 18_000),
            (100, 50_000, 4_000),
            (10, 20_000, 4_000),
        ] {
            let member = Member::new();
            member.stop_writes(LongCommand, first);
            member.pass(pause);
            member.stop_writes(LongCommand, 100);
            assert_eq!(member.alice.debt_wait(LongCommand), Some(wait * MILLI));
        }
    }

    #[test]
    fn commands_that_delay_nobody_much_are_not_spaced() {
        assert!(stopped_part(LargeValues, 4) > 0.28);
    }

    #[test]
    fn a_stalled_disk_costs_no_more_than_the_limit_of_the_command() {
        let member = Member::new();
        member.stop_writes(LongCommand, 3_000);
        assert_eq!(member.alice.debt_wait(LongCommand), Some(4_000 * MILLI));
    }

    #[test]
    fn a_small_command_after_a_long_one_does_not_take_its_debt() {
        let member = Member::new();
        member
            .alice
            .applied(LongCommand, MILLI, DEBT_MAX_OF_COMMAND);
        member.alice.applied(LargeValues, MILLI, 4 * MILLI);
        member.ledger.observe_latency(50 * MILLI);
        assert!(member.alice.debt_wait(LongCommand) > Some(2_000 * MILLI));
    }

    #[test]
    fn a_report_counts_if_it_arrives_just_before_the_command_is_applied() {
        // Applying takes 40 ms. The third is a distant member, whose writes always take that long.
        for (millis_between, is_very_late, waits) in
            [(50, true, true), (70, true, false), (50, false, false)]
        {
            let member = Member::new();
            member.ledger.observe_report(LoadReport {
                late: Some(50 * MILLI),
                is_very_late,
                ..LoadReport::default()
            });
            member.pass(millis_between);
            member
                .alice
                .applied(LongCommand, 40 * MILLI, DEBT_MAX_OF_COMMAND);
            assert_eq!(member.alice.debt_wait(LongCommand).is_some(), waits);
        }
    }

    #[test]
    fn a_later_delay_is_not_charged() {
        let member = Member::new();
        member
            .alice
            .applied(LongCommand, MILLI, DEBT_MAX_OF_COMMAND);
        member.pass(100);
        member.ledger.observe_latency(70 * MILLI);
        assert_eq!(member.alice.debt_wait(LongCommand), None);
    }

    #[test]
    fn a_debt_delays_only_its_own_kind_and_only_while_others_write() {
        let member = Member::new();
        member.stop_writes(LongCommand, 50);
        assert!(member.alice.debt_wait(LongCommand).is_some());
        assert_eq!(member.alice.debt_wait(LargeValues), None);
        member.pass(1_000);
        assert_eq!(member.alice.debt_wait(LongCommand), None);
    }
}
