//! Single cases of revocation: one for each way to lose the permission for a watch, then the limit
//! of the queue that takes such changes to the watch hub, and a revoked certificate.

use crate::node::Node;
use crate::world::{World, main_of, put, span, watch};
use holdfast_auth::{
    Affected, AuthChange, AuthState, Caller, CertificateIds, Denied, KeyRange, Permission,
    PermissionKind, Revocation, RevocationTarget, UserId,
};
use holdfast_state::watch::{AuthNotice, DeliveryKind, Inbox, Message, PermissionChange};
use holdfast_state::{Command, Refusal};
use holdfast_storage::TenantId;
use std::sync::Arc;

const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
const INVALID: &str = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
const NAMELESS: &str = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";

fn user_add(name: &str) -> Command {
    Command::Auth(AuthChange::UserAdd {
        name: name.into(),
        password: None,
    })
}

fn grant_role(user: &str, role: &str) -> Command {
    Command::Auth(AuthChange::UserGrantRole {
        user: user.into(),
        role: role.into(),
    })
}

fn revoke_role(user: &str, role: &str) -> Command {
    Command::Auth(AuthChange::UserRevokeRole {
        user: user.into(),
        role: role.into(),
    })
}

fn grant(role: &str, keys: KeyRange) -> Command {
    Command::Auth(AuthChange::RoleGrantPermission {
        role: role.into(),
        permission: Some(Permission {
            keys,
            kind: PermissionKind::Read,
        }),
    })
}

fn revoke(role: &str, keys: KeyRange) -> Command {
    Command::Auth(AuthChange::RoleRevokePermission {
        role: role.into(),
        keys,
    })
}

/// Users root and ann; ann has role r, which reads [a, c). Authentication is not enabled yet.
fn world() -> World {
    let mut world = World::new(1);
    let role = Command::Auth(AuthChange::RoleAdd { name: "r".into() });
    world.apply(&[
        user_add("root"),
        grant_role("root", "root"),
        user_add("ann"),
        role,
        grant("r", span("a", "c")),
        grant_role("ann", "r"),
    ]);
    world
}

fn enabled() -> World {
    let mut world = world();
    world.apply(&[Command::Auth(AuthChange::Enable)]);
    world
}

/// The user ann, logged in with a token, or else identified by a certificate.
fn ann(world: &World, with_token: bool) -> Caller {
    world.model.auth.user("ann", with_token).unwrap()
}

/// The deliveries as text, ordered by watch. `0: 2 3` means that watch 0 got the events of
/// revisions 2 and 3 in one response.
fn delivered(world: &World) -> Vec<String> {
    let deliveries = world.streams[0].history.iter();
    let delivered = deliveries.filter_map(|delivery| match &delivery.kind {
        DeliveryKind::Events { events, .. } => {
            let texts = events.iter().map(|event| String::from_utf8_lossy(event));
            let mains: Vec<_> = texts.map(|text| main_of(&text).to_string()).collect();
            Some(format!("{}: {}", delivery.watch_id, mains.join(" ")))
        }
        DeliveryKind::Canceled { reason, .. } => Some(format!(
            "{}: ends at {}: {reason}",
            delivery.watch_id, delivery.revision
        )),
        DeliveryKind::Rejected { reason } => Some(format!("rejected: {reason}")),
        DeliveryKind::Created | DeliveryKind::Progress => None,
    });
    let mut delivered: Vec<String> = delivered.collect();
    // The order in which watches get the same event does not matter.
    delivered.sort_by_key(|text| text.split(':').next().map(str::to_owned));
    delivered
}

/// The hub receives the effects of an entry in the order of its commands. Events before the change
/// are delivered, later ones are not, and granting the permission again does not restore the watch.
#[test]
fn a_revocation_within_an_entry_ends_the_watch_between_its_events() {
    let mut world = enabled();
    let caller = ann(&world, true);
    world.create_by(0, watch(KeyRange::Point("a".into())), caller);
    world.create_by(0, watch(KeyRange::Point("a".into())), Caller::Server);
    world.step();
    world.apply(&[
        put("a", "before"),
        revoke("r", span("a", "c")),
        put("a", "after"),
        grant("r", span("a", "c")),
        put("a", "given back"),
    ]);
    world.check_all();
    let ended = format!("0: ends at 2: {DENIED}");
    assert_eq!(delivered(&world), ["0: 2", &ended, "1: 2", "1: 3", "1: 4"]);
}

#[test]
fn deleting_a_user_ends_its_watches_even_if_the_name_is_reused() {
    let mut world = enabled();
    let caller = ann(&world, false);
    world.create_by(0, watch(span("a", "b")), caller.clone());
    world.step();
    let delete = Command::Auth(AuthChange::UserDelete { name: "ann".into() });
    world.apply(&[
        delete,
        user_add("ann"),
        grant_role("ann", "r"),
        put("a", "x"),
    ]);
    world.create_by(0, watch(span("a", "b")), caller);
    world.check_all();
    let expected = [
        format!("0: ends at 1: {DENIED}"),
        format!("rejected: {DENIED}"),
    ];
    assert_eq!(delivered(&world), expected);
}

