//! The tenants that a command selects, and what it has found of them in a backup.

use holdfast_state::{Origin, Registry, ServingState, TenantImage, TenantMode};
use holdfast_storage::TenantId;

use super::Error;
use crate::cli::SelectionArgs;

/// The tenants to read.
#[derive(Default)]
pub(super) struct Selection {
    /// Names or UIDs; empty for all.
    pub(super) only: Vec<String>,
    pub(super) excluded: Vec<String>,
    /// UIDs to leave out without an error if the backup lacks them.
    pub(super) skipped: Vec<String>,
    /// Whether the command needs the tenants' CAs and limits. Without them, named tenants can be
    /// read although the list of tenants is damaged.
    pub(super) needs_settings: bool,
    /// Whether a snapshot without a list of tenants stands for the one in `only`.
    pub(super) accepts_unnamed: bool,
    /// Whether the revocations of `default` are needed even if it is not selected.
    pub(super) needs_platform_revocations: bool,
}

/// What a source has of the selected tenants.
#[derive(Default)]
pub(super) struct Found {
    /// The first lines of the summary.
    pub(super) heading: String,
    /// The verified tenants, in the order of their numbers.
    pub(super) tenants: Vec<TenantImage>,
    /// The names of the selected tenants that cannot be read, each with the reason.
    pub(super) failures: Vec<(String, String)>,
    /// The list of all tenants, unless the backup has none or the selection needs none.
    pub(super) registry: Option<Registry>,
    /// What a snapshot file says of itself, if the source is one.
    pub(super) file: Option<Origin>,
    /// The timeline, if the source is an archive.
    pub(super) timeline: Option<Timeline>,
    /// The timeline whose history a restored cluster continues.
    pub(super) continued_timeline: Option<String>,
    /// The tenant `default`, if only its revocations are needed.
    pub(super) excluded_default: Option<TenantImage>,
    /// Whether [`Found::suspend_those_in_doubt`] was called.
    pub(super) suspends: bool,
}

/// The timeline that was read.
pub(super) struct Timeline {
    pub(super) id: String,
    /// When it was last written, in milliseconds since 1970.
    pub(super) end_ms: u64,
    /// How often its cluster wrote it, in milliseconds.
    pub(super) interval_ms: u64,
    /// Whether the tenants have the newest state of the whole archive.
    pub(super) is_newest_state: bool,
}

impl Selection {
    pub(super) fn of_flags(args: &SelectionArgs) -> Selection {
        Selection {
            only: args.tenant.clone(),
            excluded: args.exclude.clone(),
            needs_settings: true,
            ..Selection::default()
        }
    }
}

impl Found {
    /// Fails unless all selected tenants were read.
    pub(super) fn complete(self) -> Result<Found, Error> {
        let line = |(name, reason): &(String, String)| format!("Tenant {name}: {reason}.\n");
        let lines: String = self.failures.iter().map(line).collect();
        let advice = match self.tenants.len() {
            _ if lines.is_empty() => return Ok(self),
            0 => "",
            _ => ", or leave tenants out with --exclude, the same on all members",
        };
        Err(format!(
            "this state cannot be restored:\n{lines}Choose another state with --at{advice}"
        )
        .into())
    }

    /// Moves the tenants that fail `check` to the failures.
    pub(super) fn require(&mut self, check: impl Fn(&TenantImage) -> Result<(), &'static str>) {
        self.tenants.retain(|tenant| {
            let failure = |reason: &str| (tenant.settings.name.clone(), reason.to_owned());
            check(tenant)
                .map_err(|reason| self.failures.push(failure(reason)))
                .is_ok()
        });
    }

    /// Lets tenants with doubts arrive suspended, so that a person checks them first.
    pub(super) fn suspend_those_in_doubt(&mut self) {
        self.suspends = true;
        for tenant in self.tenants.iter_mut().filter(|it| is_in_doubt(it)) {
            tenant.settings.mode = TenantMode::Frozen;
        }
    }

    /// Whether the restore has suspended a tenant.
    pub(super) fn has_suspended(&self, tenant: &TenantImage) -> bool {
        self.suspends && is_in_doubt(tenant)
    }
}

/// `default` always serves, because only its administrators can resume a tenant.
fn is_in_doubt(tenant: &TenantImage) -> bool {
    !tenant.doubts.is_empty() && tenant.id != TenantId::DEFAULT
}

/// Fails unless the backup has one whole state of the tenant's keys.
pub(super) fn check_has_keys(tenant: &TenantImage) -> Result<(), &'static str> {
    match tenant.serving() {
        _ if tenant.is_importing() => Err("it has no backup of its unfinished import"),
        ServingState::RollingBack => Err("it was in the middle of a rollback"),
        ServingState::AwaitingRollback => Err("its data was damaged, and is missing"),
        _ => Ok(()),
    }
}
