//! Runs a client on its own thread and runtime, so that clients do not wait for each other.

use crate::{
    error::{BenchError, Result},
    server_process::failed,
};
use std::thread::{self, JoinHandle};
use tokio::{
    runtime::{Builder, Runtime},
    sync::oneshot,
    task::LocalSet,
};

/// Completes when the client must stop.
pub(crate) type StopSignal = oneshot::Receiver<()>;

/// A running client. It is told to stop on drop.
pub(crate) struct ClientThread<T> {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Result<T>>,
}

impl<T: Send + 'static> ClientThread<T> {
    /// Starts `client`. The tasks that it spawns end with it.
    pub(crate) fn spawn(
        name: &str,
        client: impl AsyncFnOnce(StopSignal) -> Result<T> + Send + 'static,
    ) -> Result<Self> {
        let (stop, signal) = oneshot::channel();
        let thread = thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || LocalSet::new().block_on(&runtime()?, client(signal)))
            .map_err(failed("start a thread"))?;
        Ok(Self { stop, thread })
    }

    /// Tells the client to stop, and waits for its result.
    pub(crate) fn stop(self) -> Result<T> {
        drop(self.stop);
        self.thread.join().map_err(|_| BenchError::Panicked)?
    }
}

pub(crate) fn runtime() -> Result<Runtime> {
    let runtime = Builder::new_current_thread().enable_all().build();
    Ok(runtime.map_err(failed("start a runtime"))?)
}
