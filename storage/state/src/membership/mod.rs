//! The members of the group. The membership is replicated state, changed only by commands in the
//! log. Raft's configuration is derived from it.

mod change;
mod level;
mod record;

pub(crate) mod token_key;

pub(crate) use level::recorded_level;
pub use level::{level_record, stored_level};

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum members of a group, learners included. Groups are small, because each change needs a
/// quorum.
pub const MEMBERS_MAX: usize = 64;
/// Maximum ids that a group remembers, of present and removed members. They are never forgotten;
/// above the limit no member can be added.
pub const MEMBER_IDS_MAX: usize = 16_384;
/// Maximum peer URLs, and maximum client URLs, of one member.
pub const MEMBER_URLS_MAX: usize = 32;
/// Maximum length of a URL in bytes.
pub const MEMBER_URL_BYTES_MAX: usize = 2_048;
/// Maximum length of a name in bytes.
pub const MEMBER_NAME_BYTES_MAX: usize = 255;
/// Maximum length of a version's text in bytes.
pub const MEMBER_VERSION_BYTES_MAX: usize = 32;

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Its id; never 0, and never reused.
    pub id: u64,
    /// Its name; empty until it has published one, unless it is an initial member.
    pub name: String,
    /// The URLs for its peers; at least one, and none of another member.
    pub peer_urls: Vec<String>,
    /// The URLs for clients; empty until it has published them.
    pub client_urls: Vec<String>,
    /// Whether it is a learner, which receives all entries but has no vote.
    pub is_learner: bool,
    /// Whether it is a learner that becomes a voter automatically, as soon as it has caught up.
    pub wants_vote: bool,
    /// The id of its data directory: a random number from the directory's creation. 0 until it has
    /// published it; it never changes afterwards.
    pub instance: u64,
    /// The version that it runs; the default until it has published it.
    pub version: MemberVersion,
    /// The public half of the Ed25519 key in its data directory. `None` until it has published it.
    pub key: Option<[u8; 32]>,
}

impl Member {
    /// Whether it has started since it was added, as etcd defines it. Initial members have a name
    /// from the beginning.
    pub fn is_started(&self) -> bool {
        self.has_published() || !self.name.is_empty()
    }

    /// Whether it has published its attributes, so that its instance and version are known.
    pub fn has_published(&self) -> bool {
        self.instance != 0
    }
}

/// The version of the software that a member runs. Ordered by level, then by the numbers in the
/// text, so that 3.10 is above 3.9.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberVersion {
    /// The format level to which the cluster may rise; 0 is unknown. The program may know a higher
    /// one.
    pub level: u32,
    /// The version of etcd's API, such as `3.7.1`.
    pub text: String,
}

impl MemberVersion {
    fn numbers(&self) -> impl Iterator<Item = u64> {
        // The length of the text is limited on arrival, and too large numbers saturate.
        self.text
            .split(|c: char| !c.is_ascii_digit())
            .map(|number| match number {
                "" => 0,
                number => number.parse().unwrap_or(u64::MAX),
            })
    }
}

impl Ord for MemberVersion {
    fn cmp(&self, other: &MemberVersion) -> Ordering {
        self.level
            .cmp(&other.level)
            .then_with(|| self.numbers().cmp(other.numbers()))
            .then_with(|| self.text.cmp(&other.text))
    }
}

impl PartialOrd for MemberVersion {
    fn partial_cmp(&self, other: &MemberVersion) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The members of the group at one position in the log, and the ids of removed members. It is
/// immutable: a change creates a new one. Empty on a member that has not received its first
/// snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    members: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    /// The format level of the cluster, once all members have published one.
    pub(crate) raised_level: Option<u32>,
}

impl Membership {
    /// A member, if it belongs to the group.
    pub fn get(&self, id: u64) -> Option<&Member> {
        self.members.get(&id)
    }

