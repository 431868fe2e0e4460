//! The keys of the tenants' OpenID Connect issuers.
//!
//! The first token of an issuer starts a task that keeps its keys current, until the tenant removes
//! the issuer. Tenants share neither keys nor tasks. The tasks have their own thread, so that a
//! slow issuer or name server delays no other work. After a failed fetch, the known keys stay in
//! use for `--oidc-keys-max-age`.

mod discovery;
mod issuer_rules;

pub use discovery::FetchError;
pub use issuer_rules::{IssuerError, IssuerRules, TenantSelection, readmission_warnings};

use crate::key_in_use::KeyInUse;
use discovery::{Fetcher, discovery_url};
use holdfast_auth::bounds;
use holdfast_auth::token::{KeyIdentity, OidcClaims, OidcToken, TokenError, jwks::KeySet};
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
/// The maximum refresh tasks of one tenant. It leaves room for those of removed issuers, which end
/// within seconds.
const ISSUERS_OF_TENANT_MAX: usize = 2 * bounds::ISSUERS;

/// What is known after a fetch.
struct FetchOutcome {
    started_at: Instant,
    finished_at: Instant,
    error: Option<FetchError>,
    keys: KeySet,
    /// When the issuer last sent `keys`.
    confirmed_at: Instant,
    /// For each of `keys`, the handle that ends its callers' streams when the key is withdrawn.
    in_use: HashMap<KeyIdentity, Arc<KeyInUse>>,
}

/// One issuer of one tenant.
#[derive(Default)]
struct IssuerState {
    /// The outcome of the last fetch; `None` until the first one has finished.
    fetched: watch::Sender<Option<Arc<FetchOutcome>>>,
    /// Asks for an early fetch.
    fetch_requested: Notify,
}

impl IssuerState {
    /// Publishes the result of a fetch, and withdraws the keys that the issuer no longer has. After
    /// an error, the previous keys stay until they reach `max_age`.
    fn publish(&self, started_at: Instant, result: Result<KeySet, FetchError>, max_age: Duration) {
        let (last, finished_at) = (self.last(), Instant::now());
        let error = result.as_ref().err().cloned();
        let (keys, confirmed_at) = match (result, &last) {
            (Err(_), Some(last)) if finished_at < last.confirmed_at + max_age => {
                (last.keys.clone(), last.confirmed_at)
            }
            (result, _) => (result.unwrap_or_default(), finished_at),
        };
        let mut old = last.map(|last| last.in_use.clone()).unwrap_or_default();
        let in_use = keys
            .identities()
            .map(|key| (key.clone(), old.remove(&key).unwrap_or_default()))
            .collect();
        self.fetched.send_replace(Some(Arc::new(FetchOutcome {
            started_at,
            finished_at,
            error,
            keys,
            confirmed_at,
            in_use,
        })));
        old.values().for_each(|key| key.withdraw());
    }

    fn last(&self) -> Option<Arc<FetchOutcome>> {
        self.fetched.borrow().clone()
    }

    fn is_failing(&self) -> bool {
        self.last()
            .is_some_and(|last| last.error.is_some() || last.keys.is_empty())
    }
}

/// A tenant's entries, by the issuer's URL.
type IssuersByUrl = HashMap<Arc<str>, Arc<IssuerState>>;

/// The keys of all issuers that are in use on this member.
pub struct OidcKeys {
    config: OidcConfig,
    tenants: Weak<Tenants>,
    /// The runtime of the refresh tasks, and their HTTPS client. `None` if no origin is allowed.
    fetching: Option<(Handle, Mutex<Arc<Fetcher>>)>,
    entries: Mutex<HashMap<TenantId, IssuersByUrl>>,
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

    /// The number of issuers whose last fetch failed, or found no usable key.
    pub fn failing(&self) -> usize {
        let entries = self.entries.lock();
        entries
            .values()
            .flat_map(IssuersByUrl::values)
            .filter(|entry| entry.is_failing())
            .count()
    }

    /// Verifies a token with the known keys. For an unknown key, it starts a fetch without waiting.
    pub(crate) fn verify(
        self: &Arc<Self>,
        tenant: TenantId,
        token: &OidcToken<'_>,
        now: u64,
    ) -> Result<(OidcClaims, Arc<KeyInUse>), TokenError> {
        let max_life = self.config.max_life.as_secs();
        if let Some(keys) = &token.issuer.keys {
            // Declared keys need no withdrawal: changing them gives the issuer a new epoch, which
            // invalidates its callers.
            return Ok((token.verify(keys.usable(), now, max_life)?, Arc::default()));
        }
        let entry = self
            .entry(tenant, &token.issuer.url)
            .map_err(|_| TokenError::Issuer)?;
        let fetched = entry.last().ok_or(TokenError::UnknownKey)?;
        let verified = token.verify(&fetched.keys, now, max_life);
        if verified == Err(TokenError::UnknownKey) {
            entry.fetch_requested.notify_one();
        }
        let claims = verified?;
        let key = fetched.in_use.get(&claims.key).cloned();
        Ok((claims, key.ok_or(TokenError::UnknownKey)?))
    }

