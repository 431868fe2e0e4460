//! The replicated state machine: applies commands from the log to one virtual etcd per tenant.
//!
//! This crate must not know about wire types, the network, TLS or raft. Time is a parameter, and
//! the crate does no IO itself: rows go to the store that it is given. A command names its caller.
//! It is refused if the caller lacks the permission at the command's position in the log.
//!
//! Estimates of cost may differ between members. They decide only whether a command is admitted and
//! which thread applies it, never its result. An entry that cannot be decoded stops the member.

mod answer;
mod bounds;
mod command;
mod committed;
mod deferred;
mod execution;
mod export;
mod hash;
mod import;
mod import_phase;
mod index;
mod lag;
mod lease_expiry;
mod lease_reservation;
mod lease_rules;
mod lease_shares;
mod machine;
mod membership;
mod options;
mod own_puts;
mod purged;
mod read;
mod read_cost;
mod records;
mod registry;
pub mod request;
mod request_limits;
mod restore_error;
mod rollback;
mod row_pins;
mod space;
mod state;
mod stored_tenant;
mod tenant_records;
mod tenants;
mod timeline;
mod token_key;
mod txn;
mod validate;
mod verification;
pub mod watch;

pub use answer::{
    Alarm, AlarmKind, Answer, AnswerSize, DeferredAnswer, DeleteAnswer, PutAnswer, RangeAnswer,
    Refusal, StepAnswer, TxnAnswer,
};
pub use bounds::{ANSWER_BYTES_MAX, APPLIED_ROWS_MAX, ROW_OVERHEAD_BYTES};
pub use command::{
    Command, DecodeError, MAX_TXN_DEPTH, SUBJECT_BYTES_MAX, caller_bytes, caller_of_bytes,
};
pub use export::Export;
pub use hash::KvHash;
pub use import::{
    HELD_BYTES_MAX, HeldRows, IMPORT_ITEMS_MAX, IMPORT_SOURCE_BYTES_MAX, ImportError,
    ImportProgress, ImportStep,
};
pub use index::IndexPin;
pub use lag::Lag;
pub use lease_reservation::LeaseReservation;
pub use lease_rules::{LeaseLife, LeaseUse};
pub use lease_shares::GrantReservation;
pub use machine::{
    ALARMS_MAX, Applied, ApplyError, Backlogs, CommandPosition, Dispatched, INLINE_COST_MAX,
    IncomingState, InstallFault, Machine, Outcome, WriteCost, check_auth_counts,
    check_stored_level, found_anew,
};
pub use membership::{
    MEMBER_IDS_MAX, MEMBER_NAME_BYTES_MAX, MEMBER_URL_BYTES_MAX, MEMBER_URLS_MAX,
    MEMBER_VERSION_BYTES_MAX, MEMBERS_MAX, Member, MemberVersion, Membership, MembershipFault,
    level_record, stored_level,
};
pub use options::MachineOptions;
pub use own_puts::OwnPuts;
pub use purged::PurgedData;
pub use registry::{
    CLIENT_CA_BYTES_MAX, CLIENT_CAS_MAX, ClientCa, DEFAULT_LIMITS, DEFAULT_TENANT,
    MOVE_TEXT_BYTES_MAX, MOVE_URLS_MAX, Move, MovePhase, MoveStep, REGISTRY_ID, Registration,
    Registry, TENANT_NAME_BYTES_MAX, TENANTS_MAX, TenantChange, TenantError, TenantLimit,
    TenantLimits, TenantMode, TenantRecord, TenantUid, registry_record_tenant,
};
pub use request_limits::KeyReservation;
pub use restore_error::RestoreError;
pub use rollback::{Rollback, RollbackPart, RollbackPhase, RollbackStep, staging_id};
pub use space::{RowBytes, SpaceRefusal, SpaceReservation};
pub use state::{LEASE_QUOTA_BYTES, Tenant, put_quota_bytes, txn_quota_bytes};
pub use stored_tenant::StoredTenant;
pub use tenant_records::{TenantRecords, stored_revision};
pub use tenants::Tenants;
pub use timeline::Timeline;
pub use token_key::{KID_BYTES_MAX, TokenKeyRecord};
pub use validate::{validate_put, validate_txn};
pub use verification::{TenantHashes, Verification};
