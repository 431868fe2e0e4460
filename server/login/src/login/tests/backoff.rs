use super::super::backoff::{
    ENTRIES_MAX, FAILURE_EXPIRY_INTERVAL, KNOWN_SOURCE_TTL, KNOWN_SOURCES_MAX, PAIR_RULE,
    SOURCE_RULE, USER_FAILURE_BUDGET, WAIT_MAX,
};
use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// A back-off with a simulated clock.
struct Fixture {
    backoff: Backoff,
    now: Instant,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture::with_entries(ENTRIES_MAX)
    }

    fn with_entries(max: usize) -> Fixture {
        Fixture {
            backoff: Backoff::new(max),
            now: Instant::now(),
        }
    }

    fn attempt(&self, user: &str, source: u32) -> Attempt {
        let source = Source::of(Some(address(source)));
        self.backoff.attempt(TenantId::DEFAULT, user, source)
    }

    /// Makes one complete login attempt.
    fn try_password(&mut self, user: &str, source: u32, right: bool) -> BackoffDecision {
        let attempt = self.attempt(user, source);
        let decision = self.backoff.begin(&attempt, self.now);
        match decision {
            BackoffDecision::Allowed if right => self.backoff.record_success(&attempt, self.now),
            BackoffDecision::Allowed => self.backoff.record_failure(&attempt, self.now),
            BackoffDecision::Later | BackoffDecision::Blocked(_) => {}
        }
        decision
    }

    fn guess(&mut self, user: &str, source: u32) -> BackoffDecision {
        self.try_password(user, source, false)
    }

    fn log_in(&mut self, user: &str, source: u32) -> BackoffDecision {
        self.try_password(user, source, true)
    }

    /// Tries a wrong password every second for `time`, with the user and source that `which`
    /// returns for that second. Returns how many were hashed.
    fn guess_for(&mut self, time: Duration, mut which: impl FnMut(u64) -> (String, u32)) -> u32 {
        let mut hashed = 0;
        for second in 0..time.as_secs() {
            self.now += SECOND;
            let (user, source) = which(second);
            hashed += u32::from(self.guess(&user, source) == BackoffDecision::Allowed);
        }
        hashed
    }
}

#[test]
fn waits_double_after_some_free_failures() {
    let mut fixture = Fixture::new();
    for _ in 0..PAIR_RULE.free_failures {
        assert_eq!(fixture.guess("ann", 1), BackoffDecision::Allowed);
    }
    // 32 appears twice: after a minute, one failure has expired.
    for wait in [1, 2, 4, 8, 16, 32, 32, 60, 60, 60].map(Duration::from_secs) {
        fixture.now += wait - Duration::from_millis(1);
        assert_eq!(
            fixture.guess("ann", 1),
            BackoffDecision::Blocked(BlockedBy::User),
            "{wait:?}"
        );
        fixture.now += Duration::from_millis(1);
        assert_eq!(
            fixture.guess("ann", 1),
            BackoffDecision::Allowed,
            "{wait:?}"
        );
    }
}

#[test]
fn a_source_waits_whatever_users_it_names() {
    let mut fixture = Fixture::new();
    for number in 0..SOURCE_RULE.free_failures {
        assert_eq!(
            fixture.guess(&format!("user-{number}"), 1),
            BackoffDecision::Allowed
        );
    }
    assert_eq!(
        fixture.guess("ann", 1),
        BackoffDecision::Blocked(BlockedBy::Source)
    );
    assert_eq!(fixture.guess("ann", 2), BackoffDecision::Allowed);
}

#[test]
fn waiting_for_failures_to_expire_permits_no_more_guesses() {
    let day = Duration::from_secs(86_400);
    // The free failures, at most 7 while the wait doubles, and then one for each longest wait.
    let max = |free_failures: u32| free_failures + 7 + (day.as_secs() / WAIT_MAX.as_secs()) as u32;
    let mut fixture = Fixture::new();
    let hashed = fixture.guess_for(day, |_| ("ann".into(), 1));
    assert!(
        hashed <= max(PAIR_RULE.free_failures),
        "{hashed} of one pair"
    );
    let hashed = fixture.guess_for(day, |second| (format!("user-{second}"), 1));
    assert!(
        hashed <= max(SOURCE_RULE.free_failures),
        "{hashed} of one source"
    );
    let hashed = fixture.guess_for(day, |second| ("bob".into(), second as u32));
    let max = USER_FAILURE_BUDGET + (day.as_secs() / 6) as u32;
    assert!(hashed <= max, "{hashed} for one user");
}

