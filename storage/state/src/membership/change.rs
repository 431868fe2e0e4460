//! Changes of the membership. They are pure functions: every member gets the same result, and a
//! proposer can check it beforehand.

use super::{
    MEMBER_IDS_MAX, MEMBER_NAME_BYTES_MAX, MEMBER_URL_BYTES_MAX, MEMBER_URLS_MAX,
    MEMBER_VERSION_BYTES_MAX, MEMBERS_MAX, Member, MemberVersion, Membership,
};
use crate::command::Command;
use crate::request::response::Refusal;

impl Membership {
    /// The membership after a command; unchanged if it is not a membership command.
    ///
    /// # Errors
    /// The [`Refusal`] that applying the command to this membership returns.
    pub fn after(&self, command: &Command) -> Result<Membership, Refusal> {
        match command {
            Command::MemberAdd {
                id,
                peer_urls,
                is_learner,
                max_learners,
                wants_vote,
            } => {
                let member = Member {
                    id: *id,
                    peer_urls: peer_urls.clone(),
                    is_learner: *is_learner,
                    wants_vote: *wants_vote,
                    ..Member::default()
                };
                self.with_added(member, *max_learners)
            }
            Command::MemberPromote { id } => self.with_changed(*id, |member| {
                if !member.is_learner {
                    return Err(Refusal::NotLearner);
                }
                member.is_learner = false;
                member.wants_vote = false;
                Ok(())
            }),
            Command::MemberRemove { id } => self.without(*id),
            Command::MemberUpdate { id, peer_urls } => {
                check_peer_urls(peer_urls)?;
                self.with_changed(*id, |member| {
                    if self.has_peer_url(peer_urls, *id) {
                        return Err(Refusal::PeerUrlExists);
                    }
                    member.peer_urls.clone_from(peer_urls);
                    Ok(())
                })
            }
            Command::MemberPublish {
                id,
                name,
                client_urls,
                instance,
                version,
            } => self.with_changed(*id, |member| {
                check_published(name, client_urls, *instance, version)?;
                // Another instance means a new data directory: the member has lost its log and
                // votes.
                if member.instance != 0 && member.instance != *instance {
                    return Err(Refusal::MemberInstance);
                }
                if Some(version.level) < self.raised_level {
                    return Err(Refusal::Malformed("member level is below the cluster's"));
                }
                member.name.clone_from(name);
                member.client_urls.clone_from(client_urls);
                member.instance = *instance;
                member.version.clone_from(version);
                Ok(())
            }),
            Command::MemberKey { id, key } => self.with_changed(*id, |member| {
                member.key = Some(*key);
                Ok(())
            }),
            _ => Ok(self.clone()),
        }
    }

    /// Marks an id as removed, as if a member had been added with it and removed at once.
    ///
    /// # Errors
    /// [`Refusal`] if a member has or had the id, or if no more ids can be remembered.
    pub(crate) fn with_removed(&self, id: u64) -> Result<Membership, Refusal> {
        if id == 0 {
            return Err(Refusal::Malformed("member id 0"));
        }
        if self.get(id).is_some() {
            return Err(Refusal::MemberExists);
        }
        if self.is_removed(id) {
            return Err(Refusal::MemberNotFound);
        }
        if self.len() + self.removed.len() >= MEMBER_IDS_MAX {
            return Err(Refusal::TooManyMembers);
        }
        let mut after = self.clone();
        after.removed.insert(id);
        Ok(after)
    }

    fn with_added(&self, member: Member, max_learners: u32) -> Result<Membership, Refusal> {
        let Member { id, is_learner, .. } = member;
        check_peer_urls(&member.peer_urls)?;
        if id == 0 {
            return Err(Refusal::Malformed("member id 0"));
        }
        if self.is_removed(id) {
            // etcd returns the same error.
            return Err(Refusal::MemberNotFound);
        }
        if self.get(id).is_some() {
            return Err(Refusal::MemberExists);
        }
        if self.has_peer_url(&member.peer_urls, id) {
            return Err(Refusal::PeerUrlExists);
        }
        if is_learner && self.learners().len() as u64 >= u64::from(max_learners) {
            return Err(Refusal::TooManyLearners);
        }
        if is_learner && self.voters().is_empty() {
            // A group must begin with a voter. Without one its records could not be read back.
            return Err(Refusal::NotEnoughStarted);
        }
        if self.len() >= MEMBERS_MAX || self.len() + self.removed.len() >= MEMBER_IDS_MAX {
            return Err(Refusal::TooManyMembers);
        }
        let mut after = self.clone();
        after.members.insert(id, member);
        Ok(after)
    }

    /// Returns the membership with one member changed.
    fn with_changed(
        &self,
        id: u64,
        change: impl FnOnce(&mut Member) -> Result<(), Refusal>,
    ) -> Result<Membership, Refusal> {
        let mut after = self.clone();
        // A removed member is not found either.
        let member = after.members.get_mut(&id).ok_or(Refusal::MemberNotFound)?;
        change(member)?;
        after.raise_level();
        Ok(after)
    }

    fn without(&self, id: u64) -> Result<Membership, Refusal> {
        let mut after = self.clone();
        after.members.remove(&id).ok_or(Refusal::MemberNotFound)?;
        if after.voters().is_empty() {
            return Err(Refusal::NotEnoughStarted);
        }
        after.removed.insert(id);
        after.raise_level();
        Ok(after)
    }
}

fn check_peer_urls(urls: &[String]) -> Result<(), Refusal> {
    if urls.is_empty() || !are_valid_urls(urls) {
        return Err(Refusal::MemberUrlsInvalid);
    }
    Ok(())
}

fn check_published(
    name: &str,
    client_urls: &[String],
    instance: u64,
    version: &MemberVersion,
) -> Result<(), Refusal> {
    if instance == 0 {
        return Err(Refusal::Malformed("member instance 0"));
    }
    if !are_valid_urls(client_urls) {
        return Err(Refusal::MemberUrlsInvalid);
    }
    if !is_valid_name(name) {
        return Err(Refusal::Malformed("member name"));
    }
    if !is_valid_version(version) {
        return Err(Refusal::Malformed("member version"));
    }
    Ok(())
}

/// The rules for every member, whether from a command, a record or the initial configuration.
pub(super) fn check_member(member: &Member) -> Result<(), &'static str> {
    if member.id == 0 {
        return Err("id 0");
    }
    if member.wants_vote && !member.is_learner {
        return Err("only a learner can wait for its promotion");
    }
    if member.peer_urls.is_empty() || !are_valid_urls(&member.peer_urls) {
        return Err("invalid peer URLs");
    }
    if !are_valid_urls(&member.client_urls) {
        return Err("invalid client URLs");
    }
    if !is_valid_name(&member.name) {
        return Err("invalid name");
    }
    if !is_valid_version(&member.version) {
        return Err("invalid version");
    }
    Ok(())
}

/// Limits the URLs, and excludes characters that would break a log line. All other checks are made
/// where a URL enters the cluster.
fn are_valid_urls(urls: &[String]) -> bool {
    let is_url = |url: &String| {
        (1..=MEMBER_URL_BYTES_MAX).contains(&url.len())
            && !url.chars().any(|c| c.is_control() || c.is_whitespace())
    };
    urls.len() <= MEMBER_URLS_MAX && urls.iter().all(is_url)
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= MEMBER_NAME_BYTES_MAX && !name.chars().any(char::is_control)
}

fn is_valid_version(version: &MemberVersion) -> bool {
    version.text.len() <= MEMBER_VERSION_BYTES_MAX
        && version.text.bytes().all(|byte| byte.is_ascii_graphic())
}
