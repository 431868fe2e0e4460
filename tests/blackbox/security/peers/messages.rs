//! Attacks on the message stream with a stolen member key. The real member is down, and the
//! attacker can send any message.

use super::attacker::{PeerCall, Target, frame, framed};
use bytes::Bytes;
use holdfast_harness::raft_message::{Entry, Raft, configuration, forward, origin, refused};
use holdfast_harness::{PATIENCE, eventually, holdfast_only, peak_rss_bytes, wire::put};
use holdfast_proto::peer as pb;

// The message types in `Raft::kind`, numbered as in the peer protocol.
const APPEND: u8 = 0;
const APPEND_RESPONSE: u8 = 1;
const VOTE: u8 = 2;
const SNAPSHOT: u8 = 4;
const HEARTBEAT: u8 = 5;
const HEARTBEAT_RESPONSE: u8 = 6;
const READ_INDEX: u8 = 8;
const READ_INDEX_RESPONSE: u8 = 9;
const PRE_VOTE_RESPONSE: u8 = 11;

/// The member whose key was stolen.
const STOLEN: usize = 2;

fn batch(messages: Vec<Vec<u8>>) -> pb::MessageBatch {
    pb::MessageBatch {
        messages: messages.into_iter().map(Bytes::from).collect(),
        ..pb::MessageBatch::default()
    }
}

/// The current state of the cluster.
struct RaftStatus {
    term: u64,
    applied: u64,
    leader: usize,
}

async fn raft_status(target: &Target) -> RaftStatus {
    let leader = target.cluster.leader().await;
    let status = target.raw(leader).status().await.unwrap();
    RaftStatus {
        term: status.raft_term,
        applied: status.raft_applied_index,
        leader,
    }
}

impl Target {
    /// A message to a member from the stolen identity.
    fn raft(&self, to: usize, kind: u8, term: u64) -> Raft {
        Raft {
            kind,
            to: self.ids[to],
            from: self.ids[STOLEN],
            term,
            ..Raft::default()
        }
    }
}

/// Sends messages to both other members on new streams and waits until they are processed.
async fn send(target: &Target, make: impl Fn(usize) -> Vec<Vec<u8>>) {
    for to in [0, 1] {
        let mut call = target.open_stream_as(STOLEN, to).await;
        let _ = call.send_message(&batch(make(to))).await;
        // The response to the probe arrives after the earlier messages were processed.
        let probe = pb::MessageBatch {
            probe: 7,
            ..pb::MessageBatch::default()
        };
        if call.send_message(&probe).await.is_ok() {
            let _ = tokio::time::timeout(PATIENCE, call.receive()).await;
        }
    }
}

/// Checks that both members reject, count and log all messages, and continue to work. `make` builds
/// the messages for a member index.
async fn refused_by_both(target: &mut Target, what: &str, make: impl Fn(usize) -> Vec<Vec<u8>>) {
    let before = [
        target.refused_messages(0).await,
        target.refused_messages(1).await,
    ];
    let count = make(0).len() as f64;
    send(target, &make).await;
    target.assert_serving(what).await;
    for (index, before) in before.into_iter().enumerate() {
        let counted = target.refused_messages(index).await - before;
        assert!(counted >= count, "{what}: m{index} counted {counted}");
        // If there are many errors in a short time, only some are logged.
        let log = target.cluster.member(index).log();
        let logged = log.contains("a message of another member was refused");
        assert!(logged, "{what}: m{index} says nothing of it");
    }
}

