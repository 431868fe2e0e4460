//! The state of a tenant that takes its keys from another etcd, with their revisions.
//!
//! An import has two phases. While the history is *copied*, the keys are in no state that the
//! source ever had, so clients cannot read them. While the source is *followed*, clients can watch,
//! and read with serializable consistency. Only the import writes in both phases, and leases do not
//! expire.
//!
//! A tenant that is the source of an import is *fenced* before the target opens. Its state then
//! stays as it is until the fence is lifted.

use crate::kv::bounds::row_bytes;
use crate::transfer::rollback::RollbackStep;
use holdfast_storage::lease::LeaseRecord;
use holdfast_storage::mvcc::RestoreError;
use holdfast_storage::{Revision, Row};

/// Maximum length of [`ImportStep::Begin::source`] in bytes.
pub const IMPORT_SOURCE_BYTES_MAX: usize = 256;
/// Maximum rows or leases of one step: some milliseconds of work.
pub const IMPORT_ITEMS_MAX: usize = 4_096;
/// Maximum logical size of the rows of an incomplete transaction, which are applied at once.
pub const HELD_BYTES_MAX: u64 = 256 << 20;

/// One step of an import. A client can repeat each of its steps except `Finish` without a further
/// effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportStep {
    /// Begin to copy into a tenant that was never written.
    Begin {
        /// Identifies the source, so that no other one is continued by mistake.
        source: String,
        /// The compacted revision of the source; 0 if it has none.
        source_compacted: i64,
    },
    /// Add rows. Those that the tenant has already are skipped.
    Rows {
        /// The source has no rows between this position and the first of `rows`.
        after: Revision,
        /// In the order of their revisions.
        rows: Vec<Row>,
        /// The revision that is complete with them. With 0 they are a part of one transaction, and
        /// are held until it is complete.
        through: i64,
        /// Maximum rows that may be held: the proposer's limit of deleted keys.
        held_max: u64,
    },
    /// The history is complete: let clients read.
    Follow {
        /// Compact here, unless that was done already; 0 for no compaction.
        compacted: i64,
    },
    /// Create the leases that do not exist yet, without owners.
    Leases(Vec<(i64, LeaseRecord)>),
    /// Let clients write, and leases expire.
    Finish {
        /// Maximum keys of a lease: the proposer's limit of deleted keys.
        lease_keys_max: u64,
    },
    /// Like `AdoptAll`, but takes only users, roles and leases. Only entries of level 1 have it.
    Adopt,
    /// Ends the import of a move, with the held rows of [`crate::Export::final_steps`].
    AdoptAll,
    /// Raises the revision and compacts there, as the effect of [`crate::MoveStep::ForceOpen`]. It
    /// has the time for [`crate::raised_revision`], except at format level 2.
    RaiseRevision(Option<u64>),
    /// On the source: set or lift the fence.
    Fence {
        /// Identifies the target. A fence for another target is neither replaced nor lifted.
        target: String,
        /// Whether the fence is lifted.
        lifts: bool,
    },
    /// Replace the contents of a tenant that is in use.
    Rollback(RollbackStep),
}

impl ImportStep {
    /// Whether it has a row that uses the quota of its writer.
    pub fn has_writers(&self) -> bool {
        let rows = match self {
            ImportStep::Rows { rows, .. } => rows,
            ImportStep::Rollback(RollbackStep::Stage(part)) => &part.rows,
            _ => return false,
        };
        rows.iter().any(|row| row.writer != 0)
    }
}

