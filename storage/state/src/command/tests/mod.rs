//! Commands are decoded as they were encoded, and nothing else can be decoded.

mod strategies;

use super::entry::COMPACT;
use super::*;
use crate::AlarmKind;
use crate::request::{Compare, Op, Operand, Order, Range, Relation, RevisionFilter, SortTarget};
use crate::tenant_registry::{TenantLimit, TenantMode};
use crate::{ClientCa, TenantUid};
use holdfast_auth::Caller;
use holdfast_auth::{
    CertificateIds, IssuingCa, LimitChanges, PasswordHash, Permission, PermissionKind, Revocation,
    RevocationId, RevocationTarget, TokenEpochs, UserId, UserLimit,
};
use proptest::prelude::*;
use std::sync::Arc;
use strategies::{caller, command};

proptest! {
    #[test]
    fn commands_round_trip(
        items in proptest::collection::vec((any::<u32>(), caller(), command()), 0..4),
    ) {
        let mut entry = Vec::new();
        for (tenant, caller, command) in &items {
            command.encode(TenantId(*tenant), caller, &mut entry);
        }
        let mut entry = Bytes::from(entry);
        for (tenant, caller, command) in items {
            let decoded = Command::decode_next(&mut entry);
            prop_assert_eq!(decoded, Ok(Some((TenantId(tenant), caller, command))));
        }
        prop_assert_eq!(Command::decode_next(&mut entry), Ok(None));
    }

    #[test]
    fn any_bytes_decode_or_are_refused(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
        let mut entry = Bytes::from(bytes);
        while let Ok(Some(_)) = Command::decode_next(&mut entry) {}
    }

    /// The length says where the command ends; any earlier end is an error.
    #[test]
    fn a_truncated_command_is_an_error(caller in caller(), command in command()) {
        let mut whole = Vec::new();
        command.encode(TenantId::DEFAULT, &caller, &mut whole);
        for cut in 1..whole.len() {
            let torn = Bytes::copy_from_slice(&whole[..cut]);
            prop_assert!(Command::decode_next(&mut torn.clone()).is_err());
            if cut >= 4 {
                let mut shorter = torn.to_vec();
                shorter[..4].copy_from_slice(&(cut as u32 - 4).to_le_bytes());
                prop_assert!(Command::decode_next(&mut Bytes::from(shorter)).is_err());
            }
        }
    }

    /// Changing any byte leads to an error or another command, never to the same one: the command
    /// that was authorised is the one that is applied.
    #[test]
    fn a_damaged_command_is_never_the_same(
        caller in caller(),
        command in command(),
        at in any::<prop::sample::Index>(),
        flip in 1..=255u8,
    ) {
        let mut entry = Vec::new();
        command.encode(TenantId::DEFAULT, &caller, &mut entry);
        let at = at.index(entry.len());
        entry[at] ^= flip;
        if let Ok(Some((tenant, other_caller, other))) = Command::decode_next(&mut Bytes::from(entry)) {
            let (found, sent) = ((tenant, other_caller, other), (TenantId::DEFAULT, caller, command));
            // The equality of rows ignores their writers, and their `Debug` form has them.
            let is_same = found == sent && format!("{found:?}") == format!("{sent:?}");
            prop_assert!(!is_same);
        }
    }
}

/// The body directly follows kind and tenant.
#[test]
fn a_command_without_a_caller_is_the_servers() {
    let bytes = [&[6, 0, 0, 0, COMPACT, 1, 0, 0, 0][..], &[10]].concat();
    let command = Command::Compact { revision: 5 };
    let decoded = Command::decode_next(&mut Bytes::from(bytes.clone()));
    assert_eq!(
        decoded,
        Ok(Some((TenantId::DEFAULT, Caller::Server, command.clone())))
    );
    let mut entry = Vec::new();
    command.encode(TenantId::DEFAULT, &Caller::Server, &mut entry);
    assert_eq!(entry, bytes);
}

