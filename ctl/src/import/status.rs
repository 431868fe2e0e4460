//! migrate status

use std::time::Duration;

use holdfast_proto::{
    admin::{ImportPhase, ImportStatusResponse},
    etcdserverpb::StatusRequest,
};
use tokio::time::{Instant, sleep};

use super::{copy, migrate::Migration, side::Side, state::State};
use crate::{
    Failure,
    cli::{Globals, Read},
    output::{self, Format, MigrationStatus},
};

/// Rates are measured over this time.
const PERIOD: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Shows how far the target is behind the source.
pub(crate) async fn status(globals: &Globals, line: &Read, format: Format) -> Result<(), Failure> {
    let target = Side::connect("target", globals, line).await?;
    let status = target.checked_status(line).await?;
    let report = if status.phase() == ImportPhase::None {
        of_target(&status)
    } else {
        let state = State::load(line, &status)?;
        let source = state.source(globals);
        let migration = Migration::connect(target, &source, &state, line).await?;
        copy::check_target(&status, &migration.source_id)?;
        measure(&migration).await?
    };
    output::write_stdout(&report.render(format))
}

fn of_target(status: &ImportStatusResponse) -> MigrationStatus {
    MigrationStatus {
        tenant: status.tenant.clone(),
        phase: match status.phase() {
            ImportPhase::None => "none",
            ImportPhase::Copying => "copying",
            ImportPhase::Following => "following",
        },
        target_revision: status.revision,
        keys: status.keys,
        ..MigrationStatus::default()
    }
}

async fn measure(
    Migration { source, target, .. }: &Migration<'_>,
) -> Result<MigrationStatus, Failure> {
    let source_before = source.header().await?.revision;
    let begun = Instant::now();
    let before = target.status().await?;
    let mut revision = before.revision;
    while revision < source_before && begun.elapsed() < PERIOD {
        sleep(POLL_INTERVAL).await;
        revision = target.status().await?.revision;
    }
    let delay = (revision >= source_before).then(|| begun.elapsed());
    sleep(PERIOD.saturating_sub(begun.elapsed())).await;
    let after = target.status().await?;
    let of_source =
        source.call(|link| async move { link.maintenance().status(StatusRequest {}).await });
    let of_source = of_source.await?;
    let source_revision = source.header().await?.revision;
    let seconds = begun.elapsed().as_secs_f64();

    let imported = after.revision - before.revision;
    // Revisions before the compacted one are sparse, so the progress of a copy is in bytes.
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
        ..of_target(&after)
    })
}
