//! The columns of the table.

use crate::{Policy, Rpc};

/// All properties of one RPC.
#[derive(Debug)]
pub struct Row {
    /// The HTTP/2 path, `/service/method`.
    pub path: &'static str,
    /// The service with its package: the label `grpc_service`.
    pub service: &'static str,
    /// The label `grpc_method`.
    pub method: &'static str,
    /// How it streams.
    pub streaming: Streaming,
    /// Who may call it.
    pub policy: Policy,
    /// When it is admitted.
    pub kind: Kind,
    /// Which members serve it.
    pub served_by: ServedBy,
    /// What it may change.
    pub effect: Effect,
    /// How it is recorded.
    pub audit: AuditClass,
    /// Which audit rules select it.
    pub audit_rules: AuditRules,
    /// Whether a client may repeat it.
    pub retry: Retry,
    /// Its paths in the JSON gateway, below `/v3/`.
    pub gateway_paths: &'static [&'static str],
}

/// How an RPC streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Streaming {
    /// One request, one response.
    Unary,
    /// One request, a stream of responses.
    ServerStream,
    /// Streams in both directions.
    BidiStream,
}

impl Streaming {
    /// The value of the label `grpc_type`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStream => "server_stream",
            Self::BidiStream => "bidi_stream",
        }
    }
}

/// What an RPC needs of its tenant before it begins. A tenant that is suspended, moving or damaged
/// admits only some kinds. Commands are checked again when they are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It may read keys.
    KeyRead,
    /// It watches keys.
    KeyWatch,
    /// It writes keys or their history.
    KeyWrite,
    /// It writes a key, and then waits for other clients for any time.
    KeyWait,
    /// It reads or renews leases.
    LeaseRead,
    /// Load balancers and `etcdctl endpoint health` call it, so a valid certificate suffices even
    /// if no user has its name.
    ClusterStatus,
    /// It manages users, members or tenants, and is served even while `default` is damaged.
    Management,
    /// It controls an import or a rollback.
    ImportControl,
    /// It needs neither keys nor leases of the tenant to begin.
    Other,
}

impl Kind {
    /// Whether the tenant's index must be loaded.
    pub fn needs_index(self) -> bool {
        match self {
            Self::KeyRead | Self::KeyWatch | Self::KeyWrite | Self::KeyWait => true,
            Self::LeaseRead
            | Self::ClusterStatus
            | Self::Management
            | Self::ImportControl
            | Self::Other => false,
        }
    }

    /// Whether administrators may exceed their rate limit, which they must be able to change.
    pub fn is_free_for_administrators(self) -> bool {
        matches!(
            self,
            Self::ClusterStatus | Self::Management | Self::ImportControl
        )
    }
}

/// Which members serve an RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServedBy {
    /// Voters, which catch up with the leader before they deny a permission.
    Voters,
    /// Also learners and members without a quorum. Their own state decides about permissions.
    AnyMember,
}

/// What an RPC may change. Searches of the audit log use this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Nothing that is stored.
    Reads,
    /// Its record names an object if the request changes something. Otherwise it is a read.
    MayChange,
    /// Something other than the values of keys.
    Changes,
    /// Keys. If its record names none, it may have changed any.
    ChangesKeys,
}

/// How the built-in audit rules record an RPC. Denied calls are always recorded. In profile
/// `strict`, the records of changes have their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditClass {
    /// Not at all, because clients or monitors send it continuously.
    Periodic,
    /// In the ordinary log. This suits what tools poll or send in bulk.
    Ordinary,
    /// Like `Ordinary`, for a read of permissions. Its record has the keys that it asks about.
    Review,
    /// Also in the retained log, if the call is authorized. Each tenant has a share of that log.
    Administration,
}

/// Which audit rules select an RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditRules {
    /// Those that name it.
    Own,
    /// Also those of an RPC with the same effect. Otherwise `Lock/Unlock` could delete any key
    /// without the record that a rule for `KV/*` requires.
    Like(Rpc),
}

/// Whether a request may be executed twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The request is read-only or idempotent.
    Safe,
    /// The request must be executed at most once.
    Unsafe,
}
