//! gRPC statuses with etcd's codes and messages (docs/internals/etcd-behaviour.md §2). Clients
//! compare the message text.

use holdfast_auth::{AuthError, Denied};
use holdfast_consensus::Failure;
use holdfast_proto::DENIED_HEADER;
use holdfast_state::{ImportError, Refusal, TenantError};
use std::error::Error;
use std::sync::Arc;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// Many clients accept only 8 KiB of headers.
const REASON_CHARS_MAX: usize = 1_200;

/// The status for a command that the state machine refused.
pub fn refused(refusal: &Refusal) -> Status {
    let code = match refusal {
        Refusal::Denied(reason) => return denied(*reason),
        Refusal::Auth(error) => auth_code(error),
        Refusal::Tenant(error) => tenant_code(*error),
        // Clients try again, and succeed when the import has come far enough.
        Refusal::Import(
            ImportError::Copying
            | ImportError::Importing
            | ImportError::Following
            | ImportError::RollingBack
            | ImportError::AwaitingRollback
            | ImportError::Fenced,
        ) => Code::Unavailable,
        Refusal::Import(_) => Code::FailedPrecondition,
        Refusal::EmptyKey
        | Refusal::KeyNotFound
        | Refusal::ValueProvided
        | Refusal::LeaseProvided
        | Refusal::TooManyOps
        | Refusal::RequestTooLarge
        | Refusal::TooManyReads { .. }
        | Refusal::TooManyDeletes { .. }
        | Refusal::KeyTooLong { .. }
        | Refusal::ValuesTooLarge { .. }
        | Refusal::DuplicateKey
        | Refusal::InvalidSortOption
        | Refusal::MemberUrlsInvalid
        | Refusal::Malformed(_) => Code::InvalidArgument,
        Refusal::Compacted | Refusal::FutureRevision | Refusal::LeaseTtlTooLarge => {
            Code::OutOfRange
        }
        Refusal::NoSpace
        | Refusal::ResponseTooLarge { .. }
        | Refusal::ResponseOmitted { .. }
        | Refusal::TooManyRequests
        | Refusal::TooManyLeases
        | Refusal::LeaseShareUsed { .. }
        | Refusal::TooManyLeaseKeys { .. }
        | Refusal::TooManyAlarms
        | Refusal::TooManyMembers => Code::ResourceExhausted,
        Refusal::Corrupt => Code::DataLoss,
        Refusal::LeaseNotFound | Refusal::MemberNotFound => Code::NotFound,
        Refusal::LeaseExists
        | Refusal::MemberExists
        | Refusal::PeerUrlExists
        | Refusal::NotLearner
        | Refusal::LearnerNotReady
        | Refusal::TooManyLearners
        | Refusal::NotEnoughStarted
        | Refusal::NotFinalized(_)
        | Refusal::MemberInstance => Code::FailedPrecondition,
        Refusal::UnhealthyCluster | Refusal::Damaged(_) | Refusal::Quarantined => Code::Unavailable,
        Refusal::ResponseLost | Refusal::Storage(_) => Code::Internal,
    };
    with_source(code, refusal.clone())
}

/// The status for a command that was lost or not accepted.
pub fn failed(failure: Failure) -> Status {
    let code = match failure {
        Failure::Overloaded | Failure::ChangePending | Failure::DiskFull => Code::ResourceExhausted,
        Failure::NotLeader => Code::FailedPrecondition,
        Failure::NoLeader
        | Failure::LeaderChanged
        | Failure::ConnectionLost
        | Failure::GivenUp
        | Failure::DiskFilled
        | Failure::Stopped => Code::Unavailable,
    };
    with_source(code, failure)
}

/// The code for a refusal that concerns a tenant.
fn tenant_code(error: TenantError) -> Code {
    match error {
        TenantError::InvalidName
        | TenantError::TooManyClientCas
        | TenantError::DuplicateClientCa
        | TenantError::NoClientCa => Code::InvalidArgument,
        TenantError::Exists | TenantError::ExistsDeleted => Code::AlreadyExists,
        TenantError::NotFound => Code::NotFound,
        TenantError::NotEmpty
        | TenantError::Deleted
        | TenantError::NotDeleted
        | TenantError::Default
        | TenantError::StaleRegistration
        | TenantError::Moving
        | TenantError::OtherMove
        | TenantError::LeftByMove
        | TenantError::ClientCaInUse => Code::FailedPrecondition,
        TenantError::TooMany | TenantError::TooManyUsers | TenantError::TooManyRoles => {
            Code::ResourceExhausted
        }
        TenantError::Away => Code::Unavailable,
        TenantError::Suspended => Code::PermissionDenied,
    }
}

