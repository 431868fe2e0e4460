//! Paces the refusals of logins: for a wrong password, the back-off or a full queue.
//!
//! Guessers repeat a refused login at once, and so do etcd's clients after a restart. Thousands of
//! refusals a second would take the CPU time of other requests, and of the hashes themselves.

use super::QUEUE_TIMEOUT;
use super::schedule::ClientClass;
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;

/// Many refusals of one group are sent at this interval on average.
const INTERVAL: Duration = Duration::from_millis(20);

/// Clients whose refusals delay each other.
type Group = (TenantId, ClientClass);

/// The number of delayed refusals of each group that has some.
#[derive(Default)]
pub(super) struct Refusals(Mutex<HashMap<Group, u32>>);

impl Refusals {
    /// Delays a refusal by an [`INTERVAL`] for each waiting one of its group.
    pub(super) async fn wait_for_turn(&self, group: Group) {
        let (_place, delay) = self.enter(group);
        tokio::time::sleep(delay).await;
    }

    fn enter(&self, group: Group) -> (Place<'_>, Duration) {
        let mut waiting = self.0.lock();
        let count = waiting.entry(group).or_default();
        *count += 1;
        (Place(self, group), (INTERVAL * *count).min(QUEUE_TIMEOUT))
    }
}

/// Counts a refusal until it is sent or cancelled.
struct Place<'a>(&'a Refusals, Group);

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let Place(Refusals(waiting), group) = self;
        let mut waiting = waiting.lock();
        match waiting.get_mut(group) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(waiting.remove(group)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(tenant: u32, is_trusted: bool) -> Group {
        let class = ClientClass {
            is_trusted,
            is_root: false,
        };
        (TenantId(tenant), class)
    }

    #[test]
    fn a_flood_delays_only_the_refusals_of_its_own_group() {
        let refusals = Refusals::default();
        let flood = [group(1, false); 1_000];
        let all = flood.into_iter().chain([group(1, true), group(2, false)]);
        let (places, delays): (Vec<_>, Vec<_>) = all.map(|group| refusals.enter(group)).unzip();
        assert_eq!(delays[..2], [INTERVAL, 2 * INTERVAL]);
        assert_eq!(delays[999..], [QUEUE_TIMEOUT, INTERVAL, INTERVAL]);
        drop(places);
        assert!(refusals.0.lock().is_empty());
    }
}
