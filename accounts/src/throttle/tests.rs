use super::*;
use crate::Class;
use std::sync::Arc;

const MILLI: Duration = Duration::from_millis(1);

/// A ledger with a target of 5 ms, and its clock in milliseconds.
fn ledger_with_clock(cpus: usize) -> (Arc<Ledger>, Arc<AtomicU64>) {
    let millis = Arc::new(AtomicU64::new(0));
    let clock = millis.clone();
    let ledger = Ledger::new(|_| 1, move || Duration::from_millis(clock.load(Relaxed)));
    ledger.set_latency_target(5 * MILLI, cpus);
    (ledger, millis)
}

/// A busy account works whenever it may, and a modest one writes 100 times a second. `latency`
/// gets the CPUs that the busy one may use. Returns the part of each second in which it worked.
fn run(seconds: u64, latency: impl Fn(u64, f64) -> Option<Duration>) -> Vec<f64> {
    let (ledger, millis) = ledger_with_clock(4);
    let account =
        |name: &str| Account::new(TenantAccount::new(ledger.clone()), Class::User, name.into());
    let (busy, modest) = (account("alice"), account("bob"));
    let mut worked = vec![0.0; seconds as usize];
    for now in 0..seconds * 1_000 {
        millis.store(now, Relaxed);
        if busy.delay().is_none() {
            busy.wrote(MILLI, false);
            worked[now as usize / 1_000] += 0.001;
        }
        let cpus = ledger.throttled_cpus().unwrap_or(4.0);
        if now % 10 == 0
            && let Some(latency) = latency(now / 1_000, cpus)
        {
            modest.wrote(MILLI / 2, false);
            ledger.observe_latency(latency);
        }
        assert_eq!(modest.delay(), None);
    }
    worked
}

#[test]
fn a_modest_account_throttles_nobody_by_delaying_itself() {
    let (ledger, millis) = ledger_with_clock(4);
    let [busy, hostile] = ["alice", "mallory"]
        .map(|name| Account::new(TenantAccount::new(ledger.clone()), Class::User, name.into()));
    for _ in 0..10 {
        millis.fetch_add(700, Relaxed);
        busy.wrote(700 * MILLI, false);
        hostile.wrote(33 * MILLI, true);
        millis.fetch_add(10, Relaxed);
        ledger.observe_latency(9 * MILLI);
        assert_eq!(ledger.throttled_cpus(), None);
    }
}

#[test]
fn an_overestimated_command_does_not_suspend_throttling_for_long() {
    let (ledger, millis) = ledger_with_clock(4);
    let tenant = TenantAccount::new(ledger.clone());
    Account::new(tenant, Class::User, "mallory".into()).wrote(3_000 * MILLI, true);
    millis.store(200, Relaxed);
    ledger.observe_latency(9 * MILLI);
    assert!(ledger.throttled_cpus().is_some());
}

#[test]
fn short_commands_of_a_modest_account_excuse_no_long_delay() {
    let (ledger, millis) = ledger_with_clock(4);
    let [busy, accomplice] = ["alice", "mallory"]
        .map(|name| Account::new(TenantAccount::new(ledger.clone()), Class::User, name.into()));
    busy.wrote(700 * MILLI, false);
    for _ in 0..10 {
        millis.fetch_add(5, Relaxed);
        accomplice.wrote(MILLI / 3, true);
    }
    assert!(!accomplice.is_busy());
    ledger.observe_latency(20 * MILLI);
    assert!(ledger.throttled_cpus().is_some());
}

#[test]
fn a_late_write_is_reported_right_after_a_timely_one() {
    let (ledger, millis) = ledger_with_clock(4);
    millis.store(1_000, Relaxed);
    assert_eq!(ledger.observe_latency(MILLI).unwrap().timely_writes, 1);
    millis.store(1_001, Relaxed);
    assert!(ledger.observe_latency(40 * MILLI).unwrap().late.is_some());
}