/// A new password ends watches that were opened with a token, not those opened with a certificate.
/// Granting the user a further role ends neither kind of watch.
#[test]
fn a_new_password_ends_the_watches_of_older_tokens() {
    let mut world = enabled();
    for with_token in [true, false] {
        let caller = ann(&world, with_token);
        world.create_by(0, watch(span("a", "b")), caller);
    }
    world.step();
    let role = Command::Auth(AuthChange::RoleAdd {
        name: "other".into(),
    });
    world.apply(&[role, grant_role("ann", "other"), put("a", "x")]);
    world.step();
    let change = AuthChange::UserChangePassword {
        name: "ann".into(),
        password: None,
    };
    world.apply(&[Command::Auth(change), put("a", "y")]);
    world.check_all();
    let ended = format!("0: ends at 2: {INVALID}");
    assert_eq!(delivered(&world), ["0: 2", &ended, "1: 2", "1: 3"]);
}

#[test]
fn revoking_a_role_ends_the_watches_that_needed_it() {
    let mut world = enabled();
    let role = Command::Auth(AuthChange::RoleAdd { name: "s".into() });
    world.apply(&[role, grant("s", span("b", "d")), grant_role("ann", "s")]);
    let caller = ann(&world, true);
    // Permitted by both roles, by the first one, by the second one.
    for keys in [span("a", "d"), span("a", "bb"), span("bb", "d")] {
        world.create_by(0, watch(keys), caller.clone());
    }
    world.step();
    world.apply(&[revoke_role("ann", "s"), put("bb", "x"), put("b", "x")]);
    world.check_all();
    let ends = |id| format!("{id}: ends at 1: {DENIED}");
    assert_eq!(delivered(&world), [ends(0), "1: 3".to_owned(), ends(2)]);
}

#[test]
fn enabling_authentication_ends_anonymous_watches() {
    let mut world = world();
    world.create(0, watch(KeyRange::Point("a".into())));
    world.step();
    world.apply(&[
        put("a", "x"),
        Command::Auth(AuthChange::Enable),
        put("a", "y"),
    ]);
    world.create(0, watch(KeyRange::Point("a".into())));
    world.check_all();
    let expected = [
        "0: 2".to_owned(),
        format!("0: ends at 2: {NAMELESS}"),
        format!("rejected: {NAMELESS}"),
    ];
    assert_eq!(delivered(&world), expected);
    // Authentication is disabled again: everyone may watch. Old tokens are invalid once it is
    // enabled again.
    let caller = ann(&world, true);
    world.apply(&[Command::Auth(AuthChange::Disable)]);
    world.create(0, watch(KeyRange::All));
    world.create_by(0, watch(KeyRange::Point("a".into())), caller);
    world.step();
    world.apply(&[put("b", "z")]);
    world.step();
    world.apply(&[Command::Auth(AuthChange::Enable)]);
    world.check_all();
    let expected = [
        "0: 2".to_owned(),
        format!("0: ends at 2: {NAMELESS}"),
        "1: 4".to_owned(),
        format!("1: ends at 4: {NAMELESS}"),
        format!("2: ends at 4: {INVALID}"),
        format!("rejected: {NAMELESS}"),
    ];
    assert_eq!(delivered(&world), expected);
}

/// An external caller, whom another issuer authenticates, has no user record: its token lists its
/// roles. A change of those roles must affect it nevertheless. Listing `root` grants nothing.
#[test]
fn a_change_of_a_role_affects_external_callers_with_that_role() {
    let mut world = enabled();
    let caller = |roles: &[&str]| Caller::External {
        subject: "ext".into(),
        roles: roles.iter().map(|role| Arc::from(*role)).collect(),
    };
    world.create_by(0, watch(span("a", "b")), caller(&["r", "root"]));
    world.create_by(0, watch(span("a", "b")), caller(&["root"]));
    world.step();
    world.apply(&[put("a", "x"), revoke("r", span("a", "c")), put("a", "y")]);
    world.check_all();
    let expected = [
        "0: 2".to_owned(),
        format!("0: ends at 2: {DENIED}"),
        format!("rejected: {DENIED}"),
    ];
    assert_eq!(delivered(&world), expected);
}

