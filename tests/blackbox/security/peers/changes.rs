//! Unary calls with a stolen member key: invalid membership changes, long lists and stale callers.

use super::attacker::{PeerConnection, Target, frame};
use super::messages::{command, varint};
use holdfast_harness::holdfast_only;
use holdfast_proto::peer as pb;

/// The member whose key was stolen.
const STOLEN: usize = 2;
/// The gRPC code `InvalidArgument`.
const INVALID: u32 = 3;
/// The gRPC code `PermissionDenied`.
const DENIED: u32 = 7;

async fn connect(target: &Target, to: usize) -> PeerConnection {
    target.connect_as(STOLEN, to).await
}

// A request has both a change of Raft's configuration and a command for the state machine. If they
// differed, Raft and the state machine would disagree about the members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_membership_change_that_differs_from_its_command_is_refused() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.kill(STOLEN);
    let leader = target.cluster.leader().await;
    let (own, other) = (target.ids[leader], target.ids[1 - leader]);
    let term = target.raw(leader).status().await.unwrap().raft_term;
    // The commands are encoded by hand. This is a list of one URL of 21 bytes.
    let url = [&[1, 21][..], b"http://127.0.0.1:1234"].concat();
    let remove = |id: u64| command(14, &varint(id));
    let update = |id: u64| command(15, &[varint(id), url.clone()].concat());
    let add = |id: u64| command(12, &[&varint(id)[..], &url, &[0, 1]].concat());
    let promote = |id: u64| command(13, &varint(id));
    // Id, name, no URLs, instance, level, version.
    let publish = |id: u64| command(16, &[&varint(id)[..], &[1, b'x', 0, 1, 1, 0]].concat());
    let put = command(1, b"body");
    // The values of the request's field `change`.
    let (voter, learner, removal) = (1, 2, 3);
    // Description, Raft's change, its member id, and the command. No member has the id 77 or 78.
    let changes = [
        ("garbage", removal, other, b"garbage".to_vec()),
        ("nothing", removal, other, Vec::new()),
        ("cut off", removal, other, remove(other)[..9].to_vec()),
        ("two", removal, other, remove(other).repeat(2)),
        ("a put", removal, other, put),
        ("an update", removal, other, update(other)),
        ("an update of the leader", removal, own, update(own)),
        ("a publication", voter, other, publish(other)),
        ("an addition as a removal", removal, other, add(77)),
        ("an addition as a learner's", learner, 77, add(77)),
        ("an addition of another", voter, 78, add(77)),
        ("a removal as an addition", voter, other, remove(other)),
        ("a removal of another", removal, own, remove(other)),
        ("a promotion as a removal", removal, other, promote(other)),
        ("no change", 0, other, remove(other)),
        ("an unknown change", 99, other, remove(other)),
        ("nobody", removal, 0, remove(0)),
    ];
    for (what, change, member, command) in changes {
        let request = pb::ChangeMembersRequest {
            hello: Some(target.hello(STOLEN, leader)),
            change,
            member,
            command: command.into(),
        };
        let response = connect(&target, leader)
            .await
            .unary("ChangeMembers", &request)
            .await;
        assert_eq!(response.code, INVALID, "{what}: {response:?}");
        target.assert_serving(what).await;
        let listed = target.raw(leader).member_list().await.unwrap();
        assert_eq!(listed.len(), 3, "{what}");
        let status = target.raw(leader).status().await.unwrap();
        assert_eq!((status.leader, status.raft_term), (own, term), "{what}");
    }
    // Changes that match their command but are not possible fail with the same error as for a
    // client.
    for (change, member, command) in [(removal, 77, remove(77)), (voter, other, promote(other))] {
        let request = pb::ChangeMembersRequest {
            hello: Some(target.hello(STOLEN, leader)),
            change,
            member,
            command: command.into(),
        };
        let response = connect(&target, leader)
            .await
            .unary("ChangeMembers", &request)
            .await;
        assert_ne!(response.code, 0, "{response:?}");
    }
    target.cluster.kill(1 - leader);
    target.cluster.restart_all(&[1 - leader, STOLEN]);
    target.assert_serving("a restart").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn peer_calls_are_limited_in_size_and_number() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.kill(STOLEN);
    let leader = target.cluster.leader().await;
    let hello = Some(target.hello(STOLEN, leader));
    let keep_alive = |tenant: u32, caller: &'static [u8], lease_ids: Vec<i64>| {
        let request = pb::KeepAliveRequest {
            hello: hello.clone(),
            tenant,
            caller: caller.into(),
            lease_ids,
        };
        ("KeepAlive", frame(&request))
    };
    let time_to_live = pb::TimeToLiveRequest {
        hello: hello.clone(),
        tenant: 99,
        ..pb::TimeToLiveRequest::default()
    };
    let hash = |tenant: u32, revision: i64| {
        let request = pb::HashRequest {
            hello: hello.clone(),
            tenant,
            revision,
        };
        ("Hash", frame(&request))
    };
    let change = pb::ChangeMembersRequest {
        hello: hello.clone(),
        change: 3,
        member: target.ids[1],
        command: vec![0; (1 << 20) + 1].into(),
    };
    // Each call with its acceptable gRPC codes: 3 `InvalidArgument`, 5 `NotFound`, 8
    // `ResourceExhausted`, 9 `FailedPrecondition`, 11 `OutOfRange`. Tenant 99 does not exist.
    let calls = [
        (keep_alive(1, b"", Vec::new()), &[3][..]),
        (keep_alive(1, b"", vec![1; 1_025]), &[3]),
        (keep_alive(1, b"", vec![i64::MIN; 1 << 17]), &[3, 8]),
        (keep_alive(1, b"", vec![i64::MIN; 1 << 20]), &[8]),
        (keep_alive(1, b"\xff\xff\xff", vec![1]), &[3]),
        (keep_alive(99, b"", vec![1]), &[5]),
        (("TimeToLive", frame(&time_to_live)), &[5]),
        (hash(1, -1), &[3]),
        (hash(99, 0), &[5]),
        (hash(1, i64::MAX), &[9, 11]),
        (("ChangeMembers", frame(&change)), &[3, 8]),
    ];
    for ((method, body), codes) in calls {
        let bytes = body.len();
        let response = connect(&target, leader)
            .await
            .call(method, body)
            .await
            .unwrap();
        assert!(
            codes.contains(&response.code),
            "{method} of {bytes}: {response:?}"
        );
    }
    // As many calls as may wait at once, each announcing more data than it sends.
    let mut connection = connect(&target, leader).await;
    let mut waiting = Vec::new();
    for _ in 0..100 {
        let Ok(mut call) = connection.begin("KeepAlive").await else {
            break;
        };
        let _ = call.send_bytes(vec![0, 0, 15, 0, 0, 1, 2, 3]).await;
        waiting.push(call);
    }
    target
        .assert_serving("calls that never come to an end")
        .await;
}

