//! TLS for listeners: configuration, reloads, and closing connections whose certificate is no
//! longer valid.

use crate::metrics::Metrics;
use holdfast_certs::{
    CRL_GRACE, ClientAuth, CrlExpiry, CrlUnknown, EkuPolicy, IssueError, OwnedCas, PeerPolicy,
    PeerTls, PeerTlsSettings, ReloadOutcome, ServerTls, ServerTlsSettings, TlsError, TlsLoadReport,
    TlsVersion, utc,
};
use holdfast_config::{CertificateFiles, Config, Host, Profile, TransportSecurity};
use holdfast_node::cluster::ExpiryWarning;
use holdfast_proto::problem::ProblemKind;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

/// Why TLS cannot be set up for a listener.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsSetupError {
    #[error(transparent)]
    Load(#[from] TlsError),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error(
        "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
    )]
    MissingCertificate,
    #[error("profile strict needs --peer-trusted-ca-file in addition to the peer certificate")]
    MissingPeerCa,
}

/// TLS settings of a listener, shared by its connections.
pub(crate) struct ListenerTls {
    pub(crate) tls: ServerTls,
    /// Number of reloads; each makes open connections check their certificate again.
    pub(crate) reloads: watch::Sender<u64>,
    /// [`holdfast_certs::OwnedCas::generation`]. Each change makes open connections check that
    /// their CA still belongs to the same tenant.
    pub(crate) owner_changes: watch::Sender<u64>,
    polled_at: Mutex<SystemTime>,
}

impl ListenerTls {
    /// Loads the TLS settings of the client listeners; `None` if neither certificate files nor a
    /// self-signed certificate is configured. `profile` is the cluster's.
    pub(crate) fn load(
        config: &Config,
        profile: Profile,
        tenant_cas: Arc<OwnedCas>,
    ) -> Result<Option<Arc<ListenerTls>>, TlsSetupError> {
        let security = &config.client_tls;
        let Some(CertificateFiles {
            cert_file,
            key_file,
        }) = certificate(config, security)?
        else {
            return Ok(None);
        };
        let mut settings = ServerTlsSettings::new(cert_file, key_file);
        if security.requires_client_certificate()
            && let Some(ca) = &security.trusted_ca_file
        {
            settings.client_auth = ClientAuth::Required {
                ca_files: vec![ca.clone()],
            };
            settings.crl_file.clone_from(&security.crl_file);
            settings
                .allowed_common_names
                .clone_from(&security.allowed_cn);
            settings
                .allowed_hostnames
                .clone_from(&security.allowed_hostname);
        }
        settings.min_version = version(security.min_version);
        settings.max_version = version(security.max_version);
        settings.cipher_suites = security
            .cipher_suites
            .iter()
            .map(ToString::to_string)
            .collect();
        if profile == Profile::Etcd {
            // As lenient as etcd, to accept certificates made for it.
            settings.client_eku = EkuPolicy::IfPresent;
            settings.crl_unknown = CrlUnknown::Accept;
            settings.crl_expiry = CrlExpiry::Ignore;
        } else {
            settings.crl_unknown = CrlUnknown::RefuseIfAnyCaHasList;
            settings.crl_expiry = CrlExpiry::EnforceAfter(CRL_GRACE);
        }
        let tls = ServerTls::load_with_owned_cas(settings, tenant_cas)?;
        for warning in &tls.report().warnings {
            tracing::warn!("{warning}");
        }
        Ok(Some(Arc::new(ListenerTls {
            tls,
            reloads: watch::Sender::new(0),
            owner_changes: watch::Sender::new(0),
            polled_at: Mutex::new(SystemTime::now()),
        })))
    }

