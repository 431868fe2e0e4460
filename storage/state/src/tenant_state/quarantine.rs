//! Closes a tenant on one member while its copy there cannot be used (`docs/internals/damage.md`).
//!
//! Damage in one tenant's files must not stop the whole member. So the member puts only that tenant
//! in *quarantine*: it refuses the tenant's requests, and stores its commands without applying
//! them, until `machine/repair.rs` replaces the copy. It keeps voting, and serves all other
//! tenants.

use crate::records::{Records, record_key, with_prefix};
use crate::request::response::Refusal;
use crate::tenant_state::lag::CommandPosition;
use bytes::Bytes;
use holdfast_storage::{Change, REQUESTED_QUARANTINE, RecordKind, TenantId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Why a tenant is in quarantine. A later cause in this list replaces an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuarantineCause {
    /// A setting names the tenant, or did so at an earlier start.
    Requested,
    /// Some of its rows or records could not be read or written.
    Damaged,
    /// Its hash differs from that of a majority, or from another member's after a snapshot.
    Diverged,
    /// A snapshot has left it out, or its waiting commands were dropped.
    Incomplete,
}

impl QuarantineCause {
    /// Whether the copy would be wrong even if all of it could be read.
    pub fn needs_other_copy(self) -> bool {
        self >= Self::Diverged
    }

    /// A phrase for logs.
    pub fn describe(self) -> &'static str {
        match self {
            Self::Requested => "a setting has requested it",
            Self::Damaged => "its data could not be read or written",
            Self::Diverged => "its hash differs from that of other members",
            Self::Incomplete => "this member lacks rows or commands of it",
        }
    }

    fn record(self) -> &'static [u8] {
        match self {
            Self::Requested => REQUESTED_QUARANTINE,
            Self::Damaged => &[2],
            Self::Diverged => &[3],
            Self::Incomplete => &[],
        }
    }

    /// The cause in a tenant's records. An unknown one counts as the worst.
    pub(crate) fn stored(records: &Records, id: TenantId) -> Option<Self> {
        let (_, value) = with_prefix(records, &quarantine_key(id)).first()?;
        let mut others = [Self::Requested, Self::Damaged, Self::Diverged].into_iter();
        Some(
            others
                .find(|cause| cause.record() == value)
                .unwrap_or(Self::Incomplete),
        )
    }
}

/// Whether a member has a copy of a tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CopyState {
    /// The member serves its copy.
    #[default]
    Serving,
    /// The copy is intact with its waiting commands, but a setting holds it back, or did so.
    Held,
    /// The copy is damaged, wrong or incomplete.
    Unusable,
}

pub(crate) fn quarantine_key(id: TenantId) -> Bytes {
    record_key(RecordKind::Quarantine, id, &[])
}

/// What is known about a quarantine in progress.
#[derive(Clone, Debug)]
pub struct QuarantineReport {
    /// The worst cause so far.
    pub cause: QuarantineCause,
    /// What began it, without keys or names of users.
    pub reason: String,
    /// Whether a setting of this process has named the tenant, which must then not be repaired.
    pub is_held: bool,
    /// Whether a waiting command changes the users of `default`.
    has_waiting_auth_change: bool,
    /// The cause that was last written to the store.
    recorded: Option<QuarantineCause>,
}

/// The quarantines of all tenants of a member. No other lock is taken while this one is held.
pub(crate) type Quarantines = Arc<Mutex<BTreeMap<TenantId, QuarantineReport>>>;

/// The commands that wait in the store, each with the memory that it would take in a backlog.
#[derive(Default)]
struct WaitingCommands {
    sizes: BTreeMap<CommandPosition, usize>,
    bytes: usize,
}

/// Whether a tenant is closed on this member. Its state in memory is then outdated, and may have
/// half of a command. Its commands are stored as in a backlog, but not applied.
pub struct Quarantine {
    id: TenantId,
    /// Counts each begin and end, so it is odd during a quarantine. Changes under the lock of
    /// `all`.
    changes: AtomicU64,
    all: Quarantines,
    /// No other lock is taken while this one is held.
    waiting: Mutex<WaitingCommands>,
}

impl Quarantine {
    pub(crate) fn new(id: TenantId, all: Quarantines) -> Quarantine {
        Quarantine {
            id,
            changes: 0.into(),
            all,
            waiting: Mutex::default(),
        }
    }

    /// How often a quarantine has begun or ended, for [`Quarantine::check_since`].
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Whether the tenant is in quarantine.
    pub fn is_active(&self) -> bool {
        self.changes() % 2 == 1
    }

