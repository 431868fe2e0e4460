//! Long reads of busy accounts give way to the requests of modest ones.

use holdfast_accounts::{Account, Pauses, Pool};
use holdfast_threads::{Demotion, thread_time};
use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The largest part of its time that work gives away. On a busy machine, each yield may cost a whole
/// slice, and the work would hardly progress.
const GIVEN_PART: f64 = 0.5;
/// The same for work that rests.
const THROTTLED_GIVEN_PART: f64 = 0.9;

thread_local! {
    static PAUSES: RefCell<Pauses> = RefCell::default();
}

/// The handler for [`holdfast_threads::with_yield_points`] in work that begins now for `account`.
/// It sleeps, so it is not for threads that serve requests.
///
/// `threads` is the pool from which the account has this thread. A throttled account's work rests,
/// unless others wait for that pool or for memory. A thread without a pool serves all accounts, and
/// never rests. With `may_demote`, work that delays others gets a [`Demotion`], unless they wait for it.
pub fn give_way(account: Arc<Account>, threads: Option<Pool>, may_demote: bool) -> impl FnMut() {
    let begun = Instant::now();
    let (mut used, mut given) = (thread_time(), Duration::ZERO);
    let mut demotion =
        Demotion::begin(may_demote && account.delays_others() && !is_awaited(&account, threads));
    move || {
        // Not the time that has passed: on a busy machine, this thread mostly waits for a CPU.
        let before = std::mem::replace(&mut used, thread_time());
        let (time, ledger) = (used.saturating_sub(before), account.ledger());
        account.worked(time);
        let (delays_others, is_throttled) =
            (account.delays_others(), ledger.throttled_cpus().is_some());
        let may_wait = (delays_others || is_throttled) && !is_awaited(&account, threads);
        demotion.set(may_demote && delays_others && may_wait);
        let may_rest = is_throttled && may_wait && threads.is_some();
        if may_rest && let Some(rest) = account.rest_after(time) {
            std::thread::sleep(rest);
        }
        let part = if may_rest {
            THROTTLED_GIVEN_PART
        } else {
            GIVEN_PART
        };
        if delays_others && given <= begun.elapsed().mul_f64(part) {
            let yielded = Instant::now();
            std::thread::yield_now();
            account.yielded(yielded.elapsed());
            PAUSES.with_borrow_mut(|pauses| {
                while pauses.is_due(&account) {
                    pauses.pause(ledger, std::thread::sleep);
                }
            });
            given += yielded.elapsed();
        }
    }
}

/// Whether others wait for what the work holds.
fn is_awaited(account: &Account, threads: Option<Pool>) -> bool {
    let ledger = account.ledger();
    threads.is_some_and(|pool| {
        ledger.is_awaited(pool) || ledger.is_awaited_besides(Pool::Memory, account)
    })
}
