//! Tenants are created, used, suspended and removed, and nothing of one is seen in another.

use crate::group;
use crate::group::{Group, founder};
use bytes::Bytes;
use holdfast_auth::{AuthChange, Caller, CertificateIds, Denied, IssuingCa, KeyRange};
use holdfast_state::request::{Order, Put, Range, RevisionFilter};
use holdfast_state::{
    ClientCa, Command, CommandResponse, Refusal, Registration, ServingState, TenantChange,
    TenantError, TenantLimit, TenantLimits, TenantMode, TenantUid, TenantUpdate,
};
use holdfast_storage::lease::Millis;
use holdfast_storage::{Change, LogPosition, Revision, TenantId};

pub(crate) fn create(name: &str) -> Command {
    Command::Tenant(TenantChange::Create {
        name: name.to_owned(),
        limits: TenantLimits::new(),
        uid: TenantUid(
            name.bytes()
                .fold(1, |uid, byte| (uid << 8) | u128::from(byte)),
        ),
        accepts_platform_ca: true,
        has_optional_certificates: false,
        now: 1,
        owner: None,
    })
}

pub(crate) fn put(key: &str, lease: i64) -> Command {
    Command::Put(Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::from_static(b"value"),
        lease,
        previous: false,
        keep_value: false,
        keep_lease: false,
    })
}

pub(crate) fn create_tenant(group: &mut Group, name: &str) -> TenantId {
    match group.apply(&create(name)) {
        Ok(CommandResponse::Tenant(id, record)) => {
            assert_eq!(record.name, name);
            id
        }
        other => panic!("{other:?}"),
    }
}

pub(crate) fn root(group: &mut Group, id: TenantId) -> Caller {
    let tenant = group.machine().tenants().get(id).unwrap();
    let auth = tenant.auth();
    Caller::User {
        id: auth.user("root").unwrap().id,
        token: None,
    }
}

fn keys(group: &mut Group, id: TenantId) -> Vec<String> {
    let tenants = group.machine().tenants().clone();
    let range = Range {
        keys: KeyRange::All,
        limit: 0,
        revision: 0,
        order: Order::Natural,
        keys_only: true,
        count_only: false,
        filter: RevisionFilter::default(),
    };
    let found = tenants.range(&tenants.get(id).unwrap(), &range).unwrap();
    let keys = found.rows.iter().map(|row| row.key.to_vec());
    keys.map(|key| String::from_utf8(key).unwrap()).collect()
}

/// Removes the data of removed tenants, and returns their number.
fn clean(group: &mut Group) -> usize {
    let tenants = group.machine().tenants().clone();
    let mut steps = 0;
    while let Some(found) = tenants.find_purged().unwrap() {
        group.machine().drop_purged(found);
        steps += 1;
    }
    steps
}

#[test]
fn a_new_tenant_belongs_to_its_root() {
    let mut group = Group::found(&[founder(1)]);
    let a = create_tenant(&mut group, "a");
    let b = create_tenant(&mut group, "b");
    let root = root(&mut group, a);
    assert!(group.apply_by(a, &root, &put("k", 0)).is_ok());
    let nobody = group.apply_by(a, &Caller::Anonymous, &put("k", 0));
    assert_eq!(nobody, Err(Denied::Unidentified.into()));
    for id in [TenantId::DEFAULT, b] {
        assert_eq!(keys(&mut group, id), Vec::<String>::new());
        let tenant = group.machine().tenants().get(id).unwrap();
        assert_eq!((tenant.revision(), tenant.size_bytes()), (1, 0));
    }
    // Its root has no rights over the platform.
    for command in [create("c"), group::add(2, "https://m2:2380", false)] {
        let refused = group.apply_by(a, &root, &command);
        assert_eq!(refused, Err(Denied::NotPermitted.into()), "{command:?}");
    }
    group.restart(&[]);
    assert_eq!(keys(&mut group, a), ["k"]);
    assert!(group.apply_by(a, &root, &put("l", 0)).is_ok());
}

#[test]
fn a_suspended_tenant_keeps_its_leases() {
    let mut group = Group::found(&[founder(1)]);
    let a = create_tenant(&mut group, "a");
    group.machine().promote_leases(Millis(0), Millis(0));
    let caller = root(&mut group, a);
    let grant = Command::LeaseGrant { id: 5, ttl: 10 };
    assert!(group.apply_by(a, &caller, &grant).is_ok());
    let mode = |mode| {
        Command::Tenant(TenantChange::SetMode {
            name: "a".to_owned(),
            mode,
        })
    };
    let tenant = group.machine().tenants().get(a).unwrap();
    // A read-only tenant refuses writes, but its leases expire.
    group.apply(&mode(TenantMode::ReadOnly)).unwrap();
    let refused = group.apply_by(a, &caller, &put("k", 5));
    assert_eq!(refused, Err(TenantError::Suspended.into()));
    let owner = tenant.due_lease_owners(Millis(11_000))[0];
    let expired = |now| tenant.take_due_leases(owner, Millis(now), 10).expired;
    assert_eq!(expired(11_000), [5]);
    // The leases of a frozen tenant do not expire.
    group.apply(&mode(TenantMode::Frozen)).unwrap();
    assert!(tenant.serving.is(ServingState::Suspended));
    assert!(expired(20_000).is_empty());
    group.apply(&mode(TenantMode::Active)).unwrap();
    assert!(group.apply_by(a, &caller, &put("k", 5)).is_ok());
}

