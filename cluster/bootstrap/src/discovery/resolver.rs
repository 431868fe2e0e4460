//! Looks up SRV records with hickory-resolver. The system's resolver looks up only addresses.

use futures::future::select_ok;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{ResolveHosts, ResolverConfig, ResolverOpts};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::rr::RData;
use hickory_resolver::system_conf::read_system_conf;
use std::time::Duration;

#[cfg(test)]
mod tests;

/// As in glibc, `options timeout:0` means one second.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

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

    /// Asks all servers at once, also for the search domains, and returns the first records that
    /// arrive. Has no total timeout.
    ///
    /// # Errors
    /// The last error, if no server has records.
    pub(super) async fn srv(&self, name: &str) -> Result<Vec<Srv>, NetError> {
        let lookups = self
            .0
            .iter()
            .map(|server| Box::pin(server.srv_lookup(name)));
        let (lookup, _) = select_ok(lookups).await?;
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
