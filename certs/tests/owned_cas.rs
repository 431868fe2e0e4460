//! Client CAs that tenants (owners) register: which owner a certificate belongs to, whatever it
//! claims. "The files" are the listener's CA files, whose CAs belong to the platform.

use crate::support;
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use crate::support::{
    Leaf, Pki, RawCa, identity_of, leaf_params, openssl::openssl, raw_client, raw_handshake,
    refusal, thread_time, valid_between,
};
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use holdfast_certs::{
    CaCertificate, CaError, CertRejection, CertificateIdentity, CrlUnknown, OwnedCas, ServerTls,
    ServerTlsSettings,
};
use parking_lot::Mutex;
use rcgen::{ExtendedKeyUsagePurpose as Eku, KeyIdMethod, KeyPair, KeyUsagePurpose};
use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    sign::CertifiedKey,
    version::{TLS12, TLS13},
};

const NONE: [Vec<u8>; 0] = [];

/// A listener with CAs that have an owner.
struct Fixture {
    pki: Pki,
    owned: Arc<OwnedCas>,
    tls: ServerTls,
}

impl Fixture {
    fn new(cas: &[(u32, &RawCa)]) -> Self {
        Self::with(Pki::new(), cas, |_| {})
    }

    fn with(pki: Pki, cas: &[(u32, &RawCa)], change: impl FnOnce(&mut ServerTlsSettings)) -> Self {
        let owned = Arc::new(OwnedCas::default());
        for (owner, ca) in cas {
            assert_eq!(register(&owned, *owner, [ca.der()]), []);
        }
        let mut settings = pki.settings();
        change(&mut settings);
        let tls = ServerTls::load_with_owned_cas(settings, owned.clone()).unwrap();
        Self { pki, owned, tls }
    }

    async fn identity(&self, leaf: &Leaf) -> CertificateIdentity {
        identity_of(&self.tls, &self.pki.client_with(leaf)).await
    }

    async fn owner(&self, leaf: &Leaf) -> Option<u32> {
        self.identity(leaf).await.ca_owner
    }

    async fn refusal(&self, leaf: &Leaf) -> CertRejection {
        refusal(&self.tls, &self.pki.client_with(leaf)).await
    }

    /// The result of both checks of a live connection, which must agree.
    fn recheck(&self, peer: &CertificateIdentity) -> Result<(), CertRejection> {
        let now = SystemTime::now();
        let full = self.tls.still_valid(peer, now);
        assert_eq!(self.tls.still_owned(peer, now), full);
        full
    }
}

/// Owners with lower numbers have registered their CAs earlier.
fn in_sequence<D>(owner: u32, cas: impl IntoIterator<Item = D>) -> impl Iterator<Item = (u64, D)> {
    cas.into_iter().map(move |der| (u64::from(owner), der))
}

