//! How changes affect callers: policies, required roles, tokens and streams.

use super::{
    ARGON2ID, READ, WRITE, apply, forbid, grant, hash, keys, password, permit, revoke, role_add,
    role_delete, user_add, user_delete,
};
use holdfast_auth::{
    Access, Affected, AuthChange, AuthState, Caller, Denied, KeyRange, Policy, RequiredAccess,
    RequiredRole, TokenEpochs, UserId, Verb, bounds,
};
use std::sync::Arc;

struct TestRequest<'a>(RequiredRole<'a>, &'a [(Verb, KeyRange)]);

impl RequiredAccess for TestRequest<'_> {
    fn required_role(&self) -> RequiredRole<'_> {
        self.0
    }

    fn required_access(&self, demand: &mut dyn FnMut(Verb, &KeyRange)) {
        for (verb, keys) in self.1 {
            demand(*verb, keys);
        }
    }
}

const NOTHING: TestRequest<'_> = TestRequest(RequiredRole::Any, &[]);

/// Authentication is on; `ada` may read `a` through the role `reader`, `bob` has no role.
fn enabled_state() -> AuthState {
    let mut state = AuthState::new();
    for change in [
        user_add("root"),
        grant("root", "root"),
        role_add("reader"),
        permit("reader", "a", "", READ),
        user_add("ada"),
        grant("ada", "reader"),
        user_add("bob"),
        AuthChange::Enable,
    ] {
        apply(&mut state, change);
    }
    state
}

fn by_certificate(state: &AuthState, name: &str) -> Caller {
    Caller::User {
        id: state.user(name).unwrap().id,
        token: None,
    }
}

fn by_token(state: &AuthState, name: &str) -> Caller {
    let user = state.user(name).unwrap();
    Caller::User {
        id: user.id,
        token: Some(TokenEpochs {
            epoch: user.epoch,
            credential: user.credential,
        }),
    }
}

fn external(roles: &[&str]) -> Caller {
    let roles: Vec<Arc<str>> = roles.iter().map(|&role| role.into()).collect();
    Caller::External {
        subject: "guest".into(),
        roles: roles.into(),
    }
}

fn refusal(
    state: &AuthState,
    caller: &Caller,
    policy: Policy,
    request: TestRequest<'_>,
) -> Option<Denied> {
    state.authorize(caller, policy, request).err()
}

#[test]
fn root_of_another_tenant_does_not_administer_the_platform() {
    let state = enabled_state();
    let change_members = TestRequest(RequiredRole::PlatformAdmin, &[]);
    let root = by_certificate(&state, "root");
    let denied = Some(Denied::NotPermitted);
    assert_eq!(refusal(&state, &root, Policy::TenantAdmin, NOTHING), None);
    assert_eq!(
        refusal(&state, &root, Policy::PlatformAdmin, NOTHING),
        denied
    );
    // The state machine authorizes each command again, without the RPC's policy.
    assert_eq!(
        refusal(&state, &root, Policy::Authenticated, change_members),
        denied
    );
    let platform = state.of_platform();
    let root = by_certificate(&platform, "root");
    assert_eq!(
        refusal(&platform, &root, Policy::PlatformAdmin, NOTHING),
        None
    );
}

#[test]
fn each_policy_admits_only_its_kind_of_caller() {
    let state = enabled_state().of_platform();
    let admin = Some(Denied::NotPermitted);
    let anonymous = Some(Denied::Unidentified);
    // Each case: a policy, its refusal of a user without `root`, and that of an anonymous caller.
    for (policy, of_ada, of_nobody) in [
        (Policy::Public, None, None),
        (Policy::Authenticated, None, anonymous),
        (Policy::KeyScoped, None, anonymous),
        (Policy::TenantAdmin, admin, anonymous),
        (Policy::PlatformAdmin, admin, anonymous),
    ] {
        let ada = by_token(&state, "ada");
        let root = by_certificate(&state, "root");
        assert_eq!(refusal(&state, &ada, policy, NOTHING), of_ada, "{policy:?}");
        assert_eq!(
            refusal(&state, &external(&["reader"]), policy, NOTHING),
            of_ada
        );
        assert_eq!(
            refusal(&state, &Caller::Anonymous, policy, NOTHING),
            of_nobody
        );
        assert_eq!(refusal(&state, &root, policy, NOTHING), None);
        let off = AuthState::new().of_platform();
        assert_eq!(refusal(&off, &Caller::Anonymous, policy, NOTHING), None);
    }
}