#[test]
fn the_data_of_a_removed_tenant_vanishes() {
    let mut group = Group::found(&[founder(1)]);
    let (a, b) = (
        create_tenant(&mut group, "a"),
        create_tenant(&mut group, "b"),
    );
    for id in [a, b] {
        let caller = root(&mut group, id);
        let grant = Command::LeaseGrant { id: 7, ttl: 1_000 };
        group.apply_by(id, &caller, &grant).unwrap();
        for key in ["1", "2", "3", "4", "5"] {
            group.apply_by(id, &caller, &put(key, 7)).unwrap();
        }
    }
    let delete = TenantChange::Delete {
        name: "a".to_owned(),
        purged_at: 5,
    };
    group.apply(&Command::Tenant(delete)).unwrap();
    let caller = root(&mut group, a);
    let refused = group.apply_by(a, &caller, &put("6", 0));
    assert_eq!(refused, Err(TenantError::Suspended.into()));
    let purge = Command::Tenant(TenantChange::Purge { id: a, now: 5 });
    let by_admin = group.apply_by(TenantId::DEFAULT, &Caller::Anonymous, &purge);
    assert_eq!(by_admin, Err(Denied::NotPermitted.into()));
    group.apply(&purge).unwrap();
    assert!(group.machine().tenants().get(a).is_none());
    let refused = group.apply_by(a, &caller, &put("6", 0));
    assert_eq!(refused, Err(TenantError::NotFound.into()));
    // Counts a tenant's rows and state records. Each letter below is a kind of record.
    let of = |group: &Group, id: TenantId| {
        let all = group.snapshot().into_iter();
        let found = all.filter(|change| match change {
            Change::PutRow(tenant, _) => *tenant == id,
            Change::PutMeta(key, _) => {
                b"rclauo".contains(&key[0]) && key[1..5] == id.0.to_be_bytes()
            }
            other => panic!("{other:?}"),
        });
        found.count()
    };
    let kept = of(&group, b);
    // The removal of the data continues after a restart.
    group.restart(&[]);
    assert!(of(&group, a) > 5);
    assert_eq!(clean(&mut group), 1);
    assert_eq!(of(&group, a), 0);
    assert_eq!(of(&group, b), kept);
    group.restart(&[]);
    assert_eq!(clean(&mut group), 0);
    assert_eq!(keys(&mut group, b), ["1", "2", "3", "4", "5"]);
    assert!(create_tenant(&mut group, "a") > b);
}

#[test]
fn each_tenant_has_its_own_quota() {
    let mut group = Group::found(&[founder(1)]);
    let (a, b) = (
        create_tenant(&mut group, "a"),
        create_tenant(&mut group, "b"),
    );
    let limit = |set, reset| {
        Command::Tenant(TenantChange::from(TenantUpdate {
            name: "a".to_owned(),
            set,
            reset,
            ..TenantUpdate::default()
        }))
    };
    let set = [(TenantLimit::Bytes, 1_000)].into();
    group.apply(&limit(set, Vec::new())).unwrap();
    group.restart(&[]);
    let tenants = group.machine().tenants().clone();
    assert!(!tenants.get(a).unwrap().has_space(2_000));
    assert!(tenants.get(b).unwrap().has_space(2_000));
    let reset = vec![TenantLimit::Bytes];
    group.apply(&limit(TenantLimits::new(), reset)).unwrap();
    assert!(tenants.get(a).unwrap().has_space(2_000));
}

/// Otherwise an administrator could register a CA after losing that role.
#[test]
fn client_cas_are_not_replaced_if_users_have_changed_since_the_authorization() {
    let mut group = Group::found(&[founder(1)]);
    let a = create_tenant(&mut group, "a");
    let authorized_now = |group: &mut Group| {
        let registration = Registration {
            generation: 1,
            client_cas: Vec::new(),
            accepts_platform_ca: true,
        };
        Command::SetClientCas(registration, group.machine().position().index)
    };
    let (command, root) = (authorized_now(&mut group), root(&mut group, a));
    let refused = group.apply_by(TenantId::DEFAULT, &Caller::Server, &command);
    assert_eq!(refused, Err(Refusal::Tenant(TenantError::Default)));
    let add = AuthChange::UserAdd {
        name: "u".to_owned(),
        password: None,
    };
    group.apply_by(a, &root, &Command::Auth(add)).unwrap();
    for _ in 0..2 {
        assert_eq!(
            group.apply_by(a, &root, &command),
            Err(TenantError::StaleRegistration.into())
        );
        group.restart(&[]);
    }
    let command = authorized_now(&mut group);
    assert!(group.apply_by(a, &root, &command).is_ok());
}

