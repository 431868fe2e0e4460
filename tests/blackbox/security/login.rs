//! Attacks on logins: user enumeration, password guessing, extremely long passwords and floods.
//! Also password hashes imported from etcd.

use holdfast_harness::security::{Dial, holds, sample, snapshot};
use holdfast_harness::{
    AuthServer,
    Kind::Readwrite,
    PATIENCE, ROOT_PASSWORD, Raw, Server, ServerOptions, cpu_time, eventually, holdfast_only,
    http_get, password_of, peak_rss_bytes, put_delay, refused, rss_bytes,
    wire::{get, put},
};
use holdfast_proto::etcdserverpb as pb;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tonic::{Code, Status};

const MIB: u64 = 1 << 20;
const FAILED: &str = "etcdserver: authentication failed, invalid user ID or password";
const TOO_MANY: &str = "etcdserver: too many requests";

/// A connection from an address of the loopback network.
async fn from(server: &Server, source: [u8; 4]) -> Raw {
    Dial::plain(server.port()).from(source).raw().await.unwrap()
}

/// Returns true if the password was checked and found wrong, and false if a limit refused the
/// attempt.
#[track_caller]
fn was_checked(response: Result<String, Status>) -> bool {
    let status = response.expect_err("a wrong password");
    match status.code() {
        Code::InvalidArgument => assert_eq!(status.message(), FAILED),
        Code::ResourceExhausted => assert_eq!(status.message(), TOO_MANY),
        // The attempt was refused because too many logins were waiting.
        Code::Unavailable => {}
        _ => panic!("{status:?}"),
    }
    status.code() == Code::InvalidArgument
}

#[tokio::test]
async fn unknown_users_and_wrong_passwords_get_the_same_response_in_the_same_time() {
    holdfast_only!();
    const ROUNDS: u8 = 5;
    const IN_A_ROW: u8 = 5;
    let auth_server = AuthServer::start_with(ServerOptions::new().idle_neighbour()).await;
    let server = &auth_server.server;
    auth_server.add_user("known", &[]).await;
    auth_server
        .root
        .user_add_without_password("bare")
        .await
        .unwrap();
    let names = ["known", "unknown", "bare"];
    let mut work = [Duration::ZERO; 3];
    let mut quickest = [Duration::MAX; 3];
    let mut responses = Vec::new();
    for round in 0..ROUNDS {
        for turn in 0..names.len() {
            // Rotate the order, so that background load affects all cases equally.
            let index = (turn + usize::from(round)) % names.len();
            let before = cpu_time(server.pid());
            for attempt in 0..IN_A_ROW {
                // Each attempt uses another source address, so that the rate limit does not delay
                // it.
                let source = [127, 1, index as u8, round * IN_A_ROW + attempt + 1];
                let raw = from(server, source).await;
                let started = Instant::now();
                let response = raw.authenticate(names[index], "a wrong password").await;
                quickest[index] = quickest[index].min(started.elapsed());
                let status = response.unwrap_err();
                let mut metadata = status.metadata().clone().into_headers();
                metadata.remove("date");
                responses.push((
                    status.code(),
                    status.message().to_owned(),
                    format!("{metadata:?}"),
                ));
            }
            work[index] += cpu_time(server.pid()) - before;
        }
    }
    assert!(
        responses.iter().all(|response| response == &responses[0]),
        "{responses:?}"
    );
    assert_eq!(
        (responses[0].0, &*responses[0].1),
        (Code::InvalidArgument, FAILED)
    );
    // Compare CPU time instead of response time, which depends on other processes and on the delays
    // between hashes. No response is sent before the hashing is done.
    let [known, unknown, bare] = work.map(|work| work / u32::from(ROUNDS * IN_A_ROW));
    eprintln!("known {known:?}, unknown {unknown:?}, without a password {bare:?}, {quickest:?}");
    for other in [unknown, bare] {
        let apart = known.abs_diff(other);
        // Much more than measurement noise. A response without hashing would take a tenth of the
        // time.
        assert!(apart < known / 3, "{known:?} and {other:?}");
    }
    for quickest in quickest {
        assert!(quickest > known / 4, "{quickest:?} for {known:?} of work");
    }
}

