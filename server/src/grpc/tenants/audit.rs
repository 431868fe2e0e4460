//! Shows the administrators of a tenant its audit records.
//!
//! Each member has only the records of its own clients. This member asks all members for pages, and
//! merges them by time, with one page of each in memory. The other members hold no resources
//! between two pages, so searches cannot deadlock.

use super::TenantsService;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::file_stream::{self, FileStreamSender};
use crate::calls::stream::ResponseStream;
use crate::grpc::requirements::{PolicyOnly, check_duty};
use bytes::Bytes;
use futures::future::join_all;
use holdfast_audit::read::{GapCause, NamePattern};
use holdfast_audit::time_text;
use holdfast_auth::Duty;
use holdfast_certs::{decimal_serial, is_surely_decimal};
use holdfast_login::Identified;
use holdfast_node::audit::recorded_rpcs;
use holdfast_node::cluster::AuditSearch;
use holdfast_peer::CallError;
use holdfast_proto::admin as pb;
use holdfast_proto::peer::{AuditGap, AuditRecord, AuditRequest, AuditResponse};
use holdfast_runtime::shares::{Charge, Resource};
use holdfast_state::caller_bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tonic::{Code, Status};

/// A message ends when its records have this size.
const MESSAGE_BYTES: usize = 64 << 10;
/// Maximum length of a name in a condition. Requests must be small, because they share a connection
/// with raft messages.
const PATTERN_BYTES_MAX: usize = 4 << 10;
/// How long to wait for a connection to a member. Members reconnect about once a second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const GAPS_MESSAGE: &str = "etcdserver: the audit log has gaps in the requested period: choose another period, or accept them with --allow-partial";

impl TenantsService<'_> {
    pub(crate) async fn tenant_audit(
        &self,
        call: &Call<'_>,
        wire: pb::TenantAuditRequest,
    ) -> Result<ResponseStream<pb::TenantAuditResponse>, Status> {
        let opened = call.open(async {
            call.authorize(PolicyOnly).await?;
            ClusterSearch::new(self.connection, call.identity()?.clone(), wire).map(Box::new)
        });
        let (search, guard) = opened.await?;
        let handler = move |sender| async move { search.run(sender).await };
        Ok(file_stream::start(
            guard,
            Resource::AuditSearches,
            "audit records",
            handler,
        ))
    }
}

type AuditSender = FileStreamSender<pb::TenantAuditResponse>;

/// A search on all members.
struct ClusterSearch {
    connection: Arc<Connection>,
    identity: Arc<Identified>,
    local: AuditSearch,
    request: AuditRequest,
    allow_partial: bool,
}

/// The progress of a search on one member.
struct MemberSearch {
    id: u64,
    name: String,
    records: VecDeque<AuditRecord>,
    /// `None` after the last page, or a failure.
    cursor: Option<Bytes>,
    failure: Option<String>,
    /// The time at which the member's audit log begins.
    log_begins: Option<String>,
    /// The periods for which the member lacks records.
    gaps: Vec<AuditGap>,
}

impl ClusterSearch {
    fn new(
        connection: &Arc<Connection>,
        identity: Arc<Identified>,
        wire: pb::TenantAuditRequest,
    ) -> Result<ClusterSearch, Status> {
        let longest = wire
            .principal
            .iter()
            .chain(&wire.rpc)
            .map(String::len)
            .chain([wire.key.len(), wire.certificate.len()])
            .max();
        if longest > Some(PATTERN_BYTES_MAX) {
            return Err(Status::invalid_argument(format!(
                "etcdserver: principal, rpc, key and certificate must have at most {PATTERN_BYTES_MAX} bytes"
            )));
        }
        // An unknown name would look like an RPC that was never called.
        if let Some(rpc) = &wire.rpc {
            NamePattern::from(rpc.as_str())
                .check_rpc(&recorded_rpcs())
                .map_err(|reason| Status::invalid_argument(format!("etcdserver: {reason}")))?;
        }
        // Times are prefixes that stand for a whole period: `since` 10:30 is not later than `until`
        // 10, which includes 10:59.
        let until = wire.until.trim_end_matches('Z');
        if *wire.since > *until
            && !wire.since.starts_with(until)
            && !until.starts_with(wire.since.trim_end_matches('Z'))
        {
            return Err(Status::invalid_argument(
                "etcdserver: since is later than until",
            ));
        }
        let request = AuditRequest {
            tenant: connection.tenant.id.0,
            caller: caller_bytes(&identity.caller).into(),
            account: identity.name.as_deref().unwrap_or_default().to_owned(),
            since: wire.since,
            until: wire.until,
            principal: wire.principal,
            rpc: wire.rpc,
            outcome: wire.outcome,
            key: wire.key,
            key_is_prefix: wire.key_is_prefix,
            certificate: normalize_serial(&wire.certificate)?,
            changes: wire.changes,
            ..AuditRequest::default()
        };
        Ok(ClusterSearch {
            local: AuditSearch::new(connection.node(), &connection.tenant, &request)?,
            connection: connection.clone(),
            identity,
            request,
            allow_partial: wire.allow_partial,
        })
    }

