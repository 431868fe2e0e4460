//! The interface through which this crate calls the node.

use super::bounds::{
    COMMAND_BYTES_MAX, LEASES_MAX, MEMBERS_MAX, SNAPSHOT_MESSAGE_BYTES_MAX, URL_BYTES_MAX, URLS_MAX,
};
use super::hello::{Hello, KnownMember, PROTOCOL_VERSION, PeerVersion, Refusal, is_name};
use bytes::Bytes;
use holdfast_proto::peer as pb;
use std::net::SocketAddr;
use std::pin::Pin;
use tonic::Status;

/// The response to another member. Errors are sent unchanged.
pub type ResponseFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, Status>> + Send + 'a>>;

/// The bytes of a snapshot in order. Read on a thread that may block, as fast as the receiver
/// accepts them.
pub type SnapshotPieces = Box<dyn Iterator<Item = std::io::Result<Bytes>> + Send>;

/// A rejected client of the peer port.
pub struct RefusedPeer<'a> {
    /// Its address.
    pub source: SocketAddr,
    /// The member ID that it claims; `None` if it was rejected earlier.
    pub member: Option<u64>,
    /// The name in its certificate.
    pub certificate: Option<&'a str>,
    /// The reason.
    pub reason: &'a str,
    /// False if nothing is known against the client: its connection ended early, or its key cannot
    /// be checked yet.
    pub is_denied: bool,
}

/// Handles the requests of other members. All methods except `begin_snapshot` are called on the
/// thread `hf-peer`.
pub trait PeerHandler: Send + Sync + 'static {
    /// Checks a Hello against the member list. Other checks have already been done.
    ///
    /// # Errors
    /// [`Refusal::UnknownMember`], [`Refusal::Removed`], [`Refusal::Level`] or [`Refusal::Wiped`].
    fn check(&self, hello: &Hello) -> Result<KnownMember, Refusal>;

    /// Handles messages of one member, in the order in which they were sent. May block for one sync
    /// of the log. `are_late` means that they were delayed for longer than an election takes.
    fn receive(&self, from: u64, messages: Vec<Bytes>, are_late: bool);

    /// Called when a member's key was learned at its own address, before it is in the member list.
    fn on_key_learned(&self, member: u64, name: &str);

    /// Called when a client of the peer port was rejected. Repetitions are omitted.
    fn on_inbound_refused(&self, refused: &RefusedPeer<'_>);

    /// Called when the message stream to a member is established.
    fn on_connected(&self, peer: u64);

    /// Called when the message stream to a member broke, or messages were dropped because the queue
    /// was full. Some messages were lost.
    fn on_messages_lost(&self, peer: u64);

    /// Called each time a member refuses this member, about once a second. A refusal can be final:
    /// this member was removed or has lost its data. It may also be a mistake of the other member.
    fn on_refused(&self, peer: u64, refusal: Refusal);

    /// Called each time a member reports that this member's certificate is revoked, about once a
    /// second.
    fn on_certificate_revoked(&self, _peer: u64) {}

    /// Called when the stream broke and no process listens at the member's address. The process has
    /// ended.
    fn on_process_ended(&self, peer: u64);

    /// State of the store. While a snapshot is read, the store can neither delete replaced data nor
    /// be reopened.
    fn store_state(&self) -> StoreState;

    /// Called with the result of sending a snapshot.
    fn on_snapshot_sent(&self, to: u64, ok: bool);

    /// Starts to receive a snapshot. Called on a thread that may block.
    ///
    /// # Errors
    /// The status for the sender.
    fn begin_snapshot(&self, from: u64, message: Bytes) -> Result<Box<dyn SnapshotSink>, Status>;

    /// Renews leases. Returns the remaining seconds of each, or 0 if it does not exist.
    fn keep_alive(&self, from: u64, request: KeepAlive) -> ResponseFuture<'_, Vec<i64>>;

    /// Returns the remaining time of a lease; `None` if it does not exist.
    fn time_to_live(
        &self,
        from: u64,
        request: TimeToLive,
    ) -> ResponseFuture<'_, Option<LeaseTimes>>;

    /// Proposes a membership change. Returns the log index at which it was applied.
    fn change_members(&self, from: u64, request: ChangeMembers) -> ResponseFuture<'_, u64>;

    /// Returns hashes of this member's state.
    fn hash(&self, from: u64, request: HashAt) -> ResponseFuture<'_, Hashes>;

    /// Runs a step of the verification at a log index. Returns `None` if more steps are needed.
    fn verify(&self, index: u64) -> ResponseFuture<'_, Option<VerifiedTenants>>;

    /// Returns a page of a tenant's audit records.
    fn audit(&self, _request: pb::AuditRequest) -> ResponseFuture<'_, pb::AuditResponse> {
        Box::pin(std::future::ready(Err(Status::unimplemented(
            "no audit log",
        ))))
    }

    /// Returns a tenant's client certificates in use.
    fn certificates(
        &self,
        _request: pb::CertificatesRequest,
    ) -> ResponseFuture<'_, pb::CertificatesResponse> {
        Box::pin(std::future::ready(Err(Status::unimplemented("no clients"))))
    }

    /// Returns what these tenants use on this member.
    fn usage(&self, _tenants: Vec<u32>) -> ResponseFuture<'_, pb::UsageResponse> {
        Box::pin(std::future::ready(Err(Status::unimplemented("no clients"))))
    }

    /// Returns the tokens that were recently issued or extended.
    fn extended_tokens(&self) -> pb::ExtendedTokensResponse {
        pb::ExtendedTokensResponse::default()
    }

    /// Notes that a login on another member has yielded `token`.
    fn note_login(&self, _token: pb::ExtendedToken) {}

    /// Returns a page of the revocations that this member can read of a tenant.
    fn revocations(
        &self,
        _request: pb::RevocationsRequest,
    ) -> ResponseFuture<'_, pb::RevocationsResponse> {
        Box::pin(std::future::ready(Err(Status::unimplemented("no resets"))))
    }

    /// This member's settings that must be the same on all members.
    fn settings(&self) -> &[pb::SettingDigest] {
        &[]
    }

    /// This member's memory limit; 0 for none.
    fn memory_limit_bytes(&self) -> u64 {
        0
    }

    /// The tenants that are damaged or in quarantine on this member.
    fn quarantines(&self) -> holdfast_proto::peer::QuarantinesResponse {
        Default::default()
    }

    /// Begins the repair of a tenant whose hash differs from that of a majority.
    ///
    /// # Errors
    /// This member will not repair it.
    fn repair_diverged(&self, _from: u64, _tenant: u32) -> Result<(), Status> {
        Err(Status::unimplemented("no repairs"))
    }

    /// Returns a snapshot of a tenant that has applied the log up to `_min_index`.
    fn copy_tenant(
        &self,
        _from: u64,
        _tenant: u32,
        _min_index: u64,
    ) -> ResponseFuture<'_, SnapshotPieces> {
        Box::pin(std::future::ready(Err(Status::unimplemented("no repairs"))))
    }

    /// Describes the cluster, for new members.
    fn describe(&self) -> Description;

    /// Whether this member's own list says that a member was removed.
    fn has_removed(&self, _member: u64) -> bool {
        false
    }

    /// Whether other members report the removal of a member that is still in this member's list.
    /// This member may have been offline.
    fn was_removed_meanwhile(&self, _member: u64) -> ResponseFuture<'_, bool> {
        Box::pin(std::future::ready(Ok(false)))
    }
}

