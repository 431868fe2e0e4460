//! Snapshots sent with a stolen member key: outdated, from another cluster, damaged and forged.
//!
//! A refusal has the gRPC code 3 (`InvalidArgument`) or 9 (`FailedPrecondition`).

use super::attacker::{PeerResponse, Target, frame};
use holdfast_harness::raft_message::{Raft, configuration};
use holdfast_harness::{
    PATIENCE, holdfast_only,
    wire::{get, put},
};
use holdfast_proto::peer as pb;

/// The member whose key was stolen.
const STOLEN: usize = 2;
const PIECE_BYTES: usize = 256 << 10;
/// Offset of the header in the stream: after the magic and version, and the length and checksum of
/// the first block.
const HEADER_OFFSET: usize = 16;

/// A snapshot in the format used between members (docs/internals/formats.md, "Snapshot stream").
struct SnapshotStream(Vec<u8>);

impl SnapshotStream {
    /// Builds a snapshot with the cluster's members and no keys, at the position of a member's log.
    async fn of(target: &Target, index: usize) -> SnapshotStream {
        let raw = target.raw(index);
        let (status, members) = (
            raw.status().await.unwrap(),
            raw.member_list().await.unwrap(),
        );
        let text = |text: &str| [&(text.len() as u16).to_le_bytes(), text.as_bytes()].concat();
        let head = [
            status.raft_applied_index,
            status.raft_term,
            target.cluster_id,
        ];
        let mut payload = head.map(u64::to_be_bytes).concat();
        // No tenant has rows.
        payload.extend(0_u32.to_be_bytes());
        let mut ids: Vec<_> = target.ids.iter().zip(&target.instances).collect();
        ids.sort_unstable();
        // One state record (tag 1) for each member, in the order of the ids.
        for (id, instance) in ids {
            let member = members.iter().find(|member| member.id == *id).unwrap();
            let fields: [&[u8]; 8] = [
                &[1, 0],
                &instance.to_le_bytes(),
                &1_u32.to_le_bytes(),
                &text("0.1.0"),
                &text(&member.name),
                &1_u16.to_le_bytes(),
                &text(&member.peer_ur_ls[0]),
                &0_u16.to_le_bytes(),
            ];
            let (key, value) = ([&b"m"[..], &id.to_be_bytes()].concat(), fields.concat());
            payload.push(1);
            payload.extend(
                [key.len() as u32, value.len() as u32]
                    .map(u32::to_be_bytes)
                    .concat(),
            );
            payload.extend([key, value].concat());
        }
        // The end marker (tag 3), with the numbers of state records and rows.
        payload.push(3);
        payload.extend([members.len() as u64, 0].map(u64::to_be_bytes).concat());
        let length = (payload.len() as u32).to_be_bytes();
        let stream = [&b"HFSNAP\0\x01"[..], &length, &[0; 4], &payload].concat();
        // `with` fills in the checksum.
        SnapshotStream(stream).with(2, target.cluster_id)
    }

    /// Reads a number of the header. `field` 0 is the index, 1 the term, 2 the cluster id.
    fn number(&self, field: usize) -> u64 {
        let bytes = self.0[HEADER_OFFSET + 8 * field..].first_chunk::<8>();
        u64::from_be_bytes(*bytes.unwrap())
    }

    fn index(&self) -> u64 {
        self.number(0)
    }

    /// The same with another number in the header and valid checksums. `field` 0 is the index, 1
    /// the term, 2 the cluster.
    fn with(&self, field: usize, number: u64) -> SnapshotStream {
        let mut bytes = self.0.clone();
        let at = HEADER_OFFSET + 8 * field;
        bytes[at..at + 8].copy_from_slice(&number.to_be_bytes());
        let (mut at, mut crc) = (8, 0);
        while at < bytes.len() {
            let head: [u8; 4] = *bytes[at..].first_chunk().unwrap();
            let length = u32::from_be_bytes(head) as usize;
            crc = crc32c::crc32c_append(crc, &head);
            crc = crc32c::crc32c_append(crc, &bytes[at + 8..at + 8 + length]);
            bytes[at + 4..at + 8].copy_from_slice(&crc.to_be_bytes());
            at += 8 + length;
        }
        SnapshotStream(bytes)
    }
}

