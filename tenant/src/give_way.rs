//! Long reads of busy accounts give way to the requests of modest ones.

use holdfast_accounts::{Account, Pauses};
use holdfast_threads::thread_time;
use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

thread_local! {
    static PAUSES: RefCell<Pauses> = RefCell::default();
}

/// The handler for [`holdfast_threads::with_yield_points`] in work that begins now for `account`.
/// It sleeps, so it is not for threads that serve requests.
pub fn give_way(account: Arc<Account>) -> impl FnMut() {
    let begun = Instant::now();
    let (mut used, mut given) = (thread_time(), Duration::ZERO);
    move || {
        // Not the time that has passed: on a busy machine, this thread mostly waits for a CPU.
        let before = std::mem::replace(&mut used, thread_time());
        account.worked(used.saturating_sub(before));
        // On a busy machine, each yield may cost a whole slice, and the work would hardly progress.
        if account.delays_others() && given <= begun.elapsed() / 2 {
            let yielded = Instant::now();
            std::thread::yield_now();
            PAUSES.with_borrow_mut(|pauses| {
                while pauses.is_due(&account) {
                    pauses.pause(account.ledger(), std::thread::sleep);
                }
            });
            given += yielded.elapsed();
        }
    }
}
