//! Reads: short ones on the worker, long ones on a blocking thread with reserved memory.
//!
//! The index tells how many keys a read visits, but not the size of their rows. So every read has a
//! limit in bytes. A read of few keys first runs on the worker; if it exceeds its limit, it is
//! repeated as a long read. Otherwise one large range would block all connections of the worker.

use super::connection::Connection;
use super::errors::refuse;
use super::report::{count_keys_of_txn, encode_response};
use super::work::{CostEstimator, LONG_RANGE_BYTES, ReadCost};
use holdfast_api::grpc::{status, to_wire};
use holdfast_auth::{Authorized, Policy, RequiredAccess};
use holdfast_connections::connection_memory::{self, ConnectionMemory};
use holdfast_connections::large_responses::ResponseReservation;
use holdfast_connections::response_body::EncodedResponse;
use holdfast_node::state::State;
use holdfast_proto::etcdserverpb as pb;
use holdfast_runtime::shares::Resource;
use holdfast_runtime::traces::{Phase, count, during, enter};
use holdfast_state::request::{Range, Txn};
use holdfast_state::{Refusal, Tenant};
use std::sync::Arc;
use std::time::Instant;
use tonic::Status;

/// Smaller responses need no reservation after they are built.
pub(crate) const SHORT_RESPONSE_BYTES: u64 = 64 << 10;

/// Memory of a long read for each key, besides its name and value: selection, row and message.
const READ_KEY_BYTES: u64 = 128;

/// Why a read failed.
pub(crate) enum ReadFailure {
    /// The response would exceed the given limit. It is expected to have so many bytes.
    TooLong(u64),
    Failed(Status),
}

impl From<Refusal> for ReadFailure {
    fn from(refusal: Refusal) -> ReadFailure {
        match refusal {
            Refusal::ResponseTooLarge { expected, .. } => Self::TooLong(expected),
            refusal => Self::Failed(refuse(refusal)),
        }
    }
}

impl From<Status> for ReadFailure {
    fn from(status: Status) -> ReadFailure {
        Self::Failed(status)
    }
}

/// Reads from the tenant of a connection, within the limits of its account.
pub(crate) struct TenantReader<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    memory: &'a Arc<ConnectionMemory>,
    state: &'a State,
}

