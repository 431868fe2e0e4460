//! Commands in the raft log: the changes for a tenant's state machine, and their encoding.
//!
//! One raft entry carries many commands (docs/internals/formats.md, "Commands"). A command is
//! `length u32 LE
//! | kind u8 | tenant u32 LE | body`; numbers in bodies are LEB128, signed ones zigzag. If the kind
//! has its highest bit set, the caller precedes the body; otherwise the server itself issued the
//! command. Every length and tag is checked on decoding: an entry may come from a damaged disk or
//! another member.

mod callers;
mod codec;
mod import;
mod level;
mod members;
mod tenants;

pub use callers::SUBJECT_BYTES_MAX;
pub(crate) use import::{
    decode_import, decode_part, decode_rows, encode_import, encode_part, encode_rows,
};

use crate::membership::MemberVersion;
use crate::membership::token_key::TokenKeyRecord;
use crate::registry::{Registration, TenantChange};
use crate::request::answer::{Alarm, AlarmKind};
use crate::request::{DeleteRange, Put, Txn};
use crate::transfer::import::ImportStep;
use bytes::{BufMut, Bytes};
use callers::{
    decode_auth, decode_caller, decode_token_key, encode_auth, encode_caller, encode_token_key,
};
use codec::{
    decode_alarm, decode_delete, decode_put, decode_txn, encode_delete, encode_put, encode_txn,
    signed, take_count, take_signed, take_u8, take_u32, take_unsigned, unsigned,
};
use holdfast_auth::{AuthChange, Caller, Duty, KeyRange, RequiredAccess, RequiredRole, Verb};
use holdfast_storage::TenantId;
use members::{
    MemberKind, decode_add, decode_key, decode_publish, decode_update, encode_add, encode_publish,
    encode_urls,
};
use tenants::{decode_registration, decode_tenant, encode_registration, encode_tenant};

/// Deeper nesting is refused in requests and when decoding, because each level takes stack space.
pub const MAX_TXN_DEPTH: usize = 64;

/// Items reserved in advance while decoding a list. A longer list grows while its items are
/// decoded.
const RESERVE: usize = 128;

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
    /// do this, not those of the platform: whoever chooses the CA can act as any user.
    /// The number is a log index: the caller was authorized with all commands up to there applied.
    SetClientCas(Registration, u64),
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
    pub fn is_of_group(&self) -> bool {
        self.is_of_members() || matches!(self, Command::Tenant(_))
    }

    /// Whether this changes state that no tenant owns. Such a command is never queued.
    pub(crate) fn is_of_platform(&self) -> bool {
        self.is_of_group()
            || matches!(
                self,
                Command::EnableLeaseOwnership
                    | Command::Verify(_)
                    | Command::PublishTokenKey { .. }
                    | Command::SetClientCas(..)
            )
    }

    /// Whether this changes the membership.
    pub fn is_of_members(&self) -> bool {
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
            Command::LeaseCheckpoint(_) | Command::SetClientCas(..) | Command::Import(_) => {
                RequiredRole::Admin
            }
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
            // The others need a required_role.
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
            | Command::Import(_) => {}
        }
    }
}

/// How the commands of an entry connect the platform's state with that of tenants.
#[derive(Clone, Copy, Default)]
pub(crate) struct Dependencies {
    /// It has a command of the platform that the users of `default` must permit.
    pub(crate) reads_platform_users: bool,
    pub(crate) changes_platform_users: bool,
    pub(crate) changes_all_tenants: bool,
}

impl Dependencies {
    /// Whether the entry's commands of this tenant must not be queued.
    pub(crate) fn is_inline(self, tenant: TenantId) -> bool {
        self.changes_all_tenants
            || (tenant == TenantId::DEFAULT
                && self.reads_platform_users
                && self.changes_platform_users)
    }
}

