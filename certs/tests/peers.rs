//! Which certificates authenticate a member, in both directions.

use std::{
    net::IpAddr,
    time::{Duration, SystemTime},
};

use crate::support::{
    RawCa, leaf_params,
    peers::{
        BOTH_USAGES, Fixture, claim, connection, member_params, raw_connection, refused_by_dialler,
        refused_by_listener, with_uri,
    },
    valid_between,
};
use holdfast_certs::{
    CertRejection, ConnectError, MemberClaim, MemberRefused, PeerPolicy, PeerTls, PeerTlsSettings,
    Warning, self_signed,
};
use rcgen::{ExtendedKeyUsagePurpose as Eku, IsCa, SanType};

#[tokio::test]
async fn members_see_each_other_by_name() {
    let fixture = Fixture::new();
    let (m1, m2) = (fixture.member("m1"), fixture.member("m2"));
    assert!(m1.listener().report().warnings.is_empty());
    let (dialled, accepted) = connection(&m1, &m2).await;
    let (dialled, accepted) = (dialled.unwrap().unwrap(), accepted.unwrap().unwrap());
    assert_eq!(dialled.named_member(None), Ok(Some("m2".to_owned())));
    assert_eq!(accepted.named_member(None), Ok(Some("m1".to_owned())));
    let now = SystemTime::now();
    assert_eq!(m1.still_valid(&dialled, now), Ok(()));
    assert_eq!(m2.still_valid(&accepted, now), Ok(()));
    assert!(matches!(
        m1.still_valid(&dialled, dialled.not_after + Duration::from_secs(1)),
        Err(CertRejection::Expired { .. })
    ));
}

#[tokio::test]
async fn in_strict_a_certificate_authenticates_only_the_member_it_names() {
    let fixture = Fixture::new();
    let (m1, m2) = (fixture.member("m1"), fixture.member("m2"));
    let (_, accepted) = connection(&m1, &m2).await;
    let peer = accepted.unwrap();
    let check = |claim: &MemberClaim<'_>| m2.check_member(peer.as_ref(), claim);
    assert_eq!(check(&claim("m1", Some("m1"))), Ok(()));
    assert_eq!(check(&claim("m1", None)), Ok(()));
    assert_eq!(check(&claim("m1", Some(""))), Ok(()));
    let another = |expected: &str| {
        Err(MemberRefused::NamesAnother {
            certificate: "m1".to_owned(),
            expected: expected.to_owned(),
        })
    };
    assert_eq!(check(&claim("m2", Some("m2"))), another("m2"));
    assert_eq!(check(&claim("m2", None)), another("m2"));
    assert_eq!(check(&claim("m1", Some("m2"))), another("m2"));
    assert_eq!(check(&claim("", None)), another(""));
    // An id without a known name cannot use the name of another member.
    let taken = MemberClaim {
        named_elsewhere: true,
        ..claim("m1", None)
    };
    assert_eq!(
        check(&taken),
        Err(MemberRefused::NameTaken("m1".to_owned()))
    );
    // Names need not be unique: the name known for this id decides.
    let twins = MemberClaim {
        known: Some("m1"),
        ..taken
    };
    assert_eq!(check(&twins), Ok(()));
    assert_eq!(
        m2.check_member(None, &claim("m1", None)),
        Err(MemberRefused::NoCertificate)
    );
}

#[tokio::test]
async fn in_etcds_profile_any_certificate_of_the_ca_serves() {
    let fixture = Fixture::new();
    let (m1, m2) = (fixture.lenient("m1"), fixture.lenient("m2"));
    let nameless = {
        let mut params = leaf_params("", &[]);
        params.distinguished_name = rcgen::DistinguishedName::new();
        PeerTls::load(fixture.etcd("nameless", &fixture.ca.sign(&params))).unwrap()
    };
    for dialler in [&m1, &nameless] {
        let (dialled, accepted) = connection(dialler, &m2).await;
        let peer = accepted.unwrap();
        assert_eq!(
            m2.check_member(peer.as_ref(), &claim("x", Some("y"))),
            Ok(())
        );
        assert_eq!(
            dialler.check_member(dialled.unwrap().as_ref(), &claim("z", None)),
            Ok(())
        );
        let (dialled, _) = connection(&m2, dialler).await;
        dialled.unwrap();
    }
    let none = m2.check_member(None, &claim("m1", None));
    assert_eq!(none, Err(MemberRefused::NoCertificate));
    // Profile `strict` refuses such a certificate.
    let refused = refused_by_listener(&nameless, &fixture.member("m3")).await;
    assert!(matches!(refused, CertRejection::WrongPurpose), "{refused}");
}

