//! Which CAs a tenant may register, and which tenant a verified certificate belongs to.
//! `docs/operations/tenant-cas.md` gives the rules with their reasons.

use holdfast_certs::{
    CaCertificate, CaError, CertificateIdentity, Challenge, Consent, ProofError, ServerTls,
};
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
    /// The applicant's certificate, if the tenant must still accept it afterwards.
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
    /// The tenant's own administrators can still connect.
    #[error(
        "etcdserver: only the tenant's own administrators can change its client CAs, until all of them have expired"
    )]
    NotExpired,
    /// The platform's administrator wants more than a renewal.
    #[error(
        "etcdserver: after expiry, the client CA that expired last must be renewed, each must keep its key and subject, and the acceptance of the platform's CA must not change"
    )]
    NotARenewal,
    /// No client could connect, and the platform could not repair that.
    #[error("etcdserver: none of the client CAs is valid yet: include one that is valid now")]
    NotYetValid,
    /// See [`RegistrationRequest::keeps_access`].
    #[error(
        "etcdserver: this change would lock out your own certificate: keep its CA (the platform's with --accept-platform-ca) until you connect with a new certificate, or confirm with --force"
    )]
    LocksOut,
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

/// Checks registrations on the member that proposes them. The results stay true until they are
/// applied, because the registry compares [`Registration::generation`].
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
        if id == TenantId::DEFAULT {
            return Err(TenantError::Default.into());
        }
        let consent = Consent {
            challenge: challenge(self.cluster, record),
            cas: self.parse(request.client_ca_pem)?,
            accepts_platform_ca: request.accepts_platform_ca,
        };
        let client_cas: Vec<_> = consent.cas.iter().map(client_ca).collect();
        let is_known = |ca: &ClientCa| record.client_cas.iter().any(|old| old.is_same_issuer(ca));
        let is_platform = request.applicant == Applicant::Platform;
        if is_platform && client_cas.is_empty() {
            return Err(CaError::Missing.into());
        }
        if is_platform && record.generation > 0 {
            let last_expiry = record.client_cas.iter().map(|ca| ca.not_after).max();
            if last_expiry.is_none_or(|at| at >= unix_seconds(self.now)) {
                return Err(RegistrationError::NotExpired);
            }
            // A CA that expired earlier had lost its access, and its key may be in other hands.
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
        for (ca, is_known) in consent.cas.iter().zip(client_cas.iter().map(is_known)) {
            if !is_known {
                self.check_overlap(ca, Some(id))?;
            }
            if !is_known || is_platform {
                consent.verify(ca, request.proof_pem, self.now)?;
            }
        }
        let all = consent.cas.iter().zip(&client_cas);
        let mut valid = all.filter(|(ca, _)| ca.not_before <= self.now).peekable();
        if valid.peek().is_none() && !client_cas.is_empty() && !request.accepts_platform_ca {
            return Err(RegistrationError::NotYetValid);
        }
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
