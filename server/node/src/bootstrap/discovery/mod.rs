//! DNS discovery of the members of a new cluster.
//!
//! Each SRV record is a separate member, and its target and port are the peer URL. Member IDs are
//! derived from the URLs, so all members compute the same cluster. DNS responses are not
//! authenticated. False ones can prevent a bootstrap. With TLS they cannot add a foreign member:
//! its certificate must be signed by the peer CA and be valid for the host in its URL.

use futures::future::{BoxFuture, join_all};
use holdfast_config::{
    ClusterState, Config, DiscoverySrv, Host, InitialMember, ListenUrl, Scheme, UrlEndpoint,
};
use resolver::{Resolver, Srv};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

mod resolver;
#[cfg(test)]
mod tests;

/// Why DNS discovery failed.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The system's resolver cannot be used.
    #[error("the system's resolver cannot be used: {0}")]
    Resolver(String),
    /// The runtime for DNS lookups cannot be started.
    #[error("cannot start a runtime for DNS lookups: {0}")]
    Runtime(#[from] io::Error),
    /// Neither service name has records.
    #[error("{0}; {1}")]
    NoRecords(SrvLookupFailure, SrvLookupFailure),
    /// A record is not a valid member.
    #[error("a record of {name} {fault}")]
    Record {
        /// The name of the record.
        name: String,
        /// The reason.
        fault: String,
    },
    /// The records together are not a valid cluster.
    #[error("{0}")]
    Records(String),
}

/// Why a service name has no usable records.
#[derive(Debug, thiserror::Error)]
#[error("{name}: {reason}")]
pub struct SrvLookupFailure {
    name: String,
    reason: String,
    /// Whether a DNS response says that there are no records. Otherwise the lookup failed.
    is_negative_response: bool,
}

/// Timeout for a lookup, including retries. A working resolver needs far less. Both services are
/// looked up concurrently, and then, if necessary, all addresses.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum SRV records: the limit of members in [`InitialMember::group`]. With more, discovery
/// fails before it looks up any address.
const RECORDS_MAX: usize = 64;

/// Maximum length of a host name. With the port it must fit into a temporary member name of at most
/// 255 bytes.
const HOST_BYTES_MAX: usize = 240;

/// Maximum URLs in an error message.
const URLS_IN_ERROR_MAX: usize = 8;

/// Looks up the SRV records for both URL schemes. A record that matches one of this member's peer
/// URLs is this member. The others get `host:port` as a temporary name, until they publish their
/// names.
///
/// # Errors
/// [`DiscoveryError`].
pub(crate) fn members(
    config: &Config,
    discovery: &DiscoverySrv,
) -> Result<Vec<InitialMember>, DiscoveryError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_name("hf-lookup")
        .build()?;
    let dns = Dns {
        resolver: Resolver::from_system().map_err(DiscoveryError::Resolver)?,
        host_lookup: Box::new(|host| Box::pin(look_up_host(host))),
        lookup_timeout: LOOKUP_TIMEOUT,
    };
    let members = runtime.block_on(dns.members(config, discovery));
    // Do not wait for the threads of address lookups that have timed out.
    runtime.shutdown_background();
    members
}

/// Looks up the addresses of a host.
type HostLookup = dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>>;

/// Uses the system's resolver, which also reads `/etc/hosts`, as for connections to members.
async fn look_up_host(host: String) -> io::Result<Vec<IpAddr>> {
    let found = tokio::net::lookup_host((host, 0)).await?;
    Ok(found.map(|address| address.ip()).collect())
}

/// The resolvers that discovery uses: one for SRV records, and one for the addresses of hosts.
struct Dns {
    resolver: Resolver,
    /// [`look_up_host`], or a replacement for tests.
    host_lookup: Box<HostLookup>,
    lookup_timeout: Duration,
}

impl Dns {
    async fn members(
        &self,
        config: &Config,
        discovery: &DiscoverySrv,
    ) -> Result<Vec<InitialMember>, DiscoveryError> {
        let urls = self.look_up_urls(discovery).await?;
        let own = self.find_own_urls(config, discovery, &urls).await?;
        let mut named = Vec::with_capacity(urls.len());
        for url in &urls {
            let name = if own.contains(&url) {
                config.name.clone()
            } else {
                // The temporary name must not be the real name of another member, which would then
                // be refused until it has published its name.
                endpoint(url)
            };
            if !own.contains(&url) && name == config.name {
                return Err(DiscoveryError::Records(format!(
                    "this member's name {name:?} is the host and port of another member; choose another --name"
                )));
            }
            named.push((name, url.clone()));
        }
        tracing::info!(
            members = format_urls(&urls, RECORDS_MAX),
            own = format_urls(own.iter().copied(), RECORDS_MAX),
            "found the members by DNS"
        );
        InitialMember::group(named).map_err(DiscoveryError::Records)
    }

