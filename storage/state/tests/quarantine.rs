//! Damage closes one tenant, whose commands wait for its repair.

use crate::group::{Group, founder};
use crate::tenants::{create_tenant, put};
use holdfast_auth::{AuthChange, Caller};
use holdfast_state::request::{Op, Put, Txn};
use holdfast_state::watch::History;
use holdfast_state::{
    Command, CopyState, IncomingState, QuarantineCause, Refusal, Repair, RepairError,
    RepairedState, Tenant, Tenants, applying_tenant,
};
use holdfast_storage::backend::IncomingStore;
use holdfast_storage::lease::Millis;
use holdfast_storage::snapshot::{Installer, SnapshotReader};
use holdfast_storage::{LogPosition, Revision, TenantId};
use std::sync::Arc;

const A: TenantId = TenantId(2);
const NOW: Millis = Millis(0);

/// A member whose tenant `a` has the key `old` on the disk.
fn member() -> Group {
    let mut group = Group::found(&[founder(1)]);
    assert_eq!(create_tenant(&mut group, "a"), A);
    group.dispatch(A, &[put("old", 0)]);
    group.reopen();
    group
}

/// Writes a key before it reads the value of `old`.
fn write_then_read() -> Command {
    let (Command::Put(first), Command::Put(old)) = (put("half", 0), put("old", 0)) else {
        unreachable!()
    };
    Command::Txn(Txn {
        compares: Vec::new(),
        success: vec![
            Op::Put(first),
            Op::Put(Put {
                previous: true,
                ..old
            }),
        ],
        failure: Vec::new(),
    })
}

fn large_put() -> Command {
    let mut command = put("large", 0);
    if let Command::Put(put) = &mut command {
        put.value = vec![0; 1 << 20].into();
    }
    command
}

fn receive(mut installer: Installer, reader: SnapshotReader) -> IncomingStore {
    reader.for_each(|piece| installer.push(&piece.unwrap()).unwrap());
    installer.finish().unwrap()
}

impl Group {
    fn tenants(&self) -> Arc<Tenants> {
        self.machine.as_ref().unwrap().tenants().clone()
    }

    /// The tenant `a`.
    fn a(&self) -> Arc<Tenant> {
        self.tenants().get(A).unwrap()
    }

    fn reopen(&mut self) {
        self.machine().record_quarantines();
        self.restart(&[]);
        self.machine().backlogs().run_all(NOW).unwrap();
    }

    fn dispatch(&mut self, id: TenantId, commands: &[Command]) {
        let (mut entry, index) = (Vec::new(), self.machine().position().index + 1);
        commands
            .iter()
            .for_each(|command| command.encode(id, &Caller::Server, &mut entry));
        let position = LogPosition { index, term: 1 };
        self.machine()
            .apply(position, entry.into(), NOW, &mut Vec::new())
            .unwrap();
    }

    /// Damages the value of `old`, or undoes that.
    fn flip(&self) {
        let path = self.dir.path().join("generation-0/segments/2-0.rows");
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[10] ^= 1;
        std::fs::write(path, bytes).unwrap();
    }

    fn begin(&mut self) -> Repair {
        let tenant = self.a();
        self.machine().begin_repair(&tenant).unwrap()
    }

    fn copy_from(&self, source: &Group) -> IncomingStore {
        let view = source.tenants().view_for_repair(&source.a(), 0).unwrap();
        receive(
            self.tenants().store().incoming_tenant(7).unwrap(),
            SnapshotReader::of_tenant(view, 7, A).unwrap(),
        )
    }

    fn snapshot_from(&mut self, sender: &mut Group) -> IncomingState {
        sender.machine().record_quarantines();
        let reader = SnapshotReader::new(sender.tenants().store().view(), 7).unwrap();
        let store = receive(self.tenants().store().incoming(None).unwrap(), reader);
        IncomingState::read(store, self.machine().options(), NOW).unwrap()
    }

    fn hold(&mut self) {
        self.machine().quarantine_by_name(vec!["a".to_owned()]);
    }

