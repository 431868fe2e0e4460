//! Periodic work of the main thread: signals, reloads of changed files, certificate expiry, and
//! systemd notifications.

use super::clock_watch::ClockWatch;
use super::notify::Notifier;
use super::stop_signals::StopSignals;
use super::{AnyError, sandbox};
use crate::metrics::Metrics;
use crate::security::barred_cas::BarredCas;
use crate::security::profile_upgrade;
use crate::security::tenants::TenantConnections;
use crate::security::tls::{self, ListenerTls};
use holdfast_audit::StartError;
use holdfast_certs::{ReloadOutcome, TlsError};
use holdfast_login::unix_now;
use holdfast_node::lifecycle::FatalError;
use holdfast_node::{Node, audit};
use holdfast_proto::ServerExit;
use holdfast_runtime::diagnostics::with_causes;
use holdfast_storage::datadir::DataDir;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// How often TLS files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// How often certificates are checked for expiry.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often the log warns of expiring CAs of tenants and revocation lists.
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// The handled signals.
pub(super) struct Signals {
    stop: StopSignals,
    hangup: Signal,
}

impl Signals {
    pub(super) fn new() -> std::io::Result<Signals> {
        Ok(Signals {
            stop: StopSignals::new()?,
            hangup: signal(SignalKind::hangup())?,
        })
    }
}

/// Exits if the data directory was moved away or another disk was mounted over it. A graceful
/// shutdown would write to the wrong place.
fn exit_if_moved(data_dir: &DataDir) {
    if let Err(error) = data_dir.check_in_place() {
        tracing::error!(%error, "stopping because of a fatal error");
        std::process::exit(ServerExit::Other.code().into());
    }
}

/// Periodic work of the main thread.
pub(super) struct Supervisor<'a> {
    pub(super) node: &'a Arc<Node>,
    pub(super) metrics: &'a Arc<Metrics>,
    pub(super) data_dir: &'a DataDir,
    pub(super) tls: Option<&'a ListenerTls>,
    pub(super) barred_cas: Option<BarredCas<'a>>,
    pub(super) tenants: Arc<TenantConnections>,
    pub(super) notifier: &'a Notifier,
}

