use super::*;
use holdfast_certs::{Ca, CaCertificate, Issued, LeafRequest, OwnedCas};
use holdfast_doubles::TestPeers;
use std::time::{Duration, SystemTime};

/// The expiry times of these certificates in the metrics; `None` if missing.
fn exported_expiries(metrics: &Metrics) -> [Option<f64>; 3] {
    let page = metrics.registry.text();
    ["server", "client", "ca"].map(|label| {
        let series =
            format!("holdfast_peer_certificate_not_after_seconds{{certificate=\"{label}\"}} ");
        let value = page.lines().find_map(|line| line.strip_prefix(&series))?;
        Some(value.parse().expect("a number"))
    })
}

fn expiry_of(issued: &Issued) -> Option<f64> {
    let since = issued.not_after.duration_since(SystemTime::UNIX_EPOCH);
    // Certificates have a resolution of one second.
    Some(since.expect("a time of today").as_secs() as f64)
}

#[test]
fn peer_certificate_expiries_are_exported_and_updated_by_a_reload() {
    let dir = tempfile::tempdir().expect("directory");
    let peers = TestPeers::new(dir.path(), &["one"]).expect("certificates");
    let ending_in =
        |hours| LeafRequest::member("one", ["localhost"]).valid_for(Duration::from_hours(hours));
    let issue = |name: &str, hours| peers.add(name, &ending_in(hours)).expect("a certificate");
    let (serving, dialling) = (issue("one", 3), issue("dialling", 2));
    let mut settings = peers.settings("one");
    let (cert, key) = peers.pair("dialling");
    (settings.client_cert_file, settings.client_key_file) = (Some(cert), Some(key));
    let tls = PeerTls::load(settings).expect("sound files");
    let metrics = Metrics::new(false);
    assert_eq!(exported_expiries(&metrics), [None; 3]);
    export_peer_expiries(&tls.listener().report(), &metrics);
    let ca = expiry_of(&peers.ca.own_pair());
    assert_eq!(
        exported_expiries(&metrics),
        [expiry_of(&serving), expiry_of(&dialling), ca]
    );
    // A renewed certificate changes its series.
    let renewed = issue("dialling", 5);
    poll_peers(&tls, &metrics);
    assert_eq!(
        exported_expiries(&metrics),
        [expiry_of(&serving), expiry_of(&renewed), ca]
    );
    // A failed reload changes none.
    let certificate = peers.pair("one").0;
    std::fs::write(certificate, "no certificate").expect("a file");
    poll_peers(&tls, &metrics);
    assert_eq!(
        exported_expiries(&metrics),
        [expiry_of(&serving), expiry_of(&renewed), ca]
    );
}

#[test]
fn open_connections_are_notified_once_of_changed_ca_owners() {
    let dir = tempfile::tempdir().expect("directory");
    let peers = TestPeers::new(dir.path(), &["one"]).expect("certificates");
    let (cert, key) = peers.pair("one");
    let owned = Arc::new(OwnedCas::default());
    let settings = ServerTlsSettings::new(cert, key);
    let listener = ListenerTls {
        tls: ServerTls::load_with_owned_cas(settings, owned.clone()).expect("sound files"),
        reloads: watch::Sender::new(0),
        owner_changes: watch::Sender::new(0),
        polled_at: Mutex::new(SystemTime::now()),
    };
    let mut changes = listener.owner_changes.subscribe();
    let mut is_notified = || {
        listener.poll(&Metrics::new(false), false);
        let is_notified = changes.has_changed().expect("a sender");
        changes.mark_unchanged();
        is_notified
    };
    assert!(!is_notified());
    let ca = Ca::for_tenant("acme").expect("a CA");
    let ca = CaCertificate::parse_all(ca.cert_pem().as_bytes(), SystemTime::now());
    let ca = &ca.expect("a certificate")[0];
    assert_eq!(owned.set(1, [(1, &ca.der)]), []);
    assert!(is_notified());
    assert!(!is_notified());
    owned.remove(1);
    assert!(is_notified());
}
