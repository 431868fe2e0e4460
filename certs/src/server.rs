//! The TLS configuration of a listener, and its reload.
//!
//! The files are polled, and a change replaces the whole configuration atomically. Invalid files
//! leave the old configuration in use. Valid files are *deferred* if they would refuse a connected
//! member, or replace a valid certificate by an expired or future one. They are retried
//! periodically, and only their revocations take effect at once.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::{
    ClientConfig, ServerConfig, client::danger::ServerCertVerifier, sign::SingleCertAndKey,
};

use crate::anchors::Anchors;
use crate::ca_certificate::CaCertificate;
use crate::client::{any_server, client_config};
use crate::crl::Crls;
use crate::error::{CertRejection, CertificateHolder, TlsError, Warning};
use crate::identity::{CertificateIdentity, borrowed_chain};
use crate::key_material::{self, Side, unix_time};
use crate::owned_cas::{OwnedCas, SharedCa};
use crate::peer_certificates::{self, PeerCertificates};
use crate::role::HolderRole;
use crate::server_config::{chosen_provider, config, validate_settings, versions};
use crate::settings::{ClientAuth, ServerTlsSettings};
use crate::source_file::FileFingerprint;
use crate::sources::{Digest, ListenerFiles, ListenerSpec, PeerListenerSpec, fingerprints};
use crate::trust::TrustStore;
use crate::verifier::HandshakeVerifier;

/// The TLS configuration of a listener: built from settings, replaced when its files change.
///
/// Cheap to read from every thread. Share it in an `Arc`.
pub struct ServerTls {
    spec: ListenerSpec,
    loaded: ArcSwap<LoadedTls>,
    reload_state: Mutex<ReloadState>,
    /// The connected members.
    pub(crate) peer_certificates: PeerCertificates,
}

/// One consistent state: a new connection uses all of it or none of it.
#[derive(Clone)]
pub(crate) struct LoadedTls {
    pub(crate) config: Arc<ServerConfig>,
    /// The same, but a client may present no certificate.
    pub(crate) optional_config: Arc<ServerConfig>,
    /// `None` if no client certificates are required.
    pub(crate) clients: Option<Arc<TrustStore>>,
    /// For connections to other members.
    pub(crate) outgoing: Option<Arc<ClientConfig>>,
    /// The certificates that this member presents to others.
    own: Vec<CertificateIdentity>,
    /// The start of the server certificate's validity.
    not_before: SystemTime,
    report: TlsLoadReport,
}

/// What the last poll saw, so that unchanged files are neither loaded nor reported again.
struct ReloadState {
    /// The metadata of each file, which shows a change without reading the file.
    fingerprints: Vec<FileFingerprint>,
    /// The digest of the contents that were tried last, valid or not.
    digest: Digest,
    /// Whether the files are old enough that any further change alters their fingerprints.
    settled: bool,
    /// The last read error that was reported; reading is retried at every poll.
    last_read_error: Option<String>,
    deferred: Option<DeferredReload>,
}

/// A reload that is postponed, because the new files would refuse a connected member.
struct DeferredReload {
    message: String,
    /// When the reload is tried again.
    retry_at: Instant,
    /// Whether the problem is reported. Another member's certificate is reported only at the second
    /// attempt, because the member may have reconnected with a new one by then.
    is_reported: bool,
}

/// Describes a loaded TLS configuration: its warnings, generation and expiry times.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsLoadReport {
    /// Warnings for the operator.
    pub warnings: Vec<Warning>,
    /// Counts the loads of this listener, from 1. A connection accepted under a lower number must
    /// be checked with [`ServerTls::still_valid`].
    pub generation: u64,
    /// End of validity of the server certificate.
    pub not_after: SystemTime,
    /// How long before that the warnings start.
    pub notice: Duration,
    /// For members: the end of validity of the certificate for outgoing connections, which may be
    /// the same one.
    pub outgoing_not_after: Option<SystemTime>,
    /// The earliest end of validity of the CAs for client certificates; `None` if none are
    /// required.
    pub ca_not_after: Option<SystemTime>,
    /// When the first revocation list is due for replacement.
    pub crl_next_update: Option<SystemTime>,
}

/// The outcome of [`ServerTls::reload_if_changed`].
#[derive(Debug)]
pub enum ReloadOutcome {
    /// Nothing new, or a failure that persists and was reported already.
    Unchanged,
    /// The files changed and are in use.
    Reloaded(TlsLoadReport),
    /// The files changed but cannot be used; the previous configuration stays in use. Reported once
    /// per change.
    Failed(TlsError),
}

