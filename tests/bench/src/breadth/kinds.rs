//! The kinds of call, in the order in which they run: reads come before the writes that would change
//! what they find.
//!
//! Left out are the RPCs that change members or switch authentication, and those that etcd lacks.

use super::{
    steps::Step::{self, Call, Calls, Command, Renew, Watch},
    store::Keys,
};
use crate::client::{
    grpc::frame,
    requests::{
        AUTHENTICATE, COMPACT, DEFRAGMENT, DELETE, GRANT, HASH_KV, PUT, RANGE, RANGE_STREAM,
        REVOKE, ROLE_ADD, SNAPSHOT, TXN, grant, list, login, numbered, put, put_all, random_value,
        txn, watch,
    },
};
use base64::{Engine, prelude::BASE64_STANDARD};
use holdfast_harness::wire::get;
use holdfast_proto::{
    authpb,
    etcdserverpb::{self as pb, range_request::SortTarget, request_op::Request},
    v3electionpb, v3lockpb,
};
use prost::Message;
use serde_json::{Value, json};
use std::ops::Range;

pub(super) const PASSWORD: &str = "the password of the benchmark";
pub(super) const PREFIX: &str = "/bench/";
pub(super) const SMALL: Keys = Keys {
    prefix: "/bench/small/",
    count: 200_000,
    value_bytes: 256,
};
pub(super) const LARGE: Keys = Keys {
    prefix: "/bench/large/",
    count: 20_000,
    value_bytes: 4 << 10,
};
pub(super) const HUGE: Keys = Keys {
    prefix: "/bench/huge/",
    count: 50,
    value_bytes: 1_000_000,
};
/// The ids of the stored leases. The first has the keys below [`LEASED`].
pub(super) const LEASES: Range<i64> = 1..10_001;
pub(super) const LEASED: &str = "/bench/leased/";
/// A revision after the first write of all small keys, and before their second.
const OLD_REVISION: i64 = 21_000;
const WRITTEN: &str = "/bench/written/";

/// One repetition of a kind.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    pub(super) number: usize,
    /// The store's revision after the preparation.
    pub(super) revision: i64,
}

impl Turn {
    /// A different one of the keys in each turn.
    fn key_of(self, keys: &Keys) -> String {
        keys.key(self.number * 7_919)
    }

    fn lease(self) -> i64 {
        LEASES.end + self.number as i64
    }
}

type Steps = fn(Turn) -> Vec<Step>;

pub(super) struct Kind {
    pub(super) name: &'static str,
    pub(super) needs_root: bool,
    /// Runs before each turn, and is not measured.
    pub(super) prepare: Option<Steps>,
    pub(super) steps: Steps,
}

impl Kind {
    pub(super) fn is_gateway(&self) -> bool {
        self.name.starts_with("gateway")
    }

    fn by_root(self) -> Kind {
        Kind {
            needs_root: true,
            ..self
        }
    }

    fn after(self, prepare: Steps) -> Kind {
        Kind {
            prepare: Some(prepare),
            ..self
        }
    }
}

fn kind(name: &'static str, steps: Steps) -> Kind {
    Kind {
        name,
        needs_root: false,
        prepare: None,
        steps,
    }
}

fn call(path: &'static str, request: &impl Message, bytes_min: usize) -> Vec<Step> {
    vec![Call(path, frame(request), bytes_min)]
}

/// A list of all small keys, as `change` leaves it.
fn list_small(bytes_min: usize, change: impl FnOnce(&mut pb::RangeRequest)) -> Vec<Step> {
    let mut request = list(SMALL.prefix);
    change(&mut request);
    call(RANGE, &request, bytes_min)
}

fn list_all(path: &'static str, keys: &Keys) -> Vec<Step> {
    call(path, &list(keys.prefix), keys.bytes())
}

fn get_one(turn: Turn, keys: &Keys) -> Vec<Step> {
    call(RANGE, &get(&turn.key_of(keys)), keys.value_bytes)
}

fn put_one(turn: Turn, keys: &Keys) -> Vec<Step> {
    call(
        PUT,
        &put(&turn.key_of(keys), &random_value(keys.value_bytes)),
        0,
    )
}

