//! The TLS files of members: reload, separate pairs, settings, and a development cluster.

use std::{
    fs,
    sync::Arc,
    time::{Duration, SystemTime},
};

use crate::support::{
    DEADLINE, Leaf, RawCa, ca_params, leaf_params,
    peers::{
        Fixture, Side, claim, connection, member_params, refused_by_dialler, refused_by_listener,
        with_uri,
    },
    valid_between,
};
use holdfast_certs::{
    CertRejection, ConnectError, DevCertificates, DevPeerCertificates, PeerConnector, PeerPolicy,
    PeerTls, PeerTlsSettings, ReloadOutcome, Target, TlsError, accept,
};
use rcgen::ExtendedKeyUsagePurpose as Eku;
use tokio::net::TcpListener;
use tower_service::Service;

#[tokio::test]
async fn revocation_acts_in_both_directions_and_on_live_connections() {
    let fixture = Fixture::new();
    let leaf = fixture.ca.sign(&member_params("m1"));
    let m1 = PeerTls::load(fixture.strict("m1", &leaf)).unwrap();
    fixture.write("crl", fixture.ca.crl(&[]).pem().unwrap());
    let mut settings = fixture.strict("m2", &fixture.ca.sign(&member_params("m2")));
    settings.crl_file = Some(fixture.path("crl"));
    let m2 = PeerTls::load(settings).unwrap();
    let accepted = connection(&m1, &m2).await.1.unwrap().unwrap();
    let dialled = connection(&m2, &m1).await.0.unwrap().unwrap();
    fixture.write("crl", fixture.ca.crl(&[&leaf.serial]).pem().unwrap());
    let now = SystemTime::now();
    assert_eq!(m2.still_valid(&accepted, now), Ok(()));
    let polled = m2.listener().reload_if_changed();
    assert!(matches!(polled, ReloadOutcome::Reloaded(_)), "{polled:?}");
    for live in [&accepted, &dialled] {
        assert_eq!(m2.still_valid(live, now), Err(CertRejection::Revoked));
    }
    assert_eq!(refused_by_listener(&m1, &m2).await, CertRejection::Revoked);
    assert_eq!(refused_by_dialler(&m2, &m1).await, CertRejection::Revoked);
}

/// A deferred reload still applies its revocations, whatever the reason for the deferral.
#[tokio::test]
async fn revocations_apply_even_if_the_reload_is_deferred() {
    let fixture = Fixture::new();
    fixture.write("crl", fixture.ca.crl(&[]).pem().unwrap());
    let own = fixture.ca.sign(&member_params("m1"));
    let mut settings = fixture.strict("m1", &own);
    settings.crl_file = Some(fixture.path("crl"));
    let m1 = PeerTls::load(settings).unwrap();
    let (second, third) = (fixture.ca.sign(&member_params("m2")), fixture.member("m3"));
    let m2 = PeerTls::load(fixture.strict("m2", &second)).unwrap();
    let live = Arc::new(connection(&m2, &m1).await.1.unwrap().unwrap());
    m1.register_connected_member("m2", &live);
    // Removing the CA that is still needed defers the reload. The list revokes m2 all the same.
    fixture.write("peer-ca.crt", &RawCa::new("next CA").pem);
    fixture.write("crl", fixture.ca.crl(&[&second.serial]).pem().unwrap());
    let polled = m1.listener().reload_if_changed();
    assert!(
        matches!(
            polled,
            ReloadOutcome::Failed(TlsError::WouldRejectMember { .. })
        ),
        "{polled:?}"
    );
    let now = SystemTime::now();
    assert_eq!(m1.still_valid(&live, now), Err(CertRejection::Revoked));
    assert_eq!(refused_by_listener(&m2, &m1).await, CertRejection::Revoked);
    connection(&third, &m1).await.1.unwrap().unwrap();
    // A list that revokes this member's own certificate does not defer a reload.
    fixture.write("peer-ca.crt", &fixture.ca.pem);
    let revoked = [&second.serial, &own.serial];
    fixture.write("crl", fixture.ca.crl(&revoked).pem().unwrap());
    let polled = m1.listener().reload_if_changed();
    assert!(matches!(polled, ReloadOutcome::Reloaded(_)), "{polled:?}");
}

