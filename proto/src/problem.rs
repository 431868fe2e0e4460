//! The kinds of problems that members report, and their severities. `holdfastctl status`, the
//! console, the operator and the alert rules show these, and have no thresholds of their own.

use crate::admin::HealthProblem;

/// Above this share of a limit, a tenant is near it.
pub const NEAR_LIMIT_PERCENT: u64 = 90;
/// Above this share of its quota, the problem is critical for a tenant.
pub const ALMOST_USED_PERCENT: u64 = 95;

/// How urgent a kind of problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// The cluster works, but a member or a tenant needs attention.
    Warning,
    /// Critical for the tenant that has caused it, and a warning for the platform.
    CriticalForTenant,
    /// Requests fail now or very soon, or data is at risk.
    Critical,
}

macro_rules! kinds {
    ($(#[$doc:meta] $kind:ident $name:literal: $urgency:ident;)*) => {
        /// A kind of problem.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ProblemKind {
            $(#[$doc] $kind,)*
        }

        impl ProblemKind {
            /// Its name on the wire, and as the label `kind` of `holdfast_health_problems`.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }

            /// The kind with this name.
            pub fn from_name(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$kind),)*
                    _ => None,
                }
            }

            /// How urgent it is.
            pub fn urgency(self) -> Urgency {
                match self {
                    $(Self::$kind => Urgency::$urgency,)*
                }
            }
        }
    };
}

kinds! {
    /// The copies of a tenant differ, and no repair is possible.
    Damaged "damaged": Critical;
    /// A setting holds an intact tenant in quarantine.
    Held "held": Warning;
    /// A copy of a tenant waits for its repair.
    Quarantined "quarantined": Warning;
    /// No running member has a usable copy of a tenant.
    NoGoodCopy "no_good_copy": Critical;
    /// A tenant other than `default` has the alarm CORRUPT.
    Corrupt "corrupt": Warning;
    /// A tenant other than `default` has the alarm NOSPACE.
    NoSpace "no_space": Warning;
    /// A tenant is above [`NEAR_LIMIT_PERCENT`] of its quota.
    NearQuota "near_quota": Warning;
    /// The reader's own tenant is above [`ALMOST_USED_PERCENT`] of its quota.
    QuotaAlmostUsed "quota_almost_used": Critical;
    /// A tenant is near its limit of keys.
    NearKeys "near_keys": Warning;
    /// A tenant is near its limit for the names of keys.
    NearTotalKeyBytes "near_total_key_bytes": Warning;
    /// A tenant is near its limit of leases.
    NearLeases "near_leases": Warning;
    /// A disk of the member is nearly full.
    DiskLow "disk_low": Critical;
    /// The disks have no room for a tenant's puts.
    DiskShort "disk_short": Critical;
    /// A disk hangs, and the majority may depend on it.
    DiskHangs "disk_hangs": Critical;
    /// The state nearly fills the smallest member.
    MemoryNearlyFull "memory_nearly_full": Warning;
    /// The members have no memory for a tenant's puts.
    MemoryShort "memory_short": Critical;
    /// The member is slow. Others serve its clients.
    MemberDegraded "member_degraded": Warning;
    /// The member refuses clients. Others serve them.
    MemberUnavailable "member_unavailable": Warning;
    /// The last comparison of the members was incomplete.
    NotVerified "not_verified": Warning;
    /// An import is not finished.
    Importing "importing": CriticalForTenant;
    /// A rollback is not finished.
    RollingBack "rolling_back": CriticalForTenant;
    /// A tenant was reset, and has no data.
    AwaitingRollback "awaiting_rollback": Critical;
    /// A migration has set a fence.
    Fenced "fenced": CriticalForTenant;
    /// A move has set a fence.
    FencedForMove "fenced_for_move": Critical;
    /// Two clusters accept writes of one tenant.
    SecondCopy "second_copy": Critical;
    /// The target of a move has lost its copy.
    LostOnTarget "lost_on_target": Warning;
    /// A client CA of a tenant expires soon.
    CaExpires "ca_expires": Warning;
    /// A client certificate in use needs renewal.
    ClientCertificateExpires "client_certificate_expires": Warning;
    /// The certificate for clients is in the second half of its period of notice.
    ServerCertificateExpires "server_certificate_expires": Critical;
    /// So is a certificate or CA for members.
    PeerCertificateExpires "peer_certificate_expires": Critical;
    /// A revocation list has expired.
    RevocationListExpires "revocation_list_expires": Critical;
    /// The member cannot load changed files.
    ReloadFails "reload_fails": Warning;
    /// The member serves, but could not start again.
    RootKeyUnavailable "root_key_unavailable": Warning;
    /// The keyring cannot follow its root key.
    RewrapFails "rewrap_fails": Warning;
    /// The members differ in settings that must be the same.
    SettingsDiffer "settings_differ": Warning;
    /// An upgrade has been open for long.
    UpgradeNotFinalized "upgrade_not_finalized": Warning;
    /// There are tenants, but no backup key.
    NoBackupKey "no_backup_key": Warning;
    /// The cluster has a continuous backup, but the member lacks its URL.
    NoBackupUrl "no_backup_url": Warning;
    /// The leader knows no complete backup yet.
    BackupUnknown "backup_unknown": Warning;
    /// The last upload has failed.
    BackupFails "backup_fails": Warning;
    /// The backup lags far behind, or fails before it was ever complete.
    BackupOld "backup_old": Critical;
    /// The verification of the backup has failed.
    BackupUnreadable "backup_unreadable": Warning;
    /// The last verification of the backup is long ago.
    BackupNotVerified "backup_not_verified": Warning;
    /// The newest backup needs old objects.
    BackupNotRenewed "backup_not_renewed": Warning;
    /// The backup lacks the keys of an unfinished import.
    BackupLacksImport "backup_lacks_import": Warning;
}

impl HealthProblem {
    /// `None` if the kind is of a later release.
    pub fn known_kind(&self) -> Option<ProblemKind> {
        ProblemKind::from_name(&self.kind)
    }

    /// Whether it has one of these kinds.
    pub fn is_any_of(&self, kinds: &[ProblemKind]) -> bool {
        self.known_kind().is_some_and(|kind| kinds.contains(&kind))
    }
}