    /// Waits until the key set of the issuer at `url` has a token's key (`needs_other_key` is
    /// false), or until a fetch that started after this call has not found that key.
    ///
    /// # Errors
    /// It is unknown whether the issuer has that key.
    pub async fn look_up(
        self: &Arc<Self>,
        tenant: TenantId,
        url: &Arc<str>,
        needs_other_key: impl Fn(&KeySet) -> bool,
    ) -> Result<(), FetchError> {
        let requested_at = Instant::now();
        let entry = self.entry(tenant, url)?;
        let mut fetches = entry.fetched.subscribe();
        loop {
            let last = fetches.borrow_and_update().clone();
            if let Some(last) = last {
                // Stop if the key is known, if a new enough fetch lacks it, or if a fetch has just
                // failed. Otherwise ask for another fetch.
                match &last.error {
                    _ if !needs_other_key(&last.keys) => return Ok(()),
                    None if last.started_at >= requested_at => return Ok(()),
                    Some(error) if last.finished_at + FETCH_INTERVAL_MIN >= requested_at => {
                        return Err(error.clone());
                    }
                    _ => entry.fetch_requested.notify_one(),
                }
            }
            fetches.changed().await.map_err(|_| FetchError::Changed)?;
        }
    }

    /// Returns the state of a tenant's issuer. The first call starts the issuer's refresh task.
    fn entry(
        self: &Arc<Self>,
        tenant: TenantId,
        url: &Arc<str>,
    ) -> Result<Arc<IssuerState>, FetchError> {
        let discovery = discovery_url(&self.config, url)?;
        let mut entries = self.entries.lock();
        let entries = entries.entry(tenant).or_default();
        match (entries.get(url), &self.fetching) {
            (Some(entry), _) => Ok(Arc::clone(entry)),
            (None, Some((runtime, _))) if entries.len() < ISSUERS_OF_TENANT_MAX => {
                let entry = Arc::clone(entries.entry(Arc::clone(url)).or_default());
                runtime.spawn(Arc::clone(self).refresh_keys_until_removed(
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

    /// The tenant's name, as long as it needs the issuer's keys fetched.
    fn tenant_name_if_issuer_in_use(&self, tenant: TenantId, url: &str) -> Option<Arc<str>> {
        let tenant = self.tenants.upgrade()?.get(tenant)?;
        let has_issuer = tenant
            .auth()
            .issuers()
            .any(|(_, issuer)| *issuer.url == *url && issuer.keys.is_none());
        has_issuer.then(|| tenant.name())
    }

    async fn refresh_keys_until_removed(
        self: Arc<Self>,
        tenant: TenantId,
        url: Arc<str>,
        discovery: Url,
        entry: Arc<IssuerState>,
    ) {
        let (mut next_fetch_at, max_age) = (Instant::now(), self.config.keys_max_age);
        while let (Some(name), Some((_, fetcher))) = (
            self.tenant_name_if_issuer_in_use(tenant, &url),
            &self.fetching,
        ) {
            // Wait until a fetch is due or requested. The wait is short, so that the loop's
            // condition soon notices a removed issuer.
            if Instant::now() < next_fetch_at
                && tokio::time::timeout(FETCH_INTERVAL_MIN, entry.fetch_requested.notified())
                    .await
                    .is_err()
            {
                continue;
            }
            let (started_at, fetcher) = (Instant::now(), fetcher.lock().clone());
            let result = fetcher.keys(&url, discovery.clone()).await;
            log_change(&name, &url, entry.last().as_deref(), &result);
            entry.publish(started_at, result, max_age);
            let interval = match entry.is_failing() {
                true => RETRY_INTERVAL,
                false => REFRESH_INTERVAL,
            };
            next_fetch_at = started_at + interval.min(max_age / 2);
            tokio::time::sleep(FETCH_INTERVAL_MIN).await;
        }
        // The tenant no longer uses the issuer: forget it, and withdraw all its keys.
        let mut entries = self.entries.lock();
        let issuers = entries.entry(tenant).or_default();
        issuers.remove(&url);
        if issuers.is_empty() {
            entries.remove(&tenant);
        }
        entry.publish(Instant::now(), Ok(KeySet::default()), max_age);
    }
}

/// Logs what differs from the last fetch.
fn log_change(
    tenant: &str,
    issuer: &str,
    last: Option<&FetchOutcome>,
    result: &Result<KeySet, FetchError>,
) {
    // Report an empty key set or skipped keys, unless the last fetch found the same.
    if let Ok(keys) = result
        && (keys.is_empty() || !keys.ignored().is_empty())
        && last.is_none_or(|last| {
            last.error.is_some()
                || (last.keys.len(), last.keys.ignored()) != (keys.len(), keys.ignored())
        })
    {
        let skipped = Vec::from_iter(keys.ignored().iter().map(ToString::to_string)).join("; ");
        match keys.is_empty() {
            true => tracing::warn!(tenant, issuer, skipped, "found no usable keys of an issuer"),
            false => tracing::info!(tenant, issuer, skipped, "skipped some keys of an issuer"),
        }
    }
    // Report a new error, or the recovery from an error.
    let error = match result {
        _ if last.and_then(|last| last.error.as_ref()) == result.as_ref().err() => return,
        Ok(_) => return tracing::info!(tenant, issuer, "fetched the keys of an issuer again"),
        Err(FetchError::Connection(cause)) => cause.clone(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(tenant, issuer, error, "cannot fetch the keys of an issuer");
}
