//! Records the calls of clients with their start and end times.

use crate::Raw;
use holdfast_proto::etcdserverpb as pb;
use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tonic::{Code, Status};

/// A request whose effects are unambiguous: each value is written by only one call.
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

/// A recorded call.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The client that sent it.
    pub client: usize,
    /// The member that received it.
    pub member: usize,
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
    pub fn position(&self) -> Option<(i64, bool)> {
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
    pub fn is_local(&self) -> bool {
        matches!(&self.request, Request::Range(range) if range.serializable)
    }
}

fn wrote(result: &pb::TxnResponse) -> bool {
    use pb::response_op::Response;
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

/// Sends and records calls. Clones share the record.
#[derive(Clone, Default)]
pub struct Recorder(Arc<Mutex<Vec<Operation>>>);

impl Recorder {
    /// Sends a request and waits at most `limit` for the response.
    pub async fn call(
        &self,
        client: usize,
        (member, raw): (usize, &Raw),
        request: Request,
        limit: Duration,
    ) -> Outcome {
        let called = Instant::now();
        let response = tokio::time::timeout(limit, send_request(raw, request.clone())).await;
        let outcome = match response {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(status)) if is_refusal(&status) => Outcome::Refused(status),
            Ok(Err(_)) | Err(_) => Outcome::Unknown,
        };
        let operation = Operation {
            client,
            member,
            called,
            returned: Instant::now(),
            request,
            outcome: outcome.clone(),
        };
        self.0.lock().expect("no panic with it").push(operation);
        outcome
    }

    /// All calls so far.
    pub fn operations(&self) -> Vec<Operation> {
        self.0.lock().expect("no panic with it").clone()
    }

    /// Number of calls with a response.
    pub fn completed(&self) -> usize {
        let operations = self.0.lock().expect("no panic with it");
        let completed = |operation: &&Operation| !matches!(operation.outcome, Outcome::Unknown);
        operations.iter().filter(completed).count()
    }
}

/// Sends a request without recording it.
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
pub fn is_refusal(status: &Status) -> bool {
    let codes = [
        Code::InvalidArgument,
        Code::OutOfRange,
        Code::NotFound,
        Code::FailedPrecondition,
        Code::PermissionDenied,
        Code::Unauthenticated,
        Code::ResourceExhausted,
    ];
    codes.contains(&status.code()) && status.message().starts_with("etcdserver: ")
}