    /// Reloads changed files; invalid ones are ignored. Open connections check their certificate
    /// again after a reload, when a revocation list expires, when the system clock was changed, and
    /// when CAs with an owner have changed.
    pub(crate) fn poll(&self, metrics: &Metrics, clock_was_set: bool) -> ReloadOutcome {
        let now = SystemTime::now();
        let before = std::mem::replace(&mut *self.polled_at.lock(), now);
        let has_crl_expired = self.tls.next_change(before).is_some_and(|end| end <= now);
        if has_crl_expired || clock_was_set {
            self.reloads.send_modify(|count| *count += 1);
        }
        // Notify once per poll, however many CAs have changed.
        let owners = self.tls.owned_cas().generation();
        self.owner_changes
            .send_if_modified(|seen| std::mem::replace(seen, owners) != owners);
        let polled = self.tls.reload_if_changed();
        match &polled {
            ReloadOutcome::Unchanged => {}
            ReloadOutcome::Reloaded(report) => {
                for warning in &report.warnings {
                    tracing::warn!("{warning}");
                }
                tracing::info!(generation = report.generation, "reloaded TLS files");
                metrics.certificates.count_reload(true);
                export_client_expiries(report, metrics);
                self.reloads.send_modify(|count| *count += 1);
            }
            ReloadOutcome::Failed(error) => {
                tracing::error!(%error, "cannot reload TLS files; keeping the current ones");
                metrics.certificates.count_reload(false);
            }
        }
        polled
    }
}

/// Loads the TLS settings for connections between members; `None` if none are configured. `profile`
/// is the cluster's.
pub(crate) fn peer_tls(
    config: &Config,
    profile: Profile,
) -> Result<Option<Arc<PeerTls>>, TlsSetupError> {
    let security = &config.peer_tls;
    let files = match (&security.certificate, security.auto_tls) {
        (Some(files), is_auto_tls) => {
            warn_if_ignored(is_auto_tls, "--peer-auto-tls");
            files.clone()
        }
        (None, true) => {
            let hosts = config.for_profile(profile).listen_peer_urls.iter();
            let hosts: Vec<String> = hosts.filter_map(host).collect();
            self_signed(config, security, &hosts, "peer")?
        }
        (None, false) => return Ok(None),
    };
    let mut settings = match (&security.trusted_ca_file, profile) {
        (Some(ca), Profile::Strict) => PeerTlsSettings::named(
            files.cert_file,
            files.key_file,
            ca.clone(),
            config.name.clone(),
        ),
        (Some(ca), Profile::Etcd) => {
            PeerTlsSettings::any_of_ca(files.cert_file, files.key_file, ca.clone())
        }
        (None, Profile::Strict) => return Err(TlsSetupError::MissingPeerCa),
        (None, Profile::Etcd) => {
            tracing::warn!(
                "members are not authenticated because --peer-trusted-ca-file is not set: anyone who can connect to the peer port can act as a member"
            );
            PeerTlsSettings::unverified(files.cert_file, files.key_file)
        }
    };
    if let PeerPolicy::AnyOfCa {
        allowed_common_names,
        allowed_hostnames,
        skip_address_check,
    } = &mut settings.policy
    {
        allowed_common_names.clone_from(&security.allowed_cn);
        allowed_hostnames.clone_from(&security.allowed_hostname);
        *skip_address_check = security.skip_client_san_verification;
    }
    if let Some(outgoing) = &security.outgoing_certificate {
        settings.client_cert_file = Some(outgoing.cert_file.clone());
        settings.client_key_file = Some(outgoing.key_file.clone());
    }
    settings.crl_file.clone_from(&security.crl_file);
    settings.min_version = version(security.min_version);
    settings.max_version = version(security.max_version);
    settings.cipher_suites = security
        .cipher_suites
        .iter()
        .map(ToString::to_string)
        .collect();
    let tls = PeerTls::load(settings)?;
    for warning in &tls.listener().report().warnings {
        tracing::warn!("{warning}");
    }
    Ok(Some(Arc::new(tls)))
}

/// Reloads changed TLS files for connections between members; invalid ones are ignored.
pub(crate) fn poll_peers(tls: &PeerTls, metrics: &Metrics) -> ReloadOutcome {
    let polled = tls.listener().reload_if_changed();
    match &polled {
        ReloadOutcome::Unchanged => {}
        ReloadOutcome::Reloaded(report) => {
            for warning in &report.warnings {
                tracing::warn!("{warning}");
            }
            tracing::info!(
                generation = report.generation,
                "reloaded TLS files for peer connections"
            );
            metrics.certificates.count_reload(true);
            export_peer_expiries(report, metrics);
        }
        ReloadOutcome::Failed(error) => {
            tracing::error!(%error, "cannot reload TLS files for peer connections; keeping the current ones");
            metrics.certificates.count_reload(false);
        }
    }
    polled
}

