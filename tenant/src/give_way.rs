//! Long reads of busy accounts give way to the requests of modest ones.

use holdfast_accounts::{Account, Pauses};
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Instant;

thread_local! {
    static PAUSES: RefCell<Pauses> = RefCell::default();
}

/// The handler for [`holdfast_threads::with_yield_points`] in work that begins now for `account`.
/// It sleeps, so it is not for threads that serve requests.
pub fn give_way(account: Arc<Account>) -> impl FnMut() {
    let mut since = Instant::now();
    move || {
        account.worked(since.elapsed());
        if account.ledger().is_contended() && account.is_busy() {
            std::thread::yield_now();
            PAUSES.with_borrow_mut(|pauses| {
                while pauses.is_due(&account) {
                    pauses.pause(account.ledger(), std::thread::sleep);
                }
            });
        }
        since = Instant::now();
    }
}
