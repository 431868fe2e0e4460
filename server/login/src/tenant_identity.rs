//! Which CAs a tenant may register, and which tenant a verified certificate belongs to.
//!
//! The holder of a tenant's client CA can issue a certificate for the tenant's root. So a platform
//! administrator may only make the first registration, or renew the same CAs after all have
//! expired. Every new CA needs a proof that the holder of its key consents.

use holdfast_certs::{
    CaCertificate, CaError, CertificateIdentity, Challenge, Consent, ProofError, ServerTls,
};
use holdfast_config::Config;
use holdfast_state::{
    ClientCa, DEFAULT_TENANT, Registration, Registry, TenantError, TenantRecord, TenantUid,
};
use holdfast_storage::TenantId;
use std::time::{SystemTime, UNIX_EPOCH};

/// Who asks for a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applicant {
    /// An administrator of the tenant itself.
    Tenant,
    /// An administrator of the platform, who must not gain access by it.
    Platform,
}

/// A registration as a client sends it.
#[derive(Clone, Copy, Debug)]
pub struct RegistrationRequest<'a> {
    /// Who sends it.
    pub applicant: Applicant,
    /// All CAs of the tenant.
    pub client_ca_pem: &'a str,
    /// See [`TenantRecord::accepts_platform_ca`].
    pub accepts_platform_ca: bool,
    /// The proofs of their owners' [`Consent`].
    pub proof_pem: &'a str,
    /// A guard against locking oneself out: the applicant's client certificate, which the tenant
    /// must still accept after the registration. `None` skips this check.
    pub keeps_access: Option<&'a CertificateIdentity>,
}

/// Why a registration is not proposed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegistrationError {
    /// The registry would refuse it.
    #[error(transparent)]
    Tenant(#[from] TenantError),
    /// A CA cannot be used.
    #[error("etcdserver: {0}")]
    Ca(#[from] CaError),
    /// A CA has no valid proof.
    #[error("etcdserver: {0}")]
    Proof(#[from] ProofError),
    /// The certificates of the CA with this subject would fit two tenants.
    #[error(
        "etcdserver: the CA {0:?} is one of --trusted-ca-file, or is above or below one of them or a CA of another tenant: a tenant needs an independent CA"
    )]
    Overlap(String),
    /// A platform administrator tried to change the CAs before all of them have expired.
    #[error(
        "etcdserver: only the tenant's own administrators can change its client CAs, until all of them have expired"
    )]
    NotExpired,
    /// A platform administrator tried to change more than the validity of the expired CAs.
    #[error(
        "etcdserver: after expiry, the client CA that expired last must be renewed, each must keep its key and subject, and the acceptance of the platform's CA must not change"
    )]
    NotARenewal,
    /// No CA is valid yet. No client could connect, and the platform may only renew expired CAs.
    #[error("etcdserver: none of the client CAs is valid yet: include one that is valid now")]
    NotYetValid,
    /// See [`RegistrationRequest::keeps_access`].
    #[error(
        "etcdserver: this change would lock out your own certificate: keep its CA (the platform's with --accept-platform-ca) until you connect with a new certificate, or confirm with --force"
    )]
    LocksOut,
}

/// The host name `<uid>.<domain>`, which stays with a tenant when it is renamed. `None` without
/// `--tenant-domain`, and for `default`, whose name never changes.
pub fn uid_host_name(config: &Config, uid: TenantUid) -> Option<String> {
    let domain = config.tenant_domain.as_ref()?;
    (uid != TenantUid::default()).then(|| format!("{uid}.{domain}"))
}

/// What the proofs for the next registration of a tenant must cover.
pub fn challenge(cluster: u64, record: &TenantRecord) -> Challenge {
    Challenge {
        name: record.name.clone(),
        uid: record.uid.0,
        cluster,
        generation: record.generation,
    }
}

/// Checks registrations on the member that proposes them. If the tenant's CAs change before the
/// proposal is applied, the registry refuses it by [`Registration::generation`].
#[derive(Clone, Copy, Debug)]
pub struct RegistrationCheck<'a> {
    /// The cluster's id.
    pub cluster: u64,
    /// The TLS configuration of the client listeners, if they have one.
    pub tls: Option<&'a ServerTls>,
    /// The current time.
    pub now: SystemTime,
}

