//! A node: the store in a directory, the machine, and the log that outlives both.

use crate::group::founder;
use bytes::Bytes;
use holdfast_auth::Caller;
use holdfast_state::{
    Command, CommandResponse, INLINE_COST_MAX, Machine, MachineOptions, Outcome,
    ROW_OVERHEAD_BYTES, Tenant,
};
use holdfast_storage::backend::{Store, StoreOptions};
use holdfast_storage::lease::Millis;
use holdfast_storage::{Change, LogPosition, Row, TenantId};
use std::sync::Arc;

pub(crate) const TENANTS: [TenantId; 2] = [TenantId::DEFAULT, TenantId(7)];

pub(crate) fn store_options() -> StoreOptions {
    StoreOptions {
        cache_bytes: 16 << 10,
        reserve_bytes: Some(0),
        max_batch_bytes: 4 << 10,
        refuses_damaged_segments: false,
        ..StoreOptions::default()
    }
}

pub(crate) fn machine_options(lease_ownership: bool) -> MachineOptions {
    MachineOptions {
        quota_bytes: None,
        index_bytes_max: 0,
        lease_checkpoint_interval: Millis(300_000),
        lease_ownership,
        founding: vec![founder(1), founder(2)],
    }
}

pub(crate) const NOW: Millis = Millis(1_000);

/// A node: the store in a directory, the machine, and the log that outlives both.
pub(crate) struct Node {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) machine: Option<Machine>,
    pub(crate) log: Vec<(Bytes, Vec<Outcome>)>,
    /// Tenants with rows that were removed from the index, but not from the store. Rows must be
    /// removed in order, so no more may follow before a restart.
    pub(crate) undropped: Vec<TenantId>,
    lease_ownership: bool,
}

impl Node {
    pub(crate) fn new() -> Node {
        Node::with_lease_ownership(false)
    }

    pub(crate) fn with_lease_ownership(lease_ownership: bool) -> Node {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = Store::open(dir.path(), store_options()).unwrap();
        store.stage(LogPosition::default(), vec![tenant_record(TENANTS[1])]);
        store.persist().unwrap();
        store.checkpoint().unwrap();
        drop(store);
        let mut node = Node {
            dir,
            machine: None,
            log: Vec::new(),
            undropped: Vec::new(),
            lease_ownership,
        };
        node.restart();
        node
    }

    pub(crate) fn machine(&mut self) -> &mut Machine {
        self.machine.as_mut().unwrap()
    }

    pub(crate) fn tenant(&self, id: TenantId) -> Arc<Tenant> {
        self.machine.as_ref().unwrap().tenants().get(id).unwrap()
    }

    /// Applies commands of the server itself.
    pub(crate) fn apply(&mut self, commands: &[(TenantId, Command)]) -> Vec<Outcome> {
        let by_server =
            |(id, command): &(TenantId, Command)| (*id, Caller::Server, command.clone());
        self.apply_by(&commands.iter().map(by_server).collect::<Vec<_>>())
    }

    pub(crate) fn apply_by(&mut self, commands: &[(TenantId, Caller, Command)]) -> Vec<Outcome> {
        let mut entry = Vec::new();
        for (tenant, caller, command) in commands {
            command.encode(*tenant, caller, &mut entry);
        }
        let entry = Bytes::from(entry);
        let position = position(self.log.len());
        // Vary how many rows of a response are read while its command is applied. The replay in
        // `restart` reads all of them then, and must give the same responses.
        let applied_rows = self.log.len() as u64 % 3;
        self.machine().defer_rows_after(applied_rows);
        // Also vary which commands are queued in a backlog, which must change no response either.
        let inline_cost = [0, 2, INLINE_COST_MAX, INLINE_COST_MAX][self.log.len() % 4];
        self.machine().set_inline_cost_max(inline_cost);
        let mut outcomes = Vec::new();
        self.machine()
            .apply(position, entry.clone(), NOW, &mut outcomes)
            .unwrap();
        let tenants = self.machine().tenants().clone();
        let complete = |(outcome, (id, ..)): (Outcome, &(TenantId, Caller, Command))| match outcome
        {
            Ok(CommandResponse::Deferred(deferred)) => {
                tenants.complete(&self.tenant(*id), &deferred, u64::MAX)
            }
            outcome => outcome,
        };
        let outcomes: Vec<_> = outcomes.into_iter().zip(commands).map(complete).collect();
        self.log.push((entry, outcomes.clone()));
        outcomes
    }

    /// The process ends; what was not persisted is replayed from the log, with the same responses.
    pub(crate) fn restart(&mut self) {
        if let Some(machine) = self.machine.take() {
            machine.tenants().store().checkpoint().unwrap();
        }
        self.undropped.clear();
        let (store, opened) = Store::open(self.dir.path(), store_options()).unwrap();
        let store = Arc::new(store);
        let mut machine = Machine::restore(
            store,
            opened.applied,
            machine_options(self.lease_ownership),
            NOW,
        )
        .unwrap();
        machine.backlogs().run_all(NOW).unwrap();
        assert_eq!(machine.position(), opened.applied);
        for (at, (entry, expected)) in self.log.iter().enumerate() {
            if position(at) <= opened.applied {
                continue;
            }
            let mut outcomes = Vec::new();
            machine
                .apply(position(at), entry.clone(), NOW, &mut outcomes)
                .unwrap();
            assert_eq!(
                outcomes, *expected,
                "replay of entry {at} answers otherwise"
            );
        }
        self.machine = Some(machine);
    }

    /// Removes at most `max` compacted versions from the index, and with `drop_rows` from the
    /// store. Returns whether none are left.
    pub(crate) fn prune(&mut self, id: TenantId, max: usize, drop_rows: bool) -> bool {
        let tenant = self.tenant(id);
        let (dropped, done) = tenant.index.prune(max);
        assert!(dropped.len() <= max);
        if !drop_rows {
            self.undropped.push(id);
        }
        if !self.undropped.contains(&id) && !dropped.is_empty() {
            let store = self.machine().tenants().store().clone();
            let rows = Vec::from_iter(dropped.iter().map(|at| store.get(id, *at).unwrap()));
            assert!(
                rows.iter().all(Option::is_some),
                "a pruned row was not there"
            );
            let bytes = rows.iter().flatten().collect();
            self.machine().drop_rows(&tenant, dropped, bytes);
        }
        done
    }
}

/// The record of a tenant without users, limits and CAs (`docs/internals/formats.md`, "State
/// records").
pub(crate) fn tenant_record(id: TenantId) -> Change {
    let key = [&b"t"[..], &id.0.to_be_bytes()].concat();
    let uid = u128::from(id.0).to_be_bytes();
    let value = [
        &[2, 0][..],
        &[0; 8],
        &uid,
        &[0; 17],
        &[5, 0],
        b"other",
        &[0; 4],
    ]
    .concat();
    Change::PutMeta(key.into(), value.into())
}

pub(crate) fn position(at: usize) -> LogPosition {
    LogPosition {
        index: at as u64 + 3,
        term: 1 + at as u64 / 20,
    }
}

pub(crate) fn row_bytes(row: &Row) -> u64 {
    ROW_OVERHEAD_BYTES + row.key.len() as u64 + row.value.len() as u64
}