#[test]
fn a_late_write_on_one_member_throttles_a_busy_account_of_another() {
    let [(of_modest, modest_millis), (of_busy, busy_millis)] = [4, 4].map(ledger_with_clock);
    let user = |ledger: &Arc<Ledger>| {
        Account::new(TenantAccount::new(ledger.clone()), Class::User, "a".into())
    };
    let (modest, busy) = (user(&of_modest), user(&of_busy));
    modest_millis.store(1_000, Relaxed);
    busy_millis.store(1_000, Relaxed);
    busy.worked(100 * MILLI);
    assert!(modest.precedence().is_none());

    let report = of_modest.observe_latency(40 * MILLI).unwrap();
    assert_eq!(of_modest.observe_latency(40 * MILLI), None);
    let reply = of_busy.observe_report(report).unwrap();
    // Four CPUs are halved twice, and the first second is a quarter of a doubling.
    assert!((1.18..1.19).contains(&of_busy.throttled_cpus().unwrap()));
    assert!(busy.delays_others());
    assert_eq!(of_modest.observe_report(reply), None);
    assert!(modest.precedence().is_some());

    let extreme = LoadReport {
        timely_writes: u64::MAX,
        late: Some(Duration::MAX),
        is_very_late: true,
        has_busy: true,
    };
    assert_eq!(of_busy.observe_report(extreme), None);
    assert_eq!(of_busy.throttled_cpus(), None);
}

#[test]
fn what_is_usual_for_a_distant_member_throttles_nobody() {
    let [(distant, distant_millis), (near, near_millis)] = [4, 4].map(ledger_with_clock);
    let busy = Account::new(TenantAccount::new(near.clone()), Class::User, "a".into());
    for step in 1..1_000 {
        distant_millis.store(step * 50, Relaxed);
        near_millis.store(step * 50, Relaxed);
        let report = distant.observe_latency(40 * MILLI);
        // The near member joins when the other has learned its latency.
        if let Some(report) = report.filter(|_| step > 200) {
            busy.worked(100 * MILLI);
            near.observe_report(report);
            assert_eq!(near.throttled_cpus(), None);
        }
    }
}

#[test]
fn the_first_delays_of_an_attack_do_not_become_usual() {
    let (ledger, millis) = ledger_with_clock(4);
    let busy = Account::new(TenantAccount::new(ledger.clone()), Class::User, "a".into());
    let write = |seconds: u32, latency, work| {
        for _ in 0..100 * seconds {
            millis.fetch_add(10, Relaxed);
            busy.worked(work);
            ledger.observe_latency(latency);
        }
        ledger.throttled_cpus()
    };
    assert_eq!(write(2, MILLI, Duration::ZERO), None);
    assert_eq!(write(10, 8 * MILLI, 10 * MILLI), Some(CPUS_MIN));
    // Throttling that does not help still ends.
    assert_eq!(write(40, 8 * MILLI, 10 * MILLI), None);
}

#[test]
fn a_few_slow_writes_do_not_end_the_throttling_of_a_lasting_attack() {
    let (ledger, millis) = ledger_with_clock(4);
    let busy = Account::new(TenantAccount::new(ledger.clone()), Class::User, "a".into());
    (0..CALM_WRITES).for_each(|_| _ = ledger.observe_latency(MILLI));
    for number in 0..6_000 {
        millis.fetch_add(10, Relaxed);
        busy.worked(10 * MILLI);
        ledger.observe_latency(if number % 50 == 0 { 4 * MILLI } else { MILLI });
    }
    assert!(ledger.throttled_cpus().unwrap() < 2.0 * CPUS_MIN);
}