fn register(
    owned: &OwnedCas,
    owner: u32,
    cas: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Vec<CaError> {
    owned.set(owner, in_sequence(owner, cas))
}

/// The leaf with these certificates behind it.
fn chain(mut leaf: Leaf, behind: &[&str]) -> Leaf {
    for pem in behind {
        leaf.pem.push_str(pem);
    }
    leaf
}

/// A client certificate that names the key of its issuer, as most tools make it.
fn with_key_id(ca: &RawCa) -> Leaf {
    let mut params = leaf_params("alice", &[Eku::ClientAuth]);
    params.use_authority_key_identifier_extension = true;
    ca.sign(&params)
}

#[tokio::test]
async fn a_certificate_belongs_to_the_owner_of_its_ca() {
    let (one, two) = (RawCa::new("one CA"), RawCa::new("two CA"));
    let fixture = Fixture::new(&[(1, &one), (2, &two)]);
    let below = two.intermediate("below two", 7);
    for (leaf, owner) in [
        (fixture.pki.client_ca.client("alice"), None),
        (one.client("alice"), Some(1)),
        (with_key_id(&two), Some(2)),
        (chain(below.client("alice"), &[&below.pem]), Some(2)),
    ] {
        let peer = fixture.identity(&leaf).await;
        assert_eq!(peer.ca_owner, owner);
        assert_eq!(peer.common_name.as_deref(), Some("alice"));
        assert_eq!(fixture.recheck(&peer), Ok(()));
    }
    let ca = &CaCertificate::parse_all(one.pem.as_bytes(), SystemTime::now()).unwrap()[0];
    let peer = fixture.identity(&one.client("alice")).await;
    let hex = hex::encode(ca.key_sha256);
    assert_eq!(peer.ca_key_sha256, hex);
    let unknown = RawCa::new("another CA").client("alice");
    assert_eq!(
        fixture.refusal(&unknown).await,
        CertRejection::UnknownIssuer
    );
    let namesake = RawCa::new("one CA").client("alice");
    assert_eq!(
        fixture.refusal(&namesake).await,
        CertRejection::BadSignature
    );
}

#[tokio::test]
async fn live_connections_end_when_their_ca_is_removed_or_moved() {
    let (one, two) = (RawCa::new("one CA"), RawCa::new("two CA"));
    let fixture = Fixture::new(&[(1, &one), (2, &two)]);
    let of_files = fixture
        .identity(&fixture.pki.client_ca.client("alice"))
        .await;
    let of_two = fixture.identity(&two.client("alice")).await;
    let live = fixture.identity(&one.client("alice")).await;
    let generation = fixture.owned.generation();
    // A second CA, as before a rotation.
    let next = RawCa::new("one CA");
    assert_eq!(register(&fixture.owned, 1, [one.der(), next.der()]), []);
    assert_ne!(fixture.owned.generation(), generation);
    assert_eq!(fixture.recheck(&live), Ok(()));
    fixture.identity(&next.client("alice")).await;

    // The old CA is dropped, then all CAs of the owner, and then another owner registers it.
    assert_eq!(register(&fixture.owned, 1, [next.der()]), []);
    assert_eq!(fixture.recheck(&live), Err(CertRejection::BadSignature));
    fixture.owned.remove(1);
    assert_eq!(fixture.recheck(&live), Err(CertRejection::UnknownIssuer));
    assert_eq!(
        fixture.refusal(&one.client("alice")).await,
        CertRejection::UnknownIssuer
    );
    assert_eq!(register(&fixture.owned, 3, [one.der()]), []);
    assert_eq!(fixture.recheck(&live), Err(CertRejection::OwnerChanged));
    assert_eq!(fixture.owner(&one.client("alice")).await, Some(3));

    // The CA of the files gets an owner.
    assert_eq!(fixture.recheck(&of_files), Ok(()));
    assert_eq!(
        register(&fixture.owned, 4, [fixture.pki.client_ca.der()]),
        []
    );
    assert_eq!(fixture.recheck(&of_files), Err(CertRejection::OwnerChanged));
    assert_eq!(fixture.recheck(&of_two), Ok(()));
}

#[tokio::test]
async fn a_file_with_all_cas_gives_owners_no_more_rights() {
    let pki = Pki::new();
    let root = RawCa::new("root of one");
    let middle = root.intermediate("middle", 7);
    let below = middle.intermediate("below", 8);
    let all = [&pki.client_ca, &below, &root, &middle].map(|ca| ca.pem.as_str());
    pki.write("client-ca.crt", all.concat());
    let fixture = Fixture::with(pki, &[], |_| {});
    let leaf = |ca: &RawCa| ca.client("root");
    // While no tenant has registered the root, all CAs in the file belong to the platform.
    let live = fixture.identity(&leaf(&below)).await;
    assert_eq!(live.ca_owner, None);
    assert_eq!(fixture.tls.shared_cas(), []);

    assert_eq!(register(&fixture.owned, 1, [root.der()]), []);
    let shared = fixture.tls.shared_cas();
    let subjects = Vec::from_iter(shared.iter().map(|ca| &ca.subject));
    assert_eq!(subjects, ["CN=below", "CN=root of one", "CN=middle"]);
    assert!(shared.iter().all(|ca| ca.owner == Some(1)));
    assert_eq!(fixture.owner(&leaf(&root)).await, Some(1));
    let complete = chain(leaf(&below), &[&below.pem, &middle.pem]);
    assert_eq!(fixture.owner(&complete).await, Some(1));
    // Without the chain, the file's CAs would accept it as one of theirs.
    for ca in [&middle, &below] {
        assert_eq!(
            fixture.refusal(&leaf(ca)).await,
            CertRejection::UnknownIssuer
        );
    }
    assert_eq!(fixture.recheck(&live), Err(CertRejection::UnknownIssuer));
    assert_eq!(fixture.owner(&leaf(&fixture.pki.client_ca)).await, None);
    let next = RawCa::new("root of one");
    assert_eq!(register(&fixture.owned, 1, [root.der(), next.der()]), []);
    assert_eq!(fixture.owner(&leaf(&root)).await, Some(1));
}

#[tokio::test]
async fn a_barred_ca_does_not_count_as_a_file_ca_after_its_owner_has_given_it_up() {
    let pki = Pki::new();
    let [same, reissued, above] = ["same", "reissued", "above"].map(RawCa::new);
    let issued_by_owner = above.intermediate("issued by an owner", 7);
    let issued_by_file = pki.client_ca.intermediate("issued by a file CA", 8);
    let other_certificate = cross_signed(&reissued, &RawCa::new("unrelated"));
    let file = [
        pki.client_ca.pem.as_str(),
        &same.pem,
        &other_certificate,
        &issued_by_owner.pem,
    ];
    pki.write("client-ca.crt", file.concat());
    let owners = [
        (1, &same),
        (2, &reissued),
        (3, &above),
        (4, &issued_by_file),
    ];
    let fixture = Fixture::with(pki, &owners, |_| {});
    let shared = fixture.tls.shared_cas();
    let found = Vec::from_iter(shared.iter().filter_map(|ca| ca.owner));
    assert_eq!(found, [4, 1, 2, 3]);

    fixture.owned.bar(shared.iter().map(|ca| ca.key_sha256));
    for owner in found {
        fixture.owned.remove(owner);
    }
    for leaf in [
        same.client("root"),
        reissued.client("root"),
        issued_by_owner.client("root"),
        chain(issued_by_file.client("root"), &[&issued_by_file.pem]),
    ] {
        assert_eq!(fixture.refusal(&leaf).await, CertRejection::UnknownIssuer);
    }
    let of_platform = fixture.pki.client_ca.client("root");
    assert_eq!(fixture.owner(&of_platform).await, None);
    assert_eq!(fixture.tls.shared_cas().len(), 3);
}

/// The files, or another owner, may have a valid certificate of the same key.
#[tokio::test]
async fn an_expired_ca_of_an_owner_leads_to_no_other_rights() {
    let pki = Pki::new();
    let (one, attacker) = (RawCa::new("one CA"), RawCa::new("evil CA"));
    let below = pki.client_ca.intermediate("below", 7);
    pki.write("client-ca.crt", format!("{}{}", pki.client_ca.pem, one.pem));
    let fixture = Fixture::with(pki, &[(9, &attacker)], |_| {});
    for (owner, ca) in [(1, &one), (2, &below)] {
        let params = valid_between(ca.params.clone(), -7200, -3600);
        let expired = params.self_signed(&ca.key).unwrap();
        assert_eq!(register(&fixture.owned, owner, [expired.der()]), []);
        for behind in [&ca.pem, &cross_signed(ca, &attacker)] {
            let leaf = chain(ca.client("root"), &[behind]);
            assert!(matches!(
                fixture.refusal(&leaf).await,
                CertRejection::Expired { .. }
            ));
        }
    }
}

/// Makes a CA certificate for the key of `subject`, signed by `issuer`.
fn cross_signed(subject: &RawCa, issuer: &RawCa) -> String {
    let mut params = subject.params.clone();
    params.serial_number = Some(99.into());
    let cert = params.signed_by(&subject.key, &issuer.issuer());
    cert.unwrap().pem()
}

/// Owner 1 is an attacker. He has the key of his CA, and knows all certificates of the others.
#[tokio::test]
async fn a_ca_key_cannot_issue_certificates_for_another_owner() {
    let (attacker, victim) = (RawCa::new("evil CA"), RawCa::new("victim CA"));
    let fixture = Fixture::new(&[(1, &attacker), (2, &victim)]);
    let platform = &fixture.pki.client_ca;
    for target in [platform, &victim] {
        // An intermediate CA with the name and the key identifier of the target.
        let mut params = target.params.clone();
        params.serial_number = Some(5.into());
        let key_id = target.params.key_identifier(&target.key);
        params.key_identifier_method = KeyIdMethod::PreSpecified(key_id);
        let key = KeyPair::generate().unwrap();
        let pem = params.signed_by(&key, &attacker.issuer()).unwrap().pem();
        let namesake = RawCa { key, params, pem };
        // A CA with the target's name, but with the attacker's registered key.
        let as_target = RawCa::with_key(
            namesake.params.clone(),
            KeyPair::from_pem(&attacker.key.serialize_pem()).unwrap(),
        );
        let sub = as_target.intermediate("sub", 6);
        let cross = cross_signed(target, &attacker);
        // Certificates below the intermediate stay with the attacker, whatever chain they have.
        for forged in [namesake.client("root"), with_key_id(&namesake)] {
            for behind in [
                vec![&namesake.pem],
                vec![&namesake.pem, &target.pem],
                vec![&target.pem, &namesake.pem],
                vec![&target.pem, &cross, &namesake.pem, &attacker.pem],
            ] {
                let behind: Vec<_> = behind.into_iter().map(String::as_str).collect();
                let leaf = Leaf {
                    key: KeyPair::from_pem(&forged.key.serialize_pem()).unwrap(),
                    pem: forged.pem.clone(),
                    der: forged.der.clone(),
                    serial: forged.serial.clone(),
                };
                assert_eq!(fixture.owner(&chain(leaf, &behind)).await, Some(1));
            }
        }
        // Certificates that falsely name the target as their issuer are refused.
        for leaf in [as_target.client("root"), with_key_id(&as_target)] {
            let leaf = chain(leaf, &[&target.pem, &cross]);
            assert_eq!(fixture.refusal(&leaf).await, CertRejection::BadSignature);
        }
        let leaf = chain(sub.client("root"), &[&sub.pem, &target.pem, &cross]);
        assert_eq!(fixture.refusal(&leaf).await, CertRejection::BadSignature);
    }
    // He can vouch for the key of another owner, but does not get its certificates.
    let cross = cross_signed(&victim, &attacker);
    let leaf = chain(victim.client("alice"), &[&cross, &attacker.pem]);
    assert_eq!(fixture.refusal(&leaf).await.label(), "several_owners");
    assert_eq!(fixture.owner(&victim.client("alice")).await, Some(2));
}

#[tokio::test]
async fn a_certificate_that_fits_two_owners_goes_to_neither() {
    let root = RawCa::new("root");
    let fixture = Fixture::new(&[(5, &root)]);
    for (above, owner) in [(&root, Some(5)), (&fixture.pki.client_ca, None)] {
        let below = above.intermediate("below", 7);
        let parsed = CaCertificate::parse_all(below.pem.as_bytes(), SystemTime::now()).unwrap();
        assert!(fixture.tls.overlaps(&parsed[0], Some(6)));
        assert_eq!(fixture.tls.overlaps(&parsed[0], Some(5)), owner.is_none());
        let leaf = chain(with_key_id(&below), &[&below.pem]);
        let live = fixture.identity(&leaf).await;
        assert_eq!(live.ca_owner, owner);
        assert_eq!(register(&fixture.owned, 6, [below.der()]), []);
        assert_eq!(fixture.refusal(&leaf).await.label(), "several_owners");
        assert!(fixture.recheck(&live).is_err());
        assert_eq!(fixture.owner(&above.client("alice")).await, owner);
    }
    // The order of registration does not matter. Without its chain, a client fits only one owner.
    let below = root.intermediate("earlier", 8);
    assert_eq!(register(&fixture.owned, 4, [below.der()]), []);
    let leaf = chain(with_key_id(&below), &[&below.pem]);
    assert_eq!(fixture.refusal(&leaf).await.label(), "several_owners");
    assert_eq!(fixture.owner(&with_key_id(&below)).await, Some(4));
}

#[tokio::test]
async fn an_intermediate_with_a_made_up_issuer_captures_no_client() {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512).unwrap();
    let root = RawCa::with_key(support::ca_params("root"), key);
    let middle = root.intermediate("middle", 7);
    let mut issuing = middle.intermediate("issuing", 8);
    // The thief has the key of `issuing`, a CA below the root of owner 5, and registers it with a
    // certificate from an invented issuer. The client's real chain still shows owner 5.
    let made_up = issuing
        .params
        .signed_by(&issuing.key, &RawCa::new("middle").issuer())
        .unwrap();
    issuing.params = valid_between(issuing.params.clone(), -7200, -3600);
    let expired = cross_signed(&issuing, &middle);
    for thief in [4, 6] {
        for copy in [&issuing.pem, &expired] {
            let fixture = Fixture::new(&[(5, &root)]);
            assert_eq!(register(&fixture.owned, thief, [made_up.der()]), []);
            let leaf = chain(with_key_id(&issuing), &[copy, &middle.pem]);
            assert_eq!(fixture.refusal(&leaf).await.label(), "several_owners");
            // Without another owner above it, this is a CA that was issued again.
            fixture.owned.remove(5);
            assert_eq!(fixture.owner(&leaf).await, Some(thief));
        }
    }
}