#[test]
fn a_public_request_that_requires_access_is_still_checked() {
    let state = enabled_state();
    let read = [(Verb::Read, keys("a", ""))];
    for request in [
        TestRequest(RequiredRole::Any, &read),
        TestRequest(RequiredRole::Admin, &[]),
    ] {
        let refused = refusal(&state, &Caller::Anonymous, Policy::Public, request);
        assert_eq!(refused, Some(Denied::Unidentified));
    }
}

#[test]
fn a_required_role_admits_the_named_user_or_holders_of_the_role() {
    let mut state = enabled_state();
    let ada = by_certificate(&state, "ada");
    let check = |state: &AuthState, caller: &Caller, required_role: RequiredRole<'_>| {
        refusal(
            state,
            caller,
            Policy::Authenticated,
            TestRequest(required_role, &[]),
        )
        .is_none()
    };
    assert!(check(&state, &ada, RequiredRole::AdminOrUser("ada")));
    assert!(!check(&state, &ada, RequiredRole::AdminOrUser("bob")));
    assert!(check(&state, &ada, RequiredRole::AuditorOrHolder("reader")));
    assert!(!check(&state, &ada, RequiredRole::AuditorOrHolder("other")));
    assert!(!check(&state, &ada, RequiredRole::AuditorOrHolder("root")));
    assert!(!check(&state, &ada, RequiredRole::Admin));
    // An external caller holds only roles that exist, never `root`, and is no named user.
    let guest = external(&["reader", "no such role", "root"]);
    assert!(check(
        &state,
        &guest,
        RequiredRole::AuditorOrHolder("reader")
    ));
    for required_role in [
        RequiredRole::AuditorOrHolder("no such role"),
        RequiredRole::AuditorOrHolder("root"),
        RequiredRole::AdminOrUser("guest"),
    ] {
        assert!(!check(&state, &guest, required_role), "{required_role:?}");
    }
    // The same applies if the role has a record.
    apply(&mut state, role_add("root"));
    assert!(!check(
        &state,
        &guest,
        RequiredRole::AuditorOrHolder("root")
    ));
    assert!(!state.access(&guest).unwrap().is_admin());
}

#[test]
fn a_user_may_change_their_own_password_and_nobody_elses() {
    let state = enabled_state();
    let ada = by_token(&state, "ada");
    let try_it = |change: AuthChange| state.authorize(&ada, Policy::Authenticated, change);
    assert!(try_it(password("ada")).is_ok());
    for change in [
        password("bob"),
        password("root"),
        AuthChange::Disable,
        grant("ada", "root"),
        user_delete("ada"),
        permit("reader", "b", "", READ),
        AuthChange::UpgradePassword {
            user: state.user("ada").unwrap().id,
            credential: state.user("ada").unwrap().credential,
            password: hash(ARGON2ID),
        },
    ] {
        assert_eq!(
            try_it(change.clone()).err(),
            Some(Denied::NotPermitted),
            "{change:?}"
        );
    }
}

fn may_read_a(access: Result<Access<'_>, Denied>) -> Result<bool, Denied> {
    access.map(|access| access.allows(Verb::Read, &keys("a", "")))
}

