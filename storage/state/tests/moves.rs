//! Moves between two state machines, with a restart after each step.

use crate::group::{Group, founder};
use crate::tenants::{create_tenant, put, root};
use holdfast_auth::{AuthChange, AuthState, Caller, Denied, KeyRange};
use holdfast_state::request::DeleteRange;
use holdfast_state::{
    Command, CopyPath, Export, ImportStep, InvalidContents, MovePhase, MoveStep, Refusal,
    RequestKind, ServingState, Tenant, TenantChange, TenantError, TenantRecord, TenantUid,
    Validator,
};
use holdfast_storage::lease::Millis;
use holdfast_storage::{LogPosition, TenantId};
use std::sync::Arc;

const MOVE: u128 = 7;

/// The source or the target cluster of a move, with the UID of the moved tenant.
struct Side {
    group: Group,
    uid: TenantUid,
}

impl Side {
    fn record(&mut self) -> Box<TenantRecord> {
        let registry = self.group.machine().tenants().registry();
        Box::new(TenantRecord::clone(registry.with_uid(self.uid).unwrap().1))
    }

    fn tenant(&mut self) -> Arc<Tenant> {
        let tenants = self.group.machine().tenants();
        let id = tenants.registry().with_uid(self.uid).unwrap().0;
        tenants.get(id).unwrap()
    }

    fn export(&mut self) -> Export {
        let tenant = self.tenant();
        self.group.machine().tenants().export(&tenant).unwrap()
    }

    fn restart(&mut self) {
        self.group.machine().tenants().store().persist().unwrap();
        self.group.restart(&[founder(1)]);
    }

    fn step(&mut self, id: u128, step: MoveStep) -> Result<MovePhase, Refusal> {
        self.group.apply(&Command::Tenant(TenantChange::Move {
            uid: self.uid,
            id,
            step,
        }))?;
        self.restart();
        Ok(self.record().move_phase().unwrap())
    }

    /// Applies a command as the tenant's root.
    fn write(&mut self, command: Command) -> Result<(), Refusal> {
        let id = self.tenant().id;
        let root = root(&mut self.group, id);
        self.group.apply_by(id, &root, &command).map(drop)
    }

    /// Applies a command as the server itself.
    fn internal(&mut self, command: Command) -> Result<(), Refusal> {
        let id = self.tenant().id;
        self.group.apply_by(id, &Caller::Server, &command).map(drop)
    }

    /// Applies a step twice, as after a retry, and restarts. `AdoptAll` cannot be repeated.
    fn import(&mut self, step: ImportStep) {
        for _ in 0..if step == ImportStep::AdoptAll { 1 } else { 2 } {
            self.internal(Command::Import(step.clone())).unwrap();
        }
        self.restart();
    }

    /// Imports the rows that this side lacks, and compares their checksum with the source's.
    fn follow(&mut self, export: &Export) {
        let after = self.tenant().revision();
        export
            .row_steps(after)
            .for_each(|step| self.import(step.unwrap()));
        assert_eq!(self.export().hash_rows(after), export.hash_rows(after));
        self.import(ImportStep::Follow {
            compacted: export.compacted,
        });
    }
}

/// A source that follows, and its empty target.
fn sides() -> (Side, Side) {
    let (mut group, mut other) = (Group::found(&[founder(1)]), Group::found(&[founder(1)]));
    let id = create_tenant(&mut group, "acme");
    create_tenant(&mut other, "neighbour");
    let uid = group.machine().tenants().registry().get(id).unwrap().uid;
    let (mut source, mut target) = (Side { group, uid }, Side { group: other, uid });
    source.step(MOVE, MoveStep::Start(Box::default())).unwrap();
    source.step(MOVE, MoveStep::Follow).unwrap();
    target
        .step(MOVE, MoveStep::Receive(source.record()))
        .unwrap();
    (source, target)
}

