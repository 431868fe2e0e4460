//! Synchronizes requests that wait for lease expiry with the task that revokes leases.
//!
//! A keep-alive for an expired lease responds only after the lease and its keys are deleted. It
//! requests a round of revocations, so that it need not wait for the next periodic one.

use holdfast_consensus::Status;
use holdfast_state::Tenant;
use std::time::Duration;
use tokio::sync::{Notify, RwLock};

/// How often leases are checked for expiry: 500 ms, as in etcd.
pub const LEASE_EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

/// Notifications between requests that wait for expired leases to be revoked and the task that
/// revokes them.
#[derive(Default)]
pub struct LeaseExpiry {
    /// Held for writing from the choice of a round's commands until they are in the log. A renewal
    /// waits for that before it resets a checkpoint, so that the reset cannot overtake it. So does
    /// `lease_renewal::time_to_live`.
    pub round: RwLock<()>,
    /// Notified when a request waits.
    pub round_requested: Notify,
    /// Notified after each round of revocations.
    pub round_finished: Notify,
}

impl LeaseExpiry {
    /// Waits until expired leases and their keys are deleted, or until this member loses
    /// leadership.
    pub async fn wait(&self, status: &Status, tenant: &Tenant, leases: &[i64]) {
        loop {
            let round_finished = self.round_finished.notified();
            let any_exists = leases.iter().any(|id| tenant.leases.contains(*id));
            if !any_exists || !status.leads() {
                return;
            }
            self.round_requested.notify_one();
            // One round may not revoke all of them.
            let _ = tokio::time::timeout(LEASE_EXPIRY_INTERVAL, round_finished).await;
        }
    }
}
