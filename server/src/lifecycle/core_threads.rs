//! The essential threads of a node; if one fails, the process stops. Their names are `hf-raft`,
//! `hf-apply-<n>`, `hf-spares`, `hf-compact`, `hf-unload`, `hf-watch`, `hf-watch-slow` and
//! `hf-persist`.

use super::{AnyError, exit_code};
use crate::background::compaction::remove_compacted;
use crate::background::idle_tenants::unload_indexes;
use crate::background::persister::Persister;
use crate::background::store_repair::StoreRepair;
use crate::background::{backlogs, spare_segments};
use holdfast_backup::continuous::Uploader;
use holdfast_node::Node;
use holdfast_node::lifecycle::FatalError;
use holdfast_replica::Checkpointer;
use holdfast_runtime::diagnostics::with_causes;
use holdfast_runtime::threads::lower_thread_priority;
use holdfast_state::watch::{Hub, Message};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use tokio::sync::mpsc::UnboundedSender;

/// A running core thread.
struct CoreThread {
    name: &'static str,
    handle: JoinHandle<Result<(), AnyError>>,
}

/// All core threads.
pub(super) struct CoreThreads {
    /// All threads except `hf-persist`, which stops last.
    threads: Vec<CoreThread>,
    persisting: CoreThread,
    persister: Arc<Persister>,
    /// Dropped to stop `hf-unload`.
    stop_unloading: mpsc::Sender<()>,
}

impl CoreThreads {
    /// Starts the threads. If one fails, its error is sent to `fatal_errors`.
    pub(super) fn start(
        node: &Arc<Node>,
        mut hub: Hub,
        checkpointer: Checkpointer,
        store_repair: StoreRepair,
        uploader: Option<Arc<Uploader>>,
        fatal_errors: &UnboundedSender<FatalError>,
    ) -> Result<CoreThreads, AnyError> {
        let raft = node.raft.group.clone();
        let (spares, compacting, persisting) = (node.clone(), node.clone(), node.clone());
        let slow_lane = hub.slow_lane();
        let (unloading, (stop_unloading, stop)) = (node.clone(), mpsc::channel());
        let mut threads = vec![
            spawn("raft", fatal_errors, move || Ok(raft.run()?))?,
            spawn("spares", fatal_errors, move || {
                Ok(spare_segments::keep_ready(&spares)?)
            })?,
            spawn("compact", fatal_errors, move || {
                remove_compacted(&compacting, uploader.as_deref());
                Ok(())
            })?,
            spawn("unload", fatal_errors, move || {
                unload_indexes(&unloading, &stop);
                Ok(())
            })?,
            spawn("watch", fatal_errors, move || {
                hub.run();
                Ok(())
            })?,
            spawn("watch-slow", fatal_errors, move || {
                lower_thread_priority();
                slow_lane.run();
                Ok(())
            })?,
        ];
        for name in backlogs::THREAD_NAMES {
            let node = node.clone();
            threads.push(spawn(name, fatal_errors, move || {
                Ok(backlogs::run(&node)?)
            })?);
        }
        let persister = Arc::new(Persister::new());
        let persist = persister.clone();
        let persisting = spawn("persist", fatal_errors, move || {
            Ok(persist.run(&persisting, checkpointer, store_repair)?)
        })?;
        Ok(CoreThreads {
            threads,
            persisting,
            persister,
            stop_unloading,
        })
    }

    /// Stops the threads. Returns `outcome` if it is an error, otherwise the first error of a
    /// thread.
    pub(super) fn stop(self, node: &Node, outcome: Result<(), AnyError>) -> Result<(), AnyError> {
        drop(self.stop_unloading);
        node.raft.group.stop();
        node.state.backlogs.stop();
        node.store.compaction.stop();
        node.raft.group.spares().end_waiting();
        node.state.tenants.inbox().push(Message::Stop);
        let others = self.threads.into_iter().map(join);
        let outcome = others.fold(outcome, Result::and);
        // Stop this thread last. It moves the logged rows to the store, which speeds up the next
        // start.
        self.persister.stop();
        outcome.and(join(self.persisting))
    }
}

fn spawn(
    name: &'static str,
    fatal_errors: &UnboundedSender<FatalError>,
    work: impl FnOnce() -> Result<(), AnyError> + Send + 'static,
) -> Result<CoreThread, AnyError> {
    let fatal_errors = fatal_errors.clone();
    let handle = std::thread::Builder::new()
        .name(format!("hf-{name}"))
        .spawn(move || {
            let result = work();
            if let Err(error) = &result {
                let reason = format!("{name}: {}", with_causes(&**error));
                // The receiver is dropped only during shutdown.
                let _ = fatal_errors.send(FatalError::new(exit_code::of(&**error), reason));
            }
            result
        })?;
    Ok(CoreThread { name, handle })
}

fn join(thread: CoreThread) -> Result<(), AnyError> {
    let joined = thread.handle.join();
    joined.unwrap_or_else(|_| Err(format!("{} panicked", thread.name).into()))
}
