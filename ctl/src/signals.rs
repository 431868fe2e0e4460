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

/// Runs `work`, and drops it at SIGINT, SIGTERM or SIGHUP, so that it can clean up. Under `nohup`,
/// SIGHUP stays ignored.
pub(crate) async fn until_interrupted<T>(
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let hangup =
        (!holdfast_runtime::terminal::ignores_hangup()).then(|| listen(SignalKind::hangup()));
    let mut hangup = hangup.transpose()?;
    tokio::select! {
        result = work => return result,
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        Some(()) = async { hangup.as_mut()?.recv().await } => {}
    }
    Err(Failure::new(Exit::Interrupted, "interrupted by a signal"))
}

fn listen(kind: SignalKind) -> Result<unix::Signal, Failure> {
    unix::signal(kind)
        .map_err(|error| Failure::new(Exit::Error, format!("cannot listen for signals: {error}")))
}
