//! What `snapshot status` shows.

use crate::file::error::BackupError;
use crate::file::open::{HashCheck, SnapshotFile};
use crate::file::progress::with_progress;
use std::path::Path;

/// A summary of a saved snapshot.
#[derive(Debug, Clone, Default)]
pub struct SnapshotSummary {
    /// CRC-32C of its contents.
    pub hash: u32,
    /// The revision of the last stored change.
    pub revision: i64,
    /// The keys that exist in the tenant `default`.
    pub keys: u64,
    /// The size of the database.
    pub bytes: u64,
    /// etcd's storage version; empty before 3.6.
    pub version: String,
    /// The encrypted tenants beside `default`.
    pub tenants: Vec<String>,
    /// The id of the key that they need.
    pub backup_key: String,
    /// The tenants that existed, but were not saved.
    pub missing_tenants: Vec<String>,
}

impl SnapshotSummary {
    /// Verifies a file, apart from its encrypted tenants, and describes it.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub fn read(path: &Path) -> Result<Self, BackupError> {
        let backup = with_progress("verifying", |progress| {
            SnapshotFile::open(path, HashCheck::IfPresent, progress)
        })?;
        let mut summary = Self {
            hash: backup.hash,
            revision: backup.last_revision,
            keys: backup.image.counts.keys,
            bytes: backup.bytes,
            version: backup.version.clone(),
            ..Self::default()
        };
        if let Some(platform) = backup.platform()? {
            let names: Vec<String> = platform.others().map(|(_, name)| name).collect();
            match platform.key().filter(|_| !names.is_empty()) {
                Some(key) => (summary.tenants, summary.backup_key) = (names, key.to_string()),
                None => summary.missing_tenants = names,
            }
        }
        Ok(summary)
    }

    /// Lines about the tenants beside `default`, if there are any.
    pub fn tenant_lines(&self) -> String {
        match (&self.tenants[..], &self.missing_tenants[..]) {
            ([], []) => String::new(),
            ([], missing) => format!("missing tenants: {}\n", missing.join(" ")),
            (saved, _) => format!(
                "tenants: {}\nbackup key: {}\n\
                 The revision and the keys are those of the tenant default.\n\
                 `snapshot verify` shows those of the others.\n",
                saved.join(" "),
                self.backup_key
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_with_other_tenants_says_that_it_counts_only_default() {
        let mut summary = SnapshotSummary::default();
        assert_eq!(summary.tenant_lines(), "");
        summary.tenants.push("acme".to_owned());
        assert!(summary.tenant_lines().contains("of the tenant default"));
    }
}