/// Writes `hundreds` × 100 keys below [`WRITTEN`].
fn write(hundreds: usize, lease: i64) -> Step {
    let value = random_value(256);
    let request = |at| frame(&put_all(WRITTEN, at * 100..(at + 1) * 100, &value, lease));
    Calls(TXN, (0..hundreds).map(request).collect())
}

fn delete_written(prev_kv: bool) -> Vec<Step> {
    let pb::RangeRequest { key, range_end, .. } = list(WRITTEN);
    call(
        DELETE,
        &pb::DeleteRangeRequest {
            key,
            range_end,
            prev_kv,
        },
        0,
    )
}

fn grant_and_write(turn: Turn, hundreds: usize) -> Vec<Step> {
    let request = pb::LeaseGrantRequest {
        id: turn.lease(),
        ttl: 600,
    };
    vec![
        Call(GRANT, frame(&request), 0),
        write(hundreds, turn.lease()),
    ]
}

fn revoke(turn: Turn) -> Vec<Step> {
    call(REVOKE, &pb::LeaseRevokeRequest { id: turn.lease() }, 0)
}

fn from_start(range: pb::RangeRequest) -> pb::WatchRequest {
    watch(pb::RangeRequest {
        revision: 1,
        ..range
    })
}

fn gateway(path: &'static str, request: &Value, bytes_min: usize) -> Vec<Step> {
    vec![Call(path, request.to_string().into(), bytes_min)]
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

fn gateway_list(keys: &Keys, limit: usize) -> Vec<Step> {
    let pb::RangeRequest { key, range_end, .. } = list(keys.prefix);
    let request = json!({ "key": base64(key), "range_end": base64(range_end), "limit": limit });
    gateway("/v3/kv/range", &request, limit * keys.value_bytes)
}

fn gateway_put(turn: Turn, keys: &Keys) -> Vec<Step> {
    let value = base64(random_value(keys.value_bytes));
    gateway(
        "/v3/kv/put",
        &json!({ "key": base64(turn.key_of(keys)), "value": value }),
        0,
    )
}

fn command(line: impl Into<String>, bytes_min: usize) -> Vec<Step> {
    vec![Command(line.into(), bytes_min)]
}

pub(super) fn all() -> Vec<Kind> {
    let groups = [
        reads,
        watches,
        commands,
        leases,
        writes,
        access,
        maintenance,
        gateway_calls,
    ];
    groups.into_iter().flat_map(|group| group()).collect()
}

#[rustfmt::skip]
fn reads() -> Vec<Kind> {
    vec![
        kind("Range: one of 256 B", |turn| get_one(turn, &SMALL)),
        kind("Range: one of 4 KiB", |turn| get_one(turn, &LARGE)),
        kind("Range: one of 1 MB", |turn| get_one(turn, &HUGE)),
        kind("Range: one, serializable", |turn| call(RANGE, &pb::RangeRequest { serializable: true, ..get(&turn.key_of(&SMALL)) }, 256)),
        kind("Range: a page of 500", |turn| list_small(256, |it| (it.key, it.limit) = (turn.key_of(&SMALL).into(), 500))),
        kind("Range: all of 256 B", |_| list_all(RANGE, &SMALL)),
        kind("Range: all of 4 KiB", |_| list_all(RANGE, &LARGE)),
        kind("Range: all of 1 MB", |_| list_all(RANGE, &HUGE)),
        kind("Range: keys only", |_| list_small(SMALL.count, |it| it.keys_only = true)),
        kind("Range: count", |_| list_small(0, |it| it.count_only = true)),
        kind("Range: count at an old revision", |_| list_small(0, |it| (it.count_only, it.revision) = (true, OLD_REVISION))),
        kind("Range: all at an old revision", |_| list_small(SMALL.bytes(), |it| it.revision = OLD_REVISION)),
        kind("Range: changed since a revision", |_| list_small(SMALL.bytes() / 4, |it| it.min_mod_revision = OLD_REVISION)),
        kind("Range: sorted by value", |_| list_small(SMALL.bytes(), |it| (it.sort_order, it.sort_target) = (1, SortTarget::Value.into()))),
        kind("Range: the 10 newest", |_| list_small(2_560, |it| (it.sort_order, it.sort_target, it.limit) = (2, SortTarget::Mod.into(), 10))),
        kind("RangeStream: all of 256 B", |_| list_all(RANGE_STREAM, &SMALL)),
        kind("RangeStream: all of 4 KiB", |_| list_all(RANGE_STREAM, &LARGE)),
        kind("RangeStream: all of 1 MB", |_| list_all(RANGE_STREAM, &HUGE)),
        kind("Txn: 100 gets", |turn| {
            let read = |at| Request::RequestRange(get(&SMALL.key(turn.number * 100 + at)));
            call(TXN, &txn((0..100).map(read)), 25_600)
        }),
    ]
}

#[rustfmt::skip]
fn watches() -> Vec<Kind> {
    vec![
        kind("Watch: create 1,000", |_| vec![Watch((0..1_000).map(|at| watch(get(&SMALL.key(at)))).collect(), 0)]),
        // Each of these keys was written twice.
        kind("Watch: history of 100 keys", |_| vec![Watch((0..100).map(|at| from_start(get(&SMALL.key(at * 2_000)))).collect(), 200)]),
        kind("Watch: history of all of 256 B", |_| vec![Watch(vec![from_start(list(SMALL.prefix))], SMALL.events())]),
        kind("Watch: history of all of 4 KiB", |_| vec![Watch(vec![from_start(list(LARGE.prefix))], LARGE.events())]),
    ]
}

#[rustfmt::skip]
fn commands() -> Vec<Kind> {
    vec![
        kind("command: get", |turn| command(format!("get {}", turn.key_of(&SMALL)), 256)),
        kind("command: get --prefix", |_| command(format!("get --prefix {}", SMALL.prefix), SMALL.bytes())),
        kind("command: get --prefix -w json", |_| command(format!("get --prefix {} -w json", SMALL.prefix), SMALL.bytes())),
        kind("command: get --keys-only", |_| command(format!("get --prefix {} --keys-only", SMALL.prefix), SMALL.count)),
        kind("command: lease list", |_| command("lease list", 10_000)).by_root(),
        kind("command: endpoint status", |_| command("endpoint status", 10)).by_root(),
        kind("command: put", |turn| command(format!("put {} value", numbered(WRITTEN, turn.number)), 2)),
    ]
}

#[rustfmt::skip]
fn leases() -> Vec<Kind> {
    let (lock, campaign): (Steps, Steps) = (
        |_| {
            let lock = v3lockpb::LockRequest { name: "/bench/lock".into(), lease: 2 };
            let unlock = v3lockpb::UnlockRequest { key: "/bench/lock/2".into() };
            vec![Call("/v3lockpb.Lock/Lock", frame(&lock), 0), Call("/v3lockpb.Lock/Unlock", frame(&unlock), 0)]
        },
        |turn| {
            let name = numbered("/bench/election/", turn.number).into();
            let request = v3electionpb::CampaignRequest { name, lease: 3, value: "leader".into() };
            call("/v3electionpb.Election/Campaign", &request, 0)
        },
    );
    vec![
        kind("LeaseKeepAlive: one", |_| vec![Renew(1..2)]),
        kind("LeaseKeepAlive: 10,000 on one stream", |_| vec![Renew(LEASES)]),
        kind("LeaseTimeToLive: with 100 keys", |_| call("/etcdserverpb.Lease/LeaseTimeToLive", &pb::LeaseTimeToLiveRequest { id: 1, keys: true }, 1_000)),
        kind("LeaseLeases: 10,000", |_| call(crate::client::requests::LEASES, &(), 10_000)).by_root(),
        kind("LeaseGrant", |_| call(GRANT, &grant(36_000), 0)),
        kind("LeaseRevoke: without keys", revoke).after(|turn| grant_and_write(turn, 0)),
        // For another user, etcd checks all keys of the lease with each put, and times out.
        kind("LeaseRevoke: with 10,000 keys", revoke).after(|turn| grant_and_write(turn, 100)).by_root(),
        kind("Lock and Unlock", lock),
        kind("Campaign", campaign),
    ]
}

#[rustfmt::skip]
fn writes() -> Vec<Kind> {
    vec![
        kind("Put: 256 B", |turn| put_one(turn, &SMALL)),
        kind("Put: 4 KiB", |turn| put_one(turn, &LARGE)),
        kind("Put: 1 MB", |turn| put_one(turn, &HUGE)),
        kind("Put: with the previous value", |turn| call(PUT, &pb::PutRequest { prev_kv: true, ..put(&turn.key_of(&LARGE), &random_value(4_096)) }, 4_096)),
        kind("Txn: 100 puts", |_| vec![write(1, 0)]),
        kind("DeleteRange: 100 keys", |_| delete_written(false)).after(|_| vec![write(1, 0)]),
        kind("DeleteRange: 50,000 keys", |_| delete_written(false)).after(|_| vec![write(500, 0)]),
        kind("DeleteRange: 10,000 with previous values", |_| delete_written(true)).after(|_| vec![write(100, 0)]),
    ]
}

#[rustfmt::skip]
fn access() -> Vec<Kind> {
    let add_and_delete: Steps = |_| {
        let (name, role) = ("passing".to_owned(), "passing".to_owned());
        let options = Some(authpb::UserAddOptions { no_password: true });
        let perm = Some(authpb::Permission { key: "a".into(), ..Default::default() });
        let steps = [
            (ROLE_ADD, frame(&pb::AuthRoleAddRequest { name: role.clone() })),
            ("/etcdserverpb.Auth/RoleGrantPermission", frame(&pb::AuthRoleGrantPermissionRequest { name: role.clone(), perm })),
            ("/etcdserverpb.Auth/UserAdd", frame(&pb::AuthUserAddRequest { name: name.clone(), options, ..Default::default() })),
            ("/etcdserverpb.Auth/UserGrantRole", frame(&pb::AuthUserGrantRoleRequest { user: name.clone(), role: role.clone() })),
            ("/etcdserverpb.Auth/UserDelete", frame(&pb::AuthUserDeleteRequest { name })),
            ("/etcdserverpb.Auth/RoleDelete", frame(&pb::AuthRoleDeleteRequest { role })),
        ];
        steps.map(|(path, body)| Call(path, body, 0)).into()
    };
    vec![
        kind("Authenticate", |_| call(AUTHENTICATE, &login("bench", PASSWORD), 10)),
        kind("UserList", |_| call("/etcdserverpb.Auth/UserList", &(), 0)).by_root(),
        kind("RoleGet", |_| call("/etcdserverpb.Auth/RoleGet", &pb::AuthRoleGetRequest { role: "bench".into() }, 0)).by_root(),
        kind("six changes of users and roles", add_and_delete).by_root(),
    ]
}

#[rustfmt::skip]
fn maintenance() -> Vec<Kind> {
    let compact: Steps = |turn| call(COMPACT, &pb::CompactionRequest { revision: turn.revision, physical: true }, 0);
    let all = [
        kind("Status", |_| call("/etcdserverpb.Maintenance/Status", &(), 0)),
        kind("MemberList", |_| call("/etcdserverpb.Cluster/MemberList", &pb::MemberListRequest { linearizable: true }, 0)),
        kind("Alarm: list", |_| call("/etcdserverpb.Maintenance/Alarm", &(), 0)),
        kind("Compact: 50,000 rows, physical", compact).after(|_| vec![write(500, 0)]),
        kind("HashKV", |_| call(HASH_KV, &(), 0)),
        kind("Hash", |_| call("/etcdserverpb.Maintenance/Hash", &(), 0)),
        kind("Snapshot", |_| call(SNAPSHOT, &(), SMALL.bytes())),
        kind("Defragment", |_| call(DEFRAGMENT, &(), 0)),
    ];
    all.map(Kind::by_root).into()
}

#[rustfmt::skip]
fn gateway_calls() -> Vec<Kind> {
    vec![
        kind("gateway: get", |turn| gateway("/v3/kv/range", &json!({ "key": base64(turn.key_of(&SMALL)) }), 256)),
        kind("gateway: a page of 500", |_| gateway_list(&SMALL, 500)),
        kind("gateway: all of 256 B", |_| gateway_list(&SMALL, SMALL.count)),
        kind("gateway: all of 1 MB", |_| gateway_list(&HUGE, HUGE.count)),
        kind("gateway: put of 256 B", |turn| gateway_put(turn, &SMALL)),
        kind("gateway: put of 1 MB", |turn| gateway_put(turn, &HUGE)),
    ]
}