/// Repeats a guess until it is checked. After that, the rate limit delays the next attempt by
/// seconds.
async fn trigger_back_off(guesser: &Raw, user: &str, guess: &str) {
    // The maximum delay is a minute, which is reached on slow machines.
    let limit = Duration::from_secs(70);
    let attempt = || async {
        let response = guesser.authenticate(user, guess).await;
        was_checked(response).then_some(())
    };
    eventually(limit, "a guess that is looked at", attempt).await;
}

#[tokio::test]
#[ignore = "slow: waits for the back-off of logins"]
async fn a_thousand_guesses_are_slowed_and_the_owner_is_not_locked_out() {
    holdfast_only!();
    const GUESSES: usize = 1_000;
    let auth_server = AuthServer::start().await;
    let server = &auth_server.server;
    auth_server.add_user("u", &[(Readwrite, "a", "")]).await;
    auth_server.add_user("v", &[]).await;
    let guesser = from(server, [127, 0, 0, 9]).await;
    let started = Instant::now();
    let mut checked = 0;
    for guess in 0..GUESSES {
        let response = guesser.authenticate("u", &format!("guess {guess}")).await;
        checked += usize::from(was_checked(response));
    }
    let took = started.elapsed();
    // The first errors cause no delay. Then the delay doubles each time: 1, 2, 4, … seconds.
    let max_checked = 6 + (took.as_secs() + 1).ilog2() as usize;
    eprintln!("{checked} of {GUESSES} guesses were looked at in {took:?}");
    assert!(
        (1..=max_checked).contains(&checked),
        "{checked} in {took:?}"
    );
    // During the delay, even the correct password is refused without a check, so the response does
    // not reveal that it is correct.
    trigger_back_off(&guesser, "u", "another guess 1").await;
    let right = guesser.authenticate("u", &password_of("u")).await;
    refused(right, Code::ResourceExhausted, TOO_MANY);
    // The user can still log in from other addresses.
    for source in [[127, 0, 0, 1], [127, 0, 0, 2], [127, 9, 9, 9]] {
        let owner = from(server, source).await;
        let owner = owner.login("u", &password_of("u")).await.unwrap();
        owner.put(put("a", "1")).await.unwrap();
    }
    // Other users can log in from the attacker's address.
    let other = from(server, [127, 0, 0, 9]).await;
    other.authenticate("v", &password_of("v")).await.unwrap();
    // The delay applies to the address, not to the connection.
    trigger_back_off(&guesser, "u", "another guess 2").await;
    refused(
        other.authenticate("u", &password_of("u")).await,
        Code::ResourceExhausted,
        TOO_MANY,
    );
}

#[tokio::test]
async fn repeating_an_old_password_does_not_lock_out_the_source_address() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    auth_server.add_user("app", &[]).await;
    let [forgotten, others] = [(); 2].map(|()| from(&auth_server.server, [127, 0, 0, 9]));
    let (forgotten, others) = (forgotten.await, others.await);
    for _ in 0..30 {
        let old = forgotten
            .authenticate("app", "the password of last year")
            .await;
        assert!(was_checked(old), "an old password is no guess");
    }
    others.login("app", &password_of("app")).await.unwrap();
}

/// This happens during a rolling restart of a control plane.
#[tokio::test]
async fn hundreds_of_clients_of_one_user_log_in_at_once() {
    holdfast_only!();
    const CLIENTS: usize = 300;
    let auth_server = AuthServer::start().await;
    auth_server.add_user("app", &[]).await;
    let before = cpu_time(auth_server.server.pid());
    let mut logins = JoinSet::new();
    for _ in 0..CLIENTS {
        let raw = auth_server.server.raw().await;
        logins.spawn(async move {
            // Clients retry until the login succeeds.
            eventually(PATIENCE, "a login", async || {
                raw.login("app", &password_of("app")).await.ok()
            })
            .await;
        });
    }
    while let Some(login) = logins.join_next().await {
        login.unwrap();
    }
    // A hash for each login would exceed the 3 s after which hashing is rate limited.
    let cpu = cpu_time(auth_server.server.pid()) - before;
    eprintln!("{CLIENTS} logins: {cpu:?}");
    assert!(cpu < Duration::from_secs(3), "{cpu:?}");
}

