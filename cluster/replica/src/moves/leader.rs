//! The interfaces through which a move reaches its own cluster ([`Leader`]) and the other one
//! ([`Link`]). The server and the simulator implement them.

use crate::moves::error::MoveError;
use holdfast_auth::RevocationTarget;
use holdfast_proto::fleet::{BackupState, Offer, Protections, TransferRequest, TransferResponse};
use holdfast_state::{
    Command, MoveStep, RequestKind, Tenant, TenantChange, TenantRecord, TenantUid, Tenants,
};
use holdfast_storage::TenantId;
use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

/// A member in one term as the leader. Its methods may block. Each can fail with a [`MoveError`],
/// and does so when the term or the task has ended.
pub trait Leader {
    /// The applied state.
    fn tenants(&self) -> &Tenants;
    /// The id of the cluster, which a restore changes.
    fn cluster_id(&self) -> u64;
    /// Seconds since the epoch.
    fn unix_now(&self) -> u64;
    /// The time since any fixed moment, by a clock that cannot be set.
    fn elapsed(&self) -> Duration;
    /// The protections, such as encryption and audit, that this member's settings give to tenants.
    fn protections(&self) -> Protections;
    /// The protections and revocations that a tenant gets from this member, and should keep after a
    /// move.
    fn departure(&self, _tenant: &Tenant) -> Departure {
        Departure {
            protections: self.protections(),
            revocations: Vec::new(),
        }
    }
    /// Whether a restore of the newest backup has the tenant with this move or a later one.
    fn backup(&self, tenant: TenantId, move_id: u128) -> BackupState;
    /// Sleeps for `time`.
    fn pause(&self, time: Duration) -> Result<(), MoveError>;
    /// Waits until all that was committed is applied, also in the backlog of this tenant.
    fn linearize(&self, tenant: TenantUid) -> Result<(), MoveError>;
    /// Commits and applies a command.
    fn commit(&self, tenant: TenantId, command: Command) -> Result<(), MoveError>;
    /// Checks that all members have the same data of a tenant.
    fn verify(&self, tenant: TenantId) -> Result<(), MoveError>;
    /// Waits for a permit to copy a tenant's history, which limits concurrent copies. Dropping the
    /// result releases the permit.
    fn acquire_copy_permit(&self) -> Result<Box<dyn Any>, MoveError>;
    /// On the target: checks an offer against this member's settings and disks.
    fn admit(
        &self,
        offer: &Offer,
        record: &TenantRecord,
        copy: Option<&Tenant>,
    ) -> Result<(), MoveError>;
    /// On the target: waits until the store can take these bytes for a copy.
    fn make_room(&self, copy: &Tenant, bytes: u64) -> Result<(), MoveError>;
    /// Reports an event to the server log, the audit log or the health report.
    fn notify(&self, tenant: &Tenant, event: Event<'_>);
}

/// What a tenant gets from the settings and files of the member that it leaves.
pub struct Departure {
    /// What the target must give, too.
    pub protections: Protections,
    /// Entries of `--client-crl-file` that the tenant's own list lacks, and has room for.
    pub revocations: Vec<RevocationTarget>,
}

/// An event of a move, for [`Leader::notify`].
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// The source has given up, for this reason.
    Aborted(&'a str),
    /// The source has learned that the target at these URLs has opened.
    Left(&'a [String]),
    /// The target has created a copy for the data of the cluster with this id.
    Receiving(u64),
    /// The target has discarded a copy that it never opened.
    Discarded,
    /// The target has opened a copy that came from the cluster with this id.
    Arrived(u64),
    /// The target has opened a copy from a backup: the id of the lost cluster, and the time of the
    /// backup in milliseconds since the epoch.
    Restored(u64, u64),
    /// The target has learned that the source serves the tenant, too.
    SecondCopy,
}

/// Waits for a response.
pub type PendingResponse = Box<dyn FnOnce() -> Result<TransferResponse, MoveError>>;

/// The source's connection to the leader of the target.
pub trait Link {
    /// Sends a request. The source can work until it needs the response.
    fn send(&self, request: TransferRequest) -> PendingResponse;
}

pub(crate) fn find(tenants: &Tenants, uid: TenantUid) -> Option<(Arc<Tenant>, Arc<TenantRecord>)> {
    let (id, record) = tenants
        .registry()
        .with_uid(uid)
        .map(|(id, record)| (id, record.clone()))?;
    Some((tenants.get(id)?, record))
}

pub(crate) fn commit_step(
    leader: &dyn Leader,
    uid: TenantUid,
    id: u128,
    step: MoveStep,
) -> Result<(), MoveError> {
    leader.commit(
        TenantId::DEFAULT,
        Command::Tenant(TenantChange::Move { uid, id, step }),
    )
}

/// See [`TransferResponse::serves`].
pub(crate) fn serves(record: &TenantRecord) -> bool {
    !record.is_deleted() && record.serving_state().permits(RequestKind::Connect)
}
