//! A cluster without raft: the real state machine, two uploaders, and a clock that the test moves.

use crate::continuous::manifest::timeline_name;
use crate::continuous::stream::{PREFIX, object_name};
use crate::continuous::uploader::Leader;
use crate::continuous::{
    Archive, ArchiveError, BackupHealth, Manifest, Member, Recovery, Retention, Target, Uploader,
    UploaderOptions, Wanted,
};
use crate::file::encryption::KeySet;
use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use holdfast_auth::Caller;
use holdfast_doubles::MemoryStore;
use holdfast_state::request::Put;
use holdfast_state::{
    Command, Machine, MachineOptions, TenantChange, TenantImage, TenantRecords, TenantUid, Tenants,
    Timeline, level_record,
};
use holdfast_storage::backend::StoreOptions;
use holdfast_storage::lease::Millis;
use holdfast_storage::level::OLDEST_LEVEL;
use holdfast_storage::{Change, LogPosition, Revision, Row, TenantId};
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// All that a restore must reproduce of a tenant.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct State {
    pub(super) revision: i64,
    pub(super) keys: BTreeMap<Bytes, Row>,
    pub(super) auth: BTreeMap<Bytes, Bytes>,
    pub(super) leases: Vec<i64>,
}

impl State {
    fn new(records: &TenantRecords, rows: impl IntoIterator<Item = Row>) -> State {
        let mut keys: BTreeMap<_, _> = rows.into_iter().map(|row| (row.key.clone(), row)).collect();
        keys.retain(|_, row| !row.tombstone);
        let leases = records.leases.iter().map(|(id, _)| *id).collect();
        State {
            revision: records.revision,
            keys,
            auth: records.auth.records().collect(),
            leases,
        }
    }

    pub(super) fn of(recovered: &TenantImage) -> State {
        State::new(&recovered.records, rows_of(recovered))
    }
}

/// Restores one tenant.
pub(super) async fn recover(
    recovery: &Recovery,
    uid: TenantUid,
    target: Target,
) -> Result<TenantImage, ArchiveError> {
    recovery.recover(uid, &recovery.download(&[uid], target).await?)
}

pub(super) fn rows_of(recovered: &TenantImage) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut each = |row| {
        rows.push(row);
        Ok(())
    };
    recovered.rows().read(&mut each).unwrap();
    rows
}

/// What the two members share: the state machine, the clocks and the counters.
pub(super) struct Group {
    pub(super) machine: Machine,
    /// Member `term % 2` leads.
    pub(super) term: u64,
    /// The term of each entry of the log, by its index.
    log: BTreeMap<u64, u64>,
    pub(super) time_ms: u64,
    pub(super) monotonic_ms: u64,
    pub(super) uploaded_bytes: u64,
    pub(super) failures: u64,
}

impl Group {
    fn apply(&mut self, tenant: TenantId, command: &Command) -> bool {
        let (mut entry, mut outcomes) = (Vec::new(), Vec::new());
        command.encode(tenant, &Caller::Server, &mut entry);
        let position = LogPosition {
            index: self.machine.position().index + 1,
            term: self.term,
        };
        self.log.insert(position.index, position.term);
        self.machine
            .apply(position, entry.into(), Millis(0), &mut outcomes)
            .unwrap();
        // A command of a tenant in quarantine waits, and has no outcome yet.
        outcomes.first().is_some_and(Result::is_ok)
    }
}

/// The shared state, and the member's number: 0 or 1.
struct TestMember(Arc<Mutex<Group>>, u64);

impl Member for TestMember {
    fn leading_term(&self) -> Option<u64> {
        Some(self.0.lock().term).filter(|term| term % 2 == self.1)
    }
    fn linearize(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(ready(Ok(())))
    }
    fn begin_timeline(&self, _: u64, timeline: Timeline) -> BoxFuture<'_, Result<(), String>> {
        let command = Command::Tenant(TenantChange::BeginTimeline(timeline));
        assert!(self.0.lock().apply(TenantId::DEFAULT, &command));
        self.linearize()
    }
    fn term_at(&self, index: u64) -> Option<u64> {
        self.0.lock().log.get(&index).copied()
    }
    fn last_index(&self) -> u64 {
        self.0.lock().machine.position().index
    }
    fn time_ms(&self) -> u64 {
        self.0.lock().time_ms
    }
    fn monotonic_ms(&self) -> u64 {
        self.0.lock().monotonic_ms
    }
    fn record_upload(&self, _: bool, bytes: u64) {
        self.0.lock().uploaded_bytes += bytes;
    }
    fn record_failure(&self) {
        self.0.lock().failures += 1;
    }
    fn report(&self, _: Option<BackupHealth>) {}
}

