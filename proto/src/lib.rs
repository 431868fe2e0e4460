//! The wire types of the etcd v3 API, of our own administration API and of our peer protocol:
//! messages and clients, generated from `proto/*.proto`. Our server calls its handlers itself.
//!
//! This crate must not know other crates of this project: no domain types, limits or permissions.
//! Its types are used only at the boundaries of the server and of the command line tools.

pub mod encoded;
mod rpc;
mod without_details;

pub use rpc::{CODES, Rpc, RpcKind};
pub use tonic_reflection::pb::v1 as reflection;
pub use without_details::WithoutDetails;

/// Keys and the events that change them.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::too_many_lines,
    reason = "generated code"
)]
pub mod mvccpb {
    include!(concat!(env!("OUT_DIR"), "/messages/mvccpb.rs"));
}

/// Users, roles and permissions.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::too_many_lines,
    reason = "generated code"
)]
pub mod authpb {
    include!(concat!(env!("OUT_DIR"), "/messages/authpb.rs"));
}

/// The client API: KV, Watch, Lease, Cluster, Maintenance and Auth.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::too_many_lines,
    reason = "generated code"
)]
pub mod etcdserverpb {
    include!(concat!(env!("OUT_DIR"), "/messages/etcdserverpb.rs"));
}

/// The lock recipe.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::too_many_lines,
    reason = "generated code"
)]
pub mod v3lockpb {
    include!(concat!(env!("OUT_DIR"), "/messages/v3lockpb.rs"));
}

/// The election recipe.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::too_many_lines,
    reason = "generated code"
)]
pub mod v3electionpb {
    include!(concat!(env!("OUT_DIR"), "/messages/v3electionpb.rs"));
}

/// The gRPC health protocol.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::too_many_lines,
    reason = "generated code"
)]
pub mod health {
    include!(concat!(env!("OUT_DIR"), "/messages/grpc.health.v1.rs"));
}

pub use holdfast::admin::v1 as admin;

/// Nested like the package, because generated code finds `authpb` by a relative path.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::too_many_lines,
    reason = "generated code"
)]
mod holdfast {
    pub mod admin {
        /// The Holdfast administration API.
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/messages/holdfast.admin.v1.rs"));
        }
    }
}

/// The messages of the peer protocol. Both ends implement the framing themselves.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::too_many_lines,
    reason = "generated code"
)]
pub mod peer {
    include!(concat!(env!("OUT_DIR"), "/messages/holdfast.peer.v1.rs"));
}

/// The protocol by which clusters move tenants.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::too_many_lines,
    reason = "generated code"
)]
pub mod fleet {
    include!(concat!(env!("OUT_DIR"), "/messages/holdfast.fleet.v1.rs"));
}

/// The export of traces to an OpenTelemetry collector.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::too_many_lines,
    reason = "generated code"
)]
pub mod otlp {
    include!(concat!(
        env!("OUT_DIR"),
        "/messages/opentelemetry.proto.collector.trace.v1.rs"
    ));
}

/// The descriptors of the peer protocol, as an encoded `google.protobuf.FileDescriptorSet`. Clients
/// do not use it.
pub const PEER_FILE_DESCRIPTOR_SET: &[u8] =
    include_bytes!(concat!(env!("OUT_DIR"), "/peer_descriptors.bin"));

/// The descriptors of every service and message of the API, as an encoded
/// `google.protobuf.FileDescriptorSet`.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The descriptors of all that is served to clients: the API, and both versions of gRPC reflection.
/// Concatenated, they are one `google.protobuf.FileDescriptorSet`.
pub const SERVED_DESCRIPTOR_SETS: [&[u8]; 3] = [
    FILE_DESCRIPTOR_SET,
    reflection::FILE_DESCRIPTOR_SET,
    tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
];

/// The header of reads and watches that want the state of one side of a migration, although the
/// other side may have later writes. It grants no access.
pub const MIGRATION_HEADER: &str = "holdfast-migration";

/// The header of the platform's Snapshot with the names of tenants, separated by commas, whose data
/// it may leave out if they are in quarantine.
pub const EXCLUDE_DAMAGED_HEADER: &str = "holdfast-exclude-damaged";

/// With the value `true`, MemberRemove also removes a member with the last good copy of a tenant.
/// etcd's request has no field for that.
pub const FORCE_HEADER: &str = "holdfast-force";

/// The header of a refusal that says whose limit is reached. The message must stay etcd's.
pub const LIMIT_HEADER: &str = "holdfast-limit";

/// The header of a denial that says what the caller lacks. The message must stay etcd's.
pub const DENIED_HEADER: &str = "holdfast-denied";

/// The header of an error of `AccessApply` with the path of the invalid field.
pub const FIELD_HEADER: &str = "holdfast-field";

/// The version of Holdfast in a member's field `release`, which only 0.1.0 leaves empty.
pub fn reported_release(field: &str) -> &str {
    if field.is_empty() { "0.1.0" } else { field }
}
