//! Chooses the timeline that a restore reads. Other timelines only say which one is the newest.

use crate::continuous::clock::{time_text, unix_ms};
use crate::continuous::manifest::timeline_name;
use crate::continuous::{Archive, ArchiveError, Manifest};
use std::collections::{BTreeMap, BTreeSet};

/// The manifest of each timeline, or why it cannot be read.
pub(crate) struct Timelines(BTreeMap<String, Result<Manifest, ArchiveError>>);

impl Archive {
    /// The ids of all timelines.
    ///
    /// # Errors
    /// [`ArchiveError::Store`].
    pub async fn timelines(&self) -> Result<Vec<String>, ArchiveError> {
        let mut names = self.list("").await?.directories;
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

    /// The value of [`Manifest::ancestors`] for a child of `parent`. It is empty if that cannot be
    /// read.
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
        let mut all = BTreeMap::new();
        for id in archive.timelines().await? {
            match archive.manifest(&id).await {
                Err(error @ (ArchiveError::Store(_) | ArchiveError::Key(_))) => return Err(error),
                manifest => all.insert(id, manifest),
            };
        }
        Ok(Timelines(all))
    }

    /// The readable timeline that was written last.
    fn last_written(&self) -> Option<&String> {
        let times = self
            .0
            .iter()
            .filter_map(|(id, manifest)| Some((unix_ms(manifest.as_ref().ok()?.time()), id)));
        times.max().map(|(_, id)| id)
    }

    /// The timelines that the one that was written last does not continue.
    fn unrelated(&self) -> BTreeSet<&String> {
        let mut others = BTreeSet::from_iter(self.0.keys());
        let mut lineage = Vec::from_iter(self.last_written());
        while let Some(id) = lineage.pop() {
            if let (true, Some(Ok(manifest))) = (others.remove(id), self.0.get(id)) {
                lineage.extend(manifest.ancestors.iter().chain([&manifest.parent]));
            }
        }
        others
    }

    /// See [`Archive::newest_timelines`].
    pub(crate) fn newest(&self) -> Vec<String> {
        let unrelated = self.unrelated().into_iter();
        let unreadable = unrelated.filter(|id| self.0[*id].is_err());
        unreadable.chain(self.last_written()).cloned().collect()
    }

    /// The timeline that is named. Without a name, the newest one, which must continue all others.
    pub(crate) fn choose(
        mut self,
        named: Option<&str>,
    ) -> Result<(String, Manifest), ArchiveError> {
        let chosen = match named {
            Some(id) => Some(id.to_owned()),
            None if self.0.len() == 1 => self.0.keys().next().cloned(),
            None if self.unrelated().is_empty() => self.last_written().cloned(),
            None => None,
        };
        if let Some((id, manifest)) = chosen.and_then(|id| self.0.remove_entry(&id)) {
            return Ok((id, manifest?));
        }
        let describe = |(id, manifest): (&String, &Result<Manifest, ArchiveError>)| match manifest {
            Ok(it) => format!(
                "\n{id} of cluster {:x} until {}",
                it.cluster_id,
                time_text(it.time())
            ),
            Err(error) => format!("\n{id}, which cannot be read: {error}"),
        };
        let choices: String = self.0.iter().map(describe).collect();
        Err(ArchiveError::NotFound(match named {
            _ if choices.is_empty() => "--backup-url has no backups".to_owned(),
            Some(_) => format!("give one of these as --timeline:{choices}"),
            None => {
                format!("no timeline continues all others, so give one as --timeline:{choices}")
            }
        }))
    }
}
