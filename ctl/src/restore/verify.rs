//! Reads a backup as a restore would, and changes nothing.

use std::collections::BTreeSet;

use holdfast_backup::continuous::Target;
use holdfast_storage::TenantId;

use super::found::{Selection, check_has_keys};
use super::{downloads::Downloads, failure, on_thread, print, source::Source};
use crate::{Failure, cli::SelectionArgs};

/// `snapshot verify` and `backup verify`.
pub(crate) async fn verify(args: &SelectionArgs) -> Result<(), Failure> {
    let mut source = Source::of_flags(&args.source).map_err(failure)?;
    let selection = Selection {
        needs_settings: args.tenant.is_empty(),
        ..Selection::of_flags(args)
    };
    let downloads = Downloads::new_in(&std::env::temp_dir());
    let directory = downloads.directory();
    on_thread(move || {
        super::downloads::create(&directory)?;
        // After a rehearsal, a restore may need the timeline of either cluster.
        let mut timelines = Vec::new();
        if source.wanted.target == Target::Newest && selection.only.is_empty() {
            timelines.extend(source.parallel_timelines()?.into_iter().map(Some));
        }
        if timelines.is_empty() {
            timelines.push(source.wanted.timeline.take());
        }
        let mut importing = BTreeSet::new();
        for timeline in timelines {
            source.wanted.timeline = timeline;
            let mut found = source.read(&selection, &directory)?;
            if !selection.only.is_empty() {
                found.require(check_has_keys);
            }
            let found = found.complete()?;
            // The keys of an unfinished import are still at their source.
            let lacking = found.tenants.iter().filter(|it| it.lacks_keys());
            let others = lacking.filter(|it| it.id != TenantId::DEFAULT);
            importing.extend(others.map(|it| format!(" --exclude {}", it.settings.name)));
            print(found.summary());
        }
        let condition = match importing.is_empty() {
            true => String::new(),
            false => format!(" with{}", String::from_iter(importing)),
        };
        print(format!(
            "{source} is intact and can be restored{condition}."
        ));
        Ok(())
    })
    .await
}
