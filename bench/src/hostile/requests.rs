//! Paths of RPCs, and constructors of requests.

use bytes::Bytes;
use holdfast_proto::etcdserverpb::{self as pb, request_op::Request, watch_request::RequestUnion};
use rand::Rng;

pub(super) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(super) const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
pub(super) const PUT: &str = "/etcdserverpb.KV/Put";
pub(super) const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
pub(super) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(super) const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(super) const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub(super) const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
pub(super) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(super) const LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";
pub(super) const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
pub(super) const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";
pub(super) const DEFRAGMENT: &str = "/etcdserverpb.Maintenance/Defragment";
pub(super) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
pub(super) const USER_ADD: &str = "/etcdserverpb.Auth/UserAdd";
pub(super) const CHANGE_PASSWORD: &str = "/etcdserverpb.Auth/UserChangePassword";
pub(super) const GRANT_ROLE: &str = "/etcdserverpb.Auth/UserGrantRole";
pub(super) const ROLE_ADD: &str = "/etcdserverpb.Auth/RoleAdd";
pub(super) const GRANT_PERMISSION: &str = "/etcdserverpb.Auth/RoleGrantPermission";

/// The server's default of `--max-txn-ops`.
pub(super) const MAX_TXN_OPERATIONS: usize = 128;

/// A value that cannot be compressed.
pub(super) fn random_value(bytes: usize) -> Bytes {
    let mut value = vec![0; bytes];
    rand::rng().fill_bytes(&mut value);
    value.into()
}

pub(super) fn numbered(prefix: &str, number: usize) -> String {
    format!("{prefix}{number:07}")
}

pub(super) fn get(key: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        ..Default::default()
    }
}

/// Reads the keys with a prefix. All keys of this benchmark are ASCII.
pub(super) fn list(prefix: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        range_end: [prefix.as_bytes(), &[0xff]].concat().into(),
        ..get(prefix)
    }
}

pub(super) fn put(key: &str, value: &Bytes) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.clone(),
        ..Default::default()
    }
}

pub(super) fn txn(requests: impl IntoIterator<Item = Request>) -> pb::TxnRequest {
    let operation = |request| pb::RequestOp {
        request: Some(request),
    };
    pb::TxnRequest {
        success: requests.into_iter().map(operation).collect(),
        ..Default::default()
    }
}

/// A transaction that writes numbered keys.
pub(super) fn put_all(
    prefix: &str,
    numbers: std::ops::Range<usize>,
    value: &Bytes,
    lease: i64,
) -> pb::TxnRequest {
    txn(numbers.map(|number| {
        Request::RequestPut(pb::PutRequest {
            lease,
            ..put(&numbered(prefix, number), value)
        })
    }))
}

pub(super) fn grant(ttl: i64) -> pb::LeaseGrantRequest {
    pb::LeaseGrantRequest { ttl, id: 0 }
}

/// Watches the keys that `range` reads, from its revision on.
pub(super) fn watch(range: pb::RangeRequest) -> pb::WatchRequest {
    let request = pb::WatchCreateRequest {
        key: range.key,
        range_end: range.range_end,
        start_revision: range.revision,
        ..Default::default()
    };
    pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(request)),
    }
}

pub(super) fn login(name: &str, password: &str) -> pb::AuthenticateRequest {
    pb::AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    }
}
