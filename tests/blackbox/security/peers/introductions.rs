//! Members that claim another identity or belong to another cluster.
//!
//! A member introduces itself in each call with a `Hello`, which names it and its cluster.

use super::attacker::{Target, frame, framed};
use holdfast_certs::Issued;
use holdfast_harness::{PATIENCE, cluster::ClusterOptions, eventually, holdfast_only};
use holdfast_proto::peer as pb;
use prost::Message;
use std::time::{SystemTime, UNIX_EPOCH};

/// The first batch of a message stream, which has only the Hello.
fn first(hello: pb::Hello) -> pb::MessageBatch {
    pb::MessageBatch {
        hello: Some(hello),
        ..pb::MessageBatch::default()
    }
}

/// Sends the same Hello to member 0 in six types of call, with the client certificate `shown`. Each
/// call must be refused for this reason and counted.
async fn refused_in_all(target: &Target, shown: &Issued, hello: &pb::Hello, reason: &str) {
    let before = target.refused(0, reason).await;
    let hello = Some(hello.clone());
    let requests = [
        ("Messages", frame(&first(hello.clone().unwrap()))),
        (
            "InstallSnapshot",
            frame(&pb::SnapshotPiece {
                hello: hello.clone(),
                message: b"message".as_slice().into(),
                ..pb::SnapshotPiece::default()
            }),
        ),
        (
            "KeepAlive",
            frame(&pb::KeepAliveRequest {
                hello: hello.clone(),
                lease_ids: vec![1],
                ..pb::KeepAliveRequest::default()
            }),
        ),
        (
            "TimeToLive",
            frame(&pb::TimeToLiveRequest {
                hello: hello.clone(),
                ..pb::TimeToLiveRequest::default()
            }),
        ),
        (
            "ChangeMembers",
            frame(&pb::ChangeMembersRequest {
                hello: hello.clone(),
                change: 3,
                member: target.ids[1],
                ..pb::ChangeMembersRequest::default()
            }),
        ),
        (
            "Hash",
            frame(&pb::HashRequest {
                hello,
                ..pb::HashRequest::default()
            }),
        ),
    ];
    // A new connection, because one without a valid Hello is closed after some seconds.
    let mut connection = target.connect(0, shown).await.unwrap();
    let calls = requests.len();
    for (method, body) in requests {
        let response = connection.call(method, body).await.unwrap();
        assert_eq!(
            response.refusal.as_deref(),
            Some(reason),
            "{method}: {response:?}"
        );
        assert_eq!(response.code, 9, "{method}: {response:?}");
    }
    let counted = target.refused(0, reason).await - before;
    assert!(counted >= calls as f64, "{reason}: counted {counted}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_certificate_authenticates_only_the_member_that_it_names() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.kill(2);
    let (one, two) = (target.member_certificate(1), target.member_certificate(2));
    // With the certificate of m1, claim the id of m2, under either name.
    let as_two = target.hello(2, 0);
    let mixed = pb::Hello {
        from_name: "m1".to_owned(),
        ..as_two.clone()
    };
    refused_in_all(&target, &one, &as_two, "certificate").await;
    refused_in_all(&target, &one, &mixed, "certificate").await;
    // With the certificate of m2, claim to be m1, or give no name.
    let as_one = target.hello(1, 0);
    refused_in_all(&target, &two, &as_one, "certificate").await;
    let nameless = pb::Hello {
        from_name: String::new(),
        ..as_two.clone()
    };
    refused_in_all(&target, &two, &nameless, "certificate").await;
    // Names of no member are refused too.
    for name in ["m7", "M2", "m22", "root"] {
        let named = target.cluster.certificates().peer(name);
        let mut connection = target.connect(0, &named).await.unwrap();
        let hello = pb::Hello {
            from_name: name.to_owned(),
            ..as_two.clone()
        };
        let response = connection.unary("Messages", &first(hello)).await;
        assert_eq!(response.refusal.as_deref(), Some("certificate"), "{name:?}");
    }
    let log = target.cluster.member(0).log();
    assert!(log.contains("rejected a member on peer endpoint"));
    target.assert_serving("other names").await;
    target.cluster.restart(2);
    target.assert_serving("the return of the right one").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn an_invalid_hello_is_refused() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.kill(2);
    let two = target.member_certificate(2);
    let right = target.hello(2, 0);
    let with = |change: &dyn Fn(&mut pb::Hello)| {
        let mut hello = right.clone();
        change(&mut hello);
        hello
    };
    let id = target.ids[0];
    // The expected reason, and a Hello with one wrong field.
    let wrong = [
        ("other_cluster", with(&|h| h.cluster_id ^= 1)),
        ("other_member", with(&|h| h.to_member ^= 1)),
        ("level", with(&|h| h.version = None)),
        ("wiped", with(&|h| h.from_instance ^= 1)),
        ("unknown_member", with(&|h| h.from_member ^= 1)),
        ("protocol", with(&|h| h.protocol = 3)),
        ("protocol", with(&|h| h.protocol = 1)),
        ("malformed", with(&|h| h.from_member = 0)),
        ("malformed", with(&|h| h.from_member = id)),
        ("malformed", with(&|h| h.from_instance = 0)),
        ("malformed", with(&|h| h.from_name = "m2\nm2".to_owned())),
        ("malformed", with(&|h| h.from_name = "m".repeat(256))),
        (
            "malformed",
            with(&|h| {
                h.version = Some(pb::Version {
                    level: 1,
                    text: "v".repeat(65),
                });
            }),
        ),
    ];
    for (reason, hello) in &wrong {
        refused_in_all(&target, &two, hello, reason).await;
    }
    let log = target.cluster.member(0).log();
    assert!(log.contains("rejected a member on peer endpoint"));
    // Invalid first batches: without a Hello, undecodable, too long, or with Raft messages before
    // the member has responded. The gRPC codes are 3 `InvalidArgument`, 8 `ResourceExhausted` and 9
    // `FailedPrecondition`.
    let long = with(&|h| h.from_name = "m".repeat(8 << 10));
    let eager = pb::MessageBatch {
        messages: vec![b"message".as_slice().into()],
        ..first(right.clone())
    };
    let bodies = [
        ("none", frame(&pb::MessageBatch::default()), 9),
        ("nothing", Vec::new(), 3),
        ("bytes", framed(b"\xff\xff\xff"), 3),
        ("group", framed(b"\x0b\x0c"), 3),
        ("cut off", frame(&first(right.clone()))[..20].to_vec(), 3),
        ("too long", frame(&first(long)), 8),
        ("claimed", vec![0, 0xff, 0xff, 0xff, 0xff], 8),
        (
            "compressed",
            [&[1], &frame(&first(right.clone()))[1..]].concat(),
            3,
        ),
        ("eager", frame(&eager), 9),
    ];
    for (what, body, code) in bodies {
        let mut connection = target.connect_as(2, 0).await;
        let response = connection.call("Messages", body).await.unwrap();
        assert_eq!(response.code, code, "{what}: {response:?}");
    }
    // A connection belongs to one member. A second Hello for another one is refused even if it is
    // valid.
    let mut connection = target.connect_as(2, 0).await;
    let hash = pb::HashRequest {
        hello: Some(right.clone()),
        tenant: 1,
        revision: 0,
    };
    connection
        .unary("Hash", &hash)
        .await
        .message::<pb::HashResponse>();
    let response = connection
        .unary("Messages", &first(target.hello(1, 0)))
        .await;
    assert!(response.refusal.is_some(), "{response:?}");
    target.assert_serving("bad introductions").await;
    target.cluster.restart(2);
    target.assert_serving("the return of the right one").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_removed_member_and_a_member_of_another_cluster_are_refused() {
    holdfast_only!();
    let mut target = Target::start().await;
    let other = Target::with(ClusterOptions::new()).await;
    let two = target.member_certificate(2);
    // A member of another cluster, even with a certificate of this cluster's CA.
    let hello = pb::Hello {
        to_member: target.ids[0],
        ..other.hello(2, 0)
    };
    refused_in_all(&target, &two, &hello, "other_cluster").await;
    drop(other);
    // When the member is removed, its open stream ends and new ones are refused.
    target.cluster.kill(2);
    let mut stream = target.open_stream_as(2, 0).await;
    let id = target.ids[2];
    target.cluster.remove(2, id).await;
    let ended = tokio::time::timeout(PATIENCE, stream.end()).await;
    assert!(ended.is_ok(), "the stream of a removed member goes on");
    eventually(PATIENCE, "the removal is applied", async || {
        let mut connection = target.connect(0, &two).await.ok()?;
        let response = connection
            .unary("Messages", &first(target.hello(2, 0)))
            .await;
        (response.refusal.as_deref() == Some("removed")).then_some(())
    })
    .await;
    let hello = target.hello(2, 0);
    refused_in_all(&target, &two, &hello, "removed").await;
    target.assert_serving("the removal").await;
}

/// A real server runs with the data of m2 and the certificate of m1. Both its outgoing and its
/// incoming connections must fail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn connections_from_and_to_an_impostor_fail() {
    holdfast_only!();
    let mut target = Target::start().await;
    let right = target.member_certificate(2);
    let folder = target.cluster.member(2).data_dir().parent().unwrap();
    let folder = folder.to_owned();
    target.cluster.kill(2);
    let marks = [0, 1].map(|index| target.cluster.member(index).log().len());
    let wrong = target.member_certificate(1);
    wrong.write(&folder, "peer-m2").unwrap();
    target.cluster.launch(2);
    for (index, mark) in marks.into_iter().enumerate() {
        let log = target.cluster.member(index).log().clone();
        for output in ["rejected a member on peer endpoint", "rejected the member"] {
            let wait = move |log: holdfast_harness::Log| log.wait_after(mark, output, PATIENCE);
            let log = log.clone();
            let line = tokio::task::spawn_blocking(move || wait(log))
                .await
                .unwrap();
            let line = line.unwrap_or_else(|| panic!("m{index} does not say {output:?}"));
            assert!(line.contains("certificate"), "{line}");
        }
        assert!(target.refused(index, "certificate").await >= 2.0);
    }
    target.cluster.kill(2);
    target.assert_serving("an impostor").await;
    right.write(&folder, "peer-m2").unwrap();
    target.cluster.restart(2);
    target.assert_serving("the return of the right one").await;
}

/// A later release may add fields.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn unknown_fields_in_a_hello_are_ignored() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.kill(2);
    let mut bytes = first(target.hello(2, 0)).encode_to_vec();
    // Field 1000 with three bytes.
    bytes.extend([0xc2, 0x3e, 3, 1, 2, 3]);
    let mut connection = target.connect_as(2, 0).await;
    let mut call = connection.begin("Messages").await.unwrap();
    call.send_bytes(framed(&bytes)).await.unwrap();
    assert!(call.receive().await.unwrap().is_some());
    target.assert_serving("an unknown field").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_member_reports_the_expiry_of_its_certificates_from_its_start() {
    holdfast_only!();
    let target = Target::start().await;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    for certificate in ["server", "client", "ca"] {
        let series =
            format!("holdfast_peer_certificate_not_after_seconds{{certificate=\"{certificate}\"}}");
        let ends = target.sample(0, &series).await;
        assert!(ends > now.as_secs_f64(), "{certificate}: {ends}");
    }
}

/// A member without a leader searches one, but does not accept another node's claim to be a member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_member_without_a_leader_refuses_an_unknown_node() {
    holdfast_only!();
    let mut target = Target::with(ClusterOptions::new()).await;
    let hello = pb::Hello {
        from_member: 7,
        from_name: "m7".to_owned(),
        ..target.hello(2, 0)
    };
    target.cluster.kill(1);
    target.cluster.kill(2);
    let raw = target.cluster.raw(0);
    eventually(PATIENCE, "the leader is lost", async || {
        let status = raw.status().await.ok()?;
        (status.leader == 0).then_some(())
    })
    .await;
    // A certificate of the peer CA for a member of that name.
    let named = target.cluster.certificates().peer("m7");
    refused_in_all(&target, &named, &hello, "unknown_member").await;
    target.cluster.restart_all(&[1, 2]);
    target.assert_serving("an unknown member").await;
}
