//! Reads a backup as a restore would, and changes nothing.

use super::{downloads::Downloads, failure, found::Selection, on_thread, print, source::Source};
use crate::{Failure, cli::SelectionArgs};

/// `snapshot verify` and `backup verify`.
pub(crate) async fn verify(args: &SelectionArgs) -> Result<(), Failure> {
    let source = Source::of_flags(&args.source).map_err(failure)?;
    let selection = Selection {
        needs_settings: args.tenant.is_empty(),
        ..Selection::of_flags(args)
    };
    let downloads = Downloads::new_in(&std::env::temp_dir());
    let directory = downloads.directory();
    on_thread(move || {
        let found = source.read(&selection, &directory)?.complete()?;
        found.check_issuers()?;
        print(found.summary());
        print(format!("{source} is intact and can be restored."));
        Ok(())
    })
    .await
}
