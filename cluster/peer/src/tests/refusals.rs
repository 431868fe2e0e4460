use super::*;
use crate::bounds::HELLO_DEADLINE;
use crate::dial::SERVICE;
use holdfast_certs::LeafRequest;
use holdfast_proto::peer as pb;
use std::io::{Read, Write};
use std::net::TcpStream;

/// A member may count a refusal after the other end has noticed it.
#[track_caller]
fn wait_for_refusals(node: &Node, reason: &'static str, count: u64) {
    let deadline = Instant::now() + TIMEOUT;
    while node.metrics.refusals(reason) < count {
        assert!(Instant::now() < deadline, "too few refusals: {reason}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Member 2 connects to member 1, which refuses it.
fn refused(
    two: LocalMember,
    at_one: impl Fn(&Hello) -> Result<KnownMember, Refusal> + Send + Sync + 'static,
    expected: Refusal,
) {
    let one = Node::new(me(1), plain());
    *one.handler.check.lock() = Box::new(at_one);
    let two = Node::new(two, plain());
    two.net.set_members(&[one.peer()]);
    two.wait_for(&HandlerEvent::Refused(1, expected));
    // Each retry is reported, since a refusal may be confirmed only later.
    two.wait_for(&HandlerEvent::Refused(1, expected));
    two.wait_for(&HandlerEvent::Refused(1, expected));
    assert!(one.metrics.refusals(expected.label()) >= 3);
    assert!(two.net.connected().is_empty());
}

fn accept_any_member(_: &Hello) -> Result<KnownMember, Refusal> {
    Ok(KnownMember::default())
}

#[test]
fn a_member_of_another_cluster_is_refused() {
    let two = LocalMember {
        cluster: 8,
        ..me(2)
    };
    refused(two, accept_any_member, Refusal::OtherCluster);
}

#[test]
fn a_member_with_another_data_directory_is_refused_as_wiped() {
    let two = LocalMember {
        instance: 999,
        ..me(2)
    };
    let check = |hello: &Hello| match hello.instance {
        102 => Ok(KnownMember::default()),
        _ => Err(Refusal::Wiped),
    };
    refused(two, check, Refusal::Wiped);
}

#[test]
fn a_removed_member_is_refused() {
    refused(me(2), |_| Err(Refusal::Removed), Refusal::Removed);
}

#[test]
fn an_unknown_member_is_refused() {
    refused(
        me(2),
        |_| Err(Refusal::UnknownMember),
        Refusal::UnknownMember,
    );
}

#[test]
fn a_hello_addressed_to_another_member_is_refused() {
    let one = Node::new(me(1), plain());
    let two = Node::new(me(2), plain());
    let urls = vec![one.url()];
    two.net.set_members(&[PeerAddress { id: 3, urls }]);
    two.wait_for(&HandlerEvent::Refused(3, Refusal::OtherMember));
}

#[test]
fn the_connecting_member_also_checks_its_peer() {
    let one = Node::new(me(1), plain());
    let two = Node::new(me(2), plain());
    *two.handler.check.lock() = Box::new(|_| Err(Refusal::Wiped));
    two.net.set_members(&[one.peer()]);
    wait_for_refusals(&two, "wiped", 1);
    two.net.send([(1, Bytes::from_static(b"not for you"))]);
    assert!(two.net.connected().is_empty());
    assert!(one.events.try_recv().is_err() && two.events.try_recv().is_err());
}

#[test]
fn every_call_refuses_another_protocol_version() {
    let one = Node::new(me(1), plain());
    let hello = Some(pb::Hello {
        protocol: 3,
        ..me(2).hello(1)
    });
    client(async {
        // Each call needs a new connection: without a valid Hello, a connection is soon closed.
        macro_rules! refused {
            ($method:literal, $request:ident, $response:ty) => {
                let mut connection = connect(&one).await;
                let mut request = pb::$request::default();
                request.hello.clone_from(&hello);
                let response: Result<$response, _> = connection.requests.call($method, &request, |_| Ok(())).await;
                let refusal = Refusal::Protocol;
                assert!(matches!(response.err(), Some(CallError::Refused(why)) if why == refusal), $method);
            };
        }
        refused!("Messages", MessageBatch, pb::Ack);
        refused!("InstallSnapshot", SnapshotPiece, pb::SnapshotResult);
        refused!("KeepAlive", KeepAliveRequest, pb::KeepAliveResponse);
        refused!("TimeToLive", TimeToLiveRequest, pb::TimeToLiveResponse);
        refused!(
            "ChangeMembers",
            ChangeMembersRequest,
            pb::ChangeMembersResponse
        );
        refused!("Hash", HashRequest, pb::HashResponse);
        refused!("Verify", VerifyRequest, pb::VerifyResponse);
        refused!(
            "Certificates",
            CertificatesRequest,
            pb::CertificatesResponse
        );
        refused!(
            "ExtendedTokens",
            ExtendedTokensRequest,
            pb::ExtendedTokensResponse
        );
        refused!("Login", LoginRequest, pb::LoginResponse);
        refused!("Usage", UsageRequest, pb::UsageResponse);
        refused!("Revocations", RevocationsRequest, pb::RevocationsResponse);
        refused!("Audit", AuditRequest, pb::AuditResponse);
        let mut connection = connect(&one).await;
        let request = pb::DescribeRequest {
            protocol: 3,
            about: 0,
        };
        let response: Result<pb::DescribeResponse, _> = connection
            .requests
            .call("Describe", &request, |_| Ok(()))
            .await;
        assert!(matches!(
            response.err(),
            Some(CallError::Refused(Refusal::Protocol))
        ));
    });
}

/// Checks that each method in the protocol's definition has a handler.
#[test]
fn every_call_of_the_protocol_is_served() {
    let set = prost_types::FileDescriptorSet::decode(holdfast_proto::PEER_FILE_DESCRIPTOR_SET);
    let set = set.expect("descriptors");
    let service = &set.file[0].service[0];
    assert_eq!(
        format!("/{}.{}/", set.file[0].package(), service.name()),
        SERVICE
    );
    let one = Node::new(me(1), plain());
    client(async {
        for method in &service.method {
            let method: &'static str = method.name().to_owned().leak();
            let mut connection = connect(&one).await;
            let response: Result<pb::Ack, _> = connection
                .requests
                .call(method, &pb::Ack::default(), |_| Ok(()))
                .await;
            let unknown = matches!(&response, Err(CallError::Status(status)) if status.code() == tonic::Code::Unimplemented);
            assert!(response.is_err() && !unknown, "{method}: {response:?}");
        }
    });
}

use prost::Message;

#[test]
fn a_members_certificate_cannot_authenticate_another_member() {
    let dir = tempfile::tempdir().expect("directory");
    let peers = TestPeers::new(dir.path(), &["one", "two", "three"]).expect("certificates");
    let one = Node::new(me(1), strict(&peers, "one"));
    // Member 3 claims to be member 2.
    let three = Node::new(me(2), strict(&peers, "three"));
    three.net.set_members(&[one.peer()]);
    three.wait_for(&HandlerEvent::Refused(1, Refusal::Certificate));
    wait_for_refusals(&one, "certificate", 1);
    // Member 1 does not connect to it, either.
    one.net.set_members(&[three.peer()]);
    let refused = one.metrics.refusals("certificate");
    wait_for_refusals(&one, "certificate", refused + 10);
    assert!(one.net.connected().is_empty());
}

#[test]
fn clients_without_a_member_certificate_are_refused() {
    let dir = tempfile::tempdir().expect("directory");
    let peers = TestPeers::new(dir.path(), &["one", "two"]).expect("certificates");
    let leaf = LeafRequest::client("two");
    peers.add("user", &leaf).expect("a client's certificate");
    let one = Node::new(me(1), strict(&peers, "one"));
    let ask = |security: &Security| describe(&[one.url()], security, TIMEOUT);
    assert_eq!(
        ask(&strict(&peers, "two")).expect("an answer")[0].1.cluster,
        7
    );
    // Without TLS, with a client certificate, and with a certificate of another CA.
    assert!(ask(&plain()).is_err());
    let dir = tempfile::tempdir().expect("directory");
    let others = TestPeers::new(dir.path(), &["two"]).expect("certificates");
    assert!(ask(&strict(&others, "two")).is_err());
    assert!(ask(&strict(&peers, "user")).is_err());
    wait_for_refusals(&one, "handshake", 2);
    // Outgoing plaintext connections are refused, too.
    let url = format!("http://{}", one.address);
    let refused = describe(&[url], &strict(&peers, "two"), TIMEOUT);
    assert!(matches!(refused, Err(CallError::Unreachable(why)) if why.contains("plaintext")));
}

#[test]
fn a_connection_that_sends_invalid_bytes_is_closed() {
    let one = Node::new(me(1), plain());
    for garbage in [
        &b"GET /version HTTP/1.1\r\n\r\n"[..],
        &[0xff; 4096],
        &[22, 3, 1, 0, 0],
    ] {
        let mut stream = TcpStream::connect(one.address).expect("a connection");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a deadline");
        // The connection may be closed before all bytes are written.
        let _ = stream.write_all(garbage);
        if let Err(error) = stream.read_to_end(&mut Vec::new()) {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        }
    }
    // Other connections still work.
    assert!(describe(&[one.url()], &plain(), TIMEOUT).is_ok());
}

#[test]
#[ignore = "slow: waits for the 5 s hello deadline"]
fn a_connection_that_sends_nothing_is_closed() {
    let one = Node::new(me(1), plain());
    let started_at = Instant::now();
    let mut silent = TcpStream::connect(one.address).expect("a connection");
    silent.set_read_timeout(Some(TIMEOUT)).expect("a deadline");
    let _ = silent.read_to_end(&mut Vec::new()).expect("the end");
    assert!(started_at.elapsed() >= HELLO_DEADLINE);
    wait_for_refusals(&one, "timeout", 1);
    // Other connections still work.
    assert!(describe(&[one.url()], &plain(), TIMEOUT).is_ok());
}
