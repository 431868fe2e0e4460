//! Continuous changes of users, roles and permissions.

use holdfast_harness::{
    Kind, Raw,
    cluster::{Cluster, Tenant},
    wire::put,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinHandle;
use tonic::{Code, Status};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The permission of `guest`, which is granted and revoked repeatedly.
const GUEST: (Kind, &str, &str) = (Kind::Readwrite, "guest/", "guest0");

/// A change of the permission of `guest`, or a request made by `guest`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GuestEvent {
    called: Instant,
    returned: Instant,
    what: GuestAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GuestAction {
    /// Whether the permission was granted (`true`) or revoked, and whether the change was
    /// acknowledged.
    PermissionChange(bool, bool),
    /// A write without effect as `guest`, and whether it was permitted.
    Write(bool),
}

/// Background tasks of `root` and `guest`.
pub(crate) struct Churn {
    done: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<Vec<GuestEvent>>>,
}

impl Churn {
    pub(crate) fn start(cluster: &Cluster, tenant: Tenant) -> Self {
        let done = Arc::new(AtomicBool::new(false));
        let clients = |user| cluster.clients(tenant, user);
        let tasks = vec![
            tokio::spawn(change(clients("root"), done.clone())),
            tokio::spawn(attempt(clients("guest"), done.clone())),
        ];
        Self { done, tasks }
    }

    pub(crate) async fn stop(self) -> Vec<GuestEvent> {
        self.done.store(true, Ordering::Relaxed);
        let mut seen = Vec::new();
        for task in self.tasks {
            seen.extend(task.await.unwrap());
        }
        seen
    }
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let response = tokio::time::timeout(REQUEST_TIMEOUT, call).await;
    response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
}

/// Adds users and roles, and repeatedly revokes and grants the permission of `guest`.
async fn change(clients: Vec<Raw>, done: Arc<AtomicBool>) -> Vec<GuestEvent> {
    let mut seen = Vec::new();
    for round in 0_usize.. {
        if done.load(Ordering::Relaxed) {
            break;
        }
        let raw = &clients[round % clients.len()];
        let name = format!("u{round}");
        // The results do not matter; the members only have to agree in the end.
        let _ = with_timeout(raw.user_add_without_password(&name)).await;
        let _ = with_timeout(raw.role_add(&name)).await;
        let _ = with_timeout(raw.role_grant(&name, (Kind::Read, &name, ""))).await;
        let _ = with_timeout(raw.user_grant_role(&name, &name)).await;
        if round % 3 == 0 {
            let _ = with_timeout(raw.user_delete(&name)).await;
        }
        let may = round % 2 == 1;
        let called = Instant::now();
        let changed = if may {
            with_timeout(raw.role_grant("guest", GUEST)).await.map(drop)
        } else {
            let request = holdfast_proto::etcdserverpb::AuthRoleRevokePermissionRequest {
                role: "guest".to_owned(),
                key: GUEST.1.into(),
                range_end: GUEST.2.into(),
            };
            with_timeout(raw.role_revoke_call(request)).await.map(drop)
        };
        seen.push(GuestEvent {
            called,
            returned: Instant::now(),
            what: GuestAction::PermissionChange(may, changed.is_ok()),
        });
        tokio::time::sleep(Duration::from_millis(150)).await;
    }
    seen
}

/// Attempts writes as `guest` that are authorized like any write but have no effect.
async fn attempt(clients: Vec<Raw>, done: Arc<AtomicBool>) -> Vec<GuestEvent> {
    use holdfast_harness::wire::{CompareOperand, IntoOp, cmp, txn};
    let mut seen = Vec::new();
    for round in 0_usize.. {
        if done.load(Ordering::Relaxed) {
            break;
        }
        let raw = &clients[round % clients.len()];
        let compare = cmp(
            "guest/k",
            holdfast_proto::etcdserverpb::compare::CompareResult::Greater,
            CompareOperand::Version(0),
        );
        let never = txn(vec![compare], vec![put("guest/k", "v").op()], vec![]);
        let called = Instant::now();
        let response = with_timeout(raw.txn(never)).await;
        let permitted = match &response {
            Ok(_) => Some(true),
            Err(status) if status.code() == Code::PermissionDenied => Some(false),
            Err(_) => None,
        };
        if let Some(permitted) = permitted {
            seen.push(GuestEvent {
                called,
                returned: Instant::now(),
                what: GuestAction::Write(permitted),
            });
        }
        tokio::time::sleep(Duration::from_millis(15)).await;
    }
    seen
}

/// Checks that each request of `guest` between two changes was authorized according to the last
/// acknowledged change.
pub(crate) fn check_guests(seen: &[GuestEvent]) -> Vec<String> {
    let mut changes: Vec<_> = seen
        .iter()
        .filter(|guest| matches!(guest.what, GuestAction::PermissionChange(..)))
        .collect();
    changes.sort_by_key(|guest| guest.called);
    let mut violations = Vec::new();
    for tried in seen {
        let GuestAction::Write(permitted) = tried.what else {
            continue;
        };
        // It is unknown whether and when an unacknowledged change takes effect. So a request is
        // checked only if the last three changes were acknowledged (`certain`), and if it overlaps
        // no change (`quiet`).
        let before = changes.partition_point(|change| change.called < tried.called);
        let next = changes.get(before);
        let Some(last) = before.checked_sub(1).map(|index| changes[index]) else {
            continue;
        };
        let quiet =
            last.returned < tried.called && next.is_none_or(|next| tried.returned < next.called);
        let certain = changes[..before]
            .iter()
            .rev()
            .take(3)
            .all(|change| matches!(change.what, GuestAction::PermissionChange(_, true)));
        if let GuestAction::PermissionChange(may, true) = last.what
            && quiet
            && certain
            && may != permitted
        {
            violations.push(format!(
                "guest was judged otherwise than by {last:?}: {tried:?}"
            ));
        }
    }
    violations
}
