//! The cases with a million keys. They share one fill, because it takes long.

use super::{
    Site,
    cases::{Case, Figure, MILLION_KEYS},
    results::{Results, Run},
    table,
};
use crate::{deployment::Deployment, load};
use std::{thread, time::Duration};

/// Delay for background writes and garbage collection before memory is measured. After a burst,
/// Go's collector runs within seconds.
const SETTLE: Duration = Duration::from_secs(5);

pub(super) fn run(site: &Site<'_>, results: &mut Results) {
    let comparison = site.comparison;
    let followers: Vec<_> = comparison
        .cases
        .iter()
        .filter(|case| case.name.starts_with(MILLION_KEYS))
        .collect();
    let Some(fill) = Case::named(MILLION_KEYS).filter(|_| !followers.is_empty()) else {
        return;
    };
    let mut servers = site.servers(fill, results);
    for server in &servers {
        put_all(site, fill, server, results);
    }
    thread::sleep(SETTLE);
    for server in &servers {
        memory(server, results);
    }
    for round in 0..comparison.rounds {
        if followers.iter().any(|case| case.name == MILLION_KEYS) {
            for server in &mut servers {
                restart(round, server, results);
            }
        }
    }
    if followers.iter().any(|case| case.name == MILLION_KEYS) {
        print!("{}", table::case(results, fill));
    }
    for case in followers {
        if case.name != MILLION_KEYS {
            for round in 0..comparison.rounds {
                site.round(case, round, &servers, true, results);
            }
            print!("{}", table::case(results, case));
        }
    }
}

/// Writes every key once.
fn put_all(site: &Site<'_>, case: &'static Case, server: &Deployment, results: &mut Results) {
    let name = server.kind().name();
    eprintln!("{}: writing the keys to {name}", case.name);
    let settings = load::Settings {
        pids: server.pids(),
        sequential: true,
        requests: Some(site.comparison.million),
        ..site.settings(case, server)
    };
    match load::run(case.load, &settings, site.comparison.progress) {
        Ok(report) => results.add(Run {
            case: case.name,
            server: server.kind(),
            round: 0,
            report,
        }),
        Err(error) => results.fail(format!("writing the keys to {name}: {error}")),
    }
}

fn memory(server: &Deployment, results: &mut Results) {
    match server.memory(0) {
        Ok(memory) => results.measure(
            MILLION_KEYS,
            server.kind(),
            Figure::Rss,
            load::to_float(memory.resident) / f64::from(1 << 20),
        ),
        Err(error) => results.fail(format!(
            "reading the memory usage of {}: {error}",
            server.kind().name()
        )),
    }
    eprintln!(
        "{} holds {} MiB on disk",
        server.kind().name(),
        server.disk_bytes() >> 20
    );
}

fn restart(round: usize, server: &mut Deployment, results: &mut Results) {
    let name = server.kind().name();
    eprintln!("{MILLION_KEYS}: restart {} of {name}", round + 1);
    server.stop(0);
    match server.restart(0) {
        Ok(time) => results.measure(
            MILLION_KEYS,
            server.kind(),
            Figure::Restart,
            time.as_secs_f64() * 1e3,
        ),
        Err(error) => results.fail(format!("restart of {name}: {error}")),
    }
}
