//! What to do about the problems that members report. People paste these commands into a shell, so
//! none comes from a server.

use holdfast_proto::problem::ProblemKind as Kind;

pub(super) const BACKUP_URL_ADVICE: &str =
    "Give all members the same --backup-url, or the value off to end the backup. Restart each:";
pub(super) const LOG_COMMAND: &str = "journalctl -u holdfast -u etcd -n 100";
pub(super) const SEE_LOG: (&str, &str) = ("The leader's log has the details:", LOG_COMMAND);

/// What to do about a kind of problem, and the command for that.
#[expect(clippy::too_many_lines, reason = "one arm for each kind")]
pub(super) fn advice_for(kind: Kind) -> (&'static str, &'static str) {
    match kind {
        Kind::Damaged => (
            "It is not repaired automatically. Compare the copies before you replace a member. See:",
            LOG_COMMAND,
        ),
        Kind::Held => (
            "To serve the tenant again, restart these members without --quarantine-tenants. See:",
            LOG_COMMAND,
        ),
        Kind::Quarantined => (
            "Remove no member. --auto-repair=false and --quarantine-tenants prevent the repair. See:",
            LOG_COMMAND,
        ),
        Kind::NoGoodCopy => (
            "Start all members. If that does not help, see:",
            "holdfastctl tenant reset --help",
        ),
        Kind::MemberDegraded | Kind::MemberUnavailable => (
            "It returns by itself when the cause is gone. Stop no other member. Its log has more:",
            LOG_COMMAND,
        ),
        Kind::DiskHangs => (
            "Writes may stop until it is repaired. On that machine, see:",
            "journalctl -k -n 100",
        ),
        Kind::Corrupt => (
            "Writes are refused. Unless a member is damaged, the tenant's root can run:",
            "holdfastctl alarm disarm",
        ),
        Kind::NoSpace | Kind::NearQuota => (
            "Puts are refused at the quota. The tenant can delete and compact, or the platform can raise it:",
            "holdfastctl tenant update NAME --limit bytes=SIZE",
        ),
        Kind::NearKeys => (
            "New keys are refused at the limit. Delete keys, or have the platform raise it:",
            "holdfastctl tenant update NAME --limit keys=NUMBER",
        ),
        Kind::NearTotalKeyBytes => (
            "New keys are refused at the limit. Delete keys and compact, or have the platform raise it:",
            "holdfastctl tenant update NAME --limit total-key-bytes=SIZE",
        ),
        Kind::NearLeases => (
            "New leases are refused at the limit. Revoke leases, or raise --max-leases or the tenant's limit:",
            "holdfastctl tenant update NAME --limit leases=NUMBER",
        ),
        Kind::DiskShort => (
            "The largest tenants are refused first. Enlarge the disks, or delete and compact:",
            "holdfastctl tenant usage",
        ),
        Kind::MemoryShort | Kind::MemoryNearlyFull => (
            "The largest tenants are refused first. Give the smallest member more memory, or delete and compact:",
            "holdfastctl tenant usage",
        ),
        Kind::RootKeyUnavailable => (
            "Do not restart it. Bring the key back, or rotate to a new one:",
            "holdfastctl encryption status",
        ),
        Kind::RewrapFails => (
            "Retire no version of that key. This tries again, and shows the reason:",
            "holdfastctl encryption rotate",
        ),
        Kind::ReloadFails => (
            "It keeps the old contents, so a removed CA or key still works. See on that member:",
            LOG_COMMAND,
        ),
        Kind::Importing | Kind::BackupLacksImport => (
            "Writes are refused until it is finished. The tenant's root sees the progress:",
            "holdfastctl migrate status --help",
        ),
        Kind::RollingBack => (
            "Requests are refused until the cluster has completed it. Check again:",
            "holdfastctl status",
        ),
        Kind::AwaitingRollback => (
            "The tenant has no data, and is not served. Its root restores the backup:",
            "holdfastctl restore tenant --help",
        ),
        Kind::FencedForMove => (
            "The tenant is not served. This shows what its move waits for:",
            "holdfastctl tenant get NAME",
        ),
        Kind::SecondCopy => (
            "This can outlast a deletion by a minute. If both clusters still list it, run on one:",
            "holdfastctl tenant delete NAME --force",
        ),
        Kind::LostOnTarget => (
            "Delete the copy here if the tenant was deleted or has moved on. Otherwise open it:",
            "holdfastctl tenant move NAME --abort --force",
        ),
        Kind::Fenced => (
            "Writes are refused. Delete the tenant if it has moved. Otherwise see:",
            "holdfastctl migrate unfence --help",
        ),
        Kind::CaExpires => (
            "The tenant's root must renew or remove it:",
            "holdfastctl tenant set-client-ca --help",
        ),
        Kind::ClientCertificateExpires => (
            "Its client is refused when it expires. The tenant's root sees which one it is:",
            "holdfastctl cert list",
        ),
        Kind::SettingsDiffer => (
            "This is normal during a rolling change. Otherwise correct them, and on that member run:",
            "systemctl restart holdfast",
        ),
        Kind::UpgradeNotFinalized => (
            "New features stay off until it is. Finalize it, or go back to the old release. See:",
            "holdfastctl upgrade status",
        ),
        Kind::NoBackupUrl => (BACKUP_URL_ADVICE, "systemctl restart holdfast"),
        Kind::NoBackupKey => (
            "Snapshots cannot include them. Give all members the same --backup-key-file:",
            "(umask 077; set -C; openssl rand -hex 32 > backup.key)",
        ),
        Kind::QuotaAlmostUsed => (
            "Puts are refused at the quota. Delete keys, or have it raised. To discard old revisions:",
            "holdfastctl compaction --help",
        ),
        Kind::DiskLow => (
            "Puts and new leases are refused. On its machine, find the disk and free space:",
            "df -h",
        ),
        Kind::ServerCertificateExpires | Kind::PeerCertificateExpires => (
            "Issue a new one, which the member loads without a restart. This lists the commands:",
            "holdfastctl cert --help",
        ),
        Kind::RevocationListExpires => (
            "Replace it, or all certificates of its CA will be refused. The log names it:",
            LOG_COMMAND,
        ),
        Kind::BackupOld => (
            "The leader's log says why uploads fail. Until they work, take a snapshot:",
            "holdfastctl snapshot save backup.db",
        ),
        Kind::BackupNotVerified => (
            "It may not be restorable. Check it yourself:",
            "holdfastctl backup verify --help",
        ),
        Kind::NotVerified
        | Kind::BackupUnknown
        | Kind::BackupFails
        | Kind::BackupUnreadable
        | Kind::BackupNotRenewed => SEE_LOG,
    }
}
