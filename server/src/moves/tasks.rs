//! Starts and cancels the work of the source's leader.

use super::leader::{Shared, Task};
use super::problems;
use holdfast_moves::FollowUp;
use holdfast_state::{Move, MovePhase, TenantUid};
use holdfast_storage::TenantId;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// How often leadership and phases are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The target of an ended move is asked at once, and then after pauses that double up to this.
const INQUIRY_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// A problem is no longer reported if the target has not answered for this long.
const UNANSWERED_MAX: Duration = Duration::from_secs(600);

/// Keeps a task running for each move, while this member leads. Never returns.
pub(super) async fn send_all(shared: Arc<Shared>) {
    // A task is replaced if its term, the id of its move, or the wish to abort changes.
    let mut tasks = HashMap::<(u64, TenantUid, u128, bool), JoinHandle<_>>::new();
    let mut seen = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let (term, registry) = (shared.leading_term(), shared.node.state.tenants.registry());
        let has_ended = tasks.extract_if(|_, task| task.is_finished()).count() > 0;
        if seen.replace((term, registry.changes())) == seen && !has_ended {
            continue;
        }
        let mut before = std::mem::take(&mut tasks);
        for (term, (_, record)) in term.into_iter().cycle().zip(registry.iter()) {
            let Some(last) = record.last_move.as_deref() else {
                continue;
            };
            let key @ (_, uid, id, _) =
                (term, record.uid, last.id, last.phase == MovePhase::Aborting);
            if last.phase == MovePhase::Moved {
                // Its task still reports the end.
                tasks.extend(before.extract_if(|old, _| (old.1, old.2) == (uid, id)));
            } else if last.phase.is_sending() {
                let urls = last.target_urls.clone();
                let send =
                    move |task: &Task| holdfast_moves::send(task, &task.link(&urls), uid, id);
                let task = before
                    .remove(&key)
                    .unwrap_or_else(|| tokio::spawn(shared.clone().run(term, send)));
                tasks.insert(key, task);
            }
        }
        before.values().for_each(JoinHandle::abort);
    }
}

/// A move that has ended.
struct Ended {
    tenant: TenantId,
    uid: TenantUid,
    last: Move,
    follow_up: FollowUp,
    interval: Duration,
    due_at: Instant,
    answered_at: Instant,
}

/// Asks the targets of ended moves, one cluster at a time, while this member leads. Never returns.
pub(super) async fn follow_up_all(shared: Arc<Shared>) {
    let (mut all, mut seen) = (Vec::<Ended>::new(), None);
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(term) = shared.leading_term() else {
            (all, seen) = (Vec::new(), None);
            continue;
        };
        if seen.replace(shared.node.state.tenants.registry().changes()) != seen {
            all = ended_moves(&shared, all);
        }
        let now = Instant::now();
        let first = all
            .iter()
            .filter(|ended| ended.due_at <= now)
            .min_by_key(|ended| ended.due_at);
        let Some(urls) = first.map(|ended| ended.last.target_urls.clone()) else {
            continue;
        };
        let due = all
            .extract_if(.., |ended| {
                ended.due_at <= now && ended.last.target_urls == urls
            })
            .collect();
        let asked = shared.clone().run(term, move |task| ask(task, &urls, due));
        // An inquiry has no deadline of its own.
        let Ok(Ok(asked)) = timeout(6 * INQUIRY_INTERVAL_MAX, asked).await else {
            seen = None;
            continue;
        };
        for ended in asked {
            if let Some(tenant) = shared.node.state.tenants.get(ended.tenant) {
                problems::note(&shared.node, &tenant, ended.follow_up.problem);
            }
            all.push(ended);
        }
    }
}

fn ended_moves(shared: &Shared, before: Vec<Ended>) -> Vec<Ended> {
    let mut before: HashMap<_, _> = before
        .into_iter()
        .map(|ended| (ended.tenant, ended))
        .collect();
    let registry = shared.node.state.tenants.registry();
    let all = registry.iter().filter_map(|(tenant, record)| {
        let last = FollowUp::ended_move(record)?;
        let known = before.remove(&tenant).filter(|known| known.last == *last);
        Some(known.unwrap_or_else(|| Ended {
            tenant,
            uid: record.uid,
            last: last.clone(),
            follow_up: FollowUp::default(),
            interval: POLL_INTERVAL,
            due_at: Instant::now(),
            answered_at: Instant::now(),
        }))
    });
    all.collect()
}

/// After one failure, the other moves wait for their next turn: the target may be gone for ever.
fn ask(task: &Task, urls: &[String], mut all: Vec<Ended>) -> Vec<Ended> {
    let link = task.link(urls);
    let checked = all.iter_mut().try_for_each(|ended| {
        let checked = ended.follow_up.check(task, &link, ended.uid, &ended.last);
        checked.map(|()| ended.answered_at = Instant::now())
    });
    if let Err(error) = checked {
        tracing::debug!(%error, "cannot ask the target of an ended move");
        // Another move comes first next time.
        all.rotate_left(1);
    }
    let now = Instant::now();
    for ended in &mut all {
        ended.interval = (2 * ended.interval).min(INQUIRY_INTERVAL_MAX);
        ended.due_at = now + ended.interval;
        if now > ended.answered_at + UNANSWERED_MAX {
            ended.follow_up.problem = None;
        }
    }
    all
}
