//! Bootstrapping and joining a cluster: the initial members.

use crate::discovery_service;
use crate::error::ConfigError;
use crate::settings::Settings;
use crate::table::Key;
use crate::url::{ListenUrl, Scheme, is_host_name};

/// Maximum length of a member's name, which appears in log lines and metrics. Any host name fits.
const MAX_NAME_BYTES: usize = 255;

/// Far more members than Raft handles well. Bounds the data that each member keeps about the
/// others.
pub const MAX_MEMBERS: usize = 64;

/// Maximum URLs that one member may advertise.
pub(crate) const MAX_URLS: usize = 32;

/// Maximum length of a DNS label (RFC 1035 §2.3.4). It includes the fixed part of the service name.
const MAX_LABEL_BYTES: usize = 63;

/// The flags that profile `strict` needs for TLS between members, for messages.
pub(crate) const STRICT_FILES: &str =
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
    // The members are discovered, so no second setting may name them.
    let conflicting = if !text.is_empty() {
        key
    } else if source == Key::DiscoverySrv && discovery_service::is_used(settings) {
        Key::DiscoveryEndpoints
    } else {
        return Ok(Vec::new());
    };
    Err(ConfigError::Conflict(format!(
        "--{} ({}) and --{} ({}) both name the members: choose one",
        conflicting.row().name,
        settings.origin(conflicting),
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
            settings.add_notice(format!(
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
    let max_suffix_bytes = MAX_LABEL_BYTES - "_etcd-server-ssl-".len();
    let in_alphabet = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
    if suffix.len() > max_suffix_bytes || !suffix.bytes().all(in_alphabet) {
        let reason =
            format!("expected at most {max_suffix_bytes} letters, digits, dashes and underscores");
        return Err(settings.invalid(Key::DiscoverySrvName, reason));
    }
    Ok(Some(DiscoverySrv {
        domain: domain.to_owned(),
        service_suffix: Some(suffix.to_owned()).filter(|suffix| !suffix.is_empty()),
    }))
}
