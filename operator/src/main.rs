//! The Kubernetes operator: runs clusters, and places and moves tenants.
//!
//! # Invariants
//!
//! * **It is not on the data path.** Tenants are served while it is down.
//! * **It may stop at any instruction.** Each step is derived from stored objects and the clusters.
//! * **Only its own namespace is trusted.** A Tenant's status, labels and annotations decide nothing.
//! * **Keys are created once.** A missing key is recovered or reported, never generated again.
//!
//! It must not know the server's internals: it uses the same API as `holdfastctl`. Only
//! `archive/task.rs`, which runs in Jobs, reads backups.

mod api;
mod archive;
mod ca_step;
mod checked;
mod cluster;
mod connect;
mod context;
mod controller;
mod election;
mod error;
mod finalizer;
mod fleet_cas;
mod key_store;
mod keyring;
mod metrics;
mod moves;
mod objects;
mod pki;
mod roster;
mod sealing;
mod settings;
mod silent_members;
mod status;
mod tenant;

use std::{
    error::Error,
    io::{self, Write},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use clap::Parser;
use holdfast_runtime::diagnostics::with_causes;
use holdfast_runtime::logs::{LogConfig, LogFormat, LogLevel, LogOutput};
use kube::Client;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};

use crate::{
    connect::RootClients, context::Context, election::Election, metrics::Metrics,
    settings::Settings,
};

/// Ends requests to an API server that has vanished. A watch may be silent for 290 s, on a
/// connection that was idle for 90 s.
const READ_TIMEOUT: Duration = Duration::from_secs(400);

/// Runs Holdfast clusters on Kubernetes, and places and moves their tenants.
#[derive(Parser)]
#[command(version)]
enum Command {
    /// Runs the controllers while this replica is the elected leader.
    Run(Settings),
    /// Prints the CustomResourceDefinitions.
    Crds,
    /// Reads or writes a backup, in a Job of the operator.
    #[command(hide = true)]
    Archive(archive::task::TaskArgs),
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Run(settings) => start(settings),
        Command::Crds => print_crds(),
        Command::Archive(args) => run_archive_task(&args),
    };
    if let Err(error) = result {
        eprintln!("holdfast-operator: {}", with_causes(&*error));
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn print_crds() -> Result<(), Box<dyn Error>> {
    Ok(io::stdout().write_all(api::definitions()?.as_bytes())?)
}

fn run_archive_task(args: &archive::task::TaskArgs) -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    Ok(writeln!(io::stdout(), "{}", runtime.block_on(args.run()))?)
}

fn start(settings: Settings) -> Result<(), Box<dyn Error>> {
    holdfast_runtime::logs::init(&LogConfig {
        outputs: vec![LogOutput::Stderr],
        level: if settings.debug {
            LogLevel::Debug
        } else {
            LogLevel::Info
        },
        format: LogFormat::Json,
        rotation: None,
    })?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let result = runtime.block_on(Box::pin(run(settings)));
    // Dropping the runtime would wait for name resolutions.
    runtime.shutdown_background();
    result
}

async fn run(settings: Settings) -> Result<(), Box<dyn Error>> {
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        namespace = settings.namespace,
        "starting"
    );
    let mut terminate = signal(SignalKind::terminate())?;
    let mut config = kube::Config::infer().await?;
    config.read_timeout = Some(READ_TIMEOUT);
    let client = Client::try_from(config)?;
    let election = Election::new(&client, &settings).await?;
    let (metrics, address) = (Metrics::new(), settings.listen_metrics);
    let listener = TcpListener::bind(address).await;
    let listener = listener.map_err(|error| format!("cannot listen on {address}: {error}"))?;
    tokio::spawn(metrics.clone().serve(listener));
    let probes = Box::pin(silent_members::run(
        client.clone(),
        settings.namespace.clone(),
    ));
    tokio::select! {
        reason = election.lead(Box::pin(control(client, settings, metrics))) => Err(reason)?,
        () = probes => Err("the probes of the members have stopped")?,
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    // The controllers have been dropped, which cancels their reconciliations.
    tracing::info!("shutting down");
    election.release().await;
    Ok(())
}

/// Runs all controllers, and returns why they have stopped.
async fn control(client: Client, settings: Settings, metrics: Metrics) -> &'static str {
    let keys = key_store::KeyStore::new(&client, &settings.namespace);
    let archive_jobs = archive::jobs::ArchiveJobs::new(&client, &settings.namespace);
    let startup = fleet_cas::Startup {
        client: &client,
        settings: &settings,
        keys: &keys,
        jobs: &archive_jobs,
    };
    let cas = startup.wait(&metrics).await;
    let context = Arc::new(Context {
        client,
        settings,
        metrics,
        fleet_cas: Arc::new(cas).into(),
        keys,
        archive_jobs,
        root_clients: RootClients::default(),
        backup_times: parking_lot::RwLock::default(),
        upgrade_lock: tokio::sync::Mutex::default(),
    });
    let fleet = match tenant::fleet::Fleet::load(context.clone()).await {
        Ok(fleet) => fleet,
        Err(error) => {
            tracing::error!(%error, "cannot read the bindings of the tenants");
            return "the controllers cannot start";
        }
    };
    let tenants_of = |cluster: &str| cluster::TenantSummary {
        bound: fleet.bound_tenants(cluster),
        without_cas: fleet.tenants_without(&context.cas().server_bundle),
        bindings_stored_since_unix: fleet.bindings_stored_since_unix(cluster),
    };
    tokio::select! {
        () = cluster::run(context.clone(), tenants_of) => {}
        () = tenant::run(fleet.clone()) => {}
        () = moves::run(fleet.clone()) => {}
        () = fleet_cas::keep_current(&context) => {}
    }
    "a controller has stopped"
}
