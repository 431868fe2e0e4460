//! Alarms: raising and clearing them.

use super::executor::{Executor, Outcome};
use crate::group_state::Tenants;
use crate::records::{BY_QUOTA, alarm_key};
use crate::request::response::{ALARMS_MAX, Alarm, AlarmKind, Refusal};
use crate::tenant_state::Tenant;
use bytes::Bytes;
use holdfast_auth::Caller;
use holdfast_storage::Change;
use holdfast_storage::backend::ReadError;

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
            if !tenant.alarms.list().contains(&alarm) {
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
            // The member may have proposed the alarm before it learned of its removal.
            return Err(Refusal::MemberNotFound);
        }
        // `None` at the limit of alarms, and otherwise whether the alarm is new.
        let raised = tenant.alarms.change(|alarms| {
            (alarms.len() < ALARMS_MAX || alarms.contains(&alarm)).then(|| alarms.insert(alarm))
        });
        let raised = raised.ok_or(Refusal::TooManyAlarms)?;
        let is_by_quota = *caller == Caller::Server && alarm.kind == AlarmKind::NoSpace;
        // An alarm that is also raised by hand, earlier or later, must be cleared by hand.
        if raised || !is_by_quota {
            let record = Bytes::from_static(if is_by_quota { BY_QUOTA } else { &[] });
            self.changes
                .push(Change::PutMeta(alarm_key(tenant.id, alarm), record));
        }
        Ok(self.done(tenant, vec![alarm]))
    }

    pub(super) fn clear(&mut self, tenant: &Tenant, alarm: Alarm) -> Outcome {
        let cleared = tenant.alarms.change(|alarms| alarms.remove(&alarm));
        if cleared {
            self.changes
                .push(Change::DropMeta(alarm_key(tenant.id, alarm)));
        }
        let alarms = cleared.then_some(alarm).into_iter().collect();
        Ok(self.done(tenant, alarms))
    }
}
