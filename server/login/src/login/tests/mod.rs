//! Tests of password checks with real hashes and threads.

mod backoff;
mod pool;

use super::backoff::PAIR_RULE;
use super::*;
use holdfast_runtime::metrics::Registry;
use holdfast_runtime::threads::thread_time;

/// Longer than any operation here takes on a busy machine.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// A debt that outlasts any test.
const EXHAUSTING_CPU_TIME: Duration = Duration::from_secs(3600);

const ONE_THREAD: PoolLimits = PoolLimits {
    threads: 1,
    memory_bytes: 1,
    queue: 64,
    queue_timeout: LONG_TIMEOUT,
    failure_cores: 0.2,
};

fn address(number: u32) -> SocketAddr {
    SocketAddr::from((number.to_be_bytes(), 2379))
}

fn logins_with(memory_bytes: u64, cores: usize) -> io::Result<Arc<Logins>> {
    let options = LoginOptions {
        memory_bytes,
        cores,
        share_of_cores: 1.0,
        params: HashParams::default(),
        metrics: HashingMetrics::new(&Registry::default()),
    };
    Logins::with_queue_timeout(options, LONG_TIMEOUT)
}

fn logins() -> Arc<Logins> {
    logins_with(64 << 20, 8).unwrap()
}

/// The hash of the password `right`.
fn stored() -> PasswordHash {
    Hasher::default()
        .hash(b"right", [7; 16], &HashParams::default())
        .unwrap()
}

/// A lower bound for the duration of a hash: a quarter of its CPU time. It holds under any load.
fn hash_time_min() -> Duration {
    let cpu_time = |_| {
        let started_at = thread_time();
        std::hint::black_box(stored());
        thread_time() - started_at
    };
    (0..3).map(cpu_time).min().unwrap() / 4
}

/// A login without a token from address number `source`.
fn login<'a>(user: &'a str, source: u32, text: &str, stored: Option<PasswordHash>) -> Login<'a> {
    Login {
        tenant: TenantId::DEFAULT,
        user,
        source: Some(address(source)),
        has_token: false,
        password: text.as_bytes().to_vec().into(),
        stored,
        is_proven: Box::new(|| false),
    }
}

/// Logs in with the password `text` from address number `source`. Returns whether it is right.
async fn try_password(
    logins: &Logins,
    user: &str,
    source: u32,
    text: &str,
    stored: Option<PasswordHash>,
) -> Result<bool, LoginError> {
    let checked = logins.check(login(user, source, text, stored));
    checked
        .await
        .map(|checked| matches!(checked, PasswordCheck::Right { .. }))
}

#[tokio::test]
async fn only_the_stored_password_is_accepted() {
    let logins = logins();
    let hash = Some(stored());
    assert_eq!(
        try_password(&logins, "ann", 1, "right", hash.clone()).await,
        Ok(true)
    );
    assert_eq!(
        try_password(&logins, "ann", 1, "wrong", hash.clone()).await,
        Ok(false)
    );
    assert_eq!(try_password(&logins, "ann", 1, "", hash).await, Ok(false));
    assert_eq!(
        try_password(&logins, "nobody", 1, "right", None).await,
        Ok(false)
    );
    let stats = logins.stats();
    assert_eq!((stats.right, stats.wrong, stats.stored), (1, 3, 0));
    assert!(stats.hashing_nanos > 0);
    let made = logins
        .hash(TenantId::DEFAULT, ROOT, None, b"new".to_vec())
        .await
        .unwrap();
    assert!(Hasher::default().verify(b"new", &made));
    let again = logins
        .hash(TenantId::DEFAULT, ROOT, None, b"new".to_vec())
        .await
        .unwrap();
    assert!(again != made, "salts differ");
}

#[tokio::test]
async fn a_proven_password_needs_no_hash_but_obeys_the_back_off() {
    let logins = logins();
    let proven = || {
        logins.check(Login {
            is_proven: Box::new(|| true),
            ..login("ann", 1, "right", Some(stored()))
        })
    };
    assert!(matches!(proven().await, Ok(PasswordCheck::Right { .. })));
    assert_eq!(logins.stats().hashing_nanos, 0);
    let hash = Some(stored());
    for guess in 0_u32.. {
        let checked = try_password(&logins, "ann", 1, &guess.to_string(), hash.clone()).await;
        if checked.is_err() {
            break;
        }
    }
    assert!(matches!(proven().await, Err(LoginError::Blocked(_))));
}

#[tokio::test]
async fn a_login_with_a_token_does_not_wait_for_the_first_logins_from_its_address() {
    let (logins, hash) = (logins_with(64 << 20, 1).unwrap(), Some(stored()));
    let mut strangers = tokio::task::JoinSet::new();
    for number in 0..40 {
        let (logins, hash) = (logins.clone(), hash.clone());
        let user = format!("user-{number}");
        strangers.spawn(async move { try_password(&logins, &user, 1, "right", hash).await });
    }
    assert_eq!(strangers.join_next().await.unwrap().unwrap(), Ok(true));
    let holder = logins.check(Login {
        has_token: true,
        ..login("ann", 1, "right", hash)
    });
    tokio::select! {
        biased;
        checked = holder => assert!(matches!(checked, Ok(PasswordCheck::Right { .. }))),
        _ = strangers.join_all() => panic!("the holder came last"),
    }
}

