//! The manifest: the list of all backups in a timeline. It has a [`History`] for each tenant, which
//! consists of [`Chain`]s, which consist of [`Part`]s.
//!
//! The leader writes a new manifest, under the next number, after each round of uploads. That write
//! is the commit: an object is part of a backup only if the manifest has its hash.

use crate::continuous::clock::{Period, Stamp, time_text, unix_ms};
use crate::continuous::{Archive, ArchiveError};
use holdfast_storage::level::{FIRST_LEVEL, LevelError, first_release};
use object_store::ObjectMeta;
use prost::Message;
use std::collections::BTreeMap;
use std::time::Duration;

/// The key of the registry of tenants, in place of a UID. The registry is backed up like a tenant
/// without rows.
pub(crate) const REGISTRY: &str = "tenants";
/// The manifest lists at most this many earlier parts of a chain. More are moved to an index
/// object, because the manifest is written in every round and must stay small.
pub(crate) const LISTED_PARTS_MAX: usize = if cfg!(test) { 2 } else { 16 };
/// The manifests before the newest one stay for readers, and in case it is damaged.
pub(crate) const MANIFESTS_KEPT: usize = 3;
/// The highest number that fits a [`numbered_name`].
pub(crate) const NUMBER_MAX: u64 = 999_999_999_999;
/// How often a reader tries again, if a leader replaces the manifest meanwhile.
const READ_ATTEMPTS: usize = 10;

/// The backups of all tenants in one timeline.
#[derive(Clone, Message)]
pub struct Manifest {
    /// The timeline that this one branched off; empty if there is none.
    #[prost(string, tag = "1")]
    pub parent: String,
    /// The cluster's id. It is not unique: other clusters may have the same one.
    #[prost(fixed64, tag = "2")]
    pub cluster_id: u64,
    /// The random id of the process that wrote this manifest. `term` and `index` are its Raft term
    /// and applied index.
    #[prost(fixed64, tag = "3")]
    pub(crate) writer: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) index: u64,
    #[prost(message, repeated, tag = "6")]
    pub(crate) periods: Vec<Period>,
    /// The backups of each tenant, by UID.
    #[prost(btree_map = "string, message", tag = "7")]
    pub(crate) histories: BTreeMap<String, History>,
    /// The format levels above the first, ascending.
    #[prost(message, repeated, tag = "8")]
    levels: Vec<LevelChange>,
    /// The ancestors of `parent`, so that a restore need not read those timelines.
    #[prost(string, repeated, tag = "10")]
    pub(crate) ancestors: Vec<String>,
}

/// A rise of the cluster's format level.
#[derive(Clone, PartialEq, Message)]
struct LevelChange {
    #[prost(uint32, tag = "1")]
    level: u32,
    /// The first release that reads it.
    #[prost(string, tag = "2")]
    release: String,
    /// The last moment at which the cluster is known to have had the previous level.
    #[prost(uint64, tag = "3")]
    after: Stamp,
}

/// The backups of one tenant.
#[derive(Clone, PartialEq, Message)]
pub struct History {
    /// The tenant's most recent name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// When the tenant was created, in seconds since the epoch.
    #[prost(uint64, tag = "2")]
    pub(crate) created_at: u64,
    /// When the leader found that the tenant was removed.
    #[prost(uint64, optional, tag = "3")]
    pub removed: Option<Stamp>,
    /// The tenant's chains, oldest first.
    #[prost(message, repeated, tag = "4")]
    pub chains: Vec<Chain>,
    /// When its last successful verification began, in milliseconds since the epoch.
    #[prost(uint64, optional, tag = "5")]
    pub(crate) verified_at_ms: Option<u64>,
    /// The tenant's number when it last returned from another cluster, or 0. A chain with a lower
    /// [`Chain::tenant_id`] lacks all that was written there.
    #[prost(uint32, tag = "6")]
    pub(crate) returned_as: u32,
}

