//! The outside services that both clusters use: a bucket, a key service and an issuer of tokens.

use anyhow::{Context, Result};
use holdfast_harness::{
    Bucket, Proxy, Route, free_port,
    security::{
        Vault,
        jwt::{now, write_private},
        provider::Provider,
    },
};
use parking_lot::Mutex;
use serde_json::json;
use std::{
    fs,
    path::Path,
    sync::{Arc, PoisonError},
};

/// Much longer than a step of a clock.
const TOKEN_LIFE_SECONDS: u64 = 3600;

/// The proxy through which members reach a service.
pub(crate) struct ServiceLink {
    pub(crate) proxy: Proxy,
    /// The service's own port. The route without a fault leads there.
    pub(crate) target: u16,
}

impl ServiceLink {
    fn to(target: u16) -> Self {
        let proxy = Proxy::start(Route::To(target));
        Self { proxy, target }
    }
}

pub(crate) struct Services {
    pub(crate) bucket_link: ServiceLink,
    pub(crate) key_service_link: ServiceLink,
    pub(crate) issuer_link: ServiceLink,
    /// The value of `--encryption-key`.
    pub(crate) root_key: String,
    pub(crate) provider: Provider,
    /// The URL of the issuer whose tokens clients use.
    pub(crate) issuer_url: String,
    bucket: Arc<std::sync::Mutex<Bucket>>,
    vault: Mutex<Option<Vault>>,
}

impl Services {
    /// Starts them. `directory` gets the members' credentials.
    pub(super) async fn start(directory: &Path) -> Result<Self> {
        let (endpoint, bucket) = Bucket::start();
        let (_, bucket_port) = endpoint.rsplit_once(':').context("the bucket's port")?;

        let key_service_link = ServiceLink::to(free_port());
        let vault = Vault::start(key_service_link.target);
        vault.run("secrets enable transit");
        vault.run("write -f transit/keys/holdfast");
        fs::create_dir(directory)?;
        let root_key = format!(
            "vault:https://127.0.0.1:{}/transit/holdfast?token-file={}&ca-file={}",
            key_service_link.proxy.port,
            write_private(directory, "vault-token", "root").display(),
            vault.ca_file().display()
        );

        let mut provider = Provider::start().await;
        let issuer_link = ServiceLink::to(provider.port);
        provider.origin = format!("https://127.0.0.1:{}", issuer_link.proxy.port);
        Ok(Self {
            bucket_link: ServiceLink::to(bucket_port.parse()?),
            key_service_link,
            issuer_link,
            root_key,
            issuer_url: provider.add("workload"),
            provider,
            bucket,
            vault: Mutex::new(Some(vault)),
        })
    }

    pub(super) fn stop(&self) {
        self.vault.lock().take();
    }

    /// The variables with which a program reaches the bucket.
    pub(super) fn bucket_variables(&self) -> [(&'static str, String); 4] {
        let port = self.bucket_link.proxy.port;
        [
            ("AWS_ENDPOINT", format!("http://127.0.0.1:{port}")),
            ("AWS_ALLOW_HTTP", "true".to_owned()),
            ("AWS_ACCESS_KEY_ID", "endurance".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "endurance".to_owned()),
        ]
    }

    /// Writes the objects that are `wanted` to files of their names, all as of one moment. A
    /// name begins with that of its cluster.
    pub(crate) fn copy_bucket(&self, to: &Path, wanted: impl Fn(&str) -> bool) -> Result<()> {
        tokio::task::block_in_place(|| {
            let bucket = self.bucket.lock().unwrap_or_else(PoisonError::into_inner);
            for (name, object) in bucket.objects.iter().filter(|(name, _)| wanted(name)) {
                let path = to.join(name);
                fs::create_dir_all(path.parent().unwrap_or(to))?;
                fs::write(path, object)?;
            }
            Ok(())
        })
    }

    /// Gives the root key a new version. This also works during an outage.
    pub(crate) fn rotate_root_key(&self) {
        tokio::task::block_in_place(|| {
            if let Some(vault) = &*self.vault.lock() {
                vault.run("write -f transit/keys/holdfast/rotate");
            }
        });
    }

    /// A token of the issuer at `url`.
    pub(crate) fn token(&self, url: &str, subject: &str, audience: &str) -> String {
        let claims = json!({
            "iss": url,
            "aud": audience,
            "sub": subject,
            "iat": now(),
            "exp": now() + TOKEN_LIFE_SECONDS,
        });
        let header = json!({ "alg": "EdDSA", "kid": "known" });
        self.provider.key.sign(&header, &claims)
    }
}
