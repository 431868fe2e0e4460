//! The results of `CanI` and `WhoCan` must agree with the authorization of real requests.

use crate::data::random;
use holdfast_harness::{
    AuthServer, Call,
    Kind::{self, Read, Readwrite, Write},
    Permission, Raw,
    access::{merging, permission, role, spec, user},
    cluster::{Cluster, ClusterOptions},
    denied, full_size, holdfast_only,
    wire::{del_range, get, put, range},
};
use holdfast_proto::{
    DENIED_HEADER,
    admin::{AccessSpec, CanIResponse},
    authpb,
};
use rand::{RngExt, rngs::StdRng};

/// The ends of all ranges, in order. No key lies between `a` and `a\0`.
const BOUNDS: [&str; 6] = ["\0", "a", "a\0", "b", "c", "d"];
/// A key from each gap after a bound.
const BETWEEN: [&str; 5] = ["0", "a0", "b0", "c0", "d0"];
const ROLES: [&str; 4] = ["r0", "r1", "r2", "r3"];
const USERS: [&str; 3] = ["u0", "u1", "u2"];

/// A permission that starts at `BOUNDS[start]`: for that key, up to a later bound, or without end.
fn random_permission(random: &mut StdRng, start: usize) -> Permission<'static> {
    let end = match random.random_range(start..=BOUNDS.len()) {
        end if end == start => "",
        end => BOUNDS.get(end).copied().unwrap_or("\0"),
    };
    let kinds = [Read, Write, Readwrite];
    (
        kinds[random.random_range(0..kinds.len())],
        BOUNDS[start],
        end,
    )
}

fn random_spec(random: &mut StdRng) -> AccessSpec {
    let roles = ROLES.map(|name| {
        let all = (0..BOUNDS.len()).map(|start| random_permission(random, start));
        let mut permissions: Vec<_> = all.collect();
        permissions.retain(|_| random.random_bool(0.3));
        role(name, &permissions)
    });
    let users = USERS.map(|name| {
        let mut roles = ROLES.to_vec();
        roles.retain(|_| random.random_bool(0.5));
        user(name, &roles)
    });
    spec(roles.into(), users.into())
}

