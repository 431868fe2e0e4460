//! Reads the revocations of a tenant in quarantine, which its reset must keep.

use super::queued::QueuedCommand;
use crate::command::Command;
use crate::group_state::Tenants;
use crate::records::tenant_records::decode_auth_state;
use crate::tenant_state::Tenant;
use holdfast_auth::{AuthChange, Revocation};
use holdfast_storage::backend::ReadError;

impl Tenants {
    /// All revocations of a tenant that this member can still read, with repetitions. Blocks.
    ///
    /// They include those among the waiting commands: a member that has lost its records since may
    /// have applied and acknowledged them.
    ///
    /// # Errors
    /// The store cannot be read now, for another reason than damage.
    pub fn readable_revocations(&self, tenant: &Tenant) -> Result<Vec<Revocation>, ReadError> {
        let mut all = Vec::from_iter(tenant.auth_copy().revocations().cloned());
        let records = match self.store.view().records_of(tenant.id) {
            Err(error) if error.is_catalog_damage() => return Ok(all),
            read => read?,
        };
        // The state in memory is only a placeholder if any record was invalid at the start.
        if let Ok(stored) = decode_auth_state(&records, tenant.id) {
            all.extend(stored.revocations().cloned());
        }
        // One record at a time, so that an invalid command does not hide the others.
        let restore = |record| QueuedCommand::restore(record, tenant.id).unwrap_or_default();
        for waiting in records.chunks(1).flat_map(restore) {
            if let Ok(Some((_, _, Command::Auth(AuthChange::Revoke(revocations))))) =
                Command::decode_next(&mut waiting.encoded())
            {
                all.extend_from_slice(&revocations);
            }
        }
        Ok(all)
    }
}
