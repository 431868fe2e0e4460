//! Applies changes of users and roles, and of the public keys that verify login tokens.

use super::executor::{Executor, Outcome};
use super::queued::PlatformContext;
use crate::membership::token_key::{KEYS_PER_MEMBER_MAX, TokenKeyRecord};
use crate::records::{auth_key, token_key};
use crate::request::response::Refusal;
use crate::tenant_registry::TenantError;
use crate::tenant_state::Tenant;
use crate::watch::{AuthNotice, Message, PermissionChange};
use holdfast_auth::{Affected, Applied, AuthChange, AuthState, RecordChange, RevocationTarget};
use holdfast_storage::Change;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The tolerated difference between the clocks of members. When a member publishes a token key,
/// keys that had retired before its creation are removed. The retirement time of another member's
/// key is from another clock, so that key is kept this much longer.
const CLOCK_SKEW_SECONDS: u64 = 7 * 24 * 3600;

/// Checks that a change does not increase the users or roles beyond a tenant's limits.
///
/// # Errors
/// [`TenantError::TooManyUsers`], [`TenantError::TooManyRoles`].
pub fn check_auth_counts(
    before: &AuthState,
    after: &AuthState,
    users_max: u64,
    roles_max: u64,
) -> Result<(), TenantError> {
    let exceeds = |before: usize, after: usize, max| after > before && after as u64 > max;
    if exceeds(before.users().len(), after.users().len(), users_max) {
        Err(TenantError::TooManyUsers)
    } else if exceeds(before.roles().len(), after.roles().len(), roles_max) {
        Err(TenantError::TooManyRoles)
    } else {
        Ok(())
    }
}

impl Executor {
    /// Applies a change of users, roles, issuers or revocations, and lets the leases of the owners
    /// that it removes expire.
    pub(super) fn change_auth(&mut self, tenant: &Tenant, change: &AuthChange) -> Outcome {
        // A copy is changed, so that no reader waits for a long change.
        let before = tenant.auth.read().clone();
        before.check_size(change).map_err(Refusal::Auth)?;
        let mut state = before.clone();
        let applied = Arc::make_mut(&mut state)
            .apply(change)
            .map_err(Refusal::Auth)?;
        let PlatformContext {
            users_max,
            roles_max,
            ..
        } = self.context;
        check_auth_counts(&before, &state, users_max, roles_max)?;
        self.publish_auth(tenant, state.clone(), applied);
        // The leases of a deleted user expire. `named` has the users that the change may have
        // deleted.
        let named: Vec<&str> = match change {
            AuthChange::UserDelete { name } => vec![name],
            AuthChange::Batch(changes) => changes.users.keys().map(AsRef::as_ref).collect(),
            _ => Vec::new(),
        };
        for user in named.into_iter().filter_map(|name| before.user(name)) {
            if state.user_by_id(user.id).is_none() {
                tenant.leases.expire_all_of(user.id);
            }
        }
        // Users of single sign-on (subjects) have no user record. They lose their leases when their
        // issuer is removed or they are revoked, so after such a change all lease owners are
        // checked.
        let may_remove_subjects = match change {
            AuthChange::Batch(changes) => !changes.issuers.is_empty(),
            AuthChange::Revoke(all) => all
                .iter()
                .any(|it| matches!(it.target, RevocationTarget::Subject { .. })),
            _ => false,
        };
        if may_remove_subjects {
            tenant.expire_leases_of_deleted_owners();
        }
        Ok(self.done(tenant, Vec::new()))
    }