/// A full backup and its increments. An *index* is an object with an earlier state of this message.
#[derive(Clone, PartialEq, Message)]
pub struct Chain {
    #[prost(string, tag = "1")]
    pub(crate) directory: String,
    /// The tenant's number in the keys of its state records.
    #[prost(uint32, tag = "2")]
    pub(crate) tenant_id: u32,
    /// The id of its backup key, or 0.
    #[prost(fixed64, tag = "3")]
    pub key_id: u64,
    /// The time of the full backup, or of an earlier one with the same state.
    #[prost(uint64, tag = "4")]
    pub first_time: Stamp,
    /// The oldest revision that can be restored.
    #[prost(int64, tag = "5")]
    pub first_revision: i64,
    /// The size of all parts.
    #[prost(uint64, tag = "6")]
    pub bytes: u64,
    /// Whether a leader has found one of its objects missing or changed, or its contents invalid.
    #[prost(bool, tag = "7")]
    pub is_damaged: bool,
    /// The index object, which lists the parts before `earlier`.
    #[prost(message, optional, tag = "8")]
    pub(crate) index: Option<Object>,
    #[prost(message, repeated, tag = "9")]
    pub(crate) earlier: Vec<Part>,
    /// The newest part.
    #[prost(message, required, tag = "10")]
    pub last: Part,
    /// Whether a leader had no good copy of the tenant after the newest part. A full backup
    /// follows, because a copy that differed from the other members' may have written this chain.
    #[prost(bool, tag = "11")]
    pub is_interrupted: bool,
}

/// A full backup or an increment, and the state of the tenant that it leads to.
#[derive(Clone, PartialEq, Message)]
pub struct Part {
    #[prost(message, required, tag = "1")]
    pub(crate) object: Object,
    #[prost(uint64, tag = "2")]
    pub(crate) time: Stamp,
    /// The tenant was unchanged until then.
    #[prost(uint64, tag = "3")]
    pub until: Stamp,
    /// The tenant's revision.
    #[prost(int64, tag = "4")]
    pub revision: i64,
    #[prost(int64, tag = "5")]
    pub(crate) compacted: i64,
    /// A new leader compares these two hashes with its own state.
    #[prost(fixed64, tag = "6")]
    pub(crate) last_row_hash: u64,
    #[prost(fixed64, tag = "7")]
    pub(crate) records_hash: u64,
    /// Whether the part has all state records, and not only the changed ones.
    #[prost(bool, tag = "8")]
    pub(crate) has_all_records: bool,
    /// Whether the tenant was in an import. The rows of an import are left out until it is
    /// finished.
    #[prost(bool, tag = "9")]
    pub(crate) is_importing: bool,
}

/// An object in the directory of a chain.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Object {
    #[prost(fixed64, tag = "1")]
    pub(crate) id: u64,
    /// Its size in the archive.
    #[prost(uint64, tag = "2")]
    pub(crate) bytes: u64,
    /// The hash of the plaintext.
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) sha256: Vec<u8>,
}

impl Object {
    pub(crate) fn name(&self, directory: &str) -> String {
        format!("{directory}/{:016x}", self.id)
    }
}

impl Manifest {
    /// The tenants with their UIDs, also removed ones.
    pub fn tenants(&self) -> impl Iterator<Item = (&String, &History)> {
        self.histories.iter().filter(|(uid, _)| *uid != REGISTRY)
    }

    /// The registry, and the tenants that are not removed.
    pub(crate) fn present(&self) -> impl Iterator<Item = (&String, &History)> {
        self.histories
            .iter()
            .filter(|(_, history)| history.removed.is_none())
    }

    /// When it was written.
    pub fn time(&self) -> Stamp {
        self.periods.last().map_or(0, |last| last.to)
    }

    /// The format level of the newest state.
    pub(crate) fn level(&self) -> u32 {
        self.level_at(Stamp::MAX)
    }

    /// The format level that a state of this time needs.
    pub(crate) fn level_at(&self, time: Stamp) -> u32 {
        let change = self.levels.iter().rfind(|change| change.after < time);
        change.map_or(FIRST_LEVEL, |change| change.level)
    }

    /// Records the cluster's format level if it has risen. The previous level was last seen at or
    /// after `checked_at`.
    pub(crate) fn record_level(&mut self, level: u32, checked_at: Stamp) {
        if level > self.level() {
            self.levels.push(LevelChange {
                level,
                release: first_release(level).to_owned(),
                after: checked_at,
            });
        }
    }

    fn check_levels(self) -> Result<Manifest, ArchiveError> {
        for change in self.levels.iter().rev() {
            LevelError::check_backup(change.level.into(), change.release.as_bytes())?;
        }
        Ok(self)
    }

    pub(crate) fn newest_chain(&mut self, uid: &str) -> Option<&mut Chain> {
        self.histories.get_mut(uid)?.chains.last_mut()
    }

    /// The stamp that lies `age` before the manifest's time, or 0. Clock jumps and downtime do not
    /// count.
    pub(crate) fn time_before(&self, age: Duration) -> Stamp {
        let mut left = age.as_millis() as u64;
        for period in self.periods.iter().rev() {
            match left.checked_sub(period.to.saturating_sub(period.from)) {
                Some(rest @ 1..) => left = rest,
                _ => return period.to - left,
            }
        }
        0
    }

