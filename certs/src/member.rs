//! Reads the member name in a peer's certificate, and checks it against the member that the peer
//! claims to be.

use crate::role::HolderRole;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::error::CertRejection;
use crate::identity::{CertificateIdentity, LeafNames};
use crate::named_user::{IdentityError, plain_common_name, spiffe_id};
use crate::peer_settings::PeerPolicy;

/// Maximum names of one certificate that are resolved: each is a query to an external DNS server.
const MAX_LOOKUPS: usize = 16;
/// etcd allows 10 s for a whole handshake; a member that waits for DNS should still be in time.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

impl CertificateIdentity {
    /// The member that the certificate names: `<name>` of a URI `spiffe://<trust
    /// domain>/member/<name>`, without a URI the common name; `None` if there is no name. With a
    /// `trust_domain`, only URIs of that domain are accepted.
    ///
    /// # Errors
    ///
    /// The certificate has a URI that names no member, or several URIs, or its common name looks
    /// like a URI. It then identifies no member: a fallback to the common name would let the
    /// issuer's mistake choose one.
    pub fn named_member(
        &self,
        trust_domain: Option<&str>,
    ) -> Result<Option<String>, IdentityError> {
        named_member(&self.uri_sans, self.common_name.as_deref(), trust_domain)
    }
}

pub(crate) fn named_member(
    uris: &[String],
    common_name: Option<&str>,
    trust_domain: Option<&str>,
) -> Result<Option<String>, IdentityError> {
    let Some((uri, id)) = spiffe_id(uris, trust_domain)? else {
        return Ok(plain_common_name(common_name)?.map(str::to_owned));
    };
    match id.path.split_once('/') {
        Some(("member", name)) if !name.contains('/') => Ok(Some(name.to_owned())),
        _ => Err(IdentityError::NotAMember(uri.to_owned())),
    }
}

/// The checks of a member's certificate that do not depend on the claimed member. The handshake
/// makes them.
#[derive(Debug, Clone)]
pub(crate) struct MemberRules {
    /// `Some` if every certificate must name a member. The inner value is the required trust
    /// domain.
    named: Option<Option<String>>,
    /// Members present their server certificate to others, too, so it must allow both uses.
    uses_one_certificate: bool,
}

impl MemberRules {
    pub(crate) fn new(policy: &PeerPolicy, uses_one_certificate: bool) -> Self {
        let named = match policy {
            PeerPolicy::Named { trust_domain, .. } => Some(trust_domain.clone()),
            PeerPolicy::AnyOfCa { .. } | PeerPolicy::Unverified => None,
        };
        Self {
            named,
            uses_one_certificate,
        }
    }

    /// Members and clients often share a CA. The members' listener, which transfers the log, must
    /// not accept a client's certificate.
    pub(crate) fn check(
        &self,
        names: &LeafNames,
        role: HolderRole<'_>,
    ) -> Result<(), CertRejection> {
        if matches!(role, HolderRole::Client)
            && self.uses_one_certificate
            && names.server_auth == Some(false)
        {
            return Err(CertRejection::ForClients(
                "its extended key usage has clientAuth alone",
            ));
        }
        if let Ok(Some((_, id))) = spiffe_id(&names.uri_sans, None)
            && let ["tenant", _, "user", _] = id.path.split('/').collect::<Vec<_>>()[..]
        {
            return Err(CertRejection::ForClients("its URI names a user"));
        }
        if let Some(trust_domain) = &self.named {
            self.name_of(names, trust_domain.as_deref())?;
        }
        Ok(())
    }

    fn name_of(
        &self,
        names: &LeafNames,
        trust_domain: Option<&str>,
    ) -> Result<String, CertRejection> {
        named_member(&names.uri_sans, names.common_name.as_deref(), trust_domain)
            .map_err(|error| CertRejection::NamesNoMember(error.to_string()))?
            .ok_or_else(|| {
                CertRejection::NamesNoMember("it has neither a URI nor a common name".into())
            })
    }

    /// If certificates must name members and this one does not name `own_name`, describes what it
    /// names instead.
    pub(crate) fn name_mismatch(&self, names: &LeafNames, own_name: &str) -> Option<String> {
        let trust_domain = self.named.as_ref()?;
        match self.name_of(names, trust_domain.as_deref()) {
            Ok(name) if name == own_name => None,
            Ok(name) => Some(format!("names {name:?}")),
            Err(invalid) => Some(invalid.to_string()),
        }
    }
}

