//! On the source's leader: runs a task for each move in progress, and asks the targets of ended
//! moves whether they still agree on the result.

use super::leader::{MoveContext, MoveTask};
use super::problems;
use holdfast_replica::moves::FollowUp;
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
const NO_RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);

/// Keeps a task running for each move, while this member leads. Never returns.
pub(super) async fn send_all(context: Arc<MoveContext>) {
    // The key is the term, the tenant, the ID of the move, and whether it is aborting. A task is
    // replaced if any of them changes.
    let mut tasks = HashMap::<(u64, TenantUid, u128, bool), JoinHandle<_>>::new();
    let mut seen = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let (term, registry) = (
            context.leading_term(),
            context.node.state.tenants.registry(),
        );
        let has_ended = tasks.extract_if(|_, task| task.is_finished()).count() > 0;
        // Scan the registry only if the term or the registry has changed, or a task has ended.
        if seen.replace((term, registry.changes())) == seen && !has_ended {
            continue;
        }
        let mut previous = std::mem::take(&mut tasks);
        // Without a term, this loop is empty, and all tasks are aborted below.
        for (term, (_, record)) in term.into_iter().cycle().zip(registry.iter()) {
            let Some(last_move) = record.last_move.as_deref() else {
                continue;
            };
            let key @ (_, uid, id, _) = (
                term,
                record.uid,
                last_move.id,
                last_move.phase == MovePhase::Aborting,
            );
            if last_move.phase == MovePhase::Moved {
                // Keep the task of a completed move, which still has to report the end.
                tasks.extend(previous.extract_if(|old, _| (old.1, old.2) == (uid, id)));
            } else if last_move.phase.is_sending() {
                let urls = last_move.target_urls.clone();
                let send = move |task: &MoveTask| {
                    holdfast_replica::moves::send(task, &task.link(&urls), uid, id)
                };
                let task = previous
                    .remove(&key)
                    .unwrap_or_else(|| tokio::spawn(context.clone().run(term, send)));
                tasks.insert(key, task);
            }
        }
        previous.values().for_each(JoinHandle::abort);
    }
}

/// A move that has ended, with the schedule of the inquiries to its target.
struct EndedMove {
    tenant: TenantId,
    uid: TenantUid,
    last_move: Move,
    follow_up: FollowUp,
    interval: Duration,
    due_at: Instant,
    responded_at: Instant,
}

/// Asks the targets of ended moves, one cluster at a time, while this member leads. Never returns.
pub(super) async fn follow_up_all(context: Arc<MoveContext>) {
    let (mut moves, mut seen) = (Vec::<EndedMove>::new(), None);
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(term) = context.leading_term() else {
            (moves, seen) = (Vec::new(), None);
            continue;
        };
        if seen.replace(context.node.state.tenants.registry().changes()) != seen {
            moves = ended_moves(&context, moves);
        }
        let now = Instant::now();
        // Choose the target of the most overdue move, and ask it about all of its due moves.
        let first = moves
            .iter()
            .filter(|ended| ended.due_at <= now)
            .min_by_key(|ended| ended.due_at);
        let Some(urls) = first.map(|ended| ended.last_move.target_urls.clone()) else {
            continue;
        };
        let due = moves
            .extract_if(.., |ended| {
                ended.due_at <= now && ended.last_move.target_urls == urls
            })
            .collect();
        let queried = context
            .clone()
            .run(term, move |task| query_target(task, &urls, due));
        // An inquiry has no deadline of its own. A timeout loses the moves in `due`, so the next
        // round reads them from the registry again.
        let Ok(Ok(queried)) = timeout(6 * INQUIRY_INTERVAL_MAX, queried).await else {
            seen = None;
            continue;
        };
        for ended in queried {
            if let Some(tenant) = context.node.state.tenants.get(ended.tenant) {
                problems::record(&context.node, &tenant, ended.follow_up.problem);
            }
            moves.push(ended);
        }
    }
}

/// The ended moves in the registry. Those that are unchanged since `previous` keep their schedule.
fn ended_moves(context: &MoveContext, previous: Vec<EndedMove>) -> Vec<EndedMove> {
    let mut previous: HashMap<_, _> = previous
        .into_iter()
        .map(|ended| (ended.tenant, ended))
        .collect();
    let registry = context.node.state.tenants.registry();
    let moves = registry.iter().filter_map(|(tenant, record)| {
        let last_move = FollowUp::ended_move(record)?;
        let known = previous
            .remove(&tenant)
            .filter(|known| known.last_move == *last_move);
        Some(known.unwrap_or_else(|| EndedMove {
            tenant,
            uid: record.uid,
            last_move: last_move.clone(),
            follow_up: FollowUp::default(),
            interval: POLL_INTERVAL,
            due_at: Instant::now(),
            responded_at: Instant::now(),
        }))
    });
    moves.collect()
}

/// Asks one target about its ended moves, and schedules the next inquiries. Stops at the first
/// failure, because the target may be gone for ever.
fn query_target(task: &MoveTask, urls: &[String], mut moves: Vec<EndedMove>) -> Vec<EndedMove> {
    let link = task.link(urls);
    let checked = moves.iter_mut().try_for_each(|ended| {
        let checked = ended
            .follow_up
            .check(task, &link, ended.uid, &ended.last_move);
        checked.map(|()| ended.responded_at = Instant::now())
    });
    if let Err(error) = checked {
        tracing::debug!(%error, "cannot ask the target of an ended move");
        // Another move comes first next time.
        moves.rotate_left(1);
    }
    let now = Instant::now();
    for ended in &mut moves {
        ended.interval = (2 * ended.interval).min(INQUIRY_INTERVAL_MAX);
        ended.due_at = now + ended.interval;
        if now > ended.responded_at + NO_RESPONSE_TIMEOUT {
            ended.follow_up.problem = None;
        }
    }
    moves
}
