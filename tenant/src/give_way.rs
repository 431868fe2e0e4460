//! Long reads of busy accounts give way to the requests of modest ones.

use holdfast_accounts::{Account, Pauses, Pool};
use holdfast_threads::thread_time;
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
/// never rests.
pub fn give_way(account: Arc<Account>, threads: Option<Pool>) -> impl FnMut() {
    let begun = Instant::now();
    let (mut used, mut given) = (thread_time(), Duration::ZERO);
    move || {
        // Not the time that has passed: on a busy machine, this thread mostly waits for a CPU.
        let before = std::mem::replace(&mut used, thread_time());
        let (time, ledger) = (used.saturating_sub(before), account.ledger());
        account.worked(time);
        let may_rest = ledger.throttled_cpus().is_some()
            && threads.is_some_and(|pool| !ledger.is_awaited(pool))
            && !ledger.is_awaited_besides(Pool::Memory, &account);
        if may_rest && let Some(rest) = account.rest_after(time) {
            std::thread::sleep(rest);
        }
        let part = if may_rest {
            THROTTLED_GIVEN_PART
        } else {
            GIVEN_PART
        };
        if account.delays_others() && given <= begun.elapsed().mul_f64(part) {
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