#[tokio::test]
async fn a_reload_covers_both_directions_and_a_bad_file_changes_neither() {
    let fixture = Fixture::new();
    let next_ca = RawCa::new("next CA");
    fixture.write("peer-ca.crt", fixture.ca.pem.clone() + &next_ca.pem);
    let m2 = fixture.member("m2");
    let [serving, calling] = ["serving", "calling"].map(|name| {
        let leaf = fixture.ca.sign(&member_params("m1"));
        fixture.write_pair(name, &leaf);
        leaf
    });
    let mut settings = fixture.strict("m1", &serving);
    settings.client_cert_file = Some(fixture.path("calling.crt"));
    settings.client_key_file = Some(fixture.path("calling.key"));
    let m1 = PeerTls::load(settings).unwrap();
    // The serial numbers that m2 sees when m1 connects to it, and when it connects to m1.
    let seen = async |m1: &PeerTls| {
        let accepted = connection(m1, &m2).await.1.unwrap().unwrap();
        let dialled = connection(&m2, m1).await.0.unwrap().unwrap();
        [accepted, dialled].map(|peer| peer.serial_hex)
    };
    let hex = |leaf: &Leaf| {
        let digits = hex::encode(leaf.serial.to_bytes());
        digits.trim_start_matches('0').to_owned()
    };
    assert_eq!(seen(&m1).await, [hex(&calling), hex(&serving)]);
    // The pair for outgoing connections is watched, too.
    let next = fixture.ca.sign(&member_params("m1"));
    fixture.write("calling.key", next.key.serialize_pem());
    let polled = m1.listener().reload_if_changed();
    assert!(
        matches!(polled, ReloadOutcome::Failed(TlsError::KeyMismatch { .. })),
        "{polled:?}"
    );
    assert_eq!(seen(&m1).await, [hex(&calling), hex(&serving)]);
    fixture.write("calling.crt", &next.pem);
    let polled = m1.listener().reload_if_changed();
    assert!(matches!(polled, ReloadOutcome::Reloaded(_)), "{polled:?}");
    assert_eq!(seen(&m1).await, [hex(&next), hex(&serving)]);
    // The CA file is watched, too. A new CA is loaded only after m1 has certificates from it, and
    // then applies in both directions.
    fixture.write("peer-ca.crt", &next_ca.pem);
    let polled = m1.listener().reload_if_changed();
    assert!(
        matches!(
            polled,
            ReloadOutcome::Failed(TlsError::WouldRejectMember { .. })
        ),
        "{polled:?}"
    );
    for name in ["m1", "calling"] {
        fixture.write_pair(name, &next_ca.sign(&member_params("m1")));
    }
    let polled = m1.listener().reload_if_changed();
    assert!(matches!(polled, ReloadOutcome::Reloaded(_)), "{polled:?}");
    assert_eq!(
        refused_by_listener(&m2, &m1).await,
        CertRejection::UnknownIssuer
    );
    assert_eq!(
        refused_by_dialler(&m1, &m2).await,
        CertRejection::UnknownIssuer
    );
}

#[test]
fn the_outgoing_pair_is_watched_when_all_files_are_long_settled() {
    let fixture = Fixture::new();
    let leaf = fixture.ca.sign(&member_params("m1"));
    fixture.write_pair("calling", &leaf);
    let mut settings = fixture.strict("m1", &leaf);
    settings.client_cert_file = Some(fixture.path("calling.crt"));
    settings.client_key_file = Some(fixture.path("calling.key"));
    let long_ago = SystemTime::now() - Duration::from_secs(3600);
    for entry in fs::read_dir(fixture.dir.path()).unwrap() {
        let file = fs::File::open(entry.unwrap().path()).unwrap();
        file.set_modified(long_ago).unwrap();
    }
    let m1 = PeerTls::load(settings).unwrap();
    assert!(matches!(
        m1.listener().reload_if_changed(),
        ReloadOutcome::Unchanged
    ));
    fixture.write_pair("calling", &fixture.ca.sign(&member_params("m1")));
    let polled = m1.listener().reload_if_changed();
    assert!(matches!(polled, ReloadOutcome::Reloaded(_)), "{polled:?}");
}

