//! The TLS configuration of a listener, and its reload.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::{
    ClientConfig, ServerConfig, SupportedProtocolVersion,
    client::danger::ServerCertVerifier,
    crypto::CryptoProvider,
    server::NoServerSessionStorage,
    sign::SingleCertAndKey,
    version::{TLS12, TLS13},
};

use crate::anchors::Anchors;
use crate::ca_certificate::CaCertificate;
use crate::cipher_suites;
use crate::client::{any_server, client_config};
use crate::crl::Crls;
use crate::error::{Invalid, TlsError, Warning};
use crate::holders::{self, Holders};
use crate::identity::CertificateIdentity;
use crate::key_material::{self, Side};
use crate::owned_cas::OwnedCas;
use crate::provider::provider;
use crate::settings::{ClientAuth, ServerTlsSettings, TlsVersion};
use crate::source_file::FileFingerprint;
use crate::sources::{Digest, MembersPlan, Plan, Sources, stamps};
use crate::trust::Trust;
use crate::verifier::Verifier;

/// The TLS configuration of a listener: built from settings, replaced when its files change.
///
/// Cheap to read from every thread. Share it in an `Arc`.
pub struct ServerTls {
    plan: Plan,
    loaded: ArcSwap<Loaded>,
    watch: Mutex<Watch>,
    /// The connected members.
    pub(crate) holders: Holders,
}

/// One consistent state: a new connection uses all of it or none of it.
#[derive(Clone)]
pub(crate) struct Loaded {
    pub(crate) config: Arc<ServerConfig>,
    /// `None` if no client certificates are required.
    pub(crate) clients: Option<Arc<Trust>>,
    /// For connections to other members.
    pub(crate) outgoing: Option<Arc<ClientConfig>>,
    /// The certificates that this member presents to others.
    own: Vec<CertificateIdentity>,
    report: Reloaded,
}

struct Watch {
    stamps: Vec<FileFingerprint>,
    /// The digest of the contents that were tried last, valid or not.
    digest: Digest,
    /// Whether all stamps are old enough to be sure to change with the file.
    settled: bool,
    /// The last read error that was reported; reading is retried at every poll.
    unreadable: Option<String>,
    held_back: Option<HeldBack>,
}

/// Files that are not loaded because they would cut off a member.
struct HeldBack {
    message: String,
    /// When they are retried, independent of changes of the system clock.
    due: Instant,
    /// Whether to report it. Another member's certificate is reported only at the second try,
    /// because the member may have a new one by then.
    is_reported: bool,
}

/// The state after a load.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reloaded {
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

