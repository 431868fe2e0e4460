//! The components that authenticate clients and audit their requests.

use crate::reloads::ReloadFailures;
use bytes::Bytes;
use holdfast_audit::{Auditor, NodeKey};
use holdfast_auth::Caller;
use holdfast_login::Tokens;
use holdfast_login::login::Logins;
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;

/// Tokens, passwords and the audit log.
pub struct Security {
    /// Keys that sign and verify tokens.
    pub tokens: Tokens,
    /// Hashes and verifies passwords.
    pub logins: Arc<Logins>,
    /// The audit log.
    pub auditor: Auditor,
    /// Signs the audit log's checkpoints.
    pub audit_key: NodeKey,
    /// Changed certificates, keys and rules that could not be reloaded.
    pub reload_failures: ReloadFailures,
    /// The number of removed members, and the time when this member learned of the last one. Audit
    /// searches report a gap until then.
    pub(crate) removals: Mutex<(usize, String)>,
    /// Users with a password change in progress.
    changing_passwords: Mutex<HashSet<(TenantId, Option<Bytes>, String)>>,
}

/// A password change in progress. Until it is dropped, the same caller cannot begin another change
/// for the same user.
pub struct PasswordChange<'a> {
    security: &'a Security,
    /// The tenant, the caller, and the user whose password changes.
    change: (TenantId, Option<Bytes>, String),
}

impl Drop for PasswordChange<'_> {
    fn drop(&mut self) {
        self.security.changing_passwords.lock().remove(&self.change);
    }
}

impl Security {
    /// Starts without a password change in progress.
    pub fn new(
        tokens: Tokens,
        logins: Arc<Logins>,
        auditor: Auditor,
        audit_key: NodeKey,
    ) -> Security {
        Security {
            tokens,
            logins,
            auditor,
            audit_key,
            reload_failures: ReloadFailures::default(),
            removals: Default::default(),
            changing_passwords: Mutex::default(),
        }
    }

    /// Starts a password change, unless the same caller is changing this user's password already.
    /// This limits the CPU time for password hashing. The limit is per caller, so that a user
    /// cannot keep an administrator from resetting its password.
    pub fn begin_password_change(
        &self,
        tenant: TenantId,
        caller: &Caller,
        user: &str,
    ) -> Option<PasswordChange<'_>> {
        let change = (tenant, caller.owner(), user.to_owned());
        let is_first = self.changing_passwords.lock().insert(change.clone());
        is_first.then(|| PasswordChange {
            security: self,
            change,
        })
    }
}
