//! Reads a backup as a restore would, and changes nothing.

use holdfast_backup::continuous::Target;

use super::{downloads::Downloads, failure, found::Selection, on_thread, print, source::Source};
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
        for timeline in timelines {
            source.wanted.timeline = timeline;
            let found = source.read(&selection, &directory)?.complete()?;
            print(found.summary());
        }
        print(format!("{source} is intact and can be restored."));
        Ok(())
    })
    .await
}