/// State of the store and its disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreState {
    /// The store's disk is nearly full.
    pub is_disk_low: bool,
    /// Disk space that the store uses, in bytes.
    pub bytes: u64,
}

/// Receives a snapshot, on a thread that may block. If it is dropped without `finish`, the transfer
/// was interrupted.
pub trait SnapshotSink: Send {
    /// Adds the next piece, of 1 byte to 256 KiB.
    ///
    /// # Errors
    /// The piece is invalid or cannot be stored. The error is sent to the sender.
    fn push(&mut self, piece: Bytes) -> Result<(), Status>;

    /// Verifies the complete snapshot, and installs it with its raft message.
    ///
    /// # Errors
    /// Sent to the sender.
    fn finish(self: Box<Self>) -> Result<(), Status>;
}

/// A request to renew leases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeepAlive {
    /// Tenant of the leases.
    pub tenant: u32,
    /// The client that requests it, encoded. Not decoded in this crate.
    pub caller: Bytes,
    /// 1 to 1,024 lease IDs.
    pub leases: Vec<i64>,
}

/// A request for the remaining time of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    /// Tenant of the lease.
    pub tenant: u32,
    /// The client that requests it, encoded. Not decoded in this crate.
    pub caller: Bytes,
    /// ID of the lease.
    pub lease: i64,
}

/// The TTL of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTimes {
    /// Granted TTL in seconds.
    pub granted_secs: i64,
    /// Remaining TTL in seconds.
    pub remaining_secs: i64,
}

/// A kind of membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Add a voter, or promote a learner.
    Voter,
    /// Add a learner.
    Learner,
    /// Remove the member permanently.
    Remove,
}

