//! The gaps that an account leaves to others after its long commands (docs/accounts.md).

use holdfast_accounts::{Account, DelayCause};
use holdfast_tenant::{LongCommand, SHORT_COMMAND_COST_MAX, SMALL_COMMAND_COST};
use std::sync::Arc;
use std::time::Duration;

/// A unit of cost takes 0.5 to 2 µs, so an account's long reads get about 0.2 % of the time. With
/// [`GAP_MAX`], its largest deletions can get 1 %.
const GAP_MICROS_PER_COST: u64 = 250;
/// A put takes as long as this many units of cost, with its decoding and its bytes in the log.
const TXN_CHANGE_FACTOR: u64 = 3;
/// A long command adds at most this many times its gap to the debt for delays. With the debt's credit,
/// two in a row are never refused for it, unless the account had a debt before.
const DEBT_GAPS_MAX: u32 = 3;
/// The same for large values. Each adds at most [`GAP_MAX`], so that one after the other always works.
const DEBT_MICROS_PER_BYTE_MAX: u64 = 4;
/// How often a command with large values looks whether others still write.
const LARGE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Less than the 5 s for which etcdctl waits, so that one deletion after the other always works.
const GAP_MAX: Duration = Duration::from_millis(4_500);
/// Commands without a reservation can be in the log together, so many of their gaps must add up.
const UNFORESEEN_GAPS_MAX: Duration = Duration::from_secs(30);

/// An account's gaps end later than a client would wait.
#[derive(Debug, thiserror::Error)]
#[error("{account} sends too many writes that each {work}: send smaller ones")]
pub struct TooEarly {
    account: String,
    work: &'static str,
    /// The time after which the command would be accepted.
    pub wait: Duration,
}

const MANY_KEYS: &str = "change or read thousands of keys";
const MANY_BYTES: &str = "read megabytes of values or thousands of keys";

fn too_early(account: &Account, work: &'static str, wait: Duration) -> TooEarly {
    account.count_throttled();
    TooEarly {
        account: account.to_string(),
        work,
        wait,
    }
}

/// The part for reads may exceed [`GAP_MAX`]: unlike a deletion, they can be repeated without
/// writing keys first.
fn gap_after(command: &LongCommand) -> Duration {
    let gap = |cost: u64| Duration::from_micros(cost.saturating_mul(GAP_MICROS_PER_COST));
    let factor = if command.is_txn { TXN_CHANGE_FACTOR } else { 1 };
    gap(command.change_cost.saturating_mul(factor)).min(GAP_MAX) + gap(command.read_cost)
}

fn debt_wait(account: &Account) -> Duration {
    let wait = account.debt_wait(DelayCause::LongCommand);
    wait.unwrap_or_default()
}

/// Reserves a time for a command of this member's client. Returns the wait until then.
///
/// # Errors
/// [`TooEarly`].
pub fn reserve(account: &Account, command: &LongCommand) -> Result<Duration, TooEarly> {
    let reserved = match debt_wait(account) {
        wait if wait > GAP_MAX => Err(wait),
        wait => (account.reserve_exclusive(gap_after(command), GAP_MAX)).map(|gap| gap.max(wait)),
    };
    reserved.map_err(|wait| too_early(account, MANY_KEYS, wait))
}

/// Counts a command whose entry `took` this long to apply, through whichever of the `members` it came.
pub(crate) fn count(account: &Arc<Account>, command: &LongCommand, took: Duration, members: usize) {
    let gap = gap_after(command);
    let for_bytes = Duration::from_micros(command.excess_bytes * DEBT_MICROS_PER_BYTE_MAX);
    let for_bytes = for_bytes.min(GAP_MAX);
    match gap.is_zero() {
        true => account.applied(DelayCause::LargeValues, took, for_bytes),
        false => account.applied(
            DelayCause::LongCommand,
            took,
            gap.min(GAP_MAX) * DEBT_GAPS_MAX,
        ),
    }
    match command.is_unforeseen {
        true => account.count_unforeseen(gap, UNFORESEEN_GAPS_MAX),
        // Each member can have admitted this much before it saw the commands of the others. More is
        // only seen by a member that catches up, and those gaps have passed.
        false => account.count_exclusive(gap, (gap + GAP_MAX) * members as u32),
    }
}

/// Checks that a command of this estimated cost may enter the log now. It may have had no
/// reservation: the account's earlier commands can make it long while it waits, and so can large
/// values.
pub(crate) fn check_entry(account: &Account, cost: u64) -> Result<(), TooEarly> {
    if cost < SMALL_COMMAND_COST {
        return Ok(());
    }
    let foreseen = match cost > SHORT_COMMAND_COST_MAX {
        true => account.exclusive_gaps().max(debt_wait(account)),
        false => Duration::ZERO,
    };
    let (gaps, work) = (foreseen, MANY_KEYS).max((account.unforeseen_gaps(), MANY_BYTES));
    match gaps > GAP_MAX {
        true => Err(too_early(account, work, gaps - GAP_MAX)),
        false => Ok(()),
    }
}

/// Waits until an account may write large values again. Unlike thousands of keys, these are common,
/// so they are not refused.
pub(crate) async fn wait_for_large_values(account: &Account) {
    while let Some(delay) = account.debt_wait(DelayCause::LargeValues) {
        let step = delay.min(LARGE_POLL_INTERVAL);
        account.count_backlog(step);
        account.count_throttled();
        tokio::time::sleep(step).await;
    }
}
