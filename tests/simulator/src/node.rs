//! A simulated member: its process, and what survives the process.
//!
//! Long commands are queued in their tenant's *backlog*, and applied later. An entry is
//! *dispatched* when each of its commands is applied or queued. A *ticket* identifies a proposal or
//! read whose result the Raft core will report.

use crate::network::Packet;
use crate::oracle::Oracle;
use crate::plan::{MILLISECOND, Micros, Plan};
use crate::upkeep::sorted;
use crate::watch::encode;
use bytes::Bytes;
use futures::channel::oneshot;
use holdfast_consensus::{
    Completed, CoreOptions, Io, LogJob, MemberChange, Members, Observer, Outgoing, Ticket,
};
use holdfast_doubles::MemDisk;
use holdfast_doubles::MemoryStore;
use holdfast_replica::{
    Applier, DiskRoom, LeaseExpiry, Renewal, Replica, ReplicaHooks, ReplicaOptions, to_raft_members,
};
use holdfast_state::watch::{HubLimits, Wake};
use holdfast_state::{
    Applied, Dispatched, INLINE_COST_MAX, Machine, MachineOptions, Member, Refusal, Tenant,
};
use holdfast_storage::backend::{ReadError, StoreOptions, StoreView};
use holdfast_storage::disk::DiskSpace;
use holdfast_storage::lease::Millis;
use holdfast_storage::log::{LogOptions, RaftLog};
use holdfast_storage::snapshot::SnapshotReader;
use holdfast_storage::{LogPosition, TenantId, crc32c};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

pub(crate) const CLUSTER: u64 = 0x5175;

/// Reports the actions of a member's state machine to `Oracle`.
pub(crate) struct ApplyObserver {
    member: u64,
    /// Time of the member's clock in milliseconds.
    clock: Arc<AtomicU64>,
    oracle: Arc<Mutex<Oracle>>,
    /// Percentage of entries whose commands are queued.
    long_apply_percent: u64,
    /// The last entry that `default` had applied before the snapshot that is being installed.
    before_install: u64,
    /// Index of the last dispatched entry.
    applied: Arc<AtomicU64>,
}

/// The state machine of a member, with its observer.
pub(crate) type Replicated = Applier<ApplyObserver>;

/// The whole state is compared after this many entries.
const HASH_INTERVAL_ENTRIES: u64 = 24;

impl ApplyObserver {
    /// Compares the hash of each tenant without a backlog with that of other members at the same entry.
    pub(crate) fn compare(&self, machine: &Machine) {
        let index = machine.position().index;
        if index <= 1 {
            return;
        }
        let mut oracle = self.oracle.lock();
        let tenants = machine.tenants();
        for tenant in sorted(tenants)
            .into_iter()
            .filter(|tenant| !tenant.lag.has_backlog() && !tenant.quarantine.is_active())
        {
            let hash = match tenants.hash_kv(&tenant, 0) {
                Ok(hash) => hash,
                Err(Refusal::Damaged(_))
                    if tenant.id != TenantId::DEFAULT && oracle.counters.damages > 0 =>
                {
                    continue;
                }
                Err(error) => {
                    return oracle
                        .report_violation(|| format!("member {}: hash: {error}", self.member));
                }
            };
            let alarms = format!("{:?}", tenant.alarms.list());
            oracle.check_hashes(
                self.member,
                index,
                tenant.id,
                (hash, crc32c(tenant.auth_hash(), alarms.as_bytes())),
            );
        }
    }
}

impl holdfast_replica::Observer for ApplyObserver {
    fn now(&self) -> Millis {
        Millis(self.clock.load(Ordering::Relaxed))
    }

    fn before_apply(&mut self, machine: &Machine, position: LogPosition) {
        let before = machine.position().index;
        if position.index != before + 1 && before != 0 {
            self.oracle.lock().report_violation(|| {
                format!(
                    "member {} applies entry {} after entry {before}",
                    self.member, position.index
                )
            });
        }
    }

    fn needs_responses(&self) -> bool {
        true
    }

