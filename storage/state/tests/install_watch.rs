//! Watches on a member that installs a snapshot. The *gap* is the part of the history that the
//! snapshot skips. These are single cases; `revocation.rs` tests random ones.

use crate::world::{World, delete, put, watch};
use holdfast_auth::{AuthChange, Caller, KeyRange, Permission, PermissionKind};
use holdfast_state::Command;
use holdfast_state::watch::{DeliveryKind, Message, WatchRequest};

const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
const UNSURE: &str =
    "rpc error: code = Unavailable desc = etcdserver: permissions may have changed, watch again";

fn auth(change: AuthChange) -> Command {
    Command::Auth(change)
}

fn add(name: &str) -> Command {
    auth(AuthChange::UserAdd {
        name: name.into(),
        password: None,
    })
}

fn grant(user: &str, role: &str) -> Command {
    auth(AuthChange::UserGrantRole {
        user: user.into(),
        role: role.into(),
    })
}

fn revoke(user: &str, role: &str) -> Command {
    auth(AuthChange::UserRevokeRole {
        user: user.into(),
        role: role.into(),
    })
}

/// Users root and ann, who has role r, which reads everything. Authentication is enabled.
fn world() -> World {
    let mut world = World::new(1);
    let reads = AuthChange::RoleGrantPermission {
        role: "r".into(),
        permission: Some(Permission {
            keys: KeyRange::All,
            kind: PermissionKind::Read,
        }),
    };
    world.apply(&[
        add("root"),
        grant("root", "root"),
        add("ann"),
        auth(AuthChange::RoleAdd { name: "r".into() }),
        auth(reads),
        grant("ann", "r"),
        auth(AuthChange::Enable),
    ]);
    world
}

fn user(world: &World, name: &str) -> Caller {
    world.model.auth.user(name, true).unwrap()
}

fn install(world: &mut World, commands: &[Command]) {
    let entry = |command: &Command| vec![(Caller::Server, command.clone())];
    let entries: Vec<_> = commands.iter().map(entry).collect();
    world.install(&entries, true);
}

/// The deliveries as text, ordered by watch. `1: 3.0 P a=2|2.0 1` means that watch 1 got a put of
/// `a=2` at revision 3.0, which replaced the value 1 of revision 2.0.
fn delivered(world: &World) -> Vec<String> {
    let mut delivered: Vec<String> = Vec::new();
    for delivery in &world.streams[0].history {
        let id = delivery.watch_id;
        match &delivery.kind {
            DeliveryKind::Events { events, .. } => {
                let texts = events.iter().map(|event| String::from_utf8_lossy(event));
                delivered.extend(texts.map(|text| format!("{id}: {text}")));
            }
            DeliveryKind::Canceled { compacted, reason } => delivered.push(format!(
                "{id}: ends at {}, compacted {compacted}: {reason}",
                delivery.revision
            )),
            DeliveryKind::Progress => delivered.push(format!("{id}: {}", delivery.revision)),
            DeliveryKind::Created => {}
            DeliveryKind::Rejected { reason } => panic!("{reason}"),
        }
    }
    delivered.sort_by_key(|text| text.split(':').next().map(str::to_owned));
    delivered
}

/// Queued events come first, then those of the gap from the store, then later ones.
#[test]
fn events_skipped_by_a_snapshot_are_delivered_once_and_in_order() {
    let mut world = World::new(1);
    world.apply(&[put("a", "1")]);
    // One watch is current, and one is behind, when the state is replaced.
    world.create(0, watch(KeyRange::All));
    world.step();
    let past = WatchRequest {
        start: 2,
        previous: true,
        ..watch(KeyRange::All)
    };
    world.create(0, past);
    world.apply(&[put("a", "2")]);
    install(
        &mut world,
        &[put("a", "3"), delete(KeyRange::All), put("b", "4")],
    );
    world.apply(&[put("b", "5")]);
    world.check_all();
    assert_eq!(
        delivered(&world),
        [
            "0: 3.0 P a=2|none",
            "0: 4.0 P a=3|none",
            "0: 5.0 D a=|none",
            "0: 6.0 P b=4|none",
            "0: 7.0 P b=5|none",
            "1: 2.0 P a=1|none",
            "1: 3.0 P a=2|2.0 1",
            "1: 4.0 P a=3|3.0 2",
            "1: 5.0 D a=|4.0 3",
            "1: 6.0 P b=4|none",
            "1: 7.0 P b=5|6.0 4",
        ]
    );
    let stream = world.streams[0].id;
    world.inbox().push(Message::Progress { stream });
    world.check_all();
    assert!(delivered(&world).contains(&"-1: 7".to_owned()));
}

