//! Concurrent operations: waiting reads, cancelled requests and simultaneous changes, and their
//! records in the audit log.

use holdfast_harness::security::audit::AuditedServer;
use holdfast_harness::{
    AuthServer,
    Kind::{Read, Readwrite},
    PATIENCE, Raw, RawWatch, Server, ServerOptions, denied, denied_or_bad_token, holdfast_only,
    password_of, soon, unidentified, unread_response, watch_key, watch_prefix, watch_refusal,
    wire::{IntoOp, always, get, put, put_leased, range, revision},
};
use holdfast_proto::etcdserverpb as pb;
use serde_json::Value;
use std::{
    collections::BTreeSet,
    pin::pin,
    time::{Duration, Instant},
};
use tokio::{sync::mpsc, task::JoinHandle};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

const RANGE: &str = "/etcdserverpb.KV/Range";

/// The ways in which a user loses access to its own read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    Permission,
    Role,
    User,
}

#[tokio::test]
async fn a_read_that_waited_for_memory_is_authorized_again() {
    holdfast_only!();
    let options = ServerOptions::new().flag("--memory-budget-bytes=16777216");
    let auth_server = AuthServer::start_with(options).await;
    let root = &auth_server.root;
    // Both ranges are large and exceed the share of a user together.
    root.fill("/app/", 2_300, &"v".repeat(2_800)).await;
    root.fill("/secret/", 2_100, "old").await;
    for loss in [Loss::User, Loss::Role, Loss::Permission] {
        let permissions = [
            (Read, "/app/", "/app0"),
            (Read, "/secret/", "/secret0"),
            (Read, "a", ""),
        ];
        auth_server.add_user("alice", &permissions).await;
        let login = root.authenticate("alice", &password_of("alice")).await;
        let token = login.unwrap();
        let endpoint = auth_server.server.endpoint();
        // A response that is not read occupies the user's memory, so the next two reads must wait.
        let wanted = range("/app/", "/app0");
        let unread = unread_response(&endpoint, Some(&token), RANGE, wanted, PATIENCE).await;
        let unread: Streaming<pb::RangeResponse> = unread.unwrap();
        let alice = auth_server.server.raw().await.with_token(&token);
        let waiting: [JoinHandle<Result<usize, Status>>; 2] = {
            let (one, other) = (alice.clone(), alice.clone());
            let wanted = range("/secret/", "/secret0");
            let txn = always(vec![wanted.clone().op()]);
            [
                tokio::spawn(
                    async move { one.range(wanted).await.map(|response| response.kvs.len()) },
                ),
                tokio::spawn(async move {
                    other
                        .txn(txn)
                        .await
                        .map(|response| response.responses.len())
                }),
            ]
        };
        // Requests of one connection start in order. So once this short read is done, the two large
        // ones have passed their first permission check.
        let fence = tokio::spawn(async move { alice.range(get("a")).await });
        soon("a short read goes on", fence).await.unwrap().unwrap();
        match loss {
            Loss::Permission => drop(
                root.role_revoke("alice", "/secret/", "/secret0")
                    .await
                    .unwrap(),
            ),
            Loss::Role => drop(root.user_revoke_role("alice", "alice").await.unwrap()),
            Loss::User => drop(root.user_delete("alice").await.unwrap()),
        }
        root.put(put("/secret/00000000", "written afterwards"))
            .await
            .unwrap();
        for read in &waiting {
            assert!(!read.is_finished(), "{loss:?}: the read did not wait");
        }
        // Free the memory, which lets the waiting reads continue.
        drop(unread);
        for read in waiting {
            let response = soon("an answer when there is room", read).await.unwrap();
            eprintln!("{loss:?}: {response:?}");
            denied_or_bad_token(response);
        }
        if loss != Loss::User {
            root.user_delete("alice").await.unwrap();
        }
        root.role_delete("alice").await.unwrap();
    }
}

/// Sends a request and cancels it after this time, with microsecond precision. `None` if it was
/// cancelled.
async fn cancel_after<F: Future>(after: Duration, call: F) -> Option<F::Output> {
    let started_at = Instant::now();
    let mut call = pin!(call);
    while started_at.elapsed() < after {
        tokio::select! {
            biased;
            response = &mut call => return Some(response),
            () = tokio::task::yield_now() => {}
        }
    }
    None
}

