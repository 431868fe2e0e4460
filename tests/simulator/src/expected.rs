//! The expected outcomes of commands. `holdfast_model` determines those of a tenant's commands, and
//! this module adds the membership of the cluster.

use holdfast_auth::Caller;
use holdfast_model::Model;
use holdfast_state::{Command, CommandResponse, Outcome, Refusal};
use holdfast_storage::TenantId;
use std::collections::{BTreeMap, BTreeSet};

/// The expected outcome of a command.
#[derive(Debug)]
pub(crate) enum Expected {
    /// Exactly this outcome.
    Outcome(Outcome),
    /// A member list with these IDs, and whether each member is a learner.
    Members(BTreeMap<u64, bool>),
    /// The record of this tenant.
    Tenant(TenantId),
}

impl Expected {
    pub(crate) fn fits(&self, outcome: &Outcome) -> bool {
        match (self, outcome) {
            (Expected::Outcome(expected), outcome) => expected == outcome,
            (Expected::Members(expected), Ok(CommandResponse::Members(members))) => {
                let found = members.iter().map(|member| (member.id, member.is_learner));
                found.eq(expected.iter().map(|(id, learner)| (*id, *learner)))
            }
            (Expected::Tenant(expected), Ok(CommandResponse::Tenant(tenant, _))) => {
                expected == tenant
            }
            _ => false,
        }
    }
}

/// A simple model of the list of members.
pub(crate) struct Membership {
    /// Member IDs, and whether each member is a learner.
    members: BTreeMap<u64, bool>,
    removed: BTreeSet<u64>,
}

impl Membership {
    pub(crate) fn new(founders: Vec<u64>) -> Membership {
        Membership {
            members: founders.into_iter().map(|id| (id, false)).collect(),
            removed: BTreeSet::new(),
        }
    }

    /// Applies a command of the tenant `default`, whose model is `model`.
    pub(crate) fn apply(
        &mut self,
        model: &mut Model,
        caller: &Caller,
        command: &Command,
    ) -> Expected {
        if let Err(denied) = model.permit(caller, command) {
            return Expected::Outcome(Err(Refusal::Denied(denied)));
        }
        if command.changes_members() {
            let changed = self.change_members(command);
            model
                .alarms
                .retain(|alarm| !self.removed.contains(&alarm.member));
            return match changed {
                Ok(()) => Expected::Members(self.members.clone()),
                Err(refusal) => Expected::Outcome(Err(refusal)),
            };
        }
        Expected::Outcome(match command {
            Command::RaiseAlarm(alarm) if self.removed.contains(&alarm.member) => {
                Err(Refusal::MemberNotFound)
            }
            _ => model.apply_by(caller, command),
        })
    }

    fn change_members(&mut self, command: &Command) -> Result<(), Refusal> {
        match command {
            Command::MemberAdd {
                id,
                is_learner,
                max_learners,
                ..
            } => {
                if self.removed.contains(id) {
                    return Err(Refusal::MemberNotFound);
                }
                if self.members.contains_key(id) {
                    return Err(Refusal::MemberExists);
                }
                let learners = self.members.values().filter(|learner| **learner).count();
                if *is_learner && learners >= *max_learners as usize {
                    return Err(Refusal::TooManyLearners);
                }
                self.members.insert(*id, *is_learner);
            }
            Command::MemberPromote { id } => {
                let learner = self.members.get_mut(id).ok_or(Refusal::MemberNotFound)?;
                if !std::mem::take(learner) {
                    return Err(Refusal::NotLearner);
                }
            }
            Command::MemberRemove { id } => {
                if !self.members.contains_key(id) {
                    return Err(Refusal::MemberNotFound);
                }
                if !self
                    .members
                    .iter()
                    .any(|(other, learner)| other != id && !learner)
                {
                    return Err(Refusal::NotEnoughStarted);
                }
                self.members.remove(id);
                self.removed.insert(*id);
            }
            Command::MemberUpdate { id, .. }
            | Command::MemberPublish { id, .. }
            | Command::MemberKey { id, .. }
                if !self.members.contains_key(id) =>
            {
                return Err(Refusal::MemberNotFound);
            }
            _ => {}
        }
        Ok(())
    }
}
