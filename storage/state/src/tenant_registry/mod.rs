//! The tenants of the group: names, limits and client CAs. Like the membership, this is replicated
//! state, changed only by commands in the log.

mod change;
mod limit;
mod move_state;
mod moves;
mod owner;
pub(crate) mod record;

pub use change::{TenantChange, TenantUpdate};

pub(crate) use limit::LimitsInUse;
pub use limit::{DEFAULT_LIMITS, TenantLimit, TenantLimits};
pub use move_state::{MOVE_TEXT_BYTES_MAX, MOVE_URLS_MAX, Move, MovePhase};
pub use moves::MoveStep;
pub use owner::{InvalidOwner, TenantOwner};
pub use record::registry_record_tenant;
pub(crate) use record::{LAST_TENANT, LIMITS, TENANT};

use bytes::Bytes;
use holdfast_auth::IssuingCa;
use holdfast_storage::{Change, TenantId};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

/// Maximum tenants of a group, deleted ones included until their data is removed.
pub const TENANTS_MAX: usize = 100_000;
/// Maximum length of a tenant's name in bytes: that of a DNS label.
pub const TENANT_NAME_BYTES_MAX: usize = 63;
/// Maximum client CAs of a tenant. Replacing one needs two for a while.
pub const CLIENT_CAS_MAX: usize = 4;
/// Maximum length of a client CA's certificate in bytes.
pub const CLIENT_CA_BYTES_MAX: usize = 8 << 10;
/// The [`TenantRecord::purged_at`] of data that stays until a further command: the end of 9999.
pub const KEPT_FOR_EVER: u64 = 253_402_300_799;
/// The number of recent changes that [`Registry::changed_since`] can report.
const RECENT_CHANGES: usize = 1_024;

/// Which requests of a tenant are served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TenantMode {
    /// All.
    #[default]
    Active,
    /// Those that change nothing. The time of leases continues, and they can be renewed.
    ReadOnly,
    /// None. The time of leases stops.
    Frozen,
}

/// The identity of a tenant: a random number that survives renames and restores. Names are labels,
/// and a [`TenantId`] is valid in one cluster only. That of `default` is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct TenantUid(pub u128);

impl TenantUid {
    /// The length of its text.
    pub const DIGITS: usize = 32;

    /// Reads it from a part of a host name or of an audience.
    pub fn parse_any_case(text: &str) -> Option<TenantUid> {
        let digits = Some(text).filter(|it| it.len() == Self::DIGITS && !it.starts_with('+'))?;
        u128::from_str_radix(digits, 16).ok().map(TenantUid)
    }

    /// Reads its canonical spelling: 32 lower-case hexadecimal digits.
    pub fn parse(text: &str) -> Option<TenantUid> {
        let uid = TenantUid(u128::from_str_radix(text, 16).ok()?);
        (uid.to_string() == text).then_some(uid)
    }
}

impl fmt::Display for TenantUid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A CA that signs client certificates of one tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCa {
    /// SHA-256 of its public key (SubjectPublicKeyInfo). No other tenant may have the same.
    pub key_sha256: [u8; 32],
    /// SHA-256 of its subject.
    pub subject_sha256: [u8; 32],
    /// The end of its validity, in seconds since the epoch.
    pub not_after: u64,
    /// Orders the CAs of all tenants by their registration; a renewal keeps it. The registry
    /// assigns it, so it is 0 in commands.
    pub sequence: u64,
    /// The certificate in DER. The members that propose it check that it is one.
    pub certificate: Bytes,
}

impl ClientCa {
    /// Whether both verify the same certificates: they have the same key and subject.
    pub fn is_same_issuer(&self, other: &ClientCa) -> bool {
        (self.key_sha256, self.subject_sha256) == (other.key_sha256, other.subject_sha256)
    }
}

/// Replaces all CAs that a tenant accepts. The proposing member has verified the *proofs*:
/// signatures which show that the caller has the CAs' private keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registration {
    /// The [`TenantRecord::generation`] that the proofs cover. With any other, the registration is
    /// refused, so that a proof is used only once.
    pub generation: u64,
    /// See [`TenantRecord::client_cas`].
    pub client_cas: Vec<ClientCa>,
    /// See [`TenantRecord::accepts_platform_ca`].
    pub accepts_platform_ca: bool,
}

/// Who has agreed that clients without a certificate may connect to a tenant's host name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OptionalCertificates {
    /// The platform, because such clients reach the members without credentials.
    pub by_platform: bool,
    /// The tenant, because its passwords and issuers become its only defence.
    pub by_tenant: bool,
}

impl OptionalCertificates {
    /// Whether both have agreed.
    pub fn is_on(self) -> bool {
        self.by_platform && self.by_tenant
    }
}

