//! Limits what the users of one tenant make the server report.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A user gets one part in this many of the tenant's rate, so that the others are still heard.
const USER_PARTS: u32 = 5;

/// Counts the reports of a tenant and of its users in each second.
#[derive(Default)]
pub struct RateLimit(Mutex<Second>);

#[derive(Default)]
struct Second {
    begun: Option<Instant>,
    total: u32,
    /// Has at most `total` entries.
    by_user: HashMap<u64, u32>,
    refused: u64,
}

impl RateLimit {
    /// Admits a report of `user` if the tenant had fewer than `per_second`, and the user fewer than
    /// a fifth of them. Then returns how many were refused since the last admitted one.
    pub fn admit(&self, user: u64, per_second: u32, now: Instant) -> Option<u64> {
        let mut second = self.0.lock();
        let is_over = |begun| now.saturating_duration_since(begun) >= Duration::from_secs(1);
        if second.begun.is_none_or(is_over) {
            (second.begun, second.total) = (Some(now), 0);
            second.by_user = HashMap::new();
        }
        let of_user = second.by_user.get(&user).copied().unwrap_or(0);
        if second.total >= per_second || of_user >= per_second.div_ceil(USER_PARTS) {
            second.refused += 1;
            return None;
        }
        second.total += 1;
        second.by_user.insert(user, of_user + 1);
        Some(std::mem::take(&mut second.refused))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_gets_a_fifth_and_the_tenant_its_rate() {
        let (limit, now) = (RateLimit::default(), Instant::now());
        let admitted = |user| (0..9).filter_map(|_| limit.admit(user, 10, now)).count();
        assert_eq!([1, 2, 3, 4, 5, 6].map(admitted), [2, 2, 2, 2, 2, 0]);
        let later = now + Duration::from_secs(1);
        assert_eq!(limit.admit(6, 10, later), Some(7 + 9));
    }
}