/// The member that the other side claims to be, and what is known of it.
#[derive(Debug, Clone, Copy)]
pub struct MemberClaim<'a> {
    /// The claimed name.
    pub name: &'a str,
    /// The name in the member table for the claimed id; `None` (or empty) if the id is unknown or
    /// the member has not published its name yet.
    pub known: Option<&'a str>,
    /// Whether another member of the table has this name. Used only if no name is known: names need
    /// not be unique, but another member's certificate must not be accepted for a member without a
    /// name.
    pub named_elsewhere: bool,
}

/// Why a verified certificate does not authenticate a member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MemberRefused {
    /// Members must have certificates, and this one presented none.
    #[error("the member presented no certificate")]
    NoCertificate,
    /// The certificate names something other than a member.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The certificate has no name.
    #[error("the certificate names no member")]
    NamesNobody,
    /// The certificate belongs to another member.
    #[error("the certificate is of member {certificate:?}, not of {expected:?}")]
    NamesAnother {
        /// The member in the certificate.
        certificate: String,
        /// The expected member.
        expected: String,
    },
    /// The name belongs to a member with another id.
    #[error("the certificate is of member {0:?}, which has another id")]
    NameTaken(String),
    /// etcd's rule: the certificate has addresses or host names, and none is the connection's
    /// source address.
    #[error(
        "the certificate is for {}, none of which is {remote}, the source address of the connection",
        names.join(", ")
    )]
    Address {
        /// The source address of the connection.
        remote: IpAddr,
        /// The first of the certificate's names.
        names: Vec<String>,
    },
}

impl MemberRefused {
    /// A short fixed word for metric labels and audit records.
    #[must_use]
    pub fn label(&self) -> &'static str {
        match self {
            Self::NoCertificate => "no_certificate",
            Self::Identity(error) => error.label(),
            Self::NamesNobody => "names_nobody",
            Self::NamesAnother { .. } => "names_another",
            Self::NameTaken(_) => "name_taken",
            Self::Address { .. } => "address",
        }
    }
}

/// See [`crate::PeerTls::check_member`].
pub(crate) fn check_member(
    policy: &PeerPolicy,
    peer: Option<&CertificateIdentity>,
    claim: &MemberClaim<'_>,
) -> Result<(), MemberRefused> {
    let trust_domain = match policy {
        PeerPolicy::Unverified => return Ok(()),
        PeerPolicy::AnyOfCa { .. } => {
            return peer.map(|_| ()).ok_or(MemberRefused::NoCertificate);
        }
        PeerPolicy::Named { trust_domain, .. } => trust_domain.as_deref(),
    };
    let named = peer
        .ok_or(MemberRefused::NoCertificate)?
        .named_member(trust_domain)?
        .ok_or(MemberRefused::NamesNobody)?;
    // The certificate must have the claimed name, and also the name in the member table, if any.
    let known = claim.known.filter(|known| !known.is_empty());
    for expected in [Some(claim.name), known].into_iter().flatten() {
        if named != expected {
            return Err(MemberRefused::NamesAnother {
                certificate: named,
                expected: expected.to_owned(),
            });
        }
    }
    if known.is_none() && claim.named_elsewhere {
        return Err(MemberRefused::NameTaken(named));
    }
    Ok(())
}

/// Compares a certificate with the source address of its connection, as etcd does. For wildcards
/// etcd asks the DNS for the names of the address; this tries the known hosts of the members
/// instead.
pub(crate) async fn check_address<F>(
    peer: &CertificateIdentity,
    remote: IpAddr,
    member_hosts: &[String],
    look_up: impl Fn(String) -> F,
) -> Result<(), MemberRefused>
where
    F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
{
    let remote = remote.to_canonical();
    let is_remote = |address: &IpAddr| address.to_canonical() == remote;
    // No DNS query is needed if the certificate names no host at all, or has the address itself.
    if peer.ip_sans.is_empty() && peer.dns_sans.is_empty() || peer.ip_sans.iter().any(is_remote) {
        return Ok(());
    }
    let mut lookups = JoinSet::new();
    for host in hosts_to_resolve(&peer.dns_sans, member_hosts) {
        lookups.spawn(look_up(host));
    }
    let matches = async {
        while let Some(found) = lookups.join_next().await {
            if let Ok(Ok(addresses)) = found
                && addresses.iter().any(|address| is_remote(&address.ip()))
            {
                return true;
            }
        }
        false
    };
    if tokio::time::timeout(LOOKUP_TIMEOUT, matches)
        .await
        .unwrap_or(false)
    {
        return Ok(());
    }
    let addresses = peer.ip_sans.iter().map(ToString::to_string);
    Err(MemberRefused::Address {
        remote,
        names: addresses
            .chain(peer.dns_sans.iter().cloned())
            .take(MAX_LOOKUPS)
            .collect(),
    })
}