/// The outcome of [`ServerTls::watch_poll`].
#[derive(Debug)]
pub enum Polled {
    /// Nothing new, or a failure that persists and was reported already.
    Unchanged,
    /// The files changed and are in use.
    Reloaded(Reloaded),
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
        Self::load_plan(Plan {
            listener: settings,
            members: None,
            owned,
        })
    }

    pub(crate) fn load_plan(plan: Plan) -> Result<Self, TlsError> {
        check(&plan.listener)?;
        let now = SystemTime::now();
        let stamps = stamps(&plan);
        let sources = Sources::read(&plan)?;
        let loaded = build(&plan, &sources, 1, now)?;
        let watch = Watch {
            settled: stamps.iter().all(|stamp| stamp.is_settled(now)),
            stamps,
            digest: sources.digest(),
            unreadable: None,
            held_back: None,
        };
        Ok(Self {
            plan,
            loaded: ArcSwap::from_pointee(loaded),
            watch: Mutex::new(watch),
            holders: Holders::default(),
        })
    }

    /// The configuration for the next connection.
    pub fn current(&self) -> Arc<ServerConfig> {
        self.loaded.load().config.clone()
    }

    /// The state in use: warnings, generation, ends of validity.
    pub fn report(&self) -> Reloaded {
        self.loaded.load().report.clone()
    }

    /// The number of the load in use; see [`Reloaded::generation`].
    pub fn generation(&self) -> u64 {
        self.loaded.load().report.generation
    }

    /// Whether client certificates are required.
    pub fn requires_client_certificate(&self) -> bool {
        self.loaded.load().clients.is_some()
    }

    pub(crate) fn loaded(&self) -> Arc<Loaded> {
        self.loaded.load_full()
    }

    /// Reads all files again and uses them, changed or not.
    ///
    /// # Errors
    ///
    /// A file cannot be used; the previous configuration stays in use.
    pub fn reload(&self) -> Result<Reloaded, TlsError> {
        let mut watch = self.watch.lock();
        let now = SystemTime::now();
        let stamps = stamps(&self.plan);
        let sources = Sources::read(&self.plan)?;
        watch.saw(stamps, sources.digest(), now);
        self.replace(&sources, now)
    }

    /// Reloads if a file has changed. Without a change this costs one `stat` per file. Meant for a
    /// timer of about a second, on a thread that may block.
    ///
    /// If a set of files is replaced one by one, a poll may see only some of the new ones. It then
    /// reports a failure (for example a key that does not match), and the next poll succeeds.
    pub fn watch_poll(&self) -> Polled {
        let mut watch = self.watch.lock();
        let now = SystemTime::now();
        // Taken before reading, so that a file that changes while it is read has another stamp at
        // the next poll.
        let stamps = stamps(&self.plan);
        let is_due = watch
            .held_back
            .as_ref()
            .is_some_and(|held| held.due <= Instant::now());
        let is_same = watch.settled && watch.unreadable.is_none() && stamps == watch.stamps;
        if is_same && !is_due {
            return Polled::Unchanged;
        }
        let sources = match Sources::read(&self.plan) {
            Ok(sources) => sources,
            Err(error) if error.is_transient() => {
                let message = error.to_string();
                if watch.unreadable.as_ref() == Some(&message) {
                    return Polled::Unchanged;
                }
                watch.unreadable = Some(message);
                return Polled::Failed(error);
            }
            Err(error) => {
                let reported = stamps == watch.stamps;
                watch.stamps = stamps;
                if reported {
                    return Polled::Unchanged;
                }
                watch.digest = Digest::default();
                return Polled::Failed(error);
            }
        };
        let digest = sources.digest();
        // After a read error, even known contents are loaded again, so that the end of the failure
        // is reported.
        let known = digest == watch.digest && watch.unreadable.is_none() && !is_due;
        watch.saw(stamps, digest, now);
        if known {
            return Polled::Unchanged;
        }
        let before = watch.held_back.take();
        match self.replace(&sources, now) {
            Ok(report) => Polled::Reloaded(report),
            Err(error @ TlsError::CutsOff { .. }) => {
                let message = error.to_string();
                let may_report = before.is_some() || error.is_of_own_certificate();
                let is_known =
                    before.is_some_and(|held| held.is_reported && held.message == message);
                watch.held_back = Some(HeldBack {
                    message,
                    due: Instant::now() + TRY_AGAIN,
                    is_reported: may_report,
                });
                if may_report && !is_known {
                    Polled::Failed(error)
                } else {
                    Polled::Unchanged
                }
            }
            Err(error) => Polled::Failed(error),
        }
    }

    /// Checks the holder of a live connection again, with the configuration in use and for the time
    /// `now`.
    ///
    /// # Errors
    ///
    /// The reason why the connection has to be closed.
    pub fn still_valid(&self, peer: &CertificateIdentity, now: SystemTime) -> Result<(), Invalid> {
        match &self.loaded.load().clients {
            Some(clients) => clients.verify_again(peer, now),
            None => Err(Invalid::NoClientAuth),
        }
    }

    /// Like [`Self::still_valid`], after a change of the owned CAs only. This verifies signatures
    /// only if the change concerns the certificate, so that a change is cheap with many connections.
    /// A CA that was replaced by one with the same key counts as the same.
    ///
    /// # Errors
    ///
    /// The reason why the connection has to be closed.
    pub fn still_owned(&self, peer: &CertificateIdentity, now: SystemTime) -> Result<(), Invalid> {
        match &self.loaded.load().clients {
            Some(clients) => clients.check_owner(peer, now),
            None => Err(Invalid::NoClientAuth),
        }
    }

    /// Whether the certificates of a CA would also fit others than `owner` (`None`: a new one).
    /// That is so for a CA of the files, and directly above or below one of them or of another owner.
    pub fn overlaps(&self, ca: &CaCertificate, owner: Option<u32>) -> bool {
        let loaded = self.loaded.load();
        let clients = loaded.clients.as_ref();
        clients.is_some_and(|clients| clients.overlaps(ca, owner))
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
        &self.plan.owned
    }

    /// The CAs of the files whose key has an owner, as subject and owner. They are not used, but
    /// would be when the owner gives them up: the operator should remove them from the file.
    pub fn file_cas_with_owner(&self) -> Vec<(String, u32)> {
        let loaded = self.loaded.load();
        let clients = loaded.clients.as_ref();
        clients.map_or_else(Vec::new, |clients| clients.cas_with_owner())
    }

    /// Certificates of this member and of connected members that are refused, or will be soon, by
    /// the CAs and lists in use. Files that are not loaded because they would cut off a member are
    /// reported, too.
    pub fn ending(&self, now: SystemTime) -> Vec<String> {
        let held_back = {
            let watch = self.watch.lock();
            let held_back = watch.held_back.as_ref().filter(|held| held.is_reported);
            held_back.map(|held| held.message.clone())
        };
        let loaded = self.loaded.load();
        let ending = loaded.clients.as_ref().map(|trust| {
            let ending = self.holders.ending(trust, &loaded.own, now);
            ending.iter().map(ToString::to_string).collect::<Vec<_>>()
        });
        held_back
            .into_iter()
            .chain(ending.into_iter().flatten())
            .collect()
    }

    /// The first time after `after` at which [`Self::still_valid`] may change its result without a
    /// reload or an expired certificate: when a revocation list expires.
    pub fn next_change(&self, after: SystemTime) -> Option<SystemTime> {
        self.loaded.load().clients.as_ref()?.next_change(after)
    }

    /// Call this only with `watch` locked, so that generations are consecutive.
    fn replace(&self, sources: &Sources, now: SystemTime) -> Result<Reloaded, TlsError> {
        let generation = self.generation() + 1;
        let mut loaded = build(&self.plan, sources, generation, now)?;
        let made_at = |loaded: &Loaded| loaded.clients.as_ref()?.crls_made_at();
        if let (Some(before), Some(now)) = (made_at(&self.loaded.load()), made_at(&loaded))
            && now < before
        {
            loaded.report.warnings.push(Warning::CrlsOlder);
        }
        let before = self.loaded.load();
        if let (Some(trust), Some(next)) = (&before.clients, &loaded.clients) {
            // Revocations always take effect, even if the new files are not loaded.
            let revokes_more = trust.also_revoke(next);
            let cut_off = self
                .holders
                .cut_off((trust, &before.own), (next, &loaded.own), now);
            if let Some((whose, reason)) = cut_off {
                if revokes_more {
                    // The new generation makes live connections be checked again.
                    let mut judging = Loaded::clone(&before);
                    judging.report.generation = generation;
                    self.loaded.store(Arc::new(judging));
                }
                return Err(TlsError::CutsOff { whose, reason });
            }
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
            .field("settings", &self.plan.listener)
            .finish_non_exhaustive()
    }
}