/// For 10 s, bob uses a fifth of a CPU and writes 100 times a second, and alice works whenever she
/// may. Writes are late. Returns the milliseconds of alice's work, and those in which bob was busy.
fn beside_a_flood(class_of_bob: Class) -> (u64, u64) {
    let (ledger, millis) = ledger_with_clock(2);
    let tenant = TenantAccount::new(ledger.clone());
    let alice = Account::new(tenant.clone(), Class::User, "alice".into());
    let bob = Account::new(tenant, class_of_bob, "bob".into());
    (0..CALM_WRITES).for_each(|_| _ = ledger.observe_latency(MILLI));
    let (mut worked, mut busy) = (0, 0);
    for now in 0..12_000 {
        millis.store(now, Relaxed);
        bob.worked(MILLI / 5);
        if now < 2_000 {
            continue;
        }
        if alice.delay().is_none() {
            alice.wrote(MILLI, false);
            worked += 1;
        }
        if bob.is_busy() {
            busy += 1;
        } else if now % 10 == 0 {
            ledger.observe_latency(9 * MILLI);
        }
    }
    assert_eq!(bob.precedence().is_some(), !bob.is_busy());
    (worked, busy)
}

#[test]
fn a_flood_is_throttled_for_a_user_with_a_fifth_of_a_cpu() {
    let (worked, busy) = beside_a_flood(Class::User);
    assert!(worked < 1_300 && busy < 150, "{worked} ms, {busy} ms");
    assert_eq!(beside_a_flood(Class::Address), (10_000, 10_000));
}

#[test]
fn a_heavy_accomplice_excuses_only_few_users_of_a_tenant() {
    for (count, are_busy) in [(1, false), (3, true)] {
        let (ledger, millis) = ledger_with_clock(2);
        let tenant = TenantAccount::new(ledger);
        let user = |_| Account::new(tenant.clone(), Class::User, "a".into());
        let (heavy, users): (_, Vec<_>) = (user(0), (0..count).map(user).collect());
        for now in 0..2_000 {
            millis.store(now, Relaxed);
            heavy.worked(MILLI);
            users.iter().for_each(|user| user.worked(MILLI * 3 / 10));
        }
        assert!(users.iter().all(|user| user.is_busy() == are_busy));
    }
}

#[test]
fn the_backlog_after_a_stall_does_not_make_its_victim_heavy() {
    let (ledger, _) = ledger_with_clock(2);
    let [alice, bob] = ["alice", "bob"]
        .map(|name| Account::new(TenantAccount::new(ledger.clone()), Class::User, name.into()));
    alice.count_backlog(2_000 * MILLI);
    bob.count_backlog(200 * MILLI);
    assert!(alice.is_busy() && !bob.is_busy());
}

#[test]
fn throttled_commands_go_in_batches() {
    let (ledger, millis) = ledger_with_clock(1);
    let busy = Account::new(
        TenantAccount::new(ledger.clone()),
        Class::User,
        "alice".into(),
    );
    millis.store(100, Relaxed);
    busy.worked(100 * MILLI);
    ledger.observe_latency(40 * MILLI);
    let mut batches = Vec::new();
    for now in 100..200 {
        millis.store(now, Relaxed);
        let write = || {
            busy.delay()
                .is_none()
                .then(|| busy.wrote(MILLI / 10, false))
        };
        let count = std::iter::from_fn(write).take(1_000).count();
        batches.extend((count > 0).then_some(count));
    }
    // A quarter of a CPU.
    assert_eq!(batches, [51; 5]);
}

#[test]
fn nobody_is_throttled_while_the_target_is_met() {
    assert!(run(10, |_, _| Some(MILLI)).iter().all(|part| *part > 0.99));
}

#[test]
fn a_busy_account_gets_what_does_no_harm_and_everything_when_it_is_alone_again() {
    let harm = |cpus| if cpus > 0.6 { 3 * MILLI } else { MILLI };
    let worked = run(30, |second, cpus| (second < 28).then(|| harm(cpus)));
    assert!(
        worked[1..28].iter().all(|part| (0.3..0.6).contains(part)),
        "{worked:?}"
    );
    assert!(worked[29] > 0.99, "{worked:?}");
}

#[test]
fn throttling_has_a_floor_and_ends_if_it_does_not_help() {
    let worked = run(20, |_, _| Some(40 * MILLI));
    assert!(worked.iter().all(|part| *part > 0.095), "{worked:?}");
    assert!(worked[1] < 0.11 && worked[19] > 0.99, "{worked:?}");
}
