//! Opens the timeline that has a wanted state, with the timelines that came after it.

use crate::continuous::clock::unix_ms;
use crate::continuous::lineage::Lineage;
use crate::continuous::timelines::Timelines;
use crate::continuous::{Archive, ArchiveError, Manifest, Recovery, Target};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The longest wait to see whether the cluster of a parent timeline still runs.
const DOUBT_MAX_MS: u64 = 15_000;

/// What a restore knows about the timeline that it needs.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The timeline that the user has named.
    pub timeline: Option<String>,
    /// The timeline of the running cluster, and its parent. The first that exists is the default.
    pub own_timelines: Vec<String>,
    /// If the timeline lacks this state, it is sought in the ancestors.
    pub target: Target,
    /// The name or UID of the tenant whose revision `target` is.
    pub tenant: Option<String>,
    /// Timelines that began after this time, in milliseconds since the epoch, are the result of the
    /// same restore on other members. The restore of a file does not continue them.
    pub until_ms: u64,
}

impl Wanted {
    /// This state in the named timeline, or in the one that continues all others.
    pub fn new(timeline: Option<&str>, target: Target) -> Wanted {
        Wanted {
            timeline: timeline.map(str::to_owned),
            own_timelines: Vec::new(),
            target,
            tenant: None,
            until_ms: u64::MAX,
        }
    }

    /// The timeline with the state: `head`, or else its nearest ancestor that has it. Also returns
    /// the timelines on the way.
    fn find<'a>(&self, lineage: &'a Lineage, head: &'a str) -> (&'a str, BTreeSet<&'a str>) {
        let mut path = BTreeSet::from([head]);
        if !self.is_in(&lineage.0[head]) {
            for (child, parent, is_parallel) in lineage.forks(head) {
                // What a parent has after the fork is the history of another cluster.
                let is_before_fork = match self.target {
                    Target::Second(second) => second <= lineage.0[child].forked_ms() / 1_000,
                    Target::Newest | Target::Revision(_) => false,
                };
                path.insert(parent);
                if is_parallel && !is_before_fork {
                    break;
                } else if self.is_in(&lineage.0[parent]) {
                    return (parent, path);
                }
            }
        }
        (head, BTreeSet::from([head]))
    }

    fn is_in(&self, manifest: &Manifest) -> bool {
        match self.target {
            Target::Newest => true,
            Target::Second(second) => {
                let time_ms = second.saturating_mul(1_000);
                // A period begins with the process of a member, and so before the first backups of
                // a timeline that this member has begun later.
                let has_backup = |stamp| {
                    let mut chains = manifest.histories.values().flat_map(|it| &it.chains);
                    chains.any(|chain| chain.first_time <= stamp)
                };
                let mut stamps = manifest.periods.iter().filter_map(|it| it.stamp(time_ms));
                stamps.any(has_backup)
            }
            Target::Revision(revision) => manifest.tenants().any(|(uid, history)| {
                let is_named = |name: &String| name == uid || *name == history.name;
                let mut chains = history.chains.iter();
                self.tenant.as_ref().is_none_or(is_named)
                    && chains.any(|it| (it.first_revision..=it.last.revision).contains(&revision))
            }),
        }
    }
}

/// Reads all timelines. Just after a fork, it first waits to see whether the parent grows.
async fn settled_timelines(archive: &Archive) -> Result<Timelines, ArchiveError> {
    let all = Timelines::read(archive).await?;
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    match all.lineage.doubt_ms(unix_ms(now.as_millis() as u64)) {
        0 => Ok(all),
        left_ms => {
            tokio::time::sleep(Duration::from_millis(left_ms.min(DOUBT_MAX_MS))).await;
            Timelines::read(archive).await
        }
    }
}

