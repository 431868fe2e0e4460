//! Compares the settings of two clusters before a tenant moves.
//!
//! Encryption, audit, backups and trusted CAs are settings of a cluster, and do not move with a
//! tenant. Each difference that would weaken the tenant's protection, or lock out its clients, is a
//! [`Risk`]. The move waits until the administrator has accepted each risk with `--accept`.
//! The target's other tenants can lock out clients, too, so they are compared as well.

use crate::moves::error::{MoveError, refused};
use holdfast_auth::AuthState;
use holdfast_proto::fleet::{Offer, OtherTenants, Protections, SharedSubject};
use holdfast_state::{Tenant, TenantLimit, TenantRecord, TenantUid, Tenants};
use std::collections::BTreeMap;

/// A member tries this many CAs of one subject for a certificate that does not name its CA's key.
/// It equals `MAX_CANDIDATES` of `holdfast_certs::OwnedCas`.
const CAS_OF_SUBJECT_MAX: u64 = 8;

/// A kind of loss that an administrator must accept. The number of a variant is its bit in
/// [`holdfast_state::Move::accepted_risks`]. Bit 0 is reserved, because stored moves may have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Risk {
    /// The target encrypts less.
    Encryption = 1,
    /// The target has no audit log, or other rules for it.
    Audit,
    /// The target has no continuous backup, or does not sync its log.
    Backup,
    /// The target does not allow the tenant's issuers, or refuses their tokens.
    SingleSignOn,
    /// The target judges client certificates or host names differently.
    Certificates,
    /// Certificates of the source platform's CA stop working.
    PlatformCa,
    /// Revoked certificates may work again.
    Revocations,
    /// The target refuses requests that the source accepts.
    Limits,
    /// The fence does not wait until the source's backup has the move.
    SourceBackup,
    /// No certificate names a user of the tenant on the target.
    LockOut,
}

impl Risk {
    /// The names for `--accept`, in the order of the variants.
    const NAMES: [&str; 10] = [
        "encryption",
        "audit",
        "backup",
        "single-sign-on",
        "certificates",
        "platform-ca",
        "revocations",
        "limits",
        "source-backup",
        "lock-out",
    ];

    /// Its name for `--accept`.
    pub fn name(self) -> &'static str {
        Risk::NAMES[self as usize - 1]
    }

    /// The bits of the risks with these names.
    ///
    /// # Errors
    /// A name is unknown.
    pub fn parse_all(names: &[String]) -> Result<u32, MoveError> {
        names.iter().try_fold(0, |bits, name| {
            match Risk::NAMES.iter().position(|known| known == name) {
                Some(position) => Ok(bits | 1 << (position + 1)),
                None => Err(refused(format!(
                    "unknown risk {:.64}: the risks are {}",
                    name.escape_debug().to_string(),
                    Risk::NAMES.join(", ")
                ))),
            }
        })
    }

    /// The inverse of [`Risk::parse_all`], with commas.
    pub fn names(bits: u32) -> String {
        let set = (1..)
            .zip(Risk::NAMES)
            .filter(|(position, _)| bits >> position & 1 != 0);
        Vec::from_iter(set.map(|(_, name)| name)).join(",")
    }

    /// Whether it is among these bits.
    pub fn is_in(self, bits: u32) -> bool {
        bits & self.bit() != 0
    }

    /// Its bit.
    pub fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// The comparison of two clusters for one tenant.
pub struct Assessment {
    /// What the source offers to the target.
    pub offer: Offer,
    /// Each with a sentence for the administrator.
    pub risks: Vec<(Risk, String)>,
}

pub(crate) fn is_subset<T: PartialEq>(part: &[T], whole: &[T]) -> bool {
    part.iter().all(|item| whole.contains(item))
}

impl Assessment {
    /// Compares the clusters.
    pub fn new(
        tenant: &Tenant,
        record: &TenantRecord,
        source: &Protections,
        target: &Protections,
    ) -> Assessment {
        let mut found = Assessment::without_size(&tenant.auth_copy(), record, source, target);
        found.offer.bytes = tenant.size_bytes();
        found.offer.leases = tenant.leases.count() as u64;
        found
    }

