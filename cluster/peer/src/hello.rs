//! The Hello message, which identifies sender and receiver. It is the first message of every stream
//! and call, and is checked first.

use super::bounds::{NAME_BYTES_MAX, VERSION_BYTES_MAX};
use holdfast_certs::{ChannelBinding, MemberKey, MemberPublicKey, MemberStatement};
use holdfast_proto::peer as pb;
use std::fmt;
use tonic::{Code, Status};

/// Version of the peer protocol. It increases with incompatible changes. Builds before the first
/// release used 1, with other format levels.
pub(crate) const PROTOCOL_VERSION: u32 = 2;

/// The trailer with the reason of a refusal, in one word.
const REFUSAL_TRAILER: &str = "holdfast-refusal";

/// Version of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerVersion {
    /// The highest format level that the member can read.
    pub level: u32,
    /// The version of etcd's API, at most 64 bytes.
    pub text: String,
}

/// Identity of this member.
#[derive(Clone, Debug)]
pub struct LocalMember {
    /// At the first start, whether the profile is `strict` instead of `etcd`. Later, members may
    /// temporarily differ, while an upgrade of the profile reaches them one after another.
    pub begins_strict: Option<bool>,
    /// ID of the cluster.
    pub cluster: u64,
    /// ID of this member.
    pub member: u64,
    /// `--name`: at most 255 bytes.
    pub name: String,
    /// ID of the data directory; not 0.
    pub instance: u64,
    /// Version of this member.
    pub version: PeerVersion,
    /// Key of the data directory.
    pub key: MemberKey,
}

/// A validated Hello message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// ID of the cluster.
    pub cluster: u64,
    /// ID of the sender; neither 0 nor this member.
    pub from: u64,
    /// Name of the sender; empty if it has none yet.
    pub name: String,
    /// ID of the sender's data directory; not 0.
    pub instance: u64,
    /// ID of the receiver: this member.
    pub to: u64,
    /// Version of the sender.
    pub version: PeerVersion,
}

/// What the member list says about a sender, for the check of its certificate and key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownMember {
    /// Name of the member with this ID; `None` if the ID is unknown or no name is published.
    pub name: Option<String>,
    /// Whether another member has the sender's name.
    pub named_elsewhere: bool,
    /// Key of the member, if it is published.
    pub key: Option<MemberPublicKey>,
}

/// Why a member is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// The Hello is missing or malformed.
    Malformed,
    /// The protocol versions differ.
    Protocol,
    /// The member's format level is below the cluster's.
    Level,
    /// The sender belongs to another cluster.
    OtherCluster,
    /// The message is for another member. The address no longer belongs to that member, or never
    /// did.
    OtherMember,
    /// The member is unknown.
    UnknownMember,
    /// The member was removed from the cluster.
    Removed,
    /// The member now has another data directory: its votes and log entries are lost.
    Wiped,
    /// The certificate is missing, or does not identify the member.
    Certificate,
    /// The sender has not proven that it has the member's key.
    Key,
    /// The member's key is not known yet. It is learned by connecting to the member's own address.
    KeyNotLearned,
}

impl Refusal {
    const ALL: [Refusal; 11] = [
        Self::Malformed,
        Self::Protocol,
        Self::Level,
        Self::OtherCluster,
        Self::OtherMember,
        Self::UnknownMember,
        Self::Removed,
        Self::Wiped,
        Self::Certificate,
        Self::Key,
        Self::KeyNotLearned,
    ];

    /// One word, for metrics and for the wire protocol.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Protocol => "protocol",
            Self::Level => "level",
            Self::OtherCluster => "other_cluster",
            Self::OtherMember => "other_member",
            Self::UnknownMember => "unknown_member",
            Self::Removed => "removed",
            Self::Wiped => "wiped",
            Self::Certificate => "certificate",
            Self::Key => "key",
            Self::KeyNotLearned => "not_met",
        }
    }

    /// The status for the response. `detail` is a short explanation.
    pub fn status(self, detail: &str) -> Status {
        let text = if detail.is_empty() {
            self.to_string()
        } else {
            format!("{self}: {detail}")
        };
        let mut status = Status::new(Code::FailedPrecondition, text);
        let word = tonic::metadata::MetadataValue::from_static(self.label());
        status.metadata_mut().insert(REFUSAL_TRAILER, word);
        status
    }

    /// Extracts the refusal from a status, if it is one.
    pub fn of(status: &Status) -> Option<Refusal> {
        let word = status.metadata().get(REFUSAL_TRAILER)?;
        let word = word.to_str().ok()?;
        Self::ALL.into_iter().find(|one| one.label() == word)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Malformed => "the hello message is missing or invalid",
            Self::Protocol => "the members have different versions of the peer protocol",
            Self::Level => "the member's format level is below the cluster's: start it with a newer release",
            Self::OtherCluster => "the members belong to different clusters",
            Self::OtherMember => "another member answers at this address",
            Self::UnknownMember => "the member ID is unknown",
            Self::Removed => "the member was removed from the cluster",
            Self::Wiped => {
                "the member has lost its data directory: remove it and add it again under a new id"
            }
            Self::Certificate => "the certificate does not name the member",
            Self::Key => {
                "the member did not prove the key of its data directory (member-key): restore that file, or remove the member and add it again"
            }
            Self::KeyNotLearned => "the member's key is not known yet: it is learned at the first connection to the member's own peer URL",
        })
    }
}

