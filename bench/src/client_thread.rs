//! Runs a client on its own thread and runtime, so that clients do not wait for each other.

use crate::{
    error::{BenchError, Result},
    low_priority,
    server_process::failed,
};
use std::{
    sync::mpsc,
    thread::{self, JoinHandle},
};
use tokio::{
    runtime::{Builder, Handle, Runtime},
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

/// A thread for work that would delay the measurements of a client's own thread.
pub(crate) struct SideThread {
    runtime: Handle,
    _thread: ClientThread<()>,
}

impl SideThread {
    /// With `is_low_priority`, the thread gets only the CPU time that others leave.
    pub(crate) fn spawn(name: &str, is_low_priority: bool) -> Result<Self> {
        let (started, runtime) = mpsc::channel();
        let thread = ClientThread::spawn(name, async move |stop| {
            if is_low_priority {
                low_priority::enter().map_err(failed("lower a thread's priority"))?;
            }
            let _ = started.send(Handle::current());
            let _ = stop.await;
            Ok(())
        })?;
        match runtime.recv() {
            Ok(runtime) => Ok(Self {
                runtime,
                _thread: thread,
            }),
            Err(_) => thread.stop().and(Err(BenchError::Panicked)),
        }
    }

    /// Runs `work` on this thread. The connections that it opens stay there.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let task = self.runtime.spawn(low_priority::yielding(work));
        task.await.map_err(|_| BenchError::Panicked)?
    }
}

pub(crate) fn runtime() -> Result<Runtime> {
    let runtime = Builder::new_current_thread().enable_all().build();
    Ok(runtime.map_err(failed("start a runtime"))?)
}