#[tokio::test]
async fn a_successful_login_upgrades_an_imported_hash() {
    let logins = logins();
    let text = "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
    let imported = PasswordHash::parse(text).unwrap();
    let check = |password| logins.check(login("ann", 1, password, Some(imported.clone())));
    assert!(matches!(check("U*V").await, Ok(PasswordCheck::Wrong)));
    let Ok(PasswordCheck::Right {
        upgrade: Some(fresh),
    }) = check("U*U").await
    else {
        panic!("not right, or not made anew");
    };
    assert!(!password::needs_upgrade(&fresh));
    assert!(Hasher::default().verify(b"U*U", &fresh));
}

#[tokio::test]
async fn overlong_passwords_and_names_are_refused_without_hashing() {
    let logins = logins();
    let check = async |user: usize, bytes: usize| {
        let (user, password) = ("u".repeat(user), "x".repeat(bytes));
        logins
            .check(login(&user, 1, &password, None))
            .await
            .map(drop)
    };
    assert_eq!(check(1, 10 << 20).await, Err(LoginError::TooLong));
    assert_eq!(
        check(1, MAX_PASSWORD_BYTES + 1).await,
        Err(LoginError::TooLong)
    );
    assert_eq!(check(NAME_BYTES_MAX + 1, 1).await, Err(LoginError::TooLong));
    let hash = logins
        .hash(
            TenantId::DEFAULT,
            ROOT,
            None,
            vec![b'x'; MAX_PASSWORD_BYTES + 1],
        )
        .await;
    assert!(matches!(hash, Err(LoginError::TooLong)));
    let stats = logins.stats();
    assert_eq!(
        (stats.too_long, stats.hashing_nanos, stats.remembered),
        (4, 0, 0)
    );
    assert_eq!(check(NAME_BYTES_MAX, MAX_PASSWORD_BYTES).await, Ok(()));
}

#[tokio::test]
async fn only_a_few_of_a_thousand_concurrent_guesses_are_hashed() {
    for existing in [true, false] {
        let logins = logins();
        let hash = existing.then(stored);
        let started_at = Instant::now();
        let guesses: Vec<_> = (0..1_000)
            .map(|number| {
                let (logins, hash) = (logins.clone(), hash.clone());
                let guess = format!("wrong {number}");
                tokio::spawn(async move { try_password(&logins, "ann", 1, &guess, hash).await })
            })
            .collect();
        for guess in guesses {
            let result = guess.await.unwrap();
            let blocked = Err(LoginError::Blocked(BlockedBy::User));
            let busy = Err(LoginError::Busy);
            assert!(result == Ok(false) || result == blocked || result == busy);
        }
        // After the free attempts, each guess must wait at least a second.
        let max_guesses = u64::from(PAIR_RULE.free_failures) + started_at.elapsed().as_secs();
        let stats = logins.stats();
        assert!(
            (u64::from(PAIR_RULE.free_failures)..=max_guesses).contains(&stats.wrong),
            "existing: {existing}, {stats:?}"
        );
        assert_eq!(stats.wrong + stats.blocked_user + stats.busy, 1_000);
        // The guesses have not blocked the real user at another address.
        let owner = try_password(&logins, "ann", 2, "right", hash).await;
        assert_eq!(owner, Ok(existing));
    }
}

#[tokio::test]
async fn many_clients_of_one_user_behind_one_address_get_in() {
    let logins = logins();
    let hash = stored();
    let all: Vec<_> = (0..CLASS_QUEUE_MAX)
        .map(|_| {
            let (logins, hash) = (logins.clone(), hash.clone());
            tokio::spawn(async move { try_password(&logins, "ann", 1, "right", Some(hash)).await })
        })
        .collect();
    for one in all {
        assert_eq!(one.await.unwrap(), Ok(true));
    }
}

/// A forgotten program with an old password, behind the same address as the user's other clients.
#[tokio::test]
async fn a_repeated_old_password_does_not_block_the_right_one() {
    let logins = logins();
    let hash = Some(stored());
    let mut shortest = Duration::MAX;
    for _ in 0..20 {
        let started_at = Instant::now();
        let old = try_password(&logins, "ann", 1, "old", hash.clone()).await;
        assert_eq!(old, Ok(false));
        shortest = shortest.min(started_at.elapsed());
    }
    let others = try_password(&logins, "ann", 1, "right", hash).await;
    assert_eq!(others, Ok(true));
    let stats = logins.stats();
    assert_eq!((stats.wrong, stats.right), (20, 1));
    // Each password was hashed only once, but each response takes as long as a hash.
    assert_eq!(logins.shared.metrics.hashing_seconds.get_sample_count(), 2);
    assert!(shortest > hash_time_min(), "{shortest:?}");
}

