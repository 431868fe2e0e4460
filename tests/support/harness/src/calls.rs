//! Requests for keys as values, so that tests can iterate over them.

use crate::{Raw, RawWatch, watch_key, wire};
use holdfast_proto::etcdserverpb as pb;
use tonic::{Code, Status};

/// A request that needs permissions on keys.
#[derive(Clone, Debug)]
pub enum Call {
    /// KV.Range.
    Range(pb::RangeRequest),
    /// KV.RangeStream.
    Stream(pb::RangeRequest),
    /// KV.Put.
    Put(pb::PutRequest),
    /// KV.DeleteRange.
    Delete(pb::DeleteRangeRequest),
    /// KV.Txn.
    Txn(pb::TxnRequest),
    /// A watch on a separate stream.
    Watch(pb::WatchCreateRequest),
}

impl Call {
    /// Sends the request and ignores the response.
    pub async fn by(&self, raw: &Raw) -> Result<(), Status> {
        match self.clone() {
            Self::Range(request) => raw.range(request).await.map(drop),
            Self::Stream(request) => raw.range_chunks(request).await.map(drop),
            Self::Put(request) => raw.put(request).await.map(drop),
            Self::Delete(request) => raw.delete(request).await.map(drop),
            Self::Txn(request) => raw.txn(request).await.map(drop),
            Self::Watch(request) => watch_refusal(&RawWatch::open(raw).create(request).await),
        }
    }
}

/// A watch of `[key, end)`.
pub fn watch_range(key: &str, end: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        range_end: wire::b(end),
        ..watch_key(key)
    }
}

/// Converts the response of a watch that could not be created to its error.
pub fn watch_refusal(response: &pb::WatchResponse) -> Result<(), Status> {
    if !response.canceled {
        return Ok(());
    }
    assert_eq!(
        (response.watch_id, response.created),
        (-1, true),
        "{response:?}"
    );
    Err(reason(&response.cancel_reason))
}

/// Parses the reason of a cancelled watch, which is a status in Go's text format.
pub fn reason(text: &str) -> Status {
    let codes = [
        Code::InvalidArgument,
        Code::PermissionDenied,
        Code::Unauthenticated,
    ];
    let found = codes.into_iter().find_map(|code| {
        let start = format!("rpc error: code = {code:?} desc = ");
        Some(Status::new(code, text.strip_prefix(&start)?))
    });
    found.unwrap_or_else(|| panic!("not a reason: {text:?}"))
}
