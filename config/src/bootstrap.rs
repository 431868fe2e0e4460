//! Bootstrapping and joining a cluster: the initial members, and the requirements for clusters with
//! several members.

use crate::config::{ClusterState, Config};
use crate::discovery_service;
use crate::error::ConfigError;
use crate::feature::Feature;
use crate::profile::Profile;
use crate::settings::Settings;
use crate::table::Key;
use crate::url::{Host, ListenUrl, Place, Scheme, is_host_name};
use std::net::IpAddr;

/// Maximum length of a host name. Member names appear in every log line and metric of a cluster.
const MAX_NAME_BYTES: usize = 255;

/// Far more members than Raft handles well. Bounds the data that each member keeps about the
/// others.
pub const MAX_MEMBERS: usize = 64;

/// Maximum URLs that one member may advertise.
pub(crate) const MAX_URLS: usize = 32;

/// Maximum length of a DNS label (RFC 1035 §2.3.4). It includes the fixed part of the service name.
const MAX_LABEL_BYTES: usize = 63;

const STRICT_FILES: &str =
    "--peer-cert-file, --peer-key-file, --peer-client-cert-auth and --peer-trusted-ca-file";

/// A member from `--initial-cluster`, `--discovery-srv` or a discovery service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialMember {
    /// Name of the member, at most 255 bytes.
    pub name: String,
    /// URLs for connections from other members; 1 to 32, without duplicates.
    pub peer_urls: Vec<ListenUrl>,
}

impl InitialMember {
    /// Parses `name=url,name2=url2`.
    ///
    /// # Errors
    ///
    /// An invalid item, or an error of [`InitialMember::group`].
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let items = text.split(',').map(str::trim);
        let pairs: Result<Vec<_>, String> = items
            .filter(|item| !item.is_empty())
            .map(|item| {
                let (name, url) = item
                    .split_once('=')
                    .filter(|(name, _)| !name.is_empty())
                    .ok_or_else(|| format!("{item:?}: expected name=url"))?;
                Ok((name.to_owned(), ListenUrl::parse_peer(url)?))
            })
            .collect();
        Self::group(pairs?)
    }

    /// Groups a list of names with one URL each into members, ordered by their first URL. A
    /// repeated name gives a member with several URLs.
    ///
    /// # Errors
    ///
    /// An invalid member name, a duplicate URL, an empty list, or more than 64 members or 32 URLs
    /// per member.
    pub fn group(
        pairs: impl IntoIterator<Item = (String, ListenUrl)>,
    ) -> Result<Vec<Self>, String> {
        let mut members: Vec<Self> = Vec::new();
        for (name, url) in pairs {
            check_name(&name)?;
            if let Some(owner) = members
                .iter()
                .find(|member| member.peer_urls.contains(&url))
            {
                return Err(format!(
                    "{url} is given twice, for {} and {name}",
                    owner.name
                ));
            }
            let is_full = members.len() == MAX_MEMBERS;
            match members.iter_mut().find(|member| member.name == name) {
                Some(member) if member.peer_urls.len() == MAX_URLS => {
                    return Err(format!("{name} has more than {MAX_URLS} URLs"));
                }
                Some(member) => member.peer_urls.push(url),
                None if is_full => {
                    return Err(format!("there are more than {MAX_MEMBERS} members"));
                }
                None => members.push(Self {
                    name,
                    peer_urls: vec![url],
                }),
            }
        }
        if members.is_empty() {
            return Err("at least one member is needed".to_owned());
        }
        Ok(members)
    }
}

/// DNS discovery of the members of a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoverySrv {
    /// `--discovery-srv`: the domain, a valid host name without a trailing dot.
    pub domain: String,
    /// `--discovery-srv-name`: distinguishes several clusters in one domain.
    pub service_suffix: Option<String>,
}

impl DiscoverySrv {
    /// Names of the SRV records that list the members, and the URL scheme for each. As in etcd,
    /// both are queried and the results are merged.
    #[must_use]
    pub fn records(&self) -> [(Scheme, String); 2] {
        let suffix = match &self.service_suffix {
            Some(suffix) => format!("-{suffix}"),
            None => String::new(),
        };
        let name = |service| format!("_{service}{suffix}._tcp.{}", self.domain);
        [
            (Scheme::Https, name("etcd-server-ssl")),
            (Scheme::Http, name("etcd-server")),
        ]
    }
}

impl Config {
    /// The token from which the IDs of a new cluster are derived. As in etcd, the token at a
    /// discovery service replaces `--initial-cluster-token`. It is a secret then.
    #[must_use]
    pub fn bootstrap_token(&self) -> &str {
        match &self.discovery_service {
            Some(service) => service.token.expose(),
            None => &self.initial_cluster_token,
        }
    }

    /// Returns this member's entry in `--initial-cluster`. Checks nothing else, because the data
    /// directory may be created on another machine.
    ///
    /// # Errors
    ///
    /// There is no such entry, or its URLs differ from `--initial-advertise-peer-urls`.
    pub fn check_founding_member(&self) -> Result<&InitialMember, ConfigError> {
        let members = &self.initial_cluster;
        let Some(own) = members.iter().find(|member| member.name == self.name) else {
            return Err(ConfigError::Conflict(format!(
                "--initial-cluster has no member called {:?}, the value of this member's --name",
                self.name
            )));
        };
        self.check_advertised(own)?;
        Ok(own)
    }

