//! Admission of writes: the checks and reservations between authorization and the queue before the
//! log.
//!
//! Many commands are in flight at once. If each were only checked against the current state,
//! together they could exceed a quota or a limit. So a command reserves what it may add, and holds
//! that [`WritePermit`] until it is applied.

use super::connection::Connection;
use super::errors::refuse;
use super::quota::{QuotaCheck, limit_exceeded};
use super::work::{CostEstimator, returns_rows};
use holdfast_auth::{AuthChange, Authorized, Caller};
use holdfast_config::{Config, ProfileSettings};
use holdfast_connections::connection_memory::{self, ConnectionMemory};
use holdfast_connections::large_responses::ResponseReservation;
use holdfast_node::admission::Admission;
use holdfast_node::admission::tenant_traffic::TenantTraffic;
use holdfast_runtime::shares::{Account, Resource};
use holdfast_runtime::traces::{Phase, during};
use holdfast_state::{
    Command, GrantReservation, ImportStep, KeyBytesReservation, KeyReservation, LEASE_QUOTA_BYTES,
    LeaseReservation, ROW_OVERHEAD_BYTES, Refusal, RollbackStep, SpaceReservation, Tenant,
    put_quota_bytes, txn_quota_bytes, validate_put, validate_txn,
};
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

/// Maximum TTL of a lease in seconds, as in etcd.
const MAX_TTL_SECS: i64 = 9_000_000_000;
/// Commands that may return more rows have a lower concurrency limit per connection.
const FEW_ROWS: u64 = 8;

/// What is reserved for an admitted command. It must be kept until the command is applied.
pub(crate) struct WritePermit {
    _space: Option<SpaceReservation>,
    _keys: Option<KeyReservation>,
    _key_bytes: Option<KeyBytesReservation>,
    _lease_keys: Option<LeaseReservation>,
    _leases: Vec<GrantReservation>,
    _auth_change: Option<OwnedSemaphorePermit>,
    response: Option<ResponsePermit>,
}

impl WritePermit {
    /// Releases all reservations of an applied command, except those for its response.
    pub(crate) fn into_response_permit(self) -> Option<ResponsePermit> {
        self.response
    }
}

/// What is reserved for the rows that a command returns.
pub(crate) struct ResponsePermit {
    /// The number of rows that `reservation` is for.
    pub(crate) rows: u64,
    pub(crate) reservation: RowsReservation,
    _rows_permit: Option<OwnedSemaphorePermit>,
}

/// The memory reserved for the rows that a command returns.
pub(crate) enum RowsReservation {
    /// For few rows: usually released when the response is encoded, which then counts for its
    /// connection.
    UntilEncoded(ResponseReservation),
    /// For many rows: released when the client has read the response.
    UntilRead(ResponseReservation),
}

/// Decides whether a connection's command may enter the log.
pub(crate) struct WriteAdmission<'a> {
    connection: &'a Connection,
    tenant: &'a Arc<Tenant>,
    memory: &'a Arc<ConnectionMemory>,
    traffic: &'a Arc<TenantTraffic>,
    admission: &'a Admission,
    config: &'a Config,
    settings: &'a ProfileSettings,
}

impl<'a> WriteAdmission<'a> {
    pub(crate) fn new(connection: &'a Connection) -> Self {
        WriteAdmission {
            connection,
            tenant: &connection.tenant,
            memory: &connection.memory,
            traffic: &connection.traffic,
            admission: &connection.node().admission,
            config: &connection.node().config,
            settings: connection.node().settings(),
        }
    }

    /// Admits a client's command. The checks are in the order of etcd's errors. They follow the
    /// authorization, because other clients must not learn about the quota or raise its alarm.
    ///
    /// # Errors
    /// The command is invalid, or exceeds a quota, a limit or its account's share of the memory.
    pub(crate) async fn admit_write(
        &self,
        account: &Account,
        authorized: &Authorized<Command>,
    ) -> Result<WritePermit, Status> {
        let (tenant, caller, command) = (self.tenant, authorized.caller(), authorized.request());
        let space = match self.quota_bytes(command) {
            0 => None,
            bytes => Some(
                QuotaCheck::new(self.connection)
                    .reserve_space(account, authorized, bytes)
                    .await?,
            ),
        };
        // A lease needs free space, as in etcd, but does not add to the size.
        let space = space.filter(|_| !matches!(command, Command::LeaseGrant { .. }));
        self.validate(command).map_err(refuse)?;
        let exceeded = |refusal: Refusal| limit_exceeded(tenant, &refusal);
        let keys = tenant.check_request_limits(command).map_err(exceeded)?;
        let key_bytes = QuotaCheck::new(self.connection)
            .reserve_key_bytes(command)
            .await?;
        let lease_keys = match tenant.deleted_keys_max(self.settings.max_deleted_keys) {
            Some(limit) => tenant.reserve_lease_keys(command, limit).map_err(refuse)?,
            None => None,
        };
        self.check_memory(command)?;
        let leases = self.reserve_leases(caller, command).map_err(exceeded)?;
        let auth_change = match command {
            Command::Auth(change) => {
                Box::pin(self.traffic.admit_auth_change(tenant, account, change)).await
            }
            _ => None,
        };
        let response = match returns_rows(command) {
            true => Some(
                self.reserve_response(
                    CostEstimator::new(self.connection).returned_rows_max(command),
                )
                .await?,
            ),
            false => None,
        };
        Ok(WritePermit {
            _space: space,
            _keys: keys,
            _key_bytes: key_bytes,
            _lease_keys: lease_keys,
            _leases: leases,
            _auth_change: auth_change,
            response,
        })
    }

