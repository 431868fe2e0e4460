//! Converts proposal errors to gRPC statuses.

use super::propose::ProposeError;
use crate::Node;
use crate::cluster::state::TimeoutCause;
use holdfast_api::grpc::status::{failed, refused, space_low, too_large};
use holdfast_connections::connection_memory::over_share;
use holdfast_consensus::Failure;
use tonic::{Code, Status};

/// Converts a proposal error to the status that the client gets.
pub fn propose_error_status(node: &Node, error: ProposeError) -> Status {
    match error {
        // The request has already waited for a leader until its timeout.
        ProposeError::Failure(Failure::NoLeader) => timed_out(TimeoutCause::LeaderLost),
        // Other members still accept writes. UNAVAILABLE makes clients try them, and means that the
        // result of a write is unknown.
        ProposeError::Failure(Failure::DiskFull) if node.state.tenants.members().len() > 1 => {
            Status::unavailable(Failure::DiskFull.to_string())
        }
        ProposeError::Failure(failure) => failed(failure),
        ProposeError::StoreFull => space_low(
            propose_error_status(node, ProposeError::Failure(Failure::DiskFull)).code(),
            &error.to_string(),
        ),
        ProposeError::TimedOut | ProposeError::Queued => timed_out(node.timeout_cause()),
        ProposeError::Refused(refusal) => refused(&refusal),
        ProposeError::TooLarge => too_large(),
        ProposeError::OverShare(over) => over_share(*over),
    }
}

/// The status of a request that timed out.
pub fn timed_out(cause: TimeoutCause) -> Status {
    Status::unavailable(match cause {
        TimeoutCause::None => "etcdserver: request timed out",
        TimeoutCause::LeaderLost => {
            "etcdserver: request timed out, possibly due to previous leader failure"
        }
        TimeoutCause::ConnectionLost => {
            "etcdserver: request timed out, possibly due to connection lost"
        }
    })
}

/// The status of a write that needs more disk space than is free.
pub fn disk_low(node: &Node) -> Status {
    if node.raft.status.disk_full() {
        return propose_error_status(node, ProposeError::Failure(Failure::DiskFull));
    }
    let message = if node.store.refuses_all_growth() {
        "etcdserver: no space left on the members' disks: only deletes and compactions are accepted"
    } else {
        "etcdserver: no space left on the members' disks for a tenant of this size: only deletes and compactions are accepted"
    };
    space_low(Code::ResourceExhausted, message)
}
