//! The Cluster service: the members and membership changes.

use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::{refuse, unexpected_result};
use crate::calls::writer::TenantWriter;
use holdfast_api::grpc::status::refusal_of;
use holdfast_auth::{Authorized, KeyRange, RequiredAccess, Verb};
use holdfast_config::ListenUrl;
use holdfast_node::Node;
use holdfast_node::bootstrap::{member_id, texts};
use holdfast_node::cluster::ChangeError;
use holdfast_proto::{FORCE_HEADER, etcdserverpb as pb};
use holdfast_state::{Command, CommandResponse, Member, Membership, Refusal, Tenant};
use holdfast_storage::TenantId;
use std::sync::Arc;
use std::time::SystemTime;
use tonic::{Code, Status};

/// Maximum length of the reason for invalid peer URLs, which may contain text of the client and is
/// returned in a header.
const REASON_CHARS_MAX: usize = 300;

/// Listing the members needs no permission on keys.
struct MemberListAccess;

impl RequiredAccess for MemberListAccess {
    fn required_access(&self, _: &mut dyn FnMut(Verb, &KeyRange)) {}
}

/// The handlers of `etcdserverpb.Cluster`.
pub(crate) struct ClusterService<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    node: &'a Node,
    writer: TenantWriter<'a>,
}