/// The certificate's own names, and the members' hosts that match its wildcards.
fn hosts_to_resolve(dns_sans: &[String], member_hosts: &[String]) -> Vec<String> {
    let suffixes: Vec<_> = dns_sans
        .iter()
        .filter_map(|name| name.strip_prefix('*').filter(|rest| rest.len() > 1))
        .filter(|rest| rest.starts_with('.'))
        .collect();
    // Whether `host` is a DNS name that ends with the suffix of one of the wildcards.
    let covered = |host: &&String| {
        host.parse::<IpAddr>().is_err()
            && suffixes.iter().any(|suffix| {
                host.len() > suffix.len()
                    && host
                        .get(host.len() - suffix.len()..)
                        .is_some_and(|end| end.eq_ignore_ascii_case(suffix))
            })
    };
    let plain = dns_sans.iter().filter(|name| !name.contains('*'));
    let mut hosts: Vec<String> = plain
        .chain(member_hosts.iter().filter(covered))
        .cloned()
        .collect();
    hosts.sort();
    hosts.dedup();
    hosts.truncate(MAX_LOOKUPS);
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_uri(uri: &str) -> Result<Option<String>, IdentityError> {
        // The common name must never be used.
        named_member(&[uri.to_owned()], Some("m1"), None)
    }

    #[test]
    fn one_form_of_uri_names_a_member() {
        assert_eq!(
            of_uri("spiffe://holdfast/member/a.B_1-c").unwrap().unwrap(),
            "a.B_1-c"
        );
        for other in [
            "spiffe://holdfast/tenant/a/user/b",
            "spiffe://holdfast/member/a/b",
            "spiffe://holdfast/x/member/a",
            "spiffe://holdfast/member",
            "spiffe://holdfast/Member/a",
            "spiffe://holdfast/members/a",
        ] {
            assert_eq!(
                of_uri(other),
                Err(IdentityError::NotAMember(other.to_owned()))
            );
        }
        for damaged in [
            "spiffe://holdfast/member/",
            "spiffe://holdfast/member/..",
            "spiffe://holdfast/member/a%2fb",
            "https://holdfast/member/a",
        ] {
            assert!(matches!(
                of_uri(damaged),
                Err(IdentityError::NotSpiffe { .. })
            ));
        }
        let uri = "spiffe://a/member/m1".to_owned();
        let twice = [uri.clone(), uri.clone()];
        assert_eq!(
            named_member(&twice, Some("m1"), None),
            Err(IdentityError::SeveralUris)
        );
        assert!(named_member(&[uri], None, Some("b")).is_err());
    }

    #[test]
    fn without_a_uri_the_common_name_is_the_member() {
        let name = named_member(&[], Some("infra 1"), Some("td"));
        assert_eq!(name.unwrap().unwrap(), "infra 1");
        assert_eq!(named_member(&[], None, None), Ok(None));
        assert!(named_member(&[], Some("spiffe://td/member/a"), None).is_err());
    }

    #[test]
    fn wildcards_are_tried_with_the_hosts_of_members() {
        let list = |names: &[&str]| {
            names
                .iter()
                .map(|name| (*name).to_owned())
                .collect::<Vec<_>>()
        };
        let sans = list(&["a.example", "*.etcd.svc", "*", "*.", "x*.example"]);
        let members = list(&[
            "m0.ETCD.svc",
            "a.b.etcd.svc",
            ".etcd.svc",
            "etcd.svc",
            "metcd.svc",
            "evil.example",
            "10.0.0.1",
            "é.svc",
        ]);
        assert_eq!(
            hosts_to_resolve(&sans, &members),
            ["a.b.etcd.svc", "a.example", "m0.ETCD.svc"]
        );
        let many: Vec<_> = (0..100).map(|n| format!("h{n}.example")).collect();
        assert_eq!(hosts_to_resolve(&many, &[]).len(), MAX_LOOKUPS);
    }
}