    /// The stamp of a Unix second. Fails unless exactly one period contains that second.
    pub(crate) fn stamp(&self, second: u64) -> Result<Stamp, ArchiveError> {
        let time_ms = second.saturating_mul(1_000);
        let mut found = self
            .periods
            .iter()
            .filter_map(|period| period.stamp(time_ms));
        Err(ArchiveError::NotFound(match (found.next(), found.next()) {
            (Some(only), None) => return Ok(only),
            (Some(_), _) => "that second is ambiguous, because a clock was set back: give another one, or a revision".to_owned(),
            (None, _) => {
                let text = |period: &Period| format!("{} to {}", time_text(period.from.saturating_add(999)), time_text(period.to));
                let has_second = |period: &&Period| unix_ms(period.from).div_ceil(1_000) <= unix_ms(period.to) / 1_000;
                let all: Vec<String> = self.periods.iter().filter(has_second).map(text).collect();
                match all.is_empty() {
                    true => "no backup covers a whole second yet".to_owned(),
                    false => format!("the timeline does not cover that second, only {}. `holdfastctl backup list` shows whether another --timeline does", all.join(", ")),
                }
            }
        }))
    }
}

pub(crate) fn timeline_name(id: u128) -> String {
    format!("{id:032x}")
}

pub(crate) fn manifest_directory(timeline: &str) -> String {
    format!("{timeline}/manifest")
}

pub(crate) fn numbered_name(directory: &str, number: u64) -> String {
    format!("{directory}/{number:012}")
}

/// The number and the size in bytes of each file that has a [`numbered_name`].
fn numbers_of(files: BTreeMap<String, ObjectMeta>) -> Vec<(u64, u64)> {
    files
        .into_iter()
        .filter(|(name, _)| name.len() == 12 && !name.starts_with('+'))
        .filter_map(|(name, file)| Some((name.parse().ok()?, file.size)))
        .collect()
}

impl Archive {
    /// The numbers and sizes of the objects with a [`numbered_name`], in ascending order.
    pub(crate) async fn list_numbered(
        &self,
        directory: &str,
    ) -> Result<Vec<(u64, u64)>, ArchiveError> {
        Ok(numbers_of(self.list(directory).await?.files))
    }

    /// Like [`Archive::list_numbered`], without the numbers up to `after`. A bucket that refuses
    /// deletions may have millions of them.
    pub(crate) async fn list_numbered_after(
        &self,
        directory: &str,
        after: u64,
    ) -> Result<Vec<(u64, u64)>, ArchiveError> {
        Ok(numbers_of(
            self.list_after(directory, &numbered_name(directory, after))
                .await?,
        ))
    }

    /// The newest manifest of a timeline.
    ///
    /// # Errors
    /// [`ArchiveError::NotFound`] if it has none. An older one never replaces a damaged one.
    /// [`ArchiveError::Level`] if it needs a newer release.
    pub async fn manifest(&self, timeline: &str) -> Result<Manifest, ArchiveError> {
        let (directory, mut tried) = (manifest_directory(timeline), None);
        let mut failure = ArchiveError::NotFound(format!("{directory} is missing"));
        for _ in 0..READ_ATTEMPTS {
            let newest = self.list_numbered(&directory).await?.pop();
            let Some((number, bytes)) = newest.filter(|_| newest != tried) else {
                break;
            };
            match self
                .read_message(&numbered_name(&directory, number), bytes)
                .await
            {
                Ok(manifest) => return Manifest::check_levels(manifest),
                Err(error) => (failure, tried) = (error, newest),
            }
        }
        Err(failure)
    }

    /// All parts of a chain, in order. There is at least one.
    pub(crate) async fn parts_of(&self, chain: &Chain) -> Result<Vec<Part>, ArchiveError> {
        let (mut parts, mut listing) = (Vec::new(), chain.clone());
        loop {
            parts.push(listing.last);
            parts.extend(listing.earlier.into_iter().rev());
            let Some(index) = listing.index else {
                parts.reverse();
                return Ok(parts);
            };
            let mut bytes = Vec::new();
            self.download(&chain.directory, &index, &mut bytes).await?;
            let invalid = |error| ArchiveError::object(&index.name(&chain.directory), error);
            listing = Chain::decode(&bytes[..]).map_err(invalid)?;
        }
    }
}