/// What the group knows of a tenant, beside its contents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenantRecord {
    /// Its identity.
    pub uid: TenantUid,
    /// Its name: a DNS label that no other tenant has.
    pub name: String,
    /// Which requests are served.
    pub mode: TenantMode,
    /// When it was created in this cluster, in seconds since the epoch. Like all times here, by the
    /// clock of the member that proposed the change.
    pub created_at: u64,
    /// When the data of a deleted tenant is removed, in seconds since the epoch. `None` if it is
    /// not deleted.
    pub purged_at: Option<u64>,
    /// Its own limits.
    pub limits: TenantLimits,
    /// The CAs whose client certificates belong to this tenant.
    pub client_cas: Vec<ClientCa>,
    /// Whether certificates of the listeners' CAs can name its users.
    pub accepts_platform_ca: bool,
    /// How often the two fields above were set. With 0, no client has ever had access.
    pub generation: u64,
    /// Whether its clients need a certificate.
    pub optional_certificates: OptionalCertificates,
    /// The address that MemberList gives its clients; empty for those of the members.
    pub client_url: String,
    /// Its current or latest move from or to this cluster.
    pub last_move: Option<Box<Move>>,
    /// For whom the platform has created it.
    pub owner: Option<Arc<TenantOwner>>,
}

impl TenantRecord {
    /// When the first of its CAs expires, in seconds since the epoch.
    pub fn first_ca_expiry(&self) -> Option<u64> {
        self.client_cas.iter().map(|ca| ca.not_after).min()
    }

    /// Whether the certificates of a CA still belong to it.
    pub fn accepts(&self, ca: IssuingCa) -> bool {
        match ca {
            IssuingCa::Platform => self.accepts_platform_ca,
            IssuingCa::Tenant(key) => self
                .client_cas
                .iter()
                .any(|ca| ca.key_sha256.starts_with(&key)),
        }
    }

    /// Whether it is deleted, and can still be restored.
    pub fn is_deleted(&self) -> bool {
        self.purged_at.is_some()
    }
}

/// All tenants, by number and by name. `default` always exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registry {
    records: BTreeMap<TenantId, Arc<TenantRecord>>,
    by_name: BTreeMap<String, TenantId>,
    by_uid: HashMap<TenantUid, TenantId>,
    /// By [`ClientCa::key_sha256`].
    by_ca: HashMap<[u8; 32], TenantId>,
    /// The highest number that a tenant ever had.
    last: TenantId,
    /// The highest [`ClientCa::sequence`] so far.
    last_sequence: u64,
    default_limits: TenantLimits,
    changes: u64,
    /// The tenants of the last changes, oldest first.
    recent: VecDeque<TenantId>,
}

impl Default for Registry {
    fn default() -> Registry {
        let mut registry = Registry {
            records: BTreeMap::new(),
            by_name: BTreeMap::new(),
            by_uid: HashMap::new(),
            by_ca: HashMap::new(),
            last: TenantId::DEFAULT,
            last_sequence: 0,
            default_limits: TenantLimits::new(),
            changes: 0,
            recent: VecDeque::new(),
        };
        registry.set(TenantId::DEFAULT, default_record());
        registry
    }
}

fn default_record() -> TenantRecord {
    TenantRecord {
        name: DEFAULT_TENANT.to_owned(),
        accepts_platform_ca: true,
        ..TenantRecord::default()
    }
}

impl Registry {
    /// The record of a tenant.
    pub fn get(&self, id: TenantId) -> Option<&Arc<TenantRecord>> {
        self.records.get(&id)
    }

    /// The tenant with this name.
    pub fn named(&self, name: &str) -> Option<(TenantId, &Arc<TenantRecord>)> {
        let id = *self.by_name.get(name)?;
        Some((id, self.records.get(&id)?))
    }

    /// The tenant with this UID.
    pub fn with_uid(&self, uid: TenantUid) -> Option<(TenantId, &Arc<TenantRecord>)> {
        let id = *self.by_uid.get(&uid)?;
        Some((id, self.records.get(&id)?))
    }

    /// The tenants whose names come after this one, in the order of their names.
    pub fn after(&self, name: &str) -> impl Iterator<Item = (TenantId, &Arc<TenantRecord>)> {
        use std::ops::Bound::{Excluded, Unbounded};
        let names = self.by_name.range::<str, _>((Excluded(name), Unbounded));
        names.filter_map(|(_, id)| Some((*id, self.records.get(id)?)))
    }

