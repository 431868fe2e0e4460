//! The endurance suite. `tests/endurance/README.md` describes a run and its checks.

mod journal;
mod latency;
mod observe;
mod options;
mod retry;
mod world;

use anyhow::{Context, Result};
use clap::Parser;
use futures::FutureExt;
use journal::Journal;
use options::Options;
use rustix::process::{Resource, getrlimit, setrlimit};
use std::{
    fs,
    panic::{self, AssertUnwindSafe},
    process::ExitCode,
    sync::Arc,
};
use tokio::signal::unix::{SignalKind, signal};
use world::World;

#[tokio::main]
async fn main() -> Result<ExitCode> {
    let mut options = Options::parse();
    fs::create_dir_all(&options.out)?;
    options.out = options.out.canonicalize()?;
    let journal = Arc::new(Journal::create(&options.out).context("--out must be a new directory")?);
    journal.note(format_args!("HOLDFAST_SEED={}", options.seed));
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
        _ = terminated.recv() => journal.finding("suite", "the run was terminated"),
        _ = tokio::signal::ctrl_c() => journal.finding("suite", "the run was interrupted"),
    }
    world.stop().await;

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
    world.start().await?;
    Ok(())
}