/// The code for a refused change of users or roles (docs/internals/etcd-behaviour.md §2).
fn auth_code(error: &AuthError) -> Code {
    match error {
        AuthError::UserNameEmpty
        | AuthError::RoleNameEmpty
        | AuthError::PermissionNotGiven
        | AuthError::InvalidManagement
        | AuthError::LoginFailed
        | AuthError::NameTooLong
        | AuthError::InvalidLimit(_)
        | AuthError::LimitOfBuiltInRole
        | AuthError::NameOfIssuer
        | AuthError::BuiltInRole
        | AuthError::InvalidIssuer(_)
        | AuthError::InvalidRevocation(_)
        | AuthError::BadName => Code::InvalidArgument,
        AuthError::NoRootUser
        | AuthError::RootWithoutRootRole
        | AuthError::UserExists
        | AuthError::UserNotFound
        | AuthError::RoleExists
        | AuthError::RoleNotFound
        | AuthError::RoleNotGranted
        | AuthError::PermissionNotGranted
        | AuthError::LocksOut
        | AuthError::NotEnabled => Code::FailedPrecondition,
        AuthError::StaleRevision { .. } => Code::Aborted,
        AuthError::TooMany(_) | AuthError::TooManyRevocations => Code::ResourceExhausted,
    }
}

/// The status for a denied request, with etcd's codes (docs/internals/etcd-behaviour.md §2).
pub fn denied(denied: Denied) -> Status {
    let code = match denied {
        Denied::NotPermitted | Denied::Disagree | Denied::NeedsCertificate | Denied::Revoked => {
            Code::PermissionDenied
        }
        Denied::Unidentified => Code::InvalidArgument,
        Denied::InvalidToken => Code::Unauthenticated,
    };
    with_source(code, denied)
}

/// Adds the reason of a denial, as [`DENIED_HEADER`].
pub fn with_reason(mut status: Status, reason: Option<&str>) -> Status {
    let ascii = |reason: &str| -> String {
        reason
            .chars()
            .take(REASON_CHARS_MAX)
            .map(|it| {
                if it.is_ascii_graphic() || it == ' ' {
                    it
                } else {
                    '?'
                }
            })
            .collect()
    };
    if let Some(Ok(reason)) = reason.map(|reason| ascii(reason).parse()) {
        status.metadata_mut().insert(DENIED_HEADER, reason);
    }
    status
}

/// Creates a status with an error's message, and keeps the error as its source. This process
/// examines only the source, never the text.
fn with_source(code: Code, error: impl Error + Send + Sync + 'static) -> Status {
    let mut status = Status::new(code, error.to_string());
    status.set_source(Arc::new(error));
    status
}

/// The refusal that caused a status, on this member or on the leader.
pub fn refusal_of(status: &Status) -> Option<&Refusal> {
    status.source()?.downcast_ref()
}

/// Whether a request was refused because of the caller's identity or permissions.
pub fn is_denial(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::PermissionDenied | Code::Unauthenticated
    ) || status.source().is_some_and(|source| source.is::<Denied>())
        || matches!(
            refusal_of(status),
            Some(Refusal::Auth(
                AuthError::LoginFailed | AuthError::UserNameEmpty
            ))
        )
}

/// A write was refused, because the disks have too little free space for the store.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct SpaceLow(String);

/// The status for a write that the members have no disk space or memory for.
pub fn space_low(code: Code, message: &str) -> Status {
    with_source(code, SpaceLow(message.to_owned()))
}

/// Whether a quota or a lack of space refused a write, so that a delete may still succeed.
pub fn is_out_of_space(status: &Status) -> bool {
    let is_full = matches!(refusal_of(status), Some(Refusal::NoSpace))
        || failure_of(status) == Some(Failure::DiskFull)
        || status.source().is_some_and(|it| it.is::<SpaceLow>());
    // With any other code, the outcome of the write is unknown.
    is_full && status.code() == Code::ResourceExhausted
}

/// Whether a read failed because its revision is compacted.
pub fn is_compacted(status: &Status) -> bool {
    matches!(refusal_of(status), Some(Refusal::Compacted))
}

