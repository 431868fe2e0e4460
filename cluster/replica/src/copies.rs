//! Decides which copies of a tenant are right, from the members' hashes.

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
    /// This member's hash.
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
