//! CAs and certificates in Secrets. The pair `name` has the keys `<name>.crt` and `<name>.key`.

use std::time::{Duration, SystemTime};

pub(crate) use holdfast_certs::Ca;
use holdfast_certs::{CaCertificate, Consent, LeafRequest};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, api::ObjectMeta};

use crate::{
    ca_step::{CaPhase, CaStep},
    error::{Error, Result},
    objects::{self, replace, set_text, text},
    sealing::{self, SealingKey},
};

pub(crate) const FLEET_CAS: [&str; 2] = ["server", "fleet"];
/// Clusters do not share the client CA, because every member's pod has a certificate for root.
pub(crate) const CLUSTER_CAS: [&str; 2] = ["client", "peer"];
const FLEET_KEY_ENTRY: &str = "sealing.key";

/// The CAs that all clusters share.
pub(crate) struct FleetCas {
    /// Issues the certificates of client listeners, so that clients trust every cluster.
    pub(crate) server: Ca,
    /// Issues the certificates with which clusters send and receive tenants.
    pub(crate) fleet: Ca,
    /// The certificates of the server CAs that clients must trust: two during a replacement.
    pub(crate) server_bundle: String,
    /// The same for the fleet CA.
    pub(crate) fleet_bundle: String,
    pub(crate) step: CaStep,
    /// Seals what the operator stores in the clusters. Its id identifies the fleet.
    pub(crate) key: SealingKey,
}

impl FleetCas {
    pub(crate) fn read(secret: &Secret) -> Result<FleetCas> {
        Ok(FleetCas {
            server: read_ca(secret, "server")?,
            fleet: read_ca(secret, "fleet")?,
            server_bundle: bundle(secret, "server")?,
            fleet_bundle: bundle(secret, "fleet")?,
            step: CaStep::of(secret),
            key: SealingKey::new(fleet_key(secret)?.as_bytes()),
        })
    }
}

/// The fleet key is derived from the first fleet CA, and stored when that CA is replaced. So every
/// copy of the Secret gives the same key, even one that does not store it.
fn fleet_key(secret: &Secret) -> Result<String> {
    if CaStep::of(secret) > CaStep(0) {
        return Ok(text(secret, FLEET_KEY_ENTRY)?.to_owned());
    }
    let first = text(secret, "fleet.key")?.trim();
    Ok(sealing::derive("holdfast fleet key", first.as_bytes()))
}

/// The pair that is trusted during a replacement, but does not issue.
fn standby(name: &str) -> String {
    format!("{name}-standby")
}

/// The certificates of all trusted generations of a CA, the oldest first.
pub(crate) fn bundle(secret: &Secret, name: &str) -> Result<String> {
    let (issuing, _) = pair(secret, name)?;
    let join = |old: &str, new: &str| format!("{}\n{new}", old.trim_end());
    Ok(match CaStep::of(secret).phase() {
        CaPhase::Settled => issuing.to_owned(),
        CaPhase::Announced => join(issuing, pair(secret, &standby(name))?.0),
        CaPhase::Switched => join(pair(secret, &standby(name))?.0, issuing),
    })
}

/// The newest generation of a CA.
pub(crate) fn newest_ca(secret: &Secret, name: &str) -> Result<Ca> {
    match CaStep::of(secret).phase() {
        CaPhase::Announced => read_ca(secret, &standby(name)),
        CaPhase::Settled | CaPhase::Switched => read_ca(secret, name),
    }
}

/// A Secret with new CAs, which are [`FLEET_CAS`] or [`CLUSTER_CAS`].
pub(crate) fn new_cas(metadata: ObjectMeta, names: [&str; 2], step: CaStep) -> Result<Secret> {
    let mut secret = objects::secret(metadata, &[]);
    for name in names {
        write_ca(&mut secret, name, &new_ca(name)?);
    }
    advance(&mut secret, names, step)?;
    Ok(secret)
}

