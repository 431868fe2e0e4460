//! Tests the registration of client CAs and the choice of a certificate's tenant, with real
//! certificates and the real registry, but without a network.

mod model;

use holdfast_auth::Caller;
use holdfast_certs::{ProofError, ServerTls, ServerTlsSettings};
use holdfast_doubles::{TestCa, TestLeaf, verify_client_chain};
use holdfast_login::tenant_identity::{
    Applicant, RegistrationCheck, RegistrationError, RegistrationRequest, certified_tenant,
    challenge, owned_ca,
};
use holdfast_state::{
    Command, CommandResponse, Machine, Refusal, TenantChange, TenantError, TenantLimits,
    TenantRecord, TenantUid,
};
use holdfast_storage::{LogPosition, TenantId, lease::Millis};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

const HOUR: Duration = Duration::from_secs(3600);
/// The subject of all CAs that kubeadm creates.
const SUBJECT: &str = "etcd-ca";

/// One member, with a clock that the test sets.
struct Platform {
    machine: Machine,
    tls: ServerTls,
    ca: TestCa,
    cluster: u64,
    now: SystemTime,
}

/// The fields of a request for a registration.
#[derive(Clone, Default)]
struct TestRegistration {
    cas: String,
    accepts_platform_ca: bool,
    proofs: String,
}

impl Platform {
    fn new() -> Platform {
        let (folder, ca) = (tempfile::tempdir().unwrap(), new_ca());
        let dir = folder.path();
        let server = ca.issue(&TestLeaf::server(&["localhost"])).unwrap();
        server.write(dir, "server").unwrap();
        let settings = ServerTlsSettings::new(dir.join("server.crt"), dir.join("server.key"))
            .with_client_ca(ca.write_cert(dir, "ca").unwrap());
        Platform {
            machine: crate::machine(),
            tls: ServerTls::load(settings).unwrap(),
            ca,
            cluster: 1,
            now: SystemTime::now(),
        }
    }

    fn record(&self, id: TenantId) -> Option<Arc<TenantRecord>> {
        self.machine.tenants().registry().get(id).cloned()
    }

    /// Applies a command, and passes the affected tenant's CAs on to the TLS configuration.
    fn apply(&mut self, tenant: TenantId, command: &Command) -> Result<TenantId, TenantError> {
        let (mut entry, mut outcomes) = (Vec::new(), Vec::new());
        command.encode(tenant, &Caller::Server, &mut entry);
        let position = LogPosition {
            index: self.machine.position().index + 1,
            term: 1,
        };
        self.machine
            .apply(position, entry.into(), Millis(0), &mut outcomes)
            .unwrap();
        let id = match outcomes.remove(0) {
            Ok(CommandResponse::Tenant(id, _)) => id,
            Err(Refusal::Tenant(error)) => return Err(error),
            other => panic!("{other:?}"),
        };
        let record = self.record(id).unwrap_or_default();
        assert_eq!(
            self.tls
                .owned_cas()
                .set(id.0, record.client_cas.iter().map(owned_ca)),
            []
        );
        Ok(id)
    }

    fn change(&mut self, change: TenantChange) -> Result<TenantId, TenantError> {
        self.apply(TenantId::DEFAULT, &Command::Tenant(change))
    }

    fn create(&mut self, name: &str, accepts_platform_ca: bool) -> Result<TenantId, TenantError> {
        self.change(TenantChange::Create {
            name: name.to_owned(),
            limits: TenantLimits::new(),
            uid: TenantUid(rand::random()),
            accepts_platform_ca,
            has_optional_certificates: false,
            now: 1,
            owner: None,
        })
    }

    /// A registration of `cas` with proofs from `provers`.
    fn offer(
        &self,
        id: TenantId,
        cas: &str,
        accepts_platform_ca: bool,
        provers: &[&TestCa],
    ) -> TestRegistration {
        let challenge = challenge(self.cluster, &self.record(id).unwrap()).to_string();
        let proof = |ca: &&TestCa| ca.proof(&challenge, cas, accepts_platform_ca).unwrap();
        TestRegistration {
            cas: cas.to_owned(),
            accepts_platform_ca,
            proofs: provers.iter().map(proof).collect(),
        }
    }

    fn register(
        &mut self,
        id: TenantId,
        applicant: Applicant,
        offer: &TestRegistration,
    ) -> Result<TenantId, RegistrationError> {
        let record = self.record(id).unwrap();
        let check = RegistrationCheck {
            cluster: self.cluster,
            tls: Some(&self.tls),
            now: self.now,
        };
        let request = RegistrationRequest {
            applicant,
            client_ca_pem: &offer.cas,
            accepts_platform_ca: offer.accepts_platform_ca,
            proof_pem: &offer.proofs,
            keeps_access: None,
        };
        let registration = check.verify(id, &record, request)?;
        Ok(match applicant {
            Applicant::Tenant => self.apply(id, &Command::SetClientCas(registration, u64::MAX))?,
            Applicant::Platform => self.change(TenantChange::Register {
                uid: record.uid,
                registration,
            })?,
        })
    }

