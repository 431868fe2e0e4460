//! DNS lookups, each on a separate thread.
//!
//! The system's resolver blocks for up to half a minute if no DNS server responds, and cannot be
//! interrupted. With separate threads, lookups do not wait for each other. A repeated lookup of the
//! same host joins the running one, so an unreachable DNS server occupies one thread per host, not
//! per attempt.

use super::bounds::MEMBERS_MAX;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Maximum concurrent lookups, and thus threads, for each origin: one per possible member. Further
/// lookups wait.
const LOOKUPS_MAX: usize = MEMBERS_MAX;
/// Minimum duration of a slow lookup. Its caller may have timed out, so the result is cached for
/// the next attempt, which would take as long.
const SLOW_LOOKUP_MIN: Duration = Duration::from_secs(1);
/// How long the result of a slow lookup is cached: until the next attempt to connect, after other
/// URLs of the member have timed out.
const SLOW_LOOKUP_CACHE_TIME: Duration = Duration::from_secs(15);

/// The system's resolver, or a replacement for tests. Blocks.
type LookupFn = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Resolves host names. Clones share their state.
#[derive(Clone)]
pub struct Resolver {
    look_up: Arc<LookupFn>,
    /// Running lookups and cached results.
    lookups: Arc<Mutex<HashMap<String, Lookup>>>,
    url_permits: Arc<Semaphore>,
    certificate_permits: Arc<Semaphore>,
}

/// Origin of a host name.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    /// The URL of a member.
    Url,
    /// Only a certificate. There may be many such names, and their lookups must not delay those of
    /// members' URLs.
    Certificate,
}

/// A lookup, shared by all callers that wait for it.
#[derive(Clone)]
struct Lookup {
    started_at: Instant,
    response: watch::Receiver<Option<LookupResult>>,
}

#[derive(Clone)]
struct LookupResult {
    finished_at: Instant,
    addresses: Result<Vec<SocketAddr>, Arc<io::Error>>,
}

impl Lookup {
    /// Whether a new caller should use this lookup.
    fn is_reusable(&self) -> bool {
        match &*self.response.borrow() {
            // False if the thread has ended without a result.
            None => self.response.has_changed().is_ok(),
            Some(response) => {
                response.addresses.is_ok()
                    && response.finished_at.duration_since(self.started_at) >= SLOW_LOOKUP_MIN
                    && response.finished_at.elapsed() < SLOW_LOOKUP_CACHE_TIME
            }
        }
    }
}

impl Default for Resolver {
    fn default() -> Resolver {
        Resolver::new(|host| Ok((host, 0).to_socket_addrs()?.collect()))
    }
}

impl Resolver {
    pub(super) fn new(
        look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Resolver {
        Resolver {
            look_up: Arc::new(look_up),
            lookups: Arc::default(),
            url_permits: Arc::new(Semaphore::new(LOOKUPS_MAX)),
            certificate_permits: Arc::new(Semaphore::new(LOOKUPS_MAX)),
        }
    }

    /// Returns the addresses of a host, with port 0. Has no timeout.
    ///
    /// # Errors
    /// The host has no address, or the lookup failed.
    pub(super) async fn resolve(&self, host: &str, origin: Origin) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(address, 0)]);
        }
        let running = self.lookups.lock().get(host).cloned();
        let mut lookup = match running.filter(Lookup::is_reusable) {
            Some(lookup) => lookup,
            None => {
                let permits = match origin {
                    Origin::Url => &self.url_permits,
                    Origin::Certificate => &self.certificate_permits,
                };
                let permit = permits.clone().acquire_owned().await;
                self.begin(host, permit.map_err(io::Error::other)?)?
            }
        };
        let response = lookup.response.wait_for(Option::is_some).await;
        let response = response.map_err(io::Error::other)?.clone();
        // Always present after `wait_for`.
        let Some(LookupResult { addresses, .. }) = response else {
            return Ok(Vec::new());
        };
        addresses.map_err(|error| io::Error::new(error.kind(), error))
    }

    /// Starts a lookup, unless another caller has started it meanwhile.
    fn begin(&self, host: &str, permit: OwnedSemaphorePermit) -> io::Result<Lookup> {
        let mut lookups = self.lookups.lock();
        lookups.retain(|_, lookup| lookup.is_reusable());
        if let Some(lookup) = lookups.get(host) {
            return Ok(lookup.clone());
        }
        let (tell, response) = watch::channel(None);
        let look_up = self.look_up.clone();
        let name = host.to_owned();
        let thread = std::thread::Builder::new().name("hf-lookup".to_owned());
        thread.spawn(move || {
            let _turn = permit;
            let addresses = look_up(&name).map_err(Arc::new);
            tell.send_replace(Some(LookupResult {
                finished_at: Instant::now(),
                addresses,
            }));
        })?;
        let lookup = Lookup {
            started_at: Instant::now(),
            response,
        };
        lookups.insert(host.to_owned(), lookup.clone());
        Ok(lookup)
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}
