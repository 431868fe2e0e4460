//! Checks that the given endpoints belong to one cluster.
//!
//! The cluster id does not prove that: members that were restored one by one, or from copies of one
//! data directory, share it, and may share their member id, too.

use holdfast_certs::ConnectError;
use holdfast_proto::{admin::HealthResponse, etcdserverpb::MemberListResponse};
use holdfast_runtime::diagnostics::causes;
use std::{error::Error, io};
use tonic::{Code, Status};

/// What a given endpoint says about itself. Behind a load balancer, the two responses may come from
/// different members.
pub(crate) struct EndpointIdentity {
    pub(crate) address: String,
    pub(crate) list: MemberListResponse,
    /// Empty if the endpoint has not sent it.
    pub(crate) health: HealthResponse,
}

impl EndpointIdentity {
    /// Why the two endpoints cannot belong to one cluster.
    fn contradiction(&self, other: &Self) -> Option<&'static str> {
        let (own, others) = (self.list.header.as_ref()?, other.list.header.as_ref()?);
        if own.cluster_id != others.cluster_id {
            Some("have different cluster ids")
        } else if own.member_id != others.member_id
            && self.omits(others.member_id)
            && other.omits(own.member_id)
        {
            // One omission is normal while a member has yet to apply a change of the membership.
            Some("do not list each other as members")
        } else if self.health.member_id == other.health.member_id
            && self.health.process_id != other.health.process_id
        {
            Some("are two servers with the same member id")
        } else {
            None
        }
    }

    /// Whether this endpoint's member list lacks `id`. A joining member's empty list does not
    /// count.
    fn omits(&self, id: u64) -> bool {
        let members = &self.list.members;
        !members.is_empty() && members.iter().all(|member| member.id != id)
    }
}

/// Whether the endpoint runs, but one side does not accept the credentials of the other.
pub(crate) fn is_refusal(status: &Status) -> bool {
    let is_of_tls = |cause: &(dyn Error + 'static)| {
        // A server refuses a client's certificate after the handshake, with an alert.
        matches!(cause.downcast_ref(), Some(ConnectError::Tls { .. }))
            || cause.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::InvalidData)
    };
    status.code() == Code::Unauthenticated || causes(status).any(is_of_tls)
}

/// Describes the first two endpoints that belong to different clusters.
pub(crate) fn find(endpoints: &[EndpointIdentity]) -> Option<String> {
    endpoints.iter().enumerate().find_map(|(index, first)| {
        endpoints[index + 1..].iter().find_map(|second| {
            let reason = first.contradiction(second)?;
            Some(format!("{} and {} {reason}", first.address, second.address))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::etcdserverpb::{Member, ResponseHeader};

    /// An endpoint that lists the members `ids`. `process` has the member id and the process id of
    /// its health report.
    fn endpoint(
        cluster_id: u64,
        member_id: u64,
        ids: &[u64],
        process: (u64, u64),
    ) -> EndpointIdentity {
        let members = ids.iter().map(|&id| Member {
            id,
            ..Member::default()
        });
        EndpointIdentity {
            address: String::new(),
            list: MemberListResponse {
                header: Some(ResponseHeader {
                    cluster_id,
                    member_id,
                    ..ResponseHeader::default()
                }),
                members: members.collect(),
            },
            health: HealthResponse {
                member_id: process.0,
                process_id: process.1,
                ..HealthResponse::default()
            },
        }
    }

    #[test]
    fn only_endpoints_of_separate_clusters_contradict_each_other() {
        for (case, other, is_split) in [
            ("second address", endpoint(7, 1, &[1, 2], (1, 10)), false),
            ("load balancer", endpoint(7, 1, &[1, 2], (2, 20)), false),
            ("no report", endpoint(7, 1, &[1, 2], (0, 0)), false),
            ("new member", endpoint(7, 3, &[1, 2, 3], (3, 30)), false),
            ("joining member", endpoint(7, 3, &[], (3, 30)), false),
            ("other cluster", endpoint(8, 2, &[1, 2], (2, 20)), true),
            ("other members", endpoint(7, 3, &[3], (3, 30)), true),
            ("copy", endpoint(7, 1, &[1, 2], (1, 11)), true),
        ] {
            let found = find(&[endpoint(7, 1, &[1, 2], (1, 10)), other]);
            assert_eq!(found.is_some(), is_split, "{case}");
        }
    }
}
