//! Encodes the commands of an entry.
//!
//! One raft entry carries many commands (docs/internals/formats.md, "Commands"). A command is
//! `length u32 LE
//! | kind u8 | tenant u32 LE | body`; numbers in bodies are LEB128, signed ones zigzag. If the kind
//! has its highest bit set, the caller precedes the body; otherwise the server itself issued the
//! command. Every length and tag is checked on decoding: an entry may come from a damaged disk or
//! another member.

use super::callers::{
    decode_auth, decode_caller, decode_token_key, encode_auth, encode_caller, encode_token_key,
};
use super::codec::{
    decode_alarm, decode_delete, decode_put, decode_txn, encode_delete, encode_put, encode_txn,
};
use super::members::{
    MemberKind, decode_add, decode_key, decode_publish, decode_update, encode_add, encode_publish,
    encode_urls,
};
use super::tenants::{decode_registration, decode_tenant, encode_registration, encode_tenant};
use crate::command::codec::{DELETE_RANGE, DecodeError, PUT, TXN, take_list};
use crate::command::import::{decode_import, encode_import};
use crate::command::{Command, EntryDependencies};
use crate::request::response::AlarmKind;
use bytes::{BufMut, Bytes};
use holdfast_auth::Caller;
use holdfast_runtime::codec::{ByteReader, ByteWriter};
use holdfast_storage::TenantId;

pub(super) const COMPACT: u8 = 4;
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
const SET_OPTIONAL_CERTIFICATES: u8 = 38;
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
            Command::Compact { revision } => out.put_signed_varint(*revision),
            Command::LeaseGrant { id, ttl } => {
                out.put_signed_varint(*id);
                out.put_signed_varint(*ttl);
            }
            Command::LeaseRevoke { id } => out.put_signed_varint(*id),
            Command::LeaseCheckpoint(items) => {
                out.put_varint(items.len() as u64);
                for (id, remaining) in items {
                    out.put_signed_varint(*id);
                    out.put_signed_varint(*remaining);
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
                    (_, true) => MemberKind::AutoPromotedLearner,
                    (true, false) => MemberKind::Learner,
                    (false, false) => MemberKind::Voter,
                };
                encode_add(*id, peer_urls, kind, *max_learners, out);
            }
            Command::MemberPromote { id } | Command::MemberRemove { id } => out.put_varint(*id),
            Command::MemberUpdate { id, peer_urls } => {
                out.put_varint(*id);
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
                out.put_varint(*id);
                out.put_slice(key);
            }
            Command::Tenant(change) => encode_tenant(change, out),
            Command::SetClientCas(cas, authorized_at) => {
                encode_registration(cas, out);
                out.put_varint(*authorized_at);
            }
            Command::SetOptionalCertificates(is_optional, authorized_at) => {
                out.put_u8(u8::from(*is_optional));
                out.put_varint(*authorized_at);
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
            Command::SetOptionalCertificates(..) => SET_OPTIONAL_CERTIFICATES,
            Command::Import(_) => IMPORT,
        }
    }

    /// Finds the dependencies of an entry from the kinds of its commands. Stops where the entry is
    /// invalid.
    pub(crate) fn dependencies(mut entry: &[u8]) -> EntryDependencies {
        let mut found = EntryDependencies::default();
        // `a` to `d` are the bytes of the tenant's id.
        while let Some((length, body @ &[kind, a, b, c, d, ..])) = entry.split_first_chunk() {
            let is_default = TenantId(u32::from_le_bytes([a, b, c, d])) == TenantId::DEFAULT;
            match kind & !WITH_CALLER {
                ENABLE_LEASE_OWNERSHIP => found.changes_all_tenants = true,
                AUTH => found.changes_platform_users |= is_default,
                // A rollback may replace the users of `default`. The kind of the step follows the
                // caller, whose length varies, so the whole command must be decoded.
                IMPORT if is_default => {
                    let own = entry.get(..length.len() + u32::from_le_bytes(*length) as usize);
                    let mut own = Bytes::copy_from_slice(own.unwrap_or_default());
                    if let Ok(Some((_, _, command))) = Command::decode_next(&mut own) {
                        found.changes_platform_users |= command.rolls_back_access();
                    }
                }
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
            if rest.take_blob_u32().is_err() {
                return Vec::new();
            }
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
        let mut body = entry.take_blob_u32()?;
        let kind = body.take_u8()?;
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
                revision: body_ref.take_signed_varint()?,
            },
            LEASE_GRANT => Command::LeaseGrant {
                id: body_ref.take_signed_varint()?,
                ttl: body_ref.take_signed_varint()?,
            },
            LEASE_REVOKE => Command::LeaseRevoke {
                id: body_ref.take_signed_varint()?,
            },
            LEASE_CHECKPOINT => Command::LeaseCheckpoint(take_list(body_ref, |body| {
                Ok((body.take_signed_varint()?, body.take_signed_varint()?))
            })?),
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
                id: body_ref.take_varint()?,
            },
            MEMBER_REMOVE => Command::MemberRemove {
                id: body_ref.take_varint()?,
            },
            MEMBER_UPDATE => decode_update(body_ref)?,
            MEMBER_PUBLISH => decode_publish(body_ref)?,
            MEMBER_KEY => decode_key(body_ref)?,
            ENABLE_LEASE_OWNERSHIP => Command::EnableLeaseOwnership,
            VERIFY => Command::Verify(take_tenant(body_ref)?..=take_tenant(body_ref)?),
            TENANT => Command::Tenant(decode_tenant(body_ref)?),
            SET_CLIENT_CAS => {
                Command::SetClientCas(decode_registration(body_ref)?, body_ref.take_varint()?)
            }
            SET_OPTIONAL_CERTIFICATES => Command::SetOptionalCertificates(
                body_ref.take_bool("flag")?,
                body_ref.take_varint()?,
            ),
            IMPORT => Command::Import(decode_import(body_ref)?),
            _ => return Err(DecodeError::Unknown("command kind")),
        };
        body.check_end()?;
        Ok(Some((tenant, caller, command)))
    }
}

fn take_tenant(body: &mut Bytes) -> Result<TenantId, DecodeError> {
    Ok(TenantId(body.take_u32_le()?))
}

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
pub fn caller_from_bytes(mut bytes: Bytes) -> Result<Caller, DecodeError> {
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