/// Checks that the member ends the call with this gRPC code.
async fn ended_with(mut call: PeerCall, code: u32, what: &str) {
    let response = tokio::time::timeout(PATIENCE, call.end()).await;
    let response = response.unwrap_or_else(|_| panic!("{what}: the stream goes on"));
    let response = response.unwrap();
    assert_eq!(response.code, code, "{what}: {response:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn batches_out_of_bounds_end_their_stream() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.kill(STOLEN);
    let second = pb::MessageBatch {
        hello: Some(target.hello(STOLEN, 0)),
        ..pb::MessageBatch::default()
    };
    // Each body with its gRPC code: 3 `InvalidArgument`, 8 `ResourceExhausted`, 9
    // `FailedPrecondition`.
    let bodies = [
        // One byte more than the maximum request size with its overhead.
        ("oversized", vec![0, 0x10, 0x10, 0, 1], 8),
        ("claimed", vec![0, 0xff, 0xff, 0xff, 0xff], 8),
        ("zeros", framed(&vec![0; 32 << 20]), 3),
        ("too many", frame(&batch(vec![vec![0]; 4_097])), 3),
        ("millions of nothing", framed(&[0x12, 0].repeat(4 << 20)), 3),
        ("an empty one", frame(&batch(vec![vec![]])), 3),
        ("garbage", framed(b"\xff\xff\xff\xff"), 3),
        ("compressed", vec![1, 0, 0, 0, 0], 3),
        ("a second Hello", frame(&second), 9),
    ];
    for (what, body, code) in bodies {
        let mut call = target.open_stream_as(STOLEN, 0).await;
        let _ = call.send_bytes(body).await;
        ended_with(call, code, what).await;
        target.assert_serving(what).await;
    }
    // A new stream replaces the older one, which ends with `Aborted` (10).
    let older = target.open_stream_as(STOLEN, 0).await;
    let _newer = target.open_stream_as(STOLEN, 0).await;
    ended_with(older, 10, "an older stream").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn malformed_raft_messages_are_refused() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.kill(STOLEN);
    let now = raft_status(&target).await;
    let garbage = |_: usize| {
        vec![
            b"garbage".to_vec(),
            vec![1],
            vec![1, 1],
            vec![2, 1, 5, 0],
            vec![1, 4],
            [&[1, 2][..], &[0; 16], &u32::MAX.to_le_bytes()].concat(),
            [&[1, 3][..], &[0; 8], &[2], &[0; 4]].concat(),
        ]
    };
    refused_by_both(&mut target, "garbage", garbage).await;
    let ids = target.ids.clone();
    let whole = |to: usize| Raft {
        kind: HEARTBEAT,
        to: ids[to],
        from: ids[STOLEN],
        term: now.term,
        ..Raft::default()
    };
    // Local message types (MsgHup and others), truncated and overlong messages, a wrong recipient,
    // a missing term.
    let forged = |to: usize| {
        let right = whole(to).encode();
        let others = |from: u64, to: u64| {
            Raft {
                from,
                to,
                ..whole(0)
            }
            .encode()
        };
        vec![
            Raft {
                kind: 12,
                ..whole(to)
            }
            .encode(),
            right[..right.len() - 1].to_vec(),
            [&right[..], &[0]].concat(),
            others(ids[1 - to], ids[to]),
            others(ids[to], ids[to]),
            others(0, ids[to]),
            others(ids[STOLEN], ids[1 - to]),
            Raft {
                term: 0,
                ..whole(to)
            }
            .encode(),
        ]
    };
    refused_by_both(&mut target, "forged messages", forged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::too_many_lines, reason = "one case after the other")]
async fn messages_that_would_panic_a_trusting_raft_are_refused() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.kill(STOLEN);
    let base = [0, 1].map(|to| target.raft(to, HEARTBEAT, 0));
    let now = raft_status(&target).await;
    let (term, applied) = (now.term, now.applied);
    let raft = |to: usize, kind: u8, term: u64| Raft {
        kind,
        term,
        to: base[to].to,
        from: base[to].from,
        ..Raft::default()
    };
    let entry = |index: u64, term: u64| Entry {
        kind: 0,
        term,
        index,
        context: Vec::new(),
        data: Vec::new(),
    };
    let impossible = |to: usize| {
        let append = |index: u64, log_term: u64, entries: Vec<Entry>| Raft {
            index,
            log_term,
            entries,
            commit: index,
            ..raft(to, APPEND, term + 1)
        };
        let snapshot = |voters: &[u64]| Raft {
            snapshot: Some((applied + 9, term, configuration(&[voters, &[], &[], &[]]))),
            ..raft(to, SNAPSHOT, term + 1)
        };
        [
            // Would replace committed entries.
            append(applied - 1, term, vec![entry(applied, term + 1)]),
            // Gaps, decreasing terms, extreme terms and indexes.
            append(applied, term, vec![entry(applied + 2, term)]),
            append(applied, term, vec![entry(applied + 1, term - 1)]),
            append(applied, term, vec![entry(applied + 1, u64::MAX)]),
            append(u64::MAX, term, vec![entry(0, term)]),
            append(
                1 << 62,
                term,
                vec![entry((1 << 62) + 1, term), entry(7, term)],
            ),
            // After the end of the log, no term can be valid.
            append(applied + 1_000, 0, Vec::new()),
            append(applied + 1_000, 0, vec![entry(applied + 1_001, term)]),
            append(applied, term + 2, Vec::new()),
            // A response to a read, without the entry that identifies the read.
            raft(to, READ_INDEX_RESPONSE, term),
            // Without contents, or with an invalid configuration.
            snapshot(&[]),
            snapshot(&[1, 1]),
            Raft {
                snapshot: Some((applied + 9, term, Vec::new())),
                ..raft(to, SNAPSHOT, term + 1)
            },
            raft(to, SNAPSHOT, term + 1),
            // A context that is too long, and one that resembles that of a leader transfer.
            Raft {
                context: vec![1; 65],
                ..raft(to, HEARTBEAT, term)
            },
            Raft {
                context: b"CampaignTransfers".to_vec(),
                ..raft(to, VOTE, term)
            },
            // An extreme term, and an extreme commit index.
            raft(to, HEARTBEAT, u64::MAX),
            Raft {
                commit: u64::MAX,
                ..raft(to, HEARTBEAT, term)
            },
        ]
        .iter()
        .map(Raft::encode)
        .collect()
    };
    refused_by_both(&mut target, "impossible messages", impossible).await;
    // For the leader only: acknowledgements of entries that it has not sent, and messages of
    // another leader. The context of a read must be short and start with the sender's id.
    let now = raft_status(&target).await;
    let to = now.leader;
    let before = target.refused_messages(to).await;
    let mut call = target.open_stream_as(STOLEN, to).await;
    let reading = |contexts: &[&[u8]]| {
        let entries = contexts.iter().map(|context| Entry {
            data: context.to_vec(),
            ..entry(0, 0)
        });
        Raft {
            entries: entries.collect(),
            ..target.raft(to, READ_INDEX, 0)
        }
    };
    let own = target.ids[STOLEN].to_le_bytes();
    let others = target.ids[to].to_le_bytes();
    let long = [&own[..], &[1; 57]].concat();
    let messages = [
        reading(&[]),
        reading(&[&own, &own]),
        reading(&[&long]),
        reading(&[&others]),
        Raft {
            index: now.applied + 1_000,
            ..target.raft(to, APPEND_RESPONSE, now.term)
        },
        Raft {
            commit: 1,
            ..target.raft(to, HEARTBEAT, now.term)
        },
        Raft {
            index: now.applied,
            log_term: now.term,
            ..target.raft(to, APPEND, now.term)
        },
    ];
    call.send_message(&batch(messages.iter().map(Raft::encode).collect()))
        .await
        .unwrap();
    eventually(PATIENCE, "they are counted", async || {
        (target.refused_messages(to).await >= before + messages.len() as f64).then_some(())
    })
    .await;
    drop(call);
    target.assert_serving("messages to the leader").await;
    assert_eq!(
        raft_status(&target).await.term,
        now.term,
        "no election was needed"
    );
}

