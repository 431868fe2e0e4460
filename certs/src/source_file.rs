//! Reads TLS files with size limits, and detects their changes.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use holdfast_runtime::input;

use crate::error::TlsError;

/// The expected content of a file, which determines its size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    /// A certificate chain of a handful of certificates.
    Certificates,
    /// One private key.
    PrivateKey,
    /// A bundle of CAs. The bundles of Linux distributions have some 200 KiB.
    CaBundle,
    /// Revocation lists. Large public CAs reach some tens of MiB.
    Crl,
}

impl FileKind {
    const fn limit_bytes(self) -> u64 {
        match self {
            Self::Certificates => 1 << 20,
            Self::PrivateKey => 64 << 10,
            Self::CaBundle => 16 << 20,
            Self::Crl => 64 << 20,
        }
    }

    const fn what(self) -> &'static str {
        match self {
            Self::Certificates => "a certificate chain",
            Self::PrivateKey => "a private key",
            Self::CaBundle => "a CA bundle",
            Self::Crl => "revocation lists",
        }
    }
}

/// The content of a file, with data that later messages need.
pub(crate) struct SourceFile {
    pub(crate) path: PathBuf,
    pub(crate) bytes: Vec<u8>,
    /// Permission bits.
    pub(crate) mode: u32,
}

impl SourceFile {
    /// Text that is in no file. Messages show `name` instead of a path.
    pub(crate) fn in_memory(name: &str, text: &str) -> Self {
        Self {
            path: name.into(),
            bytes: text.into(),
            mode: 0,
        }
    }

    /// Reads a whole file or pipe.
    pub(crate) fn read(path: &Path, kind: FileKind) -> Result<Self, TlsError> {
        let read_error = |source: io::Error| match source.kind() {
            io::ErrorKind::FileTooLarge => TlsError::TooLarge {
                path: path.to_owned(),
                what: kind.what(),
                limit_bytes: kind.limit_bytes(),
            },
            _ => TlsError::Read {
                path: path.to_owned(),
                source,
            },
        };
        // The error for a missing file would show the path, and so the key.
        if path.to_string_lossy().contains("-----BEGIN") {
            let what = kind.what();
            return Err(TlsError::Settings(format!(
                "expected the path of a file with {what}, but got its contents"
            )));
        }
        let metadata = fs::metadata(path).map_err(read_error)?;
        if !metadata.is_file() && !metadata.file_type().is_fifo() {
            return Err(TlsError::NotRegular {
                path: path.to_owned(),
            });
        }
        Ok(Self {
            path: path.to_owned(),
            bytes: input::read(path, kind.limit_bytes()).map_err(read_error)?,
            mode: metadata.mode() & 0o7777,
        })
    }

    /// Reads a file that is watched for changes. It must not be a pipe, whose writer a reload
    /// would wait for.
    pub(crate) fn read_regular(path: &Path, kind: FileKind) -> Result<Self, TlsError> {
        if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
            return Err(TlsError::NotRegular {
                path: path.to_owned(),
            });
        }
        Self::read(path, kind)
    }
}

/// Identifies one version of a file without reading it.
///
/// The path is resolved, so that replacing a symbolic link anywhere in it (a Kubernetes secret
/// volume replaces `..data`) leads to another inode. The change time is included because `cp -p`
/// keeps the modification time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FileFingerprint {
    File {
        device: u64,
        inode: u64,
        len_bytes: u64,
        modified: (i64, i64),
        changed: (i64, i64),
    },
    Unreadable(io::ErrorKind),
}

impl FileFingerprint {
    pub(crate) fn of(path: &Path) -> Self {
        match fs::metadata(path) {
            Ok(meta) => Self::File {
                device: meta.dev(),
                inode: meta.ino(),
                len_bytes: meta.len(),
                modified: (meta.mtime(), meta.mtime_nsec()),
                changed: (meta.ctime(), meta.ctime_nsec()),
            },
            Err(error) => Self::Unreadable(error.kind()),
        }
    }

    /// Whether a later change is sure to alter this fingerprint. File timestamps have a resolution
    /// of up to two seconds, so a file that is rewritten in place within that time can keep its
    /// fingerprint.
    pub(crate) fn is_settled(&self, now: SystemTime) -> bool {
        const TIMESTAMP_RESOLUTION_MAX: Duration = Duration::from_secs(2);
        let Self::File { modified, .. } = self else {
            return true;
        };
        let Ok(seconds) = u64::try_from(modified.0) else {
            return true;
        };
        let Some(modified) = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
        else {
            return true;
        };
        // A modification time in the future is ignored. Treating it as unsettled would mean reading
        // the file at every poll.
        now.duration_since(modified)
            .map_or(true, |age| age > TIMESTAMP_RESOLUTION_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_files_within_the_limit_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("missing");
        assert!(matches!(
            SourceFile::read(&missing, FileKind::Certificates),
            Err(TlsError::Read { path, .. }) if path == missing
        ));
        assert!(matches!(
            SourceFile::read(dir.path(), FileKind::Certificates),
            Err(TlsError::NotRegular { .. })
        ));
        let big = dir.path().join("big");
        let limit = usize::try_from(FileKind::PrivateKey.limit_bytes()).unwrap();
        fs::write(&big, vec![b'x'; limit]).unwrap();
        assert_eq!(
            SourceFile::read(&big, FileKind::PrivateKey)
                .unwrap()
                .bytes
                .len(),
            limit
        );
        fs::write(&big, vec![b'x'; limit + 1]).unwrap();
        assert!(matches!(
            SourceFile::read(&big, FileKind::PrivateKey),
            Err(TlsError::TooLarge { .. })
        ));
    }

    #[test]
    fn a_swapped_directory_link_changes_the_fingerprint() {
        let dir = tempfile::tempdir().unwrap();
        for version in ["v1", "v2"] {
            fs::create_dir(dir.path().join(version)).unwrap();
            fs::write(dir.path().join(version).join("tls.crt"), "same length").unwrap();
        }
        let data = dir.path().join("..data");
        std::os::unix::fs::symlink("v1", &data).unwrap();
        let path = dir.path().join("tls.crt");
        std::os::unix::fs::symlink("..data/tls.crt", &path).unwrap();
        let before = FileFingerprint::of(&path);
        assert_eq!(before, FileFingerprint::of(&path));
        std::os::unix::fs::symlink("v2", dir.path().join("..next")).unwrap();
        fs::rename(dir.path().join("..next"), &data).unwrap();
        assert_ne!(before, FileFingerprint::of(&path));
    }
}
