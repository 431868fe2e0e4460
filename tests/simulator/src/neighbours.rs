//! Tenants other than `default`, to check isolation. Each tenant has its own model, which sees only
//! that tenant's commands. So any effect on another tenant is a mismatch with its model.

use crate::expected::Expected;
use crate::node::{Input, TicketOwner};
use crate::plan::SECOND;
use crate::world::{Event, World};
use holdfast_auth::{Caller, KeyRange};
use holdfast_model::Model;
use holdfast_state::request::DeleteRange;
use holdfast_state::{Command, TenantChange, TenantError, TenantLimits, TenantMode, TenantUid};
use holdfast_storage::TenantId;
use std::collections::BTreeMap;

/// The name of every neighbour. Only one exists at a time, so the name is reused.
const NAME: &str = "neighbour";

/// The tenants other than the default one, in the model.
#[derive(Default)]
pub(crate) struct Neighbours {
    models: BTreeMap<TenantId, Model>,
    /// The number of the newest one.
    last: u32,
    /// Whether the newest neighbour is deleted but not yet purged; `None` if it does not exist.
    deleted: Option<bool>,
}

impl Neighbours {
    /// The newest tenant, which may be removed.
    fn newest(&self) -> TenantId {
        TenantId(self.last.max(TenantId::DEFAULT.0 + 1))
    }

    pub(crate) fn revision(&self, tenant: TenantId) -> i64 {
        self.models.get(&tenant).map_or(1, |model| model.revision)
    }

    pub(crate) fn compacted(&self, tenant: TenantId) -> i64 {
        self.models.get(&tenant).map_or(-1, |model| model.compacted)
    }

    /// Applies a command of another tenant than the default one.
    pub(crate) fn apply(
        &mut self,
        tenant: TenantId,
        caller: &Caller,
        command: &Command,
    ) -> Expected {
        match self.models.get_mut(&tenant) {
            Some(model) => Expected::Outcome(model.apply_by(caller, command)),
            None => Expected::Outcome(Err(TenantError::NotFound.into())),
        }
    }

    /// Applies a change of the tenants.
    pub(crate) fn change(&mut self, change: &TenantChange) -> Expected {
        match self.try_change(change) {
            Ok(tenant) => Expected::Tenant(tenant),
            Err(error) => Expected::Outcome(Err(error.into())),
        }
    }

    fn try_change(&mut self, change: &TenantChange) -> Result<TenantId, TenantError> {
        let newest = self.newest();
        match (change, self.deleted) {
            (TenantChange::Create { .. }, Some(false)) => Err(TenantError::Exists),
            (TenantChange::Create { .. }, Some(true)) => Err(TenantError::ExistsDeleted),
            (TenantChange::Create { .. }, None) => {
                self.last = self.last.max(TenantId::DEFAULT.0) + 1;
                self.deleted = Some(false);
                let tenant = self.newest();
                self.models.insert(tenant, Model::default());
                Ok(tenant)
            }
            (TenantChange::Purge { id, .. }, deleted) => {
                if *id != newest || deleted.is_none() {
                    return Err(TenantError::NotFound);
                }
                if deleted == Some(false) {
                    return Err(TenantError::NotDeleted);
                }
                self.deleted = None;
                self.models.remove(id);
                Ok(*id)
            }
            (_, None) => Err(TenantError::NotFound),
            (TenantChange::Undelete { .. }, Some(true)) => {
                self.deleted = Some(false);
                Ok(newest)
            }
            (TenantChange::Undelete { .. }, Some(false)) => Err(TenantError::NotDeleted),
            (TenantChange::Delete { .. }, Some(_)) => {
                self.deleted = Some(true);
                Ok(newest)
            }
            (_, Some(true)) => Err(TenantError::Deleted),
            (_, Some(false)) => Ok(newest),
        }
    }
}

impl World {
    /// Lets the leader propose something for another tenant.
    pub(crate) fn neighbour(&mut self) {
        // A repair needs rows, and commands that arrive meanwhile.
        let is_busy = self.has_damage() && !self.faults_ended;
        let delay = self.random.around(self.plan.think_time) / if is_busy { 8 } else { 1 };
        self.schedule(delay.min(SECOND), Event::Neighbour);
        if self.faults_ended {
            return;
        }
        let newest = self.oracle().neighbours.newest();
        let (tenant, command) = match self.random.below(40) {
            0..=3 => (
                TenantId::DEFAULT,
                Command::Tenant(self.random_tenant_change(newest)),
            ),
            4 => (newest, Command::LeaseGrant { id: 7, ttl: 5 }),
            5 => (newest, Command::LeaseRevoke { id: 7 }),
            6..=8 => {
                let revision = self.random.between(1, 30) as i64;
                (newest, Command::Compact { revision })
            }
            9..=12 => {
                let delete = DeleteRange {
                    keys: KeyRange::All,
                    previous: self.random.percent(50),
                };
                (newest, Command::DeleteRange(delete))
            }
            13..=20 => (newest, Command::Txn(self.random_txn(0))),
            _ => (newest, Command::Put(self.random_put(0))),
        };
        let slot = self.random.below(self.nodes.len() as u64) as usize;
        self.propose_if_leader(slot, tenant, &command);
    }

    /// Only the leader may propose commands without a client.
    pub(crate) fn propose_if_leader(&mut self, slot: usize, tenant: TenantId, command: &Command) {
        let mut data = Vec::new();
        command.encode(tenant, &Caller::Server, &mut data);
        let Some(process) = &mut self.nodes[slot].process else {
            return;
        };
        let status = process.replica.core.status().clone();
        if !status.leads() {
            return;
        }
        let ticket = process.ticket(TicketOwner::Internal);
        self.oracle().counters.neighbour_commands += 1;
        let term = status.term();
        let tickets = vec![ticket];
        self.push_input(
            slot,
            Input::ProposeInTerm {
                term,
                data,
                tickets,
            },
        );
    }

    fn random_tenant_change(&mut self, newest: TenantId) -> TenantChange {
        let name = NAME.to_owned();
        match self.random.below(10) {
            0..=4 => TenantChange::Create {
                name,
                limits: TenantLimits::new(),
                uid: TenantUid(u128::from(newest.0) + 1),
                accepts_platform_ca: true,
                has_optional_certificates: false,
                now: 1,
                owner: None,
            },
            5 | 6 => TenantChange::Delete { name, purged_at: 1 },
            7 => TenantChange::Undelete { name },
            8 => TenantChange::Purge { id: newest, now: 1 },
            _ => TenantChange::SetMode {
                name,
                mode: *self.random.pick(&[TenantMode::Active, TenantMode::Frozen]),
            },
        }
    }
}