#[tokio::test]
async fn cas_with_equal_names_and_key_identifiers_are_told_apart() {
    // Many clusters have a CA with the default name of a tool.
    let cas: Vec<_> = (0..20).map(|_| RawCa::new("etcd-ca")).collect();
    let owners: Vec<_> = (1..).zip(&cas).collect();
    let fixture = Fixture::new(&owners);
    for (owner, ca) in &owners {
        assert_eq!(fixture.owner(&with_key_id(ca)).await, Some(*owner));
        // Without the key identifier, only the first ones are tried.
        let leaf = ca.client("alice");
        if *owner <= 8 {
            assert_eq!(fixture.owner(&leaf).await, Some(*owner));
        } else {
            assert_eq!(fixture.refusal(&leaf).await, CertRejection::AmbiguousIssuer);
        }
        assert_eq!(fixture.owner(&chain(leaf, &[&ca.pem])).await, Some(*owner));
    }
    // An earlier owner whose CA claims the key identifier of owner 20 does not displace that CA.
    let copied = |ca: &RawCa| {
        let mut params = ca.params.clone();
        params.key_identifier_method =
            KeyIdMethod::PreSpecified(cas[19].params.key_identifier(&cas[19].key));
        RawCa::from_params(params)
    };
    let copy = copied(&cas[19]);
    assert_eq!(register(&fixture.owned, 5, [copy.der()]), []);
    assert_eq!(fixture.owner(&with_key_id(&cas[19])).await, Some(20));
    // Its certificates point to the other key, so they need their CA behind them.
    assert_eq!(
        fixture
            .owner(&chain(with_key_id(&copy), &[&copy.pem]))
            .await,
        Some(5)
    );
    // The identifier that OpenSSL, Vault and older releases of Go compute.
    let mut last = RawCa::new("etcd-ca");
    let sha1 = digest(&SHA1_FOR_LEGACY_USE_ONLY, last.key.public_key_raw());
    last.params.key_identifier_method = KeyIdMethod::PreSpecified(sha1.as_ref().to_vec());
    assert_eq!(register(&fixture.owned, 21, [last.der()]), []);
    assert_eq!(fixture.owner(&with_key_id(&last)).await, Some(21));
}