/// Both profiles, although clients and members have the same CA here.
#[tokio::test]
async fn client_certificates_are_refused_between_members() {
    let fixture = Fixture::new();
    let user = "spiffe://holdfast/tenant/a/user/m1";
    for (params, why) in [
        (leaf_params("m1", &[Eku::ClientAuth]), "clientAuth alone"),
        (
            with_uri(leaf_params("m1", &[Eku::ClientAuth]), user),
            "clientAuth alone",
        ),
        (
            with_uri(leaf_params("m1", &BOTH_USAGES), user),
            "names a user",
        ),
        (with_uri(member_params("m1"), user), "several URI names"),
    ] {
        let leaf = fixture.ca.sign(&params);
        // As a member with this certificate would dial.
        let intruder = PeerTls::load(fixture.etcd("m1", &leaf)).unwrap();
        for listener in [fixture.member("m2"), fixture.lenient("m2")] {
            let refused = refused_by_listener(&intruder, &listener).await.to_string();
            assert!(refused.contains(why), "{refused}");
        }
    }
    // What a server presents is judged the same way.
    let leaf = fixture
        .ca
        .sign(&with_uri(leaf_params("m1", &BOTH_USAGES), user));
    let pretender = PeerTls::load(fixture.etcd("m1", &leaf)).unwrap();
    for dialler in [fixture.member("m2"), fixture.lenient("m2")] {
        let refused = refused_by_dialler(&dialler, &pretender).await;
        assert_eq!(refused, CertRejection::ForClients("its URI names a user"));
    }
}

#[tokio::test]
async fn in_strict_a_certificate_has_to_name_a_member() {
    let fixture = Fixture::new();
    let m2 = fixture.member("m2");
    let mut nameless = leaf_params("", &BOTH_USAGES);
    nameless.distinguished_name = rcgen::DistinguishedName::new();
    for params in [
        nameless,
        with_uri(
            leaf_params("m1", &BOTH_USAGES),
            "spiffe://holdfast/ns/x/sa/etcd",
        ),
        with_uri(leaf_params("m1", &BOTH_USAGES), "https://m1.example/"),
        leaf_params("spiffe://holdfast/member/m1", &BOTH_USAGES),
    ] {
        let odd = PeerTls::load(fixture.etcd("m1", &fixture.ca.sign(&params))).unwrap();
        let refused = refused_by_listener(&odd, &m2).await;
        assert!(
            matches!(refused, CertRejection::NamesNoMember(_)),
            "{refused}"
        );
        let refused = refused_by_dialler(&m2, &odd).await;
        assert!(
            matches!(refused, CertRejection::NamesNoMember(_)),
            "{refused}"
        );
    }
    // Without a URI the common name is enough. A URI of another trust domain is refused.
    let plain =
        PeerTls::load(fixture.strict("m1", &fixture.ca.sign(&leaf_params("m1", &BOTH_USAGES))))
            .unwrap();
    let (_, accepted) = connection(&plain, &m2).await;
    assert_eq!(
        accepted.unwrap().unwrap().named_member(None),
        Ok(Some("m1".to_owned()))
    );
    let mut settings = fixture.strict("m3", &fixture.ca.sign(&member_params("m3")));
    settings.policy = PeerPolicy::Named {
        own_name: "m3".to_owned(),
        trust_domain: Some("example.org".to_owned()),
    };
    let elsewhere = PeerTls::load(settings).unwrap();
    assert!(matches!(
        elsewhere.listener().report().warnings[..],
        [Warning::NamesAnotherMember { .. }]
    ));
    let refused = refused_by_listener(&m2, &elsewhere).await.to_string();
    assert!(refused.contains("trust domain"), "{refused}");
}

