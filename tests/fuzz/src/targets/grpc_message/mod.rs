//! Client requests: decoding, conversion to commands, and authorization.
//!
//! Input: the type of the message (one byte), and the message.
//!
//! * Decoding and conversion must return. Encoding and decoding a message must not change it.
//! * For users with a few permissions, the authorization must match that of `rights`, an
//!   independent implementation that checks single keys of the wire message.
//! * An authorized command must be readable from the log, and must need the same permissions there.
//! * None of these users may call administrative RPCs.

mod rights;

use crate::input::Input;
use bytes::Bytes;
use holdfast_api::grpc::from_wire;
use holdfast_auth::{
    AuthChange, AuthState, Caller, Denied, KeyRange, Permission, PermissionKind, RequiredAccess,
    UserId, Verb,
};
use holdfast_proto::etcdserverpb as pb;
use holdfast_state::Command;
use holdfast_storage::TenantId;
use prost::Message;
use rights::{NeededAccess, Rights};
use std::sync::{Arc, LazyLock};

const KV: &str = "/etcdserverpb.KV/";
const AUTH: &str = "/etcdserverpb.Auth/";
const MAX_TXN_OPS: usize = 128;

pub(crate) fn run(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let kind = input.u8();
    let message = Bytes::copy_from_slice(input.rest());
    match kind {
        0 => range(message),
        1 => put(message),
        2 => delete(message),
        3 => txn(message),
        4 => watch(message),
        5 => with_decoded(message, |wire: pb::CompactionRequest| {
            check_admin_only(
                "/etcdserverpb.KV/Compact",
                Command::Compact {
                    revision: wire.revision,
                },
            );
        }),
        6 => with_decoded(message, |wire: pb::LeaseGrantRequest| {
            let command = Command::LeaseGrant {
                id: wire.id,
                ttl: wire.ttl,
            };
            check_round_trip(&command);
        }),
        7 => with_decoded(message, |wire: pb::LeaseRevokeRequest| {
            check_round_trip(&Command::LeaseRevoke { id: wire.id });
        }),
        8..=16 => auth_change(kind, message),
        17 => with_decoded(message, |_: pb::AuthenticateRequest| {}),
        18 => with_decoded(message, |_: pb::AlarmRequest| {}),
        19 => with_decoded(message, |_: pb::LeaseKeepAliveRequest| {}),
        20 => with_decoded(message, |_: pb::LeaseTimeToLiveRequest| {}),
        21 => with_decoded(message, |_: pb::HashKvRequest| {}),
        22 => with_decoded(message, |_: pb::DowngradeRequest| {}),
        23 => with_decoded(message, |_: pb::MemberListRequest| {}),
        24 => with_decoded(message, |_: pb::MoveLeaderRequest| {}),
        25 => with_decoded(message, |_: pb::AuthUserGetRequest| {}),
        26 => with_decoded(message, |_: pb::AuthRoleGetRequest| {}),
        _ => false,
    }
}

/// Decodes a message, checks that encoding and decoding does not change it, and passes it to
/// `then`.
fn with_decoded<M: Message + Default + PartialEq>(message: Bytes, then: impl FnOnce(M)) -> bool {
    let Ok(wire) = M::decode(message) else {
        return false;
    };
    let again = M::decode(wire.encode_to_vec().as_slice());
    assert!(again.as_ref() == Ok(&wire), "it became another message");
    then(wire);
    true
}

fn range(message: Bytes) -> bool {
    with_decoded(message, |wire: pb::RangeRequest| {
        let mut needs = Vec::new();
        rights::of_range(&wire, &mut needs);
        if let Ok(range) = from_wire::range(wire) {
            check_authorization("Range", &range, &needs);
        }
    })
}

fn put(message: Bytes) -> bool {
    with_decoded(message, |wire: pb::PutRequest| {
        let mut needs = Vec::new();
        rights::of_put(&wire, &mut needs);
        let command = Command::Put(from_wire::put(wire));
        check_authorization("Put", &command, &needs);
        check_round_trip(&command);
    })
}

fn delete(message: Bytes) -> bool {
    with_decoded(message, |wire: pb::DeleteRangeRequest| {
        let mut needs = Vec::new();
        rights::of_delete(&wire, &mut needs);
        if let Ok(delete) = from_wire::delete(wire) {
            let command = Command::DeleteRange(delete);
            check_authorization("DeleteRange", &command, &needs);
            check_round_trip(&command);
        }
    })
}