/// Loads the TLS settings for connections between clusters; `None` if tenants cannot move.
pub(crate) fn fleet_tls(config: &Config) -> Result<Option<Arc<PeerTls>>, TlsSetupError> {
    let Some(fleet) = &config.fleet else {
        return Ok(None);
    };
    let mut settings =
        PeerTlsSettings::any_of_ca(&fleet.cert_file, &fleet.key_file, &fleet.trusted_ca_file);
    settings.eku = EkuPolicy::default();
    let tls = PeerTls::load(settings)?;
    for warning in &tls.listener().report().warnings {
        tracing::warn!("{warning}");
    }
    Ok(Some(Arc::new(tls)))
}

/// Reloads changed TLS files for connections between clusters; invalid ones are ignored.
pub(crate) fn poll_fleet(tls: &PeerTls, metrics: &Metrics) -> ReloadOutcome {
    let polled = tls.listener().reload_if_changed();
    match &polled {
        ReloadOutcome::Unchanged => {}
        ReloadOutcome::Reloaded(_) => {
            tracing::info!("reloaded TLS files for the fleet");
            metrics.certificates.count_reload(true);
        }
        ReloadOutcome::Failed(error) => {
            tracing::error!(%error, "cannot reload TLS files for the fleet; keeping the current ones");
            metrics.certificates.count_reload(false);
        }
    }
    polled
}

/// How long before the expiry of a revocation list an hourly warning starts. Most are replaced much
/// earlier.
const CRL_WARNING_PERIOD: Duration = Duration::from_secs(24 * 3600);

/// Warns that a revocation list has expired or soon will. After a grace period, connections checked
/// against it are rejected, unless that is disabled.
pub(crate) fn warn_of_crl_expiry(of: &'static str, report: &TlsLoadReport) {
    let Some(end) = report.crl_next_update else {
        return;
    };
    let remaining = end.duration_since(SystemTime::now()).unwrap_or_default();
    if remaining < CRL_WARNING_PERIOD {
        let hours = remaining.as_secs() / 3600;
        let grace_days = CRL_GRACE.as_secs() / (24 * 3600);
        tracing::warn!(
            of,
            hours,
            grace_days,
            "a certificate revocation list expires soon or has expired: replace it; certificates of its CA are rejected grace_days after it expires"
        );
    }
}

/// Messages about certificates and revocation lists that have expired or soon will.
pub(crate) fn expiry_warnings(
    clients: Option<&ListenerTls>,
    members: Option<&PeerTls>,
) -> Vec<ExpiryWarning> {
    let now = SystemTime::now();
    let mut warnings = Vec::new();
    if let Some(clients) = clients {
        let report = clients.tls.report();
        if now + report.notice > report.not_after {
            let until = utc(report.not_after);
            warnings.push(ExpiryWarning {
                text: format!("the server certificate for clients expires on {until}"),
                problem: Some(ProblemKind::ServerCertificateExpires),
            });
        }
        let crl_expiry = clients.tls.next_change(now);
        if let Some(end) = crl_expiry.filter(|end| now + CRL_WARNING_PERIOD > *end) {
            let from = utc(end);
            warnings.push(ExpiryWarning {
                text: format!(
                    "client certificates are rejected from {from} on, unless the certificate revocation list is replaced"
                ),
                problem: None,
            });
        }
    }
    if let Some(members) = members {
        let texts = members.listener().expiry_warnings(now).into_iter();
        warnings.extend(texts.map(|text| ExpiryWarning {
            text,
            problem: None,
        }));
    }
    warnings
}