impl ServerTls {
    /// Reads the files and builds the configuration. [`Self::report`] has the warnings.
    ///
    /// # Errors
    ///
    /// A file that cannot be used, or settings that contradict each other.
    pub fn load(settings: ServerTlsSettings) -> Result<Self, TlsError> {
        Self::load_with_owned_cas(settings, Arc::default())
    }

    /// The same for a listener that also accepts client certificates of CAs with an owner, as soon
    /// as `owned` has them. If the listener requires no client certificates, they have no effect.
    ///
    /// # Errors
    ///
    /// See [`Self::load`].
    pub fn load_with_owned_cas(
        settings: ServerTlsSettings,
        owned: Arc<OwnedCas>,
    ) -> Result<Self, TlsError> {
        Self::load_spec(ListenerSpec {
            listener: settings,
            members: None,
            owned,
        })
    }

    pub(crate) fn load_spec(spec: ListenerSpec) -> Result<Self, TlsError> {
        validate_settings(&spec.listener)?;
        let now = SystemTime::now();
        let fingerprints = fingerprints(&spec);
        let sources = ListenerFiles::read(&spec)?;
        let loaded = build(&spec, &sources, 1, now)?;
        let reload_state = ReloadState {
            settled: fingerprints
                .iter()
                .all(|fingerprint| fingerprint.is_settled(now)),
            fingerprints,
            digest: sources.digest(),
            last_read_error: None,
            deferred: None,
        };
        Ok(Self {
            spec,
            loaded: ArcSwap::from_pointee(loaded),
            reload_state: Mutex::new(reload_state),
            peer_certificates: PeerCertificates::default(),
        })
    }

    /// The state in use: warnings, generation, ends of validity.
    pub fn report(&self) -> TlsLoadReport {
        self.loaded.load().report.clone()
    }

    /// The number of the load in use; see [`TlsLoadReport::generation`].
    pub fn generation(&self) -> u64 {
        self.loaded.load().report.generation
    }

    /// Whether the handshake asks for a client certificate.
    pub fn requests_certificates(&self) -> bool {
        matches!(self.spec.listener.client_auth, ClientAuth::Required { .. })
    }

    pub(crate) fn loaded(&self) -> Arc<LoadedTls> {
        self.loaded.load_full()
    }

    /// Reads all files again and uses them, changed or not.
    ///
    /// # Errors
    ///
    /// A file cannot be used; the previous configuration stays in use.
    pub fn reload(&self) -> Result<TlsLoadReport, TlsError> {
        let mut reload_state = self.reload_state.lock();
        let now = SystemTime::now();
        let fingerprints = fingerprints(&self.spec);
        let sources = ListenerFiles::read(&self.spec)?;
        reload_state.record_attempt(fingerprints, sources.digest(), now);
        self.replace(&sources, now)
    }

