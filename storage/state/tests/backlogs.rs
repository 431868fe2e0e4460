//! A command that waits in its tenant's backlog has the same result as if it were applied at once.

use crate::group::{Group, founder};
use crate::replica::{received, replica};
use crate::tenants::{create, create_tenant, put, root};
use holdfast_auth::{AuthChange, Caller, KeyRange};
use holdfast_state::request::{Compare, DeleteRange, Operand, Relation, Txn};
use holdfast_state::{
    Alarm, AlarmKind, Command, Dispatched, InstallFault, Machine, TenantChange, TenantLimit,
    TenantMode, TenantUpdate,
};
use holdfast_storage::lease::Millis;
use holdfast_storage::{LogPosition, TenantId};

const NOW: Millis = Millis(0);

fn entry(id: TenantId, caller: &Caller, commands: &[Command]) -> Vec<u8> {
    let mut entry = Vec::new();
    commands
        .iter()
        .for_each(|command| command.encode(id, caller, &mut entry));
    entry
}

pub(crate) fn dispatch(
    machine: &mut Machine,
    id: TenantId,
    caller: &Caller,
    commands: &[Command],
) -> Vec<Dispatched> {
    let position = LogPosition {
        index: machine.position().index + 1,
        term: 1,
    };
    let (entry, mut results) = (entry(id, caller, commands).into(), Vec::new());
    machine
        .dispatch(position, &entry, NOW, &mut results)
        .unwrap();
    results
}

fn by_server(machine: &mut Machine, id: TenantId, command: Command) {
    dispatch(machine, id, &Caller::Server, &[command]);
}

/// A machine that queues all commands, a tenant, and its root.
fn queueing() -> (Machine, TenantId, Caller) {
    let mut group = Group::found(&[founder(1), founder(2)]);
    let id = create_tenant(&mut group, "a");
    let mut machine = replica(group.machine());
    machine.set_inline_cost_max(0);
    (machine, id, root(&mut group, id))
}

fn add_user(name: &str) -> Command {
    Command::Auth(AuthChange::UserAdd {
        name: name.to_owned(),
        password: None,
    })
}

#[test]
fn stored_commands_see_the_platform_as_of_their_place_in_the_log() {
    let (mut machine, id, root) = queueing();
    let alarm = Command::RaiseAlarm(Alarm {
        member: 2,
        kind: AlarmKind::NoSpace,
    });
    let name = || "a".to_owned();
    let limit = TenantChange::from(TenantUpdate {
        name: name(),
        set: [(TenantLimit::Users, 1)].into(),
        reset: Vec::new(),
        ..TenantUpdate::default()
    });
    let freeze = TenantChange::SetMode {
        name: name(),
        mode: TenantMode::Frozen,
    };

    // The tenant's commands are all queued, while those of the platform between them are applied at
    // once.
    dispatch(
        &mut machine,
        id,
        &root,
        &[add_user("early"), alarm.clone(), put("alarmed", 0)],
    );
    by_server(
        &mut machine,
        TenantId::DEFAULT,
        Command::MemberRemove { id: 2 },
    );
    by_server(&mut machine, TenantId::DEFAULT, Command::Tenant(limit));
    dispatch(
        &mut machine,
        id,
        &root,
        &[add_user("late"), alarm, put("stored", 0)],
    );
    by_server(&mut machine, TenantId::DEFAULT, Command::Tenant(freeze));
    dispatch(&mut machine, id, &root, &[put("frozen", 0)]);

    // Only the put "stored" succeeds: it follows the removal of member 2, which clears the alarm,
    // and precedes the freeze. The user "late" exceeds the new limit.
    let restarted = replica(&machine);
    machine.backlogs().run_all(NOW).unwrap();
    for machine in [replica(&restarted), restarted, machine] {
        let tenant = machine.tenants().get(id).unwrap();
        assert_eq!((tenant.revision(), tenant.alarms.list()), (2, Vec::new()));
        let has = |name| tenant.auth().user(name).is_some();
        assert_eq!((has("early"), has("late")), (true, false));
    }
}

#[test]
fn a_snapshot_does_not_take_a_tenant_back() {
    let (mut leader, id, root) = queueing();
    let mut far_behind = replica(&leader);
    dispatch(&mut leader, id, &root, &[put("1", 0)]);
    // This member applies the first put, which the leader's snapshot has only as a queued command.
    let mut faster = replica(&leader);
    dispatch(&mut leader, id, &root, &[put("2", 0)]);
    let install = |to: &mut Machine| {
        to.install(
            received(to.tenants().store(), leader.tenants().store()),
            NOW,
        )
    };
    assert!(matches!(
        install(&mut faster),
        Err(InstallFault::Old { .. })
    ));
    install(&mut far_behind).unwrap();
    far_behind.backlogs().run_all(NOW).unwrap();
    assert_eq!(far_behind.tenants().get(id).unwrap().keys(), 2);
}