    /// Passes changed users and roles on to requests, to the store, and to the watch hub, which
    /// ends the watches that have lost their permission.
    pub(super) fn publish_auth(
        &mut self,
        tenant: &Tenant,
        state: Arc<AuthState>,
        applied: Applied,
    ) {
        let mut auth = tenant.auth.write();
        *auth = state.clone();
        // The hub needs a notice only if the tenant has watch streams. Count them under the lock,
        // so that a stream that is not counted is authorized with the new state.
        let watched = tenant.watches.stream_count() > 0;
        drop(auth);
        self.tenants.auth_changes.fetch_add(1, Ordering::Relaxed);
        self.changes
            .extend(applied.records.into_iter().map(|record| match record {
                RecordChange::Put(key, value) => Change::PutMeta(auth_key(tenant.id, &key), value),
                RecordChange::Drop(key) => Change::DropMeta(auth_key(tenant.id, &key)),
            }));
        let rights = match applied.affected {
            Affected::Nobody => None,
            Affected::ExternalCallersNamed(name) => Some(PermissionChange::NewUser(name)),
            affected => Some(PermissionChange::Changed { affected, state }),
        };
        if let Some(rights) = rights.filter(|_| watched) {
            self.flush_transactions();
            self.messages.push(Message::Auth(AuthNotice {
                tenant: tenant.id,
                revision: self.revision(tenant),
                rights,
            }));
        }
    }

    /// Adds a token key. With `retire_older_at`, the member's other keys retire then, unless they
    /// do so sooner. Keys that had retired when the new one was made are removed.
    pub(super) fn publish_token_key(
        &mut self,
        key: &TokenKeyRecord,
        retire_older_at: Option<u64>,
    ) -> Result<(), Refusal> {
        if !key.has_valid_kid() {
            return Err(Refusal::Malformed("token key id"));
        }
        // Keys are removed with their member, so the key of an unknown member would stay forever.
        if self.tenants.members.read().get(key.member).is_none() {
            return Err(Refusal::MemberNotFound);
        }
        let before = self.tenants.token_keys();
        // Drop the keys that had retired before the new key was made.
        let mut keys: Vec<TokenKeyRecord> = before
            .iter()
            .filter(|known| {
                let is_own = known.member == key.member;
                let retired = known
                    .retires_at
                    .map(|at| at.saturating_add(if is_own { 0 } else { CLOCK_SKEW_SECONDS }));
                known.kid == key.kid || retired.is_none_or(|at| at >= key.made_at)
            })
            .cloned()
            .collect();
        // In a rotation, the member's older keys stay valid until `retire_older_at` at most.
        if let Some(at) = retire_older_at {
            for known in &mut keys {
                if known.member == key.member && known.kid != key.kid {
                    known.retires_at = Some(known.retires_at.map_or(at, |sooner| sooner.min(at)));
                }
            }
        }
        // Publishing the same key again is harmless, but an id must never get another key or
        // member.
        match keys.iter().find(|known| known.kid == key.kid) {
            Some(known) if known.public_key != key.public_key || known.member != key.member => {
                return Err(Refusal::Malformed("token key id is already in use"));
            }
            Some(_) => {}
            None => {
                let own = |known: &&TokenKeyRecord| known.member == key.member;
                let retires_at = |known: &&TokenKeyRecord| known.retires_at.unwrap_or(u64::MAX);
                // If the member has the maximum number of keys, remove the one that would retire
                // first. Its tokens become invalid early, but no rotation is ever refused.
                if keys.iter().filter(own).count() >= KEYS_PER_MEMBER_MAX
                    && let Some(first) = keys.iter().filter(own).min_by_key(retires_at).cloned()
                {
                    keys.retain(|known| known.kid != first.kid);
                }
                keys.push(key.clone());
            }
        }
        // Write the difference between the old and the new list to the store.
        for known in before.iter() {
            if !keys.iter().any(|kept| kept.kid == known.kid) {
                self.changes.push(Change::DropMeta(token_key(&known.kid)));
            }
        }
        for kept in &keys {
            if !before.contains(kept) {
                self.changes
                    .push(Change::PutMeta(token_key(&kept.kid), kept.encode()));
            }
        }
        // Sort by id, as `restore_token_keys` does, so that a restart gives the same list.
        keys.sort_by(|a, b| a.kid.cmp(&b.kid));
        *self.tenants.token_keys.write() = Arc::new(keys);
        Ok(())
    }
}