#[test]
fn the_report_says_when_each_certificate_ends() {
    const HOUR: i64 = 3600;
    let fixture = Fixture::new();
    let ends = |until: i64| valid_between(member_params("m1"), -HOUR, until * HOUR);
    let ca = |until: i64| {
        RawCa::from_params(valid_between(ca_params("another CA"), -HOUR, until * HOUR)).pem
    };
    // In whole hours from now; certificates count in seconds.
    let now = SystemTime::now();
    let hours = |at: SystemTime| (at.duration_since(now).unwrap().as_secs() + 60) / 3600;
    fixture.write_pair("calling", &fixture.ca.sign(&ends(3)));
    let mut settings = fixture.strict("m1", &fixture.ca.sign(&ends(7)));
    let one = PeerTls::load(settings.clone()).unwrap();
    let report = one.listener().report();
    let outgoing = report.outgoing_not_after.map(hours);
    assert_eq!((hours(report.not_after), outgoing), (7, Some(7)));
    settings.client_cert_file = Some(fixture.path("calling.crt"));
    settings.client_key_file = Some(fixture.path("calling.key"));
    let two = PeerTls::load(settings).unwrap();
    fixture.write(
        "peer-ca.crt",
        [ca(20), fixture.ca.pem.clone(), ca(10), ca(30)].concat(),
    );
    let ReloadOutcome::Reloaded(report) = two.listener().reload_if_changed() else {
        panic!("no reload");
    };
    let [outgoing, ca] = [report.outgoing_not_after, report.ca_not_after].map(|at| at.map(hours));
    assert_eq!(
        (hours(report.not_after), outgoing, ca),
        (7, Some(3), Some(10))
    );
}

#[tokio::test]
async fn a_separate_client_certificate_may_be_for_clients_only() {
    let fixture = Fixture::new();
    let uri = "spiffe://holdfast/member/m1";
    let calling = fixture
        .ca
        .sign(&with_uri(leaf_params("m1", &[Eku::ClientAuth]), uri));
    let serving = fixture
        .ca
        .sign(&with_uri(leaf_params("m1", &[Eku::ServerAuth]), uri));
    fixture.write_pair("calling", &calling);
    let mut settings = fixture.strict("m1", &serving);
    settings.client_cert_file = Some(fixture.path("calling.crt"));
    assert!(matches!(
        PeerTls::load(settings.clone()),
        Err(TlsError::Settings(_))
    ));
    settings.client_key_file = Some(fixture.path("calling.key"));
    let m1 = PeerTls::load(settings.clone()).unwrap();
    let PeerTlsSettings { policy, .. } = &mut settings;
    *policy = PeerPolicy::Named {
        own_name: "m1".to_owned(),
        trust_domain: Some("holdfast".to_owned()),
    };
    let also = PeerTls::load(settings).unwrap();
    let (dialled, accepted) = connection(&m1, &also).await;
    // Each is checked again for the use for which it was presented.
    for live in [dialled.unwrap().unwrap(), accepted.unwrap().unwrap()] {
        assert_eq!(m1.still_valid(&live, SystemTime::now()), Ok(()));
    }
}

#[test]
fn settings_of_which_a_part_would_have_no_effect_are_refused() {
    let fixture = Fixture::new();
    let good = fixture.strict("m1", &fixture.ca.sign(&member_params("m1")));
    PeerTls::load(good.clone()).unwrap();
    let change: [fn(&mut PeerTlsSettings); 4] = [
        |s| s.ca_files.clear(),
        |s| s.policy = PeerPolicy::Unverified,
        |s| s.client_key_file = Some(s.key_file.clone()),
        |s| {
            s.policy = PeerPolicy::Named {
                own_name: String::new(),
                trust_domain: None,
            };
        },
    ];
    for change in change {
        let mut settings = good.clone();
        change(&mut settings);
        let refused = PeerTls::load(settings);
        assert!(matches!(refused, Err(TlsError::Settings(_))), "{refused:?}");
    }
    let debug = format!("{:?}", PeerTls::load(good).unwrap());
    assert!(!debug.contains("BEGIN"), "{debug}");
}

