//! The damaged files that repairs have replaced. Each stays as `<name>.damaged`, to be examined.

use super::directory::segment_owner;
use crate::types::TenantId;
use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

const EXTENSION: &str = "damaged";
/// How long a damaged file stays: long enough to be examined after a weekend.
const RETENTION: Duration = Duration::from_secs(3 * 86_400);

struct DamagedFile {
    tenant: TenantId,
    path: PathBuf,
    kept_since: SystemTime,
}

pub(super) struct DamagedFiles(Vec<DamagedFile>);

impl DamagedFiles {
    /// Finds the `.damaged` files in the folder of the segments.
    pub(super) fn list(folder: &Path) -> io::Result<DamagedFiles> {
        let mut files = Vec::new();
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            if path.extension() == Some(EXTENSION.as_ref())
                && let Some(tenant) = segment_owner(&path)
            {
                // Creating the hard link has set the file's ctime.
                let changed = path
                    .metadata()
                    .map_or(0, |file| u32::try_from(file.ctime()).unwrap_or(0));
                files.push(DamagedFile {
                    tenant,
                    kept_since: SystemTime::UNIX_EPOCH + Duration::from_secs(changed.into()),
                    path,
                });
            }
        }
        Ok(DamagedFiles(files))
    }

    /// Preserves a file by a hard link. It cannot be renamed, because the last checkpoint still
    /// refers to its name. The file may be missing.
    pub(super) fn keep(&mut self, tenant: TenantId, file: &Path) {
        let (path, kept_since) = (file.with_added_extension(EXTENSION), SystemTime::now());
        if fs::hard_link(file, &path).is_ok() {
            self.0.push(DamagedFile {
                tenant,
                path,
                kept_since,
            });
        }
    }

    pub(super) fn remove_of(&mut self, tenant: TenantId) -> io::Result<()> {
        self.remove(|file| file.tenant == tenant)
    }

    pub(super) fn remove_expired(&mut self, is_disk_short: bool) -> io::Result<()> {
        self.remove(|file| {
            is_disk_short || file.kept_since.elapsed().is_ok_and(|age| age > RETENTION)
        })
    }

    fn remove(&mut self, is_due: impl FnMut(&mut DamagedFile) -> bool) -> io::Result<()> {
        self.0
            .extract_if(.., is_due)
            .try_for_each(|file| holdfast_runtime::files::remove_if_exists(&file.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_disk_removes_the_kept_file_but_not_the_segment_of_the_last_checkpoint() {
        let folder = tempfile::tempdir().unwrap();
        let segment = folder.path().join("1-0.headers");
        fs::write(&segment, "damaged").unwrap();
        let mut files = DamagedFiles::list(folder.path()).unwrap();
        files.keep(TenantId(1), &segment);
        for is_disk_short in [false, true] {
            let mut after_restart = DamagedFiles::list(folder.path()).unwrap();
            after_restart.remove_expired(is_disk_short).unwrap();
            let is_kept = segment.with_added_extension(EXTENSION).exists();
            assert_eq!(is_kept, !is_disk_short);
            assert!(segment.exists());
        }
    }
}
