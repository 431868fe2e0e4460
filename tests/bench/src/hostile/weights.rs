//! The shares of throughput that ten users or tenants with different weights get under overload.

use super::{
    AMPLE_QUOTA_BYTES, Scale, Settings,
    attacker::{Attacker, Tally},
    trial::wait_until,
};
use crate::{
    client_thread::ClientThread,
    deployment::{Deployment, Identity, Mode, Scratch},
    error::Result,
    load::to_float,
    requests::{PUT, put, random_value},
    server_process::failed,
};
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
    tally: Arc<Tally>,
}

/// Prints the table, and returns whether all shares are within the tolerance.
pub(super) fn run(settings: &Settings, scratch: &Scratch, mode: Mode) -> Result<bool> {
    let (in_flight, duration) = (settings.in_flight, settings.duration);
    println!("\nWeights on one member, with {in_flight} puts in flight for each.\n");
    // Weights apply to the queues of a member, not across members.
    let settings = Settings {
        members: 1,
        ..settings.clone()
    };
    let deployment = settings.deploy(scratch, AMPLE_QUOTA_BYTES, &[])?;
    let (parties, weighted) = create_parties(&deployment, mode)?;
    let writers = parties.clone();
    // One thread competes with dozens. The backlog must be in the server, not in this client.
    for pid in deployment.pids() {
        lower_process(pid).map_err(failed("lower the priority of a member"))?;
    }
    let load = ClientThread::spawn("writers", async move |stop| {
        let value = random_value(256);
        for party in &writers {
            let in_flight = in_flight.div_ceil(party.users.len());
            for (name, identity) in &party.users {
                let writer = Attacker::new(identity, Scale(1.0), party.tally.clone());
                let request = put(&format!("/{name}/key"), &value);
                writer.flood(CONNECTIONS_PER_USER, in_flight, PUT, &request);
            }
        }
        let _ = stop.await;
        Ok(())
    })?;
    let is_warm = |party: &Party| party.tally.ok.load(Relaxed) >= WARM_UP_ROUNDS * in_flight as u64;
    wait_until(WARM_UP_MAX, || parties.iter().all(is_warm));
    let take_counts = || -> Vec<_> {
        let take = |tally: &Tally| (tally.ok.swap(0, Relaxed), tally.refused.swap(0, Relaxed));
        parties.iter().map(|party| take(&party.tally)).collect()
    };
    take_counts();
    let begin = Instant::now();
    thread::sleep(duration);
    let passed = print_table(&parties, &take_counts(), begin.elapsed());
    load.stop()?;
    if let Err(error) = &weighted {
        println!("    root: {error}");
    }
    Ok(passed && weighted.is_ok())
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

/// Also returns whether the weights could be set. A server without weights is still measured.
fn create_parties(deployment: &Deployment, mode: Mode) -> Result<(Vec<Party>, Result)> {
    // Root of this tenant sets the weights.
    let parent = match mode {
        Mode::Users => deployment.create_tenant("shared")?,
        Mode::Tenants => deployment.default_tenant()?,
    };
    let mut parties = Vec::new();
    let mut weighted = Ok(());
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
        weighted = weighted.and_then(|()| deployment.ctl(&parent.root, &command));
        parties.push(Party {
            name,
            weight,
            users,
            tally: Arc::default(),
        });
    }
    Ok((parties, weighted))
}

/// `counts` has the successful and the refused puts of each party.
fn print_table(parties: &[Party], counts: &[(u64, u64)], duration: Duration) -> bool {
    let all_weights: u32 = parties.iter().map(|party| party.weight).sum();
    let all_puts: u64 = counts.iter().map(|(ok, _)| ok).sum();
    let rate = |count| to_float(count) / duration.as_secs_f64();
    println!("name       users weight   puts/s refused/s expected achieved deviation  verdict");
    let mut passed = true;
    for (party, (ok, refused)) in parties.iter().zip(counts) {
        let expected = f64::from(party.weight) / f64::from(all_weights);
        let achieved = to_float(*ok) / to_float(all_puts.max(1));
        let deviation = achieved / expected - 1.0;
        let holds = deviation.abs() <= TOLERANCE;
        passed &= holds;
        println!(
            "{:<10} {:>5} {:>6} {:>8.0} {:>9.0} {:>6.2} % {:>6.2} % {:>+7.1} %  {}",
            party.name,
            party.users.len(),
            party.weight,
            rate(*ok),
            rate(*refused),
            expected * 100.0,
            achieved * 100.0,
            deviation * 100.0,
            if holds { "PASS" } else { "FAIL" },
        );
    }
    if let Some(refusal) = parties
        .iter()
        .find_map(|party| party.tally.first_refusal.get())
    {
        println!("    refused: {refusal}");
    }
    passed
}
