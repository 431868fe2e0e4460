//! The manifest: the list of all backups in a timeline. It has a [`History`] for each tenant, which
//! consists of [`Chain`]s.
//!
//! An object of the stream has the manifest's changes. Its creation is the commit: an object is
//! part of a backup only if the stream has its hash.

use crate::continuous::ArchiveError;
use crate::continuous::clock::{
    MarkedRecords, Period, RevisionMark, Stamp, next_second, time_text, unix_ms,
};
use holdfast_state::Outline;
use holdfast_storage::level::{FIRST_LEVEL, LevelError, first_release};
use prost::Message;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// The key of the registry of tenants, in place of a UID. The registry is backed up like a tenant
/// without rows.
pub(crate) const REGISTRY: &str = "tenants";
/// A reader keeps a description of each section in memory, so a section counts as at least this
/// many bytes towards the size of a batch.
const SECTION_WEIGHT_MIN: u64 = 2 << 10;
/// Each increment repeats the gaps of its chain, so the oldest are joined beyond this number.
const GAPS_MAX: usize = 16;

/// The backups of all tenants in one timeline.
#[derive(Clone, Message)]
pub struct Manifest {
    /// The timeline that this one branched off; empty if there is none.
    #[prost(string, tag = "1")]
    pub parent: String,
    /// The cluster's id. It is not unique: other clusters may have the same one.
    #[prost(fixed64, tag = "2")]
    pub cluster_id: u64,
    /// The random number of the leader that wrote it, and that leader's Raft term.
    #[prost(fixed64, tag = "3")]
    pub(crate) writer: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) term: u64,
    /// Whether `writer` is among the claims of the cluster's timeline.
    #[prost(bool, tag = "9")]
    pub(crate) is_claimed: bool,
    /// The index and the term of the last entry of the log that the backups may have.
    #[prost(uint64, tag = "5")]
    pub(crate) log_index: u64,
    #[prost(uint64, tag = "11")]
    pub(crate) log_term: u64,
    /// The number of its object in the stream, and that of the last checkpoint up to there.
    #[prost(uint64, tag = "12")]
    pub(crate) number: u64,
    #[prost(uint64, tag = "13")]
    pub(crate) checkpoint: u64,
    /// When its round began. A tenant that its changes do not name was unchanged until then.
    #[prost(uint64, tag = "14")]
    pub(crate) round_time: Stamp,
    /// Some checkpoints with their times, oldest first. The stream is deleted only up to one that
    /// has expired, because a bucket may refuse to delete recent objects.
    #[prost(message, repeated, tag = "15")]
    pub(crate) milestones: Vec<Milestone>,
    #[prost(message, repeated, tag = "6")]
    pub(crate) periods: Vec<Period>,
    /// The backups of each tenant, by UID.
    #[prost(btree_map = "string, message", tag = "7")]
    pub(crate) histories: BTreeMap<String, History>,
    /// The format levels above the first, ascending.
    #[prost(message, repeated, tag = "8")]
    pub(crate) levels: Vec<LevelChange>,
    /// The ancestors of `parent`, so that a restore need not read those timelines.
    #[prost(string, repeated, tag = "10")]
    pub(crate) ancestors: Vec<String>,
    /// The time between two objects while the cluster runs, in milliseconds.
    #[prost(uint64, tag = "16")]
    pub interval_ms: u64,
    /// The number of this timeline's last manifest in the old format when the leader began, or 0.
    #[prost(uint64, tag = "17")]
    pub(crate) old_number: u64,
    /// The applied log index at `round_time`.
    #[prost(uint64, tag = "18")]
    pub(crate) round_index: u64,
    /// The number of the parent's last object when this timeline began. 0 if it is unknown.
    #[prost(uint64, tag = "19")]
    pub(crate) forked_at: u64,
    /// When this timeline began, in milliseconds since the epoch. 0 if it is unknown.
    #[prost(uint64, tag = "20")]
    pub(crate) began_ms: u64,
    /// The restore has read the parent up to this time, in milliseconds since the epoch, or 0.
    #[prost(uint64, tag = "21")]
    pub(crate) restored_ms: u64,
}

