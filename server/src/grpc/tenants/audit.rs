//! Shows the administrators of a tenant its audit records.
//!
//! This member asks all members for pages, and merges them by time. It has one page of each in
//! memory. The others hold nothing between two pages, so searches cannot wait for each other.

use super::TenantsService;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::file_stream::{self, Sender};
use crate::calls::stream::AnswerStream;
use crate::grpc::requirements::{Whole, check_duty};
use bytes::Bytes;
use futures::future::join_all;
use holdfast_auth::Duty;
use holdfast_login::Identified;
use holdfast_node::cluster::AuditSearch;
use holdfast_peer::CallError;
use holdfast_proto::peer::{AuditRecord, AuditRequest, AuditResponse};
use holdfast_proto::{Rpc, admin as pb};
use holdfast_shares::{Charge, Resource};
use holdfast_state::caller_bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Request, Status};

/// A message ends when its records have this size.
const MESSAGE_BYTES: usize = 64 << 10;
/// Maximum length of a name in a condition. Requests share a connection with raft messages.
const PATTERN_BYTES_MAX: usize = 4 << 10;
/// How long to wait for a connection to a member. Members reconnect about once a second.
const STREAM_WAIT: Duration = Duration::from_secs(2);

impl TenantsService<'_> {
    pub(crate) async fn tenant_audit(
        &self,
        request: Request<pb::TenantAuditRequest>,
    ) -> Result<AnswerStream<pb::TenantAuditResponse>, Status> {
        let call = Call::begin_stream(self.connection, Rpc::TenantAudit, request.metadata()).await;
        let mut guard = call.guard();
        let opened = call.open(async {
            call.authorize(Whole).await?;
            Search::new(self.connection, call.who()?.clone(), request.into_inner()).map(Box::new)
        });
        let search = opened
            .await
            .inspect_err(|status| guard.code = status.code())?;
        let handler = move |sender| async move { search.run(sender).await };
        Ok(file_stream::start(
            guard,
            Resource::AuditSearches,
            "audit records",
            handler,
        ))
    }
}

type Responses = Sender<pb::TenantAuditResponse>;

/// A search on all members.
struct Search {
    connection: Arc<Connection>,
    who: Arc<Identified>,
    local: AuditSearch,
    request: AuditRequest,
    allow_partial: bool,
}

/// The progress of a search on one member.
struct Source {
    id: u64,
    name: String,
    records: VecDeque<AuditRecord>,
    /// `None` after the last page, or a failure.
    cursor: Option<Bytes>,
    failure: Option<String>,
}

impl Search {
    fn new(
        connection: &Arc<Connection>,
        who: Arc<Identified>,
        wire: pb::TenantAuditRequest,
    ) -> Result<Search, Status> {
        let longest = wire
            .principal
            .iter()
            .chain(&wire.rpc)
            .map(String::len)
            .max();
        if longest > Some(PATTERN_BYTES_MAX) {
            return Err(Status::invalid_argument(format!(
                "etcdserver: principal and rpc must have at most {PATTERN_BYTES_MAX} bytes"
            )));
        }
        let request = AuditRequest {
            tenant: connection.tenant.id.0,
            caller: caller_bytes(&who.caller).into(),
            account: who.name.as_deref().unwrap_or_default().to_owned(),
            since: wire.since,
            until: wire.until,
            principal: wire.principal,
            rpc: wire.rpc,
            outcome: wire.outcome,
            ..AuditRequest::default()
        };
        Ok(Search {
            local: AuditSearch::new(connection.node(), &connection.tenant, &request)?,
            connection: connection.clone(),
            who,
            request,
            allow_partial: wire.allow_partial,
        })
    }

    fn sources(&self) -> Vec<Source> {
        let members = self.connection.node().state.tenants.members();
        let sources = members.iter().map(|member| Source {
            id: member.id,
            name: member.name.clone(),
            records: VecDeque::new(),
            cursor: Some(Bytes::new()),
            failure: None,
        });
        sources.collect()
    }