    /// All tenants, in the order of their numbers.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (TenantId, &Arc<TenantRecord>)> {
        self.records.iter().map(|(id, record)| (*id, record))
    }

    /// The limits of all tenants that have none of their own, except tenant `default`: the
    /// platform's administrators could lock themselves out.
    pub fn default_limits(&self) -> &TenantLimits {
        &self.default_limits
    }

    /// The limits that apply to a tenant. `quota_bytes` is this member's default.
    pub fn limits_of(
        &self,
        id: TenantId,
        record: &TenantRecord,
        quota_bytes: Option<u64>,
    ) -> TenantLimits {
        let quota = quota_bytes.map(|bytes| (TenantLimit::Bytes, bytes));
        let mut limits: TenantLimits = quota.into_iter().collect();
        if id != TenantId::DEFAULT {
            limits.extend(&self.default_limits);
        }
        limits.extend(&record.limits);
        limits
    }

    /// Whether a tenant with this number existed once.
    pub fn is_former(&self, id: TenantId) -> bool {
        id <= self.last && !self.records.contains_key(&id)
    }

    /// Whether any tenant was ever removed.
    pub fn has_former(&self) -> bool {
        (TenantId::DEFAULT.0..=self.last.0).any(|id| self.is_former(TenantId(id)))
    }

    /// The deleted tenants whose data may be removed at `now`, in seconds since the epoch.
    pub fn due_for_purge(&self, now: u64) -> Vec<TenantId> {
        let is_over = |record: &TenantRecord| record.purged_at.is_some_and(|at| at <= now);
        let all = self.records.iter().filter(|(_, record)| is_over(record));
        all.map(|(id, _)| *id).collect()
    }

    /// How often this registry has changed since this process started or received it.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// The tenants that have changed since [`Registry::changes`] was `changes`, perhaps more than
    /// once. `None` if that is too long ago: then any may have changed.
    pub fn changed_since(&self, changes: u64) -> Option<BTreeSet<TenantId>> {
        let count = usize::try_from(self.changes.checked_sub(changes)?).ok()?;
        let known = self.recent.len().checked_sub(count)?;
        Some(self.recent.iter().skip(known).copied().collect())
    }

    /// Replaces a tenant's record in the registry of a backup, for example by one with later CAs.
    pub fn replace_record(&mut self, id: TenantId, record: TenantRecord) {
        let sequences = record.client_cas.iter().map(|ca| ca.sequence);
        self.last_sequence = sequences.fold(self.last_sequence, u64::max);
        self.set(id, record);
    }

    /// Checks records from outside the cluster. Returns the reason if they contradict each other.
    pub(crate) fn contradiction(&self) -> Option<&'static str> {
        let numbers = TenantId::DEFAULT..=self.last;
        if !self.records.keys().all(|id| numbers.contains(id)) {
            return Some("a tenant has a number that was never assigned");
        }
        if self.by_uid.len() != self.records.len() {
            return Some("two tenants have the same UID");
        }
        let has_default = self.by_name.get(DEFAULT_TENANT) == Some(&TenantId::DEFAULT);
        (!has_default || self.by_name.len() != self.records.len())
            .then_some("two tenants have the same name, or `default` has another")
    }

    /// Reports a tenant as changed, for a change of its state that is not in its record.
    pub(crate) fn mark_changed(&mut self, id: TenantId) {
        if let Some(record) = self.records.get_mut(&id) {
            *record = Arc::new(TenantRecord::clone(record));
            self.count_change(id);
        }
    }

    fn count_change(&mut self, id: TenantId) {
        self.changes += 1;
        if self.recent.len() == RECENT_CHANGES {
            self.recent.pop_front();
        }
        self.recent.push_back(id);
    }

    /// Continues the count of [`Registry::changes`] of the registry that this one replaces.
    pub(crate) fn continue_change_count(&mut self, before: &Registry) {
        self.changes = before.changes + 1;
    }

    fn set(&mut self, id: TenantId, record: TenantRecord) {
        self.unlink(id);
        self.by_name.insert(record.name.clone(), id);
        self.by_uid.insert(record.uid, id);
        for ca in &record.client_cas {
            self.by_ca.insert(ca.key_sha256, id);
        }
        self.records.insert(id, Arc::new(record));
    }

    /// Removes a tenant's record, and its entries in the lookup tables.
    fn unlink(&mut self, id: TenantId) {
        let Some(before) = self.records.remove(&id) else {
            return;
        };
        self.by_name.remove(&before.name);
        self.by_uid.remove(&before.uid);
        for ca in &before.client_cas {
            self.by_ca.remove(&ca.key_sha256);
        }
    }
}

/// What follows from a change for the tenant's contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TenantEffect {
    /// Nothing.
    None,
    /// The tenant is new.
    Created,
    /// The tenant is a new copy for a move. The contents of an earlier copy must be removed.
    Receiving { replaced: Option<TenantId> },
    /// The tenant awaits a rollback, in place of one whose contents must be removed.
    Reset {
        replaced: TenantId,
        last_revision: u64,
        revocations: Arc<[holdfast_auth::Revocation]>,
    },
    /// It serves again although another cluster may have served it, so its revision must rise.
    ForcedOpen(Option<u64>),
    /// Its contents must be removed.
    Purged,
    /// The limits of other tenants may have changed.
    AllLimits,
}