    /// Creates a tenant that trusts only `ca`.
    fn create_with(&mut self, name: &str, ca: &TestCa) -> TenantId {
        let id = self.create(name, false).unwrap();
        let offer = self.offer(id, ca.cert_pem(), false, &[ca]);
        self.register(id, Applicant::Platform, &offer).unwrap()
    }

    /// The tenant of a client with these certificates; `None` if it is refused.
    fn tenant_of(&self, pem: &str) -> Option<TenantId> {
        let identity = verify_client_chain(&self.tls, pem, self.now).ok()?;
        let in_uri = identity.named_user(None).ok()??.tenant;
        let registry = self.machine.tenants().registry();
        let found = certified_tenant(&registry, identity.ca_owner, in_uri.as_deref());
        Some(found.ok()?.unwrap_or(TenantId::DEFAULT))
    }

    #[track_caller]
    fn assert_lacks_proof(&mut self, id: TenantId, applicant: Applicant, offer: &TestRegistration) {
        let result = self.register(id, applicant, offer);
        assert!(
            matches!(
                result,
                Err(RegistrationError::Proof(
                    ProofError::Missing { .. } | ProofError::OtherRegistration(_)
                ))
            ),
            "{result:?}"
        );
    }
}

fn new_ca() -> TestCa {
    TestCa::new(SUBJECT).unwrap()
}

/// A client certificate of the user `root`, with or without an authority key identifier.
fn root_of(ca: &TestCa, has_key_id: bool) -> String {
    let leaf = TestLeaf {
        has_key_id,
        ..TestLeaf::client("root")
    };
    ca.issue(&leaf).unwrap().cert_pem
}

#[test]
fn a_key_that_was_computed_from_a_signature_has_no_proof() {
    let mut platform = Platform::new();
    let id = platform.create("thief", false).unwrap();
    // Not even the signature of a true proof for this tenant helps.
    let owner = new_ca();
    let mut offer = platform.offer(id, owner.cert_pem(), false, &[&owner]);
    offer.cas = owner.with_key_computed_from(&offer.proofs).unwrap();
    platform.assert_lacks_proof(id, Applicant::Platform, &offer);
    // A CA key computed from the certificate of the platform's root cannot capture that user.
    for has_key_id in [true, false] {
        let root = root_of(&platform.ca, has_key_id);
        offer.cas = platform.ca.with_key_computed_from(&root).unwrap();
        offer.proofs.clone_from(&root);
        platform.assert_lacks_proof(id, Applicant::Platform, &offer);
        assert_eq!(platform.tenant_of(&root), Some(TenantId::DEFAULT));
    }
}

#[test]
fn a_proof_is_for_one_registration_of_one_tenant() {
    let (mut platform, owner, thief) = (Platform::new(), new_ca(), new_ca());
    let id = platform.create("a", false).unwrap();
    let offer = platform.offer(id, owner.cert_pem(), false, &[&owner]);
    // The owner's proof covers neither an additional CA nor accepting the platform's CA, and an
    // intermediate CA cannot give the proof for its issuer.
    let both = [owner.cert_pem(), thief.cert_pem()].concat();
    let mut beside = platform.offer(id, &both, false, &[&thief]);
    beside.proofs += &offer.proofs;
    let with_platform = TestRegistration {
        accepts_platform_ca: true,
        ..offer.clone()
    };
    let from_below = platform.offer(
        id,
        &offer.cas,
        false,
        &[&owner.intermediate("below").unwrap()],
    );
    for altered in [beside, with_platform, from_below] {
        platform.assert_lacks_proof(id, Applicant::Platform, &altered);
    }
    // The proof is invalid in another cluster.
    platform.cluster += 1;
    platform.assert_lacks_proof(id, Applicant::Platform, &offer);
    platform.cluster -= 1;
    platform.register(id, Applicant::Platform, &offer).unwrap();

    // The proof cannot be replayed after a later registration.
    let next = platform.offer(id, thief.cert_pem(), false, &[&thief]);
    platform.register(id, Applicant::Tenant, &next).unwrap();
    platform.assert_lacks_proof(id, Applicant::Tenant, &offer);
    // The proof is invalid for a new tenant with the same name.
    platform
        .change(TenantChange::Delete {
            name: "a".to_owned(),
            purged_at: 1,
        })
        .unwrap();
    platform.change(TenantChange::Purge { id, now: 1 }).unwrap();
    let again = platform.create("a", false).unwrap();
    platform.assert_lacks_proof(again, Applicant::Platform, &offer);
}