#[tokio::test]
async fn a_key_has_one_owner() {
    let (one, other) = (RawCa::new("one CA"), RawCa::new("other CA"));
    let fixture = Fixture::new(&[(1, &one)]);
    // The same key under another name.
    let renamed = RawCa::with_key(
        support::ca_params("renamed"),
        KeyPair::from_pem(&one.key.serialize_pem()).unwrap(),
    );
    let refused = register(&fixture.owned, 2, [renamed.der(), other.der()]);
    let has_owner = |owner| CaError::HasOwner {
        subject: "CN=renamed".to_owned(),
        owner,
    };
    assert_eq!(refused, [has_owner(1)]);
    assert_eq!(fixture.owner(&one.client("alice")).await, Some(1));
    assert_eq!(fixture.owner(&other.client("alice")).await, Some(2));
    // An owner may replace a certificate by one with the same key.
    assert_eq!(register(&fixture.owned, 1, [renamed.der()]), []);
    assert_eq!(fixture.owner(&renamed.client("alice")).await, Some(1));

    // If all CAs are replaced at once, the first owner of a key gets it.
    let all = [(7, vec![one.der()]), (8, vec![renamed.der()]), (9, vec![])];
    let all = all.map(|(owner, cas)| (owner, in_sequence(owner, cas)));
    let refused = fixture.owned.replace_all(all);
    assert_eq!(refused, [(8, has_owner(7))]);
    assert_eq!(fixture.owner(&one.client("alice")).await, Some(7));
    assert_eq!(
        fixture.refusal(&other.client("alice")).await,
        CertRejection::UnknownIssuer
    );
}

