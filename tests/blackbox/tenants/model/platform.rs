//! One cluster of the model, with the tenants that it should have.

use crate::data::ctl;
use crate::moves::side::Side;
use crate::tenants::{create_with, get_tenant, tenants};
use holdfast_certs::{ClientTls, ClientTlsSettings, Issued};
use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_harness::security::provider::Provider;
use holdfast_harness::{
    PATIENCE, Raw,
    access::{merging, trusting, user},
    cluster::{ClusterOptions, Tenant},
    eventually, outcome,
    security::{Dial, Site},
    wire::{get, put},
};
use holdfast_proto::admin as pb;
use std::{fs, rc::Rc};
use tempfile::TempDir;

pub(super) const PASSWORD: &str = "the same in all tenants";
/// The prefix of role names that contain their tenant's UID. The audit record of such a role shows
/// to which tenant it belongs.
pub(super) const MARK: &str = "mark-";
const DOMAIN: &str = "tenants.test";

/// A tenant in one cluster or backup. Its key `a` has its UID.
#[derive(Clone)]
pub(super) struct TenantCopy {
    pub(super) uid: String,
    pub(super) name: String,
    pub(super) ca: Rc<TestCa>,
    pub(super) revoked: Vec<pb::RevocationTarget>,
    root: Rc<Issued>,
    /// Has root's files, and a snapshot from before all revocations.
    folder: Rc<TempDir>,
}

pub(super) struct Platform {
    pub(super) side: Side,
    pub(super) tenants: Vec<TenantCopy>,
    /// Counts the events after which clients may have to log in again.
    pub(super) generation: u64,
    /// The tenants at the time of the last snapshot.
    backup: Option<Vec<TenantCopy>>,
    /// Has what outlives a restore: the backup key and the audit log.
    site: Site,
}

impl Platform {
    pub(super) async fn start(provider: &Provider, fleet: &TestCa) -> Platform {
        let (site, [origins, ca]) = (Site::new(), provider.flags());
        let options = ClusterOptions::new()
            .idle_neighbour()
            .flag(origins)
            .flag(ca)
            .flag(site.backup_key())
            .flag(format!(
                "--audit-log=file:{}",
                site.path("audit/audit.log").display()
            ))
            .flag(format!("--tenant-domain={DOMAIN}"))
            .flag("--auth-token-ttl=3600");
        let mut side = Box::pin(Side::start(1, options, &[fleet])).await;
        let hosts = ["localhost", "127.0.0.1", &format!("*.{DOMAIN}")];
        side.cluster.certificates().replace_server(&hosts);
        side.crash();
        // The clusters have different platform CAs, and clients with tokens use the right one.
        side.flags = " --accept=certificates";
        Platform {
            side,
            tenants: Vec::new(),
            generation: 0,
            backup: None,
            site,
        }
    }

    pub(super) fn find(&self, uid: &str) -> Option<&TenantCopy> {
        self.tenants.iter().find(|tenant| tenant.uid == uid)
    }

    /// The first name that none of `platforms` uses, so that names are soon reused.
    pub(super) fn free_name(platforms: &[&Platform]) -> String {
        let used = Vec::from_iter(
            platforms
                .iter()
                .flat_map(|it| &it.tenants)
                .map(|it| &it.name),
        );
        let mut names = (0..=used.len()).map(|number| format!("t{number}"));
        names.find(|name| !used.contains(&name)).unwrap()
    }

    /// Connects to the host name with `label`. The default certificate names no user or tenant.
    pub(super) async fn connect(&self, shown: Option<&Issued>, label: &str) -> Result<Raw, String> {
        let certificates = self.side.cluster.certificates();
        let tls = match shown {
            None => certificates.client(Tenant::Default, "", "h2"),
            Some(shown) => {
                let file = |kind| self.side.path(&format!("{}.{kind}", shown.serial_hex));
                if !file("crt").exists() {
                    shown.write(&self.side.path(""), &shown.serial_hex).unwrap();
                }
                let settings = ClientTlsSettings {
                    ca_file: Some(certificates.client_ca_file()),
                    cert_file: Some(file("crt")),
                    key_file: Some(file("key")),
                    alpn: vec!["h2".to_owned()],
                    ..ClientTlsSettings::default()
                };
                ClientTls::load(&settings).unwrap()
            }
        };
        let dial =
            Dial::tls(self.side.cluster.member(0).port(), tls).to(&format!("{label}.{DOMAIN}"));
        Box::pin(dial.raw()).await
    }