#[test]
fn the_platform_renews_only_what_has_expired_and_only_with_proof() {
    let (mut platform, renewed, thief) = (Platform::new(), new_ca(), new_ca());
    let short = renewed.with_same_key(SUBJECT, platform.now + HOUR).unwrap();
    let (id, root) = (platform.create_with("a", &short), root_of(&short, true));
    let offer = platform.offer(id, renewed.cert_pem(), false, &[&renewed]);
    // Before the CA expires, the platform cannot renew it.
    assert_eq!(
        platform.register(id, Applicant::Platform, &offer),
        Err(RegistrationError::NotExpired)
    );
    // After the expiry, the platform can neither bring another key nor add its own CA.
    platform.now += 2 * HOUR;
    assert_eq!(platform.tenant_of(&root), None);
    for (ca, accepts_platform_ca) in [(&thief, false), (&renewed, true)] {
        let more = platform.offer(id, ca.cert_pem(), accepts_platform_ca, &[ca]);
        assert_eq!(
            platform.register(id, Applicant::Platform, &more),
            Err(RegistrationError::NotARenewal)
        );
    }
    // The platform needs a proof for the renewal. The tenant needs none for a known CA.
    let unproven = platform.offer(id, renewed.cert_pem(), false, &[]);
    platform.assert_lacks_proof(id, Applicant::Platform, &unproven);
    platform.register(id, Applicant::Platform, &offer).unwrap();
    assert_eq!(platform.tenant_of(&root), Some(id));
    platform.register(id, Applicant::Tenant, &unproven).unwrap();
}

#[test]
fn older_tenants_cannot_displace_a_ca_by_taking_its_subject() {
    let mut platform = Platform::new();
    let older: Vec<_> = (0..9)
        .map(|n| {
            let ca = TestCa::new("another name").unwrap();
            (platform.create_with(&format!("t{n}"), &ca), ca)
        })
        .collect();
    let ca = new_ca();
    let victim = platform.create_with("victim", &ca);
    for (id, own) in older {
        let namesake = own.with_same_key(SUBJECT, platform.now + HOUR).unwrap();
        let offer = platform.offer(id, namesake.cert_pem(), false, &[&namesake]);
        platform.register(id, Applicant::Tenant, &offer).unwrap();
        assert_eq!(platform.tenant_of(&root_of(&namesake, true)), Some(id));
    }
    assert_eq!(platform.tenant_of(&root_of(&ca, false)), Some(victim));
}

#[test]
fn a_renewal_needs_the_ca_that_expired_last() {
    let (mut platform, retired, own) = (Platform::new(), new_ca(), new_ca());
    let first = retired.with_same_key(SUBJECT, platform.now + HOUR).unwrap();
    let last = own.with_same_key(SUBJECT, platform.now + 2 * HOUR).unwrap();
    let id = platform.create_with("a", &first);
    let both = platform.offer(
        id,
        &[first.cert_pem(), last.cert_pem()].concat(),
        false,
        &[&own],
    );
    platform.register(id, Applicant::Tenant, &both).unwrap();
    platform.now += 3 * HOUR;
    for (ca, expected) in [
        (&retired, Err(RegistrationError::NotARenewal)),
        (&own, Ok(id)),
    ] {
        let offer = platform.offer(id, ca.cert_pem(), false, &[ca]);
        assert_eq!(platform.register(id, Applicant::Platform, &offer), expected);
    }
}

#[test]
fn one_ca_must_be_valid_already() {
    let (mut platform, own) = (Platform::new(), new_ca());
    let id = platform.create_with("a", &own);
    let next =
        TestCa::valid_between(SUBJECT, platform.now + HOUR, platform.now + 2 * HOUR).unwrap();
    for (kept, expected) in [
        ("", Err(RegistrationError::NotYetValid)),
        (own.cert_pem(), Ok(id)),
    ] {
        let offer = platform.offer(id, &[kept, next.cert_pem()].concat(), false, &[&next]);
        assert_eq!(platform.register(id, Applicant::Tenant, &offer), expected);
    }
}

#[test]
fn the_issuer_of_another_tenants_ca_is_refused() {
    let (mut platform, company) = (Platform::new(), new_ca());
    let team = platform.create_with("team", &company.intermediate("team").unwrap());
    platform.create_with("namesake", &new_ca());
    let other = platform.create("other", false).unwrap();
    let offer = platform.offer(other, company.cert_pem(), false, &[&company]);
    let refused = platform.register(other, Applicant::Platform, &offer);
    assert!(matches!(refused, Err(RegistrationError::Overlap(_))));
    let offer = platform.offer(team, company.cert_pem(), false, &[&company]);
    platform.register(team, Applicant::Tenant, &offer).unwrap();
}
