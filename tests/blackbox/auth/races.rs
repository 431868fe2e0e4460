//! Permission changes that run concurrently with affected requests.

use holdfast_harness::{
    AuthServer,
    Kind::{Read, Readwrite},
    Raw, RawWatch, bad_token, denied, full_size,
    history::mod_revision,
    holdfast_only, reason, watch_key, watch_refusal,
    wire::{get, put, revision},
};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};
use tokio::task::JoinHandle;

/// A flag that stops background tasks.
type Stop = Arc<AtomicBool>;

/// Writes the key `a` repeatedly until stopped.
fn keep_putting(by: &Raw, stop: &Stop) -> JoinHandle<()> {
    let (by, stop) = (by.clone(), Arc::clone(stop));
    tokio::spawn(async move {
        while !stop.load(Ordering::Relaxed) {
            by.put(put("a", "1")).await.unwrap();
        }
    })
}

/// The observations of one watch: its start revision and the revision of its last event.
#[derive(Debug)]
struct WatchedRange {
    start_revision: i64,
    last: i64,
}

/// Repeatedly watches the key `a` until the watch is cancelled.
fn keep_watching(by: &Raw, stop: &Stop) -> JoinHandle<Vec<WatchedRange>> {
    let (by, stop) = (by.clone(), Arc::clone(stop));
    tokio::spawn(async move {
        let mut all = Vec::new();
        let mut watch = RawWatch::open(&by);
        while !stop.load(Ordering::Relaxed) {
            let created = watch.create(watch_key("a")).await;
            if created.canceled {
                denied(watch_refusal(&created));
                continue;
            }
            let start_revision = revision(&created.header);
            let mut last = start_revision;
            loop {
                let response = watch.next().await;
                let revisions = response.events.iter().map(mod_revision);
                last = revisions.fold(last, i64::max);
                if response.canceled {
                    denied::<()>(Err(reason(&response.cancel_reason)));
                    break;
                }
            }
            all.push(WatchedRange {
                start_revision,
                last,
            });
        }
        all
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_that_races_with_a_revocation_gets_no_later_event() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[]).await;
    let elsewhere = auth_server.server.raw().await;
    let token = user.authenticate("u", "the password of u").await.unwrap();
    let user = elsewhere.with_token(&token);
    let stop = Stop::default();
    let putting = keep_putting(root, &stop);
    let watching: Vec<_> = (0..4).map(|_| keep_watching(&user, &stop)).collect();
    // Each window is a pair of revisions that encloses one period with the permission. Every watch
    // must start and get its last event within one window.
    let mut windows = Vec::new();
    let mut before = root.revision().await;
    for _ in 0..if full_size() { 500 } else { 60 } {
        root.role_grant("u", (Read, "a", "")).await.unwrap();
        // Give the watchers time to use the permission.
        for _ in 0..3 {
            root.range(get("a")).await.unwrap();
        }
        let revoked = root.role_revoke("u", "a", "").await.unwrap();
        let after = revision(&revoked.header);
        windows.push((before, after));
        before = after;
    }
    stop.store(true, Ordering::Relaxed);
    putting.await.unwrap();
    let mut count = 0;
    for watcher in watching {
        for seen in watcher.await.unwrap() {
            count += 1;
            let fits = |(from, to): &(i64, i64)| *from <= seen.start_revision && seen.last <= *to;
            assert!(
                windows.iter().any(fits),
                "{seen:?} is in none of {windows:?}"
            );
        }
    }
    eprintln!("{count} watches in {} windows", windows.len());
    assert!(count >= 10, "{count} watches say little");
}

/// A login reads the stored password before the slow hashing starts. Its token must not be valid if
/// the password has changed in the meantime.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_that_races_with_a_password_change_gets_no_valid_token() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let root = &auth_server.root;
    auth_server.add_user("u", &[(Readwrite, "a", "")]).await;
    let mut old = "the password of u".to_owned();
    let mut raced = 0;
    for round in 0..if full_size() { 50 } else { 6 } {
        let logins: Vec<_> = (0..3)
            .map(|_| {
                let (raw, password) = (auth_server.anonymous(), old.clone());
                tokio::spawn(async move { raw.authenticate("u", &password).await })
            })
            .collect();
        old = format!("password number {round}");
        root.change_password("u", &old).await.unwrap();
        for login in logins {
            // A late login fails. The token of an earlier one is already invalid.
            if let Ok(token) = login.await.unwrap() {
                raced += 1;
                bad_token(root.with_token(&token).put(put("a", "1")).await);
            }
        }
        let user = root.login("u", &old).await.unwrap();
        user.put(put("a", "1")).await.unwrap();
    }
    eprintln!("{raced} tokens of an old password");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unchanged_permissions_hold_during_concurrent_auth_changes() {
    // etcd rejects a request that overlaps any auth change, and expects the client to retry:
    // `revision of auth store is old`.
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[(Readwrite, "u", "")]).await;
    let stop = Stop::default();
    let changing = {
        let (root, stop) = (root.clone(), Arc::clone(&stop));
        tokio::spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                root.role_grant("u", (Read, "v", "")).await.unwrap();
                root.role_revoke("u", "v", "").await.unwrap();
            }
        })
    };
    // Unchanged permissions must give the same result at all times.
    for _ in 0..300 {
        user.put(put("u", "1")).await.unwrap();
        user.range(get("u")).await.unwrap();
        denied(user.put(put("v", "1")).await);
        denied(user.range(get("w")).await);
    }
    stop.store(true, Ordering::Relaxed);
    changing.await.unwrap();
}
