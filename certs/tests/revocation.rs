//! Revocation lists (CVE-2026-59818: a list that one listener ignored).

use crate::support;
use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use crate::support::{
    HOUR, Pki, RawCa, crl_params, identity_of, leaf_params, raw_client, raw_handshake, refusal,
    thread_time,
};
use holdfast_certs::{
    CertRejection, ClientTls, CrlExpiry, CrlUnknown, HandshakeError, ReloadOutcome, ServerTls,
    ServerTlsSettings, TlsError, TlsVersion, Warning,
};
use rcgen::{
    CertificateRevocationListParams, CrlDistributionPoint, CrlIssuingDistributionPoint,
    ExtendedKeyUsagePurpose, SerialNumber,
};
use rustls::{
    HandshakeKind,
    client::{ClientSessionMemoryCache, Resumption},
    version::{TLS12, TLS13},
};

fn with_crl(pki: &Pki, change: impl FnOnce(&mut ServerTlsSettings)) -> ServerTls {
    let mut settings = pki.settings();
    settings.crl_file = Some(pki.path("crl"));
    change(&mut settings);
    ServerTls::load(settings).unwrap()
}

#[tokio::test]
async fn a_revoked_certificate_is_refused_and_others_are_not() {
    let pki = Pki::new();
    let (good, bad) = (
        pki.client_ca.client("alice"),
        pki.client_ca.client("mallory"),
    );
    let list = pki.client_ca.crl(&[&bad.serial]);
    for content in [list.pem().unwrap().into_bytes(), list.der().to_vec()] {
        pki.write("crl", content);
        let tls = with_crl(&pki, |_| {});
        assert_eq!(tls.report().warnings, []);
        identity_of(&tls, &pki.client_with(&good)).await;
        assert_eq!(
            refusal(&tls, &pki.client_with(&bad)).await,
            CertRejection::Revoked
        );
    }
}

#[tokio::test]
async fn each_of_several_issuers_has_its_list() {
    let pki = Pki::new();
    let other = RawCa::new("other CA");
    pki.write(
        "client-ca.crt",
        format!("{}{}", pki.client_ca.pem, other.pem),
    );
    let revoked = [pki.client_ca.client("a"), other.client("b")];
    let lists = [
        pki.client_ca.crl(&[&revoked[0].serial]),
        other.crl(&[&revoked[1].serial]),
    ];
    let in_pem = lists.each_ref().map(|list| list.pem().unwrap()).concat();
    let in_der = lists.each_ref().map(|list| list.der().to_vec()).concat();
    for content in [in_pem.into_bytes(), in_der] {
        pki.write("crl", content);
        let tls = with_crl(&pki, |_| {});
        for leaf in &revoked {
            assert_eq!(
                refusal(&tls, &pki.client_with(leaf)).await,
                CertRejection::Revoked
            );
        }
        identity_of(&tls, &pki.client_with(&other.client("c"))).await;
    }
}

#[tokio::test]
async fn of_two_lists_of_one_issuer_the_newer_counts() {
    let pki = Pki::new();
    let leaf = pki.client_ca.client("mallory");
    let old = pki.client_ca.crl_between(&[], -7200, 3600).pem().unwrap();
    let new = pki
        .client_ca
        .crl_between(&[&leaf.serial], -60, 3600)
        .pem()
        .unwrap();
    for content in [format!("{old}{new}"), format!("{new}{old}")] {
        pki.write("crl", content);
        assert_eq!(
            refusal(&with_crl(&pki, |_| {}), &pki.client_with(&leaf)).await,
            CertRejection::Revoked
        );
    }
}

/// Serial numbers are never reused, so any list of the issuer counts.
#[tokio::test]
async fn a_listed_certificate_is_revoked_even_outside_the_lists_scope() {
    let pki = Pki::new();
    let at = |uri: &str| vec![format!("http://crl.example/{uri}")];
    let mut params = leaf_params("mallory", &[ExtendedKeyUsagePurpose::ClientAuth]);
    params.crl_distribution_points = vec![CrlDistributionPoint { uris: at("one") }];
    let leaf = pki.client_ca.sign(&params);
    let list = CertificateRevocationListParams {
        issuing_distribution_point: Some(CrlIssuingDistributionPoint {
            distribution_point: CrlDistributionPoint { uris: at("two") },
            scope: None,
        }),
        ..crl_params(&[&leaf.serial], -60, 3600)
    };
    let list = list.signed_by(&pki.client_ca.issuer()).unwrap();
    pki.write("crl", list.pem().unwrap());
    let tls = with_crl(&pki, |settings| settings.crl_unknown = CrlUnknown::Accept);
    assert_eq!(
        refusal(&tls, &pki.client_with(&leaf)).await,
        CertRejection::Revoked
    );
}