fn machine(contents: Vec<Change>, position: LogPosition) -> Machine {
    let (store, _) = MemoryStore::default()
        .open(StoreOptions::default())
        .unwrap();
    // The contents may have another level.
    let (key, value) = level_record(OLDEST_LEVEL);
    store.stage(position, vec![Change::PutMeta(key, value)]);
    store.stage(position, contents);
    let options = MachineOptions {
        quota_bytes: None,
        index_bytes_max: u64::MAX,
        lease_checkpoint_interval: Millis(300_000),
        lease_ownership: true,
        founding: Vec::new(),
    };
    Machine::restore(Arc::new(store), position, options, Millis(0)).unwrap()
}

pub(super) struct World {
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) folder: tempfile::TempDir,
    is_directory: bool,
    pub(super) group: Arc<Mutex<Group>>,
    /// The contents of the key file.
    pub(super) keys: String,
    members: Vec<Arc<Uploader>>,
    pub(super) leader: Option<Leader>,
    /// For the next restart.
    pub(super) options: UploaderOptions,
    /// The renewals and verifications that may follow a round.
    pub(super) upkeep_steps: usize,
}

impl World {
    /// Without `store`, the archive is a directory.
    pub(super) fn new(store: Option<Arc<dyn ObjectStore>>, keys: String) -> World {
        let folder = tempfile::tempdir().unwrap();
        let local = LocalFileSystem::new_with_prefix(folder.path()).unwrap();
        let group = Group {
            machine: machine(Vec::new(), LogPosition { index: 1, term: 1 }),
            term: 1,
            log: [(1, 1)].into(),
            time_ms: 1_800_000_000_000,
            monotonic_ms: 0,
            uploaded_bytes: 0,
            failures: 0,
        };
        let is_directory = store.is_none();
        let (store, group) = (
            store.unwrap_or(Arc::new(local)),
            Arc::new(Mutex::new(group)),
        );
        let options = UploaderOptions {
            cluster_id: 7,
            directory: folder.path().to_owned(),
            interval: Duration::from_secs(1),
            full_interval: Duration::from_secs(8),
            memory_bytes: usize::MAX,
            retention: Retention {
                age: Duration::from_secs(10),
                count: 1,
            },
        };
        let mut world = World {
            store,
            folder,
            is_directory,
            group,
            keys,
            members: Vec::new(),
            leader: None,
            options,
            upkeep_steps: usize::MAX,
        };
        world.restart();
        world
    }

    pub(super) fn archive(&self) -> Archive {
        Archive {
            store: Box::new(self.store.clone()),
            key: KeySet::parse(&self.keys),
            path: self.is_directory.then(|| self.folder.path().to_owned()),
            retry_timeout: Default::default(),
            downloaded: Default::default(),
            requests_left: u64::MAX.into(),
        }
    }

    pub(super) fn tenants(&self) -> Arc<Tenants> {
        self.group.lock().machine.tenants().clone()
    }

    pub(super) fn timeline(&self) -> Timeline {
        Timeline::read(&self.tenants().store().view()).unwrap()
    }

    /// Starts all members on other disks, whose log ends at `index`.
    pub(super) fn start_on_disks(&mut self, contents: Vec<Change>, index: u64) {
        let mut group = self.group.lock();
        group.log.split_off(&(index + 1));
        let term = group.log[&index];
        group.machine = machine(contents, LogPosition { index, term });
        drop(group);
        self.restart();
    }

    pub(super) fn restart(&mut self) {
        let start = |n| {
            Uploader::new(
                self.archive(),
                self.tenants(),
                Box::new(TestMember(self.group.clone(), n)),
                self.options.clone(),
            )
        };
        self.members = (0..2).map(start).collect();
        self.elect();
    }

    pub(super) fn elect(&mut self) {
        self.group.lock().term += 1;
        self.leader = None;
    }

    pub(super) fn uploader(&self) -> (Arc<Uploader>, u64) {
        let term = self.group.lock().term;
        (self.members[term as usize % 2].clone(), term)
    }

    /// The age in milliseconds that the leader reports, and whether it reports an error.
    pub(super) fn health(&self) -> (Option<u128>, bool) {
        let health = self.uploader().0.health().unwrap();
        (
            health.age.map(|age| age.as_millis()),
            health.failure.is_some(),
        )
    }

    /// A round in which the archive fails after some requests. Returns whether it was complete.
    pub(super) async fn round_within(&mut self, requests: u64) -> bool {
        let (uploader, term) = self.uploader();
        *uploader.archive.requests_left.lock() = requests;
        let result = uploader
            .round(&mut self.leader, term, Duration::from_secs(3_600))
            .await;
        if let Some(leader) = &mut self.leader {
            leader.finish_upkeep(self.upkeep_steps).await;
        }
        result.unwrap_or(false)
    }

    pub(super) async fn round(&mut self) {
        assert!(self.round_within(u64::MAX).await);
    }

    /// Lets half a second pass.
    pub(super) fn advance(&self) {
        self.advance_by(500);
    }

    pub(super) fn advance_by(&self, time_ms: u64) {
        self.group.lock().time_ms += time_ms;
        self.group.lock().monotonic_ms += time_ms;
    }

    /// Lets half a second pass, and then all members read the revisions.
    pub(super) async fn tick(&self) {
        self.advance();
        for member in &self.members {
            member.mark().await;
        }
    }