    /// Checks the requirements for creating a data directory, and returns this member's entry.
    /// [`crate::load`] cannot do it, since it does not know whether data exists. `members` are from
    /// [`Config::initial_cluster`], or were discovered.
    ///
    /// When a cluster is joined, its profile is not known yet. Call [`Config::check_peer_security`]
    /// again afterwards.
    ///
    /// # Errors
    ///
    /// * This member is not in the list.
    /// * A new cluster has a configured list, and this member's URLs there differ from
    ///   `--initial-advertise-peer-urls`.
    /// * An existing cluster is joined, but the list has no other member.
    /// * The list has other members, and [`Config::check_peer_urls`] fails.
    pub fn check_bootstrap<'m>(
        &self,
        members: &'m [InitialMember],
    ) -> Result<&'m InitialMember, ConfigError> {
        let source = member_source(&self.settings);
        let is_discovered = source != Key::InitialCluster;
        let named = |key: Key| self.named(key);
        let Some(own) = members.iter().find(|member| member.name == self.name) else {
            return Err(ConfigError::Conflict(format!(
                "{} has no member called {:?}, the value of this member's {}",
                named(source),
                self.name,
                named(Key::Name),
            )));
        };
        // Discovery matches this member by address, so its URLs in DNS may have other names. For a
        // joining member, `member add` has already defined the URLs.
        if !is_discovered && self.initial_cluster_state == ClusterState::New {
            self.check_advertised(own)?;
        }
        if members.len() == 1 && self.initial_cluster_state == ClusterState::New {
            return Ok(own);
        }
        if members.len() == 1 {
            return Err(ConfigError::Conflict(format!(
                "{} names no other member, so that there is no cluster to join",
                named(source)
            )));
        }
        self.check_peer_urls(members.iter().flat_map(|member| &member.peer_urls))?;
        Ok(own)
    }

    /// Checks that this member can be one of several initial members with these `urls`.
    ///
    /// # Errors
    ///
    /// This member or another one cannot be reached, or [`Config::check_peer_security`] fails.
    pub fn check_peer_urls<'u>(
        &self,
        urls: impl Iterator<Item = &'u ListenUrl> + Clone,
    ) -> Result<(), ConfigError> {
        let source = self.named(member_source(&self.settings));
        if self.for_profile(self.profile).listen_peer_urls.is_empty() {
            return Err(ConfigError::Conflict(format!(
                "--{} is needed, because {source} names other members, which must be able to connect to this member",
                Key::ListenPeerUrls.row().name,
            )));
        }
        if let Some(url) = urls.clone().find(|url| url.port() == Some(0)) {
            return Err(ConfigError::Conflict(format!(
                "{source}: nobody can connect to port 0 of {url}"
            )));
        }
        self.check_peer_security(self.profile, urls)
    }

    /// A setting with its origin, for messages.
    fn named(&self, key: Key) -> String {
        format!("--{} ({})", key.row().name, self.settings.origin(key))
    }

    /// The source address for connections to other members, if the feature gate SetMemberLocalAddr
    /// is on: the first advertised IP address that is not loopback.
    #[must_use]
    pub fn dials_members_from(&self) -> Option<IpAddr> {
        if !self.feature_gates.enabled(Feature::SetMemberLocalAddr) {
            return None;
        }
        let mut urls = self.initial_advertise_peer_urls.iter();
        urls.find_map(|url| match &url.place {
            Place::Tcp {
                host: Host::Ip(ip), ..
            } if !ip.is_loopback() && !ip.is_unspecified() => Some(*ip),
            _ => None,
        })
    }

    /// Checks the TLS requirements for connections between members, for the given `profile`. Covers
    /// `peer_urls` and this member's own listeners.
    ///
    /// Plaintext to another machine requires `--allow-plaintext`. In profile `strict`, members
    /// authenticate with certificates signed by `--peer-trusted-ca-file`. Plaintext is then
    /// permitted only on loopback with `--allow-plaintext`, because any local program could
    /// impersonate a member.
    ///
    /// # Errors
    ///
    /// The first URL that violates the requirements.
    pub fn check_peer_security<'u>(
        &self,
        profile: Profile,
        peer_urls: impl IntoIterator<Item = &'u ListenUrl>,
    ) -> Result<(), ConfigError> {
        let listeners = &self.for_profile(profile).listen_peer_urls;
        for url in listeners {
            self.check_peer_url(profile, url)?;
        }
        for url in peer_urls {
            self.check_peer_url(profile, url)?;
        }
        Ok(())
    }

    fn check_peer_url(&self, profile: Profile, url: &ListenUrl) -> Result<(), ConfigError> {
        let tls = &self.peer_tls;
        let certified = tls.certificate.is_some() && tls.trusted_ca_file.is_some();
        let local_plaintext = url.is_local() && self.allow_plaintext;
        let refused = |fault| Err(ConfigError::Conflict(format!("peer URL {url}: {fault}")));
        match profile {
            Profile::Strict if url.is_tls() && !certified => refused(format!(
                "profile strict needs certificates between members: give {STRICT_FILES}"
            )),
            Profile::Strict if !url.is_tls() && !local_plaintext => refused(format!(
                "profile strict needs certificates between members: use https:// with {STRICT_FILES}; plaintext is possible only on loopback, with \
                 --allow-plaintext"
            )),
            Profile::Etcd if !url.is_tls() && !url.is_local() && !self.allow_plaintext => refused(
                "members would send plaintext to other machines; use https://, or permit it with --allow-plaintext".to_owned(),
            ),
            Profile::Strict | Profile::Etcd => Ok(()),
        }
    }

    /// Checks that both settings have the same URLs for this member. etcd resolves host names for
    /// this comparison. Here only equal names match, and `localhost` matches 127.0.0.1.
    fn check_advertised(&self, own: &InitialMember) -> Result<(), ConfigError> {
        let advertised = &self.initial_advertise_peer_urls;
        let missing = |from: &[ListenUrl], of: &[ListenUrl]| {
            of.iter()
                .find(|url| !from.iter().any(|known| known.is_same_endpoint(url)))
                .cloned()
        };
        let (url, present, absent) = if let Some(url) = missing(advertised, &own.peer_urls) {
            (url, Key::InitialCluster, Key::InitialAdvertisePeerUrls)
        } else if let Some(url) = missing(&own.peer_urls, advertised) {
            (url, Key::InitialAdvertisePeerUrls, Key::InitialCluster)
        } else {
            return Ok(());
        };
        Err(ConfigError::Conflict(format!(
            "--{} ({}) has {url} for {}, but --{} ({}) does not",
            present.row().name,
            self.settings.origin(present),
            self.name,
            absent.row().name,
            self.settings.origin(absent),
        )))
    }
}