#[tokio::test]
async fn older_lists_are_warned_of() {
    let pki = Pki::new();
    pki.write(
        "crl",
        pki.client_ca.crl_between(&[], -60, 3600).pem().unwrap(),
    );
    let tls = with_crl(&pki, |_| {});
    pki.write(
        "crl",
        pki.client_ca.crl_between(&[], -7200, 3600).pem().unwrap(),
    );
    assert_eq!(tls.reload().unwrap().warnings, [Warning::CrlsOlder]);
}

#[tokio::test]
async fn revoking_an_intermediate_revokes_its_certificates() {
    let pki = Pki::new();
    let intermediate = pki.client_ca.intermediate("intermediate", 4711);
    let mut leaf = intermediate.client("alice");
    leaf.pem.push_str(&intermediate.pem);
    let client = pki.client_with(&leaf);
    let own = intermediate.crl(&[]).pem().unwrap();
    let write = |above: &rcgen::CertificateRevocationList| {
        pki.write("crl", format!("{own}{}", above.pem().unwrap()))
    };
    write(&pki.client_ca.crl(&[]));
    identity_of(&with_crl(&pki, |_| {}), &client).await;
    write(&pki.client_ca.crl(&[&4711.into()]));
    assert_eq!(
        refusal(&with_crl(&pki, |_| {}), &client).await,
        CertRejection::Revoked
    );
}

#[tokio::test]
async fn a_list_of_another_issuer_leaves_the_revocation_status_unknown() {
    let pki = Pki::new();
    pki.write("crl", RawCa::new("other CA").crl(&[]).pem().unwrap());
    let client = pki.good_client();
    let strict = with_crl(&pki, |_| {});
    assert!(matches!(
        strict.report().warnings[..],
        [Warning::CaWithoutCrl { .. }]
    ));
    assert_eq!(
        refusal(&strict, &client).await,
        CertRejection::RevocationUnknown
    );
    let lenient = with_crl(&pki, |s| s.crl_unknown = CrlUnknown::Accept);
    identity_of(&lenient, &client).await;
}

#[tokio::test]
async fn a_list_signed_by_another_key_is_not_trusted() {
    let pki = Pki::new();
    // The right name, but signed with another key: it must not undo a revocation.
    pki.write("crl", RawCa::new("client CA").crl(&[]).pem().unwrap());
    for unknown in [CrlUnknown::Refuse, CrlUnknown::Accept] {
        let tls = with_crl(&pki, |s| s.crl_unknown = unknown);
        assert_eq!(
            refusal(&tls, &pki.good_client()).await,
            CertRejection::CrlNotTrusted
        );
    }
}

#[tokio::test]
async fn an_expired_list_refuses_clients_unless_expiry_is_ignored() {
    let pki = Pki::new();
    let bad = pki.client_ca.client("mallory");
    let list = pki.client_ca.crl_between(&[&bad.serial], -7200, -3600);
    pki.write("crl", list.pem().unwrap());
    let client = pki.good_client();
    let strict = with_crl(&pki, |_| {});
    assert!(matches!(
        strict.report().warnings[..],
        [Warning::CrlExpired { .. }]
    ));
    assert!(strict.report().crl_next_update.unwrap() < SystemTime::now());
    assert!(matches!(
        refusal(&strict, &client).await,
        CertRejection::CrlExpired { .. }
    ));
    let lenient = with_crl(&pki, |s| s.crl_expiry = CrlExpiry::Ignore);
    identity_of(&lenient, &client).await;
    assert_eq!(
        refusal(&lenient, &pki.client_with(&bad)).await,
        CertRejection::Revoked
    );
}

#[tokio::test]
async fn a_list_that_runs_out_ends_live_connections() {
    let pki = Pki::new();
    pki.write("crl", pki.client_ca.crl(&[]).pem().unwrap());
    let tls = with_crl(&pki, |_| {});
    let peer = identity_of(&tls, &pki.good_client()).await;
    assert_eq!(tls.still_valid(&peer, SystemTime::now()), Ok(()));
    assert!(matches!(
        tls.still_valid(&peer, support::in_future(2 * HOUR)),
        Err(CertRejection::CrlExpired { .. })
    ));
}