#[tokio::test]
async fn certificates_of_owners_pass_the_same_checks() {
    let ca = RawCa::new("one CA");
    let short = RawCa::from_params(valid_between(support::ca_params("short CA"), -60, 3600));
    let expired = RawCa::from_params(valid_between(
        support::ca_params("expired CA"),
        -7200,
        -3600,
    ));
    let fixture = Fixture::with(Pki::new(), &[(1, &ca), (2, &short)], |settings| {
        settings.allowed_common_names = vec!["alice".to_owned()];
    });
    let der = expired.params.self_signed(&expired.key).unwrap();
    assert_eq!(register(&fixture.owned, 3, [der.der()]), []);
    let leaf = |ca: &RawCa, name, usage| ca.sign(&leaf_params(name, &[usage]));

    let peer = fixture.identity(&short.client("alice")).await;
    assert!(peer.not_after <= support::in_future(support::HOUR));
    assert!(matches!(
        fixture.refusal(&expired.client("alice")).await,
        CertRejection::Expired { .. }
    ));
    assert!(matches!(
        fixture.refusal(&ca.client("bob")).await,
        CertRejection::NotAllowed(_)
    ));
    let for_servers = leaf(&ca, "alice", Eku::ServerAuth);
    assert_eq!(
        fixture.refusal(&for_servers).await,
        CertRejection::WrongPurpose
    );
    let mut user = ca.intermediate("user", 7);
    user.params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    user.pem = cross_signed(&user, &ca);
    let leaf = chain(user.client("alice"), &[&user.pem]);
    assert_eq!(
        fixture.refusal(&leaf).await,
        CertRejection::IssuerMayNotSign("CN=user".to_owned())
    );
    let padding = ca.intermediate("padding", 8).pem;
    let long = chain(ca.client("alice"), &[padding.as_str(); 8]);
    assert!(matches!(
        fixture.refusal(&long).await,
        CertRejection::Path(_)
    ));
}