#[tokio::test]
async fn logins_need_memory_for_one_hash_and_are_refused_after_the_stop() {
    let own = password::memory_bytes(&password::decoy(&HashParams::default()).unwrap());
    let error = logins_with(own - 1, 8).err();
    assert_eq!(
        error.map(|error| error.kind()),
        Some(io::ErrorKind::InvalidInput)
    );
    let logins = logins_with(own, 64).unwrap();
    logins.stop();
    let hash = logins
        .hash(TenantId::DEFAULT, ROOT, None, b"new".to_vec())
        .await;
    assert!(matches!(hash, Err(LoginError::Stopping)));
    let checked = try_password(&logins, "ann", 1, "right", Some(stored())).await;
    assert_eq!(checked, Err(LoginError::Stopping));
}

#[tokio::test]
async fn an_unknown_user_costs_as_much_as_a_wrong_password() {
    let logins = logins();
    // The scheme includes the cost parameters.
    assert_eq!(logins.shared.decoy.scheme(), stored().scheme());
    let minimum = hash_time_min();
    for source in 0..5 {
        let started_at = Instant::now();
        let checked =
            try_password(&logins, &format!("nobody-{source}"), source, "wrong", None).await;
        assert_eq!(checked, Ok(false));
        assert!(started_at.elapsed() > minimum, "no hash was computed");
    }
    assert_eq!(logins.shared.metrics.hashing_seconds.get_sample_count(), 5);
}

/// The flood comes from many sources, so the back-off does not stop it. The fair queue must.
#[tokio::test]
async fn a_flood_leaves_room_for_others() {
    let budget = 64 << 20;
    let logins = logins_with(budget, 1).unwrap();
    let hash = Some(stored());
    assert_eq!(
        try_password(&logins, "ann", 1, "right", hash.clone()).await,
        Ok(true)
    );
    let mut sources = 100..100_000;
    // Five times: flood until the queue overflows, then log in from the known source.
    for _ in 0..5 {
        let refused = logins.stats().busy;
        while logins.stats().busy == refused {
            let source = sources.next().expect("the queue has a limit");
            let flooded = logins.clone();
            tokio::spawn(async move {
                let _ =
                    try_password(&flooded, &format!("user-{source}"), source, "wrong", None).await;
            });
            tokio::task::yield_now().await;
            assert!(logins.stats().memory_bytes <= budget);
        }
        assert_eq!(
            try_password(&logins, "ann", 1, "right", hash.clone()).await,
            Ok(true)
        );
    }
}

/// Logins whose budget is used up, after a login of `ann` with `hash`.
async fn paused_logins(hash: &PasswordHash) -> Arc<Logins> {
    thread_local!(static TIME: std::cell::Cell<Duration> = Default::default());
    let clock = || TIME.replace(TIME.get() + EXHAUSTING_CPU_TIME);
    let mut logins = logins();
    Arc::get_mut(&mut logins).unwrap().pool = Pool::with_clock(ONE_THREAD, clock).unwrap();
    let first = try_password(&logins, "ann", 1, "right", Some(hash.clone())).await;
    assert_eq!(first, Ok(true));
    let guess = try_password(&logins, "ann", 1, "wrong", Some(hash.clone())).await;
    assert_eq!(guess, Ok(false));
    logins
}

/// Starts a login from address 2, and cancels it after it was compared with the cache. Returns
/// the result, if there was one by then.
async fn login_that_times_out(
    logins: &Logins,
    user: &str,
    text: &str,
    hash: &PasswordHash,
) -> Option<Result<bool, LoginError>> {
    // The thread examines the oldest job first, so it answers the cached login afterwards.
    tokio::select! {
        biased;
        result = try_password(logins, user, 2, text, Some(hash.clone())) => Some(result),
        cached = try_password(logins, "ann", 1, "right", Some(hash.clone())) => {
            assert_eq!(cached, Ok(true));
            None
        }
    }
}

#[tokio::test]
async fn a_login_that_times_out_in_the_queue_is_no_failed_login() {
    let hash = stored();
    let logins = paused_logins(&hash).await;
    for _ in 0..4 * PAIR_RULE.free_failures {
        let result = login_that_times_out(&logins, "bob", "right", &hash).await;
        assert_eq!(result, None);
    }
    assert_eq!(logins.stats().blocked_user, 0);
}

/// A paused job gets an answer only for a right password, so no answer reveals a wrong guess.
#[tokio::test]
async fn cancelled_guesses_are_not_compared_with_the_cache_without_limit() {
    let hash = stored();
    let logins = paused_logins(&hash).await;
    let started_at = Instant::now();
    for number in 0..PAIR_RULE.free_failures {
        let guess = format!("wrong {number}");
        let result = login_that_times_out(&logins, "ann", &guess, &hash).await;
        assert_eq!(result, None);
    }
    let lucky_guess = login_that_times_out(&logins, "ann", "right", &hash).await;
    // The back-off permits the next guess after a second.
    assert!(lucky_guess.is_none() || started_at.elapsed() >= Duration::from_secs(1));
}
