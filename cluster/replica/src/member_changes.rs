//! The leader's checks before a membership change.

use holdfast_consensus::{MemberChange, Progress};
use holdfast_state::{Command, Membership, Refusal};

/// How much of the leader's log a learner must have to be promoted, in tenths (as in etcd).
const READY_TENTHS: u64 = 9;

/// The Raft configuration change for a command; `None` if it changes no voters or learners.
pub fn member_change(command: &Command) -> Option<MemberChange> {
    match command {
        Command::MemberAdd { id, is_learner, .. } => Some(if *is_learner {
            MemberChange::Learner(*id)
        } else {
            MemberChange::Voter(*id)
        }),
        Command::MemberPromote { id } => Some(MemberChange::Voter(*id)),
        Command::MemberRemove { id } => Some(MemberChange::Remove(*id)),
        _ => None,
    }
}

/// The leader's state for these checks.
#[derive(Debug)]
pub struct ChangeValidator<'a> {
    /// ID of the leader.
    pub me: u64,
    /// The members after all committed entries.
    pub members: &'a Membership,
    /// The members that are active now, including the leader.
    pub active: Vec<Progress>,
    /// Whether to refuse changes that endanger the quorum (`--strict-reconfig-check`).
    pub is_strict: bool,
}

impl ChangeValidator<'_> {
    /// Performs etcd's checks: the cluster keeps its quorum, and a learner to be promoted is ready.
    ///
    /// # Errors
    /// Why the change is refused.
    pub fn check(&self, command: &Command) -> Result<(), Refusal> {
        let members = self.members;
        members.after(command)?;
        let is_active = |id: u64| self.active.iter().any(|p| p.id == id);
        match command {
            Command::MemberAdd { is_learner, .. } if self.is_strict => {
                if !is_learner && !members.may_add_voter() {
                    return Err(Refusal::NotEnoughStarted);
                }
                // The active voters must be a quorum of the enlarged cluster, in which the new
                // member counts as inactive. A single voter is exempt, because it could never add
                // another.
                let voters = members.voters();
                let (all, responsive) =
                    (voters.len(), voters.into_iter().filter(|id| is_active(*id)));
                if all > 1 && responsive.count() < all.div_ceil(2) + 1 {
                    return Err(Refusal::UnhealthyCluster);
                }
            }
            Command::MemberRemove { id } if self.is_strict => {
                if !members.may_remove(*id) {
                    return Err(Refusal::NotEnoughStarted);
                }
                let is_voter = members.get(*id).is_some_and(|member| !member.is_learner);
                let rest = members.voters().into_iter().filter(|voter| voter != id);
                let (active, all) = rest.fold((0, 0), |(active, all), voter| {
                    (active + usize::from(is_active(voter)), all + 1)
                });
                // An inactive voter can always be removed. An active one can be removed only if a
                // quorum remains.
                if is_voter && is_active(*id) && active < all / 2 + 1 {
                    return Err(Refusal::UnhealthyCluster);
                }
            }
            Command::MemberPromote { id } => {
                let matched = |id: u64| {
                    let known = self.active.iter().find(|p| p.id == id);
                    known.map_or(0, |p| p.matched)
                };
                let (own, theirs) = (matched(self.me), matched(*id));
                if theirs.saturating_mul(10) < own.saturating_mul(READY_TENTHS) {
                    return Err(Refusal::LearnerNotReady);
                }
                if self.is_strict && !members.may_promote(*id) {
                    return Err(Refusal::NotEnoughStarted);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// The best member for a leadership transfer: the other voter with the highest `rank`, and then
    /// with the most complete log.
    pub fn successor<R: Ord>(&self, rank: impl Fn(&Progress) -> R) -> Option<Progress> {
        let voters = self.members.voters();
        let others = self.active.iter().copied();
        others
            .filter(|p| p.id != self.me && voters.contains(&p.id))
            .max_by_key(|p| (rank(p), p.matched))
    }
}
