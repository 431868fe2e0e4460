//! Decides which copies of a tenant are right, and which may be passed on or discarded
//! (`docs/internals/damage.md`).
//!
//! A copy can be wrong although its checksums are valid, if a bit has flipped in memory. Only the
//! hashes of other copies show that. The rules here keep a right copy if at most one is wrong.

use holdfast_state::CopyState;
use holdfast_storage::planted::{Defect, is_planted};

/// What the removal of a member means for one tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The tenant does not need the member's copy.
    Safe,
    /// Only this other member's copy would remain, which may be wrong if its hash differs.
    SafeIfEqualTo(u64),
    /// The member may have the last right copy.
    LastCopy,
}

impl Removal {
    /// Judges by the copy of the `removed` member, and by those of the `others` with their ids.
    /// `None` stands for a member that does not respond.
    pub fn of(removed: Option<CopyState>, others: &[(u64, Option<CopyState>)]) -> Removal {
        use CopyState::{Held, Serving, Unusable};
        let silent = others.iter().filter(|(_, state)| state.is_none()).count();
        // Without any other member, raft refuses the removal.
        if removed == Some(Unusable) || silent == others.len() {
            return Removal::Safe;
        }
        let is_intact = |(_, state): &&(u64, _)| matches!(state, Some(Serving | Held));
        match (
            removed,
            &Vec::from_iter(others.iter().filter(is_intact))[..],
        ) {
            (_, []) => Removal::LastCopy,
            // Two copies remain, or one and a silent member that may have another.
            (_, [_, _, ..]) => Removal::Safe,
            (_, [_]) if silent > 0 => Removal::Safe,
            // A member that is down must be replaceable.
            (None, [_]) => Removal::Safe,
            (Some(Serving), [(other, Some(Serving))]) => Removal::SafeIfEqualTo(*other),
            // A held copy has no hash.
            (Some(_), [_]) => Removal::LastCopy,
        }
    }
}

/// One member's data at the compared revision.
#[derive(Clone, Copy, Debug)]
pub struct MemberHash {
    /// Its id.
    pub member: u64,
    /// The hash of its copy.
    pub hash: u32,
    /// Whether it counts for a majority.
    pub is_voter: bool,
}

/// The members' data at one revision.
#[derive(Debug)]
pub struct HashComparison {
    /// The hash of the copy in question, which is usually this member's.
    pub own: MemberHash,
    /// The hashes of the other members that have responded.
    pub others: Vec<MemberHash>,
    /// Number of voters, including those that did not respond.
    pub voters: usize,
}

impl HashComparison {
    /// The other members whose data differs from this member's.
    pub fn differing_members(&self) -> impl Iterator<Item = u64> {
        let others = self.others.iter();
        others
            .filter(|other| other.hash != self.own.hash)
            .map(|other| other.member)
    }

    fn all(&self) -> impl Iterator<Item = &MemberHash> {
        self.others.iter().chain([&self.own])
    }

    /// A voter with the hash that most voters have. Their data is the right one, because each
    /// committed entry is on a majority.
    pub fn majority_voter(&self) -> Option<&MemberHash> {
        let voters = || self.all().filter(|hashed| hashed.is_voter);
        voters().find(|candidate| {
            let same = voters().filter(|hashed| hashed.hash == candidate.hash);
            same.count() * 2 > self.voters
        })
    }

    /// The members with the hash that most voters have.
    pub fn majority(&self) -> Option<Vec<u64>> {
        let correct = self.majority_voter()?.hash;
        Some(
            self.all()
                .filter(|hashed| hashed.hash == correct)
                .map(|hashed| hashed.member)
                .collect(),
        )
    }

    /// Whether another hash differs from `own`, and no majority has the hash of `own`.
    pub fn is_own_disputed(&self) -> bool {
        self.differing_members().next().is_some()
            && self
                .majority_voter()
                .is_none_or(|correct| correct.hash != self.own.hash)
            && !is_planted(Defect::CopyNotCompared)
    }

    /// Whether a repair may install the copy `own`. `holders` is the number of the other reachable
    /// members with an intact copy. If there are any, one of them must have confirmed `own`.
    /// Otherwise a wrong copy would spread, and then outvote the right one.
    pub fn confirms_own(&self, holders: usize) -> bool {
        !self.is_own_disputed() && (holders == 0 || !self.others.is_empty())
    }

