//! Changes all parts of a tenant at random, while leaders die and the archive fails. Then restores
//! random seconds with each command, and compares them with the states that the tenant really had.

use super::{
    archive::Archive,
    client::Client,
    revocations::{create_acme, root_of, run},
    side::{Side, pair_with},
};
use crate::data::random;
use holdfast_backup::continuous::time_text;
use holdfast_certs::Issued;
use holdfast_doubles::TestCa;
use holdfast_harness::{
    PATIENCE,
    cluster::{ClusterOptions, Tenant},
    eventually, free_port, full_size, holdfast_only, outcome,
};
use rand::{RngExt, rngs::StdRng, seq::IteratorRandom};
use serde_json::Value;
use std::{
    fs,
    future::ready,
    time::{Duration, UNIX_EPOCH},
};

/// After this time without uploads, `restore site` takes a cluster for lost.
const SILENCE: Duration = Duration::from_secs(13);

#[derive(Debug, PartialEq)]
struct State {
    /// Keys, values, users, roles and issuers: what `restore tenant --with-users` brings back.
    contents: [String; 2],
    leases: Vec<String>,
    name: String,
    limits: Value,
}

/// What no restore takes back in time.
#[derive(Debug, PartialEq)]
struct Standing {
    cas: Value,
    revocations: Value,
    mode: Value,
}

