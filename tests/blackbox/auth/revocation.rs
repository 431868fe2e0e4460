//! Revocation takes effect immediately: after the revision at which access is revoked, neither
//! streams nor requests return later data.

use holdfast_harness::{
    AuthServer,
    Kind::{Read, Readwrite, Write},
    Raw, RawWatch, Server, ServerOptions, denied, denied_or_bad_token, eventually, full_size,
    history::mod_revision,
    holdfast_only, is_reference, reason, soon, unidentified, watch_key, watch_range,
    wire::{IntoOp, always, b, everything, put, revision},
};
use holdfast_proto::etcdserverpb as pb;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{sync::mpsc, task::JoinHandle};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

/// The ways in which a user loses access to its own watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AccessLoss {
    Permission,
    /// The permission is replaced by one that only allows writing.
    KindOfPermission,
    /// The role is revoked from the user.
    Role,
    DeletedRole,
    /// The user is deleted.
    User,
    /// The password is changed.
    Password,
}

const LOSSES: [AccessLoss; 6] = [
    AccessLoss::Permission,
    AccessLoss::KindOfPermission,
    AccessLoss::Role,
    AccessLoss::DeletedRole,
    AccessLoss::User,
    AccessLoss::Password,
];

impl AccessLoss {
    /// Revokes the access of user `u`. Returns the revision in the response.
    async fn inflict(self, root: &Raw) -> i64 {
        let header = match self {
            Self::Permission => root.role_revoke("u", "a", "b").await.unwrap().header,
            Self::KindOfPermission => {
                let write = (Write, "a", "b");
                root.role_grant("u", write).await.unwrap().header
            }
            Self::Role => root.user_revoke_role("u", "u").await.unwrap().header,
            Self::DeletedRole => root.role_delete("u").await.unwrap().header,
            Self::User => root.user_delete("u").await.unwrap().header,
            Self::Password => {
                let changed = root.change_password("u", "another long password").await;
                changed.unwrap().header
            }
        };
        revision(&header)
    }

    /// Checks the reason for the end of the watch.
    #[track_caller]
    fn check(self, status: Status) {
        match self {
            Self::User | Self::Password => denied_or_bad_token::<()>(Err(status)),
            _ => denied::<()>(Err(status)),
        }
    }
}

/// Clients that write keys below `a` until they are stopped or denied.
struct Load {
    stop: Arc<AtomicBool>,
    writers: Vec<JoinHandle<WriterResult>>,
}

/// The result of one writer: the revisions of its puts, and the error that ended it.
#[derive(Debug)]
struct WriterResult {
    revisions: Vec<i64>,
    refusal: Option<Status>,
}

impl Load {
    fn start(by: &Raw, value_bytes: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let value = "v".repeat(value_bytes);
        let write = |writer: usize| {
            let (by, stop, value) = (by.clone(), Arc::clone(&stop), value.clone());
            tokio::spawn(async move {
                let mut written = WriterResult {
                    revisions: Vec::new(),
                    refusal: None,
                };
                while !stop.load(Ordering::Relaxed) {
                    match by.put(put(&format!("a{writer}"), &value)).await {
                        Ok(response) => written.revisions.push(revision(&response.header)),
                        Err(status) => {
                            written.refusal = Some(status);
                            break;
                        }
                    }
                }
                written
            })
        };
        let writers = (0..4).map(write).collect();
        Self { stop, writers }
    }

    /// Waits until all writers have been denied.
    async fn refused(self) -> Vec<WriterResult> {
        let mut all = Vec::new();
        for writer in self.writers {
            let written = soon("a refusal of the writer", writer).await.unwrap();
            assert!(written.refusal.is_some());
            all.push(written);
        }
        all
    }

    /// Stops the writers and checks that none was denied.
    async fn stop_unrefused(self) {
        for written in self.stop().await {
            assert!(written.refusal.is_none(), "{:?}", written.refusal);
        }
    }

