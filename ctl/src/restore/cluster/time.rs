//! Distinguishes two restores of one backup, which would otherwise repeat the cluster id and the
//! revisions. Each member is restored separately, and a backup may be read-only. So all members are
//! given the same `--restore-time`, from which they derive both.

use std::{fs::File, path::PathBuf};

use holdfast_backup::continuous::time_text;
use holdfast_config::{Config, Profile};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::restore::{
    Error,
    found::Found,
    now_ms,
    source::{Location, Source},
};

/// Long enough to restore all members. An older time is probably that of an earlier restore.
const AGE_MAX_MS: u64 = 86_400_000;
/// Permits clocks that differ. A later time would reach the revisions of the next restore.
const CLOCK_SKEW_MAX_MS: u64 = 300_000;

/// The time that identifies the restore of a cluster.
pub(super) struct RestoreTime {
    pub(super) unix_ms: u64,
    /// An empty file beside the data directory, which shows that it has had a given time.
    receipt: Option<PathBuf>,
    /// Whether the time was given, and the timeline was not.
    must_follow_timeline: bool,
}

impl RestoreTime {
    /// The `given` time, or the present for a single member. `None` for a restore like etcd's.
    pub(super) fn choose(
        given: Option<&str>,
        config: &Config,
        source: &Source,
    ) -> Result<Option<RestoreTime>, Error> {
        let mut time = RestoreTime {
            unix_ms: now_ms(),
            receipt: None,
            must_follow_timeline: false,
        };
        let Some(given) = given else {
            return match (config.profile, config.initial_cluster.len()) {
                (Profile::Etcd, _) => Ok(None),
                (Profile::Strict, 1) => Ok(Some(time)),
                (Profile::Strict, _) => Err(refused("is missing")),
            };
        };
        let parsed = OffsetDateTime::parse(given, &Rfc3339).ok();
        let parsed =
            parsed.and_then(|it| u64::try_from(it.unix_timestamp_nanos() / 1_000_000).ok());
        let now = std::mem::replace(
            &mut time.unix_ms,
            parsed.ok_or_else(|| refused("is not a time"))?,
        );
        match source.location {
            _ if time.unix_ms > now + CLOCK_SKEW_MAX_MS => return Err(refused("is in the future")),
            // A member that is restored after the others have started names their timeline.
            Location::Archive(_) if source.wanted.timeline.is_some() => {}
            _ if time.unix_ms + AGE_MAX_MS < now => return Err(refused("is more than a day old")),
            Location::Archive(_) => time.must_follow_timeline = true,
            Location::File(..) => {}
        }
        let data_dir = std::path::absolute(&config.data_dir)?;
        let name = data_dir.file_name().unwrap_or_default().display();
        let receipt = data_dir.with_file_name(format!(".{name}-restored-{}", time.unix_ms));
        if time.receipt.insert(receipt).exists() {
            return Err(refused("was used for an earlier restore of this member"));
        }
        Ok(Some(time))
    }

    /// Refuses a timeline that was written after this time. Its cluster may still run, or may be
    /// the result of an earlier restore with the same time.
    pub(super) fn check_after(&self, found: &Found) -> Result<(), Error> {
        match &found.timeline {
            Some(it) if self.must_follow_timeline && it.end_ms / 1_000 > self.unix_ms / 1_000 => {
                Err(refused(&format!(
                    "is before {}, when a cluster wrote timeline {}. If the other members are restored and run, give the --timeline that they printed. Otherwise stop that cluster",
                    time_text(it.end_ms),
                    it.id
                )))
            }
            Some(it) if self.unix_ms + AGE_MAX_MS < it.end_ms => {
                Err(refused("is more than a day before the end of the timeline"))
            }
            _ => Ok(()),
        }
    }

    /// The time after which the source's cluster must not have written, if the new one is to continue
    /// its history. All members of a restore get the same.
    pub(super) fn read_until_ms(&self, found: &Found) -> u64 {
        match (&self.receipt, &found.timeline) {
            (None, Some(timeline)) => timeline.end_ms,
            (None, None) => self.unix_ms,
            (Some(_), _) => self.unix_ms / 1_000 * 1_000 + 999,
        }
    }

    /// Records that the member was restored, and returns advice for the operator.
    pub(super) fn finish(&self) -> &'static str {
        // The directory's owner may be unable to write beside it.
        match self.receipt.as_ref().map(File::create_new) {
            Some(Err(_)) => {
                "Never use this --restore-time for another restore: it cannot be recorded beside the data directory.\n"
            }
            Some(Ok(_)) | None => "",
        }
    }
}

fn refused(reason: &str) -> Error {
    let now = time_text(now_ms());
    format!(
        "--restore-time {reason}. It keeps the cluster id and the revisions of another restore from repeating. Restore all members with the same new value, such as --restore-time={now}"
    )
    .into()
}
