//! Transactions with thousands of operations, which take much time and memory before they are executed.

use super::{Connection, boxed};
use bytes::Bytes;
use holdfast_accounts::{Account, Charge, Resource};
use holdfast_connections::answer_body::Reply;
use holdfast_connections::connection_memory::over_share;
use holdfast_connections::request_body::decode;
use holdfast_proto::etcdserverpb as pb;
use holdfast_tenant::request::Txn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tonic::{Request, Status};

/// A longer request may take more than one turn of a worker to decode, validate and authorize.
const LARGE_BYTES: usize = 8 << 10;
/// The memory of a decoded operation. In the request, it may have only seven bytes.
const OPERATION_BYTES: u64 = 192;
/// Operations that the memory of every call includes.
const INCLUDED_OPERATIONS: u64 = 8;

impl Connection {
    /// Decodes and handles a transaction. If that would delay others, everything up to its first wait
    /// is done off the runtime.
    pub(super) async fn encoded_txn(
        self: &Arc<Self>,
        request: Request<Bytes>,
    ) -> Result<Reply<pb::TxnResponse>, Status> {
        if request.get_ref().len() <= LARGE_BYTES || !self.delays_others() {
            return self.txn(decode(request)?).await;
        }
        let connection = self.clone();
        let mut handler = boxed(async move { connection.txn(decode(request)?).await });
        let begin = move || {
            // No wake-up is lost, because the handler is polled again below.
            let begun = handler
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()));
            (begun, handler)
        };
        match self.in_turn(Resource::ReadThreads, begin).await? {
            (Poll::Ready(answer), _) => answer,
            (Poll::Pending, handler) => handler.await,
        }
    }
}

/// Charges for the memory of a decoded transaction.
pub(super) fn charge_operations(
    account: &Arc<Account>,
    txn: &Txn,
) -> Result<Option<Charge>, Status> {
    let count = txn.operations();
    let charge = || account.try_take(Resource::Requests, count * OPERATION_BYTES);
    (count > INCLUDED_OPERATIONS)
        .then(charge)
        .transpose()
        .map_err(over_share)
}
