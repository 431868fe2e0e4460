//! The resolver with DNS servers on loopback.

use super::*;
use crate::discovery::tests::responder::{Answer, Responder, Zone, name};
use std::time::Instant;

const SERVICE: &str = "_etcd-server._tcp.example";

fn srv(target: &str, port: u16) -> Srv {
    Srv {
        target: target.to_owned(),
        port,
    }
}

fn zone() -> Zone {
    Zone::default().srv(SERVICE, &[("a.example", 2380)])
}

#[tokio::test]
async fn forged_datagrams_are_ignored() {
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
    let responder = Responder::start(zone()).await;
    let mut resolver = responder.resolver("");
    resolver.servers = vec![socket.local_addr().expect("an address")];
    let serve = async {
        let mut query = [0; 512];
        let (length, from) = socket.recv_from(&mut query).await.expect("a query");
        let query = &query[..length];
        let forged = |change: &dyn Fn(&mut Packet<'_>)| {
            let mut packet = Packet::parse(query).expect("a query").into_reply();
            change(&mut packet);
            packet.build_bytes_vec().expect("encodes")
        };
        for datagram in [
            Vec::new(),
            vec![0xff; 100],
            query.to_vec(),
            forged(&|packet| packet.set_id(packet.id().wrapping_add(1))),
            forged(&|packet| packet.questions.clear()),
            forged(&|packet| packet.questions[0].qname = name("_etcd-server._tcp.example2")),
            forged(&|packet| packet.questions[0].qtype = TYPE::A.into()),
        ] {
            socket.send_to(&datagram, from).await.expect("sent");
        }
        // An error without the question, as some servers send it.
        let genuine = forged(&|packet| {
            packet.questions.clear();
            *packet.rcode_mut() = RCODE::Refused;
        });
        socket.send_to(&genuine, from).await.expect("sent");
    };
    let name = name(SERVICE);
    let (found, ()) = tokio::join!(resolver.query_server(resolver.servers[0], &name), serve);
    assert!(matches!(
        found,
        Err(LookupError::ServerError("Query Refused"))
    ));
}

#[tokio::test]
async fn the_next_server_answers_if_one_fails() {
    let good = Responder::start(zone()).await;
    let failing = |answer| Zone::default().with(SERVICE, TYPE::SRV, answer);
    let silent = Responder::start(failing(Answer::Silence)).await;
    let refusing = Responder::start(failing(Answer::Code(RCODE::Refused))).await;
    let invalid = Responder::start(failing(Answer::Bytes(1, vec![0xff; 9]))).await;
    let closed = Responder::start(zone()).await.address;
    let mut resolver = good.resolver("options timeout:1 attempts:1");
    resolver.servers = vec![
        refusing.address,
        invalid.address,
        closed,
        silent.address,
        good.address,
    ];
    for _ in 0..2 {
        let found = resolver.srv(SERVICE).await.expect("found");
        assert_eq!(found, [srv("a.example", 2380)]);
    }
    // The second lookup begins with the server that has answered.
    assert_eq!(silent.asked().len(), 1);
    assert_eq!(good.asked().len(), 2);
}

#[tokio::test]
#[ignore = "slow: waits for two timeouts of 1 s"]
async fn the_timeout_and_the_number_of_attempts_apply_to_each_server() {
    let silent = Responder::start(Zone::default().with(SERVICE, TYPE::SRV, Answer::Silence)).await;
    let resolver = silent.resolver("options timeout:1 attempts:2");
    let begun = Instant::now();
    let found = resolver.srv(SERVICE).await;
    assert!(matches!(found, Err(LookupError::Timeout)));
    assert!(begun.elapsed() >= Duration::from_secs(2));
    assert_eq!(silent.asked().len(), 2);
}

