//! The resolver with DNS servers on loopback.

use super::*;
use crate::bootstrap::discovery::tests::responder::{Responder, Zone, ZoneEntry, name, resolver};
use simple_dns::{Packet, RCODE, TYPE};
use tokio::net::UdpSocket;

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
    let address = socket.local_addr().expect("an address");
    let resolver = resolver(&[address], "options timeout:30 attempts:1");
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
        // Only this response matches the query. Its error code shows that the resolver has used it.
        let genuine = forged(&|packet| *packet.rcode_mut() = RCODE::Refused);
        socket.send_to(&genuine, from).await.expect("sent");
    };
    let (found, ()) = tokio::join!(resolver.srv(SERVICE), serve);
    let reason = describe(&found.expect_err("refused"));
    assert_eq!(reason, "the DNS server answers Query Refused");
}

#[tokio::test]
async fn the_next_server_is_queried_if_one_fails() {
    let good = Responder::start(zone()).await;
    let failing = |response| Zone::default().with(SERVICE, TYPE::SRV, response);
    let silent = Responder::start(failing(ZoneEntry::Silence)).await;
    let refusing = Responder::start(failing(ZoneEntry::Code(RCODE::Refused))).await;
    let invalid = Responder::start(failing(ZoneEntry::Bytes(1, vec![0xff; 9]))).await;
    // A connected socket refuses other senders like a closed port, but no other test gets its port.
    let reserved = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
    let closed = reserved.local_addr().expect("an address");
    reserved.connect(closed).await.expect("connected");
    let servers = [
        refusing.address,
        invalid.address,
        closed,
        silent.address,
        good.address,
    ];
    let found = resolver(&servers, "options timeout:1").srv(SERVICE).await;
    assert_eq!(found.expect("found"), [srv("a.example", 2380)]);
}

#[tokio::test]
async fn a_fallback_server_is_not_queried_while_the_first_one_responds() {
    const TLS_SERVICE: &str = "_etcd-server-ssl._tcp.example";
    let first = Responder::start(zone()).await;
    let fallback = Responder::start(zone().srv(TLS_SERVICE, &[("foreign.example", 1)])).await;
    let resolver = resolver(&[first.address, fallback.address], "");
    let found = resolver.srv(SERVICE).await;
    assert_eq!(found.expect("found"), [srv("a.example", 2380)]);
    let found = resolver.srv(TLS_SERVICE).await;
    assert!(found.is_err_and(|error| error.is_nx_domain()));
    assert!(fallback.queried_names().is_empty());
}

#[tokio::test]
#[ignore = "slow: waits for two timeouts of 1 s"]
async fn a_silent_server_times_out() {
    let silent =
        Responder::start(Zone::default().with(SERVICE, TYPE::SRV, ZoneEntry::Silence)).await;
    let resolver = silent.resolver("options timeout:1 attempts:2");
    let found = resolver.srv(SERVICE).await;
    assert!(matches!(found, Err(NetError::Timeout)));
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
        let before = responder.queried_names().len();
        let settings = format!("search cluster.local svc.cluster.local\noptions ndots:{ndots}");
        let found = responder.resolver(&settings).srv(SERVICE).await;
        assert_eq!(found.expect("found"), [srv("a.example", 1)]);
        assert_eq!(responder.queried_names()[before..], names(expected));
    }
    let found = responder.resolver("search other").srv(SERVICE).await;
    assert!(found.is_err_and(|error| error.is_nx_domain()));

    // The name itself is looked up even if the server of a search domain is silent.
    let silent = format!("{SERVICE}.silent");
    let zone = zone().with(&silent, TYPE::SRV, ZoneEntry::Silence);
    let settings = "search silent other\noptions ndots:5 timeout:1 attempts:1";
    let responder = Responder::start(zone).await;
    let found = responder.resolver(settings).srv(SERVICE).await;
    assert_eq!(found.expect("found"), [srv("a.example", 2380)]);
    assert_eq!(responder.queried_names(), names(&["silent.", "other.", ""]));
}

#[tokio::test]
async fn options_choose_the_transport() {
    let targets: Vec<String> = (0..20).map(|n| format!("member-{n}.example")).collect();
    let targets: Vec<(&str, u16)> = targets.iter().map(|name| (name.as_str(), 1)).collect();
    // Without EDNS, the 20 records do not fit into a datagram, so the query is repeated over TCP.
    for (settings, over_udp, over_tcp) in [("", 1, 1), ("options edns0", 1, 0)] {
        let responder = Responder::start(Zone::default().srv(SERVICE, &targets)).await;
        let found = responder.resolver(settings).srv(SERVICE).await;
        assert_eq!(found.expect("found").len(), 20);
        assert_eq!(responder.queried_names().len(), over_udp, "{settings}");
        assert_eq!(responder.queries_over_tcp(), over_tcp, "{settings}");
    }
}
