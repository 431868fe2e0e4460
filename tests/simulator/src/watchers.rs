//! Simulated watch clients: each has one stream to a member, loses it, and continues on another
//! member.
//!
//! A parameter `at` is a position in `World::watchers`, and `slot` one in `World::nodes`. A
//! member's *watch hub* is the component that sends events to all its watches.

use crate::node::Process;
use crate::plan::{MILLISECOND, SECOND};
use crate::watch::{Sink, Watch, WatchEnd, request};
use crate::world::{Event, World};
use holdfast_auth::Caller;
use holdfast_state::watch::{Delivery, DeliveryKind, Message, StreamId};
use holdfast_storage::TenantId;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// A watch client.
#[derive(Default)]
pub(crate) struct Watcher {
    stream: Option<Stream>,
    watches: Vec<Watch>,
}

struct Stream {
    slot: usize,
    incarnation: u64,
    sink: Arc<Sink>,
    /// Requested watches without a response, by their index.
    asked: VecDeque<usize>,
}

const WATCHES: usize = 3;

impl World {
    /// Lets a watch client perform its next action.
    pub(crate) fn watcher(&mut self, at: usize) {
        let pause = if self.faults_ended {
            200 * MILLISECOND
        } else {
            SECOND
        };
        let delay = self.random.around(pause);
        self.schedule(delay, Event::Watcher(at));
        let connected = self.watchers[at].stream.as_ref().is_some_and(|stream| {
            let process = &self.nodes[stream.slot].process;
            process
                .as_ref()
                .is_some_and(|process| process.incarnation == stream.incarnation)
        });
        if !connected {
            self.watchers[at].stream = None;
            return self.connect(at);
        }
        if !self.faults_ended && self.random.percent(10) {
            self.disconnect(at);
            return self.connect(at);
        }
        let room = self.random.below(4) as usize;
        let room = if self.faults_ended || self.random.percent(60) {
            usize::MAX
        } else {
            room
        };
        let Some(stream) = &self.watchers[at].stream else {
            return;
        };
        stream.sink.set_capacity(room);
        let (slot, id) = (stream.slot, stream.sink.stream);
        let inbox = stream.sink.inbox.clone();
        if self.random.percent(30) {
            inbox.push(Message::Progress { stream: id });
        }
        if self.watchers[at].watches.len() < WATCHES && !self.faults_ended {
            self.new_watch(at);
        }
        self.wake_hub(slot);
    }

    fn disconnect(&mut self, at: usize) {
        let Some(stream) = self.watchers[at].stream.take() else {
            return;
        };
        let id = stream.sink.stream;
        stream.sink.inbox.push(Message::Close { stream: id });
        if let Some(process) = &self.nodes[stream.slot].process {
            process.tenant.watches.stream_closed();
        }
        self.wake_hub(stream.slot);
    }

    fn connect(&mut self, at: usize) {
        let slot = self.random.below(self.nodes.len() as u64) as usize;
        let node = &self.nodes[slot];
        let Some(process) = node.process.as_ref().filter(|_| !node.retired) else {
            return;
        };
        let id = StreamId(self.next_stream);
        self.next_stream += 1;
        let inbox = process.replica.tenants.inbox().clone();
        let sink = Arc::new(Sink::new(id, inbox.clone()));
        process.tenant.watches.stream_opened();
        inbox.push(Message::Open {
            stream: id,
            tenant: TenantId::DEFAULT,
            sink: sink.clone(),
        });
        let incarnation = process.incarnation;
        let watcher = &mut self.watchers[at];
        watcher.stream = Some(Stream {
            slot,
            incarnation,
            sink,
            asked: VecDeque::new(),
        });
        // Resume the previous watches.
        let old = std::mem::take(&mut watcher.watches);
        for watch in old {
            if watch.ended.is_none() && watch.next > 0 {
                self.oracle().counters.watches_resumed += 1;
                let mut again = watch.request.clone();
                again.start = watch.next;
                self.create(at, again, watch.caller);
            }
        }
        if self.watchers[at].watches.is_empty() && !self.faults_ended {
            self.new_watch(at);
        }
        self.wake_hub(slot);
    }

    fn new_watch(&mut self, at: usize) {
        let keys = self.key_range();
        let current = self.oracle().model.revision as u64;
        let start = match self.random.below(3) {
            0 => 1 + self.random.below(current + 3) as i64,
            _ => 0,
        };
        let mut wanted = request(keys, start);
        wanted.previous = self.random.percent(40);
        wanted.fragment = self.random.percent(20);
        wanted.no_put = self.random.percent(8);
        wanted.no_delete = self.random.percent(8);
        wanted.progress = self.random.percent(30);
        let Some(stream) = &self.watchers[at].stream else {
            return;
        };
        let caller = self.random_caller(stream.slot);
        self.create(at, wanted, caller);
    }

    fn create(&mut self, at: usize, wanted: holdfast_state::watch::WatchRequest, caller: Caller) {
        let Some(stream) = &mut self.watchers[at].stream else {
            return;
        };
        let Some(process) = &mut self.nodes[stream.slot].process else {
            return;
        };
        let requested_at = process.applied();
        stream.sink.inbox.push(Message::Create {
            stream: stream.sink.stream,
            request: wanted.clone(),
            caller: caller.clone(),
        });
        let watcher = &mut self.watchers[at];
        if let Some(stream) = &mut watcher.stream {
            stream.asked.push_back(watcher.watches.len());
        }
        watcher
            .watches
            .push(Watch::new(wanted, caller, requested_at));
    }

