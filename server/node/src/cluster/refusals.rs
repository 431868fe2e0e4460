//! Decides when to believe other members that this member was removed.

use crate::Node;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

impl Node {
    /// Records that a member rejects this one as removed, wiped or too old. Returns whether this
    /// member must stop.
    pub(super) fn is_out_after(&self, refused_by: u64) -> bool {
        let cluster = &self.cluster;
        let mut refusals = cluster.refusals.lock();
        refusals.insert(refused_by);
        let accepted_by = cluster.net.connected();
        let is_lost = *cluster.without_leader.borrow();
        let voters = self.peer_members().voters();
        let me = self.identity.member;
        is_out(&voters, me, &refusals, &accepted_by, is_lost)
    }

    /// Records whether a member rejects this one's certificate as revoked. If the remaining members
    /// are no quorum, this member receives no more updates, not even its own removal.
    pub(super) fn note_revoked(&self, by: u64, is_revoked: bool) {
        let cluster = &self.cluster;
        let mut revoked_by = cluster.revoked_by.lock();
        let is_news = match is_revoked {
            true => revoked_by.insert(by),
            false => revoked_by.remove(&by),
        };
        if !is_news {
            return;
        }
        let (voters, me) = (self.peer_members().voters(), self.identity.member);
        let is_out = is_out(&voters, me, &revoked_by, &[], false);
        if cluster.revoked.swap(is_out, Ordering::Relaxed) != is_out && is_out {
            // Wakes the streams, which then check `is_revoked`.
            cluster.without_leader.send_modify(|_| {});
            tracing::error!(
                "the other members reject this member because its certificate is revoked: it serves no clients until it has a new one (--peer-cert-file), \
                 which is loaded without a restart. If it was removed from the cluster, stop it and delete its data directory"
            );
        }
    }

    /// Whether other members reject this member's certificate as revoked.
    pub fn is_revoked(&self) -> bool {
        self.cluster.revoked.load(Ordering::Relaxed)
    }
}

/// Whether this member must stop. A single rejection may be wrong: a member started with
/// `--force-new-cluster` by mistake rejects all others, while they still have a quorum. So this
/// takes rejections by so many voters that the rest is no quorum. One rejection is enough if there
/// has been no leader for long and no quorum accepts this member, since the other voters may be
/// lost.
fn is_out(
    voters: &[u64],
    me: u64,
    refused_by: &BTreeSet<u64>,
    accepted_by: &[u64],
    is_lost: bool,
) -> bool {
    let is_majority = |count: usize| count > voters.len() / 2;
    let not_refused = voters.iter().filter(|id| !refused_by.contains(id));
    let accepted = |id: &&u64| **id == me || accepted_by.contains(id);
    !is_majority(not_refused.count())
        || is_lost && !is_majority(voters.iter().filter(accepted).count())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn out_of(voters: u64, refused_by: &[u64], accepted_by: &[u64]) -> [bool; 2] {
        let voters: Vec<u64> = (1..=voters).collect();
        let refused_by = refused_by.iter().copied().collect();
        [false, true].map(|is_lost| is_out(&voters, 1, &refused_by, accepted_by, is_lost))
    }

    #[test]
    fn one_member_is_not_believed_while_a_majority_works() {
        assert_eq!(out_of(3, &[3], &[2]), [false, false]);
        assert_eq!(out_of(5, &[4, 5], &[2, 3]), [false, false]);
    }

    #[test]
    fn one_member_is_believed_when_there_is_no_leader_for_long() {
        assert_eq!(out_of(3, &[3], &[]), [false, true]);
        assert_eq!(out_of(5, &[5], &[2]), [false, true]);
    }

    #[test]
    fn as_many_as_leave_no_majority_are_believed_at_once() {
        assert_eq!(out_of(2, &[2], &[]), [true, true]);
        assert_eq!(out_of(3, &[2, 3], &[]), [true, true]);
        assert_eq!(out_of(5, &[3, 4, 5], &[2]), [true, true]);
        // The membership is not known yet.
        assert_eq!(out_of(0, &[2], &[]), [true, true]);
    }
}