/// A state, and the earliest and latest time at which the tenant may have had it.
struct Observed {
    state: State,
    from_ms: u64,
    to_ms: u64,
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

fn read(owner: &Client) -> (State, Standing) {
    let mut leases = Vec::from_iter(run(owner, "lease list").lines().map(str::to_owned));
    leases.sort();
    let settings: Value = serde_json::from_str(&run(owner, "tenant get -w json")).unwrap();
    let field = |name: &str| settings.get(name).expect(name).clone();
    let state = State {
        contents: [run(owner, "get k --prefix"), run(owner, "access export")],
        leases,
        name: field("name").as_str().unwrap().to_owned(),
        limits: field("limits"),
    };
    let revoked: Value = serde_json::from_str(&run(owner, "cert list-revoked -w json")).unwrap();
    let standing = Standing {
        cas: field("client_ca_pem"),
        revocations: revoked["revocations"].clone(),
        mode: field("mode"),
    };
    (state, standing)
}

/// Connects the tenant's root to the first member, and waits until that serves linearizable reads.
async fn owner_on(side: &Side, root: &Issued) -> Client {
    let owner = Client::new(side, 0, root);
    let reads = || ready(outcome(&mut owner.ctl("get k")).ok());
    eventually(3 * PATIENCE, "the tenant serves", reads).await;
    owner
}

/// A command of the platform's root that changes the tenant once, or fails.
fn draw_for_platform(random: &mut StdRng, name: &str) -> String {
    let value = random.random_range(100..999);
    match random.random_range(0..6) {
        0 => format!("tenant update {name} --limit=keys={value}"),
        1 => format!("tenant rename {name} acme{value}"),
        2 => format!("tenant suspend {name} --mode=read-only"),
        _ => format!("tenant resume {name}"),
    }
}

/// The same for the tenant's root.
fn draw_for_owner(random: &mut StdRng, name: &str) -> String {
    let n = random.random_range(0..3);
    let value = random.random_range(100..999);
    match random.random_range(0..16) {
        0 => format!("restore tenant {name} early.db"),
        1 => format!("user add u{n} --no-password"),
        2 => format!("user delete u{n}"),
        3 => format!("role add r{n}"),
        4 => format!("role grant-permission r{n} read k{value}"),
        5 => format!("user grant-role u{n} r{n}"),
        6 => format!("access apply issuer{n}.yaml"),
        7 => format!("cert revoke --serial=ab{n}"),
        8 => format!("cert unrevoke --serial=ab{n}"),
        9 => format!("tenant set-client-ca cas{n}.crt --ca-key=other{n}.key"),
        10 => "lease grant 9000".to_owned(),
        11 => format!("del k{n}"),
        _ => format!("put k{n} {value}"),
    }
}

/// Writes the files that the drawn commands name.
fn write_inputs(side: &Side, ca: &TestCa, issuer: &str) {
    for n in 0..3 {
        let other = TestCa::new(&format!("other {n}")).unwrap();
        other
            .itself()
            .write(&side.path(""), &format!("other{n}"))
            .unwrap();
        let both = [ca.cert_pem(), other.cert_pem()].concat();
        fs::write(side.path(&format!("cas{n}.crt")), both).unwrap();
        let file = format!("issuers: {{corp: {{url: '{issuer}', audience: a{n}}}}}");
        fs::write(side.path(&format!("issuer{n}.yaml")), file).unwrap();
    }
}

/// Changes the tenant for some seconds, and returns all states that it had.
async fn observe(
    (side, archive): (&mut Side, &Archive),
    root: &Issued,
    random: &mut StdRng,
) -> Vec<Observed> {
    let owner = owner_on(side, root).await;
    let end_ms = now_ms() + if full_size() { 180_000 } else { 10_000 };
    let mut history = vec![Observed {
        from_ms: now_ms(),
        state: read(&owner).0,
        to_ms: u64::MAX,
    }];
    let mut is_blocked = false;
    while now_ms() < end_ms || is_blocked {
        let from_ms = now_ms();
        let last = history.last_mut().unwrap();
        let _ = outcome(&mut if random.random_bool(0.25) {
            side.ctl(
                Tenant::Default,
                &draw_for_platform(random, &last.state.name),
            )
        } else {
            owner.ctl(&draw_for_owner(random, &last.state.name))
        });
        last.to_ms = now_ms();
        history.push(Observed {
            state: read(&owner).0,
            from_ms,
            to_ms: u64::MAX,
        });
        match random.random_range(0..30) {
            0..4 if is_blocked => archive.unblock(side),
            0..2 => archive.block(side),
            // A member loses its buffer when it dies, so each must have had time to fill it anew.
            4 if !is_blocked => {
                let leader = side.cluster.leader().await;
                side.cluster.kill(leader);
                side.cluster.restart(leader);
                owner_on(side, root).await;
                archive.wait_current(side).await;
                continue;
            }
            _ => continue,
        }
        is_blocked = !is_blocked;
    }
    history
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn each_command_restores_one_whole_state_of_the_second_and_keeps_later_revocations() {
    holdfast_only!();
    let (archive, mut random) = (Archive::default(), random());
    let issuer = format!("https://127.0.0.1:{}", free_port());
    let origins = format!("--oidc-allowed-origins={issuer}");
    let options = [archive.options(), ClusterOptions::new()].map(|it| it.flag(&origins));
    let [own, other] = options;
    let (mut source, target) = Box::pin(pair_with(3, own, other)).await;
    let ca = TestCa::new("acme").unwrap();
    let root = root_of(&ca);
    create_acme(&source, &ca).await;
    write_inputs(&source, &ca, &issuer);
    let owner = owner_on(&source, &root).await;
    // A rollback refuses the state of a tenant that was never written.
    run(&owner, "put kept first");
    run(&owner, "snapshot save early.db");
    archive.wait_current(&source).await;

    let history = Box::pin(observe((&mut source, &archive), &root, &mut random)).await;
    let seconds = history[0].from_ms / 1_000 + 1..now_ms() / 1_000;
    let name = &history.last().unwrap().state.name;
    source.run(Tenant::Default, &format!("tenant resume {name}"));
    let standing = read(&owner).1;
    archive.wait_current(&source).await;
    let own_timeline = archive.timelines().remove(0);

    // The rehearsal uses production's archive, and is restored from its own last timeline.
    let fleet = TestCa::new("fleet").unwrap();
    let mut rehearsal = Box::pin(Side::start(1, ClusterOptions::new(), &[&fleet])).await;
    for flag in archive.flags().into_iter().chain([origins]) {
        rehearsal.cluster.add_flag(&flag);
    }
    let (mut timeline, mut checked) = (own_timeline.clone(), Vec::new());
    let mut seconds = seconds.sample(&mut random, if full_size() { 20 } else { 2 });
    seconds.sort_by(|a, b| b.cmp(a));
    for time_ms in seconds.into_iter().map(|second| second * 1_000) {
        let in_second = |it: &&Observed| it.from_ms <= time_ms && it.to_ms > time_ms - 1_000;
        let states = Vec::from_iter(history.iter().filter(in_second).map(|it| &it.state));
        let at = archive.command(&format!("--at={}", time_text(time_ms)));

        let before = archive.timelines();
        rehearsal.restore(&format!("restore cluster {at} --timeline={timeline}"));
        let (restored, found) = read(&owner_on(&rehearsal, &root).await);
        assert!(
            states.contains(&&restored),
            "{at}: {restored:#?} is not in {states:#?}"
        );
        assert_eq!(found, standing, "{at}");
        let is_new = |id: &String| !before.contains(id);
        let begun = || ready(archive.timelines().into_iter().find(is_new));
        timeline = eventually(3 * PATIENCE, "the rehearsal has a timeline", begun).await;

        run(&owner, &format!("restore tenant {name} {at} --with-users"));
        let (state, found) = read(&owner);
        assert_eq!(
            (&state.contents, &found),
            (&restored.contents, &standing),
            "{at}"
        );
        checked.push((format!("{at} --timeline={own_timeline}"), restored));
    }

    archive
        .wait_current_with(&source, &format!("--timeline={own_timeline}"))
        .await;
    (0..3).for_each(|index| source.cluster.kill(index));
    rehearsal.cluster.kill(0);
    tokio::time::sleep(SILENCE).await;
    for (at, expected) in checked {
        let tenant = &expected.name;
        let flags = format!("{at} --tenant={tenant} --accept=backup");
        outcome(&mut target.restore_site(&flags)).unwrap();
        target.run(Tenant::Default, &format!("tenant resume {tenant}"));
        let (state, found) = read(&owner_on(&target, &root).await);
        assert_eq!((&state, &found), (&expected, &standing), "{at}");
        target.erase(tenant).await;
    }
}