#[test]
fn a_copy_gets_deletions_that_were_compacted_while_it_was_made() {
    let (mut source, mut target) = sides();
    source
        .write(Command::LeaseGrant { id: 5, ttl: 60 })
        .unwrap();
    source
        .internal(Command::Auth(AuthChange::RecordWriters))
        .unwrap();
    source
        .write(Command::Auth(AuthChange::RoleAdd {
            name: "reader".into(),
        }))
        .unwrap();
    (0..2_100).for_each(|key| source.write(put(&key.to_string(), 5)).unwrap());
    let first = source.export();
    source
        .write(Command::DeleteRange(DeleteRange {
            keys: KeyRange::All,
            previous: false,
        }))
        .unwrap();
    source.write(put("kept", 5)).unwrap();
    let revision = source.tenant().revision();
    source.write(Command::Compact { revision }).unwrap();
    // The first export keeps the compacted rows from being pruned, until it is dropped.
    source.tenant().index.unpin_rows(revision);
    assert_eq!(source.tenant().index.prune(10_000).0, []);
    target.follow(&first);
    target.follow(&source.export());
    drop(first);
    assert_ne!(source.tenant().index.prune(10_000).0, []);

    // Complete the move. The target serves only after `Open`, with the source's users and lease.
    source.step(MOVE, MoveStep::Fence).unwrap();
    let last = source.export();
    assert_ne!(target.export().hash_state(), last.hash_state());
    last.final_steps()
        .unwrap()
        .into_iter()
        .for_each(|step| target.import(step));
    assert_eq!(target.export().hash_state(), last.hash_state());
    assert_eq!(target.write(put("early", 0)), Err(TenantError::Away.into()));
    target.step(MOVE, MoveStep::Open(source.record())).unwrap();
    assert_eq!(target.tenant().auth_hash(), source.tenant().auth_hash());
    target.write(Command::LeaseRevoke { id: 5 }).unwrap();
    assert_eq!(
        (target.tenant().keys(), target.tenant().revision()),
        (0, revision + 1)
    );
}

#[test]
fn a_fenced_source_changes_nothing_until_it_is_reopened() {
    let (mut source, _) = sides();
    source
        .write(Command::LeaseGrant { id: 5, ttl: 60 })
        .unwrap();
    let away = Err(TenantError::Away.into());
    // `Reopen` and `Restart` have no effect on a fenced source, and `Abort` keeps the fence.
    for step in [
        MoveStep::Fence,
        MoveStep::Reopen,
        MoveStep::Restart,
        MoveStep::Abort("test".into()),
    ] {
        source.step(MOVE, step).unwrap();
        assert_eq!(source.record().serving_state(), ServingState::FencedForMove);
        source.group.machine().set_inline_cost_max(0);
        assert_eq!(source.write(put("key", 0)), away);
        assert_eq!(source.internal(Command::LeaseRevoke { id: 5 }), away);
        assert!(
            !source
                .tenant()
                .serving
                .permits(RequestKind::LinearizableRead)
        );
    }
    // After the abort, `Reopen` works, and a late `Fence` does not.
    source.step(MOVE, MoveStep::Reopen).unwrap();
    assert_eq!(source.step(MOVE, MoveStep::Fence), Ok(MovePhase::Aborted));
    source.write(put("key", 5)).unwrap();
}

#[test]
fn a_copy_is_either_opened_or_discarded() {
    let (mut source, mut target) = sides();
    // A discarded copy cannot be opened, undeleted, or received again by the same move.
    target.step(MOVE, MoveStep::Discard(9)).unwrap();
    assert_eq!(
        target.step(MOVE, MoveStep::Open(source.record())),
        Ok(MovePhase::Receiving)
    );
    let undelete = Command::Tenant(TenantChange::Undelete {
        name: "acme".into(),
    });
    assert_eq!(
        target.group.apply(&undelete),
        Err(TenantError::LeftByMove.into())
    );
    assert!(
        target
            .step(MOVE, MoveStep::Receive(source.record()))
            .is_err()
    );

    // A later move replaces the copy, and only that move can open it.
    target
        .step(MOVE + 1, MoveStep::Receive(source.record()))
        .unwrap();
    assert_eq!(
        target.step(MOVE, MoveStep::Open(source.record())),
        Err(TenantError::OtherMove.into())
    );
    target
        .step(MOVE + 1, MoveStep::Open(source.record()))
        .unwrap();
    assert!(
        !target.tenant().serving.permits(RequestKind::Connect),
        "this member has not applied the users"
    );
    // An opened copy can be neither discarded nor replaced.
    assert_eq!(
        target.step(MOVE + 1, MoveStep::Discard(9)),
        Ok(MovePhase::Received)
    );
    assert!(!target.record().is_deleted());
    assert_eq!(
        target.step(MOVE + 2, MoveStep::Receive(source.record())),
        Err(TenantError::Exists.into())
    );
}

