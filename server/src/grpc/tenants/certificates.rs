//! Shows a tenant the client certificates that it uses on all members.

use super::TenantsService;
use super::audit::failure_reason;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::background_failed;
use crate::calls::reader::TenantReader;
use crate::calls::work::ReadCost;
use crate::grpc::requirements::PolicyOnly;
use bytes::Bytes;
use futures::future::join_all;
use holdfast_certs::CaKey;
use holdfast_connections::response_body::EncodedResponse;
use holdfast_node::Node;
use holdfast_node::admission::client_certificates::ca_to_wire;
use holdfast_proto::admin as pb;
use holdfast_proto::peer::{CertificatesRequest, CertificatesResponse};
use holdfast_state::caller_bytes;
use holdfast_storage::TenantId;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// How long a member may take. Below the 5 s for which `holdfastctl` waits by default.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest user name in a request; no certificate has a longer one. Requests must be small,
/// because they share a connection with raft messages.
const USER_BYTES_MAX: usize = 2_048;

impl TenantsService<'_> {
    pub(crate) async fn tenant_certificates(
        &self,
        call: &Call<'_>,
        wire: pb::TenantCertificatesRequest,
    ) -> Result<EncodedResponse<pb::TenantCertificatesResponse>, Status> {
        call.authorize(PolicyOnly).await?;
        if wire
            .user
            .as_ref()
            .is_some_and(|user| user.len() > USER_BYTES_MAX)
        {
            return Err(Status::invalid_argument(format!(
                "etcdserver: the user must have at most {USER_BYTES_MAX} bytes"
            )));
        }
        let (traffic, node) = (
            &self.connection.traffic,
            self.connection.worker.node.clone(),
        );
        // A tenant has only one listing at a time on this member.
        let listing_lock = traffic.certificate_listing.clone().lock_owned().await;
        let local = traffic.certificates.list(wire.user.as_deref());
        let caller = &call.identity()?.caller;
        let request = CertificatesRequest {
            hello: None,
            tenant: self.tenant.id.0,
            user: wire.user,
            caller: caller_bytes(caller).into(),
        };
        // A client must not be able to cancel the calls: many resets would close the
        // connections between the members.
        let collecting = tokio::spawn(async move {
            (
                MemberCertificateLists::collect(&node, &request, &local).await,
                listing_lock,
            )
        });
        let (mut lists, _listing_lock) = collecting.await.map_err(|_| background_failed())?;
        let trusted = trusted_cas(self.connection)?;
        let trusted = trusted.iter().map(|ca| ca_to_wire(ca).encode_to_vec());
        lists.encoded_cas.extend(trusted.map(Bytes::from));
        if let Some(member) = lists.unanswered.first().filter(|_| !wire.allow_partial) {
            return Err(Status::unavailable(format!(
                "etcdserver: certificates are missing from member {:x} \"{}\": {}",
                member.member_id, member.name, member.reason
            )));
        }
        let cost = ReadCost {
            keys: lists.encoded.len() as u64,
            bytes: (lists.encoded.iter().chain(&lists.encoded_cas))
                .map(|bytes| bytes.len() as u64)
                .sum(),
        };
        let lists = Arc::new(lists);
        let merge = move |_: &Arc<Connection>| lists.merge();
        TenantReader::new(self.connection)
            .read_list(cost, merge)
            .await
    }
}

/// The CAs that the connection's tenant trusts: its own, and the platform's if it accepts them.
pub(crate) fn trusted_cas(connection: &Connection) -> Result<Vec<CaKey>, Status> {
    let id = connection.tenant.id;
    let record = connection.node().state.tenants.registry().get(id).cloned();
    let record = record.ok_or_else(background_failed)?;
    let own = record.client_cas.iter();
    let mut cas = Vec::from_iter(own.filter_map(|ca| CaKey::of_certificate(&ca.certificate)));
    if let Some(listener) = &connection.tls
        && (id == TenantId::DEFAULT || record.accepts_platform_ca)
    {
        cas.extend(listener.tls.ca_keys());
    }
    Ok(cas)
}

/// The certificates of all members, with duplicates.
#[derive(Default)]
struct MemberCertificateLists {
    encoded: Vec<Bytes>,
    encoded_cas: BTreeSet<Bytes>,
    unanswered: Vec<pb::UnansweredMember>,
}

impl MemberCertificateLists {
    async fn collect(
        node: &Node,
        request: &CertificatesRequest,
        local: &CertificatesResponse,
    ) -> MemberCertificateLists {
        let members = node.state.tenants.members();
        let members = Vec::from_iter(
            members
                .iter()
                .map(|member| (member.id, member.name.clone())),
        );
        let ask = |(id, name): (u64, String)| async move {
            let response = match id == node.identity.member {
                true => Ok(local.clone()),
                false => {
                    node.cluster
                        .net
                        .certificates(id, request.clone(), MEMBER_TIMEOUT)
                        .await
                }
            };
            (id, name, response)
        };
        let mut lists = MemberCertificateLists::default();
        for (member_id, name, response) in join_all(members.into_iter().map(ask)).await {
            let failure = match response {
                Ok(list) => {
                    lists.encoded.extend(list.certificates);
                    lists.encoded_cas.extend(list.cas);
                    list.more
                        .then(|| "it has too many for one list; name a user".to_owned())
                }
                Err(error) => Some(failure_reason(&error).to_owned()),
            };
            lists
                .unanswered
                .extend(failure.map(|reason| pb::UnansweredMember {
                    member_id,
                    name,
                    reason,
                }));
        }
        lists
    }

    /// Combines the members' entries for each certificate, and sorts the result by expiry.
    fn merge(&self) -> Result<pb::TenantCertificatesResponse, Status> {
        let invalid = |_| Status::internal("etcdserver: a member sent an invalid list");
        let mut merged = BTreeMap::<_, pb::CertificateInUse>::new();
        for bytes in &self.encoded {
            let mut certificate = pb::CertificateInUse::decode(&bytes[..]).map_err(invalid)?;
            let key = (
                certificate.expires_at_unix,
                certificate.user.clone(),
                certificate.serial.clone(),
            );
            if let Some(known) = merged.get(&key) {
                certificate.connections = certificate.connections.saturating_add(known.connections);
                certificate.last_used_at_unix =
                    certificate.last_used_at_unix.max(known.last_used_at_unix);
                certificate.needs_renewal |= known.needs_renewal;
            }
            merged.insert(key, certificate);
        }
        let cas = self.encoded_cas.iter().cloned().map(pb::IssuingCa::decode);
        Ok(pb::TenantCertificatesResponse {
            cas: cas.collect::<Result<_, _>>().map_err(invalid)?,
            certificates: merged.into_values().collect(),
            unanswered: self.unanswered.clone(),
        })
    }
}