/// Checks that a text is a valid member name.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() {
        Err("the name of a member must not be empty".to_owned())
    } else if name.len() > MAX_NAME_BYTES {
        Err(format!(
            "the name of a member must have at most {MAX_NAME_BYTES} bytes"
        ))
    } else if name.chars().any(char::is_control) {
        Err("the name of a member must not contain control characters".to_owned())
    } else if name.contains(['=', ',']) {
        Err("the name of a member must not contain = or a comma, which separate the members in --initial-cluster".to_owned())
    } else {
        Ok(())
    }
}

/// The setting that determines the initial members.
pub(crate) fn member_source(settings: &Settings) -> Key {
    if !settings.text(Key::DiscoverySrv).is_empty() {
        Key::DiscoverySrv
    } else if discovery_service::is_used(settings) {
        Key::DiscoveryEndpoints
    } else {
        Key::InitialCluster
    }
}

/// Parses `--initial-cluster`. The result is empty only if the members are discovered.
pub(crate) fn initial_cluster(settings: &Settings) -> Result<Vec<InitialMember>, ConfigError> {
    let key = Key::InitialCluster;
    let text = settings.text(key);
    let source = member_source(settings);
    if source == key {
        return InitialMember::parse_list(text).map_err(|reason| settings.invalid(key, reason));
    }
    let rival = if !text.is_empty() {
        key
    } else if source == Key::DiscoverySrv && discovery_service::is_used(settings) {
        Key::DiscoveryEndpoints
    } else {
        return Ok(Vec::new());
    };
    Err(ConfigError::Conflict(format!(
        "--{} ({}) and --{} ({}) both name the members: choose one",
        rival.row().name,
        settings.origin(rival),
        source.row().name,
        settings.origin(source),
    )))
}

/// Parses `--discovery-srv` and its related settings.
pub(crate) fn discovery_srv(settings: &mut Settings) -> Result<Option<DiscoverySrv>, ConfigError> {
    let suffix = settings.text(Key::DiscoverySrvName);
    let domain = settings.text(Key::DiscoverySrv);
    if domain.is_empty() {
        if !suffix.is_empty() {
            settings.notice(format!(
                "--{} has no effect: --{} is not given",
                Key::DiscoverySrvName.row().name,
                Key::DiscoverySrv.row().name,
            ));
        }
        return Ok(None);
    }
    let domain = domain.strip_suffix('.').unwrap_or(domain);
    if !is_host_name(domain) {
        let reason = "expected a domain such as example.com".to_owned();
        return Err(settings.invalid(Key::DiscoverySrv, reason));
    }
    let longest = MAX_LABEL_BYTES - "_etcd-server-ssl-".len();
    let in_alphabet = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
    if suffix.len() > longest || !suffix.bytes().all(in_alphabet) {
        let reason = format!("expected at most {longest} letters, digits, dashes and underscores");
        return Err(settings.invalid(Key::DiscoverySrvName, reason));
    }
    Ok(Some(DiscoverySrv {
        domain: domain.to_owned(),
        service_suffix: Some(suffix.to_owned()).filter(|suffix| !suffix.is_empty()),
    }))
}
