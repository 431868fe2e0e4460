//! The information that a member publishes about itself through the log.

use holdfast_state::{Command, MemberVersion, Membership};
use holdfast_storage::planted::{Defect, is_planted};

/// The information that a member publishes about itself.
#[derive(Clone, Debug)]
pub struct Publication {
    /// ID of the member.
    pub id: u64,
    /// Name of the member.
    pub name: String,
    /// URLs at which clients reach the member.
    pub client_urls: Vec<String>,
    /// ID of the data directory.
    pub instance: u64,
    /// Version of the server.
    pub version: MemberVersion,
    /// Public key of the data directory.
    pub key: [u8; 32],
}

/// The result of comparing a member's own information with the replicated member list.
#[derive(Clone, Debug, PartialEq)]
pub enum PublicationStatus {
    /// The list is up to date.
    UpToDate,
    /// The list must be updated with this command.
    Differs(Command),
    /// The member is not in the list yet.
    NotYetAdded,
    /// The member was removed.
    Removed,
    /// The list has another data directory for this member: the old one was lost or replaced.
    Wiped,
}

impl Publication {
    /// Compares the information with the given member list.
    pub fn compare(&self, members: &Membership) -> PublicationStatus {
        if members.is_removed(self.id) {
            return PublicationStatus::Removed;
        }
        let Some(known) = members.get(self.id) else {
            return PublicationStatus::NotYetAdded;
        };
        if known.instance != 0 && known.instance != self.instance {
            return PublicationStatus::Wiped;
        }
        if let Some(command) = self.unpublished_key(members) {
            return PublicationStatus::Differs(command);
        }
        if is_planted(Defect::PublicationForgotten) {
            return PublicationStatus::UpToDate;
        }
        let is_known = known.instance == self.instance
            && known.name == self.name
            && known.client_urls == self.client_urls
            && known.version == self.version;
        if is_known {
            return PublicationStatus::UpToDate;
        }
        PublicationStatus::Differs(Command::MemberPublish {
            id: self.id,
            name: self.name.clone(),
            client_urls: self.client_urls.clone(),
            instance: self.instance,
            version: self.version.clone(),
        })
    }

    /// A command that publishes the member's key, if the list lacks it.
    /// If the key file is lost, a single member creates a new key; in a larger cluster, the others
    /// refuse the new key.
    fn unpublished_key(&self, members: &Membership) -> Option<Command> {
        let own = members.get(self.id)?;
        let is_new = own.instance == self.instance && own.key != Some(self.key);
        let (id, key) = (self.id, self.key);
        is_new.then_some(Command::MemberKey { id, key })
    }
}