/// Why a command cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Bytes are missing.
    #[error("the command is truncated")]
    Truncated,
    /// A tag or a number is invalid.
    #[error("the command has an invalid {0}")]
    Unknown(&'static str),
    /// The transaction is nested deeper than [`MAX_TXN_DEPTH`].
    #[error("the transaction is nested too deeply")]
    TooDeep,
    /// There are bytes behind the command.
    #[error("the command has bytes left over")]
    Trailing,
}

const PUT: u8 = 1;
const DELETE_RANGE: u8 = 2;
const TXN: u8 = 3;
const COMPACT: u8 = 4;
const LEASE_GRANT: u8 = 5;
const LEASE_REVOKE: u8 = 6;
const LEASE_CHECKPOINT: u8 = 7;
const RAISE_ALARM: u8 = 8;
const CLEAR_ALARM: u8 = 9;
const AUTH: u8 = 10;
const PUBLISH_TOKEN_KEY: u8 = 11;
const MEMBER_ADD: u8 = 12;
const MEMBER_PROMOTE: u8 = 13;
const MEMBER_REMOVE: u8 = 14;
const MEMBER_UPDATE: u8 = 15;
const MEMBER_PUBLISH: u8 = 16;
const MEMBER_KEY: u8 = 17;
const ENABLE_LEASE_OWNERSHIP: u8 = 18;
const TENANT: u8 = 19;
const SET_CLIENT_CAS: u8 = 20;
const VERIFY: u8 = 37;
const IMPORT: u8 = 21;

/// This bit of a kind means that a caller follows.
const WITH_CALLER: u8 = 0x80;

impl Command {
    /// Appends the command, with its length, tenant and caller, to an entry. An external caller is
    /// written as anonymous if its subject is longer than [`SUBJECT_BYTES_MAX`], or if it has more
    /// or longer roles than a user can have.
    pub fn encode(&self, tenant: TenantId, caller: &Caller, out: &mut Vec<u8>) {
        let start = out.len();
        out.put_u32_le(0);
        let by_server = *caller == Caller::Server;
        out.put_u8(self.kind() | if by_server { 0 } else { WITH_CALLER });
        out.put_u32_le(tenant.0);
        if !by_server {
            encode_caller(caller, out);
        }
        match self {
            Command::Put(put) => encode_put(put, out),
            Command::DeleteRange(delete) => encode_delete(delete, out),
            Command::Txn(txn) => encode_txn(txn, out),
            Command::Compact { revision } => signed(*revision, out),
            Command::LeaseGrant { id, ttl } => {
                signed(*id, out);
                signed(*ttl, out);
            }
            Command::LeaseRevoke { id } => signed(*id, out),
            Command::LeaseCheckpoint(items) => {
                unsigned(items.len() as u64, out);
                for (id, remaining) in items {
                    signed(*id, out);
                    signed(*remaining, out);
                }
            }
            Command::EnableLeaseOwnership => {}
            Command::Verify(ids) => {
                out.put_u32_le(ids.start().0);
                out.put_u32_le(ids.end().0);
            }
            Command::RaiseAlarm(alarm) | Command::ClearAlarm(alarm) => {
                out.put_u64_le(alarm.member);
                out.put_u8(match alarm.kind {
                    AlarmKind::NoSpace => 1,
                    AlarmKind::Corrupt => 2,
                });
            }
            Command::Auth(change) => encode_auth(change, out),
            Command::PublishTokenKey {
                key,
                retire_older_at,
            } => encode_token_key(key, *retire_older_at, out),
            Command::MemberAdd {
                id,
                peer_urls,
                is_learner,
                max_learners,
                wants_vote,
            } => {
                let kind = match (is_learner, wants_vote) {
                    (_, true) => MemberKind::LaterVoter,
                    (true, false) => MemberKind::Learner,
                    (false, false) => MemberKind::Voter,
                };
                encode_add(*id, peer_urls, kind, *max_learners, out);
            }
            Command::MemberPromote { id } | Command::MemberRemove { id } => unsigned(*id, out),
            Command::MemberUpdate { id, peer_urls } => {
                unsigned(*id, out);
                encode_urls(peer_urls, out);
            }
            Command::MemberPublish {
                id,
                name,
                client_urls,
                instance,
                version,
            } => encode_publish(*id, name, client_urls, *instance, version, out),
            Command::MemberKey { id, key } => {
                unsigned(*id, out);
                out.put_slice(key);
            }
            Command::Tenant(change) => encode_tenant(change, out),
            Command::SetClientCas(cas, authorized_at) => {
                encode_registration(cas, out);
                unsigned(*authorized_at, out);
            }
            Command::Import(step) => encode_import(step, out),
        }
        // Requests are limited far below 4 GiB on arrival (`max-request-bytes`), so the length
        // fits.
        let length = (out.len() - start - 4) as u32;
        out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    }

