//! Creates the fleet's CAs once or recovers them, renews their certificates, and replaces them.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};
use kube::{Api, Client, ResourceExt, api::ListParams};
use tokio::time::sleep;

use crate::{
    api::{cluster::HoldfastCluster, tenant::Tenant},
    archive::jobs::ArchiveJobs,
    ca_step::CaStep,
    checked::Checked,
    cluster::backup::{ArchiveContents, ClusterArchive},
    context::Context,
    error::{Error, Result},
    key_store::{FLEET_SECRET, KeyStore},
    keyring::{RECOVERY_SECRET, RecoverySecret},
    metrics::Metrics,
    objects::{self, CLUSTER_LABEL},
    pki::{self, FLEET_CAS, FleetCas},
    roster,
    settings::Settings,
    status::{self, READY},
};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A lost Secret is repaired within this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const MISSING: &str = "FleetCAsMissing";

/// Provides the CAs before any controller runs.
pub(crate) struct Startup<'a> {
    pub(crate) client: &'a Client,
    pub(crate) settings: &'a Settings,
    pub(crate) keys: &'a KeyStore,
    pub(crate) jobs: &'a ArchiveJobs,
}

/// What shows whether a fleet without CAs is new.
#[derive(Default)]
struct Evidence {
    /// A cluster has left keys or volumes, or asks for a restore.
    has_history: bool,
    has_recovery_secret: bool,
    /// One for each cluster with a backup.
    archives: Vec<Result<ArchiveContents>>,
}

impl Startup<'_> {
    /// Waits until the CAs are available. Meanwhile, conditions say why they are not.
    pub(crate) async fn wait(&self, metrics: &Metrics) -> FleetCas {
        let mut logged = String::new();
        loop {
            let result = Box::pin(self.provide()).await;
            metrics.leader.set(result.is_ok().into());
            let error = match result {
                Ok(Some(cas)) => return cas,
                Ok(None) => Error::blocked(MISSING, "no HoldfastCluster exists yet"),
                Err(error) => error,
            };
            if logged != error.to_string() {
                tracing::warn!(%error, "waiting for the fleet's CAs");
                logged = error.to_string();
            }
            if let Err(error) = self.report(&error).await {
                tracing::warn!(%error, "cannot set the conditions");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// `None` before the first cluster, whose backup may have the CAs.
    async fn provide(&self) -> Result<Option<FleetCas>> {
        let namespace = &self.settings.namespace;
        let clusters = clusters(self.client, namespace).await?;
        let labelled = ListParams::default().labels(CLUSTER_LABEL);
        let secrets = self.keys.api.list(&labelled).await?.items;
        let steps = clusters
            .iter()
            .filter_map(loaded_step)
            .chain(secrets.iter().map(CaStep::of));
        let reached = steps.max().unwrap_or_default();
        let is_current = |secret: &Secret| CaStep::of(secret) >= reached;
        if let Some(secret) = self.keys.get(FLEET_SECRET).await?.filter(is_current) {
            return renewed(self.keys, secret).await.map(Some);
        }
        if clusters.is_empty() {
            return Ok(None);
        }
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), namespace);
        let recovery_secret = RecoverySecret::load(&self.keys.api).await?;
        let mut evidence = Evidence {
            has_history: !secrets.is_empty()
                || !claims.list_metadata(&labelled).await?.items.is_empty(),
            has_recovery_secret: recovery_secret.is_some(),
            archives: Vec::new(),
        };
        for checked in &clusters {
            match checked {
                Checked::Valid(cluster) if cluster.spec.backup.is_none() => {}
                Checked::Valid(cluster) => {
                    let archive = ClusterArchive {
                        jobs: self.jobs,
                        settings: self.settings,
                        cluster,
                    };
                    evidence.has_history |= cluster.spec.restore.is_some();
                    evidence
                        .archives
                        .push(archive.list(recovery_secret.as_ref(), "").await);
                }
                Checked::Invalid { error, .. } => {
                    let message = format!("the cluster {} is invalid: {error}", checked.name_any());
                    evidence
                        .archives
                        .push(Err(Error::blocked("Invalid", message)));
                }
            }
        }
        // The roster comes first, so that no cluster of the lost fleet is taken for a new one.
        for contents in &evidence.archives {
            if let Ok(ArchiveContents::Keyring(keyring)) = contents {
                roster::add(self.client, namespace, &keyring.roster).await?;
            }
        }
        let recovered = evidence.choose(reached)?;
        tracing::info!(
            is_recovered = recovered.is_some(),
            "storing the fleet's CAs"
        );
        let secret = match recovered {
            Some(secret) => secret,
            None => {
                let step = CaStep::settled(self.settings.ca_generation);
                pki::new_cas(objects::metadata(FLEET_SECRET, &[]), FLEET_CAS, step)?
            }
        };
        renewed(self.keys, self.keys.restore(&secret).await?)
            .await
            .map(Some)
    }

    async fn report(&self, error: &Error) -> Result<()> {
        for cluster in clusters(self.client, &self.settings.namespace).await? {
            status::write_failure(self.client, &cluster, READY, error).await?;
        }
        // The cause can name buckets, which Tenants must not see.
        let error = Error::blocked(
            MISSING,
            "The operator waits for its CAs. Ask the platform's administrator.",
        );
        let tenants = Api::<Checked<Tenant>>::all(self.client.clone());
        for tenant in tenants.list(&ListParams::default()).await? {
            status::write_failure(self.client, &tenant, READY, &error).await?;
        }
        Ok(())
    }
}