/// A watch whose stream was full catches up from the store. If its permission is withdrawn
/// meanwhile, the catch-up must not deliver later writes, although the store has them. `check_all`
/// fails on such an event.
#[test]
fn a_slow_stream_gets_no_events_from_after_the_revocation() {
    let mut world = enabled();
    let caller = ann(&world, true);
    world.create_by(0, watch(KeyRange::Point("a".into())), caller);
    world.step();
    world.streams[0].sink.give_room(0);
    world.apply(&[put("a", "owed")]);
    world.step();
    // The stream has room again. In the middle of the round that serves it, the permission is
    // withdrawn and the secret is written. `after` is the number of the hub's queries to the state
    // before that happens, so each iteration tries another interleaving.
    for after in 0..6 {
        let again = [
            Command::Auth(AuthChange::RoleDelete { name: "r".into() }),
            put("a", "secret"),
        ];
        world.apply_within(
            after,
            again.map(|command| (Caller::Server, command)).to_vec(),
        );
        world.streams[0].sink.give_room(usize::MAX);
        world.check_all();
        let delivered = delivered(&world);
        let ends = delivered
            .iter()
            .filter(|text| text.contains(DENIED))
            .count();
        assert_eq!(ends, after + 1, "{delivered:?}");
        // Repeat from the beginning.
        let role = Command::Auth(AuthChange::RoleAdd { name: "r".into() });
        world.apply(&[role, grant("r", span("a", "c")), grant_role("ann", "r")]);
        let caller = ann(&world, true);
        world.create_by(0, watch(KeyRange::Point("a".into())), caller);
        world.step();
        world.streams[0].sink.give_room(0);
        world.apply(&[put("a", "owed")]);
        world.step();
    }
    world.check_all();
}

/// The number of changes that wait for the hub is limited. Above the limit it is unknown whom they
/// affect, so all watches end.
#[test]
fn an_overflow_of_auth_changes_ends_all_watches() {
    let mut world = enabled();
    let caller = ann(&world, false);
    world.create_by(0, watch(span("a", "b")), caller.clone());
    world.step();
    let many = Command::Auth(AuthChange::UserChangePassword {
        name: "root".into(),
        password: None,
    });
    // Tell the checker that an overflow is expected.
    world.model.overflowed = true;
    // A queued change weighs at least 4: 1, plus the two users and the role that it keeps in
    // memory. So 28,000 changes exceed the inbox's limit of 100,000.
    for _ in 0..70 {
        world.apply(&vec![many.clone(); 400]);
    }
    world.apply(&[put("a", "x")]);
    world.create_by(0, watch(span("a", "b")), caller);
    world.settle();
    let lost = "rpc error: code = Unavailable desc = etcdserver: too many changes of users and roles, watch again";
    let ended = format!("0: ends at 1: {lost}");
    assert_eq!(delivered(&world), std::slice::from_ref(&ended));
    // Watches that were requested after the changes continue.
    world.apply(&[put("a", "y")]);
    world.settle();
    assert_eq!(delivered(&world), [ended, "1: 3".to_owned()]);
}

/// Checks the bound, and that an overflow does not drop all changes. The previous test checks the
/// position at which the watches then end.
#[test]
fn queued_auth_changes_are_bounded_and_keep_their_position() {
    let inbox = Inbox::default();
    let notice = |revision| {
        Message::Auth(AuthNotice {
            tenant: TenantId::DEFAULT,
            revision,
            rights: PermissionChange::Changed {
                affected: Affected::Some {
                    users: vec![(UserId(2), None); 1_000],
                    roles: Vec::new(),
                },
                state: Arc::new(AuthState::new()),
            },
        })
    };
    for revision in 1..1_000 {
        inbox.push(notice(revision));
        assert!(
            inbox.load().rights <= 100_000,
            "{} wait",
            inbox.load().rights
        );
    }
    assert!(inbox.load().rights > 0);
}

#[test]
fn a_revoked_certificate_is_refused_from_that_position_in_the_log_also_after_a_restart() {
    let write = |serial| {
        let ids = CertificateIds::new([(serial, &[0; 32])].into_iter(), None, 0, None);
        (
            TenantId::DEFAULT,
            Caller::Anonymous.with_certificate(Some(&ids)),
            put("a", "v"),
        )
    };
    let revocation = Revocation {
        target: RevocationTarget::Certificate {
            serial: "bad".into(),
            issuer: None,
        },
        revoked_at: 0,
        revoked_by: Arc::default(),
    };
    let revoke = (
        TenantId::DEFAULT,
        Caller::Server,
        Command::Auth(AuthChange::Revoke([revocation].into())),
    );
    let mut node = Node::new();
    let mut outcomes = node.apply_by(&[write("bad"), revoke, write("bad"), write("900d")]);
    node.restart();
    outcomes.extend(node.apply_by(&[write("bad")]));
    let revoked = || Some(Refusal::Denied(Denied::Revoked));
    assert_eq!(
        Vec::from_iter(outcomes.into_iter().map(Result::err)),
        [None, None, revoked(), None, revoked()]
    );
}