/// A checkpoint, and when it was written.
#[derive(Clone, Message)]
pub(crate) struct Milestone {
    #[prost(uint64, tag = "1")]
    pub(crate) number: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) time: Stamp,
}

/// A rise of the cluster's format level.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LevelChange {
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
    /// Only in the changes of a manifest: how many of the earlier chains precede `chains`.
    #[prost(uint32, tag = "7")]
    pub(crate) kept_chains: u32,
}

/// A full backup and its increments.
#[derive(Clone, PartialEq, Message)]
pub struct Chain {
    /// Where the parts are that have objects of their own.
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
    #[prost(message, required, tag = "8")]
    pub(crate) full: Part,
    /// The number of its increments, and the objects of the stream among which they are.
    #[prost(uint64, tag = "9")]
    pub(crate) increments: u64,
    #[prost(uint64, tag = "12")]
    pub(crate) stream_start: u64,
    #[prost(uint64, tag = "13")]
    pub(crate) stream_end: u64,
    /// The newest part.
    #[prost(message, required, tag = "10")]
    pub last: Part,
    /// Whether a leader had no good copy of the tenant after the newest part. A full backup
    /// follows, because a copy that differed from the other members' may have written this chain.
    #[prost(bool, tag = "11")]
    pub is_interrupted: bool,
    /// Whether a leader could not prove that its log has this chain's changes. A full backup
    /// follows instead of an increment.
    #[prost(bool, tag = "14")]
    pub(crate) is_unproven: bool,
    /// The seconds since the end of the previous chain whose states are unknown, oldest first.
    #[prost(message, repeated, tag = "15")]
    pub(crate) gaps: Vec<Period>,
    /// Only in memory: the encoded list of its parts, if it is of an old format.
    #[prost(bytes = "vec", tag = "16")]
    pub(crate) old_listing: Vec<u8>,
}

/// A full backup or an increment, and the state of the tenant that it leads to.
#[derive(Clone, PartialEq, Message)]
pub struct Part {
    /// Random. The next increment names it.
    #[prost(fixed64, tag = "6")]
    pub(crate) id: u64,
    /// `None` if its contents are in its section.
    #[prost(message, optional, tag = "1")]
    pub(crate) object: Option<Object>,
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
    /// Tells a new leader whether the state records have changed.
    #[prost(fixed64, tag = "7")]
    pub(crate) records_hash: u64,
    /// Whether the part has all state records, and not only the changed ones.
    #[prost(bool, tag = "8")]
    pub(crate) has_all_records: bool,
    /// Whether the tenant was in an import. The rows of an import are left out until it is
    /// finished.
    #[prost(bool, tag = "9")]
    pub(crate) is_importing: bool,
    /// The index of the last log entry before it.
    #[prost(uint64, tag = "10")]
    pub(crate) index: u64,
    /// One entry for each import, rollback and raised revision since the part before it.
    #[prost(message, repeated, tag = "11")]
    pub(crate) skipped: Vec<SkippedRevisions>,
}

/// The tenant has served no revision between these two, and has compacted at the second.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct SkippedRevisions {
    #[prost(int64, tag = "1")]
    pub(crate) after: i64,
    #[prost(int64, tag = "2")]
    pub(crate) before: i64,
}

impl Part {
    /// A part with this state at this time.
    pub(crate) fn of(state: Outline, time: Stamp) -> Part {
        Part {
            time,
            until: time,
            revision: state.revision,
            compacted: state.compacted,
            is_importing: state.is_importing,
            ..Part::default()
        }
    }

    pub(crate) fn outline(&self) -> Outline {
        Outline {
            revision: self.revision,
            compacted: self.compacted,
            is_importing: self.is_importing,
            is_present: true,
        }
    }

    /// The mark of the state that it leads to.
    pub(crate) fn own_mark(&self) -> RevisionMark {
        RevisionMark {
            from: self.time,
            to: self.time,
            revision: self.revision,
            records: MarkedRecords::Final.into(),
            compacted: self.compacted,
            is_importing: self.is_importing,
        }
    }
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

impl Chain {
    pub(crate) fn stream(&self) -> Range<u64> {
        self.stream_start..self.stream_end
    }

