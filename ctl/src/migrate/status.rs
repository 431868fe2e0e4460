//! `migrate status`: measures the target's delay and its rate of progress.

use std::time::Duration;

use holdfast_proto::{
    admin::{ImportPhase, ImportStatusResponse},
    etcdserverpb::StatusRequest,
};
use tokio::time::{Instant, sleep};

use super::{copy, failed, side::ImportClient, start::Migration, state::MigrationState};
use crate::{
    Failure,
    cli::{Globals, MigrateArgs},
    output::{self, Format, MigrationStatus},
};

/// Rates are measured over this time.
const MEASUREMENT_PERIOD: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Shows how far the target is behind the source.
pub(crate) async fn status(
    globals: &Globals,
    args: &MigrateArgs,
    format: Format,
) -> Result<(), Failure> {
    let target = ImportClient::connect("target", globals, &args.retry).await?;
    let status = target.checked_status(&args.to_tenant).await?;
    if status.phase() == ImportPhase::None {
        return output::write_stdout(&target_status(&status).render(format));
    }
    let state = MigrationState::load(args, &status)?;
    let source = state.source(globals);
    let migration = Migration::connect(target, &source, &state, args).await?;
    copy::check_target(&status, &migration.source_id)?;
    let started_at = Instant::now();
    loop {
        let report = measure(&migration).await?;
        // Measure again while the target is behind and has not advanced, up to the timeout.
        let is_stalled = report.delay_ms.is_none() && report.target_revision == status.revision;
        if is_stalled && started_at.elapsed() < globals.command_timeout {
            continue;
        }
        output::write_stdout(&report.render(format))?;
        return match is_stalled {
            true => Err(failed(
                "the target is behind the source, and does not advance. Run `migrate start` again",
            )),
            false => Ok(()),
        };
    }
}

fn target_status(status: &ImportStatusResponse) -> MigrationStatus {
    MigrationStatus {
        tenant: status.tenant.clone(),
        phase: match status.phase() {
            ImportPhase::None if !status.fenced_for.is_empty() => "fenced",
            ImportPhase::None => "none",
            ImportPhase::Copying => "copying",
            ImportPhase::Following => "following",
        },
        target_revision: status.revision,
        keys: status.keys,
        ..MigrationStatus::default()
    }
}

/// Observes both sides for [`MEASUREMENT_PERIOD`].
async fn measure(
    Migration { source, target, .. }: &Migration<'_>,
) -> Result<MigrationStatus, Failure> {
    // The delay is the time that the target needs to reach the source's present revision.
    let source_before = source.header().await?.revision;
    let started_at = Instant::now();
    let before = target.status().await?;
    let mut revision = before.revision;
    while revision < source_before && started_at.elapsed() < MEASUREMENT_PERIOD {
        sleep(POLL_INTERVAL).await;
        revision = target.status().await?.revision;
    }
    let delay = (revision >= source_before).then(|| started_at.elapsed());
    sleep(MEASUREMENT_PERIOD.saturating_sub(started_at.elapsed())).await;
    let after = target.status().await?;
    let of_source =
        source.call(|link| async move { link.maintenance().status(StatusRequest {}).await });
    let of_source = of_source.await?;
    let source_revision = source.header().await?.revision;
    let seconds = started_at.elapsed().as_secs_f64();

    let imported = after.revision - before.revision;
    // `gained` is how much `remaining` has shrunk during the measurement. Revisions before the
    // compacted one are sparse, so the progress of a copy is in bytes.
    let (remaining, gained) = match after.phase() {
        ImportPhase::Copying => (
            of_source
                .db_size_in_use
                .saturating_sub_unsigned(after.bytes),
            after.bytes.saturating_sub(before.bytes) as i64,
        ),
        _ => (
            source_revision - after.revision,
            imported - (source_revision - source_before),
        ),
    };
    let estimate =
        (gained > 0).then(|| (remaining.max(0) as f64 * seconds / gained as f64).ceil() as u64);
    Ok(MigrationStatus {
        source_revision: Some(source_revision),
        delay_ms: delay.map(|delay| delay.as_millis() as u64),
        revisions_per_second: Some((imported as f64 / seconds) as u64),
        seconds_to_catch_up: delay.map(|_| 0).or(estimate),
        ..target_status(&after)
    })
}
