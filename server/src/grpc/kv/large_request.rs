//! Transactions with thousands of operations, which take much time and memory before they are
//! executed.
//!
//! Decoding can expand an operation of two bytes to 256. So the operations are first counted in the
//! encoded message. Their memory is charged to the account, and a long transaction is decoded on a
//! blocking thread.

use super::KvService;
use crate::calls::call::Call;
use crate::calls::tasks::boxed;
use bytes::Bytes;
use holdfast_connections::connection_memory::over_share;
use holdfast_connections::request_body::decode;
use holdfast_connections::response_body::EncodedResponse;
use holdfast_proto::{Rpc, etcdserverpb as pb};
use holdfast_runtime::shares::Resource;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use tonic::{Request, Status};

/// The memory of a decoded operation. In the request, it may have only two bytes.
const OPERATION_BYTES: u64 = 256;
/// This many operations are covered by the fixed charge for a call.
const INCLUDED_OPERATIONS: u64 = 16;
/// A transaction with more operations is decoded off the runtime.
const INLINE_OPERATIONS_MAX: u64 = 1_024;
/// The decoder refuses messages that are nested more deeply.
const DEPTH_MAX: u32 = 100;

impl KvService<'_> {
    async fn charge_and_run_txn(
        &self,
        request: Request<Bytes>,
        operations: u64,
    ) -> Result<EncodedResponse<pb::TxnResponse>, Status> {
        let charge = || {
            self.memory
                .account()
                .try_take(Resource::Requests, operations * OPERATION_BYTES)
        };
        let _charge = (operations > INCLUDED_OPERATIONS)
            .then(charge)
            .transpose()
            .map_err(over_share)?;
        let (call, wire) = Call::begin(self.connection, Rpc::Txn, decode(request)?).await;
        call.run(pin!(self.execute_txn(&call, wire))).await
    }

    /// Decodes and handles a transaction. With many operations, everything up to its first wait
    /// is done off the runtime.
    pub(crate) async fn encoded_txn(
        &self,
        request: Request<Bytes>,
    ) -> Result<EncodedResponse<pb::TxnResponse>, Status> {
        let count = count_operations(request.get_ref(), INLINE_OPERATIONS_MAX);
        if count <= INLINE_OPERATIONS_MAX {
            return self.charge_and_run_txn(request, count).await;
        }
        let connection = self.connection.clone();
        let mut handler = boxed(async move {
            let count = count_operations(request.get_ref(), u64::MAX);
            KvService::new(&connection)
                .charge_and_run_txn(request, count)
                .await
        });
        let poll_once = move || {
            // No wake-up is lost, because the handler is polled again below.
            let first_poll = handler
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()));
            (first_poll, handler)
        };
        let first_poll = boxed(async {
            let _turn = self.worker.large_request_turn(&self.memory.account()).await;
            self.connection
                .run_blocking(Resource::ReadThreads, poll_once)
                .await
        });
        match first_poll.await? {
            (Poll::Ready(response), _) => response,
            (Poll::Pending, handler) => handler.await,
        }
    }
}

/// Counts the operations and comparisons of an encoded transaction, until there are more than
/// `max_count`.
fn count_operations(txn: &[u8], max_count: u64) -> u64 {
    let mut count = 0;
    // The real decoder may get further in an invalid message, so assume that it consists of
    // two-byte operations.
    count_fields(txn, 0, max_count, &mut count).map_or(txn.len() as u64 / 2, |()| count)
}

/// Adds the operations of `message` to `count`; `None` if it is invalid. At even depths, `message`
/// is a `TxnRequest`; at odd ones, a `RequestOp`.
fn count_fields(mut message: &[u8], depth: u32, max_count: u64, count: &mut u64) -> Option<()> {
    let is_txn = depth.is_multiple_of(2);
    while !message.is_empty() && *count <= max_count && depth <= DEPTH_MAX {
        let (tag, kind) = decode_key(&mut message).ok()?;
        *count += u64::from(is_txn);
        // The fields `success` and `failure`, and `request_txn`.
        if kind == WireType::LengthDelimited && matches!((is_txn, tag), (true, 2 | 3) | (false, 4))
        {
            let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
            count_fields(message.split_off(..length)?, depth + 1, max_count, count)?;
        } else {
            skip_field(kind, tag, &mut message, DecodeContext::default()).ok()?;
        }
    }
    Some(())
}