impl<'a> TenantReader<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        TenantReader {
            connection,
            tenant: &connection.tenant,
            memory: &connection.memory,
            state: &connection.node().state,
        }
    }

    /// The size up to which a response is built on the runtime, without reserving memory.
    fn short_read_bytes(&self) -> u64 {
        match self.memory.is_response_share_full() {
            true => connection_memory::INCLUDED_BYTES as u64,
            false => LONG_RANGE_BYTES,
        }
    }

    fn charge_for(&self, cost: ReadCost) {
        self.memory.spend(cost.units());
        count(|counts| counts.keys_examined = Some(cost.keys));
    }

    pub(crate) async fn read(
        &self,
        range: Authorized<Range>,
    ) -> Result<EncodedResponse<pb::RangeResponse>, Status> {
        let mut cost = CostEstimator::new(self.connection).range_cost(range.request());
        self.charge_for(cost);
        if !cost.is_long() {
            match self.read_now(&range, self.short_read_bytes()) {
                Err(ReadFailure::TooLong(expected)) => cost.bytes = expected,
                Err(ReadFailure::Failed(status)) => return Err(status),
                Ok(response) => return Ok(self.respond(response)),
            }
        } else {
            let sampled = CostEstimator::new(self.connection).sampled_bytes(range.request());
            cost.bytes = cost.bytes.max(sampled);
        }
        let range = Arc::new(range);
        // Also encode off the runtime, which takes as long as the read.
        let read = |connection: Arc<Connection>, max_bytes| {
            let range = range.clone();
            move || {
                TenantReader::new(&connection)
                    .read_now(&range, max_bytes)
                    .map(encode_response)
            }
        };
        let (encoded_response, reservation) = Box::pin(self.read_long(cost, read)).await?;
        Ok(encoded_response.with_reservation(reservation))
    }

    /// Reads and encodes a list other than a range, off the runtime if it is long.
    pub(crate) async fn read_list<M: prost::Message + 'static>(
        &self,
        cost: ReadCost,
        read: impl Fn(&Arc<Connection>) -> Result<M, Status> + Clone + Send + 'static,
    ) -> Result<EncodedResponse<M>, Status> {
        self.charge_for(cost);
        if !cost.is_long() {
            return Ok(self.respond(read(self.connection)?));
        }
        let read = |connection: Arc<Connection>, _| {
            let read = read.clone();
            move || Ok(encode_response(read(&connection)?))
        };
        let (encoded_response, reservation) = Box::pin(self.read_long(cost, read)).await?;
        Ok(encoded_response.with_reservation(reservation))
    }

    /// The limit for the response of a long read: two thirds of the largest reservation. A response
    /// is in memory twice, so the largest exceeds its reservation by a third, but only one such
    /// read runs at a time.
    pub(crate) fn long_read_bytes_max(&self) -> u64 {
        self.memory.account().ceiling(Resource::LongReads) * 2 / 3
    }

    /// Reads off the runtime, with memory reserved for the response. The index does not know the
    /// size of rows, so the read counts them, and starts again with more memory if it must.
    pub(crate) async fn read_long<T, F>(
        &self,
        cost: ReadCost,
        read: impl Fn(Arc<Connection>, u64) -> F,
    ) -> Result<(T, ResponseReservation), Status>
    where
        T: Send + 'static,
        F: FnOnce() -> Result<T, ReadFailure> + Send + 'static,
    {
        let _permit = during(Phase::Queue, self.memory.acquire_read_permit()).await;
        let account = self.memory.account();
        let ceiling = account.ceiling(Resource::LongReads);
        let key_overhead = cost.keys.saturating_mul(READ_KEY_BYTES).min(ceiling / 4);
        // The response is in memory twice: as it was read, and as it is sent.
        let response_bytes_within = |memory: u64| memory.saturating_sub(key_overhead) / 2;
        let limit = self.long_read_bytes_max();
        // The last limit that proved too small, and the limit wanted for the next attempt.
        let with_margin = |bytes: u64| bytes.saturating_add(bytes / 4).max(LONG_RANGE_BYTES);
        let (mut insufficient_bytes, mut bytes) = (0, with_margin(cost.bytes));
        loop {
            // A mere estimate must not make the read wait for other accounts. So ask for at most
            // 3/4 of the present share, which may still shrink, unless an attempt has shown that
            // more is needed.
            let attainable = response_bytes_within(account.limit(Resource::LongReads)) * 3 / 4;
            let max_bytes = bytes
                .min(
                    attainable
                        .max(insufficient_bytes * 3 / 2)
                        .max(SHORT_RESPONSE_BYTES),
                )
                .min(limit);
            // A client with many unread bytes has to read them first.
            during(
                Phase::Queue,
                self.memory
                    .wait_for_room(connection_memory::ResponseSize::Large),
            )
            .await;
            let memory = self
                .connection
                .reserve_response_memory(Resource::LongReads, 2 * max_bytes + key_overhead)
                .await?;
            let read = read(self.connection.clone(), max_bytes);
            // A cancelled call does not stop the read, so the read owns the reservation.
            let (response, memory) = self
                .connection
                .run_blocking(Resource::ReadThreads, move || (read(), memory))
                .await?;
            match response {
                Ok(response) => return Ok((response, memory)),
                Err(ReadFailure::Failed(status)) => return Err(status),
                Err(ReadFailure::TooLong(expected)) if max_bytes < limit => {
                    insufficient_bytes = max_bytes;
                    bytes = with_margin(expected).max(2 * max_bytes);
                }
                Err(ReadFailure::TooLong(expected)) => {
                    return Err(refuse(Refusal::ResponseTooLarge { limit, expected }));
                }
            }
        }
    }

    pub(crate) async fn read_txn(
        &self,
        txn: Authorized<Txn>,
    ) -> Result<EncodedResponse<pb::TxnResponse>, Status> {
        let mut cost = CostEstimator::new(self.connection).txn_cost(txn.request());
        self.charge_for(cost);
        if !cost.is_long() {
            match self.read_txn_now(&txn, self.short_read_bytes()) {
                Err(ReadFailure::TooLong(expected)) => cost.bytes = expected,
                Err(ReadFailure::Failed(status)) => return Err(status),
                Ok(response) => return Ok(self.respond(response)),
            }
        }
        let txn = Arc::new(txn);
        let read = |connection: Arc<Connection>, max_bytes| {
            let txn = txn.clone();
            move || {
                TenantReader::new(&connection)
                    .read_txn_now(&txn, max_bytes)
                    .map(encode_response)
            }
        };
        let (encoded_response, reservation) = Box::pin(self.read_long(cost, read)).await?;
        Ok(encoded_response.with_reservation(reservation))
    }

    fn read_txn_now(
        &self,
        txn: &Authorized<Txn>,
        max_bytes: u64,
    ) -> Result<pb::TxnResponse, ReadFailure> {
        let tenants = &self.state.tenants;
        enter(Phase::Store, Instant::now());
        let response = tenants.read_txn(self.tenant, txn.request(), max_bytes);
        enter(Phase::Encoding, Instant::now());
        self.authorize_again(txn)?;
        let response = response?;
        count_keys_of_txn(&response);
        let header = self.connection.header_at(response.revision);
        Ok(to_wire::txn(response, header))
    }

    fn read_now(
        &self,
        range: &Authorized<Range>,
        max_bytes: u64,
    ) -> Result<pb::RangeResponse, ReadFailure> {
        let started_at = Instant::now();
        enter(Phase::Store, started_at);
        let response = self
            .state
            .tenants
            .range_within(self.tenant, range.request(), max_bytes);
        let took = started_at.elapsed();
        enter(Phase::Encoding, started_at + took);
        self.state.metrics.record_range(took, response.is_ok());
        self.authorize_again(range)?;
        let response = response?;
        count(|counts| counts.keys_returned = Some(response.rows.len() as u64));
        let header = self.connection.header_at(response.revision);
        Ok(to_wire::range(response, header))
    }

    /// Authorizes a read again after it is done. It may have waited, and returned data written
    /// after the caller lost its permission. The state machine applies permission changes before
    /// later writes, so the permissions are at least as recent as the data.
    fn authorize_again<T: RequiredAccess>(&self, read: &Authorized<T>) -> Result<(), Status> {
        self.tenant
            .auth()
            .access(read.caller())
            .and_then(|access| access.permits(Policy::KeyScoped, read.request()))
            .map_err(status::denied)
    }

    /// Encodes a response and, unless it is small, counts it as unsent from now on.
    pub(crate) fn respond<M: prost::Message>(&self, response: M) -> EncodedResponse<M> {
        let encoded_response = encode_response(response);
        match encoded_response.message_bytes() as u64 >= SHORT_RESPONSE_BYTES {
            true => encoded_response.count_as_unsent(self.memory),
            false => encoded_response,
        }
    }
}