    /// The bytes that must be free in the quotas for a command, without the stored values that it
    /// keeps (`ignore_value`).
    fn quota_bytes(&self, command: &Command) -> u64 {
        match command {
            Command::Put(put) => put_quota_bytes(put),
            Command::Txn(txn) => txn_quota_bytes(txn),
            Command::LeaseGrant { .. } | Command::Import(ImportStep::Leases(_)) => {
                LEASE_QUOTA_BYTES
            }
            Command::Import(ImportStep::Rows { rows, .. }) => {
                let overhead = rows.len() as u64 * ROW_OVERHEAD_BYTES;
                command.payload_bytes() + overhead + self.tenant.serving.transfers().held.bytes
            }
            _ => 0,
        }
    }

    /// Checks the commands that need memory, but no space in the quota.
    fn check_memory(&self, command: &Command) -> Result<(), Status> {
        let node = self.connection.node();
        match command {
            Command::Auth(
                AuthChange::UserAdd { .. }
                | AuthChange::UserGrantRole { .. }
                | AuthChange::RoleAdd { .. }
                | AuthChange::RoleGrantPermission { .. }
                | AuthChange::Batch(_),
            ) => node.check_memory_for_access(self.tenant),
            Command::Import(ImportStep::Rollback(
                RollbackStep::Commit { .. } | RollbackStep::CommitWithAccess { .. },
            )) => node.check_memory_for_rollback(self.tenant),
            _ => Ok(()),
        }
    }

    /// Rejects invalid commands, and those that would take too much time or memory.
    fn validate(&self, command: &Command) -> Result<(), Refusal> {
        match command {
            Command::Put(put) => validate_put(put)?,
            Command::Txn(txn) => validate_txn(txn)?,
            Command::LeaseGrant { ttl, .. } if *ttl > MAX_TTL_SECS => {
                return Err(Refusal::LeaseTtlTooLarge);
            }
            _ => {}
        }
        self.tenant
            .check_apply_limits(command, self.settings.max_deleted_keys)
    }

    /// Reserves the leases that a command creates.
    fn reserve_leases(
        &self,
        caller: &Caller,
        command: &Command,
    ) -> Result<Vec<GrantReservation>, Refusal> {
        let (tenant, max_leases) = (self.tenant, self.config.max_leases as u64);
        let reserve = |id| tenant.reserve_lease(caller, id, max_leases);
        match command {
            Command::LeaseGrant { id, .. } => Ok(vec![reserve(*id)?]),
            Command::Import(ImportStep::Leases(all)) => {
                let ids = all.iter().map(|(id, _)| *id);
                ids.filter(|id| !tenant.leases.contains(*id))
                    .map(reserve)
                    .collect()
            }
            _ => Ok(Vec::new()),
        }
    }

    /// Reserves memory for a response of `rows` rows, and waits if necessary. For more than
    /// [`FEW_ROWS`], it stays reserved until the client has read them.
    async fn reserve_response(&self, rows: u64) -> Result<ResponsePermit, Status> {
        // Reserve for at least one row: earlier commands may add keys to ranges that are empty now.
        let max_bytes = CostEstimator::new(self.connection).bytes_of_rows(rows.max(1));
        let is_many = rows > FEW_ROWS;
        let resource = match is_many {
            true => Resource::ManyRows,
            // A separate resource, so that these writes do not wait for other clients to read.
            false => Resource::FewRows,
        };
        let mut has_waited = !self.memory.has_rows_permit(is_many);
        let rows_permit = during(Phase::Queue, self.memory.acquire_rows_permit(is_many)).await;
        let reservation = loop {
            during(
                Phase::Queue,
                self.memory
                    .wait_for_room(connection_memory::ResponseSize::Ordinary),
            )
            .await;
            let immediate =
                self.admission
                    .large_responses
                    .try_reserve(resource, max_bytes, self.memory);
            has_waited |= immediate.is_none();
            let reservation = match immediate {
                Some(reservation) => reservation,
                None => {
                    self.connection
                        .reserve_response_memory(resource, max_bytes)
                        .await?
                }
            };
            // Other responses of the connection may have been built during the wait.
            if self
                .memory
                .has_room(connection_memory::ResponseSize::Ordinary)
            {
                break reservation;
            }
        };
        if has_waited {
            // Let a cancelled call be dropped here. Otherwise, of thousands of cancelled calls,
            // each would still send its command.
            tokio::task::yield_now().await;
        }
        let reservation = match is_many {
            true => RowsReservation::UntilRead(reservation),
            false => RowsReservation::UntilEncoded(reservation),
        };
        Ok(ResponsePermit {
            rows,
            reservation,
            _rows_permit: rows_permit,
        })
    }
}