/// A membership change that a member requests from the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeMembers {
    /// The kind of change.
    pub change: MembershipChange,
    /// ID of the member.
    pub member: u64,
    /// The command for the log entry of the change, encoded with its caller. Not decoded in this
    /// crate. At most 1 MiB.
    pub command: Bytes,
}

/// The hashes of tenants by their ids; `None` for a tenant that cannot be read.
pub type VerifiedTenants = std::collections::BTreeMap<u32, Option<u32>>;

/// The state to hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashAt {
    /// Tenant of the keys.
    pub tenant: u32,
    /// The revision; 0 for the current one.
    pub revision: i64,
}

/// Hashes of a member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hashes {
    /// Hash of keys and values up to `hash_revision`.
    pub hash: u32,
    /// The last revision included in `hash`.
    pub hash_revision: i64,
    /// The revision of the last compaction.
    pub compact_revision: i64,
    /// Hash of users, roles and permissions.
    pub auth_hash: u64,
    /// Log index of the hashed state.
    pub applied_index: u64,
}

/// The cluster of a member, and its member list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// ID of the cluster.
    pub cluster: u64,
    /// ID of the responding member.
    pub member: u64,
    /// Name of the responding member.
    pub name: String,
    /// ID of its data directory.
    pub instance: u64,
    /// Its version.
    pub version: PeerVersion,
    /// Whether the profile of the cluster is `strict` instead of `etcd`.
    pub strict: bool,
    /// ID of the leader; 0 if unknown.
    pub leader: u64,
    /// At most 64 members.
    pub members: Vec<DescribedMember>,
    /// Whether the member in the request was removed.
    pub was_removed: bool,
    /// Its version of Holdfast.
    pub release: String,
    /// Its data directory refuses programs below this format level; 0 is unknown.
    pub directory_level: u32,
}

/// A member in a [`Description`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DescribedMember {
    /// ID of the member.
    pub id: u64,
    /// Name of the member; empty until it is published.
    pub name: String,
    /// At most 32 peer URLs of up to 2,048 bytes each.
    pub peer_urls: Vec<String>,
    /// Client URLs, with the same limits.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// ID of its data directory; 0 until it is published.
    pub instance: u64,
    /// Public key of the member, if it is published.
    pub key: Option<[u8; 32]>,
}

/// A message exceeds a limit.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OutOfBounds(&'static str);

fn require(condition: bool, what: &'static str) -> Result<(), OutOfBounds> {
    if condition {
        Ok(())
    } else {
        Err(OutOfBounds(what))
    }
}

/// Checks the length of a snapshot's raft message.
pub fn snapshot_message(message: &Bytes) -> Result<(), OutOfBounds> {
    let length = message.len();
    require(
        (1..=SNAPSHOT_MESSAGE_BYTES_MAX).contains(&length),
        "the message of a snapshot is missing or too long",
    )
}

impl KeepAlive {
    /// Validates a request.
    ///
    /// # Errors
    /// [`OutOfBounds`].
    pub fn from_wire(wire: pb::KeepAliveRequest) -> Result<KeepAlive, OutOfBounds> {
        require(
            (1..=LEASES_MAX).contains(&wire.lease_ids.len()),
            "there must be 1 to 1024 leases",
        )?;
        require(wire.caller.len() <= COMMAND_BYTES_MAX, "caller too long")?;
        Ok(KeepAlive {
            tenant: wire.tenant,
            caller: wire.caller,
            leases: wire.lease_ids,
        })
    }
}

impl TimeToLive {
    /// Validates a request.
    ///
    /// # Errors
    /// [`OutOfBounds`].
    pub fn from_wire(wire: pb::TimeToLiveRequest) -> Result<TimeToLive, OutOfBounds> {
        require(wire.caller.len() <= COMMAND_BYTES_MAX, "caller too long")?;
        Ok(TimeToLive {
            tenant: wire.tenant,
            caller: wire.caller,
            lease: wire.lease_id,
        })
    }
}

impl ChangeMembers {
    /// Validates a request.
    ///
    /// # Errors
    /// [`OutOfBounds`].
    pub fn from_wire(wire: pb::ChangeMembersRequest) -> Result<ChangeMembers, OutOfBounds> {
        let change = match pb::MembershipChange::try_from(wire.change) {
            Ok(pb::MembershipChange::Voter) => MembershipChange::Voter,
            Ok(pb::MembershipChange::Learner) => MembershipChange::Learner,
            Ok(pb::MembershipChange::Remove) => MembershipChange::Remove,
            Ok(pb::MembershipChange::None) | Err(_) => {
                return Err(OutOfBounds("unknown type of membership change"));
            }
        };
        require(wire.member != 0, "member ID must not be 0")?;
        require(wire.command.len() <= COMMAND_BYTES_MAX, "command too long")?;
        Ok(ChangeMembers {
            change,
            member: wire.member,
            command: wire.command,
        })
    }

