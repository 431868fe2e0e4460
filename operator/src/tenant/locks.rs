//! Semaphores by name.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A fair semaphore for each name that is in use.
#[derive(Default)]
pub(super) struct NamedSemaphores<const PERMITS: usize>(Mutex<HashMap<String, Weak<Semaphore>>>);

impl<const PERMITS: usize> NamedSemaphores<PERMITS> {
    #[expect(clippy::expect_used, reason = "the semaphores are never closed")]
    pub(super) async fn acquire(&self, name: &str) -> OwnedSemaphorePermit {
        self.semaphore(name)
            .acquire_owned()
            .await
            .expect("the semaphore is open")
    }

    fn semaphore(&self, name: &str) -> Arc<Semaphore> {
        let mut all = self.0.lock();
        all.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            all.retain(|_, semaphore| semaphore.strong_count() > 0);
            let new = Arc::new(Semaphore::new(PERMITS));
            all.insert(name.to_owned(), Arc::downgrade(&new));
            new
        })
    }
}