    fn after_apply(
        &mut self,
        machine: &Machine,
        position: LogPosition,
        data: &Bytes,
        outcomes: &[Dispatched],
    ) {
        self.applied.store(position.index, Ordering::Relaxed);
        self.oracle
            .lock()
            .applied(self.member, position, data, outcomes);
        if position.index.is_multiple_of(HASH_INTERVAL_ENTRIES) {
            self.compare(machine);
        }
    }

    fn before_install(&mut self, machine: &Machine) {
        self.before_install = applied_by_default(machine);
    }

    fn after_install(&mut self, machine: &Machine, position: LogPosition, is_done: bool) {
        if !is_done {
            return;
        }
        self.applied.store(position.index, Ordering::Relaxed);
        let applied = machine.position().index;
        let mut oracle = self.oracle.lock();
        oracle.counters.snapshots_installed += 1;
        oracle.counters.backlogs_received += u64::from(machine.backlogs().bytes() > 0);
        oracle.snapshot_skips.push((
            self.member,
            self.before_install,
            applied_by_default(machine),
        ));
        if applied != position.index {
            oracle.report_violation(|| {
                format!("a snapshot of {} left {applied} applied", position.index)
            });
        }
        drop(oracle);
        self.compare(machine);
    }

    fn on_snapshot_view(&mut self, machine: &Machine) {
        self.compare(machine);
    }

    /// Forces some entries into the backlog, by a cost limit of 0 or 2.
    fn inline_cost_max(&self, position: LogPosition) -> u64 {
        // Different on each member, and when an entry is replayed.
        let mixed = crc32c(
            self.member as u32,
            &(position.index ^ (self.now().0 << 16)).to_le_bytes(),
        );
        let is_long =
            u64::from(mixed.wrapping_mul(0x9e37_79b1) >> 16) % 100 < self.long_apply_percent;
        if is_long {
            u64::from(mixed.is_multiple_of(4)) * 2
        } else {
            INLINE_COST_MAX
        }
    }
}

/// See [`Process::applied`].
fn applied_by_default(machine: &Machine) -> u64 {
    let oldest = machine
        .tenants()
        .get(TenantId::DEFAULT)
        .and_then(|tenant| tenant.lag.oldest_index());
    oldest.map_or(machine.position().index, |oldest| oldest - 1)
}

struct NoopObserver;

impl Observer for NoopObserver {
    fn synced(&self, _: Duration) {}
    fn appended(&self, _: usize) {}
}

impl Wake for NoopObserver {
    fn wake(&self) {}
}

/// The disks of a member.
pub(crate) struct Disks {
    pub(crate) is_full: bool,
}

impl DiskRoom for Disks {
    fn is_low(&self) -> bool {
        self.is_full
    }

    fn log_space(&self) -> io::Result<DiskSpace> {
        let free = if self.is_full {
            0
        } else {
            DiskSpace::UNLIMITED.free
        };
        Ok(DiskSpace {
            free,
            ..DiskSpace::UNLIMITED
        })
    }
}

/// An input of a process.
pub(crate) enum Input {
    Packet {
        from: u64,
        packet: Packet,
    },
    Tick,
    /// [`Process::log_job`] has run.
    LogSynced,
    /// Commands that only the leader of this term may propose.
    ProposeInTerm {
        term: u64,
        data: Vec<u8>,
        tickets: Vec<Ticket>,
    },
    Propose {
        data: Vec<u8>,
        tickets: Vec<Ticket>,
    },
    /// The result of a step of a lease renewal.
    RenewalStep {
        renewal: u32,
        ok: bool,
        /// Incarnation of the process that runs the renewal.
        turn: u32,
    },
    Read(Ticket),
    Change {
        change: MemberChange,
        data: Vec<u8>,
        ticket: Ticket,
    },
    /// Asks the leader to transfer its leadership to this member.
    Transfer(u64),
    /// The leader wants to give up the leadership, as for its health, a priority, a nearly full
    /// disk or a quarantine.
    HandOver,
    Unreachable(u64),
    /// The process of this member is known to have ended.
    Gone(u64),
}