#[tokio::test]
async fn the_connector_keeps_the_identity_of_its_last_connection() {
    let fixture = Fixture::new();
    fixture.write("crl", fixture.ca.crl(&[]).pem().unwrap());
    let mut settings = fixture.strict("m1", &fixture.ca.sign(&member_params("m1")));
    settings.crl_file = Some(fixture.path("crl"));
    let m1 = Arc::new(PeerTls::load(settings).unwrap());
    let leaf = fixture.ca.sign(&member_params("m2"));
    let m2 = PeerTls::load(fixture.strict("m2", &leaf)).unwrap();
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target =
        Target::parse(&format!("https://{}", socket.local_addr().unwrap()), false).unwrap();
    let connector = PeerConnector::new(Some(m1.clone()), target.clone());
    assert_eq!(connector.identity(), None);
    assert_eq!(connector.still_valid(SystemTime::now()), Ok(()));
    let serve = async {
        accept(m2.listener(), socket.accept().await.unwrap().0)
            .await
            .unwrap()
    };
    let dial = connector.clone().call("http://anything/".parse().unwrap());
    let (_, _io) = tokio::time::timeout(DEADLINE, async { tokio::join!(serve, dial) })
        .await
        .unwrap();
    let peer = connector.identity().unwrap();
    assert_eq!(m1.check_member(Some(&peer), &claim("m2", None)), Ok(()));
    assert_eq!(connector.still_valid(SystemTime::now()), Ok(()));
    fixture.write("crl", fixture.ca.crl(&[&leaf.serial]).pem().unwrap());
    m1.listener().reload().unwrap();
    let judged = connector.still_valid(SystemTime::now());
    assert_eq!(judged, Err(CertRejection::Revoked));
    let mut plain = PeerConnector::new(None, target);
    let refused = plain
        .call("http://anything/".parse().unwrap())
        .await
        .map(drop);
    assert!(matches!(refused, Err(ConnectError::NoTls(_))));
}

#[tokio::test]
async fn development_members_and_clients_have_separate_cas() {
    let dir = tempfile::tempdir().unwrap();
    let clients = DevCertificates::open_or_create(dir.path()).unwrap();
    let names = ["m1", "ca"];
    let peers = DevPeerCertificates::open_or_create(dir.path(), &names).unwrap();
    let load = |at: usize| {
        let (cert, key) = &peers.members[at];
        PeerTls::load(PeerTlsSettings::named(cert, key, &peers.ca_cert, names[at])).unwrap()
    };
    let (m1, m2) = (load(0), load(1));
    assert_eq!(m1.listener().report().warnings, []);
    let (dialled, accepted) = connection(&m1, &m2).await;
    let name = |side: Side| side.unwrap().unwrap().named_member(Some("holdfast"));
    assert_eq!(name(dialled), Ok(Some("ca".to_owned())));
    assert_eq!(name(accepted), Ok(Some("m1".to_owned())));
    let intruder = PeerTls::load(PeerTlsSettings::named(
        clients.client_cert,
        clients.client_key,
        &peers.ca_cert,
        "m1",
    ));
    let refused = refused_by_listener(&intruder.unwrap(), &m2).await;
    assert_eq!(refused, CertRejection::UnknownIssuer);
}

#[test]
fn members_of_a_development_cluster_keep_their_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let open = |name: &str| DevPeerCertificates::open_or_create(dir.path(), &[name]);
    let refusal = |name: &str| open(name).unwrap_err().to_string();
    let files = open("m1").unwrap();
    let (cert, key) = &files.members[0];
    assert_eq!(*cert, dir.path().join("member-m1.crt"));
    let made = fs::read(cert).unwrap();
    assert_eq!(open("m1").unwrap().members, files.members);
    assert_eq!(fs::read(cert).unwrap(), made);
    for bad in ["", ".", "..", "a/b", "a b", "ä", &"a".repeat(201)] {
        assert!(refusal(bad).starts_with("member name"), "{bad:?}");
    }
    // A certificate of another CA is not overwritten.
    let untrusted = RawCa::new("another CA").sign(&member_params("m1"));
    fs::write(cert, &untrusted.pem).unwrap();
    fs::write(key, untrusted.key.serialize_pem()).unwrap();
    assert!(refusal("m1").contains("was not issued by the CA"));
    // The CA is not created again while certificates of the old one exist.
    fs::remove_file(&files.ca_cert).unwrap();
    fs::remove_file(dir.path().join("peer-ca.key")).unwrap();
    assert!(refusal("m1").contains("exists but its CA"));
}
