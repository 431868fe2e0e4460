//! Reads pages of a tenant's audit records, for this member's clients and for other members.

use crate::Node;
use crate::admission::detached::start_with;
use holdfast_audit::read::{Cursor, Entry, Filter, FilterError, ReadError, TimePrefix};
use holdfast_config::AuditSink;
use holdfast_proto::peer as pb;
use holdfast_shares::{Account, Charge, Resource};
use holdfast_state::{DEFAULT_TENANT, Tenant};
use std::path::PathBuf;
use std::sync::Arc;
use tonic::Status;

/// A search for a tenant's records in this member's audit log.
#[derive(Clone)]
pub struct AuditSearch {
    log: PathBuf,
    filter: Filter,
}

impl AuditSearch {
    /// Prepares a search with the conditions of a request.
    ///
    /// # Errors
    /// A condition is invalid, or this member writes no audit files.
    pub fn new(node: &Node, tenant: &Tenant, request: &pb::AuditRequest) -> Result<Self, Status> {
        let filter = own_records(tenant, request)
            .map_err(|error| Status::invalid_argument(format!("etcdserver: {error}")))?;
        // All sinks get the same records.
        let log = node
            .settings()
            .audit_sinks
            .iter()
            .find_map(|sink| match sink {
                AuditSink::File(path) => Some(path.clone()),
                _ => None,
            });
        let log = log.ok_or_else(|| {
            Status::failed_precondition("etcdserver: this member writes no audit files")
        })?;
        Ok(AuditSearch { log, filter })
    }

    /// Reads the page at a cursor on a blocking thread, once the account's share permits it.
    ///
    /// # Errors
    /// The cursor is invalid, or a file cannot be read.
    pub async fn page(
        self,
        account: &Arc<Account>,
        cursor: bytes::Bytes,
    ) -> Result<pb::AuditResponse, Status> {
        // A cancelled call does not stop the work, so the work owns the charge.
        let start = move |thread: Charge| {
            tokio::task::spawn_blocking(move || {
                let _thread = thread;
                self.read(&cursor)
            })
        };
        let stopped = || Status::unavailable("etcdserver: server stopped");
        let started = start_with(account, Resource::ReadThreads, start).await;
        started.ok_or_else(stopped)?.await.map_err(|_| stopped())?
    }

    fn read(&self, cursor: &[u8]) -> Result<pb::AuditResponse, Status> {
        let mut cursor = match cursor {
            [] => Cursor::default(),
            bytes => Cursor::from_bytes(bytes)
                .ok_or_else(|| Status::invalid_argument("the cursor of the search is invalid"))?,
        };
        let mut entries = cursor
            .next_page(&self.log, &self.filter)
            .map_err(unreadable)?;
        // Each worker writes its records in batches.
        entries.sort_by(|a, b| a.time.cmp(&b.time));
        let record = |entry: Entry| pb::AuditRecord {
            time: entry.time,
            line: entry.line,
        };
        Ok(pb::AuditResponse {
            records: entries.into_iter().map(record).collect(),
            cursor: (!cursor.is_done()).then(|| cursor.to_bytes().into()),
        })
    }
}

/// The conditions of a request, for records of one tenant.
fn own_records(tenant: &Tenant, request: &pb::AuditRequest) -> Result<Filter, FilterError> {
    let time = |text: &str| match text {
        "" => Ok(None),
        text => text.parse::<TimePrefix>().map(Some),
    };
    let id = tenant.audit_id();
    Ok(Filter {
        principal: request.principal.as_deref().map(Into::into),
        rpc: request.rpc.as_deref().map(Into::into),
        // Names can change, and an earlier tenant may have had this one.
        tenant: match id {
            None => Some(DEFAULT_TENANT.into()),
            Some(_) => None,
        },
        tenant_id: id,
        outcome: match request.outcome.as_str() {
            "" => None,
            text => Some(text.parse()?),
        },
        key_prefix: None,
        since: time(&request.since)?,
        until: time(&request.until)?,
    })
}

/// The log names the file; the client needs not know it.
fn unreadable(ReadError { path, source }: ReadError) -> Status {
    tracing::error!(file = %path.display(), error = %source, "cannot read audit records");
    Status::internal("etcdserver: the audit records cannot be read")
}
