//! Determines the identity of this member, for a bootstrap, a join or a restart.
//!
//! There are three cases. In a *restart*, the data directory has the identity. In a *bootstrap*,
//! each initial member of a new cluster derives the same IDs from the peer URLs and the cluster
//! token. In a *join*, the member asks the running cluster under which ID it was added.
//!
//! Each data directory also gets a random *instance* number, which the member publishes. If the
//! cluster knows another instance for a member, that member has lost its data, and is refused: it
//! could vote twice in a term, or lack entries that it has acknowledged.

use super::urls::texts;
use holdfast_config::{ClusterState, Config, ConfigError, InitialMember, ListenUrl, Profile};
use holdfast_peer::{self, CallError, Description, PeerAddress, Security};
use holdfast_state::Member;
use holdfast_storage::datadir::{self, DataDir, IdentityError};
use sha2::{Digest, Sha256};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Identity of this member.
#[derive(Clone, Debug)]
pub struct Identity {
    /// ID of the cluster.
    pub cluster: u64,
    /// ID of the member.
    pub member: u64,
    /// ID of this data directory.
    pub instance: u64,
    /// Profile of the cluster, which was chosen when the cluster was created.
    pub profile: Profile,
}

/// Why a member cannot determine its identity.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The settings are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The identity in the data directory cannot be read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// DNS discovery failed.
    #[error("cannot discover the members of the cluster by DNS: {0}")]
    Discovery(#[from] crate::bootstrap::discovery::DiscoveryError),
    /// The discovery service does not yield a cluster.
    #[error("cannot create a cluster through the discovery service: {0}")]
    Service(#[from] crate::bootstrap::service::ServiceError),
    #[error(
        "the members in --initial-cluster belong to different clusters, {0:x} and {1:x}: correct its URLs"
    )]
    /// The members that respond belong to different clusters.
    DifferentClusters(u64, u64),
    /// No member responds.
    #[error("cannot get the list of members from any member of the cluster: {0}")]
    Unreachable(CallError),
    #[error(
        "the cluster has no member with the peer URLs {} that was added and has not started yet: add this member first (`etcdctl \
         member add`)",
        urls.join(", ")
    )]
    /// The member was not added to the cluster.
    NotAdded {
        /// This member's peer URLs.
        urls: Vec<String>,
    },
    #[error(
        "member {member:x} of the cluster has these peer URLs, but ran on another data directory, whose data is lost. Remove the member from the cluster, \
         and add it again as a new one"
    )]
    /// The cluster knows this member with another data directory.
    Wiped {
        /// ID of the member.
        member: u64,
    },
    #[error(
        "member {member:x} had data in this directory, but its raft log and its store are empty. Put them back. If that is impossible, remove the \
         member from the cluster, delete its data directory, and add it again as a new one. If it is the only member, restore a backup"
    )]
    /// The member has its identity, but neither its log nor its store.
    Emptied {
        /// ID of the member.
        member: u64,
    },
    #[error(
        "the cluster has profile {theirs}, this member was started with profile {ours}; give --profile {theirs}"
    )]
    /// The cluster has another profile.
    OtherProfile {
        /// Configured profile of this member.
        ours: &'static str,
        /// Profile of the cluster.
        theirs: &'static str,
    },
}

/// The initial state of a member.
pub struct Bootstrap {
    /// Identity of the member.
    pub identity: Identity,
    /// The initial members of a new cluster. Otherwise empty.
    pub founding: Vec<Member>,
    /// To be written to the data directory once the store has the initial members.
    pub to_write: Option<datadir::Identity>,
    /// Peers for a joining member, until it receives the cluster's member list.
    pub contacts: Vec<PeerAddress>,
}

/// Timeout for requests to the existing members.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(10);
/// The same timeout for a member of a new cluster, whose other machines may still be switched off.
const FIRST_START_DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Determines the identity of this member. If the data directory has an identity, no other member
/// is contacted.
///
/// # Errors
/// [`BootstrapError`].
pub fn identify(
    config: &Config,
    data_dir: &DataDir,
    security: &Security,
) -> Result<Bootstrap, BootstrapError> {
    if let Some(stored) = data_dir.identity()? {
        return Ok(restart(stored));
    }
    let discovered;
    let members = match (&config.discovery_srv, &config.discovery_service) {
        (Some(discovery), _) => {
            discovered = crate::bootstrap::discovery::members(config, discovery)?;
            &discovered
        }
        (None, Some(service)) => {
            discovered = crate::bootstrap::service::members(config, service, initial_id(config))?;
            &discovered
        }
        (None, None) => &config.initial_cluster,
    };
    let own = config.check_bootstrap(members)?;
    let bootstrap = match config.initial_cluster_state {
        ClusterState::New => {
            let bootstrap = bootstrap_new_cluster(config, members, own);
            check_never_started(config, members, &bootstrap.identity, security)?;
            bootstrap
        }
        ClusterState::Existing => join(config, members, own, security)?,
    };
    let identity = &bootstrap.identity;
    tracing::info!(
        cluster = format!("{:x}", identity.cluster),
        member = format!("{:x}", identity.member),
        profile = profile_name(identity.profile),
        members = members.len(),
        joins = bootstrap.founding.is_empty(),
        "starting a new member"
    );
    Ok(bootstrap)
}