    /// The change's number in the protocol.
    pub fn wire_change(&self) -> i32 {
        let change = match self.change {
            MembershipChange::Voter => pb::MembershipChange::Voter,
            MembershipChange::Learner => pb::MembershipChange::Learner,
            MembershipChange::Remove => pb::MembershipChange::Remove,
        };
        change.into()
    }
}

pub(crate) fn verify_response(step: Option<VerifiedTenants>) -> pb::VerifyResponse {
    let tenant = |(id, hash)| pb::VerifiedTenant { id, hash };
    pb::VerifyResponse {
        is_done: step.is_some(),
        tenants: step.into_iter().flatten().map(tenant).collect(),
    }
}

impl HashAt {
    /// Validates a request.
    ///
    /// # Errors
    /// [`OutOfBounds`].
    pub fn from_wire(wire: &pb::HashRequest) -> Result<HashAt, OutOfBounds> {
        require(wire.revision >= 0, "revision must not be negative")?;
        Ok(HashAt {
            tenant: wire.tenant,
            revision: wire.revision,
        })
    }
}

impl Description {
    /// Converts the description to its wire form.
    pub fn to_wire(&self) -> pb::DescribeResponse {
        pb::DescribeResponse {
            protocol: PROTOCOL_VERSION,
            cluster_id: self.cluster,
            member_id: self.member,
            name: self.name.clone(),
            instance: self.instance,
            version: Some(self.version.to_wire()),
            strict: self.strict,
            leader_id: self.leader,
            was_removed: self.was_removed,
            release: self.release.clone(),
            directory_level: self.directory_level,
            members: self
                .members
                .iter()
                .map(|member| pb::Member {
                    id: member.id,
                    name: member.name.clone(),
                    peer_urls: member.peer_urls.clone(),
                    client_urls: member.client_urls.clone(),
                    is_learner: member.is_learner,
                    instance: member.instance,
                    key: member.key.map_or(Bytes::new(), |key| key.to_vec().into()),
                })
                .collect(),
        }
    }

    /// Validates a response.
    ///
    /// # Errors
    /// [`OutOfBounds`].
    pub fn from_wire(wire: pb::DescribeResponse) -> Result<Description, OutOfBounds> {
        require(
            wire.protocol == PROTOCOL_VERSION,
            "different version of the peer protocol",
        )?;
        require(
            wire.cluster_id != 0 && wire.member_id != 0,
            "cluster ID and member ID must not be 0",
        )?;
        require(wire.members.len() <= MEMBERS_MAX, "too many members")?;
        require(is_name(&wire.name), "invalid member name")?;
        require(is_name(&wire.release), "invalid release")?;
        let version = PeerVersion::from_wire(wire.version);
        let version = version.ok_or(OutOfBounds("invalid member version"))?;
        let members = wire.members.into_iter().map(DescribedMember::from_wire);
        let members: Vec<_> = members.collect::<Result<_, _>>()?;
        let mut ids: Vec<u64> = members.iter().map(|member| member.id).collect();
        ids.sort_unstable();
        ids.dedup();
        require(ids.len() == members.len(), "duplicate member ID")?;
        Ok(Description {
            cluster: wire.cluster_id,
            member: wire.member_id,
            name: wire.name,
            instance: wire.instance,
            version,
            strict: wire.strict,
            leader: wire.leader_id,
            was_removed: wire.was_removed,
            release: wire.release,
            directory_level: wire.directory_level,
            members,
        })
    }
}

impl DescribedMember {
    fn from_wire(wire: pb::Member) -> Result<DescribedMember, OutOfBounds> {
        require(wire.id != 0, "member ID must not be 0")?;
        require(is_name(&wire.name), "invalid member name")?;
        for urls in [&wire.peer_urls, &wire.client_urls] {
            require(urls.len() <= URLS_MAX, "too many URLs")?;
            let fits =
                |url: &String| url.len() <= URL_BYTES_MAX && !url.chars().any(char::is_control);
            require(urls.iter().all(fits), "invalid member URL")?;
        }
        let key = match wire.key.as_ref() {
            [] => None,
            key => Some(
                key.try_into()
                    .map_err(|_| OutOfBounds("the public key of a member must have 32 bytes"))?,
            ),
        };
        Ok(DescribedMember {
            key,
            id: wire.id,
            name: wire.name,
            peer_urls: wire.peer_urls,
            client_urls: wire.client_urls,
            is_learner: wire.is_learner,
            instance: wire.instance,
        })
    }
}
