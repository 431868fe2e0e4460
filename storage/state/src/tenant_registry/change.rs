//! Changes of the registry, the replicated list of tenants. Every member gets the same result.

use super::{
    CLIENT_CA_BYTES_MAX, CLIENT_CAS_MAX, ClientCa, DEFAULT_LIMITS, MovePhase, MoveStep,
    OptionalCertificates, Registration, Registry, TENANTS_MAX, TenantError, TenantLimit,
    TenantLimits, TenantMode, TenantOwner, TenantRecord, TenantUid, check_name, record,
};
use crate::records::timeline::Timeline;
use crate::tenant_registry::{AppliedChange, TenantEffect};
use holdfast_auth::Revocation;
use holdfast_storage::{Change, TenantId};
use std::sync::Arc;

/// A change of the registry. Tenants are found by their names when it is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TenantChange {
    /// Create a tenant, with authentication enabled and `root` as its only user.
    Create {
        /// Its name.
        name: String,
        /// Its own limits.
        limits: TenantLimits,
        /// Its identity, which the proposing member has chosen at random.
        uid: TenantUid,
        /// Whether it accepts the platform's CA. If not, it accepts no client until
        /// [`TenantChange::Register`].
        accepts_platform_ca: bool,
        /// Gives both consents of [`OptionalCertificates`].
        has_optional_certificates: bool,
        /// The current time, in seconds since the epoch.
        now: u64,
        /// See [`TenantRecord::owner`].
        owner: Option<Arc<TenantOwner>>,
    },
    /// Register the first CAs of a tenant, or renew expired ones.
    Register {
        /// The tenant. Its name may have gone to another one since the proofs were verified.
        uid: TenantUid,
        /// The CAs.
        registration: Registration,
    },
    /// Change the settings that the platform chooses: all or none.
    Update(Box<TenantUpdate>),
    /// A step of a move from or to this cluster.
    Move {
        /// The tenant.
        uid: TenantUid,
        /// See [`super::Move::id`].
        id: u128,
        /// The step.
        step: MoveStep,
    },
    /// Back up all tenants to a new timeline from now on. Only the server itself does this.
    BeginTimeline(Timeline),
    /// Rename a tenant.
    Rename {
        /// The tenant.
        name: String,
        /// Its new name.
        new_name: String,
    },
    /// Suspend a tenant, or resume it.
    SetMode {
        /// The tenant.
        name: String,
        /// The new mode.
        mode: TenantMode,
    },
    /// Delete a tenant. It can be restored until its data is removed. Deleting it again can only
    /// shorten that time.
    Delete {
        /// The tenant.
        name: String,
        /// When its data is removed, in seconds since the epoch.
        purged_at: u64,
    },
    /// Restore a deleted tenant.
    Undelete {
        /// The tenant.
        name: String,
    },
    /// Replace a tenant by one with the same record and a new number, which has no data and serves
    /// nothing until a rollback. The proposer has checked that no member has a good copy.
    Reset {
        /// The tenant. A repeated command finds no tenant with this number.
        id: TenantId,
        /// The tenant continues [`crate::REVISION_STEP`] above this. The proposer chooses it so
        /// that the sum is the [`crate::raised_revision`].
        last_revision: u64,
        /// Its revocations, as far as any member can read them. Without them, a revoked
        /// certificate of `root` could roll the tenant back, or replace its CAs.
        revocations: Arc<[Revocation]>,
    },
    /// Remove the data of a deleted tenant permanently. Only the server itself does this.
    Purge {
        /// The tenant.
        id: TenantId,
        /// The current time, in seconds since the epoch.
        now: u64,
    },
}

/// New settings of a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenantUpdate {
    /// The tenant, or [`DEFAULT_LIMITS`].
    pub name: String,
    /// Limits to set.
    pub set: TenantLimits,
    /// Limits that have their defaults again.
    pub reset: Vec<TenantLimit>,
    /// Replaces [`TenantRecord::client_url`].
    pub client_url: Option<String>,
    /// Replaces [`TenantRecord::owner`].
    pub owner: Option<Option<Arc<TenantOwner>>>,
    /// Replaces [`OptionalCertificates::by_platform`].
    pub has_optional_certificates: Option<bool>,
}

impl TenantUpdate {
    pub(crate) fn has_only_limits(&self) -> bool {
        self.client_url.is_none()
            && self.owner.is_none()
            && self.has_optional_certificates.is_none()
    }