#[tokio::test]
async fn one_source_cannot_try_one_password_on_a_thousand_users() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let server = &auth_server.server;
    auth_server.add_user("u", &[]).await;
    let sprayer = from(server, [127, 0, 0, 9]).await;
    let started = Instant::now();
    let mut checked = 0;
    for index in 0..1_000 {
        let response = sprayer
            .authenticate(&format!("user {index}"), "Spring2026!")
            .await;
        checked += usize::from(was_checked(response));
    }
    let took = started.elapsed();
    // After about 20 failures of one address, the delay doubles with each further one.
    let max_checked = 21 + (took.as_secs() + 1).ilog2() as usize;
    eprintln!("{checked} of 1,000 users were tried in {took:?}");
    assert!(
        (1..=max_checked).contains(&checked),
        "{checked} in {took:?}"
    );
    let elsewhere = from(server, [127, 0, 0, 8]).await;
    elsewhere
        .authenticate("u", &password_of("u"))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guesses_from_many_addresses_do_not_lock_out_a_users_known_addresses() {
    holdfast_only!();
    const SOURCES: u8 = 250;
    // Number of guesses that are checked. After that, the limit recovers slowly.
    const BUDGET: u64 = 100;
    const REFILL_SECONDS: u64 = 6;
    let auth_server = AuthServer::start().await;
    let server = &auth_server.server;
    auth_server.add_user("u", &[(Readwrite, "a", "")]).await;
    let owner = from(server, [127, 0, 0, 2]).await;
    owner.authenticate("u", &password_of("u")).await.unwrap();
    let guess = async |source| {
        let raw = from(server, source).await;
        was_checked(raw.authenticate("u", "a guess").await)
    };
    let started = Instant::now();
    let mut checked = 0;
    for source in 1..=SOURCES {
        checked += u64::from(guess([127, 2, 0, source]).await);
    }
    let took = started.elapsed();
    eprintln!("{checked} guesses from {SOURCES} sources were looked at in {took:?}");
    let max_checked = BUDGET + 1 + took.as_secs() / REFILL_SECONDS;
    assert!(checked <= max_checked, "{checked} in {took:?}");
    owner.authenticate("u", &password_of("u")).await.unwrap();
    // One more guess may be available by now, but not two.
    let extra_guesses = [guess([127, 2, 1, 1]).await, guess([127, 2, 1, 2]).await];
    assert!(extra_guesses.contains(&false), "both were looked at");
}

/// This happens after a server restart. After `Unavailable`, Go's client resumes its watches; after
/// any other code, it cancels them.
#[tokio::test]
async fn excess_concurrent_logins_get_a_retryable_error() {
    holdfast_only!();
    const CONCURRENT_LOGINS: usize = 200;
    let auth_server = AuthServer::start().await;
    let mut logins = JoinSet::new();
    for number in 0..CONCURRENT_LOGINS {
        let raw = from(&auth_server.server, [127, 3, 0, 1 + number as u8]).await;
        // Unknown users cost as much hashing time as existing ones.
        logins.spawn(async move { raw.authenticate(&format!("u{number}"), "p").await });
    }
    let responses = logins.join_all().await;
    let codes = responses
        .into_iter()
        .map(|response| response.unwrap_err().code());
    let (waited, checked): (Vec<_>, Vec<_>) = codes.partition(|code| *code == Code::Unavailable);
    eprintln!("{} of {CONCURRENT_LOGINS} are to try again", waited.len());
    assert!(!waited.is_empty());
    assert!(checked.iter().all(|code| *code == Code::InvalidArgument));
}

/// Number of passwords hashed so far for any purpose.
async fn hashed(server: &Server) -> f64 {
    let page = http_get(server.port(), "/metrics").await.body;
    sample(&page, "holdfast_password_hashing_seconds_count").unwrap()
}

