//! Looks up SRV records with hickory-resolver. The system's resolver looks up only addresses.

use futures::stream::{FuturesUnordered, StreamExt};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{ResolveHosts, ResolverConfig, ResolverOpts};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::rr::RData;
use hickory_resolver::system_conf::read_system_conf;
use std::time::Duration;

#[cfg(test)]
mod tests;

/// As in glibc, `options timeout:0` means one second.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Longest wait for a server before the next one is asked too. With a longer one, discovery could
/// time out before the third server has answered.
const FALLBACK_DELAY_MAX: Duration = Duration::from_secs(5);

/// The part of an SRV record that discovery uses.
#[derive(Debug, PartialEq)]
pub(super) struct Srv {
    /// The host without a final dot. Characters that are invalid in host names are escaped as in
    /// zone files. Empty for the root.
    pub(super) target: String,
    pub(super) port: u16,
}

/// One resolver for each DNS server, and at least one. The library's own pool gives up as soon as
/// one server refuses a query.
pub(super) struct Resolver(Vec<TokioResolver>);

impl Resolver {
    /// Reads the system's configuration.
    ///
    /// # Errors
    /// The file cannot be read, or has no DNS server.
    pub(super) fn from_system() -> Result<Self, String> {
        read_system_conf()
            .and_then(|(config, options)| Self::new(config, options))
            .map_err(|error| format!("/etc/resolv.conf: {error}"))
    }

    pub(super) fn new(config: ResolverConfig, mut options: ResolverOpts) -> Result<Self, NetError> {
        let (domain, search, servers) = config.into_parts();
        if servers.is_empty() {
            return Err(NetError::NoConnections);
        }
        // resolv.conf(5): the host's own domain is only the default of the search list.
        let domain = domain.filter(|_| search.is_empty());
        // The library does not count the first attempt.
        options.attempts = options.attempts.saturating_sub(1);
        options.timeout = options.timeout.max(TIMEOUT_MIN);
        options.use_hosts_file = ResolveHosts::Never;
        let resolvers = servers.into_iter().map(|server| {
            let config = ResolverConfig::from_parts(domain.clone(), search.clone(), vec![server]);
            TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
                .with_options(options.clone())
                .build()
        });
        resolvers.collect::<Result<_, _>>().map(Self)
    }

    /// Looks up the name, also in the search domains. Has no total timeout.
    ///
    /// # Errors
    /// A server responds that there are no records, or all servers fail.
    pub(super) async fn srv(&self, name: &str) -> Result<Vec<Srv>, NetError> {
        let lookup = self.query_in_order(name).await?;
        let mut found = Vec::new();
        for record in lookup.answers() {
            if let RData::SRV(srv) = &record.data {
                let target = srv.target.to_ascii();
                found.push(Srv {
                    target: target.strip_suffix('.').unwrap_or(&target).to_owned(),
                    port: srv.port,
                });
            }
        }
        Ok(found)
    }

    /// As in glibc, a server is asked only if those before it fail or are silent. A fallback is
    /// often a public server, whose records must not add members to those of an internal zone.
    async fn query_in_order(&self, name: &str) -> Result<Lookup, NetError> {
        let mut servers = self.0.iter();
        let mut pending = FuturesUnordered::new();
        let mut last_error = NetError::NoConnections;
        loop {
            // Ask one more server, and wait for any pending query. After the delay, ask the next
            // one too.
            let ended = match servers.next() {
                Some(server) => {
                    pending.push(server.srv_lookup(name));
                    let delay = server.options().timeout.min(FALLBACK_DELAY_MAX);
                    let Ok(ended) = tokio::time::timeout(delay, pending.next()).await else {
                        continue;
                    };
                    ended
                }
                None => pending.next().await,
            };
            match ended {
                Some(Err(error)) if !error.is_no_records_found() => last_error = error,
                Some(response) => return response,
                None => return Err(last_error),
            }
        }
    }
}

/// Why a lookup failed. The library's text for missing records contains a `Debug` form.
pub(super) fn describe(error: &NetError) -> String {
    match error {
        _ if error.is_nx_domain() => "DNS has no such name".to_owned(),
        _ if error.is_no_records_found() => "DNS has no such record".to_owned(),
        NetError::Dns(DnsError::ResponseCode(code)) => format!("the DNS server answers {code}"),
        NetError::Timeout => "no answer from a DNS server".to_owned(),
        _ => error.to_string(),
    }
}
