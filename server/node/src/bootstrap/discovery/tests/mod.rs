//! DNS discovery with a DNS server on loopback.

use super::*;
use responder::{Responder, Zone, ZoneEntry, name, srv};
use simple_dns::rdata::{RData, SRV};
use simple_dns::{Label, Name, RCODE, TYPE};

pub(super) mod responder;

const TLS: &str = "_etcd-server-ssl._tcp.example.com";
const PLAIN: &str = "_etcd-server._tcp.example.com";

/// Longer than any response takes on a busy machine.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);

const THREE_MEMBERS: [(&str, u16); 3] = [
    ("c.example.com", 2380),
    ("a.example.com", 2380),
    ("b.example.com", 2381),
];

/// The configuration of the member `name` with these advertised URLs.
fn config(name: &str, advertised: &str, more: &[&str]) -> Config {
    let mut flags = vec![
        "--profile=etcd".to_owned(),
        format!("--name={name}"),
        format!("--initial-advertise-peer-urls={advertised}"),
        "--discovery-srv=example.com".to_owned(),
    ];
    flags.extend(more.iter().map(|flag| (*flag).to_owned()));
    match holdfast_config::load("etcd".as_ref(), flags, [], |_| {
        Err(io::ErrorKind::NotFound.into())
    }) {
        Ok(holdfast_config::Outcome::Serve(config)) => *config,
        other => panic!("{other:?}"),
    }
}

async fn discover_with(
    responder: &Responder,
    config: &Config,
    within: Duration,
) -> Result<String, String> {
    let discovery = config.discovery_srv.as_ref().expect("given");
    let found = responder.dns(within).members(config, discovery).await;
    let members = found.map_err(|error| error.to_string())?;
    let pairs = members.iter().flat_map(|member| {
        let urls = member.peer_urls.iter();
        urls.map(|url| format!("{}={url}", member.name))
    });
    Ok(pairs.collect::<Vec<_>>().join(","))
}

/// Runs discovery on the member `a` with the given advertised URLs. Returns the cluster in the form
/// of `--initial-cluster`.
async fn discover(zone: Zone, advertised: &str) -> Result<String, String> {
    let responder = Responder::start(zone).await;
    discover_with(&responder, &config("a", advertised, &[]), LONG_TIMEOUT).await
}

#[track_caller]
fn assert_refused(found: Result<String, String>, expected: &[&str]) {
    let error = found.expect_err("refused");
    for part in expected {
        assert!(error.contains(part), "{error:?} has no {part:?}");
    }
}

#[tokio::test]
async fn each_member_finds_itself_among_the_same_urls() {
    for (service, scheme) in [(TLS, "https"), (PLAIN, "http")] {
        let responder = Responder::start(Zone::default().srv(service, &THREE_MEMBERS)).await;
        for (name, host, expected) in [
            (
                "one",
                "a.example.com:2380",
                "one=S://a.example.com:2380,b.example.com:2381=S://b.example.com:2381,c.example.com:2380=S://c.example.com:2380",
            ),
            // A name that looks like an index must not match another member.
            (
                "1",
                "b.example.com:2381",
                "a.example.com:2380=S://a.example.com:2380,1=S://b.example.com:2381,c.example.com:2380=S://c.example.com:2380",
            ),
            (
                "0",
                "C.Example.com:2380",
                "a.example.com:2380=S://a.example.com:2380,b.example.com:2381=S://b.example.com:2381,0=S://c.example.com:2380",
            ),
        ] {
            let config = config(name, &format!("{scheme}://{host}"), &[]);
            let found = discover_with(&responder, &config, LONG_TIMEOUT).await;
            assert_eq!(found, Ok(expected.replace('S', scheme)));
        }
        assert_eq!(responder.queries_over_tcp(), 0);
    }
}