impl LocalMember {
    /// The Hello for a member.
    pub fn hello(&self, to: u64) -> pb::Hello {
        pb::Hello {
            profile: self.profile(),
            protocol: PROTOCOL_VERSION,
            cluster_id: self.cluster,
            from_member: self.member,
            from_name: self.name.clone(),
            from_instance: self.instance,
            to_member: to,
            version: Some(self.version.to_wire()),
        }
    }

    /// The profile on the wire: 1 for `strict`, 2 for `etcd`, and 0 if it is not to be compared.
    fn profile(&self) -> u32 {
        match self.begins_strict {
            None => 0,
            Some(true) => 1,
            Some(false) => 2,
        }
    }

    /// Builds this member's *proof* for member `to`: a signature with the data directory's key,
    /// bound to the connection. `is_dialler` says whether this member has opened the connection.
    pub fn prove(&self, to: u64, channel: ChannelBinding, is_dialler: bool) -> pb::Proof {
        let statement = MemberStatement {
            channel,
            is_dialler,
            cluster: self.cluster,
            member: self.member,
        };
        pb::Proof {
            hello: Some(self.hello(to)),
            key: self.key.public().to_vec().into(),
            signature: self.key.sign(&statement).into(),
        }
    }

    /// Validates the proof of the other end, which opened the connection (`is_dialler`) or accepted
    /// it.
    ///
    /// # Errors
    /// The refusal, with an explanation.
    pub fn read_proof(
        &self,
        wire: pb::Proof,
        channel: ChannelBinding,
        is_dialler: bool,
    ) -> Result<(Hello, MemberPublicKey), (Refusal, String)> {
        let hello = self.read(wire.hello)?;
        let statement = MemberStatement {
            channel,
            is_dialler,
            cluster: hello.cluster,
            member: hello.from,
        };
        match MemberPublicKey::try_from(&wire.key[..]) {
            Ok(key) if statement.is_signed_by(&key, &wire.signature) => Ok((hello, key)),
            _ => Err((Refusal::Key, "invalid signature".to_owned())),
        }
    }

    /// Validates another member's Hello, except for the checks that need the member list.
    ///
    /// # Errors
    /// The refusal, with an explanation.
    pub fn read(&self, wire: Option<pb::Hello>) -> Result<Hello, (Refusal, String)> {
        let refuse = |refusal, detail: String| Err((refusal, detail));
        let Some(wire) = wire else {
            return refuse(Refusal::Malformed, String::new());
        };
        // Check the version first: the other fields depend on it.
        if wire.protocol != PROTOCOL_VERSION {
            let detail = format!(
                "version {}, this member has {PROTOCOL_VERSION}",
                wire.protocol
            );
            return refuse(Refusal::Protocol, detail);
        }
        if wire.cluster_id != self.cluster {
            let detail = format!(
                "cluster {:x}, this member belongs to {:x}",
                wire.cluster_id, self.cluster
            );
            return refuse(Refusal::OtherCluster, detail);
        }
        if ![0, self.profile()].contains(&wire.profile) && self.profile() != 0 {
            let detail = "their clusters have different profiles".to_owned();
            return refuse(Refusal::OtherCluster, detail);
        }
        if wire.to_member != self.member {
            let detail = format!("member {:x}, expected {:x}", self.member, wire.to_member);
            return refuse(Refusal::OtherMember, detail);
        }
        let Some(version) = PeerVersion::from_wire(wire.version) else {
            return refuse(Refusal::Malformed, "its version is too long".to_owned());
        };
        if wire.from_member == 0 || wire.from_member == self.member || wire.from_instance == 0 {
            return refuse(
                Refusal::Malformed,
                "invalid member ID or instance".to_owned(),
            );
        }
        if !is_name(&wire.from_name) {
            return refuse(Refusal::Malformed, "invalid member name".to_owned());
        }
        Ok(Hello {
            cluster: wire.cluster_id,
            from: wire.from_member,
            name: wire.from_name,
            instance: wire.from_instance,
            to: wire.to_member,
            version,
        })
    }
}

