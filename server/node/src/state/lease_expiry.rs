//! Synchronizes requests that wait for lease expiry with the task that revokes leases.

use holdfast_consensus::Status;
use holdfast_state::Tenant;
use std::time::Duration;
use tokio::sync::Notify;

/// How often leases are checked for expiry: 500 ms, as in etcd.
pub const LEASE_INTERVAL: Duration = Duration::from_millis(500);

/// Notifications between requests that wait for expired leases to be revoked and the task that
/// revokes them.
#[derive(Default)]
pub struct LeaseExpiry {
    /// Notified when a request waits.
    pub wanted: Notify,
    /// Notified after each round of revocations.
    pub made: Notify,
}

impl LeaseExpiry {
    /// Waits until expired leases and their keys are deleted, or until this member loses
    /// leadership.
    pub async fn wait(&self, status: &Status, tenant: &Tenant, leases: &[i64]) {
        loop {
            let made = self.made.notified();
            let is_there = leases.iter().any(|id| tenant.leases.contains(*id));
            if !is_there || !status.leads() {
                return;
            }
            self.wanted.notify_one();
            // One round may not revoke all of them.
            let _ = tokio::time::timeout(LEASE_INTERVAL, made).await;
        }
    }
}
