//! Makes the snapshot of a tenant at a revision or a time from the archive.

use crate::continuous::clock::{Stamp, time_text, unix_ms};
use crate::continuous::file::Download;
use crate::continuous::manifest::REGISTRY;
use crate::continuous::timelines::Timelines;
use crate::continuous::{Archive, ArchiveError, Chain, Manifest, Part, merge};
use crate::file::{Backup, ClosedFile, Origin, TemporaryFile};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_state::{CopyPath, Registry, ServingState, TenantUid, Transfers, Validator};
use holdfast_storage::TenantId;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

pub(crate) const DOWNLOADS_IN_FLIGHT: usize = 8;
/// A second is covered if the tenant's revision was read at most this long before it.
const READING_AGE_MAX_MS: u64 = 999;

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest in the manifest.
    Newest,
    /// The state at this revision.
    Revision(i64),
    /// The state at this second since the epoch.
    Second(u64),
}

/// The verified snapshot of a tenant, in an encrypted temporary file without a SHA-256.
pub struct Recovered {
    /// Reads the file.
    pub backup: Backup,
    /// When the tenant had these keys, in milliseconds since the epoch. `None` for a
    /// [`Target::Revision`] between two backups.
    pub time_ms: Option<u64>,
    /// When it had these users, roles and leases.
    pub records_time_ms: u64,
    /// Whether it was the target of an unfinished import. The snapshot then has no keys.
    pub is_importing: bool,
    /// Whether this is [`Target::Newest`], and damage has kept later changes from the archive.
    pub is_interrupted: bool,
    /// The tenant's serving state according to its own records, without what the registry adds.
    pub serving: ServingState,
    /// The state records for which `backup` has no place, with the tenant's number in the archive.
    pub other_records: Vec<(Bytes, Bytes)>,
}

/// The backups of one timeline.
pub struct Recovery {
    /// The archive.
    pub archive: Archive,
    /// The timeline's id.
    pub timeline: String,
    /// Its newest manifest.
    pub manifest: Manifest,
    /// Whether no other timeline of the archive was written later, or may have been.
    pub is_newest: bool,
    /// For temporary files.
    pub(crate) directory: PathBuf,
}

/// Which state of a chain is restored.
struct RestorePlan<'a> {
    chain: &'a Chain,
    parts: Vec<Part>,
    /// The part whose state records are used.
    records_part: usize,
    revision: i64,
    /// When the tenant had `revision`, if that is known.
    time: Option<Stamp>,
    /// When the tenant had the state records of `records_part`.
    records_time: Stamp,
}