    /// The new address, if nothing else changes.
    pub(crate) fn only_client_url(&self) -> Option<&str> {
        let is_alone = self.set.is_empty()
            && self.reset.is_empty()
            && self.owner.is_none()
            && self.has_optional_certificates.is_none();
        self.client_url.as_deref().filter(|_| is_alone)
    }
}

impl From<TenantUpdate> for TenantChange {
    fn from(update: TenantUpdate) -> TenantChange {
        TenantChange::Update(Box::new(update))
    }
}

impl Registry {
    /// Applies a change.
    ///
    /// # Errors
    /// [`TenantError`]; nothing has changed.
    pub(crate) fn apply(&mut self, change: &TenantChange) -> Result<AppliedChange, TenantError> {
        match change {
            TenantChange::Create {
                name,
                limits,
                uid,
                accepts_platform_ca,
                has_optional_certificates,
                now,
                owner,
            } => self.create(TenantRecord {
                name: name.clone(),
                created_at: *now,
                uid: *uid,
                limits: limits.clone(),
                accepts_platform_ca: *accepts_platform_ca,
                // Accepting the platform's CA counts as the first registration.
                generation: u64::from(*accepts_platform_ca),
                optional_certificates: OptionalCertificates {
                    by_platform: *has_optional_certificates,
                    by_tenant: *has_optional_certificates,
                },
                owner: owner.clone(),
                ..TenantRecord::default()
            }),
            TenantChange::Register { uid, registration } => {
                let (id, _) = self.with_uid(*uid).ok_or(TenantError::NotFound)?;
                self.set_client_cas(id, registration)
            }
            TenantChange::Update(update) => self.update(update),
            TenantChange::Move { uid, id, step } => self.step_move(*uid, *id, step),
            TenantChange::BeginTimeline(timeline) => Ok(AppliedChange {
                id: crate::REGISTRY_ID,
                record: Arc::default(),
                effect: TenantEffect::None,
                changes: vec![timeline.change()],
            }),
            TenantChange::Rename { name, new_name } => self.rename(name, new_name),
            TenantChange::SetMode { name, mode } => {
                let (id, _) = self.find_non_default(name)?;
                self.change(id, |record| {
                    record.mode = *mode;
                    Ok(())
                })
            }
            TenantChange::Delete { name, purged_at } => self.delete(name, *purged_at),
            TenantChange::Undelete { name } => self.undelete(name),
            TenantChange::Reset {
                id,
                last_revision,
                revocations,
            } => self.reset(*id, *last_revision, revocations.clone()),
            TenantChange::Purge { id, now } => self.purge(*id, *now),
        }
    }

    /// Replaces the CAs that sign a tenant's client certificates.
    ///
    /// # Errors
    /// [`TenantError`]; nothing has changed.
    pub(crate) fn set_client_cas(
        &mut self,
        id: TenantId,
        registration: &Registration,
    ) -> Result<AppliedChange, TenantError> {
        if id == TenantId::DEFAULT {
            // Its CAs are those of the listeners.
            return Err(TenantError::Default);
        }
        let mut record = TenantRecord::clone(self.get(id).ok_or(TenantError::NotFound)?);
        record.check_present()?;
        // The generation counts registrations. Requiring the current one prevents the replay of an
        // old proof.
        if registration.generation != record.generation {
            return Err(TenantError::StaleRegistration);
        }
        if registration.client_cas.is_empty() && !registration.accepts_platform_ca {
            return Err(TenantError::NoClientCa);
        }
        self.check_cas(Some(id), &registration.client_cas)?;
        // A new CA gets the next sequence number, and a renewed CA keeps its number.
        self.last_sequence = self.last_sequence.saturating_add(1);
        let before = std::mem::replace(&mut record.client_cas, registration.client_cas.clone());
        for ca in &mut record.client_cas {
            let renewed = before.iter().find(|old| old.is_same_issuer(ca));
            ca.sequence = renewed.map_or(self.last_sequence, |old| old.sequence);
        }
        record.accepts_platform_ca = registration.accepts_platform_ca;
        record.generation = record.generation.saturating_add(1);
        let changes = vec![record::put_last(self.last, self.last_sequence)];
        Ok(self.put(id, record, TenantEffect::None, changes))
    }

    /// Replaces [`OptionalCertificates::by_tenant`].
    ///
    /// # Errors
    /// [`TenantError`]; nothing has changed.
    pub(crate) fn set_optional_certificates(
        &mut self,
        id: TenantId,
        is_optional: bool,
    ) -> Result<AppliedChange, TenantError> {
        if id == TenantId::DEFAULT {
            return Err(TenantError::Default);
        }
        self.change(id, |record| {
            record.optional_certificates.by_tenant = is_optional;
            record.check_present()
        })
    }