    /// Like [`Assessment::new`], but the offer lacks the tenant's bytes and leases.
    pub(crate) fn without_size(
        auth: &AuthState,
        record: &TenantRecord,
        source: &Protections,
        target: &Protections,
    ) -> Assessment {
        let mut risks = [
            data_risks(source, target),
            client_risks(auth, record, source, target),
            limit_risks(record, source, target),
            other_tenant_risks(auth, record, target),
        ]
        .concat();
        let mut sent = record.clone();
        if record.accepts_platform_ca {
            // The tenant trusts the keys of the source's platform CAs. The holder of any other key
            // could issue a certificate for the tenant's root.
            let (own, other) = (&source.platform_ca_keys, &target.platform_ca_keys);
            sent.accepts_platform_ca = is_subset(other, own);
            if !sent.accepts_platform_ca && record.client_cas.is_empty() {
                let text = "the tenant accepts only the platform's CA, and the target may trust \
                            another one, so no certificate will ever work there: its root should \
                            first give it a CA of its own with `holdfastctl tenant set-client-ca`";
                risks.push((Risk::LockOut, text.to_owned()));
            } else if !sent.accepts_platform_ca || !is_subset(own, other) {
                let text = "the target has other platform CAs, so the tenant's certificates from \
                            those of the source stop working";
                risks.push((Risk::PlatformCa, text.to_owned()));
            }
        }
        let offer = Offer {
            record: sent.encode(),
            is_strict: source.is_strict,
            platform_ca_keys: source.platform_ca_keys.clone(),
            ..Offer::default()
        };
        Assessment { offer, risks }
    }

    /// A message about the risks that are not among the bits `accepted`, if there are any.
    pub fn objection(&self, accepted: u32) -> Option<String> {
        self.needed(accepted)
            .map(|needed| format!("the move needs {needed}"))
    }

    /// The flag that accepts all risks, and those that are not among `accepted`.
    pub(crate) fn needed(&self, accepted: u32) -> Option<String> {
        let open = self.risks.iter().filter(|(risk, _)| !risk.is_in(accepted));
        let texts = Vec::from_iter(open.map(|(_, text)| &**text)).join("; ");
        let needed = Risk::names(
            self.risks
                .iter()
                .fold(accepted, |bits, (risk, _)| bits | risk.bit()),
        );
        (!texts.is_empty()).then(|| format!("--accept={needed}: {texts}"))
    }
}

/// Keeps the risks whose condition is true.
fn present<const N: usize>(all: [(bool, Risk, &str); N]) -> Vec<(Risk, String)> {
    let found = all.into_iter().filter(|(is_present, ..)| *is_present);
    found
        .map(|(_, risk, text)| (risk, text.to_owned()))
        .collect()
}

fn data_risks(source: &Protections, target: &Protections) -> Vec<(Risk, String)> {
    let has_plain_backups = |side: &Protections| side.backs_up && !side.encrypts_backups;
    present([
        (
            source.encrypts_disk && !target.encrypts_disk,
            Risk::Encryption,
            "the target does not encrypt its disks",
        ),
        (
            !has_plain_backups(source) && has_plain_backups(target),
            Risk::Encryption,
            "the target does not encrypt its backups",
        ),
        (
            source.audits && !target.audits,
            Risk::Audit,
            "the target has no audit log",
        ),
        (
            source.audits && target.audits && source.audit_rules != target.audit_rules,
            Risk::Audit,
            "the target has another --audit-rules-file",
        ),
        (
            source.backs_up && !target.backs_up,
            Risk::Backup,
            "the target has no continuous backup",
        ),
        (
            source.syncs && !target.syncs,
            Risk::Backup,
            "the target has --unsafe-no-fsync",
        ),
    ])
}

fn client_risks(
    auth: &AuthState,
    record: &TenantRecord,
    source: &Protections,
    target: &Protections,
) -> Vec<(Risk, String)> {
    let mut risks = Vec::new();
    // An issuer without fixed keys works only if the target may fetch its keys.
    for origin in source
        .oidc_origins
        .iter()
        .filter(|origin| !target.oidc_origins.contains(origin))
    {
        if auth
            .issuers()
            .any(|(_, issuer)| issuer.keys.is_none() && origin_of(&issuer.url) == *origin)
        {
            risks.push((
                Risk::SingleSignOn,
                format!("the target's --oidc-allowed-origins lack {origin}"),
            ));
        }
    }
    let has_host_names = !source.tenant_domain.is_empty();
    let has_logins =
        auth.issuers().next().is_some() || auth.users().any(|user| user.password.is_some());
    // A client that logs in by the tenant's host name may connect with the platform's certificate.
    let may_use_platform_ca = has_host_names && has_logins && source.client_cert_auth;
    let has_same_cas = is_subset(&source.platform_ca_keys, &target.platform_ca_keys);
    let shares_a_ca = source
        .platform_ca_keys
        .iter()
        .any(|key| target.platform_ca_keys.contains(key));
    // The platform's revocation lists matter only if its certificates still work for the tenant on
    // the target.
    let lacks_crl = !is_subset(&source.other_crls, &target.other_crls)
        || (shares_a_ca
            && (record.accepts_platform_ca || may_use_platform_ca)
            && !is_subset(&source.platform_crls, &target.platform_crls));
    risks.extend(present([
        (
            source.client_cert_auth != target.client_cert_auth,
            Risk::Certificates,
            "the target has another --client-cert-auth",
        ),
        (
            source.allowed_names != target.allowed_names,
            Risk::Certificates,
            "the target allows other names in client certificates",
        ),
        (
            source.uri_trust_domain != target.uri_trust_domain,
            Risk::Certificates,
            "the target has another --client-cert-uri-trust-domain",
        ),
        (
            has_host_names && source.tenant_domain != target.tenant_domain,
            Risk::Certificates,
            "the target has another --tenant-domain",
        ),
        (
            may_use_platform_ca && !has_same_cas,
            Risk::Certificates,
            "clients that log in by host name cannot connect with a certificate of the source's \
             platform CA",
        ),
        (
            lacks_crl,
            Risk::Revocations,
            "the target's --client-crl-file lacks a list of the source, so revoked certificates \
             may work again",
        ),
    ]));
    risks
}

