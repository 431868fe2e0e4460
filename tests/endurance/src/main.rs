//! The endurance suite. `tests/endurance/README.md` describes a run and its checks.

mod activity;
mod clients;
mod faults;
mod health;
mod journal;
mod latency;
mod observe;
mod operations;
mod options;
mod pace;
mod presets;
mod retry;
mod scheduler;
mod tenant;
mod upgrade;
mod world;

use anyhow::{Context, Result};
use clap::Parser;
use clients::Clients;
use futures::FutureExt;
use journal::Journal;
use observe::Observer;
use options::Options;
use rustix::process::{Resource, getrlimit, setrlimit};
use scheduler::Scheduler;
use std::{
    fs,
    panic::{self, AssertUnwindSafe},
    process::ExitCode,
    sync::Arc,
    time::Instant,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};
use world::World;

#[tokio::main]
async fn main() -> Result<ExitCode> {
    let mut options = Options::parse();
    fs::create_dir_all(&options.out)?;
    options.out = options.out.canonicalize()?;
    let journal = Arc::new(Journal::create(&options.out).context("--out must be a new directory")?);
    journal.note(format_args!(
        "HOLDFAST_SEED={}, in {}",
        options.seed,
        options.out.display()
    ));
    // A task that has panicked checks nothing any more, so the run must fail.
    let for_panics = journal.clone();
    panic::set_hook(Box::new(move |panic| for_panics.finding("suite", panic)));
    let mut open_files = getrlimit(Resource::Nofile);
    open_files.current = open_files.maximum;
    setrlimit(Resource::Nofile, open_files)?;

    let mut terminated = signal(SignalKind::terminate())?;
    let world = World::create(options, journal.clone()).await?;
    tokio::select! {
        ended = AssertUnwindSafe(Box::pin(run(&world))).catch_unwind() => {
            journal.check("suite", ended.unwrap_or(Ok(())));
        }
        // A steady state needs steady traffic.
        () = world.pace.adapt(&journal), if !world.options.preset.is_steady() => {}
        _ = terminated.recv() => journal.finding("suite", "the run was terminated"),
        _ = tokio::signal::ctrl_c() => journal.finding("suite", "the run was interrupted"),
    }
    world.stop().await;
    journal.check("suite", health::check_logs(&world));

    let findings = journal.findings();
    for (check, count) in &findings {
        journal.note(format_args!("FAILED: {check} has {count} findings"));
    }
    if !findings.is_empty() {
        let bucket = world.options.out.join("bucket");
        world.services.copy_bucket(&bucket, |_| true)?;
        return Ok(ExitCode::FAILURE);
    }
    journal.note("PASSED");
    Ok(ExitCode::SUCCESS)
}

async fn run(world: &Arc<World>) -> Result<()> {
    let World {
        options, journal, ..
    } = &**world;
    let mut scheduler = Scheduler::new(world)?;
    world.start().await?;
    let tenants = clients::create_tenants(world).await?;

    journal.note("the traffic begins");
    let observer = Observer::start(world).await?;
    let clients = Clients::start(world, &tenants);
    tokio::spawn(operations::probe_revoked_credentials(world.clone()));
    let upgrade = async {
        if options.upgrades() {
            upgrade::run(world).await;
            // If faults have delayed the upgrade, the finalized clusters still get their time.
            sleep(options.duration() / 2).await;
        }
    };
    tokio::select! {
        () = scheduler.run(&tenants) => {}
        _ = futures::future::join(upgrade, sleep(options.duration())) => {}
    }
    scheduler.finish().await;

    journal.note("all faults and operations have ended");
    let faults_ended_at = Instant::now();
    journal.check("recovery", health::wait_healthy(world).await);
    observer.finish().await;
    clients.stop().await;

    journal.note("the traffic has ended");
    Box::pin(operations::final_restore(world, &tenants)).await;
    journal.check(
        "recovery",
        health::wait_verified(world, faults_ended_at).await,
    );
    Ok(())
}
