//! Two independent replicas in one process, each with its own directory.

use bytes::Bytes;
use holdfast_auth::{Caller, KeyRange};
use holdfast_consensus::{Core, CoreOptions, Io, Ticket};
use holdfast_replica::{
    Applier, CheckpointOptions, DiskRoom, Observer, Replica, ReplicaHooks, ReplicaOptions,
};
use holdfast_state::request::{Order, Put, Range, RevisionFilter};
use holdfast_state::watch::{
    Delivery, DeliveryKind, HubLimits, Message, StreamId, Wake, WatchRequest, WatchSink,
};
use holdfast_state::{Command, Dispatched, Machine, MachineOptions, Member};
use holdfast_storage::backend::{Store, StoreOptions};
use holdfast_storage::disk::{DiskSpace, RealDisk};
use holdfast_storage::lease::Millis;
use holdfast_storage::log::{LogOptions, RaftLog};
use holdfast_storage::{LogPosition, TenantId};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io};

struct NoHooks;

impl Observer for NoHooks {
    fn now(&self) -> Millis {
        Millis(0)
    }

    fn after_apply(&mut self, _: &Machine, _: LogPosition, _: &Bytes, _: &[Dispatched]) {}

    fn after_install(&mut self, _: &Machine, _: LogPosition, _: bool) {}
}

impl holdfast_consensus::Observer for NoHooks {
    fn synced(&self, _: Duration) {}

    fn appended(&self, _: usize) {}
}

impl Wake for NoHooks {
    fn wake(&self) {}
}

impl DiskRoom for NoHooks {
    fn is_low(&self) -> bool {
        false
    }

    fn log_space(&self) -> io::Result<DiskSpace> {
        Ok(DiskSpace::UNLIMITED)
    }
}

#[derive(Default)]
struct Events(Mutex<Vec<Bytes>>);

impl WatchSink for Events {
    fn push(&self, delivery: Delivery) {
        if let DeliveryKind::Events { events, .. } = delivery.kind {
            self.0.lock().unwrap().extend(events);
        }
    }

    fn has_room(&self) -> bool {
        true
    }
}

/// Opens a single-member cluster in `dir`.
fn open(dir: &Path, member: u64) -> Replica<NoHooks, RealDisk> {
    let log_dir = dir.join("log");
    fs::create_dir_all(&log_dir).unwrap();
    let disk = RealDisk::open(&log_dir).unwrap();
    let (log, _) = RaftLog::open(disk, LogOptions::default()).unwrap();
    let (store, opened) = Store::open(&dir.join("store"), StoreOptions::default()).unwrap();
    let founding = Member {
        id: member,
        name: format!("m{member}"),
        peer_urls: vec![format!("http://m{member}")],
        ..Member::default()
    };
    let options = MachineOptions {
        quota_bytes: None,
        index_bytes_max: u64::MAX,
        lease_checkpoint_interval: Millis(10_000),
        lease_ownership: false,
        founding: vec![founding],
    };
    let machine = Machine::restore(Arc::new(store), opened.applied, options, Millis(0)).unwrap();
    let options = ReplicaOptions {
        core: CoreOptions {
            member,
            incarnation: member,
            election_ticks: 10,
            heartbeat_ticks: 1,
            pre_vote: true,
            advance_first_election: false,
            request_timeout_ticks: 50,
            keep_entries: 0,
            keep_bytes: 0,
            seed: member,
        },
        lease_extension: Millis(0),
        staged_bytes_max: usize::MAX,
        checkpoints: CheckpointOptions::default(),
        hub: HubLimits {
            watches_per_stream: 1,
            fragment_bytes: 1 << 20,
            progress_interval: Duration::from_secs(60),
        },
        hub_epoch: Instant::now(),
    };
    let hooks = ReplicaHooks {
        log: Arc::new(NoHooks),
        wake: Arc::new(NoHooks),
        encode_event: |row, _| row.value.clone(),
        note_forwarded: Arc::new(|_, _, _, _| {}),
    };
    Replica::start(log, machine, &opened, options, NoHooks, hooks).unwrap()
}

fn drive(core: &mut Core<Applier<NoHooks>, RealDisk>) {
    let mut done = Vec::new();
    let mut send = |_: &mut Vec<_>| {};
    core.advance_and_write(&mut Io {
        done: &mut done,
        send: &mut send,
    })
    .unwrap();
}

fn put(replica: &mut Replica<NoHooks, RealDisk>, value: &'static str) {
    let command = Command::Put(Put {
        key: Bytes::from_static(b"k"),
        value: Bytes::from_static(value.as_bytes()),
        lease: 0,
        previous: false,
        keep_value: false,
        keep_lease: false,
    });
    let mut data = Vec::new();
    command.encode(TenantId::DEFAULT, &Caller::Server, &mut data);
    let mut done = Vec::new();
    let ticket = Ticket {
        mailbox: 0,
        slot: 0,
        turn: 0,
    };
    replica.core.propose(data, vec![ticket], &mut done);
    drive(&mut replica.core);
}

fn value(replica: &Replica<NoHooks, RealDisk>) -> Bytes {
    let tenant = replica.tenants.get(TenantId::DEFAULT).unwrap();
    let range = Range {
        keys: KeyRange::All,
        limit: 0,
        revision: 0,
        order: Order::Natural,
        keys_only: false,
        count_only: false,
        filter: RevisionFilter::default(),
    };
    let response = replica.tenants.range(&tenant, &range);
    response.unwrap().rows[0].value.clone()
}

#[test]
fn two_replicas_in_one_process_serve_their_own_data() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let open_all = || [open(dirs[0].path(), 1), open(dirs[1].path(), 2)];
    let mut replicas = open_all();
    let sinks = [(); 2].map(|()| Arc::new(Events::default()));
    for (replica, sink) in replicas.iter_mut().zip(&sinks) {
        drive(&mut replica.core);
        let tenant = replica.tenants.get(TenantId::DEFAULT).unwrap();
        tenant.watches.stream_opened();
        let inbox = replica.tenants.inbox();
        inbox.push(Message::Open {
            stream: StreamId(1),
            tenant: TenantId::DEFAULT,
            sink: sink.clone(),
        });
        inbox.push(Message::Create {
            stream: StreamId(1),
            request: WatchRequest {
                id: 0,
                keys: KeyRange::All,
                start: 0,
                progress: false,
                no_put: false,
                no_delete: false,
                previous: false,
                fragment: false,
            },
            caller: Caller::Server,
        });
        replica.hub.step(Instant::now());
    }
    put(&mut replicas[0], "first");
    put(&mut replicas[1], "second");
    put(&mut replicas[1], "third");
    for replica in &mut replicas {
        replica.hub.step(Instant::now());
        let store = replica.tenants.store();
        let status = replica.core.status().clone();
        replica.checkpointer.persist(store, Millis(0)).unwrap();
        let core = &mut replica.core;
        let cut = |cut: &holdfast_replica::LogCut| {
            core.cut_log(cut.position, cut.allowance);
            core.write_now(&mut Vec::new()).unwrap();
            Ok(())
        };
        replica
            .checkpointer
            .checkpoint(store, &status, &NoHooks, Millis(0), true, cut)
            .unwrap();
    }
    assert_eq!(*sinks[0].0.lock().unwrap(), ["first"]);
    assert_eq!(*sinks[1].0.lock().unwrap(), ["second", "third"]);
    assert_eq!(replicas.each_ref().map(value), ["first", "third"]);
    drop(replicas);
    assert_eq!(open_all().each_ref().map(value), ["first", "third"]);
}