#[tokio::test]
async fn a_password_of_10_mib_is_refused_early() {
    holdfast_only!();
    let auth_server = AuthServer::etcd().await;
    auth_server.add_user("u", &[]).await;
    let raw = auth_server.anonymous();
    let before = hashed(&auth_server.server).await;
    let memory = rss_bytes(auth_server.server.pid());
    for length in [5_000, 1 << 20, 10 << 20] {
        let long = "p".repeat(length);
        for (user, password) in [
            ("u", &*long),
            ("nobody", &*long),
            (&*long, "p"),
            ("root", &*long),
        ] {
            let status = raw.authenticate(user, password).await.unwrap_err();
            let expected = [
                Code::InvalidArgument,
                Code::ResourceExhausted,
                Code::OutOfRange,
            ];
            assert!(expected.contains(&status.code()), "{status:?}");
            assert!(!status.message().contains("ppp"), "{status:?}");
        }
        for response in [
            auth_server.root.user_add("w", &long).await.map(drop),
            auth_server.root.change_password("u", &long).await.map(drop),
        ] {
            let status = response.unwrap_err();
            assert!(!status.message().contains("ppp"), "{status:?}");
        }
    }
    assert_eq!(
        hashed(&auth_server.server).await,
        before,
        "nothing of it was hashed"
    );
    let grown = peak_rss_bytes(auth_server.server.pid()).saturating_sub(memory);
    assert!(grown < 96 * MIB, "{} MiB", grown / MIB);
    raw.authenticate("u", &password_of("u")).await.unwrap();
}

#[tokio::test]
async fn a_bcrypt_hash_from_etcd_is_used_once_and_replaced() {
    holdfast_only!();
    // From the published bcrypt test vectors.
    const HASH: &str = "$2a$06$.rCVZVOThsIa97pEDOxvGuRRgzG64bvtJ0938xuqzv18d3ZpQhstC";
    const PASSWORD: &str = "abcdefghijklmnopqrstuvwxyz";
    let mut auth_server = AuthServer::start().await;
    let add = |name: &str, hash: &str| pb::AuthUserAddRequest {
        name: name.to_owned(),
        hashed_password: hash.to_owned(),
        ..Default::default()
    };
    auth_server
        .root
        .user_add_call(add("u", HASH))
        .await
        .unwrap();
    auth_server
        .root
        .user_add_call(add("untouched", HASH))
        .await
        .unwrap();
    let before = auth_server.root.auth_revision().await;
    let raw = auth_server.anonymous();
    // The hash itself is not accepted as a password.
    for wrong in [
        "",
        HASH,
        "abcdefghijklmnopqrstuvwxy",
        "Abcdefghijklmnopqrstuvwxyz",
    ] {
        refused(
            raw.authenticate("u", wrong).await,
            Code::InvalidArgument,
            FAILED,
        );
    }
    // Delete the other user with this hash, so that only `u` can have it in a snapshot.
    auth_server.root.user_delete("untouched").await.unwrap();
    assert!(
        holds(&snapshot(&auth_server.root).await, HASH.as_bytes()),
        "the store has the hash so far"
    );
    let token = raw.authenticate("u", PASSWORD).await.unwrap();
    let after = snapshot(&auth_server.root).await;
    assert!(
        !holds(&after, HASH.as_bytes()) && !holds(&after, b"$2a$"),
        "the hash was replaced"
    );
    assert!(holds(&after, b"$argon2id$"));
    // Nothing else about the user has changed. The token and the password stay valid, also after a
    // restart.
    assert_eq!(
        auth_server.root.auth_revision().await,
        before + 1,
        "only by the deletion"
    );
    raw.with_token(&token).user_get("u").await.unwrap();
    auth_server.server.kill();
    auth_server.server.restart();
    let raw = auth_server.server.raw().await;
    raw.with_token(&token).user_get("u").await.unwrap();
    raw.authenticate("u", PASSWORD).await.unwrap();
    refused(
        raw.authenticate("u", HASH).await,
        Code::InvalidArgument,
        FAILED,
    );
}