/// A running process.
pub(crate) struct Process {
    pub(crate) replica: Replica<ApplyObserver, MemDisk>,
    pub(crate) tenant: Arc<Tenant>,
    /// The running write of the log.
    pub(crate) log_job: Option<LogJob<MemDisk>>,
    /// The error of such a write, which ends the process.
    pub(crate) log_error: Option<String>,
    clock: Arc<AtomicU64>,
    /// What each ticket belongs to.
    pub(crate) waiting: HashMap<u32, TicketOwner>,
    next_ticket: u32,
    pub(crate) incarnation: u64,
    pub(crate) hub_scheduled: bool,
    pub(crate) hub_epoch: Instant,
    /// Lease renewals in progress on the leader.
    pub(crate) renewals: HashMap<u32, PendingRenewal>,
    /// The owners of leases that must be revoked or checkpointed.
    pub(crate) expiry: LeaseExpiry,
    /// The tenants for whose backlog an event is scheduled.
    pub(crate) scheduled_backlogs: BTreeSet<TenantId>,
    /// Commands and reads that wait for a backlog.
    pub(crate) delayed: Vec<(Ticket, Delayed)>,
    applied: Arc<AtomicU64>,
    pub(crate) machine_options: MachineOptions,
    pub(crate) repair: Option<crate::damage::RepairAttempt>,
    /// Whether a [`TicketOwner::Probe`] has succeeded.
    pub(crate) has_served_probe: bool,
}

/// What a ticket waits for after the core has completed it.
pub(crate) enum Delayed {
    Command(oneshot::Receiver<Applied>),
    Read(oneshot::Receiver<()>),
}

/// What a ticket belongs to.
pub(crate) enum TicketOwner {
    Request(u64),
    /// A step of a lease renewal.
    Renewal(u32),
    /// A read that shows whether the member serves.
    Probe,
    Internal,
}

/// A lease that the leader is renewing.
pub(crate) struct PendingRenewal {
    pub(crate) lease: i64,
    pub(crate) request: u64,
    pub(crate) step: RenewalStep,
}

/// The current step of a renewal.
pub(crate) enum RenewalStep {
    /// Waits until all committed entries are applied, after a first attempt at this time.
    Begin(Option<Renewal>, Micros),
    /// Waits until the renewal is in the log. The time is the start of the renewed lease.
    Record(Renewal, Micros),
    /// Waits for the confirmation that this member is still the leader.
    Finish(Renewal, Micros),
}

impl Process {
    pub(crate) fn ticket(&mut self, waiting: TicketOwner) -> Ticket {
        self.next_ticket += 1;
        self.waiting.insert(self.next_ticket, waiting);
        Ticket {
            mailbox: 0,
            slot: self.next_ticket,
            turn: self.incarnation as u32,
        }
    }

    /// Removes a ticket that will not be completed.
    pub(crate) fn forget(&mut self, ticket: Ticket) {
        self.waiting.remove(&ticket.slot);
    }

    /// Index of the last entry whose commands are applied or queued.
    pub(crate) fn dispatched(&self) -> u64 {
        self.applied.load(Ordering::Relaxed)
    }

    /// Index of the last entry that the clients' tenant has applied completely.
    pub(crate) fn applied(&self) -> u64 {
        self.tenant
            .lag
            .oldest_index()
            .map_or(self.dispatched(), |oldest| oldest - 1)
    }

    pub(crate) fn members(&self) -> Members {
        to_raft_members(&self.replica.tenants.members())
    }

    pub(crate) fn number(&self) -> u64 {
        self.incarnation
    }

    pub(crate) fn set_clock(&self, millis: u64) {
        self.clock.store(millis, Ordering::Relaxed);
    }

    pub(crate) fn clock(&self) -> Millis {
        Millis(self.clock.load(Ordering::Relaxed))
    }