impl Evidence {
    /// The newest CAs among the keyrings, or `None` if the fleet is certainly new. Existing clients
    /// would refuse new CAs, and those from before the step `reached`.
    fn choose(self, reached: CaStep) -> Result<Option<Secret>> {
        let missing = |cause: &str| {
            let message = format!(
                "the Secret {FLEET_SECRET} is missing or outdated, and {cause}: see \
                 docs/operations/kubernetes-recovery.md"
            );
            Error::blocked(MISSING, message)
        };
        let (mut found, mut obstacle) = (Vec::new(), None);
        if self.has_history || reached > CaStep(0) {
            obstacle = Some(missing("no cluster's backup has a current keyring"));
        } else if self.has_recovery_secret && self.archives.is_empty() {
            obstacle = Some(missing(&format!(
                "{RECOVERY_SECRET} exists, but no cluster with a backup (set spec.backup, or delete \
                 {RECOVERY_SECRET} if the fleet is new)"
            )));
        }
        for contents in self.archives {
            match contents {
                Ok(ArchiveContents::Empty) => {}
                Ok(ArchiveContents::Keyring(keyring)) => found.push(keyring.fleet_secret()),
                Ok(ArchiveContents::Locked(cause)) => obstacle = Some(missing(&cause)),
                Err(error @ Error::JobPending(_)) => return Err(error),
                Err(error) => obstacle = Some(error),
            }
        }
        match found.into_iter().max_by_key(CaStep::of) {
            Some(newest) if CaStep::of(&newest) >= reached => Ok(Some(newest)),
            _ => obstacle.map_or(Ok(None), Err),
        }
    }
}

/// Returns if the Secret is lost beyond repair, so that the operator starts again and reports it.
pub(crate) async fn keep_current(context: &Context) {
    loop {
        match refresh(context).await {
            Ok(Some(cas)) => context.set_cas(Arc::new(cas)),
            Ok(None) => return,
            Err(error) => tracing::error!(%error, "cannot reload the fleet's CAs"),
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Reads the CAs, and takes the next step of a replacement if all clusters have loaded this one.
async fn refresh(context: &Context) -> Result<Option<FleetCas>> {
    let Some(mut secret) = context.keys.get(FLEET_SECRET).await? else {
        return Ok(None);
    };
    let (step, settings) = (CaStep::of(&secret), &context.settings);
    if let Some(next) = step.next(settings.ca_generation, settings.ca_loaded_generation) {
        let all = clusters(&context.client, &settings.namespace).await?;
        if !all.is_empty() && all.iter().all(|cluster| loaded_step(cluster) == Some(step)) {
            pki::advance(&mut secret, FLEET_CAS, next)?;
            secret = context.keys.restore(&secret).await?;
            tracing::info!(step = next.0, "took a step in the replacement of the CAs");
        }
    }
    renewed(&context.keys, secret).await.map(Some)
}

async fn renewed(keys: &KeyStore, mut secret: Secret) -> Result<FleetCas> {
    for name in FLEET_CAS {
        pki::current_ca(&keys.api, &mut secret, name).await?;
    }
    FleetCas::read(&secret)
}

async fn clusters(client: &Client, namespace: &str) -> Result<Vec<Checked<HoldfastCluster>>> {
    let api = Api::<Checked<HoldfastCluster>>::namespaced(client.clone(), namespace);
    Ok(api.list(&ListParams::default()).await?.items)
}

fn loaded_step(cluster: &Checked<HoldfastCluster>) -> Option<CaStep> {
    cluster.valid()?.status.as_ref()?.ca_step.map(CaStep)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyring::Keyring;
    use ArchiveContents::{Empty, Locked};

    fn keyring(step: u32) -> ArchiveContents {
        let secret = pki::new_cas(objects::metadata("a", &[]), FLEET_CAS, CaStep(step)).unwrap();
        ArchiveContents::Keyring(Keyring {
            fleet_cas: secret.data.unwrap(),
            ..Keyring::default()
        })
    }

    fn chosen(
        archives: Vec<Result<ArchiveContents>>,
        reached: u32,
    ) -> Result<Option<u32>, &'static str> {
        let evidence = Evidence {
            has_history: false,
            has_recovery_secret: true,
            archives,
        };
        let secret = evidence
            .choose(CaStep(reached))
            .map_err(|error| error.reason())?;
        Ok(secret.map(|it| CaStep::of(&it).0))
    }

    #[test]
    fn new_cas_are_created_only_if_nothing_suggests_an_earlier_fleet() {
        assert!(Evidence::default().choose(CaStep(0)).unwrap().is_none());
        assert_eq!(chosen(vec![Ok(Empty)], 0), Ok(None));
        assert_eq!(chosen(vec![], 0), Err(MISSING));
        assert_eq!(
            chosen(vec![Ok(Locked(String::new())), Ok(Empty)], 0),
            Err(MISSING)
        );
        assert_eq!(
            chosen(vec![Err(Error::blocked("Down", "")), Ok(Empty)], 0),
            Err("Down")
        );
        let used = Evidence {
            has_history: true,
            ..Evidence::default()
        };
        assert_eq!(used.choose(CaStep(0)).unwrap_err().reason(), MISSING);
    }

    #[test]
    fn the_newest_keyring_is_recovered_unless_the_members_are_ahead_of_it() {
        let (down, pending) = (Error::blocked("Down", ""), Error::JobPending(String::new()));
        assert_eq!(
            chosen(vec![Ok(keyring(2)), Ok(keyring(1)), Err(down)], 0),
            Ok(Some(2))
        );
        assert_eq!(
            chosen(vec![Ok(keyring(1)), Err(pending)], 0),
            Err("OpeningBackup")
        );
        assert_eq!(chosen(vec![Ok(keyring(1))], 2), Err(MISSING));
    }
}
