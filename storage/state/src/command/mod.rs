//! Commands in the raft log: the changes for a tenant's state machine.

mod callers;
mod codec;
mod entry;
mod import;
mod level;
mod members;
mod tenants;

pub use callers::SUBJECT_BYTES_MAX;
pub use codec::{DecodeError, MAX_TXN_DEPTH};
pub use entry::{caller_bytes, caller_from_bytes};
pub(crate) use import::{
    decode_import, decode_part, decode_rows, encode_import, encode_part, encode_rows,
};

use crate::membership::MemberVersion;
use crate::membership::token_key::TokenKeyRecord;
use crate::request::response::Alarm;
use crate::request::{DeleteRange, Put, Txn};
use crate::tenant_registry::{Registration, TenantChange};
use crate::transfer::import::ImportStep;
use crate::transfer::rollback::RollbackStep;
use bytes::Bytes;
use holdfast_auth::{AuthChange, Duty, KeyRange, RequiredAccess, RequiredRole, Verb};
use holdfast_storage::TenantId;

/// A change of one tenant's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Write a key.
    Put(Put),
    /// Delete keys.
    DeleteRange(DeleteRange),
    /// A transaction.
    Txn(Txn),
    /// Compact the history before a revision.
    Compact {
        /// The revision.
        revision: i64,
    },
    /// Create a lease. It belongs to the caller.
    LeaseGrant {
        /// Its id, not 0.
        id: i64,
        /// Its TTL in seconds, already raised to the minimum.
        ttl: i64,
    },
    /// Revoke a lease and delete its keys.
    LeaseRevoke {
        /// Its id.
        id: i64,
    },
    /// Record the remaining time of leases, in seconds; 0 means the full TTL.
    LeaseCheckpoint(Vec<(i64, i64)>),
    /// From now on leases of all tenants belong to their creators, as with
    /// [`crate::MachineOptions::lease_ownership`]. This cannot be undone.
    EnableLeaseOwnership,
    /// Begin a [`crate::Verification`] of these tenants. It changes no state. Only the leader does
    /// this.
    Verify(std::ops::RangeInclusive<TenantId>),
    /// Raise an alarm.
    RaiseAlarm(Alarm),
    /// Clear an alarm.
    ClearAlarm(Alarm),
    /// Change users or roles.
    Auth(AuthChange),
    /// Publish a token key, which is valid in the whole group. Only the server itself does this.
    PublishTokenKey {
        /// The key.
        key: TokenKeyRecord,
        /// When other keys of the same member become invalid, in seconds since the epoch, unless
        /// they do so sooner.
        retire_older_at: Option<u64>,
    },
    /// Add a member. Membership commands affect the whole group: they belong to tenant `default`,
    /// and only its root, or the server, may request them.
    MemberAdd {
        /// Its id, not 0.
        id: u64,
        /// The URLs for its peers.
        peer_urls: Vec<String>,
        /// Whether it starts as a learner.
        is_learner: bool,
        /// The maximum number of learners after this command, if it is one. The command has this
        /// setting of the member that proposes it, because members with different settings must
        /// come to the same membership.
        max_learners: u32,
        /// Whether it becomes a voter automatically as soon as it has caught up. It then starts as
        /// a learner.
        wants_vote: bool,
    },
    /// Promote a learner to a voter.
    MemberPromote {
        /// Its id.
        id: u64,
    },
    /// Remove a member permanently, with its alarms and token keys.
    MemberRemove {
        /// Its id.
        id: u64,
    },
    /// Change the URLs for a member's peers.
    MemberUpdate {
        /// Its id.
        id: u64,
        /// The new URLs.
        peer_urls: Vec<String>,
    },
    /// Publish a member's attributes after its start. Only the server itself does this.
    MemberPublish {
        /// Its id.
        id: u64,
        /// Its name.
        name: String,
        /// The URLs for clients.
        client_urls: Vec<String>,
        /// The id of its data directory, not 0. See [`crate::Member::instance`].
        instance: u64,
        /// The version that it runs.
        version: MemberVersion,
    },
    /// Publish the key with which a member authenticates itself to the others. Only the server
    /// itself does this.
    MemberKey {
        /// Its id.
        id: u64,
        /// The public half. See [`crate::Member::key`].
        key: [u8; 32],
    },
    /// Change the tenants of the group. Like a membership command, it belongs to tenant `default`.
    Tenant(TenantChange),
    /// Replace the CAs that sign this tenant's client certificates. Only its own administrators may
    /// do this, not those of the platform, because the holder of a CA can act as any user. The
    /// number is the log index that was applied when the caller was authorized.
    SetClientCas(Registration, u64),
    /// Give or withdraw this tenant's consent to [`crate::OptionalCertificates`]. The number is as
    /// for [`Command::SetClientCas`].
    SetOptionalCertificates(bool, u64),
    /// A step of filling the tenant with the keys of another etcd.
    Import(ImportStep),
}

