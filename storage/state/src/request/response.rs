//! The responses to requests, in domain terms.

use crate::kv::bounds::row_bytes;
use crate::kv::row_pins::RowPin;
use crate::membership::Membership;
use crate::tenant_registry::{TenantError, TenantRecord};
use crate::transfer::import::ImportError;
use holdfast_auth::{AuthError, Denied};
use holdfast_storage::backend::ReadError;
use holdfast_storage::{Revision, Row, TenantId};
use std::hash::Hash;
use std::sync::Arc;

/// The response to a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResponse {
    /// The store's revision when the range was read.
    pub revision: i64,
    /// The key-values. Without their values and leases if only keys were requested.
    pub rows: Vec<Row>,
    /// Whether the limit cut some off.
    pub more: bool,
    /// Keys in the interval, whatever the limit and the filters.
    pub count: u64,
}

/// The response to a put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutResponse {
    /// The revision that wrote it.
    pub revision: i64,
    /// The previous row, if requested.
    pub previous: Option<Row>,
}

/// The response to a delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteResponse {
    /// The store's revision after it.
    pub revision: i64,
    /// How many keys were deleted.
    pub deleted: u64,
    /// The deleted rows in key order, if requested.
    pub previous: Vec<Row>,
}

/// The response to a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnResponse {
    /// The store's revision after it.
    pub revision: i64,
    /// Whether the success arm ran.
    pub succeeded: bool,
    /// One response for each step of that arm.
    pub steps: Vec<StepResponse>,
}

/// The response to a step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepResponse {
    /// To a range.
    Range(RangeResponse),
    /// To a put.
    Put(PutResponse),
    /// To a delete.
    Delete(DeleteResponse),
    /// To a nested transaction.
    Txn(TxnResponse),
}

/// The problem that an alarm reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AlarmKind {
    /// The quota is used up.
    NoSpace,
    /// The members have different data.
    Corrupt,
}

/// Maximum alarms of one tenant: two for each of many members. Clients choose the member id, so
/// there is no other limit.
pub const ALARMS_MAX: usize = 1_024;

/// An alarm that is raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Alarm {
    /// The member that raised it.
    pub member: u64,
    /// The reported problem.
    pub kind: AlarmKind,
}

/// The response of an applied command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandResponse {
    /// To a put.
    Put(PutResponse),
    /// To a delete.
    Delete(DeleteResponse),
    /// To a transaction.
    Txn(TxnResponse),
    /// To one of these three, if some of its rows are still to be read.
    Deferred(Box<DeferredResponse>),
    /// To a compaction: the store's revision.
    Compacted {
        /// The store's current revision.
        revision: i64,
    },
    /// To a lease grant.
    LeaseGranted {
        /// The lease's id.
        id: i64,
        /// The granted TTL in seconds.
        ttl: i64,
        /// The store's current revision.
        revision: i64,
    },
    /// To a lease revoke.
    LeaseRevoked {
        /// The store's revision after its keys were deleted.
        revision: i64,
    },
    /// To a lease checkpoint, and to a change of users, roles, token keys or alarms.
    Done {
        /// Alarms that were raised or cleared.
        alarms: Vec<Alarm>,
        /// The tenant's current revision; 0 for token keys and verifications, which belong to none.
        revision: i64,
    },
    /// To a change of the membership: the membership after it.
    Members(Arc<Membership>),
    /// To a change of a tenant: its record after it, or before its data was removed.
    Tenant(TenantId, Arc<TenantRecord>),
}

impl CommandResponse {
    /// The response itself or, for a deferred one, the part that was already read.
    pub fn so_far(&self) -> &CommandResponse {
        match self {
            CommandResponse::Deferred(deferred) => &deferred.response,
            response => response,
        }
    }

    /// The rows that it returns.
    pub fn size(&self) -> ResponseSize {
        let mut size = ResponseSize::default();
        match self {
            CommandResponse::Put(put) => size.add(put.previous.as_slice()),
            CommandResponse::Delete(delete) => size.add(&delete.previous),
            CommandResponse::Txn(txn) => size.add_steps(&txn.steps),
            CommandResponse::Deferred(deferred) => {
                size = deferred.response.size();
                size.missing_rows = deferred.missing_rows();
                size.bytes += size.missing_rows * size_of::<Revision>() as u64;
            }
            _ => {}
        }
        size
    }
}