/// The shortest duration of three calls.
async fn time_of<F: Future<Output = Result<T, Status>>, T>(
    mut call: impl FnMut() -> F,
) -> Duration {
    let mut best = Duration::MAX;
    for _ in 0..3 {
        let started_at = Instant::now();
        assert!(call().await.is_ok());
        best = best.min(started_at.elapsed());
    }
    best
}

#[tokio::test]
async fn a_canceled_call_is_recorded_in_the_audit_log() {
    holdfast_only!();
    let audited = AuditedServer::start("rules:\n- level: keys\n", &[]).await;
    let (root, file) = (&audited.auth_server.root, &audited.file);
    let usual = time_of(|| root.put(put("/usual", "v"))).await;
    let mut canceled = 0;
    // Spread the cancellations over the duration of a put, so that some puts still take effect.
    for step in 0..200_u32 {
        let call = root.put(put(&format!("/put/{step:03}"), "v"));
        let response = cancel_after(usual * step / 200, call).await;
        canceled += usize::from(response.is_none());
    }
    // This put follows the cancelled ones on the connection and in the raft log, so it waits for
    // them.
    root.put(put("/last", "v")).await.unwrap();
    let stored = root.range(range("/put/", "/put0")).await.unwrap();
    let stored: BTreeSet<_> = holdfast_harness::wire::keys(&stored).into_iter().collect();
    eprintln!(
        "{canceled} given up after at most {usual:?}, {} carried out",
        stored.len()
    );
    let unrecorded = async || {
        let records = file.records();
        let puts = records.iter().filter(|record| record["rpc"] == "KV/Put");
        let logged: BTreeSet<_> = puts
            .filter_map(|record| record["keys"][0][0].as_str().map(str::to_owned))
            .collect();
        stored.difference(&logged).cloned().collect::<Vec<_>>()
    };
    wait_until_recorded("every put that was carried out", unrecorded).await;

    // Repeat the check with grants of a role.
    root.role_add("r").await.unwrap();
    let users: Vec<_> = (0..60_u32).map(|user| format!("u{user}")).collect();
    for user in &users {
        root.user_add_without_password(user).await.unwrap();
    }
    for (step, user) in (0_u32..).zip(&users) {
        cancel_after(usual * step / 60, root.user_grant_role(user, "r")).await;
    }
    root.put(put("/last", "v")).await.unwrap();
    let mut granted = Vec::new();
    for user in &users {
        if !root.user_get(user).await.unwrap().is_empty() {
            granted.push(user.clone());
        }
    }
    eprintln!("{} of {} grants carried out", granted.len(), users.len());
    let unrecorded = async || {
        let records = file.records();
        let logged = |user: &String| {
            let object = format!("{user}, role r");
            records
                .iter()
                .any(|record| record["rpc"] == "Auth/UserGrantRole" && record["object"] == *object)
        };
        let missing = granted.iter().filter(|user| !logged(user));
        missing.cloned().collect::<Vec<_>>()
    };
    wait_until_recorded("every grant that was carried out", unrecorded).await;
    let canceled = |record: &Value| record["outcome"] == "Canceled";
    assert!(
        file.records().iter().any(canceled),
        "none was given up in time"
    );
}