#[tokio::test]
async fn records_of_the_tls_and_plaintext_services_form_one_cluster() {
    let zone = || {
        Zone::default()
            .srv(TLS, &[("b.example.com", 2380)])
            .srv(PLAIN, &[("a.example.com", 2380), ("b.example.com", 2381)])
    };
    assert_eq!(
        discover(zone(), "https://b.example.com:2380")
            .await
            .as_deref(),
        Ok(
            "a.example.com:2380=http://a.example.com:2380,b.example.com:2381=http://b.example.com:2381,a=https://b.example.com:2380"
        )
    );
    let twice = zone().srv(TLS, &[("A.example.com", 2380)]);
    assert_refused(
        discover(twice, "http://a.example.com:2380").await,
        &[TLS, PLAIN, "both name a.example.com:2380"],
    );
}

#[tokio::test]
async fn a_suffix_and_an_alias_lead_to_other_records() {
    let zone = Zone::default()
        .srv(PLAIN, &[("other.example.com", 2380)])
        .srv(
            "_etcd-server-prod._tcp.example.com",
            &[("a.example.com", 1)],
        )
        .alias(
            "_etcd-server-test._tcp.example.com",
            "members.example.com",
            true,
        )
        .alias(
            "_etcd-server-next._tcp.example.com",
            "members.example.com",
            false,
        )
        .alias(
            "_etcd-server-loop._tcp.example.com",
            "_etcd-server-loop._tcp.example.com",
            false,
        )
        .srv("members.example.com", &[("a.example.com", 2)]);
    let responder = Responder::start(zone).await;
    for (suffix, port) in [("prod", 1), ("test", 2), ("next", 2)] {
        let url = format!("http://a.example.com:{port}");
        let config = config("a", &url, &[&format!("--discovery-srv-name={suffix}")]);
        assert_eq!(
            discover_with(&responder, &config, LONG_TIMEOUT).await,
            Ok(format!("a={url}"))
        );
    }
    let config = config(
        "a",
        "http://a.example.com:2",
        &["--discovery-srv-name=loop"],
    );
    assert_refused(
        discover_with(&responder, &config, LONG_TIMEOUT).await,
        &["_etcd-server-loop._tcp.example.com: "],
    );
    let queried_names = responder.queried_names();
    for service in [
        "_etcd-server-prod",
        "_etcd-server-ssl-prod",
        "_etcd-server-ssl-test",
    ] {
        let name = format!("{service}._tcp.example.com.");
        assert!(queried_names.contains(&name), "{queried_names:?}");
    }
}

#[tokio::test]
async fn discovery_fails_without_usable_records() {
    let own = "http://a.example.com:2380";
    assert_refused(
        discover(Zone::default(), own).await,
        &[&format!(
            "{TLS}: DNS has no such name; {PLAIN}: DNS has no such name"
        )],
    );
    let empty = Zone::default()
        .with(TLS, TYPE::SRV, ZoneEntry::Data(Vec::new()))
        .with(PLAIN, TYPE::SRV, ZoneEntry::Code(RCODE::ServerFailure));
    assert_refused(
        discover(empty, own).await,
        &[
            &format!("{TLS}: DNS has no such record"),
            &format!("{PLAIN}: the DNS server answers Server Failure"),
        ],
    );
    // RFC 2782: the service is explicitly not available.
    let none = Zone::default().srv(TLS, &[("", 0)]);
    assert_refused(
        discover(none, own).await,
        &[&format!("{TLS}: no SRV record has a target")],
    );
    let plain_only = Zone::default()
        .srv(TLS, &[("", 0)])
        .srv(PLAIN, &THREE_MEMBERS[1..2]);
    assert_eq!(discover(plain_only, own).await, Ok(format!("a={own}")));
}

