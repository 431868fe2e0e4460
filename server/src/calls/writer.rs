//! Commits a call's command through the log, and completes the rows that it returns.
//!
//! Reading many rows while a command is applied would delay all tenants. So the state machine may
//! return a *deferred* result, whose missing rows this module reads afterwards. The command is
//! executed by then, so no later error may suggest that it was not.

use super::admission::{ResponsePermit, RowsReservation, WriteAdmission};
use super::call::Call;
use super::connection::Connection;
use super::errors::refuse;
use super::reader::{ReadFailure, SHORT_RESPONSE_BYTES, TenantReader};
use super::report::encode_response;
use super::work::{CostEstimator, LONG_RANGE_BYTES, ReadCost};
use holdfast_api::grpc::status::refusal_of;
use holdfast_auth::Authorized;
use holdfast_connections::connection_memory::ConnectionMemory;
use holdfast_connections::response_body::EncodedResponse;
use holdfast_node::admission::Admission;
use holdfast_node::raft::worker::Worker;
use holdfast_runtime::shares::{Account, Resource};
use holdfast_runtime::traces::{Phase, enter};
use holdfast_state::{
    Command, CommandResponse, DeferredResponse, RESPONSE_BYTES_MAX, Refusal, ResponseSize, Tenant,
};
use std::sync::Arc;
use std::time::Instant;
use tonic::Status;

/// The store revision in a response.
fn revision_of(response: &CommandResponse) -> i64 {
    match response {
        CommandResponse::Put(response) => response.revision,
        CommandResponse::Delete(response) => response.revision,
        CommandResponse::Txn(response) => response.revision,
        CommandResponse::Deferred(_) => revision_of(response.so_far()),
        CommandResponse::Compacted { revision }
        | CommandResponse::LeaseGranted { revision, .. }
        | CommandResponse::LeaseRevoked { revision }
        | CommandResponse::Done { revision, .. } => *revision,
        // Changes of members and tenants have no revision.
        CommandResponse::Members(_) | CommandResponse::Tenant(..) => 0,
    }
}

/// Writes to the tenant of a connection. Each command passes admission first.
pub(crate) struct TenantWriter<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    memory: &'a Arc<ConnectionMemory>,
    worker: &'a Arc<Worker>,
    admission: &'a Admission,
}