    /// Runs a member's watch hub, and checks the deliveries.
    pub(crate) fn hub(&mut self, slot: usize, incarnation: u64) {
        let now = self.now;
        let node = &mut self.nodes[slot];
        let busy_until = node.busy_until;
        let Some(process) = node
            .process
            .as_mut()
            .filter(|p| p.incarnation == incarnation)
        else {
            return;
        };
        if busy_until > now {
            return self.schedule(busy_until - now, Event::Hub { slot, incarnation });
        }
        process.hub_scheduled = false;
        let more = process
            .replica
            .hub
            .step(process.hub_epoch + Duration::from_micros(now));
        let (applied, compacted) = (process.applied(), process.tenant.compacted());
        let progress = MemberProgress {
            slot,
            incarnation,
            applied,
            compacted,
        };
        for at in 0..self.watchers.len() {
            self.observe(at, &progress);
        }
        if more {
            self.wake_hub(slot);
        }
    }

    /// Checks the new deliveries of a watcher, if its stream is on the member of `progress`.
    fn observe(&mut self, at: usize, progress: &MemberProgress) {
        let id = self.nodes[progress.slot].id;
        let watcher = &mut self.watchers[at];
        let Some(stream) = &mut watcher.stream else {
            return;
        };
        if (stream.slot, stream.incarnation) != (progress.slot, progress.incarnation) {
            return;
        }
        let mut oracle = self.oracle.lock();
        for delivery in stream.sink.take() {
            if self.tracing {
                crate::world::trace_line(self.now, &describe_delivery(at, id, &delivery));
            }
            // Responses to creations arrive in the order of the requests. Other deliveries name
            // their watch, and -1 means all watches of the stream.
            let new = matches!(
                delivery.kind,
                DeliveryKind::Created | DeliveryKind::Rejected { .. }
            );
            let concerned: Vec<usize> = if new {
                stream.asked.pop_front().into_iter().collect()
            } else {
                let all = watcher.watches.iter().enumerate();
                all.filter(|(_, watch)| {
                    watch.ended.is_none()
                        && watch.id.is_some()
                        && (delivery.watch_id == -1 || watch.id == Some(delivery.watch_id))
                })
                .map(|(at, _)| at)
                .collect()
            };
            if concerned.is_empty() {
                oracle.report_violation(|| {
                    format!("member {id} delivered to no watch: {delivery:?}")
                });
            }
            for index in concerned {
                let watch = &mut watcher.watches[index];
                let taken = watch.take(
                    &delivery,
                    &mut oracle,
                    id,
                    progress.applied,
                    progress.compacted,
                );
                if let Err(error) = taken {
                    let request = format!("{:?}", watch.request);
                    oracle
                        .report_violation(|| format!("a watch on member {id} {error}: {request}"));
                }
            }
        }
        drop(oracle);
        self.resume_watches(at);
    }

    /// Restarts watches that ended because of a compaction, and drops denied ones.
    fn resume_watches(&mut self, at: usize) {
        let watcher = &mut self.watchers[at];
        let waits = watcher
            .stream
            .as_ref()
            .is_some_and(|stream| !stream.asked.is_empty());
        if waits || watcher.watches.iter().all(|watch| watch.ended.is_none()) {
            return;
        }
        let (ended, rest): (Vec<Watch>, Vec<Watch>) = std::mem::take(&mut watcher.watches)
            .into_iter()
            .partition(|watch| watch.ended.is_some());
        watcher.watches = rest;
        for watch in ended {
            let start = match watch.ended {
                Some(WatchEnd::Compacted(mark)) => mark,
                Some(WatchEnd::Unsure) => watch.next,
                _ => continue,
            };
            let mut again = watch.request.clone();
            again.start = start;
            self.create(at, again, watch.caller);
        }
        if let Some(slot) = self.watchers[at].stream.as_ref().map(|stream| stream.slot) {
            self.wake_hub(slot);
        }
    }

    /// Lets all watch clients read without limit.
    pub(crate) fn make_room(&mut self) {
        for watcher in &self.watchers {
            if let Some(stream) = &watcher.stream {
                stream.sink.set_capacity(usize::MAX);
            }
        }
    }

    /// When the cluster is stable, checks that every watch has received all events.
    pub(crate) fn check_watchers(&mut self) {
        let mut oracle = self.oracle.lock();
        for watcher in &mut self.watchers {
            let Some(stream) = &watcher.stream else {
                continue;
            };
            let node = &self.nodes[stream.slot];
            let current = node.process.as_ref().map(Process::number);
            let applied = node.process.as_ref().map(|p| p.applied());
            // A member that was removed receives no further entries.
            if current != Some(stream.incarnation) || applied != Some(oracle.last()) {
                continue;
            }
            if !stream.asked.is_empty() {
                oracle.report_violation(|| {
                    format!("a watch on member {} was never answered", node.id)
                });
            }
            for watch in watcher
                .watches
                .iter_mut()
                .filter(|watch| watch.ended.is_none())
            {
                if let Err(error) = watch.check_complete(&oracle, node.id) {
                    let request = format!("{:?}", watch.request);
                    oracle.report_violation(|| {
                        format!("a watch on member {} {error}: {request}", node.id)
                    });
                }
            }
        }
    }
}

fn describe_delivery(watcher: usize, member: u64, delivery: &Delivery) -> String {
    let what = match &delivery.kind {
        DeliveryKind::Events { events, .. } => format!("{} events", events.len()),
        other => format!("{other:?}"),
    };
    let (id, revision) = (delivery.watch_id, delivery.revision);
    format!("watcher {watcher} is told by member {member}, watch {id}, revision {revision}: {what}")
}

/// The state of the member when watchers check their deliveries.
struct MemberProgress {
    slot: usize,
    incarnation: u64,
    applied: u64,
    compacted: i64,
}