impl Watch {
    fn saw(&mut self, stamps: Vec<FileFingerprint>, digest: Digest, now: SystemTime) {
        self.settled = stamps.iter().all(|stamp| stamp.is_settled(now));
        self.stamps = stamps;
        self.digest = digest;
        self.unreadable = None;
    }
}

/// How often files that would cut off a member are retried: it may have another certificate by
/// then.
const TRY_AGAIN: Duration = Duration::from_secs(5);

/// Refuses settings that would silently have no effect, because the user relies on the protection
/// that they name.
fn check(settings: &ServerTlsSettings) -> Result<(), TlsError> {
    let refuse = |reason: &str| Err(TlsError::Settings(reason.to_owned()));
    if settings.min_version > settings.max_version {
        return refuse("the minimum TLS version is higher than the maximum");
    }
    if settings
        .alpn
        .iter()
        .any(|name| !(1..=255).contains(&name.len()))
    {
        return refuse("an application protocol name must have 1 to 255 bytes");
    }
    let lists_common_names = !settings.allowed_common_names.is_empty();
    let lists_hostnames = !settings.allowed_hostnames.is_empty();
    if lists_common_names && lists_hostnames {
        return refuse("allowed common names and allowed host names cannot be used together");
    }
    match &settings.client_auth {
        ClientAuth::Required { ca_files } if ca_files.is_empty() => {
            refuse("client certificates are required but no CA file is given")
        }
        ClientAuth::Required { .. } => Ok(()),
        ClientAuth::None if lists_common_names || lists_hostnames => {
            refuse("allowed names are given but client certificates are not required")
        }
        ClientAuth::None if settings.crl_file.is_some() => {
            refuse("a revocation list is given but client certificates are not required")
        }
        ClientAuth::None => Ok(()),
    }
}

