//! Changes all parts of a tenant at random while the archive fails now and then, and compares the
//! restores of random seconds with the states that the tenant really had.

use super::{
    ctl_of,
    histories::archived_second,
    random,
    restores::{create, restart_from},
    run,
};
use holdfast_backup::continuous::time_text;
use holdfast_harness::{
    full_size, holdfast_only, outcome,
    security::{Site, TlsServer},
};
use rand::{RngExt, rngs::StdRng, seq::IteratorRandom};
use serde_json::Value;
use std::{fs, time::UNIX_EPOCH};

/// All that the tenant's root can see of a state.
#[derive(Debug, PartialEq)]
struct State {
    /// Keys, values, users, roles and issuers: what `restore tenant --with-users` brings back.
    contents: [String; 2],
    /// Leases and limits.
    rest: (Vec<String>, Value),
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

fn read_state(site: &Site, server: &TlsServer<'_>) -> State {
    let ctl = |arguments| run(site, server, "acme", arguments);
    let mut leases = Vec::from_iter(ctl("lease list").lines().map(str::to_owned));
    leases.sort();
    let settings: Value = serde_json::from_str(&ctl("tenant get -w json")).unwrap();
    assert!(settings["limits"].is_object(), "{settings}");
    State {
        contents: [ctl("get k --prefix"), ctl("access export")],
        rest: (leases, settings["limits"].clone()),
    }
}

/// A command that changes the tenant once or fails, and the tenant whose root runs it.
fn draw(random: &mut StdRng) -> (&'static str, String) {
    let n = random.random_range(0..3);
    let value = random.random_range(100..999);
    let command = match random.random_range(0..12) {
        0 => {
            return (
                "default",
                format!("tenant update acme --limit=keys={value}"),
            );
        }
        1 => "restore tenant acme early.db".to_owned(),
        2 => format!("user add u{n} --no-password"),
        3 => format!("user delete u{n}"),
        4 => format!("role add r{n}"),
        5 => format!("role grant-permission r{n} read k{value}"),
        6 => format!("user grant-role u{n} r{n}"),
        7 => "lease grant 9000".to_owned(),
        8 => format!("del k{n}"),
        _ => format!("put k{n} {value}"),
    };
    ("acme", command)
}

/// Changes the tenant for some seconds. The archive is unwritable for some of them.
fn observe(site: &Site, server: &TlsServer<'_>, random: &mut StdRng) -> Vec<Observed> {
    let archive = site.path("backups");
    let aside = site.path("aside");
    let start_ms = now_ms();
    let mut history = Vec::<Observed>::new();
    let length_ms = if full_size() { 60_000 } else { 6_000 };
    while now_ms() < start_ms + length_ms || aside.exists() {
        let ((tenant, command), from_ms) = (draw(random), now_ms());
        let _ = outcome(&mut ctl_of(site, server, tenant, &command));
        if let Some(last) = history.last_mut() {
            last.to_ms = now_ms();
        }
        history.push(Observed {
            state: read_state(site, server),
            from_ms,
            to_ms: u64::MAX,
        });
        if random.random_bool(0.1) && aside.exists() {
            fs::remove_file(archive.join("format-3")).unwrap();
            fs::rename(&aside, archive.join("format-3")).unwrap();
        } else if random.random_bool(0.1) && !aside.exists() {
            fs::rename(archive.join("format-3"), &aside).unwrap();
            fs::write(archive.join("format-3"), "").unwrap();
        }
    }
    history
}

#[tokio::test]
async fn a_restored_second_has_keys_users_leases_and_limits_of_one_state_in_it() {
    holdfast_only!();
    let site = Site::new();
    let mut random = random();
    let url = format!("--backup-url=file://{}", site.path("backups").display());
    let mut server = site.strict(&[&url, &site.backup_key(), "--backup-interval=3s"]);
    let flags = format!("{url} {}", site.backup_key());
    create(&site, &server, "acme");
    run(&site, &server, "acme", "snapshot save early.db");
    archived_second(&site, &flags).await;
    let history = observe(&site, &server, &mut random);
    let seconds = history[1].from_ms / 1_000 + 2..now_ms() / 1_000;
    archived_second(&site, &flags).await;

    // Each restore but the first finds its second in an ancestor of the cluster's timeline.
    for second in seconds.sample(&mut random, if full_size() { 20 } else { 3 }) {
        let time_ms = second * 1_000;
        let in_second = |it: &&Observed| it.from_ms <= time_ms && it.to_ms + 1_000 > time_ms;
        let states = Vec::from_iter(history.iter().filter(in_second).map(|it| &it.state));
        let source = format!("{flags} --at={}", time_text(time_ms));
        run(
            &site,
            &server,
            "acme",
            &format!("restore tenant acme {source} --with-users"),
        );
        let found = read_state(&site, &server);
        let is_real = states.iter().any(|it| it.contents == found.contents);
        assert!(is_real, "{source}: {found:#?} is not in {states:#?}");
        server.server.terminate();
        restart_from(&site, &mut server, &format!("restore cluster {source}"));
        let found = read_state(&site, &server);
        assert!(
            states.contains(&&found),
            "{source}: {found:#?} is not in {states:#?}"
        );
    }
}