/// Warns if a member without data is started with other cluster settings than its data directory
/// was created with. The old settings remain in force, so the members in the new ones could never
/// be reached.
pub fn warn_if_initial_cluster_changed(config: &Config, identity: &Identity) {
    let members = &config.initial_cluster;
    if config.initial_cluster_state != ClusterState::New || members.is_empty() {
        return;
    }
    let Ok(own) = config.check_bootstrap(members) else {
        return;
    };
    let now = bootstrap_new_cluster(config, members, own).identity.cluster;
    if now != identity.cluster {
        tracing::warn!(
            cluster = format!("{:x}", identity.cluster),
            by_settings = format!("{now:x}"),
            "--initial-cluster and --initial-cluster-token differ from those that the data directory was created with, and have no effect. The directory \
             holds no data yet: delete it to create the cluster that they describe"
        );
    }
}

fn restart(stored: datadir::Identity) -> Bootstrap {
    tracing::info!(
        cluster = format!("{:x}", stored.cluster_id),
        member = format!("{:x}", stored.member_id),
        profile = stored.profile.as_str(),
        "restarting member"
    );
    let identity = Identity {
        cluster: stored.cluster_id,
        member: stored.member_id,
        instance: stored.instance,
        profile: match stored.profile {
            datadir::Profile::Strict => Profile::Strict,
            datadir::Profile::Etcd => Profile::Etcd,
        },
    };
    Bootstrap {
        identity,
        founding: Vec::new(),
        to_write: None,
        contacts: Vec::new(),
    }
}

/// This member as the only one of a cluster.
pub fn alone(config: &Config, identity: &Identity) -> Member {
    Member {
        id: identity.member,
        name: config.name.clone(),
        peer_urls: texts(&config.initial_advertise_peer_urls),
        ..Member::default()
    }
}

/// The ID that this member has as an initial member with its advertised URLs.
fn initial_id(config: &Config) -> u64 {
    let urls = &config.initial_advertise_peer_urls;
    member_id(urls, config.bootstrap_token(), None)
}

fn bootstrap_new_cluster(
    config: &Config,
    members: &[InitialMember],
    own: &InitialMember,
) -> Bootstrap {
    let token = config.bootstrap_token();
    let (cluster, founding) = initial_members(members, token);
    new_bootstrap(
        config,
        cluster,
        member_id(&own.peer_urls, token, None),
        config.profile,
        founding,
    )
}

/// Refuses to bootstrap a member that the running cluster knows as already started: the member has
/// lost its data. Its peers would refuse it later, too. But if a majority has lost its data, that
/// majority would serve an empty cluster until then.
fn check_never_started(
    config: &Config,
    members: &[InitialMember],
    identity: &Identity,
    security: &Security,
) -> Result<(), BootstrapError> {
    let responses = request_descriptions(config, members, security, FIRST_START_DESCRIBE_TIMEOUT)
        .unwrap_or_default();
    // A single response is enough. If its member list lacks this initial member, the member was
    // removed or replaced.
    let has_started = |response: &Description| {
        let own = response.members.iter().find(|m| m.id == identity.member);
        response.cluster == identity.cluster
            && own.map_or(!response.members.is_empty(), |own| own.instance != 0)
    };
    match responses.iter().any(has_started) {
        true => Err(BootstrapError::Wiped {
            member: identity.member,
        }),
        false => Ok(()),
    }
}

/// Returns the identity and the initial members for a data directory that is restored from a
/// backup.
pub fn restored(
    config: &Config,
    own: &InitialMember,
    token: &str,
) -> (datadir::Identity, Vec<Member>) {
    let (cluster, founding) = initial_members(&config.initial_cluster, token);
    let member = member_id(&own.peer_urls, token, None);
    let identity = Identity {
        cluster,
        member,
        instance: fresh_instance(),
        profile: config.profile,
    };
    (to_stored_identity(config, &identity), founding)
}