/// The number and the memory of the rows in a response.
#[derive(Clone, Copy, Debug, Default)]
pub struct ResponseSize {
    /// The number of rows that the response has.
    pub rows: u64,
    /// The number of rows that are still to be read.
    pub missing_rows: u64,
    /// The memory of the rows that it has, and of the revisions of the others.
    pub bytes: u64,
}

impl ResponseSize {
    fn add(&mut self, rows: &[Row]) {
        self.rows += rows.len() as u64;
        self.bytes += rows.iter().map(row_bytes).sum::<u64>();
    }

    fn add_steps(&mut self, steps: &[StepResponse]) {
        for step in steps {
            match step {
                StepResponse::Put(put) => self.add(put.previous.as_slice()),
                StepResponse::Delete(delete) => self.add(&delete.previous),
                StepResponse::Range(range) => self.add(&range.rows),
                StepResponse::Txn(txn) => self.add_steps(&txn.steps),
            }
        }
    }
}

/// Why a request was refused. The texts are etcd's; its clients match them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// No key was given.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// `keep_value` or `keep_lease` on a missing key, or an empty step.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// A value was given with `keep_value`.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// A lease was given with `keep_lease`.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// A transaction is longer than `max-txn-ops`.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// The request, or a value in it, exceeds a limit of the tenant.
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    /// The tenant exceeds its requests per second.
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    /// The reads and compares of a transaction that also writes are too expensive: all members must
    /// do them, and cannot cancel them.
    #[error(
        "etcdserver: a transaction that writes may read {limit} keys, and this one would read about {found}"
    )]
    TooManyReads {
        /// The limit.
        limit: u64,
        /// The approximate number of keys that it would read.
        found: u64,
    },
    /// A transaction compares or keeps values of too many bytes. Reading them takes as long as
    /// returning them.
    #[error("etcdserver: the values that the transaction compares or keeps exceed {limit} bytes")]
    ValuesTooLarge {
        /// The limit.
        limit: u64,
    },
    /// A request would delete too many keys, all of which are in memory at once.
    #[error(
        "etcdserver: one request may delete {limit} keys, and this one would delete {found}: split the range, or raise the limit"
    )]
    TooManyDeletes {
        /// The limit.
        limit: u64,
        /// What it would delete.
        found: u64,
    },
    /// The key exceeds the tenant's limit.
    #[error("etcdserver: the key is longer than {limit} bytes")]
    KeyTooLong {
        /// The limit.
        limit: usize,
    },
    /// A lease would have more keys than one request may delete.
    #[error(
        "etcdserver: a lease may have at most {limit} keys, since its expiry deletes them all at once"
    )]
    TooManyLeaseKeys {
        /// The limit.
        limit: u64,
    },
    /// The response would exceed its size limit.
    #[error(
        "etcdserver: the response exceeds {limit} bytes: read fewer keys at a time. For a request that only reads, the administrator can instead raise --memory-budget-bytes to three times the size of the response"
    )]
    ResponseTooLarge {
        /// The limit in bytes.
        limit: u64,
        /// The size of the whole response, if the rows that were not read are like the others.
        expected: u64,
    },
    /// The command was executed, but its response would exceed the size limit.
    #[error("etcdserver: the request was executed, but its response exceeds {limit} bytes")]
    ResponseOmitted {
        /// The limit in bytes.
        limit: u64,
    },
    /// The command was executed, but rows of its response were gone, or there was no memory for
    /// them.
    #[error("etcdserver: the request was executed, but the keys of its response could not be read")]
    ResponseLost,
    /// A transaction changes a key twice.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// An unknown sort order or target.
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    /// An enum value or a oneof that the API does not define.
    #[error("etcdserver: invalid request: {0}")]
    Malformed(&'static str),
    /// The revision was compacted.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The revision does not exist yet.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// The quota is used up.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// Members disagree on the data.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    /// No such lease.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// The id is already in use.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The TTL exceeds the maximum.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// The tenant has the maximum number of leases.
    #[error("etcdserver: too many requests")]
    TooManyLeases,
    /// A user or a tenant holds its share of the cluster's leases.
    #[error("etcdserver: too many requests: {holder} holds {held} of {limit} leases")]
    LeaseShareUsed {
        /// `user` or `tenant`, and the name.
        holder: Box<str>,
        /// Its leases, with the grants in flight.
        held: u64,
        /// Its current share.
        limit: u64,
    },
    /// The tenant has the maximum number of raised alarms.
    #[error("etcdserver: too many requests")]
    TooManyAlarms,
    /// A member has this id already.
    #[error("etcdserver: member ID already exist")]
    MemberExists,
    /// Another member has one of the peer URLs.
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    /// No member has the id, or the member was removed.
    #[error("etcdserver: member not found")]
    MemberNotFound,
    /// No peer URLs were given, too many, or invalid ones.
    #[error("etcdserver: given member URLs are invalid")]
    MemberUrlsInvalid,
    /// The member to be promoted is a voter already.
    #[error("etcdserver: can only promote a learner member")]
    NotLearner,
    /// The learner to be promoted lacks too much of the log. Only the leader can check this;
    /// applying a command never fails with it.
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// The maximum number of learners is reached.
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    /// The last voter cannot be removed. With strict checks, neither can a voter without which no
    /// quorum has started.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// The command needs this format level, which the cluster has not reached.
    #[error(
        "etcdserver: this needs format level {0}: a platform administrator must upgrade all members, and run `holdfastctl upgrade finalize`"
    )]
    NotFinalized(u32),
    /// Too few of the members that a change needs are connected. Only the leader can check this;
    /// applying a command never fails with it.
    #[error("etcdserver: unhealthy cluster")]
    UnhealthyCluster,
    /// The maximum number of members, or of remembered member ids, is reached.
    #[error("etcdserver: too many requests")]
    TooManyMembers,
    /// The member runs on another data directory than the one that it first published.
    #[error("etcdserver: the member lost its data directory; remove it and add it again")]
    MemberInstance,
    /// A rule for tenants forbids it.
    #[error(transparent)]
    Tenant(#[from] TenantError),
    /// A step of an import is refused, or a request during one.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// The caller lacks the permission.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// A rule for users and roles forbids it.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// This member's copy of the tenant is damaged.
    #[error("etcdserver: this member's data is damaged: {0}")]
    Damaged(String),
    /// See [`crate::Quarantine`].
    #[error("etcdserver: the tenant is in quarantine on this member")]
    Quarantined,
    /// The store could not be read, for a cause outside the tenant's segments.
    #[error("etcdserver: storage: {0}")]
    Storage(String),
}