/// Sends a message and a snapshot with the stolen identity.
async fn send(
    target: &Target,
    to: usize,
    message: &Raft,
    stream: &[u8],
) -> Result<PeerResponse, String> {
    let mut connection = target.connect_as(STOLEN, to).await;
    let body = body(target, to, message, stream);
    connection.call("InstallSnapshot", body).await
}

/// The complete request body.
fn body(target: &Target, to: usize, message: &Raft, stream: &[u8]) -> Vec<u8> {
    let mut body = frame(&pb::SnapshotPiece {
        hello: Some(target.hello(STOLEN, to)),
        message: message.encode().into(),
        ..pb::SnapshotPiece::default()
    });
    for chunk in stream.chunks(PIECE_BYTES) {
        body.extend(frame(&pb::SnapshotPiece {
            chunk: chunk.to_vec().into(),
            ..pb::SnapshotPiece::default()
        }));
    }
    body.extend(frame(&pb::SnapshotPiece {
        last: true,
        ..pb::SnapshotPiece::default()
    }));
    body
}

/// A snapshot message with the configuration of all members.
///
/// `term` is the sender's term. `index` and `of` are the index and term of the snapshot's last
/// entry.
fn message(target: &Target, to: usize, term: u64, index: u64, of: u64) -> Raft {
    let mut voters = target.ids.clone();
    voters.sort_unstable();
    Raft {
        kind: 4,
        to: target.ids[to],
        from: target.ids[STOLEN],
        term,
        snapshot: Some((index, of, configuration(&[&voters, &[], &[], &[]]))),
        ..Raft::default()
    }
}

async fn term(target: &Target, index: usize) -> u64 {
    target.raw(index).status().await.unwrap().raft_term
}

/// Number of snapshots from the stolen identity that a member has rejected.
async fn failures(target: &Target, to: usize) -> f64 {
    let series = format!(
        "etcd_network_snapshot_receive_failures{{From=\"{:x}\"}}",
        target.ids[STOLEN]
    );
    target.sample(to, &series).await
}

