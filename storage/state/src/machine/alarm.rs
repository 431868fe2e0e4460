//! Alarms: raising and clearing them, and what is refused while one is raised.

use super::executor::{Executor, Outcome};
use crate::command::Command;
use crate::records::{BY_QUOTA, alarm_bit, alarm_key};
use crate::request::answer::{Alarm, AlarmKind, Refusal};
use crate::tenant::{Tenant, alarm_bits};
use crate::tenants::Tenants;
use crate::transfer::import::ImportStep;
use crate::transfer::rollback::RollbackStep;
use bytes::Bytes;
use holdfast_auth::Caller;
use holdfast_storage::Change;
use holdfast_storage::backend::ReadError;
use std::sync::atomic::Ordering;

/// Maximum alarms of one tenant: two for each of many members. Clients choose the member id, so
/// there is no other limit.
pub const ALARMS_MAX: usize = 1_024;

impl Tenants {
    /// The alarms of a tenant that servers raised because its quota was used up.
    ///
    /// # Errors
    /// [`ReadError`] if the store cannot be read.
    pub fn quota_alarms(&self, tenant: &Tenant) -> Result<Vec<Alarm>, ReadError> {
        let mut found = Vec::new();
        for member in self.members().iter() {
            let alarm = Alarm {
                member: member.id,
                kind: AlarmKind::NoSpace,
            };
            if !tenant.alarms.read().contains(&alarm) {
                continue;
            }
            let records = self.store.view().meta(&alarm_key(tenant.id, alarm))?;
            if records.into_iter().any(|(_, value)| value == BY_QUOTA) {
                found.push(alarm);
            }
        }
        Ok(found)
    }
}

impl Executor {
    pub(super) fn raise(&mut self, tenant: &Tenant, caller: &Caller, alarm: Alarm) -> Outcome {
        if self.context.is_member_removed {
            // It may have proposed this before it learned of its removal.
            return Err(Refusal::MemberNotFound);
        }
        let mut alarms = tenant.alarms.write();
        if alarms.len() >= ALARMS_MAX && !alarms.contains(&alarm) {
            return Err(Refusal::TooManyAlarms);
        }
        let raised = alarms.insert(alarm);
        drop(alarms);
        let is_by_quota = *caller == Caller::Server && alarm.kind == AlarmKind::NoSpace;
        // An alarm that is also raised by hand, earlier or later, must be cleared by hand.
        if raised || !is_by_quota {
            let record = Bytes::from_static(if is_by_quota { BY_QUOTA } else { &[] });
            self.changes
                .push(Change::PutMeta(alarm_key(tenant.id, alarm), record));
        }
        refresh_alarm_bits(tenant);
        Ok(self.done(tenant, vec![alarm]))
    }

    pub(super) fn clear(&mut self, tenant: &Tenant, alarm: Alarm) -> Outcome {
        let cleared = tenant.alarms.write().remove(&alarm);
        if cleared {
            self.changes
                .push(Change::DropMeta(alarm_key(tenant.id, alarm)));
        }
        refresh_alarm_bits(tenant);
        let alarms = cleared.then_some(alarm).into_iter().collect();
        Ok(self.done(tenant, alarms))
    }
}

pub(super) fn check_alarms(alarms: u8, command: &Command) -> Result<(), Refusal> {
    if alarms & alarm_bit(AlarmKind::Corrupt) != 0
        && !matches!(
            command,
            Command::RaiseAlarm(_)
                | Command::ClearAlarm(_)
                | Command::LeaseCheckpoint(_)
                // A tenant can raise the alarm itself, and has no backups during a rollback.
                | Command::Import(ImportStep::Rollback(
                    RollbackStep::Continue(_) | RollbackStep::Discard(_)
                ))
                // Changes of permissions must not wait until the data is repaired. etcd accepts
                // these, too.
                | Command::Auth(_)
        )
    {
        return Err(Refusal::Corrupt);
    }
    let needs_space = match command {
        Command::Put(_) | Command::LeaseGrant { .. } => true,
        Command::Import(ImportStep::Rows { .. } | ImportStep::Leases(_)) => true,
        Command::Txn(txn) => txn.has_put(),
        _ => false,
    };
    if needs_space && alarms & alarm_bit(AlarmKind::NoSpace) != 0 {
        return Err(Refusal::NoSpace);
    }
    Ok(())
}

pub(super) fn refresh_alarm_bits(tenant: &Tenant) {
    let bits = alarm_bits(&tenant.alarms.read());
    tenant.alarm_bits.store(bits, Ordering::Release);
}
