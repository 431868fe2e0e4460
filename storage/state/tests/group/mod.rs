//! A machine in its own directory, for tests of the membership.

use bytes::Bytes;
use holdfast_auth::Caller;
use holdfast_state::{
    Command, Machine, MachineOptions, Member, MemberVersion, Membership, Outcome, RestoreError,
};
use holdfast_storage::backend::{Store, StoreOptions};
use holdfast_storage::lease::Millis;
use holdfast_storage::snapshot::{SnapshotDecoder, SnapshotItem, SnapshotReader};
use holdfast_storage::{Change, LogPosition, TenantId};
use std::path::Path;
use std::sync::Arc;

pub(crate) struct Group {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) machine: Option<Machine>,
    /// The term of applied entries.
    pub(crate) term: u64,
}

pub(crate) fn open(dir: &Path, founding: &[Member]) -> Result<Machine, RestoreError> {
    let options = StoreOptions {
        cache_bytes: 16 << 10,
        reserve_bytes: Some(0),
        ..StoreOptions::default()
    };
    let (store, opened) = Store::open(dir, options).unwrap();
    let options = MachineOptions {
        quota_bytes: None,
        index_bytes_max: 0,
        lease_checkpoint_interval: Millis(300_000),
        lease_ownership: false,
        founding: founding.to_vec(),
    };
    Machine::restore(Arc::new(store), opened.applied, options, Millis(0))
}

impl Group {
    /// Starts a new cluster with these initial members.
    pub(crate) fn found(founding: &[Member]) -> Group {
        Group::with_store(&[], founding).unwrap()
    }

    /// Starts with a store that has these changes.
    pub(crate) fn with_store(
        changes: &[Change],
        founding: &[Member],
    ) -> Result<Group, RestoreError> {
        let dir = tempfile::tempdir().unwrap();
        if !changes.is_empty() {
            let (store, _) = Store::open(dir.path(), StoreOptions::default()).unwrap();
            store.stage(LogPosition { index: 1, term: 1 }, changes.to_vec());
            store.persist().unwrap();
            store.checkpoint().unwrap();
        }
        let machine = Some(open(dir.path(), founding)?);
        let term = 1;
        Ok(Group { dir, machine, term })
    }

    pub(crate) fn machine(&mut self) -> &mut Machine {
        self.machine.as_mut().unwrap()
    }

    pub(crate) fn members(&self) -> Arc<Membership> {
        self.machine.as_ref().unwrap().tenants().members()
    }

    pub(crate) fn apply(&mut self, command: &Command) -> Outcome {
        self.apply_by(TenantId::DEFAULT, &Caller::Server, command)
    }

    pub(crate) fn apply_by(
        &mut self,
        tenant: TenantId,
        caller: &Caller,
        command: &Command,
    ) -> Outcome {
        let mut entry = Vec::new();
        command.encode(tenant, caller, &mut entry);
        let position = LogPosition {
            index: self.machine().position().index + 1,
            term: self.term,
        };
        let mut outcomes = Vec::new();
        self.machine()
            .apply(position, Bytes::from(entry), Millis(0), &mut outcomes)
            .unwrap();
        outcomes.pop().unwrap()
    }

    /// Ends the process with everything in the store, and starts it again.
    pub(crate) fn restart(&mut self, founding: &[Member]) {
        self.machine().tenants().store().persist().unwrap();
        self.machine().tenants().store().checkpoint().unwrap();
        self.machine = None;
        self.machine = Some(open(self.dir.path(), founding).unwrap());
    }

    /// The content of a snapshot taken now.
    pub(crate) fn snapshot(&self) -> Vec<Change> {
        let store = self.machine.as_ref().unwrap().tenants().store();
        let mut decoder = SnapshotDecoder::new();
        let mut items = Vec::new();
        for piece in SnapshotReader::new(store.view(), 7).unwrap() {
            decoder.push(&piece.unwrap(), &mut items).unwrap();
        }
        decoder.finish().unwrap();
        items
            .into_iter()
            .map(|item| match item {
                SnapshotItem::Meta(key, value) => Change::PutMeta(key, value),
                SnapshotItem::Row(tenant, row) => Change::PutRow(tenant, row),
            })
            .collect()
    }
}

pub(crate) fn founder(id: u64) -> Member {
    Member {
        id,
        name: format!("m{id}"),
        peer_urls: vec![format!("https://m{id}:2380")],
        ..Member::default()
    }
}

pub(crate) fn add(id: u64, url: &str, is_learner: bool) -> Command {
    Command::MemberAdd {
        id,
        peer_urls: vec![url.into()],
        is_learner,
        max_learners: 1,
        wants_vote: false,
    }
}

pub(crate) fn publish(id: u64, instance: u64) -> Command {
    Command::MemberPublish {
        id,
        name: format!("n{id}"),
        client_urls: vec![format!("https://n{id}:2379")],
        instance,
        version: MemberVersion {
            level: 1,
            text: "3.7.1".into(),
        },
    }
}
