//! TLS handshakes of incoming connections, on a separate thread. They need much CPU time, and
//! unauthenticated clients can start them. They must not delay raft messages on the thread
//! `hf-peer`.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use holdfast_runtime::threads::lower_thread_priority;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot};

type Job = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Submits handshakes to the thread. Clones use the same thread.
#[derive(Clone)]
pub(super) struct Handshakes {
    jobs: mpsc::UnboundedSender<Job>,
}

/// The thread `hf-handshake`.
pub(super) struct HandshakeThread {
    stop: Arc<Notify>,
    thread: JoinHandle<()>,
}

impl Handshakes {
    /// Starts the thread. Sockets and timers still belong to `runtime`, which must live longer.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub(super) fn start(runtime: Handle) -> io::Result<(Handshakes, HandshakeThread)> {
        let (jobs, waiting) = mpsc::unbounded_channel();
        let stop = Arc::new(Notify::new());
        let stopped = stop.clone();
        let thread = std::thread::Builder::new().name("hf-handshake".to_owned());
        let thread = thread.spawn(move || {
            lower_thread_priority();
            runtime.block_on(async {
                tokio::select! {
                    () = work(waiting) => {}
                    () = stopped.notified() => {}
                }
            });
        })?;
        Ok((Handshakes { jobs }, HandshakeThread { stop, thread }))
    }

    /// Runs `handshake` on the thread. Dropping this future cancels it. The caller must limit the
    /// number of handshakes.
    ///
    /// # Errors
    /// The thread has stopped.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        handshake: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        let (mut response, answered) = oneshot::channel();
        let job = async move {
            tokio::select! {
                result = handshake => drop(response.send(result)),
                () = response.closed() => {}
            }
        };
        let stopped = || io::Error::other("the member is stopping");
        self.jobs.send(Box::pin(job)).map_err(|_| stopped())?;
        answered.await.map_err(|_| stopped())
    }
}

async fn work(mut waiting: mpsc::UnboundedReceiver<Job>) {
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            job = waiting.recv() => match job {
                Some(job) => running.push(job),
                None => return,
            },
            Some(()) = running.next() => {}
        }
    }
}

impl HandshakeThread {
    /// Ends the thread, and cancels all handshakes.
    pub(super) fn stop(self) {
        self.stop.notify_one();
        if self.thread.join().is_err() {
            tracing::error!("the thread for TLS handshakes with members panicked");
        }
    }
}