#[test]
fn guessing_does_not_lock_the_owner_out_elsewhere() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.log_in("ann", 1), BackoffDecision::Allowed);
    // Guesses from one source.
    let hashed = (0..1_000).filter(|_| fixture.guess("ann", 2) == BackoffDecision::Allowed);
    assert_eq!(hashed.count(), PAIR_RULE.free_failures as usize);
    assert_eq!(
        fixture.log_in("ann", 1),
        BackoffDecision::Allowed,
        "where she was before"
    );
    assert_eq!(
        fixture.log_in("ann", 3),
        BackoffDecision::Allowed,
        "at a new place"
    );
    // Guesses from a thousand sources.
    let hashed =
        (1_000..2_000).filter(|source| fixture.guess("ann", *source) == BackoffDecision::Allowed);
    assert!(hashed.count() <= USER_FAILURE_BUDGET as usize);
    let blocked = BackoffDecision::Blocked(BlockedBy::User);
    assert_eq!(fixture.guess("ann", 5_000), blocked);
    assert_eq!(
        fixture.log_in("ann", 1),
        BackoffDecision::Allowed,
        "where she was before"
    );
    assert_eq!(
        fixture.log_in("bob", 5_000),
        BackoffDecision::Allowed,
        "another user"
    );
    // Known sources expire.
    fixture.now += KNOWN_SOURCE_TTL;
    for source in 10_000..10_000 + USER_FAILURE_BUDGET {
        fixture.guess("ann", source);
    }
    assert_eq!(fixture.log_in("ann", 1), blocked);
}

#[test]
fn a_known_user_does_not_wait_for_its_source() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.log_in("ann", 1), BackoffDecision::Allowed);
    for number in 0..100 {
        fixture.guess(&format!("user-{number}"), 1);
    }
    let blocked = BackoffDecision::Blocked(BlockedBy::Source);
    assert_eq!(fixture.guess("bob", 1), blocked);
    assert_eq!(fixture.log_in("ann", 1), BackoffDecision::Allowed);
    assert_eq!(
        fixture.guess("bob", 1),
        blocked,
        "one account must not clear the way to others"
    );
    // The number of guesses from a known source is limited, too.
    let hashed = (0..1_000).filter(|_| fixture.guess("ann", 1) == BackoffDecision::Allowed);
    assert_eq!(hashed.count(), PAIR_RULE.free_failures as usize);
}

#[test]
fn one_old_password_does_not_block_a_shared_address() {
    let mut fixture = Fixture::new();
    for _ in 0..86_400 {
        fixture.now += SECOND;
        fixture.guess("stale", 1);
    }
    assert_eq!(fixture.log_in("ann", 1), BackoffDecision::Allowed);
}

#[test]
fn failures_expire_over_time() {
    let mut fixture = Fixture::new();
    for _ in 0..PAIR_RULE.free_failures - 1 {
        fixture.guess("ann", 1);
    }
    assert_eq!(fixture.log_in("ann", 1), BackoffDecision::Allowed);
    for _ in 0..PAIR_RULE.free_failures {
        assert_eq!(
            fixture.guess("ann", 1),
            BackoffDecision::Allowed,
            "success clears"
        );
    }
    assert_ne!(fixture.guess("ann", 1), BackoffDecision::Allowed);
    fixture.now += FAILURE_EXPIRY_INTERVAL * (PAIR_RULE.free_failures + 6);
    for _ in 0..PAIR_RULE.free_failures {
        assert_eq!(
            fixture.guess("ann", 1),
            BackoffDecision::Allowed,
            "time clears"
        );
    }
    assert_ne!(fixture.guess("ann", 1), BackoffDecision::Allowed);
}

#[test]
fn the_failure_count_of_a_source_is_capped() {
    let mut fixture = Fixture::new();
    // For known users the limit of the source does not apply.
    let users: Vec<_> = (0..50).map(|number| format!("user-{number}")).collect();
    for user in &users {
        fixture.log_in(user, 1);
    }
    for second in 0..3_600 {
        fixture.now += SECOND;
        fixture.guess(&users[second % users.len()], 1);
    }
    let blocked = BackoffDecision::Blocked(BlockedBy::Source);
    assert_eq!(fixture.guess("new", 1), blocked);
    fixture.now += FAILURE_EXPIRY_INTERVAL * (SOURCE_RULE.free_failures + 6);
    for number in 0..SOURCE_RULE.free_failures {
        assert_eq!(
            fixture.guess(&format!("new-{number}"), 1),
            BackoffDecision::Allowed
        );
    }
}

#[test]
fn concurrent_guesses_have_the_same_limit_as_sequential_ones() {
    let mut fixture = Fixture::new();
    let attempt = fixture.attempt("ann", 1);
    let now = fixture.now;
    for _ in 0..PAIR_RULE.free_failures {
        assert_eq!(
            fixture.backoff.begin(&attempt, now),
            BackoffDecision::Allowed
        );
    }
    assert_eq!(fixture.backoff.begin(&attempt, now), BackoffDecision::Later);
    fixture.backoff.record_success(&attempt, now);
    assert_eq!(
        fixture.backoff.begin(&attempt, now),
        BackoffDecision::Allowed
    );
    for _ in 0..PAIR_RULE.free_failures {
        fixture.backoff.record_failure(&attempt, now);
    }
    let blocked = BackoffDecision::Blocked(BlockedBy::User);
    assert_eq!(fixture.backoff.begin(&attempt, now), blocked);
}

