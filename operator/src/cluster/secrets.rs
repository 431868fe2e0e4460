//! A cluster's keys and certificates. The members reload renewed files without a restart.

use super::backup::{ArchiveContents, ClusterArchive};
use super::{names, observe::Inventory, record::BootstrapRecord};
use crate::api::cluster::{HoldfastCluster, MEMBERS_MAX};
use crate::ca_step::CaStep;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::key_store::FLEET_SECRET;
use crate::keyring::{Keyring, RecoverySecret};
use crate::objects::{self, CLUSTER_LABEL, member_host, service_host, set_text};
use crate::pki::{self, CLUSTER_CAS, FleetCas};
use crate::roster;
use holdfast_certs::LeafRequest;
use k8s_openapi::api::core::v1::{Namespace, Secret};
use kube::{Api, ResourceExt};

fn empty(name: &str, cluster: &str) -> Secret {
    objects::secret(objects::metadata(name, &[(CLUSTER_LABEL, cluster)]), &[])
}

fn missing(name: &str) -> Error {
    Error::blocked(
        "SecretMissing",
        format!("the Secret {name} is missing or outdated: create it from a current copy"),
    )
}

/// The Secret with the backup key or the root key.
struct KeySecret {
    name: String,
    entry: &'static str,
    /// The administrator provides it, so the operator neither generates nor protects it.
    is_given: bool,
}

fn key_secrets(cluster: &HoldfastCluster) -> Vec<KeySecret> {
    let mut all = vec![KeySecret {
        name: names::backup_key(cluster),
        entry: "backup.key",
        is_given: cluster.spec.backup.iter().any(|it| it.key_secret.is_some()),
    }];
    all.extend(names::encryption_key(cluster).map(|name| KeySecret {
        name,
        entry: "encryption.key",
        is_given: cluster.spec.encryption.key_secret.is_some(),
    }));
    all
}

impl KeySecret {
    async fn read(&self, context: &Context) -> Result<Option<String>> {
        let stored = match self.is_given {
            true => context.keys.api.get_opt(&self.name).await?,
            false => context.keys.protect(&self.name).await?,
        };
        stored
            .map(|it| objects::text(&it, self.entry).map(str::to_owned))
            .transpose()
    }

    async fn create(&self, context: &Context, cluster: &str, key: &str) -> Result<()> {
        let mut secret = empty(&self.name, cluster);
        set_text(&mut secret, self.entry, key);
        objects::create_once(&context.keys.api, &secret)
            .await
            .map(drop)
    }
}

/// Generates the keys that a founding lacks.
pub(super) async fn create_keys(context: &Context, cluster: &HoldfastCluster) -> Result<()> {
    for key in key_secrets(cluster) {
        if key.read(context).await?.is_none() {
            if key.is_given {
                return Err(missing(&key.name));
            }
            let random = hex::encode(rand::random::<[u8; 32]>()) + "\n";
            key.create(context, &cluster.name_any(), &random).await?;
        }
    }
    Ok(())
}

/// Provides the backup key of a restore, from the keyring if there is one.
pub(super) async fn prepare_restore(
    context: &Context,
    cluster: &HoldfastCluster,
    contents: &ArchiveContents,
) -> Result<()> {
    match contents {
        ArchiveContents::Keyring(keyring) => recover(context, cluster, keyring).await,
        ArchiveContents::Empty => Err(Error::blocked(
            "BackupUnusable",
            "spec.backup.url has no backups: correct it, or remove spec.restore",
        )),
        ArchiveContents::Locked(cause) => {
            let name = names::backup_key(cluster);
            let stored = context.keys.api.get_opt(&name).await?;
            let message = format!("the Secret {name} is missing, and {cause}");
            stored
                .map(drop)
                .ok_or(Error::blocked("SecretMissing", message))
        }
    }
}

/// Protects the cluster's keys and CAs, and takes lost ones from the keyring. A new key would
/// overwrite the last copy of the old one, which is mounted in the pods.
pub(super) async fn ensure_keys(
    context: &Context,
    cluster: &HoldfastCluster,
    inventory: &Inventory,
) -> Result<()> {
    context.keys.protect(FLEET_SECRET).await?;
    let (name, mut lost) = (objects::ca_secret(&inventory.cluster), None);
    let step = context.keys.protect(&name).await?.as_ref().map(CaStep::of);
    let certificates = context
        .keys
        .api
        .get_opt(&names::certificates(&inventory.cluster))
        .await?;
    if step < Some(reached_step(cluster, certificates.as_ref())) {
        // Only running members depend on the cluster's own CAs.
        if inventory.pods.is_empty() {
            let metadata = empty(&name, &inventory.cluster).metadata;
            context
                .keys
                .restore(&pki::new_cas(metadata, CLUSTER_CAS, context.cas().step)?)
                .await?;
            context.root_clients.clear();
        } else {
            lost = Some(name);
        }
    }
    for key in key_secrets(cluster) {
        if key.read(context).await?.is_none() {
            lost = Some(key.name);
        }
    }
    let Some(lost) = lost else {
        return Ok(());
    };
    if let Some(secret) = RecoverySecret::load(&context.keys.api).await? {
        let archive = ClusterArchive::new(context, cluster);
        if let ArchiveContents::Keyring(keyring) = archive.list(Some(&secret), &lost).await? {
            recover(context, cluster, &keyring).await?;
        }
    }
    // The next pass sees whether the keyring had it.
    Err(missing(&lost))
}

