//! The description of a backup that every command prints before it changes anything.

use holdfast_backup::continuous::time_text;
use holdfast_state::{Archived, MovePhase, Registry, ServingState, TenantImage, TenantMode};
use holdfast_storage::{
    TenantId,
    level::{OLDEST_LEVEL, first_release},
};

use super::found::{Found, Selection};

/// What each restore tells its user.
pub(super) const LOST_REVOCATIONS_WARNING: &str = "Warning: revocations after this backup are lost. Each tenant must repeat those that `holdfastctl cert list-revoked` lacks, and any later replacement of its CA.";
/// The newest revocations that are shown of a suspended tenant.
const REVOCATIONS_SHOWN: usize = 10;

impl Found {
    /// The source, each tenant, and what the backup cannot know.
    pub(super) fn summary(&self) -> String {
        let mut text = self.heading.clone();
        text.extend(
            self.tenants
                .iter()
                .map(|it| describe(it, self.has_suspended(it))),
        );
        for (name, reason) in &self.failures {
            text += &format!("Tenant {name}: NOT RESTORED: {reason}.\n");
        }
        let (level, release) = (self.level(), first_release(self.level()));
        text + &format!("It restores to format level {level}, for Holdfast {release} or later\n")
    }

    /// The format level of the backup, which a restored cluster keeps.
    pub(super) fn level(&self) -> u32 {
        let levels = self.tenants.iter().map(|it| it.origin.level);
        levels.fold(OLDEST_LEVEL, u32::max)
    }

    /// What may have happened after the backup, for the restores that bring tenants back with their
    /// CAs.
    pub(super) fn later_changes(&self) -> String {
        let lost = match self.continued_timeline {
            Some(_) => {
                "Warning: revocations after the archive's last upload are lost. Each tenant must repeat those that `holdfastctl cert list-revoked` lacks."
            }
            None => LOST_REVOCATIONS_WARNING,
        };
        format!(
            "{lost}\nWarning: if a tenant has moved to another cluster after this backup, both accept writes for it. Delete it here before clients connect.\n"
        )
    }
}

/// A line for each tenant that `--exclude` leaves out, or whose keys a move has taken away.
pub(super) fn left_out(
    registry: &Registry,
    selection: &Selection,
    is_selected: impl Fn(TenantId) -> bool,
) -> String {
    let mut text = String::new();
    for (id, record) in registry.iter().filter(|_| selection.only.is_empty()) {
        let reason = match record.move_phase() {
            Some(MovePhase::Moved) => {
                "moved to another cluster; only earlier backups have its keys"
            }
            _ if is_selected(id) || record.is_elsewhere() => continue,
            _ if selection.skipped.contains(&record.uid.to_string()) => continue,
            _ => "left out",
        };
        text += &format!("Tenant {}: {reason}.\n", record.name);
    }
    text
}

/// The time of a state, as the continuation of a sentence.
fn describe_time(state: Archived) -> String {
    let mut text = String::new();
    text.extend(
        state
            .keys_time_ms
            .map(|time| format!(", as of {}", time_text(time))),
    );
    if state.keys_time_ms != Some(state.records_time_ms) {
        let time = time_text(state.records_time_ms);
        text += &format!("; users, roles and leases as of {time}");
    }
    if state.is_interrupted {
        text += "; it was in quarantine then, and later changes have no backup";
    }
    text
}

fn describe(tenant: &TenantImage, is_suspended: bool) -> String {
    let record = &tenant.settings;
    let mut text = format!(
        "Tenant {}: revision {} with {} keys{}",
        record.name,
        tenant.records.revision,
        tenant.counts.keys,
        tenant
            .origin
            .archived
            .map(describe_time)
            .unwrap_or_default()
    );
    text += match tenant.serving() {
        _ if tenant.lacks_keys() => "; its import was not finished, and must be started again",
        _ if tenant.is_importing() => {
            "; its import is not finished, and must be continued at this revision"
        }
        ServingState::RollingBack => "; in a rollback, which a restored cluster completes",
        ServingState::AwaitingRollback => {
            "; its data was damaged and is MISSING: restore it from another backup"
        }
        ServingState::FencedForMigration => "; fenced by a migration",
        _ => "",
    };
    text += match record.move_phase() {
        Some(phase) if phase.is_sending() => {
            "; in a move, so a restored cluster keeps it fenced until the target answers: see `holdfastctl tenant get`"
        }
        _ if record.is_deleted() => {
            "; deleted, and kept until `holdfastctl tenant undelete` or `tenant delete`"
        }
        _ if record.mode != TenantMode::Active => "; suspended",
        _ => "",
    };
    text += ".\n";
    text.extend(tenant.notes.iter().map(|note| format!("  Note: {note}\n")));
    if !tenant.records.alarms.is_empty() {
        text += "  Note: An alarm is raised in the backup, and refuses writes until `etcdctl alarm disarm`.\n";
    }
    let label = if is_suspended {
        "It arrives suspended"
    } else {
        "Warning"
    };
    text.extend(
        tenant
            .doubts
            .iter()
            .map(|doubt| format!("  {label}: {doubt}.\n")),
    );
    if is_suspended {
        text += &describe_access(tenant);
    }
    text
}

/// What a person must check before a suspended tenant is resumed.
fn describe_access(tenant: &TenantImage) -> String {
    let record = &tenant.settings;
    let mut text = String::new();
    for ca in &record.client_cas {
        text += &format!("  CA with the key {}\n", hex::encode(ca.key_sha256));
    }
    if record.accepts_platform_ca {
        text += "  It accepts the platform's CA.\n";
    }
    if record.optional_certificates.is_on() {
        text += "  It accepts clients without a certificate.\n";
    }
    let mut revocations = Vec::from_iter(tenant.records.auth.revocations());
    revocations.sort_by_key(|it| std::cmp::Reverse(it.revoked_at));
    text += &format!("  Revocations: {}\n", revocations.len());
    let newest = revocations.iter().take(REVOCATIONS_SHOWN);
    text.extend(newest.map(|it| format!("    {}\n", it.target)));
    text + &format!(
        "  If these are current, run `holdfastctl tenant resume {}`.\n",
        record.name
    )
}