fn txn(message: Bytes) -> bool {
    with_decoded(message, |wire: pb::TxnRequest| {
        let mut needs = Vec::new();
        rights::of_txn(&wire, &mut needs);
        let has_put = from_wire::has_put(&wire);
        if let Ok(txn) = from_wire::txn(wire, MAX_TXN_OPS) {
            assert_eq!(txn.has_put(), has_put);
            let command = Command::Txn(txn);
            check_authorization("Txn", &command, &needs);
            check_round_trip(&command);
        }
    })
}

struct Watched(KeyRange);

impl RequiredAccess for Watched {
    fn required_access(&self, demand: &mut dyn FnMut(Verb, &KeyRange)) {
        demand(Verb::Read, &self.0);
    }
}

fn watch(message: Bytes) -> bool {
    with_decoded(message, |wire: pb::WatchRequest| {
        let Some(pb::watch_request::RequestUnion::CreateRequest(wire)) = wire.request_union else {
            return;
        };
        let need = NeededAccess::of_watch(&wire);
        let request = from_wire::watch(wire);
        check_authorization_at("/etcdserverpb.Watch/Watch", &Watched(request.keys), &[need]);
    })
}

/// Changes of users and roles. Only administrators may make them. Applying them to a separate state
/// must succeed or return an error.
fn auth_change(kind: u8, message: Bytes) -> bool {
    let change = match kind {
        8 => decode(message, |wire: pb::AuthUserAddRequest| {
            AuthChange::UserAdd {
                name: wire.name,
                password: None,
            }
        }),
        9 => decode(message, |wire: pb::AuthUserDeleteRequest| {
            AuthChange::UserDelete { name: wire.name }
        }),
        10 => decode(message, |wire: pb::AuthUserGrantRoleRequest| {
            AuthChange::UserGrantRole {
                user: wire.user,
                role: wire.role,
            }
        }),
        11 => decode(message, |wire: pb::AuthUserRevokeRoleRequest| {
            AuthChange::UserRevokeRole {
                user: wire.name,
                role: wire.role,
            }
        }),
        12 => decode(message, |wire: pb::AuthRoleAddRequest| {
            AuthChange::RoleAdd { name: wire.name }
        }),
        13 => decode(message, |wire: pb::AuthRoleDeleteRequest| {
            AuthChange::RoleDelete { name: wire.role }
        }),
        14 => decode(message, |wire: pb::AuthRoleGrantPermissionRequest| {
            let permission = wire.perm.and_then(|perm| {
                let kind = match perm.perm_type {
                    0 => PermissionKind::Read,
                    1 => PermissionKind::Write,
                    _ => PermissionKind::ReadWrite,
                };
                Permission::from_pair(perm.key, perm.range_end, kind).ok()
            });
            AuthChange::RoleGrantPermission {
                role: wire.name,
                permission,
            }
        }),
        15 => decode(message, |wire: pb::AuthRoleRevokePermissionRequest| {
            AuthChange::RoleRevokePermission {
                role: wire.role,
                keys: KeyRange::from_pair(wire.key, wire.range_end),
            }
        }),
        _ => decode(message, |wire: pb::AuthUserChangePasswordRequest| {
            AuthChange::UserChangePassword {
                name: wire.name,
                password: None,
            }
        }),
    };
    let Some(change) = change else { return false };
    // Users may change their own password, and make no other change.
    if let AuthChange::UserChangePassword { name, .. } = &change {
        let path = format!("{AUTH}UserChangePassword");
        for caller in &USERS.callers {
            let own = USERS.name_of(&caller.caller) == Some(name);
            assert_eq!(USERS.grants(caller, &path, &change), own);
        }
    } else {
        check_admin_only(&format!("{AUTH}UserAdd"), Command::Auth(change.clone()));
        assert!(
            !USERS.callers.iter().any(|caller| USERS.grants(
                caller,
                &format!("{AUTH}UserGet"),
                &change
            )),
            "the policy alone keeps {change:?} from users"
        );
    }
    let mut state = USERS.state.clone();
    let before = USERS.state.clone();
    if state.apply(&change).is_err() {
        assert!(state == before, "a refused change changed something");
    }
    check_round_trip(&Command::Auth(change));
    true
}

fn decode<M: Message + Default + PartialEq>(
    message: Bytes,
    lower: impl FnOnce(M) -> AuthChange,
) -> Option<AuthChange> {
    let mut change = None;
    with_decoded(message, |wire| change = Some(lower(wire)));
    change
}

fn check_admin_only(path: &str, command: Command) {
    for caller in &USERS.callers {
        assert!(!USERS.grants(caller, path, &command), "{command:?}");
    }
    assert!(USERS.grants(&USERS.root, path, &command));
    check_round_trip(&command);
}

