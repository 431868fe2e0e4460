//! Runs the synchronous code of a move on this member. That code has a thread of its own, and waits
//! here for what the runtime of `hf-move` does for it.

use super::client::Client;
use super::protections::protections;
use super::{admission, problems};
use crate::security::tls::ListenerTls;

use holdfast_continuous_backup::Uploader;
use holdfast_login::unix_now;
use holdfast_moves::{
    Event, Leader, Link, MoveError, MoveProblem, PendingResponse, check_quarantine,
};
use holdfast_node::Node;
use holdfast_node::raft::propose::ProposeError;
use holdfast_proto::fleet::{BackupState, Offer, Protections, TransferRequest};
use holdfast_state::{Command, Tenant, TenantRecord, TenantUid, Tenants};
use holdfast_storage::TenantId;
use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, oneshot, watch};

const VERIFY_RETRY_PAUSE: Duration = Duration::from_secs(10);

/// What all moves of a member share.
pub(super) struct Shared {
    pub(super) node: Arc<Node>,
    /// Knows the CAs of this cluster's clients.
    pub(super) client_tls: Option<Arc<ListenerTls>>,
    pub(super) uploader: Option<Arc<Uploader>>,
    pub(super) copies: Arc<Semaphore>,
}

impl Shared {
    /// The term in which this member leads and serves.
    pub(super) fn leading_term(&self) -> Option<u64> {
        let term = self.node.raft.status.term();
        (self.node.raft.status.leads() && self.node.lifecycle.is_ready()).then_some(term)
    }

    /// Runs `work` on another thread. When the future is dropped, all that `work` waits for fails.
    pub(super) async fn run<T: Send + 'static>(
        self: Arc<Self>,
        term: u64,
        work: impl FnOnce(&Task) -> T + Send + 'static,
    ) -> Result<T, MoveError> {
        let (_running, cancelled) = watch::channel(());
        let task = Task {
            shared: self,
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

fn failed(error: ProposeError) -> MoveError {
    match error {
        ProposeError::Refused(refusal) => refusal.into(),
        error => MoveError::Unavailable(error.to_string()),
    }
}

/// One piece of work in one term.
pub(super) struct Task {
    shared: Arc<Shared>,
    term: u64,
    runtime: Handle,
    cancelled: watch::Receiver<()>,
    started_at: Instant,
}

impl Task {
    /// Starts `work`, and returns what waits for it.
    fn start<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, MoveError>> + Send + 'static,
    ) -> Box<dyn FnOnce() -> Result<T, MoveError>> {
        let mut cancelled = self.cancelled.clone();
        let (sender, receiver) = oneshot::channel();
        self.runtime.spawn(async move {
            tokio::select! {
                biased;
                _ = cancelled.changed() => {}
                result = work => drop(sender.send(result)),
            }
        });
        Box::new(|| receiver.blocking_recv().map_err(|_| stopped())?)
    }

    pub(super) fn link(&self, urls: &[String]) -> impl Link {
        TaskLink {
            task: self,
            client: Arc::new(Mutex::new(Client::new(&self.shared.node, urls))),
        }
    }
}

struct TaskLink<'a> {
    task: &'a Task,
    client: Arc<Mutex<Client>>,
}

impl Link for TaskLink<'_> {
    fn send(&self, request: TransferRequest) -> PendingResponse {
        let client = self.client.clone();
        self.task
            .start(async move { client.lock().await.call(&request).await })
    }
}

impl Leader for Task {
    fn tenants(&self) -> &Tenants {
        &self.shared.node.state.tenants
    }

    fn cluster_id(&self) -> u64 {
        self.shared.node.identity.cluster
    }

    fn unix_now(&self) -> u64 {
        unix_now()
    }

    fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn protections(&self) -> Protections {
        protections(&self.shared.node, self.shared.client_tls.as_deref())
    }

    fn backup(&self, tenant: TenantId, move_id: u128) -> BackupState {
        match &self.shared.uploader {
            None => BackupState::Off,
            Some(uploader) if uploader.archived_move(tenant) >= Some(move_id) => BackupState::Done,
            Some(_) => BackupState::Pending,
        }
    }