    /// The members, learners included, in the order of their ids.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values()
    }

    /// How many members there are, learners included.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether the members are not known yet: every group has members.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether a member with this id was removed. The id is never reused.
    pub fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// The ids of removed members, ascending.
    pub fn removed(&self) -> impl ExactSizeIterator<Item = u64> {
        self.removed.iter().copied()
    }

    /// The ids of the members that vote, ascending.
    pub fn voters(&self) -> Vec<u64> {
        self.ids(false)
    }

    /// The ids of the members that do not vote, ascending.
    pub fn learners(&self) -> Vec<u64> {
        self.ids(true)
    }

    fn ids(&self, learners: bool) -> Vec<u64> {
        self.iter()
            .filter(|member| member.is_learner == learners)
            .map(|member| member.id)
            .collect()
    }

    /// The cluster's version: the lowest that a member, voter or learner, has published. `None`
    /// before any has.
    pub fn version(&self) -> Option<&MemberVersion> {
        self.iter()
            .filter(|member| member.has_published())
            .map(|member| &member.version)
            .min()
    }

    /// Whether a new voter starts as a learner. Beside a single voter, a new one would prevent a
    /// quorum until it runs, and forever if its URL is wrong.
    pub fn adds_voters_as_learners(&self) -> bool {
        self.voters().len() == 1
    }

    /// Whether a quorum would have started after adding a voter that has not. This is the check of
    /// `--strict-reconfig-check`, made before a change is proposed. Growing from one voter to two
    /// is always allowed, because there is no other way to grow.
    pub fn may_add_voter(&self) -> bool {
        let (voters, started) = self.count_voters(None);
        (voters == 1 && started == 1) || started >= majority(voters + 1)
    }

    /// Whether a quorum would have started after promoting this learner, which counts as started.
    pub fn may_promote(&self, id: u64) -> bool {
        let (voters, started) = self.count_voters(Some(id));
        started + 1 >= majority(voters + 1)
    }

    /// Whether a quorum of the remaining voters would have started after removing this member. A
    /// learner can always be removed.
    pub fn may_remove(&self, id: u64) -> bool {
        if self.get(id).is_some_and(|member| member.is_learner) {
            return true;
        }
        let (voters, started) = self.count_voters(Some(id));
        started >= majority(voters)
    }

    /// The number of voters, and how many of them have started, without one member.
    fn count_voters(&self, without: Option<u64>) -> (usize, usize) {
        self.iter()
            .filter(|member| !member.is_learner && Some(member.id) != without)
            .fold((0, 0), |(voters, started), member| {
                (voters + 1, started + usize::from(member.is_started()))
            })
    }

    /// Builds a membership from initial or stored members, and validates it.
    ///
    /// # Errors
    /// The fault. An empty membership is valid: a member that joins has none.
    pub(crate) fn assemble(
        members: impl IntoIterator<Item = Member>,
        removed: impl IntoIterator<Item = u64>,
    ) -> Result<Membership, MembershipFault> {
        let mut membership = Membership {
            members: BTreeMap::new(),
            removed: removed.into_iter().collect(),
            raised_level: None,
        };
        for member in members {
            change::check_member(&member).map_err(|reason| MembershipFault::Member {
                id: member.id,
                reason,
            })?;
            if membership.removed.contains(&member.id) {
                return Err(MembershipFault::Removed(member.id));
            }
            if membership.has_peer_url(&member.peer_urls, member.id) {
                return Err(MembershipFault::SharedUrl(member.id));
            }
            let id = member.id;
            if membership.members.insert(id, member).is_some() {
                return Err(MembershipFault::Twice(id));
            }
        }
        if membership.len() > MEMBERS_MAX {
            return Err(MembershipFault::TooMany);
        }
        let is_nothing = membership.is_empty() && membership.removed.is_empty();
        if !is_nothing && membership.voters().is_empty() {
            return Err(MembershipFault::NoVoter);
        }
        Ok(membership)
    }

    /// Whether a member other than `id` has one of these peer URLs.
    fn has_peer_url(&self, urls: &[String], id: u64) -> bool {
        self.iter()
            .filter(|member| member.id != id)
            .any(|member| member.peer_urls.iter().any(|url| urls.contains(url)))
    }
}

fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Why members do not form a valid group.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipFault {
    /// A single member is invalid.
    #[error("member {id:x}: {reason}")]
    Member {
        /// Its id.
        id: u64,
        /// What is wrong.
        reason: &'static str,
    },
    /// Two members have the same id.
    #[error("member {0:x} is listed twice")]
    Twice(u64),
    /// A member is present, and its id is among the removed ones.
    #[error("member {0:x} is listed as present and as removed")]
    Removed(u64),
    /// A member has a peer URL of another one.
    #[error("member {0:x} has a peer URL of another member")]
    SharedUrl(u64),
    /// There are more than [`MEMBERS_MAX`].
    #[error("more than {MEMBERS_MAX} members")]
    TooMany,
    /// There is no voter.
    #[error("there is no voting member")]
    NoVoter,
}

#[cfg(test)]
mod tests;
