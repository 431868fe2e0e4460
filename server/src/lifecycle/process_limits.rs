//! Resource limits of the process: file descriptors and core files.

use holdfast_config::Config;
use holdfast_node::admission::accounts::CALL_DESCRIPTORS;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors for the store (128 cached files, and those that it writes), the listeners for
/// metrics (128 connections), other members, the audit log, backups, and the calls of clients.
const FIXED_FILES: u64 = 448 + CALL_DESCRIPTORS;
/// Descriptors for each worker: its event loop, and what it and a long read have open for a moment.
const WORKER_FILES: u64 = 8;
/// The log keeps all its segments open. Without a spare segment, it creates segments of only this
/// size, which is the worst case.
const SHORT_SEGMENT_BYTES: u64 = 1 << 20;
/// Log segments in addition to those that are kept for members that catch up.
const RECENT_SEGMENTS: u64 = 512;
/// The minimum number of descriptors that the log and the clients share.
const SHARED_FILES_MIN: u64 = 256;
/// With a core size limit of 1, Linux writes no core file and does not pipe one to a handler either
/// (core(5)).
const NO_CORE_FILE: u64 = 1;

/// The limit of open files does not suffice.
#[derive(Debug, thiserror::Error)]
#[error(
    "the limit of open files is {files}, but {workers} workers need at least {needed}: raise it with `ulimit -n` or LimitNOFILE, or lower --workers"
)]
pub(crate) struct TooFewFiles {
    files: u64,
    workers: usize,
    needed: u64,
}

/// Lowers `--max-connections` until clients cannot take the descriptors that the member needs. A
/// log or store that cannot open a file stops the process.
pub(crate) fn reserve_files(config: &mut Config, workers: usize) -> Result<(), TooFewFiles> {
    let move_descriptors = config
        .fleet
        .as_ref()
        .map_or(0, |_| crate::moves::DESCRIPTORS_MAX);
    let permitted = connections_within(
        raise_file_limit().saturating_sub(move_descriptors),
        workers,
        config.snapshot_catchup_bytes,
    )?;
    let permitted = usize::try_from(permitted).unwrap_or(usize::MAX);
    if permitted < config.max_connections {
        tracing::warn!(
            max_connections = permitted,
            "lowered --max-connections to what the limit of open files permits"
        );
        config.max_connections = permitted;
    }
    Ok(())
}

/// The connections that `files` descriptors permit. After the fixed reserve, the log gets one
/// descriptor for each possible segment, but at most half, and clients get the rest.
fn connections_within(files: u64, workers: usize, catchup_bytes: u64) -> Result<u64, TooFewFiles> {
    let reserved = FIXED_FILES + WORKER_FILES * workers as u64;
    let needed = reserved + SHARED_FILES_MIN;
    if files < needed {
        return Err(TooFewFiles {
            files,
            workers,
            needed,
        });
    }
    let (shared, segments) = (
        files - reserved,
        RECENT_SEGMENTS + catchup_bytes / SHORT_SEGMENT_BYTES,
    );
    Ok(shared - segments.min(shared / 2))
}

/// Raises the limit of file descriptors to the hard limit, and returns it. Shells and old service
/// managers start programs with a limit of 1,024.
fn raise_file_limit() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = Rlimit {
        current: maximum,
        maximum,
    };
    let files = match setrlimit(Resource::Nofile, wanted) {
        Ok(()) => maximum,
        Err(error) => {
            tracing::warn!(%error, "cannot raise the limit of open files");
            current
        }
    };
    files.unwrap_or(u64::MAX)
}

/// Disables core files, which would contain keys, values, passwords and private keys.
pub(crate) fn forbid_core_files() {
    // A handler still gets a dump if the hard limit is 0, or if it listens on a socket. This filter
    // leaves all memory out; only Linux has it. PR_SET_DUMPABLE would hide /proc/PID from the user.
    let _ = std::fs::write("/proc/self/coredump_filter", "0");
    let limit = Rlimit {
        current: Some(NO_CORE_FILE),
        ..getrlimit(Resource::Core)
    };
    let limit = match limit.maximum {
        Some(0) => Rlimit {
            current: Some(0),
            ..limit
        },
        _ => limit,
    };
    if let Err(error) = setrlimit(Resource::Core, limit) {
        tracing::warn!(%error, "cannot disable core files, which would contain keys and values");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_get_only_the_descriptors_that_the_member_does_not_need() {
        let connections = |files, workers| connections_within(files, workers, 1 << 30).ok();
        assert_eq!(connections(256, 2), None);
        assert_eq!(connections(1_024, 2), Some(254));
        assert_eq!(connections(1_024, 128), None);
        assert_eq!(connections(4_096, 2), Some(2_044));
        assert_eq!(connections(65_536, 128), Some(62_476));
    }
}