/// The newest step of the CAs that a member may have loaded.
fn reached_step(cluster: &HoldfastCluster, certificates: Option<&Secret>) -> CaStep {
    let loaded = cluster
        .status
        .as_ref()
        .and_then(|it| it.ca_step)
        .map(CaStep);
    loaded.max(certificates.map(CaStep::of)).unwrap_or_default()
}

/// Collects what a recovery of this cluster needs.
pub(super) async fn keyring(context: &Context, cluster: &HoldfastCluster) -> Result<Keyring> {
    let mut keyring = Keyring {
        fleet_cas: required(context, FLEET_SECRET)
            .await?
            .data
            .unwrap_or_default(),
        cluster_cas: required(context, &objects::ca_secret(&cluster.name_any()))
            .await?
            .data
            .unwrap_or_default(),
        roster: roster::load(&context.client, &context.settings.namespace).await?,
        ..Keyring::default()
    };
    // The operator works with the CAs in memory while the Secret is damaged.
    FleetCas::read(&keyring.fleet_secret())?;
    for key in key_secrets(cluster) {
        let text = key.read(context).await?.ok_or_else(|| missing(&key.name))?;
        keyring.keys.insert(key.entry.to_owned(), text);
    }
    Ok(keyring)
}

async fn required(context: &Context, name: &str) -> Result<Secret> {
    context.keys.get(name).await?.ok_or_else(|| missing(name))
}

/// Creates the missing Secrets from a keyring, and updates outdated CAs. Other keys stay.
async fn recover(context: &Context, cluster: &HoldfastCluster, keyring: &Keyring) -> Result<()> {
    let (name, fleet) = (cluster.name_any(), keyring.fleet_secret());
    if FleetCas::read(&fleet)?.key.id() != context.cas().key.id() {
        let message = format!(
            "the backup belongs to a fleet with other CAs than {FLEET_SECRET}: restore it in a new \
             installation, before any new cluster is founded there"
        );
        return Err(Error::blocked("ForeignBackup", message));
    }
    roster::add(
        &context.client,
        &context.settings.namespace,
        &keyring.roster,
    )
    .await?;
    context.set_cas(FleetCas::read(&context.keys.restore(&fleet).await?)?.into());
    let mut cas = empty(&objects::ca_secret(&name), &name);
    cas.data = Some(keyring.cluster_cas.clone());
    context.keys.restore(&cas).await?;
    context.root_clients.clear();
    for key in key_secrets(cluster) {
        // A Secret that the spec names only now must not get the key of its predecessor.
        if let Some(text) = keyring.keys.get(key.entry)
            && (!key.is_given || !cluster.is_available())
        {
            key.create(context, &name, text).await?;
        }
    }
    Ok(())
}

fn generated(cluster: &str) -> [String; 3] {
    ["ca", "backup-key", "encryption-key"].map(|suffix| format!("{cluster}-{suffix}"))
}

/// Refuses a key file that has lost the members' key. They would fail at their next start, and the
/// keyring would lose the key, too.
pub(super) async fn check_key_files(
    context: &Context,
    cluster: &HoldfastCluster,
    record: &mut BootstrapRecord,
) -> Result<()> {
    let (name, mut digests) = (cluster.name_any(), record.key_digests.clone());
    for key in key_secrets(cluster) {
        let file = key.read(context).await?.ok_or_else(|| missing(&key.name))?;
        if record.is_founded && !digests.accepts(&key.name, &file) {
            context.keys.pin(&key.name, false);
            let message = format!(
                "the Secret {} has lost the members' key: put it back before a member restarts, \
                 or remove keyDigests from the ConfigMap {} if the present key is the right one",
                key.name,
                names::record(&name)
            );
            return Err(Error::blocked("SecretChanged", message));
        }
        digests.record(&key.name, &file);
    }
    if digests != record.key_digests {
        record.key_digests = digests;
        record.store(context, &name).await?;
    }
    Ok(())
}

/// Pins the Secrets with which the members are known to run.
pub(super) fn pin(context: &Context, cluster: &str, is_healthy: bool, are_keys_proven: bool) {
    let [cas, key_files @ ..] = generated(cluster);
    context.keys.pin(&cas, is_healthy);
    for name in key_files {
        context.keys.pin(&name, are_keys_proven);
    }
    if is_healthy {
        context.keys.pin(FLEET_SECRET, true);
    }
}