    fn change_default_limits(
        &mut self,
        set: &TenantLimits,
        reset: &[TenantLimit],
    ) -> AppliedChange {
        self.default_limits
            .retain(|limit, _| !reset.contains(limit));
        self.default_limits.extend(set);
        self.count_change(TenantId(0));
        AppliedChange {
            id: TenantId(0),
            record: Arc::new(self.default_limits_record()),
            effect: TenantEffect::AllLimits,
            changes: vec![record::put_default_limits(&self.default_limits)],
        }
    }

    /// The default limits in the form of a tenant's record.
    pub fn default_limits_record(&self) -> TenantRecord {
        TenantRecord {
            name: DEFAULT_LIMITS.to_owned(),
            limits: self.default_limits.clone(),
            ..TenantRecord::default()
        }
    }

    fn create(&mut self, record: TenantRecord) -> Result<AppliedChange, TenantError> {
        check_name(&record.name)?;
        self.check_name_is_free(&record.name)?;
        if self.by_uid.contains_key(&record.uid) {
            return Err(TenantError::Exists);
        }
        let id = self.next_id()?;
        self.last = id;
        let changes = vec![record::put_last(id, self.last_sequence)];
        Ok(self.put(id, record, TenantEffect::Created, changes))
    }

    pub(super) fn next_id(&self) -> Result<TenantId, TenantError> {
        let number = self.last.0.checked_add(1);
        let is_valid = |number: &u32| {
            *number < crate::transfer::rollback::STAGING_BIT && self.records.len() < TENANTS_MAX
        };
        number
            .filter(is_valid)
            .map(TenantId)
            .ok_or(TenantError::TooMany)
    }

    fn rename(&mut self, name: &str, new_name: &str) -> Result<AppliedChange, TenantError> {
        let (id, record) = self.find_non_default(name)?;
        check_name(new_name)?;
        self.check_name_is_free(new_name)?;
        let mut record = TenantRecord::clone(record);
        new_name.clone_into(&mut record.name);
        Ok(self.put(id, record, TenantEffect::None, Vec::new()))
    }

    fn delete(&mut self, name: &str, purged_at: u64) -> Result<AppliedChange, TenantError> {
        let (id, record) = self.named(name).ok_or(TenantError::NotFound)?;
        if id == TenantId::DEFAULT {
            return Err(TenantError::Default);
        }
        // A tenant cannot be deleted while it moves away, except during an abort: an abort never
        // ends if the target has opened and then removed the tenant.
        if record
            .move_phase()
            .is_some_and(|phase| phase.is_sending() && phase != MovePhase::Aborting)
        {
            return Err(TenantError::Moving);
        }
        self.change(id, |record| {
            record.purged_at = Some(record.purged_at.unwrap_or(u64::MAX).min(purged_at));
            Ok(())
        })
    }

    fn undelete(&mut self, name: &str) -> Result<AppliedChange, TenantError> {
        let (id, _) = self.named(name).ok_or(TenantError::NotFound)?;
        self.change(id, |record| {
            match (record.purged_at.take(), record.move_phase()) {
                (None, _) => Err(TenantError::NotDeleted),
                (_, Some(MovePhase::Moved | MovePhase::Receiving)) => Err(TenantError::LeftByMove),
                _ => Ok(()),
            }
        })
    }

    fn reset(
        &mut self,
        replaced: TenantId,
        last_revision: u64,
        revocations: Arc<[Revocation]>,
    ) -> Result<AppliedChange, TenantError> {
        if replaced == TenantId::DEFAULT {
            return Err(TenantError::Default);
        }
        let record = TenantRecord::clone(self.get(replaced).ok_or(TenantError::NotFound)?);
        // The other side of a move may have a good copy.
        record.check_startable()?;
        let id = self.next_id()?;
        self.last = id;
        let changes = vec![
            record::put_last(id, self.last_sequence),
            record::drop_tenant(replaced),
        ];
        self.unlink(replaced);
        self.count_change(replaced);
        Ok(self.put(
            id,
            record,
            TenantEffect::Reset {
                replaced,
                last_revision,
                revocations,
            },
            changes,
        ))
    }