#[tokio::test]
async fn imported_hashes_with_an_excessive_cost_are_refused() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let salt = "c29tZXNhbHRzb21lc2FsdA";
    let tag = "A".repeat(43);
    let before = cpu_time(auth_server.server.pid());
    for hash in [
        "$2a$31$.rCVZVOThsIa97pEDOxvGuRRgzG64bvtJ0938xuqzv18d3ZpQhstC".to_owned(),
        "$2a$00$.rCVZVOThsIa97pEDOxvGuRRgzG64bvtJ0938xuqzv18d3ZpQhstC".to_owned(),
        "$2a$06$short".to_owned(),
        "plain text".to_owned(),
        "$".repeat(100_000),
        format!("$argon2id$v=19$m=4194304,t=3,p=1${salt}${tag}"),
        format!("$argon2id$v=19$m=19456,t=4294967295,p=1${salt}${tag}"),
        format!("$argon2id$v=19$m=19456,t=2,p=16777215${salt}${tag}"),
        format!("$argon2i$v=19$m=19456,t=2,p=1${salt}${tag}"),
        "$6$saltstring$svn8UoSVapNtMuq1ukKS4tPQd8iKwSMHWjlO/O817G3uBnIFNjnQJu".to_owned(),
    ] {
        let request = pb::AuthUserAddRequest {
            name: "u".to_owned(),
            hashed_password: hash.clone(),
            ..Default::default()
        };
        let status = auth_server
            .root
            .user_add_call(request)
            .await
            .expect_err(&hash);
        assert_eq!(status.code(), Code::InvalidArgument, "{hash}: {status:?}");
        assert!(!status.message().contains(&hash[1..]), "{status:?}");
    }
    let cpu = cpu_time(auth_server.server.pid()) - before;
    assert!(cpu < Duration::from_secs(1), "{cpu:?}");
    assert_eq!(auth_server.root.user_list().await.unwrap(), ["root"]);
}

/// Sends 1,000 logins in a second. Some must succeed.
async fn flood(clients: &[Raw], users: usize) {
    let mut every = tokio::time::interval(Duration::from_millis(1));
    let mut running = JoinSet::new();
    for (index, raw) in clients.iter().cycle().take(1_000).cloned().enumerate() {
        every.tick().await;
        let user = format!("u{}", index % users);
        running.spawn(async move { raw.authenticate(&user, &password_of(&user)).await });
    }
    let mut has_succeeded = false;
    while let Some(login) = running.join_next().await {
        match login.unwrap() {
            Ok(_) => has_succeeded = true,
            Err(status) => assert_eq!(status.code(), Code::Unavailable, "{status}"),
        }
    }
    assert!(has_succeeded);
}

/// Issues #9713 and #11735 of etcd: logins were hashed while holding a lock, at about eighteen per
/// second, and blocked all other requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for the rate limit of hashing"]
async fn issue_9713_and_11735_a_flood_of_logins_slows_nobody_elses_puts() {
    holdfast_only!();
    const USERS: usize = 20;
    // Without syncs, the result depends on the CPU and not on the disk.
    let options = ServerOptions::new().flag("--unsafe-no-fsync");
    let auth_server = AuthServer::start_with(options).await;
    let server = &auth_server.server;
    auth_server
        .add_user("writer", &[(Readwrite, "other", "")])
        .await;
    for user in 0..USERS {
        let name = format!("u{user}");
        auth_server
            .root
            .user_add(&name, &password_of(&name))
            .await
            .unwrap();
    }
    let writer = from(server, [127, 0, 0, 2]).await;
    let writer = writer
        .login("writer", &password_of("writer"))
        .await
        .unwrap();
    let mut clients = Vec::new();
    for source in 0..8 {
        clients.push(from(server, [127, 3, 0, source + 1]).await);
    }
    let (memory, before) = (rss_bytes(server.pid()), cpu_time(server.pid()));
    let ((), delay) = put_delay(server.pid(), &writer, flood(&clients, USERS)).await;
    assert!(delay < Duration::from_millis(300), "{delay:?}");
    // A hash for each login would take 12 s from the puts.
    let cpu = cpu_time(server.pid()) - before;
    assert!(cpu < Duration::from_secs(8), "{cpu:?}");
    // Hashes may use 64 MiB in total.
    let grown = peak_rss_bytes(server.pid()).saturating_sub(memory);
    eprintln!("{} MiB more", grown / MIB);
    assert!(grown < 160 * MIB, "{} MiB", grown / MIB);
    auth_server.root.range(get("other")).await.unwrap();
    auth_server
        .anonymous()
        .login("root", ROOT_PASSWORD)
        .await
        .unwrap();
}
