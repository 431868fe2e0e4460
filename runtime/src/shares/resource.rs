//! The pools of a server, and the resources that accounts allocate from them.

/// Something of which the server has a fixed amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pool {
    /// Bytes of memory.
    Memory,
    /// Client connections.
    Connections,
    /// Threads for long reads.
    ReadThreads,
    /// Concurrent computations of a hash over a tenant's data.
    Hashes,
    /// Concurrent snapshots for clients.
    Snapshots,
    /// Concurrent searches in the audit files.
    AuditSearches,
    /// Concurrent calls to the leader for clients of a follower.
    LeaderCalls,
    /// Concurrent renewals for which the permission on many keys is checked.
    LeaseChecks,
}

impl Pool {
    /// All pools, in the order of their numbers.
    pub const ALL: [Pool; 8] = [
        Pool::Memory,
        Pool::Connections,
        Pool::ReadThreads,
        Pool::Hashes,
        Pool::Snapshots,
        Pool::AuditSearches,
        Pool::LeaderCalls,
        Pool::LeaseChecks,
    ];
}

struct ResourceSpec {
    label: &'static str,
    noun: &'static str,
    pool: Pool,
    size: u64,
    eighths: u64,
}

macro_rules! resources {
    ($($name:ident $label:literal $noun:literal $pool:ident $size:literal $eighths:literal;)*) => {
        /// One use of a [`Pool`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Resource {
            $(#[doc = concat!("Counts ", $noun, ".")] $name,)*
        }

        impl Resource {
            /// All resources, in the order of their numbers.
            pub const ALL: &[Resource] = &[$(Resource::$name),*];
        }

        const SPECS: &[ResourceSpec] = &[$(ResourceSpec {
            label: $label,
            noun: $noun,
            pool: Pool::$pool,
            size: $size,
            eighths: $eighths,
        }),*];
    };
}

// Columns: variant, metric label, noun for errors, pool, units of the pool for one item, and a
// user's ceiling in eighths of the pool. So a watch counts as 512 bytes, and the watches of one
// user may take 3/8 of the memory.
resources! {
    Requests "requests" "bytes of unfinished requests" Memory 1 2;
    Unread "unread_requests" "bytes of unread requests on streams" Memory 1 1;
    Responses "responses" "bytes of unsent responses" Memory 1 2;
    LongReads "long_reads" "bytes for long reads" Memory 1 5;
    ManyRows "many_rows" "bytes for writes that return many keys" Memory 1 1;
    FewRows "few_rows" "bytes for writes that return few keys" Memory 1 3;
    KeptValues "kept_values" "bytes of values that its puts write again" Memory 1 1;
    QueuedEvents "queued_events" "bytes of queued events" Memory 1 1;
    LongEvents "long_events" "bytes for events of large transactions" Memory 1 2;
    WatchKeys "watch_keys" "bytes of watched keys" Memory 1 1;
    Watches "watches" "watches" Memory 512 3;
    Streams "streams" "streams" Memory 8192 3;
    KeepAliveStreams "keep_alive_streams" "keep-alive streams" Memory 8192 2;
    Connections "connections" "connections" Connections 1 8;
    ReadThreads "read_threads" "threads for long reads" ReadThreads 1 8;
    Hashes "hashes" "hash computations" Hashes 1 8;
    Snapshots "snapshots" "snapshots" Snapshots 1 8;
    AuditSearches "audit_searches" "searches in the audit files" AuditSearches 1 2;
    LeaderCalls "leader_calls" "calls to the leader" LeaderCalls 1 2;
    LeaseChecks "lease_checks" "renewals of leases with many keys" LeaseChecks 1 8;
}

impl Resource {
    /// The name of the resource in metrics.
    pub fn label(self) -> &'static str {
        SPECS[self as usize].label
    }

    /// The words after an amount in an error, as in "holds 5 of 5 *connections*".
    pub fn noun(self) -> &'static str {
        SPECS[self as usize].noun
    }

    /// The pool that the resource is allocated from.
    pub fn pool(self) -> Pool {
        SPECS[self as usize].pool
    }

    /// Whether a client can keep this memory for as long as it likes.
    pub fn is_lasting(self) -> bool {
        use Resource::{FewRows, KeptValues, LongEvents, LongReads, ManyRows};
        self.pool() == Pool::Memory
            && !matches!(
                self,
                LongReads | ManyRows | FewRows | KeptValues | LongEvents
            )
    }

    /// The units of the pool that one item takes, for example 512 bytes for a watch.
    pub fn size(self) -> u64 {
        SPECS[self as usize].size
    }

    /// The fixed maximum that one user can hold of the resource, in a pool of this capacity.
    pub fn ceiling(self, capacity: u64) -> u64 {
        capacity.saturating_mul(SPECS[self as usize].eighths) / 8 / self.size()
    }
}
