//! Lists the timelines of an archive, and chooses the newest if that is safe.

use crate::continuous::clock::{Period, time_text, unix_ms};
use crate::continuous::lineage::Lineage;
use crate::continuous::manifest::timeline_name;
use crate::continuous::stream::PREFIX;
use crate::continuous::{Archive, ArchiveError, Manifest};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// Stands for all timelines of release 0.2.0.
pub const OLD_BACKUPS: &str = "0.2.0";

/// All timelines of an archive.
#[derive(Default)]
pub(crate) struct Timelines {
    /// Those that can be read, each with its newest intact manifest.
    pub(crate) lineage: Lineage,
    /// Why the end of a timeline cannot be read.
    pub(crate) damage: BTreeMap<String, String>,
    unreadable: BTreeMap<String, ArchiveError>,
    /// The last manifests of release 0.2.0, each with the id of its timeline and its number.
    old: Vec<(String, u64, OldManifest)>,
}

/// All that is read of a manifest of release 0.2.0.
#[derive(Message)]
struct OldManifest {
    #[prost(fixed64, tag = "2")]
    cluster_id: u64,
    #[prost(uint64, tag = "4")]
    term: u64,
    #[prost(message, repeated, tag = "6")]
    periods: Vec<Period>,
}

impl OldManifest {
    fn time_ms(&self) -> u64 {
        self.periods.last().map_or(0, |last| unix_ms(last.to))
    }
}

impl Archive {
    /// The ids of all timelines.
    ///
    /// # Errors
    /// [`ArchiveError::Store`].
    pub async fn timelines(&self) -> Result<Vec<String>, ArchiveError> {
        self.timelines_in(PREFIX).await
    }

    /// Whether there are backups of this release, or of release 0.2.0.
    ///
    /// # Errors
    /// [`ArchiveError::Store`].
    pub async fn has_backups(&self) -> Result<bool, ArchiveError> {
        Ok(!self.timelines().await?.is_empty() || !self.timelines_in("").await?.is_empty())
    }

    /// When release 0.2.0 last wrote its backups at this URL, in milliseconds since the epoch. It
    /// is 0 if none of them can be read, as after their key was retired.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn old_backups_until(&self) -> Result<Option<u64>, ArchiveError> {
        let all = self.old_manifests().await?;
        Ok(all.iter().map(|(.., it)| it.time_ms()).max())
    }

    /// Whether the key opens backups that release 0.2.0 has made of this cluster.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn has_old_backups_of(&self, cluster_id: u64) -> Result<bool, ArchiveError> {
        let all = self.old_manifests().await?;
        Ok(all.iter().any(|(.., it)| it.cluster_id == cluster_id))
    }

    /// The numbers and sizes of release 0.2.0's manifests in a timeline, ascending.
    pub(crate) async fn list_old_manifests(
        &self,
        id: &str,
    ) -> Result<Vec<(u64, u64)>, ArchiveError> {
        self.list_numbered(&format!("{id}/manifest")).await
    }

    /// The last manifests of each timeline of release 0.2.0. An unreadable one is empty.
    async fn old_manifests(&self) -> Result<Vec<(String, u64, OldManifest)>, ArchiveError> {
        let mut all = Vec::new();
        for id in self.timelines_in("").await? {
            let listed = self.list_old_manifests(&id).await?;
            for (number, bytes) in listed.into_iter().rev().take(3) {
                let name = format!("{id}/manifest/{number:012}");
                let manifest = match self.read_message(&name, bytes).await {
                    Err(ArchiveError::Object { .. }) => OldManifest::default(),
                    manifest => manifest?,
                };
                all.push((id.clone(), number, manifest));
            }
        }
        Ok(all)
    }

    async fn timelines_in(&self, directory: &str) -> Result<Vec<String>, ArchiveError> {
        let mut names = self.list(directory).await?.directories;
        names.retain(|name| {
            u128::from_str_radix(name, 16).is_ok_and(|id| timeline_name(id) == *name)
        });
        Ok(names)
    }

    /// The timeline that was written last, and those that may be newer because they cannot be read.
    /// [`OLD_BACKUPS`] is among them if those are newer. A restore of any other timeline goes back
    /// to an earlier state.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn newest_timelines(&self) -> Result<Vec<String>, ArchiveError> {
        Ok(Timelines::read(self).await?.newest())
    }

    /// If two clusters have written at the same time: the last timeline of each cluster.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn parallel_timelines(&self) -> Result<Vec<String>, ArchiveError> {
        Ok(Timelines::read(self).await?.lineage.parallel_ends())
    }

    /// The value of [`super::Manifest::ancestors`] for a child of `parent`. It is empty if that
    /// cannot be read.
    pub(crate) async fn ancestors_of(&self, parent: &str) -> Vec<String> {
        let (Ok(manifest), Ok(mut all)) = (self.manifest(parent).await, self.timelines().await)
        else {
            return Vec::new();
        };
        all.retain(|id| *id == manifest.parent || manifest.ancestors.contains(id));
        all
    }
}

