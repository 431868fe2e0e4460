//! Batches of changes, and the callers of issuers.

use super::{keys, role_add, role_delete, user_add};
use holdfast_auth::token::IssuerKeys;
use holdfast_auth::{
    AccessChanges, AccessSpec, Applied, AuthChange, AuthError, AuthState, BindingError, Caller,
    Denied, Duty, Issuer, Permission, PermissionKind, RecordChange, Role, UserLimits, UserSpec,
    Verb,
};
use proptest::collection::{btree_map, btree_set, vec};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

fn names(all: &[&str]) -> BTreeSet<Arc<str>> {
    all.iter().copied().map(Arc::from).collect()
}

/// A role that may read these keys.
fn reader(of: impl IntoIterator<Item = String>) -> Arc<Role> {
    let read = |key: String| Permission {
        keys: keys(&key, ""),
        kind: PermissionKind::Read,
    };
    Arc::new(Role::of(of.into_iter().map(read).collect()).unwrap())
}

fn user(roles: BTreeSet<Arc<str>>) -> UserSpec {
    UserSpec {
        roles: roles.into(),
        ..UserSpec::default()
    }
}

/// An issuer that binds `roles` to the group `dev`.
fn issuer(audience: &str, roles: BTreeSet<Arc<str>>) -> Arc<Issuer> {
    Arc::new(Issuer {
        url: "https://idp".into(),
        audience: audience.into(),
        subject_claim: "sub".into(),
        groups_claim: "groups".into(),
        subjects: [].into(),
        groups: [("dev".into(), roles)].into(),
        // The audience `b` has the format of level 2.
        keys: IssuerKeys::new("{}").filter(|_| audience == "b"),
        requires_uid: audience == "b",
    })
}

fn apply(state: &mut AuthState, spec: &AccessSpec, prune: bool) -> Result<Applied, AuthError> {
    let changes = state.spec().changes_to(spec, prune, state.revision());
    assert_eq!(AccessChanges::decode(&changes.encode()).unwrap(), changes);
    state.apply(&AuthChange::Batch(changes.into()))
}

fn spec() -> impl Strategy<Value = AccessSpec> {
    let role_name = || "[r-t]".prop_map(Arc::<str>::from);
    let held = || btree_set(role_name(), 0..3);
    let users = (held(), proptest::option::of(1..3_u64)).prop_map(|(roles, weight)| UserSpec {
        limits: UserLimits {
            weight,
            ..UserLimits::default()
        },
        ..user(roles)
    });
    (
        btree_map(role_name(), vec("[a-c]", 0..3).prop_map(reader), 0..4),
        btree_map("[u-x]".prop_map(Arc::from), users, 0..4),
        btree_map(
            "[ij]".prop_map(Arc::from),
            ("[ab]", held()).prop_map(|(audience, roles)| issuer(&audience, roles)),
            0..2,
        ),
    )
        .prop_map(|(roles, users, issuers)| AccessSpec {
            roles,
            users,
            issuers,
        })
}

proptest! {
    #[test]
    fn a_batch_is_applied_whole_and_its_records_restore_the_state(
        steps in vec((spec(), any::<bool>()), 1..12),
    ) {
        let (mut state, mut stored) = (AuthState::new(), BTreeMap::new());
        for (spec, prune) in steps {
            let before = state.clone();
            let Ok(applied) = apply(&mut state, &spec, prune) else {
                prop_assert_eq!(&state, &before);
                continue;
            };
            for record in applied.records {
                match record {
                    RecordChange::Put(key, value) => stored.insert(key, value),
                    RecordChange::Drop(key) => stored.remove(&key),
                };
            }
            prop_assert_eq!(state.spec().changes_to(&spec, prune, 0).count(), 0);
            prop_assert!(state.records().eq(stored.clone()));
            prop_assert_eq!(&AuthState::restore(state.records()).unwrap(), &state);
            // A user gets a new epoch exactly if its roles have changed.
            for (old, new) in before.users().filter_map(|old| Some((old, state.user(&old.name)?))) {
                prop_assert_eq!(old.epoch == new.epoch, old.roles == new.roles);
            }
        }
    }
}

/// Creates or replaces the issuer `corp`, with these roles for the group `dev`.
fn bind(state: &mut AuthState, audience: &str, roles: &[&str]) -> Result<Applied, AuthError> {
    let spec = AccessSpec {
        issuers: [("corp".into(), issuer(audience, names(roles)))].into(),
        ..AccessSpec::default()
    };
    apply(state, &spec, false)
}

