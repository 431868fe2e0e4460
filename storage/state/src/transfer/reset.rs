//! The contents of a new tenant, and of one that is reset because no member has a good copy.
//!
//! Members may have stopped at different commands of a damaged tenant, so a reset uses nothing of
//! its state. The replacement has a new number and only the user `root`. It is closed until that
//! user commits a rollback: a control plane that found it empty would remove its workloads.

use crate::records::{auth_key, record_key};
use crate::transfer::import::{ImportProgress, ImportSource};
use crate::transfer::transfers::encode_progress;
use bytes::Bytes;
use holdfast_auth::{AuthChange, AuthError, AuthState, ROOT, RecordChange};
use holdfast_storage::{RecordKind, TenantId};

/// The contents of a tenant that awaits a rollback.
pub struct ResetTenant {
    /// Its revision, at which it is also compacted.
    pub(crate) revision: i64,
    pub(crate) auth: AuthState,
}

impl ResetTenant {
    pub(crate) const IMPORT: ImportProgress = ImportProgress {
        source: ImportSource::Reset,
        source_compacted: 0,
        is_following: false,
    };

    /// The contents that replace a tenant, at `revision`.
    ///
    /// # Errors
    /// [`AuthError`] if `root` cannot be created.
    pub fn at(revision: i64) -> Result<ResetTenant, AuthError> {
        Ok(ResetTenant {
            revision,
            auth: initial_users()?.0,
        })
    }

    /// Its state records, ordered by key.
    pub fn records(&self, id: TenantId) -> Vec<(Bytes, Bytes)> {
        let revision = Bytes::copy_from_slice(&self.revision.to_le_bytes());
        let mut records = vec![
            (record_key(RecordKind::Revision, id, &[]), revision.clone()),
            (record_key(RecordKind::Compacted, id, &[]), revision),
            (
                record_key(RecordKind::Import, id, &[]),
                encode_progress(&Self::IMPORT),
            ),
        ];
        records.extend(
            self.auth
                .records()
                .map(|(key, value)| (auth_key(id, &key), value)),
        );
        records.sort_unstable();
        records
    }
}

/// The users of a new tenant: only `root`, without a password. Authentication is enabled.
pub(crate) fn initial_users() -> Result<(AuthState, Vec<RecordChange>), AuthError> {
    let mut auth = AuthState::new();
    let mut records = Vec::new();
    let root = || ROOT.to_owned();
    for change in [
        AuthChange::UserAdd {
            name: root(),
            password: None,
        },
        AuthChange::RoleAdd { name: root() },
        AuthChange::UserGrantRole {
            user: root(),
            role: root(),
        },
        AuthChange::Enable,
    ] {
        records.extend(auth.apply(&change)?.records);
    }
    Ok((auth, records))
}
