//! Makes the image of a tenant at a revision or a time from the archive.

use crate::continuous::clock::{Stamp, time_text, unix_ms};
use crate::continuous::fetch::{BATCH_BYTES, FetchedChain, Fetcher};
use crate::continuous::key_share::KeyShares;
use crate::continuous::manifest::REGISTRY;
use crate::continuous::plan::{RestorePlan, missing_revision, uncovered};
use crate::continuous::{Archive, ArchiveError, Chain, Manifest, Part, merge};
use holdfast_state::{Archived, CopyPath, Origin, Registry, TenantImage, TenantUid, Validator};
use holdfast_storage::TenantId;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::path::PathBuf;
use std::sync::Arc;

/// With a store that answers after 30 ms, this reads the 8,640 objects of a day in four seconds.
const REQUESTS_IN_FLIGHT: usize = 64;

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

/// The backups of one timeline.
pub struct Recovery {
    /// The archive.
    pub archive: Arc<Archive>,
    /// The timeline's id.
    pub timeline: String,
    /// The timeline that a restored cluster continues: this one, or the later one that was opened.
    pub head: String,
    /// Its newest manifest that can be read.
    pub manifest: Manifest,
    /// Why a later manifest cannot be read.
    pub damage: Option<String>,
    /// Whether no other timeline of the archive came after it, or may have.
    pub is_newest: bool,
    /// The timelines that continue it, each after its parent.
    pub later: Vec<Recovery>,
    /// The timelines that other clusters have written beside it, or beside a later one.
    pub parallel: Vec<Recovery>,
    /// The ids of the timelines that cannot be read, and may continue it.
    pub unreadable: Vec<String>,
    /// For temporary files.
    pub(crate) directory: PathBuf,
}

/// The chains that some tenants need for one target, by their directories.
pub struct Downloaded {
    /// Whether images get a copy of their rows. Otherwise each keeps these downloads on the disk,
    /// with the history that it does not need.
    pub copies_rows: bool,
    target: Target,
    pub(crate) chains: HashMap<String, FetchedChain>,
}

impl Recovery {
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

    /// The bytes that the restore of these tenants downloads.
    pub fn download_bytes(&self, tenants: &[TenantUid], target: Target) -> u64 {
        let chains = tenants
            .iter()
            .flat_map(|uid| self.downloaded_chains(&uid.to_string(), target));
        chains.map(|chain| chain.bytes).sum()
    }

    /// Divides tenants into batches for [`Recovery::download`], each of about 1 GiB or a single
    /// tenant. In the order of their numbers, they need the fewest requests.
    pub fn batches(&self, tenants: &[TenantUid], target: Target) -> Vec<Vec<TenantUid>> {
        let (mut batches, mut sum) = (Vec::<Vec<_>>::new(), 0);
        for uid in tenants {
            let chains = self.downloaded_chains(&uid.to_string(), target);
            let weight: u64 = chains.iter().map(|chain| chain.weight()).sum();
            sum += weight;
            match batches.last_mut() {
                Some(batch) if sum <= BATCH_BYTES => batch.push(*uid),
                _ => {
                    batches.push(vec![*uid]);
                    sum = weight;
                }
            }
        }
        batches
    }

    /// The tenants with their names, limits and CAs. Older archives have only those of the last backup
    /// before the target, so this also returns the tenants that were created between the two.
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
        let downloaded = self
            .fetch(self.needed_chains(REGISTRY, target)?, target)
            .await?;
        let plan = self.plan(REGISTRY, &downloaded)?;
        let records = plan.state.records(&plan.fetched.parts)?;
        let registry = Validator(CopyPath::Archive).registry(&records)?;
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

    /// Downloads what [`Recovery::recover`] and [`Recovery::apply_later_access`] need for
    /// these tenants.
    ///
    /// # Errors
    /// [`ArchiveError`], except for what concerns a single tenant.
    pub async fn download(
        &self,
        tenants: &[TenantUid],
        target: Target,
    ) -> Result<Downloaded, ArchiveError> {
        let chains = tenants
            .iter()
            .flat_map(|uid| self.downloaded_chains(&uid.to_string(), target));
        self.fetch(chains.collect(), target).await
    }