impl Supervisor<'_> {
    /// Handles signals and timers until shutdown, or until a core thread fails.
    pub(super) async fn run_until_shutdown(
        &self,
        mut signals: Signals,
        failures: &mut tokio::sync::mpsc::UnboundedReceiver<FatalError>,
    ) -> Result<(), AnyError> {
        let mut reload = tokio::time::interval(RELOAD_INTERVAL);
        let mut clock = ClockWatch::new();
        let (mut profile_error, mut level_error) = (None, None);
        let mut member_changes = self.node.cluster.member_changes.clone();
        let mut expiry_warnings = tokio::time::interval(EXPIRY_WARNING_INTERVAL);
        let mut expiry_checks = tokio::time::interval(EXPIRY_CHECK_INTERVAL);
        let watchdog_interval = self.notifier.watchdog_interval();
        let mut watchdog = tokio::time::interval(
            watchdog_interval.map_or(EXPIRY_WARNING_INTERVAL, |it| it.min(RELOAD_INTERVAL)),
        );
        // The number of raft's ticks at the last check for the watchdog.
        let mut ticks = None;
        loop {
            tokio::select! {
                () = signals.stop.wait_for_signal() => return Ok(()),
                _ = signals.hangup.recv() => self.reload_on_signal(),
                _ = reload.tick() => {
                    exit_if_moved(self.data_dir);
                    let step_ms = clock.detect_step();
                    if let Some(step_ms) = step_ms {
                        self.node.cluster.net.clocks().adjust_for_own_clock_step(step_ms);
                    }
                    self.reload(step_ms.is_some());
                    self.node.security.tokens.withdraw_keys(unix_now());
                    self.persist_profile(&mut profile_error);
                    self.record_level(&mut level_error);
                    self.node.record_removal_time();
                    for notice in self.node.security.auditor.notices() {
                        tracing::warn!(%notice, "audit log");
                    }
                }
                Ok(()) = member_changes.changed() => self.record_level(&mut level_error),
                _ = expiry_warnings.tick() => self.warn_of_expiries(),
                _ = expiry_checks.tick() => self.report_expiries(),
                _ = watchdog.tick(), if watchdog_interval.is_some() => self.feed_watchdog(&mut ticks),
                Some(failure) = failures.recv() => return Err(failure.into()),
            }
        }
    }

    /// Resets systemd's watchdog if raft's loop has ticked since the last call. It also does so
    /// while a disk hangs: the loop can wait for that disk during a snapshot, but a restart would
    /// not help.
    fn feed_watchdog(&self, ticks: &mut Option<u64>) {
        if ticks.replace(self.node.raft.status.ticks()) != *ticks || self.node.has_hung_disk() {
            self.notifier.reset_watchdog();
        }
    }

    /// Writes a changed profile. Called again after a failure, but logs each error only once.
    fn persist_profile(&self, logged: &mut Option<String>) {
        match profile_upgrade::persist_profile(self.node, self.data_dir) {
            Ok(false) => {}
            Ok(true) => tracing::warn!("the cluster has profile strict now: restart this member"),
            Err(error) => {
                let text = Some(error.to_string());
                if *logged != text {
                    tracing::error!(%error, "cannot write the new profile");
                    *logged = text;
                }
            }
        }
    }

    /// Writes a changed format level, and logs each error only once.
    fn record_level(&self, logged: &mut Option<String>) {
        if let Err(error) = self.node.record_level(self.data_dir)
            && logged.replace(error.to_string()) != *logged
        {
            tracing::error!(%error, "cannot record the format level in the data directory");
        }
    }

    /// Also reloads what only SIGHUP reloads: the audit log's rules and files, and
    /// `--oidc-ca-file`.
    fn reload_on_signal(&self) {
        self.reload(false);
        let node = self.node;
        if let Some(encryption) = &node.encryption {
            encryption.request_probe();
        }
        let audit = reload_audit(node).map_err(|error| with_causes(&*error));
        if let Err(error) = &audit {
            tracing::error!(%error, "cannot reload the audit log's rules; keeping the current ones");
        }
        let tokens = node
            .security
            .tokens
            .reload()
            .map_err(|error| with_causes(&error));
        if let Err(error) = &tokens {
            tracing::error!(%error, "cannot reload the CAs of the token issuers; keeping the current ones");
        }
        let failures = &node.security.reload_failures;
        failures.record("its audit rules", audit);
        failures.record("the CAs of its token issuers", tokens);
    }

    fn reload(&self, clock_was_set: bool) {
        let failures = &self.node.security.reload_failures;
        failures.record("a file", sandbox::check_inputs(&self.node.config));
        let record = |files, polled| match polled {
            ReloadOutcome::Unchanged => {}
            // Files that are held back, because they would cut members off, are reported by
            // `report_expiries`.
            ReloadOutcome::Reloaded(_)
            | ReloadOutcome::Failed(TlsError::WouldRejectMember { .. }) => {
                failures.record(files, Ok(()))
            }
            ReloadOutcome::Failed(error) => failures.record(files, Err(error.to_string())),
        };
        if let Some(tls) = self.tls {
            record(
                "its TLS files for clients",
                tls.poll(self.metrics, clock_was_set),
            );
        }
        if let Some(barred_cas) = &self.barred_cas {
            failures.record("a CA of --trusted-ca-file", barred_cas.update());
        }
        if let Some(tls) = &self.node.cluster.tls {
            record(
                "its TLS files for members",
                tls::poll_peers(tls, self.metrics),
            );
        }
        if let Some(tls) = &self.node.fleet_tls {
            record(
                "its TLS files for the fleet",
                tls::poll_fleet(tls, self.metrics),
            );
        }
    }

    /// Reports expiring certificates in the status for clients, the metrics and the log.
    fn report_expiries(&self) {
        let cluster = &self.node.cluster;
        let current = tls::expiry_warnings(self.tls, cluster.tls.as_deref());
        self.metrics.certificates.set_expiring_count(current.len());
        let urgent = tls::urgent_expiries(self.tls, cluster.tls.as_deref());
        cluster.findings.lock().urgent_expiries = urgent;
        let mut reported = cluster.expiry_warnings.lock();
        for warning in current.iter().filter(|warning| !reported.contains(warning)) {
            tracing::warn!("{}", warning.text);
        }
        *reported = current;
    }

    /// Warns about expiring CAs of tenants and revocation lists.
    fn warn_of_expiries(&self) {
        crate::security::client_ca_expiry::warn(self.node);
        if let Some(tls) = self.tls {
            tls::warn_of_crl_expiry("clients", &tls.tls.report());
        }
        if let Some(tls) = &self.node.cluster.tls {
            tls::warn_of_crl_expiry("members", &tls.listener().report());
        }
    }
}

fn reload_audit(node: &Node) -> Result<(), AnyError> {
    let config = audit::config(
        &node.config,
        node.identity.profile,
        node.identity.cluster,
        node.security.audit_key.clone(),
    )?;
    let notices = match node.security.auditor.reload(config) {
        Err(StartError::Off) => return Ok(()),
        reloaded => reloaded?,
    };
    for notice in notices {
        tracing::warn!(%notice, "audit log");
    }
    tracing::info!("reloaded the audit log's rules");
    Ok(())
}
