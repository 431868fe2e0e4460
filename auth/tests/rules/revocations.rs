//! The list of revocations.

use super::{batches::with_issuer, role_add, user_add, user_delete};
use holdfast_auth::{
    AuthChange, AuthError, AuthState, Caller, CertificateIds, Denied, Revocation, RevocationId,
    RevocationTarget, bounds,
};

const CA: [u8; 32] = [1; 32];
const INTERMEDIATE: [u8; 32] = [2; 32];

fn certificate(serial: &str, issuer: Option<[u8; 32]>) -> RevocationTarget {
    RevocationTarget::Certificate {
        serial: serial.into(),
        issuer,
    }
}

fn user(name: &str, issued_before: u64) -> RevocationTarget {
    RevocationTarget::User {
        name: name.into(),
        issued_before,
    }
}

fn subject(url: &str, subject: &str) -> RevocationTarget {
    RevocationTarget::Subject {
        issuer_url: url.into(),
        subject: subject.into(),
    }
}

fn revoke(
    state: &mut AuthState,
    targets: impl IntoIterator<Item = RevocationTarget>,
) -> Result<(), AuthError> {
    let entries = targets.into_iter().map(|target| Revocation {
        target,
        revoked_at: 7,
        revoked_by: "root".into(),
    });
    state
        .apply(&AuthChange::Revoke(entries.collect()))
        .map(drop)
}

/// Decides about ann's certificate `a`, issued at 100 by an intermediate CA with the number `b`.
fn decide(state: &AuthState) -> Option<Denied> {
    let ids = CertificateIds::new(
        [("a", &INTERMEDIATE), ("b", &CA)].into_iter(),
        Some("ann"),
        100,
        None,
    );
    state
        .access(&Caller::Anonymous.with_certificate(Some(&ids)))
        .err()
}

#[test]
fn an_entry_revokes_only_its_certificates_even_without_authentication() {
    for (target, is_revoked) in [
        (certificate("a", None), true),
        (certificate("a", Some(INTERMEDIATE)), true),
        (certificate("a", Some(CA)), false),
        (certificate("b", Some(CA)), true),
        (certificate("b", None), false),
        (user("ann", 101), true),
        (user("ann", 100), false),
        (user("a", 101), false),
    ] {
        let mut state = AuthState::new();
        revoke(&mut state, [target.clone()]).unwrap();
        assert_eq!(
            decide(&state),
            is_revoked.then_some(Denied::Revoked),
            "{target:?}"
        );
        assert_eq!(AuthState::restore(state.records()).as_ref(), Ok(&state));
        state
            .apply(&AuthChange::Unrevoke([target.id()].into()))
            .unwrap();
        assert_eq!(decide(&state), None);
    }
}

#[test]
fn the_id_of_a_revocation_is_that_of_the_documented_format() {
    assert_eq!(user("ann", 1).id(), RevocationId(0x78b7_a735_ca42_3d04));
}

#[test]
fn a_revocation_outlasts_an_earlier_time_a_new_user_of_its_name_and_a_rollback() {
    let mut state = AuthState::new();
    state.apply(&user_add("ann")).unwrap();
    let backup = state.clone();
    revoke(&mut state, [user("ann", 101), user("ann", 50)]).unwrap();
    state.apply(&user_delete("ann")).unwrap();
    state.apply(&user_add("ann")).unwrap();
    assert_eq!(
        decide(&state.replaced_by(&backup).unwrap().0),
        Some(Denied::Revoked)
    );
}

#[test]
fn a_revoked_subject_loses_the_roles_of_its_groups_and_others_keep_them() {
    let (mut state, caller) = with_issuer();
    let url = state.issuers().next().unwrap().1.url.clone();
    revoke(
        &mut state,
        [
            subject(&url, "other"),
            subject("https://other.test", "root"),
        ],
    )
    .unwrap();
    assert_eq!(state.stream_access(&caller).err(), None);
    revoke(&mut state, [subject(&url, "root")]).unwrap();
    assert_eq!(
        state.stream_access(&caller).err(),
        Some(Denied::NotPermitted)
    );
    assert!(!state.has_owner(&caller.owner().unwrap()));
    assert_eq!(AuthState::restore(state.records()), Ok(state));
}

#[test]
fn a_full_list_is_bounded_but_never_prevents_shutting_out_a_user() {
    let (mut state, full) = (AuthState::new(), Err(AuthError::TooManyRevocations));
    state.apply(&user_add("ann")).unwrap();
    let serials = |count| (0..count).map(|number| certificate(&format!("f{number:x}"), None));
    // A change with too many certificates adds none of them.
    assert_eq!(
        revoke(&mut state, serials(bounds::REVOKED_CERTIFICATES + 1)),
        full
    );
    assert_eq!(state.revocations().len(), 0);
    revoke(&mut state, serials(bounds::REVOKED_CERTIFICATES)).unwrap();
    // Subjects still fit after the certificates, up to a limit that also holds for unknown users.
    let subjects =
        (bounds::REVOKED_CERTIFICATES..bounds::REVOCATIONS).map(|it| subject("u", &it.to_string()));
    revoke(&mut state, subjects).unwrap();
    assert_eq!(revoke(&mut state, [user("absent", 1)]), full);
    // Existing users can always be revoked. In the end, no further user can be created.
    for name in (0..bounds::USERS).map(|number| number.to_string()) {
        state.apply(&user_add(&name)).unwrap();
        revoke(&mut state, [user(&name, 1)]).unwrap();
        state.apply(&user_delete(&name)).unwrap();
    }
    assert_eq!(state.apply(&user_add("further")).map(drop), full);
    state.apply(&role_add("further")).unwrap();
    revoke(&mut state, [user("ann", 101)]).unwrap();
    assert_eq!(
        decide(&AuthState::restore(state.records()).unwrap()),
        Some(Denied::Revoked)
    );
}
