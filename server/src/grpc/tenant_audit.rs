//! Shows the administrators of a tenant its audit records.

use super::snapshot::check;
use super::{AnswerStream, Connection, StreamGuard};
use holdfast_accounts::Resource;
use holdfast_audit::read::{self, Filter, FilterError, Grep, TimePrefix};
use holdfast_auth::{KeyRange, RequiredAccess, RequiredRole, Verb};
use holdfast_authn::Identified;
use holdfast_config::AuditSink;
use holdfast_metrics::Rpc;
use holdfast_proto::admin as pb;
use holdfast_tenant::DEFAULT_TENANT;
use std::path::Path;
use std::sync::Arc;
use tonic::{Code, Request, Status};

/// Maximum bytes of records in a message.
const PAGE_BYTES: usize = 64 << 10;
/// Lines that are read before the caller is checked again: some 20 ms.
const LINES_AT_ONCE: usize = 10_000;

struct AuditRecords;

impl RequiredAccess for AuditRecords {
    fn required_role(&self) -> RequiredRole<'_> {
        RequiredRole::Admin
    }

    fn required_access(&self, _: &mut dyn FnMut(Verb, &KeyRange)) {}
}

/// A search that continues while the client reads. It keeps no thread between two messages.
struct Search {
    connection: Arc<Connection>,
    who: Arc<Identified>,
    /// One for each audit file of the member's settings.
    logs: Vec<Grep>,
    guard: StreamGuard,
    /// Its number among the readers of the tenant's records.
    reader: u64,
}

impl Connection {
    pub(super) async fn tenant_audit(
        self: &Arc<Self>,
        request: Request<pb::TenantAuditRequest>,
    ) -> Result<AnswerStream<pb::TenantAuditResponse>, Status> {
        let call = self
            .begin_stream(Rpc::TenantAudit, request.metadata())
            .await;
        let mut guard = call.guard();
        let opened = call.open(async {
            call.authorize(AuditRecords).await?;
            let filter = self.own_records(request.into_inner())?;
            let logs = self.audit_logs(&filter)?;
            Ok((logs, self.traffic.read_audit(), call.who()?.clone()))
        });
        match opened.await {
            Ok((logs, reader, who)) => {
                let search = Search {
                    connection: self.clone(),
                    who,
                    logs,
                    guard,
                    reader,
                };
                Ok(Box::pin(futures::stream::unfold(Some(search), next)))
            }
            Err(status) => {
                guard.code = status.code();
                Err(status)
            }
        }
    }

    /// The conditions of a request, for records of the caller's tenant.
    fn own_records(&self, wire: pb::TenantAuditRequest) -> Result<Filter, Status> {
        let invalid = |error: FilterError| Status::invalid_argument(format!("etcdserver: {error}"));
        let time = |text: &str| match text {
            "" => Ok(None),
            text => text.parse::<TimePrefix>().map(Some).map_err(invalid),
        };
        let id = self.tenant.audit_id();
        Ok(Filter {
            principal: wire.principal.as_deref().map(Into::into),
            rpc: wire.rpc.as_deref().map(Into::into),
            // Names can change, and an earlier tenant may have had this one.
            tenant: match id {
                None => Some(DEFAULT_TENANT.into()),
                Some(_) => None,
            },
            tenant_id: id,
            outcome: match wire.outcome.as_str() {
                "" => None,
                text => Some(text.parse().map_err(invalid)?),
            },
            key_prefix: None,
            since: time(&wire.since)?,
            until: time(&wire.until)?,
        })
    }

    fn audit_logs(&self, filter: &Filter) -> Result<Vec<Grep>, Status> {
        let node = self.node();
        let sinks = &node.config.for_profile(node.identity.profile).audit_sinks;
        let files = sinks.iter().filter_map(|sink| match sink {
            AuditSink::File(path) => Some(path),
            _ => None,
        });
        let logs: Vec<Grep> = files
            .map(|path| read::grep_with_retained(path, filter.clone()))
            .collect::<Result<_, _>>()
            .map_err(|error| unreadable(&error.path, &error.source))?;
        if logs.is_empty() {
            return Err(Status::failed_precondition(
                "etcdserver: this member writes no audit files",
            ));
        }
        Ok(logs)
    }
}

/// The log names the file; the client needs not know it.
fn unreadable(path: &Path, error: &dyn std::fmt::Display) -> Status {
    tracing::error!(file = %path.display(), %error, "cannot read audit records");
    Status::internal("etcdserver: the audit records cannot be read")
}

/// The next message, and the rest of the search.
async fn next(
    search: Option<Search>,
) -> Option<(Result<pb::TenantAuditResponse, Status>, Option<Search>)> {
    let mut search = search?;
    loop {
        let checked = check(&search.connection, &search.who).and_then(|()| {
            match search.connection.traffic.audit_reader() == search.reader {
                true => Ok(()),
                false => Err(Status::aborted(
                    "etcdserver: another client reads the audit records now",
                )),
            }
        });
        let read = match checked {
            Ok(()) => {
                let connection = search.connection.clone();
                connection
                    .in_turn(Resource::ReadThreads, move || read_page(search))
                    .await
            }
            Err(status) => {
                search.guard.code = status.code();
                return Some((Err(status), None));
            }
        };
        let (records, rest) = match read {
            Ok((rest, Ok(records))) => (records, rest),
            Ok((mut rest, Err(status))) => {
                rest.guard.code = status.code();
                return Some((Err(status), None));
            }
            Err(status) => return Some((Err(status), None)),
        };
        search = rest;
        if !records.is_empty() {
            return Some((Ok(pb::TenantAuditResponse { records }), Some(search)));
        }
        if search.logs.is_empty() {
            search.guard.code = Code::Ok;
            return None;
        }
    }
}

/// Reads some lines. Finished logs are removed from the search.
fn read_page(mut search: Search) -> (Search, Result<Vec<String>, Status>) {
    let mut records = Vec::new();
    let mut bytes = 0;
    for _ in 0..LINES_AT_ONCE {
        let Some(log) = search.logs.first_mut() else {
            break;
        };
        match log.next_line() {
            None => drop(search.logs.remove(0)),
            Some(Ok(None)) => {}
            Some(Ok(Some(entry))) => {
                let line = entry.line.trim_end_matches('\n');
                bytes += line.len();
                records.push(line.to_owned());
                if bytes >= PAGE_BYTES {
                    break;
                }
            }
            Some(Err(error)) => {
                let status = unreadable(&error.path, &error.source);
                return (search, Err(status));
            }
        }
    }
    (search, Ok(records))
}
