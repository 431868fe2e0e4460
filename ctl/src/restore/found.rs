//! The tenants that a command selects, and what it has found of them in a backup.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_backup::continuous::RestoredAccess;
use holdfast_backup::file::{Backup, Contents};
use holdfast_state::{Registry, ServingState, TenantMode, TenantRecord, issuers_without_uid};
use holdfast_storage::{TenantId, level::LevelError};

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
    pub(super) tenants: Vec<Tenant>,
    /// The names of the selected tenants that cannot be read, each with the reason.
    pub(super) failures: Vec<(String, String)>,
    /// The list of all tenants, unless the backup has none or the selection needs none.
    pub(super) registry: Option<Registry>,
    /// The snapshot file, if the source is one.
    pub(super) snapshot: Option<Arc<Backup>>,
    /// The timeline, if the source is an archive.
    pub(super) timeline: Option<Timeline>,
    /// The timeline whose history a restored cluster continues.
    pub(super) continued_timeline: Option<String>,
    /// The access to `default`, if only its revocations are needed.
    pub(super) excluded_default: Option<RestoredAccess>,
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

/// A verified tenant.
pub(super) struct Tenant {
    pub(super) id: TenantId,
    pub(super) record: TenantRecord,
    pub(super) contents: Contents,
    /// The file with its rows. `None` while they are in the encrypted part of the snapshot.
    pub(super) file: Option<Arc<Backup>>,
    /// The state records that `contents` lacks.
    pub(super) other_records: Vec<(Bytes, Bytes)>,
    /// According to its own records, without what the registry adds.
    pub(super) serving: ServingState,
    /// Whether it is in an import, whose keys an archive lacks.
    pub(super) lacks_keys: bool,
    /// When it had these keys, in milliseconds since 1970. Of a snapshot, the time of the file.
    pub(super) time_ms: u64,
    /// If it comes from an archive: its number there, and the time of its records.
    pub(super) archived: Option<(TenantId, u64)>,
    /// The time of its state, as the continuation of a sentence.
    pub(super) time_text: String,
    /// Why it may accept withdrawn credentials, or may serve elsewhere.
    pub(super) doubts: Vec<String>,
    /// Whether the restore has suspended it for these doubts.
    pub(super) is_suspended: bool,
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
        Err(
            format!("the backups are incomplete:\n{lines}Choose another state with --at{advice}")
                .into(),
        )
    }

    /// Moves the tenants that fail `check` to the failures.
    pub(super) fn require(&mut self, check: impl Fn(&Tenant) -> Result<(), &'static str>) {
        self.tenants.retain(|tenant| {
            let failure = |reason: &str| (tenant.record.name.clone(), reason.to_owned());
            check(tenant)
                .map_err(|reason| self.failures.push(failure(reason)))
                .is_ok()
        });
    }

    /// Refuses tenants with which a cluster would not start.
    pub(super) fn check_issuers(&self) -> Result<(), LevelError> {
        let all = self.tenants.iter();
        LevelError::check_issuers(
            all.flat_map(|it| issuers_without_uid(&it.record.name, &it.contents.records.auth)),
        )
    }
}

impl Tenant {
    /// A tenant without doubts or further records.
    pub(super) fn new(id: TenantId, record: TenantRecord, contents: Contents) -> Tenant {
        Tenant {
            id,
            record,
            contents,
            file: None,
            other_records: Vec::new(),
            serving: ServingState::Active,
            lacks_keys: false,
            time_ms: 0,
            archived: None,
            time_text: String::new(),
            doubts: Vec::new(),
            is_suspended: false,
        }
    }

    /// Whether it is the target of an import, which can only continue with its present revision.
    pub(super) fn is_importing(&self) -> bool {
        self.lacks_keys
            || matches!(
                self.serving,
                ServingState::Copying | ServingState::Following
            )
    }

    /// Fails unless the backup has one whole state of its keys.
    pub(super) fn check_has_keys(&self) -> Result<(), &'static str> {
        match self.serving {
            _ if self.is_importing() => Err("it has no backup of its unfinished import"),
            ServingState::RollingBack => Err("it was in the middle of a rollback"),
            ServingState::AwaitingRollback => Err("its data was damaged, and is missing"),
            _ => Ok(()),
        }
    }

    /// Lets it arrive suspended if there are doubts, so that a person checks them first. `default`
    /// always serves, because only its administrators can resume a tenant.
    pub(super) fn suspend_if_in_doubt(&mut self) {
        if !self.doubts.is_empty() && self.id != TenantId::DEFAULT {
            (self.record.mode, self.is_suspended) = (TenantMode::Frozen, true);
        }
    }
}
