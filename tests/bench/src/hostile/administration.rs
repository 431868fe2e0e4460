//! Administrative operations that must still succeed during an attack.

use super::settings::PASSWORD;
use crate::{
    client::{grpc::frame, operations::send_all, requests::*},
    servers::{Deployment, Identity},
};
use anyhow::Result;
use holdfast_proto::etcdserverpb as pb;
use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

/// Number of roles that root adds during a flood of the audit log.
pub(super) const ROLE_CHANGES: usize = 60;

const ROLE_PREFIX: &str = "audited-";

const AUDIT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A timed step of the administration.
pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) duration: Duration,
    pub(super) result: Result<()>,
}

/// Gives root a password, and logs in once, so that the server knows root's address.
pub(super) fn prepare(root: &Identity, anonymous: &Identity) -> Result<()> {
    let request = pb::AuthUserChangePasswordRequest {
        name: "root".into(),
        password: PASSWORD.into(),
        ..Default::default()
    };
    send_all(root.dialer(), 1, [(CHANGE_PASSWORD, frame(&request))])?;
    log_in(anonymous)
}

fn log_in(anonymous: &Identity) -> Result<()> {
    let request = frame(&login("root", PASSWORD));
    send_all(anonymous.dialer(), 1, [(AUTHENTICATE, request)])
}

/// Times what administrators do against the attacker alice: root logs in, the platform's root looks
/// at the usage, and root of alice's tenant limits and then deletes her.
pub(super) fn intervene(
    deployment: &Deployment,
    anonymous: &Identity,
    platform_root: &Identity,
    tenant_root: &Identity,
) -> Vec<Step> {
    let top = ["top", "--once", "-w", "json"];
    let limit = ["user", "limit", "alice", "units-per-second=1000"];
    let delete = ["user", "delete", "alice"];
    vec![
        timed("login", || log_in(anonymous)),
        timed("top", || deployment.ctl(platform_root, &top)),
        timed("limit", || deployment.ctl(tenant_root, &limit)),
        timed("delete", || deployment.ctl(tenant_root, &delete)),
    ]
}

fn timed(name: &'static str, step: impl FnOnce() -> Result<()>) -> Step {
    let started_at = Instant::now();
    let result = step();
    Step {
        name,
        duration: started_at.elapsed(),
        result,
    }
}

/// Adds [`ROLE_CHANGES`] roles, spread over `duration`.
pub(super) async fn change_roles(root: &Identity, duration: Duration) -> Result<()> {
    let mut connection = root.connect().await?;
    let mut ticks = tokio::time::interval(duration / ROLE_CHANGES as u32);
    for number in 0..ROLE_CHANGES {
        ticks.tick().await;
        let name = numbered(ROLE_PREFIX, number);
        with_timeout(connection.execute(ROLE_ADD, frame(&pb::AuthRoleAddRequest { name }))).await?;
    }
    Ok(())
}

/// The number of role changes in the audit files. Waits for records that are not written yet.
pub(super) fn audited_role_changes(directory: &Path) -> usize {
    let started_at = Instant::now();
    loop {
        let mut found = BTreeSet::new();
        find_role_changes(directory, &mut found);
        if found.len() == ROLE_CHANGES || started_at.elapsed() > REQUEST_TIMEOUT / 2 {
            return found.len();
        }
        thread::sleep(AUDIT_POLL_INTERVAL);
    }
}

/// Skips unreadable files, because they may have been rotated just now.
fn find_role_changes(directory: &Path, found: &mut BTreeSet<usize>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            find_role_changes(&entry.path(), found);
            continue;
        }
        let bytes = fs::read(entry.path()).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        for line in text.lines() {
            if line.contains(ROLE_PREFIX) && line.contains(r#""outcome":"OK""#) {
                let is_named = |number: &usize| line.contains(&numbered(ROLE_PREFIX, *number));
                found.extend((0..ROLE_CHANGES).find(is_named));
            }
        }
    }
}
