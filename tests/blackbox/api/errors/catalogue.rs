//! The catalogue of errors (docs/internals/etcd-behaviour.md §2).

use tonic::Code;

/// A row of the catalogue, and whether the test can produce the error.
pub(crate) struct Row {
    pub(crate) code: Code,
    pub(crate) text: &'static str,
    pub(crate) coverage: Coverage,
}

pub(crate) enum Coverage {
    /// A case of the test produces the error.
    SingleNode,
    /// A healthy single node never returns the error. It needs other members (`cluster/members.rs`,
    /// `cluster/errors.rs`), the loss of the leader, overload or a shutdown during a request.
    /// "Revision of auth store is old" never occurs, because tokens depend only on the state of
    /// their user.
    NeedsClusterOrFault,
}

use Coverage::{NeedsClusterOrFault, SingleNode};

const fn row(code: Code, text: &'static str, coverage: Coverage) -> Row {
    Row {
        code,
        text,
        coverage,
    }
}

/// All rows in the order of the reference, without the prefix `etcdserver: `.
pub(crate) const CATALOGUE: &[Row] = &[
    row(Code::InvalidArgument, "key is not provided", SingleNode),
    row(Code::InvalidArgument, "key not found", SingleNode),
    row(Code::InvalidArgument, "value is provided", SingleNode),
    row(Code::InvalidArgument, "lease is provided", SingleNode),
    row(
        Code::InvalidArgument,
        "too many operations in txn request",
        SingleNode,
    ),
    row(
        Code::InvalidArgument,
        "duplicate key given in txn request",
        SingleNode,
    ),
    row(
        Code::InvalidArgument,
        "invalid client api version",
        SingleNode,
    ),
    row(Code::InvalidArgument, "invalid sort option", SingleNode),
    row(
        Code::InvalidArgument,
        "given member URLs are invalid",
        NeedsClusterOrFault,
    ),
    row(Code::InvalidArgument, "request is too large", SingleNode),
    row(Code::InvalidArgument, "user name is empty", SingleNode),
    row(Code::InvalidArgument, "role name is empty", SingleNode),
    row(
        Code::InvalidArgument,
        "authentication failed, invalid user ID or password",
        SingleNode,
    ),
    row(Code::InvalidArgument, "permission not given", SingleNode),
    row(Code::InvalidArgument, "invalid auth management", SingleNode),
    row(
        Code::InvalidArgument,
        "revision of auth store is old",
        NeedsClusterOrFault,
    ),
    row(
        Code::InvalidArgument,
        "wrong downgrade target version format",
        SingleNode,
    ),
    row(
        Code::InvalidArgument,
        "invalid downgrade target version",
        SingleNode,
    ),
    row(
        Code::OutOfRange,
        "mvcc: required revision has been compacted",
        SingleNode,
    ),
    row(
        Code::OutOfRange,
        "mvcc: required revision is a future revision",
        SingleNode,
    ),
    row(Code::OutOfRange, "too large lease TTL", SingleNode),
    row(
        Code::ResourceExhausted,
        "mvcc: database space exceeded",
        SingleNode,
    ),
    row(
        Code::ResourceExhausted,
        "too many requests",
        NeedsClusterOrFault,
    ),
    row(Code::NotFound, "requested lease not found", SingleNode),
    row(Code::NotFound, "member not found", NeedsClusterOrFault),
    row(Code::FailedPrecondition, "lease already exists", SingleNode),
    row(
        Code::FailedPrecondition,
        "member ID already exist",
        NeedsClusterOrFault,
    ),
    row(
        Code::FailedPrecondition,
        "Peer URLs already exists",
        NeedsClusterOrFault,
    ),
    row(
        Code::FailedPrecondition,
        "re-configuration failed due to not enough started members",
        NeedsClusterOrFault,
    ),
    row(
        Code::FailedPrecondition,
        "can only promote a learner member",
        NeedsClusterOrFault,
    ),
    row(
        Code::FailedPrecondition,
        "can only promote a learner member which is in sync with leader",
        NeedsClusterOrFault,
    ),
    row(
        Code::FailedPrecondition,
        "too many learner members in cluster",
        NeedsClusterOrFault,
    ),
    row(
        Code::FailedPrecondition,
        "cluster ID mismatch",
        NeedsClusterOrFault,
    ),
    row(
        Code::FailedPrecondition,
        "root user does not exist",
        SingleNode,
    ),
    row(
        Code::FailedPrecondition,
        "root user does not have root role",
        SingleNode,
    ),
    row(
        Code::FailedPrecondition,
        "user name already exists",
        SingleNode,
    ),
    row(Code::FailedPrecondition, "user name not found", SingleNode),
    row(
        Code::FailedPrecondition,
        "role name already exists",
        SingleNode,
    ),
    row(Code::FailedPrecondition, "role name not found", SingleNode),
    row(
        Code::FailedPrecondition,
        "role is not granted to the user",
        SingleNode,
    ),
    row(
        Code::FailedPrecondition,
        "permission is not granted to the role",
        SingleNode,
    ),
    row(
        Code::FailedPrecondition,
        "authentication is not enabled",
        SingleNode,
    ),
    row(Code::FailedPrecondition, "not leader", NeedsClusterOrFault),
    row(Code::FailedPrecondition, "not capable", NeedsClusterOrFault),
    row(
        Code::FailedPrecondition,
        "rpc not supported for learner",
        NeedsClusterOrFault,
    ),
    row(
        Code::FailedPrecondition,
        "bad leader transferee",
        SingleNode,
    ),
    row(
        Code::FailedPrecondition,
        "cluster version not found during downgrade",
        NeedsClusterOrFault,
    ),
    row(
        Code::FailedPrecondition,
        "cluster has a downgrade job in progress",
        NeedsClusterOrFault,
    ),
    row(
        Code::FailedPrecondition,
        "no inflight downgrade job",
        NeedsClusterOrFault,
    ),
    row(Code::Cancelled, "watch canceled", NeedsClusterOrFault),
    row(Code::Cancelled, "request canceled", NeedsClusterOrFault),
    row(
        Code::DeadlineExceeded,
        "context deadline exceeded",
        NeedsClusterOrFault,
    ),
    row(Code::PermissionDenied, "permission denied", SingleNode),
    row(Code::Unauthenticated, "invalid auth token", SingleNode),
    row(Code::Unavailable, "no leader", NeedsClusterOrFault),
    row(Code::Unavailable, "leader changed", NeedsClusterOrFault),
    row(Code::Unavailable, "server stopped", NeedsClusterOrFault),
    row(Code::Unavailable, "request timed out", NeedsClusterOrFault),
    row(
        Code::Unavailable,
        "request timed out, possibly due to previous leader failure",
        NeedsClusterOrFault,
    ),
    row(
        Code::Unavailable,
        "request timed out, possibly due to connection lost",
        NeedsClusterOrFault,
    ),
    row(
        Code::Unavailable,
        "request timed out, waiting for the applied index took too long",
        NeedsClusterOrFault,
    ),
    row(Code::Unavailable, "unhealthy cluster", NeedsClusterOrFault),
    row(Code::DataLoss, "corrupt cluster", SingleNode),
];