#[test]
fn a_full_table_evicts_the_entries_that_expire_first() {
    const TABLE_SIZE: usize = 64;
    let mut fixture = Fixture::with_entries(TABLE_SIZE);
    // Create three entries that must survive: a known source, a blocked pair, and a pair with
    // attempts in progress.
    assert_eq!(fixture.log_in("known", 1), BackoffDecision::Allowed);
    for _ in 0..1_000 {
        fixture.guess("ann", 2);
    }
    let running = fixture.attempt("ann", 3);
    for _ in 0..PAIR_RULE.free_failures {
        assert_eq!(
            fixture.backoff.begin(&running, fixture.now),
            BackoffDecision::Allowed
        );
    }
    // Overflow the tables with entries of one failure each.
    for number in 0..10_000 {
        fixture.guess(&format!("user-{number}"), 100 + number);
        assert!(fixture.backoff.entries() <= TABLE_SIZE);
    }
    let blocked = BackoffDecision::Blocked(BlockedBy::User);
    assert_eq!(fixture.guess("ann", 2), blocked, "a block survives");
    for source in 20_000..20_000 + USER_FAILURE_BUDGET {
        fixture.guess("known", source);
    }
    assert_eq!(fixture.guess("known", 5), blocked);
    assert_eq!(
        fixture.log_in("known", 1),
        BackoffDecision::Allowed,
        "a known source survives"
    );
    let decision = fixture.backoff.begin(&running, fixture.now);
    assert_eq!(
        decision,
        BackoffDecision::Later,
        "what runs is still counted"
    );
}

#[test]
fn known_sources_are_bounded() {
    let mut fixture = Fixture::new();
    let sources = 0..10 * KNOWN_SOURCES_MAX as u32;
    for source in sources.clone() {
        fixture.log_in("ann", source);
    }
    for source in 10_000..10_000 + USER_FAILURE_BUDGET {
        fixture.guess("ann", source);
    }
    let known = sources.filter(|source| fixture.log_in("ann", *source) == BackoffDecision::Allowed);
    assert_eq!(known.count(), KNOWN_SOURCES_MAX);
}

#[test]
fn a_source_is_an_ipv4_address_or_an_ipv6_prefix() {
    let of = |text: &str| Source::of(Some(text.parse().unwrap()));
    assert_eq!(of("10.0.0.1:1"), of("10.0.0.1:2"));
    assert_eq!(of("10.0.0.1:1"), of("[::ffff:10.0.0.1]:1"));
    assert_ne!(of("10.0.0.1:1"), of("10.0.0.2:1"));
    assert_eq!(of("[2001:db8:0:1::1]:1"), of("[2001:db8:0:1:ffff::2]:1"));
    assert_ne!(of("[2001:db8:0:1::1]:1"), of("[2001:db8:0:2::1]:1"));
    assert_ne!(Source::of(None), of("127.0.0.1:1"));
}

/// Clients of several tenants may share an address, such as that of a load balancer.
#[test]
fn wrong_passwords_of_one_tenant_block_no_other() {
    let mut fixture = Fixture::new();
    fixture.guess_for(60 * SECOND, |second| (format!("u{second}"), 1));
    assert!(matches!(fixture.guess("u", 1), BackoffDecision::Blocked(_)));
    let source = Source::of(Some(address(1)));
    let other = fixture.backoff.attempt(TenantId(2), "u", source);
    assert_eq!(
        fixture.backoff.decision(&other, fixture.now),
        BackoffDecision::Allowed
    );
}

#[test]
fn a_tenant_that_fills_the_tables_evicts_its_own_entries() {
    let mut fixture = Fixture::with_entries(64);
    fixture.log_in("ann", 1);
    for source in 0..USER_FAILURE_BUDGET {
        fixture.guess("bob", source);
    }
    fixture.now += SECOND;
    for user in 0..1_000 {
        let attempt = fixture
            .backoff
            .attempt(TenantId(2), &user.to_string(), Source::Local);
        fixture.backoff.record_success(&attempt, fixture.now);
    }
    assert!(
        fixture
            .backoff
            .is_known(&fixture.attempt("ann", 1), fixture.now)
    );
    assert_eq!(
        fixture.guess("bob", 500),
        BackoffDecision::Blocked(BlockedBy::User)
    );
}

/// A thread reads the clock, and is descheduled before it gets the lock. Meanwhile another thread
/// ends an attempt at a later time.
#[test]
fn an_attempt_with_an_older_time_is_not_blocked_by_one_that_imposed_no_wait() {
    for right in [true, false] {
        let mut fixture = Fixture::new();
        let read_at = fixture.now;
        fixture.now += SECOND;
        fixture.try_password("ann", 1, right);
        fixture.now = read_at;
        assert_eq!(fixture.log_in("ann", 1), BackoffDecision::Allowed);
    }
}
