//! An attacker with a valid certificate for a member's name, in every phase of a cluster. Only a
//! node that was reached at the member's own address, or that has the key published by the member,
//! is accepted.

use super::attacker::{PeerConnection, Target, frame};
use super::messages::{command, varint};
use holdfast_certs::{Issued, MemberKey};
use holdfast_harness::raft_message::forward;
use holdfast_harness::security::AuditFile;
use holdfast_harness::{PATIENCE, cluster::ClusterOptions, eventually, holdfast_only, wire::put};
use holdfast_proto::etcdserverpb as pb_rpc;
use holdfast_proto::peer as pb;

/// The command type for changes of users and roles.
const AUTH: u8 = 10;
/// A bit in the command type, which says that the body begins with the caller.
const WITH_CALLER: u8 = 0x80;

/// Checks that member 0 refuses all calls with a false identity, with and without a proof of the
/// attacker's own key.
async fn assert_refused(
    target: &Target,
    certificate: &Issued,
    hello: &pb::Hello,
    reasons: &[&str],
) {
    assert_refused_by(target, 0, certificate, hello, reasons).await;
}

/// Like [`assert_refused`], for the member with the index `to`.
async fn assert_refused_by(
    target: &Target,
    to: usize,
    certificate: &Issued,
    hello: &pb::Hello,
    reasons: &[&str],
) {
    for key in [None, Some([7; 32])] {
        let mut connection = target.connect(to, certificate).await.unwrap();
        if let Some(seed) = key {
            let key = MemberKey::from_seed(&seed).unwrap();
            connection.prove(hello, &key).await;
        }
        for (method, body) in requests(hello) {
            let response = connection.call(method, body).await.unwrap();
            let reason = response.refusal.as_deref().unwrap_or_default();
            assert!(reasons.contains(&reason), "{method}: {response:?}");
        }
    }
}

/// Calls that carry this Hello, as method and encoded request.
fn requests(hello: &pb::Hello) -> [(&'static str, Vec<u8>); 5] {
    let hello = Some(hello.clone());
    let messages = pb::MessageBatch {
        hello: hello.clone(),
        ..pb::MessageBatch::default()
    };
    let snapshot = pb::SnapshotPiece {
        hello: hello.clone(),
        message: b"message".as_slice().into(),
        ..pb::SnapshotPiece::default()
    };
    let leases = pb::KeepAliveRequest {
        hello: hello.clone(),
        lease_ids: vec![1],
        ..pb::KeepAliveRequest::default()
    };
    let audit = pb::AuditRequest {
        hello: hello.clone(),
        tenant: 1,
        ..pb::AuditRequest::default()
    };
    let hash = pb::HashRequest {
        hello,
        tenant: 1,
        revision: 0,
    };
    [
        ("Messages", frame(&messages)),
        ("InstallSnapshot", frame(&snapshot)),
        ("KeepAlive", frame(&leases)),
        ("Hash", frame(&hash)),
        ("Audit", frame(&audit)),
    ]
}

async fn described(connection: &mut PeerConnection) -> pb::DescribeResponse {
    let request = pb::DescribeRequest {
        protocol: 2,
        about: 0,
    };
    connection.unary("Describe", &request).await.message()
}

/// Another cluster with the same CA has a member of the same name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_with_a_members_name_is_refused_without_the_member_key() {
    holdfast_only!();
    let mut target = Target::start().await;
    let certificate = target.member_certificate(2);
    let hello = target.hello(2, 0);
    assert_refused(&target, &certificate, &hello, &["key"]).await;
    // The same while the real member is down.
    target.cluster.kill(2);
    assert_refused(&target, &certificate, &hello, &["key"]).await;
    target.cluster.restart(2);
    target
        .assert_serving("a certificate of another cluster")
        .await;
    let log = target.cluster.member(0).log();
    assert!(log.contains("rejected a member on peer endpoint"));
}

