//! Publishes this member's name, client URLs, data directory, version and key to the cluster.

use super::readiness::lacks_space_for_promotion;
use crate::Node;
use crate::raft::propose::ProposeError;
use holdfast_replica::{Publication, PublicationStatus};
use holdfast_state::{MemberVersion, Refusal};
use holdfast_storage::TenantId;
use std::time::Duration;

/// Why a member cannot publish its attributes.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// The member was removed from the cluster.
    #[error("this member was removed from the cluster")]
    Removed,
    /// The cluster knows the member with another data directory.
    #[error(
        "this member ran on another data directory before, which was lost or replaced. Remove the member from the cluster, and add it again as a new one"
    )]
    Wiped,
}

/// Delay after a failed proposal.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The attributes that this member publishes.
fn publication(node: &Node) -> Publication {
    let client_urls = node.config.advertise_client_urls.iter();
    Publication {
        id: node.identity.member,
        name: node.config.name.clone(),
        client_urls: client_urls.map(ToString::to_string).collect(),
        instance: node.identity.instance,
        version: MemberVersion {
            level: node.level_to_publish(),
            text: crate::version::COMPATIBLE.to_owned(),
        },
        key: node.cluster.net.public_key(),
    }
}

/// Publishes changed attributes. Waits for a leader without a timeout.
pub async fn publish(node: &Node) -> Result<(), PublishError> {
    let mut has_caught_up = false;
    loop {
        let (publication, members) = (publication(node), node.state.tenants.members());
        let command = match publication.compare(&members) {
            PublicationStatus::Removed => return Err(PublishError::Removed),
            PublicationStatus::Wiped => return Err(PublishError::Wiped),
            PublicationStatus::NotYetAdded => None,
            PublicationStatus::Differs(_) if lacks_space_for_promotion(node) => None,
            // Until the log is replayed, an upgraded cluster can look like a new one, which starts
            // at the newest level.
            _ if !has_caught_up && publication.version.level > members.level() => {
                has_caught_up = node.linearizable(&node.state.default_tenant).await.is_ok();
                if has_caught_up {
                    continue;
                }
                None
            }
            PublicationStatus::UpToDate => return Ok(()),
            PublicationStatus::Differs(command) => Some(command),
        };
        if let Some(command) = command {
            match node.raft.propose(TenantId::DEFAULT, &command).await {
                Ok(_) => continue,
                Err(ProposeError::Refused(Refusal::MemberInstance)) => {
                    return Err(PublishError::Wiped);
                }
                Err(ProposeError::Refused(Refusal::MemberNotFound)) => {
                    return Err(PublishError::Removed);
                }
                // Other log messages report the cause.
                Err(error) => tracing::debug!(%error, "cannot publish this member yet"),
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
