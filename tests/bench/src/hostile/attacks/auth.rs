//! Attacks with logins and roles.

use crate::{
    client::{grpc::frame, requests::*},
    hostile::{attacker::Attacker, settings::PASSWORD},
};
use holdfast_proto::etcdserverpb as pb;

/// Correct passwords cause no back-off.
pub(super) fn logins(attacker: &Attacker) {
    attacker.flood(16, 300, AUTHENTICATE, &login("alice", PASSWORD));
    guesses(attacker);
}

/// The back-off for each user does not apply to new names.
pub(super) fn guesses(attacker: &Attacker) {
    attacker.flood(8, 100, AUTHENTICATE, &login("root", "a wrong password"));
    attacker.flood_with(8, 100, AUTHENTICATE, |number| {
        frame(&login(&numbered("user-", number), "a wrong password"))
    });
}

/// The names differ, so that no two audit records are equal.
pub(super) fn add_roles(attacker: &Attacker) {
    attacker.flood_with(16, 10_000, ROLE_ADD, |number| {
        let name = format!("{number:x<200}");
        frame(&pb::AuthRoleAddRequest { name })
    });
}