    /// Reloads if a file has changed. Without a change this costs one `stat` per file. Meant for a
    /// timer of about a second, on a thread that may block.
    ///
    /// If a set of files is replaced one by one, a poll may see only some of the new ones. It then
    /// reports a failure (for example a key that does not match), and the next poll succeeds.
    pub fn reload_if_changed(&self) -> ReloadOutcome {
        let mut reload_state = self.reload_state.lock();
        let now = SystemTime::now();
        // Take the fingerprints before reading, so that the next poll notices a file that changes
        // while it is read.
        let fingerprints = fingerprints(&self.spec);
        let is_due = reload_state
            .deferred
            .as_ref()
            .is_some_and(|pending| pending.retry_at <= Instant::now());
        let is_same = reload_state.settled
            && reload_state.last_read_error.is_none()
            && fingerprints == reload_state.fingerprints;
        if is_same && !is_due {
            return ReloadOutcome::Unchanged;
        }
        // Each failure is reported once: an I/O error until its message changes, and any other
        // error, such as a file that is too large, until the files change.
        let sources = match ListenerFiles::read(&self.spec) {
            Ok(sources) => sources,
            Err(error) if error.is_transient() => {
                let message = error.to_string();
                if reload_state.last_read_error.as_ref() == Some(&message) {
                    return ReloadOutcome::Unchanged;
                }
                reload_state.last_read_error = Some(message);
                return ReloadOutcome::Failed(error);
            }
            Err(error) => {
                let reported = fingerprints == reload_state.fingerprints;
                reload_state.fingerprints = fingerprints;
                if reported {
                    return ReloadOutcome::Unchanged;
                }
                reload_state.digest = Digest::default();
                return ReloadOutcome::Failed(error);
            }
        };
        let digest = sources.digest();
        // After a read error, even known contents are loaded again, so that the end of the failure
        // is reported.
        let known =
            digest == reload_state.digest && reload_state.last_read_error.is_none() && !is_due;
        reload_state.record_attempt(fingerprints, digest, now);
        if known {
            return ReloadOutcome::Unchanged;
        }
        let before = reload_state.deferred.take();
        match self.replace(&sources, now) {
            Ok(report) => ReloadOutcome::Reloaded(report),
            Err(error @ TlsError::WouldRejectMember { .. }) => {
                // Defer the reload. `DeferredReload::is_reported` says when this is first reported;
                // after that, only a different message is.
                let message = error.to_string();
                let may_report = before.is_some() || error.is_of_own_certificate();
                let is_known =
                    before.is_some_and(|pending| pending.is_reported && pending.message == message);
                reload_state.deferred = Some(DeferredReload {
                    message,
                    retry_at: Instant::now() + DEFERRED_RELOAD_INTERVAL,
                    is_reported: may_report,
                });
                if may_report && !is_known {
                    ReloadOutcome::Failed(error)
                } else {
                    ReloadOutcome::Unchanged
                }
            }
            Err(error) => ReloadOutcome::Failed(error),
        }
    }

    /// Verifies a client's chain (DER, leaf first) as a handshake at the time `now` would. Unlike
    /// [`crate::accept`], this does not prove that the client has the certificate's key.
    ///
    /// # Errors
    ///
    /// The reason why the handshake would be refused.
    pub fn verify_client_chain(
        &self,
        chain: &[impl AsRef<[u8]>],
        now: SystemTime,
    ) -> Result<CertificateIdentity, CertRejection> {
        let chain = borrowed_chain(chain);
        match &self.loaded.load().clients {
            Some(clients) => clients.verify(&chain, HolderRole::Client, unix_time(now)),
            None => Err(CertRejection::NoClientAuth),
        }
    }

    /// Checks the holder of a live connection again, with the configuration in use and for the time
    /// `now`.
    ///
    /// # Errors
    ///
    /// The reason why the connection has to be closed.
    pub fn still_valid(
        &self,
        peer: &CertificateIdentity,
        now: SystemTime,
    ) -> Result<(), CertRejection> {
        match &self.loaded.load().clients {
            Some(clients) => clients.verify_again(peer, now),
            None => Err(CertRejection::NoClientAuth),
        }
    }

    /// Like [`Self::still_valid`], after a change of the owned CAs only. This verifies signatures
    /// only if the change concerns the certificate, so that a change is cheap with many
    /// connections. A CA that was replaced by one with the same key counts as the same.
    ///
    /// # Errors
    ///
    /// The reason why the connection has to be closed.
    pub fn still_owned(
        &self,
        peer: &CertificateIdentity,
        now: SystemTime,
    ) -> Result<(), CertRejection> {
        match &self.loaded.load().clients {
            Some(clients) => clients.check_owner(peer, now),
            None => Err(CertRejection::NoClientAuth),
        }
    }

    /// Whether registering `ca` for `owner` (`None`: a new tenant) would make certificates
    /// ambiguous. That is the case if `ca` is a file CA, or has issued or was issued by a file CA
    /// or a CA of another owner.
    pub fn overlaps(&self, ca: &CaCertificate, owner: Option<u32>) -> bool {
        let loaded = self.loaded.load();
        let clients = loaded.clients.as_ref();
        clients.is_some_and(|clients| clients.overlaps(ca, owner))
    }

    /// The file CAs.
    pub fn ca_keys(&self) -> Vec<crate::CaKey> {
        let loaded = self.loaded.load();
        let clients = loaded.clients.iter();
        clients.flat_map(|trust| trust.ca_keys()).collect()
    }

    /// The loaded revocation lists that the CA with this certificate has signed.
    pub fn crls_signed_by(&self, ca_der: &[u8]) -> Vec<crate::CrlEntries> {
        let loaded = self.loaded.load();
        loaded
            .clients
            .iter()
            .flat_map(|trust| trust.crls_signed_by(ca_der))
            .collect()
    }