/// etcd#13300, #19828: in etcd, any change invalidates every JWT.
#[test]
fn a_token_is_invalidated_only_by_a_change_of_its_own_user() {
    let mut state = enabled_state();
    let token = by_token(&state, "ada");
    // Changes of other users, of permissions, and of only the hash leave the token valid.
    for change in [
        user_add("cleo"),
        grant("bob", "reader"),
        password("bob"),
        permit("reader", "b", "", READ),
        role_add("other"),
        permit("other", "c", "", READ),
        AuthChange::UpgradePassword {
            user: state.user("ada").unwrap().id,
            credential: state.user("ada").unwrap().credential,
            password: hash(ARGON2ID),
        },
    ] {
        apply(&mut state, change.clone());
        assert_eq!(may_read_a(state.access(&token)), Ok(true), "{change:?}");
    }
    // Each change of the user invalidates the token for requests. The second value says whether an
    // open stream may still read `a`.
    for (change, of_streams) in [
        (grant("ada", "other"), Ok(true)),
        (revoke("ada", "other"), Ok(true)),
        (role_delete("reader"), Ok(false)),
        (password("ada"), Err(Denied::InvalidToken)),
        (user_delete("ada"), Err(Denied::NotPermitted)),
    ] {
        let token = by_token(&state, "ada");
        assert!(state.access(&token).is_ok());
        apply(&mut state, change.clone());
        let expected = of_streams.map(|_| ()).err().unwrap_or(Denied::InvalidToken);
        assert_eq!(state.access(&token).err(), Some(expected), "{change:?}");
        assert_eq!(
            may_read_a(state.stream_access(&token)),
            of_streams,
            "{change:?}"
        );
    }
}

#[test]
fn a_recreated_user_has_a_new_identity() {
    let mut state = enabled_state();
    let (token, certificate) = (by_token(&state, "ada"), by_certificate(&state, "ada"));
    let old = Arc::clone(state.user("ada").unwrap());
    apply(&mut state, user_delete("ada"));
    apply(&mut state, user_add("ada"));
    apply(&mut state, grant("ada", "reader"));
    let new = state.user("ada").unwrap();
    assert!(new.id > old.id && new.epoch > old.epoch && new.credential > old.credential);
    for caller in [token, certificate] {
        assert_eq!(state.access(&caller).err(), Some(Denied::NotPermitted));
        assert_eq!(
            state.stream_access(&caller).err(),
            Some(Denied::NotPermitted)
        );
    }
    assert_ne!(
        by_token(&state, "ada").owner(),
        Caller::User {
            id: old.id,
            token: None
        }
        .owner()
    );
}

#[test]
fn a_hash_upgrade_has_no_effect_if_the_password_has_changed() {
    let mut state = enabled_state();
    let ada = Arc::clone(state.user("ada").unwrap());
    let upgrade = |user: UserId, credential: u64| AuthChange::UpgradePassword {
        user,
        credential,
        password: hash(ARGON2ID),
    };
    let before = state.clone();
    for change in [
        upgrade(ada.id, ada.credential + 1),
        upgrade(UserId(999), 999),
    ] {
        let applied = state.apply(&change).unwrap();
        assert!(applied.records.is_empty() && applied.affected == Affected::Nobody);
        assert_eq!(state, before);
    }
    let applied = state.apply(&upgrade(ada.id, ada.credential)).unwrap();
    assert_eq!(applied.affected, Affected::Nobody);
    let after = state.user("ada").unwrap();
    assert_eq!(after.password, Some(hash(ARGON2ID)));
    assert_eq!((after.epoch, after.credential), (ada.epoch, ada.credential));
    assert_eq!(state.revision(), before.revision());

    // If the password was removed since, the upgrade does not restore it.
    let without = AuthChange::UserChangePassword {
        name: "ada".into(),
        password: None,
    };
    apply(&mut state, without);
    let credential = state.user("ada").unwrap().credential;
    for credential in [ada.credential, credential] {
        apply(&mut state, upgrade(ada.id, credential));
        assert_eq!(state.user("ada").unwrap().password, None);
    }
}