/// The failure of this member's raft group, or of the leader's, that a status was made of.
pub fn failure_of(status: &Status) -> Option<Failure> {
    let source = status.source()?;
    source.downcast_ref().copied()
}

/// Whether the status means that the member is not the leader. Then the request had no effect.
pub fn is_not_leader(status: &Status) -> bool {
    failure_of(status) == Some(Failure::NotLeader)
}

/// No sink wrote the record of a strict audit rule, so the request was not carried out.
pub fn audit_unavailable() -> Status {
    Status::unavailable("etcdserver: request rejected, because its audit record cannot be written")
}

/// Why a member with a revoked certificate refuses requests.
pub const REVOKED: &str =
    "etcdserver: this member's certificate is revoked, other members reject it";

/// A member with a revoked certificate receives no updates, so its data may be stale forever.
/// Clients retry with another member.
pub fn revoked() -> Status {
    Status::unavailable(REVOKED)
}

/// Learners do not serve this RPC.
pub fn not_for_learners() -> Status {
    Status::failed_precondition("etcdserver: rpc not supported for learner")
}

/// The request is larger than `--max-request-bytes`.
pub fn too_large() -> Status {
    Status::invalid_argument("etcdserver: request is too large")
}

/// The header in which members send the cause of a status to each other.
const REASON_HEADER: &str = "holdfast-reason";
const NOT_LEADER: &str = "not-leader";
const LEADER_CHANGED: &str = "leader-changed";
const LEARNER_NOT_READY: &str = "learner-not-ready";

/// Prepares a status for another member: adds the cause as a header.
pub fn to_member(mut status: Status) -> Status {
    let reason = match (failure_of(&status), refusal_of(&status)) {
        (Some(Failure::NotLeader), _) => NOT_LEADER,
        (Some(Failure::LeaderChanged), _) => LEADER_CHANGED,
        (_, Some(Refusal::LearnerNotReady)) => LEARNER_NOT_READY,
        _ => return status,
    };
    let reason = MetadataValue::from_static(reason);
    status.metadata_mut().insert(REASON_HEADER, reason);
    status
}

/// Restores the cause of a status that another member prepared with [`to_member`].
pub fn from_member(status: Status) -> Status {
    let reason = status.metadata().get(REASON_HEADER);
    match reason.map(MetadataValue::as_encoded_bytes) {
        Some(reason) if reason == NOT_LEADER.as_bytes() => failed(Failure::NotLeader),
        Some(reason) if reason == LEADER_CHANGED.as_bytes() => failed(Failure::LeaderChanged),
        Some(reason) if reason == LEARNER_NOT_READY.as_bytes() => {
            refused(&Refusal::LearnerNotReady)
        }
        _ => status,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_of_a_status_survives_in_its_response_and_is_not_read_from_its_text() {
        let low = space_low(Code::ResourceExhausted, "full");
        for status in [low, refused(&Refusal::NoSpace), failed(Failure::DiskFull)] {
            assert!(!is_out_of_space(&Status::new(
                status.code(),
                status.message()
            )));
            let response = status.into_http::<()>();
            assert!(is_out_of_space(response.extensions().get().unwrap()));
        }
        assert!(!is_out_of_space(&failed(Failure::Overloaded)));
        assert!(!is_out_of_space(&space_low(Code::Unavailable, "full")));
    }

    #[test]
    fn the_cause_of_a_status_reaches_another_member_in_a_header() {
        let sent = |status| {
            let response = to_member(status).into_http::<()>();
            from_member(Status::from_header_map(response.headers()).expect("a status"))
        };
        for failure in [Failure::NotLeader, Failure::LeaderChanged] {
            assert_eq!(failure_of(&sent(failed(failure))), Some(failure));
        }
        let not_ready = sent(refused(&Refusal::LearnerNotReady));
        assert_eq!(refusal_of(&not_ready), Some(&Refusal::LearnerNotReady));
        // The text alone is not sufficient.
        assert!(!is_not_leader(&sent(Status::failed_precondition(
            Failure::NotLeader.to_string()
        ))));
    }

    #[test]
    fn refusals_because_of_the_callers_identity_are_denials() {
        let login = Refusal::Auth(AuthError::LoginFailed);
        for status in [
            denied(Denied::Unidentified),
            denied(Denied::NotPermitted),
            refused(&login),
            Status::permission_denied("whatever"),
        ] {
            assert!(is_denial(&status), "{status:?}");
        }
        assert!(!is_denial(&refused(&Refusal::EmptyKey)));
    }
}
