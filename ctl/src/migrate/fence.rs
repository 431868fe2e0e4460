//! Stops the writes of the source, and `migrate unfence`.
//!
//! etcd has no fence. Its alarm CORRUPT comes nearest: it is replicated, outlasts restarts, and stops
//! all changes of keys. NOSPACE would permit deletions and the expiry of leases.

use holdfast_proto::{
    admin::{ImportFenceRequest, ImportStatusResponse},
    etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction},
};

use super::{failed, print_line, side::ImportClient, start::Migration};
use crate::{
    Failure,
    cli::{Globals, MigrateArgs},
};

/// The member id in the fence's alarm, which distinguishes the fence from real corruption.
const ALARM_MEMBER: u64 = u64::from_be_bytes(*b"holdfast");

/// Returns when the source has committed the fence.
pub(super) async fn fence(
    migration: &Migration<'_>,
    target: &ImportStatusResponse,
) -> Result<(), Failure> {
    if migration.is_from_etcd {
        if !alarm(&migration.source, AlarmAction::Activate).await? {
            return Err(failed(
                "the source has not confirmed the alarm CORRUPT, so it may accept writes. Stop its clients, then give --no-fence",
            ));
        }
        return print_line("The source is fenced with the alarm CORRUPT. Its data is not damaged.");
    }
    let cluster = migration.target.header().await?.cluster_id;
    let target = format!("cluster {cluster:x}, tenant {}", target.uid);
    send(&migration.source, target, false).await?;
    print_line("The source is fenced.")
}

/// Lifts the fence of the store that the global flags name.
pub(crate) async fn unfence(
    globals: &Globals,
    args: &MigrateArgs,
    target_is_abandoned: bool,
) -> Result<(), Failure> {
    if !args.from.is_empty() {
        return Err(failed(
            "`migrate unfence` takes no --from: name the source with --endpoints and the credentials of its root",
        ));
    }
    let source = ImportClient::connect("source", globals, &args.retry).await?;
    // A Holdfast source names the target for which it is fenced. An etcd has only the alarm.
    let target = source
        .status_if_holdfast()
        .await?
        .map(|status| status.fenced_for);
    let is_fenced = match &target {
        Some(target) => !target.is_empty(),
        None => alarm(&source, AlarmAction::Get).await?,
    };
    if !is_fenced {
        return Err(failed(
            "this store is not fenced. Name the source with --endpoints and the credentials of its root",
        ));
    }
    if !target_is_abandoned {
        return Err(failed(format!(
            "the source is fenced for {}, which may be open for writes. Delete or stop it, then give --target-is-abandoned",
            target.as_deref().unwrap_or("a target").escape_debug()
        )));
    }
    match target {
        Some(target) => send(&source, target, true).await?,
        None => _ = alarm(&source, AlarmAction::Deactivate).await?,
    }
    print_line("The fence is lifted.")
}

/// Sets or lifts the fence of a Holdfast source.
async fn send(source: &ImportClient<'_>, target: String, lift: bool) -> Result<(), Failure> {
    let request = &ImportFenceRequest { target, lift };
    let sent = source.call(|link| async move { link.import().import_fence(request.clone()).await });
    sent.await.map(drop)
}

/// Reads, raises or disarms the alarm that fences an etcd. Returns whether the response lists it.
async fn alarm(source: &ImportClient<'_>, action: AlarmAction) -> Result<bool, Failure> {
    let request = AlarmRequest {
        action: action.into(),
        member_id: ALARM_MEMBER,
        alarm: AlarmType::Corrupt.into(),
    };
    let sent = source.call(|link| async move { link.maintenance().alarm(request).await });
    let alarms = sent.await?.alarms;
    Ok(alarms.iter().any(|alarm| alarm.member_id == ALARM_MEMBER))
}