fn versions(settings: &ServerTlsSettings) -> Vec<&'static SupportedProtocolVersion> {
    [(TlsVersion::Tls13, &TLS13), (TlsVersion::Tls12, &TLS12)]
        .into_iter()
        .filter(|(version, _)| (settings.min_version..=settings.max_version).contains(version))
        .map(|(_, supported)| supported)
        .collect()
}

fn build(
    plan: &Plan,
    sources: &Sources,
    generation: u64,
    now: SystemTime,
) -> Result<Loaded, TlsError> {
    let settings = &plan.listener;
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
            ca_not_after = cas.facts.iter().map(|ca| ca.not_after).min();
            let rules = plan.members.as_ref().map(MembersPlan::rules);
            let owned = plan.owned.clone();
            let trust = Trust::new(settings, rules, cas, owned, crls, &mut warnings)?;
            (Some(Arc::new(trust)), next_update)
        }
    };
    let provider = chosen_provider(settings)?;
    let not_after = key.not_after;
    let leaf = key.certified.cert.first();
    let notice = leaf.map_or(Duration::ZERO, |leaf| holders::notice_of(leaf));
    let mut outgoing_not_after = None;
    let mut own = Vec::new();
    let outgoing = match &plan.members {
        None => None,
        Some(members) => {
            let (cert, own_key) = match &sources.outgoing {
                Some((cert, key)) => (cert, key),
                None => (&sources.cert, &sources.key),
            };
            let mut found = Vec::new();
            let key = key_material::load(cert, own_key, Side::Client, now, &mut found)?;
            outgoing_not_after = Some(key.not_after);
            for (file, serves) in [(&sources.cert, true), (cert, false)] {
                let chain = key_material::certificates(file, "PEM certificate")?;
                own.extend(holders::own(&chain, serves));
                found.extend(members.misnamed(&file.path, &chain));
            }
            // Both sides may use the same pair.
            for warning in found {
                if !warnings.contains(&warning) {
                    warnings.push(warning);
                }
            }
            let verifier: Arc<dyn ServerCertVerifier> = match &clients {
                Some(trust) => Arc::new(Verifier(trust.clone())),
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
    let key = SingleCertAndKey::from(key.certified);
    let config = config(settings, provider, key, clients.as_ref())?;
    Ok(Loaded {
        config: Arc::new(config),
        clients,
        outgoing,
        own,
        report: Reloaded {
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

fn chosen_provider(settings: &ServerTlsSettings) -> Result<Arc<CryptoProvider>, TlsError> {
    let base = provider();
    let cipher_suites = cipher_suites::select(&base.cipher_suites, &settings.cipher_suites)?;
    Ok(Arc::new(CryptoProvider {
        cipher_suites,
        ..CryptoProvider::clone(&base)
    }))
}

/// Every listener's configuration is created here.
fn config(
    settings: &ServerTlsSettings,
    provider: Arc<CryptoProvider>,
    key: SingleCertAndKey,
    clients: Option<&Arc<Trust>>,
) -> Result<ServerConfig, TlsError> {
    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(settings))
        .map_err(|error| TlsError::Config(error.to_string()))?;
    let builder = match clients {
        Some(clients) => builder.with_client_cert_verifier(Arc::new(Verifier(clients.clone()))),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(key));
    config.alpn_protocols = settings
        .alpn
        .iter()
        .map(|name| name.as_bytes().to_vec())
        .collect();
    // A resumed session is not verified again: a certificate revoked since would still be accepted.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(config)
}

impl Reloaded {
    /// How long the server certificate is still valid; `None` once it has expired.
    pub fn remaining(&self, now: SystemTime) -> Option<Duration> {
        self.not_after.duration_since(now).ok()
    }
}