/// Removes the finalizers after a cluster's deletion, unless that is part of the namespace's. Each
/// remaining cluster protects the fleet's CAs again.
pub(super) async fn release(context: &Context, cluster: &str) -> Result<()> {
    let namespaces = Api::<Namespace>::all(context.client.clone());
    if namespaces
        .get(&context.settings.namespace)
        .await?
        .metadata
        .deletion_timestamp
        .is_some()
    {
        return Ok(());
    }
    for name in generated(cluster) {
        context.keys.release(&name).await?;
    }
    context.keys.release(FLEET_SECRET).await
}

/// The name in the server certificate by which a member shows that it has loaded a step.
pub(super) fn step_host(step: CaStep) -> Option<String> {
    (step > CaStep(0)).then(|| format!("ca-step-{}.holdfast.invalid", step.0))
}

/// Issues the certificates that are missing or due.
pub(super) async fn ensure_certificates(
    context: &Context,
    cluster: &HoldfastCluster,
) -> Result<()> {
    let (api, name, settings) = (
        context.api::<Secret>(),
        cluster.name_any(),
        &context.settings,
    );
    let stored = api.get_opt(&names::certificates(&name)).await?;
    let (cas, namespace) = (context.cas(), &settings.namespace);
    let reached = reached_step(cluster, stored.as_ref());
    let own = own_cas(context, &name, reached, cas.step).await?;
    // Administrators copy root's certificate when they load the new server CA.
    let (client_ca, peer_ca) = (pki::newest_ca(&own, "client")?, pki::read_ca(&own, "peer")?);
    let qualified = |host: String| [format!("{host}.{}", settings.cluster_domain), host];
    let mut hosts = vec![
        name.clone(),
        format!("{name}.{namespace}"),
        "localhost".to_owned(),
        "127.0.0.1".to_owned(),
    ];
    hosts.extend(qualified(service_host("*", namespace)));
    hosts.extend(qualified(member_host("*", &name, namespace)));
    hosts.extend(cluster.spec.service.extra_names.iter().cloned());
    hosts.extend(step_host(cas.step));
    let fleet_hosts = [
        service_host(&name, namespace),
        member_host("*", &name, namespace),
    ];
    let mut pairs = vec![
        ("server".to_owned(), &cas.server, LeafRequest::server(hosts)),
        ("root".to_owned(), &client_ca, LeafRequest::client("root")),
        (
            "fleet".to_owned(),
            &cas.fleet,
            LeafRequest::peer(&name, fleet_hosts.map(qualified).concat()),
        ),
    ];
    // Every possible member gets a certificate, so that a new pod never waits for the Secret to
    // propagate.
    for pod in (0..MEMBERS_MAX).map(|ordinal| names::pod(&name, ordinal)) {
        let request = LeafRequest::member(&pod, [names::peer_host(&pod, settings)]);
        pairs.push((pod, &peer_ca, request));
    }
    let mut secret = empty(&names::certificates(&name), &name);
    for (pair, ca, request) in pairs {
        let request = request.valid_for(settings.certificate_lifetime);
        let leaf = pki::leaf(ca, &request, stored.as_ref(), &pair)?;
        set_text(&mut secret, &format!("{pair}.crt"), &leaf.cert_pem);
        set_text(&mut secret, &format!("{pair}.key"), &leaf.key_pem);
    }
    for (role, bundle) in [
        ("server", &cas.server_bundle),
        ("client", &pki::bundle(&own, "client")?),
        ("fleet", &cas.fleet_bundle),
        ("peer", &pki::bundle(&own, "peer")?),
    ] {
        set_text(&mut secret, &format!("{role}-ca.crt"), bundle);
    }
    cas.step.write(&mut secret);
    if stored.is_none_or(|stored| stored.data != secret.data) {
        objects::apply(&api, &secret).await?;
        tracing::info!(cluster = name, "issued certificates");
    }
    Ok(())
}

/// The cluster's client and peer CAs, at the fleet's `step`. The members may have loaded `reached`,
/// and would refuse CAs from before it.
async fn own_cas(
    context: &Context,
    cluster: &str,
    reached: CaStep,
    step: CaStep,
) -> Result<Secret> {
    let name = objects::ca_secret(cluster);
    let mut secret = required(context, &name).await?;
    match CaStep::of(&secret) {
        own if own < reached => return Err(missing(&name)),
        own if own > step => return Err(missing(FLEET_SECRET)),
        own if own < step => {
            pki::advance(&mut secret, CLUSTER_CAS, step)?;
            secret = context.keys.restore(&secret).await?;
            context.root_clients.clear();
        }
        _ => {}
    }
    for ca in CLUSTER_CAS {
        pki::current_ca(&context.keys.api, &mut secret, ca).await?;
    }
    Ok(secret)
}