#[test]
fn no_client_can_do_the_steps_of_a_leader() {
    let (mut source, mut target) = sides();
    let change = TenantChange::Move {
        uid: source.uid,
        id: MOVE,
        step: MoveStep::Open(source.record()),
    };
    let opened = target.group.apply_by(
        TenantId::DEFAULT,
        &Caller::Anonymous,
        &Command::Tenant(change),
    );
    assert_eq!(opened, Err(Denied::NotPermitted.into()));
    assert_eq!(
        source.write(Command::Import(ImportStep::Adopt)),
        Err(Denied::NotPermitted.into())
    );
}

#[test]
fn a_write_in_the_entry_of_a_forced_abort_gets_a_raised_revision() {
    let (mut source, _) = sides();
    source.step(MOVE, MoveStep::Fence).unwrap();
    source.step(MOVE, MoveStep::Complete(9)).unwrap();
    let (id, mut entry) = (source.tenant().id, Vec::new());
    let open = TenantChange::Move {
        uid: source.uid,
        id: MOVE,
        step: MoveStep::ForceOpen(MovePhase::Moved, None),
    };
    // The first command makes the tenant one whose commands are applied at once.
    for (tenant, command) in [
        (id, put("refused", 0)),
        (TenantId::DEFAULT, Command::Tenant(open)),
        (id, put("key", 0)),
    ] {
        command.encode(tenant, &Caller::Server, &mut entry);
    }
    let machine = source.group.machine();
    let position = LogPosition {
        index: machine.position().index + 1,
        term: 1,
    };
    machine
        .apply(position, entry.into(), Millis(0), &mut Vec::new())
        .unwrap();
    source.restart();
    let tenant = source.tenant();
    assert_eq!(
        (tenant.compacted(), tenant.revision()),
        (1_000_000_001, 1_000_000_002)
    );
}

#[test]
fn each_copy_path_bounds_counters_below_the_limit_of_the_next() {
    let paths = [
        CopyPath::Migrate,
        CopyPath::Move,
        CopyPath::PlatformFile,
        CopyPath::RaftSnapshot,
    ]
    .map(Validator);
    for (path, next) in paths.iter().zip(&paths[1..]) {
        let revision = path.counter_max().unsigned_abs() + 1;
        let auth = AuthState::import(false, revision, Vec::new(), Vec::new()).unwrap();
        assert!(
            matches!(path.auth(&auth), Err(InvalidContents::TooHigh { .. })),
            "{path:?}"
        );
        assert_eq!(next.auth(&auth), Ok(()));
    }
}

#[test]
fn a_record_of_another_tenant_or_of_the_cluster_is_refused_on_every_path() {
    for path in CopyPath::ALL {
        // The keys of a record of tenant 9, of the format level, and of the registry.
        for key in [&b"y\0\0\0\x09"[..], b"v", b"t\0\0\0\x02"] {
            let checked = Validator(path).stored_records(TenantId(2), &[(key.into(), "x".into())]);
            assert!(
                matches!(checked, Err(InvalidContents::Malformed(_))),
                "{path:?}"
            );
        }
    }
}

#[test]
fn a_copy_that_is_compacted_before_its_own_import_has_the_history_is_invalid() {
    let (mut source, mut target) = sides();
    let begin = ImportStep::Begin {
        source: "etcd".into(),
        source_compacted: 0,
    };
    source.write(Command::Import(begin)).unwrap();
    source.import(ImportStep::Rows {
        after: holdfast_storage::Revision::last(1),
        rows: Vec::new(),
        through: 5,
        held_max: 0,
    });
    let export = source.export();
    assert_eq!(export.validate(), Ok(()));
    target.follow(&export);
    target.import(ImportStep::Follow { compacted: 5 });
    target.import(export.final_steps().unwrap().remove(0));
    target
        .internal(Command::Import(ImportStep::AdoptAll))
        .unwrap();
    let refusal = target.export().validate().unwrap_err().to_string();
    assert!(refusal.contains("compacted before"), "{refusal}");
}