impl From<ReadError> for Refusal {
    fn from(error: ReadError) -> Refusal {
        match error {
            ReadError::Damaged(damage) => Refusal::Damaged(damage.to_string()),
            ReadError::Io { .. } => Refusal::Storage(error.to_string()),
        }
    }
}

impl AlarmKind {
    /// etcd's name of the alarm.
    pub fn name(self) -> &'static str {
        match self {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        }
    }
}

/// The rows of one step of a transaction that are still to be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeferredRows {
    /// The number of puts, deletes and ranges that ran before the step, at all levels.
    pub(crate) step: usize,
    pub(crate) revisions: Vec<Revision>,
}

/// A response that lacks rows: see [`crate::Tenants::complete`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeferredResponse {
    pub(crate) response: CommandResponse,
    /// In the order of the steps.
    pub(crate) rows: Vec<DeferredRows>,
    /// The size of the rows that the response has.
    pub(crate) bytes: u64,
    pub(crate) pin: Arc<RowPin>,
    /// [`crate::TenantIndex::replacements`] when the command was applied.
    pub(crate) replacements: u64,
}

impl DeferredResponse {
    /// The number of rows that are still to be read.
    pub fn missing_rows(&self) -> u64 {
        self.rows
            .iter()
            .map(|step| step.revisions.len() as u64)
            .sum()
    }
}