impl Recovery {
    /// Opens the timeline that has a state. If none is named, it begins with the running cluster's,
    /// or else with the newest one, which must continue all others.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn open(
        archive: Archive,
        wanted: &Wanted,
        directory: PathBuf,
    ) -> Result<Recovery, ArchiveError> {
        let mut all = settled_timelines(&archive).await?;
        let own = wanted.own_timelines.iter().find(|id| all.has(id));
        let head = all.choose(wanted.timeline.as_ref().or(own).map(String::as_str))?;
        let (chosen, path) = wanted.find(&all.lineage, &head);
        let history = all.lineage.with_continuations(path);
        let mut recovery = all.open(&Arc::new(archive), (chosen, &history), &directory);
        recovery.is_newest = chosen == head && all.is_newest(&head);
        recovery.head = head;
        Ok(recovery)
    }

    /// Opens the history of the cluster with this id, if the archive has one. Its head is the
    /// wanted timeline, or else its last one.
    ///
    /// # Errors
    /// [`ArchiveError`], also if no timeline can be read, or if the history has parallel ones.
    pub async fn of_cluster(
        archive: Archive,
        cluster_id: u64,
        wanted: &Wanted,
        directory: &Path,
    ) -> Result<Option<Recovery>, ArchiveError> {
        let mut all = settled_timelines(&archive).await?;
        let own = wanted.own_timelines.iter().find(|id| all.has(id));
        let named = wanted.timeline.as_ref().or(own);
        let head = named.map(|id| all.choose(Some(id))).transpose()?;
        let is_of_cluster = |id: &&str| all.lineage.0[*id].cluster_id == cluster_id;
        let start = match &head {
            Some(head) => {
                let parents = all.lineage.forks(head).into_iter().map(|fork| fork.1);
                let mut path = Vec::from_iter([head.as_str()].into_iter().chain(parents));
                path.truncate(path.iter().rposition(is_of_cluster).unwrap_or(0) + 1);
                BTreeSet::from_iter(path)
            }
            None => all
                .lineage
                .0
                .keys()
                .map(String::as_str)
                .filter(is_of_cluster)
                .collect(),
        };
        let history = all.lineage.with_continuations(start);
        let is_earlier = |id: &str| all.lineage.0[id].began_ms() <= wanted.until_ms;
        let last = history
            .iter()
            .rfind(|id| is_earlier(id))
            .or(history.first());
        let (Some(first), Some(last)) = (history.first(), last) else {
            return all.take_failure().map_or(Ok(None), Err);
        };
        let mut recovery = all.open(&Arc::new(archive), (first, &history), directory);
        if head.is_none() && recovery.parallel.iter().any(|it| is_earlier(&it.timeline)) {
            return Err(all.ambiguity());
        }
        recovery.head = head.clone().unwrap_or_else(|| (*last).to_owned());
        Ok(Some(recovery))
    }

    /// The manifest of [`Recovery::head`].
    pub fn head_manifest(&self) -> &Manifest {
        let head = self.later.iter().find(|it| it.timeline == self.head);
        &head.unwrap_or(self).manifest
    }
}

impl Timelines {
    /// `history` has `chosen`, and the timelines after it.
    fn open(
        &self,
        archive: &Arc<Archive>,
        (chosen, history): (&str, &[&str]),
        directory: &Path,
    ) -> Recovery {
        let open = |id: &str| Recovery {
            archive: archive.clone(),
            timeline: id.to_owned(),
            head: id.to_owned(),
            manifest: self.lineage.0[id].clone(),
            damage: self.damage.get(id).cloned(),
            is_newest: false,
            later: Vec::new(),
            parallel: Vec::new(),
            unreadable: Vec::new(),
            directory: directory.to_owned(),
        };
        let parallel = self.lineage.0.keys().filter(|id| {
            let Some((parent, true)) = self.lineage.parent_of(id) else {
                return false;
            };
            history.contains(&parent.as_str())
        });
        let mut parallel = Vec::from_iter(parallel.map(String::as_str));
        let forks = self.lineage.forks(chosen).into_iter();
        parallel.extend(forks.filter(|it| it.2).map(|(_, parent, _)| parent));
        parallel.retain(|id| !history.contains(id));
        let later = history.iter().filter(|id| **id != chosen);
        Recovery {
            later: later.map(|id| open(id)).collect(),
            parallel: parallel.into_iter().map(open).collect(),
            unreadable: self.unreadable_after(chosen),
            ..open(chosen)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::continuous::Chain;
    use crate::continuous::clock::Period;
    use crate::continuous::manifest::History;

    /// A timeline of a process that has run since 10 s.
    fn written(parent: &str, from: u64, to: u64) -> Manifest {
        let chain = Chain {
            first_time: from,
            ..Chain::default()
        };
        let history = History {
            chains: vec![chain],
            ..History::default()
        };
        Manifest {
            parent: parent.to_owned(),
            began_ms: from,
            periods: vec![Period { from: 10_000, to }],
            histories: [("tenant".to_owned(), history)].into(),
            ..Manifest::default()
        }
    }

    #[test]
    fn a_second_before_the_first_backups_of_a_timeline_is_sought_in_its_parent() {
        let timelines = [
            ("a".to_owned(), written("", 10_000, 60_000)),
            ("b".to_owned(), written("a", 61_000, 90_000)),
        ];
        let lineage = Lineage(timelines.into());
        for (second, timeline) in [(30, "a"), (70, "b")] {
            let wanted = Wanted::new(None, Target::Second(second));
            assert_eq!(wanted.find(&lineage, "b").0, timeline);
        }
    }
}
