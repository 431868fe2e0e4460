//! Reads pages of a tenant's audit records, for this member's clients and for other members.
//!
//! Each member has only the records of its own clients. A *gap* is a period for which records may
//! be missing, for example because a member was removed together with its audit log.

use super::audit_changes::{may_have_changed, requests_change};
use crate::Node;
use crate::admission::detached::start_when_granted;
use holdfast_audit::read::{
    Cursor, Entry, Filter, FilterError, Gap, GapCause, KeyFilter, OutcomeFilter, Owner, ReadError,
    TimePrefix,
};
use holdfast_audit::{Auditor, FileConfig, SinkConfig, SinkStats, removals, time_text};
use holdfast_config::AuditSink;
use holdfast_proto::{CODES, peer as pb};
use holdfast_runtime::shares::{Account, Charge, Resource};
use holdfast_state::{DEFAULT_TENANT, Tenant};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tonic::Status;

/// A search for a tenant's records in this member's audit log.
#[derive(Clone)]
pub struct AuditSearch {
    log_path: PathBuf,
    filter: Filter,
    auditor: Auditor,
    deadline: Duration,
}

impl Node {
    /// Stores the time at which this member has learned that a member was removed. Searches report
    /// a gap until that time, or until now while it cannot be stored.
    pub fn record_removal_time(&self) {
        let count = self.state.tenants.members().removed().len();
        let is_new = count > self.security.removals.lock().0;
        if is_new && let Ok(time) = removals::note(&self.config.data_dir, count) {
            *self.security.removals.lock() = (count, time);
        }
    }

    /// A time after the last removal of a member; `None` if there was none.
    pub fn last_removal(&self) -> Option<String> {
        let count = self.state.tenants.members().removed().len();
        let (recorded_count, time) = self.security.removals.lock().clone();
        (count > 0).then(|| {
            if recorded_count >= count {
                time
            } else {
                time_text(SystemTime::now())
            }
        })
    }
}

impl AuditSearch {
    /// Prepares a search with the conditions of a request.
    ///
    /// # Errors
    /// A condition is invalid, or this member writes no audit files.
    pub fn new(node: &Node, tenant: &Tenant, request: &pb::AuditRequest) -> Result<Self, Status> {
        let filter = tenant_filter(owner(node, tenant), request)
            .map_err(|error| Status::invalid_argument(format!("etcdserver: {error}")))?;
        // All sinks get the same records.
        let log_path = node
            .settings()
            .audit_sinks
            .iter()
            .find_map(|sink| match sink {
                AuditSink::File(path) => Some(path.clone()),
                _ => None,
            });
        let log_path = log_path.ok_or_else(|| {
            Status::failed_precondition("etcdserver: this member writes no audit files")
        })?;
        Ok(AuditSearch {
            log_path,
            filter,
            auditor: node.security.auditor.clone(),
            deadline: node.config.audit.deadline,
        })
    }

    /// A gap for all times until `to`, if it overlaps the requested period.
    pub fn gap_until(&self, to: String, cause: GapCause) -> Option<pb::AuditGap> {
        let from = String::new();
        self.filter
            .overlaps(&from, &to)
            .then(|| gap_to_wire(Gap { from, to, cause }))
    }

    /// The part of a period that was requested, if any.
    pub fn requested_part(&self, from: String, to: String) -> Option<(String, String)> {
        let Filter { since, until, .. } = &self.filter;
        let since = since.as_ref().map(ToString::to_string).unwrap_or_default();
        let until = until.as_ref().map(ToString::to_string);
        let until = until.filter(|until| *until < to && !to.starts_with(until));
        self.filter
            .overlaps(&from, &to)
            .then(|| (from.max(since), until.unwrap_or(to)))
    }

    fn sink_stats(&self) -> SinkStats {
        let name = SinkConfig::File(FileConfig::new(&self.log_path)).to_string();
        let mut sinks = self.auditor.stats().sinks.into_iter();
        sinks.find(|sink| sink.name == name).unwrap_or_default()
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
        let started = start_when_granted(account, Resource::ReadThreads, start).await;
        started.ok_or_else(stopped)?.await.map_err(|_| stopped())?
    }

