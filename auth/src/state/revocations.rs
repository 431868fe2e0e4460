//! The tenant's list of revocations.
//!
//! The list is bounded, but importing a long CRL must not make it impossible to lock out a person.
//! So the limit depends on the new entry:
//!
//! * A single certificate is accepted below [`bounds::REVOKED_CERTIFICATES`] entries.
//!
//! * A subject, or a user that does not exist, is accepted below [`bounds::REVOCATIONS`].
//!
//! * An existing user is always accepted. To bound these entries too, no user can be created once
//!   the list has [`ENTRIES_FOR_NEW_USERS_MAX`] entries.

use super::{AuthState, record};
use crate::{
    Affected, Applied, AuthError, Caller, CertificateIds, Denied, RecordChange, Revocation,
    RevocationId, RevocationTarget, bounds,
};

const ENTRIES_FOR_NEW_USERS_MAX: usize = bounds::REVOCATIONS + bounds::USERS;

impl AuthState {
    /// All revocations, ordered by their ids.
    pub fn revocations(&self) -> impl ExactSizeIterator<Item = &Revocation> {
        self.revocations.values()
    }

    /// All revocations, those with the lowest limit first. In this order, they fit into another
    /// list.
    pub fn revocations_for_copy(&self) -> Vec<&Revocation> {
        let mut all = Vec::from_iter(self.revocations());
        all.sort_by_key(|entry| self.entries_max(&entry.target));
        all
    }

    /// The number of entries at which the list stops accepting `target`.
    fn entries_max(&self, target: &RevocationTarget) -> usize {
        match target {
            RevocationTarget::Certificate { .. } => bounds::REVOKED_CERTIFICATES,
            RevocationTarget::User { name, .. } if self.user(name).is_some() => usize::MAX,
            RevocationTarget::User { .. } | RevocationTarget::Subject { .. } => bounds::REVOCATIONS,
        }
    }

    /// Whether `target` is revoked already. For a user, the stored `issued_before` must be at least
    /// as late as the target's.
    pub fn has_revoked(&self, target: &RevocationTarget) -> bool {
        let stored = self.revocations.get(&target.id());
        stored.is_some_and(|stored| stored.target.issued_before() >= target.issued_before())
    }

    /// Refuses a caller whose certificate is revoked, also while authentication is off.
    ///
    /// # Errors
    /// [`Denied::Revoked`]
    pub fn check_certificate(&self, caller: &Caller) -> Result<(), Denied> {
        match caller
            .certificate()
            .is_some_and(|ids| self.is_certificate_revoked(ids))
        {
            true => Err(Denied::Revoked),
            false => Ok(()),
        }
    }

    /// Whether an entry of the list covers a certificate.
    pub fn is_certificate_revoked(&self, certificate: &CertificateIds) -> bool {
        let mut entries = certificate
            .ids
            .iter()
            .filter_map(|id| self.revocations.get(id));
        entries.any(|entry| certificate.issued_at < entry.target.issued_before())
    }

    pub(crate) fn is_subject_revoked(&self, issuer_url: &str, subject: &str) -> bool {
        !self.revocations.is_empty()
            && self
                .revocations
                .contains_key(&RevocationId::of_subject(issuer_url, subject))
    }

    /// Adds all revocations or none. Works on a copy, so that an error leaves the state unchanged.
    pub(super) fn revoke(&mut self, all: &[Revocation]) -> Result<Applied, AuthError> {
        let (mut next, mut records) = (self.clone(), Vec::new());
        for revocation @ Revocation { target, .. } in all {
            target.check()?;
            if next.has_revoked(target) {
                continue;
            }
            let (id, entries_max) = (target.id(), self.entries_max(target));
            // A later time for a revoked user replaces the entry, and so needs no room.
            if next.revocations.size() >= entries_max && !next.revocations.contains_key(&id) {
                return Err(AuthError::TooManyRevocations);
            }
            next.revocations.insert_mut(id, revocation.clone());
            let (key, value) = record::revocation::encode(id, revocation);
            records.push(RecordChange::Put(key, value));
        }
        *self = next;
        Ok(self.finish_revocation_change(Affected::Everyone, records))
    }

    /// Replaces the list of a state that is being restored, without the limits for new entries.
    /// Returns how many entries exceed even what a stored state may have; single certificates are
    /// left out first.
    pub fn replace_revocations(&mut self, mut all: Vec<Revocation>) -> usize {
        all.sort_by_key(|entry| std::cmp::Reverse(self.entries_max(&entry.target)));
        let left_out = all
            .len()
            .saturating_sub(ENTRIES_FOR_NEW_USERS_MAX + bounds::USERS);
        all.truncate(all.len() - left_out);
        let before = std::mem::take(&mut self.revocations);
        self.revocations = all.into_iter().map(|it| (it.target.id(), it)).collect();
        if self.revocations != before {
            self.bump_revision();
        }
        left_out
    }

    pub(super) fn unrevoke(&mut self, ids: &[RevocationId]) -> Applied {
        let removed = ids.iter().filter(|id| self.revocations.remove_mut(id));
        let records = removed
            .map(|id| RecordChange::Drop(record::revocation::key(*id)))
            .collect();
        self.finish_revocation_change(Affected::Nobody, records)
    }

    fn finish_revocation_change(
        &mut self,
        affected: Affected,
        records: Vec<RecordChange>,
    ) -> Applied {
        if records.is_empty() {
            return Applied::nothing();
        }
        self.bump_revision();
        self.finish_change(affected, records)
    }

    /// Whether the list has room for the entry of a further user.
    pub(super) fn can_revoke_new_user(&self) -> bool {
        self.revocations.size() < ENTRIES_FOR_NEW_USERS_MAX
    }
}
