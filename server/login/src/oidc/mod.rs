//! The keys of the tenants' OpenID Connect issuers.
//!
//! The first token of an issuer starts a task that keeps its keys current, until the tenant removes
//! the issuer. Tenants share neither keys nor tasks. The tasks have their own thread, so that a slow
//! issuer or name server delays no other work. After a failed fetch, the known keys stay in use.

mod discovery;

pub use discovery::{FetchError, discovery_url};

use crate::key_in_use::KeyInUse;
use discovery::Fetcher;
use holdfast_auth::bounds;
use holdfast_auth::token::{OidcClaims, OidcToken, TokenError, jwks::KeySet};
use holdfast_config::OidcConfig;
use holdfast_state::Tenants;
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, watch};
use url::Url;

/// How long a withdrawn key can stay in use while its issuer is reachable.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Any client can send an unknown `kid`, so this limits the load on the issuer.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// Includes removed issuers, whose tasks end within seconds.
const ISSUERS_OF_TENANT_MAX: usize = 2 * bounds::ISSUERS;

/// What is known after a fetch.
struct Fetched {
    begun: Instant,
    ended: Instant,
    error: Option<FetchError>,
    keys: Option<KeySet>,
    in_use: HashMap<Arc<str>, Arc<KeyInUse>>,
}

/// One issuer of one tenant.
#[derive(Default)]
struct Entry {
    fetched: watch::Sender<Option<Arc<Fetched>>>,
    /// Asks for an early fetch.
    wanted: Notify,
}

impl Entry {
    /// Keeps the keys after an error. Otherwise it withdraws those that the issuer no longer has.
    fn publish(&self, begun: Instant, result: Result<Option<KeySet>, FetchError>) {
        let (old_keys, mut old) = match &*self.fetched.borrow() {
            Some(old) => (old.keys.clone(), old.in_use.clone()),
            None => Default::default(),
        };
        let error = result.as_ref().err().cloned();
        let keys = result.unwrap_or_else(|_| old_keys.clone());
        let mut in_use = HashMap::new();
        for id in keys.iter().flat_map(KeySet::ids) {
            let stays = matches!((&keys, &old_keys), (Some(new), Some(old)) if new.shares(old, id));
            let kept = if stays { old.remove(id) } else { None };
            in_use.insert(Arc::clone(id), kept.unwrap_or_default());
        }
        let ended = Instant::now();
        self.fetched.send_replace(Some(Arc::new(Fetched {
            begun,
            ended,
            error,
            keys,
            in_use,
        })));
        old.values().for_each(|key| key.withdraw());
    }

    fn error(&self) -> Option<FetchError> {
        self.fetched.borrow().as_ref()?.error.clone()
    }
}

/// A tenant's entries, by the issuer's URL.
type Entries = HashMap<Arc<str>, Arc<Entry>>;

/// The keys of all issuers that are in use on this member.
pub struct OidcKeys {
    config: OidcConfig,
    tenants: Weak<Tenants>,
    /// `None` if no origin is allowed.
    fetching: Option<(Handle, Mutex<Arc<Fetcher>>)>,
    entries: Mutex<HashMap<TenantId, Entries>>,
}

impl OidcKeys {
    pub(crate) fn start(config: &OidcConfig, tenants: &Arc<Tenants>) -> io::Result<Arc<OidcKeys>> {
        let mut fetching = None;
        if !config.allowed_origins.is_empty() {
            let fetcher = Arc::new(Fetcher::new(config)?);
            let runtime = Builder::new_current_thread()
                .thread_name("hf-oidc-dns")
                .enable_all()
                .build()?;
            fetching = Some((runtime.handle().clone(), Mutex::new(fetcher)));
            let thread = std::thread::Builder::new().name("hf-oidc".to_owned());
            thread.spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        }
        Ok(Arc::new(OidcKeys {
            config: config.clone(),
            tenants: Arc::downgrade(tenants),
            fetching,
            entries: Mutex::default(),
        }))
    }

    /// Reads the CAs again.
    pub(crate) fn reload(&self) -> io::Result<()> {
        if let Some((_, fetcher)) = &self.fetching {
            *fetcher.lock() = Arc::new(Fetcher::new(&self.config)?);
        }
        Ok(())
    }

    /// The number of issuers whose last fetch failed.
    pub fn failing(&self) -> usize {
        let entries = self.entries.lock();
        entries
            .values()
            .flat_map(Entries::values)
            .filter(|entry| entry.error().is_some())
            .count()
    }