/// A watch that had received everything before the gap continues, whatever was compacted. One that
/// lacks compacted events ends.
#[test]
fn a_snapshot_ends_only_watches_that_lack_compacted_events() {
    let mut world = World::new(1);
    world.create(0, watch(KeyRange::Point("idle".into())));
    world.step();
    for _ in 0..5 {
        world.apply(&[put("a", "1")]);
    }
    world.step();
    let past = WatchRequest {
        start: 3,
        ..watch(KeyRange::All)
    };
    world.create(0, past.clone());
    install(
        &mut world,
        &[
            put("idle", "2"),
            Command::Compact { revision: 6 },
            put("idle", "3"),
        ],
    );
    world.check_all();
    let expected = [
        "0: 7.0 P idle=2|none",
        "0: 8.0 P idle=3|none",
        "1: ends at 0, compacted 6: ",
    ];
    assert_eq!(delivered(&world), expected);
    // Now the compaction mark is beyond what the first watch had received.
    install(
        &mut world,
        &[
            put("idle", "4"),
            put("idle", "5"),
            Command::Compact { revision: 10 },
        ],
    );
    world.check_all();
    let delivered = delivered(&world);
    assert!(
        delivered.contains(&"0: ends at 0, compacted 10: ".to_owned()),
        "{delivered:?}"
    );
}

#[test]
fn a_watch_that_lost_its_permission_gets_no_events_of_the_gap() {
    let mut world = world();
    let (ann, root) = (user(&world, "ann"), user(&world, "root"));
    world.create_by(0, watch(KeyRange::All), ann);
    world.create_by(0, watch(KeyRange::All), root);
    world.step();
    world.apply(&[put("a", "1")]);
    world.step();
    install(
        &mut world,
        &[put("a", "2"), revoke("ann", "r"), put("a", "3")],
    );
    world.apply(&[put("a", "4")]);
    world.check_all();
    assert_eq!(
        delivered(&world),
        [
            "0: 2.0 P a=1|none".to_owned(),
            format!("0: ends at 2, compacted 0: {DENIED}"),
            "1: 2.0 P a=1|none".to_owned(),
            "1: 3.0 P a=2|none".to_owned(),
            "1: 4.0 P a=3|none".to_owned(),
            "1: 5.0 P a=4|none".to_owned(),
        ]
    );
}

/// Other members have ended the watch at the revision where the permission was withdrawn. This
/// member cannot know that revision.
#[test]
fn a_permission_that_was_taken_and_given_back_in_the_gap_ends_the_watch() {
    let mut world = world();
    let (ann, root) = (user(&world, "ann"), user(&world, "root"));
    world.create_by(0, watch(KeyRange::All), ann.clone());
    world.create_by(0, watch(KeyRange::All), root);
    world.step();
    world.apply(&[put("a", "1")]);
    install(
        &mut world,
        &[
            revoke("ann", "r"),
            put("a", "2"),
            grant("ann", "r"),
            put("a", "3"),
        ],
    );
    world.check_all();
    assert_eq!(
        delivered(&world),
        [
            "0: 2.0 P a=1|none".to_owned(),
            format!("0: ends at 2, compacted 0: {UNSURE}"),
            "1: 2.0 P a=1|none".to_owned(),
            "1: 3.0 P a=2|none".to_owned(),
            "1: 4.0 P a=3|none".to_owned(),
        ]
    );
    // It is created again where it ended, and is permitted now.
    let again = WatchRequest {
        id: 7,
        start: 3,
        ..watch(KeyRange::All)
    };
    world.create_by(0, again, ann);
    world.check_all();
    let delivered = delivered(&world);
    assert!(delivered.ends_with(&[
        "7: 3.0 P a=2|none".to_owned(),
        "7: 4.0 P a=3|none".to_owned()
    ]));
}

#[test]
fn a_snapshot_without_auth_changes_ends_no_watch() {
    let mut world = world();
    let ann = user(&world, "ann");
    world.create_by(0, watch(KeyRange::All), ann);
    world.step();
    install(&mut world, &[put("a", "1")]);
    world.apply(&[put("a", "2")]);
    world.check_all();
    assert_eq!(
        delivered(&world),
        ["0: 2.0 P a=1|none", "0: 3.0 P a=2|none"]
    );
}