    fn kind(&self) -> u8 {
        match self {
            Command::Put(_) => PUT,
            Command::DeleteRange(_) => DELETE_RANGE,
            Command::Txn(_) => TXN,
            Command::Compact { .. } => COMPACT,
            Command::LeaseGrant { .. } => LEASE_GRANT,
            Command::LeaseRevoke { .. } => LEASE_REVOKE,
            Command::LeaseCheckpoint(_) => LEASE_CHECKPOINT,
            Command::EnableLeaseOwnership => ENABLE_LEASE_OWNERSHIP,
            Command::Verify(_) => VERIFY,
            Command::RaiseAlarm(_) => RAISE_ALARM,
            Command::ClearAlarm(_) => CLEAR_ALARM,
            Command::Auth(_) => AUTH,
            Command::PublishTokenKey { .. } => PUBLISH_TOKEN_KEY,
            Command::MemberAdd { .. } => MEMBER_ADD,
            Command::MemberPromote { .. } => MEMBER_PROMOTE,
            Command::MemberRemove { .. } => MEMBER_REMOVE,
            Command::MemberUpdate { .. } => MEMBER_UPDATE,
            Command::MemberPublish { .. } => MEMBER_PUBLISH,
            Command::MemberKey { .. } => MEMBER_KEY,
            Command::Tenant(_) => TENANT,
            Command::SetClientCas(..) => SET_CLIENT_CAS,
            Command::Import(_) => IMPORT,
        }
    }

    /// Reads the kinds of an entry's commands, as far as it is valid.
    pub(crate) fn dependencies(mut entry: &[u8]) -> Dependencies {
        let mut found = Dependencies::default();
        while let Some((length, body @ &[kind, a, b, c, d, ..])) = entry.split_first_chunk() {
            let is_default = TenantId(u32::from_le_bytes([a, b, c, d])) == TenantId::DEFAULT;
            match kind & !WITH_CALLER {
                ENABLE_LEASE_OWNERSHIP => found.changes_all_tenants = true,
                AUTH => found.changes_platform_users |= is_default,
                MEMBER_ADD..=MEMBER_UPDATE | TENANT => {
                    found.reads_platform_users |= is_default && kind & WITH_CALLER != 0
                }
                _ => {}
            }
            entry = body
                .get(u32::from_le_bytes(*length) as usize..)
                .unwrap_or_default();
        }
        found
    }

    /// The length of each command in an entry. Empty if the entry is invalid.
    pub fn lengths(entry: &Bytes) -> Vec<usize> {
        let mut rest = entry.clone();
        let mut lengths = Vec::new();
        while !rest.is_empty() {
            let before = rest.len();
            let Ok(length) = take_u32(&mut rest) else {
                return Vec::new();
            };
            if length as usize > rest.len() {
                return Vec::new();
            }
            let _command = rest.split_to(length as usize);
            lengths.push(before - rest.len());
        }
        lengths
    }