#[tokio::test]
async fn invalid_certificates_are_refused_with_their_reason_in_both_directions() {
    let fixture = Fixture::new();
    let m2 = fixture.member("m2");
    let mut as_ca = member_params("m1");
    as_ca.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let other_ca = RawCa::new("another CA");
    let false_ca = RawCa::new("peer CA");
    let cases = [
        (other_ca.sign(&member_params("m1")), "unknown_issuer"),
        (false_ca.sign(&member_params("m1")), "bad_signature"),
        (
            fixture
                .ca
                .sign(&valid_between(member_params("m1"), -7200, -3600)),
            "expired",
        ),
        (
            fixture
                .ca
                .sign(&valid_between(member_params("m1"), 3600, 7200)),
            "not_yet_valid",
        ),
        (fixture.ca.sign(&as_ca), "ca_as_leaf"),
    ];
    for (leaf, label) in cases {
        let bad = PeerTls::load(fixture.strict("m1", &leaf)).unwrap();
        assert_eq!(refused_by_listener(&bad, &m2).await.label(), label);
        assert_eq!(refused_by_dialler(&m2, &bad).await.label(), label);
    }
    // For one direction only.
    let server_only = fixture.ca.sign(&with_uri(
        leaf_params("m1", &[Eku::ServerAuth]),
        "spiffe://holdfast/member/m1",
    ));
    let server_only = PeerTls::load(fixture.strict("m1", &server_only)).unwrap();
    assert!(matches!(
        server_only.listener().report().warnings[..],
        [Warning::WrongPurpose {
            missing: "clientAuth",
            ..
        }]
    ));
    assert_eq!(
        refused_by_listener(&server_only, &m2).await,
        CertRejection::WrongPurpose
    );
    let client_only = fixture.ca.sign(&with_uri(
        leaf_params("m1", &[Eku::ClientAuth]),
        "spiffe://holdfast/member/m1",
    ));
    let client_only = PeerTls::load(fixture.strict("m1", &client_only)).unwrap();
    assert_eq!(
        refused_by_dialler(&m2, &client_only).await,
        CertRejection::NotForServers
    );
    // For another host.
    let mut elsewhere = member_params("m1");
    elsewhere
        .subject_alt_names
        .retain(|name| matches!(name, SanType::URI(_)));
    elsewhere
        .subject_alt_names
        .push(SanType::IpAddress("10.0.0.1".parse().unwrap()));
    let elsewhere = PeerTls::load(fixture.strict("m1", &fixture.ca.sign(&elsewhere))).unwrap();
    let refused = refused_by_dialler(&m2, &elsewhere).await;
    assert_eq!(refused, CertRejection::WrongHost("127.0.0.1".to_owned()));
}

#[tokio::test]
async fn the_lists_of_allowed_names_hold_in_both_directions() {
    let fixture = Fixture::new();
    let m1 = fixture.lenient("m1");
    for (names, hosts, good) in [
        (vec!["m1", "m2"], vec![], true),
        (vec!["m2"], vec![], false),
        (vec![], vec!["other.example", "localhost"], true),
        (vec![], vec!["127.0.0.1"], true),
        (vec![], vec!["other.example"], false),
    ] {
        let mut settings = fixture.etcd("m2", &fixture.ca.sign(&member_params("m2")));
        let list = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        settings.policy = PeerPolicy::AnyOfCa {
            allowed_common_names: list(&names),
            allowed_hostnames: list(&hosts),
            skip_address_check: false,
        };
        let m2 = PeerTls::load(settings).unwrap();
        if good {
            connection(&m1, &m2).await.1.unwrap();
            connection(&m2, &m1).await.0.unwrap();
        } else {
            let refused = refused_by_listener(&m1, &m2).await;
            assert!(matches!(refused, CertRejection::NotAllowed(_)), "{refused}");
            let refused = refused_by_dialler(&m2, &m1).await;
            assert!(matches!(refused, CertRejection::NotAllowed(_)), "{refused}");
        }
    }
}

