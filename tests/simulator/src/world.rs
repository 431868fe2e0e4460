//! The simulated world: members, network, clients and time. One seed drives it event by event.

use crate::clients::{Client, Request};
use crate::members::Admin;
use crate::network::{InTransit, Network};
use crate::node::{Input, Node};
use crate::oracle::Oracle;
use crate::plan::{MILLISECOND, Micros, Plan, SECOND, TICK};
use crate::random::Random;
use crate::watchers::Watcher;
use holdfast_state::Member;
use holdfast_storage::TenantId;
use parking_lot::{Mutex, MutexGuard};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

/// A scheduled event.
pub(crate) enum Event {
    Tick {
        slot: usize,
        generation: u64,
    },
    Run(usize),
    Arrive(InTransit),
    Client(usize),
    Watcher(usize),
    /// Another tenant is used.
    Neighbour,
    Hub {
        slot: usize,
        incarnation: u64,
    },
    Upkeep {
        slot: usize,
        incarnation: u64,
    },
    /// A thread applies a part of a tenant's backlog.
    Backlog {
        tenant: TenantId,
        slot: usize,
        incarnation: u64,
    },
    /// A write of the log ends.
    LogSync {
        slot: usize,
        incarnation: u64,
    },
    Fault,
    Undo(Undo),
    Admin,
    Start(usize),
    /// A removed member stops.
    Leave(usize),
    /// A member gets a delayed input that does not come over the network.
    LocalInput {
        slot: usize,
        input: Input,
    },
}

/// Ends a fault.
pub(crate) enum Undo {
    Partition,
    SlowDisk(usize),
    SlowSync(usize),
    FullDisk(usize),
    SlowLink(usize, usize),
    FullStore(usize),
}

struct Scheduled {
    at: Micros,
    /// Keeps events of the same time in the order in which they were scheduled.
    order: u64,
    event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Scheduled) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Scheduled) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Scheduled) -> Ordering {
        // The heap returns the greatest element first, so reverse the order.
        (other.at, other.order).cmp(&(self.at, self.order))
    }
}

/// The state of a run: members, clients, faults and scheduled events.
pub(crate) struct World {
    pub(crate) now: Micros,
    order: u64,
    queue: BinaryHeap<Scheduled>,
    pub(crate) seed: u64,
    pub(crate) random: Random,
    pub(crate) plan: Plan,
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    pub(crate) oracle: Arc<Mutex<Oracle>>,
    pub(crate) clients: Vec<Client>,
    pub(crate) requests: BTreeMap<u64, Request>,
    pub(crate) next_request: u64,
    pub(crate) watchers: Vec<Watcher>,
    pub(crate) next_stream: u64,
    pub(crate) admin: Admin,
    /// The latest entry that any response reflects. Later requests must see it.
    pub(crate) min_index: u64,
    /// All faults have ended, and the cluster becomes stable.
    pub(crate) faults_ended: bool,
    pub(crate) tracing: bool,
}