#[tokio::test]
async fn one_service_is_enough_if_this_member_is_there() {
    let zone = || {
        let zone = Zone::default().srv(PLAIN, &THREE_MEMBERS[1..2]);
        zone.with(TLS, TYPE::SRV, ZoneEntry::Code(RCODE::Refused))
    };
    let own = "http://a.example.com:2380";
    assert_eq!(discover(zone(), own).await, Ok(format!("a={own}")));
    // A member with TLS must not fall back to a plaintext URL from DNS.
    assert_refused(
        discover(zone(), "https://a.example.com:2380").await,
        &[
            "no SRV record matches",
            "http://a.example.com:2380 has the wrong scheme",
        ],
    );
}

#[tokio::test]
async fn a_member_that_advertises_an_address_finds_its_name() {
    let zone = || {
        Zone::default()
            .srv(PLAIN, &THREE_MEMBERS)
            .address("a.example.com", [10, 0, 0, 1])
            .address("b.example.com", [10, 0, 0, 2])
            .address("alias.example.net", [10, 0, 0, 1])
    };
    let expected = "a=http://a.example.com:2380,b.example.com:2381=http://b.example.com:2381,c.example.com:2380=http://c.example.com:2380";
    // One name without an address does not matter if the URL itself matches.
    for own in [
        "http://10.0.0.1:2380",
        "http://[::ffff:10.0.0.1]:2380",
        "http://alias.example.net:2380",
    ] {
        assert_eq!(
            discover(zone(), own).await.as_deref(),
            Ok(expected),
            "{own}"
        );
    }
    // Another port, address or scheme does not match.
    for own in [
        "http://10.0.0.1:2381",
        "http://10.0.0.3:2380",
        "https://10.0.0.1:2380",
    ] {
        assert_refused(
            discover(zone(), own).await,
            &[
                "no SRV record matches",
                own,
                "http://a.example.com:2380, http://b.example.com:2381, http://c.example.com:2380",
            ],
        );
    }
    assert_refused(
        discover(zone(), "http://10.0.0.3:2380").await,
        &["c.example.com: Name or service not known"],
    );
    // Two records with this member's address are ambiguous.
    let same = zone().address("c.example.com", [10, 0, 0, 1]);
    assert_refused(
        discover(same, "http://10.0.0.1:2380").await,
        &["http://a.example.com:2380, http://c.example.com:2380 all lead to this member"],
    );
}

#[tokio::test]
async fn a_new_member_has_one_record_and_a_name_of_its_own() {
    let own = "http://a.example.com:2380,http://b.example.com:2381";
    let responder = Responder::start(Zone::default().srv(PLAIN, &THREE_MEMBERS)).await;
    let founder = config("a", own, &[]);
    assert_refused(
        discover_with(&responder, &founder, LONG_TIMEOUT).await,
        &["all lead to this member"],
    );
    // `member add` has already announced the URLs of a joining member.
    let joiner = config("a", own, &["--initial-cluster-state=existing"]);
    let found = discover_with(&responder, &joiner, LONG_TIMEOUT)
        .await
        .expect("found");
    assert!(
        found.starts_with("a=http://a.example.com:2380,a=http://b.example.com:2381,"),
        "{found}"
    );

    let misleading = config("b.example.com:2381", "http://a.example.com:2380", &[]);
    assert_refused(
        discover_with(&responder, &misleading, LONG_TIMEOUT).await,
        &["choose another --name"],
    );
}