    /// Removes the next command from an entry; `None` at its end.
    ///
    /// # Errors
    /// [`DecodeError`] for anything that [`Command::encode`] does not write.
    pub fn decode_next(
        entry: &mut Bytes,
    ) -> Result<Option<(TenantId, Caller, Command)>, DecodeError> {
        if entry.is_empty() {
            return Ok(None);
        }
        let length = take_u32(entry)? as usize;
        if length > entry.len() {
            return Err(DecodeError::Truncated);
        }
        let mut body = entry.split_to(length);
        let kind = take_u8(&mut body)?;
        let tenant = take_tenant(&mut body)?;
        let caller = if kind & WITH_CALLER == 0 {
            Caller::Server
        } else {
            decode_caller(&mut body)?
        };
        let body_ref = &mut body;
        let command = match kind & !WITH_CALLER {
            PUT => Command::Put(decode_put(body_ref)?),
            DELETE_RANGE => Command::DeleteRange(decode_delete(body_ref)?),
            TXN => Command::Txn(decode_txn(body_ref, 0)?),
            COMPACT => Command::Compact {
                revision: take_signed(body_ref)?,
            },
            LEASE_GRANT => Command::LeaseGrant {
                id: take_signed(body_ref)?,
                ttl: take_signed(body_ref)?,
            },
            LEASE_REVOKE => Command::LeaseRevoke {
                id: take_signed(body_ref)?,
            },
            LEASE_CHECKPOINT => {
                let count = take_count(body_ref)?;
                let mut items = Vec::with_capacity(count.min(RESERVE));
                for _ in 0..count {
                    items.push((take_signed(body_ref)?, take_signed(body_ref)?));
                }
                Command::LeaseCheckpoint(items)
            }
            RAISE_ALARM => Command::RaiseAlarm(decode_alarm(body_ref)?),
            CLEAR_ALARM => Command::ClearAlarm(decode_alarm(body_ref)?),
            AUTH => Command::Auth(decode_auth(body_ref)?),
            PUBLISH_TOKEN_KEY => {
                let (key, retire_older_at) = decode_token_key(body_ref)?;
                Command::PublishTokenKey {
                    key,
                    retire_older_at,
                }
            }
            MEMBER_ADD => decode_add(body_ref)?,
            MEMBER_PROMOTE => Command::MemberPromote {
                id: take_unsigned(body_ref)?,
            },
            MEMBER_REMOVE => Command::MemberRemove {
                id: take_unsigned(body_ref)?,
            },
            MEMBER_UPDATE => decode_update(body_ref)?,
            MEMBER_PUBLISH => decode_publish(body_ref)?,
            MEMBER_KEY => decode_key(body_ref)?,
            ENABLE_LEASE_OWNERSHIP => Command::EnableLeaseOwnership,
            VERIFY => Command::Verify(take_tenant(body_ref)?..=take_tenant(body_ref)?),
            TENANT => Command::Tenant(decode_tenant(body_ref)?),
            SET_CLIENT_CAS => {
                Command::SetClientCas(decode_registration(body_ref)?, take_unsigned(body_ref)?)
            }
            IMPORT => Command::Import(decode_import(body_ref)?),
            _ => return Err(DecodeError::Unknown("command kind")),
        };
        if !body.is_empty() {
            return Err(DecodeError::Trailing);
        }
        Ok(Some((tenant, caller, command)))
    }
}

fn take_tenant(body: &mut Bytes) -> Result<TenantId, DecodeError> {
    take_u32(body).map(TenantId)
}

#[cfg(test)]
mod tests;

/// Encodes a caller as in the log, for requests to another member on its behalf.
pub fn caller_bytes(caller: &Caller) -> Vec<u8> {
    let mut out = Vec::new();
    if *caller != Caller::Server {
        encode_caller(caller, &mut out);
    }
    out
}

/// Decodes the output of [`caller_bytes`].
///
/// # Errors
/// [`DecodeError`] for anything else.
pub fn caller_of_bytes(mut bytes: Bytes) -> Result<Caller, DecodeError> {
    if bytes.is_empty() {
        return Ok(Caller::Server);
    }
    let caller = decode_caller(&mut bytes)?;
    if bytes.is_empty() {
        Ok(caller)
    } else {
        Err(DecodeError::Truncated)
    }
}
