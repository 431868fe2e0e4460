//! Paths of RPCs, and constructors of requests.

use anyhow::{Result, bail};
use bytes::Bytes;
pub(crate) use holdfast_harness::wire::get;
use holdfast_harness::wire::prefix_end;
use holdfast_proto::etcdserverpb::{self as pb, request_op::Request, watch_request::RequestUnion};
use rand::Rng;
use std::time::Duration;

pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(crate) const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(crate) const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub(crate) const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(crate) const LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";
pub(crate) const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
pub(crate) const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";
pub(crate) const DEFRAGMENT: &str = "/etcdserverpb.Maintenance/Defragment";
pub(crate) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
pub(crate) const CHANGE_PASSWORD: &str = "/etcdserverpb.Auth/UserChangePassword";
pub(crate) const ROLE_ADD: &str = "/etcdserverpb.Auth/RoleAdd";

/// Time after which a request counts as failed.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The server's default of `--max-txn-ops`.
pub(crate) const MAX_TXN_OPERATIONS: usize = 128;

/// A value that cannot be compressed.
pub(crate) fn random_value(bytes: usize) -> Bytes {
    let mut value = vec![0; bytes];
    rand::rng().fill_bytes(&mut value);
    value.into()
}

pub(crate) fn numbered(prefix: &str, number: usize) -> String {
    format!("{prefix}{number:07}")
}

/// Reads the keys with a prefix.
pub(crate) fn list(prefix: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        range_end: prefix_end(prefix.as_bytes()),
        ..get(prefix)
    }
}

pub(crate) fn put(key: &str, value: &Bytes) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.clone(),
        ..Default::default()
    }
}

pub(crate) fn txn(requests: impl IntoIterator<Item = Request>) -> pb::TxnRequest {
    let operation = |request| pb::RequestOp {
        request: Some(request),
    };
    pb::TxnRequest {
        success: requests.into_iter().map(operation).collect(),
        ..Default::default()
    }
}

/// A transaction that writes numbered keys.
pub(crate) fn put_all(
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

pub(crate) fn grant(ttl: i64) -> pb::LeaseGrantRequest {
    pb::LeaseGrantRequest { ttl, id: 0 }
}

/// Watches the keys that `range` reads, from its revision on.
pub(crate) fn watch(range: pb::RangeRequest) -> pb::WatchRequest {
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

pub(crate) fn login(name: &str, password: &str) -> pb::AuthenticateRequest {
    pb::AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    }
}

/// Limits a request to [`REQUEST_TIMEOUT`].
pub(crate) fn with_timeout<T>(
    request: impl Future<Output = Result<T>>,
) -> impl Future<Output = Result<T>> {
    // Without the box, the caller's future would hold several copies of the request's future.
    let request = Box::pin(request);
    async {
        match tokio::time::timeout(REQUEST_TIMEOUT, request).await {
            Ok(result) => result,
            Err(_) => bail!("no response within {} s", REQUEST_TIMEOUT.as_secs()),
        }
    }
}