    pub(crate) fn add_gaps(&mut self, gaps: Vec<Period>) {
        self.gaps.extend(gaps);
        if let Some(last_joined) = self.gaps.len().checked_sub(GAPS_MAX) {
            self.gaps[last_joined].from = self.gaps[0].from;
            self.gaps.drain(..last_joined);
        }
    }

    /// What it counts towards the size of a batch, in bytes.
    pub(crate) fn weight(&self) -> u64 {
        self.bytes
            .max(self.increments.saturating_mul(SECTION_WEIGHT_MIN))
    }
}

impl History {
    /// The history of a tenant that was created and removed between two rounds.
    pub(crate) fn removed_at(time: Stamp) -> History {
        History {
            removed: Some(time),
            ..History::default()
        }
    }

    /// The same history of a tenant that has not changed until `time`.
    fn extend(&mut self, time: Stamp) {
        if let (Some(chain), None) = (self.chains.last_mut(), self.removed) {
            chain.last.until = chain.last.until.max(time);
        }
    }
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

    /// Leaves out what [`Manifest::apply`] derives from the previous manifest, which must have no
    /// tenant that this one lacks. So an idle tenant costs nothing.
    pub(crate) fn changes_since(mut self, previous: &Manifest) -> Manifest {
        self.histories.retain(|uid, history| {
            let Some(mut before) = previous.histories.get(uid).cloned() else {
                return true;
            };
            before.extend(self.round_time);
            let pairs = before.chains.iter().zip(&history.chains);
            let (kept, has_changed) = (
                pairs.take_while(|(a, b)| a == b).count(),
                before != *history,
            );
            history.chains.drain(..kept);
            history.kept_chains = kept as u32;
            has_changed
        });
        self
    }

    /// The inverse of [`Manifest::changes_since`].
    pub(crate) fn apply(&mut self, mut changes: Manifest) {
        let mut all = std::mem::take(&mut self.histories);
        all.values_mut()
            .for_each(|history| history.extend(changes.round_time));
        for (uid, mut history) in std::mem::take(&mut changes.histories) {
            let before = all.remove(&uid).unwrap_or_default().chains.into_iter();
            let kept = before.take(std::mem::take(&mut history.kept_chains) as usize);
            history.chains.splice(..0, kept);
            all.insert(uid, history);
        }
        *self = Manifest {
            histories: all,
            ..changes
        };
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

    pub(crate) fn check_levels(self) -> Result<Manifest, ArchiveError> {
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

    /// The first and the last second of each gap in a tenant's backups, in milliseconds since the
    /// epoch: its states in these were lost, it was in an import, or no member has run.
    pub fn gaps(&self, history: &History) -> Vec<(u64, u64)> {
        let (Some(first), Some(last)) = (history.chains.first(), history.chains.last()) else {
            return Vec::new();
        };
        let stops = self.periods.windows(2);
        let mut gaps = Vec::from_iter(stops.map(|pair| (pair[0].to + 1, pair[1].from - 1)));
        let import = last.last.is_importing.then_some(Period {
            from: last.last.time,
            to: last.last.until,
        });
        let listed = history.chains.iter().flat_map(|chain| &chain.gaps);
        for gap in listed.chain(&import) {
            let within = |it: &Period| (gap.from.max(it.from), gap.to.min(it.to));
            gaps.extend(self.periods.iter().map(within));
        }
        gaps.retain(|(from, to)| first.first_time <= *from && from <= to && *to <= last.last.until);
        gaps.sort_unstable();
        let seconds = gaps
            .into_iter()
            .map(|(from, to)| (unix_ms(next_second(from)), unix_ms(to) / 1_000 * 1_000));
        let mut seconds = Vec::from_iter(seconds.filter(|(from, to)| from <= to));
        seconds.dedup_by(|next, last| {
            let touches = (last.0..=last.1 + 1_000).contains(&next.0);
            if touches {
                last.1 = last.1.max(next.1);
            }
            touches
        });
        seconds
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
            (None, _) if time_ms > unix_ms(self.time()) => format!(
                "the timeline ends at {}, and does not cover that second yet. `holdfastctl backup list` shows whether another --timeline does",
                time_text(self.time())
            ),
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
