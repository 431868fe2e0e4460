//! The clients, settings and CAs that all controllers share.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use holdfast_client::Client;
use kube::{
    Api, Resource,
    core::NamespaceResourceScope,
    runtime::events::{Recorder, Reporter},
};
use parking_lot::RwLock;

use crate::{
    archive::jobs::ArchiveJobs,
    connect::{Destination, RootClients},
    error::Result,
    key_store::KeyStore,
    metrics::Metrics,
    objects::{OPERATOR, ca_secret, member_host, service_host},
    pki::{self, Ca, FleetCas},
    settings::Settings,
};

/// The shared state of the controllers. It exists only in the elected replica.
pub(crate) struct Context {
    pub(crate) client: kube::Client,
    pub(crate) settings: Settings,
    pub(crate) metrics: Metrics,
    pub(crate) fleet_cas: RwLock<Arc<FleetCas>>,
    pub(crate) keys: KeyStore,
    pub(crate) archive_jobs: ArchiveJobs,
    pub(crate) root_clients: RootClients,
    /// See [`Context::backed_up_until_unix`].
    pub(crate) backup_times: RwLock<HashMap<String, i64>>,
    /// Held while a cluster decides whether its upgrade may begin, and records that.
    pub(crate) upgrade_lock: tokio::sync::Mutex<()>,
}

impl Context {
    /// The objects of one kind in the operator's namespace.
    pub(crate) fn api<K>(&self) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), &self.settings.namespace)
    }

    /// A recorder for one event. A shared one would merge events of the same reason, and drop all
    /// messages but the first.
    pub(crate) fn recorder(&self) -> Recorder {
        let reporter = Reporter {
            controller: OPERATOR.to_owned(),
            instance: Some(self.settings.pod_name.clone()),
        };
        Recorder::new(self.client.clone(), reporter)
    }

    /// The fleet's CAs with their current certificates.
    pub(crate) fn cas(&self) -> Arc<FleetCas> {
        self.fleet_cas.read().clone()
    }

    pub(crate) fn set_cas(&self, cas: Arc<FleetCas>) {
        if cas.server_bundle != self.cas().server_bundle {
            self.root_clients.clear();
        }
        *self.fleet_cas.write() = cas;
    }

    /// A cluster's backup has all changes before this second, as its leader has last reported.
    /// 0 without such a report.
    pub(crate) fn backed_up_until_unix(&self, cluster: &str) -> i64 {
        self.backup_times.read().get(cluster).copied().unwrap_or(0)
    }

    /// Encrypts a value with the fleet key, which outlasts recoveries and replacements of the CAs.
    pub(crate) fn seal(&self, purpose: &str, plain: &[u8]) -> Result<Vec<u8>> {
        self.cas().key.seal(purpose, plain)
    }

    /// The inverse of [`Context::seal`], for the same purpose.
    pub(crate) fn unseal(&self, purpose: &str, sealed: &[u8]) -> Result<Vec<u8>> {
        self.cas().key.unseal(purpose, sealed)
    }

    /// A cached client of a cluster's Service, as the platform's root.
    pub(crate) async fn cluster_client(&self, cluster: &str) -> Result<Client> {
        self.root_client(cluster, self.service(cluster)).await
    }

    /// A cached client of one member, ready or not, as the platform's root. The server certificate
    /// must cover [`member_host`], because the address may have passed to another cluster's pod.
    pub(crate) async fn pod_client(&self, cluster: &str, pod: &str, ip: IpAddr) -> Result<Client> {
        let host = member_host(pod, cluster, &self.settings.namespace);
        self.root_client(cluster, Destination { host, ip: Some(ip) })
            .await
    }

    /// Like [`Context::pod_client`], but it connects only if the server certificate covers `host`.
    pub(crate) async fn probe_client(
        &self,
        cluster: &str,
        host: &str,
        ip: IpAddr,
    ) -> Result<Client> {
        let (host, ip) = (host.to_owned(), Some(ip));
        self.root_client(cluster, Destination { host, ip }).await
    }

    async fn root_client(&self, cluster: &str, destination: Destination) -> Result<Client> {
        if let Some(client) = self.root_clients.get(&destination) {
            return Ok(client);
        }
        let secret = self.api().get(&ca_secret(cluster)).await?;
        let client =
            destination.open(&self.cas().server_bundle, &pki::read_ca(&secret, "client")?)?;
        self.root_clients.insert(destination, client.clone());
        Ok(client)
    }

    /// A new client of a Service in the operator's namespace, as root of the tenant that has `ca`.
    pub(crate) fn tenant_client(&self, service: &str, ca: &Ca) -> Result<Client> {
        self.service(service).open(&self.cas().server_bundle, ca)
    }

    fn service(&self, name: &str) -> Destination {
        Destination {
            host: service_host(name, &self.settings.namespace),
            ip: None,
        }
    }
}
