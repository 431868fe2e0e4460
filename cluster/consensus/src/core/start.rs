//! Checks at startup that log and state match.

use super::encoded;
use crate::conf_state;
use crate::failure::CoreError;
use crate::machine::Members;
use holdfast_storage::LogPosition;
use holdfast_storage::disk::Disk;
use holdfast_storage::log::{HardState, RaftLog};

/// The initial voters of a log's group, if the log still begins with that configuration.
pub fn founding_voters<D: Disk>(log: &RaftLog<D>) -> Vec<u64> {
    if log.mark().index > 1 {
        return Vec::new();
    }
    conf_state::decode(log.conf_state()).map_or_else(Vec::new, |state| state.voters)
}

/// Completes the installation of a snapshot after a crash: if the log lacks the snapshot's last
/// entry, it is reset to begin there.
pub(super) fn record_installed<D: Disk>(
    log: &mut RaftLog<D>,
    members: &Members,
    applied: LogPosition,
) -> Result<(), CoreError> {
    let has = applied.index >= log.mark().index
        && applied.index <= log.last_index()
        && log.term(applied.index)? == Some(applied.term);
    if has {
        return Ok(());
    }
    let known = log.hard_state();
    let state = HardState {
        term: known.term.max(applied.term),
        // A vote counts in its own term only.
        vote: if known.term >= applied.term {
            known.vote
        } else {
            0
        },
        commit: applied.index,
    };
    Ok(log.install_snapshot(applied, encoded(members), state)?)
}

/// Checks that the last applied entry is in the log, or directly before it.
pub(super) fn check_log_covers_state<D: Disk>(
    log: &RaftLog<D>,
    applied: LogPosition,
) -> Result<(), CoreError> {
    let last = log.last_index();
    if applied.index > last {
        return Err(CoreError::Ahead {
            applied: applied.index,
            last,
        });
    }
    // The log's mark is its last compacted entry. The terms of earlier entries are unknown.
    if applied.index < log.mark().index {
        return Ok(());
    }
    match log.term(applied.index)? {
        Some(found) if found != applied.term => Err(CoreError::Diverged {
            index: applied.index,
            applied: applied.term,
            found,
        }),
        _ => Ok(()),
    }
}