/// Names of affected users, with `-` before deleted ones, and affected roles.
fn names(state: &AuthState, affected: &Affected) -> String {
    match affected {
        Affected::Nobody => "nobody".into(),
        Affected::Everyone => "everyone".into(),
        Affected::ExternalCallersNamed(name) => format!("external callers named {name}"),
        Affected::Some { users, roles } => {
            let users = users.iter().map(|(id, user)| match user {
                Some(user) => {
                    assert_eq!(state.user_by_id(*id), Some(user));
                    user.name.to_string()
                }
                None => format!("-{}", id.0),
            });
            let roles = roles.iter().map(|role| format!("role {role}"));
            users.chain(roles).collect::<Vec<_>>().join(", ")
        }
    }
}

#[test]
fn a_change_reports_the_affected_callers() {
    let mut state = enabled_state();
    let ada = state.user("ada").unwrap().id.0;
    let gone = format!("-{ada}");
    for (change, expected) in [
        (AuthChange::Enable, "nobody"),
        (user_add("cleo"), "external callers named cleo"),
        (role_add("r"), "nobody"),
        (permit("r", "x", "", READ), "role r"),
        (grant("bob", "reader"), "bob"),
        (grant("bob", "reader"), "nobody"),
        (permit("reader", "b", "", READ), "ada, bob, role reader"),
        (permit("reader", "b", "", READ), "nobody"),
        (permit("reader", "b", "", WRITE), "ada, bob, role reader"),
        (forbid("reader", "b", ""), "ada, bob, role reader"),
        (password("bob"), "bob"),
        (revoke("bob", "reader"), "bob"),
        (forbid("reader", "a", ""), "ada, role reader"),
        (role_delete("reader"), "ada, role reader"),
        (role_add("root"), "nobody"),
        (permit("root", "a", "", READ), "nobody"),
        (user_delete("ada"), &gone),
        (AuthChange::Disable, "everyone"),
        (AuthChange::Disable, "nobody"),
        (role_delete("root"), "root, role root"),
    ] {
        let affected = apply(&mut state, change.clone());
        assert_eq!(names(&state, &affected), expected, "{change:?}");
    }
}

#[test]
fn an_external_caller_has_what_its_roles_grant_together() {
    let mut state = enabled_state();
    apply(&mut state, role_add("next"));
    apply(&mut state, permit("next", "a\0", "c", READ));
    let read = |state: &AuthState, roles: &[&str], key: &str, end: &str| {
        let caller = external(roles);
        let access = state.access(&caller).unwrap();
        access.allows(Verb::Read, &keys(key, end))
    };
    assert!(read(&state, &["reader", "next"], "a", "c"));
    assert!(!read(&state, &["reader"], "a", "c"));
    assert!(!read(&state, &["next"], "a", "c"));
    assert!(!read(&state, &["root"], "a", ""));
    assert!(read(&state, &[], "b", "a"), "an empty span has no keys");
    apply(&mut state, forbid("next", "a\0", "c"));
    assert!(!read(&state, &["reader", "next"], "a", "c"));

    // A caller without a name, or with too many roles, is refused.
    let nameless = Caller::External {
        subject: "".into(),
        roles: Arc::new(["reader".into()]),
    };
    assert_eq!(state.access(&nameless).err(), Some(Denied::Unidentified));
    let many: Vec<String> = (0..=bounds::ROLES_PER_USER)
        .map(|n| n.to_string())
        .collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    assert_eq!(
        state.access(&external(&many)).err(),
        Some(Denied::NotPermitted)
    );
}

#[test]
fn debug_output_never_contains_a_password_hash() {
    let state = enabled_state();
    let change = password("ada");
    let applied = state.clone().apply(&change).unwrap();
    let shown = format!("{state:?} {change:?} {applied:?}");
    assert!(shown.contains("ada") && !shown.contains("$2a$") && !shown.contains("$argon2"));
}
