//! Classifies audit records as changes or reads, for searches that ask only for changes.

use crate::audit::short_name;
use holdfast_audit::OutcomeClass;
use holdfast_audit::read::Entry;
use holdfast_proto::Rpc;
use std::collections::HashMap;
use std::sync::LazyLock;

/// RPCs that change nothing. All others count as changes, so that an omission hides no record.
#[rustfmt::skip]
const READ_ONLY_RPCS: &[Rpc] = &[
    Rpc::Range, Rpc::RangeStream, Rpc::Watch, Rpc::LeaseKeepAlive, Rpc::LeaseTimeToLive,
    Rpc::LeaseLeases, Rpc::MemberList, Rpc::Status, Rpc::Hash, Rpc::HashKv, Rpc::Snapshot,
    Rpc::AuthStatus, Rpc::Authenticate, Rpc::UserGet, Rpc::UserList, Rpc::RoleGet, Rpc::RoleList,
    Rpc::HealthCheck, Rpc::HealthWatch, Rpc::Reflection, Rpc::ReflectionAlpha, Rpc::ListTokenKeys,
    Rpc::GetUserLimits, Rpc::GetRoleLimits, Rpc::Top, Rpc::Health, Rpc::EncryptionStatus,
    Rpc::UpgradeStatus, Rpc::TenantList, Rpc::TenantGetOwn, Rpc::TenantAudit, Rpc::AccessExport,
    Rpc::WhoAmI, Rpc::CanI, Rpc::WhoCan, Rpc::ImportStatus, Rpc::Leader, Rpc::Observe,
    Rpc::TenantCertificates, Rpc::ListRevocations,
];

/// Whether a record is that of a request for a change.
pub(super) fn requests_change(entry: &Entry) -> bool {
    static BY_NAME: LazyLock<HashMap<Vec<u8>, Rpc>> = LazyLock::new(|| {
        Rpc::ALL
            .iter()
            .map(|rpc| (short_name(*rpc).into_bytes(), *rpc))
            .collect()
    });
    match entry.rpc.as_ref().and_then(|name| BY_NAME.get(&name.0)) {
        // A request for the list of alarms has no object, nor has an apply without effect.
        Some(Rpc::Alarm | Rpc::AccessApply) => entry.has_object() || is_denied(entry),
        Some(rpc) => !READ_ONLY_RPCS.contains(rpc),
        None => true,
    }
}

/// Whether a record's change may have been executed. That includes failed requests, for example
/// after a timeout.
pub(super) fn may_have_changed(entry: &Entry) -> bool {
    requests_change(entry) && !is_denied(entry)
}

fn is_denied(entry: &Entry) -> bool {
    entry.class.as_deref() == Some(OutcomeClass::Denied.name())
}
