//! Whether a certificate is for a host.

use rustls::{client::verify_server_name, server::ParsedCertificate};
use rustls_pki_types::{CertificateDer, ServerName};

use crate::identity::LeafNames;

/// Compares `host` with the alternative names of a certificate, as etcd does.
///
/// webpki ignores a wildcard that only one label follows, because no public CA may certify
/// `*.com`. But `*.SERVICE` is how a private CA names the pods of a StatefulSet.
pub(crate) fn verify_host(
    der: &CertificateDer<'_>,
    host: &ServerName<'_>,
) -> Result<(), rustls::Error> {
    let verified = verify_server_name(&ParsedCertificate::try_from(der)?, host);
    if verified.is_err() && has_wildcard_for(der, host) {
        return Ok(());
    }
    verified
}

fn has_wildcard_for(der: &[u8], host: &ServerName<'_>) -> bool {
    let (ServerName::DnsName(host), Ok(names)) = (host, LeafNames::parse(der)) else {
        return false;
    };
    let Some((_, domain)) = host.as_ref().trim_end_matches('.').split_once('.') else {
        return false;
    };
    let mut domains = names
        .dns_sans
        .iter()
        .filter_map(|name| name.strip_prefix("*."));
    domains.any(|wildcard_domain| wildcard_domain.eq_ignore_ascii_case(domain))
}
