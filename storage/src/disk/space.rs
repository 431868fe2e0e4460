//! Reserves the last disk space for the most important purposes.
//!
//! A member whose disk is completely full could neither vote nor free space. So each write has a
//! [`Purpose`], and must leave that purpose's reserve free. The less important the purpose, the
//! larger its reserve.

use std::io;

/// Whether an error means that the disk or the user's quota is full: a later retry can succeed.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The size of the file system.
    pub total: u64,
    /// What this process may still write.
    pub free: u64,
}

/// The purpose of a write. As a disk fills up, the first purpose is refused first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// Work that can wait or be repeated: backups, spare log segments.
    Optional,
    /// What clients add: keys and leases.
    Growth,
    /// Audit records.
    Records,
    /// Log entries that were already accepted, and received snapshots, which replace such entries.
    Accepted,
    /// Writes that free space or keep this member in its group: log cuts, votes, deletions, and
    /// rows on their way to the store, after which the log can be cut.
    Reclaim,
}

/// The unit of the reserves is a share of the disk, and at most this.
const RESERVE_UNIT_BYTES_MAX: u64 = 64 << 20;
const RESERVE_UNITS_PER_DISK: u64 = 16;

impl DiskSpace {
    /// No limit.
    pub const UNLIMITED: DiskSpace = DiskSpace {
        total: u64::MAX,
        free: u64::MAX,
    };

    /// Whether `bytes` may be written, with enough left for the more important purposes.
    pub fn has_room(self, purpose: Purpose, bytes: u64) -> bool {
        self.free >= bytes.saturating_add(self.reserve(purpose))
    }

    /// What must remain free after a write for `purpose`.
    pub fn reserve(self, purpose: Purpose) -> u64 {
        let unit = (self.total / RESERVE_UNITS_PER_DISK).min(RESERVE_UNIT_BYTES_MAX);
        unit * match purpose {
            Purpose::Optional => 4,
            Purpose::Growth => 3,
            Purpose::Records => 2,
            Purpose::Accepted => 1,
            Purpose::Reclaim => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_that_free_space_are_refused_last() {
        let order = [
            Purpose::Optional,
            Purpose::Growth,
            Purpose::Records,
            Purpose::Accepted,
            Purpose::Reclaim,
        ];
        for total in [100 << 20, 1 << 30, 1 << 40] {
            let refused_at = order.map(|purpose| DiskSpace { total, free: 0 }.reserve(purpose));
            assert!(refused_at.is_sorted_by(|a, b| a > b), "{refused_at:?}");
            let full = DiskSpace { total, free: 4096 };
            assert!(full.has_room(Purpose::Reclaim, 4096));
            assert!(!full.has_room(Purpose::Accepted, 4096));
        }
        assert!(DiskSpace::UNLIMITED.has_room(Purpose::Optional, 1 << 50));
    }
}