#[tokio::test]
async fn revocation_lists_are_optional_for_owners() {
    let (listed, other) = (RawCa::new("etcd-ca"), RawCa::new("etcd-ca"));
    let bad = listed.client("mallory");
    let pki = Pki::new();
    let lists = [pki.client_ca.crl(&[]), listed.crl(&[&bad.serial])];
    pki.write("crl", lists.map(|list| list.pem().unwrap()).concat());
    let fixture = Fixture::with(pki, &[(1, &listed), (2, &other)], |settings| {
        settings.crl_file = Some(settings.cert_file.with_file_name("crl"));
        settings.crl_unknown = CrlUnknown::Refuse;
    });
    let below = other.intermediate("below", 7);
    // The first check asks a list of the same name for a key that did not sign it.
    for leaf in [
        other.client("alice"),
        listed.client("alice"),
        other.client("alice"),
        chain(below.client("alice"), &[&below.pem]),
        fixture.pki.client_ca.client("alice"),
    ] {
        fixture.identity(&leaf).await;
    }
    assert_eq!(fixture.refusal(&bad).await, CertRejection::Revoked);
}

/// Presents a certificate, and notes the names of CAs that the server sends.
#[derive(Debug)]
struct Hints {
    key: Arc<CertifiedKey>,
    names: Mutex<Vec<usize>>,
}