    /// Finishes a repair, and compares the tenant with that of `good`, also after a restart.
    fn finish(&mut self, repair: Repair, state: RepairedState, good: &Group) {
        while repair.replay_next(&state, NOW).unwrap() {}
        self.machine()
            .finish_repair(&repair, &state, NOW, NOW)
            .unwrap();
        assert!(self.machine().backlogs().bytes() <= 1 << 20);
        drop((repair, state));
        self.machine().backlogs().run_all(NOW).unwrap();
        let hash = |group: &Group| group.tenants().hash_kv(&group.a(), 0).unwrap();
        assert_eq!(hash(self), hash(good));
        self.reopen();
        assert_eq!(hash(self), hash(good));
    }
}

#[test]
fn a_command_that_meets_damage_is_applied_whole_and_once_when_the_error_has_passed() {
    for inline_cost in [u64::MAX, 0] {
        let [mut own, mut good] = [(); 2].map(|()| member());
        own.flip();
        own.a().load_index().unwrap();
        own.machine().set_inline_cost_max(inline_cost);
        for group in [&mut own, &mut good] {
            group.dispatch(A, &[put("before", 0), write_then_read(), put("after", 0)]);
            group.apply(&put("of default", 0)).unwrap();
        }
        assert_eq!(
            own.tenants().snapshot(&own.a()).err(),
            Some(Refusal::Quarantined)
        );
        // Revision 4 would be the first half of the transaction, which must not reach the store.
        assert_eq!(
            own.tenants().store().get(A, Revision::first(4)).unwrap(),
            None
        );
        assert_eq!(own.machine().backlogs().bytes(), 0);
        own.reopen();
        // The repair from the member's own files fails until the damage is undone.
        let repair = own.begin();
        assert!(matches!(
            repair.reload(true, NOW),
            Err(RepairError::Invalid(_))
        ));
        own.flip();
        let state = repair.reload(true, NOW).unwrap();
        own.finish(repair, state, &good);
    }
}

#[test]
fn a_copy_must_have_the_applied_commands_and_no_later_entry_than_the_member() {
    let [mut own, mut good] = [(); 2].map(|()| member());
    own.dispatch(A, &[put("applied", 0)]);
    own.flip();
    own.dispatch(A, &[write_then_read()]);
    let repair = own.begin();
    // The other member lacks a command that this one has applied.
    assert!(matches!(
        repair.install(&own.copy_from(&good), NOW),
        Err(RepairError::Behind)
    ));
    // Now the other member is one entry ahead of this one.
    good.dispatch(A, &[put("applied", 0)]);
    good.dispatch(A, &[write_then_read()]);
    good.dispatch(A, &[put("in the copy", 0)]);
    let copy = own.copy_from(&good);
    assert!(matches!(
        repair.install(&copy, NOW),
        Err(RepairError::Ahead)
    ));
    // Once this member has received that entry, the copy fits.
    own.dispatch(A, &[put("in the copy", 0)]);
    for group in [&mut own, &mut good] {
        group.dispatch(A, &[put("after the copy", 0)]);
    }
    let state = repair.install(&copy, NOW).unwrap();
    drop(copy);
    own.finish(repair, state, &good);
}

#[test]
fn the_log_goes_on_however_much_the_tenant_writes_during_its_repair() {
    let [mut own, mut good] = [(); 2].map(|()| member());
    own.a().quarantine.begin(QuarantineCause::Damaged, "test");
    let (repair, copy) = (own.begin(), own.copy_from(&good));
    let mut next = Vec::new();
    put("next", 0).encode(A, &Caller::Server, &mut next);
    let mut write = |own: &mut Group, mebibytes| {
        for _ in 0..mebibytes {
            assert!(own.machine().can_dispatch(&next));
            own.dispatch(A, &[large_put()]);
            good.dispatch(A, &[large_put()]);
        }
    };
    // More than the backlogs can hold.
    write(&mut own, 130);
    let state = repair.install(&copy, NOW).unwrap();
    drop(copy);
    // The tenant writes half as fast as the member replays.
    for _ in 0..10 {
        write(&mut own, 1);
        (0..2).for_each(|_| assert!(repair.replay_next(&state, NOW).unwrap()));
    }
    assert_eq!(own.machine().backlogs().bytes(), 0);
    own.finish(repair, state, &good);
}

