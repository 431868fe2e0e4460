//! `backup export`: writes one tenant as a plain snapshot.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    slice,
};

use holdfast_backup::file::{ProgressBar, append_hash, write_image};
use holdfast_runtime::files::sync_parent;
use holdfast_state::{TenantImage, TenantLabel};
use holdfast_storage::TenantId;

use super::{
    downloads, downloads::Downloads, failed_at, failure, found::Selection, on_thread, print,
    source::Source,
};
use crate::{Failure, cli::ExportArgs};

pub(crate) async fn export(args: &ExportArgs) -> Result<(), Failure> {
    let (source, output) = (
        Source::of_flags(&args.source).map_err(failure)?,
        args.output.clone(),
    );
    if output.symlink_metadata().is_ok() {
        return Err(failure(failed_at(&output, "it exists already")));
    }
    let selection = Selection {
        only: Vec::from_iter(args.tenant.clone()),
        ..Selection::default()
    };
    let downloads = Downloads::new_in(output.parent().unwrap_or(&output));
    let directory = downloads.directory();
    on_thread(move || {
        downloads::create(&directory)?;
        let tenant = source.read_one(&selection, &directory)?;
        let part = directory.join("snapshot");
        write(tenant, &part)
            .and_then(|()| publish(&part, &output))
            .map_err(|error| failed_at(&output, error))?;
        print(format!("Snapshot saved at {}", output.display()));
        Ok(())
    })
    .await
}

fn write(mut tenant: TenantImage, path: &Path) -> io::Result<()> {
    let mut options = File::options();
    let file = options
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    // The only tenant of a file has the record of `default`, whichever it is.
    let is_archived = tenant.origin.archived.is_some();
    if is_archived || tenant.id != TenantId::DEFAULT {
        tenant.origin.label = Some(TenantLabel {
            uid: tenant.settings.uid,
            name: tenant.settings.name.clone(),
            is_archived,
        });
    }
    let _bar = ProgressBar::of_images("writing", slice::from_mut(&mut tenant));
    write_image(&tenant, &file)?;
    append_hash(&file)?;
    file.sync_all()
}

/// Gives the complete file its name, and replaces no other file. Shares such as SMB have no hard
/// links, so the name is first reserved by an empty file.
fn publish(part: &Path, output: &Path) -> io::Result<()> {
    File::create_new(output)?;
    fs::rename(part, output).inspect_err(|_| drop(fs::remove_file(output)))?;
    match sync_parent(output) {
        // Writing to a directory does not need the permission to read it, but syncing does.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        synced => synced,
    }
}