    /// Whether all voters were compared.
    pub fn is_complete(&self) -> bool {
        self.all().filter(|hashed| hashed.is_voter).count() == self.voters
    }

    /// The members whose data is probably damaged: those that differ from the majority. Without a
    /// majority, this member suspects itself if it differs from at least half as many members as
    /// there are voters, and otherwise those that differ from it.
    pub fn suspects(&self) -> Vec<u64> {
        if let Some(correct) = self.majority_voter() {
            let wrong = self.all().filter(|hashed| hashed.hash != correct.hash);
            return wrong.map(|hashed| hashed.member).collect();
        }
        let different: Vec<u64> = self.differing_members().collect();
        if different.len() * 2 >= self.voters {
            vec![self.own.member]
        } else {
            different
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first hash is that of this member; 0 is a member that does not respond.
    fn comparison_of(hashes: &[u32]) -> HashComparison {
        let hashed = |(place, hash): (usize, &u32)| MemberHash {
            member: place as u64,
            hash: *hash,
            is_voter: true,
        };
        let mut all = hashes.iter().enumerate().map(hashed);
        let own = all.next().unwrap();
        HashComparison {
            own,
            others: all.filter(|hashed| hashed.hash != 0).collect(),
            voters: hashes.len(),
        }
    }

    fn majority_hash(comparison: &HashComparison) -> Option<u32> {
        comparison.majority_voter().map(|hashed| hashed.hash)
    }

    #[test]
    fn the_hash_of_a_majority_of_voters_counts_as_correct() {
        let cases: [(&[u32], _, &[u64]); 7] = [
            (&[7, 7, 8], Some(7), &[2]),
            (&[8, 7, 7], Some(7), &[0]),
            (&[7, 8, 0], None, &[1]),
            (&[7, 8], None, &[0]),
            (&[7, 8, 9], None, &[0]),
            (&[8, 7, 7, 7, 0], Some(7), &[0]),
            (&[7, 7, 7, 8, 0], Some(7), &[3]),
        ];
        for (hashes, correct, suspects) in cases {
            let comparison = comparison_of(hashes);
            assert_eq!(majority_hash(&comparison), correct, "{hashes:?}");
            assert_eq!(comparison.suspects(), suspects, "{hashes:?}");
            assert_eq!(comparison.is_complete(), !hashes.contains(&0), "{hashes:?}");
        }
    }

    #[test]
    fn a_copy_is_passed_on_only_if_the_other_holders_confirm_it() {
        // The last member is the one that needs the copy.
        let cases: [(&[u32], usize, bool); 7] = [
            (&[7, 7, 0], 1, true),
            (&[7, 8, 0], 1, false),
            (&[7, 0, 0], 1, false),
            (&[7, 0, 0], 0, true),
            (&[7, 7, 7, 8, 0], 3, true),
            (&[8, 7, 7, 7, 0], 3, false),
            (&[7, 7, 8, 0, 0], 2, false),
        ];
        for (hashes, holders, expected) in cases {
            let is_confirmed = comparison_of(hashes).confirms_own(holders);
            assert_eq!(is_confirmed, expected, "{hashes:?}");
        }
    }

    #[test]
    fn a_removal_leaves_two_copies_or_one_that_is_compared() {
        let [serving, held, unusable] =
            [CopyState::Serving, CopyState::Held, CopyState::Unusable].map(Some);
        for (removed, [first, second], expected) in [
            (held, [held, held], Removal::Safe),
            (held, [unusable, unusable], Removal::LastCopy),
            (held, [held, unusable], Removal::LastCopy),
            (serving, [serving, unusable], Removal::SafeIfEqualTo(1)),
            (serving, [unusable, None], Removal::LastCopy),
            (unusable, [unusable, unusable], Removal::Safe),
            (None, [serving, unusable], Removal::Safe),
            (None, [unusable, unusable], Removal::LastCopy),
        ] {
            let removal = Removal::of(removed, &[(1, first), (2, second)]);
            assert_eq!(removal, expected, "{removed:?} {first:?} {second:?}");
        }
    }

    #[test]
    fn learners_do_not_count_for_the_majority() {
        let mut comparison = comparison_of(&[7, 8, 8]);
        comparison.voters = 1;
        for other in &mut comparison.others {
            other.is_voter = false;
        }
        assert_eq!(majority_hash(&comparison), Some(7));
        assert_eq!(comparison.suspects(), [1, 2]);
    }
}