#[test]
fn a_repair_begins_again_if_the_tenant_writes_faster_than_the_replay() {
    let mut own = member();
    own.a().quarantine.begin(QuarantineCause::Damaged, "test");
    let repair = own.begin();
    let state = repair.reload(true, NOW).unwrap();
    (0..128).for_each(|_| own.dispatch(A, &[large_put()]));
    assert!(matches!(
        repair.replay_next(&state, NOW),
        Err(RepairError::TooSlow)
    ));
}

#[test]
fn a_restart_during_the_replay_applies_each_command_once() {
    let [mut own, mut good] = [(); 2].map(|()| member());
    own.a().quarantine.begin(QuarantineCause::Damaged, "test");
    for group in [&mut own, &mut good] {
        group.dispatch(A, &[put("k", 0), put("k", 0)]);
        group.dispatch(A, &[Command::Compact { revision: 3 }, put("k", 0)]);
    }
    let repair = own.begin();
    let state = repair.reload(true, NOW).unwrap();
    (0..3).for_each(|_| assert!(repair.replay_next(&state, NOW).unwrap()));
    drop((repair, state));
    own.reopen();
    let repair = own.begin();
    let state = repair.reload(true, NOW).unwrap();
    own.finish(repair, state, &good);
}

#[test]
fn dropped_commands_and_a_snapshot_without_the_tenant_need_another_members_copy() {
    let [mut own, mut receiver, mut good] = [(); 3].map(|()| member());
    own.a().quarantine.begin(QuarantineCause::Damaged, "test");
    for group in [&mut own, &mut good] {
        group.dispatch(A, &[put("new", 0)]);
    }
    // `receiver` installs a snapshot of `own`, which omits the damaged tenant.
    let snapshot = receiver.snapshot_from(&mut own);
    assert!(snapshot.omitted_copy(&receiver.tenants()).is_some());
    receiver.machine().install_state(snapshot, NOW).unwrap();
    assert!(
        receiver
            .tenants()
            .view_for_repair(&receiver.a(), 0)
            .is_none()
    );
    // `own` drops the command that waits for the repair.
    let tenant = own.a();
    assert_eq!(own.machine().drop_waiting_commands(&tenant), 1);
    drop(tenant);
    // Neither can now repair the tenant from its own files.
    for mut group in [own, receiver] {
        group.reopen();
        let repair = group.begin();
        assert!(matches!(
            repair.reload(true, NOW),
            Err(RepairError::Quarantined(QuarantineCause::Incomplete))
        ));
        let state = repair.install(&group.copy_from(&good), NOW).unwrap();
        group.finish(repair, state, &good);
    }
}

#[test]
fn a_held_tenant_travels_in_a_snapshot_with_its_waiting_commands() {
    for cause_before in [None, Some(QuarantineCause::Incomplete)] {
        let [mut sender, mut receiver, mut good] = [(); 3].map(|()| member());
        sender.hold();
        // The receiver has already passed the first command that waits on the sender.
        for group in [&mut sender, &mut receiver, &mut good] {
            group.dispatch(A, &[put("first", 0)]);
        }
        for group in [&mut sender, &mut good] {
            group.dispatch(A, &[put("second", 0)]);
        }
        receiver.hold();
        if let Some(cause) = cause_before {
            receiver.a().quarantine.begin(cause, "test");
        }
        let snapshot = receiver.snapshot_from(&mut sender);
        assert!(snapshot.omitted_copy(&receiver.tenants()).is_none());
        receiver.machine().install_state(snapshot, NOW).unwrap();
        assert_eq!(receiver.tenants().closed_copies()[&A], CopyState::Held);
        let tenant = receiver.a();
        assert!(receiver.machine().begin_repair(&tenant).is_none());
        drop(tenant);

        receiver.reopen();
        let repair = receiver.begin();
        let state = repair.reload(true, NOW).unwrap();
        receiver.finish(repair, state, &good);
    }
}

