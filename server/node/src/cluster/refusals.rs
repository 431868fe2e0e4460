//! Decides what this member does when peers reject it.
//!
//! A removed member may never receive the entry that removes it, and then learns of it only from
//! rejected connections. But a single peer may be wrong. So rejections count when the remaining
//! members are no quorum: see [`is_excluded`].

use crate::Node;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

impl Node {
    /// Records that a member rejects this one as removed, wiped or too old. Returns whether this
    /// member must stop.
    pub(super) fn must_stop_after_rejection(&self, refused_by: u64) -> bool {
        let cluster = &self.cluster;
        let mut refusals = cluster.rejected_by.lock();
        refusals.insert(refused_by);
        let accepted_by = cluster.net.connected();
        let is_leader_lost = *cluster.is_leader_lost.borrow();
        let voters = self.peer_members().voters();
        let me = self.identity.member;
        is_excluded(&voters, me, &refusals, &accepted_by, is_leader_lost)
    }

    /// Records whether a member rejects this one's certificate as revoked. If the remaining members
    /// are no quorum, this member receives no more updates, not even its own removal.
    pub(super) fn record_revocation(&self, peer: u64, is_revoked: bool) {
        let cluster = &self.cluster;
        let mut revoked_by = cluster.revoked_by.lock();
        let has_changed = match is_revoked {
            true => revoked_by.insert(peer),
            false => revoked_by.remove(&peer),
        };
        if !has_changed {
            return;
        }
        let (voters, me) = (self.peer_members().voters(), self.identity.member);
        let is_cut_off = is_excluded(&voters, me, &revoked_by, &[], false);
        if cluster.is_revoked.swap(is_cut_off, Ordering::Relaxed) != is_cut_off && is_cut_off {
            // Wakes the streams, which then check `is_revoked`.
            cluster.is_leader_lost.send_modify(|_| {});
            tracing::error!(
                "the other members reject this member because its certificate is revoked: it serves no clients until it has a new one (--peer-cert-file), \
                 which is loaded without a restart. If it was removed from the cluster, stop it and delete its data directory"
            );
        }
    }

    /// Whether so many peers reject this member's certificate as revoked that it no longer receives
    /// updates.
    pub fn is_revoked(&self) -> bool {
        self.cluster.is_revoked.load(Ordering::Relaxed)
    }
}

/// Whether this member must stop. A single rejection may be wrong: a member started with
/// `--force-new-cluster` by mistake rejects all others, while they still have a quorum. So this
/// takes rejections by so many voters that the rest is no quorum. One rejection is enough if there
/// has been no leader for long and no quorum accepts this member, since the other voters may be
/// lost.
fn is_excluded(
    voters: &[u64],
    me: u64,
    refused_by: &BTreeSet<u64>,
    accepted_by: &[u64],
    is_leader_lost: bool,
) -> bool {
    let is_majority = |count: usize| count > voters.len() / 2;
    let not_refused = voters.iter().filter(|id| !refused_by.contains(id));
    let accepted = |id: &&u64| **id == me || accepted_by.contains(id);
    !is_majority(not_refused.count())
        || is_leader_lost && !is_majority(voters.iter().filter(accepted).count())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether member 1 must stop: first with a leader, then after a long time without one.
    fn excluded_among(voters: u64, refused_by: &[u64], accepted_by: &[u64]) -> [bool; 2] {
        let voters: Vec<u64> = (1..=voters).collect();
        let refused_by = refused_by.iter().copied().collect();
        [false, true]
            .map(|is_leader_lost| is_excluded(&voters, 1, &refused_by, accepted_by, is_leader_lost))
    }

    #[test]
    fn one_rejection_does_not_stop_a_member_that_a_quorum_accepts() {
        assert_eq!(excluded_among(3, &[3], &[2]), [false, false]);
        assert_eq!(excluded_among(5, &[4, 5], &[2, 3]), [false, false]);
    }

    #[test]
    fn one_rejection_stops_a_member_that_has_long_had_no_leader() {
        assert_eq!(excluded_among(3, &[3], &[]), [false, true]);
        assert_eq!(excluded_among(5, &[5], &[2]), [false, true]);
    }

    #[test]
    fn rejections_that_leave_no_quorum_stop_a_member_at_once() {
        assert_eq!(excluded_among(2, &[2], &[]), [true, true]);
        assert_eq!(excluded_among(3, &[2, 3], &[]), [true, true]);
        assert_eq!(excluded_among(5, &[3, 4, 5], &[2]), [true, true]);
        // The membership is not known yet.
        assert_eq!(excluded_among(0, &[2], &[]), [true, true]);
    }
}