impl World {
    pub(crate) fn new(seed: u64, tracing: bool) -> World {
        let mut random = Random::new(seed);
        let plan = Plan::new(&mut random);
        let ids: Vec<u64> = (1..=plan.voters as u64).collect();
        let oracle = Arc::new(Mutex::new(Oracle::new(ids.clone(), 2 * plan.skew_permille)));
        let mut world = World {
            now: 0,
            order: 0,
            queue: BinaryHeap::new(),
            seed,
            network: Network::new(&plan),
            nodes: Vec::new(),
            clients: Vec::new(),
            requests: BTreeMap::new(),
            next_request: 1,
            watchers: Vec::new(),
            next_stream: 1,
            admin: Admin::new(plan.voters as u64 + 1),
            min_index: 1,
            faults_ended: false,
            tracing,
            oracle,
            random,
            plan,
        };
        world.trace(|world| format!("{:?}", world.plan));
        let founding: Vec<Member> = ids.iter().map(|id| member(*id)).collect();
        for id in ids {
            world.add_node(id, founding.clone());
        }
        for slot in 0..world.nodes.len() {
            let at = world.random.around(50 * MILLISECOND);
            world.schedule(at, Event::Start(slot));
        }
        for at in 0..world.plan.clients {
            let client = Client::new(at, world.nodes.len(), &mut world.random, &world.plan);
            world.clients.push(client);
            let delay = world.random.around(world.plan.think_time);
            world.schedule(delay, Event::Client(at));
        }
        for at in 0..world.plan.watchers {
            world.watchers.push(Watcher::default());
            let delay = world.random.around(500 * MILLISECOND);
            world.schedule(delay, Event::Watcher(at));
        }
        if world.plan.fault_interval > 0 {
            world.schedule(SECOND, Event::Fault);
        }
        if world.plan.neighbours {
            world.schedule(SECOND / 2, Event::Neighbour);
        }
        if world.plan.members_change {
            world.schedule(2 * SECOND, Event::Admin);
        }
        world
    }

    pub(crate) fn add_node(&mut self, id: u64, founding: Vec<Member>) -> usize {
        let skew = self.plan.skew_permille;
        let rate = self.random.between(1000 - skew, 1000 + skew);
        self.nodes.push(Node::new(id, founding, rate));
        self.nodes.len() - 1
    }

    pub(crate) fn schedule(&mut self, delay: Micros, event: Event) {
        self.order += 1;
        self.queue.push(Scheduled {
            at: self.now + delay,
            order: self.order,
            event,
        });
    }

