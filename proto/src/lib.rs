//! The wire types of the etcd v3 API, of our own administration API and of our peer protocol:
//! messages and clients, generated from `proto/*.proto`. Our server calls its handlers itself.
//!
//! This crate must know no other crate of this project than the table of RPCs: no domain types or limits.
//! Its types are used only at the boundaries of the server and of the command line tools.

mod codes;
pub mod encoded;
pub mod problem;
mod server_exit;
mod without_details;

pub use codes::CODES;
pub use holdfast_rpc::{self as rpc, Rpc};
pub use server_exit::ServerExit;
pub use tonic_reflection::pb::v1 as reflection;
pub use without_details::WithoutDetails;

/// Declares a module with the generated code of each protobuf package.
macro_rules! generated_modules {
    ($($(#[$doc:meta])* $module:ident = $package:literal;)*) => {$(
        $(#[$doc])*
        #[allow(
            missing_docs,
            unreachable_pub,
            unused_qualifications,
            clippy::all,
            clippy::too_many_lines,
            reason = "generated code"
        )]
        pub mod $module {
            include!(concat!(env!("OUT_DIR"), "/messages/", $package, ".rs"));
        }
    )*};
}

generated_modules! {
    /// Keys and the events that change them.
    mvccpb = "mvccpb";
    /// Users, roles and permissions.
    authpb = "authpb";
    /// The client API: KV, Watch, Lease, Cluster, Maintenance and Auth.
    etcdserverpb = "etcdserverpb";
    /// The lock recipe.
    v3lockpb = "v3lockpb";
    /// The election recipe.
    v3electionpb = "v3electionpb";
    /// The gRPC health protocol.
    health = "grpc.health.v1";
    /// The messages of the peer protocol. Both ends implement the framing themselves.
    peer = "holdfast.peer.v1";
    /// The protocol by which clusters move tenants.
    fleet = "holdfast.fleet.v1";
    /// The export of traces to an OpenTelemetry collector.
    otlp = "opentelemetry.proto.collector.trace.v1";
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

/// During a migration, a read or watch with this header accepts this cluster's state, although the
/// other cluster may have later writes. The header grants no access.
pub const MIGRATION_HEADER: &str = "holdfast-migration";

/// A header for a Snapshot of the whole platform: tenant names, separated by commas. The snapshot
/// may omit the data of those that are in quarantine.
pub const EXCLUDE_DAMAGED_HEADER: &str = "holdfast-exclude-damaged";

/// With this header, a Snapshot has the member's own state if the member cannot reach a majority.
/// It may then lack acknowledged writes.
pub const ALLOW_STALE_HEADER: &str = "holdfast-allow-stale";

/// With the value `true`, MemberRemove also removes a member with the last good copy of a tenant.
/// etcd's request has no field for that.
pub const FORCE_HEADER: &str = "holdfast-force";

/// With this header, a gRPC health check also reports NOT_SERVING if the member has the caller's
/// tenant in quarantine. Load balancers omit it, because the member still serves other tenants.
pub const TENANT_HEALTH_HEADER: &str = "holdfast-tenant-health";

/// The header of a refusal that says whose limit is reached. The message must stay etcd's.
pub const LIMIT_HEADER: &str = "holdfast-limit";

/// The header of a denial that says what the caller lacks. The message must stay etcd's.
pub const DENIED_HEADER: &str = "holdfast-denied";

/// The header of an error of `AccessApply` with the path of the invalid field.
pub const FIELD_HEADER: &str = "holdfast-field";
