//! Leader election with a Lease, so that one replica runs the controllers.

use std::time::{Duration, SystemTime};

use k8s_openapi::api::coordination::v1::Lease;
use kube::{Api, Client};
use kube_lease_manager::{LeaseManager, LeaseManagerBuilder, LeaseManagerError, LeaseParams};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::{objects::OPERATOR, settings::Settings};

/// Another replica takes over this long after the last renewal.
const LEASE_SECONDS: u64 = 15;
const RENEW_INTERVAL_SECONDS: u64 = 2;
/// The leader stops this long after the last renewal. The rest of the lease allows for clock skew.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// The library acquires and renews the Lease, but does not report that renewals fail or hang. So
/// leadership is decided by reading the Lease.
pub(crate) struct Election {
    lease: LeaseManager,
    api: Api<Lease>,
    identity: String,
}

impl Election {
    pub(crate) async fn new(
        client: &Client,
        settings: &Settings,
    ) -> Result<Self, LeaseManagerError> {
        let identity = settings.pod_name.clone();
        let params = LeaseParams::new(
            &identity,
            LEASE_SECONDS,
            LEASE_SECONDS - RENEW_INTERVAL_SECONDS,
        );
        let builder = LeaseManagerBuilder::new(client.clone(), OPERATOR)
            .with_namespace(&settings.namespace)
            .with_parameters(params);
        Ok(Self {
            lease: builder.build().await?,
            api: Api::namespaced(client.clone(), &settings.namespace),
            identity,
        })
    }

    /// Waits for the election, and runs `work` while this replica leads. Returns why that ended.
    pub(crate) async fn lead(&self, work: impl Future<Output = &'static str>) -> &'static str {
        let term = async {
            let deadline = loop {
                sleep(POLL_INTERVAL).await;
                if let Ok(Ok(Some(deadline))) = timeout(RENEW_DEADLINE, self.deadline()).await {
                    break deadline;
                }
            };
            tracing::info!(identity = self.identity, "elected as the leader");
            tokio::select! {
                biased;
                reason = self.wait_until_lost(deadline) => reason,
                reason = work => reason,
            }
        };
        tokio::select! {
            reason = term => reason,
            reason = self.campaign() => reason,
        }
    }

    /// Lets another replica take over. It first checks that this replica still leads, because the
    /// library would also clear the Lease of a successor.
    pub(crate) async fn release(&self) {
        let release = async {
            if let Ok(Some(_)) = self.deadline().await
                && let Err(error) = self.lease.release().await
            {
                tracing::warn!(%error, "cannot release the Lease");
            }
        };
        // Otherwise the Lease expires.
        let _ = timeout(RELEASE_TIMEOUT, release).await;
    }

    /// Keeps acquiring and renewing the Lease. Returns only if the Lease is deleted.
    async fn campaign(&self) -> &'static str {
        loop {
            match self.lease.changed().await {
                Ok(_) => {}
                Err(LeaseManagerError::NonexistentLease(_)) => return "the Lease was deleted",
                Err(error) => {
                    tracing::warn!(%error, "cannot acquire or renew the Lease");
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    async fn wait_until_lost(&self, mut deadline: Instant) -> &'static str {
        loop {
            let next = async {
                sleep(POLL_INTERVAL).await;
                self.deadline().await
            };
            match timeout_at(deadline, next).await {
                Ok(Ok(Some(later))) => deadline = later,
                Ok(Ok(None)) => return "this replica has lost the Lease",
                Ok(Err(_)) => {}
                Err(_) => return "the Lease was not renewed in time",
            }
        }
    }

    /// Until when this replica may lead; `None` if it may not.
    async fn deadline(&self) -> kube::Result<Option<Instant>> {
        let lease = self.api.get(OPERATOR).await?;
        Ok(time_left(lease, &self.identity, SystemTime::now()).map(|left| Instant::now() + left))
    }
}

fn time_left(lease: Lease, identity: &str, now: SystemTime) -> Option<Duration> {
    let spec = lease
        .spec
        .filter(|spec| spec.holder_identity.as_deref() == Some(identity))?;
    let age = now
        .duration_since(spec.renew_time?.0.into())
        .unwrap_or_default();
    RENEW_DEADLINE.checked_sub(age)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_holder_leads_and_stops_before_the_lease_expires() {
        let left = |identity, seconds| {
            let lease =
                r#"{"spec": {"holderIdentity": "a", "renewTime": "1970-01-01T00:00:00.000000Z"}}"#;
            let now = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            time_left(serde_json::from_str(lease).unwrap(), identity, now)
        };
        assert_eq!(left("a", 0), Some(RENEW_DEADLINE));
        assert_eq!(left("b", 0), None);
        assert_eq!(left("a", LEASE_SECONDS - 1), None);
    }
}