#[test]
fn a_snapshot_without_the_tenant_does_not_replace_a_held_copy() {
    let [mut sender, mut receiver] = [(); 2].map(|()| member());
    receiver.hold();
    for group in [&mut sender, &mut receiver] {
        group.dispatch(A, &[put("waits on the receiver", 0)]);
    }
    sender
        .a()
        .quarantine
        .begin(QuarantineCause::Damaged, "test");
    sender.apply(&put("of default", 0)).unwrap();
    let snapshot = receiver.snapshot_from(&mut sender);
    assert!(snapshot.omitted_copy(&receiver.tenants()).is_some());
}

#[test]
fn a_damaged_previous_value_is_an_error_for_a_watch_and_not_a_missing_one() {
    let own = member();
    own.flip();
    assert!(matches!(
        own.tenants().before(A, b"old", 3),
        Err(Refusal::Damaged(_))
    ));
}

#[test]
fn an_administrators_command_waits_only_behind_a_change_of_the_quarantined_platform_users() {
    let (mut own, mut entry) = (member(), Vec::new());
    crate::tenants::create("b").encode(TenantId::DEFAULT, &Caller::Anonymous, &mut entry);
    own.machine().quarantine_by_name(vec!["default".to_owned()]);
    own.dispatch(TenantId::DEFAULT, &[put("k", 0)]);
    assert!(own.machine().can_dispatch(&entry));
    own.dispatch(
        TenantId::DEFAULT,
        &[Command::Auth(AuthChange::RoleAdd {
            name: "r".to_owned(),
        })],
    );
    own.reopen();
    assert!(!own.machine().can_dispatch(&entry) && own.machine().backlogs().needs_snapshot());
}

#[test]
fn a_thread_names_the_tenant_only_while_it_applies_its_command() {
    let (mut own, mut entry, mut seen) = (member(), Vec::new(), None);
    put("k", 0).encode(A, &Caller::Server, &mut entry);
    let machine = own.machine();
    machine.set_inline_cost_max(0);
    machine
        .dispatch(
            LogPosition { index: 9, term: 1 },
            &entry.into(),
            NOW,
            &mut Vec::new(),
        )
        .unwrap();
    assert_eq!(applying_tenant(), None);
    machine
        .backlogs()
        .run_next(|_| true, || NOW, |_, _| seen = applying_tenant())
        .unwrap();
    assert_eq!(seen.as_deref(), Some("a"));
}

#[test]
fn a_member_that_lags_can_supply_the_rows_or_the_state_before_the_waiting_commands() {
    let grant = Command::LeaseGrant { id: 7, ttl: 9 };
    let log = [grant, write_then_read(), put("leased", 7)].map(|command| [command]);
    for received in [0, 2] {
        let [mut own, mut lagging, mut good] = [(); 3].map(|()| member());
        own.flip();
        for (group, count) in [(&mut own, 3), (&mut good, 3), (&mut lagging, received)] {
            log[..count]
                .iter()
                .for_each(|entry| group.dispatch(A, entry));
        }
        let repair = own.begin();
        let state = repair.install(&own.copy_from(&lagging), NOW).unwrap();
        own.finish(repair, state, &good);
    }
}

#[test]
fn leases_do_not_expire_during_a_quarantine_and_restart_after_it() {
    let mut own = member();
    own.machine().promote_leases(NOW, NOW);
    own.dispatch(A, &[Command::LeaseGrant { id: 7, ttl: 9 }]);
    own.a().quarantine.begin(QuarantineCause::Damaged, "test");
    let (repair, later) = (own.begin(), Millis(60_000));
    assert!(own.a().due_lease_owners(later).is_empty());
    let state = repair.reload(true, later).unwrap();
    own.machine()
        .finish_repair(&repair, &state, later, NOW)
        .unwrap();
    assert!(own.a().due_lease_owners(later).is_empty());
    assert!(!own.a().due_lease_owners(Millis(120_000)).is_empty());
}