    async fn stop(self) -> Vec<WriterResult> {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        for writer in self.writers {
            all.push(writer.await.unwrap());
        }
        all
    }
}

/// Reads a watch to its end. Returns the revisions of its events, and the status in the cancel
/// reason.
async fn read_until_canceled(watch: &mut RawWatch) -> (Vec<i64>, Status) {
    let mut seen = Vec::new();
    loop {
        let response = watch.next().await;
        seen.extend(response.events.iter().map(mod_revision));
        if response.canceled {
            assert!(response.events.is_empty(), "{response:?}");
            assert_eq!(response.compact_revision, 0);
            return (seen, reason(&response.cancel_reason));
        }
    }
}

/// Checks that the events include every put of the load up to some revision, and none after `last`.
#[track_caller]
fn check_events(seen: &[i64], last: i64) {
    for pair in seen.windows(2) {
        assert_eq!(pair[0] + 1, pair[1], "a gap or a repetition");
    }
    let end = seen.last().copied().unwrap_or_default();
    assert!(end <= last, "an event of {end}, but revoked at {last}");
}

/// Waits until the store has reached `revision`.
async fn wait_for_revision(root: &Raw, revision: i64) {
    eventually(Duration::from_secs(60), "puts go through", || async {
        (root.revision().await >= revision).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_ends_at_the_revision_that_revoked_it() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let root = &auth_server.root;
    let elsewhere = auth_server.server.raw().await;
    for round in 0..if full_size() { 20 } else { 2 } {
        for loss in LOSSES {
            let user = auth_server.user("u", &[(Readwrite, "a", "b")]).await;
            let mut watch = RawWatch::open(&elsewhere.with_metadata(&[(
                "token",
                &user.authenticate("u", "the password of u").await.unwrap(),
            )]));
            let created = watch.create(watch_range("a", "b")).await;
            assert!(!created.canceled, "{created:?}");
            let load = Load::start(root, 100);
            let reader = tokio::spawn(async move {
                let (seen, status) = read_until_canceled(&mut watch).await;
                // Pending responses of the watch arrive before the response to this request.
                let fence = watch.create(watch_range("a", "b")).await;
                let again = loss == AccessLoss::Password && !fence.canceled;
                assert!(fence.canceled || again, "{fence:?}");
                (seen, status)
            });
            wait_for_revision(root, root.revision().await + 50).await;
            let last = loss.inflict(root).await;
            wait_for_revision(root, last + 50).await;
            let (seen, status) = soon("the watch ends", reader).await.unwrap();
            load.stop_unrefused().await;
            eprintln!("round {round}, {loss:?} at {last}: {} events", seen.len());
            assert!(!seen.is_empty());
            check_events(&seen, last);
            loss.check(status);
            // Restore the initial state.
            if loss != AccessLoss::User {
                root.user_delete("u").await.unwrap();
            }
            if loss != AccessLoss::DeletedRole {
                root.role_delete("u").await.unwrap();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_that_is_behind_catches_up_no_further_than_its_revocation() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let root = &auth_server.root;
    for loss in [
        AccessLoss::Permission,
        AccessLoss::User,
        AccessLoss::Password,
    ] {
        let user = auth_server.user("u", &[(Readwrite, "a", "b")]).await;
        let token = user.authenticate("u", "the password of u").await.unwrap();
        let elsewhere = auth_server.server.raw().await.with_token(&token);
        let first = root.revision().await + 1;
        let from_first = pb::WatchCreateRequest {
            start_revision: first,
            ..watch_range("a", "b")
        };
        let (mut watch, _) = RawWatch::on(&elsewhere, from_first).await;
        // Write more events than the server and the connection buffer for a slow reader.
        let load = Load::start(root, 20_000);
        wait_for_revision(root, first + 400).await;
        let last = loss.inflict(root).await;
        wait_for_revision(root, last + 400).await;
        let (seen, status) = soon("the watch ends", read_until_canceled(&mut watch)).await;
        load.stop_unrefused().await;
        eprintln!("{loss:?} at {last}: {} events", seen.len());
        check_events(&seen, last);
        loss.check(status);
        if loss != AccessLoss::User {
            root.user_delete("u").await.unwrap();
        }
        root.role_delete("u").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn anonymous_watches_end_when_auth_is_enabled() {
    holdfast_only!();
    let server = Server::start_with(ServerOptions::new().without_users());
    let raw = server.raw().await;
    raw.user_add("root", "root's long password").await.unwrap();
    raw.user_grant_role("root", "root").await.unwrap();
    let (mut watch, _) = RawWatch::on(&raw, watch_range("a", "b")).await;
    let (mut unseen, _) = RawWatch::on(&raw, watch_key("z")).await;
    let load = Load::start(&raw, 100);
    wait_for_revision(&raw, 50).await;
    let last = revision(&raw.enable_auth().await.unwrap().header);
    let (seen, status) = soon("the watch ends", read_until_canceled(&mut watch)).await;
    check_events(&seen, last);
    unidentified::<()>(Err(status));
    let (_, status) = soon("the watch ends", read_until_canceled(&mut unseen)).await;
    unidentified::<()>(Err(status));
    for written in load.refused().await {
        let refusal = written.refusal.expect("a writer without identity");
        unidentified::<()>(Err(refusal));
        let newest = written.revisions.last().copied().unwrap_or_default();
        assert!(
            newest <= last,
            "a put of {newest}, but auth is on since {last}"
        );
    }
}

/// No request that is ordered after the change is executed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_put_is_applied_after_its_permission_is_revoked() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let root = &auth_server.root;
    let losses = [
        AccessLoss::Permission,
        AccessLoss::Role,
        AccessLoss::DeletedRole,
        AccessLoss::User,
        AccessLoss::Password,
    ];
    for loss in losses {
        let user = auth_server.user("u", &[(Readwrite, "a", "b")]).await;
        let token = user.authenticate("u", "the password of u").await.unwrap();
        let elsewhere = auth_server.server.raw().await.with_token(&token);
        let load = Load::start(&elsewhere, 100);
        wait_for_revision(root, root.revision().await + 50).await;
        let last = loss.inflict(root).await;
        denied_or_bad_token(user.put(put("a", "1")).await);
        let mut newest = 0;
        for written in load.refused().await {
            denied_or_bad_token::<()>(Err(written.refusal.expect("a refusal")));
            newest = newest.max(written.revisions.last().copied().unwrap_or_default());
        }
        assert!(newest <= last, "{loss:?} at {last}, but a put of {newest}");
        assert!(newest > 0);
        assert_eq!(root.revision().await, last, "{loss:?}");
        if loss != AccessLoss::User {
            root.user_delete("u").await.unwrap();
        }
        if loss != AccessLoss::DeletedRole {
            root.role_delete("u").await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_revocation_ends_only_the_watches_that_need_the_revoked_permission() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let root = &auth_server.root;
    let user = auth_server
        .user("u", &[(Read, "a", "b"), (Read, "k", ""), (Read, "x", "\0")])
        .await;
    let mut watch = RawWatch::open(&user);
    let mut ids = Vec::new();
    for request in [
        watch_key("k"),
        watch_key("a1"),
        watch_range("a", "b"),
        watch_range("y", "\0"),
    ] {
        let created = watch.create(request).await;
        assert!(!created.canceled);
        ids.push(created.watch_id);
    }
    // This affects the second and the third watch.
    root.role_revoke("u", "a", "b").await.unwrap();
    let mut ended = Vec::new();
    for _ in 0..2 {
        let response = watch.next().await;
        assert!(response.canceled, "{response:?}");
        denied::<()>(Err(reason(&response.cancel_reason)));
        ended.push(response.watch_id);
    }
    ended.sort_unstable();
    assert_eq!(ended, ids[1..3]);
    // The other two watches still get their events.
    for key in ["a1", "k", "z"] {
        root.put(put(key, "1")).await.unwrap();
    }
    let seen: Vec<_> = [watch.next().await, watch.next().await]
        .iter()
        .map(|response| (response.watch_id, mod_revision(&response.events[0])))
        .collect();
    assert!(
        seen.contains(&(ids[0], 3)) && seen.contains(&(ids[3], 4)),
        "{seen:?}"
    );
}

#[tokio::test]
async fn watches_outlive_changes_that_leave_them_permitted() {
    let auth_server = AuthServer::start().await;
    let root = &auth_server.root;
    auth_server.add_user("other", &[(Readwrite, "a", "")]).await;
    let user = auth_server.user("u", &[(Read, "a", "b")]).await;
    let (mut watch, _) = RawWatch::on(&user, watch_range("a", "b")).await;
    let mut expected = 1;
    // Makes a change, and checks that the watch gets the next put.
    macro_rules! lives {
        ($change:expr) => {
            $change.await.unwrap();
            expected += 1;
            root.put(put("a", "1")).await.unwrap();
            let response = watch.next().await;
            assert!(!response.canceled, "{}: {response:?}", stringify!($change));
            assert_eq!(mod_revision(&response.events[0]), expected);
        };
    }
    lives!(root.user_add("another", "a long password"));
    lives!(root.change_password("another", "another long password"));
    lives!(root.change_password("other", "another long password"));
    lives!(root.user_revoke_role("other", "other"));
    lives!(root.user_delete("another"));
    lives!(root.role_grant("u", (Read, "a", "c")));
    lives!(root.role_revoke("u", "a", "b"));
    lives!(root.role_grant("u", (Readwrite, "a", "c")));
    lives!(root.role_add("more"));
    // These two changes invalidate the token but not the watch.
    lives!(root.user_grant_role("u", "more"));
    lives!(root.user_revoke_role("u", "more"));
    lives!(root.role_delete("other"));
    lives!(root.compact(1));
    lives!(root.disable_auth());
}

/// A keep-alive stream after its first response.
async fn open_keep_alive(
    by: &Raw,
    id: i64,
) -> (
    mpsc::Sender<pb::LeaseKeepAliveRequest>,
    tonic::Streaming<pb::LeaseKeepAliveResponse>,
) {
    let (sender, receiver) = mpsc::channel(8);
    sender.send(pb::LeaseKeepAliveRequest { id }).await.unwrap();
    let requests = ReceiverStream::new(receiver);
    let response = by.lease.clone().lease_keep_alive(requests).await;
    let mut responses = response.unwrap().into_inner();
    let first = soon("a keep-alive", responses.message()).await.unwrap();
    assert_eq!(first.unwrap().ttl, 600);
    (sender, responses)
}

#[tokio::test]
async fn keep_alive_streams_end_with_their_user() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let root = &auth_server.root;
    for (id, loss) in [(10, AccessLoss::User), (11, AccessLoss::Password)] {
        let user = auth_server.user("u", &[(Readwrite, "a", "b")]).await;
        let request = pb::LeaseGrantRequest { ttl: 600, id };
        user.grant(request).await.unwrap();
        let (sender, mut responses) = open_keep_alive(&user, id).await;
        loss.inflict(root).await;
        // The stream ends without another request.
        let end = soon("the stream ends", responses.message()).await;
        denied_or_bad_token(end);
        drop(sender);
        if loss != AccessLoss::User {
            root.user_delete("u").await.unwrap();
        }
        root.role_delete("u").await.unwrap();
    }
}

#[tokio::test]
async fn a_user_cannot_renew_a_lease_after_losing_access() {
    let auth_server = AuthServer::etcd().await;
    let root = &auth_server.root;
    for loss in LOSSES {
        // Renewals need only WRITE. In etcd, the stream also continues after a password change.
        if loss == AccessLoss::KindOfPermission || is_reference() && loss == AccessLoss::Password {
            continue;
        }
        let user = auth_server.user("u", &[(Readwrite, "a", "b")]).await;
        let request = pb::LeaseGrantRequest { ttl: 600, id: 10 };
        user.grant(request).await.unwrap();
        let leased = pb::PutRequest {
            lease: 10,
            ..put("a", "1")
        };
        root.put(leased).await.unwrap();
        let (sender, mut responses) = open_keep_alive(&user, 10).await;
        loss.inflict(root).await;
        // The stream may already have ended.
        let _ = sender.send(pb::LeaseKeepAliveRequest { id: 10 }).await;
        eprintln!("{loss:?}");
        denied_or_bad_token(soon("a refusal", responses.message()).await);
        root.revoke(10).await.unwrap();
        if loss != AccessLoss::User {
            root.user_delete("u").await.unwrap();
        }
        if loss != AccessLoss::DeletedRole {
            root.role_delete("u").await.unwrap();
        }
    }
}

#[tokio::test]
async fn keep_alive_streams_end_when_auth_is_enabled() {
    holdfast_only!();
    let server = Server::start_with(ServerOptions::new().without_users());
    let raw = server.raw().await;
    raw.user_add("root", "root's long password").await.unwrap();
    raw.user_grant_role("root", "root").await.unwrap();
    let request = pb::LeaseGrantRequest { ttl: 600, id: 10 };
    raw.grant(request).await.unwrap();
    let (sender, mut responses) = open_keep_alive(&raw, 10).await;
    raw.enable_auth().await.unwrap();
    unidentified(soon("the stream ends", responses.message()).await);
    drop(sender);
}

#[tokio::test]
async fn a_range_stream_in_flight_ends_with_its_permission() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let root = &auth_server.root;
    let (count, value) = (2_000_usize, "v".repeat(20_000));
    let keys: Vec<_> = (0..count).map(|key| format!("a{key:05}")).collect();
    // Write many keys per request, to finish before the token of `root` expires.
    for some in keys.chunks(50) {
        let puts = some.iter().map(|key| put(key, &value).op()).collect();
        root.txn(always(puts)).await.unwrap();
    }
    for loss in LOSSES {
        let user = auth_server.user("u", &[(Readwrite, "a", "b")]).await;
        let token = user.authenticate("u", "the password of u").await.unwrap();
        let elsewhere = auth_server.server.raw().await.with_token(&token);
        let request = pb::RangeRequest {
            key: b("a"),
            range_end: b("b"),
            ..Default::default()
        };
        let mut stream = elsewhere.range_stream(request).await.unwrap();
        let first = stream.message().await.unwrap().unwrap();
        let mut seen = first.range_response.unwrap().kvs.len();
        loss.inflict(root).await;
        let end = loop {
            match soon("the rest", stream.message()).await {
                Ok(Some(chunk)) => seen += chunk.range_response.unwrap().kvs.len(),
                Ok(None) => panic!("{loss:?}: all {seen} keys were sent"),
                Err(status) => break status,
            }
        };
        eprintln!("{loss:?}: {seen} of {count} keys, then {end:?}");
        assert!(seen < count, "{loss:?}");
        loss.check(end);
        if loss != AccessLoss::User {
            root.user_delete("u").await.unwrap();
        }
        if loss != AccessLoss::DeletedRole {
            root.role_delete("u").await.unwrap();
        }
    }
    assert_eq!(root.range(everything()).await.unwrap().count, 2_000);
}

#[tokio::test]
async fn an_unread_stream_of_watches_ends_with_the_user_too() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[(Read, "a", "b")]).await;
    let mut watch = RawWatch::open(&user);
    for _ in 0..20 {
        watch.request(watch_range("a", "b")).await;
    }
    for _ in 0..20 {
        assert!(!watch.next().await.canceled);
    }
    root.user_delete("u").await.unwrap();
    root.put(put("a", "1")).await.unwrap();
    for _ in 0..20 {
        let response = watch.next().await;
        assert!(
            response.canceled && response.events.is_empty(),
            "{response:?}"
        );
        let status = reason(&response.cancel_reason);
        assert!(matches!(
            status.code(),
            Code::PermissionDenied | Code::Unauthenticated
        ));
    }
}