/// Returns the ID and the members of a new cluster.
fn initial_members(members: &[InitialMember], token: &str) -> (u64, Vec<Member>) {
    let founding: Vec<Member> = members
        .iter()
        .map(|member| Member {
            id: member_id(&member.peer_urls, token, None),
            name: member.name.clone(),
            peer_urls: texts(&member.peer_urls),
            ..Member::default()
        })
        .collect();
    let mut ids: Vec<u64> = founding.iter().map(|member| member.id).collect();
    ids.sort_unstable();
    let ids: Vec<[u8; 8]> = ids.iter().map(|id| id.to_be_bytes()).collect();
    let parts = ids.iter().map(<[u8; 8]>::as_slice);
    (digest_id(parts.chain([token.as_bytes()])), founding)
}

/// Asks the running cluster for its ID, and for the ID under which this member was added.
fn join(
    config: &Config,
    members: &[InitialMember],
    own: &InitialMember,
    security: &Security,
) -> Result<Bootstrap, BootstrapError> {
    let described = describe(config, members, security)?;
    let member = find_added_id(&described, own)?;
    let theirs = if described.strict {
        Profile::Strict
    } else {
        Profile::Etcd
    };
    if theirs != config.profile {
        // The profile affects how commands are applied, so all members must have the same one.
        return Err(BootstrapError::OtherProfile {
            ours: profile_name(config.profile),
            theirs: profile_name(theirs),
        });
    }
    let mut bootstrap = new_bootstrap(
        config,
        described.cluster,
        member,
        config.profile,
        Vec::new(),
    );
    bootstrap.contacts = contacts_of(&described, member);
    Ok(bootstrap)
}

/// Returns the peers of a member that was restarted before it received its first snapshot.
///
/// # Errors
/// No member responds, or this member did have data: it may have voted, and other members rely on
/// the entries that it acknowledged.
pub fn contacts(
    config: &Config,
    identity: &Identity,
    security: &Security,
) -> Result<Vec<PeerAddress>, BootstrapError> {
    let emptied = BootstrapError::Emptied {
        member: identity.member,
    };
    if initial_id(config) == identity.member {
        // An initial member stores the member list before its identity. So it has an identity
        // without data only if the data was lost.
        return Err(emptied);
    }
    let discovered;
    let members = match &config.discovery_srv {
        Some(discovery) => {
            discovered = crate::bootstrap::discovery::members(config, discovery)?;
            &discovered
        }
        None => &config.initial_cluster,
    };
    let described = describe(config, members, security)?;
    let own = described.members.iter().find(|m| m.id == identity.member);
    if own.is_some_and(|member| member.instance != 0) {
        // Members publish their instance only when they have the cluster's data.
        return Err(emptied);
    }
    Ok(contacts_of(&described, identity.member))
}

/// Requests a description of the cluster from all other members. In profile `strict`, each member
/// must have the name that the setting has for its URL, except with DNS discovery. Otherwise, any
/// holder of a member certificate could respond for another member.
fn request_descriptions(
    config: &Config,
    members: &[InitialMember],
    security: &Security,
    timeout: Duration,
) -> Result<Vec<Description>, BootstrapError> {
    let others = members.iter().filter(|member| member.name != config.name);
    let (names, urls): (Vec<&str>, Vec<String>) = others
        .flat_map(|member| {
            texts(&member.peer_urls)
                .into_iter()
                .map(|url| (&*member.name, url))
        })
        .unzip();
    let responses =
        holdfast_peer::describe(&urls, security, timeout).map_err(BootstrapError::Unreachable)?;
    let has_names = config.profile == Profile::Strict && config.discovery_srv.is_none();
    let is_named = |(place, response): &(usize, Description)| {
        !has_names || names.get(*place).is_some_and(|name| *name == response.name)
    };
    let named = responses.into_iter().filter(is_named);
    Ok(named.map(|(_, response)| response).collect())
}

/// Combines the responses of the other members, which must be from the same cluster. A member
/// counts as started if any response says so.
fn describe(
    config: &Config,
    members: &[InitialMember],
    security: &Security,
) -> Result<Description, BootstrapError> {
    let mut responses = request_descriptions(config, members, security, DESCRIBE_TIMEOUT)?;
    // Prefer responses of members that know a leader.
    responses.sort_by_key(|response| response.leader == 0);
    let mut responses = responses.into_iter();
    let mut first = responses.next().ok_or_else(|| {
        let error = "the members that answer have other names than in --initial-cluster".to_owned();
        BootstrapError::Unreachable(CallError::Unreachable(error))
    })?;
    for other in responses {
        if other.cluster != first.cluster {
            return Err(BootstrapError::DifferentClusters(
                first.cluster,
                other.cluster,
            ));
        }
        add_instances(&mut first, &other);
    }
    Ok(first)
}