#[tokio::test]
async fn short_names_are_completed_with_the_search_domains() {
    let full = format!("{SERVICE}.svc.cluster.local");
    let responder = Responder::start(Zone::default().srv(&full, &[("a.example", 1)])).await;
    let names = |domains: &[&str]| -> Vec<String> {
        let name = |domain: &&str| format!("{SERVICE}.{domain}");
        domains.iter().map(name).collect()
    };
    for (ndots, expected) in [
        (2, ["", "cluster.local.", "svc.cluster.local."].as_slice()),
        (3, &["cluster.local.", "svc.cluster.local."]),
    ] {
        let before = responder.asked().len();
        let settings = format!("search cluster.local svc.cluster.local\noptions ndots:{ndots}");
        let found = responder.resolver(&settings).srv(SERVICE).await;
        assert_eq!(found.expect("found"), [srv("a.example", 1)]);
        assert_eq!(responder.asked()[before..], names(expected));
    }
    let found = responder.resolver("search other").srv(SERVICE).await;
    assert!(matches!(found, Err(LookupError::NoName)));

    // The name itself is looked up even if the server of a search domain is silent.
    let silent = format!("{SERVICE}.silent");
    let zone = zone().with(&silent, TYPE::SRV, Answer::Silence);
    let settings = "search silent other\noptions ndots:5 timeout:1 attempts:1";
    let responder = Responder::start(zone).await;
    let found = responder.resolver(settings).srv(SERVICE).await;
    assert_eq!(found.expect("found"), [srv("a.example", 2380)]);
    assert_eq!(responder.asked().len(), 2);
}

#[test]
fn reserved_bits_and_unknown_classes_are_ignored() {
    let name = name(SERVICE);
    let query = Query::new(&name, false).expect("a query");
    let mut packet = Packet::parse(&query.bytes).expect("a query").into_reply();
    let record = RData::SRV(simple_dns::rdata::SRV {
        priority: 0,
        weight: 0,
        port: 7,
        target: name.clone(),
    });
    let record = simple_dns::ResourceRecord::new(name.clone(), CLASS::IN, 60, record);
    packet.answers = vec![record];
    let mut response = packet.build_bytes_vec().expect("encodes");
    response[3] |= RESERVED_FLAG;
    // One authority record of an unknown class.
    response[9] = 1;
    response.extend([0, 0, 1, 0x7f, 0x7f, 0, 0, 0, 0, 0, 0]);
    assert!(matches!(records(&response, &name), Ok(Records::Srv(found)) if found.len() == 1));
}

#[tokio::test]
async fn options_choose_the_transport() {
    let targets: Vec<String> = (0..20).map(|n| format!("member-{n}.example")).collect();
    let targets: Vec<(&str, u16)> = targets.iter().map(|name| (name.as_str(), 1)).collect();
    for (settings, over_udp, over_tcp) in [
        ("", 1, 1),
        ("options edns0", 1, 0),
        ("options use-vc", 0, 1),
    ] {
        let responder = Responder::start(Zone::default().srv(SERVICE, &targets)).await;
        let found = responder.resolver(settings).srv(SERVICE).await;
        assert_eq!(found.expect("found").len(), 20);
        assert_eq!(responder.asked().len(), over_udp, "{settings}");
        assert_eq!(responder.queries_over_tcp(), over_tcp, "{settings}");
    }
}

#[test]
fn no_bytes_cause_a_panic() {
    let name = name(SERVICE);
    let query = Query::new(&name, true).expect("a query");
    let mut packet = Packet::parse(&query.bytes).expect("a query").into_reply();
    for (kind, length) in (0..=260).flat_map(|kind| [(kind, 0), (kind, 4), (kind, 30)]) {
        let owner = packet.questions[0].qname.clone();
        let data = simple_dns::rdata::NULL::new(&[0xc0; 30][..length]).expect("short");
        let record = RData::NULL(kind, data);
        let record = simple_dns::ResourceRecord::new(owner, CLASS::IN, 60, record);
        packet.answers = vec![record];
        let response = packet.build_bytes_vec().expect("encodes");
        assert!(query.is_answered_by(&response));
        let _ = records(&response, &name);
        for _ in 0..300 {
            let mut changed = response.clone();
            for _ in 0..rand::random_range(1..6) {
                let index = rand::random_range(0..changed.len());
                changed[index] = rand::random();
            }
            changed.truncate(rand::random_range(0..=2 * changed.len()));
            let _ = (query.is_answered_by(&changed), records(&changed, &name));
        }
    }
}
