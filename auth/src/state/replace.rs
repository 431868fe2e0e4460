//! Replaces users, roles and issuers by those of a backup.

use super::{AuthState, RecordError, size};
use crate::{Affected, Applied, AuthError, ROOT, RecordChange, User, UserId, bounds, is_built_in};
use bytes::{Buf, BufMut, Bytes};
use std::sync::Arc;

/// Limits the memory for decoding one record. A role has at most about 1 MiB, and an issuer has
/// arrived in one request.
const RECORD_BYTES_MAX: usize = 4 << 20;

impl AuthState {
    /// The key and the value of each record, each behind its length (u32, little-endian).
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        for field in self.records().flat_map(<[Bytes; 2]>::from) {
            out.put_u32_le(field.len() as u32);
            out.put_slice(&field);
        }
        out.into()
    }

    /// The inverse of [`AuthState::encode`], for bytes from a client.
    ///
    /// # Errors
    /// [`RecordError`]
    pub fn decode(mut encoded: &[u8]) -> Result<AuthState, RecordError> {
        let field = |rest: &mut &[u8]| {
            let length = rest.try_get_u32_le().map_err(|_| RecordError::Truncated)? as usize;
            if length > RECORD_BYTES_MAX {
                return Err(RecordError::TooMany("bytes"));
            }
            rest.split_off(..length)
                .map(Bytes::copy_from_slice)
                .ok_or(RecordError::Truncated)
        };
        let mut records = Vec::new();
        while !encoded.is_empty() {
            // The other two are the settings, and the mark that writers are recorded.
            if records.len() == bounds::USERS + bounds::ROLES + bounds::ISSUERS + 2 {
                return Err(RecordError::TooMany("entries"));
            }
            records.push((field(&mut encoded)?, field(&mut encoded)?));
        }
        AuthState::restore_within(records.into_iter(), 2 * bounds::STATE_BYTES)
    }

    /// All users but `root`, with the ids that they get by replacing a state at `revision`.
    pub fn renumbered_users(&self, revision: u64) -> impl Iterator<Item = (&Arc<User>, UserId)> {
        let ids = (1..).map(move |rank| UserId(revision.saturating_add(rank)));
        self.users().filter(|user| &*user.name != ROOT).zip(ids)
    }

    /// The state with the users, roles and issuers of `backup`. They are created anew, so that no
    /// token stays valid. The authentication switch stays, and so does `root`, without other roles.
    ///
    /// # Errors
    /// [`AuthError`] if the result breaks a rule or a bound.
    pub fn replaced_by(&self, backup: &AuthState) -> Result<(AuthState, Applied), AuthError> {
        let mut next = AuthState {
            enabled: self.enabled,
            revision: self.revision,
            tokens_since: self.tokens_since,
            records_writers: self.records_writers,
            administers_platform: self.administers_platform,
            ..AuthState::new()
        };
        let kept = self.roles.iter().filter(|(name, _)| is_built_in(name));
        let restored = backup.roles.iter().filter(|(name, _)| !is_built_in(name));
        for (name, role) in kept.chain(restored) {
            next.size_bytes += size::of_role(role);
            next.roles.insert_mut(name.clone(), role.clone());
        }
        for (user, id) in backup.renumbered_users(self.revision) {
            next.revision = id.0;
            let mut new = next.new_user(&user.name, user.password.clone());
            new.limits = user.limits;
            // Only `default` has administrators of the platform.
            let roles = user
                .roles
                .iter()
                .filter(|role| !is_built_in(role) || self.has_built_in(role));
            next.put_user(next.with_roles(&new, Arc::new(roles.cloned().collect())));
        }
        next.advance();
        if let Some(old) = self.user(ROOT) {
            let roles = old.roles.get(ROOT).cloned().into_iter().collect();
            let mut root = next.with_roles(old, Arc::new(roles));
            if root.roles != old.roles {
                root.epoch = next.revision;
            }
            next.put_user(root);
        }
        for (name, issuer) in backup.issuers() {
            next.set_issuer(name, Some(issuer));
        }
        next.check_issuers()?;
        next.measure_issuers();
        self.check_successor(&next)?;
        let dropped = self.records().map(|(key, _)| RecordChange::Drop(key));
        let put = next
            .records()
            .map(|(key, value)| RecordChange::Put(key, value));
        let applied = Applied {
            affected: Affected::Everyone,
            records: dropped.chain(put).collect(),
        };
        Ok((next, applied))
    }
}