/// A second leader in the same term is not accepted: no member follows it or stops because of it
/// (`LostData`).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn no_member_follows_a_second_leader_of_the_same_term() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.kill(STOLEN);
    let now = raft_status(&target).await;
    let base = [0, 1].map(|to| target.raft(to, HEARTBEAT, now.term));
    let usurping = |to: usize| {
        let as_leader = |kind: u8, commit: u64| Raft {
            kind,
            commit,
            index: now.applied,
            log_term: now.term,
            term: now.term,
            to: base[to].to,
            from: base[to].from,
            ..Raft::default()
        };
        let heartbeat = Raft {
            index: 0,
            log_term: 0,
            ..as_leader(HEARTBEAT, now.applied + 1_000)
        };
        vec![as_leader(APPEND, now.applied).encode(), heartbeat.encode()]
    };
    refused_by_both(&mut target, "a second leader", usurping).await;
    assert_eq!(
        raft_status(&target).await.term,
        now.term,
        "no election was needed"
    );
}

/// A single message must not raise the term so far that no later terms are left.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn no_message_moves_the_term_without_bounds() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.kill(STOLEN);
    let base = [0, 1].map(|to| target.raft(to, HEARTBEAT, 0));
    let far = |to: usize| {
        let raft = |kind: u8, context: &[u8], reject: u8| {
            Raft {
                kind,
                reject,
                context: context.to_vec(),
                term: 1 << 62,
                to: base[to].to,
                from: base[to].from,
                ..Raft::default()
            }
            .encode()
        };
        vec![
            raft(HEARTBEAT, b"", 0),
            raft(VOTE, b"CampaignTransfer", 0),
            raft(PRE_VOTE_RESPONSE, b"", 1),
        ]
    };
    refused_by_both(&mut target, "a term of the far future", far).await;
    let now = raft_status(&target).await;
    assert!(now.term < 1 << 48, "term {}", now.term);
}