    pub(crate) fn oracle(&self) -> MutexGuard<'_, Oracle> {
        self.oracle.lock()
    }

    pub(crate) fn report_violation(&self, text: impl FnOnce() -> String) {
        self.oracle().report_violation(text);
    }

    pub(crate) fn trace(&self, text: impl FnOnce(&World) -> String) {
        if self.tracing {
            trace_line(self.now, &text(self));
        }
    }

    pub(crate) fn slot_of(&self, id: u64) -> Option<usize> {
        self.nodes.iter().position(|node| node.id == id)
    }

    /// Processes the next event. Returns false after the first violation.
    pub(crate) fn step(&mut self) -> bool {
        let Some(Scheduled { at, event, .. }) = self.queue.pop() else {
            return false;
        };
        self.now = at;
        {
            let mut oracle = self.oracle();
            oracle.now = at;
            oracle.counters.steps += 1;
        }
        match event {
            Event::Tick { slot, generation } => self.tick(slot, generation),
            Event::Run(slot) => {
                self.nodes[slot].run_scheduled = false;
                self.run(slot);
            }
            Event::Arrive(in_transit) => self.arrive(in_transit),
            Event::Client(client) => self.client(client),
            Event::Watcher(watcher) => self.watcher(watcher),
            Event::Neighbour => self.neighbour(),
            Event::Hub { slot, incarnation } => self.hub(slot, incarnation),
            Event::Upkeep { slot, incarnation } => self.upkeep(slot, incarnation),
            Event::Backlog {
                tenant,
                slot,
                incarnation,
            } => self.run_backlog(slot, incarnation, tenant),
            Event::LogSync { slot, incarnation } => self.sync_log(slot, incarnation),
            Event::Fault => self.fault(),
            Event::Undo(undo) => self.undo(undo),
            Event::Admin => self.administrate(),
            Event::Start(slot) => self.start(slot),
            Event::Leave(slot) => self.leave(slot),
            Event::LocalInput { slot, input } => self.push_input(slot, input),
        }
        self.oracle().violation.is_none()
    }

    /// Starts a member's process, unless it is running or has stopped permanently.
    pub(crate) fn start(&mut self, slot: usize) {
        let (now, seed) = (self.now, self.seed);
        let node = &mut self.nodes[slot];
        if node.runs() || node.retired {
            return;
        }
        let id = node.id;
        match node.start(&self.plan, seed, now, &self.oracle) {
            Ok(torn) => self.oracle().counters.torn_tails += u64::from(torn),
            Err(error) if node.faults > 0 => {
                self.trace(|_| format!("member {id} cannot start: {error}"));
                self.nodes[slot].faults -= 1;
                return self.schedule(TICK, Event::Start(slot));
            }
            // The disk has no space for a log segment.
            Err(_) if node.full_disk => return self.schedule(TICK, Event::Start(slot)),
            Err(error) => return self.report_violation(|| format!("member {id}: {error}")),
        }
        self.trace(|_| format!("member {id} starts"));
        // Let the first sync fail sometimes. With a single voter, it persists the new term.
        let is_bad = self.plan.disk_faults && !self.faults_ended && self.random.percent(10);
        let node = &mut self.nodes[slot];
        if is_bad {
            node.faults += 1;
            node.disk.fail_sync(1);
        }
        node.tick_generation += 1;
        node.busy_until = 0;
        let (generation, incarnation) = (node.tick_generation, node.incarnation);
        let delay = self.random.around(TICK / 2);
        self.schedule(delay, Event::Tick { slot, generation });
        let delay = self.random.around(self.plan.upkeep_interval);
        self.schedule(delay, Event::Upkeep { slot, incarnation });
        self.wake(slot);
    }

    fn tick(&mut self, slot: usize, generation: u64) {
        let node = &mut self.nodes[slot];
        if node.tick_generation != generation || !node.runs() {
            return;
        }
        let delay = TICK * 1000 / node.rate;
        // A paused process catches up on a limited number of ticks.
        let ticks = node
            .inbox
            .iter()
            .filter(|input| matches!(input, Input::Tick));
        let enough = ticks.count() >= CATCH_UP_TICKS_MAX;
        self.schedule(delay, Event::Tick { slot, generation });
        if !enough {
            self.push_input(slot, Input::Tick);
        }
    }

    /// Passes an input to a member. It is processed now, or when the member is no longer busy.
    pub(crate) fn push_input(&mut self, slot: usize, input: Input) {
        let node = &mut self.nodes[slot];
        if !node.runs() {
            return;
        }
        node.inbox.push_back(input);
        if node.busy_until > self.now {
            self.wake(slot);
        } else {
            self.run(slot);
        }
    }

    /// Schedules a member to run when it is no longer busy.
    pub(crate) fn wake(&mut self, slot: usize) {
        let node = &mut self.nodes[slot];
        if !std::mem::replace(&mut node.run_scheduled, true) {
            let delay = node.busy_until.saturating_sub(self.now);
            self.schedule(delay, Event::Run(slot));
        }
    }

    pub(crate) fn wake_hub(&mut self, slot: usize) {
        let Some(process) = &mut self.nodes[slot].process else {
            return;
        };
        if process.hub_scheduled {
            return;
        }
        process.hub_scheduled = true;
        let incarnation = process.incarnation;
        let mut delay = self.random.around(3 * MILLISECOND);
        if self.random.percent(8) {
            delay += self.random.around(400 * MILLISECOND);
        }
        self.schedule(delay, Event::Hub { slot, incarnation });
    }
}

/// Maximum ticks that a paused process catches up on.
const CATCH_UP_TICKS_MAX: usize = 16;

pub(crate) fn member(id: u64) -> Member {
    Member {
        id,
        name: format!("m{id}"),
        peer_urls: vec![format!("http://m{id}")],
        ..Member::default()
    }
}

/// Encodes a command that the server itself proposes.
pub(crate) fn server_command(command: &holdfast_state::Command) -> Vec<u8> {
    let mut out = Vec::new();
    command.encode(TenantId::DEFAULT, &holdfast_auth::Caller::Server, &mut out);
    out
}

pub(crate) fn trace_line(now: Micros, text: &str) {
    println!("{:>10.3} ms  {text}", now as f64 / 1000.0);
}
