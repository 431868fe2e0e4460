//! Finds the *gaps* of an audit log: periods for which it may lack records.
//!
//! A search without matches proves nothing if the member crashed, dropped records or deleted files
//! at that time. So a search passes each line to [`Coverage`], which infers the gaps from file
//! headers and from the `start`, `stop`, `resumed` and `lost` lines.
//!
//! Tenants see the gaps. So a gap has no counts of records or blocks, which would reveal how many
//! calls other tenants make.

use serde::{Deserialize, Serialize};
use time::{Duration, OffsetDateTime, format_description::well_known::Rfc3339};

use super::entry::{Entry, Kind};
use super::filter::Filter;
use crate::timestamp_formatter;

/// A gap begins this long before the last line that precedes it. A record has the time at which
/// its call arrived, but is written after the call (7 s), its folding (1 s) and the queue (2 s).
const WRITE_DELAY: Duration = Duration::seconds(10);
/// Limits the size of a search cursor, which contains the gaps. A further gap extends the last one
/// with the same cause.
const GAPS_MAX: usize = 64;

/// Why records may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "`describe` explains them")]
pub enum GapCause {
    Crash,
    Drop,
    Rotation,
    Damage,
    Restore,
    Move,
    Removal,
    Version,
}

impl GapCause {
    /// The name in the API, and an explanation.
    pub fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Crash => (
                "crash",
                "the member ended abruptly, or a write to its log failed",
            ),
            Self::Drop => ("drop", "the member dropped records that it could not write"),
            Self::Rotation => (
                "rotation",
                "files were deleted; only records of administration may be left",
            ),
            Self::Damage => ("damage", "a line of the log is unreadable"),
            Self::Restore => (
                "restore",
                "the data is older than the log: it was restored, or the log was removed or off",
            ),
            Self::Move => (
                "move",
                "the tenant was in another cluster, which keeps those records",
            ),
            Self::Removal => (
                "removal",
                "a member was removed, and cannot be asked for its records",
            ),
            Self::Version => (
                "version",
                "the records of format level 1 name neither certificates nor the tenant's UID",
            ),
        }
    }
}

/// A period in which records may be missing. Times are written as in records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// Its beginning; empty if it includes all earlier times.
    pub from: String,
    /// Its end.
    pub to: String,
    /// Its cause.
    pub cause: GapCause,
}

/// What the previous line says about the process that wrote it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum WriterPhase {
    /// The log of a data directory begins.
    NewLog,
    /// A `start` line is expected.
    #[default]
    Starting,
    Running,
    Stopped,
}

/// The period that a log covers and its gaps, as far as a search has read it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Coverage {
    /// When the oldest file was created.
    pub begins: String,
    /// The gaps in the filter's period.
    pub gaps: Vec<Gap>,
    /// The latest time of a line since the last start.
    latest: String,
    phase: WriterPhase,
    /// Whether the previous line was unreadable.
    follows_damage: bool,
    /// The id of the key that signs the present file. Each data directory has its own.
    key: String,
}

impl Coverage {
    /// Notes the header of a file, which continues block `seq`. `read_seq` is the last block read.
    pub(super) fn enter_file(
        &mut self,
        time: &str,
        key: &str,
        (read_seq, seq): (Option<u64>, u64),
        filter: &Filter,
    ) {
        if read_seq.is_none() {
            time.clone_into(&mut self.begins);
        }
        // If the file does not continue the last block read, files were deleted. If another data
        // directory continues the log without a `stop` line before, the old process has crashed.
        let has_other_key = read_seq.is_some() && self.key != key;
        if read_seq.unwrap_or(0) != seq {
            self.add_since_latest(GapCause::Rotation, time, filter);
            time.clone_into(&mut self.latest);
        } else if has_other_key && self.phase != WriterPhase::Stopped {
            self.add_since_latest(GapCause::Crash, time, filter);
        }
        if seq == 0 || has_other_key {
            self.phase = WriterPhase::NewLog;
        }
        key.clone_into(&mut self.key);
    }

