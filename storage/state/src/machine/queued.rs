//! A committed command that waits in its tenant's backlog, and the state record that stores it.
//!
//! The platform's state moves on while the command waits, and members execute it at different
//! times. To get the same result everywhere, the command carries a copy of what it needs of that
//! state.

use crate::command::Command;
use crate::group_state::Tenants;
use crate::records::error::{RestoreError, damaged};
use crate::records::{Records, key_suffix, record_key, with_prefix};
use crate::serving::state::ServingState;
use crate::serving::table::RequestKind;
use crate::tenant_registry::TenantLimit;
use crate::tenant_state::Tenant;
use crate::tenant_state::lag::CommandPosition;
use bytes::{Buf, BufMut, Bytes};
use holdfast_storage::backend::Store;
use holdfast_storage::{RecordKind, TenantId};

/// The length of an encoded [`PlatformContext`]: two bytes of flags, and three limits.
const CONTEXT_BYTES: usize = 26;

/// The memory of a queued command besides its record.
const OVERHEAD_BYTES: usize = 256;

/// The parts of the platform's state that a tenant's command depends on, as of its position in the
/// log.
#[derive(Clone, Copy, Default)]
pub(super) struct PlatformContext {
    /// The serving state that the platform has set for the tenant, such as suspended or read-only.
    pub(super) serving: ServingState,
    /// Whether the command raises an alarm for a removed member.
    pub(super) is_member_removed: bool,
    pub(super) keys_max: u64,
    pub(super) users_max: u64,
    pub(super) roles_max: u64,
}

impl PlatformContext {
    pub(super) fn of(tenants: &Tenants, tenant: &Tenant, command: &Command) -> PlatformContext {
        let limit = |limit| tenant.limit(limit).unwrap_or(u64::MAX);
        PlatformContext {
            serving: tenant.serving.platform_state(),
            is_member_removed: matches!(command, Command::RaiseAlarm(alarm)
                if tenants.members.read().is_removed(alarm.member)),
            keys_max: limit(TenantLimit::Keys),
            users_max: limit(TenantLimit::Users),
            roles_max: limit(TenantLimit::Roles),
        }
    }
}

/// A committed command that is not applied yet.
#[derive(Clone)]
pub(super) struct QueuedCommand {
    pub(super) position: CommandPosition,
    pub(super) context: PlatformContext,
    /// The context, and then the command as in the log.
    pub(super) record: Bytes,
}

impl QueuedCommand {
    /// Copies the command, which would otherwise keep its whole entry in memory.
    pub(super) fn new(position: CommandPosition, context: PlatformContext, encoded: &[u8]) -> Self {
        let mut record = Vec::with_capacity(CONTEXT_BYTES + encoded.len());
        let is_writable = context.serving.permits(RequestKind::Write);
        let is_away = !context.serving.permits(RequestKind::Connect);
        record.put_u8(u8::from(is_writable) | u8::from(is_away) << 1);
        record.put_u8(context.is_member_removed.into());
        for limit in [context.keys_max, context.users_max, context.roles_max] {
            record.put_u64_le(limit);
        }
        record.put_slice(encoded);
        QueuedCommand {
            position,
            context,
            record: record.into(),
        }
    }

    pub(super) fn encoded(&self) -> Bytes {
        self.record.slice(CONTEXT_BYTES..)
    }

    pub(super) fn changes_platform_users(&self) -> bool {
        Command::dependencies(&self.encoded()).changes_platform_users
    }

    /// Leaves the command in the store until the tenant's quarantine ends.
    pub(super) fn wait_for_repair(&self, tenant: &Tenant) {
        let (bytes, changes_platform_users) = (self.memory_bytes(), self.changes_platform_users());
        tenant
            .quarantine
            .add_waiting(self.position, bytes, changes_platform_users);
    }

    /// Notes which commands of a quarantined tenant wait in the store, without keeping them in
    /// memory.
    pub(super) fn find_waiting(store: &Store, tenant: &Tenant) -> Result<(), RestoreError> {
        // A command is stored before it is noted. So this order misses none that arrives meanwhile.
        tenant.quarantine.clear_waiting();
        let prefix = record_key(RecordKind::Queued, tenant.id, &[]);
        let invalid = store.view().meta_where(&prefix, &mut |key, record| {
            let command = QueuedCommand::decode(tenant.id, key_suffix(key), record);
            command.map(|it| it.wait_for_repair(tenant)).is_none()
        })?;
        QueuedCommand::restore(&invalid, tenant.id).map(drop)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        OVERHEAD_BYTES + self.record.len()
    }

    /// The key of the record of a tenant's command.
    pub(super) fn key(tenant: TenantId, position: CommandPosition) -> Bytes {
        let mut rest = position.index.to_be_bytes().to_vec();
        rest.put_u32(position.offset);
        rest.put_u32(position.effect);
        record_key(RecordKind::Queued, tenant, &rest)
    }

    /// The stored backlog of a tenant, in the order of the log.
    pub(super) fn restore(records: &Records, tenant: TenantId) -> Result<Vec<Self>, RestoreError> {
        let prefix = record_key(RecordKind::Queued, tenant, &[]);
        let decode = |(key, record): &(Bytes, Bytes)| {
            QueuedCommand::decode(tenant, &key[prefix.len()..], record)
                .ok_or_else(|| damaged(key, "not a queued command"))
        };
        with_prefix(records, &prefix).iter().map(decode).collect()
    }

    fn decode(tenant: TenantId, mut key: &[u8], record: &Bytes) -> Option<QueuedCommand> {
        let position = CommandPosition {
            index: key.try_get_u64().ok().filter(|index| *index > 0)?,
            offset: key.try_get_u32().ok()?,
            effect: key.try_get_u32().ok()?,
        };
        let mut rest = record.clone();
        // The record has one number for states that treat all commands alike.
        let states = [
            ServingState::ReadOnly,
            ServingState::Active,
            ServingState::Elsewhere,
        ];
        let context = PlatformContext {
            serving: *states.get(usize::from(rest.try_get_u8().ok()?))?,
            is_member_removed: rest.try_get_u8().ok()? != 0,
            keys_max: rest.try_get_u64_le().ok()?,
            users_max: rest.try_get_u64_le().ok()?,
            roles_max: rest.try_get_u64_le().ok()?,
        };
        let (owner, _, command) = Command::decode_next(&mut rest).ok()??;
        let is_valid = owner == tenant && !command.changes_platform();
        (is_valid && key.is_empty() && rest.is_empty()).then(|| QueuedCommand {
            position,
            context,
            record: record.clone(),
        })
    }
}