/// The server refuses requests of such a caller. If one got into the log, an unreadable entry would
/// stop every member, so the caller becomes anonymous instead.
#[test]
fn an_oversized_caller_is_encoded_as_anonymous() {
    // The length of the subject, the number of roles, their length, and whether the caller is kept.
    let check = |subject: usize, roles: usize, role: usize, expected: bool| {
        let caller = Caller::External {
            subject: "s".repeat(subject).into(),
            roles: vec![Arc::from("r".repeat(role)); roles].into(),
        };
        let mut entry = Vec::new();
        Command::LeaseRevoke { id: 1 }.encode(TenantId::DEFAULT, &caller, &mut entry);
        let (_, decoded, _) = Command::decode_next(&mut Bytes::from(entry))
            .unwrap()
            .unwrap();
        let expected = if expected { caller } else { Caller::Anonymous };
        assert_eq!(decoded, expected);
    };
    check(511, 1_000, 256, true);
    check(512, 1, 1, false);
    check(1, 1_001, 1, false);
    check(1, 1, 257, false);
}

#[test]
fn nesting_is_bounded() {
    let mut txn = Txn::default();
    for _ in 0..MAX_TXN_DEPTH {
        txn = Txn {
            success: vec![Op::Txn(txn)],
            ..Txn::default()
        };
    }
    let mut entry = Vec::new();
    Command::Txn(txn).encode(TenantId::DEFAULT, &Caller::Server, &mut entry);
    assert_eq!(
        Command::decode_next(&mut Bytes::from(entry)),
        Err(DecodeError::TooDeep)
    );
}

/// Existing logs have these bytes, so they must not change.
#[test]
fn members_commands_are_written_as_documented() {
    let mut entry = Vec::new();
    let urls = vec!["u".to_owned()];
    for command in [
        Command::MemberAdd {
            id: 300,
            peer_urls: urls.clone(),
            is_learner: true,
            max_learners: 2,
            wants_vote: false,
        },
        Command::MemberPromote { id: 3 },
        Command::MemberRemove { id: 4 },
        Command::MemberUpdate {
            id: 5,
            peer_urls: urls.clone(),
        },
        Command::MemberPublish {
            id: 6,
            name: "n".to_owned(),
            client_urls: urls,
            instance: 7,
            version: MemberVersion {
                level: 1,
                text: "3".to_owned(),
            },
        },
    ] {
        command.encode(TenantId::DEFAULT, &Caller::Server, &mut entry);
    }
    let expected: [&[u8]; 5] = [
        &[12, 0, 0, 0, 12, 1, 0, 0, 0, 0xac, 2, 1, 1, b'u', 1, 2],
        &[6, 0, 0, 0, 13, 1, 0, 0, 0, 3],
        &[6, 0, 0, 0, 14, 1, 0, 0, 0, 4],
        &[9, 0, 0, 0, 15, 1, 0, 0, 0, 5, 1, 1, b'u'],
        &[
            15, 0, 0, 0, 16, 1, 0, 0, 0, 6, 1, b'n', 1, 1, b'u', 7, 1, 1, b'3',
        ],
    ];
    assert_eq!(entry, expected.concat());
}

#[test]
fn a_rollback_of_the_users_of_default_changes_the_platform_users() {
    let commit = RollbackStep::CommitWithAccess {
        id: 1,
        parts: 2,
        leases_max: 3,
        end: 4,
        auth_revision: 5,
    };
    for (tenant, step, expected) in [
        (TenantId::DEFAULT, commit.clone(), true),
        (TenantId(7), commit, false),
        (TenantId::DEFAULT, RollbackStep::Discard(1), false),
    ] {
        let mut entry = Vec::new();
        Command::Import(ImportStep::Rollback(step)).encode(tenant, &Caller::Anonymous, &mut entry);
        assert_eq!(
            Command::dependencies(&entry).changes_platform_users,
            expected
        );
    }
}
