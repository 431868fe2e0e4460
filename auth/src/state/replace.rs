//! Replaces a tenant's users, roles and issuers by those of a backup, when the tenant is rolled
//! back. Revocations are never rolled back, because that would readmit stolen certificates.

use super::{AuthState, RecordError, size};
use crate::{
    Affected, Applied, AuthError, Issuer, ROOT, RecordChange, User, UserId, bounds, is_built_in,
};
use bytes::Bytes;
use holdfast_runtime::codec::{ByteReader, ByteWriter};
use std::sync::Arc;

/// Limits the memory for decoding one record. A role has at most about 1 MiB, and an issuer has
/// arrived in one request.
const RECORD_BYTES_MAX: usize = 4 << 20;

impl AuthState {
    /// The part of the state that a rollback replaces.
    fn without_revocations(&self) -> AuthState {
        AuthState {
            revocations: Default::default(),
            ..self.clone()
        }
    }

    /// Encodes all records except revocations. Each key and each value is preceded by its length
    /// (u32, little-endian).
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        for field in self
            .without_revocations()
            .records()
            .flat_map(<[Bytes; 2]>::from)
        {
            out.put_blob_u32(&field);
        }
        out.into()
    }

    /// The inverse of [`AuthState::encode`], for bytes from a client.
    ///
    /// # Errors
    /// [`RecordError`]
    pub fn decode(mut encoded: &[u8]) -> Result<AuthState, RecordError> {
        let field = |rest: &mut &[u8]| {
            let length = rest.take_u32_le()? as usize;
            if length > RECORD_BYTES_MAX {
                return Err(RecordError::TooMany("bytes"));
            }
            Ok(Bytes::copy_from_slice(rest.take_bytes(length)?))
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

    /// All users except `root`, each with the new id that it gets when this state replaces a state
    /// whose auth revision is `revision`.
    pub fn renumbered_users(&self, revision: u64) -> impl Iterator<Item = (&Arc<User>, UserId)> {
        let ids = (1..).map(move |rank| UserId(revision.saturating_add(rank)));
        self.users().filter(|user| &*user.name != ROOT).zip(ids)
    }

    /// Returns this state with the users, roles and issuers of `backup`. They get new ids and
    /// epochs, so that their earlier tokens are invalid. Three things are kept: whether
    /// authentication is enabled, the revocations, and the user `root`, which loses all roles
    /// except `root`.
    ///
    /// # Errors
    /// [`AuthError`] if the result breaks a rule or a bound.
    pub fn replaced_by(&self, backup: &AuthState) -> Result<(AuthState, Applied), AuthError> {
        let mut next = AuthState {
            enabled: self.enabled,
            revision: self.revision,
            tokens_valid_since: self.tokens_valid_since,
            records_writers: self.records_writers,
            administers_platform: self.administers_platform,
            ..AuthState::new()
        };
        // Stored roles with built-in names stay. All other roles come from the backup.
        let kept = self.roles.iter().filter(|(name, _)| is_built_in(name));
        let restored = backup.roles.iter().filter(|(name, _)| !is_built_in(name));
        for (name, role) in kept.chain(restored) {
            next.size_bytes += size::of_role(role);
            next.roles.insert_mut(name.clone(), role.clone());
        }
        // `new_user` takes the id and the epochs from the current revision.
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
        next.bump_revision();
        // `root` keeps its current id and password, so that the rollback cannot lock it out.
        if let Some(old) = self.user(ROOT) {
            let roles = old.roles.get(ROOT).cloned().into_iter().collect();
            let mut root = next.with_roles(old, Arc::new(roles));
            if root.roles != old.roles {
                root.epoch = next.revision;
            }
            next.put_user(root);
        }
        for (name, issuer) in backup.issuers() {
            // Ignore the backup's `requires_uid`: the client supplies the backup, and could forge
            // an old issuer to avoid the requirement.
            let issuer = Issuer {
                requires_uid: !self.is_exempt_from_uid(name, issuer),
                ..Issuer::clone(issuer)
            };
            next.set_issuer(name, Some(&Arc::new(issuer)));
        }
        next.check_issuers()?;
        next.update_issuer_bytes();
        self.validate_next_state(&next)?;
        // Delete all old records, then write all new ones. The records of revocations stay.
        let replaced = self.without_revocations();
        let dropped = replaced.records().map(|(key, _)| RecordChange::Drop(key));
        let put = next
            .records()
            .map(|(key, value)| RecordChange::Put(key, value));
        let applied = Applied {
            affected: Affected::Everyone,
            records: dropped.chain(put).collect(),
        };
        next.revocations = self.revocations.clone();
        Ok((next, applied))
    }
}