    fn sources(&self) -> Vec<MemberSearch> {
        let members = self.connection.node().state.tenants.members();
        let sources = members.iter().map(|member| MemberSearch {
            id: member.id,
            name: member.name.clone(),
            records: VecDeque::new(),
            cursor: Some(Bytes::new()),
            failure: None,
            log_begins: None,
            gaps: Vec::new(),
        });
        sources.collect()
    }

    /// Sends the records of all members, oldest first, and then which period they cover.
    async fn run(&self, mut sender: AuditSender) -> Result<AuditSender, Status> {
        let (mut sources, started_at) = (self.sources(), SystemTime::now());
        while !sources.iter().all(MemberSearch::is_done) {
            let mut refills = Vec::new();
            for source in &mut sources {
                refills.push(self.refill(source, sender.pool_slot.clone()));
            }
            join_all(refills).await;
            check_duty(&self.connection, &self.identity, Duty::Auditor)?;
            let records = take_oldest(&mut sources);
            if !records.is_empty() {
                sender
                    .send(pb::TenantAuditResponse {
                        records,
                        ..Default::default()
                    })
                    .await?;
            }
        }
        let coverage = self.coverage(&sources, started_at);
        let mut unanswered: Vec<_> = sources
            .into_iter()
            .filter_map(MemberSearch::into_unanswered)
            .collect();
        let has_period = !self.request.since.is_empty() || !self.request.until.is_empty();
        // Unless the client accepts a partial result, a missing member is an error. Gaps are an
        // error only if the client has asked for a certain period.
        let error = if self.allow_partial {
            None
        } else if !unanswered.is_empty() {
            Some(missing_members_status(&std::mem::take(&mut unanswered)))
        } else {
            (has_period && !coverage.gaps.is_empty()).then(|| Status::data_loss(GAPS_MESSAGE))
        };
        let last = pb::TenantAuditResponse {
            records: Vec::new(),
            unanswered,
            coverage: Some(coverage),
        };
        sender.send(last).await?;
        match error {
            Some(error) => sender.flush().await.and(Err(error)),
            None => Ok(sender),
        }
    }

    /// Combines the gaps of the members with those of the cluster, since the tenant's creation.
    fn coverage(&self, sources: &[MemberSearch], started_at: SystemTime) -> pb::AuditCoverage {
        let node = self.connection.node();
        let (created_at, has_arrived) = {
            let registry = node.state.tenants.registry();
            registry
                .get(self.connection.tenant.id)
                .map_or((0, false), |record| {
                    let last_move = record.last_move.as_ref();
                    (
                        record.created_at,
                        last_move.is_some_and(|it| it.arrived_by != 0),
                    )
                })
        };
        // Add a second for an arrival: the source of the move may have served until the end of that
        // second.
        let [created, arrived] = [created_at, created_at.saturating_add(1)].map(|seconds| {
            let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds));
            time_text(time.unwrap_or(started_at))
        });
        // Records are missing from before the tenant moved here, because the source has them, and
        // from before the last removal of a member, which had its own.
        let cluster_gaps = [
            (has_arrived.then_some(arrived), GapCause::Move),
            (node.last_removal(), GapCause::Removal),
        ];
        let cluster_gaps = cluster_gaps
            .into_iter()
            .filter_map(|(to, cause)| Some(("", self.local.gap_until(to?, cause)?)));
        let member_gaps = sources.iter().flat_map(|source| {
            source
                .gaps
                .iter()
                .map(|gap| (source.name.as_str(), gap.clone()))
        });
        let mut gaps: Vec<_> = cluster_gaps
            .chain(member_gaps)
            .filter(|(_, gap)| gap.to >= created)
            .map(|(member, gap)| pb::AuditGap {
                from: gap.from,
                to: gap.to,
                cause: gap.cause,
                reason: gap.reason,
                member: member.to_owned(),
            })
            .collect();
        gaps.sort_by(|a, b| a.to.cmp(&b.to));
        let oldest = sources.iter().filter_map(|it| it.log_begins.clone()).min();
        let (from, to) = oldest
            .and_then(|oldest| {
                self.local
                    .requested_part(oldest.max(created), time_text(started_at))
            })
            .unwrap_or_default();
        pb::AuditCoverage { from, to, gaps }
    }

    /// Fetches the next page of a member, if the last one is used up.
    async fn refill(&self, source: &mut MemberSearch, pool_slot: Arc<Charge>) {
        if source.records.is_empty()
            && let Some(cursor) = source.cursor.take()
        {
            match self.page(source.id, cursor, pool_slot).await {
                Ok(page) => {
                    source.log_begins = Some(page.log_begins).filter(|time| !time.is_empty());
                    source.gaps = page.gaps;
                    source.records = page.records.into();
                    source.cursor = page.cursor;
                }
                Err(error) => source.failure = Some(failure_reason(&error).to_owned()),
            }
        }
    }

    async fn page(
        &self,
        member: u64,
        cursor: Bytes,
        pool_slot: Arc<Charge>,
    ) -> Result<AuditResponse, CallError> {
        let node = self.connection.node();
        if member == node.identity.member {
            let page = self.local.clone().page(pool_slot.account(), cursor).await;
            return page.map_err(CallError::Status);
        }
        let (net, deadline) = (node.cluster.net.clone(), node.request_timeout());
        let request = AuditRequest {
            cursor,
            ..self.request.clone()
        };
        // A client must not be able to cancel the call: many resets would close the connection
        // between the members.
        let call = tokio::spawn(async move {
            let _pool_slot = pool_slot;
            net.audit(member, request, CONNECT_TIMEOUT, deadline).await
        });
        call.await
            .map_err(|error| CallError::Unreachable(error.to_string()))?
    }
}