/// The certificates and revocation lists whose end is critical. For a certificate, that is the
/// second half of the period in which [`expiry_warnings`] names it: at most 7 days. A list is
/// critical once it has expired, because many are valid for only a day, and a grace period follows.
pub(crate) fn urgent_expiries(
    clients: Option<&ListenerTls>,
    members: Option<&PeerTls>,
) -> Vec<(ProblemKind, SystemTime)> {
    let clients = clients.map(|it| it.tls.report());
    let members = members.map(|it| it.listener().report());
    let mut all = Vec::new();
    let mut check = |kind, end: Option<SystemTime>, period| {
        all.extend(
            end.filter(|end| SystemTime::now() + period > *end)
                .map(|end| (kind, end)),
        );
    };
    if let Some(report) = &clients {
        check(
            ProblemKind::ServerCertificateExpires,
            Some(report.not_after),
            report.notice / 2,
        );
    }
    if let Some(report) = &members {
        let kind = ProblemKind::PeerCertificateExpires;
        check(kind, Some(report.not_after), report.notice / 2);
        check(kind, report.outgoing_not_after, report.notice / 2);
        check(kind, report.ca_not_after, holdfast_certs::EXPIRY_NOTICE / 2);
    }
    for report in clients.iter().chain(&members) {
        check(
            ProblemKind::RevocationListExpires,
            report.crl_next_update,
            Duration::ZERO,
        );
    }
    all
}

/// Updates the metrics with the expiry of the current certificate for clients.
pub(crate) fn export_client_expiries(report: &TlsLoadReport, metrics: &Metrics) {
    metrics
        .certificates
        .set_certificate_expiry(report.not_after);
    metrics
        .certificates
        .set_crl_expiry("clients", report.crl_next_update);
}

/// Updates the metrics with the expiry of the current certificates for members.
pub(crate) fn export_peer_expiries(report: &TlsLoadReport, metrics: &Metrics) {
    metrics
        .certificates
        .set_crl_expiry("members", report.crl_next_update);
    let (client, ca) = (report.outgoing_not_after, report.ca_not_after);
    metrics
        .peers
        .certificates_expire(report.not_after, client, ca);
}

fn version(version: holdfast_config::TlsVersion) -> TlsVersion {
    match version {
        holdfast_config::TlsVersion::Tls12 => TlsVersion::Tls12,
        holdfast_config::TlsVersion::Tls13 => TlsVersion::Tls13,
    }
}

fn warn_if_ignored(is_auto_tls: bool, flag: &str) {
    if is_auto_tls {
        tracing::warn!(
            flag,
            "this flag has no effect, because a certificate file is given"
        );
    }
}

fn certificate(
    config: &Config,
    security: &TransportSecurity,
) -> Result<Option<CertificateFiles>, TlsSetupError> {
    if let Some(files) = &security.certificate {
        warn_if_ignored(security.auto_tls, "--auto-tls");
        return Ok(Some(files.clone()));
    }
    if !security.auto_tls {
        return Ok(None);
    }
    let hosts: Vec<String> = config
        .listen_client_urls
        .iter()
        .chain(&config.listen_metrics_urls)
        .filter_map(host)
        .collect();
    self_signed(config, security, &hosts, "client").map(Some)
}

/// Opens or creates a self-signed certificate.
fn self_signed(
    config: &Config,
    security: &TransportSecurity,
    hosts: &[String],
    folder: &str,
) -> Result<CertificateFiles, TlsSetupError> {
    let dir: PathBuf = config.data_dir.join("fixtures").join(folder);
    let issued =
        holdfast_certs::self_signed(hosts, security.self_signed_cert_validity_years, &dir)?;
    for warning in &issued.warnings {
        tracing::warn!("{warning}");
    }
    Ok(CertificateFiles {
        cert_file: issued.cert_file,
        key_file: issued.key_file,
    })
}

fn host(url: &holdfast_config::ListenUrl) -> Option<String> {
    match &url.endpoint {
        holdfast_config::UrlEndpoint::Tcp { host, .. } => Some(match host {
            Host::Ip(ip) => ip.to_string(),
            Host::Name(name) => name.clone(),
        }),
        holdfast_config::UrlEndpoint::Socket { .. } => None,
    }
}

#[cfg(test)]
mod tests;