#[tokio::test]
async fn an_srv_target_must_be_a_valid_host_name() {
    let own = "http://a.example.com:2380";
    let with = |labels: &[&[u8]], port| {
        let labels: Vec<Label<'_>> = labels.iter().copied().map(Label::new_unchecked).collect();
        let target = Name::new_with_labels(&labels).into_owned();
        let own = srv(name("a.example.com"), 2380);
        Zone::default().with(
            PLAIN,
            TYPE::SRV,
            ZoneEntry::Data(vec![own, srv(target, port)]),
        )
    };
    for (labels, port, expected) in [
        (
            &[b"a/b".as_slice(), b"com"][..],
            1,
            "does not give a valid peer URL",
        ),
        (&[b"me@b"], 1, "does not give a valid peer URL"),
        (&[b"b:1"], 1, "does not give a valid peer URL"),
        (&[b"::1"], 1, "does not give a valid peer URL"),
        (&[b"b.example", b"com"], 1, "does not give a valid peer URL"),
        (&[b"b,c=http://d"], 1, "does not give a valid peer URL"),
        (&[b"*", b"com"], 1, "does not give a valid peer URL"),
        (&[b"b\0", b"com"], 1, "does not give a valid peer URL"),
        (
            &[b"b\n\x1b[31m", b"com"],
            1,
            "does not give a valid peer URL",
        ),
        (&[b"b\xc3\xbc", b"com"], 1, "does not give a valid peer URL"),
        (
            &[b"256", b"0", b"0", b"1"],
            1,
            "does not give a valid peer URL",
        ),
        (
            &[b"0", b"0", b"0", b"0"],
            1,
            "which other members cannot connect to",
        ),
        (&[b"b", b"com"], 0, "has port 0 for \"b.com\""),
        (&[[b'b'; 60].as_slice(); 4], 1, "more than 240 bytes"),
    ] {
        let found = discover(with(labels, port), own).await;
        let error = found.expect_err(expected);
        assert!(
            error.starts_with(&format!("a record of {PLAIN} ")),
            "{error}"
        );
        assert!(error.contains(expected), "{error}");
        assert!(
            !error.contains(char::is_control) && error.is_ascii(),
            "{error:?}"
        );
    }
    // These unusual targets are valid.
    for (labels, port, url) in [
        (
            &[b"xn--bcher-kva".as_slice(), b"example"][..],
            65535,
            "xn--bcher-kva.example:65535",
        ),
        (&[b"B_1", b"example"], 1, "b_1.example:1"),
        (&[b"10", b"0", b"0", b"2"], 2380, "10.0.0.2:2380"),
        (&[b"node"], 2380, "node:2380"),
    ] {
        let found = discover(with(labels, port), own).await.expect(url);
        assert!(found.contains(&format!("{url}=http://{url}")), "{found}");
    }
    // Records that differ only in priority or weight are one member.
    let twice = [(1, 0), (2, 5)].map(|(priority, weight)| {
        RData::SRV(SRV {
            priority,
            weight,
            port: 2380,
            target: name("a.example.com"),
        })
    });
    let zone = Zone::default().with(PLAIN, TYPE::SRV, ZoneEntry::Data(twice.into()));
    assert_eq!(discover(zone, own).await, Ok(format!("a={own}")));
}

#[tokio::test]
async fn the_records_of_the_largest_cluster_are_read_over_tcp() {
    let hosts: Vec<String> = (0..65).map(|n| format!("member-{n}.example.com")).collect();
    let targets: Vec<(&str, u16)> = hosts.iter().map(|host| (host.as_str(), 2380)).collect();
    let own = "http://member-7.example.com:2380";

    let responder = Responder::start(Zone::default().srv(PLAIN, &targets[..64])).await;
    let found = discover_with(&responder, &config("a", own, &[]), LONG_TIMEOUT).await;
    assert_eq!(found.expect("found").split(',').count(), 64);
    assert_eq!(responder.queries_over_tcp(), 1);

    assert_refused(
        discover(Zone::default().srv(PLAIN, &targets), own).await,
        &["65 records are too many: a cluster has at most 64 members"],
    );
    // The error message lists only some of the records.
    let short = discover(Zone::default().srv(PLAIN, &targets[..64]), "http://x:1").await;
    assert_refused(short, &["member-0.example.com:2380", "and 56 more"]);
}

/// As many SRV records as fit into a message. The targets differ, and each record has a pointer to
/// the question's name.
fn flood() -> Vec<u8> {
    let mut bytes = Vec::new();
    for n in 0..10_000 {
        bytes.extend([
            0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 60, 0, 13, 0, 0, 0, 0, 9, 76, 4,
        ]);
        bytes.extend(format!("{n:04}").into_bytes());
        bytes.extend([0xc0, 12]);
    }
    bytes
}