impl Command {
    /// The keys whose values the command writes again, because its puts keep them.
    pub(crate) fn kept_keys(&self) -> Vec<&Bytes> {
        let mut keys = Vec::new();
        match self {
            Command::Put(put) if put.keep_value => keys.push(&put.key),
            Command::Txn(txn) => txn.kept_keys(&mut keys),
            _ => {}
        }
        keys
    }
}

impl Command {
    /// Whether this affects the whole group, not only one tenant.
    pub fn affects_group(&self) -> bool {
        self.changes_members() || matches!(self, Command::Tenant(_))
    }

    /// Whether this changes state that no tenant owns. Such a command is never queued.
    pub fn changes_platform(&self) -> bool {
        self.affects_group()
            || matches!(
                self,
                Command::EnableLeaseOwnership
                    | Command::Verify(_)
                    | Command::PublishTokenKey { .. }
                    | Command::SetClientCas(..)
                    | Command::SetOptionalCertificates(..)
            )
    }

    /// Whether this rolls back the users and roles of its tenant.
    pub(crate) fn rolls_back_access(&self) -> bool {
        matches!(
            self,
            Command::Import(ImportStep::Rollback(RollbackStep::CommitWithAccess { .. }))
        )
    }

    /// Whether this changes the membership.
    pub fn changes_members(&self) -> bool {
        matches!(
            self,
            Command::MemberAdd { .. }
                | Command::MemberPromote { .. }
                | Command::MemberRemove { .. }
                | Command::MemberUpdate { .. }
                | Command::MemberPublish { .. }
                | Command::MemberKey { .. }
        )
    }
}

impl RequiredAccess for Command {
    fn required_role(&self) -> RequiredRole<'_> {
        match self {
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. } => RequiredRole::Any,
            Command::Compact { .. } | Command::RaiseAlarm(_) | Command::ClearAlarm(_) => {
                RequiredRole::Duty(Duty::Maintenance)
            }
            Command::LeaseCheckpoint(_)
            | Command::SetClientCas(..)
            | Command::SetOptionalCertificates(..)
            | Command::Import(_) => RequiredRole::Admin,
            Command::EnableLeaseOwnership
            | Command::Verify(_)
            | Command::PublishTokenKey { .. }
            | Command::MemberAdd { .. }
            | Command::MemberPromote { .. }
            | Command::MemberRemove { .. }
            | Command::MemberUpdate { .. }
            | Command::MemberPublish { .. }
            | Command::MemberKey { .. }
            | Command::Tenant(_) => RequiredRole::PlatformAdmin,
            Command::Auth(change) => change.required_role(),
        }
    }

    fn required_access(&self, demand: &mut dyn FnMut(Verb, &KeyRange)) {
        match self {
            Command::Put(put) => put.required_access(demand),
            Command::DeleteRange(delete) => delete.required_access(demand),
            Command::Txn(txn) => txn.required_access(demand),
            // For leases, the required access depends on the tenant's state, not on the request.
            // The other commands are protected by `required_role`.
            Command::Compact { .. }
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. }
            | Command::LeaseCheckpoint(_)
            | Command::EnableLeaseOwnership
            | Command::Verify(_)
            | Command::RaiseAlarm(_)
            | Command::ClearAlarm(_)
            | Command::Auth(_)
            | Command::PublishTokenKey { .. }
            | Command::MemberAdd { .. }
            | Command::MemberPromote { .. }
            | Command::MemberRemove { .. }
            | Command::MemberUpdate { .. }
            | Command::MemberPublish { .. }
            | Command::MemberKey { .. }
            | Command::Tenant(_)
            | Command::SetClientCas(..)
            | Command::SetOptionalCertificates(..)
            | Command::Import(_) => {}
        }
    }
}

/// The ordering constraints of an entry. Commands of the platform are applied at once, while those
/// of tenants may wait in backlogs. An entry in which one kind depends on the other must wait for
/// those backlogs, or members would apply it to different states.
#[derive(Clone, Copy, Default)]
pub(crate) struct EntryDependencies {
    /// The entry has a command of the platform, which is authorized against the users of `default`.
    pub(crate) reads_platform_users: bool,
    /// The entry has a command that may change the users or roles of `default`.
    pub(crate) changes_platform_users: bool,
    /// The entry has a command that changes every tenant: `EnableLeaseOwnership`.
    pub(crate) changes_all_tenants: bool,
}

impl EntryDependencies {
    /// Whether the entry's commands of this tenant must not be queued.
    pub(crate) fn is_inline(self, tenant: TenantId) -> bool {
        self.changes_all_tenants
            || (tenant == TenantId::DEFAULT
                && self.reads_platform_users
                && self.changes_platform_users)
    }
}

#[cfg(test)]
mod tests;