    /// The URLs of all records, without duplicates, in an order that does not depend on the
    /// responses.
    async fn look_up_urls(
        &self,
        discovery: &DiscoverySrv,
    ) -> Result<BTreeSet<ListenUrl>, DiscoveryError> {
        let [(https, tls_name), (http, plain_name)] = discovery.records();
        let (tls, plain) = tokio::join!(
            self.look_up_service(https, &tls_name),
            self.look_up_service(http, &plain_name)
        );
        let urls = match (tls?, plain?) {
            (Ok(mut tls), Ok(plain)) => {
                let both = plain
                    .iter()
                    .find(|url| tls.iter().any(|other| other.endpoint == url.endpoint));
                if let Some(url) = both {
                    return Err(DiscoveryError::Records(format!(
                        "{tls_name} and {plain_name} both name {}: it can be reached with one scheme only, so delete one of the records",
                        endpoint(url)
                    )));
                }
                tls.extend(plain);
                tls
            }
            (Ok(urls), Err(unknown)) | (Err(unknown), Ok(urls)) => {
                if !unknown.is_negative_response {
                    tracing::warn!(
                        name = unknown.name,
                        reason = unknown.reason,
                        "cannot look up SRV records; continuing with those of the other service name"
                    );
                }
                urls
            }
            (Err(tls), Err(plain)) => return Err(DiscoveryError::NoRecords(tls, plain)),
        };
        if urls.len() > RECORDS_MAX {
            return Err(DiscoveryError::Records(format!(
                "{} records are too many: a cluster has at most {RECORDS_MAX} members",
                urls.len()
            )));
        }
        Ok(urls)
    }

    /// The URLs of one service. After the inner error, a failed lookup, discovery can continue with
    /// the other service. The outer error, an invalid record, ends it.
    async fn look_up_service(
        &self,
        scheme: Scheme,
        name: &str,
    ) -> Result<Result<BTreeSet<ListenUrl>, SrvLookupFailure>, DiscoveryError> {
        let unknown = |reason, is_negative_response| SrvLookupFailure {
            name: name.to_owned(),
            reason,
            is_negative_response,
        };
        let lookup = self.resolver.srv(name);
        let records = match tokio::time::timeout(self.lookup_timeout, lookup).await {
            Err(_) => return Ok(Err(unknown(self.timeout_message(), false))),
            Ok(Err(error)) => {
                let reason = resolver::describe(&error);
                return Ok(Err(unknown(reason, error.is_no_records_found())));
            }
            Ok(Ok(records)) => records,
        };
        // RFC 2782: the target "." means that the service is not available.
        let available = records.iter().filter(|srv| !srv.target.is_empty());
        let urls = available.map(|srv| peer_url(scheme, srv));
        let urls: BTreeSet<ListenUrl> =
            urls.collect::<Result<_, _>>()
                .map_err(|fault| DiscoveryError::Record {
                    name: name.to_owned(),
                    fault,
                })?;
        Ok(if urls.is_empty() {
            Err(unknown("no SRV record has a target".to_owned(), true))
        } else {
            Ok(urls)
        })
    }

