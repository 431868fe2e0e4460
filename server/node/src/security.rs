//! What authenticates clients, and records their requests.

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
    /// The check of passwords.
    pub logins: Arc<Logins>,
    /// The audit log.
    pub auditor: Auditor,
    /// Signs the audit log's checkpoints.
    pub audit_key: NodeKey,
    /// Users with a password change in progress.
    changing_passwords: Mutex<HashSet<(TenantId, Option<Bytes>, String)>>,
}

/// A password change in progress. Other changes of the same user are rejected until it is dropped.
pub struct PasswordChange<'a> {
    security: &'a Security,
    /// The tenant, who changes the password, and of which user.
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
            changing_passwords: Mutex::default(),
        }
    }

    /// Starts a password change, unless the same caller is changing this user's password already.
    /// This limits the CPU time for password hashing. Users cannot prevent an administrator from
    /// resetting their password.
    pub fn password_change(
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