#[tokio::test]
async fn members_accept_an_expired_list_during_the_grace_period() {
    let pki = Pki::new();
    let bad = pki.client_ca.client("mallory");
    // The list expired 3600 s ago: longer than the first grace period, and within the second.
    let list = pki.client_ca.crl_between(&[&bad.serial], -7200, -3600);
    pki.write("crl", list.pem().unwrap());
    let grace = |seconds| {
        with_crl(&pki, |settings| {
            settings.crl_expiry = CrlExpiry::EnforceAfter(Duration::from_secs(seconds));
        })
    };
    let client = pki.good_client();
    assert!(matches!(
        refusal(&grace(3500), &client).await,
        CertRejection::CrlExpired { .. }
    ));
    let late = grace(7200);
    let peer = identity_of(&late, &client).await;
    // It still revokes certificates.
    assert_eq!(
        refusal(&late, &pki.client_with(&bad)).await,
        CertRejection::Revoked
    );
    // Live connections end when new ones are refused, and the time is known in advance.
    let now = SystemTime::now();
    let end = late.next_change(now).unwrap();
    assert!(end > now && end <= support::in_future(HOUR));
    assert_eq!(late.still_valid(&peer, now), Ok(()));
    let ended = late.still_valid(&peer, end);
    assert!(matches!(ended, Err(CertRejection::CrlExpired { .. })));
    assert_eq!(late.next_change(end), None);
}

/// A session from before the revocation must not bypass the check. `the_resumption_test_can_fail`
/// shows that such a client does resume where that is allowed.
#[tokio::test]
async fn a_revoked_client_cannot_resume_an_earlier_session() {
    for (version, min_version) in [(&TLS13, TlsVersion::Tls13), (&TLS12, TlsVersion::Tls12)] {
        let pki = Pki::new();
        let leaf = pki.client_ca.client("mallory");
        pki.write("crl", pki.client_ca.crl(&[]).pem().unwrap());
        let tls = with_crl(&pki, |settings| settings.min_version = min_version);
        let mut config = raw_client(&pki, &leaf, &[version]);
        config.resumption = Resumption::store(Arc::new(ClientSessionMemoryCache::new(32)));
        let client = Arc::new(config);
        let (accepted, seen) = raw_handshake(&tls, client.clone()).await;
        assert_eq!(seen.unwrap().kind, HandshakeKind::Full);
        accepted.unwrap();
        pki.write("crl", pki.client_ca.crl(&[&leaf.serial]).pem().unwrap());
        assert!(matches!(
            tls.reload_if_changed(),
            ReloadOutcome::Reloaded(_)
        ));
        for _ in 0..2 {
            let (accepted, seen) = raw_handshake(&tls, client.clone()).await;
            assert!(seen.is_err());
            assert!(matches!(
                accepted,
                Err(HandshakeError::Certificate(CertRejection::Revoked))
            ));
        }
    }
}

#[tokio::test]
async fn a_damaged_or_missing_list_keeps_earlier_revocations() {
    let pki = Pki::new();
    let leaf = pki.client_ca.client("mallory");
    let (bad, good) = (pki.client_with(&leaf), pki.good_client());
    pki.write("crl", pki.client_ca.crl(&[&leaf.serial]).pem().unwrap());
    let tls = with_crl(&pki, |_| {});
    let garbage = "-----BEGIN X509 CRL-----\nMAA=\n-----END X509 CRL-----\n";
    for content in ["", garbage] {
        pki.write("crl", content);
        assert!(matches!(tls.reload_if_changed(), ReloadOutcome::Failed(_)));
        assert_eq!(refusal(&tls, &bad).await, CertRejection::Revoked);
        identity_of(&tls, &good).await;
    }
    std::fs::remove_file(pki.path("crl")).unwrap();
    assert!(matches!(tls.reload_if_changed(), ReloadOutcome::Failed(_)));
    assert_eq!(refusal(&tls, &bad).await, CertRejection::Revoked);
}

