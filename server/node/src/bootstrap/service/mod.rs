//! Finds the members of a new cluster through a discovery service: any cluster with etcd's v3 API.
//!
//! An operator writes the size of the new cluster under a token. Each member registers there and
//! waits. The first `size` registrations, in the order of their creation, are the cluster, so all
//! members compute the same one. docs/internals/membership.md, "Discovery service" has the rules.

mod client;
mod error;
mod registry;

use client::{Connection, Endpoints, RequestError};
pub use error::ServiceError;
use holdfast_config::{ClusterState, Config, DiscoveryService, InitialMember};
use registry::{Keys, Registrations};
use std::time::Duration;

/// Interval between reads while members are missing. Unlike a watch, a read has a bounded response
/// and needs no recovery after a compaction.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Delays after failures double between these limits.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// Registers this member and waits, without a time limit, until all members have registered.
///
/// # Errors
/// [`ServiceError`]. An unavailable service is not an error.
pub(crate) fn members(
    config: &Config,
    service: &DiscoveryService,
    member_id: u64,
) -> Result<Vec<InitialMember>, ServiceError> {
    if config.initial_cluster_state == ClusterState::Existing {
        return Err(ServiceError::Settings(
            "it only creates new clusters: give --initial-cluster instead of --discovery-token \
             and --discovery-endpoints to join one with --initial-cluster-state=existing"
                .to_owned(),
        ));
    }
    let endpoints = Endpoints::new(config, service)?;
    let mut discovery = Discovery {
        config,
        keys: Keys::new(service.token.expose(), member_id),
        own: InitialMember {
            name: config.name.clone(),
            peer_urls: config.initial_advertise_peer_urls.clone(),
        },
        size: None,
        logged_count: None,
        retry_delay: RETRY_DELAY_MIN,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_name("hf-lookup")
        .build()?;
    let members = runtime.block_on(discovery.run(&endpoints));
    // Do not wait for the threads of address lookups that have timed out.
    runtime.shutdown_background();
    members
}

/// The state of one member's discovery, which is kept across reconnects to the service.
struct Discovery<'a> {
    config: &'a Config,
    keys: Keys,
    own: InitialMember,
    /// The size in the first response.
    size: Option<usize>,
    /// The number of registrations in the last log line.
    logged_count: Option<usize>,
    retry_delay: Duration,
}

impl Discovery<'_> {
    /// Tries the endpoints in turn.
    async fn run(&mut self, endpoints: &Endpoints<'_>) -> Result<Vec<InitialMember>, ServiceError> {
        loop {
            for target in endpoints.targets() {
                let outcome = match endpoints.connect(target).await {
                    Ok(connection) => self.wait_for_members(&connection).await,
                    Err(error) => Err(error),
                };
                match outcome {
                    Ok(members) => return Ok(members),
                    Err(RequestError::Fatal(error)) => return Err(error),
                    Err(RequestError::Temporary(error)) => tracing::warn!(
                        endpoint = %target,
                        error,
                        "the discovery service is unavailable; retrying"
                    ),
                }
            }
            tokio::time::sleep(self.retry_delay).await;
            self.retry_delay = (2 * self.retry_delay).min(RETRY_DELAY_MAX);
        }
    }

    /// Registers this member if necessary, and polls one endpoint until all members have
    /// registered.
    async fn wait_for_members(
        &mut self,
        connection: &Connection<'_>,
    ) -> Result<Vec<InitialMember>, RequestError> {
        let mut has_tried = false;
        loop {
            let size = self.read_size(connection).await?;
            let response = connection.range(self.keys.read_members(size)).await?;
            let found = self.keys.registrations(response, size)?;
            let is_registered = self.check(&found, size)?;
            if is_registered && found.members.len() == size {
                let names: Vec<_> = found.members.iter().map(|member| &*member.name).collect();
                tracing::info!(
                    members = names.join(", "),
                    "found all members at the discovery service"
                );
                return Ok(found.members);
            }
            if is_registered {
                self.retry_delay = RETRY_DELAY_MIN;
                self.log_progress(found.members.len(), size);
            } else {
                // The next read shows whether this took effect.
                let request = self.keys.register(&self.own, &found);
                connection.txn(request).await?;
            }
            // Only the first registration is followed by a read at once, so that no service can
            // keep this loop busy.
            if is_registered || std::mem::replace(&mut has_tried, true) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn read_size(&mut self, connection: &Connection<'_>) -> Result<usize, RequestError> {
        let size = registry::size(&connection.range(self.keys.read_size()).await?)?;
        let first = *self.size.get_or_insert(size);
        if size != first {
            // Other members may have created a cluster of the first size already.
            let reason = format!("it changed from {first} to {size} while this member waited");
            return Err(registry::invalid_size(reason).into());
        }
        Ok(size)
    }

    /// Returns whether this member is registered. A member with an unsuitable name or URL fails
    /// here, before its registration uses up one of the `size` slots.
    fn check(&self, found: &Registrations, size: usize) -> Result<bool, ServiceError> {
        let is_registered = found.has(&self.own)?;
        if !is_registered {
            if found.members.len() == size {
                return Err(ServiceError::Full { size });
            }
            found.check_free(&self.own)?;
        }
        found.check_encryption(&self.own)?;
        if size > 1 {
            let members = found.members.iter().chain([&self.own]);
            self.config
                .check_peer_urls(members.flat_map(|member| &member.peer_urls))?;
        }
        Ok(is_registered)
    }

    fn log_progress(&mut self, registered: usize, size: usize) {
        if self.logged_count.replace(registered) != Some(registered) {
            tracing::info!(
                registered,
                size,
                "registered at the discovery service; waiting for the other members"
            );
        }
    }
}