/// An encoded command must be readable, because a member that cannot read a log entry stops.
fn check_round_trip(command: &Command) {
    let mut entry = Vec::new();
    let caller = &USERS.callers[0].caller;
    command.encode(TenantId(1), caller, &mut entry);
    let mut entry = Bytes::from(entry);
    match Command::decode_next(&mut entry) {
        Ok(Some((TenantId(1), by, again))) => {
            assert_eq!(by, *caller);
            assert_eq!(again, *command);
        }
        other => panic!("{command:?} came back as {other:?}"),
    }
    assert!(entry.is_empty());
}

fn check_authorization(rpc: &str, request: &impl RequiredAccess, needs: &[NeededAccess]) {
    check_authorization_at(&format!("{KV}{rpc}"), request, needs);
}

/// Checks that the authorization of every user matches the keys in the wire message.
fn check_authorization_at(path: &str, request: &impl RequiredAccess, needs: &[NeededAccess]) {
    for caller in &USERS.callers {
        let granted = USERS.grants(caller, path, request);
        let covered = needs.iter().all(|need| caller.rights.cover(need));
        assert_eq!(granted, covered, "{:?}: {needs:?}", caller.caller);
    }
    assert!(USERS.grants(&USERS.root, path, request));
    let nobody = USERS.decide(&Caller::Anonymous, path, request);
    assert_eq!(nobody, Err(Denied::Unidentified));
    let unknown = Caller::User {
        id: UserId(u64::MAX),
        token: None,
    };
    let unknown = USERS.decide(&unknown, path, request);
    assert_eq!(unknown, Err(Denied::NotPermitted));
}

/// A caller and its permissions.
struct KnownCaller {
    caller: Caller,
    rights: Rights,
}

struct Users {
    state: AuthState,
    callers: Vec<KnownCaller>,
    root: KnownCaller,
}

impl Users {
    fn decide(
        &self,
        caller: &Caller,
        path: &str,
        request: &(impl RequiredAccess + ?Sized),
    ) -> Result<(), Denied> {
        let policy = holdfast_proto::Rpc::from_path(path)
            .expect("an RPC")
            .row()
            .policy;
        self.state.access(caller)?.permits(policy, request)
    }

    fn grants(
        &self,
        caller: &KnownCaller,
        path: &str,
        request: &(impl RequiredAccess + ?Sized),
    ) -> bool {
        self.decide(&caller.caller, path, request).is_ok()
    }

    fn name_of(&self, caller: &Caller) -> Option<&String> {
        static NAMES: LazyLock<[String; 2]> =
            LazyLock::new(|| ["narrow".to_owned(), "tail".to_owned()]);
        NAMES.iter().find(|name| {
            let user = self.state.user(name).expect("a user");
            matches!(caller, Caller::User { id, .. } if *id == user.id)
        })
    }
}

/// The user `narrow` has the role `narrow`, and `tail` has the roles `narrow` and `tail`. A caller
/// without a user record claims both roles and the role root.
static USERS: LazyLock<Users> = LazyLock::new(|| {
    let mut state = AuthState::new();
    let mut apply = |change| state.apply(&change).map(drop).expect("a change");
    let text = str::to_owned;
    for role in ["narrow", "tail"] {
        apply(AuthChange::RoleAdd { name: text(role) });
    }
    for (role, kind, key, end) in rights::GRANTS {
        let permission = Permission::from_pair((*key).into(), (*end).into(), *kind);
        apply(AuthChange::RoleGrantPermission {
            role: text(role),
            permission: Some(permission.expect("a permission")),
        });
    }
    for (user, role) in [
        ("root", "root"),
        ("narrow", "narrow"),
        ("tail", "narrow"),
        ("tail", "tail"),
    ] {
        // `tail` is listed twice, and must be added only once.
        if !(user == "tail" && role == "tail") {
            apply(AuthChange::UserAdd {
                name: text(user),
                password: None,
            });
        }
        apply(AuthChange::UserGrantRole {
            user: text(user),
            role: text(role),
        });
    }
    apply(AuthChange::Enable);
    let user = |name: &str, roles: &[&str]| KnownCaller {
        caller: Caller::User {
            id: state.user(name).expect("a user").id,
            token: None,
        },
        rights: Rights::of(roles),
    };
    let claimed = ["narrow", "tail", "root", "missing"].map(Arc::from);
    let external = KnownCaller {
        caller: Caller::External {
            subject: "somebody".into(),
            roles: Arc::new(claimed),
        },
        rights: Rights::of(&["narrow", "tail"]),
    };
    let callers = vec![
        user("narrow", &["narrow"]),
        user("tail", &["narrow", "tail"]),
        external,
    ];
    let root = user("root", &[]);
    Users {
        state,
        callers,
        root,
    }
});
