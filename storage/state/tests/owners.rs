//! The bounds of a tenant's owner.

use holdfast_state::{InvalidOwner, TenantOwner};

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
