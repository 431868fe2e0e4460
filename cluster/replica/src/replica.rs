//! One member's replica of the data, without threads.

use crate::admission::{LogAdmission, NoteForwarded};
use crate::applier::{Applier, Observer};
use crate::checkpointer::{CheckpointOptions, Checkpointer};
use holdfast_consensus::{Core, CoreError, CoreOptions};
use holdfast_state::watch::{EncodeEvent, Hub, HubLimits, Wake};
use holdfast_state::{Backlogs, Machine, Tenants};
use holdfast_storage::backend::Opened;
use holdfast_storage::disk::Disk;
use holdfast_storage::lease::Millis;
use holdfast_storage::log::RaftLog;
use std::sync::Arc;
use std::time::Instant;

/// Configuration of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// Options of the raft driver.
    pub core: CoreOptions,
    /// Extension of all leases by a new leader: see [`Applier::new`].
    pub lease_extension: Millis,
    /// Bytes of applied rows that wait for the store at which proposals of other members must wait.
    pub staged_bytes_max: usize,
    /// When to make checkpoints.
    pub checkpoints: CheckpointOptions,
    /// Limits of the watch hub.
    pub hub: HubLimits,
    /// Start time for the watch hub's clock.
    pub hub_epoch: Instant,
}

/// Callbacks of a replica.
pub struct ReplicaHooks {
    /// Notified of the duration of log operations.
    pub log: Arc<dyn holdfast_consensus::Observer>,
    /// Notified when a watch stream has new events.
    pub wake: Arc<dyn Wake>,
    /// Encodes events for clients.
    pub encode_event: EncodeEvent,
    /// Notified of security changes that other members forward.
    pub note_forwarded: Arc<NoteForwarded>,
}

/// One member's replica. It shares no state with others, so a process can have several. The user
/// drives it from one thread, or runs each part on its own thread.
pub struct Replica<O: Observer, D: Disk> {
    /// The raft driver, including the log and the state machine.
    pub core: Core<Applier<O>, D>,
    /// The state, for reads.
    pub tenants: Arc<Tenants>,
    /// The commands that the core has queued.
    pub backlogs: Arc<Backlogs>,
    /// Serves watches.
    pub hub: Hub,
    /// Writes applied rows to the store, and truncates the log.
    pub checkpointer: Checkpointer,
}

impl<O: Observer, D: Disk> Replica<O, D> {
    /// Starts a replica with its log and the state that was restored from its store. `opened`
    /// describes that state.
    ///
    /// # Errors
    /// [`CoreError`] if the log and the state do not match.
    pub fn start(
        log: RaftLog<D>,
        machine: Machine,
        opened: &Opened,
        options: ReplicaOptions,
        observer: O,
        hooks: ReplicaHooks,
    ) -> Result<Replica<O, D>, CoreError> {
        let tenants = machine.tenants().clone();
        let backlogs = machine.backlogs().clone();
        let now = observer.now();
        let admission = LogAdmission::new(
            tenants.clone(),
            options.staged_bytes_max,
            hooks.note_forwarded,
        );
        let core = Core::new(
            log,
            Applier::new(machine, admission, options.lease_extension, observer),
            opened.applied,
            opened.installed,
            options.core,
            hooks.log,
        )?;
        let hub = Hub::new(
            tenants.inbox().clone(),
            tenants.clone(),
            hooks.wake,
            hooks.encode_event,
            options.hub,
            options.hub_epoch,
        );
        Ok(Replica {
            checkpointer: Checkpointer::new(options.checkpoints, core.status(), now),
            core,
            tenants,
            backlogs,
            hub,
        })
    }
}
