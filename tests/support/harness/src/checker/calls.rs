//! The calls of clients with their start and end times.

use crate::Raw;
use holdfast_proto::etcdserverpb as pb;
use pb::response_op::Response;
use std::time::Instant;
use tonic::{Code, Status};

/// A request of a client.
#[derive(Clone, Debug)]
pub enum Request {
    /// KV.Range.
    Range(pb::RangeRequest),
    /// KV.Put.
    Put(pb::PutRequest),
    /// KV.DeleteRange.
    Delete(pb::DeleteRangeRequest),
    /// KV.Txn.
    Txn(pb::TxnRequest),
    /// Lease.LeaseGrant.
    Grant(pb::LeaseGrantRequest),
    /// Lease.LeaseKeepAlive, once.
    Renew(i64),
    /// Lease.LeaseRevoke.
    Revoke(i64),
}

/// The result of a call.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The response to a range request.
    Range(pb::RangeResponse),
    /// The response to a put.
    Put(pb::PutResponse),
    /// The response to a delete.
    Delete(pb::DeleteRangeResponse),
    /// The response to a transaction.
    Txn(pb::TxnResponse),
    /// The remaining TTL of the lease in seconds, at some time during the call; 0 if there is no
    /// such lease.
    Lease(i64),
    /// The lease was revoked.
    Revoked,
    /// The request was rejected and has no effect.
    Refused(Status),
    /// The request may have been applied, or may still be applied.
    Unknown,
}

impl Outcome {
    /// The outcome of a call that has failed with `status`.
    pub fn of_error(status: &Status) -> Self {
        if is_refusal(status) {
            Self::Refused(status.clone())
        } else {
            Self::Unknown
        }
    }
}

/// A recorded call.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The start time.
    pub called: Instant,
    /// The time of the response or of the timeout.
    pub returned: Instant,
    /// The request.
    pub request: Request,
    /// The result.
    pub outcome: Outcome,
}

impl Operation {
    /// The revision of the response, and whether the call created that revision.
    pub(super) fn position(&self) -> Option<(i64, bool)> {
        let at =
            |header: &Option<pb::ResponseHeader>| header.as_ref().map(|header| header.revision);
        match &self.outcome {
            Outcome::Range(response) => Some((at(&response.header)?, false)),
            Outcome::Put(response) => Some((at(&response.header)?, true)),
            Outcome::Delete(response) => Some((at(&response.header)?, response.deleted > 0)),
            Outcome::Txn(response) => Some((at(&response.header)?, wrote(response))),
            _ => None,
        }
    }

    /// Whether the response may be stale.
    pub(super) fn is_local(&self) -> bool {
        matches!(&self.request, Request::Range(range) if range.serializable)
    }
}

fn wrote(result: &pb::TxnResponse) -> bool {
    result
        .responses
        .iter()
        .any(|response| match &response.response {
            Some(Response::ResponsePut(_)) => true,
            Some(Response::ResponseDeleteRange(delete)) => delete.deleted > 0,
            Some(Response::ResponseTxn(txn)) => wrote(txn),
            _ => false,
        })
}

/// Sends a request once.
pub async fn send_request(raw: &Raw, request: Request) -> Result<Outcome, Status> {
    Ok(match request {
        Request::Range(request) => Outcome::Range(raw.range(request).await?),
        Request::Put(request) => Outcome::Put(raw.put(request).await?),
        Request::Delete(request) => Outcome::Delete(raw.delete(request).await?),
        Request::Txn(request) => Outcome::Txn(raw.txn(request).await?),
        Request::Grant(request) => Outcome::Lease(raw.grant(request).await?.ttl),
        Request::Renew(id) => Outcome::Lease(raw.keep_alive(id).await?),
        Request::Revoke(id) => {
            raw.revoke(id).await?;
            Outcome::Revoked
        }
    })
}

/// Whether the error guarantees that the request has no effect, now or later.
fn is_refusal(status: &Status) -> bool {
    let codes = [
        Code::InvalidArgument,
        Code::OutOfRange,
        Code::NotFound,
        Code::FailedPrecondition,
        Code::PermissionDenied,
        Code::Unauthenticated,
        Code::ResourceExhausted,
    ];
    // docs/reference/clients.md promises that a write without a leader is not applied.
    status.message() == "etcdserver: no leader"
        || (codes.contains(&status.code()) && status.message().starts_with("etcdserver: "))
}

/// A response without its headers.
pub(super) fn without_headers(outcome: &Outcome) -> Option<Response> {
    fn strip(response: &mut Response) {
        match response {
            Response::ResponseRange(range) => range.header = None,
            Response::ResponsePut(put) => put.header = None,
            Response::ResponseDeleteRange(delete) => delete.header = None,
            Response::ResponseTxn(txn) => {
                txn.header = None;
                for response in &mut txn.responses {
                    strip(response.response.as_mut().expect("a response"));
                }
            }
        }
    }
    let mut response = match outcome.clone() {
        Outcome::Range(range) => Response::ResponseRange(range),
        Outcome::Put(put) => Response::ResponsePut(put),
        Outcome::Delete(delete) => Response::ResponseDeleteRange(delete),
        Outcome::Txn(txn) => Response::ResponseTxn(txn),
        _ => return None,
    };
    strip(&mut response);
    Some(response)
}