    /// The UID of the tenant in which a new client reads, or why it cannot.
    pub(super) async fn reached_tenant(
        &self,
        shown: Option<&Issued>,
        token: Option<&str>,
        label: &str,
    ) -> Result<String, String> {
        let mut client = self.connect(shown, label).await?;
        if let Some(token) = token {
            client = client.with_token(token);
        }
        let found = client
            .range(get("a"))
            .await
            .map_err(|status| status.to_string())?;
        Ok(String::from_utf8_lossy(&found.kvs[0].value).into_owned())
    }

    /// Waits until the tenant serves its root.
    pub(super) async fn root(&self, tenant: &TenantCopy) -> Raw {
        Box::pin(eventually(
            PATIENCE,
            "the tenant serves its root",
            async || {
                let root = self.connect(Some(&tenant.root), &tenant.name).await.ok()?;
                root.range(get("a")).await.ok().map(|_| root)
            },
        ))
        .await
    }

    fn run_as_root(&self, tenant: &TenantCopy, arguments: &str) {
        let cluster = &self.side.cluster;
        let mut command = ctl(tenant.folder.path(), arguments);
        command.args([
            "--cert=root.crt",
            "--key=root.key",
            "--endpoints",
            &cluster.member(0).endpoint(),
        ]);
        command
            .arg("--cacert")
            .arg(cluster.certificates().client_ca_file());
        outcome(&mut command).unwrap();
    }

    pub(super) async fn create(&mut self, issuer_url: &str) {
        let (name, ca) = (
            Platform::free_name(&[self]),
            TestCa::new("client CA").unwrap(),
        );
        let tenant = TenantCopy {
            uid: create_with(&self.side.admin(), &name, &ca)
                .await
                .unwrap()
                .uid,
            name,
            root: Rc::new(ca.issue(&TestLeaf::client("root")).unwrap()),
            ca: Rc::new(ca),
            revoked: Vec::new(),
            folder: Rc::new(tempfile::tempdir().unwrap()),
        };
        tenant.root.write(tenant.folder.path(), "root").unwrap();
        let root = self.root(&tenant).await;
        root.role_add(&format!("{MARK}{}", tenant.uid))
            .await
            .unwrap();
        root.user_add("app", PASSWORD).await.unwrap();
        let mut spec = trusting("corp", issuer_url);
        spec.users = vec![user("app", &["app"]), user("job", &["app"])];
        root.access_apply(merging(spec)).await.unwrap();
        root.put(put("a", &tenant.uid)).await.unwrap();
        self.run_as_root(&tenant, "snapshot save own.db");
        self.tenants.push(tenant);
    }

    pub(super) async fn delete(&mut self, tenant: &TenantCopy) {
        let (name, admin) = (&tenant.name, self.side.admin());
        self.side.run(
            Tenant::Default,
            &format!("tenant delete {name} --force --grace=0s"),
        );
        let is_gone = async || get_tenant(&admin, name).await.err();
        Box::pin(eventually(PATIENCE, "the tenant is removed", is_gone)).await;
        self.tenants.retain(|other| other.uid != tenant.uid);
    }

    pub(super) async fn rename(&self, name: &str, new_name: &str) {
        let request = pb::TenantRenameRequest {
            name: name.to_owned(),
            new_name: new_name.to_owned(),
        };
        tenants(&self.side.admin())
            .tenant_rename(request)
            .await
            .unwrap();
    }

    /// Swaps the names of a tenant and the next one.
    pub(super) async fn swap_names(&mut self, index: usize) -> Option<()> {
        let [one, other] = self.tenants.get_disjoint_mut([index, index + 1]).ok()?;
        std::mem::swap(&mut one.name, &mut other.name);
        let (one, other) = (one.name.clone(), other.name.clone());
        for (name, new_name) in [(&*one, "spare"), (&*other, &*one), ("spare", &*other)] {
            self.rename(name, new_name).await;
        }
        Some(())
    }

    pub(super) fn roll_back(&mut self, tenant: &TenantCopy) {
        self.run_as_root(
            tenant,
            &format!("restore tenant {} own.db --with-users", tenant.name),
        );
        self.generation += 1;
    }

    pub(super) fn snapshot(&mut self) {
        if self.backup.replace(self.tenants.clone()).is_some() {
            fs::remove_file(self.side.path("all.db")).unwrap();
        }
        self.side.run(Tenant::Default, "snapshot save all.db");
    }

    pub(super) fn restore(&mut self) -> Option<()> {
        self.tenants = self.backup.clone()?;
        self.generation += 1;
        self.side.restore(&format!(
            "snapshot restore all.db {}",
            self.site.backup_key()
        ));
        Some(())
    }
}