impl<'a> TenantWriter<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        TenantWriter {
            connection,
            tenant: &connection.tenant,
            memory: &connection.memory,
            worker: &connection.worker,
            admission: &connection.node().admission,
        }
    }

    /// Admits a command, commits it through the log and waits for its result.
    ///
    /// # Errors
    /// The command was rejected, or its result is unknown.
    pub(crate) async fn write(
        &self,
        account: &Arc<Account>,
        command: Authorized<Command>,
    ) -> Result<(CommandResponse, Option<ResponsePermit>), Status> {
        let permit = WriteAdmission::new(self.connection)
            .admit_write(account, &command)
            .await?;
        let proposed = self.worker.propose(self.tenant, account, command, permit);
        let (response, permit) = proposed
            .await
            .map_err(|error| self.connection.propose_error_status(error))?;
        Ok((response, permit.into_response_permit()))
    }

    /// Like [`write`](Self::write), for a call that returns no rows. Its audit record gets the
    /// revision.
    pub(crate) async fn commit(
        &self,
        call: &Call<'_>,
        command: Authorized<Command>,
    ) -> Result<CommandResponse, Status> {
        let (response, _) = self.write(call.account(), command).await?;
        call.audit().set_revision(revision_of(&response));
        Ok(response)
    }

    /// Like [`commit`](Self::commit), for commands that may return rows.
    pub(crate) async fn commit_rows(
        &self,
        call: &Call<'_>,
        command: Authorized<Command>,
    ) -> Result<(CommandResponse, Option<RowsReservation>), Status> {
        let (response, permit) = self.write(call.account(), command).await?;
        call.audit().set_revision(revision_of(&response));
        let Some(ResponsePermit {
            rows,
            mut reservation,
            ..
        }) = permit
        else {
            return Ok((response, None));
        };
        let size = response.size();
        if size.rows + size.missing_rows > rows {
            reservation = Box::pin(self.enlarge_reservation(reservation, size)).await?;
        }
        let (response, reservation) = match response {
            CommandResponse::Deferred(deferred) => {
                Box::pin(self.complete(*deferred, reservation)).await?
            }
            response => (response, reservation),
        };
        Ok((response, Some(reservation)))
    }

    /// Replaces a reservation that is too small, because commands before this one in the log have
    /// added keys.
    async fn enlarge_reservation(
        &self,
        reservation: RowsReservation,
        size: ResponseSize,
    ) -> Result<RowsReservation, Status> {
        let bytes = (size.bytes
            + CostEstimator::new(self.connection).bytes_of_rows(size.missing_rows))
        .min(RESPONSE_BYTES_MAX);
        let (RowsReservation::UntilEncoded(current) | RowsReservation::UntilRead(current)) =
            &reservation;
        if current.covers(bytes) {
            return Ok(reservation);
        }
        let pool = &self.admission.large_responses;
        if let Some(larger) = pool.try_reserve(Resource::ManyRows, bytes, self.memory) {
            return Ok(RowsReservation::UntilRead(larger));
        }
        // `too many requests` would say that the command was not executed.
        let lost = || refuse(Refusal::ResponseLost);
        // The rows that the result already has must stay reserved during the wait. They count as
        // `FewRows`: as `ManyRows`, two such calls could each hold what the other waits for.
        let interim = match reservation {
            RowsReservation::UntilEncoded(current) if current.covers(size.bytes) => current,
            other => {
                drop(other);
                let reserved = pool.try_reserve(Resource::FewRows, size.bytes, self.memory);
                reserved.ok_or_else(lost)?
            }
        };
        interim.shrink(size.bytes);
        let reservation = self
            .connection
            .reserve_response_memory(Resource::ManyRows, bytes)
            .await;
        reservation
            .map(RowsReservation::UntilRead)
            .map_err(|_| lost())
    }

    /// Reads the remaining rows of a command's response off the runtime, like a long read.
    async fn complete(
        &self,
        deferred: DeferredResponse,
        reservation: RowsReservation,
    ) -> Result<(CommandResponse, RowsReservation), Status> {
        self.memory.spend(deferred.missing_rows());
        let deferred = Arc::new(deferred);
        let read = |connection: Arc<Connection>, max_bytes| {
            let deferred = deferred.clone();
            move || {
                enter(Phase::Store, Instant::now());
                let tenants = &connection.node().state.tenants;
                tenants
                    .complete(&connection.tenant, &deferred, max_bytes)
                    .map_err(ReadFailure::from)
            }
        };
        // First try within the existing reservation. If the rows are larger, start a long read.
        let first = read(self.connection.clone(), RESPONSE_BYTES_MAX);
        // A cancelled call does not stop the read, so the read owns the reservation.
        let (response, reservation) = self
            .connection
            .run_blocking(Resource::ReadThreads, move || (first(), reservation))
            .await?;
        match response {
            Ok(response) => return Ok((response, reservation)),
            Err(ReadFailure::Failed(status)) => return Err(status),
            Err(ReadFailure::TooLong(_)) => drop(reservation),
        }
        let cost = ReadCost {
            keys: deferred.missing_rows(),
            bytes: 2 * RESPONSE_BYTES_MAX,
        };
        let reader = TenantReader::new(self.connection);
        let limit = reader.long_read_bytes_max();
        match reader.read_long(cost, read).await {
            Ok((response, reservation)) => Ok((response, RowsReservation::UntilRead(reservation))),
            // Each error must say that the command was executed.
            Err(status)
                if matches!(refusal_of(&status), Some(Refusal::ResponseTooLarge { .. })) =>
            {
                Err(refuse(Refusal::ResponseOmitted {
                    limit: limit.max(RESPONSE_BYTES_MAX),
                }))
            }
            Err(_) => Err(refuse(Refusal::ResponseLost)),
        }
    }

    /// Encodes a response that may have reserved memory; large ones are encoded off the runtime.
    pub(crate) async fn respond<M: prost::Message + 'static>(
        &self,
        response: M,
        reservation: Option<RowsReservation>,
    ) -> Result<EncodedResponse<M>, Status> {
        // A response with few rows gives up its reservation, and counts for its connection instead.
        // It keeps the reservation only if the account's share for responses is full.
        let reservation = match reservation {
            None => return Ok(encode_response(response)),
            Some(RowsReservation::UntilEncoded(_)) if !self.memory.is_response_share_full() => {
                return Ok(TenantReader::new(self.connection).respond(response));
            }
            Some(
                RowsReservation::UntilEncoded(reservation)
                | RowsReservation::UntilRead(reservation),
            ) => reservation,
        };
        let bytes = response.encoded_len() as u64;
        if bytes < SHORT_RESPONSE_BYTES {
            return Ok(encode_response(response));
        }
        reservation.shrink(bytes);
        let encode = || {
            enter(Phase::Encoding, Instant::now());
            encode_response(response)
        };
        let encoded_response = match bytes > LONG_RANGE_BYTES {
            true => {
                self.connection
                    .run_blocking(Resource::ReadThreads, encode)
                    .await?
            }
            false => encode(),
        };
        Ok(encoded_response.with_reservation(reservation))
    }
}