/// The identity of an initial member that has never started is not known yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn an_impostor_cannot_replace_an_initial_member_that_has_not_started() {
    holdfast_only!();
    let mut target = Target::with(ClusterOptions::new().steady().missing(1)).await;
    let own = target.member_certificate(0);
    let members = described(&mut target.connect(0, &own).await.unwrap()).await;
    let missing = members.members.iter().find(|one| one.name == "m2").unwrap();
    let hello = pb::Hello {
        from_member: missing.id,
        from_name: "m2".to_owned(),
        from_instance: 7,
        ..target.hello(1, 0)
    };
    // `not_met`: member 0 has not reached a node with this key at the peer URL of m2.
    let named = target.member_certificate(2);
    assert_refused(&target, &named, &hello, &["not_met"]).await;
    let other = target.cluster.certificates().peer("m7");
    let as_other = pb::Hello {
        from_name: "m7".to_owned(),
        ..hello
    };
    assert_refused(&target, &other, &as_other, &["certificate"]).await;
    target.cluster.restart(2);
    target.assert_serving("the missing member has come").await;
    // The impostor's attempt is first recorded as `failed`, because it could have been the new
    // member. Once the real key is known, a `denied` record names the same source address.
    let audit = AuditFile(target.cluster.member(0).data_dir().join("audit/audit.log"));
    let object = format!("member {:x}", missing.id);
    eventually(PATIENCE, "a denial after the failure", async || {
        let mut records = audit.records();
        records.retain(|record| record["object"] == object.as_str());
        let failed = records.iter().find(|record| record["class"] == "failed")?;
        let mut denials = records.iter().filter(|record| record["class"] == "denied");
        denials
            .any(|record| record["source"] == failed["source"])
            .then_some(())
    })
    .await;
}

/// `member add` must not allow removed members to join in its place, and a joining member accepts
/// only the cluster that it was configured for.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn only_the_node_at_its_peer_url_can_join_as_an_added_member() {
    holdfast_only!();
    let mut target = Target::start().await;
    let removed = target.member_certificate(2);
    let id = target.ids[2];
    target.cluster.remove(2, id).await;
    // Add a voter, and claim its id under the removed member's name and under the new name.
    let (joiner, id) = target.cluster.add_unstarted(false).await;
    for name in ["m2", "m3"] {
        let certificate = target.cluster.certificates().peer(name);
        let hello = pb::Hello {
            from_member: id,
            from_name: name.to_owned(),
            from_instance: 7,
            ..target.hello(1, 0)
        };
        assert_refused(&target, &certificate, &hello, &["not_met"]).await;
    }
    target.cluster.restart(joiner);
    let raw = target.cluster.raw(joiner);
    eventually(PATIENCE, "the joiner takes writes", async || {
        raw.put(put("k", "v")).await.ok()
    })
    .await;
    drop(removed);
    target.assert_serving("the joiner has come").await;
}

/// When the member restarts, its membership still contains the removed one, which may connect
/// before the leader does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_returning_member_refuses_a_peer_that_was_removed_meanwhile() {
    holdfast_only!();
    let options = ClusterOptions::new()
        .steady()
        .flag("--strict-reconfig-check=false");
    let mut target = Target::with(options).await;
    target.cluster.terminate(1);
    let id = target.ids[2];
    target.cluster.remove(2, id).await;
    // An election takes a second, so the removed member connects before there is a leader.
    target.cluster.launch(1);
    let certificate = target.member_certificate(2);
    eventually(PATIENCE, "it is there", async || {
        target.connect(1, &certificate).await.ok()
    })
    .await;
    let hello = target.hello(2, 1);
    let mut connection = target.connect_as(2, 1).await;
    for (method, body) in requests(&hello) {
        let response = match connection.call(method, body.clone()).await {
            Ok(response) => response,
            // The connection was closed when the member learned of the removal from the leader.
            Err(_) => {
                connection = target.connect_as(2, 1).await;
                connection.call(method, body).await.unwrap()
            }
        };
        let refusal = response.refusal.as_deref().unwrap_or_default();
        // `removed` is returned as soon as there is a leader.
        let is_refused = ["unknown_member", "removed"].contains(&refusal);
        assert!(is_refused, "{method}: {response:?}");
    }
    target.assert_serving("the removed one was refused").await;
}