/// Entries that cannot be applied must not enter the log, because every member would stop, and
/// again after each restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_command_that_cannot_be_applied_does_not_enter_the_log() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.kill(STOLEN);
    let now = raft_status(&target).await;
    // A command has a length, a type, a tenant and a body. These are one that is truncated, one of
    // an unknown type, and a membership change in a normal entry.
    let removal = command(14, &varint(target.ids[1]));
    let adding = command(
        12,
        &[&varint(77)[..], &[1, 21], b"http://127.0.0.1:1234", &[0, 1]].concat(),
    );
    let poisons = [
        ("bytes", b"\xff\xff\xff\xffgarbage".to_vec()),
        ("a command that is cut off", removal[..8].to_vec()),
        ("an unknown command", command(99, b"body")),
        ("a removal", removal),
        ("an addition", adding),
    ];
    for (what, poison) in poisons {
        let leader = target.cluster.leader().await;
        let before = target.refused_messages(leader).await;
        let mut call = target.open_stream_as(STOLEN, leader).await;
        let message = forward(9, now.term, &[(1, poison)]);
        call.send_message(&batch(vec![message])).await.unwrap();
        eventually(PATIENCE, "it is counted", async || {
            let ended = target.raw(leader).status().await.is_err();
            (ended || target.refused_messages(leader).await > before).then_some(())
        })
        .await;
        drop(call);
        target.assert_serving(what).await;
        assert_eq!(members(&target).await, 3, "{what}");
    }
    // A restart replays the log, and would fail on such an entry.
    for index in [0, 1] {
        target.cluster.kill(index);
    }
    target.cluster.restart_all(&[0, 1, 2]);
    target.assert_serving("a restart of all").await;
}

/// Proposals forwarded for another process, rejections without a request, and responses to reads of
/// others have no effect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn unsolicited_responses_have_no_effect() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.kill(STOLEN);
    let now = raft_status(&target).await;
    let base = [0, 1].map(|to| target.raft(to, READ_INDEX_RESPONSE, now.term));
    send(&target, |to| {
        let context = origin(base[to].to, 1, now.term);
        let response = Raft {
            kind: READ_INDEX_RESPONSE,
            term: now.term,
            index: 1 << 40,
            to: base[to].to,
            from: base[to].from,
            entries: vec![Entry {
                kind: 0,
                term: 0,
                index: 0,
                context: Vec::new(),
                data: context,
            }],
            ..Raft::default()
        };
        vec![
            refused(1, 0, &[0, 1, 2, u64::MAX]),
            refused(u64::MAX, 1, &[1]),
            forward(u64::MAX, now.term, &[(u64::MAX, Vec::new())]),
            forward(9, now.term + 5, &[(1, b"garbage".to_vec())]),
            forward(9, 0, &[]),
            response.encode(),
        ]
    })
    .await;
    target.assert_serving("answers to nothing").await;
}