/// Waits until no record is missing in the log.
async fn wait_until_recorded(what: &str, missing: impl AsyncFn() -> Vec<String>) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let missing = missing().await;
        if missing.is_empty() {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "{what}: no record of {missing:?}"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn the_audit_log_names_the_changed_user_or_role() {
    holdfast_only!();
    let audited = AuditedServer::start("", &[]).await;
    let (root, file) = (&audited.auth_server.root, &audited.file);
    root.user_add("alice", "a long password").await.unwrap();
    root.role_add("r").await.unwrap();
    root.role_grant("r", (Readwrite, "/k/", "/k0"))
        .await
        .unwrap();
    root.user_grant_role("alice", "r").await.unwrap();
    root.change_password("alice", "another long password")
        .await
        .unwrap();
    root.user_revoke_role("alice", "r").await.unwrap();
    root.role_revoke("r", "/k/", "/k0").await.unwrap();
    root.role_delete("r").await.unwrap();
    root.user_delete("alice").await.unwrap();
    // Failed requests are logged too.
    root.user_delete("nobody").await.unwrap_err();
    root.alarm(pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: 0x2a,
        alarm: pb::AlarmType::Nospace.into(),
    })
    .await
    .unwrap();
    let expected = [
        ("Auth/UserAdd", "alice"),
        ("Auth/RoleAdd", "r"),
        ("Auth/RoleGrantPermission", "r, ReadWrite [/k/, /k0)"),
        ("Auth/UserGrantRole", "alice, role r"),
        ("Auth/UserChangePassword", "alice"),
        ("Auth/UserRevokeRole", "alice, role r"),
        ("Auth/RoleRevokePermission", "r, [/k/, /k0)"),
        ("Auth/RoleDelete", "r"),
        ("Auth/UserDelete", "alice"),
        ("Auth/UserDelete", "nobody"),
        ("Maintenance/Alarm", "2a, NoSpace"),
    ];
    let unlogged = async || {
        let records = file.records();
        let logged = |rpc: &str, object: &str| {
            let mut of_root = records
                .iter()
                .filter(|record| record["principal"] == "root" && record["rpc"] == rpc);
            of_root.any(|record| record["object"] == object)
        };
        let unlogged = expected.iter().filter(|(rpc, object)| !logged(rpc, object));
        unlogged
            .map(|(rpc, object)| format!("{rpc} of {object}"))
            .collect()
    };
    wait_until_recorded("what was changed", unlogged).await;
}

#[tokio::test]
async fn the_log_names_the_lease_that_was_revoked() {
    holdfast_only!();
    let audited = AuditedServer::start("", &[]).await;
    let (root, file) = (&audited.auth_server.root, &audited.file);
    let request = pb::LeaseGrantRequest {
        ttl: 600,
        id: 0xbeef,
    };
    root.grant(request).await.unwrap();
    root.revoke(0xbeef).await.unwrap();
    let record = file.end_of("Lease/LeaseRevoke", "root").await;
    let object = record["object"].as_str().unwrap_or_default();
    assert_eq!(object.trim_start_matches('0'), "beef", "{record}");
}

#[tokio::test]
async fn a_user_can_run_only_one_password_change_at_a_time() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let alice = auth_server.user("alice", &[(Readwrite, "a", "")]).await;
    let change = |turn: usize| {
        let alice = alice.clone();
        let password = format!("long password {turn}");
        tokio::spawn(async move { alice.change_password("alice", &password).await })
    };
    let changes: Vec<_> = (0..20).map(change).collect();
    // Other requests are not blocked meanwhile.
    auth_server.root.put(put("b", "1")).await.unwrap();
    let (mut refused, mut changed) = (0, Vec::new());
    for (turn, change) in changes.into_iter().enumerate() {
        match soon("an answer", change).await.unwrap() {
            Ok(_) => changed.push(turn),
            Err(status) if status.code() == Code::ResourceExhausted => {
                assert_eq!(status.message(), "etcdserver: too many requests");
                refused += 1;
            }
            // The first change has invalidated the token.
            status => denied_or_bad_token(status),
        }
    }
    eprintln!("{refused} refused, changed by {changed:?}");
    assert!(refused > 0, "nobody was refused; changed by {changed:?}");
    let newest = changed.last().expect("one change went through");
    let password = format!("long password {newest}");
    let alice = auth_server.root.login("alice", &password).await.unwrap();
    // The lock is free again for other changes.
    alice
        .change_password("alice", "the last password")
        .await
        .unwrap();
    let root = &auth_server.root;
    root.change_password("alice", "by somebody else")
        .await
        .unwrap();
    root.user_delete("alice").await.unwrap();
}