#[test]
fn a_command_of_the_platform_waits_only_for_queued_changes_of_its_own_users() {
    let (mut machine, id, _) = queueing();
    let create = entry(TenantId::DEFAULT, &Caller::Anonymous, &[create("b")]);
    by_server(&mut machine, id, add_user("u"));
    by_server(&mut machine, TenantId::DEFAULT, put("k", 0));
    assert!(machine.can_dispatch(&create));
    by_server(&mut machine, TenantId::DEFAULT, add_user("u"));
    assert!(!machine.can_dispatch(&create));
    // The first run applies only the put, and the second one the change of users.
    machine
        .backlogs()
        .run_next(|id| id == TenantId::DEFAULT, || NOW, |_, _| {})
        .unwrap();
    assert!(!machine.can_dispatch(&create));
    machine
        .backlogs()
        .run_next(|id| id == TenantId::DEFAULT, || NOW, |_, _| {})
        .unwrap();
    assert!(machine.can_dispatch(&create));
}

#[test]
fn entries_stay_in_the_log_when_the_backlogs_are_full() {
    let (mut machine, id, _) = queueing();
    let (tenant, large) = (
        machine.tenants().get(id).unwrap(),
        put(&"k".repeat(1 << 20), 0),
    );
    for count in 0..128 {
        assert!(machine.can_dispatch(&[]));
        assert_eq!(machine.backlogs().admits(&tenant, false), count == 0);
        by_server(&mut machine, id, large.clone());
    }
    assert!(!machine.can_dispatch(&[]));
}

#[test]
fn leases_outlast_a_stuck_backlog() {
    let (mut machine, id, _) = queueing();
    machine.promote_leases(NOW, Millis(0));
    by_server(&mut machine, id, Command::LeaseGrant { id: 7, ttl: 5 });
    machine.backlogs().run_all(NOW).unwrap();
    by_server(&mut machine, id, put("k", 0));
    let tenant = machine.tenants().get(id).unwrap();
    let is_due = |millis| !tenant.due_lease_owners(Millis(millis)).is_empty();
    // The lease's 5 s are over, but it does not expire during the backlog, nor for 2 s after it.
    assert!(!is_due(60_000));
    machine.backlogs().run_all(Millis(60_000)).unwrap();
    assert_eq!((is_due(61_999), is_due(62_000)), (false, true));
}

#[test]
fn a_verification_waits_for_a_lagging_tenant_and_omits_its_later_commands() {
    let (lagging, id, _) = queueing();
    let hashes = [replica(&lagging), lagging].map(|mut machine| {
        by_server(&mut machine, id, put("before", 0));
        by_server(&mut machine, TenantId::DEFAULT, Command::Verify(id..=id));
        by_server(&mut machine, id, put("after", 0));
        let verification = machine.tenants().verification().unwrap();
        assert_eq!(
            verification.step(u64::MAX).is_none(),
            machine.backlogs().bytes() > 0
        );
        machine.backlogs().run_all(NOW).unwrap();
        verification.step(u64::MAX).unwrap()
    });
    assert_eq!(hashes[0], hashes[1]);
}

#[test]
fn indexes_load_after_a_start_and_those_with_waiting_requests_first() {
    let mut group = Group::found(&[founder(1)]);
    let ids = ["a", "b", "c"].map(|name| create_tenant(&mut group, name));
    let before = group.machine();
    for id in ids {
        by_server(before, id, Command::LeaseGrant { id: 7, ttl: 5 });
        by_server(before, id, put("k", 7));
    }
    let (store, options) = (before.tenants().store().clone(), before.options().clone());
    let machine = Machine::restore(store, before.position(), options, NOW).unwrap();
    let tenants = ids.map(|id| machine.tenants().get(id).unwrap());
    let mut loaded = machine.backlogs().when_applied(&tenants[2]).unwrap();
    machine
        .backlogs()
        .run_next(|_| true, || NOW, |_, _| {})
        .unwrap();
    assert_eq!(loaded.try_recv(), Ok(Some(())));
    assert_eq!(
        tenants.each_ref().map(|tenant| tenant.index.is_loading()),
        [true, true, false]
    );
    assert_eq!(tenants[2].leases.key_count(7), 1);
    assert_eq!(
        tenants[2].size_bytes(),
        before.tenants().get(ids[2]).unwrap().size_bytes()
    );
}

#[test]
fn a_transaction_over_an_empty_range_does_not_join_a_backlog_that_may_fill_it() {
    let (mut machine, id, root) = queueing();
    by_server(&mut machine, id, put("k", 0));
    let compare = Compare {
        keys: KeyRange::All,
        relation: Relation::Equal,
        operand: Operand::Version(1),
    };
    let txn = Command::Txn(Txn {
        compares: vec![compare],
        ..Txn::default()
    });
    let tenant = machine.tenants().get(id).unwrap();
    let admits = |command| {
        machine.backlogs().admits(
            &tenant,
            machine
                .tenants()
                .write_cost(&tenant, &root, &command)
                .may_be_long,
        )
    };
    assert_eq!([txn, put("l", 0)].map(admits), [false, true]);
}

#[test]
fn one_long_key_does_not_raise_the_price_of_other_deletes() {
    let (mut machine, id, root) = queueing();
    let delete = Command::DeleteRange(DeleteRange {
        keys: KeyRange::Point("k".into()),
        previous: false,
    });
    let units = [1, 1 << 20].map(|length| {
        by_server(&mut machine, id, put(&"k".repeat(length), 0));
        machine.backlogs().run_all(NOW).unwrap();
        let tenants = machine.tenants();
        tenants
            .write_cost(&tenants.get(id).unwrap(), &root, &delete)
            .units()
    });
    assert_eq!(units[0], units[1]);
}
