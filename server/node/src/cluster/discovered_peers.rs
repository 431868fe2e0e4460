//! Members or peer URLs that other members reported and that are missing in the local membership.
//!
//! `contacts` finds them while this member has no leader. This member connects to them and accepts
//! them, so that it can receive the log entries that it has missed.

use holdfast_peer::{DescribedMember, Hello, KnownMember, PeerAddress};
use holdfast_state::Membership;
use parking_lot::Mutex;

/// Reported members that are missing in the local membership or have other URLs there.
#[derive(Default)]
pub struct DiscoveredPeers {
    reported: Mutex<Vec<DescribedMember>>,
}

impl DiscoveredPeers {
    /// Checks a sender that is missing in the local membership; `None` if no member has reported
    /// it.
    pub fn identify(&self, hello: &Hello, members: &Membership) -> Option<KnownMember> {
        let reported = self.reported.lock();
        let reported = reported.iter().find(|member| member.id == hello.from)?;
        let has_published = reported.instance != 0;
        if has_published && reported.instance != hello.instance {
            return None;
        }
        Some(KnownMember {
            name: has_published.then(|| reported.name.clone()),
            named_elsewhere: members.iter().any(|member| member.name == hello.name),
            key: reported.key,
        })
    }

    /// Adds the discovered members and URLs to those of the local membership.
    pub fn add_to(&self, addresses: &mut Vec<PeerAddress>) {
        for reported in self.reported.lock().iter() {
            match addresses.iter_mut().find(|other| other.id == reported.id) {
                Some(known) => {
                    let new = reported.peer_urls.iter();
                    let new = new.filter(|url| !known.urls.contains(url)).cloned();
                    let new: Vec<_> = new.collect();
                    known.urls.splice(0..0, new);
                }
                None => addresses.push(PeerAddress {
                    id: reported.id,
                    urls: reported.peer_urls.clone(),
                }),
            }
        }
    }

    /// Whether no member is discovered.
    pub fn is_empty(&self) -> bool {
        self.reported.lock().is_empty()
    }

    /// Replaces the discovered members. Returns whether they have changed.
    pub fn replace(&self, reported: Vec<DescribedMember>) -> bool {
        let mut before = self.reported.lock();
        let is_new = *before != reported;
        *before = reported;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_peer::PeerVersion;

    fn member(id: u64, url: &str) -> DescribedMember {
        DescribedMember {
            id,
            name: format!("m{id}"),
            peer_urls: vec![url.to_owned()],
            instance: 100 + id,
            ..DescribedMember::default()
        }
    }

    #[test]
    fn only_a_reported_member_is_accepted() {
        let peers = DiscoveredPeers::default();
        let unpublished = DescribedMember {
            instance: 0,
            name: String::new(),
            ..member(3, "http://b:1")
        };
        assert!(peers.replace(vec![member(2, "http://a:1"), unpublished]));
        let known = |from: u64, instance: u64| {
            let hello = Hello {
                cluster: 7,
                from,
                name: format!("m{from}"),
                instance,
                to: 1,
                version: PeerVersion::default(),
            };
            let known = peers.identify(&hello, &Membership::default());
            known.map(|known| known.name)
        };
        // The instance, which identifies the data directory, must be the reported one.
        assert_eq!(known(2, 102), Some(Some("m2".to_owned())));
        assert_eq!(known(2, 103), None);
        // A member that has never started may have any instance, and has no name yet.
        assert_eq!(known(3, 9), Some(None));
        assert_eq!(known(4, 104), None);
    }

    #[test]
    fn reported_urls_precede_those_of_the_local_membership() {
        let peers = DiscoveredPeers::default();
        peers.replace(vec![member(2, "http://new:1"), member(3, "http://c:1")]);
        let address = |id, urls: &[&str]| PeerAddress {
            id,
            urls: urls.iter().map(|url| (*url).to_owned()).collect(),
        };
        let mut addresses = vec![address(2, &["http://old:1"])];
        peers.add_to(&mut addresses);
        let expected = [
            address(2, &["http://new:1", "http://old:1"]),
            address(3, &["http://c:1"]),
        ];
        assert_eq!(addresses, expected);
    }
}
