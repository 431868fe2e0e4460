//! The applied state of one cluster, as one leader has it.

use bytes::Bytes;
use holdfast_auth::{Caller, ROOT};
use holdfast_backup::file::encryption::KeySet;
use holdfast_backup::file::{HashCheck, Progress, SnapshotFile};
use holdfast_doubles::MemoryStore;
use holdfast_state::{
    Command, Machine, MachineOptions, Member, Outcome, Refusal, Tenant, TenantChange, TenantRecord,
    TenantUid, Tenants, level_record, registry_record_tenant, reset_to_new_cluster,
};
use holdfast_storage::backend::{StoreOptions, StoreView};
use holdfast_storage::lease::Millis;
use holdfast_storage::level::newest_level;
use holdfast_storage::{Change, LogPosition, Revision, TenantId};
use std::cell::{RefCell, RefMut};
use std::error::Error;
use std::io::Cursor;
use std::sync::Arc;

type Loaded = Result<Cluster, Box<dyn Error>>;

const FIRST_POSITION: LogPosition = LogPosition { index: 1, term: 1 };

/// A state machine on a store in memory. Each command is committed at once.
pub struct Cluster {
    pub(super) id: u64,
    /// Its state.
    pub tenants: Arc<Tenants>,
    machine: RefCell<Machine>,
}

fn founder() -> Member {
    Member {
        id: 1,
        name: "n1".to_owned(),
        peer_urls: vec!["https://n1:2380".to_owned()],
        instance: 1,
        ..Member::default()
    }
}

fn put_record((key, value): (Bytes, Bytes)) -> Change {
    Change::PutMeta(key, value)
}

impl Cluster {
    /// A new cluster at the newest format level.
    pub fn new(id: u64) -> Loaded {
        Cluster::load(
            id,
            FIRST_POSITION,
            vec![put_record(level_record(newest_level()))],
        )
    }

    fn load(id: u64, position: LogPosition, contents: Vec<Change>) -> Loaded {
        let options = StoreOptions {
            cache_bytes: 16 << 10,
            reserve_bytes: Some(0),
            ..StoreOptions::default()
        };
        let (store, _) = MemoryStore::default().open(options)?;
        reset_to_new_cluster(&store, position, &[founder()])?;
        store.stage(position, contents);
        store.persist()?;
        let options = MachineOptions {
            quota_bytes: None,
            index_bytes_max: u64::MAX,
            lease_checkpoint_interval: Millis(300_000),
            lease_ownership: true,
            founding: vec![founder()],
        };
        let machine = Machine::restore(Arc::new(store), position, options, Millis(0))?;
        machine.backlogs().run_all(Millis(0))?;
        Ok(Cluster {
            id,
            tenants: machine.tenants().clone(),
            machine: RefCell::new(machine),
        })
    }

    /// The same cluster on a member that has only what is stored.
    pub fn restarted(&self) -> Loaded {
        let view = self.tenants.store().view();
        let mut contents = Vec::from_iter(view.meta(&[])?.into_iter().map(put_record));
        for id in view.tenants()? {
            for row in view.scan(id, Revision::first(0), i64::MAX) {
                contents.push(Change::PutRow(id, row?));
            }
        }
        Cluster::load(self.id, view.position(), contents)
    }

    /// Saves a state as a platform file, and restores that. `default` must be empty.
    pub fn restored(id: u64, state: &StoreView) -> Loaded {
        let keys = KeySet::parse(&"5a".repeat(32)).ok_or("the backup key is invalid")?;
        let (mut file, progress) = (Cursor::new(Vec::new()), Progress::default());
        holdfast_backup::file::write(state, TenantId::DEFAULT, 1, Some(&keys), &mut file)?;
        let backup =
            SnapshotFile::verify(Box::new(file.into_inner()), HashCheck::Skipped, &progress)?;
        let mut platform = backup.platform()?.ok_or("the file has no tenants")?;
        let mut contents = Vec::new();
        let ids = Vec::from_iter(platform.others().map(|(id, _)| id));
        let tenants = platform.images(&keys, &ids, &progress)?;
        for tenant in &tenants {
            let mut add = |id, row| {
                contents.push(Change::PutRow(id, row));
                Ok(())
            };
            tenant.rows().read(&mut |row| add(tenant.id, row))?;
            let staged = holdfast_state::staging_id(tenant.id);
            (tenant.rows()).read_rollback_parts(&mut |row| add(staged, row))?;
        }
        platform.registry.prepare_restore();
        let mut records = platform.registry.to_records();
        records.retain(|(key, _)| {
            registry_record_tenant(key).is_none_or(|id| tenants.iter().any(|one| one.id == id))
        });
        records.push(level_record(backup.image.origin.level));
        for tenant in tenants {
            records.extend(tenant.stored_records(tenant.id));
        }
        contents.extend(records.into_iter().map(put_record));
        Cluster::load(id, FIRST_POSITION, contents)
    }

    pub(super) fn machine(&self) -> RefMut<'_, Machine> {
        self.machine.borrow_mut()
    }

    /// Commits and applies a command. It panics if that would stop a member.
    pub fn apply(&self, tenant: TenantId, caller: &Caller, command: &Command) -> Outcome {
        self.tenants.check_readable(command)?;
        let (mut entry, mut outcomes, mut machine) = (Vec::new(), Vec::new(), self.machine());
        command.encode(tenant, caller, &mut entry);
        let position = LogPosition {
            index: machine.position().index + 1,
            term: 1,
        };
        // Every second command is forced through its tenant's backlog, to test both paths.
        machine.set_inline_cost_max(position.index % 2 * holdfast_state::INLINE_COST_MAX);
        if let Err(error) = machine.apply(position, entry.into(), Millis(0), &mut outcomes) {
            panic!("a member stops at {command:?}: {error}");
        }
        outcomes.pop().unwrap_or(Err(Refusal::ResponseLost))
    }

    /// Creates a tenant.
    pub fn create(&self, name: &str, uid: TenantUid) -> Outcome {
        let change = TenantChange::Create {
            name: name.to_owned(),
            limits: Default::default(),
            uid,
            accepts_platform_ca: true,
            has_optional_certificates: false,
            now: 1,
            owner: None,
        };
        self.apply(TenantId::DEFAULT, &Caller::Server, &Command::Tenant(change))
    }

    /// A tenant with its record.
    pub fn find(&self, uid: TenantUid) -> Option<(Arc<Tenant>, Arc<TenantRecord>)> {
        let registry = self.tenants.registry();
        let (id, record) = registry.with_uid(uid)?;
        Some((self.tenants.get(id)?, record.clone()))
    }

    /// The root of a tenant.
    pub fn root(tenant: &Tenant) -> Caller {
        let id = tenant.auth().user(ROOT).map(|user| user.id);
        id.map_or(Caller::Anonymous, |id| Caller::User { id, token: None })
    }

    /// Describes everything that a move must preserve, from the in-memory state. The move's own
    /// checksums are not used, because they are under test.
    pub fn describe(&self, tenant: &Tenant) -> String {
        let (mut leases, transfers) = (tenant.leases.ids(), tenant.serving.transfers());
        leases.sort_unstable();
        let leases = Vec::from_iter(leases.iter().map(|id| (id, tenant.leases.keys(*id, 1_000))));
        let hash = self.tenants.hash_kv(tenant, 0);
        format!(
            "{:?}",
            (
                hash,
                tenant.auth_hash(),
                leases,
                transfers.import,
                transfers.fence
            )
        )
    }
}