#[tokio::test]
async fn unauthenticated_callers_do_not_learn_the_revision() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let (root, nobody) = (&auth_server.root, auth_server.anonymous());
    for _ in 0..3 {
        root.put(put("a", "1")).await.unwrap();
    }
    let open = nobody.auth_status().await.unwrap();
    assert!(open.enabled);
    assert_eq!(revision(&open.header), 0, "{open:?}");
    let refused = RawWatch::open(&nobody).create(watch_key("a")).await;
    unidentified(watch_refusal(&refused));
    assert_eq!(revision(&refused.header), 0, "{refused:?}");
    // Authenticated users get the revision.
    let status = root.auth_status().await.unwrap();
    assert_eq!(revision(&status.header), root.revision().await);
    let alice = auth_server.user("alice", &[]).await;
    let refused = RawWatch::open(&alice).create(watch_key("a")).await;
    denied(watch_refusal(&refused));
    assert_eq!(revision(&refused.header), root.revision().await);
}

#[tokio::test]
async fn the_first_watch_of_a_process_gets_its_history() {
    holdfast_only!();
    let look = async |round: usize| {
        let started = tokio::task::spawn_blocking(Server::start).await;
        let server = started.unwrap();
        let raw = server.raw().await;
        for value in ["1", "2", "3"] {
            raw.put(put("/s/1", value)).await.unwrap();
        }
        let request = pb::WatchCreateRequest {
            start_revision: 1,
            ..watch_prefix("/s/")
        };
        let (mut watch, _) = RawWatch::on(&raw, request).await;
        let what = format!("the history, round {round}");
        let events = soon(&what, watch.events(3)).await;
        assert_eq!(events.len(), 3);
    };
    // A race at startup shows only sometimes, so start 15 servers, three at a time.
    for round in 0..5 {
        let first = round * 3;
        tokio::join!(look(first), look(first + 1), look(first + 2));
    }
}

/// Opens a keep-alive stream and sends one request.
async fn keep_alive(
    by: &Raw,
    id: i64,
) -> Result<
    (
        mpsc::Sender<pb::LeaseKeepAliveRequest>,
        Streaming<pb::LeaseKeepAliveResponse>,
    ),
    Status,
> {
    let (sender, receiver) = mpsc::channel(8);
    sender.send(pb::LeaseKeepAliveRequest { id }).await.unwrap();
    let requests = ReceiverStream::new(receiver);
    let response = by.lease.clone().lease_keep_alive(requests).await?;
    Ok((sender, response.into_inner()))
}

#[tokio::test]
async fn a_keep_alive_that_was_refused_is_recorded() {
    holdfast_only!();
    let audited = AuditedServer::start("", &[]).await;
    let (auth_server, file) = (&audited.auth_server, &audited.file);
    let root = &auth_server.root;
    let refused = async |who: &'static str| {
        let record = file
            .record("a refused keep-alive", |record| {
                record["rpc"] == "Lease/LeaseKeepAlive" && record["principal"] == who
            })
            .await;
        assert_eq!(record["class"], "denied", "{record}");
    };
    for id in [1, 2] {
        let request = pb::LeaseGrantRequest { ttl: 600, id };
        root.grant(request).await.unwrap();
    }
    root.put(put_leased("x", "1", 1)).await.unwrap();
    root.put(put_leased("a", "1", 2)).await.unwrap();
    // A lease with keys of other users.
    let alice = auth_server.user("alice", &[(Readwrite, "a", "")]).await;
    let (_open, mut responses) = keep_alive(&alice, 1).await.unwrap();
    denied(soon("a refusal", responses.message()).await);
    refused("alice").await;
    // A stream whose user is deleted.
    let bob = auth_server.user("bob", &[(Readwrite, "a", "")]).await;
    let (_open, mut responses) = keep_alive(&bob, 2).await.unwrap();
    let first = soon("a keep-alive", responses.message()).await.unwrap();
    assert_eq!(first.unwrap().ttl, 600);
    root.user_delete("bob").await.unwrap();
    denied_or_bad_token(soon("the stream ends", responses.message()).await);
    refused("bob").await;
    // Permitted renewals are not logged.
    let (_open, mut responses) = keep_alive(root, 2).await.unwrap();
    let first = soon("a keep-alive", responses.message()).await.unwrap();
    assert_eq!(first.unwrap().ttl, 600);
    root.put(put("mark", "1")).await.unwrap();
    file.end_of("KV/Put", "root").await;
    let of_root =
        |record: &Value| record["rpc"] == "Lease/LeaseKeepAlive" && record["principal"] == "root";
    assert!(!file.records().iter().any(of_root));
}