    /// Runs the core until it has no more work. Messages are added to `sent`, even if it fails
    /// afterwards.
    pub(crate) fn advance(
        &mut self,
        done: &mut Completed<Replicated>,
        sent: &mut Vec<(u64, Packet)>,
    ) -> Result<(), String> {
        if let Some(error) = self.log_error.take() {
            return Err(error);
        }
        let mut failed = None;
        let mut send = |outgoing: &mut Vec<Outgoing<StoreView>>| {
            for outgoing in outgoing.drain(..) {
                match outgoing {
                    Outgoing::Message { to, bytes } => sent.push((to, Packet::Message(bytes))),
                    Outgoing::Snapshot {
                        to, message, view, ..
                    } => match read_view(view) {
                        Ok(chunks) => sent.push((to, Packet::Snapshot { message, chunks })),
                        Err(error) => failed = Some(error),
                    },
                }
            }
        };
        let result = self.replica.core.advance(&mut Io {
            done,
            send: &mut send,
        });
        if let Some(error) = failed {
            return Err(error);
        }
        result.map_err(|error| error.to_string())
    }
}

fn read_view(view: StoreView) -> Result<Vec<Bytes>, String> {
    let reader = SnapshotReader::new(view, CLUSTER);
    let reader = reader.map_err(|error| error.to_string())?;
    // Damage breaks the transfer off.
    reader
        .take_while(|chunk| !matches!(chunk, Err(ReadError::Damaged(_))))
        .map(|chunk| chunk.map_err(|error| error.to_string()))
        .collect()
}

/// A member of the cluster, running or not.
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) disk: MemDisk,
    pub(crate) store: MemoryStore,
    pub(crate) process: Option<Process>,
    pub(crate) founding: Vec<Member>,
    pub(crate) incarnation: u64,
    pub(crate) inbox: VecDeque<Input>,
    pub(crate) run_scheduled: bool,
    /// Until then, the process is paused or waits for its disk.
    pub(crate) busy_until: Micros,
    pub(crate) disk_delay: Micros,
    /// Mean duration of a sync of the log during a fault. The process goes on meanwhile.
    pub(crate) sync_delay: Micros,
    /// Speed of the member's clock in permille of real time.
    pub(crate) rate: u64,
    /// The member never runs again.
    pub(crate) retired: bool,
    /// The term in which the member applied its own removal.
    pub(crate) last_term: Option<u64>,
    /// The latest term in which the member sent a message.
    pub(crate) last_sent_term: u64,
    /// The member was removed, and will stop permanently.
    pub(crate) leaving: bool,
    /// The disk was destroyed.
    pub(crate) lost: bool,
    /// The store was destroyed, and no snapshot has replaced it yet.
    pub(crate) is_store_lost: bool,
    pub(crate) full_disk: bool,
    /// Number of injected disk errors. They explain errors of the process.
    pub(crate) faults: u32,
    /// Generation of the tick timer. Events of older generations are ignored.
    pub(crate) tick_generation: u64,
}

impl Node {
    pub(crate) fn new(id: u64, founding: Vec<Member>, rate: u64) -> Node {
        Node {
            id,
            disk: MemDisk::new(),
            store: MemoryStore::default(),
            process: None,
            founding,
            incarnation: 0,
            inbox: VecDeque::new(),
            run_scheduled: false,
            busy_until: 0,
            disk_delay: 0,
            sync_delay: 0,
            rate,
            retired: false,
            last_term: None,
            last_sent_term: 0,
            leaving: false,
            lost: false,
            is_store_lost: false,
            full_disk: false,
            faults: 0,
            tick_generation: 0,
        }
    }

    /// Time of the member's clock in milliseconds.
    pub(crate) fn clock(&self, now: Micros) -> u64 {
        now * self.rate / 1000 / MILLISECOND
    }