    fn read(&self, cursor: &[u8]) -> Result<pb::AuditResponse, Status> {
        let mut cursor = match cursor {
            [] => {
                // The search covers all calls that have ended. After the deadline, their records
                // count as dropped.
                self.auditor.flush(self.deadline);
                Cursor::default()
            }
            bytes => Cursor::from_bytes(bytes)
                .ok_or_else(|| Status::invalid_argument("the cursor of the search is invalid"))?,
        };
        let sink = self.sink_stats();
        if sink.hanging {
            // A read would hang too, on a thread that long reads of keys need.
            return Err(Status::unavailable("etcdserver: its audit disk hangs"));
        }
        let mut entries = cursor
            .next_page(&self.log_path, &self.filter)
            .map_err(read_failed)?;
        // Each worker writes its records in batches.
        entries.sort_by(|a, b| a.time.cmp(&b.time));
        let record = |entry: Entry| pb::AuditRecord {
            time: entry.time,
            line: entry.line,
        };
        let mut gaps = Vec::new();
        if cursor.is_done() {
            if sink.is_incomplete {
                cursor.coverage.add_until_now(GapCause::Drop, &self.filter);
            }
            gaps.extend(cursor.coverage.gaps.drain(..).map(gap_to_wire));
        }
        Ok(pb::AuditResponse {
            gaps,
            log_begins: cursor.coverage.begins.clone(),
            records: entries.into_iter().map(record).collect(),
            cursor: (!cursor.is_done()).then(|| cursor.to_bytes().into()),
        })
    }
}

/// What identifies the tenant's records, whose name other tenants may have had. `None` for
/// `default`, for which the name suffices.
fn owner(node: &Node, tenant: &Tenant) -> Option<Owner> {
    let registry = node.state.tenants.registry();
    Some(Owner {
        uid: tenant.audit_uid()?,
        name: tenant.name().to_string(),
        id: tenant.id.0,
        created_at: registry.get(tenant.id).map_or(u64::MAX, |it| it.created_at),
        cluster: format!("{:x}", node.identity.cluster),
        member_key: node.security.audit_key.public(),
    })
}

/// The conditions of a request, for records of one tenant.
fn tenant_filter(owner: Option<Owner>, request: &pb::AuditRequest) -> Result<Filter, FilterError> {
    let time = |text: &str| match text {
        "" => Ok(None),
        text => text.parse::<TimePrefix>().map(Some),
    };
    Ok(Filter {
        principal: request.principal.as_deref().map(Into::into),
        rpc: request.rpc.as_deref().map(Into::into),
        tenant: owner.is_none().then(|| DEFAULT_TENANT.into()),
        owner,
        outcome: match request.outcome.as_str() {
            "" => None,
            text => Some(OutcomeFilter::parse(text, &CODES)?),
        },
        since: time(&request.since)?,
        until: time(&request.until)?,
        keys: match request.key.to_vec() {
            name if name.is_empty() => None,
            prefix if request.key_is_prefix => Some(KeyFilter::Prefix(prefix)),
            name => Some(KeyFilter::Key(name)),
        },
        certificate: Some(request.certificate.clone()).filter(|serial| !serial.is_empty()),
        // A search for changes omits denied requests, unless it selects an outcome itself.
        predicate: match (request.changes, request.outcome.is_empty()) {
            (false, _) => None,
            (true, true) => Some(may_have_changed),
            (true, false) => Some(requests_change),
        },
    })
}

fn gap_to_wire(Gap { from, to, cause }: Gap) -> pb::AuditGap {
    let (cause, reason) = cause.describe();
    pb::AuditGap {
        from,
        to,
        cause: cause.to_owned(),
        reason: reason.to_owned(),
    }
}

/// Logs a read error with its file, and returns a status that does not reveal the path.
fn read_failed(ReadError { path, source }: ReadError) -> Status {
    tracing::error!(file = %path.display(), error = %source, "cannot read audit records");
    Status::internal("etcdserver: the audit records cannot be read")
}