    async fn run(&self, mut sender: Responses) -> Result<Responses, Status> {
        let mut sources = self.sources();
        while !sources.iter().all(Source::is_done) {
            let mut refills = Vec::new();
            for source in &mut sources {
                refills.push(self.refill(source, sender.place.clone()));
            }
            join_all(refills).await;
            check_duty(&self.connection, &self.who, Duty::Auditor)?;
            let records = take_oldest(&mut sources);
            if !records.is_empty() {
                let unanswered = Vec::new();
                sender
                    .send(pb::TenantAuditResponse {
                        records,
                        unanswered,
                    })
                    .await?;
            }
        }
        let unanswered: Vec<_> = sources.into_iter().filter_map(Source::unanswered).collect();
        if unanswered.is_empty() {
            return Ok(sender);
        }
        if !self.allow_partial {
            sender.flush().await?;
            return Err(incomplete(&unanswered));
        }
        let records = Vec::new();
        sender
            .send(pb::TenantAuditResponse {
                records,
                unanswered,
            })
            .await?;
        Ok(sender)
    }

    /// Fetches the next page of a member, if the last one is used up.
    async fn refill(&self, source: &mut Source, place: Arc<Charge>) {
        if source.records.is_empty()
            && let Some(cursor) = source.cursor.take()
        {
            match self.page(source.id, cursor, place).await {
                Ok(page) => {
                    source.records = page.records.into();
                    source.cursor = page.cursor;
                }
                Err(error) => source.failure = Some(reason(&error).to_owned()),
            }
        }
    }

    async fn page(
        &self,
        member: u64,
        cursor: Bytes,
        place: Arc<Charge>,
    ) -> Result<AuditResponse, CallError> {
        let node = self.connection.node();
        if member == node.identity.member {
            let page = self.local.clone().page(place.account(), cursor).await;
            return page.map_err(CallError::Answered);
        }
        let (net, deadline) = (node.cluster.net.clone(), node.request_timeout());
        let request = AuditRequest {
            cursor,
            ..self.request.clone()
        };
        // A client must not be able to cancel the call: many resets would close the connection
        // between the members.
        let call = tokio::spawn(async move {
            let _place = place;
            net.audit(member, request, STREAM_WAIT, deadline).await
        });
        call.await
            .map_err(|error| CallError::Unreachable(error.to_string()))?
    }
}

impl Source {
    fn is_done(&self) -> bool {
        self.records.is_empty() && self.cursor.is_none()
    }

    fn next_time(&self) -> Option<&str> {
        self.records.front().map(|record| record.time.as_str())
    }

    fn unanswered(self) -> Option<pb::UnansweredMember> {
        Some(pb::UnansweredMember {
            member_id: self.id,
            name: self.name,
            reason: self.failure?,
        })
    }
}

/// Takes the records for a message. It stops when the next page of a member is needed.
fn take_oldest(sources: &mut [Source]) -> Vec<String> {
    let (mut lines, mut bytes) = (Vec::new(), 0);
    while bytes < MESSAGE_BYTES {
        let open = sources.iter_mut().filter(|source| !source.is_done());
        // A member whose next record is not known comes first.
        let first = open.min_by(|a, b| a.next_time().cmp(&b.next_time()));
        let Some(record) = first.and_then(|source| source.records.pop_front()) else {
            break;
        };
        bytes += record.line.len();
        lines.push(record.line);
    }
    lines
}

/// Why records are missing. Errors of connections have peer addresses, which tenants need not know.
fn reason(error: &CallError) -> &str {
    match error {
        CallError::Answered(status) => match status.code() {
            Code::Unimplemented => "it runs an older version",
            Code::NotFound => "it does not know the tenant yet",
            _ => status.message().trim_start_matches("etcdserver: "),
        },
        CallError::Deadline => "it did not answer in time",
        CallError::Malformed(_) => "it sent an invalid response",
        CallError::Refused(_) | CallError::Revoked => "it refused the request",
        CallError::NobodyListens(_) | CallError::Unreachable(_) => "it cannot be reached",
    }
}

fn incomplete(unanswered: &[pb::UnansweredMember]) -> Status {
    let named = unanswered
        .iter()
        .map(|it| format!("member {:x} \"{}\": {}", it.member_id, it.name, it.reason));
    let named = named.collect::<Vec<_>>().join("; ");
    Status::unavailable(format!(
        "etcdserver: audit records are missing from {named}"
    ))
}