/// Until its first snapshot, a joining member does not know the membership.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_joining_member_accepts_only_its_configured_cluster() {
    holdfast_only!();
    let mut target = Target::with(ClusterOptions::new().steady().links()).await;
    let (joiner, id) = target.cluster.add_unstarted(false).await;
    target.cluster.launch(joiner);
    // Isolate the joiner once it has asked for the members of the cluster. If its snapshot has
    // already arrived, the joiner must refuse the same calls.
    let log = target.cluster.member(joiner).log().clone();
    let asked = move || log.wait_after(0, "starting a new member", PATIENCE);
    assert!(tokio::task::spawn_blocking(asked).await.unwrap().is_some());
    target.cluster.network().isolate(joiner);
    let hello = pb::Hello {
        to_member: id,
        ..target.hello(1, 0)
    };
    let one = target.member_certificate(1);
    eventually(PATIENCE, "the joiner answers", async || {
        let mut connection = target.connect(joiner, &one).await.ok()?;
        let request = frame(&pb::DescribeRequest {
            protocol: 2,
            about: 0,
        });
        let response = connection.call("Describe", request).await.ok()?;
        (response.code == 0).then_some(())
    })
    .await;
    assert_refused_by(&target, joiner, &one, &hello, &["key", "not_met"]).await;
    let other = target.cluster.certificates().peer("m7");
    let unknown = pb::Hello {
        from_member: 7,
        from_name: "m7".to_owned(),
        ..hello
    };
    assert_refused_by(&target, joiner, &other, &unknown, &["unknown_member"]).await;
    target.cluster.network().heal();
    let raw = target.cluster.raw(joiner);
    eventually(PATIENCE, "the joiner takes writes", async || {
        raw.put(put("k", "v")).await.ok()
    })
    .await;
    target.assert_serving("what a joiner was told").await;
}

/// An attacker with all keys of a member can submit requests in the name of any user. But it cannot
/// use the identity of the server itself, and everything is in the audit log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_with_a_stolen_member_key_are_in_the_leaders_audit_log() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.lead(0).await;
    target.cluster.kill(2);
    let term = target.raw(0).status().await.unwrap().raft_term;
    // Add user, with a name and without a password.
    let user_add = |name: &str| [&[3, name.len() as u8], name.as_bytes(), &[0]].concat();
    // A command without a caller counts as the server's own, and must be refused.
    let by_server = command(AUTH, &user_add("silent"));
    // Try a range of numeric user ids as the caller. One of them is root's.
    let by_somebody = (1..20).map(|user| {
        let caller = [&[2], &varint(user)[..]].concat();
        command(AUTH | WITH_CALLER, &[caller, user_add("mallory")].concat())
    });
    let proposals: Vec<_> = (1..).zip(by_somebody.chain([by_server])).collect();
    let before = target.refused_messages(0).await;
    let mut call = target.open_stream_as(2, 0).await;
    let batch = pb::MessageBatch {
        messages: vec![forward(9, term, &proposals).into()],
        ..pb::MessageBatch::default()
    };
    call.send_message(&batch).await.unwrap();
    let audit = AuditFile(target.cluster.member(0).data_dir().join("audit/audit.log"));
    let record = audit.record("a forwarded change of users", |record| {
        record["rpc"] == "Peer/Forward" && record["principal"] == "root"
    });
    let record = record.await;
    assert!(
        record["object"].as_str().unwrap().contains("mallory"),
        "{record}"
    );
    let met = audit.record("a first contact", |record| {
        record["rpc"] == "Peer/Introduce" && record["class"] == "ok"
    });
    met.await;
    assert!(
        target.refused_messages(0).await > before,
        "the server's own word was taken"
    );
    let users = target
        .raw(0)
        .auth
        .clone()
        .user_list(pb_rpc::AuthUserListRequest {})
        .await;
    let users = users.unwrap().into_inner().users;
    assert!(!users.contains(&"silent".to_owned()), "{users:?}");
    drop(call);
    target.assert_serving("forwarded commands").await;
}