impl ResolvesClientCert for Hints {
    fn resolve(&self, names: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.names.lock().push(names.len());
        Some(self.key.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// A Go client sends no certificate if the server names CAs and its own is not among them.
#[tokio::test]
async fn the_server_sends_no_ca_names_while_any_ca_has_an_owner() {
    let ca = RawCa::new("one CA");
    for version in [&TLS12, &TLS13] {
        let fixture = Fixture::with(Pki::new(), &[], |settings| {
            settings.min_version = holdfast_certs::TlsVersion::Tls12;
        });
        let leaf = fixture.pki.client_ca.client("alice");
        let mut config = raw_client(&fixture.pki, &leaf, &[version]);
        let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(
            &leaf.key.serialize_der().try_into().unwrap(),
        );
        let hints = Arc::new(Hints {
            key: Arc::new(CertifiedKey::new(vec![leaf.der.clone()], key.unwrap())),
            names: Mutex::default(),
        });
        config.client_auth_cert_resolver = hints.clone();
        let config = Arc::new(config);
        for cas in [NONE.to_vec(), vec![ca.der()], NONE.to_vec()] {
            assert_eq!(register(&fixture.owned, 1, cas), []);
            raw_handshake(&fixture.tls, config.clone()).await.1.unwrap();
        }
        assert_eq!(*hints.names.lock(), [1, 0, 1]);
    }
}

#[test]
fn unusable_cas_are_refused_with_the_reason() {
    let now = SystemTime::now();
    let reason = |input: &[u8]| match CaCertificate::parse_all(input, now) {
        Ok(found) => panic!("{found:?}"),
        Err(error) => error.to_string(),
    };
    let good = RawCa::new("good CA");
    let several = CaCertificate::parse_all(good.pem.repeat(4).as_bytes(), now).unwrap();
    assert_eq!(several.len(), 4);
    assert_eq!(several[0].subject, "CN=good CA");
    assert!(several[0].not_after > now);
    let in_der = CaCertificate::parse_all(&several[0].der, now).unwrap();
    assert_eq!(in_der, several[..1]);
    let next = valid_between(support::ca_params("next"), 3600, 7200);
    CaCertificate::parse_all(RawCa::from_params(next).pem.as_bytes(), now).unwrap();

    let expired = valid_between(support::ca_params("old"), -7200, -3600);
    let mut signs_nothing = support::ca_params("no signatures");
    signs_nothing.key_usages = vec![KeyUsagePurpose::CrlSign];
    let cases: [(&str, Vec<u8>); 10] = [
        ("no certificate found", Vec::new()),
        (
            "no certificate found",
            good.key.serialize_pem().into_bytes(),
        ),
        ("cut off", good.pem.as_bytes()[..200].to_vec()),
        ("more than 4", good.pem.repeat(5).into_bytes()),
        ("larger than 65536 bytes", vec![b' '; (64 << 10) + 1]),
        ("larger than 8192 bytes", vec![0x30; (8 << 10) + 1]),
        ("unreadable", several[0].der[..200].to_vec()),
        (
            "\"CN=old\" expired on",
            RawCa::from_params(expired).pem.into(),
        ),
        ("not a CA", good.client("alice").pem.into()),
        ("not a CA", RawCa::from_params(signs_nothing).pem.into()),
    ];
    for (expected, input) in cases {
        let found = reason(&input);
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn cas_with_weak_or_unusual_keys_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    for args in [
        "req -x509 -newkey rsa:1024 -nodes -keyout k -out weak.crt -subj /CN=weak",
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:secp256k1 -nodes -keyout k -out curve.crt -subj /CN=curve",
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout point.key -out k -subj /CN=a",
        "ec -in point.key -conv_form compressed -out point.key",
        "req -x509 -key point.key -out point.crt -subj /CN=point",
    ] {
        openssl(dir.path(), args);
    }
    let file = |name| std::fs::read(dir.path().join(name)).unwrap();
    for name in ["weak.crt", "curve.crt", "point.crt"] {
        let error = CaCertificate::parse_all(&file(name), SystemTime::now()).unwrap_err();
        assert!(error.to_string().contains("not supported"), "{error}");
    }
}

/// Copies of a CA certificate, each with its own key. Nobody has these keys, and the signatures are
/// wrong, but nobody checks that either.
fn copies(ca: &RawCa, number: usize) -> Vec<Vec<u8>> {
    let der = ca.der();
    let key = ca.key.public_key_raw();
    let key_id = ca.params.key_identifier(&ca.key);
    let position = |part: &[u8]| der.windows(part.len()).position(|at| at == part).unwrap();
    let offsets = [position(key) + 1, position(&key_id)];
    let copy = |number: usize| {
        let mut copy = der.clone();
        for offset in offsets {
            copy[offset..offset + 8].copy_from_slice(&(number as u64).to_be_bytes());
        }
        copy
    };
    (0..number).map(copy).collect()
}

fn cpu_time(work: impl FnOnce()) -> Duration {
    let started_at = thread_time();
    work();
    thread_time() - started_at
}

#[tokio::test]
async fn many_cas_do_not_slow_down_a_verification() {
    let ca = RawCa::new("etcd-ca");
    let [one, many] = [(); 2].map(|()| Fixture::new(&[(1_000_000, &ca)]));
    let leaf = with_key_id(&ca);
    let peers = [one.identity(&leaf).await, many.identity(&leaf).await];
    // All have the same name, which is the worst case.
    let copies = copies(&ca, 40_000);
    let own = [ca.der()];
    let load = |count: usize| {
        let owners = (1..).zip(copies[..count].chunks(4));
        let all = owners.chain([(1_000_000, &own[..])]);
        let all = all.map(|(owner, cas)| (owner, in_sequence(owner, cas)));
        cpu_time(|| assert_eq!(many.owned.replace_all(all), []))
    };
    // A linear cost grows by a factor of 100, a quadratic one by 10,000.
    let (load_few, load_all) = (load(400), load(40_000));
    assert!(load_all < 1_000 * load_few, "{load_all:?}, {load_few:?}");

    let verify = |fixture: &Fixture, peer: &CertificateIdentity| {
        cpu_time(|| assert_eq!(fixture.tls.still_valid(peer, SystemTime::now()), Ok(())))
    };
    let (mut with_one, mut with_many) = (Duration::MAX, Duration::MAX);
    for _ in 0..100 {
        with_one = with_one.min(verify(&one, &peers[0]));
        with_many = with_many.min(verify(&many, &peers[1]));
    }
    assert!(with_many < 3 * with_one, "{with_many:?}, {with_one:?}");

    // A removal does not rebuild the index.
    let removals = cpu_time(|| (1..=100).for_each(|owner| many.owned.remove(owner)));
    assert!(removals < load_all, "{removals:?}, {load_all:?}");
}