    fn purge(&mut self, id: TenantId, now: u64) -> Result<AppliedChange, TenantError> {
        let record = self.get(id).ok_or(TenantError::NotFound)?.clone();
        // It may have been restored since this was proposed.
        if record.purged_at.is_none_or(|at| at > now) {
            return Err(TenantError::NotDeleted);
        }
        let changes = vec![record::drop_tenant(id)];
        self.unlink(id);
        self.count_change(id);
        Ok(AppliedChange {
            id,
            record,
            effect: TenantEffect::Purged,
            changes,
        })
    }

    /// Finds a tenant that is neither deleted nor unavailable because of a move.
    fn find(&self, name: &str) -> Result<(TenantId, &Arc<TenantRecord>), TenantError> {
        let (id, record) = self.named(name).ok_or(TenantError::NotFound)?;
        if record.is_deleted() {
            return Err(TenantError::Deleted);
        }
        record.check_present()?;
        Ok((id, record))
    }

    /// Like [`Registry::find`], for changes that tenant `default` does not allow: its users
    /// administer the platform.
    fn find_non_default(&self, name: &str) -> Result<(TenantId, &Arc<TenantRecord>), TenantError> {
        match self.find(name)? {
            (TenantId::DEFAULT, _) => Err(TenantError::Default),
            found => Ok(found),
        }
    }

    fn update(&mut self, update: &TenantUpdate) -> Result<AppliedChange, TenantError> {
        let TenantUpdate {
            name,
            set,
            reset,
            client_url,
            owner,
            has_optional_certificates,
        } = update;
        if name == DEFAULT_LIMITS && update.has_only_limits() {
            return Ok(self.change_default_limits(set, reset));
        }
        // Such a limit on `default` could refuse even the request that removes it.
        let stops_requests = set.keys().any(|limit| limit.stops_requests());
        let (id, _) =
            match stops_requests || client_url.is_some() || has_optional_certificates.is_some() {
                true => self.find_non_default(name)?,
                false => self.find(name)?,
            };
        self.change(id, |record| {
            record.limits.retain(|limit, _| !reset.contains(limit));
            record.limits.extend(set);
            if let Some(url) = client_url {
                record.client_url.clone_from(url);
            }
            if let Some(owner) = owner {
                record.owner.clone_from(owner);
            }
            if let Some(is_optional) = has_optional_certificates {
                record.optional_certificates.by_platform = *is_optional;
            }
            Ok(())
        })
    }

    pub(super) fn change(
        &mut self,
        id: TenantId,
        change: impl FnOnce(&mut TenantRecord) -> Result<(), TenantError>,
    ) -> Result<AppliedChange, TenantError> {
        let record = self.get(id).ok_or(TenantError::NotFound)?;
        let mut record = TenantRecord::clone(record);
        change(&mut record)?;
        Ok(self.put(id, record, TenantEffect::None, Vec::new()))
    }

    pub(super) fn put(
        &mut self,
        id: TenantId,
        record: TenantRecord,
        effect: TenantEffect,
        mut changes: Vec<Change>,
    ) -> AppliedChange {
        changes.push(record::put_tenant(id, &record));
        self.set(id, record.clone());
        self.count_change(id);
        AppliedChange {
            id,
            record: Arc::new(record),
            effect,
            changes,
        }
    }

    /// Checks that no tenant has this name.
    ///
    /// # Errors
    /// [`TenantError`].
    pub fn check_name_is_free(&self, name: &str) -> Result<(), TenantError> {
        match self.named(name) {
            Some((_, record)) if record.is_deleted() => Err(TenantError::ExistsDeleted),
            Some(_) => Err(TenantError::Exists),
            None => Ok(()),
        }
    }

    /// Checks that a tenant (`None`: a new one) can have these CAs.
    ///
    /// # Errors
    /// [`TenantError`].
    pub fn check_cas(
        &self,
        id: Option<TenantId>,
        client_cas: &[ClientCa],
    ) -> Result<(), TenantError> {
        let is_too_long = |ca: &ClientCa| ca.certificate.len() > CLIENT_CA_BYTES_MAX;
        if client_cas.len() > CLIENT_CAS_MAX || client_cas.iter().any(is_too_long) {
            return Err(TenantError::TooManyClientCas);
        }
        for (position, ca) in client_cas.iter().enumerate() {
            let owner = self.by_ca.get(&ca.key_sha256).copied();
            if owner.is_some() && owner != id {
                return Err(TenantError::ClientCaInUse);
            }
            // Copies would share an early sequence number, and displace later CAs of that subject.
            if client_cas[..position]
                .iter()
                .any(|other| other.is_same_issuer(ca))
            {
                return Err(TenantError::DuplicateClientCa);
            }
        }
        Ok(())
    }
}
