//! The settings: every flag of etcd 3.4 to 3.7 (docs/internals/etcd-behaviour.md §4.2), and
//! additional ones. Names and defaults are etcd's unless a comment says otherwise. The ranges are
//! our own, and exclude values that make no sense for any server.

use super::Section::{
    Audit, Auth, Backup, Clustering, Command, Fleet, Holdfast, Logging, Maintenance, Member,
    Monitoring, Older, Security, Tracing, Unsafe, Users,
};
use super::Support::{Fixed, Gate, Ignored, Refused};
use super::ValueKind::{
    Anything, Bool, Choice, DialUrls, Int, List, ListenUrls, PeerListenUrls, PeerUrls, Text, Time,
};
use super::{Row, Support};
use crate::feature::Feature;

const MAX: i64 = i64::MAX;
const MIB: i64 = 1 << 20;
const LOGIN_HASH_BYTES: i64 = 19 * MIB;
/// The longest duration in Go, in milliseconds.
const DURATION_MAX: u64 = i64::MAX as u64 / 1_000_000;
const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;
const NO_V2_DISCOVERY: &str = "the v2 discovery protocol is obsolete, and starting without it would create a \
                               separate cluster; use --discovery-token and --discovery-endpoints";
const OF_V2_DISCOVERY: &str = "it belongs to the obsolete v2 discovery protocol";
const NO_PROXY: &str = "there is no v2 proxy";
const NO_V2: &str = "there is no v2 store; --enable-v2 serves the v2 API from the v3 store";
const NO_BBOLT: &str = "the store is not bbolt, and determines the size of its batches itself";
const ARGON2ID: &str = "passwords are hashed with Argon2id; bcrypt hashes are only imported from etcd, up to cost 14, and \
                        replaced at the next login";
const IGNORED_BY_ETCD: &str = "etcd ignores it too";
const STORE_SHRINKS: &str = "the store frees disk space automatically";

macro_rules! rows {
    ($($key:ident = $row:expr;)*) => {
        /// Identifies a setting; the number is the index of its row.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub(crate) enum Key { $($key),* }

        impl Key {
            pub(crate) const ALL: &[Self] = &[$(Self::$key),*];
        }

        /// The settings in the order of [`Key`].
        pub(crate) static ROWS: &[Row] = &[$($row),*];
    };
}

