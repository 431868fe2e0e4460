//! Counts events of runs, to show that the interesting states are reached.

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counts of events and the virtual time, of one or several runs.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Counters {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counters {
            /// Adds the counters of another run.
            pub fn add(&mut self, other: &Counters) {
                $(self.$name += other.$name;)*
            }

            /// All counters with their names.
            pub fn list(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)*]
            }
        }
    };
}

counters! {
    /// Processed events of the queue.
    steps,
    /// Virtual time in milliseconds.
    virtual_ms,
    /// Leader elections.
    elections,
    /// Entries committed.
    entries,
    /// Applied entries of all members.
    applied,
    /// Commands applied from a backlog.
    queued_commands,
    /// Starts with a stored backlog.
    backlogs_restored,
    /// Installed snapshots with a backlog.
    backlogs_received,
    /// Queued commands whose tenant was removed meanwhile.
    queued_of_removed,
    /// Times that rows of a tenant were damaged on a member.
    damages,
    /// Quarantines that a copy has ended.
    repairs,
    /// Repairs during which the leader changed.
    repairs_across_terms,
    /// Repairs during which the tenant was compacted.
    repairs_across_compactions,
    /// Repairs that a crash has ended.
    repairs_killed,
    /// Waiting commands that repairs have applied from the store.
    commands_replayed,
    /// Values that a member has stored wrongly, with a valid checksum.
    wrong_values,
    /// Copies that a repair has not installed, because another member's hash differed.
    copies_disputed,
    /// Indexes that were unloaded.
    indexes_unloaded,
    /// Proposals on a follower.
    forwards,
    /// Requests with a response.
    answered,
    /// Requests with an unknown outcome.
    unknown,
    /// Requests denied when they arrived.
    denied_at_edge,
    /// Commands denied by the state machine.
    denied_in_log,
    /// Commands for other tenants than the default one.
    neighbour_commands,
    /// Linearizable reads.
    linearizable_reads,
    /// Serializable reads.
    serializable_reads,
    /// Reads of an old revision.
    old_reads,
    /// ReadIndex rounds.
    read_rounds,
    /// Delivered messages.
    messages,
    /// Lost messages.
    lost_messages,
    /// Delivered messages that were refused.
    refused_messages,
    /// Snapshots sent.
    snapshots_sent,
    /// Snapshots interrupted or damaged during the transfer.
    snapshots_broken,
    /// Installed snapshots.
    snapshots_installed,
    /// Truncations of the log.
    log_cuts,
    /// Membership changes.
    member_changes,
    /// Power failures.
    power_cuts,
    /// Killed processes.
    kills,
    /// Processes that ended because of a disk error.
    disk_failures,
    /// Full disks.
    full_disks,
    /// Torn log tails truncated at startup.
    torn_tails,
    /// Permanently lost disks.
    lost_disks,
    /// Lost stores that a snapshot has replaced.
    stores_repaired,
    /// Temporary pauses of a process.
    pauses,
    /// Network partitions, in one or both directions.
    partitions,
    /// Broken connections.
    broken_links,
    /// Requested leadership transfers.
    transfers,
    /// Faults of another member during a transfer.
    faults_in_transfers,
    /// Transfers that a leader has refused, because no voter could take over.
    hand_overs_refused,
    /// Checks that a leader with a fault, or its successor, serves.
    succession_checks,
    /// Applied changes of users and roles.
    auth_changes,
    /// Created watches.
    watches,
    /// Events delivered to watches.
    watch_events,
    /// Watches resumed on another member.
    watches_resumed,
    /// Watches cancelled because of a compaction.
    watches_compacted,
    /// Watches cancelled because of revoked permissions.
    watches_revoked,
    /// Applied compactions.
    compactions,
    /// Granted leases.
    leases_granted,
    /// Expired leases.
    leases_expired,
    /// Successful keep-alives.
    keep_alives,
    /// Comparisons of state hashes.
    hashes,
    /// Targets of moves that have opened.
    moves,
    /// Aborted moves.
    aborts,
    /// Aborts of moves that were forced.
    forced_aborts,
    /// Restored clusters.
    restores,
    /// Finished imports.
    imports,
    /// Committed rollbacks.
    rollbacks,
    /// Runs that have ended with two copies, by a documented exception.
    second_copies,
}