    /// Finds the URLs of this member: the advertised ones, or else those with the same scheme, port
    /// and IP address as an advertised one.
    async fn find_own_urls<'u>(
        &self,
        config: &Config,
        discovery: &DiscoverySrv,
        urls: &'u BTreeSet<ListenUrl>,
    ) -> Result<Vec<&'u ListenUrl>, DiscoveryError> {
        let advertised = &config.initial_advertise_peer_urls;
        let mut own: Vec<&ListenUrl> = urls.iter().filter(|url| advertised.contains(url)).collect();
        let mut failures = Vec::new();
        if own.is_empty() {
            (own, failures) = self.find_own_urls_by_address(advertised, urls).await;
        }
        if own.is_empty() {
            let mut text = format!(
                "no SRV record matches this member's --initial-advertise-peer-urls {}; the records give {}",
                format_urls(advertised, URLS_IN_ERROR_MAX),
                format_urls(urls, URLS_IN_ERROR_MAX)
            );
            let other_scheme = urls
                .iter()
                .find(|url| advertised.iter().any(|own| own.endpoint == url.endpoint));
            if let Some(url) = other_scheme {
                let [(_, tls), (_, plain)] = discovery.records();
                text += &format!(
                    "; {url} has the wrong scheme: records of {tls} give https URLs, those of {plain} http URLs"
                );
            }
            for failure in failures.iter().take(URLS_IN_ERROR_MAX) {
                text += &format!("; {failure}");
            }
            return Err(DiscoveryError::Records(text));
        }
        // For a joining member, the URLs are later compared with those in `member add`.
        if own.len() > 1 && config.initial_cluster_state == ClusterState::New {
            return Err(DiscoveryError::Records(format!(
                "{} all lead to this member, but each record counts as a member: leave one record for each member",
                format_urls(own, URLS_IN_ERROR_MAX)
            )));
        }
        Ok(own)
    }

    /// Finds URLs with the same scheme, port and IP address as an advertised one. Also returns the
    /// errors of failed lookups.
    async fn find_own_urls_by_address<'u>(
        &self,
        advertised: &[ListenUrl],
        urls: &'u BTreeSet<ListenUrl>,
    ) -> (Vec<&'u ListenUrl>, Vec<String>) {
        let has_same_scheme_and_port = |one: &ListenUrl, other: &ListenUrl| {
            one.scheme == other.scheme && one.port() == other.port()
        };
        let candidates: Vec<(&ListenUrl, &ListenUrl)> = urls
            .iter()
            .flat_map(|url| advertised.iter().map(move |own| (url, own)))
            .filter(|(url, own)| has_same_scheme_and_port(url, own))
            .collect();
        let hosts: BTreeSet<&Host> = candidates
            .iter()
            .flat_map(|(url, own)| [host(url), host(own)])
            .flatten()
            .collect();
        let lookups = hosts
            .into_iter()
            .map(async |host| (host, self.addresses(host).await));
        let mut addresses = BTreeMap::new();
        let mut failures = Vec::new();
        for (host, found) in join_all(lookups).await {
            match found {
                Ok(found) => {
                    addresses.insert(host, found);
                }
                Err(failure) => failures.push(failure),
            }
        }
        let addresses_of = |url| host(url).and_then(|host| addresses.get(host));
        let mut own: Vec<&ListenUrl> = candidates
            .into_iter()
            .filter(|(url, own)| {
                addresses_of(url)
                    .zip(addresses_of(own))
                    .is_some_and(|(theirs, ours)| !theirs.is_disjoint(ours))
            })
            .map(|(url, _)| url)
            .collect();
        own.dedup();
        (own, failures)
    }

    async fn addresses(&self, host: &Host) -> Result<BTreeSet<IpAddr>, String> {
        let name = match host {
            Host::Ip(ip) => return Ok(BTreeSet::from([ip.to_canonical()])),
            Host::Name(name) => name,
        };
        let lookup = (self.host_lookup)(name.clone());
        match tokio::time::timeout(self.lookup_timeout, lookup).await {
            Err(_) => Err(format!("{name}: {}", self.timeout_message())),
            Ok(Err(error)) => Err(format!("{name}: {error}")),
            Ok(Ok(found)) => Ok(found.iter().map(IpAddr::to_canonical).collect()),
        }
    }

    fn timeout_message(&self) -> String {
        format!("no answer within {:?}", self.lookup_timeout)
    }
}

/// # Errors
/// The reason why the record is invalid.
fn peer_url(scheme: Scheme, srv: &Srv) -> Result<ListenUrl, String> {
    let host = &srv.target;
    if host.len() > HOST_BYTES_MAX {
        return Err(format!("has a target of more than {HOST_BYTES_MAX} bytes"));
    }
    if srv.port == 0 {
        return Err(format!("has port 0 for {host:?}"));
    }
    let url = ListenUrl::parse_peer(&format!("{}://{host}:{}", scheme.as_str(), srv.port))
        .map_err(|reason| format!("does not give a valid peer URL: {reason}"))?;
    if url.is_wildcard() {
        return Err(format!(
            "has the target {host:?}, which other members cannot connect to"
        ));
    }
    Ok(url)
}

fn host(url: &ListenUrl) -> Option<&Host> {
    match &url.endpoint {
        UrlEndpoint::Tcp { host, .. } => Some(host),
        UrlEndpoint::Socket { .. } => None,
    }
}

/// The host and port of a URL as `host:port`.
fn endpoint(url: &ListenUrl) -> String {
    let text = url.to_string();
    match text.split_once("://") {
        Some((_, endpoint)) => endpoint.to_owned(),
        None => text,
    }
}

/// Formats the first `max_urls` URLs, and the number of further ones.
fn format_urls<'u>(urls: impl IntoIterator<Item = &'u ListenUrl>, max_urls: usize) -> String {
    let urls: Vec<String> = urls.into_iter().map(ToString::to_string).collect();
    let omitted = urls.len().saturating_sub(max_urls);
    let mut text = urls[..urls.len() - omitted].join(", ");
    if omitted > 0 {
        text += &format!(" and {omitted} more");
    }
    text
}