    fn pause(&self, time: Duration) -> Result<(), MoveError> {
        std::thread::sleep(time);
        let runs =
            self.cancelled.has_changed().is_ok() && self.shared.leading_term() == Some(self.term);
        runs.then_some(()).ok_or_else(stopped)
    }

    fn linearize(&self, uid: TenantUid) -> Result<(), MoveError> {
        let node = self.shared.node.clone();
        self.start(async move {
            node.raft.linearizable().await.map_err(failed)?;
            let id = node
                .state
                .tenants
                .registry()
                .with_uid(uid)
                .map(|(id, _)| id);
            match id.and_then(|id| node.state.tenants.get(id)) {
                Some(tenant) => {
                    check_quarantine(&tenant)?;
                    let applied = node.until_applied(&tenant).await;
                    check_quarantine(&tenant).and(applied.map_err(failed))
                }
                None => Ok(()),
            }
        })()
    }

    fn commit(&self, tenant: TenantId, command: Command) -> Result<(), MoveError> {
        let (node, term) = (self.shared.node.clone(), self.term);
        self.start(async move {
            node.raft
                .propose_in_term(term, tenant, &command)
                .await
                .map(drop)
                .map_err(failed)
        })()
    }

    fn verify(&self, tenant: TenantId) -> Result<(), MoveError> {
        let node = self.shared.node.clone();
        self.start(async move {
            match node.verify_tenant(tenant).await {
                Ok(true) => Ok(()),
                Ok(false) => Err(MoveError::Refused(
                    "the tenant is damaged on a member: see `holdfastctl status`".to_owned(),
                )),
                Err(reason) => {
                    // Each attempt reads all of the tenant on the other members.
                    tokio::time::sleep(VERIFY_RETRY_PAUSE).await;
                    Err(MoveError::Unavailable(format!(
                        "the tenant has the alarm CORRUPT, and its copies cannot be compared: \
                         {reason}"
                    )))
                }
            }
        })()
    }

    fn turn_to_copy(&self) -> Result<Box<dyn Any>, MoveError> {
        let turn = self.shared.copies.clone().acquire_owned();
        Ok(Box::new(self
            .start(async move { turn.await.map_err(|_| stopped()) })(
        )?))
    }

    fn admit(
        &self,
        offer: &Offer,
        record: &TenantRecord,
        copy: Option<&Tenant>,
    ) -> Result<(), MoveError> {
        let Shared {
            node, client_tls, ..
        } = &*self.shared;
        admission::check_room(node, offer, record, copy)
            .and_then(|()| admission::check_cas(node, client_tls.as_deref(), record))
            .map_err(MoveError::Refused)
    }

    fn make_room(&self, copy: &Tenant, bytes: u64) -> Result<(), MoveError> {
        let node = self.shared.node.clone();
        if !node.store.has_room_for(copy) || node.store.takes_no_more() {
            return Err(MoveError::Refused(admission::DISK_SHORT.to_owned()));
        }
        self.start(async move {
            node.pace_write(bytes).await;
            Ok(())
        })()
    }

    fn notify(&self, tenant: &Tenant, event: Event<'_>) {
        let (cluster, name) = (&self.shared.node.cluster, tenant.name());
        match event {
            Event::Aborted(reason) => tracing::warn!(tenant = %name, reason, "aborting a move"),
            Event::Left(urls) => {
                tracing::info!(tenant = %name, target = urls.join(","), "moved a tenant");
                cluster.audit.moved(tenant, "has moved to another cluster");
            }
            Event::Arrived(source) => {
                tracing::info!(tenant = %name, source = format!("{source:x}"), "received a tenant");
                cluster
                    .audit
                    .moved(tenant, &format!("has arrived from cluster {source:x}"));
            }
            Event::SecondCopy => {
                problems::note(&self.shared.node, tenant, Some(MoveProblem::SecondCopy))
            }
        }
    }
}
