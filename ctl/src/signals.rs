//! The signals that ask a command to stop.

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use crate::{Exit, Failure};

/// Receives SIGINT, SIGTERM and SIGHUP. From its creation on, they do not end the process.
pub(crate) struct Signals([unix::Signal; 3]);

impl Signals {
    pub(crate) fn new() -> Result<Signals, Failure> {
        Ok(Signals([
            listen(SignalKind::interrupt())?,
            listen(SignalKind::terminate())?,
            // SIGHUP arrives when the terminal is closed.
            listen(SignalKind::hangup())?,
        ]))
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) -> Signal {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => Signal::INT,
            _ = terminate.recv() => Signal::TERM,
            _ = hangup.recv() => Signal::HUP,
        }
    }
}

/// Receives SIGINT and SIGTERM. SIGHUP keeps its effect, which under `nohup` is none.
pub(crate) struct Interruptions([unix::Signal; 2]);

impl Interruptions {
    pub(crate) fn new() -> Result<Interruptions, Failure> {
        Ok(Interruptions([
            listen(SignalKind::interrupt())?,
            listen(SignalKind::terminate())?,
        ]))
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) -> Failure {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        Failure::new(Exit::Interrupted, "interrupted by a signal")
    }
}

/// Runs `work`, and drops it at SIGINT or SIGTERM, so that it can clean up.
pub(crate) async fn until_interrupted<T>(
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let mut interruptions = Interruptions::new()?;
    tokio::select! {
        result = work => result,
        failure = interruptions.next() => Err(failure),
    }
}

fn listen(kind: SignalKind) -> Result<unix::Signal, Failure> {
    unix::signal(kind)
        .map_err(|error| Failure::new(Exit::Error, format!("cannot listen for signals: {error}")))
}