/// The read or the write of one key.
type Probe = (Kind, &'static str);

fn probes() -> impl Iterator<Item = Probe> {
    let keys = BOUNDS.into_iter().chain(BETWEEN);
    keys.flat_map(|key| [(Read, key), (Write, key)])
}

fn covers(permission: &authpb::Permission, (kind, key): Probe) -> bool {
    let (key, start) = (key.as_bytes(), &permission.key[..]);
    let has_key = match &permission.range_end[..] {
        [] => key == start,
        [0] => key >= start,
        end => key >= start && key < end,
    };
    has_key && [kind, Readwrite].contains(&permission.perm_type())
}

/// Sends a real request that needs exactly this permission.
async fn is_served(client: &Raw, (kind, key, end): Permission<'_>) -> bool {
    let call = match kind {
        Read => Call::Range(range(key, end)),
        Write if end.is_empty() => Call::Put(put(key, "v")),
        Write | Readwrite => {
            let mut delete = del_range(key, end);
            delete.prev_kv = kind == Readwrite;
            Call::Delete(delete)
        }
    };
    let Err(status) = call.by(client).await else {
        return true;
    };
    assert!(status.metadata().contains_key(DENIED_HEADER), "{status:?}");
    denied::<()>(Err(status));
    false
}

/// The roles of the user with this index that grant a part of `asked`.
fn granting(state: &AccessSpec, index: usize, asked: Permission<'_>) -> Vec<String> {
    let asked = permission(asked);
    let overlaps = |held: &authpb::Permission| {
        probes().any(|probe| covers(held, probe) && covers(&asked, probe))
    };
    state
        .roles
        .iter()
        .filter(|role| state.users[index].roles.contains(&role.name))
        .filter(|role| role.permissions.iter().any(overlaps))
        .map(|role| role.name.clone())
        .collect()
}

/// The uncovered parts are exactly what was asked for and is refused.
fn check_uncovered(response: &CanIResponse, asked: Permission<'_>, refused: &[Probe]) {
    assert_eq!(response.uncovered.is_empty(), response.allowed, "{asked:?}");
    for probe in probes() {
        assert_eq!(
            response.uncovered.iter().any(|part| covers(part, probe)),
            covers(&permission(asked), probe) && refused.contains(&probe),
            "{probe:?} of {asked:?}: {response:?}"
        );
    }
}

#[tokio::test]
async fn can_i_and_who_can_agree_with_real_requests() {
    holdfast_only!();
    let mut random = random();
    let cluster = Cluster::start(1, ClusterOptions::new());
    let root = cluster.raw(0);
    let clients = USERS.map(|name| cluster.raw_as(0, name));
    for _ in 0..if full_size() { 200 } else { 5 } {
        let state = random_spec(&mut random);
        root.access_apply(merging(state.clone())).await.unwrap();
        // Find out by real requests which single keys each user cannot read or write.
        let mut refused = USERS.map(|_| Vec::<Probe>::new());
        for (client, refused) in clients.iter().zip(&mut refused) {
            for (kind, key) in probes() {
                if !is_served(client, (kind, key, "")).await {
                    refused.push((kind, key));
                }
            }
        }
        for start in (0..BOUNDS.len()).cycle().take(12) {
            let asked = random_permission(&mut random, start);
            // What `WhoCan` must list: user, granting roles, and whether they grant only a part.
            let mut served = vec![("root".to_owned(), vec!["root".to_owned()], false)];
            for (index, client) in clients.iter().enumerate() {
                let response = client.can_i("", asked).await.unwrap();
                assert_eq!(root.can_i(USERS[index], asked).await.unwrap(), response);
                assert_eq!(
                    response.allowed,
                    is_served(client, asked).await,
                    "{asked:?}"
                );
                assert_eq!(response.roles, granting(&state, index, asked), "{asked:?}");
                check_uncovered(&response, asked, &refused[index]);
                if !response.roles.is_empty() {
                    served.push((USERS[index].to_owned(), response.roles, !response.allowed));
                }
            }
            let grantees = root.who_can(asked).await.unwrap().grantees.into_iter();
            let mut listed: Vec<_> = grantees
                .map(|who| (who.name, who.roles, who.partial))
                .collect();
            listed.sort();
            assert_eq!(listed, served, "{asked:?}");
        }
    }
}

#[tokio::test]
async fn who_can_lists_the_backup_role_and_readers_of_a_part() {
    holdfast_only!();
    let auth_server = AuthServer::join().await;
    let users = vec![
        user("backup", &["holdfast:backup"]),
        user("one", &["one-key"]),
    ];
    let state = spec(vec![role("one-key", &[(Read, "b", "")])], users);
    auth_server.root.access_apply(merging(state)).await.unwrap();
    // Each listed user, and whether it has only a part of the permission.
    for (kind, expected) in [
        (
            Read,
            &[("backup", false), ("one", true), ("root", false)][..],
        ),
        (
            Readwrite,
            &[("backup", true), ("one", true), ("root", false)],
        ),
        (Write, &[("root", false)]),
    ] {
        let response = auth_server.root.who_can((kind, "a", "c")).await.unwrap();
        let mut listed = Vec::from_iter(
            response
                .grantees
                .iter()
                .map(|who| (&*who.name, who.partial)),
        );
        listed.sort_unstable();
        assert_eq!(listed, expected, "{kind:?}");
    }
}

#[tokio::test]
async fn a_denial_keeps_its_message_and_has_a_header_with_the_reason() {
    holdfast_only!();
    let auth_server = AuthServer::join().await;
    let alice = auth_server.user("alice", &[(Read, "x", "")]).await;
    for (response, expected) in [
        (
            alice.put(put("x", "1")).await.map(drop),
            "user alice lacks the permission to write \"x\"",
        ),
        (
            alice
                .range(get(&"\r\n\u{e4}".repeat(9_000)))
                .await
                .map(drop),
            "user alice lacks the permission to read",
        ),
        (
            alice.hash_kv(0).await.map(drop),
            "user alice needs the role root or holdfast:backup",
        ),
    ] {
        let status = response.unwrap_err();
        let reason = status.metadata().get(DENIED_HEADER).expect(expected);
        assert!(reason.to_str().unwrap().starts_with(expected), "{reason:?}");
        denied::<()>(Err(status));
    }
}