/// Takes the steps of replacements up to `target`. The caller stores the Secret.
pub(crate) fn advance(secret: &mut Secret, names: [&str; 2], target: CaStep) -> Result<()> {
    if names == FLEET_CAS {
        let key = fleet_key(secret)?;
        set_text(secret, FLEET_KEY_ENTRY, &key);
    }
    for step in (CaStep::of(secret).0 + 1..=target.0).map(CaStep) {
        for name in names {
            let other = standby(name);
            match step.phase() {
                CaPhase::Announced => write_ca(secret, &other, &new_ca(name)?),
                CaPhase::Switched => {
                    let (old, new) = (read_ca(secret, name)?, read_ca(secret, &other)?);
                    write_ca(secret, name, &new);
                    write_ca(secret, &other, &old);
                }
                CaPhase::Settled => {
                    let data = secret.data.get_or_insert_default();
                    data.retain(|entry, _| !entry.starts_with(&other));
                }
            }
        }
        step.write(secret);
    }
    Ok(())
}

/// A certificate with its key.
pub(crate) struct LeafCertificate {
    pub(crate) cert_pem: String,
    pub(crate) key_pem: String,
    /// The time until renewal is due. The next reconciliation must not be later.
    pub(crate) renew_in: Duration,
}

/// A new CA for the pair `name`.
fn new_ca(name: &str) -> Result<Ca> {
    Ok(Ca::create(&format!("Holdfast {name} CA"), Ca::VALIDITY)?)
}

/// The consent of `ca` to being one of a tenant's CAs, whose certificates are `cas_pem`.
pub(crate) fn proof(
    ca: &Ca,
    cas_pem: &str,
    challenge: &str,
    accepts_platform_ca: bool,
) -> Result<String> {
    fn failed(error: impl ToString) -> Error {
        Error::blocked("CertificateFailed", error.to_string())
    }
    let consent = Consent {
        challenge: challenge.parse().map_err(failed)?,
        cas: CaCertificate::parse_all(cas_pem.as_bytes(), SystemTime::now()).map_err(failed)?,
        accepts_platform_ca,
    };
    Ok(consent.proof_by(ca)?)
}

pub(crate) fn read_ca(secret: &Secret, name: &str) -> Result<Ca> {
    let (cert_pem, key_pem) = pair(secret, name)?;
    Ok(Ca::parse(cert_pem, key_pem)?)
}

pub(crate) fn write_ca(secret: &mut Secret, name: &str, ca: &Ca) {
    set_text(secret, &format!("{name}.crt"), ca.cert_pem());
    set_text(secret, &format!("{name}.key"), &ca.key_pem());
}

/// Reads a CA from a stored Secret. If its certificate is due, renews and stores it first.
pub(crate) async fn current_ca(api: &Api<Secret>, secret: &mut Secret, name: &str) -> Result<Ca> {
    let ca = read_ca(secret, name)?;
    let Some(renewed) = ca.renewed(SystemTime::now())? else {
        return Ok(ca);
    };
    write_ca(secret, name, &renewed);
    *secret = replace(api, secret).await?;
    tracing::info!(
        secret = secret.metadata.name,
        ca = name,
        "renewed the certificate of a CA"
    );
    Ok(renewed)
}

/// A client certificate for the user root.
pub(crate) fn root_request(validity: Duration) -> LeafRequest {
    LeafRequest::client("root").valid_for(validity)
}

/// The pair `name` of `stored` if it is from `ca`, matches `request` and is not due for renewal.
/// Otherwise a new one, which the caller stores.
pub(crate) fn leaf(
    ca: &Ca,
    request: &LeafRequest,
    stored: Option<&Secret>,
    name: &str,
) -> Result<LeafCertificate> {
    if let Some(Ok((cert_pem, key_pem))) = stored.map(|secret| pair(secret, name))
        && let Some(due) = ca.renewal_time(request, cert_pem, key_pem)
        && let Ok(renew_in) = due.duration_since(SystemTime::now())
    {
        return Ok(LeafCertificate {
            cert_pem: cert_pem.to_owned(),
            key_pem: key_pem.to_owned(),
            renew_in,
        });
    }
    let issued = ca.issue(request)?;
    Ok(LeafCertificate {
        cert_pem: issued.cert_pem,
        key_pem: issued.key_pem,
        renew_in: request.validity * 2 / 3,
    })
}