#[tokio::test]
async fn a_reload_applies_an_expired_list_and_then_its_successor() {
    let pki = Pki::new();
    let tls = {
        pki.write("crl", pki.client_ca.crl(&[]).pem().unwrap());
        with_crl(&pki, |_| {})
    };
    let client = pki.good_client();
    let live = identity_of(&tls, &client).await;
    let outdated = pki.client_ca.crl_between(&[], -7200, -3600);
    pki.write("crl", outdated.pem().unwrap());
    let ReloadOutcome::Reloaded(report) = tls.reload_if_changed() else {
        panic!("not reloaded");
    };
    assert!(matches!(
        report.warnings[..],
        [Warning::CrlExpired { .. }, Warning::CrlsOlder]
    ));
    assert!(matches!(
        tls.still_valid(&live, SystemTime::now()),
        Err(CertRejection::CrlExpired { .. })
    ));
    assert!(matches!(
        refusal(&tls, &client).await,
        CertRejection::CrlExpired { .. }
    ));
    pki.write("crl", pki.client_ca.crl(&[]).pem().unwrap());
    assert!(matches!(
        tls.reload_if_changed(),
        ReloadOutcome::Reloaded(_)
    ));
    assert_eq!(tls.still_valid(&live, SystemTime::now()), Ok(()));
    identity_of(&tls, &client).await;
}

#[test]
fn files_that_hold_no_usable_list_are_named() {
    let pki = Pki::new();
    let list = pki.client_ca.crl(&[]);
    let pem = list.pem().unwrap();
    let mut two = list.der().to_vec();
    two.extend_from_slice(&list.der()[..50]);
    let cases: [(&str, Vec<u8>); 5] = [
        ("contains no revocation list", vec![0x55; 1 << 20]),
        ("contains no revocation list", Vec::new()),
        ("cut off", pem.as_bytes()[..pem.len() / 2].to_vec()),
        ("revocation list 2", two),
        (
            "revocation list 1",
            b"-----BEGIN X509 CRL-----\nMAA=\n-----END X509 CRL-----\n".to_vec(),
        ),
    ];
    for (expected, content) in cases {
        let path: PathBuf = pki.write("crl", content);
        let mut settings = pki.settings();
        settings.crl_file = Some(path.clone());
        let error: TlsError = ServerTls::load(settings).unwrap_err();
        let message = error.to_string();
        assert!(message.contains(expected), "{message}");
        assert!(message.contains(path.to_str().unwrap()), "{message}");
    }
}

/// This happens when a new CA gets the name of the old one.
#[tokio::test]
async fn each_of_two_cas_of_one_name_has_its_list() {
    let pki = Pki::new();
    let other = RawCa::new("client CA");
    let trusted = format!("{}{}", pki.client_ca.pem, other.pem);
    pki.write("client-ca.crt", trusted);
    let revoked = [pki.client_ca.client("a"), other.client("b")];
    let lists = [
        pki.client_ca.crl(&[&revoked[0].serial]),
        other.crl(&[&revoked[1].serial]),
    ];
    pki.write("crl", lists.map(|list| list.pem().unwrap()).concat());
    let tls = with_crl(&pki, |_| {});
    assert_eq!(tls.report().warnings, []);
    for leaf in &revoked {
        let client = pki.client_with(leaf);
        assert_eq!(refusal(&tls, &client).await, CertRejection::Revoked);
    }
    for ca in [&pki.client_ca, &other] {
        identity_of(&tls, &pki.client_with(&ca.client("c"))).await;
    }
}

/// The CPU time of a handshake. Both sides run on this thread.
async fn refusal_cost(tls: &ServerTls, client: &ClientTls) -> Duration {
    let started_at = thread_time();
    assert_eq!(refusal(tls, client).await, CertRejection::Revoked);
    thread_time() - started_at
}

/// The length of a list does not slow down the verification of a certificate: the list has one
/// signature, which is verified when it is loaded.
#[tokio::test]
async fn a_long_list_is_read_once() {
    const REVOKED: u64 = 200_000;
    let pki = Pki::new();
    let bad = pki.client_ca.client("mallory");
    let client = pki.client_with(&bad);
    pki.write("crl", pki.client_ca.crl(&[&bad.serial]).pem().unwrap());
    let short = with_crl(&pki, |_| {});
    let others: Vec<_> = (1 << 40..(1 << 40) + REVOKED)
        .map(SerialNumber::from)
        .collect();
    let serials: Vec<_> = others.iter().chain([&bad.serial]).collect();
    pki.write("crl", pki.client_ca.crl(&serials).pem().unwrap());
    let long = with_crl(&pki, |_| {});
    let (mut with_short, mut with_long) = (Duration::MAX, Duration::MAX);
    for _ in 0..50 {
        with_short = with_short.min(refusal_cost(&short, &client).await);
        with_long = with_long.min(refusal_cost(&long, &client).await);
    }
    assert!(
        with_long < 2 * with_short,
        "{with_long:?}, with a short list {with_short:?}"
    );
}