/// Why a step of an import is refused, or a request during one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    /// A client reads while the history is copied.
    #[error("etcdserver: the keys are being imported, and cannot be read yet")]
    Copying,
    /// A client writes during the import, uses a lease, or saves a snapshot.
    #[error("etcdserver: the keys are being imported, and can only be read until that is finished")]
    Importing,
    /// A client wants a linearizable read while the source may have later writes.
    #[error(
        "etcdserver: the keys are being imported, and only serializable reads are served until that is finished"
    )]
    Following,
    /// A client uses a tenant between the commit and the end of a rollback.
    #[error("etcdserver: the tenant is being rolled back, and serves again when that is complete")]
    RollingBack,
    /// A client uses a tenant between its reset and the commit of a rollback.
    #[error(
        "etcdserver: the tenant's data was damaged, and it serves again after `holdfastctl restore tenant`"
    )]
    AwaitingRollback,
    /// A client uses a fenced tenant.
    #[error("etcdserver: the tenant is fenced, because its keys move to another tenant or cluster")]
    Fenced,
    /// The fence is for another target.
    #[error("etcdserver: import: the tenant is fenced for another target")]
    OtherTarget,
    /// Parts of a rollback are missing.
    #[error(
        "etcdserver: rollback: its parts are missing, because it timed out or another one has begun"
    )]
    NotStaged,
    /// The staged users, roles and issuers are invalid, for this reason.
    #[error("etcdserver: rollback: the backup's users and roles are invalid: {0}")]
    InvalidAccess(String),
    /// The auth revision is not that of the commit.
    #[error("etcdserver: rollback: users or roles have changed since it began; run it again")]
    AccessChanged,
    /// The tenant has data of its own.
    #[error("etcdserver: import: the tenant must be new, but it has leases or was written")]
    NotNew,
    /// Another import is in progress.
    #[error("etcdserver: import: the tenant is importing from another source")]
    OtherSource,
    /// No import is in progress.
    #[error("etcdserver: import: no import is in progress")]
    NotImporting,
    /// Rows before those of the step are missing, or the rest of a transaction.
    #[error("etcdserver: import: rows after revision {0} are missing")]
    Incomplete(i64),
    /// The rows are not a valid history.
    #[error("etcdserver: import: {0}")]
    Rows(#[from] RestoreError),
    /// A transaction is too large.
    #[error(
        "etcdserver: import: the transaction of revision {0} changes more keys than --max-deleted-keys, or more than {HELD_BYTES_MAX} bytes"
    )]
    TransactionTooLarge(i64),
    /// A key has a lease that was not imported.
    #[error("etcdserver: import: a key has the lease {0:x}, which was not imported")]
    LeaseMissing(i64),
}

/// Who sends the steps of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportSource {
    /// The tenant's root, with this name for the source.
    Named(String),
    /// The leader of another cluster.
    Move,
    /// There are no steps: the tenant was reset, and only a rollback fills it.
    Reset,
}

impl ImportSource {
    /// [`ImportSource::Move`] is stored as this name, which no client can choose.
    const MOVE: &str = "a move";

    pub(crate) fn decode(text: &str) -> ImportSource {
        match text {
            Self::MOVE => ImportSource::Move,
            name => ImportSource::Named(name.to_owned()),
        }
    }

    /// Its form in records and responses.
    pub fn encode(&self) -> String {
        match self {
            ImportSource::Named(name) => name.clone(),
            ImportSource::Move => Self::MOVE.to_owned(),
            ImportSource::Reset => "a rollback after a reset".to_owned(),
        }
    }
}

/// How far an import is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportProgress {
    /// See [`ImportStep::Begin`].
    pub source: ImportSource,
    /// See [`ImportStep::Begin`].
    pub source_compacted: i64,
    /// Whether [`ImportStep::Follow`] was applied.
    pub is_following: bool,
}

/// The first rows of a transaction that does not fit into one command. They wait in the store.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeldRows {
    /// Their logical size.
    pub bytes: u64,
    pub(crate) rows: u64,
    /// The number of rows that are not deletions.
    pub(crate) puts: u64,
    /// The total length of their keys.
    pub(crate) put_key_bytes: u64,
    /// The number of state records that have them.
    pub(crate) records: u32,
    pub(crate) last: Option<Revision>,
}

impl HeldRows {
    /// The totals after one more record with `rows` is held.
    pub(crate) fn with(self, rows: &[Row]) -> HeldRows {
        let puts = || rows.iter().filter(|row| !row.tombstone);
        HeldRows {
            bytes: self.bytes + rows.iter().map(row_bytes).sum::<u64>(),
            rows: self.rows + rows.len() as u64,
            puts: self.puts + puts().count() as u64,
            put_key_bytes: self.put_key_bytes + puts().map(|row| row.key.len() as u64).sum::<u64>(),
            records: self.records + 1,
            last: rows.last().map(|row| row.revision).or(self.last),
        }
    }
}
