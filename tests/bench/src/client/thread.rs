//! Runs a client on its own thread and runtime, so that clients do not wait for each other.

use anyhow::{Result, anyhow};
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
    /// Waits for `prepare`, and starts `run` with its result. Tasks that they spawn end with `run`.
    pub(crate) fn spawn<P>(
        prepare: impl AsyncFnOnce() -> Result<P> + Send + 'static,
        run: impl AsyncFnOnce(P, StopSignal) -> T + Send + 'static,
    ) -> Result<Self> {
        let (stop, signal) = oneshot::channel();
        let (ready, readiness) = oneshot::channel();
        let thread = thread::spawn(move || {
            LocalSet::new().block_on(&runtime()?, async {
                let prepared = prepare().await?;
                let _ = ready.send(());
                Ok(run(prepared, signal).await)
            })
        });
        let client = Self { stop, thread };
        match readiness.blocking_recv() {
            Ok(()) => Ok(client),
            // The thread ended before it was ready, so `stop` returns the reason.
            Err(closed) => client.stop().and(Err(closed.into())),
        }
    }

    /// Tells the client to stop, and waits for its result.
    pub(crate) fn stop(self) -> Result<T> {
        drop(self.stop);
        let result = self.thread.join();
        result.map_err(|_| anyhow!("a client thread panicked"))?
    }
}

pub(crate) fn runtime() -> Result<Runtime> {
    Ok(Builder::new_current_thread().enable_all().build()?)
}
