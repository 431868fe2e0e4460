//! Shows the administrators of a tenant its audit records.

use super::TenantsService;
use crate::calls::call::Call;
use crate::calls::file_stream::{self, Sender};
use crate::calls::stream::AnswerStream;
use crate::grpc::requirements::check_admin;
use holdfast_audit::read::{self, Filter, FilterError, Grep, ReadError, TimePrefix};
use holdfast_auth::{KeyRange, RequiredAccess, RequiredRole, Verb};
use holdfast_config::AuditSink;
use holdfast_login::Identified;
use holdfast_proto::{Rpc, admin as pb};
use holdfast_shares::Resource;
use holdfast_state::DEFAULT_TENANT;
use std::path::PathBuf;
use tonic::{Request, Status};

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

impl TenantsService<'_> {
    pub(crate) async fn tenant_audit(
        &self,
        request: Request<pb::TenantAuditRequest>,
    ) -> Result<AnswerStream<pb::TenantAuditResponse>, Status> {
        let call = Call::begin_stream(self.connection, Rpc::TenantAudit, request.metadata()).await;
        let mut guard = call.guard();
        let opened = call.open(async {
            call.authorize(AuditRecords).await?;
            let filter = self.own_records(request.into_inner())?;
            Ok((self.audit_logs()?, filter, call.who()?.clone()))
        });
        let (logs, filter, who) = opened
            .await
            .inspect_err(|status| guard.code = status.code())?;
        let connection = self.connection.clone();
        let handler = move |mut sender| async move {
            for log in logs {
                TenantsService::new(&connection)
                    .search(log, filter.clone(), &who, &mut sender)
                    .await?;
            }
            Ok(sender)
        };
        Ok(file_stream::start(
            guard,
            Resource::AuditSearches,
            "audit records",
            handler,
        ))
    }

    /// Sends the matching records of one log. It keeps no thread between two messages.
    async fn search(
        &self,
        log: PathBuf,
        filter: Filter,
        who: &Identified,
        sender: &mut Sender<pb::TenantAuditResponse>,
    ) -> Result<(), Status> {
        let open = move || read::grep_with_retained(&log, filter);
        let opened = self.connection.in_turn(Resource::ReadThreads, open).await?;
        let mut rest = Some(opened.map_err(unreadable)?);
        while let Some(grep) = rest {
            let page = self
                .connection
                .in_turn(Resource::ReadThreads, move || read_page(grep));
            let records;
            (records, rest) = page.await?.map_err(unreadable)?;
            check_admin(self.connection, who)?;
            if !records.is_empty() {
                sender.send(pb::TenantAuditResponse { records }).await?;
            }
        }
        Ok(())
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

    fn audit_logs(&self) -> Result<Vec<PathBuf>, Status> {
        let sinks = &self.settings.audit_sinks;
        let files = sinks.iter().filter_map(|sink| match sink {
            AuditSink::File(path) => Some(path),
            _ => None,
        });
        let logs: Vec<PathBuf> = files.cloned().collect();
        if logs.is_empty() {
            return Err(Status::failed_precondition(
                "etcdserver: this member writes no audit files",
            ));
        }
        Ok(logs)
    }
}

/// The log names the file; the client needs not know it.
fn unreadable(ReadError { path, source }: ReadError) -> Status {
    tracing::error!(file = %path.display(), error = %source, "cannot read audit records");
    Status::internal("etcdserver: the audit records cannot be read")
}

/// Reads some lines. Returns the matching ones, and the search unless it has ended.
fn read_page(mut grep: Grep) -> Result<(Vec<String>, Option<Grep>), ReadError> {
    let mut records = Vec::new();
    let mut bytes = 0;
    for _ in 0..LINES_AT_ONCE {
        let Some(entry) = grep.next_line().transpose()? else {
            return Ok((records, None));
        };
        if let Some(entry) = entry {
            let line = entry.line.trim_end_matches('\n');
            bytes += line.len();
            records.push(line.to_owned());
            if bytes >= PAGE_BYTES {
                break;
            }
        }
    }
    Ok((records, Some(grep)))
}
