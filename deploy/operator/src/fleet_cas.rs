//! Creates the fleet's CAs once, and renews their certificates.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};
use kube::{Api, Client, api::ListParams};
use tokio::time::sleep;

use crate::{
    api::cluster::HoldfastCluster,
    checked::Checked,
    context::Context,
    error::{Error, Result},
    objects::{self, CLUSTER_LABEL},
    pki::{self, FleetCas},
    status::{self, READY},
};

const SECRET: &str = "holdfast-ca";
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A lost Secret is reported within this time. Renewals are due years before a CA expires.
const CHECK_INTERVAL: Duration = Duration::from_mins(10);

/// Waits until the CAs are available. Meanwhile, the clusters' conditions say why they are not.
pub(crate) async fn wait(client: &Client, namespace: &str) -> FleetCas {
    loop {
        let loaded = async {
            create_first(client, namespace).await?;
            load(&Api::namespaced(client.clone(), namespace)).await
        };
        let error = match loaded.await {
            Ok(cas) => return cas,
            Err(error) => error,
        };
        tracing::error!(%error, "cannot load the fleet's CAs");
        if let Err(error) = report(client, namespace, &error).await {
            tracing::warn!(%error, "cannot set the clusters' conditions");
        }
        sleep(RETRY_INTERVAL).await;
    }
}

pub(crate) async fn keep_current(context: &Context) {
    loop {
        sleep(CHECK_INTERVAL).await;
        match load(&context.api()).await {
            Ok(cas) => *context.fleet_cas.write() = Arc::new(cas),
            Err(error) => tracing::error!(%error, "cannot reload the fleet's CAs"),
        }
    }
}

/// Creates the CAs unless a cluster has left keys or volumes. Its clients would refuse new CAs.
async fn create_first(client: &Client, namespace: &str) -> Result<()> {
    let secrets = Api::<Secret>::namespaced(client.clone(), namespace);
    let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), namespace);
    let of_clusters = ListParams::default().labels(CLUSTER_LABEL);
    if secrets.get_opt(SECRET).await?.is_some()
        || !secrets.list_metadata(&of_clusters).await?.items.is_empty()
        || !claims.list_metadata(&of_clusters).await?.items.is_empty()
    {
        return Ok(());
    }
    let mut secret = objects::secret(objects::metadata(SECRET, &[]), &[]);
    for name in ["server", "fleet"] {
        pki::write_ca(
            &mut secret,
            name,
            &pki::new_ca(&format!("Holdfast {name} CA"))?,
        );
    }
    objects::create_once(&secrets, &secret).await?;
    tracing::info!(secret = SECRET, "created the fleet's CAs");
    Ok(())
}

async fn load(secrets: &Api<Secret>) -> Result<FleetCas> {
    let mut secret = secrets.get_opt(SECRET).await?.ok_or_else(|| {
        let message = format!(
            "the Secret {SECRET} is missing, but clusters were founded with its CAs: \
             restore it from a backup"
        );
        Error::blocked("FleetCAsMissing", message)
    })?;
    for name in ["server", "fleet"] {
        pki::current_ca(secrets, &mut secret, name).await?;
    }
    FleetCas::read(&secret)
}

async fn report(client: &Client, namespace: &str, error: &Error) -> Result<()> {
    let clusters = Api::<Checked<HoldfastCluster>>::namespaced(client.clone(), namespace);
    for cluster in clusters.list(&ListParams::default()).await? {
        status::write_failure(client, &cluster, READY, error).await?;
    }
    Ok(())
}