/// A member that lags behind the removal sends such calls, too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn calls_for_a_deleted_user_or_a_removed_ca_are_denied() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.kill(STOLEN);
    let leader = target.cluster.leader().await;
    let (hello, tenant) = (Some(target.hello(STOLEN, leader)), 1);
    // The callers are encoded by hand (docs/internals/formats.md). The user root has the id 3.
    let permitted = vec![2, 3];
    let of_removed_ca = [&[6, 0, 0, 2][..], &[9; 16], &permitted].concat();
    for (caller, code) in [
        (permitted, 0),
        (of_removed_ca, DENIED),
        (vec![2, 99], DENIED),
    ] {
        let audit = pb::AuditRequest {
            hello: hello.clone(),
            tenant,
            caller: caller.clone().into(),
            ..pb::AuditRequest::default()
        };
        let certificates = pb::CertificatesRequest {
            hello: hello.clone(),
            tenant,
            caller: caller.clone().into(),
            user: None,
        };
        let keep_alive = pb::KeepAliveRequest {
            hello: hello.clone(),
            tenant,
            caller: caller.into(),
            lease_ids: vec![1],
        };
        let mut connection = connect(&target, leader).await;
        for (method, body) in [
            ("Audit", frame(&audit)),
            ("Certificates", frame(&certificates)),
            ("KeepAlive", frame(&keep_alive)),
        ] {
            let response = connection.call(method, body).await.unwrap();
            assert_eq!(response.code, code, "{method}: {response:?}");
        }
    }
}
