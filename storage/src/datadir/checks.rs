//! Checks that are made before a data directory is used.

use super::errors::{DataDirError, io_error};
use std::{
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

/// Names allowed in a directory that is not initialised yet (beside hidden files): a fresh volume's
/// `lost+found`, the files of RKE2 and k3s, key material, and what an interrupted first startup
/// leaves.
const ALLOWED_IN_NEW_DIRECTORY: [&str; 11] = [
    "lost+found",
    "config",
    "name",
    "LOCK",
    "FORMAT.new",
    "certs",
    "pki",
    "tls",
    "log",
    "store",
    "snap",
];

/// Files that a member reads. Without `FORMAT`, they are the remains of another member.
/// `db` is etcd's database.
const MEMBER_FILES: [&str; 12] = [
    crate::keyring::KEYRING_FILES[0],
    crate::keyring::KEYRING_FILES[1],
    super::IDENTITY_FILE,
    super::LOG_DIR_FILE,
    super::FORCED_FILE,
    "db",
    "peers",
    "upgrade-started",
    "member-key",
    "token-key",
    "audit-key",
    "open-root-socket",
];

/// Refuses a directory of etcd. Settings that were written for etcd can put this member's own log
/// where etcd has its folders, so such a folder counts only if it has etcd's files.
pub(super) fn refuse_etcd(root: &Path, log_dir: Option<&Path>) -> Result<(), DataDirError> {
    for sub in ["wal", "snap"] {
        let path = root.join("member").join(sub);
        if path.try_exists().map_err(io_error(&path))?
            && (!leads_to(&path, log_dir) || has_etcd_files(&path)?)
        {
            return Err(DataDirError::Etcd {
                path: root.to_owned(),
            });
        }
    }
    Ok(())
}

fn has_etcd_files(folder: &Path) -> Result<bool, DataDirError> {
    for entry in std::fs::read_dir(folder).map_err(io_error(folder))? {
        let name = entry.map_err(io_error(folder))?.file_name();
        let name = name.to_string_lossy();
        if name == "db" || name.ends_with(".wal") || name.ends_with(".snap") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether `folder` is the log's own directory, or contains it.
fn leads_to(folder: &Path, log_dir: Option<&Path>) -> bool {
    match (folder.canonicalize(), log_dir.map(Path::canonicalize)) {
        (Ok(folder), Some(Ok(log_dir))) => log_dir.starts_with(folder),
        _ => false,
    }
}

/// Checks the owner of a directory. Another owner could replace it at any time, even if this
/// process runs as root.
///
/// A directory of root with one of this process's groups is accepted, because Kubernetes provides
/// volumes that way (`fsGroup`), and root could do everything anyway. Returns a warning then, since
/// other members of the group have access.
pub(super) fn check_owner(path: &Path) -> Result<Option<String>, DataDirError> {
    let metadata = path.metadata().map_err(io_error(path))?;
    let (owner, group) = (metadata.uid(), metadata.gid());
    let user = rustix::process::geteuid().as_raw();
    if owner == user {
        return Ok(None);
    }
    let groups = rustix::process::getgroups().unwrap_or_default();
    let is_ours = rustix::process::getegid().as_raw() == group
        || groups.iter().any(|own| own.as_raw() == group);
    let is_writable = metadata.mode() & 0o070 == 0o070 && metadata.mode() & 0o002 == 0;
    if owner == 0 && is_ours && is_writable {
        return Ok(Some(format!(
            "{} belongs to root and group {group}: every user in that group could replace this node's files",
            path.display()
        )));
    }
    Err(DataDirError::WrongOwner {
        path: path.to_owned(),
        owner,
        user,
    })
}

/// Refuses a directory with foreign content, before its permissions are changed. Unknown folders
/// are always refused: they suggest a wrong path, such as `/var/lib` or etcd's `member`.
pub(super) fn refuse_foreign(
    root: &Path,
    log_dir: Option<&Path>,
    accepts_files: bool,
) -> Result<(), DataDirError> {
    refuse_shared(root)?;
    refuse_failed_conversion(root)?;
    for entry in std::fs::read_dir(root).map_err(io_error(root))? {
        let name = entry.map_err(io_error(root))?.file_name();
        if leads_to(&root.join(&name), log_dir) {
            continue;
        }
        let is_file = root.join(&name).is_file();
        let name = name.to_string_lossy();
        let is_accepted = accepts_files && is_file && !MEMBER_FILES.contains(&name.as_ref());
        if !is_accepted
            && !name.starts_with('.')
            && !ALLOWED_IN_NEW_DIRECTORY.contains(&name.as_ref())
        {
            return Err(DataDirError::Foreign {
                path: root.to_owned(),
                found: name.into_owned(),
            });
        }
    }
    Ok(())
}

/// Refuses what an interrupted conversion has left. A restore writes `FORMAT` before its marker.
pub(crate) fn refuse_failed_conversion(root: &Path) -> Result<(), DataDirError> {
    match root.join(super::RESTORING_FILE).exists() && !root.join(super::FORMAT_FILE).exists() {
        true => Err(DataDirError::FailedConversion(root.to_owned())),
        false => Ok(()),
    }
}

/// Refuses a directory with the sticky bit, such as `/tmp`.
pub(super) fn refuse_shared(path: &Path) -> Result<(), DataDirError> {
    let mode = path.metadata().map_err(io_error(path))?.mode();
    if mode & 0o1000 != 0 {
        return Err(DataDirError::Shared {
            path: path.to_owned(),
        });
    }
    Ok(())
}

/// Refuses a directory with data but without its format version.
pub(super) fn refuse_data_without_format(root: &Path) -> Result<(), DataDirError> {
    for sub in ["log", "store"] {
        let path = root.join(sub);
        if has_entries(&path)? {
            return Err(DataDirError::MissingFormat { path });
        }
    }
    Ok(())
}

pub(super) fn has_entries(path: &Path) -> Result<bool, DataDirError> {
    match std::fs::read_dir(path) {
        Ok(mut entries) => Ok(entries.next().is_some()),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(e) => Err(io_error(path)(e)),
    }
}

/// Removes the permissions of group and others. Returns a warning if there were any.
pub(super) fn repair_mode(path: &Path) -> Result<Option<String>, DataDirError> {
    let metadata = path.metadata().map_err(io_error(path))?;
    let mode = metadata.mode() & 0o7777;
    let is_owner = metadata.uid() == rustix::process::geteuid().as_raw();
    if mode & 0o077 == 0 || !is_owner {
        return Ok(None);
    }
    let repaired = mode & 0o700;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(repaired))
        .map_err(io_error(path))?;
    Ok(Some(format!(
        "permissions of {} were {mode:04o} and are now {repaired:04o}: other users must not read it",
        path.display()
    )))
}
