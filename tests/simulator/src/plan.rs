//! Parameters of a run: number of members, kinds and frequency of faults. They vary between runs,
//! so that each kind of fault also occurs alone.

use crate::random::Random;
use holdfast_replica::CheckpointOptions;
use holdfast_storage::lease::Millis;

/// Virtual time in microseconds.
pub(crate) type Micros = u64;

pub(crate) const MILLISECOND: Micros = 1_000;
pub(crate) const SECOND: Micros = 1_000_000;

/// Raft's tick interval, by an exact clock.
pub(crate) const TICK: Micros = 100 * MILLISECOND;

/// Parameters of a run, derived from the seed.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) voters: usize,
    pub(crate) clients: usize,
    pub(crate) watchers: usize,
    pub(crate) keys: u64,
    pub(crate) election_ticks: usize,
    pub(crate) pre_vote: bool,
    /// Whether messages can be lost and reordered individually. Otherwise each link is a stream
    /// that can break.
    pub(crate) datagrams: bool,
    pub(crate) drop_permille: u64,
    pub(crate) latency: Micros,
    /// Mean duration of a write of the log.
    pub(crate) sync_time: Micros,
    /// How often a process crashes just before such a write is synced.
    pub(crate) crash_in_sync_permille: u64,
    /// Mean time between faults; 0 for no faults.
    pub(crate) fault_interval: Micros,
    /// Mean time between requests of a client.
    pub(crate) think_time: Micros,
    /// Mean interval of a member's background work.
    pub(crate) upkeep_interval: Micros,
    pub(crate) keep_entries: u64,
    pub(crate) auth: bool,
    /// Percentage of root's requests that change users or roles.
    pub(crate) auth_percent: u64,
    pub(crate) leases: bool,
    /// Percentage of requests for leases.
    pub(crate) lease_percent: u64,
    pub(crate) lease_secs_max: u64,
    pub(crate) compaction: bool,
    pub(crate) members_change: bool,
    /// Whether there are other tenants.
    pub(crate) neighbours: bool,
    pub(crate) crashes: bool,
    pub(crate) disk_faults: bool,
    pub(crate) partitions: bool,
    pub(crate) pauses: bool,
    pub(crate) transfers: bool,
    pub(crate) alarms: bool,
    /// Maximum deviation of clocks in permille.
    pub(crate) skew_permille: u64,
    /// Additional length of some values in bytes.
    pub(crate) long_value_bytes: u64,
    /// Bytes of rows waiting for the store at which a member rejects proposals of others.
    pub(crate) staged_bytes_max: usize,
    /// Percentage of entries that have queued commands.
    pub(crate) long_apply_percent: u64,
    pub(crate) checkpoints: CheckpointOptions,
}

impl Plan {
    pub(crate) fn new(random: &mut Random) -> Plan {
        let voters = *random.pick(&[1, 1, 3, 3, 3, 3, 3, 3, 5, 5]);
        let latency = *random.pick(&[200, MILLISECOND, 5 * MILLISECOND, 30 * MILLISECOND]);
        let upkeep_interval = *random.pick(&[30, 100, 300]) * MILLISECOND;
        // Rounds of background work between two checkpoints.
        let rounds = *random.pick(&[20, 5, 1]);
        Plan {
            voters,
            clients: random.between(2, 6) as usize,
            watchers: random.below(4) as usize,
            keys: random.between(2, 16),
            election_ticks: random.between(4, 10) as usize,
            pre_vote: random.percent(85),
            datagrams: random.percent(35),
            drop_permille: *random.pick(&[0, 0, 10, 50, 150]),
            latency,
            sync_time: *random.pick(&[100, 2 * MILLISECOND, 10 * MILLISECOND, 40 * MILLISECOND]),
            crash_in_sync_permille: *random.pick(&[0, 0, 0, 5, 40]),
            fault_interval: *random.pick(&[0, SECOND / 5, SECOND / 2, SECOND, SECOND]),
            think_time: *random.pick(&[40, 100, 200, 300, 500]) * MILLISECOND,
            upkeep_interval,
            keep_entries: *random.pick(&[0, 1, 4, 20]),
            auth: random.percent(50),
            auth_percent: *random.pick(&[5, 20, 60]),
            leases: random.percent(50),
            lease_percent: *random.pick(&[10, 10, 40]),
            lease_secs_max: *random.pick(&[3, 5, 12]),
            compaction: random.percent(60),
            members_change: random.percent(45),
            neighbours: random.percent(40),
            crashes: random.percent(75),
            disk_faults: random.percent(40),
            partitions: random.percent(70),
            pauses: random.percent(45),
            transfers: random.percent(40),
            alarms: random.percent(20),
            skew_permille: *random.pick(&[0, 0, 10, 100, 300]),
            long_value_bytes: *random.pick(&[0, 0, 100, 3_000]),
            staged_bytes_max: *random.pick(&[usize::MAX, usize::MAX, 4_000, 400]),
            long_apply_percent: *random.pick(&[0, 3, 10, 30]),
            checkpoints: CheckpointOptions {
                entries: *random.pick(&[10, 1_000]),
                interval: Millis(rounds * upkeep_interval / MILLISECOND),
                interval_min: Millis(upkeep_interval / MILLISECOND),
                catch_up_bytes_min: *random.pick(&[u64::MAX, 100_000]),
                behind_bytes_max: *random.pick(&[0, 0, 50_000, u64::MAX]),
            },
        }
    }
}