#[tokio::test]
async fn in_etcds_profile_a_certificate_must_match_the_source_address() {
    let fixture = Fixture::new();
    let address = |text: &str| text.parse::<IpAddr>().unwrap();
    let sans = |names: Vec<SanType>| {
        let mut params = leaf_params("m1", &BOTH_USAGES);
        params.subject_alt_names = names;
        // The listener of the other direction does not matter here.
        PeerTls::load(fixture.etcd("m1", &fixture.ca.sign(&params))).unwrap()
    };
    let dns = |name: &str| SanType::DnsName(name.try_into().unwrap());
    let ip = |text: &str| SanType::IpAddress(address(text));
    let look_up = |host: String| async {
        let found = tokio::net::lookup_host((host, 0)).await?;
        Ok(found.collect())
    };
    let m2 = fixture.lenient("m2");
    let members = ["localhost".to_owned(), "10.0.0.1".to_owned()];
    // Each case: the certificate's names, the source address, and whether they match.
    for (names, remote, good) in [
        (vec![], "10.0.0.1", true),
        (vec![ip("10.0.0.1")], "10.0.0.1", true),
        (vec![ip("10.0.0.1")], "::ffff:10.0.0.1", true),
        (vec![ip("10.0.0.1")], "10.0.0.2", false),
        (vec![ip("10.0.0.1"), dns("localhost")], "127.0.0.1", true),
        (vec![dns("localhost")], "127.0.0.1", true),
        (vec![dns("localhost")], "10.0.0.1", false),
        (vec![dns("*.example")], "127.0.0.1", false),
    ] {
        let peer = connection(&sans(names.clone()), &m2)
            .await
            .1
            .unwrap()
            .unwrap();
        let found = m2
            .check_address(&peer, address(remote), &members, look_up)
            .await;
        assert_eq!(found.is_ok(), good, "{names:?} {remote}: {found:?}");
        if let Err(refused) = found {
            assert_eq!(refused.label(), "address");
        }
    }
    // With `skip_address_check`, another address is accepted.
    let peer = connection(&sans(vec![ip("10.0.0.1")]), &m2)
        .await
        .1
        .unwrap()
        .unwrap();
    let mut settings = fixture.etcd("m3", &fixture.ca.sign(&member_params("m3")));
    settings.policy = PeerPolicy::AnyOfCa {
        allowed_common_names: Vec::new(),
        allowed_hostnames: Vec::new(),
        skip_address_check: true,
    };
    let skips = PeerTls::load(settings).unwrap();
    assert_eq!(
        skips
            .check_address(&peer, address("10.0.0.2"), &[], look_up)
            .await,
        Ok(())
    );
    // Profile `strict` identifies members by name, and ignores the address.
    let strict = fixture.member("m4");
    assert_eq!(
        strict
            .check_address(&peer, address("10.0.0.2"), &[], look_up)
            .await,
        Ok(())
    );
}

#[tokio::test]
async fn automatic_certificates_encrypt_without_authentication() {
    let fixture = Fixture::new();
    let auto = |name: &str| {
        let made = self_signed(&["127.0.0.1".to_owned()], 1, &fixture.path(name)).unwrap();
        PeerTls::load(PeerTlsSettings::unverified(made.cert_file, made.key_file)).unwrap()
    };
    let (a, b) = (auto("a"), auto("b"));
    let (dialled, accepted) = connection(&a, &b).await;
    assert_eq!((dialled, accepted), (Ok(None), Ok(None)));
    assert_eq!(a.check_member(None, &claim("any", Some("other"))), Ok(()));
    let report = a.listener().report();
    assert_eq!(report.outgoing_not_after, Some(report.not_after));
    assert_eq!(report.ca_not_after, None);
    // A member that verifies certificates refuses it.
    let m1 = fixture.member("m1");
    let (accepted, dialled) = raw_connection(&m1, &a).await;
    assert!(accepted.is_err());
    assert!(
        matches!(dialled, Err(ConnectError::Certificate { .. })),
        "{dialled:?}"
    );
}
