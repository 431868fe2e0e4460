//! The replicated state machine: applies commands from the log to one virtual etcd per tenant.
//!
//! This crate must not know about wire types, the network, TLS or raft. Time is a parameter, and
//! the crate does no IO itself: rows go to the store that it is given. A command names its caller.
//! It is refused if the caller lacks the permission at the command's position in the log.
//!
//! Estimates of cost may differ between members. They decide only whether a command is admitted and
//! which thread applies it, never its result. An entry that cannot be decoded stops the member.
//!
//! Terms used throughout the crate:
//!
//! * A *row* is one version of a key, or its deletion. Rows are in the store; a tenant's *index* in
//!   memory maps keys to their revisions.
//!
//! * A *state record* is any other stored item, such as a lease, a user or a member.
//!
//! * A compaction makes old rows unreadable on all members at once. *Pruning* removes them later,
//!   on each member at its own pace.
//!
//! * The *platform* is what no tenant owns: the members, the registry of tenants, and the token
//!   keys. The users of the tenant `default` administer it.
//!
//! * A tenant's *backlog* has its committed commands that wait for another thread ([`Backlogs`]).
//!
//! * An *arm* is the success or the failure branch of a transaction, and a *step* is one of its
//!   operations.
//!
//! * The *hub* delivers the events of applied commands to watches. The *inbox* is its queue.

mod command;
mod group_state;
mod image;
mod kv;
mod leases;
mod machine;
mod membership;
mod records;
pub mod request;
mod serving;
mod tenant_registry;
mod tenant_state;
mod transfer;
pub mod watch;

pub use command::{
    Command, DecodeError, MAX_TXN_DEPTH, SUBJECT_BYTES_MAX, caller_bytes, caller_from_bytes,
};
pub use group_state::Tenants;
pub use group_state::hash::KvHash;
pub use group_state::journal::{Cut, Journal, RecordChanges, Step, TermStart, Trail};
pub use group_state::purged::PurgedData;
pub use group_state::verification::{TenantHashes, Verification};
pub use image::{
    Archived, CheckedRows, KeptRows, NewestRows, Origin, RowCheck, RowCounts, RowSource,
    RowVisitor, TenantImage, TenantLabel,
};
pub use kv::bounds::{APPLIED_ROWS_MAX, RESPONSE_BYTES_MAX, ROW_OVERHEAD_BYTES};
pub use kv::own_puts::TxnPuts;
pub use leases::owners::GrantReservation;
pub use leases::reservation::LeaseReservation;
pub use leases::rules::LeaseUse;
pub use leases::{LeaseLife, TenantLeases};
pub use machine::{
    Applied, ApplyError, Backlogs, Dispatched, DroppedIndexes, INLINE_COST_MAX, IncomingState,
    InstallFault, Machine, MachineOptions, Outcome, Repair, RepairError, RepairedState, WriteCost,
    applying_tenant, check_auth_counts, check_stored_level, reset_to_new_cluster,
};
pub use membership::token_key::{KID_BYTES_MAX, TokenKeyRecord};
pub use membership::{
    MEMBER_IDS_MAX, MEMBER_NAME_BYTES_MAX, MEMBER_URL_BYTES_MAX, MEMBER_URLS_MAX,
    MEMBER_VERSION_BYTES_MAX, MEMBERS_MAX, Member, MemberVersion, Membership, MembershipFault,
    level_record, stored_level,
};
pub use records::contents::{Content, CopyPath, CopyRule};
pub use records::error::RestoreError;
pub use records::renumbered_key;
pub use records::stored_tenant::{Outline, StoredTenant};
pub use records::tenant_records::{TenantRecords, stored_revision};
pub use records::timeline::Timeline;
pub use request::response::{
    ALARMS_MAX, Alarm, AlarmKind, CommandResponse, DeferredResponse, DeleteResponse, PutResponse,
    RangeResponse, Refusal, ResponseSize, StepResponse, TxnResponse,
};
pub use request::validate::{validate_put, validate_txn};
pub use serving::state::ServingState;
pub use serving::table::RequestKind;
pub use tenant_registry::{
    CLIENT_CA_BYTES_MAX, CLIENT_CAS_MAX, ClientCa, DEFAULT_LIMITS, DEFAULT_TENANT, InvalidOwner,
    KEPT_FOR_EVER, MOVE_TEXT_BYTES_MAX, MOVE_URLS_MAX, Move, MovePhase, MoveStep,
    OptionalCertificates, REGISTRY_ID, Registration, Registry, TENANT_NAME_BYTES_MAX, TENANTS_MAX,
    TenantChange, TenantError, TenantLimit, TenantLimits, TenantMode, TenantOwner, TenantRecord,
    TenantUid, TenantUpdate, registry_record_tenant,
};
pub use tenant_state::Tenant;
pub use tenant_state::admission::KeyReservation;
pub use tenant_state::alarms::Alarms;
pub use tenant_state::index::{IndexPin, TenantIndex};
pub use tenant_state::key_bytes::KeyBytesReservation;
pub use tenant_state::lag::CommandPosition;
pub use tenant_state::lag::Lag;
pub use tenant_state::quarantine::{CopyState, Quarantine, QuarantineCause, QuarantineReport};
pub use tenant_state::quota::{
    LEASE_QUOTA_BYTES, SpaceRefusal, SpaceReservation, put_quota_bytes, txn_quota_bytes,
};
pub use tenant_state::serving::Serving;
pub use tenant_state::space::RowBytes;
pub use tenant_state::watches::Watches;
pub use transfer::export::Export;
pub use transfer::import::{
    HELD_BYTES_MAX, HeldRows, IMPORT_ITEMS_MAX, IMPORT_SOURCE_BYTES_MAX, ImportError,
    ImportProgress, ImportSource, ImportStep,
};
pub use transfer::raised_revision::{REVISION_STEP, raised_revision};
pub use transfer::reset::ResetTenant;
pub use transfer::rollback::{Rollback, RollbackPart, RollbackPhase, RollbackStep, staging_id};
pub use transfer::steps::{RowHash, RowSteps, STEP_ROWS, final_steps};
pub use transfer::transfers::Transfers;
pub use transfer::validator::{InvalidContents, Validator};
