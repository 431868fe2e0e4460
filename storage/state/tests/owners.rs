//! The bounds and the format level of a tenant's owner.

use crate::node::Node;
use crate::tenants::create;
use holdfast_state::{
    Command, InvalidOwner, MoveStep, Refusal, TenantChange, TenantLimit, TenantOwner, TenantRecord,
    TenantUid, TenantUpdate,
};

#[test]
fn an_owner_needs_a_printable_name_and_bounded_data() {
    TenantOwner::new(&"n".repeat(512), &vec![0; 32 << 10]).unwrap();
    for (name, bytes) in [
        ("", 1),
        ("a\n", 0),
        (&"n".repeat(513), 0),
        ("a", (32 << 10) + 1),
    ] {
        assert_eq!(TenantOwner::new(name, &vec![0; bytes]), Err(InvalidOwner));
    }
}

#[test]
fn the_debug_form_of_an_owner_lacks_its_data() {
    let owner = TenantOwner::new("a/b", b"secret").unwrap();
    assert_eq!(format!("{owner:?}"), r#"TenantOwner { name: "a/b", .. }"#);
}

#[test]
fn no_command_has_an_owner_or_an_address_with_limits_before_the_finalization() {
    let mut node = Node::new();
    let mut check = |change| {
        node.machine()
            .tenants()
            .check_readable(&Command::Tenant(change))
    };
    let address = TenantUpdate {
        client_url: Some(String::new()),
        ..TenantUpdate::default()
    };
    assert_eq!(check(address.clone().into()), Ok(()));

    let some = TenantOwner::new("a/b", b"").ok();
    let Command::Tenant(mut create) = create("a") else {
        panic!("no change of the tenants")
    };
    if let TenantChange::Create { owner, .. } = &mut create {
        owner.clone_from(&some);
    }
    let record = Box::new(TenantRecord {
        owner: some.clone(),
        ..TenantRecord::default()
    });
    let step = |step| TenantChange::Move {
        uid: TenantUid(1),
        id: 1,
        step,
    };
    let set = |owner| TenantUpdate {
        owner: Some(owner),
        ..TenantUpdate::default()
    };
    let with_limits = TenantUpdate {
        reset: vec![TenantLimit::Keys],
        ..address
    };
    for change in [
        create,
        set(some).into(),
        set(None).into(),
        with_limits.into(),
        step(MoveStep::Receive(record.clone())),
        step(MoveStep::Open(record)),
    ] {
        assert_eq!(check(change), Err(Refusal::NotFinalized(2)));
    }
}