/// Copies the instances that `other` has and `described` lacks. A lagging member may not know yet
/// that a peer has started.
fn add_instances(described: &mut Description, other: &Description) {
    for member in described.members.iter_mut().filter(|m| m.instance == 0) {
        let known = other.members.iter().find(|m| m.id == member.id);
        member.instance = known.map_or(0, |known| known.instance);
    }
}

fn contacts_of(described: &Description, me: u64) -> Vec<PeerAddress> {
    described
        .members
        .iter()
        .filter(|member| member.id != me)
        .map(|member| PeerAddress {
            id: member.id,
            urls: member.peer_urls.clone(),
        })
        .collect()
}

/// Returns the ID under which this member was added.
fn find_added_id(described: &Description, own: &InitialMember) -> Result<u64, BootstrapError> {
    let mut urls = texts(&own.peer_urls);
    urls.sort();
    let known = described.members.iter().find(|member| {
        let mut theirs: Vec<String> = member
            .peer_urls
            .iter()
            .map(|url| ListenUrl::parse_peer(url).map_or_else(|_| url.clone(), |u| u.to_string()))
            .collect();
        theirs.sort();
        theirs == urls
    });
    match known {
        None => Err(BootstrapError::NotAdded { urls }),
        Some(member) if member.instance != 0 => Err(BootstrapError::Wiped { member: member.id }),
        Some(member) => Ok(member.id),
    }
}

fn new_bootstrap(
    config: &Config,
    cluster: u64,
    member: u64,
    profile: Profile,
    founding: Vec<Member>,
) -> Bootstrap {
    let identity = Identity {
        cluster,
        member,
        instance: fresh_instance(),
        profile,
    };
    Bootstrap {
        to_write: Some(to_stored_identity(config, &identity)),
        founding,
        identity,
        contacts: Vec::new(),
    }
}

/// Converts the identity to its stored form.
fn to_stored_identity(config: &Config, identity: &Identity) -> datadir::Identity {
    datadir::Identity {
        cluster_id: identity.cluster,
        member_id: identity.member,
        name: config.name.clone(),
        profile: match identity.profile {
            Profile::Strict => datadir::Profile::Strict,
            Profile::Etcd => datadir::Profile::Etcd,
        },
        instance: identity.instance,
    }
}

/// The profile's name in `--profile`.
pub fn profile_name(profile: Profile) -> &'static str {
    match profile {
        Profile::Strict => "strict",
        Profile::Etcd => "etcd",
    }
}

fn fresh_instance() -> u64 {
    rand::random::<u64>().max(1)
}

/// Computes a member ID. As in etcd, it is derived from the peer URLs and the token, so all members
/// of a new cluster compute the same IDs. For members that are added later it also includes the
/// time, so that IDs are never reused.
pub fn member_id(urls: &[ListenUrl], token: &str, added: Option<SystemTime>) -> u64 {
    let mut urls = texts(urls);
    urls.sort();
    let added = added.map(|at| {
        let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
        since.as_nanos().to_be_bytes()
    });
    digest_id(
        urls.iter()
            .map(String::as_bytes)
            .chain([token.as_bytes()])
            .chain(added.as_ref().map(<[u8; 16]>::as_slice)),
    )
}

/// Returns the first eight bytes of a SHA-256 over length-prefixed parts. Never 0, which means "no
/// member" in Raft.
fn digest_id<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    let digest = hash.finalize();
    let mut first = [0; 8];
    first.copy_from_slice(&digest[..8]);
    u64::from_be_bytes(first).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_peer::DescribedMember;

    #[test]
    fn a_member_counts_as_started_if_any_response_says_so() {
        let response = |instances: [u64; 3]| Description {
            members: (1..)
                .zip(instances)
                .map(|(id, instance)| DescribedMember {
                    id,
                    instance,
                    ..DescribedMember::default()
                })
                .collect(),
            ..Description::default()
        };
        let mut described = response([5, 0, 0]);
        add_instances(&mut described, &response([5, 6, 0]));
        assert_eq!(described, response([5, 6, 0]));
    }
}
