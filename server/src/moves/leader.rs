//! Implements the `Leader` trait of `holdfast_replica::moves` for this member.
//!
//! The logic of a move is synchronous, so that the simulator can run it. Here it runs on a blocking
//! thread. Each proposal or network call is spawned on the runtime of `hf-move`, and the thread
//! waits for the result.

use super::protections::{departure, protections};
use super::{admission, problems};
use crate::security::tls::ListenerTls;
use holdfast_node::cluster::fleet_client::FleetConnection;

use holdfast_backup::continuous::{Uploader, time_text};
use holdfast_node::Node;
use holdfast_node::raft::propose::ProposeError;
use holdfast_proto::fleet::{BackupState, Offer, Protections, TransferRequest};
use holdfast_replica::moves::{
    Departure, Event, Leader, Link, MoveError, MoveProblem, PendingResponse, check_quarantine,
};
use holdfast_state::{Command, Tenant, TenantRecord, TenantUid, Tenants};
use holdfast_storage::TenantId;
use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, oneshot, watch};

const VERIFY_RETRY_PAUSE: Duration = Duration::from_secs(10);

/// What all moves of a member share.
pub(super) struct MoveContext {
    pub(super) node: Arc<Node>,
    /// Knows the CAs of this cluster's clients.
    pub(super) client_tls: Option<Arc<ListenerTls>>,
    pub(super) uploader: Option<Arc<Uploader>>,
    pub(super) copy_permits: Arc<Semaphore>,
}

impl MoveContext {
    /// The term in which this member leads and serves.
    pub(super) fn leading_term(&self) -> Option<u64> {
        let term = self.node.raft.status.term();
        (self.node.raft.status.leads() && self.node.lifecycle.is_ready()).then_some(term)
    }

    /// Runs `work` on a blocking thread. Dropping the future cancels it: each of its waits then
    /// fails.
    pub(super) async fn run<T: Send + 'static>(
        self: Arc<Self>,
        term: u64,
        work: impl FnOnce(&MoveTask) -> T + Send + 'static,
    ) -> Result<T, MoveError> {
        let (_running, cancelled) = watch::channel(());
        let task = MoveTask {
            context: self,
            term,
            runtime: Handle::current(),
            cancelled,
            started_at: Instant::now(),
        };
        tokio::task::spawn_blocking(move || work(&task))
            .await
            .map_err(|_| stopped())
    }
}

fn stopped() -> MoveError {
    MoveError::Unavailable("the leader has changed, or is stopping".to_owned())
}

fn to_move_error(error: ProposeError) -> MoveError {
    match error {
        ProposeError::Refused(refusal) => refusal.into(),
        error => MoveError::Unavailable(error.to_string()),
    }
}

/// One move, or one step of it on the target, bound to the term in which it began.
pub(super) struct MoveTask {
    context: Arc<MoveContext>,
    term: u64,
    runtime: Handle,
    cancelled: watch::Receiver<()>,
    started_at: Instant,
}

impl MoveTask {
    /// Spawns `work` on the runtime, and returns a function that blocks until its result.
    fn start<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, MoveError>> + Send + 'static,
    ) -> Box<dyn FnOnce() -> Result<T, MoveError>> {
        let mut cancelled = self.cancelled.clone();
        let (responder, receiver) = oneshot::channel();
        self.runtime.spawn(async move {
            tokio::select! {
                biased;
                _ = cancelled.changed() => {}
                result = work => drop(responder.send(result)),
            }
        });
        Box::new(|| receiver.blocking_recv().map_err(|_| stopped())?)
    }

    pub(super) fn link(&self, urls: &[String]) -> impl Link {
        TaskLink {
            task: self,
            client: Arc::new(Mutex::new(FleetConnection::new(
                self.context.node.fleet_tls.clone(),
                urls,
            ))),
        }
    }
}

struct TaskLink<'a> {
    task: &'a MoveTask,
    client: Arc<Mutex<FleetConnection>>,
}

impl Link for TaskLink<'_> {
    fn send(&self, request: TransferRequest) -> PendingResponse {
        let client = self.client.clone();
        self.task
            .start(async move { client.lock().await.call(&request).await })
    }
}

impl Leader for MoveTask {
    fn tenants(&self) -> &Tenants {
        &self.context.node.state.tenants
    }

    fn cluster_id(&self) -> u64 {
        self.context.node.identity.cluster
    }

    fn unix_now(&self) -> u64 {
        let clocks = self.context.node.cluster.net.clocks();
        clocks.median_unix_seconds()
    }

    fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn protections(&self) -> Protections {
        protections(&self.context.node, self.context.client_tls.as_deref())
    }

    fn departure(&self, tenant: &Tenant) -> Departure {
        departure(
            &self.context.node,
            self.context.client_tls.as_deref(),
            tenant,
        )
    }