    /// Checks that the tenant is not in quarantine.
    ///
    /// # Errors
    /// [`Refusal::Quarantined`].
    pub fn check(&self) -> Result<(), Refusal> {
        self.check_since(self.changes())
    }

    /// Checks that the tenant was not in quarantine at any time since [`Quarantine::changes`]
    /// returned `changes`.
    ///
    /// # Errors
    /// [`Refusal::Quarantined`].
    pub fn check_since(&self, changes: u64) -> Result<(), Refusal> {
        match changes.is_multiple_of(2) && changes == self.changes() {
            true => Ok(()),
            false => Err(Refusal::Quarantined),
        }
    }

    /// `None` outside a quarantine.
    pub fn report(&self) -> Option<QuarantineReport> {
        self.all.lock().get(&self.id).cloned()
    }

    /// Whether this tenant is `default`, and its users may differ from those on other members. As
    /// long as they do not, they can authorize the platform's commands even during a quarantine.
    pub fn has_outdated_platform_users(&self) -> bool {
        let is_outdated =
            |it: QuarantineReport| it.has_waiting_auth_change || it.cause.needs_other_copy();
        self.id == TenantId::DEFAULT && self.is_active() && self.report().is_some_and(is_outdated)
    }

    /// Closes the tenant at once. Any thread may call this.
    pub fn begin(&self, cause: QuarantineCause, reason: &str) {
        self.begin_locked(&mut self.all.lock(), cause, reason);
    }

    /// Like [`Quarantine::begin`] for a new copy, to which an earlier cause does not apply.
    pub(crate) fn begin_anew(&self, cause: QuarantineCause, reason: &str) {
        self.clear_waiting();
        let mut all = self.all.lock();
        all.remove(&self.id);
        self.begin_locked(&mut all, cause, reason);
    }

    fn begin_locked(
        &self,
        all: &mut BTreeMap<TenantId, QuarantineReport>,
        cause: QuarantineCause,
        reason: &str,
    ) {
        let report = all.entry(self.id).or_insert_with(|| QuarantineReport {
            cause,
            reason: reason.to_owned(),
            is_held: false,
            has_waiting_auth_change: false,
            recorded: None,
        });
        report.cause = cause.max(report.cause);
        self.changes.fetch_or(1, Ordering::AcqRel);
    }

    /// Closes the tenant if a result is [`Refusal::Damaged`].
    pub(crate) fn begin_if_damaged<T>(&self, result: &Result<T, Refusal>) {
        if let Err(Refusal::Damaged(reason)) = result {
            self.begin(QuarantineCause::Damaged, reason);
        }
    }

    /// Begins a quarantine that a setting requests, and excludes it from repairs.
    pub(crate) fn hold(&self) {
        let cause = QuarantineCause::Requested;
        self.begin(cause, cause.describe());
        if let Some(report) = self.all.lock().get_mut(&self.id) {
            report.is_held = true;
        }
    }

    pub(crate) fn end(&self) {
        self.clear_waiting();
        let mut all = self.all.lock();
        if all.remove(&self.id).is_some() {
            self.changes.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// The size of the commands that wait in the store.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting.lock().bytes
    }

    pub(crate) fn first_waiting(&self) -> Option<CommandPosition> {
        self.waiting.lock().sizes.keys().next().copied()
    }

    /// Notes a command that waits in the store, unless it is known.
    pub(crate) fn add_waiting(
        &self,
        position: CommandPosition,
        bytes: usize,
        changes_platform_users: bool,
    ) {
        if let Some(report) = self.all.lock().get_mut(&self.id) {
            report.has_waiting_auth_change |= changes_platform_users;
        }
        let waiting = &mut *self.waiting.lock();
        if waiting.sizes.insert(position, bytes).is_none() {
            waiting.bytes += bytes;
        }
    }

    pub(crate) fn remove_waiting(&self, position: CommandPosition) {
        let waiting = &mut *self.waiting.lock();
        waiting.bytes -= waiting.sizes.remove(&position).unwrap_or(0);
    }

    /// The waiting commands, in the order of the log.
    pub(crate) fn waiting(&self) -> Vec<CommandPosition> {
        self.waiting.lock().sizes.keys().copied().collect()
    }

    pub(crate) fn clear_waiting(&self) {
        *self.waiting.lock() = WaitingCommands::default();
    }

    /// The state record, unless an earlier call has returned the same one.
    pub(crate) fn take_record(&self) -> Option<Change> {
        let mut all = self.all.lock();
        let report = all.get_mut(&self.id)?;
        (report.recorded.replace(report.cause) != Some(report.cause))
            .then(|| Change::PutMeta(quarantine_key(self.id), report.cause.record().into()))
    }
}