impl<'a> ClusterService<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        ClusterService {
            connection,
            tenant: &connection.tenant,
            node: connection.node(),
            writer: TenantWriter::new(connection),
        }
    }

    pub(crate) async fn member_list(
        &self,
        call: &Call<'_>,
        wire: pb::MemberListRequest,
    ) -> Result<pb::MemberListResponse, Status> {
        if wire.linearizable {
            self.connection.linearizable().await?;
        }
        call.authorize(MemberListAccess).await?;
        Ok(pb::MemberListResponse {
            // Cluster responses carry no revision (docs/internals/etcd-behaviour.md §1.3).
            header: Some(self.connection.header_at(0)),
            members: self.visible_members(),
        })
    }

    /// The members, for any caller. Only the tenant that administers the platform sees the URLs for
    /// peers.
    fn visible_members(&self) -> Vec<pb::Member> {
        let mut members = members_to_wire(&self.node.state.tenants.members());
        if self.tenant.id != TenantId::DEFAULT {
            let registry = self.node.state.tenants.registry();
            let own_url = registry
                .get(self.tenant.id)
                .map(|record| &record.client_url)
                .filter(|url| !url.is_empty());
            for member in &mut members {
                member.peer_ur_ls.clear();
                // Show the tenant's own URL. Clients that sync their endpoints from this list would
                // otherwise stay with this cluster when the tenant moves.
                if let Some(url) = own_url {
                    member.client_ur_ls = vec![url.clone()];
                }
            }
        }
        members
    }

    pub(crate) fn member_add(
        &self,
        call: &Call<'_>,
        wire: pb::MemberAddRequest,
    ) -> impl Future<Output = Result<pb::MemberAddResponse, Status>> {
        let joined_urls = wire.peer_ur_ls.join(",");
        call.audit().set_object(&joined_urls);
        async move {
            call.check_policy().await?;
            let urls = self.peer_urls(&wire.peer_ur_ls)?;
            let config = &self.node.config;
            let id = member_id(
                &urls,
                &config.initial_cluster_token,
                Some(SystemTime::now()),
            );
            call.audit().set_object(&format!("{id:x}, {joined_urls}"));
            // A new voter may first join as a learner, so that it does not raise the quorum before
            // it runs. `wants_vote` has it promoted later, and `--max-learners` does not apply.
            let wants_vote = !wire.is_learner
                && config.strict_reconfig_check
                && self.node.state.tenants.members().adds_voters_as_learners();
            let max_learners = if wants_vote {
                u32::MAX
            } else {
                u32::try_from(config.max_learners).unwrap_or(u32::MAX)
            };
            let command = Command::MemberAdd {
                id,
                peer_urls: texts(&urls),
                is_learner: wire.is_learner || wants_vote,
                max_learners,
                wants_vote,
            };
            let members = self.change_members(call, command).await?;
            Ok(pb::MemberAddResponse {
                header: Some(self.connection.header_at(0)),
                member: members.get(id).map(member_to_wire),
                members: members_to_wire(&members),
            })
        }
    }

    pub(crate) fn member_remove(
        &self,
        call: &Call<'_>,
        wire: pb::MemberRemoveRequest,
    ) -> impl Future<Output = Result<pb::MemberRemoveResponse, Status>> {
        let is_forced = call
            .metadata()
            .get(FORCE_HEADER)
            .is_some_and(|value| value == "true");
        let remark = if is_forced { ", forced" } else { "" };
        call.audit().set_object(&format!("{:x}{remark}", wire.id));
        async move {
            call.check_policy().await?;
            if !is_forced && let Some(tenant) = self.node.tenant_depending_on(wire.id).await {
                return Err(Status::failed_precondition(format!(
                    "etcdserver: member {:x} may have the only good copy of tenant {tenant}: keep \
                     it running until other members serve the tenant with the same data. If its \
                     data is lost or wrong, use `holdfastctl member remove --force`",
                    wire.id
                )));
            }
            let command = Command::MemberRemove { id: wire.id };
            let members = self.change_members(call, command).await?;
            Ok(pb::MemberRemoveResponse {
                header: Some(self.connection.header_at(0)),
                members: members_to_wire(&members),
            })
        }
    }

    pub(crate) fn member_update(
        &self,
        call: &Call<'_>,
        wire: pb::MemberUpdateRequest,
    ) -> impl Future<Output = Result<pb::MemberUpdateResponse, Status>> {
        call.audit()
            .set_object(&format!("{:x}, {}", wire.id, wire.peer_ur_ls.join(",")));
        async move {
            call.check_policy().await?;
            let urls = self.peer_urls(&wire.peer_ur_ls)?;
            let command = Command::MemberUpdate {
                id: wire.id,
                peer_urls: texts(&urls),
            };
            let command = call.authorize(command).await?;
            // This does not change the quorum, so it needs no raft membership change.
            let CommandResponse::Members(members) = self.writer.commit(call, command).await? else {
                return Err(unexpected_result());
            };
            Ok(pb::MemberUpdateResponse {
                header: Some(self.connection.header_at(0)),
                members: members_to_wire(&members),
            })
        }
    }

    pub(crate) fn member_promote(
        &self,
        call: &Call<'_>,
        wire: pb::MemberPromoteRequest,
    ) -> impl Future<Output = Result<pb::MemberPromoteResponse, Status>> {
        call.audit().set_object(&format!("{:x}", wire.id));
        async move {
            let command = Command::MemberPromote { id: wire.id };
            let promoted = self.change_members(call, command).await;
            let failure = promoted.as_ref().err().map(promotion_failure);
            self.node.raft.metrics.count_promotion(failure);
            let members = promoted?;
            Ok(pb::MemberPromoteResponse {
                header: Some(self.connection.header_at(0)),
                members: members_to_wire(&members),
            })
        }
    }

    /// Parses peer URLs like those in the flags.
    fn peer_urls(&self, texts: &[String]) -> Result<Vec<ListenUrl>, Status> {
        self.check_peer_urls(texts).map_err(|reason| {
            let invalid = refuse(Refusal::MemberUrlsInvalid);
            let reason: String = reason.chars().take(REASON_CHARS_MAX).collect();
            Status::new(invalid.code(), format!("{}: {reason}", invalid.message()))
        })
    }

    fn check_peer_urls(&self, texts: &[String]) -> Result<Vec<ListenUrl>, String> {
        if texts.is_empty() {
            return Err("at least one URL is needed".to_owned());
        }
        let node = self.node;
        if node.settings().listen_peer_urls.is_empty() {
            return Err(
                "this member has no --listen-peer-urls, so other members cannot connect to it"
                    .to_owned(),
            );
        }
        let mut urls = Vec::new();
        for text in texts {
            let url = ListenUrl::parse_peer(text).map_err(|error| error.to_string())?;
            if url.port() == Some(0) {
                return Err(format!("{url} has no port"));
            }
            urls.push(url);
        }
        node.config
            .check_peer_security(node.identity.profile, &urls)
            .map_err(|error| error.to_string())?;
        Ok(urls)
    }

    async fn change_members(
        &self,
        call: &Call<'_>,
        command: Command,
    ) -> Result<Arc<Membership>, Status> {
        let authorized: Authorized<Command> = call.authorize(command).await?;
        self.node
            .change_members(authorized.caller(), authorized.request())
            .await
            .map_err(|error| match error {
                ChangeError::FromLeader(status) => status,
                ChangeError::Propose(error) => self.connection.propose_error_status(error),
            })
    }
}

/// Why a learner was not promoted, as the value of a metric's label.
fn promotion_failure(status: &Status) -> &'static str {
    match status.code() {
        Code::NotFound => "member not found",
        Code::FailedPrecondition if refusal_of(status) == Some(&Refusal::LearnerNotReady) => {
            "not in sync with leader"
        }
        Code::FailedPrecondition => "not possible",
        Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument => "denied",
        _ => "no answer",
    }
}

fn members_to_wire(members: &Membership) -> Vec<pb::Member> {
    members.iter().map(member_to_wire).collect()
}

fn member_to_wire(member: &Member) -> pb::Member {
    pb::Member {
        id: member.id,
        // A member that has never started has no name (docs/internals/etcd-behaviour.md §1.7).
        name: if member.has_published() {
            member.name.clone()
        } else {
            String::new()
        },
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}