rows! {
    Help = Row::new(Command, "help", Bool, "false",
        "Print the flags that most installations need (also -h).");
    HelpAll = Row { etcd: false, ..Row::new(Command, "help-all", Bool, "false",
        "Print all flags, with their defaults.") };
    // It has no variable: Kubernetes sets HOLDFAST_PORT=tcp://… for a service called holdfast.
    Port = Row { etcd: false, ..Row::new(Command, "port", Int(1, 65_535), "2379",
        "Port of the quick start on localhost. Other servers use --listen-client-urls.") };
    Version = Row::new(Command, "version", Bool, "false",
        "Print the version.");
    PrintConfig = Row { etcd: false, ..Row::new(Command, "print-config", Bool, "false",
        "Print every value with its origin, and do not start the server. Without other flags and variables, it \
         reads /etc/default/holdfast, if that has settings.") };
    EnvFile = Row { etcd: false, ..Row::new(Command, "env-file", Text, "",
        "File with variables, read as the systemd unit reads /etc/default/holdfast: the data directory is \
         /var/lib/holdfast unless it names another. The environment overrides it.") };
    ConfigFile = Row::new(Command, "config-file", Text, "",
        "YAML or JSON file with these settings. Environment variables and flags override it. The variable is \
         ETCD_CONFIG_FILE.").support(Support::Command { variable: true });

    Profile = Row::new(Holdfast, "profile", Choice(&["strict", "etcd"]), "strict",
        "Profile of a new cluster: 'strict' starts with authentication on, and enforces password length, lease \
         ownership and member certificates; 'etcd' behaves like etcd, and is the default if the program is started \
         under the name etcd.");
    Workers = Row::new(Holdfast, "workers", Int(0, 1024), "0",
        "Number of threads that serve connections. 0 means one per core.");
    AllowPlaintext = Row::new(Holdfast, "allow-plaintext", Bool, "false",
        "Permit http:// URLs on addresses that other machines can reach.");
    CoreFiles = Row::new(Holdfast, "core-files", Bool, "false",
        "Permit core files. A core file contains keys, values and private keys.");
    EncryptionKeys = Row::new(Holdfast, "encryption-key", List, "",
        "Root keys that encrypt the data directory: a file outside of it, vault:URL, kms:SOCKET or recovery:FILE. The first \
         encrypts, and all decrypt. A member whose directory is not encrypted refuses to start with a key.");
    EncryptionRecoveryKeyFile = Row::new(Holdfast, "encryption-recovery-key-file", Text, "",
        "RSA public key (PEM). If the root key is lost, its private key opens the data directory.");
    Sandbox = Row::new(Holdfast, "sandbox", Bool, "true",
        "Restrict the server to the files that it needs, and let it execute none. Uses Landlock, if the kernel has it.");
    SandboxReadablePaths = Row::new(Holdfast, "sandbox-readable-paths", List, "",
        "Further files and directories that the server may read. They must exist at startup.");
    SandboxWritablePaths = Row::new(Holdfast, "sandbox-writable-paths", List, "",
        "Further files and directories that the server may read and write. They must exist at startup.");
    TlsHandshakeTimeout = Row::new(Holdfast, "tls-handshake-timeout", Time(100, 600_000), "5s",
        "Timeout for the TLS handshake of a new connection.");
    MaxConnections = Row::new(Holdfast, "max-connections", Int(1, 10_000_000), "10000",
        "Maximum open client connections. Further ones are closed at once.");
    MaxConnectionsPerSource = Row::new(Holdfast, "max-connections-per-source", Int(0, 10_000_000), "0",
        "Maximum open client connections from one IP address that no certificate, password or token has authenticated. Further ones are closed at once. 0 means no limit.")
        .strict("1024");
    MaxConnectionAge = Row::new(Holdfast, "max-connection-age", Time(0, DURATION_MAX), "0s",
        "Age of an HTTP/2 connection, give or take 10%, at which its client is told to connect again. This evens out connections behind a load balancer. 0 disables it.");
    RefuseClientsWhenDegraded = Row::new(Holdfast, "refuse-clients-when-degraded", Bool, "false",
        "Turn clients away while this member's disks or links are much slower than the others'. Set it if every client can reach all members. Has no effect in profile etcd.");
    LeaderPriority = Row::new(Holdfast, "leader-priority", Int(0, 1000), "0",
        "The leadership moves to the healthy voter with the highest priority. Give the members of a distant site a lower one.");
    AutoRepair = Row::new(Holdfast, "auto-repair", Bool, "true",
        "Replace damaged data by another member's copy. With false, nothing is replaced, and a damaged tenant stays open until one of its commands needs the damaged part.");
    QuarantineTenants = Row::new(Holdfast, "quarantine-tenants", List, "",
        "Names or UIDs of tenants that this member neither serves nor repairs. Their commands are stored, but not applied. For a command that ends the process at each start.");
    MaxPendingHandshakes = Row::new(Holdfast, "max-pending-handshakes", Int(1, 1_000_000), "1024",
        "Maximum concurrent TLS handshakes.");
    MaxWatchesPerStream = Row::new(Holdfast, "max-watches-per-stream", Int(1, 10_000_000), "100000",
        "Maximum watches on one watch stream.");
    MaxLeases = Row::new(Holdfast, "max-leases", Int(1, 1_000_000_000), "1000000",
        "Maximum leases of all tenants together. No tenant or user gets all of them.").shared();
    UserQuotaBytes = Row::new(Holdfast, "user-quota-bytes", Int(0, MAX), "0",
        "Storage quota of each user without the role root, unless the user, its roles or its tenant set another. \
         Exceeding it raises no alarm. 0 means no quota.").unit("bytes").shared();
    MaxDeletedKeys = Row::new(Holdfast, "max-deleted-keys", Int(0, MAX), "0",
        "Maximum keys that one request may delete, and that one lease may have, also in an import. The tenant's other \
         writes wait for such a delete. 0 means no limit.").strict("4000000").shared();
    TotalKeyBytes = Row::new(Holdfast, "total-key-bytes", Int(0, MAX), "0",
        "Maximum total length of the keys of each tenant, unless its limit of this name is set. Keys are in memory, and \
         deleted ones count until they are compacted. 0 means no limit.").unit("bytes").strict("268435456").shared();
    MemoryLimitBytes = Row::new(Holdfast, "memory-limit-bytes", Int(0, MAX), "0",
        "Memory that this member may use. Two fifths of it are for the tenants' keys, revisions, leases and users. If it is \
         not set, the limit of the cgroup applies, or the machine's memory if that is less. Setting 0 lifts the limit.").unit("bytes");
    MemoryBudgetBytes = Row::new(Holdfast, "memory-budget-bytes", Int(16 * MIB, MAX), "1073741824",
        "Maximum memory for requests, responses, streams and watches, of which each tenant and user gets a share. \
         The default is at most a quarter of the memory limit.")
        .unit("bytes");
    ValueCacheBytes = Row::new(Holdfast, "value-cache-bytes", Int(0, MAX), "4194304",
        "Size of the cache for recently used values. Other values are read from disk.").unit("bytes");
    ValueCacheMaxBytes = Row::new(Holdfast, "value-cache-max-bytes", Int(0, MAX), "67108864",
        "Size to which that cache grows while thousands of single keys are read each second. 0 keeps it \
         from growing. The default is at most a sixteenth of the memory limit.").unit("bytes");
    SnapshotCatchupBytes = Row::new(Holdfast, "snapshot-catchup-bytes", Int(0, 1 << 40), "1073741824",
        "Maximum size of the raft log that the leader keeps for an unreachable member, if it is not larger than the \
         data. A member that needs more receives a snapshot. 0 disables it.")
        .unit("bytes");
    ClientCertAllowedCn = Row::new(Holdfast, "client-cert-allowed-cn", List, "",
        "Permitted common names of client certificates. Empty permits all.")
        .file(&["client-transport-security/allowed-cn", "client-transport-security/allowed-cns"]);

    ClientCertUriTrustDomain = Row::new(Holdfast, "client-cert-uri-trust-domain", Text, "",
        "The only SPIFFE trust domain whose IDs in client certificates identify users. Empty permits all trust \
         domains.")
        .file(&["client-transport-security/uri-trust-domain"]).shared();
    TenantDomain = Row::new(Holdfast, "tenant-domain", Text, "",
        "Domain of the tenants' host names: with etcd.example.com, clients that connect to acme.etcd.example.com, \
         or with its UID in place of acme, are in tenant acme. --cert-file must then be valid for *.etcd.example.com. \
         Empty disables it.").shared();

    InitialAuth = Row::new(Users, "initial-auth", Bool, "false",
        "Create a new cluster with authentication on. The user root has the role root and no password, and \
         authenticates with a client certificate.").strict("true");
    MinPasswordLength = Row::new(Users, "min-password-length", Int(0, 64), "0",
        "Minimum length of new passwords.").unit("bytes").strict("12").shared();
    // The minimum is the memory of one new hash (19 MiB).
    LoginMemoryBytes = Row::new(Users, "login-memory-bytes", Int(LOGIN_HASH_BYTES, 1 << 40), "67108864",
        "Maximum memory for password hashing. Each hash needs 19 MiB; further logins wait. The default is at most an \
         eighth of the memory limit.").unit("bytes");
    OidcAllowedOrigins = Row::new(Users, "oidc-allowed-origins", List, "",
        "Origins, such as https://idp.example:8443, from which this member may fetch the discovery documents and keys \
         of the tenants' OpenID Connect issuers. Empty permits none.");
    OidcCaFile = Row::new(Users, "oidc-ca-file", Text, "",
        "CAs of those origins, in addition to the system's. Read at startup and on SIGHUP.");
    OidcKeysMaxAge = Row::new(Users, "oidc-keys-max-age", Time(1_000, 366 * DAY), "24h",
        "How long the keys of an OpenID Connect issuer stay valid after their last successful fetch.");
    AuthJwtMaxLife = Row::new(Users, "auth-jwt-max-life", Time(1_000, 366 * DAY), "24h",
        "Maximum time until a token of an OpenID Connect issuer expires. Tokens that expire later are refused.");

    AuditLog = Row::new(Audit, "audit-log", List, "",
        "Destinations of the audit log: file:<path>, stdout, syslog:<socket path>, syslog:<host>:<port>. Empty or \
         none disables it. A path may begin with ${data-dir}.").strict("file:${data-dir}/audit/audit.log");
    AuditRulesFile = Row::new(Audit, "audit-rules-file", Text, "",
        "File with the audit rules. Empty for the built-in rules.");
    AuditFileMaxBytes = Row::new(Audit, "audit-file-max-bytes", Int(MIB, 1 << 40), "104857600",
        "Size at which an audit file is rotated.").unit("bytes");
    AuditFileMaxCount = Row::new(Audit, "audit-file-max-count", Int(1, 10_000), "10",
        "Number of rotated audit files to keep.");
    AuditSync = Row::new(Audit, "audit-sync", Choice(&["none", "checkpoint", "block"]), "checkpoint",
        "When audit files are synced to disk: never, after each signed checkpoint and before each change of access, or \
         after each block of records.");
    AuditDeadline = Row::new(Audit, "audit-deadline", Time(10, 60_000), "2s",
        "Maximum time to write a record to a destination. A change of access waits three times as long.");

    BackupUrl = Row::new(Backup, "backup-url", Text, "",
        "Where the leader uploads backups of all tenants: file:///path, s3://bucket/prefix, az://container/prefix or \
         gs://bucket/prefix. Credentials and endpoint come from the variables AWS_*, AZURE_* or GOOGLE_*. Empty \
         disables it; a cluster that had one then needs the value off.").shared();
    BackupKeys = Row::new(Backup, "backup-key", List, "",
        "Sources of backup keys, as for --encryption-key. The first encrypts, and all decrypt. They precede --backup-key-file.").shared();
    BackupKeyFile = Row::new(Backup, "backup-key-file", Text, "",
        "File with backup keys, each a line of 64 hexadecimal digits. The first encrypts.").shared();
    SnapshotDefaultOnly = Row::new(Backup, "snapshot-default-only", Bool, "false",
        "Leave the other tenants out of a snapshot of the tenant default. It then needs no --backup-key-file.").shared();
    BackupInterval = Row::new(Backup, "backup-interval", Time(100, DAY), "10s",
        "Time between two increments of a tenant that changes.").shared();
    BackupFullInterval = Row::new(Backup, "backup-full-interval", Time(1_000, 366 * DAY), "24h",
        "Time between two full backups of a tenant. The newest backup needs no object that is more than twice as old.").shared();
    BackupRetentionAge = Row::new(Backup, "backup-retention-age", Time(0, DURATION_MAX), "168h",
        "How far back every second can be restored. Older backups are deleted.").shared();
    BackupRetentionCount = Row::new(Backup, "backup-retention-count", Int(1, 1_000_000), "2",
        "Full backups of each tenant that are kept with their increments, however old they are.").shared();

    ListenFleetUrl = Row::new(Fleet, "listen-fleet-url", PeerListenUrls, "",
        "One https URL at which other clusters send tenants, such as https://0.0.0.0:2382. Source and target of a move \
         need all four fleet settings.");
    FleetCertFile = Row::new(Fleet, "fleet-cert-file", Text, "",
        "Certificate for connections with other clusters (PEM), as server and as client.");
    FleetKeyFile = Row::new(Fleet, "fleet-key-file", Text, "",
        "Private key of --fleet-cert-file (PEM).");
    FleetTrustedCaFile = Row::new(Fleet, "fleet-trusted-ca-file", Text, "",
        "CA of the clusters that may send and receive tenants (PEM). Use it for nothing else.");

    Name = Row::new(Member, "name", Text, "default",
        "Name of this member, unique in its cluster.");
    DataDir = Row::new(Member, "data-dir", Text, "${name}.etcd",
        "Data directory. The quick start uses holdfast-data.");
    WalDir = Row::new(Member, "wal-dir", Text, "",
        "Separate directory for the raft log.");
    SnapshotCount = Row::new(Member, "snapshot-count", Int(0, 1_000_000_000), "10000",
        "Applied entries between two truncations of the raft log. 0 means the default.");
    SnapshotCatchupEntries = Row::new(Member, "snapshot-catchup-entries", Int(0, 1_000_000_000), "5000",
        "Entries to keep after a truncation for slow followers. Slower ones receive a snapshot. 0 means the default.")
        .older(&["experimental-snapshot-catchup-entries"]);
    HeartbeatInterval = Row::new(Member, "heartbeat-interval", Int(1, 10_000), "100",
        "Time between heartbeats of a leader.").unit("milliseconds");
    ElectionTimeout = Row::new(Member, "election-timeout", Int(5, 50_000), "1000",
        "Time without a heartbeat after which a follower starts an election. At least 5 heartbeat intervals.")
        .unit("milliseconds");
    InitialElectionTickAdvance = Row::new(Member, "initial-election-tick-advance", Bool, "true",
        "Start with most of the election timeout elapsed.");
    ListenPeerUrls = Row::new(Member, "listen-peer-urls", PeerListenUrls, "http://localhost:2380",
        "Listen URLs for other members: http:// or https://. Can be empty in a single-member cluster.")
        .strict("");
    ListenClientUrls = Row::new(Member, "listen-client-urls", ListenUrls, "http://localhost:2379",
        "Listen URLs for clients: gRPC, and HTTP unless --listen-client-http-urls is set.");
    ListenClientHttpUrls = Row::new(Member, "listen-client-http-urls", ListenUrls, "",
        "Listen URLs for HTTP only. --listen-client-urls then serve only gRPC.");
    MaxSnapshots = Row::new(Member, "max-snapshots", Int(0, MAX), "5",
        "Snapshot files to keep.").support(Ignored("one snapshot is kept, and replaced as a whole"));
    MaxWals = Row::new(Member, "max-wals", Int(0, MAX), "5",
        "Log files to keep.")
        .support(Ignored("log segments are recycled as soon as a snapshot covers them"));
    QuotaBackendBytes = Row::new(Member, "quota-backend-bytes", Int(i64::MIN, MAX), "0",
        "Storage quota per tenant; exceeding it triggers the NOSPACE alarm. 0 means 2 GiB, a negative number no \
         quota.")
        .unit("bytes").shared();
    BackendBatchInterval = Row::new(Member, "backend-batch-interval", Time(0, DURATION_MAX), "",
        "Longest time before a store transaction is committed.").support(Ignored(NO_BBOLT));
    BackendBatchLimit = Row::new(Member, "backend-batch-limit", Int(0, MAX), "0",
        "Most operations before a store transaction is committed.").support(Ignored(NO_BBOLT));
    BackendBboltFreelistType = Row::new(Member, "backend-bbolt-freelist-type", Choice(&["map", "array"]), "map",
        "Kind of the store's free list.")
        .older(&["experimental-backend-bbolt-freelist-type"])
        .support(Ignored(NO_BBOLT));
    MaxTxnOps = Row::new(Member, "max-txn-ops", Int(1, 1_000_000), "128",
        "Maximum operations in a transaction. With all nested ones and their compares, it may have 64 times as many.").shared();
    MaxRequestBytes = Row::new(Member, "max-request-bytes", Int(1, 256 * MIB), "1572864",
        "Maximum size of a client request.").unit("bytes").shared();
    MaxConcurrentStreams = Row::new(Member, "max-concurrent-streams", Int(1, u32::MAX as i64), "4294967295",
        "Maximum concurrent streams per client connection.");
    GrpcKeepaliveMinTime = Row::new(Member, "grpc-keepalive-min-time", Time(0, DURATION_MAX), "5s",
        "Minimum time between two pings of a client.")
        .support(Ignored("the cost of answering pings is limited"));
    GrpcKeepaliveInterval = Row::new(Member, "grpc-keepalive-interval", Time(0, DURATION_MAX), "2h",
        "Idle time after which the server pings a client. 0 disables pings.");
    GrpcKeepaliveTimeout = Row::new(Member, "grpc-keepalive-timeout", Time(0, DURATION_MAX), "20s",
        "Timeout for a client's response to a ping. 0 disables it.");
    SocketReusePort = Row::new(Member, "socket-reuse-port", Bool, "false",
        "Set SO_REUSEPORT on listeners.")
        .file(&["socket-reuse-port", "socket-options/reuse-port"]);
    SocketReuseAddress = Row::new(Member, "socket-reuse-address", Bool, "false",
        "Set SO_REUSEADDR on listeners.")
        .file(&["socket-reuse-address", "socket-options/reuse-address"]);
    RaftReadTimeout = Row::new(Member, "raft-read-timeout", Time(0, DURATION_MAX), "5s",
        "Read timeout for connections to other members. 0 means the default. The minimum is 2 heartbeat intervals.");
    RaftWriteTimeout = Row::new(Member, "raft-write-timeout", Time(0, DURATION_MAX), "5s",
        "Write timeout for connections to other members. 0 means the default. The minimum is 2 heartbeat intervals.");
    MemoryMlock = Row::new(Member, "memory-mlock", Bool, "false",
        "Keep the store's pages in memory.")
        .older(&["experimental-memory-mlock"])
        .support(Fixed(&["false"], "the store's pages are not locked"));

    InitialAdvertisePeerUrls = Row::new(Clustering, "initial-advertise-peer-urls", PeerUrls, "http://localhost:2380",
        "URLs at which other members reach this member: http:// or https://.");
    InitialCluster = Row::new(Clustering, "initial-cluster", Text, "default=http://localhost:2380",
        "Initial members of the cluster: name=url,name2=url2. Repeat the name for several URLs. The default is only \
         this member. Ignored if the member has data.");
    InitialClusterState = Row::new(Clustering, "initial-cluster-state", Choice(&["new", "existing"]), "new",
        "Whether to create a new cluster or join an existing one. Ignored if the member has data.");
    InitialClusterToken = Row::new(Clustering, "initial-cluster-token", Text, "etcd-cluster",
        "Distinguishes clusters with the same initial members.");
    AdvertiseClientUrls = Row::new(Clustering, "advertise-client-urls", DialUrls, "http://localhost:2379",
        "URLs at which clients reach this member.");
    DiscoverySrv = Row::new(Clustering, "discovery-srv", Text, "",
        "DNS domain whose SRV records _etcd-server-ssl._tcp and _etcd-server._tcp list the initial members, instead \
         of --initial-cluster.");
    DiscoverySrvName = Row::new(Clustering, "discovery-srv-name", Text, "",
        "Suffix of the SRV names: _etcd-server-ssl-<suffix>._tcp.");
    DiscoveryToken = Row::new(Clustering, "discovery-token", Text, "",
        "Token of a new cluster at a discovery service, from `holdfastctl discovery create`. The members find each \
         other there, instead of by --initial-cluster. Ignored if the member has data.")
        .file(&["discovery-token", "discovery-config/token"]);
    DiscoveryEndpoints = Row::new(Clustering, "discovery-endpoints", List, "",
        "Client endpoints of the discovery service, which is another cluster of Holdfast or etcd.")
        .file(&["discovery-endpoints", "discovery-config/endpoints", "discovery-config/client/endpoints"]);
    DiscoveryDialTimeout = Row::new(Clustering, "discovery-dial-timeout", Time(0, DURATION_MAX), "2s",
        "Timeout for a connection to the discovery service.")
        .file(&["discovery-dial-timeout", "discovery-config/client/dial-timeout"]);
    DiscoveryRequestTimeout = Row::new(Clustering, "discovery-request-timeout", Time(0, DURATION_MAX), "5s",
        "Timeout for a request to the discovery service.")
        .file(&["discovery-request-timeout", "discovery-config/client/request-timeout"]);
    DiscoveryKeepaliveTime = Row::new(Clustering, "discovery-keepalive-time", Time(0, DURATION_MAX), "2s",
        "Time without a response before the discovery service is pinged. 0 disables pings.")
        .file(&["discovery-keepalive-time", "discovery-config/client/keepalive-time"]);
    DiscoveryKeepaliveTimeout = Row::new(Clustering, "discovery-keepalive-timeout", Time(0, DURATION_MAX), "6s",
        "Timeout for a ping of the discovery service.")
        .file(&["discovery-keepalive-timeout", "discovery-config/client/keepalive-timeout"]);
    DiscoveryInsecureTransport = Row::new(Clustering, "discovery-insecure-transport", Bool, "true",
        "Use plaintext for discovery endpoints without a scheme, unless another --discovery-* setting asks for TLS. \
         Plaintext to other machines also needs --allow-plaintext.")
        .file(&["discovery-insecure-transport", "discovery-config/client/secure/insecure-transport"]);
    DiscoveryInsecureSkipTlsVerify = Row::new(Clustering, "discovery-insecure-skip-tls-verify", Bool, "false",
        "Accept any certificate of the discovery service. Profile strict refuses this.")
        .file(&["discovery-insecure-skip-tls-verify", "discovery-config/client/secure/insecure-skip-tls-verify"]);
    DiscoveryCertFile = Row::new(Clustering, "discovery-cert", Text, "",
        "Client certificate for the discovery service.")
        .file(&["discovery-cert", "discovery-config/client/secure/cert"]);
    DiscoveryCertKeyFile = Row::new(Clustering, "discovery-key", Text, "",
        "Private key of --discovery-cert.")
        .file(&["discovery-key", "discovery-config/client/secure/key"]);
    DiscoveryCacert = Row::new(Clustering, "discovery-cacert", Text, "",
        "CA certificates of the discovery service. Empty for those of the system.")
        .file(&["discovery-cacert", "discovery-config/client/secure/cacert"]);
    DiscoveryUser = Row::new(Clustering, "discovery-user", Text, "",
        "User at the discovery service: name, or name:password.")
        .file(&["discovery-user", "discovery-config/client/auth/username"]);
    DiscoveryPassword = Row::new(Clustering, "discovery-password", Text, "",
        "Password of --discovery-user. Prefer the variable or the file: other processes can read flags.")
        .file(&["discovery-password", "discovery-config/client/auth/password"]);
    DiscoveryFallback = Row::new(Clustering, "discovery-fallback", Choice(&["exit", "proxy"]), "exit",
        "What to do when discovery fails.").support(Fixed(&["exit", "proxy"], OF_V2_DISCOVERY));
    StrictReconfigCheck = Row::new(Clustering, "strict-reconfig-check", Bool, "true",
        "Refuse member changes that would lose the quorum.");
    PreVote = Row::new(Clustering, "pre-vote", Bool, "true",
        "Use the pre-vote phase, so that a member that rejoins does not disrupt the leader.");
    MaxLearners = Row::new(Clustering, "max-learners", Int(0, 1000), "1",
        "Maximum learners in the cluster.").older(&["experimental-max-learners"]);
    AutoCompactionRetention = Row::new(Clustering, "auto-compaction-retention", Text, "0",
        "History to keep: a duration (a plain number means hours) or a number of revisions, by \
         --auto-compaction-mode. A tenant's limit auto-compaction-seconds takes precedence. With 0, \
         only tenants near their quota are compacted, and none in profile etcd.").shared();
    AutoCompactionMode = Row::new(Clustering, "auto-compaction-mode", Choice(&["periodic", "revision"]), "periodic",
        "Meaning of --auto-compaction-retention: time or revisions.").shared();

    CertFile = Row::new(Security, "cert-file", Text, "",
        "Server certificate for clients (PEM).").file(&["client-transport-security/cert-file"]);
    CertKeyFile = Row::new(Security, "key-file", Text, "",
        "Key of --cert-file (PEM).").file(&["client-transport-security/key-file"]);
    ClientCertFile = Row::new(Security, "client-cert-file", Text, "",
        "Certificate for the server's connection to itself.")
        .file(&["client-transport-security/client-cert-file"])
        .support(Ignored("the JSON gateway does not connect to the server"));
    ClientKeyFile = Row::new(Security, "client-key-file", Text, "",
        "Key of --client-cert-file.")
        .file(&["client-transport-security/client-key-file"])
        .support(Ignored("the JSON gateway does not connect to the server"));
    ClientCertAuth = Row::new(Security, "client-cert-auth", Bool, "false",
        "Require client certificates. The common name is the user name.")
        .file(&["client-transport-security/client-cert-auth"]);
    TrustedCaFile = Row::new(Security, "trusted-ca-file", Text, "",
        "CA of client certificates (PEM). If set, client certificates are required.")
        .file(&["client-transport-security/trusted-ca-file"]);
    ClientCrlFile = Row::new(Security, "client-crl-file", Text, "",
        "Revocation list (CRL) for client certificates.")
        .file(&["client-transport-security/crl-file", "client-crl-file"]);
    ClientCertAllowedHostname = Row::new(Security, "client-cert-allowed-hostname", List, "",
        "Permitted host names of client certificates, which must have at least one. Empty permits all.")
        .file(&["client-transport-security/allowed-hostname", "client-transport-security/allowed-hostnames"]);
    ClientSkipSan = Row::new(Security, "client-skip-client-san-verification", Bool, "false",
        "Do not compare a client certificate's host names with its address.")
        .file(&["client-transport-security/skip-client-san-verification"])
        .support(Fixed(&["true", "false"], "client addresses are never compared with certificates"));
    AutoTls = Row::new(Security, "auto-tls", Bool, "false",
        "Create a self-signed server certificate for clients at startup.").file(&["client-transport-security/auto-tls"]);
    PeerCertFile = Row::new(Security, "peer-cert-file", Text, "",
        "Certificate for connections with other members (PEM). In profile strict it identifies the member.")
        .file(&["peer-transport-security/cert-file"]);
    PeerCertKeyFile = Row::new(Security, "peer-key-file", Text, "",
        "Key of --peer-cert-file (PEM).").file(&["peer-transport-security/key-file"]);
    PeerClientCertFile = Row::new(Security, "peer-client-cert-file", Text, "",
        "Separate certificate for connections to other members (PEM).")
        .file(&["peer-transport-security/client-cert-file"]);
    PeerClientKeyFile = Row::new(Security, "peer-client-key-file", Text, "",
        "Key of --peer-client-cert-file (PEM).").file(&["peer-transport-security/client-key-file"]);
    PeerClientCertAuth = Row::new(Security, "peer-client-cert-auth", Bool, "false",
        "Require certificates of other members.").file(&["peer-transport-security/client-cert-auth"]);
    PeerTrustedCaFile = Row::new(Security, "peer-trusted-ca-file", Text, "",
        "CA of the members' certificates (PEM). If set, member certificates are required.")
        .file(&["peer-transport-security/trusted-ca-file"]);
    PeerCrlFile = Row::new(Security, "peer-crl-file", Text, "",
        "Revocation list (CRL) for members' certificates.")
        .file(&["peer-transport-security/crl-file", "peer-crl-file"]);
    PeerCertAllowedCn = Row::new(Security, "peer-cert-allowed-cn", List, "",
        "Permitted common names of members' certificates. Empty permits all.")
        .file(&["peer-transport-security/allowed-cn", "peer-transport-security/allowed-cns"]);
    PeerCertAllowedHostname = Row::new(Security, "peer-cert-allowed-hostname", List, "",
        "Permitted host names of members' certificates, which must have at least one. Empty permits all.")
        .file(&["peer-transport-security/allowed-hostname", "peer-transport-security/allowed-hostnames"]);
    PeerSkipSan = Row::new(Security, "peer-skip-client-san-verification", Bool, "false",
        "Do not compare a member's certificate with its address.")
        .older(&["experimental-peer-skip-client-san-verification"])
        .file(&["peer-transport-security/skip-client-san-verification", "peer-skip-client-san-verification"]);
    PeerAutoTls = Row::new(Security, "peer-auto-tls", Bool, "false",
        "Create a self-signed certificate for connections with other members at startup.")
        .file(&["peer-transport-security/auto-tls"]);
    SelfSignedCertValidity = Row::new(Security, "self-signed-cert-validity", Int(1, 100), "1",
        "Validity of certificates created by --auto-tls and --peer-auto-tls.").unit("years");
    CipherSuites = Row::new(Security, "cipher-suites", List, "",
        "TLS 1.2 cipher suites to offer, by IANA name. Empty for all secure ones.");
    // etcd's default is TLS1.2. Here, versions below 1.3 must be enabled explicitly.
    TlsMinVersion = Row::new(Security, "tls-min-version", Choice(&["", "TLS1.2", "TLS1.3"]), "TLS1.3",
        "Minimum TLS version.");
    TlsMaxVersion = Row::new(Security, "tls-max-version", Choice(&["", "TLS1.2", "TLS1.3"]), "",
        "Maximum TLS version. Empty for the newest.");
    Cors = Row::new(Security, "cors", List, "*",
        "Origins of web pages that may use the HTTP APIs. * permits all. Empty permits all in profile etcd, and none in \
         profile strict.").strict("");
    HostWhitelist = Row::new(Security, "host-whitelist", List, "*",
        "Permitted Host headers of HTTP requests on plaintext listeners. * permits all. So does empty, except \
         for /v2 and /v3 in profile strict: they then accept IP addresses, localhost and advertised hosts.").strict("");

    AuthToken = Row::new(Auth, "auth-token", Text, "simple",
        "Type of authentication tokens: simple, jwt with options, or empty for none.");
    AuthTokenTtl = Row::new(Auth, "auth-token-ttl", Int(0, 31_536_000), "300",
        "Lifetime of simple tokens. 0 means the default.").unit("seconds");
    BcryptCost = Row::new(Auth, "bcrypt-cost", Int(4, 31), "10",
        "Cost of password hashing.").support(Ignored(ARGON2ID));

    EnablePprof = Row::new(Monitoring, "enable-pprof", Bool, "false",
        "Serve profiles at /debug/pprof/.")
        .support(Ignored("use perf to record profiles"));
    Metrics = Row::new(Monitoring, "metrics", Choice(&["basic", "extensive"]), "basic",
        "Level of detail of metrics. 'extensive' adds latency histograms for every RPC.");
    ListenMetricsUrls = Row::new(Monitoring, "listen-metrics-urls", ListenUrls, "",
        "Additional listen URLs for /metrics and health checks. https:// uses --cert-file.");

    Logger = Row::new(Logging, "logger", Choice(&["zap", "capnslog"]), "zap",
        "Log library.").support(Fixed(&["zap", "capnslog"], ""));
    LogOutputs = Row::new(Logging, "log-outputs", List, "default",
        "Destinations of the log: default or stderr, stdout, systemd/journal, or file paths.")
        .older(&["log-output"]);
    LogLevel = Row::new(Logging, "log-level", Choice(&["debug", "info", "warn", "error", "dpanic", "panic", "fatal"]), "info",
        "Minimum log level. At a terminal, the quick start logs only warnings and errors by default.");
    LogFormat = Row::new(Logging, "log-format", Choice(&["json", "console"]), "json",
        "Format of log lines. In profile strict, a terminal gets short, wrapped lines by default.");
    // In etcd, this is a key in the file but not a flag.
    DisableLogSampling = Row::new(Logging, "disable-log-sampling", Bool, "true",
        "Write every log line.").support(Fixed(&["true", "false"], "log lines are never sampled"));
    EnableLogRotation = Row::new(Logging, "enable-log-rotation", Bool, "false",
        "Rotate the log file in --log-outputs.");
    LogRotationConfigJson = Row::new(Logging, "log-rotation-config-json", Text, r#"{"maxsize":100,"maxage":0,"maxbackups":0,"localtime":false,"compress":false}"#,
        "Log rotation: maxsize in MB, maxage in days, maxbackups in files (0 for no limit).");
    WarningApplyDuration = Row::new(Logging, "warning-apply-duration", Time(0, DURATION_MAX), "100ms",
        "Log a warning if applying an entry takes longer.").older(&["experimental-warning-apply-duration"]);
    WarningUnaryRequestDuration = Row::new(Logging, "warning-unary-request-duration", Time(0, DURATION_MAX), "300ms",
        "Log a request that takes longer, with where its time went.").older(&["experimental-warning-unary-request-duration"]);

    EnableDistributedTracing = Row::new(Tracing, "enable-distributed-tracing", Bool, "false",
        "Export OpenTelemetry traces of requests, with OTLP over gRPC.")
        .older(&["experimental-enable-distributed-tracing"]);
    DistributedTracingAddress = Row::new(Tracing, "distributed-tracing-address", Text, "localhost:4317",
        "The collector of traces: host:port, http://host:port or https://host:port. In profile strict, plaintext to another \
         machine needs http://.")
        .older(&["experimental-distributed-tracing-address"]);
    DistributedTracingCaFile = Row::new(Holdfast, "distributed-tracing-ca-file", Text, "",
        "CAs of the collector of traces, instead of the system's.");
    DistributedTracingServiceName = Row::new(Tracing, "distributed-tracing-service-name", Text, "etcd",
        "The service's name in traces.")
        .older(&["experimental-distributed-tracing-service-name"]);
    DistributedTracingInstanceId = Row::new(Tracing, "distributed-tracing-instance-id", Text, "",
        "This member's name in traces. The default is --name.")
        .older(&["experimental-distributed-tracing-instance-id"]);
    DistributedTracingSamplingRate = Row::new(Tracing, "distributed-tracing-sampling-rate", Int(0, 1_000_000), "0",
        "Requests that are traced, per million. A request with the header traceparent is traced if its client has sampled it.")
        .older(&["experimental-distributed-tracing-sampling-rate"]);

    FeatureGates = Row::new(Maintenance, "feature-gates", Text, "",
        "Feature gates: Name=true,Name=false. AllAlpha and AllBeta set all gates of a stage. Only \
         InitialCorruptCheck, CompactHashCheck and SetMemberLocalAddr have an effect.");
    CorruptCheckTime = Row::new(Maintenance, "corrupt-check-time", Time(0, DURATION_MAX), "0s",
        "Interval between verifications, in which the members read and compare all tenants. 0 disables them.")
        .strict("6h")
        .older(&["experimental-corrupt-check-time"]).shared();
    CompactHashCheckTime = Row::new(Maintenance, "compact-hash-check-time", Time(1, DURATION_MAX), "1m",
        "Interval between comparisons of compaction hashes, if the feature gate CompactHashCheck is on.")
        .older(&["experimental-compact-hash-check-time"]);
    CompactionBatchLimit = Row::new(Maintenance, "compaction-batch-limit", Int(0, 1_000_000), "1000",
        "Maximum revisions removed in one batch of a compaction. 0 means the default.")
        .older(&["experimental-compaction-batch-limit"]);
    CompactionSleepInterval = Row::new(Maintenance, "compaction-sleep-interval", Time(0, HOUR), "10ms",
        "Pause between two batches of a compaction. 0 means the default.")
        .older(&["experimental-compaction-sleep-interval"]);
    WatchProgressNotifyInterval = Row::new(Maintenance, "watch-progress-notify-interval", Time(0, DURATION_MAX), "10m",
        "Idle time before a progress notification is sent to watches that requested it. 0 means the default.")
        .older(&["experimental-watch-progress-notify-interval"]);
    DowngradeCheckTime = Row::new(Maintenance, "downgrade-check-time", Time(0, DAY), "5s",
        "Time between checks of a downgrade.")
        .older(&["experimental-downgrade-check-time"])
        .support(Ignored("versions are not changed on a timer"));
    BootstrapDefragThresholdMegabytes = Row::new(Maintenance, "bootstrap-defrag-threshold-megabytes", Int(0, MAX), "0",
        "Space that a defragmentation at start must gain.")
        .unit("megabytes")
        .older(&["experimental-bootstrap-defrag-threshold-megabytes"])
        .support(Fixed(&["0"], STORE_SHRINKS));
    EnableGrpcGateway = Row::new(Maintenance, "enable-grpc-gateway", Bool, "true",
        "Serve the JSON gateway at /v3/.");

    ForceNewCluster = Row::new(Unsafe, "force-new-cluster", Bool, "false",
        "Make this member the only one of its cluster, for disaster recovery.");
    UnsafeNoFsync = Row::new(Unsafe, "unsafe-no-fsync", Bool, "false",
        "Do not sync the raft log to disk. A power failure loses acknowledged writes.");

    InitialCorruptCheck = Row::new(Older, "experimental-initial-corrupt-check", Bool, "false",
        "Now the feature gate InitialCorruptCheck.").support(Gate(Feature::InitialCorruptCheck));
    CompactHashCheckEnabled = Row::new(Older, "experimental-compact-hash-check-enabled", Bool, "false",
        "Now the feature gate CompactHashCheck.").support(Gate(Feature::CompactHashCheck));
    EnableLeaseCheckpoint = Row::new(Older, "experimental-enable-lease-checkpoint", Bool, "false",
        "Now the feature gate LeaseCheckpoint.").support(Gate(Feature::LeaseCheckpoint));
    EnableLeaseCheckpointPersist = Row::new(Older, "experimental-enable-lease-checkpoint-persist", Bool, "false",
        "Now the feature gate LeaseCheckpointPersist.").support(Gate(Feature::LeaseCheckpointPersist));
    StopGrpcServiceOnDefrag = Row::new(Older, "experimental-stop-grpc-service-on-defrag", Bool, "false",
        "Now the feature gate StopGRPCServiceOnDefrag.").support(Gate(Feature::StopGrpcServiceOnDefrag));
    TxnModeWriteWithSharedBuffer = Row::new(Older, "experimental-txn-mode-write-with-shared-buffer", Bool, "true",
        "Now the feature gate TxnModeWriteWithSharedBuffer.")
        .support(Gate(Feature::TxnModeWriteWithSharedBuffer));
    SetMemberLocalAddr = Row::new(Older, "experimental-set-member-localaddr", Bool, "false",
        "Now the feature gate SetMemberLocalAddr.").support(Gate(Feature::SetMemberLocalAddr));
    NextClusterVersionCompatible = Row::new(Older, "next-cluster-version-compatible", Bool, "false",
        "Permit a downgrade from etcd 3.5 (3.4).").support(Ignored("an upgrade can be undone until it is finalized"));
    MemberNamePrefix = Row::new(Older, "member-name-prefix", Text, "",
        "A key that Gardener writes for its sidecar.").support(Ignored(IGNORED_BY_ETCD));
    EnableV2V3 = Row::new(Older, "experimental-enable-v2v3", Text, "",
        "Like --enable-v2, with this prefix of the v3 keys instead of /v2/keys.").shared();
    EnableV2 = Row::new(Older, "enable-v2", Bool, "false",
        "Serve the v2 API at /v2/keys. Its nodes are v3 keys with the prefix /v2/keys.");
    V2Deprecation = Row::new(Older, "v2-deprecation", Text, "write-only",
        "Phase of the v2 store's removal.").support(Ignored(NO_V2));
    Discovery = Row::new(Older, "discovery", Text, "",
        "URL of the v2 discovery service.").support(Refused(&[""], NO_V2_DISCOVERY));
    DiscoveryProxy = Row::new(Older, "discovery-proxy", Text, "",
        "HTTP proxy to the discovery service.").support(Fixed(&[""], OF_V2_DISCOVERY));
    Proxy = Row::new(Older, "proxy", Choice(&["off", "readonly", "on", "false"]), "off",
        "v2 proxy.").support(Refused(&["off", "false"], NO_PROXY));
    ProxyFailureWait = Row::new(Older, "proxy-failure-wait", Int(0, MAX), "5000",
        "v2 proxy.").unit("milliseconds").support(Ignored(NO_PROXY));
    ProxyRefreshInterval = Row::new(Older, "proxy-refresh-interval", Int(0, MAX), "30000",
        "v2 proxy.").unit("milliseconds").support(Ignored(NO_PROXY));
    ProxyDialTimeout = Row::new(Older, "proxy-dial-timeout", Int(0, MAX), "1000",
        "v2 proxy.").unit("milliseconds").support(Ignored(NO_PROXY));
    ProxyWriteTimeout = Row::new(Older, "proxy-write-timeout", Int(0, MAX), "5000",
        "v2 proxy.").unit("milliseconds").support(Ignored(NO_PROXY));
    ProxyReadTimeout = Row::new(Older, "proxy-read-timeout", Int(0, MAX), "0",
        "v2 proxy.").unit("milliseconds").support(Ignored(NO_PROXY));
    Debug = Row::new(Older, "debug", Bool, "false",
        "Debug log (3.4).").support(Fixed(&["false"], "use --log-level=debug"));
    LogPackageLevels = Row::new(Older, "log-package-levels", Text, "",
        "Log level by package (3.4).").support(Fixed(&[""], "use --log-level"));
    ClusterActiveSize = Row::new(Older, "cluster-active-size", Anything, "",
        "Of etcd 0.4.").support(Ignored(IGNORED_BY_ETCD));
    ClusterRemoveDelay = Row::new(Older, "cluster-remove-delay", Anything, "",
        "Of etcd 0.4.").support(Ignored(IGNORED_BY_ETCD));
    ClusterSyncInterval = Row::new(Older, "cluster-sync-interval", Anything, "",
        "Of etcd 0.4.").support(Ignored(IGNORED_BY_ETCD));
    ConfigOld = Row::new(Older, "config", Anything, "",
        "Of etcd 0.4.").support(Ignored(IGNORED_BY_ETCD));
    Force = Row::new(Older, "force", Anything, "",
        "Of etcd 0.4.").support(Ignored(IGNORED_BY_ETCD));
    MaxResultBuffer = Row::new(Older, "max-result-buffer", Anything, "",
        "Of etcd 0.4.").support(Ignored(IGNORED_BY_ETCD));
    MaxRetryAttempts = Row::new(Older, "max-retry-attempts", Anything, "",
        "Of etcd 0.4.").support(Ignored(IGNORED_BY_ETCD));
    PeerHeartbeatInterval = Row::new(Older, "peer-heartbeat-interval", Anything, "",
        "Of etcd 0.4.").support(Ignored(IGNORED_BY_ETCD));
    PeerElectionTimeout = Row::new(Older, "peer-election-timeout", Anything, "",
        "Of etcd 0.4.").support(Ignored(IGNORED_BY_ETCD));
    RetryInterval = Row::new(Older, "retry-interval", Anything, "",
        "Of etcd 0.4.").support(Ignored(IGNORED_BY_ETCD));
    Snapshot = Row::new(Older, "snapshot", Anything, "",
        "Of etcd 0.4.").support(Ignored(IGNORED_BY_ETCD));
    VerboseOld = Row::new(Older, "v", Anything, "",
        "Of etcd 0.4.").support(Ignored(IGNORED_BY_ETCD));
    VeryVerboseOld = Row::new(Older, "vv", Anything, "",
        "Of etcd 0.4.").support(Ignored(IGNORED_BY_ETCD));
}