/// Describes all tenants except `own`, for [`other_tenant_risks`].
pub(crate) fn other_tenants(tenants: &Tenants, own: TenantUid) -> OtherTenants {
    let (mut others, mut subjects) = (OtherTenants::default(), BTreeMap::<_, u64>::new());
    for (_, record) in tenants.registry().iter() {
        if record.uid != own && record.uid != TenantUid::default() {
            others.uids.push(record.uid.0.to_be_bytes().to_vec().into());
            for ca in &record.client_cas {
                *subjects.entry(ca.subject_sha256).or_default() += 1;
            }
        }
    }
    // A tenant has at most four CAs, so it cannot exceed the maximum with a rarer subject.
    subjects.retain(|_, cas| *cas > CAS_OF_SUBJECT_MAX / 2);
    others.ca_subjects = Vec::from_iter(subjects.into_iter().map(|(hash, cas)| SharedSubject {
        sha256: hash.to_vec().into(),
        cas,
    }));
    others
}

/// The clients that the target would refuse because of the tenants that it has already.
fn other_tenant_risks(
    auth: &AuthState,
    record: &TenantRecord,
    target: &Protections,
) -> Vec<(Risk, String)> {
    let Some(others) = &target.other_tenants else {
        return Vec::new();
    };
    let mut risks = Vec::new();
    for (name, issuer) in auth.issuers() {
        let audience = issuer.audience.to_ascii_lowercase();
        let mut uids = (others.uids.iter())
            .filter_map(|uid| Some(TenantUid(u128::from_be_bytes(uid[..].try_into().ok()?))));
        if uids.any(|uid| uid != record.uid && audience.contains(&uid.to_string())) {
            let text = format!(
                "the audience of issuer {name} contains the UID of a tenant of the target, which \
                 therefore refuses its tokens"
            );
            risks.push((Risk::SingleSignOn, text));
        }
    }
    let is_too_common = |shared: &SharedSubject| {
        let cas = record.client_cas.iter();
        let own = cas
            .filter(|ca| ca.subject_sha256[..] == shared.sha256[..])
            .count() as u64;
        own > 0 && shared.cas.saturating_add(own) > CAS_OF_SUBJECT_MAX
    };
    risks.extend(present([(
        others.ca_subjects.iter().any(is_too_common),
        Risk::Certificates,
        "too many CAs of the target's tenants have the subject of this tenant's CA, so it refuses \
         certificates without an authority key identifier",
    )]));
    risks
}

/// The origin of a URL in its canonical form: lower case, and without the default port.
pub(crate) fn origin_of(url: &str) -> String {
    let start = Vec::from_iter(url.split('/').take(3)).join("/");
    start.trim_end_matches(":443").to_ascii_lowercase()
}

/// The target's limits that are lower than the source's. The tenant's own limits move with it, and
/// are no risk.
fn limit_risks(
    record: &TenantRecord,
    source: &Protections,
    target: &Protections,
) -> Vec<(Risk, String)> {
    let is_own = |name: &str| {
        TenantLimit::from_name(name).is_some_and(|limit| record.limits.contains_key(&limit))
    };
    let lower = target.limits.iter().filter(|(name, max)| {
        !is_own(name) && source.limits.get(*name).is_none_or(|own| own > max)
    });
    let mut lower = Vec::from_iter(lower);
    lower.sort_unstable();
    let describe = |(name, max)| (Risk::Limits, format!("the target's {name} is only {max}"));
    lower.into_iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_risk_keeps_the_bit_that_moves_have_stored() {
        for (risk, name, bit) in [
            (Risk::Encryption, "encryption", 1 << 1),
            (Risk::SourceBackup, "source-backup", 1 << 9),
            (Risk::LockOut, "lock-out", 1 << 10),
        ] {
            assert_eq!((risk.name(), risk.bit()), (name, bit));
            assert_eq!(Risk::parse_all(&[name.to_owned()]), Ok(bit));
            assert_eq!(Risk::names(bit | 1), name);
        }
    }
}
