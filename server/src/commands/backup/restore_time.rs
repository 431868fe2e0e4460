//! Distinguishes two restores of one snapshot file, which would otherwise repeat the cluster id and
//! the revisions. Each member is restored separately, and there is no archive in which the members
//! could agree on new values. So all are given the same `--restore-time`, from which they derive
//! the cluster id and the revisions.

use super::error::{CommandError, failed_at};
use holdfast_backup::continuous::time_text;
use holdfast_config::{Config, Profile};
use holdfast_storage::crc32c;
use std::fs::File;
use std::path::{Path, PathBuf};
use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime};

/// Long enough to restore all members. An older time is probably that of an earlier restore.
const AGE_MAX: Duration = Duration::DAY;
/// Permits clocks that differ. A later time would reach the revisions of the next restore.
const CLOCK_SKEW_MAX: Duration = Duration::minutes(5);

/// The time that identifies the restore of a cluster.
pub(super) struct RestoreTime {
    unix_micros: i64,
    /// An empty file beside the snapshot, which shows that this member has used a given time.
    receipt: Option<PathBuf>,
}

impl RestoreTime {
    /// The `given` time, or the present for a single member. `None` for a restore like etcd's.
    pub(super) fn choose(
        given: Option<&str>,
        config: &Config,
        snapshot: &Path,
    ) -> Result<Option<RestoreTime>, CommandError> {
        let now = OffsetDateTime::now_utc();
        let micros = |time: OffsetDateTime| (time.unix_timestamp_nanos() / 1_000) as i64;
        let refused = |reason| CommandError::RestoreTime {
            reason,
            now: time_text(micros(now).unsigned_abs() / 1_000),
        };
        let Some(given) = given else {
            return match (config.profile, config.initial_cluster.len()) {
                (Profile::Etcd, _) => Ok(None),
                (Profile::Strict, 1) => Ok(Some(RestoreTime {
                    unix_micros: micros(now),
                    receipt: None,
                })),
                (Profile::Strict, _) => Err(refused("is missing")),
            };
        };
        let time = OffsetDateTime::parse(given, &Rfc3339).map_err(|_| refused("is not a time"))?;
        if now - time > AGE_MAX || time - now > CLOCK_SKEW_MAX {
            return Err(refused("is more than a day old, or in the future"));
        }
        let (unix_micros, member) = (micros(time), crc32c(0, config.name.as_bytes()));
        let snapshot = std::path::absolute(snapshot).map_err(|error| failed_at(snapshot, error))?;
        let receipt =
            snapshot.with_file_name(format!(".holdfast-restored-{unix_micros}-{member:x}"));
        if receipt.exists() {
            return Err(refused("was used for an earlier restore of this member"));
        }
        Ok(Some(RestoreTime {
            unix_micros,
            receipt: Some(receipt),
        }))
    }

    /// The number from which the cluster's id is derived.
    pub(super) fn id(&self) -> u64 {
        self.unix_micros.unsigned_abs()
    }

    /// The amount that raises `revision` to the time in microseconds. No tenant makes a million
    /// revisions a second, so a restore one minute after another is 60 million ahead of it. A tenant
    /// that is above the time, as after an import, is raised by the whole time.
    pub(super) fn bump(&self, revision: i64) -> i64 {
        match revision < self.unix_micros {
            true => self.unix_micros - revision,
            false => self.unix_micros,
        }
    }

    /// Records that the member was restored, and returns advice for the operator.
    pub(super) fn finish(&self) -> &'static str {
        // The snapshot may be on a read-only medium.
        match self.receipt.as_ref().map(File::create_new) {
            Some(Err(_)) => {
                "Never use this --restore-time for another restore: it cannot be recorded beside the snapshot.\n"
            }
            Some(Ok(_)) | None => "",
        }
    }
}