impl MemberSearch {
    fn is_done(&self) -> bool {
        self.records.is_empty() && self.cursor.is_none()
    }

    fn next_time(&self) -> Option<&str> {
        self.records.front().map(|record| record.time.as_str())
    }

    fn into_unanswered(self) -> Option<pb::UnansweredMember> {
        Some(pb::UnansweredMember {
            member_id: self.id,
            name: self.name,
            reason: self.failure?,
        })
    }
}

/// A serial number as records have it. An empty text selects all certificates.
fn normalize_serial(text: &str) -> Result<String, Status> {
    if text.is_empty() {
        return Ok(String::new());
    }
    if is_surely_decimal(text)
        && let Some(hex) = decimal_serial(text)
    {
        return Err(Status::invalid_argument(format!(
            "etcdserver: certificate {text:?} seems to be decimal: give {hex}, or write a hexadecimal number with colons"
        )));
    }
    holdfast_certs::normalize_serial(text).ok_or_else(|| {
        Status::invalid_argument(format!(
            "etcdserver: certificate {text:?}: expected a serial number in hexadecimal"
        ))
    })
}

/// Takes the records for a message. It stops when the next page of a member is needed.
fn take_oldest(sources: &mut [MemberSearch]) -> Vec<String> {
    let (mut lines, mut bytes) = (Vec::new(), 0);
    while bytes < MESSAGE_BYTES {
        let open = sources.iter_mut().filter(|source| !source.is_done());
        // `None` sorts first, so a member whose next page is not fetched yet ends the merge.
        let first = open.min_by(|a, b| a.next_time().cmp(&b.next_time()));
        let Some(record) = first.and_then(|source| source.records.pop_front()) else {
            break;
        };
        bytes += record.line.len();
        lines.push(record.line);
    }
    lines
}

/// Why a member's data is missing. Omits the errors of connections, which would show peer addresses
/// to tenants.
pub(super) fn failure_reason(error: &CallError) -> &str {
    match error {
        CallError::Status(status) => match status.code() {
            Code::Unimplemented => "it runs an older version",
            Code::NotFound => "it does not know the tenant yet",
            _ => status.message().trim_start_matches("etcdserver: "),
        },
        CallError::Deadline => "it did not answer in time",
        CallError::Malformed(_) => "it sent an invalid response",
        CallError::Refused(_) | CallError::Revoked => "it refused the request",
        CallError::ConnectionRefused(_) | CallError::Unreachable(_) => "it cannot be reached",
    }
}

fn missing_members_status(unanswered: &[pb::UnansweredMember]) -> Status {
    let named = unanswered
        .iter()
        .map(|it| format!("member {:x} \"{}\": {}", it.member_id, it.name, it.reason));
    let named = named.collect::<Vec<_>>().join("; ");
    Status::unavailable(format!(
        "etcdserver: audit records are missing from {named}"
    ))
}