impl RegistrationCheck<'_> {
    /// Checks the CAs of a tenant that does not exist yet, and so has no challenge.
    ///
    /// # Errors
    /// Their registration would be refused, even with proofs.
    pub fn preview(&self, client_ca_pem: &str) -> Result<Vec<ClientCa>, RegistrationError> {
        let cas = self.parse(client_ca_pem)?;
        cas.iter().try_for_each(|ca| self.check_overlap(ca, None))?;
        Ok(cas.iter().map(client_ca).collect())
    }

    /// Checks a request for the tenant with this number and record.
    ///
    /// # Errors
    /// [`RegistrationError`].
    pub fn verify(
        &self,
        id: TenantId,
        record: &TenantRecord,
        request: RegistrationRequest<'_>,
    ) -> Result<Registration, RegistrationError> {
        // The CAs of `default` come from `--trusted-ca-file`, and cannot be registered.
        if id == TenantId::DEFAULT {
            return Err(TenantError::Default.into());
        }
        let consent = Consent {
            challenge: challenge(self.cluster, record),
            cas: self.parse(request.client_ca_pem)?,
            accepts_platform_ca: request.accepts_platform_ca,
        };
        let client_cas: Vec<_> = consent.cas.iter().map(client_ca).collect();
        // A CA is *known* if the tenant already has one with the same key and subject.
        let is_known = |ca: &ClientCa| record.client_cas.iter().any(|old| old.is_same_issuer(ca));
        let is_platform = request.applicant == Applicant::Platform;
        // The platform must register at least one CA. Without any, no proof would be checked.
        if is_platform && client_cas.is_empty() {
            return Err(CaError::Missing.into());
        }
        // `generation` is 0 until the tenant first trusts a CA. From then on, the platform may only
        // renew: all CAs must have expired, and the request must trust nothing new.
        if is_platform && record.generation > 0 {
            let last_expiry = record.client_cas.iter().map(|ca| ca.not_after).max();
            if last_expiry.is_none_or(|at| at >= unix_seconds(self.now)) {
                return Err(RegistrationError::NotExpired);
            }
            // Require the CA that expired last. An earlier one was out of use, so its key may have
            // leaked.
            let mut last = record
                .client_cas
                .iter()
                .filter(|old| Some(old.not_after) == last_expiry);
            if !last.any(|old| client_cas.iter().any(|ca| old.is_same_issuer(ca)))
                || !client_cas.iter().all(is_known)
                || request.accepts_platform_ca != record.accepts_platform_ca
            {
                return Err(RegistrationError::NotARenewal);
            }
        }
        // A new CA must be independent of the CAs of the platform and of other tenants, and needs a
        // proof of consent. The platform needs a proof even for a known CA.
        for (ca, is_known) in consent.cas.iter().zip(client_cas.iter().map(is_known)) {
            if !is_known {
                self.check_overlap(ca, Some(id))?;
            }
            if !is_known || is_platform {
                consent.verify(ca, request.proof_pem, self.now)?;
            }
        }
        // If the tenant relies only on its own CAs, one of them must be valid already.
        let all = consent.cas.iter().zip(&client_cas);
        let mut valid = all.filter(|(ca, _)| ca.not_before <= self.now).peekable();
        if valid.peek().is_none() && !client_cas.is_empty() && !request.accepts_platform_ca {
            return Err(RegistrationError::NotYetValid);
        }
        // The applicant's certificate must keep working. If a CA of the tenant has verified it,
        // that CA must remain, with the same key and subject. If the platform's CA has verified it
        // (`ca_owner` is `None`), the tenant must still accept that CA.
        let has_access = request.keeps_access.is_none_or(|own| match own.ca_owner {
            Some(_) => valid.any(|(ca, stored)| ca.has_verified(own) && is_known(stored)),
            None => request.accepts_platform_ca,
        });
        if !has_access {
            return Err(RegistrationError::LocksOut);
        }
        Ok(Registration {
            generation: record.generation,
            client_cas,
            accepts_platform_ca: request.accepts_platform_ca,
        })
    }

    fn parse(&self, pem: &str) -> Result<Vec<CaCertificate>, CaError> {
        match pem {
            "" => Ok(Vec::new()),
            _ => CaCertificate::parse_all(pem.as_bytes(), self.now),
        }
    }

    /// Refuses a CA that overlaps with those of the platform, or of a tenant other than `id`.
    fn check_overlap(
        &self,
        ca: &CaCertificate,
        id: Option<TenantId>,
    ) -> Result<(), RegistrationError> {
        match self.tls {
            Some(tls) if tls.overlaps(ca, id.map(|id| id.0)) => {
                Err(RegistrationError::Overlap(ca.subject.clone()))
            }
            _ => Ok(()),
        }
    }
}

/// A CA as a tenant's record has it, without a sequence number.
pub fn client_ca(ca: &CaCertificate) -> ClientCa {
    ClientCa {
        key_sha256: ca.key_sha256,
        subject_sha256: ca.subject_sha256,
        not_after: unix_seconds(ca.not_after),
        sequence: 0,
        certificate: ca.der.clone().into(),
    }
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

/// A CA as [`holdfast_certs::OwnedCas::set`] takes it.
pub fn owned_ca(ca: &ClientCa) -> (u64, &[u8]) {
    (ca.sequence, &ca.certificate)
}

/// The tenant of a verified certificate, by the owner of its CA and the tenant in its URI. `None`
/// if it has neither. A URI has the UID, because an administrator can give a name to any tenant.
///
/// # Errors
/// The reason why the connection must be rejected.
pub fn certified_tenant(
    registry: &Registry,
    ca_owner: Option<u32>,
    in_uri: Option<&str>,
) -> Result<Option<TenantId>, String> {
    let owner = ca_owner.map(TenantId);
    let Some(text) = in_uri else {
        return Ok(owner);
    };
    let found = match text {
        DEFAULT_TENANT => registry.named(text),
        _ => TenantUid::parse(text)
            .filter(|uid| uid.0 != 0)
            .and_then(|uid| registry.with_uid(uid)),
    };
    let (id, record) = found.ok_or_else(|| {
        format!("the certificate names unknown tenant {text:?}: its URI must have the UID that `holdfastctl tenant get` shows")
    })?;
    let name = &record.name;
    // A tenant's CA may name only that tenant. The platform's CA, which has no owner, may name any
    // tenant that accepts it.
    match owner {
        Some(owner) if owner != id => Err(format!(
            "the certificate names tenant {name:?}, but another tenant (number {owner}) has its CA"
        )),
        None if !record.accepts_platform_ca => Err(format!(
            "the certificate names tenant {name:?}, which does not accept the platform's CA"
        )),
        _ => Ok(Some(id)),
    }
}