    /// Identifies the CAs and revocation lists of the files in use.
    pub fn trust_digests(&self) -> crate::TrustDigests {
        let loaded = self.loaded.load();
        loaded
            .clients
            .as_ref()
            .map(|trust| trust.digests())
            .unwrap_or_default()
    }

    /// The CAs with an owner whose client certificates this listener accepts.
    pub fn owned_cas(&self) -> &OwnedCas {
        &self.spec.owned
    }

    /// The file CAs that are, or have been, related to a CA with an owner. The operator should
    /// delete them from the file.
    pub fn shared_cas(&self) -> Vec<SharedCa> {
        let loaded = self.loaded.load();
        let clients = loaded.clients.as_ref();
        clients.map_or_else(Vec::new, |clients| clients.shared_cas())
    }

    /// Certificates of this member and of connected members that are refused, or will be soon, by
    /// the CAs and lists in use. Files that are not loaded because they would cut off a member are
    /// reported, too.
    pub fn expiry_warnings(&self, now: SystemTime) -> Vec<String> {
        let deferred = {
            let reload_state = self.reload_state.lock();
            let deferred = reload_state
                .deferred
                .as_ref()
                .filter(|pending| pending.is_reported);
            deferred.map(|pending| pending.message.clone())
        };
        let loaded = self.loaded.load();
        let ending = loaded.clients.as_ref().map(|trust| {
            let ending = self
                .peer_certificates
                .expiry_warnings(trust, &loaded.own, now);
            ending.iter().map(ToString::to_string).collect::<Vec<_>>()
        });
        deferred
            .into_iter()
            .chain(ending.into_iter().flatten())
            .collect()
    }

    /// The first time after `after` at which [`Self::still_valid`] may change its result without a
    /// reload or an expired certificate: when a revocation list expires.
    pub fn next_change(&self, after: SystemTime) -> Option<SystemTime> {
        self.loaded.load().clients.as_ref()?.next_change(after)
    }

    /// Builds a configuration from `sources` and uses it, unless it would refuse a member. Call
    /// this only with `reload_state` locked, so that generations are consecutive.
    fn replace(&self, sources: &ListenerFiles, now: SystemTime) -> Result<TlsLoadReport, TlsError> {
        let generation = self.generation() + 1;
        let mut loaded = build(&self.spec, sources, generation, now)?;
        let made_at = |loaded: &LoadedTls| loaded.clients.as_ref()?.crls_made_at();
        if let (Some(before), Some(now)) = (made_at(&self.loaded.load()), made_at(&loaded))
            && now < before
        {
            loaded.report.warnings.push(Warning::CrlsOlder);
        }
        let before = self.loaded.load();
        let refusal = loaded.date_refusal(now);
        let refusal = refusal.filter(|_| before.date_refusal(now).is_none());
        let mut refused = refusal.map(|reason| (CertificateHolder::Own, reason));
        let mut revokes_more = false;
        if let (Some(trust), Some(next)) = (&before.clients, &loaded.clients) {
            // Revocations always take effect, even if the new files are not loaded.
            revokes_more = trust.add_revocations_of(next);
            let newly_refused = self.peer_certificates.find_newly_refused(
                (trust, &before.own),
                (next, &loaded.own),
                now,
            );
            refused = newly_refused.or(refused);
        }
        if let Some((holder, reason)) = refused {
            if revokes_more {
                // The new generation makes live connections be checked again.
                let mut with_new_generation = LoadedTls::clone(&before);
                with_new_generation.report.generation = generation;
                self.loaded.store(Arc::new(with_new_generation));
            }
            return Err(TlsError::WouldRejectMember { holder, reason });
        }
        let report = loaded.report.clone();
        self.loaded.store(Arc::new(loaded));
        Ok(report)
    }
}

impl fmt::Debug for ServerTls {
    /// Shows the settings only, because the loaded state holds private keys.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerTls")
            .field("settings", &self.spec.listener)
            .finish_non_exhaustive()
    }
}

impl LoadedTls {
    /// Why clients refuse the server certificate at `now`, if its dates are the reason.
    fn date_refusal(&self, now: SystemTime) -> Option<CertRejection> {
        let (not_before, not_after) = (self.not_before, self.report.not_after);
        if now < not_before {
            return Some(CertRejection::NotYetValid { not_before });
        }
        (now > not_after).then_some(CertRejection::Expired { not_after })
    }
}

