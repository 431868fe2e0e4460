//! The shares of throughput that ten users or tenants with different weights get under overload.

use super::{
    attacker::{self, AttackCounters, Attacker},
    settings::{Scale, Settings},
    trial::wait_until,
};
use crate::{
    arguments::Mode,
    client::requests::{PUT, put, random_value},
    report::{number, table},
    servers::{Deployment, Identity, Program},
};
use anyhow::{Context, Result};
use rustix::process::{Pid, getpriority_process, setpriority_process};
use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

/// The weight of each party, and its number of users if it is a tenant. The two are unrelated.
const PARTIES: [(u32, usize); 10] = [
    (100, 7),
    (200, 3),
    (300, 10),
    (400, 1),
    (500, 5),
    (600, 9),
    (700, 4),
    (800, 8),
    (900, 2),
    (1_000, 6),
];

const CONNECTIONS_PER_USER: usize = 3;

/// The permitted deviation, relative to the expected share.
const TOLERANCE: f64 = 0.15;

/// The warm-up lasts until each party has renewed its puts in flight this often. Under this load,
/// the last handshakes and the first responses for low weights take seconds.
const WARM_UP_ROUNDS: u64 = 3;
const WARM_UP_MAX: Duration = Duration::from_secs(30);

/// The increase of the niceness of the server's threads.
const SERVER_NICENESS: i32 = 9;

/// A user or tenant with a weight.
#[derive(Clone)]
struct Party {
    name: String,
    weight: u32,
    users: Vec<(String, Identity)>,
    tally: Arc<AttackCounters>,
}

/// Prints the table, and returns whether all shares are within the tolerance.
pub(super) fn run(settings: &Settings, program: &Program, mode: Mode) -> Result<bool> {
    let (in_flight, duration) = (settings.in_flight, settings.duration);
    println!("\nWeights on one member, with {in_flight} puts in flight for each.\n");
    // Weights apply to the queues of a member, not across members.
    let mut program = program.clone();
    program.members = 1;
    let deployment = Deployment::start(&program, &[])?;
    let parties = create_parties(&deployment, mode)?;
    let writers = parties.clone();
    // The client's one thread competes for the CPU with dozens of server threads. Weights take
    // effect only if requests queue in the server, so the server gets the lower priority.
    for pid in deployment.pids() {
        lower_process(pid).context("cannot lower the priority of a member")?;
    }
    let load = attacker::spawn(move || {
        let value = random_value(256);
        for party in &writers {
            let in_flight = in_flight.div_ceil(party.users.len());
            for (name, identity) in &party.users {
                let writer = Attacker::new(identity, Scale(1.0), party.tally.clone());
                let request = put(&format!("/{name}/key"), &value);
                writer.flood(CONNECTIONS_PER_USER, in_flight, PUT, &request);
            }
        }
    })?;
    let is_warm = |party: &Party| party.tally.ok.load(Relaxed) >= WARM_UP_ROUNDS * in_flight as u64;
    wait_until(WARM_UP_MAX, || parties.iter().all(is_warm));
    let take_counts = || -> Vec<_> {
        let take =
            |tally: &AttackCounters| (tally.ok.swap(0, Relaxed), tally.refused.swap(0, Relaxed));
        parties.iter().map(|party| take(&party.tally)).collect()
    };
    // Discard the counts of the warm-up.
    take_counts();
    let started_at = Instant::now();
    thread::sleep(duration);
    let passed = print_table(&parties, &take_counts(), started_at.elapsed());
    load.stop()?;
    Ok(passed)
}

/// Lowers the priority of all threads of another process by the same amount.
fn lower_process(pid: u32) -> io::Result<()> {
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let id = thread?
            .file_name()
            .to_string_lossy()
            .parse()
            .ok()
            .and_then(Pid::from_raw);
        // The thread may have ended.
        if id.is_some()
            && let Ok(niceness) = getpriority_process(id)
        {
            let _ = setpriority_process(id, niceness + SERVER_NICENESS);
        }
    }
    Ok(())
}

fn create_parties(deployment: &Deployment, mode: Mode) -> Result<Vec<Party>> {
    // Root of this tenant sets the weights.
    let parent = match mode {
        Mode::Users => deployment.create_tenant("shared")?,
        Mode::Tenants => deployment.default_tenant()?,
    };
    let mut parties = Vec::new();
    for (number, (weight, user_count)) in PARTIES.into_iter().enumerate() {
        let limit = format!("weight={weight}");
        let name;
        let mut users = Vec::new();
        let command = match mode {
            Mode::Users => {
                name = format!("user-{number}");
                users.push((name.clone(), deployment.add_user(&parent, &name, None)?));
                vec!["user", "limit", &name, &limit]
            }
            Mode::Tenants => {
                name = format!("tenant-{number}");
                let tenant = deployment.create_tenant(&name)?;
                for user in (0..user_count).map(|number| format!("user-{number}")) {
                    users.push((user.clone(), deployment.add_user(&tenant, &user, None)?));
                }
                vec!["tenant", "update", &name, "--limit", &limit]
            }
        };
        deployment.ctl(&parent.root, &command)?;
        parties.push(Party {
            name,
            weight,
            users,
            tally: Arc::default(),
        });
    }
    Ok(parties)
}

/// `counts` has the successful and the refused puts of each party.
fn print_table(parties: &[Party], counts: &[(u64, u64)], duration: Duration) -> bool {
    let all_weights: u32 = parties.iter().map(|party| party.weight).sum();
    let all_puts: u64 = counts.iter().map(|(ok, _)| ok).sum();
    let rate = |count: u64| number(count as f64 / duration.as_secs_f64());
    let mut table = table([
        "name",
        "users",
        "weight",
        "puts/s",
        "refused/s",
        "expected %",
        "achieved %",
        "deviation %",
        "verdict",
    ]);
    let mut passed = true;
    for (party, (ok, refused)) in parties.iter().zip(counts) {
        let expected = f64::from(party.weight) / f64::from(all_weights);
        let achieved = *ok as f64 / all_puts.max(1) as f64;
        let deviation = achieved / expected - 1.0;
        let holds = deviation.abs() <= TOLERANCE;
        passed &= holds;
        table.add_row([
            party.name.clone(),
            party.users.len().to_string(),
            party.weight.to_string(),
            rate(*ok),
            rate(*refused),
            number(expected * 100.0),
            number(achieved * 100.0),
            format!("{:+.1}", deviation * 100.0),
            if holds { "PASS" } else { "FAIL" }.to_owned(),
        ]);
    }
    println!("{table}");
    if let Some(refusal) = parties
        .iter()
        .find_map(|party| party.tally.first_refusal.get())
    {
        println!("    refused: {refusal}");
    }
    passed
}
