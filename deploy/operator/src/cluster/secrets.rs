//! A cluster's keys and certificates. The members reload renewed files without a restart.

use super::{names, record::BootstrapRecord};
use crate::api::cluster::{HoldfastCluster, MEMBERS_MAX};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::objects::{self, CLUSTER_LABEL, member_host, service_host, set_text};
use crate::pki::{self, Ca};
use holdfast_certs::LeafRequest;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;

fn empty(name: &str, cluster: &str) -> Secret {
    objects::secret(objects::metadata(name, &[(CLUSTER_LABEL, cluster)]), &[])
}

fn missing(name: &str) -> Error {
    Error::blocked(
        "SecretMissing",
        format!("the Secret {name} is missing: create it from your copy"),
    )
}

/// Creates the encryption and backup keys of a new cluster, unless the administrator provides them.
/// In a founded cluster, a missing key is an error: a new one would overwrite the last copy of the
/// old key, which is mounted in the pods.
pub(super) async fn ensure_keys(
    context: &Context,
    cluster: &HoldfastCluster,
    record: &BootstrapRecord,
) -> Result<()> {
    let (api, spec) = (context.api::<Secret>(), &cluster.spec);
    let has_backup_key =
        spec.restore.is_some() || spec.backup.iter().any(|it| it.key_secret.is_some());
    let backup = (names::backup_key(cluster), "backup.key", has_backup_key);
    let encryption = names::encryption_key(cluster)
        .map(|name| (name, "encryption.key", spec.encryption.key_secret.is_some()));
    for (name, key, is_given) in encryption.into_iter().chain([backup]) {
        if let Some(stored) = api.get_opt(&name).await? {
            objects::text(&stored, key)?;
        } else if is_given || record.is_founded {
            return Err(missing(&name));
        } else {
            let mut secret = empty(&name, &cluster.name_any());
            set_text(
                &mut secret,
                key,
                &(hex::encode(rand::random::<[u8; 32]>()) + "\n"),
            );
            objects::create_once(&api, &secret).await?;
        }
    }
    Ok(())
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
    let (client_ca, peer_ca) = own_cas(context, &name, stored.is_some()).await?;
    let (cas, namespace) = (context.cas(), &settings.namespace);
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
    let mutual = |name: &str, hosts| LeafRequest {
        hosts,
        server_auth: true,
        ..LeafRequest::client(name)
    };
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
            mutual(&name, fleet_hosts.map(qualified).concat()),
        ),
    ];
    // Every possible member gets a certificate, so that a new pod never waits for the Secret to
    // propagate.
    for pod in (0..MEMBERS_MAX).map(|ordinal| names::pod(&name, ordinal)) {
        let mut request = mutual(&pod, vec![names::peer_host(&pod, settings)]);
        request.uris.push(format!("spiffe://holdfast/member/{pod}"));
        pairs.push((pod, &peer_ca, request));
    }
    let mut secret = empty(&names::certificates(&name), &name);
    for (pair, ca, mut request) in pairs {
        request.validity = settings.certificate_lifetime;
        let leaf = pki::leaf(ca, &request, stored.as_ref(), &pair)?;
        set_text(&mut secret, &format!("{pair}.crt"), &leaf.cert_pem);
        set_text(&mut secret, &format!("{pair}.key"), &leaf.key_pem);
    }
    for (role, ca) in [
        ("server", &cas.server),
        ("client", &client_ca),
        ("fleet", &cas.fleet),
        ("peer", &peer_ca),
    ] {
        set_text(&mut secret, &format!("{role}-ca.crt"), ca.cert_pem());
    }
    if stored.is_none_or(|stored| stored.data != secret.data) {
        objects::apply(&api, &secret).await?;
        tracing::info!(cluster = name, "issued certificates");
    }
    Ok(())
}

/// Loads or creates the cluster's client and peer CAs. Clusters do not share the client CA, because
/// every member's pod has a certificate for root.
async fn own_cas(context: &Context, cluster: &str, is_in_use: bool) -> Result<(Ca, Ca)> {
    let (api, name) = (context.api::<Secret>(), objects::ca_secret(cluster));
    let mut secret = match api.get_opt(&name).await? {
        Some(stored) => stored,
        None if is_in_use => return Err(missing(&name)),
        None => {
            let mut secret = empty(&name, cluster);
            pki::write_ca(&mut secret, "client", &pki::new_ca("Holdfast client CA")?);
            pki::write_ca(&mut secret, "peer", &pki::new_ca("Holdfast peer CA")?);
            // An earlier cluster of this name had another CA.
            context.root_clients.clear();
            objects::create_once(&api, &secret).await?
        }
    };
    let client = pki::current_ca(&api, &mut secret, "client").await?;
    Ok((client, pki::current_ca(&api, &mut secret, "peer").await?))
}