fn pair<'a>(secret: &'a Secret, name: &str) -> Result<(&'a str, &'a str)> {
    Ok((
        text(secret, &format!("{name}.crt"))?,
        text(secret, &format!("{name}.key"))?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{metadata, secret};

    const HOUR: Duration = Duration::from_hours(1);

    #[test]
    fn neighbouring_steps_trust_each_other_and_keep_the_fleet_key() {
        let mut secret = new_cas(metadata("a", &[]), FLEET_CAS, CaStep(0)).unwrap();
        let first = FleetCas::read(&secret).unwrap();
        for step in (1..=6).map(CaStep) {
            let before = FleetCas::read(&secret).unwrap();
            advance(&mut secret, FLEET_CAS, step).unwrap();
            let after = FleetCas::read(&secret).unwrap();
            assert!(before.server_bundle.contains(after.server.cert_pem()));
            assert!(after.server_bundle.contains(before.server.cert_pem()));
            assert_eq!(
                after.server_bundle.contains(first.server.cert_pem()),
                step.0 < 3
            );
            assert_eq!((after.step, after.key.id()), (step, first.key.id()));
        }
    }

    /// Another result would make everything unreadable that an earlier release has sealed.
    #[test]
    fn the_fleet_key_is_the_hmac_of_the_stored_text_of_the_first_key() {
        let stored = secret(
            metadata("a", &[]),
            &[("fleet.key", "the text of the key\n")],
        );
        assert_eq!(
            fleet_key(&stored).unwrap(),
            "5c74a2607d4e2db6e0301096becd6879f20d21c8427858a321bdba3b753b64a0"
        );
    }

    #[test]
    fn an_export_without_a_step_is_outdated_even_if_it_is_merged_into_the_secret() {
        for names in [FLEET_CAS, CLUSTER_CAS] {
            let mut secret = new_cas(metadata("a", &[]), names, CaStep(0)).unwrap();
            let export = secret.data.clone().unwrap();
            advance(&mut secret, names, CaStep(3)).unwrap();
            secret.data.as_mut().unwrap().extend(export);
            assert_eq!(CaStep::of(&secret), CaStep(0));
        }
    }

    #[test]
    fn a_certificate_is_kept_only_while_ca_key_and_names_match() {
        let (ca, other_ca) = (Ca::for_tenant("a").unwrap(), Ca::for_tenant("a").unwrap());
        let request = LeafRequest::server(["0:0::1", "*.Example.svc", "localhost"]);
        let first = leaf(&ca, &request, None, "tls").unwrap();
        let is_kept = |ca: &Ca, request: &LeafRequest, key: &str| {
            let stored = secret(
                metadata("a", &[]),
                &[("tls.crt", &first.cert_pem), ("tls.key", key)],
            );
            leaf(ca, request, Some(&stored), "tls").unwrap().cert_pem == first.cert_pem
        };
        assert!(is_kept(&ca, &request, &first.key_pem));
        assert!(!is_kept(&other_ca, &request, &first.key_pem));
        assert!(!is_kept(
            &ca,
            &LeafRequest::server(["localhost"]),
            &first.key_pem
        ));
        assert!(!is_kept(&ca, &request, &ca.key_pem()));
        assert!(!is_kept(&ca, &request, "damaged"));
    }

    #[test]
    fn renewal_is_due_after_two_thirds_of_the_shorter_lifetime() {
        let ca = new_ca("a").unwrap();
        let issued = ca.issue(&root_request(HOUR * 9)).unwrap();
        // The configured lifetime, and what is left of the issued 9 hours when renewal is due.
        for (configured, left) in [(9, 3), (90, 3), (3, 7)] {
            let due = ca.renewal_time(
                &root_request(HOUR * configured),
                &issued.cert_pem,
                &issued.key_pem,
            );
            assert_eq!(due, Some(issued.not_after - HOUR * left));
        }
    }

    #[test]
    fn a_ca_is_renewed_with_the_same_key_even_after_its_expiry() {
        for ca in [new_ca("a").unwrap(), Ca::for_tenant("a").unwrap()] {
            let after = |tenths: u32| SystemTime::now() + Ca::VALIDITY / 10 * tenths;
            assert!(ca.renewed(after(6)).unwrap().is_none());
            for now in [after(7), after(11)] {
                let renewed = ca.renewed(now).unwrap().unwrap();
                assert_eq!(renewed.key_pem(), ca.key_pem());
                assert!(renewed.renewed(now).unwrap().is_none());
            }
        }
    }
}
