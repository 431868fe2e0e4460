//! The exit codes of the server, which systemd and the operator read.

/// Why a server has failed (`docs/reference/exit-codes.md`). The numbers never change. 75 and 78
/// are those of sysexits(3), and systemd gives no meaning to the higher ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerExit {
    /// Every failure that is not known to be permanent.
    Other = 1,
    /// A new member cannot reach its cluster, or was not added to it yet.
    CannotJoin = 75,
    /// The settings are invalid, or contradict the data directory or the cluster.
    Settings = 78,
    /// The root key is wrong, deleted or retired.
    RootKey = 80,
    /// The key service refuses the backup key.
    BackupKey = 81,
    /// The discovery service refuses this member.
    Discovery = 82,
    /// The data directory is damaged or incomplete.
    Data = 83,
    /// The data or the cluster needs another release.
    Release = 84,
    /// The member was removed from its cluster.
    Removed = 85,
    /// The cluster knows this member with another data directory.
    Wiped = 86,
    /// The member has its identity, but neither its log nor its store.
    Emptied = 87,
    /// The raft log has damage that the member cannot repair. Unlike after [`Self::Data`], the
    /// directory is not expected to have writes that a quorum lacks, so the member can be replaced.
    LogDamaged = 88,
}

impl ServerExit {
    /// In the order of their codes.
    pub const ALL: [Self; 12] = [
        Self::Other,
        Self::CannotJoin,
        Self::Settings,
        Self::RootKey,
        Self::BackupKey,
        Self::Discovery,
        Self::Data,
        Self::Release,
        Self::Removed,
        Self::Wiped,
        Self::Emptied,
        Self::LogDamaged,
    ];

    /// The exit code of the process.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// `None` for success, and for the codes that stand for signals.
    pub fn from_code(code: i32) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|exit| code == i32::from(exit.code()))
    }

    /// Whether each further start fails, until an administrator acts.
    pub fn is_permanent(self) -> bool {
        !matches!(self, Self::Other | Self::CannotJoin)
    }
}