    /// Notes the next line of the main log.
    pub(super) fn observe(&mut self, entry: &Entry, filter: &Filter) {
        // Only an unreadable line has no time. Its gap ends at the next readable line.
        if entry.time.is_empty() {
            self.follows_damage |= !entry.line.is_empty();
            return;
        }
        let (kind, time) = (entry.kind, entry.time.as_str());
        // A new log is complete only if it begins with the start of a member without data.
        if self.phase == WriterPhase::NewLog && (kind != Kind::Start || entry.has_data) {
            self.add(GapCause::Restore, String::new(), time, filter);
        }
        let follows_damage = std::mem::take(&mut self.follows_damage);
        // A process that starts without a `stop` line before it follows a crash.
        let cause = match (kind, self.phase) {
            (Kind::Resumed, WriterPhase::Starting | WriterPhase::Running)
            | (Kind::Start, WriterPhase::Running) => Some(GapCause::Crash),
            (Kind::Lost, _) => Some(GapCause::Drop),
            _ => follows_damage.then_some(GapCause::Damage),
        };
        if let Some(cause) = cause {
            self.add_since_latest(cause, time, filter);
        }
        self.phase = match kind {
            Kind::Resumed => WriterPhase::Starting,
            Kind::Stop => WriterPhase::Stopped,
            _ => WriterPhase::Running,
        };
        // The clock may have been set back before a start.
        if kind == Kind::Start || *time > *self.latest {
            time.clone_into(&mut self.latest);
        }
    }

    /// Notes the end of the search. `is_deleted` says that the current file does not exist.
    pub(super) fn end(&mut self, is_deleted: bool, filter: &Filter) {
        if is_deleted {
            self.add_until_now(GapCause::Rotation, filter);
        } else if self.follows_damage {
            self.add_until_now(GapCause::Damage, filter);
        }
    }

    /// Adds a gap after the last line that was read.
    pub fn add_until_now(&mut self, cause: GapCause, filter: &Filter) {
        let now = timestamp_formatter::text(std::time::SystemTime::now());
        self.add_since_latest(cause, &now, filter);
    }

    fn add_since_latest(&mut self, cause: GapCause, to: &str, filter: &Filter) {
        // Round down to whole seconds, so as not to reveal the exact time of another tenant's call.
        let from = OffsetDateTime::parse(self.latest.as_str().min(to), &Rfc3339)
            .ok()
            .and_then(|time| time.replace_nanosecond(0).ok()?.checked_sub(WRITE_DELAY))
            .map(|time| timestamp_formatter::text(time.into()));
        self.add(cause, from.unwrap_or_default(), to, filter);
    }

    /// Adds a gap if it is in the filter's period. Merges it into the last gap with the same cause
    /// if they overlap, or if the list is full.
    pub(super) fn add(&mut self, cause: GapCause, from: String, to: &str, filter: &Filter) {
        if !filter.overlaps(&from, to) {
            return;
        }
        let (is_full, to) = (self.gaps.len() >= GAPS_MAX, to.to_owned());
        match self.gaps.iter_mut().rfind(|gap| gap.cause == cause) {
            Some(last) if is_full || from <= last.to => {
                last.from = from.min(std::mem::take(&mut last.from));
                last.to = to.max(std::mem::take(&mut last.to));
            }
            _ => self.gaps.push(Gap { from, to, cause }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::GapCause::*;
    use super::*;

    /// The causes of the gaps in a new log with the given types of lines, one year apart.
    fn causes(lines: &str) -> Vec<GapCause> {
        let (mut coverage, filter) = (Coverage::default(), Filter::default());
        coverage.enter_file("1999", "a", (None, 0), &filter);
        for (kind, year) in lines.split_whitespace().zip(2000..) {
            let time = format!("{year}-01-01T00:00:00.000000Z");
            let line = match kind {
                "other-key" => {
                    coverage.enter_file(&time, "b", (Some(7), 7), &filter);
                    continue;
                }
                "torn" => "{".to_owned(),
                "restart" => format!(r#"{{"type":"start","time":"{time}","has_data":true}}"#),
                kind => format!(r#"{{"type":"{kind}","time":"{time}"}}"#),
            };
            coverage.observe(&Entry::read(line.as_bytes()).unwrap(), &filter);
        }
        coverage.end(false, &filter);
        coverage.gaps.iter().map(|gap| gap.cause).collect()
    }

    #[test]
    fn each_interruption_but_a_clean_restart_is_a_gap() {
        for (lines, expected) in [
            ("start rpc stop resumed restart rpc", &[][..]),
            ("start rpc torn resumed restart", &[Crash]),
            ("start rpc restart", &[Crash]),
            ("start lost lost rpc lost", &[Drop, Drop]),
            ("start torn rpc rpc torn", &[Damage, Damage]),
            ("restart rpc", &[Restore]),
            ("start stop other-key restart", &[Restore]),
            ("start rpc other-key start", &[Crash]),
        ] {
            assert_eq!(causes(lines), expected, "{lines}");
        }
        assert_eq!(
            causes(&format!("start {}", "rpc lost ".repeat(500))).len(),
            GAPS_MAX
        );
    }
}