#[test]
fn a_removed_ca_is_refused_from_that_position_in_the_log_also_after_a_restart() {
    let mut group = Group::found(&[founder(1)]);
    let a = create_tenant(&mut group, "a");
    let root = root(&mut group, a);
    let cas = [
        IssuingCa::Platform,
        IssuingCa::Tenant([1; 16]),
        IssuingCa::Tenant([2; 16]),
    ];
    for number in [1, 2] {
        let registration = Registration {
            generation: number.into(),
            client_cas: vec![ClientCa {
                key_sha256: [number; 32],
                subject_sha256: [number; 32],
                not_after: 9,
                sequence: 0,
                certificate: Bytes::from_static(b"CA"),
            }],
            accepts_platform_ca: false,
        };
        let replace = Command::SetClientCas(registration, group.machine().position().index);
        group.apply_by(a, &root, &replace).unwrap();
        for ca in cas.repeat(2) {
            let ids = CertificateIds::new([].into_iter(), None, 0, Some(ca));
            let outcome = group.apply_by(a, &root.with_certificate(Some(&ids)), &put("k", 0));
            let is_removed = ca != cas[usize::from(number)];
            assert_eq!(
                outcome.err(),
                is_removed.then_some(Denied::Revoked.into()),
                "{ca:?}"
            );
            group.restart(&[]);
        }
    }
}

/// The rule for leases is one of the whole group. It must not depend on when a member was restarted
/// with other settings, or when a tenant was created.
#[test]
fn leases_of_all_tenants_get_owners_at_once() {
    let mut group = Group::found(&[founder(1)]);
    let a = create_tenant(&mut group, "a");
    let owned = |group: &mut Group, id: TenantId| {
        let tenant = group.machine().tenants().get(id).unwrap();
        tenant.leases.are_owned()
    };
    assert!(!owned(&mut group, a));
    group.apply(&Command::EnableLeaseOwnership).unwrap();
    let b = create_tenant(&mut group, "b");
    for _ in 0..2 {
        for id in [TenantId::DEFAULT, a, b] {
            assert!(owned(&mut group, id), "{id}");
        }
        group.restart(&[]);
    }
}

#[test]
fn an_index_is_loaded_only_for_commands_that_need_it() {
    let mut group = Group::found(&[founder(1)]);
    let a = create_tenant(&mut group, "a");
    let apply = |group: &mut Group, command| group.apply_by(a, &Caller::Server, &command);
    let tenant = group.machine().tenants().get(a).unwrap();
    apply(&mut group, Command::LeaseGrant { id: 1, ttl: 9 }).unwrap();
    for command in [put("k", 0), put("k", 0), put("leased", 1)] {
        apply(&mut group, command).unwrap();
    }
    apply(&mut group, Command::Compact { revision: 4 }).unwrap();
    // The index stays loaded until it is pruned, the pruned rows are dropped, and no pin is left.
    assert!(group.machine().unload_index(&tenant).is_none());
    let (dropped, _) = tenant.index.prune(10);
    assert!(group.machine().unload_index(&tenant).is_none());
    group
        .machine()
        .drop_rows(&tenant, dropped, Default::default());
    let pin = tenant.index.pin();
    assert!(group.machine().unload_index(&tenant).is_none());
    drop(pin);
    assert!(group.machine().unload_index(&tenant).is_some());

    // These commands need no index.
    apply(&mut group, Command::LeaseGrant { id: 2, ttl: 9 }).unwrap();
    apply(&mut group, Command::LeaseCheckpoint(vec![(1, 5)])).unwrap();
    apply(&mut group, Command::LeaseRevoke { id: 2 }).unwrap();
    let repeated = apply(&mut group, Command::Compact { revision: 4 });
    assert_eq!(repeated, Err(Refusal::Compacted));
    assert_eq!((tenant.revision(), tenant.keys()), (4, 2));
    assert!(!tenant.index.is_loaded());
    // Revoking a lease with a key loads the index.
    apply(&mut group, Command::LeaseRevoke { id: 1 }).unwrap();
    assert_eq!(keys(&mut group, a), ["k"]);
}

#[test]
fn an_index_whose_rows_are_missing_begins_a_quarantine() {
    let mut group = Group::found(&[founder(1)]);
    let a = create_tenant(&mut group, "a");
    group.apply_by(a, &Caller::Server, &put("k", 0)).unwrap();
    let machine = group.machine();
    let (tenant, position) = (machine.tenants().get(a).unwrap(), machine.position());
    machine.unload_index(&tenant).unwrap();
    let lost = vec![Change::DropRow(a, Revision::first(2))];
    machine.tenants().store().stage(position, lost);
    assert!(matches!(tenant.load_index(), Err(Refusal::Damaged(_))));
    let mut entry = Vec::new();
    put("k", 0).encode(a, &Caller::Server, &mut entry);
    let next = LogPosition {
        index: position.index + 1,
        ..position
    };
    let applied = machine.apply(next, entry.into(), Millis(0), &mut Vec::new());
    assert!(applied.is_ok() && tenant.quarantine.is_active());
    assert_eq!(tenant.revision(), 2);
}
