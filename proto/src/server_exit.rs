//! The exit codes of the server, which systemd and the operator read.

/// What the supervisor of a failed server does next (`docs/reference/exit-codes.md`): restart it,
/// wait for a person, or replace the member. The log has the reason.
///
/// A number never changes its meaning, because a unit or an operator of one release supervises the
/// servers of another. 75 and 78 are those of sysexits(3), and systemd gives no meaning to the
/// higher ones. 80 to 82, 84 and 85 have had a meaning, and must not get another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerExit {
    /// Restart: the failure is not known to be permanent.
    Other = 1,
    /// Restart: a new member cannot reach its cluster, or was not added to it yet.
    CannotJoin = 75,
    /// Wait for a person: the settings are invalid, or contradict the data directory or the
    /// cluster. The keys, the release and the member's name count as settings.
    Settings = 78,
    /// Wait for a person: the data directory is damaged or incomplete, but may have the only copy
    /// of acknowledged writes.
    Data = 83,
    /// Replace: the cluster knows this member with another data directory.
    Wiped = 86,
    /// Replace: the member has its identity, but neither its log nor its store.
    Emptied = 87,
    /// Replace: the raft log has damage that the member cannot repair. Unlike after
    /// [`Self::Data`], the directory is not expected to have writes that a quorum lacks.
    LogDamaged = 88,
}

impl ServerExit {
    /// In the order of their codes.
    pub const ALL: [Self; 7] = [
        Self::Other,
        Self::CannotJoin,
        Self::Settings,
        Self::Data,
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
        let code = u8::try_from(code).ok()?;
        Self::ALL.into_iter().find(|exit| exit.code() == code)
    }

    /// Whether each further start fails, until an administrator acts.
    pub fn is_permanent(self) -> bool {
        !matches!(self, Self::Other | Self::CannotJoin)
    }
}