#[tokio::test]
async fn malformed_dns_responses_are_refused() {
    // An invalid response may be forged, so the resolver waits for another.
    const IGNORED: &str = "_etcd-server._tcp.example.com: no answer";
    let own = "http://a.example.com:2380";
    let record = |target: &[u8]| {
        let length = u8::try_from(6 + target.len()).expect("short");
        let head = [
            0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 60, 0, length, 0, 0, 0, 0, 9, 76,
        ];
        [&head, target].concat()
    };
    for (count, bytes, expected) in [
        (10_000, flood(), IGNORED),
        (
            2_000,
            flood()[..50_000].to_vec(),
            "2000 records are too many",
        ),
        // One record, although the header says 10,000.
        (10_000, record(b"\x01a\0"), IGNORED),
        // A name that points to itself, one that points beyond the message, and a label that
        // extends beyond it.
        (1, record(&[0xc0, 65]), IGNORED),
        (1, record(b"\x01a\xff\xff"), IGNORED),
        (1, record(&[0x3f, b'a']), IGNORED),
        (1, vec![0xff; 400], IGNORED),
        (0, Vec::new(), "DNS has no such record"),
    ] {
        let zone = Zone::default().with(PLAIN, TYPE::SRV, ZoneEntry::Bytes(count, bytes));
        let responder = Responder::start(zone).await;
        let within = match expected {
            IGNORED => Duration::from_millis(200),
            _ => LONG_TIMEOUT,
        };
        let found = discover_with(&responder, &config("a", own, &[]), within).await;
        let error = found.expect_err(expected);
        assert!(
            error.len() < 500 && error.contains(expected),
            "{expected}: {error}"
        );
    }
}

#[tokio::test]
async fn a_lookup_without_a_response_times_out() {
    let own = "http://10.0.0.1:2380";
    let short = Duration::from_millis(300);
    let silent = || Zone::default().with(TLS, TYPE::SRV, ZoneEntry::Silence);

    let responder = Responder::start(silent().with(PLAIN, TYPE::SRV, ZoneEntry::Silence)).await;
    let found = discover_with(&responder, &config("a", own, &[]), short).await;
    assert_refused(
        found,
        &[&format!(
            "{TLS}: no answer within 300ms; {PLAIN}: no answer within 300ms"
        )],
    );
}

#[tokio::test]
async fn a_failed_service_and_a_silent_address_lookup_do_not_stop_discovery() {
    let zone = Zone::default()
        .with(TLS, TYPE::SRV, ZoneEntry::Code(RCODE::ServerFailure))
        .srv(PLAIN, &THREE_MEMBERS)
        .address("a.example.com", [10, 0, 0, 1])
        .with("b.example.com", TYPE::A, ZoneEntry::Silence);
    let responder = Responder::start(zone).await;
    let member = config("a", "http://10.0.0.1:2380", &[]);
    let found = discover_with(&responder, &member, LONG_TIMEOUT)
        .await
        .expect("found");
    assert!(found.starts_with("a=http://a.example.com:2380,"), "{found}");

    // Only the lookup that gets no response runs with a short timeout.
    let other = config("a", "http://10.0.0.9:2381", &[]);
    let discovery = other.discovery_srv.as_ref().expect("given");
    let urls = responder
        .dns(LONG_TIMEOUT)
        .look_up_urls(discovery)
        .await
        .expect("found");
    let dns = responder.dns(Duration::from_millis(10));
    let own = dns.find_own_urls(&other, discovery, &urls).await;
    assert_refused(
        Err(own.expect_err("no match").to_string()),
        &[
            "no SRV record matches",
            "b.example.com: no answer within 10ms",
        ],
    );
}