/// The group `dev` has the role `r`. The roles `r`, `s` and `t` each read the keys 0 to 999.
pub(super) fn with_issuer() -> (AuthState, Caller) {
    let (mut state, role) = (
        AuthState::new(),
        reader((0..1_000).map(|key| key.to_string())),
    );
    let spec = AccessSpec {
        roles: ["r", "s", "t"]
            .map(|name| (name.into(), role.clone()))
            .into(),
        users: [("root".into(), user(names(&["root"])))].into(),
        ..AccessSpec::default()
    };
    apply(&mut state, &spec, false).unwrap();
    state.apply(&AuthChange::Enable).unwrap();
    bind(&mut state, "a", &["r"]).unwrap();
    let caller = state
        .oidc_caller("corp", "root", &["dev".into()].into())
        .unwrap();
    (state, Caller::Oidc(caller))
}

#[test]
fn an_oidc_caller_follows_its_bindings_until_the_issuer_settings_change() {
    let (mut state, caller) = with_issuer();
    // Whether the caller may read a key, and whether it may make backups.
    let rights = |state: &AuthState| {
        state.stream_access(&caller).map(|access| {
            (
                access.allows(Verb::Read, &keys("1", "")),
                access.has_duty(Duty::Backup),
            )
        })
    };
    assert_eq!(rights(&state), Ok((true, false)));
    bind(&mut state, "a", &["holdfast:backup"]).unwrap();
    assert_eq!(rights(&state), Ok((false, true)));
    // Another audience invalidates the caller, and going back does not restore it.
    for audience in ["b", "a"] {
        bind(&mut state, audience, &["r"]).unwrap();
        assert_eq!(rights(&state), Err(Denied::InvalidToken));
    }
}

#[test]
fn a_new_role_does_not_inherit_the_bindings_of_a_deleted_one() {
    let (mut state, caller) = with_issuer();
    for change in [role_delete("r"), role_add("r")] {
        state.apply(&change).unwrap();
        assert_eq!(state.access(&caller).err(), Some(Denied::NotPermitted));
        assert_eq!(AuthState::restore(state.records()).unwrap(), state);
    }
}

#[test]
fn an_issuer_cannot_grant_admin_roles_or_too_many_permissions() {
    let (mut state, _) = with_issuer();
    for role in ["root", "holdfast:platform-admin"] {
        assert!(matches!(
            bind(&mut state, "a", &[role]),
            Err(AuthError::InvalidIssuer(_))
        ));
    }
    for (roles, error) in [
        (&["r", "s"][..], None),
        (&["r", "s", "t"], Some(BindingError::TooLarge)),
    ] {
        bind(&mut state, "a", roles).unwrap();
        assert_eq!(
            state
                .oidc_caller("corp", "ada", &["dev".into()].into())
                .err(),
            error
        );
    }
}

#[test]
fn no_user_is_named_like_a_caller_of_an_issuer() {
    assert_eq!(
        with_issuer().0.apply(&user_add("corp:ada")),
        Err(AuthError::NameOfIssuer)
    );
    let mut state = AuthState::new();
    state.apply(&user_add("corp:ada")).unwrap();
    assert_eq!(bind(&mut state, "a", &[]), Err(AuthError::NameOfIssuer));
}

#[test]
fn long_keys_count_for_each_user_whose_roles_must_be_merged() {
    let spec = AccessSpec {
        roles: ["r", "s"]
            .map(|name| (name.into(), reader(["k".repeat(1 << 20)])))
            .into(),
        users: (0..1_000)
            .map(|number| (number.to_string().into(), user(names(&["r", "s"]))))
            .collect(),
        ..AccessSpec::default()
    };
    assert!(matches!(
        apply(&mut AuthState::new(), &spec, false),
        Err(AuthError::TooMany(_))
    ));
}

#[test]
fn a_rollback_exempts_no_issuer_from_the_uid_but_an_unchanged_one() {
    let (state, _) = with_issuer();
    for (audience, role, requires_uid) in
        [("a", "r", false), ("a", "s", true), ("forged", "r", true)]
    {
        let mut backup = state.clone();
        bind(&mut backup, audience, &[role]).unwrap();
        let (next, _) = state.replaced_by(&backup).unwrap();
        assert_eq!(next.spec().issuers["corp"].requires_uid, requires_uid);
    }
}