    fn backup(&self, tenant: TenantId, move_id: u128) -> BackupState {
        match &self.context.uploader {
            None if self.context.node.lacks_backup_url() => BackupState::Pending,
            None => BackupState::Off,
            Some(uploader) if uploader.archived_move(tenant) >= Some(move_id) => BackupState::Done,
            Some(_) => BackupState::Pending,
        }
    }

    fn pause(&self, time: Duration) -> Result<(), MoveError> {
        std::thread::sleep(time);
        let may_continue =
            self.cancelled.has_changed().is_ok() && self.context.leading_term() == Some(self.term);
        may_continue.then_some(()).ok_or_else(stopped)
    }

    fn linearize(&self, uid: TenantUid) -> Result<(), MoveError> {
        let node = self.context.node.clone();
        self.start(async move {
            node.raft.linearizable().await.map_err(to_move_error)?;
            let id = node
                .state
                .tenants
                .registry()
                .with_uid(uid)
                .map(|(id, _)| id);
            match id.and_then(|id| node.state.tenants.get(id)) {
                Some(tenant) => {
                    check_quarantine(&tenant)?;
                    let applied = node.wait_until_applied(&tenant).await;
                    check_quarantine(&tenant).and(applied.map_err(to_move_error))
                }
                None => Ok(()),
            }
        })()
    }

    fn commit(&self, tenant: TenantId, command: Command) -> Result<(), MoveError> {
        let (node, term) = (self.context.node.clone(), self.term);
        self.start(async move {
            node.raft
                .propose_in_term(term, tenant, &command)
                .await
                .map(drop)
                .map_err(to_move_error)
        })()
    }

    fn verify(&self, tenant: TenantId) -> Result<(), MoveError> {
        let node = self.context.node.clone();
        self.start(async move {
            match node.verify_tenant(tenant).await {
                Ok(true) => Ok(()),
                Ok(false) => Err(MoveError::Refused(
                    "the tenant is damaged on a member: see `holdfastctl status`".to_owned(),
                )),
                Err(reason) => {
                    // Pause before the retry, because each attempt reads all of the tenant on the
                    // other members.
                    tokio::time::sleep(VERIFY_RETRY_PAUSE).await;
                    Err(MoveError::Unavailable(format!(
                        "the tenant has the alarm CORRUPT, and its copies cannot be compared: \
                         {reason}"
                    )))
                }
            }
        })()
    }

    fn acquire_copy_permit(&self) -> Result<Box<dyn Any>, MoveError> {
        let permit = self.context.copy_permits.clone().acquire_owned();
        Ok(Box::new(self.start(async move {
            permit.await.map_err(|_| stopped())
        })()?))
    }

    fn admit(
        &self,
        offer: &Offer,
        record: &TenantRecord,
        copy: Option<&Tenant>,
    ) -> Result<(), MoveError> {
        let MoveContext {
            node, client_tls, ..
        } = &*self.context;
        admission::check_room(node, offer, record, copy)
            .and_then(|()| admission::check_cas(node, client_tls.as_deref(), record))
            .map_err(MoveError::Refused)
    }

    fn make_room(&self, copy: &Tenant, bytes: u64) -> Result<(), MoveError> {
        let node = self.context.node.clone();
        if !node.store.has_room_for(copy) || node.store.is_exhausted() {
            return Err(MoveError::Refused(admission::DISK_SHORT.to_owned()));
        }
        if !node.has_memory_for(copy) {
            let reason = "the target's members have no memory for a tenant of this size";
            return Err(MoveError::Refused(reason.to_owned()));
        }
        self.start(async move {
            node.pace_write(bytes).await;
            Ok(())
        })()
    }

    fn notify(&self, tenant: &Tenant, event: Event<'_>) {
        let (cluster, name) = (&self.context.node.cluster, tenant.name());
        match event {
            Event::Aborted(reason) => tracing::warn!(tenant = %name, reason, "aborting a move"),
            Event::Left(urls) => {
                tracing::info!(tenant = %name, target = urls.join(","), "moved a tenant");
                cluster
                    .audit
                    .record_move(tenant, "has moved to another cluster");
            }
            Event::Receiving(source) => {
                let what = format!("is being copied from cluster {source:x}");
                cluster.audit.record_move(tenant, &what);
            }
            Event::Discarded => {
                let what = "has not arrived: its copy was discarded";
                cluster.audit.record_move(tenant, what);
            }
            Event::Arrived(source) => {
                tracing::info!(tenant = %name, source = format!("{source:x}"), "received a tenant");
                cluster
                    .audit
                    .record_move(tenant, &format!("has arrived from cluster {source:x}"));
            }
            Event::Restored(source, time_ms) => {
                let (source, time) = (format!("{source:x}"), time_text(time_ms));
                tracing::warn!(tenant = %name, source, time, "restored a tenant of a lost cluster");
                let what = format!("was restored from the backup of cluster {source} as of {time}");
                cluster.audit.record_move(tenant, &what);
            }
            Event::SecondCopy => {
                problems::record(&self.context.node, tenant, Some(MoveProblem::SecondCopy))
            }
        }
    }
}