/// A stream of invalid messages must not fill the text log or slow down the members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn repeated_invalid_messages_do_not_flood_the_log() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.kill(STOLEN);
    let before = target.refused_messages(0).await;
    let mark = target.cluster.member(0).log().len();
    let mut call = target.open_stream_as(STOLEN, 0).await;
    let nonsense = Bytes::from(frame(&batch(vec![b"nonsense".to_vec(); 4_096])));
    let started_at = std::time::Instant::now();
    for round in 0..20 {
        call.send_bytes(nonsense.clone()).await.unwrap();
        if round % 10 == 0 {
            let raw = target.raw(0);
            let written = async || raw.put(put("during", "the flood")).await.ok();
            eventually(PATIENCE, "a put during the flood", written).await;
        }
    }
    eventually(PATIENCE, "all is counted", async || {
        let counted = target.refused_messages(0).await - before;
        let lines = target.cluster.member(0).log().len() - mark;
        (counted >= 20.0 * 4_096.0 || lines > 10_000).then_some(())
    })
    .await;
    let lines = target.cluster.member(0).log().len() - mark;
    let max_lines = 100 + 30 * (started_at.elapsed().as_secs() as usize + 1);
    assert!(
        lines < max_lines,
        "{lines} lines in {:?}",
        started_at.elapsed()
    );
    drop(call);
    target.assert_serving("a flood").await;
}

/// The data that a leader sends to a slow follower is bounded, however often it is requested.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn endless_requests_of_a_follower_use_bounded_memory_on_the_leader() {
    holdfast_only!();
    let mut target = Target::start().await;
    target.cluster.lead(0).await;
    target.cluster.kill(STOLEN);
    let value = "v".repeat(500 << 10);
    for number in 0..8 {
        let key = format!("large/{number}");
        target.raw(0).put(put(&key, &value)).await.unwrap();
    }
    let now = raft_status(&target).await;
    assert_eq!(now.leader, 0);
    let pid = target.cluster.member(0).pid();
    let before = peak_rss_bytes(pid);
    // Heartbeat responses and rejected appends both ask the leader to send the large entries again.
    let alive = target.raft(0, HEARTBEAT_RESPONSE, now.term).encode();
    let rejection = |index: u64| Raft {
        reject: 1,
        index,
        reject_hint: index - 1,
        log_term: 1,
        ..target.raft(0, APPEND_RESPONSE, now.term)
    };
    let rejections = (2..now.applied)
        .rev()
        .map(|index| rejection(index).encode());
    let mut call = target.open_stream_as(STOLEN, 0).await;
    for messages in [vec![alive; 4_096], rejections.take(4_096).collect()] {
        // The attacker does not read the responses.
        let _ = call.send_message(&batch(messages)).await;
        target.assert_serving("what a member asks for").await;
    }
    let grown = peak_rss_bytes(pid).saturating_sub(before) >> 20;
    assert!(grown < 400, "{grown} MiB more than before");
}

/// Number of members.
async fn members(target: &Target) -> usize {
    target.raw(0).member_list().await.unwrap().len()
}

/// A command of the server itself in the tenant `default`.
pub(crate) fn command(kind: u8, body: &[u8]) -> Vec<u8> {
    let rest = [&[kind], &1_u32.to_le_bytes()[..], body].concat();
    let length = u32::try_from(rest.len()).unwrap();
    [&length.to_le_bytes()[..], &rest].concat()
}

/// Encodes a number with seven bits in each byte, lowest bits first.
pub(crate) fn varint(mut number: u64) -> Vec<u8> {
    let mut out = Vec::new();
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
    out
}
