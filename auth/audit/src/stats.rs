//! Statistics for metrics.

/// Counters of the audit log since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Records accepted from requests.
    pub records: u64,
    /// Records dropped before they reached a sink: the writer's buffer was full, or auditing had
    /// stopped.
    pub lost: u64,
    /// Strict records that no sink wrote.
    pub strict_refused: u64,
    /// Bytes waiting in writers and in the queues of sinks.
    pub queue_bytes: u64,
    /// Statistics of each sink.
    pub sinks: Vec<SinkStats>,
}

/// Counters of one sink since it was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SinkStats {
    /// Its configured destination: `file:/var/log/holdfast/audit.log`.
    pub name: String,
    /// Records written.
    pub written: u64,
    /// Records that this sink did not write, including those lost before any sink. This is an upper
    /// bound: a failed write may have reached the disk in part.
    pub lost: u64,
    /// Writes, opens, rotations and checkpoints that failed.
    pub errors: u64,
    /// Bytes in the queue.
    pub queue_bytes: u64,
    /// One write has taken longer than the deadline.
    pub hanging: bool,
    /// The sink is failing, or has dropped records that no `lost` line reports yet.
    pub is_incomplete: bool,
}