/// Whether a name is valid. Names appear in log lines, so they must be short and without line
/// breaks.
pub(super) fn is_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX && !name.chars().any(char::is_control)
}

impl PeerVersion {
    pub(super) fn to_wire(&self) -> pb::Version {
        pb::Version {
            level: self.level,
            text: self.text.clone(),
        }
    }

    /// Returns `None` if the text is too long or contains control characters.
    pub(super) fn from_wire(wire: Option<pb::Version>) -> Option<PeerVersion> {
        let wire = wire.unwrap_or_default();
        let good = wire.text.len() <= VERSION_BYTES_MAX && !wire.text.chars().any(char::is_control);
        good.then_some(PeerVersion {
            level: wire.level,
            text: wire.text,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn me() -> LocalMember {
        LocalMember {
            begins_strict: Some(true),
            cluster: 7,
            member: 1,
            name: "one".to_owned(),
            instance: 11,
            version: PeerVersion::default(),
            key: MemberKey::from_seed(&[1; 32]).expect("a key"),
        }
    }

    fn other() -> pb::Hello {
        let other = LocalMember {
            member: 2,
            instance: 22,
            ..me()
        };
        other.hello(1)
    }

    #[test]
    fn each_field_is_checked() {
        let read = |change: fn(&mut pb::Hello)| {
            let mut hello = other();
            change(&mut hello);
            me().read(Some(hello)).map(drop).map_err(|(why, _)| why)
        };
        assert_eq!(read(|_| {}), Ok(()));
        type Case = (fn(&mut pb::Hello), Refusal);
        let refused: [Case; 11] = [
            (|h| h.profile = 2, Refusal::OtherCluster),
            (|h| h.protocol = 3, Refusal::Protocol),
            (|h| h.protocol = 1, Refusal::Protocol),
            (|h| h.cluster_id = 8, Refusal::OtherCluster),
            (|h| h.to_member = 3, Refusal::OtherMember),
            (|h| h.from_member = 0, Refusal::Malformed),
            (|h| h.from_member = 1, Refusal::Malformed),
            (|h| h.from_instance = 0, Refusal::Malformed),
            (|h| h.from_name = "n".repeat(256), Refusal::Malformed),
            (|h| h.from_name = "a\nb".to_owned(), Refusal::Malformed),
            (
                |h| {
                    h.version = Some(pb::Version {
                        level: 0,
                        text: "v".repeat(65),
                    });
                },
                Refusal::Malformed,
            ),
        ];
        for (change, expected) in refused {
            assert_eq!(read(change), Err(expected));
        }
        let nothing = me().read(None).map_err(|(why, _)| why);
        assert_eq!(nothing, Err(Refusal::Malformed));
    }

    #[test]
    fn a_proof_is_valid_only_at_the_other_end_of_its_connection() {
        let channel = ChannelBinding::PLAINTEXT;
        let other = LocalMember {
            member: 2,
            instance: 22,
            key: MemberKey::from_seed(&[2; 32]).expect("a key"),
            ..me()
        };
        let read = |proof, is_dialler| {
            let read = me().read_proof(proof, channel, is_dialler);
            read.map(|(hello, key)| (hello.from, key))
                .map_err(|(why, _)| why)
        };
        let proof = other.prove(1, channel, true);
        assert_eq!(read(proof.clone(), true), Ok((2, other.key.public())));
        assert_eq!(read(proof.clone(), false), Err(Refusal::Key));
        let as_another = pb::Proof {
            hello: Some(pb::Hello {
                from_member: 3,
                ..other.hello(1)
            }),
            ..proof.clone()
        };
        assert_eq!(read(as_another, true), Err(Refusal::Key));
        let keyless = pb::Proof {
            key: Bytes::new(),
            ..proof
        };
        assert_eq!(read(keyless, true), Err(Refusal::Key));
    }

    #[test]
    fn a_refusal_is_recognised_in_a_status() {
        for refusal in Refusal::ALL {
            let status = refusal.status("1 and 2");
            assert_eq!(Refusal::of(&status), Some(refusal));
            // Convert the status as in a response.
            let headers = status.into_http::<String>();
            let read = Status::from_header_map(headers.headers()).expect("a status");
            assert_eq!(Refusal::of(&read), Some(refusal));
        }
        assert_eq!(Refusal::of(&Status::failed_precondition("removed")), None);
    }
}
