//! Replaces all keys and leases of a tenant, by redo logging.
//!
//! The tenant's root *stages* the new contents in parts, while the tenant serves as usual. The
//! *commit* closes the tenant like an import that copies. The leader then deletes the old contents
//! and writes the parts, in short commands, and needs no client for that. So clients see the old or
//! the new contents, and other tenants never wait for long.
//!
//! Users, roles and issuers can be staged after the keys. The commit itself then replaces them, so
//! the old keys are never served to the new users, nor the new keys to the old ones.

use bytes::Bytes;
use holdfast_storage::lease::LeaseRecord;
use holdfast_storage::{Row, TenantId};

/// Staged parts are stored as rows under the tenant's id with this bit set, which no real tenant
/// has. As state records, they would all be loaded into memory at startup.
pub(crate) const STAGING_BIT: u32 = TenantId::STAGING_BIT;

/// Maximum parts of a rollback, because a single command discards them all. That is 32 GiB in the
/// parts that `holdfastctl` sends.
pub(crate) const PARTS_MAX: u64 = 65_536;

/// The number under which the store has the staged parts of a tenant.
pub fn staging_id(tenant: TenantId) -> TenantId {
    TenantId(tenant.0 | STAGING_BIT)
}

/// One step of a rollback. Each can be repeated without a further effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RollbackStep {
    /// Stage a part. The first one discards what another rollback has staged.
    Stage(RollbackPart),
    /// Decide the rollback.
    Commit {
        /// See [`RollbackPart::id`].
        id: u64,
        /// The number of its parts.
        parts: u64,
        /// The tenant's share of leases at the proposer.
        leases_max: u64,
    },
    /// Stage a piece of an encoded [`holdfast_auth::AuthState`], after all keys.
    StageAccess {
        /// See [`RollbackPart::id`].
        id: u64,
        /// See [`RollbackPart::number`].
        number: u64,
        /// See [`RollbackPart::bytes_max`].
        bytes_max: u64,
        /// The next bytes.
        piece: Bytes,
    },
    /// Decide the rollback, and replace users, roles and issuers by the staged ones.
    CommitWithAccess {
        /// See [`RollbackPart::id`].
        id: u64,
        /// The number of its parts.
        parts: u64,
        /// The tenant's share of leases at the proposer.
        leases_max: u64,
        /// The [`Rollback::end`] of the parts that the proposer has checked and audited.
        end: u64,
        /// The only auth revision to which it applies. The writers of the keys depend on it.
        auth_revision: u64,
    },
    /// Do the next piece of a committed rollback, if the tenant is at this revision.
    Continue(i64),
    /// Discard the rollback with this id, unless it is committed.
    Discard(u64),
}

/// Some of the new contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RollbackPart {
    /// A random number for all steps of one rollback.
    pub id: u64,
    /// Counts from 0.
    pub number: u64,
    /// The leases that these keys are the first to use.
    pub leases: Vec<(i64, LeaseRecord)>,
    /// Only key, value, lease and writer are used. Each gets a revision of its own.
    pub rows: Vec<Row>,
    /// The tenant's quota at the proposer.
    pub bytes_max: u64,
    /// Maximum keys of a lease: the proposer's limit of deleted keys. Further keys are written
    /// without a lease.
    pub lease_keys_max: u64,
}

/// How far a rollback is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RollbackPhase {
    /// There was none, or it was discarded.
    #[default]
    None,
    /// Parts arrive.
    Staging,
    /// It is committed, and the old contents are deleted.
    Deleting,
    /// The parts are written.
    Writing,
    /// It is complete.
    Done,
}

/// The replicated state of a tenant's latest rollback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rollback {
    /// See [`RollbackPart::id`].
    pub id: u64,
    /// How far it is.
    pub phase: RollbackPhase,
    /// The parts in the store have the revisions `first..end`. These only rise, because the store
    /// caches rows by revision.
    pub(crate) first: u64,
    /// Rises with each staged part, so it identifies what is staged.
    pub end: u64,
    /// The sums of all parts.
    pub(crate) bytes: u64,
    pub(crate) keys: u64,
    pub(crate) leases: u64,
}

impl Rollback {
    /// Whether it is committed, and not complete.
    pub fn is_running(&self) -> bool {
        matches!(self.phase, RollbackPhase::Deleting | RollbackPhase::Writing)
    }
}
