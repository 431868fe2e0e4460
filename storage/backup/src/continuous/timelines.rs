//! Lists the timelines of an archive, and chooses the newest if that is safe.

use crate::continuous::clock::time_text;
use crate::continuous::lineage::Lineage;
use crate::continuous::manifest::timeline_name;
use crate::continuous::old_formats::{Readable, timeline_id};
use crate::continuous::stream::PREFIX;
use crate::continuous::{Archive, ArchiveError, Manifest};
use std::collections::{BTreeMap, BTreeSet};

/// All timelines of an archive.
#[derive(Default)]
pub(crate) struct Timelines {
    /// Those that can be read, each with its newest intact manifest.
    pub(crate) lineage: Lineage,
    /// Why the end of a timeline cannot be read.
    pub(crate) damage: BTreeMap<String, String>,
    unreadable: BTreeMap<String, ArchiveError>,
}

impl Archive {
    /// The ids of all timelines that this release can continue.
    ///
    /// # Errors
    /// [`ArchiveError::Store`].
    pub async fn timelines(&self) -> Result<Vec<String>, ArchiveError> {
        self.timelines_in(PREFIX).await
    }

    /// Whether there are backups of any release.
    ///
    /// # Errors
    /// [`ArchiveError::Store`].
    pub async fn has_backups(&self) -> Result<bool, ArchiveError> {
        Ok(!self.timelines().await?.is_empty() || !self.timelines_in("").await?.is_empty())
    }

    /// All timelines by their names, each with its newest intact manifest and with the reason why a
    /// later one cannot be read.
    ///
    /// # Errors
    /// The store or the key service fails. An outage must not look like damage.
    pub async fn manifests(&self) -> Result<BTreeMap<String, Readable>, ArchiveError> {
        let mut all = BTreeMap::new();
        for id in self.timelines().await? {
            match self.readable_manifest(&id).await {
                Err(error @ (ArchiveError::Store(_) | ArchiveError::Key(_))) => return Err(error),
                found => all.insert(id, found.map(|it| (it.manifest, it.damage))),
            };
        }
        self.add_old_timelines(&mut all).await?;
        Ok(all)
    }

    /// The newest manifest of a timeline that can be read.
    ///
    /// # Errors
    /// [`ArchiveError::NotFound`] if it has none. [`ArchiveError::Level`] if it needs a newer
    /// release.
    pub async fn manifest(&self, name: &str) -> Result<Manifest, ArchiveError> {
        match self.readable_manifest(name).await {
            Err(ArchiveError::NotFound(_))
                if self.last_old_number(timeline_id(name)).await? > 0 =>
            {
                Ok(self.old_manifest(name).await?.0)
            }
            found => Ok(found?.manifest),
        }
    }

    pub(crate) async fn timelines_in(&self, directory: &str) -> Result<Vec<String>, ArchiveError> {
        let mut names = self.list(directory).await?.directories;
        names.retain(|name| {
            u128::from_str_radix(name, 16).is_ok_and(|id| timeline_name(id) == *name)
        });
        Ok(names)
    }

    /// The timeline that was written last, and those that may be newer because they cannot be read.
    /// A restore of any other timeline goes back to an earlier state.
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
    pub(crate) async fn read(archive: &Archive) -> Result<Timelines, ArchiveError> {
        let mut all = Timelines::default();
        for (id, found) in archive.manifests().await? {
            match found {
                Err(error) => drop(all.unreadable.insert(id, error)),
                Ok((manifest, damage)) => {
                    all.damage
                        .extend(damage.map(|error| (id.clone(), error.to_string())));
                    all.lineage.0.insert(id, manifest);
                }
            }
        }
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
    pub(crate) fn take_failure(&mut self) -> Option<ArchiveError> {
        let is_failure = |error: &ArchiveError| {
            self.lineage.0.is_empty() && !matches!(error, ArchiveError::NotFound(_))
        };
        let mut failures = self.unreadable.extract_if(.., |_, error| is_failure(error));
        failures.next().map(|(_, error)| error)
    }

    /// The readable timeline that was written last. One that another continues is earlier, whatever
    /// the clocks have said.
    fn last_written(&self) -> Option<&String> {
        let all = &self.lineage.0;
        let is_continued = |id| {
            all.keys()
                .any(|it| self.lineage.parent_of(it) == Some((id, false)))
        };
        let last = all
            .iter()
            .max_by_key(|(id, it)| (!is_continued(id), it.end_ms()));
        last.map(|(id, _)| id)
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
        others.retain(|id| head.is_none_or(|head| !self.is_outlived(id, head)));
        others
    }

    fn is_outlived(&self, id: &str, by: &str) -> bool {
        let both = self.lineage.0.get(id).zip(self.lineage.0.get(by));
        both.is_some_and(|(own, other)| own.is_outlived_by(other))
    }

    /// See [`Archive::newest_timelines`].
    pub(crate) fn newest(&self) -> Vec<String> {
        let unrelated = self.unrelated_to(self.last_written()).into_iter();
        let unreadable = unrelated.filter(|id| self.unreadable.contains_key(*id));
        unreadable.chain(self.last_written()).cloned().collect()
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
        forks
            .iter()
            .any(|(child, _, is_parallel)| *is_parallel && !self.is_outlived(child, id))
    }

    /// The timeline that is named. Without a name, the newest one, which must continue all others.
    pub(crate) fn choose(&mut self, named: Option<&str>) -> Result<String, ArchiveError> {
        let count = self.ids().count();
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
            None => return Err(self.take_failure().unwrap_or_else(|| self.ambiguity())),
        }))
    }

    /// The error for a restore that would have to choose between timelines.
    pub(crate) fn ambiguity(&self) -> ArchiveError {
        let choices = self.describe_all();
        ArchiveError::NotFound(if self.unreadable.is_empty() {
            format!(
                "no timeline continues all others, so give one as --timeline, or remove that of a stopped rehearsal from the archive's directory {PREFIX}:{choices}"
            )
        } else {
            format!(
                "a timeline cannot be read, and may be the newest. Check that the archive is complete, or give another as --timeline:{choices}"
            )
        })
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
