//! Long reads of busy accounts give way to the requests of modest ones.

use holdfast_accounts::{Account, Pauses};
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
    let (mut since, mut given) = (begun, Duration::ZERO);
    move || {
        account.worked(since.elapsed());
        // On a busy machine, each yield may cost a whole slice, and the work would hardly progress.
        if account.ledger().is_contended() && account.is_busy() && given <= begun.elapsed() / 2 {
            let yielded = Instant::now();
            std::thread::yield_now();
            PAUSES.with_borrow_mut(|pauses| {
                while pauses.is_due(&account) {
                    pauses.pause(account.ledger(), std::thread::sleep);
                }
            });
            given += yielded.elapsed();
        }
        since = Instant::now();
    }
}
