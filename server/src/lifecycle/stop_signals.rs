//! SIGTERM and SIGINT, also while a member waits for a discovery service or a key service.

use holdfast_config::{Config, KeySource};
use holdfast_storage::datadir::DataDir;
use std::io;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

/// The signals that stop the node.
pub(super) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub(super) fn new() -> io::Result<StopSignals> {
        Ok(StopSignals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for a signal to stop.
    pub(super) async fn wait_for_signal(&mut self) {
        let signal = tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        };
        tracing::info!(signal, "stopping");
    }
}

/// Exits the process at a signal, until it is dropped.
pub(super) struct EarlyStop {
    _until_dropped: oneshot::Sender<()>,
}

impl EarlyStop {
    /// Exits at a signal during startup, which is safe at any point. The wait for a discovery
    /// service or a key service has no time limit, and the first process of a container ignores
    /// signals without a handler. Returns `None` if this start uses neither service.
    pub(super) fn while_waiting(config: &Config) -> io::Result<Option<Self>> {
        let discovers =
            config.discovery_service.is_some() && !DataDir::has_member(&config.data_dir);
        let is_file = |source: &KeySource| matches!(source, KeySource::File(_));
        if !discovers && config.encryption.keys.iter().all(is_file) {
            return Ok(None);
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()?;
        let mut stop = runtime.block_on(async { StopSignals::new() })?;
        let (_until_dropped, dropped) = oneshot::channel();
        let wait = async move {
            tokio::select! {
                () = stop.wait_for_signal() => {}
                _ = dropped => return,
            }
            std::process::exit(0);
        };
        std::thread::Builder::new()
            .name("hf-early-stop".to_owned())
            .spawn(move || runtime.block_on(wait))?;
        Ok(Some(Self { _until_dropped }))
    }
}