/// A change that was applied.
pub(crate) struct AppliedChange {
    pub(crate) id: TenantId,
    pub(crate) record: Arc<TenantRecord>,
    pub(crate) effect: TenantEffect,
    /// For the store.
    pub(crate) changes: Vec<Change>,
}

/// Checks that a name can be a tenant's: a DNS label that begins with a letter, so that it can be a
/// part of a host name.
pub(crate) fn check_name(name: &str) -> Result<(), TenantError> {
    let is_label = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let is_valid = name.len() <= TENANT_NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && !name.ends_with('-')
        && name.bytes().all(is_label);
    if name == DEFAULT_LIMITS {
        Err(TenantError::Exists)
    } else if is_valid {
        Ok(())
    } else {
        Err(TenantError::InvalidName)
    }
}

/// Why a change of the tenants, or a request of one, is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TenantError {
    /// The name is not a valid DNS label.
    #[error(
        "etcdserver: a tenant's name must have 1 to {TENANT_NAME_BYTES_MAX} lower-case letters, digits and '-', begin with a letter, and not end with '-'"
    )]
    InvalidName,
    /// Another tenant has the name.
    #[error("etcdserver: tenant already exists")]
    Exists,
    /// A deleted tenant has the name until its data is removed.
    #[error(
        "etcdserver: a deleted tenant still has this name: restore it with `holdfastctl tenant undelete`, or remove its data with `holdfastctl tenant delete --grace 0s`"
    )]
    ExistsDeleted,
    /// No tenant has the name.
    #[error("etcdserver: tenant not found")]
    NotFound,
    /// The tenant has keys, and its deletion was not forced.
    #[error("etcdserver: the tenant has keys")]
    NotEmpty,
    /// The tenant is deleted, but not yet removed.
    #[error("etcdserver: the tenant is deleted")]
    Deleted,
    /// The tenant to be restored is not deleted.
    #[error("etcdserver: the tenant is not deleted")]
    NotDeleted,
    /// Tenant `default` cannot be renamed, suspended or deleted, has no CAs of its own, and no
    /// limit that could refuse all requests.
    #[error("etcdserver: this cannot be changed for tenant default")]
    Default,
    /// The maximum number of tenants is reached.
    #[error("etcdserver: too many tenants")]
    TooMany,
    /// There are too many CAs, or one is too long.
    #[error(
        "etcdserver: a tenant can have {CLIENT_CAS_MAX} client CAs of at most {CLIENT_CA_BYTES_MAX} bytes"
    )]
    TooManyClientCas,
    /// The key of a CA belongs to another tenant.
    #[error("etcdserver: another tenant has this client CA")]
    ClientCaInUse,
    /// Two CAs have the same key and subject.
    #[error("etcdserver: two client CAs have the same key and subject: give only the renewed one")]
    DuplicateClientCa,
    /// No certificate could name a user of the tenant.
    #[error("etcdserver: a tenant needs a client CA, or must accept the platform's CA")]
    NoClientCa,
    /// Another registration came first.
    #[error(
        "etcdserver: the tenant's client CAs or users have changed meanwhile: try again with its present challenge"
    )]
    StaleRegistration,
    /// The tenant has the maximum number of users.
    #[error("etcdserver: too many users")]
    TooManyUsers,
    /// The tenant has the maximum number of roles.
    #[error("etcdserver: too many roles")]
    TooManyRoles,
    /// The tenant is suspended, and its mode does not permit the request.
    #[error("etcdserver: the tenant is suspended")]
    Suspended,
    /// Another cluster serves the tenant, or may do so.
    #[error(
        "etcdserver: the tenant is not served here, because it moves or has moved between clusters"
    )]
    Away,
    /// The change must wait for the end of a move.
    #[error(
        "etcdserver: the tenant is being moved: wait for the end, or use `holdfastctl tenant move --abort`"
    )]
    Moving,
    /// The tenant has no move, or another one than the step is for.
    #[error("etcdserver: the tenant has no such move")]
    OtherMove,
    /// Another cluster serves the tenant, so this copy must not do so.
    #[error(
        "etcdserver: this copy is left from a move: move the tenant here, or if the target is lost, use `holdfastctl tenant move --abort --force` on the source"
    )]
    LeftByMove,
}

/// The name of the tenant that every cluster has.
pub const DEFAULT_TENANT: &str = "default";

/// Stands for the registry, as if it were a tenant without rows. No tenant has this number.
pub const REGISTRY_ID: TenantId = TenantId(0);

#[cfg(test)]
mod tests;