/// Checks that the snapshot is refused and counted, and that the cluster keeps its state.
async fn assert_refused(
    target: &mut Target,
    to: usize,
    message: &Raft,
    stream: &[u8],
    codes: &[u32],
    what: &str,
) {
    let before = failures(target, to).await;
    let sent = tokio::time::timeout(PATIENCE, send(target, to, message, stream)).await;
    match sent {
        Ok(Ok(response)) => assert!(codes.contains(&response.code), "{what}: {response:?}"),
        Ok(Err(error)) => panic!("{what}: {error}"),
        Err(_) => panic!("{what}: no answer"),
    }
    target.assert_serving(what).await;
    assert_eq!(failures(target, to).await, before + 1.0, "{what}");
    let found = target.raw(to).range(get("kept")).await.unwrap();
    assert_eq!(found.kvs[0].value, "kept", "{what}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn old_foreign_and_damaged_snapshots_are_refused() {
    holdfast_only!();
    let mut target = Target::start().await;
    let old = SnapshotStream::of(&target, 0).await;
    target.raw(0).put(put("kept", "kept")).await.unwrap();
    let new = SnapshotStream::of(&target, 0).await;
    let foreign = {
        let other = Target::start().await;
        other.raw(0).put(put("foreign", "foreign")).await.unwrap();
        SnapshotStream::of(&other, 0).await
    };
    target.cluster.kill(STOLEN);
    let to = target.cluster.follower().await;
    let term = term(&target, to).await;
    let ahead = new.index() + 1_000;
    // `of` is the term of the snapshot's last entry. The attacker poses as the leader of the next
    // term, because the current term has another leader. Only `usurped` claims the current term.
    let of = new.number(1);
    let announced = |index: u64| message(&target, to, term + 1, index, of);
    let usurped = message(&target, to, term, old.index(), of);
    let right = announced(old.index());
    let far = announced(ahead);
    let what = "a replayed one of another leader";
    assert_refused(&mut target, to, &usurped, &old.0, &[3], what).await;
    // With its original index, which is not ahead of the member.
    assert_refused(&mut target, to, &right, &old.0, &[9], "a replayed one").await;
    // With a message that claims a higher index.
    assert_refused(
        &mut target,
        to,
        &far,
        &old.0,
        &[3],
        "one that is announced as newer",
    )
    .await;
    // Another cluster's snapshot, first unchanged and then with a header that fits this cluster.
    assert_refused(&mut target, to, &far, &foreign.0, &[3], "another cluster's").await;
    let renamed = foreign.with(2, target.cluster_id).with(0, ahead);
    assert_refused(
        &mut target,
        to,
        &far,
        &renamed.0,
        &[3],
        "another cluster's members",
    )
    .await;
    let moved = new.with(0, ahead);
    // Damaged: truncated, with changed bytes, with trailing data, empty.
    for cut in [0, 1, 8, 20, moved.0.len() / 2, moved.0.len() - 1] {
        let what = format!("one cut at {cut}");
        assert_refused(&mut target, to, &far, &moved.0[..cut], &[3], &what).await;
    }
    for at in [0, 7, 9, 13, 17, 40, moved.0.len() / 2, moved.0.len() - 1] {
        let mut flipped = moved.0.clone();
        flipped[at] ^= 0x10;
        let what = format!("one with a flipped bit at {at}");
        assert_refused(&mut target, to, &far, &flipped, &[3], &what).await;
    }
    let longer = [&moved.0[..], &[0; 9]].concat();
    assert_refused(&mut target, to, &far, &longer, &[3], "one that is longer").await;
    // Interrupted streams.
    for pieces in [0, 1] {
        let mut connection = target.connect_as(STOLEN, to).await;
        let mut call = connection.begin("InstallSnapshot").await.unwrap();
        call.send_message(&pb::SnapshotPiece {
            hello: Some(target.hello(STOLEN, to)),
            message: far.encode().into(),
            ..pb::SnapshotPiece::default()
        })
        .await
        .unwrap();
        for _ in 0..pieces {
            let chunk = moved.0[..100].to_vec().into();
            let piece = pb::SnapshotPiece {
                chunk,
                ..pb::SnapshotPiece::default()
            };
            call.send_message(&piece).await.unwrap();
        }
    }
    target.assert_serving("broken streams").await;
    target.cluster.restart(STOLEN);
    target.assert_serving("the return of the right one").await;
}

/// Repeated invalid snapshots must not fill the text log. Each is counted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: sends 450 snapshots"]
async fn repeated_invalid_snapshots_do_not_flood_the_log() {
    const ROUNDS: usize = 150;
    holdfast_only!();
    let mut target = Target::start().await;
    let new = SnapshotStream::of(&target, 0).await;
    target.cluster.kill(STOLEN);
    let to = target.cluster.follower().await;
    let term = term(&target, to).await;
    let (ahead, of) = (new.index() + 1_000, new.number(1));
    let moved = new.with(0, ahead);
    let far = message(&target, to, term + 1, ahead, of);
    let elsewhere = message(&target, to, term + 1, ahead + 1, of);
    let usurped = message(&target, to, term, ahead, of);
    let damaged = &moved.0[..moved.0.len() - 1];
    // Refused at the first check, during the transfer, and after the complete transfer.
    let kinds = [(&usurped, damaged), (&far, damaged), (&elsewhere, &moved.0)];
    let bodies = kinds.map(|(message, stream)| body(&target, to, message, stream));
    let before = failures(&target, to).await;
    let log = target.cluster.member(to).log().clone();
    let mark = log.len();
    let started_at = std::time::Instant::now();
    let mut connection = target.connect_as(STOLEN, to).await;
    for _ in 0..ROUNDS {
        for body in &bodies {
            let call = connection.call("InstallSnapshot", body.clone());
            let response = tokio::time::timeout(PATIENCE, call).await.unwrap().unwrap();
            assert_eq!(response.code, 3, "{response:?}");
        }
    }
    let sent = (ROUNDS * bodies.len()) as f64;
    assert_eq!(failures(&target, to).await - before, sent);
    let lines = log.len() - mark;
    let max_lines = 50 + 10 * (started_at.elapsed().as_secs() as usize + 1);
    assert!(
        lines < max_lines,
        "{lines} lines in {:?}",
        started_at.elapsed()
    );
    let look = move || log.wait_after(mark, "rejected a snapshot", PATIENCE);
    let logged = tokio::task::spawn_blocking(look).await.unwrap();
    assert!(logged.is_some(), "not a word in the log");
    target.assert_serving("a flood").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_contradicts_its_raft_message_stops_no_member() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.raw(0).put(put("kept", "kept")).await.unwrap();
    let new = SnapshotStream::of(&target, 0).await;
    target.cluster.kill(STOLEN);
    let to = target.cluster.follower().await;
    let term = term(&target, to).await;
    let ahead = new.index() + 1_000;
    let moved = new.with(0, ahead);
    let of = new.number(1);
    let mut ids = target.ids.clone();
    ids.sort_unstable();
    // The snapshot is valid, but the message has another configuration, index or term. The first
    // two lists of a configuration are the voters and the learners.
    let with = |lists: &[&[u64]; 4]| Raft {
        snapshot: Some((ahead, of, configuration(lists))),
        ..message(&target, to, term + 1, ahead, of)
    };
    let reversed: Vec<u64> = ids.iter().rev().copied().collect();
    let wrong = [
        ("other members", with(&[&[ids[0], ids[1]], &[], &[], &[]])),
        (
            "one more",
            with(&[&[&ids[..], &[77]].concat(), &[], &[], &[]]),
        ),
        ("a learner", with(&[&ids[..2], &ids[2..], &[], &[]])),
        ("another order", with(&[&reversed, &[], &[], &[]])),
        ("only itself", with(&[&[target.ids[to]], &[], &[], &[]])),
        ("without itself", with(&[&[77], &[], &[], &[]])),
        ("nobody", with(&[&[], &[], &[], &[]])),
        ("twice", with(&[&[ids[0], ids[0]], &[], &[], &[]])),
        ("two configurations", with(&[&ids, &[], &ids, &[]])),
        (
            "another place",
            message(&target, to, term + 1, ahead + 1, of),
        ),
        (
            "another term",
            message(&target, to, term + 1, ahead, of + 1),
        ),
        (
            "the end of numbers",
            message(&target, to, term + 1, u64::MAX, of),
        ),
    ];
    for (what, message) in &wrong {
        assert_refused(&mut target, to, message, &moved.0, &[3, 9], what).await;
    }
    target.cluster.restart(STOLEN);
    target.assert_serving("the return of the right one").await;
}

/// Otherwise, the other tests could pass because their snapshots are invalid anyway.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn the_forged_snapshot_is_accepted_if_nothing_is_wrong_with_it() {
    holdfast_only!();
    let mut target = Target::start().await;
    let new = SnapshotStream::of(&target, 0).await;
    target.cluster.kill(STOLEN);
    let to = target.cluster.follower().await;
    let ahead = new.index() + 1_000;
    let right = message(
        &target,
        to,
        term(&target, to).await + 1,
        ahead,
        new.number(1),
    );
    let response = send(&target, to, &right, &new.with(0, ahead).0)
        .await
        .unwrap();
    assert_eq!(response.code, 0, "{response:?}");
}