    /// Starts the process with the data on its disk. Returns whether a torn log tail was truncated.
    pub(crate) fn start(
        &mut self,
        plan: &Plan,
        seed: u64,
        now: Micros,
        oracle: &Arc<Mutex<Oracle>>,
    ) -> Result<bool, String> {
        self.incarnation += 1;
        let clock = Arc::new(AtomicU64::new(self.clock(now)));
        let options = LogOptions {
            segment_bytes: SEGMENT_BYTES,
            recycle: 1,
            cache_bytes: 8 << 10,
            seed: Some(seed ^ (self.id << 32) ^ self.incarnation),
            ..LogOptions::default()
        };
        let (log, recovered) = RaftLog::open(self.disk.clone(), options)
            .map_err(|error| format!("the log cannot be opened: {error}"))?;
        // A term must be on disk before the member sends a message in that term.
        let (kept, sent) = (log.hard_state().term, self.last_sent_term);
        if kept < sent {
            let text = format!(
                "member {} has forgotten term {sent}, of which it told others",
                self.id
            );
            oracle.lock().report_violation(|| text);
        }
        let options = StoreOptions {
            cache_bytes: 16 << 10,
            max_batch_bytes: 2 << 10,
            reserve_bytes: Some(0),
            ..StoreOptions::default()
        };
        let (store, opened) = self
            .store
            .open(options)
            .map_err(|error| format!("the store cannot be opened: {error}"))?;
        let options = MachineOptions {
            quota_bytes: None,
            index_bytes_max: [0, u64::MAX][(seed % 2) as usize],
            lease_checkpoint_interval: Millis(1_500),
            lease_ownership: false,
            founding: self.founding.clone(),
        };
        let machine_options = options.clone();
        let millis = Millis(clock.load(Ordering::Relaxed));
        let machine = Machine::restore(Arc::new(store), opened.applied, options, millis)
            .map_err(|error| format!("the state cannot be restored: {error}"))?;
        let tenants = machine.tenants().clone();
        let tenant = tenants
            .get(TenantId::DEFAULT)
            .ok_or("there is no default tenant")?;
        let applied = Arc::new(AtomicU64::new(machine.position().index));
        let witness = ApplyObserver {
            long_apply_percent: plan.long_apply_percent,
            before_install: 0,
            applied: applied.clone(),
            member: self.id,
            clock: clock.clone(),
            oracle: oracle.clone(),
        };
        if opened.applied.index > 1 {
            witness.compare(&machine);
        }
        oracle.lock().counters.backlogs_restored += u64::from(machine.backlogs().bytes() > 0);
        let epoch = Instant::now();
        let replica = Replica::start(
            log,
            machine,
            &opened,
            replica_options(plan, self.id, self.incarnation, seed, epoch),
            witness,
            ReplicaHooks {
                log: Arc::new(NoopObserver),
                wake: Arc::new(NoopObserver),
                encode_event: encode,
                note_forwarded: Arc::new(|_, _, _, _| {}),
            },
        )
        .map_err(|error| format!("the member cannot start: {error}"))?;
        self.process = Some(Process {
            replica,
            tenant,
            log_job: None,
            log_error: None,
            clock,
            waiting: HashMap::new(),
            next_ticket: 0,
            incarnation: self.incarnation,
            hub_scheduled: false,
            hub_epoch: epoch,
            renewals: HashMap::new(),
            expiry: LeaseExpiry::default(),
            scheduled_backlogs: BTreeSet::new(),
            delayed: Vec::new(),
            applied,
            machine_options,
            repair: None,
            has_served_probe: false,
        });
        Ok(recovered.tail_cut.is_some())
    }

    pub(crate) fn runs(&self) -> bool {
        self.process.is_some()
    }
}

/// Small, so that the log has many segments.
const SEGMENT_BYTES: u64 = 16 << 10;

fn replica_options(
    plan: &Plan,
    member: u64,
    incarnation: u64,
    seed: u64,
    hub_epoch: Instant,
) -> ReplicaOptions {
    ReplicaOptions {
        core: CoreOptions {
            member,
            incarnation,
            election_ticks: plan.election_ticks,
            heartbeat_ticks: 1,
            pre_vote: plan.pre_vote,
            advance_first_election: false,
            request_timeout_ticks: plan.election_ticks as u64 * 3,
            keep_entries: plan.keep_entries,
            keep_bytes: 1 << 20,
            seed,
        },
        // Longer than a leader without a quorum can continue to renew leases.
        lease_extension: Millis(plan.election_ticks as u64 * 2 * crate::plan::TICK / MILLISECOND),
        staged_bytes_max: plan.staged_bytes_max,
        checkpoints: plan.checkpoints,
        hub: HubLimits {
            watches_per_stream: 16,
            fragment_bytes: 2_000,
            progress_interval: Duration::from_secs(2),
        },
        hub_epoch,
    }
}