    /// Verifies a token with the known keys. For an unknown key, it starts a fetch without waiting.
    pub(crate) fn verify(
        self: &Arc<Self>,
        tenant: TenantId,
        token: &OidcToken<'_>,
        now: u64,
    ) -> Result<(OidcClaims, Arc<KeyInUse>), TokenError> {
        let id = token.key_id()?;
        let entry = self
            .entry(tenant, &token.issuer.url)
            .map_err(|_| TokenError::Issuer)?;
        let fetched = entry
            .fetched
            .borrow()
            .clone()
            .ok_or(TokenError::UnknownKey)?;
        let (Some(keys), Some(key)) = (&fetched.keys, fetched.in_use.get(id)) else {
            entry.wanted.notify_one();
            return Err(TokenError::UnknownKey);
        };
        Ok((
            token.verify(keys, now, self.config.max_life.as_secs())?,
            Arc::clone(key),
        ))
    }

    /// Waits until the key `id` of the issuer at `url` is known, or a later fetch has not found it.
    ///
    /// # Errors
    /// It is unknown whether the issuer has that key.
    pub async fn look_up(
        self: &Arc<Self>,
        tenant: TenantId,
        url: &Arc<str>,
        id: &str,
    ) -> Result<(), FetchError> {
        let asked = Instant::now();
        let entry = self.entry(tenant, url)?;
        let mut fetches = entry.fetched.subscribe();
        loop {
            if let Some(last) = &*fetches.borrow_and_update() {
                match &last.error {
                    _ if last.in_use.contains_key(id) => return Ok(()),
                    None if last.begun >= asked => return Ok(()),
                    Some(error) if last.ended + FETCH_INTERVAL_MIN >= asked => {
                        return Err(error.clone());
                    }
                    _ => entry.wanted.notify_one(),
                }
            }
            fetches.changed().await.map_err(|_| FetchError::Changed)?;
        }
    }

    fn entry(self: &Arc<Self>, tenant: TenantId, url: &Arc<str>) -> Result<Arc<Entry>, FetchError> {
        let discovery = discovery_url(&self.config, url)?;
        let mut entries = self.entries.lock();
        let entries = entries.entry(tenant).or_default();
        match (entries.get(url), &self.fetching) {
            (Some(entry), _) => Ok(Arc::clone(entry)),
            (None, Some((runtime, _))) if entries.len() < ISSUERS_OF_TENANT_MAX => {
                let entry = Arc::clone(entries.entry(Arc::clone(url)).or_default());
                runtime.spawn(Arc::clone(self).follow(
                    tenant,
                    Arc::clone(url),
                    discovery,
                    Arc::clone(&entry),
                ));
                Ok(entry)
            }
            (None, _) => Err(FetchError::Changed),
        }
    }

    /// The tenant's name, as long as it has the issuer.
    fn tenant_with(&self, tenant: TenantId, url: &str) -> Option<Arc<str>> {
        let tenant = self.tenants.upgrade()?.get(tenant)?;
        let has_issuer = tenant
            .auth()
            .issuers()
            .any(|(_, issuer)| *issuer.url == *url);
        has_issuer.then(|| tenant.name())
    }

    async fn follow(
        self: Arc<Self>,
        tenant: TenantId,
        url: Arc<str>,
        discovery: Url,
        entry: Arc<Entry>,
    ) {
        let mut due = Instant::now();
        while let (Some(name), Some((_, fetcher))) =
            (self.tenant_with(tenant, &url), &self.fetching)
        {
            if Instant::now() < due
                && tokio::time::timeout(FETCH_INTERVAL_MIN, entry.wanted.notified())
                    .await
                    .is_err()
            {
                continue;
            }
            let (begun, fetcher) = (Instant::now(), fetcher.lock().clone());
            let result = fetcher.keys(&url, discovery.clone()).await;
            log_change(&name, &url, entry.error().as_ref(), result.as_ref().err());
            due = begun
                + if result.is_ok() {
                    REFRESH_INTERVAL
                } else {
                    RETRY_INTERVAL
                };
            entry.publish(begun, result);
            tokio::time::sleep(FETCH_INTERVAL_MIN).await;
        }
        let mut entries = self.entries.lock();
        let own = entries.entry(tenant).or_default();
        own.remove(&url);
        if own.is_empty() {
            entries.remove(&tenant);
        }
        entry.publish(Instant::now(), Ok(None));
    }
}

fn log_change(tenant: &str, issuer: &str, before: Option<&FetchError>, now: Option<&FetchError>) {
    let error = match now {
        _ if before == now => return,
        None => return tracing::info!(tenant, issuer, "fetched the keys of an issuer again"),
        Some(FetchError::Connection(cause)) => cause.clone(),
        Some(error) => error.to_string(),
    };
    tracing::warn!(tenant, issuer, error, "cannot fetch the keys of an issuer");
}