impl Recovery {
    /// Opens a timeline. If none is named, it chooses the newest one, which must continue all
    /// others.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn open(
        archive: Archive,
        timeline: Option<&str>,
        directory: PathBuf,
    ) -> Result<Recovery, ArchiveError> {
        let all = Timelines::read(&archive).await?;
        let newest = all.newest();
        let (timeline, manifest) = all.choose(timeline)?;
        Ok(Recovery {
            is_newest: newest == [timeline.as_str()],
            manifest,
            archive,
            timeline,
            directory,
        })
    }

    /// The tenant with this UID, or with this name at the end of the timeline. Otherwise the only
    /// removed tenant of this name.
    ///
    /// # Errors
    /// [`ArchiveError::NotFound`].
    pub fn find(&self, name: &str) -> Result<TenantUid, ArchiveError> {
        // A name can look like the UID of another tenant.
        if let Some(uid) =
            TenantUid::parse(name).filter(|_| self.manifest.histories.contains_key(name))
        {
            return Ok(uid);
        }
        let named = self
            .manifest
            .tenants()
            .filter(|(_, history)| history.name == name);
        let (present, removed): (Vec<_>, Vec<_>) =
            named.partition(|(_, history)| history.removed.is_none());
        let found = match (&present[..], &removed[..]) {
            ([(uid, _)], _) | ([], [(uid, _)]) => TenantUid::parse(uid),
            _ => None,
        };
        found.ok_or_else(|| match present.len() + removed.len() {
            0 => not_found(format!(
                "timeline {} has no tenant {name:?}: find its UID and its --timeline with `holdfastctl backup list -w json`",
                self.timeline
            )),
            count => not_found(format!(
                "{count} tenants have the name {name:?}: give a UID from `holdfastctl backup list -w json`"
            )),
        })
    }

    /// The last name of a tenant.
    pub fn name_of(&self, uid: TenantUid) -> &str {
        let history = self.manifest.histories.get(&uid.to_string());
        history.map_or("", |history| &history.name)
    }

    /// Whether the end of the timeline lacks a tenant.
    pub fn is_removed(&self, uid: TenantUid) -> bool {
        let history = self.manifest.histories.get(&uid.to_string());
        history.is_none_or(|history| history.removed.is_some())
    }

    /// The bytes that the restore of a tenant's newest state downloads.
    pub fn newest_bytes(&self, uid: TenantUid) -> u64 {
        let history = self.manifest.histories.get(&uid.to_string());
        let chain = history.and_then(|history| history.chains.last());
        chain.map_or(0, |chain| chain.bytes)
    }

    /// The tenants with their names, limits and CAs, from the last backup before the target. Also
    /// returns those that were created between the two.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn registry(
        &self,
        target: Target,
    ) -> Result<(Registry, Vec<TenantUid>), ArchiveError> {
        let target = match target {
            Target::Revision(_) => Target::Newest,
            other => other,
        };
        let plan = self.plan(REGISTRY, target).await?;
        let registry = Validator(CopyPath::Archive)
            .registry(&merge::records(&self.download_all(&plan).await?)?)?;
        let [from, to] =
            [plan.records_time, plan.time.unwrap_or(0)].map(|time| unix_ms(time) / 1_000);
        let created = self.manifest.tenants().filter(|(_, history)| {
            (from..to).contains(&history.created_at)
                && history.removed.is_none_or(|at| Some(at) > plan.time)
        });
        let created = created.filter_map(|(uid, _)| TenantUid::parse(uid));
        let missing = created
            .filter(|uid| {
                registry
                    .with_uid(*uid)
                    .is_none_or(|(_, record)| record.is_elsewhere())
            })
            .collect();
        Ok((registry, missing))
    }

    /// Downloads a tenant's files up to `target`, merges them into a snapshot, and verifies that.
    ///
    /// # Errors
    /// [`ArchiveError`], also if only an earlier state could be restored.
    pub async fn recover(
        &self,
        tenant: TenantUid,
        target: Target,
    ) -> Result<Recovered, ArchiveError> {
        let plan = self.plan(&tenant.to_string(), target).await?;
        let files = self.download_all(&plan).await?;
        let origin = Origin {
            cluster_id: self.manifest.cluster_id,
            level: match target {
                Target::Second(second) => {
                    let time = self.manifest.stamp(second)?.max(plan.records_time);
                    self.manifest.level_at(time)
                }
                Target::Newest | Target::Revision(_) => self.manifest.level(),
            },
        };
        let ids = (origin, TenantId(plan.chain.tenant_id));
        let state = (plan.records_part, plan.revision);
        let (backup, other_records) = Backup::in_temporary_file(&self.directory, move |file| {
            merge::merge(&files, ids, state, file)
        })?;
        Ok(Recovered {
            backup,
            time_ms: plan.time.map(unix_ms),
            records_time_ms: unix_ms(plan.records_time),
            is_importing: plan.parts[plan.records_part].is_importing,
            is_interrupted: target == Target::Newest && plan.chain.is_interrupted,
            serving: Transfers::decode(&other_records, ids.1)?.serving_state(),
            other_records,
        })
    }

    /// Chooses the chain, the part and the revision that give a tenant's state at `target`.
    async fn plan(&self, uid: &str, target: Target) -> Result<RestorePlan<'_>, ArchiveError> {
        let history = self.manifest.histories.get(uid);
        let chains = history.map_or(&[][..], |history| &history.chains);
        let newest = chains
            .last()
            .ok_or_else(|| not_found("its first backup is missing"))?;
        let revision = match target {
            Target::Newest if history.is_some_and(|it| newest.tenant_id < it.returned_as) => {
                return Err(not_found(
                    "it has returned from another cluster, and its first backup since is missing",
                ));
            }
            Target::Newest => return self.plan_last(newest, |_| true).await,
            Target::Second(second) => {
                return self.plan_time(chains, self.manifest.stamp(second)?).await;
            }
            Target::Revision(revision) => revision,
        };
        // The oldest chain has the users and roles of the revision's time.
        let has_revision =
            |chain: &&Chain| (chain.first_revision..=chain.last.revision).contains(&revision);
        let chain = chains
            .iter()
            .filter(has_revision)
            .min_by_key(|chain| chain.is_damaged);
        let missing = || {
            not_found(format!(
                "no backup has revision {revision}: see `holdfastctl backup list`"
            ))
        };
        let mut plan = self
            .plan_last(chain.ok_or_else(missing)?, |part| part.revision <= revision)
            .await?;
        (plan.time, plan.revision) = (plan.time.filter(|_| plan.revision == revision), revision);
        Ok(plan)
    }

    /// The state of the last part that fits, or else of the full backup.
    async fn plan_last<'a>(
        &self,
        chain: &'a Chain,
        fits: impl Fn(&Part) -> bool,
    ) -> Result<RestorePlan<'a>, ArchiveError> {
        let parts = self.archive.parts_of(chain).await?;
        let records_part = parts.iter().rposition(fits).unwrap_or(0);
        let Part {
            revision, until, ..
        } = parts[records_part];
        Ok(RestorePlan {
            chain,
            parts,
            records_part,
            revision,
            time: Some(until),
            records_time: until,
        })
    }

    /// Plans the restore of the state at `wanted`. If that time lies between two parts, the marks
    /// in the later part give the revision.
    async fn plan_time<'a>(
        &self,
        chains: &'a [Chain],
        wanted: Stamp,
    ) -> Result<RestorePlan<'a>, ArchiveError> {
        let uncovered = |side: &str, time: Stamp| {
            let time = time_text(time);
            not_found(format!(
                "no backup covers that second; the nearest {side} state is of {time}"
            ))
        };
        let at = chains.iter().rposition(|chain| chain.first_time <= wanted);
        let at = at.ok_or_else(|| uncovered("later", chains[0].first_time.saturating_add(999)))?;
        let mut plan = self
            .plan_last(&chains[at], |part| part.time <= wanted)
            .await?;
        let before = plan.parts[plan.records_part].clone();
        if wanted <= before.until {
            (plan.time, plan.records_time) = (Some(wanted), wanted);
            return Ok(plan);
        }
        // `wanted` lies between two parts. The later one is the next increment, or else the full
        // backup of the next chain.
        let (chain, next, next_plan) =
            match (plan.parts.get(plan.records_part + 1), chains.get(at + 1)) {
                (Some(next), _) => (plan.chain, next.clone(), None),
                (None, Some(chain)) => {
                    let full = self.plan_last(chain, |_| false).await?;
                    (chain, full.parts[0].clone(), Some(full))
                }
                (None, None) => return Err(uncovered("earlier", before.until)),
            };
        let (mut time, mut revision) = (wanted, before.revision);
        if next.revision != revision {
            time = before.until;
            self.download(chain, &next).await?.read(|item| {
                if let Some(mark) = item.mark.filter(|mark| mark.from <= wanted) {
                    (time, revision) = (mark.to.min(wanted), mark.revision);
                }
                Ok(())
            })?;
        }
        // Without a recent mark, the revision at `wanted` is unknown.
        if wanted - time > READING_AGE_MAX_MS {
            return Err(uncovered("earlier", time.saturating_add(999)));
        }
        // Rows after the end of a chain are only in the next chain, which may have compacted them.
        if revision != before.revision {
            plan = next_plan.unwrap_or(plan);
        }
        if revision < plan.chain.first_revision {
            return Err(uncovered("earlier", before.until));
        }
        (plan.time, plan.revision) = (Some(time), revision);
        Ok(plan)
    }

    /// Downloads the parts from the full backup up to the last one that `plan` needs.
    async fn download_all<'a>(
        &self,
        plan: &'a RestorePlan<'_>,
    ) -> Result<Vec<(&'a Part, Download)>, ArchiveError> {
        let last = plan
            .parts
            .iter()
            .position(|part| part.revision >= plan.revision);
        let last =
            last.ok_or_else(|| not_found(format!("no backup has revision {}", plan.revision)))?;
        let download = |part| async move { Ok((part, self.download(plan.chain, part).await?)) };
        let downloads = stream::iter(&plan.parts[..=last.max(plan.records_part)]).map(download);
        downloads.buffered(DOWNLOADS_IN_FLIGHT).try_collect().await
    }

    async fn download(&self, chain: &Chain, part: &Part) -> Result<Download, ArchiveError> {
        download_part(&self.archive, chain, part, &self.directory).await
    }
}

/// Downloads a file of a chain to a temporary file in `directory`.
pub(crate) async fn download_part(
    archive: &Archive,
    chain: &Chain,
    part: &Part,
    directory: &Path,
) -> Result<Download, ArchiveError> {
    let (file, path) = NamedTempFile::new_in(directory)?.into_parts();
    let mut file = TemporaryFile::new(file)?;
    archive
        .download(&chain.directory, &part.object, &mut file)
        .await?;
    Ok(Download(file.close(|file| ClosedFile::new(file, path))?))
}

fn not_found(text: impl Into<String>) -> ArchiveError {
    ArchiveError::NotFound(text.into())
}