impl ReloadState {
    fn record_attempt(
        &mut self,
        fingerprints: Vec<FileFingerprint>,
        digest: Digest,
        now: SystemTime,
    ) {
        self.settled = fingerprints
            .iter()
            .all(|fingerprint| fingerprint.is_settled(now));
        self.fingerprints = fingerprints;
        self.digest = digest;
        self.last_read_error = None;
    }
}

/// How often a deferred reload is retried. The affected member may have a new certificate by then.
const DEFERRED_RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// Builds everything that a listener needs from the contents of its files.
fn build(
    spec: &ListenerSpec,
    sources: &ListenerFiles,
    generation: u64,
    now: SystemTime,
) -> Result<LoadedTls, TlsError> {
    let settings = &spec.listener;
    let mut warnings = Vec::new();
    let key = key_material::load(
        &sources.cert,
        &sources.key,
        Side::Server,
        now,
        &mut warnings,
    )?;
    let mut ca_not_after = None;
    let (clients, crl_next_update) = match &settings.client_auth {
        ClientAuth::None => (None, None),
        ClientAuth::Required { .. } => {
            let mut cas = Anchors::default();
            for file in &sources.cas {
                cas.add(file, now, &mut warnings)?;
            }
            let crls = sources
                .crl
                .as_ref()
                .map(|file| Crls::load(file, now, &mut warnings))
                .transpose()?;
            let next_update = crls.as_ref().and_then(|crls| crls.next_update);
            ca_not_after = cas.details.iter().map(|ca| ca.not_after).min();
            let rules = spec.members.as_ref().map(PeerListenerSpec::rules);
            let owned = spec.owned.clone();
            let trust = TrustStore::new(settings, rules, cas, owned, crls, &mut warnings)?;
            (Some(Arc::new(trust)), next_update)
        }
    };
    let provider = chosen_provider(settings)?;
    let (not_before, not_after) = (key.not_before, key.not_after);
    let leaf = key.certified.cert.first();
    let notice = leaf.map_or(Duration::ZERO, |leaf| {
        peer_certificates::expiry_notice_of(leaf)
    });
    let mut outgoing_not_after = None;
    let mut own = Vec::new();
    // A listener for members also gets the client configuration for outgoing connections.
    let outgoing = match &spec.members {
        None => None,
        Some(members) => {
            let (cert, own_key) = match &sources.outgoing {
                Some((cert, key)) => (cert, key),
                None => (&sources.cert, &sources.key),
            };
            let mut outgoing_warnings = Vec::new();
            let key = key_material::load(cert, own_key, Side::Client, now, &mut outgoing_warnings)?;
            outgoing_not_after = Some(key.not_after);
            // Keep both of this member's certificates, so that a reload can check them too.
            for (file, as_server) in [(&sources.cert, true), (cert, false)] {
                let chain = crate::pem_file::certificates(file, "PEM certificate")?;
                own.extend(peer_certificates::own_identity(&chain, as_server));
                outgoing_warnings.extend(members.name_mismatch(&file.path, &chain));
            }
            // Both sides may use the same pair.
            for warning in outgoing_warnings {
                if !warnings.contains(&warning) {
                    warnings.push(warning);
                }
            }
            let verifier: Arc<dyn ServerCertVerifier> = match &clients {
                Some(trust) => Arc::new(HandshakeVerifier::new(trust.clone())),
                None => any_server(),
            };
            let key = SingleCertAndKey::from(key.certified);
            let versions = versions(settings);
            let config = client_config(
                provider.clone(),
                &versions,
                verifier,
                Some(key),
                &settings.alpn,
            )?;
            Some(Arc::new(config))
        }
    };
    let key = Arc::new(SingleCertAndKey::from(key.certified));
    let config_with = |verifier| config(settings, provider.clone(), key.clone(), verifier);
    Ok(LoadedTls {
        config: config_with(clients.clone().map(HandshakeVerifier::new))?,
        optional_config: config_with(clients.clone().map(HandshakeVerifier::optional))?,
        clients,
        outgoing,
        own,
        not_before,
        report: TlsLoadReport {
            warnings,
            generation,
            not_after,
            notice,
            outgoing_not_after,
            ca_not_after,
            crl_next_update,
        },
    })
}

impl TlsLoadReport {
    /// How long the server certificate is still valid; `None` once it has expired.
    pub fn remaining(&self, now: SystemTime) -> Option<Duration> {
        self.not_after.duration_since(now).ok()
    }
}