    pub(super) fn time_ms(&self) -> u64 {
        self.group.lock().time_ms
    }

    pub(super) fn apply(&self, tenant: TenantId, command: &Command) -> bool {
        self.group.lock().apply(tenant, command)
    }

    pub(super) fn change(&self, change: TenantChange) -> bool {
        self.apply(TenantId::DEFAULT, &Command::Tenant(change))
    }

    pub(super) fn create(&self, name: &str, uid: TenantUid) {
        self.change(TenantChange::Create {
            name: name.to_owned(),
            limits: Default::default(),
            uid,
            accepts_platform_ca: true,
            has_optional_certificates: false,
            now: self.time_ms() / 1_000,
            owner: None,
        });
    }

    pub(super) fn put(&self, tenant: TenantId, key: u8, value: u64, lease: i64) {
        self.put_value(tenant, key, value.to_string().into(), lease);
    }

    pub(super) fn put_bytes(&self, tenant: TenantId, bytes: usize) {
        self.put_value(tenant, 0, vec![7; bytes].into(), 0);
    }

    fn put_value(&self, tenant: TenantId, key: u8, value: Bytes, lease: i64) {
        let key = vec![b'a' + key].into();
        self.apply(
            tenant,
            &Command::Put(Put {
                key,
                value,
                lease,
                previous: false,
                keep_value: false,
                keep_lease: false,
            }),
        );
    }

    pub(super) fn compact(&self, id: TenantId) {
        let tenant = self.tenants().get(id).unwrap();
        self.apply(
            id,
            &Command::Compact {
                revision: tenant.revision(),
            },
        );
        self.drop_compacted(id);
    }

    /// Deletes a tenant, and removes its data from the store.
    pub(super) fn erase(&self, id: TenantId, name: String) {
        self.change(TenantChange::Delete { name, purged_at: 1 });
        self.change(TenantChange::Purge { id, now: 1 });
        if let Some(found) = self.tenants().find_purged().unwrap() {
            for member in &self.members {
                member.before_erasure(found.tenant);
            }
            self.group.lock().machine.drop_purged(found);
        }
    }

    pub(super) fn drop_compacted(&self, id: TenantId) {
        let tenant = self.tenants().get(id).unwrap();
        let (rows, _) = tenant.index.prune(1_000);
        for member in &self.members {
            member.before_drop(id, &rows);
        }
        self.group
            .lock()
            .machine
            .drop_rows(&tenant, rows, Default::default());
    }

    /// The present state of each tenant, by its UID.
    pub(super) fn states(&self) -> BTreeMap<u128, State> {
        let tenants = self.tenants();
        let (view, registry) = (tenants.store().view(), tenants.registry());
        let state = |id| {
            let rows = view
                .scan(id, Revision::first(0), i64::MAX)
                .map(Result::unwrap);
            State::new(&TenantRecords::read(&view, id).unwrap(), rows)
        };
        registry
            .iter()
            .map(|(id, record)| (record.uid.0, state(id)))
            .collect()
    }

    pub(super) async fn open(&self, timeline: u128) -> Result<Recovery, ArchiveError> {
        let name = timeline_name(timeline);
        self.open_named(Some(&name)).await
    }

    pub(super) async fn open_named(&self, name: Option<&str>) -> Result<Recovery, ArchiveError> {
        let wanted = Wanted::new(name, Target::Newest);
        Recovery::open(self.archive(), &wanted, self.folder.path().to_owned()).await
    }

    pub(super) async fn recover(
        &self,
        uid: TenantUid,
        target: Target,
    ) -> Result<TenantImage, ArchiveError> {
        recover(&self.open(self.timeline().id).await?, uid, target).await
    }

    /// The path of a timeline in a directory archive.
    pub(super) fn path_of(&self, timeline: u128) -> PathBuf {
        self.folder
            .path()
            .join(PREFIX)
            .join(timeline_name(timeline))
    }

    /// The path of an object of the present timeline's stream.
    pub(super) fn stream_object(&self, number: u64) -> PathBuf {
        let name = object_name(&timeline_name(self.timeline().id), number);
        self.folder.path().join(name)
    }

    pub(super) async fn manifest(&self) -> Manifest {
        self.open(self.timeline().id).await.unwrap().manifest
    }

    /// Asserts that the newest backup has the present state of all tenants.
    pub(super) async fn assert_current(&self) {
        let recovery = self.open(self.timeline().id).await.unwrap();
        let (registry, _) = recovery.registry(Target::Newest).await.unwrap();
        assert_eq!(
            registry.to_records(),
            self.tenants().registry().to_records()
        );
        let states = self.states();
        let all = Vec::from_iter(states.keys().copied().map(TenantUid));
        let downloaded = recovery.download(&all, Target::Newest).await.unwrap();
        for (uid, state) in states {
            let recovered = recovery.recover(TenantUid(uid), &downloaded);
            assert_eq!(State::of(&recovered.unwrap()), state);
        }
    }
}