impl Timelines {
    /// Fails if the store or the key service does, because an outage must not change the choice.
    pub(crate) async fn read(archive: &Archive) -> Result<Timelines, ArchiveError> {
        let mut all = Timelines::default();
        for id in archive.timelines().await? {
            match archive.readable_manifest(&id).await {
                Err(error @ (ArchiveError::Store(_) | ArchiveError::Key(_))) => return Err(error),
                Err(error) => drop(all.unreadable.insert(id, error)),
                Ok(found) => {
                    let damage = found.damage.map(|error| (id.clone(), error.to_string()));
                    all.damage.extend(damage);
                    all.lineage.0.insert(id, found.manifest);
                }
            }
        }
        all.old = archive.old_manifests().await?;
        Ok(all)
    }

    fn ids(&self) -> impl Iterator<Item = &String> {
        self.lineage.0.keys().chain(self.unreadable.keys())
    }

    /// Whether a timeline has an object, even a damaged one.
    pub(crate) fn has(&self, id: &str) -> bool {
        let is_damaged = |error: &ArchiveError| !matches!(error, ArchiveError::NotFound(_));
        self.lineage.0.contains_key(id) || self.unreadable.get(id).is_some_and(is_damaged)
    }

    /// Why no timeline can be read, if there are some.
    pub(crate) fn into_failure(self) -> Option<ArchiveError> {
        let mut errors = self.unreadable.into_values();
        let error = errors.find(|error| !matches!(error, ArchiveError::NotFound(_)));
        error.filter(|_| self.lineage.0.is_empty())
    }

    /// The end and the id of the readable timeline that was written last.
    fn last_end(&self) -> Option<(u64, &String)> {
        let all = self.lineage.0.iter();
        all.map(|(id, it)| (it.end_ms(), id)).max()
    }

    fn last_written(&self) -> Option<&String> {
        self.last_end().map(|(_, id)| id)
    }

    /// The end of release 0.2.0's backups, if they may be the newest.
    ///
    /// In a timeline that both releases have written, a manifest is older if the last leader saw it
    /// when it began. Otherwise term and time must both say so: a clock may have been wrong, and
    /// terms repeat after disks were reverted. An unreadable manifest has neither.
    fn newer_old_backups(&self) -> Option<u64> {
        let is_newer = |(id, number, old): &&(String, u64, OldManifest)| {
            let precedes = |own: &Manifest| {
                *number <= own.old_number
                    || ((1..own.term).contains(&old.term) && old.time_ms() <= unix_ms(own.time()))
            };
            match (self.lineage.0.get(id), self.last_end()) {
                (Some(own), _) if precedes(own) => false,
                (_, Some((end, last_id))) => last_id == id || end < old.time_ms(),
                (_, None) => self.unreadable.is_empty(),
            }
        };
        let newer = self.old.iter().filter(is_newer);
        newer.map(|(.., old)| old.time_ms()).max()
    }

    /// The timelines that are neither `head` nor its ancestors.
    fn unrelated_to<'a>(&'a self, head: Option<&'a String>) -> BTreeSet<&'a String> {
        let mut others = BTreeSet::from_iter(self.ids());
        let mut lineage = Vec::from_iter(head);
        while let Some(id) = lineage.pop() {
            if let (true, Some(manifest)) = (others.remove(id), self.lineage.0.get(id)) {
                lineage.extend(manifest.ancestors.iter().chain([&manifest.parent]));
            }
        }
        others
    }