    pub(crate) async fn fetch(
        &self,
        chains: Vec<&Chain>,
        target: Target,
    ) -> Result<Downloaded, ArchiveError> {
        let fetcher = Fetcher {
            archive: &self.archive,
            timeline: &self.timeline,
            directory: &self.directory,
            requests_in_flight: REQUESTS_IN_FLIGHT,
        };
        let mut fetched = fetcher.fetch(&chains).await?;
        // A lost section also said until when the part before it was valid. The manifest before the
        // lost object says that, too.
        let mut manifests = HashMap::new();
        for FetchedChain { parts, gap } in &mut fetched {
            let (Some((last, _)), Some(number)) =
                (parts.last_mut(), gap.as_ref().and_then(|it| it.number))
            else {
                continue;
            };
            let times: &HashMap<u64, Stamp> = match manifests.entry(number) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    let before = self
                        .archive
                        .manifest_at(&self.timeline, number.saturating_sub(1))
                        .await;
                    let histories = before
                        .map(|it| it.histories)
                        .unwrap_or_default()
                        .into_values();
                    let all = histories.flat_map(|history| history.chains);
                    new.insert(all.map(|chain| (chain.last.id, chain.last.until)).collect())
                }
            };
            last.until = last.until.max(times.get(&last.id).copied().unwrap_or(0));
        }
        let directories = chains.iter().map(|chain| chain.directory.clone());
        Ok(Downloaded {
            copies_rows: false,
            target,
            chains: directories.zip(fetched).collect(),
        })
    }

    /// Merges a tenant's parts into its image, which has the settings of `default`.
    ///
    /// # Errors
    /// [`ArchiveError`], also if only an earlier state could be restored.
    pub fn recover(
        &self,
        tenant: TenantUid,
        downloaded: &Downloaded,
    ) -> Result<TenantImage, ArchiveError> {
        let (plan, target) = (
            self.plan(&tenant.to_string(), downloaded)?,
            downloaded.target,
        );
        let files = plan.files()?;
        let archived = Archived {
            number: TenantId(plan.chain.tenant_id),
            keys_time_ms: plan.time.map(unix_ms),
            records_time_ms: unix_ms(plan.records_time),
            is_importing: plan.state.outline.is_importing,
            is_interrupted: target == Target::Newest && plan.chain.is_interrupted,
        };
        let origin = Origin {
            cluster_id: self.manifest.cluster_id,
            level: match target {
                Target::Second(second) => {
                    let time = self.manifest.stamp(second)?.max(plan.records_time);
                    self.manifest.level_at(time)
                }
                Target::Newest | Target::Revision(_) => self.manifest.level(),
            },
            time_ms: archived.keys_time_ms.unwrap_or(archived.records_time_ms),
            label: None,
            archived: Some(archived),
        };
        merge::merge(
            files,
            (origin, archived.number),
            &plan.state,
            &mut KeyShares::new(usize::MAX),
            downloaded.copies_rows.then_some(&self.directory),
        )
    }

    pub(crate) fn chains_of(&self, uid: &str) -> &[Chain] {
        let history = self.manifest.histories.get(uid);
        history.map_or(&[], |history| &history.chains)
    }

    /// The chain that has a tenant's state at `target`. For a second after that chain's end, also
    /// the next chain.
    fn needed_chains(&self, uid: &str, target: Target) -> Result<Vec<&Chain>, ArchiveError> {
        let chains = self.chains_of(uid);
        let newest = chains
            .last()
            .ok_or_else(|| not_found("its first backup is missing"))?;
        let returned_as = self
            .manifest
            .histories
            .get(uid)
            .map_or(0, |it| it.returned_as);
        match (target, &self.damage) {
            (Target::Newest, Some(damage)) => Err(not_found(format!(
                "the end of the timeline cannot be read, so give --at {} or earlier: {damage}",
                time_text(self.manifest.round_time)
            ))),
            (Target::Newest, _) if newest.tenant_id < returned_as => Err(not_found(
                "it has returned from another cluster, and its first backup since is missing",
            )),
            (Target::Newest, _) => Ok(vec![newest]),
            (Target::Second(second), _) => {
                let wanted = self.manifest.stamp(second)?;
                let at = chains.iter().rposition(|chain| chain.first_time <= wanted);
                let at =
                    at.ok_or_else(|| uncovered("later", chains[0].first_time.saturating_add(999)))?;
                let count = if wanted <= chains[at].last.until {
                    1
                } else {
                    2
                };
                Ok(chains[at..].iter().take(count).collect())
            }
            (Target::Revision(revision), _) => {
                // The oldest chain has the users and roles of the revision's time.
                let fitting = chains
                    .iter()
                    .filter(|it| (it.first_revision..=it.last.revision).contains(&revision));
                let chain = fitting.min_by_key(|chain| chain.is_damaged);
                Ok(vec![chain.ok_or_else(|| missing_revision(revision))?])
            }
        }
    }

    /// The needed chains, and the newest one for its revocations.
    fn downloaded_chains(&self, uid: &str, target: Target) -> Vec<&Chain> {
        let mut chains = self.needed_chains(uid, target).unwrap_or_default();
        chains.extend(self.chains_of(uid).last().filter(|_| !chains.is_empty()));
        chains.dedup_by_key(|chain| &chain.directory);
        chains
    }

    /// Chooses the chain, the part and the revision that give a tenant's state.
    fn plan<'a>(
        &'a self,
        uid: &str,
        downloaded: &'a Downloaded,
    ) -> Result<RestorePlan<'a>, ArchiveError> {
        let chains = self.needed_chains(uid, downloaded.target)?;
        let last_that = |chain: &'a Chain, fits: &dyn Fn(&Part) -> bool| {
            let fetched = downloaded.chains.get(&chain.directory);
            RestorePlan::last_that(
                chain,
                fetched.ok_or_else(|| not_found("it was not downloaded"))?,
                fits,
            )
        };
        match downloaded.target {
            Target::Newest => {
                let plan = last_that(chains[0], &|_| true)?;
                plan.fetched.check_complete().map(|()| plan)
            }
            Target::Revision(revision) => {
                last_that(chains[0], &|part| part.revision <= revision)?.at_revision(revision)
            }
            Target::Second(second) => {
                let wanted = self.manifest.stamp(second)?;
                let next_chain = || {
                    chains
                        .get(1)
                        .map(|chain| last_that(chain, &|_| false))
                        .transpose()
                };
                last_that(chains[0], &|part| part.time <= wanted)?.at_time(wanted, next_chain)
            }
        }
    }
}

fn not_found(text: impl Into<String>) -> ArchiveError {
    ArchiveError::NotFound(text.into())
}