    /// See [`Archive::newest_timelines`].
    pub(crate) fn newest(&self) -> Vec<String> {
        let unrelated = self.unrelated_to(self.last_written()).into_iter();
        let unreadable = unrelated.filter(|id| self.unreadable.contains_key(*id));
        let old = self.newer_old_backups().map(|_| OLD_BACKUPS.to_owned());
        unreadable
            .chain(self.last_written())
            .cloned()
            .chain(old)
            .collect()
    }

    /// Whether no cluster has taken over from that of a timeline. A rehearsal has not, because it
    /// began while that cluster was writing.
    pub(crate) fn is_newest(&self, id: &String) -> bool {
        let began_earlier = |other: &String| {
            let other = self.lineage.0.get(other);
            other.is_some_and(|it| it.began_ms() < self.lineage.0[id].end_ms())
        };
        let is_continued = |other: &String| self.lineage.parent_of(other) == Some((id, false));
        let mut others = self.unrelated_to(Some(id)).into_iter();
        others.all(|other| began_earlier(other) && !is_continued(other))
            && !self.has_parallel_ancestor(id)
            && self.newer_old_backups().is_none()
    }

    /// The timelines that have objects, cannot be read, and are not known to precede this one.
    pub(crate) fn unreadable_after(&self, id: &str) -> Vec<String> {
        let own = self.lineage.0.get_key_value(id).map(|(id, _)| id);
        let others = self.unrelated_to(own).into_iter();
        let unreadable = others.filter(|id| self.unreadable.contains_key(*id) && self.has(id));
        unreadable.cloned().collect()
    }

    fn has_parallel_ancestor(&self, id: &str) -> bool {
        let forks = self.lineage.forks(id);
        forks.iter().any(|(.., is_parallel)| *is_parallel)
    }

    /// The timeline that is named. Without a name, the newest one, which must continue all others.
    pub(crate) fn choose(&mut self, named: Option<&str>) -> Result<String, ArchiveError> {
        let count = self.ids().count();
        if let Some(until) = self
            .newer_old_backups()
            .filter(|_| named.is_none() || count == 0)
        {
            let until = (until > 0).then(|| format!(", until {}", time_text(until)));
            return Err(ArchiveError::NotFound(format!(
                "the newest backups at --backup-url are those of Holdfast 0.2.0{}. Only that release reads them: restore with its holdfastctl, or name one of this release's timelines as --timeline",
                until.unwrap_or_default()
            )));
        }
        let continues_all = |id: &&String| {
            self.unrelated_to(Some(id)).is_empty() && !self.has_parallel_ancestor(id)
        };
        let chosen = match named {
            Some(id) => Some(id.to_owned()),
            None if count == 1 => self.ids().next().cloned(),
            None => self.last_written().filter(continues_all).cloned(),
        };
        if let Some(id) = chosen.filter(|id| self.ids().any(|known| known == id)) {
            return self.unreadable.remove(&id).map_or(Ok(id), Err);
        }
        let choices = self.describe_all();
        Err(ArchiveError::NotFound(match named {
            _ if choices.is_empty() => "--backup-url has no backups".to_owned(),
            Some(_) => format!("give one of these as --timeline:{choices}"),
            None => return Err(self.ambiguity()),
        }))
    }

    /// The error for a restore that would have to choose between timelines.
    pub(crate) fn ambiguity(&self) -> ArchiveError {
        ArchiveError::NotFound(format!(
            "no timeline continues all others, so give one as --timeline, or remove that of a stopped rehearsal from the archive's directory {PREFIX}:{}",
            self.describe_all()
        ))
    }

    /// A line for each timeline, in the order of their beginnings.
    fn describe_all(&self) -> String {
        let describe = |(id, error)| format!("\n{id}, which cannot be read: {error}");
        let mut text: String = self.unreadable.iter().map(describe).collect();
        let mut sorted = Vec::from_iter(&self.lineage.0);
        sorted.sort_by_key(|(_, it)| it.began_ms());
        for (id, it) in sorted {
            let [from, until] = [it.began_ms(), it.end_ms()].map(time_text);
            text += &format!(
                "\n{id} of cluster {:x} from {from} until {until}",
                it.cluster_id
            );
            text.extend(self.lineage.parent_of(id).map(|fork| match fork {
                (parent, true) => format!(", a copy of {parent}, whose cluster went on"),
                (parent, false) => format!(", which continues {parent}"),
            }));
        }
        text
    }
}
